//! The guarantees, checked against what has really happened. Every exception is counted as `excused`.
//!
//! A *history* is a sequence of committed entries; a founding or a rescue begins one. A volume is *hidden* if a duplicate of
//! its pod existed during the observation: nothing tells it from a lost one then.

use std::collections::{BTreeMap, BTreeSet};

use dolmen_proto::raftpb::Entry;
use dolmen_statefulset::{Member, Ordinal, Record, Roster};
use dolmen_types::{ClusterId, MemberId};

use super::member::{Change, Log, digest};
use super::pod::founding_ids;
use super::world::{ORDINALS, Slot, World, ordinal_of};

/// The leader may have seen the new count, and the member still ready.
const STALE_EXIT: &str = "excused: replicas lowered while an exit was decided";

struct History {
    cluster: ClusterId,
    /// As in [`Log`], once a founder has started.
    base: Option<u64>,
    digests: Vec<u64>,
    roster: Roster,
    /// The index of the last acknowledged write.
    acknowledged: usize,
    /// Its length when a later history replaced it, and whether it may still have a quorum.
    replaced: Option<(usize, bool)>,
}

#[derive(Default)]
pub(super) struct Ledger {
    histories: Vec<History>,
    leaders: BTreeMap<(usize, u64), MemberId>,
    started: BTreeSet<MemberId>,
    /// When each replica count was set. The first one is not listed, and never leaves out a member.
    scalings: Vec<(u64, Ordinal)>,
    pub stopped_at: BTreeMap<MemberId, u64>,
    pub duplicated_until: [u64; ORDINALS],
    pub acknowledged_at: u64,
    /// Members whose last exit was decided on a replica count that had just been lowered.
    pub stale_exits: BTreeSet<MemberId>,
    /// Whether an exit or a change has cost the quorum.
    pub lost_quorum: bool,
}

fn voters(roster: &Roster) -> impl Iterator<Item = &Member> {
    roster.members.iter().filter(|member| !member.is_learner)
}

fn is_majority(roster: &Roster, counts: impl Fn(&Member) -> bool) -> bool {
    2 * voters(roster).filter(|voter| counts(voter)).count() > voters(roster).count()
}

impl History {
    /// Whether it was replaced although it may still have a quorum.
    fn may_go_on(&self) -> bool {
        self.replaced.is_some_and(|(_, has_quorum)| has_quorum)
    }

    fn new(cluster: ClusterId, entries: &[Entry]) -> Self {
        let mut roster = Roster::default();
        for (change, _) in entries.iter().filter_map(Change::of) {
            change.apply(&mut roster);
        }
        let digests = entries.iter().map(digest).collect();
        Self { cluster, base: None, digests, roster, acknowledged: 0, replaced: None }
    }
}

impl Ledger {
    pub fn scaled(&mut self, now: u64, replicas: Ordinal) {
        self.scalings.push((now, replicas));
    }

    pub fn founding_of(&self, cluster: ClusterId) -> Option<usize> {
        self.histories.iter().position(|history| history.cluster == cluster)
    }

    fn newest_of(&self, cluster: ClusterId) -> Option<&History> {
        self.histories.iter().rfind(|history| history.cluster == cluster)
    }

    /// Whether a replica count other than 0 has left out this ordinal at any time since `since`.
    fn was_unwanted(&self, ordinal: Ordinal, since: u64) -> bool {
        let first = self.scalings.iter().rposition(|(at, _)| *at < since).unwrap_or(0);
        self.scalings[first..].iter().any(|(_, replicas)| (1..=ordinal).contains(replicas))
    }

    fn is_hidden(&self, slot: Slot, since: u64) -> bool {
        self.duplicated_until[ordinal_of(slot) as usize] > since
    }
}

impl World {
    fn log(&self, slot: Slot) -> &Log {
        self.pods[slot].volume.log.as_ref().expect("a member has a log")
    }

    fn history_of(&self, slot: Slot) -> usize {
        self.log(slot).history.expect("entries come from a founding or a leader")
    }

    fn volume_of(&self, id: MemberId) -> Option<Slot> {
        self.pods.iter().position(|pod| pod.volume.log.as_ref().is_some_and(|log| log.id == id))
    }

