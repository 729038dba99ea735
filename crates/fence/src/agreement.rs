//! Decides whether a member's state is correct by comparing it with the reports of the others. Majorities are counted
//! among the voters; learners are compared, but do not count.

use dolmen_mvcc::HashKv;
use dolmen_node::{Agreement, ChainPoint, Handle};
use dolmen_types::{Index, MemberId, Term};
use serde::{Deserialize, Serialize};

/// A difference counts after being seen this many times in a row.
const CONFIRMATIONS: u32 = 2;

/// The result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No member differs; the number of members compared.
    Same(usize),
    /// These members differ from a majority that includes this one.
    Others(Vec<MemberId>),
    /// This member differs from a majority, which consists of these.
    Outvoted(Vec<MemberId>),
    Split(Vec<MemberId>),
}

impl Outcome {
    /// The member's state once this outcome is confirmed; `None` if it stays as it is.
    fn agreement(&self) -> Option<Agreement> {
        match self {
            Self::Same(_) => Some(Agreement::Agrees),
            Self::Others(_) => None,
            Self::Outvoted(_) => Some(Agreement::Outvoted),
            Self::Split(_) => Some(Agreement::Split),
        }
    }

    /// Whether any member differs.
    pub fn differs(&self) -> bool {
        !matches!(self, Self::Same(_))
    }
}

/// What is compared, in the order of the array in `Findings`.
#[derive(Clone, Copy, Debug)]
pub enum Subject {
    Entries,
    Revisions,
    Keys,
}

/// The hash over a member's entries after `from`, up to and including `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerPoint {
    pub index: Index,
    pub term: Term,
    pub from: Index,
    pub value: u32,
    /// The revision after that entry. Earlier releases do not send it.
    pub revision: Option<i64>,
}

/// What a member has observed.
pub enum Input {
    /// Its process has started.
    Start,
    /// The others have answered with their [`points`]. By now, this member has most likely applied what they had.
    Points(Vec<(MemberId, Vec<PeerPoint>)>),
    /// A round of [`crate::key_hashes`] has ended.
    Keys(Outcome),
}

/// What the caller of [`Monitor::step`] does. Each action begins when the one before it has ended.
#[derive(Debug)]
pub enum Action {
    /// Call [`Handle::withhold_snapshots`].
    WithholdSnapshots(bool),
    /// Tell the operator of a confirmed outcome.
    Report(Subject, Outcome),
    /// If this member leads, transfer leadership to the first of these that accepts it.
    HandOver(Vec<MemberId>),
    /// Call [`Handle::set_agreement`].
    SetAgreement(Agreement),
}

/// What a process remembers between comparisons.
#[derive(Default)]
pub struct Monitor {
    findings: Findings,
    guard: SnapshotGuard,
}

impl Monitor {
    /// Decides after an observation. Being outvoted is final: no later result lets the member serve again.
    pub fn step(&mut self, node: &Handle, input: Input) -> Vec<Action> {
        let mut actions = Vec::new();
        let outcomes = match input {
            // Snapshots wait for the first comparison.
            Input::Start => return vec![Action::WithholdSnapshots(!Voters::of(node).others.is_empty())],
            Input::Points(theirs) => {
                actions.push(Action::WithholdSnapshots(self.guard.update(node, &theirs)));
                Vec::from(compare_chains(node, &theirs))
            }
            Input::Keys(outcome) => vec![(Subject::Keys, Some(outcome))],
        };
        for (subject, outcome) in outcomes {
            let Some(outcome) = outcome.and_then(|outcome| self.findings.note(subject, outcome)) else { continue };
            actions.push(Action::Report(subject, outcome.clone()));
            if let Outcome::Outvoted(majority) = &outcome {
                actions.push(Action::HandOver(majority.clone()));
            }
            actions.extend(outcome.agreement().map(Action::SetAgreement));
            if outcome.agreement().is_some_and(Agreement::is_fenced) {
                break;
            }
        }
        actions
    }
}

/// For each subject: its last outcome, and how many times in a row that was the outcome.
#[derive(Default)]
struct Findings([Option<(Outcome, u32)>; 3]);

impl Findings {
    /// Records an outcome, and returns it if the member must act on it: a difference once it is confirmed, and agreement
    /// when no subject differs.
    fn note(&mut self, subject: Subject, outcome: Outcome) -> Option<Outcome> {
        let finding = &mut self.0[subject as usize];
        let times = finding.take().filter(|(last, _)| *last == outcome).map_or(1, |(_, times)| times.saturating_add(1));
        *finding = Some((outcome.clone(), times));
        let all_agree = self.0.iter().flatten().all(|(last, _)| !last.differs());
        (all_agree || outcome.differs() && times == CONFIRMATIONS).then_some(outcome)
    }
}

