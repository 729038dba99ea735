//! Stopping the node.
//!
//! In two cases the node first transfers leadership, so that the cluster does not have to wait for an election: when it is
//! asked to stop, and when its store turns out to be damaged. Any other fatal error (a gap in the log, a failed
//! installation) ends the node immediately.
//!
//! ```text
//!   asked     refuse callers │ hand over, if leading │ wait for the store to be durable │ stop
//!   damaged   refuse callers │ hand over, if leading, for one election timeout          │ stop, and say what was found
//! ```
//!
//! A damaged node does nothing but transfer leadership: it proposes, applies and answers nothing, and creates no snapshot.
//! Its log is intact, so raft continues. State that was applied before can still be read, since each record is checked when
//! it is read.

use dolmen_env::Mono;
use dolmen_types::{Index, error_chain};

use super::leadership::STOPPING;
use super::{Node, StopReason};

/// How long a removed member continues to exchange messages with the others, so that all of them learn of the removal.
pub(super) const REMOVED_NANOS: u64 = 1_000_000_000;

/// Number of election timeouts without contact to a leader after which a member believes a peer's claim that it was removed:
/// long enough for elections with split votes.
const ABANDONED_ELECTIONS: u64 = 6;

/// The progress of stopping.
#[derive(Default)]
pub(super) struct Shutdown {
    /// This member is stopping, and will have stopped by this time.
    by: Option<Mono>,
    /// The damage found in the store. Until the node stops because of it, it only transfers leadership.
    damage: Option<String>,
    /// The store must be written up to this index before the node stops. Later entries may still arrive; they remain in the
    /// log.
    flush: Option<Index>,
    reason: Option<StopReason>,
}

impl Shutdown {
    /// Whether this member is stopping, and accepts nothing new.
    pub(super) fn is_stopping(&self) -> bool {
        self.by.is_some()
    }

    pub(super) fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    pub(super) fn wants_flush(&self) -> bool {
        self.flush.is_some()
    }

    /// Whether the node has stopped, and carries out nothing more.
    pub(super) fn is_stopped(&self) -> bool {
        self.reason.is_some()
    }

    /// Stops the node at the end of this iteration of its loop.
    pub(super) fn now(&mut self, reason: StopReason) {
        self.reason = Some(reason);
    }

    /// Stops the node because of a fatal error.
    pub(super) fn fatal(&mut self, what: String) {
        self.now(StopReason::Fatal(what));
    }

    pub(super) fn take(&mut self) -> Option<StopReason> {
        self.reason.take()
    }

    /// Handles the removal of this member by the log.
    pub(super) fn removed(&mut self, now: Mono) {
        self.by.get_or_insert(Mono(now.0 + REMOVED_NANOS));
    }
}

impl Node {
    pub(super) fn begin_stop(&mut self, transfer: bool) {
        if self.shutdown.is_stopping() {
            return;
        }
        let handing_over = transfer && self.hand_over(STOPPING);
        let timeout = if handing_over { self.cx.config.request_timeout_nanos() } else { 0 };
        self.shutdown.by = Some(Mono(self.cx.now.0 + timeout));
        self.shutdown.flush = Some(self.machine.applied());
    }

    /// Stops because our store cannot be read, after transferring leadership to a member whose store can. If that takes too
    /// long, the others elect a leader by themselves.
    pub(super) fn damaged(&mut self, what: String) {
        if self.shutdown.damage.is_some() || self.shutdown.is_stopped() {
            return;
        }
        if !self.hand_over("the leader's store is damaged") {
            self.shutdown.fatal(what);
            return;
        }
        let until = Mono(self.cx.now.0 + self.cx.config.election_nanos());
        self.shutdown.by = Some(self.shutdown.by.map_or(until, |asked| asked.min(until)));
        self.shutdown.damage = Some(what);
        // The transfer's messages may be waiting behind the work that has just failed.
        self.cx.effects.busy = true;
    }

    /// Handles a peer's claim, backed by its quorum, that this member was removed. If the removal is in our log, it is
    /// handled elsewhere; this is for a member that was down or disconnected when it was removed. A member that has a quorum
    /// or a leader belongs to a working cluster, so the peer must be in a different one with the same id, as
    /// `--force-new-cluster` creates them.
    pub(super) fn handle_removal_claim(&mut self) {
        let timeout = ABANDONED_ELECTIONS * self.cx.config.election_nanos();
        if !self.leads() && !self.leadership.was_heard(self.cx.now, timeout) {
            self.shutdown.now(StopReason::Removed);
        }
    }

    /// Stops once the new leader is known, or the time is up, and the store has written everything. A damaged store is not
    /// written.
    pub(super) fn finish_stop(&mut self) {
        let Some(by) = self.shutdown.by else { return };
        let handing_over = self.leadership.is_handing_over() && self.cx.now < by;
        if self.shutdown.damage.is_some() {
            if !handing_over {
                self.shutdown.reason = self.shutdown.damage.take().map(StopReason::Fatal);
            }
            return;
        }
        let flush = *self.shutdown.flush.get_or_insert(self.machine.applied());
        if !handing_over && self.machine.store().log_ref().durable_index() >= flush {
            let removed = self.is_removed();
            if !removed || self.cx.now >= by {
                self.write_commit();
                self.shutdown.now(if removed { StopReason::Removed } else { StopReason::Asked });
            }
        }
    }

    /// Stops the node because of a fatal error.
    pub(super) fn fatal(&mut self, error: &dyn std::error::Error) {
        self.shutdown.fatal(error_chain(error));
    }
}
