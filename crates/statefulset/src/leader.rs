//! What the leader changes. Each step follows from the members and the pods' answers, so the next leader can continue.

use std::collections::BTreeMap;

use dolmen_env::Mono;
use dolmen_types::{ClusterId, MemberId, quorum};

use crate::{Member, Observation, Ordinal, Record, View};

/// How long a learner must keep up before it votes.
pub const STABLE_NANOS: u64 = 10_000_000_000;

/// One step of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Stop serving: the record names this other cluster.
    Refuse(ClusterId),
    /// Store this record and drop any request for a rescue, if both are still as they were observed.
    WriteRecord(Record),
    Remove(MemberId),
    AddLearner {
        ordinal: Ordinal,
        id: MemberId,
    },
    Promote(MemberId),
    /// Transfer leadership to this member.
    MoveLeader(MemberId),
}

/// The state that a leader keeps between steps. It is recreated whenever leadership was in doubt.
#[derive(Debug, Default)]
pub struct Controller {
    /// The leader's applied index at the last step: a learner that has reached it keeps up.
    watermark: Option<u64>,
    keeps_up_since: BTreeMap<MemberId, Mono>,
}

impl Controller {
    /// The next step, if any. A quorum must have confirmed `view` after `seen` was collected.
    pub fn step(&mut self, now: Mono, view: &View, seen: &Observation) -> Option<Step> {
        self.time_learners(now, view, seen);
        if let Some(other) = seen.other_cluster(view.cluster) {
            return Some(Step::Refuse(other));
        }
        let state = State { view, seen };
        // The cluster record is written before any promotion, so that its pod count covers every voter.
        if let Some(record) = state.new_record() {
            return Some(Step::WriteRecord(record));
        }
        // Zero replicas stop a cluster; they do not dissolve it.
        if seen.replicas == 0 {
            return None;
        }
        let is_stable = |id| self.keeps_up_since.get(&id).is_some_and(|since| now.since(*since) >= STABLE_NANOS);
        state.remove_wiped().or_else(|| state.add()).or_else(|| state.promote(is_stable)).or_else(|| state.shrink())
    }

    fn time_learners(&mut self, now: Mono, view: &View, seen: &Observation) {
        let watermark = self.watermark.replace(view.applied).unwrap_or(view.applied);
        let keeps_up = |member: &&Member| {
            let status = View::status_of(member, &seen.reports).filter(|_| view.connected.contains(&member.id));
            member.is_learner && status.is_some_and(|it| it.is_ready && !it.is_stopping && it.applied >= watermark)
        };
        let since = |member: &Member| (member.id, self.keeps_up_since.get(&member.id).copied().unwrap_or(now));
        self.keeps_up_since = view.roster.members.iter().filter(keeps_up).map(since).collect();
    }
}

struct State<'a> {
    view: &'a View,
    seen: &'a Observation,
}