/// A member's running hashes up to an index, for the others.
pub fn points(node: &Handle, last: Index) -> Vec<PeerPoint> {
    let point = |ChainPoint { index, term, from, value, revision }| PeerPoint {
        index,
        term,
        from,
        value,
        revision: Some(revision),
    };
    node.chain().into_iter().filter(|point| point.index <= last).map(point).collect()
}

/// Compares the running hashes, and the revisions. An outcome is `None` if no other member has reported a comparable
/// value at the same log index.
fn compare_chains(node: &Handle, theirs: &[(MemberId, Vec<PeerPoint>)]) -> [(Subject, Option<Outcome>); 2] {
    let (own, voters) = (node.chain(), Voters::of(node));
    let hashes = |own: &ChainPoint, theirs: &PeerPoint| (theirs.from == own.from).then_some(theirs.value);
    [
        (Subject::Entries, compare_points(&voters, &own, theirs, |own| own.value, hashes)),
        (Subject::Revisions, compare_points(&voters, &own, theirs, |own| own.revision, |_, theirs| theirs.revision)),
    ]
}

/// Decides whether a member withholds snapshots. The follower that needs one is too far behind to be compared, and
/// after installing the snapshot it would agree with the sender, even if the sender is wrong.
#[derive(Default)]
struct SnapshotGuard {
    /// Another voter has had the same state since this process began, so its files were right at the start.
    is_verified: bool,
    /// The members that differed in the last comparison that had a result.
    disputed_by: Vec<MemberId>,
}

impl SnapshotGuard {
    /// Compares running hashes with the other voters. Unlike fencing a member, withholding snapshots can be undone, so
    /// one comparison is enough. Returns whether to withhold them.
    fn update(&mut self, node: &Handle, theirs: &[(MemberId, Vec<PeerPoint>)]) -> bool {
        let voters = Voters::of(node);
        let of_voters: Vec<_> = theirs.iter().filter(|(id, _)| voters.others.contains(id)).cloned().collect();
        let outcomes = compare_chains(node, &of_voters);
        let outcomes: Vec<&Outcome> = outcomes.iter().filter_map(|(_, outcome)| outcome.as_ref()).collect();
        self.withholds(&voters, &outcomes)
    }

    fn withholds(&mut self, voters: &Voters, outcomes: &[&Outcome]) -> bool {
        if !outcomes.is_empty() {
            let differing = outcomes.iter().flat_map(|outcome| match outcome {
                Outcome::Outvoted(ids) => &ids[..],
                Outcome::Split(ids) if !self.is_verified => &ids[..],
                _ => &[],
            });
            self.disputed_by = differing.copied().collect();
            self.is_verified = self.disputed_by.is_empty();
        }
        self.disputed_by.iter().any(|id| voters.others.contains(id))
    }
}

/// Compares `HashKV` with the members that have hashed the same revisions; `None` if none has.
pub(crate) fn compare_hashes(node: &Handle, own: &HashKv, theirs: &[(MemberId, HashKv)]) -> Option<Outcome> {
    let revisions = |hash: &HashKv| (hash.compact_revision, hash.hash_revision);
    let comparable = theirs.iter().filter(|(_, hash)| revisions(hash) == revisions(own));
    judge(&Voters::of(node), own.hash, &comparable.map(|(id, hash)| (*id, hash.hash)).collect::<Vec<_>>())
}

/// Compares one value at the newest index at which most other members have it. `peer_value` gets two points of the same index.
fn compare_points<T: Copy + Eq>(
    voters: &Voters,
    own: &[ChainPoint],
    theirs: &[(MemberId, Vec<PeerPoint>)],
    own_value: impl Fn(&ChainPoint) -> T,
    peer_value: impl Fn(&ChainPoint, &PeerPoint) -> Option<T>,
) -> Option<Outcome> {
    let votes = |own: &ChainPoint| -> Vec<(MemberId, T)> {
        let vote = |(id, points): &(MemberId, Vec<PeerPoint>)| {
            Some((*id, peer_value(own, points.iter().find(|point| point.index == own.index)?)?))
        };
        theirs.iter().filter_map(vote).collect()
    };
    let (point, votes) = own.iter().map(|point| (point, votes(point))).rev().max_by_key(|(_, votes)| votes.len())?;
    judge(voters, own_value(point), &votes)
}

/// The members that count towards a majority.
struct Voters {
    others: Vec<MemberId>,
    includes_own: bool,
}

impl Voters {
    fn of(node: &Handle) -> Self {
        let (members, own) = (node.members(), node.status().member_id);
        let voters = members.members.iter().filter(|(_, member)| !member.is_learner).map(|(id, _)| *id);
        let (own, others): (Vec<_>, _) = voters.partition(|id| *id == own);
        Self { others, includes_own: !own.is_empty() }
    }
}

