//! What a member does while it has no leader.

use std::cmp::Reverse;

use dolmen_types::{ClusterId, MemberId};

use crate::{Member, Observation, Ordinal, Report, View, quorum};

/// The finding of such a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Stop serving: the record names this other cluster.
    Refuse(ClusterId),
    /// A leader of its cluster has removed it. Set the data aside, and start as an empty pod.
    Removed,
    /// So many volumes are lost that no leader can be elected again. This member has the newest data.
    QuorumLost { survivor: MemberId, ordinal: Ordinal },
    /// As above, and the operator has named this member. Drop the request, by compare-and-set, and then continue alone.
    Rescue,
    /// These pods do not answer; they may restore the quorum, or have newer data.
    Silent(Vec<Ordinal>),
    /// Nothing speaks against an election.
    Electing,
}

/// Decides for the member of `view`.
pub fn decide(view: &View, seen: &Observation) -> Finding {
    if let Some(other) = seen.other_cluster(view.cluster) {
        return Finding::Refuse(other);
    }
    let peers = || seen.running().filter(|(_, status)| status.cluster == view.cluster);
    if peers().filter_map(|(_, status)| status.roster.as_ref()).any(|roster| roster.removed.contains(&view.id)) {
        return Finding::Removed;
    }
    let silent = seen.silent();
    if !silent.is_empty() {
        return Finding::Silent(silent);
    }
    // A pod that is opening its data may have the newest.
    let is_unsettled =
        peers().any(|(_, status)| status.is_ready) || seen.reports.values().any(|it| *it == Report::Other);
    let is_lost = |member: &&Member| {
        let is_other =
            |(ordinal, status): (Ordinal, &crate::Status)| member.ordinal == Some(ordinal) && status.id != member.id;
        member.id != view.id && (seen.is_wiped(member) || seen.running().any(is_other))
    };
    let voters = view.roster.voters().count();
    if is_unsettled || voters == 0 || voters - view.roster.voters().filter(is_lost).count() >= quorum(voters) {
        return Finding::Electing;
    }
    match peers().max_by_key(|(ordinal, status)| (status.applied, Reverse(*ordinal))) {
        Some((_, status)) if status.id == view.id && seen.rescue == Some(view.id) => Finding::Rescue,
        Some((ordinal, status)) => Finding::QuorumLost { survivor: status.id, ordinal },
        None => Finding::Electing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{empty, id, leading, observed, roster, status, view};
    use crate::{Roster, Status};

    fn electing(member: u64, applied: u64) -> Report {
        Report::Running(Status { is_ready: false, applied, ..status(member) })
    }

    fn asked<const N: usize>(member: u64, reports: [Report; N]) -> Observation {
        Observation { rescue: Some(id(member)), ..observed(N as Ordinal, reports) }
    }

    #[test]
    fn a_rescue_needs_the_operator_and_proof_that_the_quorum_is_lost() {
        let view = view(0, &[1, 2, 3]);
        let lost = || [electing(1, 5), empty(8), empty(9)];
        assert_eq!(decide(&view, &observed(3, lost())), Finding::QuorumLost { survivor: id(1), ordinal: 0 });
        assert_eq!(decide(&view, &asked(1, lost())), Finding::Rescue);
        assert_eq!(decide(&view, &asked(1, [electing(1, 5), empty(8)])), Finding::Silent(vec![2]));
        assert_eq!(decide(&view, &asked(1, [electing(1, 5), empty(8), electing(3, 5)])), Finding::Electing);
    }

    #[test]
    fn only_the_survivor_with_the_newest_data_is_rescued() {
        let seen = asked(1, [electing(1, 5), electing(2, 6), empty(7), empty(8), empty(9)]);
        assert_eq!(decide(&view(0, &[1, 2, 3, 4, 5]), &seen), Finding::QuorumLost { survivor: id(2), ordinal: 1 });
    }

    #[test]
    fn a_member_learns_of_its_removal_from_the_leader() {
        let leader = leading(1, Roster { removed: [id(3)].into(), ..roster(&[1, 2]) });
        assert_eq!(decide(&view(2, &[1, 2, 3]), &observed(3, [leader])), Finding::Removed);
    }
}
