//! Compares a member's timeline with those that the others report, and chooses the timeline that a leader commits.

mod monitor;

use std::collections::BTreeMap;

use dolmen_machine::{Origin, Timeline, TimelineId};
use dolmen_node::Handle;
use dolmen_types::{ClusterId, Index, MemberId, Term};
use serde::{Deserialize, Serialize};

pub use self::monitor::{Action, Input, Monitor};

/// What a member tells the others of its timeline.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TimelineReport {
    pub cluster: ClusterId,
    pub timeline: Option<Timeline>,
    /// Whether the member has joined; until then it reports no timeline.
    pub joined: bool,
    pub applied: u64,
    pub revision: i64,
    pub keys: u64,
    /// The members that its log has removed.
    pub removed: Vec<u64>,
}

impl TimelineReport {
    /// The id of its timeline, if it has one.
    pub fn timeline_id(&self) -> Option<TimelineId> {
        self.timeline.as_ref().map(|timeline| timeline.id)
    }

    /// Whether both have a timeline, and not the same.
    pub fn conflicts_with(&self, other: &Self) -> bool {
        self.timeline_id().zip(other.timeline_id()).is_some_and(|(own, theirs)| own != theirs)
    }
}

/// One round of answers from the other members.
struct Reports {
    by_member: BTreeMap<MemberId, TimelineReport>,
    /// Whether every member that was asked has reported.
    complete: bool,
}

/// What a member does after a round.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// Stop serving keys: this other member was rescued, and continues the cluster.
    Fence(MemberId),
    Continue {
        /// The members of other timelines, to be reported.
        foreign: Vec<MemberId>,
        /// The timeline to commit, if a quorum confirmed this member's leadership before the reports were requested.
        commit: Option<Timeline>,
    },
}

impl Reports {
    /// Collects the `answers` of all members that were asked. Answers from another cluster do not count.
    fn new(node: &Handle, answers: Vec<(MemberId, Option<TimelineReport>)>) -> Self {
        let (cluster, asked) = (node.status().cluster_id, answers.len());
        let reports = answers.into_iter().filter_map(|(id, report)| Some((id, report?)));
        let by_member: BTreeMap<_, _> = reports.filter(|(_, report)| report.cluster == cluster).collect();
        Self { complete: by_member.len() == asked, by_member }
    }

    /// Whether the decision depends on a read index. After a read index, a member that shares its log with a rescued
    /// member has applied every removal in that one's report.
    fn need_confirmation(&self, node: &Handle) -> bool {
        self.rescued(node, &report(node)).is_some()
    }

    /// `is_confirmed`: a read index has succeeded since the reports came. `committed_at`: the applied index after this member
    /// last committed a timeline. `new`: makes one for a cluster that has none.
    fn decide(
        &self,
        node: &Handle,
        is_confirmed: bool,
        committed_at: Index,
        new: impl FnOnce() -> Timeline,
    ) -> Verdict {
        let own = report(node);
        let commit = match self.rescued(node, &own) {
            Some(member) if is_confirmed => return Verdict::Fence(member),
            // A leader without a timeline would take that of the rescue, and the two sides could no longer be told apart.
            Some(_) => None,
            None => to_commit(&own, &self.by_member, self.complete, committed_at, new),
        };
        let foreign = self.by_member.iter().filter(|(_, report)| report.conflicts_with(&own));
        Verdict::Continue { foreign: foreign.map(|(id, _)| *id).collect(), commit }
    }

    fn rescued(&self, node: &Handle, own: &TimelineReport) -> Option<MemberId> {
        let members: Vec<MemberId> = node.members().members.keys().copied().collect();
        self.by_member.iter().find(|(_, report)| supersedes(report, own, &members)).map(|(id, _)| *id)
    }
}

/// The term in which a member leads; `None` if it does not, or has not joined yet.
fn leading_term(node: &Handle) -> Option<Term> {
    let status = node.status();
    (status.is_leader() && node.members().has_joined(status.member_id)).then_some(status.term)
}

/// Whether a founder in its first start may commit a timeline without asking the others, as a confirmed leader.
pub fn may_found(node: &Handle) -> bool {
    // A snapshot may hide an entry with a timeline.
    node.timeline().is_none() && node.metrics().snapshots_applied.get() == 0
}

/// A member's report.
pub fn report(node: &Handle) -> TimelineReport {
    let (status, members, reader) = (node.status(), node.members(), node.reader());
    TimelineReport {
        cluster: status.cluster_id,
        timeline: node.timeline(),
        joined: members.has_joined(status.member_id),
        applied: status.applied.get(),
        revision: reader.revision(),
        keys: reader.keys(),
        removed: members.removed.iter().map(|id| id.get()).collect(),
    }
}

