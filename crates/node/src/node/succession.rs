//! When a leader hands over without being asked: its disk hangs, its disk stays much slower than a follower's, or a follower
//! has a higher priority. Followers describe themselves in their heartbeat responses ([`Fitness`]); elections are unchanged.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dolmen_env::Mono;
use dolmen_proto::raftpb::{Entry, Fitness, Message};
use dolmen_raft::{Progress, ProgressState, Role};
use dolmen_types::{Index, MemberId};

use super::Node;
use super::context::Context;
use crate::disk_room::DiskRoom;

/// A leader's disk is slow if a sync takes this long, and [`SLOW_FACTOR`] times as long as a follower's. Priority counts
/// only for members below half of either, so that leadership does not move back and forth.
const SLOW_NANOS: u64 = 20_000_000;
const SLOW_FACTOR: u64 = 4;
/// In so many comparisons in a row, one per election timeout, a follower must be the better leader.
const COMPARISONS: u32 = 10;
/// So many syncs must have happened meanwhile, if the reason is the disk.
const SYNCS: u64 = 3;
/// Election timeouts without another attempt after a transfer, which holds up writes if it fails.
const RETRY_TIMEOUTS: u64 = 60;
/// Election timeouts for which a member that has given up leadership does not want it back.
const DECLINE_TIMEOUTS: u64 = 300;

#[derive(Default)]
pub(super) struct Succession {
    /// The last report of each follower. Members of etcd and of earlier releases make none.
    reports: BTreeMap<u64, Fitness>,
    /// The followers that have answered a heartbeat since the last comparison.
    heard: BTreeSet<u64>,
    /// The followers that were the better leader in the last comparisons.
    better: BTreeMap<u64, Streak>,
    next_comparison: Mono,
    /// The commit index at the last comparison, which a successor must have acknowledged.
    committed: Index,
    declines_until: Mono,
}

#[derive(Clone, Copy)]
struct Streak {
    comparisons: u32,
    /// The number of the leader's syncs before the first.
    syncs: u64,
}

impl Succession {
    pub(super) fn new_leader(&mut self) {
        self.reports.clear();
        self.better.clear();
    }

    /// Records that this member gives up leadership, on request or because of its disk.
    pub(super) fn decline(&mut self, cx: &Context) {
        self.declines_until = Mono(cx.now.0 + DECLINE_TIMEOUTS * cx.config.election_nanos());
    }
}

fn sync_nanos(fitness: &Fitness) -> u64 {
    u64::from(fitness.sync_micros) * 1000
}

/// Whether a follower should lead instead of a leader with this priority and sync time.
fn is_better(follower: Option<&Fitness>, priority: i32, own_sync: u64) -> bool {
    let Some(follower) = follower else { return priority < 0 };
    let sync = sync_nanos(follower);
    let is_faster = own_sync >= SLOW_NANOS.max(SLOW_FACTOR * sync);
    let is_slower = 2 * sync >= SLOW_NANOS.max(SLOW_FACTOR * own_sync);
    !follower.declines && (is_faster || follower.priority > priority && !is_slower)
}

impl Node {
    /// What this member tells its leader about itself.
    pub(super) fn fitness(&self) -> Fitness {
        let shared = &self.cx.shared;
        Fitness {
            sync_micros: u32::try_from(self.log.sync_time(self.cx.now) / 1000).unwrap_or(u32::MAX),
            priority: self.cx.config.leader_priority,
            declines: self.cx.now < self.succession.declines_until
                || self.ending.is_near()
                || self.is_held_up()
                || shared.disk_room() != DiskRoom::Enough
                || shared.agreement().is_fenced(),
        }
    }

    pub(super) fn note_fitness(&mut self, response: &Message) {
        if self.raft.progress().all(|(id, _)| id != response.from) {
            return;
        }
        match response.fitness {
            Some(fitness) => self.succession.reports.insert(response.from, fitness),
            None => self.succession.reports.remove(&response.from),
        };
        self.succession.heard.insert(response.from);
    }

