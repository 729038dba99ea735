//! What a pod does whose volume was written at another peer URL, as in a namespace that was restored under a new name.
//!
//! Its member must not start: it would dial the original cluster, under the id of a member that runs there. When the operator
//! asks, the pod with the newest log *forks*: it founds a cluster with new ids from its data. The others then join that.

use std::cmp::Reverse;

use dolmen_types::MemberId;

use crate::{Observation, Ordinal, Report};

/// The decision of a pod with a copied volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Write the record of a new cluster, if the present one is still as it was observed, and then fork.
    Fork,
    /// The fork, a new cluster made from one copied volume, has a leader. Set the data aside, and start as an empty pod.
    Join,
    /// This member has the newest data, and forks once the operator names it.
    MayFork { member: MemberId, ordinal: Ordinal },
    /// These pods run a member, or may be about to. A fork would be a second cluster beside theirs.
    Occupied(Vec<Ordinal>),
    /// These pods do not answer, and may have newer data.
    Silent(Vec<Ordinal>),
}

/// Decides for the pod with this ordinal. `is_forked`: the record names a fork of the cluster on its volume.
pub fn decide(own: Ordinal, is_forked: bool, seen: &Observation) -> Finding {
    if is_forked && seen.running().any(|(_, it)| it.roster.is_some() && seen.other_cluster(it.cluster).is_none()) {
        return Finding::Join;
    }
    let (mut copies, mut occupied) = (Vec::new(), Vec::new());
    for (ordinal, report) in &seen.reports {
        match report {
            // Logs of different clusters cannot be compared: a log of the cluster in the cluster record is preferred.
            Report::Copied { cluster, id, term, index } => {
                copies.push((seen.other_cluster(*cluster).is_none(), *term, *index, Reverse(*ordinal), *id));
            }
            Report::Empty { .. } => {}
            Report::Running(_) | Report::Unmanaged | Report::Other => occupied.push(*ordinal),
        }
    }
    if !occupied.is_empty() {
        return Finding::Occupied(occupied);
    }
    let silent = seen.silent(own + 1);
    match copies.into_iter().max().filter(|_| silent.is_empty()) {
        Some((.., Reverse(ordinal), id)) if ordinal == own && seen.rescue == Some(id) => Finding::Fork,
        Some((.., Reverse(ordinal), member)) => Finding::MayFork { member, ordinal },
        None => Finding::Silent(silent),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{CLUSTER, empty, id, leading, observed, roster, running};

    fn copied(member: u64, term: u64, index: u64) -> Report {
        Report::Copied { cluster: CLUSTER, id: id(member), term, index }
    }

    #[test]
    fn only_the_newest_copy_forks_and_only_when_asked() {
        let seen = observed(3, [copied(1, 2, 9), copied(2, 3, 8), empty(7)]);
        let asked = |member| Observation { rescue: Some(id(member)), ..seen.clone() };
        for (own, seen) in [(1, seen.clone()), (0, asked(1)), (0, asked(2))] {
            assert_eq!(decide(own, false, &seen), Finding::MayFork { member: id(2), ordinal: 1 });
        }
        let mut seen = asked(2);
        assert_eq!(decide(1, false, &seen), Finding::Fork);
        seen.reports.insert(2, running(3));
        assert_eq!(decide(1, false, &seen), Finding::Occupied(vec![2]));
        seen.reports.remove(&2);
        assert_eq!(decide(1, false, &seen), Finding::Silent(vec![2]));
    }

    #[test]
    fn data_is_set_aside_only_for_a_fork_of_it_that_has_a_leader() {
        let with = |second| observed(3, [copied(1, 2, 9), second, empty(7)]);
        assert_eq!(decide(0, true, &with(leading(5, roster(&[5])))), Finding::Join);
        assert_eq!(decide(0, false, &with(leading(5, roster(&[5])))), Finding::Occupied(vec![1]));
        assert_eq!(decide(0, true, &with(running(5))), Finding::Occupied(vec![1]));
    }
}
