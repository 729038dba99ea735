//! Counts which members have the same value. Majorities are counted among the voters; learners are compared, but do not
//! count.

use dolmen_node::Handle;
use dolmen_types::MemberId;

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
    /// Whether any member differs.
    pub fn differs(&self) -> bool {
        !matches!(self, Self::Same(_))
    }

    /// Whether this member may be the one that is wrong.
    pub(crate) fn doubts_own(&self) -> bool {
        matches!(self, Self::Outvoted(_) | Self::Split(_))
    }
}

/// The members that count towards a majority.
pub(crate) struct Voters {
    pub(super) others: Vec<MemberId>,
    pub(super) includes_own: bool,
}

impl Voters {
    pub(crate) fn of(node: &Handle) -> Self {
        let (members, own) = (node.members(), node.status().member_id);
        let voters = members.members.iter().filter(|(_, member)| !member.is_learner).map(|(id, _)| *id);
        let (own, others): (Vec<_>, _) = voters.partition(|id| *id == own);
        Self { others, includes_own: !own.is_empty() }
    }

    /// Whether a majority has this member's value, given those of the others.
    pub(crate) fn confirm<T: Copy + Eq>(&self, own: T, votes: &[(MemberId, T)]) -> bool {
        self.is_majority(usize::from(self.includes_own) + self.with(own, votes).len())
    }

    /// The other voters that have a value.
    fn with<T: Copy + Eq>(&self, value: T, votes: &[(MemberId, T)]) -> Vec<MemberId> {
        votes.iter().filter(|vote| vote.1 == value && self.others.contains(&vote.0)).map(|vote| vote.0).collect()
    }

    fn is_majority(&self, count: usize) -> bool {
        count > (self.others.len() + usize::from(self.includes_own)) / 2
    }
}

/// Interprets the hashes of other members (`votes`); `None` if there are none.
pub(crate) fn judge<T: Copy + Eq>(voters: &Voters, own: T, votes: &[(MemberId, T)]) -> Option<Outcome> {
    if votes.is_empty() {
        return None;
    }
    let differing: Vec<(MemberId, T)> = votes.iter().copied().filter(|vote| vote.1 != own).collect();
    let majority = differing.iter().map(|vote| voters.with(vote.1, votes)).find(|ids| voters.is_majority(ids.len()));
    Some(if differing.is_empty() {
        Outcome::Same(votes.len())
    } else if voters.confirm(own, votes) {
        Outcome::Others(differing.into_iter().map(|vote| vote.0).collect())
    } else if let Some(majority) = majority {
        Outcome::Outvoted(majority)
    } else {
        Outcome::Split(differing.into_iter().map(|vote| vote.0).collect())
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn named<const N: usize>(ids: [u64; N]) -> Vec<MemberId> {
        ids.into_iter().filter_map(MemberId::new).collect()
    }

    /// Interprets votes given as pairs of id and hash.
    fn judged(members: usize, own: u32, votes: &[(u64, u32)]) -> Option<Outcome> {
        let votes: Vec<_> = votes.iter().filter_map(|(id, vote)| Some((MemberId::new(*id)?, *vote))).collect();
        judge(&voters(members), own, &votes)
    }

    /// This member and those with ids from 2 on.
    pub(crate) fn voters(members: usize) -> Voters {
        Voters { others: (2..=members as u64).filter_map(MemberId::new).collect(), includes_own: true }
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
    fn only_a_majority_of_the_voters_confirms_a_value() {
        let agreeing = |ids: Vec<MemberId>| ids.into_iter().map(|id| (id, 7)).collect::<Vec<_>>();
        assert!(voters(3).confirm(7, &agreeing(named([2]))));
        assert!(!voters(3).confirm(7, &agreeing(named([8, 9]))), "learners");
        assert!(!voters(5).confirm(7, &agreeing(named([2]))));
    }
}
