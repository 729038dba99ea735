//! The end of a run: all faults are healed, a write must succeed, and every member must catch up.

use dolmen_node::DiskSpace;

use crate::clients::{Issued, MAX_TTL, What};
use crate::member::Member;
use crate::plan::{MS, SECOND};
use crate::queue::NEVER;
use crate::trace::NOBODY;
use crate::world::{Event, Phase, World};

/// Time limit for a successful write after everything is healed and started.
const PROGRESS: u64 = 4 * SECOND;
/// Time limit for every member and watcher to catch up after that.
const SETTLE: u64 = 4 * SECOND;
/// Time limit while segments are rewritten for a purge.
const PURGE: u64 = 60 * SECOND;
/// The same for each of many purges: they pass over the segments one after another.
const PURGE_PASS: u64 = 10 * SECOND;
/// Time limit for fencing members, which may need elections.
const FENCE: u64 = 30 * SECOND;

impl World {
    /// Ends all faults: everything is healed and started, and a write must then succeed.
    pub(crate) fn quiet(&mut self) -> Result<(), String> {
        (self.phase, self.quiet_since) = (Phase::Progress, self.queue.now);
        self.rivals = None;
        self.trace.note(self.queue.now, NOBODY, "quiet", 0, 0);
        self.net.calm(vec![true; self.plan.nodes]);
        self.queue.resume();
        let from = (0..self.plan.nodes).map(|node| self.repair(node)).max().unwrap_or(0);
        // When all remaining members are needed for a quorum, or members disturb each other's elections, an election
        // may take several attempts.
        let live = self.members.iter().filter(|member| !member.dead && !member.rotten).count();
        let voters = self.model.roster.now().0.len();
        let slack = self.plan.pre_vote && self.plan.nodes == self.plan.founders && live > voters / 2 + 1;
        self.healed = from;
        self.deadline = from + self.plan.stretch * if slack || self.plan.nodes == 1 { PROGRESS } else { 3 * PROGRESS };
        self.wait_for_handovers();
        self.leave_rotten();
        self.queue.after(10 * MS, Event::Probe);
        Ok(())
    }

    /// Ends the faults of a member and its disk, and starts it. Returns when those that have begun are over.
    pub(crate) fn repair(&mut self, node: usize) -> u64 {
        let (now, member) = (self.queue.now, &mut self.members[node]);
        for until in [&mut member.paused_until, &mut member.hangs_until] {
            if *until == NEVER {
                *until = now;
            }
        }
        let last_slow_sync = std::mem::take(&mut member.slow_until).min(now) + member.slow_sync.1;
        let over = now.max(std::mem::take(&mut member.hangs_until)).max(last_slow_sync);
        (member.space.low_until, member.space.reserved_until, member.in_core) = (0, 0, true);
        member.put_own_log_back();
        member.make_room();
        member.disk.clear_faults();
        member.disk.lying_sync(false);
        member.repaired_at = member.repaired_at.max(over);
        if member.running.is_some() {
            member.repaired_at = member.repaired_at.max(member.paused_until);
        } else if !member.dead {
            member.restarting = true;
            self.queue.after(self.rng.range(MS, 50 * MS), Event::Restart(node));
        }
        member.repaired_at
    }

    /// Handles the success of the test write.
    pub(crate) fn probed(&mut self) {
        if self.phase != Phase::Progress {
            return;
        }
        self.phase = Phase::Settle;
        self.trace.note(self.queue.now, NOBODY, "progress", 0, 0);
        // One disk may hang for a while longer; the other members do not need it.
        self.deadline = self.queue.now.max(self.healed) + SETTLE * self.plan.stretch;
        if self.plan.wait_for_leases {
            // A lease whose grant was not acknowledged has no TTL on record.
            let ttl = self.leases.values().map(|track| track.ttl as u64).fold(MAX_TTL, u64::max);
            self.deadline += self.plan.on_slowest_clock(ttl * SECOND) + 2 * self.plan.election_timeout() + SECOND;
        }
        self.wait_for_handovers();
        let is_unnamed = |member: &Member| !member.dead && !self.model.roster.is_named(member.id);
        if self.members.iter().any(is_unnamed) {
            self.wait_for_name();
        }
        let purges = |op: &&Issued| matches!(&op.what, What::Propose(request) if request.purge.is_some());
        // A rescued member has inherited those of its old cluster.
        let logged = self.model.log().iter().filter_map(|entry| dolmen_machine::decode_request(&entry.data).ok());
        let inherited = logged.filter(|request| request.purge.is_some()).count();
        let count = self.ops.iter().filter(purges).count().max(inherited) as u64;
        if count > 0 {
            self.deadline += PURGE.max(count * PURGE_PASS);
        }
        self.queue.after(MS, Event::Look);
    }

