//! Compares what members had after the same log entry: the running hash, the revision, and the leases and users.
//!
//! # Hashes that cover the founding entries
//!
//! Each founder writes the first entries of the log itself, so they differ between right members, and the running hash
//! begins after them. Releases up to 0.6.0 began it before them, and their stores still have such a hash. It proves
//! nothing, so until it is reset:
//!
//! * Members that have one compare their leases and users in its place. Keys have their own comparison.
//! * Earlier releases still judge it. A member shows it only while a majority has the same, because it can then only
//!   support them.
//! * If a majority has another one, the member withholds snapshots until a voter has the same leases and users.
//!
//! A log entry resets the hash on all members. It is proposed when the hash has nothing left to tell: no member runs an
//! earlier release, and the leases and users are known to be equal.

use dolmen_node::{Agreement, ChainPoint, Handle};
use dolmen_types::{Index, MemberId, Term};
use serde::{Deserialize, Serialize};

use super::Subject;
use super::votes::{Outcome, Voters, judge};

/// The hash over a member's entries after `from`, up to and including `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerPoint {
    pub index: Index,
    pub term: Term,
    pub from: Index,
    pub value: u32,
    /// The revision after that entry. Earlier releases do not send it.
    pub revision: Option<i64>,
    /// The hash of the leases and users after that entry, if the member's running hash covers the founding entries.
    /// Earlier releases do not send it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tables: Option<u32>,
}

/// What a member tells the others. The default stands for one that has not answered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainReport {
    /// The newest first.
    pub points: Vec<PeerPoint>,
    /// Whether the running hash may be reset: the member would follow, has compared itself since its start, and knows
    /// of no difference.
    #[serde(default)]
    pub accepts_reset: bool,
}

impl ChainReport {
    /// Stands for a member of etcd, which has no running hash.
    pub fn of_etcd() -> Self {
        Self { points: Vec::new(), accepts_reset: true }
    }
}

/// A member's running hashes up to an index, for the others.
pub fn report(node: &Handle, last: Index) -> ChainReport {
    let hides = node.hides_chain();
    let point = |ChainPoint { index, term, from, value, revision, tables }| {
        let (from, value) = if hides && tables.is_some() { (index, 0) } else { (from, value) };
        PeerPoint { index, term, from, value, revision: Some(revision), tables }
    };
    let points = node.chain().into_iter().filter(|point| point.index <= last).map(point).collect();
    let counts = Subject::ALL.map(|subject| node.comparisons(subject.name()));
    // A shadow is compared by the others, and never compares itself.
    let has_compared = counts[Subject::Revisions as usize].total > 0 || node.is_shadow();
    let is_settled = has_compared && counts.iter().all(|count| !count.differs);
    ChainReport { points, accepts_reset: is_settled && node.agreement() == Agreement::Agrees }
}

/// This member's points, and the reports of others.
pub(super) struct Points<'a> {
    pub(super) voters: &'a Voters,
    pub(super) own: &'a [ChainPoint],
    pub(super) theirs: &'a [(MemberId, ChainReport)],
}