/// Interprets the hashes of other members (`votes`); `None` if there are none.
fn judge<T: Copy + Eq>(voters: &Voters, own: T, votes: &[(MemberId, T)]) -> Option<Outcome> {
    if votes.is_empty() {
        return None;
    }
    let with = |value: T| {
        votes
            .iter()
            .filter(|vote| vote.1 == value && voters.others.contains(&vote.0))
            .map(|vote| vote.0)
            .collect::<Vec<_>>()
    };
    let differing: Vec<(MemberId, T)> = votes.iter().copied().filter(|vote| vote.1 != own).collect();
    let own_vote = usize::from(voters.includes_own);
    let majority = |count: usize| count > (voters.others.len() + own_vote) / 2;
    Some(if differing.is_empty() {
        Outcome::Same(votes.len())
    } else if majority(own_vote + with(own).len()) {
        Outcome::Others(differing.into_iter().map(|vote| vote.0).collect())
    } else if let Some((_, value)) = differing.iter().find(|(_, value)| majority(with(*value).len())) {
        Outcome::Outvoted(with(*value))
    } else {
        Outcome::Split(differing.into_iter().map(|vote| vote.0).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named<const N: usize>(ids: [u64; N]) -> Vec<MemberId> {
        ids.into_iter().filter_map(MemberId::new).collect()
    }

    /// Interprets votes given as pairs of id and hash.
    fn judged(members: usize, own: u32, votes: &[(u64, u32)]) -> Option<Outcome> {
        let votes: Vec<_> = votes.iter().filter_map(|(id, vote)| Some((MemberId::new(*id)?, *vote))).collect();
        judge(&voters(members), own, &votes)
    }

    /// This member and those with ids from 2 on.
    fn voters(members: usize) -> Voters {
        Voters { others: (2..=members as u64).filter_map(MemberId::new).collect(), includes_own: true }
    }

    #[test]
    fn a_split_withholds_only_the_snapshots_of_an_unverified_member() {
        let (voters, split, same) = (voters(3), Outcome::Split(named([2])), Outcome::Same(1));
        let mut guard = SnapshotGuard::default();
        assert!(!guard.withholds(&voters, &[]));
        assert!(guard.withholds(&voters, &[&same, &split]));
        assert!(!guard.withholds(&voters, &[&same, &same]));
        assert!(!guard.withholds(&voters, &[&same, &split]));
        assert!(guard.withholds(&voters, &[&Outcome::Outvoted(named([2, 3]))]));
        assert!(guard.withholds(&voters, &[&split]));
        assert!(guard.withholds(&voters, &[]), "the other member does not answer");
        assert!(!guard.withholds(&Voters { others: named([3]), ..voters }, &[]), "it was removed");
    }

    #[test]
    fn learners_are_judged_but_do_not_count() {
        assert_eq!(judged(3, 8, &[(2, 7), (3, 7), (8, 8), (9, 8)]), Some(Outcome::Outvoted(named([2, 3]))));
        assert_eq!(judged(1, 7, &[(8, 8), (9, 8)]), Some(Outcome::Others(named([8, 9]))));
        let as_learner = Voters { includes_own: false, ..voters(2) };
        assert_eq!(judge(&as_learner, 8, &[(named([2])[0], 7)]), Some(Outcome::Outvoted(named([2]))));
    }

    #[test]
    fn the_majority_is_of_all_members_and_not_of_those_that_answer() {
        assert_eq!(judged(3, 7, &[]), None);
        assert_eq!(judged(3, 7, &[(2, 7)]), Some(Outcome::Same(1)));
        assert_eq!(judged(3, 7, &[(2, 7), (3, 8)]), Some(Outcome::Others(named([3]))));
        assert_eq!(judged(3, 8, &[(2, 7), (3, 7)]), Some(Outcome::Outvoted(named([2, 3]))));
        // One member is down and two differ: there is no majority.
        assert_eq!(judged(3, 8, &[(2, 7)]), Some(Outcome::Split(named([2]))));
        assert_eq!(judged(3, 1, &[(2, 2), (3, 3)]), Some(Outcome::Split(named([2, 3]))));
        assert_eq!(judged(5, 8, &[(2, 7), (3, 7), (4, 8)]), Some(Outcome::Split(named([2, 3]))));
    }

    #[test]
    fn a_difference_counts_once_it_repeats_and_agreement_once_no_subject_differs() {
        let (same, outvoted, split) = (Outcome::Same(2), Outcome::Outvoted(named([2, 3])), Outcome::Split(named([2])));
        let mut findings = Findings::default();
        for (step, (subject, outcome, is_acted_on)) in [
            (Subject::Entries, &same, true),
            (Subject::Keys, &outvoted, false),
            (Subject::Keys, &split, false),
            (Subject::Entries, &same, false),
            (Subject::Keys, &split, true),
            (Subject::Keys, &split, false),
            (Subject::Entries, &same, false),
            (Subject::Keys, &same, true),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(findings.note(subject, outcome.clone()), is_acted_on.then(|| outcome.clone()), "step {step}");
        }
    }
}