    /// Whether a majority of the voters has been running at some time since `since`, not counting `without`.
    fn has_quorum(&self, roster: &Roster, since: u64, without: Option<MemberId>) -> bool {
        let was_up = |id| self.ledger.stopped_at.get(&id).is_some_and(|at| *at > since);
        is_majority(roster, |it| Some(it.id) != without && (self.slot_of(it.id.get()).is_some() || was_up(it.id)))
    }

    /// A record is replaced only when no voter of its cluster has a volume. Without a record, no founder may have data.
    pub(super) fn check_founding(&mut self, slot: Slot, record: &Record, observed_at: u64) {
        if self.ledger.founding_of(record.cluster).is_some() {
            return self.note(Some(slot), "record: same founding again", record.cluster, 0);
        }
        let what = if record.restore_token.is_some() { "cluster: restored" } else { "cluster: founded" };
        self.note(Some(slot), what, record.cluster, record.pods.into());
        let previous = self.kubernetes.record.clone();
        let survives = |slot: &Slot| {
            let volume = &self.pods[*slot].volume;
            let Some(previous) = &previous else { return ordinal_of(*slot) < record.pods && volume.log.is_some() };
            let id = volume.log.as_ref().map(|log| log.id).or_else(|| {
                let ordinal = previous.founders.iter().position(|nonce| Some(*nonce) == volume.nonce)?;
                Some(founding_ids(&previous.founders).0[ordinal])
            });
            self.ledger.newest_of(previous.cluster).is_some_and(|it| voters(&it.roster).any(|it| Some(it.id) == id))
        };
        let survivors: Vec<Slot> = (0..self.pods.len()).filter(survives).collect();
        for &survivor in &survivors {
            if self.ledger.is_hidden(survivor, observed_at) {
                self.note(Some(survivor), "excused: founding beside a hidden volume", 0, 0);
            } else if previous.is_some() {
                self.fail(format!("a second founding for one record, although the volume of n{survivor} survives"));
            } else if self.log(survivor).created_at > observed_at {
                // It had decided to start with a record or a leader that were lost right afterwards.
                self.note(Some(survivor), "excused: first start during a founding without a record", 0, 0);
            } else {
                self.fail(format!("a founding although n{survivor} holds data"));
            }
        }
        for history in &mut self.ledger.histories {
            history.replaced.get_or_insert((history.digests.len(), previous.is_none() || !survivors.is_empty()));
        }
        let log = Log::founded(record, &founding_ids(&record.founders).0, 0);
        self.ledger.histories.push(History::new(record.cluster, &log.entries()));
    }

    /// A rescue loses no acknowledged write while a majority of the voters has its volumes.
    pub(super) fn check_rescue(&mut self, slot: Slot, observed_at: u64) {
        let log = self.log(slot);
        let rescued = History { base: log.base, ..History::new(log.cluster, &log.entries()) };
        self.note(Some(slot), "cluster: rescued", rescued.digests.len() as u64, 0);
        for at in 0..self.ledger.histories.len() {
            let history = &self.ledger.histories[at];
            if history.cluster != rescued.cluster || history.replaced.is_some() {
                continue;
            }
            let survives = is_majority(&history.roster, |it| self.volume_of(it.id).is_some());
            let is_visible =
                |it: &Member| self.volume_of(it.id).is_some_and(|at| !self.ledger.is_hidden(at, observed_at));
            let is_hidden = survives && !is_majority(&history.roster, is_visible);
            let length = history.digests.len();
            if !rescued.digests.starts_with(&history.digests[..history.acknowledged]) {
                match (survives, is_hidden) {
                    (false, _) => self.note(Some(slot), "excused: writes lost with most volumes", 0, 0),
                    (true, true) => self.note(Some(slot), "excused: writes lost with hidden volumes", 0, 0),
                    (true, false) => {
                        self.fail(format!("the rescue of n{slot} loses writes, although most volumes survive"))
                    }
                }
            }
            self.ledger.histories[at].replaced = Some((length, is_hidden));
        }
        self.pods[slot].volume.log.as_mut().expect("a member has a log").history = Some(self.ledger.histories.len());
        self.ledger.histories.push(rescued);
    }