impl Points<'_> {
    /// The outcome of each subject for which another member has reported a comparable value at the same log index.
    pub(super) fn outcomes(&self) -> Vec<(Subject, Outcome)> {
        let entries = if self.covers_founding() { None } else { self.hashes() };
        let revisions = self.compare(|own| Some(own.revision), |_, theirs| theirs.revision);
        let all = [(Subject::Entries, entries), (Subject::Revisions, revisions), (Subject::Tables, self.tables())];
        all.into_iter().filter_map(|(subject, outcome)| Some((subject, outcome?))).collect()
    }

    /// Whether this member keeps its hash from the others; `None` if there is nothing new to tell by.
    pub(super) fn should_hide(&self) -> Option<bool> {
        if self.covers_founding() { self.hashes().map(|outcome| outcome.doubts_own()) } else { Some(false) }
    }

    /// The members with another hash of the founding, if they are a majority and nobody confirms the leases and users.
    /// `None` if there is nothing new to tell by.
    pub(super) fn suspected_by(&self) -> Option<Vec<MemberId>> {
        if !self.covers_founding() || self.tables().is_some_and(|outcome| !outcome.doubts_own()) {
            return Some(Vec::new());
        }
        match self.hashes()? {
            Outcome::Outvoted(majority) => Some(majority),
            Outcome::Same(_) | Outcome::Others(_) | Outcome::Split(_) => None,
        }
    }

    /// Whether a later comparison of a subject can have a value of this other member. It cannot if the member was removed,
    /// or if a snapshot has given either of them another kind of hash.
    pub(super) fn can_compare(&self, subject: Subject, member: MemberId) -> bool {
        let Some((_, report)) = self.theirs.iter().find(|(id, _)| *id == member) else { return false };
        let (Some(own), Some(theirs)) = (self.own.first(), report.points.first()) else { return true };
        match subject {
            Subject::Entries => own.from == theirs.from,
            Subject::Tables => own.tables.is_some() && theirs.tables.is_some(),
            Subject::Revisions | Subject::Keys => true,
        }
    }

    /// Whether this member's hash covers the founding entries, and resetting it would lose no evidence.
    pub(super) fn should_reset(&self) -> bool {
        let has_tables = |report: &ChainReport| report.points.first().is_some_and(|point| point.tables.is_some());
        let to_compare = self.theirs.iter().filter(|(_, report)| has_tables(report)).count();
        self.covers_founding()
            && self.theirs.iter().all(|(_, report)| report.accepts_reset)
            && self.tables().unwrap_or(Outcome::Same(0)) == Outcome::Same(to_compare)
    }

    fn covers_founding(&self) -> bool {
        self.own.first().is_some_and(|point| point.tables.is_some())
    }

    fn hashes(&self) -> Option<Outcome> {
        self.compare(|own| Some(own.value), |own, theirs| (theirs.from == own.from).then_some(theirs.value))
    }

    fn tables(&self) -> Option<Outcome> {
        self.compare(|own| own.tables, |_, theirs| theirs.tables)
    }

    /// Compares one value at the newest index at which most other members have it. `peer_value` gets two points of the
    /// same index.
    fn compare<T: Copy + Eq>(
        &self,
        own_value: impl Fn(&ChainPoint) -> Option<T>,
        peer_value: impl Fn(&ChainPoint, &PeerPoint) -> Option<T>,
    ) -> Option<Outcome> {
        let votes = |own: &ChainPoint| -> Vec<(MemberId, T)> {
            let vote = |(id, report): &(MemberId, ChainReport)| {
                Some((*id, peer_value(own, report.points.iter().find(|point| point.index == own.index)?)?))
            };
            self.theirs.iter().filter_map(vote).collect()
        };
        let candidates = self.own.iter().filter_map(|point| Some((own_value(point)?, votes(point))));
        let (own, votes) = candidates.rev().max_by_key(|(_, votes)| votes.len())?;
        judge(self.voters, own, &votes)
    }
}

#[cfg(test)]
mod tests {
    use super::super::votes::tests::{named, voters};
    use super::*;

    const INDEX: Index = Index::new(70);

    fn own(from: u64, value: u32, tables: Option<u32>) -> [ChainPoint; 1] {
        [ChainPoint { index: INDEX, term: Term::new(2), from: Index::new(from), value, revision: 9, tables }]
    }

    fn upgraded(from: u64, value: u32, tables: Option<u32>) -> ChainReport {
        let (term, from) = (Term::new(2), Index::new(from));
        let point = PeerPoint { index: INDEX, term, from, value, revision: Some(9), tables };
        ChainReport { points: vec![point], accepts_reset: true }
    }

    fn earlier_release(value: u32) -> ChainReport {
        ChainReport { accepts_reset: false, ..upgraded(0, value, None) }
    }