/// Whether `theirs` comes from a cluster that was rescued from `own`'s history, and has removed one of `members`.
fn supersedes(theirs: &TimelineReport, own: &TimelineReport, members: &[MemberId]) -> bool {
    let Some(rescue) = theirs.timeline.as_ref().filter(|timeline| timeline.origin == Origin::Rescue) else {
        return false;
    };
    // For a member without a timeline, the shared cluster id is the only evidence of descent.
    let descends = own.timeline_id().is_none_or(|id| rescue.ancestors.contains(&id));
    descends && members.iter().any(|id| theirs.removed.contains(&id.get()))
}

/// The timeline that a leader commits. `complete`: all other members have reported. `committed_at`: its applied index after
/// it last did so; a member that has not come that far needs no further entry.
fn to_commit(
    own: &TimelineReport,
    reports: &BTreeMap<MemberId, TimelineReport>,
    complete: bool,
    committed_at: Index,
    new: impl FnOnce() -> Timeline,
) -> Option<Timeline> {
    if own.timeline.is_some() {
        let lacks = |report: &TimelineReport| {
            report.joined && report.timeline.is_none() && report.applied >= committed_at.get()
        };
        return own.timeline.clone().filter(|_| reports.values().any(lacks));
    }
    let mut known = reports.values().filter_map(|report| report.timeline.as_ref());
    match known.next() {
        Some(first) => known.all(|other| other.id == first.id).then(|| first.clone()),
        None => complete.then(new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeline(id: u64, origin: Origin, parent: Option<&Timeline>) -> Timeline {
        Timeline::new(TimelineId::from_random(id), origin, 0, parent)
    }

    fn report(timeline: Option<&Timeline>) -> TimelineReport {
        let timeline = timeline.cloned();
        TimelineReport { cluster: 1, timeline, joined: true, applied: 10, revision: 1, keys: 0, removed: Vec::new() }
    }

    fn decide(own: Option<&Timeline>, others: &[TimelineReport], complete: bool, committed_at: u64) -> Option<u64> {
        let reports = (2..).filter_map(MemberId::new).zip(others.iter().cloned()).collect();
        let new = || timeline(99, Origin::Upgrade, None);
        to_commit(&report(own), &reports, complete, Index::new(committed_at), new).map(|timeline| timeline.id.get())
    }

    #[test]
    fn a_leader_invents_a_timeline_only_if_no_member_can_have_one() {
        let (x, y) = (timeline(1, Origin::Founding, None), timeline(2, Origin::Founding, None));
        assert_eq!(decide(None, &[report(None), report(None)], true, 0), Some(99));
        assert_eq!(decide(None, &[report(None)], false, 0), None);
        assert_eq!(decide(None, &[report(Some(&x))], false, 0), Some(1));
        assert_eq!(decide(None, &[report(Some(&x)), report(Some(&y))], true, 0), None);
    }

    #[test]
    fn a_leader_repeats_its_timeline_once_for_a_member_that_lacks_it() {
        let x = timeline(1, Origin::Founding, None);
        assert_eq!(decide(Some(&x), &[report(Some(&x))], true, 0), None);
        assert_eq!(decide(Some(&x), &[report(None)], false, 0), Some(1));
        assert_eq!(decide(Some(&x), &[report(None)], false, 11), None, "it has not applied the last entry yet");
        assert_eq!(decide(Some(&x), &[TimelineReport { joined: false, ..report(None) }], true, 0), None);
    }

    #[test]
    fn only_a_rescue_of_this_history_supersedes_it() {
        let (x, other) = (timeline(1, Origin::Founding, None), timeline(2, Origin::Restore, None));
        let rescue = timeline(3, Origin::Rescue, Some(&x));
        let members: Vec<MemberId> = (1..=3).filter_map(MemberId::new).collect();
        let supersedes = |theirs: &Timeline, removed: u64, own: Option<&Timeline>| {
            super::supersedes(
                &TimelineReport { removed: vec![removed], ..report(Some(theirs)) },
                &report(own),
                &members,
            )
        };
        assert!(supersedes(&rescue, 2, Some(&x)) && supersedes(&rescue, 2, None));
        assert!(supersedes(&timeline(4, Origin::Rescue, Some(&rescue)), 2, Some(&x)), "rescued twice");
        assert!(!supersedes(&rescue, 2, Some(&rescue)), "an ordinary removal after the rescue");
        assert!(!supersedes(&rescue, 2, Some(&other)), "a restore that took the old ids");
        assert!(!supersedes(&rescue, 7, None), "a new member that has not learnt the timeline yet");
        assert!(!supersedes(&timeline(5, Origin::Rescue, None), 2, Some(&other)), "a restore after a rescue of etcd");
        assert!(!supersedes(&other, 2, Some(&x)));
    }

    #[test]
    fn only_two_different_timelines_conflict() {
        let (first, second) = (timeline(1, Origin::Upgrade, None), timeline(2, Origin::Upgrade, None));
        let conflicts = |own, theirs| report(own).conflicts_with(&report(theirs));
        assert!(conflicts(Some(&first), Some(&second)));
        assert!(!conflicts(Some(&first), Some(&first)));
        assert!(!conflicts(Some(&first), None) && !conflicts(None, Some(&first)));
    }
}