    /// No id gets a second log.
    pub(super) fn check_first_start(&mut self, slot: Slot, id: MemberId) {
        if !self.ledger.started.insert(id) {
            self.fail(format!("member {id} starts with a second log, on n{slot}"));
        }
    }

    /// No voter gives up its data, unless it is in two histories, and the other one has removed it.
    pub(super) fn check_set_aside(&mut self, slot: Slot) {
        let Log { id, cluster, .. } = *self.log(slot);
        self.note(Some(slot), "member: data set aside", id.get(), 0);
        let is_voter = |history: &History| history.replaced.is_none() && voters(&history.roster).any(|it| it.id == id);
        if !self.ledger.newest_of(cluster).is_some_and(is_voter) {
            return;
        }
        if self.ledger.histories.iter().any(|it| it.may_go_on() && it.roster.removed.contains(&id)) {
            self.note(Some(slot), "excused: removed by a hidden history", 0, 0);
        } else {
            self.fail(format!("n{slot} sets its data aside, although it is a voter"));
        }
    }

    /// A term has one leader.
    pub(super) fn check_leader(&mut self, slot: Slot, term: u64) {
        self.note(Some(slot), "leader: elected", term, 0);
        let (id, history) = (self.log(slot).id, self.history_of(slot));
        if *self.ledger.leaders.entry((history, term)).or_insert(id) != id {
            self.fail(format!("n{slot} is the second leader of term {term}"));
        }
    }

    /// All members of a history begin with the same data, and apply the same entries.
    pub(super) fn check_applied(&mut self, slot: Slot, entry: &Entry) {
        let (at, base) = (self.history_of(slot), self.log(slot).base);
        let history = &mut self.ledger.histories[at];
        if base.is_some_and(|base| *history.base.get_or_insert(base) != base) {
            return self.fail(format!("n{slot} has restored another backup than the other founders"));
        }
        match history.digests.get(entry.index as usize - 1) {
            Some(known) if *known == digest(entry) => {}
            Some(_) => self.fail(format!("n{slot} applies another entry {} than was committed", entry.index)),
            None => {
                history.digests.push(digest(entry));
                let Some((change, observed_at)) = Change::of(entry) else { return };
                let before = history.roster.clone();
                if change.apply(&mut history.roster) {
                    self.check_change(slot, change, &before, observed_at);
                }
            }
        }
    }

    /// A change keeps the quorum, and removes a member only if its volume is lost or its ordinal is not wanted.
    fn check_change(&mut self, slot: Slot, change: Change, before: &Roster, observed_at: u64) {
        match change {
            Change::Add { id, ordinal, .. } => self.note(Some(slot), "member: added", id.get(), ordinal.into()),
            Change::Promote(id) => self.note(Some(slot), "member: promoted", id.get(), 0),
            Change::Remove(id) => {
                let ordinal =
                    before.members.iter().find(|it| it.id == id).and_then(|it| it.ordinal).unwrap_or_default();
                let what = match self.volume_of(id).filter(|at| self.log(*at).created_at < observed_at) {
                    _ if self.ledger.was_unwanted(ordinal, observed_at) => "member: removed to shrink",
                    None => "member: removed to be replaced",
                    Some(at) if self.ledger.is_hidden(at, observed_at) => "excused: hidden member removed",
                    Some(at) => {
                        return self.fail(format!("n{at} is removed, although it is wanted and has its volume"));
                    }
                };
                self.note(Some(slot), what, id.get(), ordinal.into());
            }
        }
        // With faults, the leader cannot know of those that happen after it began to observe.
        let since = if self.plan.is_calm { self.queue.now } else { observed_at };
        let after = &self.ledger.histories[self.history_of(slot)].roster;
        if self.has_quorum(before, self.queue.now, None) && !self.has_quorum(after, since, None) {
            self.lose_quorum(slot, self.stale_exit(after), format!("{change:?} costs the quorum"));
        }
    }

