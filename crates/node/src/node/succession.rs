//! When a leader hands over without being asked: it cannot make progress, or a follower has a higher priority. Either
//! way, the successor must reach a quorum that can sync. A slow disk is no reason: it delays nobody unless the quorum
//! needs it.

use std::collections::BTreeMap;

use dolmen_env::Mono;
use dolmen_raft::ProgressState;
use dolmen_types::quorum::{self, Voter};
use dolmen_types::{Index, MemberId};

use super::Node;
use super::context::Context;

/// Number of consecutive comparisons, one per election timeout, in which a follower must be preferred before it gets
/// the leadership.
const COMPARISONS: u32 = 10;
/// Election timeouts without another attempt after a transfer, which holds up writes if it fails.
const RETRY_TIMEOUTS: u64 = 60;
/// Election timeouts for which a member that has given up leadership declines to take it back.
const DECLINE_TIMEOUTS: u64 = 300;

#[derive(Default)]
pub(super) struct Succession {
    /// For how many ticks this leader could not make progress.
    blocked_ticks: usize,
    /// For each follower, in how many consecutive comparisons it was preferred as the leader.
    streaks: BTreeMap<u64, u32>,
    next_comparison: Mono,
    /// The commit index at the last comparison, which a successor must have acknowledged.
    committed: Index,
    declines_until: Mono,
}

impl Succession {
    pub(super) fn new_leader(&mut self) {
        self.streaks.clear();
    }

    /// Records that this member gives up leadership, on request or because it cannot make progress.
    pub(super) fn decline(&mut self, cx: &Context) {
        self.declines_until = Mono(cx.now.0 + DECLINE_TIMEOUTS * cx.config.election_nanos());
    }

    /// Whether a follower whose log matches up to this index is recent enough to be preferred as the leader.
    pub(super) fn keeps_up(&self, matched: Index) -> bool {
        matched >= self.committed
    }

    pub(super) fn declines(&self, now: Mono) -> bool {
        now < self.declines_until
    }
}

impl Node {
    /// Whether a voter is known to be unable to store entries at the moment.
    fn is_blocked(&self, id: u64) -> bool {
        self.reports.is_stalled(id)
            || self.reports.of(id).is_some_and(|report| report.blocked)
            || id == self.cx.config.member_id.get() && self.is_blocked_by_storage()
    }

    /// The state of the voters if `leader` were the leader. If it reports no connections, it is assumed to have the
    /// same ones as this member.
    fn voters_under(&self, leader: u64) -> impl Iterator<Item = Voter> {
        let own = self.cx.config.member_id.get();
        let connected = self.reports.of(leader).map(|report| &report.connected).filter(|ids| !ids.is_empty());
        self.voters().map(move |id| Voter {
            is_reachable: id == leader
                || id == own
                || connected.map_or(self.reports.of(id).is_some(), |connected| connected.contains(&id)),
            is_stalled: self.is_blocked(id),
        })
    }

    /// Whether a follower answers, and stores entries.
    pub(super) fn is_available(&self, id: u64) -> bool {
        self.reports.of(id).is_some() && !self.is_blocked(id)
    }

    pub(super) fn could_lead(&self, id: u64) -> bool {
        !self.is_blocked(id) && quorum::can_sync(self.voters_under(id))
    }

    /// Whether this leader's log hangs and it cannot commit. A transfer then cannot make things worse, and the other
    /// voters may be a quorum after all: this leader may not know their connections, and it applies no membership
    /// changes.
    fn is_stuck(&self) -> bool {
        self.log_hangs() && !quorum::can_sync(self.voters_under(self.cx.config.member_id.get()))
    }

    /// Whether a stuck leader keeps waiting for this transferee. Giving up would only append more for it to catch up
    /// on, so a stall of the transferee ends the transfer only if there is another voter to transfer to.
    pub(super) fn is_last_resort(&self, id: u64) -> bool {
        self.is_stuck()
            && self.reports.of(id).is_some()
            && (self.is_available(id) || self.most_caught_up_voter(|other| self.is_available(other)).is_none())
    }

    /// Hands over after an election timeout in which this leader could not make progress, if a follower can.
    pub(super) fn hand_over_if_blocked(&mut self) {
        if !self.leads() || self.could_lead(self.cx.config.member_id.get()) {
            self.succession.blocked_ticks = 0;
            return;
        }
        self.succession.blocked_ticks += 1;
        // Members whose stores are equally slow, or that wait for the same follower, must not pass leadership around.
        let config = &self.cx.config;
        let is_repeated = self.succession.declines(self.cx.now) && !self.log_hangs();
        let wait = if is_repeated { config.request_timeout_nanos() } else { config.election_nanos() };
        if self.succession.blocked_ticks as u64 * config.tick_nanos > wait
            && !self.leadership.is_handing_over()
            && let Some(target) = self
                .most_caught_up_voter(|id| self.could_lead(id))
                .or_else(|| self.most_caught_up_voter(|id| self.is_stuck() && self.is_available(id)))
        {
            let reason = match (self.log_hangs(), self.is_blocked_by_storage()) {
                (true, _) => "the leader's write-ahead log does not finish syncing",
                (_, true) => "the leader's storage does not keep up with the writes",
                _ => "the leader cannot reach a quorum of members that can write to disk",
            };
            self.succession.decline(&self.cx);
            self.cx.shared.metrics.handovers.add(1);
            self.begin_transfer(target, None, reason);
        }
    }

    /// Hands over to a follower with a higher priority that has kept up for a while, and reaches as many voters.
    pub(super) fn prefer_successor(&mut self) {
        let (now, config) = (self.cx.now, &self.cx.config);
        if now < self.succession.next_comparison || !self.leads() || self.leadership.is_handing_over() {
            return;
        }
        let reached = |leader| self.voters_under(leader).filter(|voter| voter.is_reachable).count();
        let preferred = self.raft.progress().filter(|(id, progress)| {
            self.reports.of(*id).is_some_and(|report| !report.declines && report.priority > config.leader_priority)
                && progress.state == ProgressState::Replicate
                && self.succession.keeps_up(progress.matched)
                && self.could_lead(*id)
                && reached(*id) >= reached(config.member_id.get())
        });
        let streaks = preferred.map(|(id, _)| (id, self.succession.streaks.get(&id).map_or(1, |n| n + 1))).collect();
        let state = &mut self.succession;
        (state.streaks, state.committed) = (streaks, self.raft.committed());
        state.next_comparison = Mono(now.0 + config.election_nanos());
        let proven = state.streaks.iter().filter(|(_, streak)| **streak >= COMPARISONS).map(|(id, _)| *id);
        let best = proven.max_by_key(|id| self.reports.of(*id).map(|report| report.priority));
        if let Some(target) = best.and_then(MemberId::new) {
            state.next_comparison = Mono(now.0 + RETRY_TIMEOUTS * config.election_nanos());
            state.streaks.clear();
            self.cx.shared.metrics.handovers.add(1);
            self.begin_transfer(target, None, "the transferee has a higher --leader-priority");
        }
    }
}