    /// Whether a disk keeps this member from accepting or applying entries.
    pub(super) fn is_held_up(&self) -> bool {
        self.is_behind() || self.waits_for_store() || self.records.is_waiting()
    }

    /// Hands over to a follower that has been the better leader for a while.
    pub(super) fn prefer_successor(&mut self) {
        let (now, config) = (self.cx.now, &self.cx.config);
        if now < self.succession.next_comparison || !self.leads() || self.leadership.is_handing_over() {
            return;
        }
        let state = &mut self.succession;
        state.next_comparison = Mono(now.0 + config.election_nanos());
        let committed = std::mem::replace(&mut state.committed, self.raft.committed());
        let (before, heard) = (std::mem::take(&mut state.better), std::mem::take(&mut state.heard));
        let syncs = self.log.syncs();
        for (id, progress) in self.raft.progress() {
            let keeps_up =
                heard.contains(&id) && progress.state == ProgressState::Replicate && progress.matched >= committed;
            if keeps_up
                && !progress.is_learner
                && is_better(state.reports.get(&id), config.leader_priority, self.log.last_sync())
            {
                let streak = before.get(&id).copied().unwrap_or(Streak { comparisons: 0, syncs });
                state.better.insert(id, Streak { comparisons: streak.comparisons.saturating_add(1), ..streak });
            }
        }
        let proven = state.better.iter().filter_map(|(id, streak)| {
            let report = state.reports.get(id).copied().unwrap_or_default();
            let has_evidence = report.priority > config.leader_priority || syncs >= streak.syncs + SYNCS;
            (streak.comparisons >= COMPARISONS && has_evidence).then_some((
                report.priority,
                Reverse(report.sync_micros),
                *id,
            ))
        });
        if let Some(target) = proven.max().and_then(|(.., id)| MemberId::new(id)) {
            state.next_comparison = Mono(now.0 + RETRY_TIMEOUTS * config.election_nanos());
            state.better.clear();
            self.hand_over_to(target);
        }
    }

    /// A leader whose log's disk hangs needs more followers for each commit, and soon reaches its memory limit. So does one
    /// whose store's disk hangs, which may also have to wait for a value that decides an entry. When either has lasted for an
    /// election timeout, it transfers leadership to a voter that has acknowledged a newer entry, and is not about as slow. If
    /// there is none (because they share the disk, or are too few), it stays leader.
    pub(super) fn leave_hanging_disk(&mut self) {
        let timeout = self.cx.config.election_nanos();
        let holds = self.is_held_up();
        let store = self.upkeep.held_up(self.cx.now, holds, self.log.newest());
        let oldest = self.log.oldest(self.cx.now).into_iter().chain(store).max_by_key(|(age, _)| *age);
        let Some((age, stalled)) = oldest.filter(|(age, _)| *age >= timeout / 2) else { return };
        let status = self.raft_status();
        if status.role != Role::Leader || status.transferee != dolmen_raft::NONE || self.ending.damage().is_some() {
            return;
        }
        let is_as_slow = |id| self.succession.reports.get(&id).is_some_and(|report| 2 * sync_nanos(report) > age);
        let newer = |id, progress: &Progress| progress.matched > stalled && !is_as_slow(id);
        if age >= timeout
            && let Some(target) = self.most_caught_up_voter(newer)
        {
            self.hand_over_to(target);
        } else if self.log.newest() == stalled && self.log.ask_proof(stalled) {
            // Nothing has been proposed since, so no member can have acknowledged anything newer.
            let _dropped = self.raft.propose_entries(vec![Entry::default()]);
        }
    }

    fn hand_over_to(&mut self, target: MemberId) {
        let priority = self.succession.reports.get(&target.get()).map_or(0, |report| report.priority);
        if priority <= self.cx.config.leader_priority {
            // The reason is its disk, which may be well only now and then.
            self.succession.decline(&self.cx);
        }
        self.raft.transfer_leader(target.get());
        if !self.leadership.is_handing_over() {
            self.cx.shared.metrics.handovers.add(1);
            self.leadership.begin_transfer(target, None, self.cx.now);
        }
    }
}