impl State<'_> {
    fn members(&self) -> impl Iterator<Item = &Member> {
        self.view.roster.members.iter()
    }

    /// A member that has begun its exit does not count as live.
    fn is_live(&self, member: &Member) -> bool {
        self.view.voter(member, &self.seen.reports).can_sync()
    }

    fn stays(&self, member: &Member) -> bool {
        member.ordinal.is_some_and(|ordinal| ordinal < self.seen.replicas)
    }

    /// Whether the live ones among the members that `votes` selects are a majority of them.
    fn has_quorum(&self, votes: impl Fn(&Member) -> bool) -> bool {
        let voters = self.members().filter(|member| votes(member));
        quorum::can_sync(voters.map(|member| self.view.voter(member, &self.seen.reports)))
    }

    fn may_remove(&self, leaving: &Member) -> bool {
        leaving.id != self.view.id && self.has_quorum(|member| !member.is_learner && member.id != leaving.id)
    }

    fn new_record(&self) -> Option<Record> {
        let (cluster, pods) = (self.view.cluster, self.view.roster.pods());
        match &self.seen.record {
            Some(record) if record.pods == pods && self.seen.rescue.is_none() => None,
            Some(record) => Some(Record { pods, ..record.clone() }),
            None => Some(Record { cluster, founders: Vec::new(), restore_token: None, pods }),
        }
    }

    /// A member is never removed just because it does not answer. If its pod reports an empty volume while the member
    /// is still connected, the member runs in a second pod with the same name.
    fn remove_wiped(&self) -> Option<Step> {
        let is_gone = |member: &&Member| self.seen.is_wiped(member) && !self.view.connected.contains(&member.id);
        self.members().filter(is_gone).find(|member| self.may_remove(member)).map(|member| Step::Remove(member.id))
    }

    fn add(&self) -> Option<Step> {
        let roster = &self.view.roster;
        // etcd rejects a second learner when it applies the change, and would then count other voters than we do.
        if self.seen.has_unmanaged() && self.members().any(|member| member.is_learner) {
            return None;
        }
        let is_new = |id: &MemberId| !roster.removed.contains(id) && roster.get(*id).is_none();
        (0..self.seen.replicas)
            .filter(|ordinal| roster.at(*ordinal).is_none())
            .find_map(|ordinal| Some(Step::AddLearner { ordinal, id: self.seen.candidate(ordinal).filter(is_new)? }))
    }

    fn promote(&self, is_stable: impl Fn(MemberId) -> bool) -> Option<Step> {
        self.members()
            .filter(|learner| self.stays(learner) && is_stable(learner.id))
            .find(|learner| self.has_quorum(|member| !member.is_learner || member.id == learner.id))
            .map(|learner| Step::Promote(learner.id))
    }

    /// Removes the members that do not vote first, then the voters, starting with the highest ordinal.
    fn shrink(&self) -> Option<Step> {
        let surplus = || self.members().filter(|member| member.ordinal.is_some() && !self.stays(member));
        let is_idle = |member: &&Member| member.is_learner || !self.is_live(member);
        if let Some(member) = surplus().filter(is_idle).find(|member| self.may_remove(member)) {
            return Some(Step::Remove(member.id));
        }
        let highest = surplus().max_by_key(|member| member.ordinal)?;
        // A member with data is removed only once the remaining pods have their own copy of the data.
        let is_joining = |ordinal| {
            let votes = self.view.roster.at(ordinal).is_some_and(|member| !member.is_learner && self.is_live(member));
            !votes && self.seen.reports.contains_key(&ordinal)
        };
        if (0..self.seen.replicas).any(is_joining) {
            return None;
        }
        if self.view.ordinal >= self.seen.replicas {
            let heir = self.view.roster.voters().find(|member| self.stays(member) && self.is_live(member))?;
            return Some(Step::MoveLeader(heir.id));
        }
        self.may_remove(highest).then_some(Step::Remove(highest.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{empty, id, observed, record, running, status, view};
    use crate::{Report, Status};

    fn step(view: &View, seen: &Observation) -> Option<Step> {
        Controller::default().step(Mono(0), view, seen)
    }

    #[test]
    fn a_member_is_replaced_only_when_its_pod_is_empty_and_it_is_gone() {
        let mut view = view(0, &[1, 2, 3]);
        let wiped = observed(3, [running(1), running(2), empty(9)]);
        assert_eq!(step(&view, &wiped), None, "still connected");
        view.connected.remove(&id(3));
        assert_eq!(step(&view, &observed(3, [running(1), running(2)])), None, "silent");
        let founder = Observation { record: Some(Record { founders: vec![id(9)], ..record() }), ..wiped.clone() };
        assert_eq!(step(&view, &founder), None, "a late founder");
        assert_eq!(step(&view, &wiped), Some(Step::Remove(id(3))));
        view.roster.members.pop();
        let wiped = Observation { record: Some(Record { pods: 2, ..record() }), ..wiped };
        assert_eq!(step(&view, &wiped), Some(Step::AddLearner { ordinal: 2, id: id(9) }));
    }

    #[test]
    fn beside_etcd_there_is_one_learner_at_a_time() {
        let mut view = view(0, &[1, 2, 3]);
        view.roster.members[2].is_learner = true;
        let with = |second| observed(4, [running(1), second, running(3), empty(9)]);
        assert_eq!(step(&view, &with(running(2))), Some(Step::AddLearner { ordinal: 3, id: id(9) }));
        assert_eq!(step(&view, &with(Report::Unmanaged)), None);
    }

    #[test]
    fn a_learner_votes_after_keeping_up_without_a_break() {
        let mut view = view(0, &[1, 2, 3]);
        view.roster.members[2].is_learner = true;
        let seen = observed(3, [running(1), running(2), running(3)]);
        let mut controller = Controller::default();
        let mut at = |seconds: u64, view: &View| controller.step(Mono(seconds * 1_000_000_000), view, &seen);
        let ahead = View { applied: view.applied + 1, ..view.clone() };
        assert_eq!([at(0, &view), at(5, &ahead), at(6, &view), at(7, &view), at(16, &view)], [const { None }; 5]);
        assert_eq!(at(17, &view), Some(Step::Promote(id(3))));
    }

    #[test]
    fn shrinking_keeps_a_quorum_and_a_leader_that_stays() {
        let all = || [running(1), running(2), running(3)];
        assert_eq!(step(&view(0, &[1, 2, 3]), &observed(1, all())), Some(Step::Remove(id(3))));
        assert_eq!(step(&view(2, &[1, 2, 3]), &observed(1, all())), Some(Step::MoveLeader(id(1))));
        assert_eq!(step(&view(0, &[1, 2, 3]), &observed(0, all())), None);
        let mut seen = observed(2, all());
        seen.reports.remove(&1);
        assert_eq!(step(&view(0, &[1, 2, 3]), &seen), None, "pods 0 and 1 would have no quorum");
        seen.reports.insert(1, Report::Running(Status { is_ready: false, ..status(2) }));
        assert_eq!(step(&view(0, &[1, 2, 3]), &seen), None, "pod 1 has begun its exit");
        seen.reports.insert(1, Report::Other);
        assert_eq!(step(&view(0, &[1, 2, 3]), &seen), None, "pod 1 is starting, and its old connection lingers");
        seen.reports.insert(1, Report::Unmanaged);
        assert_eq!(step(&view(0, &[1, 2, 3]), &seen), Some(Step::Remove(id(3))));
        let mut joining = view(1, &[1, 2, 3]);
        joining.roster.members[0].is_learner = true;
        assert_eq!(step(&joining, &observed(2, all())), None, "pod 0 has not caught up");
    }

    #[test]
    fn the_record_is_written_first_and_never_taken_from_another_cluster() {
        let (view, seen) = (view(0, &[1, 2, 3]), observed(1, [running(1), Report::Other, Report::Other]));
        assert_eq!(step(&view, &Observation { record: None, ..seen.clone() }), Some(Step::WriteRecord(record())));
        assert_eq!(
            step(&view, &Observation { rescue: Some(id(1)), ..seen.clone() }),
            Some(Step::WriteRecord(record()))
        );
        let other = Observation { record: Some(Record { cluster: 5, ..record() }), ..seen };
        assert_eq!(step(&view, &other), Some(Step::Refuse(5)));
    }
}