    /// Why the exit that a member decides on now, having read `replicas`, may cost the quorum.
    pub(super) fn excuse_for_exit(&mut self, slot: Slot, replicas: Ordinal) -> Option<&'static str> {
        let roster = &self.ledger.newest_of(self.log(slot).cluster)?.roster;
        if self.kubernetes.replicas < replicas {
            self.ledger.stale_exits.insert(self.log(slot).id);
            Some(STALE_EXIT)
        } else if !self.has_quorum(roster, self.queue.now, None) {
            Some("excused: exit decided without a quorum")
        } else {
            let is_small = replicas <= 2 && voters(roster).all(|voter| voter.ordinal < Some(replicas));
            is_small.then_some("excused: restart of one of at most two voters")
        }
    }

    /// In a calm seed no exit costs the quorum.
    pub(super) fn check_exit(&mut self, slot: Slot) {
        let Log { id, cluster, .. } = *self.log(slot);
        let (Some(History { roster, .. }), now) = (self.ledger.newest_of(cluster), self.queue.now) else { return };
        if self.plan.is_calm && self.has_quorum(roster, now, None) && !self.has_quorum(roster, now, Some(id)) {
            let excuse = self.pods[slot].exit.flatten().or_else(|| self.stale_exit(roster));
            self.lose_quorum(slot, excuse, format!("the exit of n{slot} costs the quorum"));
        }
    }

    /// The excuse if a voter is down after an exit that the leader could not foresee.
    fn stale_exit(&self, roster: &Roster) -> Option<&'static str> {
        let is_down = |id: MemberId| self.slot_of(id.get()).is_none();
        voters(roster)
            .any(|voter| self.ledger.stale_exits.contains(&voter.id) && is_down(voter.id))
            .then_some(STALE_EXIT)
    }

    fn lose_quorum(&mut self, slot: Slot, excuse: Option<&'static str>, what: String) {
        self.ledger.lost_quorum = true;
        match excuse {
            Some(excuse) => self.note(Some(slot), excuse, 0, 0),
            None => self.fail(what),
        }
    }

    /// A history that was replaced acknowledges no new write, unless the record was lost or its volumes were hidden.
    pub(super) fn check_acknowledged(&mut self, slot: Slot, index: u64) {
        self.note(Some(slot), "write acknowledged", index, 0);
        self.ledger.acknowledged_at = self.queue.now;
        let at = self.history_of(slot);
        let history = &mut self.ledger.histories[at];
        history.acknowledged = history.acknowledged.max(index as usize);
        match history.replaced {
            Some((length, _)) if index as usize <= length => {}
            Some((_, true)) => self.note(Some(slot), "excused: write in a replaced history", index, 0),
            Some((_, false)) => self.fail(format!("two histories acknowledge writes: n{slot} is in the older one")),
            None => {}
        }
    }

    /// Whether hidden volumes have returned after a rescue, and lead their history while a member of the rescued one runs.
    /// The record does not tell the two apart: somebody has to choose.
    pub(super) fn is_split_by_rescue(&self) -> bool {
        let leads = |slot: &Slot| self.pods[*slot].member().is_some_and(|member| member.raft.is_leader());
        let led = || (0..self.pods.len()).filter(leads).map(|slot| &self.ledger.histories[self.history_of(slot)]);
        let running = || self.pods.iter().filter_map(|pod| Some(&self.ledger.histories[pod.timeline()? as usize]));
        led().any(|old| old.may_go_on() && running().any(|new| new.cluster == old.cluster && new.replaced.is_none()))
    }

    /// Whether the wanted pods, and no others, run as the voters of the record's cluster.
    pub(super) fn is_complete(&self) -> bool {
        let (wanted, others) = self.kubernetes.managed.split_at(self.kubernetes.replicas as usize);
        let Some(record) = &self.kubernetes.record else { return false };
        let is_final = |slot: &Slot| {
            let pod = &self.pods[*slot];
            let Some(member) = pod.member().filter(|_| pod.is_ready_voter()) else { return false };
            let is_running = |it: &Member| !it.is_learner && self.slot_of(it.id.get()).is_some();
            (member.cluster, pod.revision) == (record.cluster, self.kubernetes.revision)
                && member.roster.members.len() == wanted.len()
                && member.roster.members.iter().all(is_running)
        };
        record.pods as usize == wanted.len()
            && others.iter().all(|slot| !self.pods[*slot].is_up())
            && wanted.iter().all(is_final)
    }
}
