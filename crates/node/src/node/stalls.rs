//! Notices that writes make no progress, for health checks: for a request timeout, none of this member's proposals has had an
//! outcome, or none of the entries in its log has been applied.
//!
//! One proposal may just be lost, and clients leave a member that is not ready. So a member that waits makes no-op
//! proposals until one is applied.

use std::collections::VecDeque;

use dolmen_env::Mono;
use dolmen_proto::etcdserverpb::{AlarmRequest, InternalRaftRequest};
use dolmen_types::Index;

use super::Node;
use super::proposals::Origin;
use crate::disk_space::DiskSpace;
use crate::stall::Stall;

/// Number of recent no-op proposals whose ids are kept to recognize their outcome; older ones are forgotten.
const PROBES: usize = 8;

/// Counts ticks instead of time, so that a pause of this process does not count as a stall.
#[derive(Default)]
pub(super) struct Stalls {
    /// For how many ticks this member's proposals have waited without any of them getting an outcome.
    unanswered: u64,
    /// Ticks in which there were entries to apply or to accept, and `applied` did not move.
    unapplied: u64,
    applied: Index,
    /// The commit index in the last append, which a leader also sends when its window is full.
    leader_commit: Index,
    probes: VecDeque<u64>,
    next_probe: Mono,
}

impl Stalls {
    /// Records the outcome of a request. `is_own`: a caller of this member waited for it.
    pub(super) fn answered(&mut self, id: u64, is_own: bool) {
        if is_own || self.probes.contains(&id) {
            self.unanswered = 0;
            self.probes.clear();
        }
    }

    pub(super) fn heard_of_commit(&mut self, commit: Index) {
        self.leader_commit = commit;
    }

    pub(super) fn new_leader(&mut self) {
        *self = Self::default();
    }
}

impl Node {
    /// Handles a tick.
    pub(super) fn check_progress(&mut self) {
        if self.leadership.leader().is_none() || self.cx.shared.disk_space() == DiskSpace::Out {
            // A missing leader and a full disk are reported as separate conditions.
            self.stalls = Stalls::default();
            return self.cx.shared.set_stall(None, self.log_hangs());
        }
        let is_at_limit = self.is_behind() || !self.log.has_capacity();
        let (applied, config, stalls) = (self.machine.applied(), &self.cx.config, &mut self.stalls);
        let is_withheld = stalls.leader_commit > applied && !self.log.is_idle();
        let has_work = is_at_limit || is_withheld || self.raft.raft().last_index() > applied;
        let has_moved = std::mem::replace(&mut stalls.applied, applied) != applied;
        stalls.unapplied = if has_work && !has_moved { stalls.unapplied + 1 } else { 0 };
        if stalls.unanswered > 0 || self.proposals.waiting() > 0 {
            stalls.unanswered += 1;
        }

        let (unapplied, unanswered) = (stalls.unapplied * config.tick_nanos, stalls.unanswered * config.tick_nanos);
        let timeout = config.request_timeout_nanos();
        let is_stalled = unapplied.max(unanswered) >= timeout;
        let log_hangs = self.log_hangs();
        self.cx.shared.set_stall(is_stalled.then(|| self.cause_of_stall(log_hangs)), log_hangs);
        if unanswered >= timeout / 2 && !is_at_limit {
            self.probe();
        }
    }

    fn cause_of_stall(&self, log_hangs: bool) -> Stall {
        if log_hangs || !self.log.has_capacity() {
            Stall::Log
        } else if self.is_blocked_by_storage() {
            Stall::Store
        } else if self.raft.committed() > self.machine.applied() {
            Stall::Apply
        } else {
            Stall::Commit
        }
    }

    /// Proposes to list the alarms, which every release and etcd apply without an effect.
    fn probe(&mut self) {
        if self.cx.now < self.stalls.next_probe {
            return;
        }
        self.stalls.next_probe = Mono(self.cx.now.0 + self.cx.config.election_nanos());
        let request = InternalRaftRequest { alarm: Some(AlarmRequest::default()), ..InternalRaftRequest::default() };
        self.stalls.probes.push_front(self.proposals.own(&self.cx, Origin::Member, request));
        self.stalls.probes.truncate(PROBES);
    }
}
