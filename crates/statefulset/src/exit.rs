//! When a member that was asked to stop may exit. Disruption budgets do not govern rollouts or scaling, so the member
//! protects the quorum itself.

use std::collections::BTreeMap;

use dolmen_types::quorum::{self, Voter};

use crate::{Member, Ordinal, Report, View};

/// What the member waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Now,
    /// The StatefulSet has shrunk: it votes until it is removed.
    AfterRemoval,
    /// The others have no quorum without it.
    AfterQuorum,
}

/// Decides for the member of `view`, which has been reporting for a while that it is stopping. `replicas`: `None` if
/// Kubernetes does not answer; 0 if the StatefulSet is gone.
pub fn decide(view: &View, replicas: Option<Ordinal>, reports: &BTreeMap<Ordinal, Report>) -> Exit {
    let voters = || view.roster.voters();
    let needed = quorum::majority(voters().count());
    let is_surplus = |member: &Member| replicas.is_some_and(|replicas| member.ordinal >= Some(replicas));
    let Some(own) = view.own().filter(|_| replicas != Some(0)) else { return Exit::Now };
    // The pod was scaled away and will not return, so the member waits for its removal even without a quorum, or as a
    // learner whose promotion may be on its way.
    if is_surplus(own) {
        return Exit::AfterRemoval;
    }
    // If there is no quorum anyway, the member need not wait. A member that has just started is connected before its
    // name resolves.
    let is_connected = |member: &&Member| member.id == view.id || view.connected.contains(&member.id);
    if own.is_learner || voters().filter(is_connected).count() < needed {
        return Exit::Now;
    }
    // Of members that stop together, the one with the highest ordinal exits first. A member beyond the replica count
    // may be removed at any moment.
    let afterwards = |member: &Member| {
        let (status, now) = (View::status_of(member, reports), view.voter(member, reports));
        let stays = member.id != view.id
            && !is_surplus(member)
            && status.is_none_or(|it| !it.is_stopping || member.ordinal < Some(view.ordinal));
        Voter { is_reachable: now.is_reachable && stays, ..now }
    };
    // With one or two voters, every exit loses the quorum, so waiting does not help. But a scale-down needs its quorum
    // until it is complete.
    let can_improve = voters().count().max(replicas.unwrap_or(0) as usize) > 2 || voters().any(is_surplus);
    if can_improve && !quorum::can_sync(voters().map(afterwards)) { Exit::AfterQuorum } else { Exit::Now }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Status;
    use crate::testing::{observed, running, status, view};

    #[test]
    fn members_that_stop_together_leave_one_by_one() {
        let stopping = [1, 2, 3].map(|member| Report::Running(Status { is_stopping: true, ..status(member) }));
        let reports = observed(3, stopping).reports;
        let exits = |replicas| [0, 1, 2].map(|ordinal| decide(&view(ordinal, &[1, 2, 3]), replicas, &reports));
        assert_eq!(exits(Some(3)), [Exit::AfterQuorum, Exit::AfterQuorum, Exit::Now]);
        assert_eq!(exits(None), exits(Some(3)));
        assert_eq!(exits(Some(0)), [Exit::Now; 3]);
        assert_eq!(exits(Some(1))[1..], [Exit::AfterRemoval; 2]);
    }

    #[test]
    fn a_shrink_is_completed_before_anybody_leaves() {
        let stopping = [1, 2].map(|member| Report::Running(Status { is_stopping: true, ..status(member) }));
        assert_eq!(decide(&view(0, &[1, 2]), Some(1), &observed(1, stopping).reports), Exit::AfterQuorum);
        let three = observed(2, [running(1), running(2), running(3)]).reports;
        assert_eq!(decide(&view(0, &[1, 2, 3]), Some(2), &three), Exit::AfterQuorum, "pod 2 has no signal yet");
        assert_eq!(decide(&view(1, &[1, 2]), Some(1), &BTreeMap::new()), Exit::AfterRemoval, "pod 0 restarts");
    }

    #[test]
    fn a_member_waits_only_for_a_quorum_that_exists_and_can_do_without_it() {
        let two = observed(3, [running(1), running(2)]).reports;
        assert_eq!(decide(&view(1, &[1, 2, 3]), Some(3), &two), Exit::AfterQuorum);
        assert_eq!(decide(&view(1, &[1, 2]), Some(2), &two), Exit::Now);
        let (mut view, one) = (view(0, &[1, 2, 3]), observed(3, [running(1)]).reports);
        assert_eq!(decide(&view, Some(3), &one), Exit::AfterQuorum, "the others are connected, but DNS lags");
        view.connected.clear();
        assert_eq!(decide(&view, Some(3), &one), Exit::Now);
    }
}
