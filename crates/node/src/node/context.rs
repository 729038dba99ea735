//! The context that all parts of the node share: the current time, the settings, the published state, and the effects.

use std::sync::Arc;

use dolmen_env::Mono;
use dolmen_raft::{Level, Logger};

use super::{Config, Effects};
use crate::request::{Reply, ReplyAddress};
use crate::shared::Shared;

/// The longest time that a leader delays work to batch it with later work: proposals until the previous batch is
/// committed, read index requests until the previous round has ended, and notices of a commit until the next append.
/// Each message or batch costs every member wake-ups, however much it contains. If the network latency is higher than
/// this, several batches are in flight.
pub(super) const MAX_BATCH_DELAY_NANOS: u64 = 2_000_000;

pub(super) struct Context {
    pub(super) config: Config,
    pub(super) shared: Arc<Shared>,
    pub(super) now: Mono,
    /// The time of day at the last tick.
    pub(super) unix_millis: u64,
    pub(super) effects: Effects,
    pub(super) logger: Logger,
}

impl Context {
    pub(super) fn info(&self, line: std::fmt::Arguments<'_>) {
        self.logger.log(Level::Info, line);
    }

    pub(super) fn reply(&mut self, to: ReplyAddress, reply: Reply) {
        self.effects.replies.entry(to.runtime).or_default().push((to.slot, reply));
    }
}
