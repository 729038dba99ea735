//! Read replicas: learners that serve clients. Their reads and proposals take a follower's paths, and raft counts only voters
//! when it confirms a read. What a learner lacks is a way to notice that its watchers get nothing new:
//!
//! * It never campaigns, so it would name its last leader for ever. A replica forgets a leader that has been silent for an
//!   election timeout.
//! * No quorum waits for it, and heartbeats do not tell how much it lacks. So a replica makes a linearizable read once in
//!   every election timeout, and lags from a read that times out until one succeeds.

use super::Node;
use super::confirm::Confirm;

/// Counts ticks instead of time, so that a pause of this process does not count as silence of the leader.
#[derive(Default)]
pub(super) struct Replica {
    silent_ticks: usize,
    unchecked_ticks: usize,
}

impl Replica {
    /// Records a message from the leader.
    pub(super) fn heard(&mut self) {
        self.silent_ticks = 0;
    }
}

impl Node {
    pub(super) fn is_learner(&self) -> bool {
        self.machine.membership().members.get(&self.cx.config.member_id).is_some_and(|member| member.is_learner)
    }

    /// Handles a tick.
    pub(super) fn check_replica(&mut self) {
        if !self.cx.config.role.serves_as_learner() || !self.is_learner() {
            return;
        }
        let timeout = self.cx.config.election_ticks;
        self.replica.silent_ticks += 1;
        if self.replica.silent_ticks >= timeout {
            self.replica.silent_ticks = 0;
            self.raft.forget_leader();
        }
        self.replica.unchecked_ticks += 1;
        if self.replica.unchecked_ticks >= timeout {
            self.replica.unchecked_ticks = 0;
            self.reads.push(Confirm::Lag, self.cx.now);
        }
    }
}