    /// As in etcd, a new member whose name was lost on its way to the log proposes it again after a request timeout.
    pub(crate) fn wait_for_name(&mut self) {
        if self.phase == Phase::Settle {
            self.deadline += self.plan.on_slowest_clock(self.plan.request_timeout());
        }
    }

    /// A service that hands over leadership waits a request timeout for each successor that does not take it.
    fn wait_for_handovers(&mut self) {
        let running = self.members.iter().filter_map(|member| member.running.as_ref());
        let successors: u64 = running.map(|running| running.calls.successors()).sum();
        self.deadline += successors * self.plan.on_slowest_clock(self.plan.request_timeout());
    }

    /// A watcher that still receives events gets time for more: a scan may be drawn to cover a single revision.
    pub(crate) fn wait_for_watcher(&mut self) {
        if self.phase == Phase::Settle {
            self.deadline = self.deadline.max(self.queue.now + SETTLE * self.plan.stretch);
        }
    }

    /// A copy of the history gets time for each batch, which may be drawn to hold only a few records.
    pub(crate) fn wait_for_copy(&mut self) {
        if self.phase == Phase::Settle {
            self.deadline = self.deadline.max(self.queue.now + SETTLE * self.plan.stretch);
        }
    }

    /// A watcher gets no events while its member scans revisions that have none for it. The time for that is limited to one
    /// pass for each watcher, so scans that never advance still fail.
    pub(crate) fn wait_for_scan(&mut self) {
        if self.phase == Phase::Settle && self.late_scans < self.watchers.len() as i64 * self.model.revision() {
            self.late_scans += 1;
            self.wait_for_watcher();
        }
    }

    fn unsettled(&self) -> Option<String> {
        if self.phase == Phase::Fence {
            return self.unfenced();
        }
        for (node, member) in self.members.iter().enumerate().filter(|(_, member)| !member.dead) {
            let Some(running) = &member.running else { return Some(format!("n{node} is down")) };
            let applied = running.node.machine().applied();
            if applied != self.model.last_index() {
                return Some(format!("n{node} has applied {applied} of {}", self.model.last_index()));
            }
            if member.room() != DiskSpace::Enough {
                return Some(format!("n{node} has space again, and its room is {:?}", member.room()));
            }
            if member.handle().is_some_and(|own| own.needs_disk_alarm()) {
                return Some(format!("n{node} has space again, and asks for the alarm"));
            }
            if !member.serves() {
                return Some(format!("n{node} does not serve"));
            }
            if member.is_purging() {
                return Some(format!("n{node} has yet to forget what was purged"));
            }
        }
        if self.plan.wait_for_leases && !self.model.leases.is_empty() {
            return Some(format!("leases {:?} have not expired", self.model.leases.keys().collect::<Vec<_>>()));
        }
        self.behind().or_else(|| {
            let unfinished =
                |node| self.lacks_history(node).or_else(|| self.find_purged(node, &self.applied_purges(node), &[]));
            (0..self.plan.nodes).find_map(unfinished)
        })
    }

    pub(crate) fn stuck(&self) -> String {
        if self.phase == Phase::Progress {
            return format!("no progress after everything was healed{}", self.describe_members());
        }
        let mut progress = String::new();
        for (node, running) in self.members.iter().enumerate().filter_map(|(at, m)| Some((at, m.running.as_ref()?))) {
            if running.node.raft().is_leader() {
                for (id, of) in running.node.raft().progress() {
                    let whose = self.cluster.position(id).unwrap_or(usize::MAX);
                    progress.push_str(&format!("; n{node} leads, n{whose}: {of}"));
                }
            }
        }
        format!("it does not settle: {}{progress}", self.unsettled().unwrap_or_default())
    }

    pub(crate) fn look(&mut self) -> Result<(), String> {
        if self.unsettled().is_some() {
            self.queue.after(20 * MS, Event::Look);
            return Ok(());
        }
        if self.phase == Phase::Settle {
            for node in 0..self.plan.nodes {
                self.compare_all(node)?;
                self.compare_history(node)?;
                self.read_past(node)?;
            }
            self.cause = self.cause_fence()?;
            if self.cause.is_some() {
                (self.phase, self.deadline) = (Phase::Fence, self.queue.now + FENCE * self.plan.stretch);
                self.queue.after(100 * MS, Event::Look);
                return Ok(());
            }
        }
        self.phase = Phase::Over;
        Ok(())
    }
}