    /// The subjects that differ, whether the hash is hidden, and whether it is reset.
    fn decide(own: [ChainPoint; 1], theirs: [ChainReport; 2]) -> (Vec<(Subject, Outcome)>, Option<bool>, bool) {
        let theirs: Vec<_> = named([2, 3]).into_iter().zip(theirs).collect();
        let points = Points { voters: &voters(3), own: &own, theirs: &theirs };
        let differing = points.outcomes().into_iter().filter(|(_, outcome)| outcome.differs()).collect();
        (differing, points.should_hide(), points.should_reset())
    }

    #[test]
    fn a_hash_that_begins_after_the_founding_is_evidence() {
        let outvoted = vec![(Subject::Entries, Outcome::Outvoted(named([2, 3])))];
        let theirs = [upgraded(3, 8, None), ChainReport { accepts_reset: false, ..upgraded(3, 8, None) }];
        assert_eq!(decide(own(3, 7, None), theirs), (outvoted, Some(false), false));
        assert_eq!(decide(own(3, 7, None), [earlier_release(8), earlier_release(8)]), (vec![], Some(false), false));
    }

    #[test]
    fn earlier_releases_see_a_hash_of_the_founding_only_if_a_majority_has_it() {
        for (theirs, hides) in [([7, 7], false), ([7, 8], false), ([8, 8], true), ([8, 9], true)] {
            assert_eq!(decide(own(0, 7, Some(1)), theirs.map(earlier_release)), (vec![], Some(hides), false));
        }
    }

    #[test]
    fn a_hash_of_the_founding_is_reset_once_all_are_known_to_have_the_same_leases_and_users() {
        let resets = |theirs| decide(own(0, 7, Some(1)), [upgraded(0, 8, Some(1)), theirs]).2;
        assert!(resets(upgraded(0, 9, Some(1))));
        assert!(resets(upgraded(3, 9, None)), "a member that has joined since");
        assert!(resets(ChainReport::of_etcd()));
        assert!(!resets(upgraded(0, 9, Some(2))));
        assert!(!resets(earlier_release(7)));
        assert!(!resets(ChainReport::default()), "no answer");
        let mut behind = upgraded(0, 9, Some(1));
        behind.points[0].index = Index::new(69);
        assert!(!resets(behind));
    }

    #[test]
    fn a_majority_with_another_hash_of_the_founding_raises_suspicion_until_the_tables_agree() {
        let suspected_by = |theirs: [ChainReport; 2]| {
            let theirs: Vec<_> = named([2, 3]).into_iter().zip(theirs).collect();
            Points { voters: &voters(3), own: &own(0, 7, Some(1)), theirs: &theirs }.suspected_by()
        };
        assert_eq!(suspected_by([earlier_release(8), earlier_release(8)]), Some(named([2, 3])));
        assert_eq!(suspected_by([earlier_release(8), ChainReport::default()]), None, "it stays as it is");
        assert_eq!(suspected_by([earlier_release(8), upgraded(0, 8, Some(2))]), Some(named([2, 3])));
        assert_eq!(suspected_by([earlier_release(8), upgraded(0, 8, Some(1))]), Some(vec![]));
    }

    #[test]
    fn a_member_that_is_down_can_be_compared_later_but_not_one_with_another_kind_of_hash() {
        let theirs: Vec<_> = named([2, 3]).into_iter().zip([ChainReport::default(), upgraded(70, 0, None)]).collect();
        let points = Points { voters: &voters(3), own: &own(0, 7, Some(1)), theirs: &theirs };
        let comparable = |subject| named([2, 3, 4]).into_iter().filter(|id| points.can_compare(subject, *id)).collect();
        assert_eq!(
            [Subject::Tables, Subject::Entries, Subject::Keys].map::<_, Vec<_>>(comparable),
            [named([2]), named([2]), named([2, 3])]
        );
    }

    #[test]
    fn leases_and_users_are_compared_in_place_of_a_hash_of_the_founding() {
        let (differing, _, resets) = decide(own(0, 7, Some(2)), [upgraded(0, 8, Some(1)), upgraded(70, 0, Some(1))]);
        assert_eq!((differing, resets), (vec![(Subject::Tables, Outcome::Outvoted(named([2, 3])))], false));
    }
}
