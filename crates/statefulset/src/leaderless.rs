//! What a member does while it has no leader. Raft never tells a learner so: it must find out by a read index.

use std::cmp::Reverse;

use dolmen_types::{ClusterId, MemberId};

use crate::{Member, Observation, Ordinal, Report, Roster, View};

/// The decision of a member without a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Stop serving: the record names this other cluster.
    Refuse(ClusterId),
    /// A leader has removed it, or its join can never be completed. Set the data aside, and start as an empty pod.
    Removed,
    /// So many volumes are lost that no leader can be elected again. This member has the newest data.
    QuorumLost { survivor: MemberId, ordinal: Ordinal },
    /// The quorum is lost, and the operator has named this member. Drop the request, by compare-and-set, and then
    /// continue alone.
    Rescue,
    /// These pods do not answer; they may restore the quorum, or have newer data.
    Silent(Vec<Ordinal>),
    /// Nothing prevents an election.
    Electing,
}

/// Decides for the member of `view`.
pub fn decide(view: &View, seen: &Observation) -> Finding {
    if let Some(other) = seen.other_cluster(view.cluster) {
        return Finding::Refuse(other);
    }
    let peers = || seen.running().filter(|(_, status)| status.cluster == view.cluster);
    // A rescue forgets the members whose addition had not reached the survivor.
    let is_out = |roster: &Roster| roster.removed.contains(&view.id) || roster.get(view.id).or(view.own()).is_none();
    // A member that the rescue has dropped, or that was added again, is refused by the new timeline. A learner can
    // safely start over, because it has no vote.
    let is_stranded = |leader: &crate::Status| {
        view.own().is_some_and(|own| own.is_learner)
            && view.timeline.zip(leader.timeline).is_some_and(|(own, theirs)| own != theirs)
    };
    if peers().any(|(_, status)| status.roster.as_ref().is_some_and(|roster| is_out(roster) || is_stranded(status))) {
        return Finding::Removed;
    }
    // The pod count of the member list is used too, because the cluster record may have been lost.
    let silent = seen.silent(view.roster.pods());
    if !silent.is_empty() {
        return Finding::Silent(silent);
    }
    // A pod that is opening its data may have the newest log. A follower does not prove that a leader exists: a learner
    // never notices that its leader is gone.
    let is_unsettled = peers().any(|(_, status)| status.roster.is_some())
        || seen.reports.values().any(|it| matches!(it, Report::Copied { .. } | Report::Unmanaged | Report::Other));
    let is_lost = |member: &&Member| {
        let is_other =
            |(ordinal, status): (Ordinal, &crate::Status)| member.ordinal == Some(ordinal) && status.id != member.id;
        member.id != view.id && (seen.is_wiped(member) || seen.running().any(is_other))
    };
    let voters = view.roster.voters().count();
    // A member with an empty log knows no voters, and leaves the judgement to those that do.
    let may_elect = match voters {
        0 => peers().any(|(_, status)| status.applied > 0),
        _ => voters - view.roster.voters().filter(is_lost).count() >= dolmen_types::quorum::majority(voters),
    };
    if is_unsettled || may_elect {
        return Finding::Electing;
    }
    match peers().max_by_key(|(ordinal, status)| (status.applied, Reverse(*ordinal))) {
        Some((_, status)) if status.id == view.id && seen.rescue == Some(view.id) => {
            // A member that has only the beginning of the log cannot continue alone. It is removed, so that the next
            // survivor or a restore can take over.
            if view.own().is_some() { Finding::Rescue } else { Finding::Removed }
        }
        Some((ordinal, status)) => Finding::QuorumLost { survivor: status.id, ordinal },
        None => Finding::Electing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Status;
    use crate::testing::{empty, id, leading, observed, roster, running, status, view};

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
    fn a_learner_that_believes_in_its_leader_prevents_no_rescue() {
        let mut view = view(0, &[1, 2, 3]);
        view.roster.members[2].is_learner = true;
        assert_eq!(decide(&view, &asked(1, [electing(1, 100), empty(8), running(3)])), Finding::Rescue);
    }

    #[test]
    fn pods_that_were_scaled_away_are_missed_without_the_record() {
        let seen = Observation { record: None, ..observed(1, [electing(1, 5)]) };
        assert_eq!(decide(&view(0, &[1, 2, 3]), &seen), Finding::Silent(vec![1, 2]));
    }

    #[test]
    fn a_join_that_cannot_be_completed_is_given_up() {
        let joining = View { roster: Roster::default(), applied: 0, ..view(1, &[1, 2]) };
        // The usual record has three pods.
        let decide = |view: &View, seen: &Observation| decide(view, &Observation { record: None, ..seen.clone() });
        let led_by = |roster| observed(2, [leading(1, roster), electing(2, 0)]);
        assert_eq!(decide(&joining, &led_by(roster(&[1, 2]))), Finding::Electing);
        assert_eq!(decide(&joining, &led_by(roster(&[1]))), Finding::Removed, "after a rescue");
        assert_eq!(decide(&view(1, &[1, 2]), &led_by(roster(&[1]))), Finding::Electing, "a former leader");
        assert_eq!(decide(&joining, &asked(2, [electing(1, 5), electing(2, 0)])), Finding::Electing);
        let alone = || [empty(7), electing(2, 0)];
        assert_eq!(decide(&joining, &observed(2, alone())), Finding::QuorumLost { survivor: id(2), ordinal: 1 });
        assert_eq!(decide(&joining, &asked(2, alone())), Finding::Removed);
    }

    #[test]
    fn a_learner_of_an_abandoned_timeline_starts_again() {
        let (mut view, seen) = (view(1, &[1, 2]), observed(2, [leading(1, roster(&[1, 2]))]));
        view.timeline = Some(7);
        assert_ne!(decide(&view, &seen), Finding::Removed, "a voter's history is the operator's to give up");
        view.roster.members[1].is_learner = true;
        assert_eq!(decide(&view, &seen), Finding::Removed);
    }

    #[test]
    fn a_member_learns_of_its_removal_from_the_leader() {
        let leader = leading(1, Roster { removed: [id(3)].into(), ..roster(&[1, 2]) });
        assert_eq!(decide(&view(2, &[1, 2, 3]), &observed(3, [leader])), Finding::Removed);
    }
}
