//! What a pod with an empty volume does.

use dolmen_types::ClusterId;

use crate::{Member, Nonce, Observation, Ordinal, Record, Report, Roster, Status};

/// The next step of a pod with an empty volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// Write a record with these founders, if it is still as it was observed. `lost`: the cluster of the present record.
    /// It has lost all its volumes, and only a cluster restored from a backup may replace it.
    Propose {
        founders: Vec<Nonce>,
        lost: Option<ClusterId>,
    },
    /// Start as a founder of this record. `is_late`: the cluster already has a leader, so a pod that cannot restore the backup
    /// may draw a new nonce and join instead.
    Found {
        record: Record,
        is_late: bool,
    },
    /// Start as the learner that the leader has added, with the nonce as its id.
    Join {
        cluster: ClusterId,
        members: Vec<Member>,
    },
    /// Generate a new nonce: this one was added and removed before the pod started with it.
    RenewNonce,
    Wait(Wait),
}

/// Why a pod does not start yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Its ordinal is not below the replica count.
    NotWanted,
    /// Another pod answers at its peer URL, or the member of its ordinal still runs.
    Duplicate,
    /// The leader has yet to add it.
    Admission,
    /// These pods have data, but no leader of the record's cluster is among them.
    NoLeader(Vec<Ordinal>),
    /// These pods, which are all the others, report a leader that is none of them. It may be an earlier pod of this name.
    HiddenLeader(Vec<Ordinal>),
    /// These pods do not answer, and may have data.
    Silent(Vec<Ordinal>),
    /// The record's founders are about to start.
    Founding,
}

/// Decides for the pod with this ordinal and nonce.
pub fn decide(ordinal: Ordinal, nonce: Nonce, seen: &Observation) -> Start {
    let leader = leader(seen);
    if let Some(record) = seen.record.as_ref().filter(|record| record.founders.get(ordinal as usize) == Some(&nonce)) {
        return Start::Found { record: record.clone(), is_late: leader.is_some() };
    }
    match leader {
        Some((cluster, roster)) if roster.at(ordinal).is_some_and(|member| member.id == nonce) => {
            return Start::Join { cluster, members: roster.members.clone() };
        }
        Some((_, roster)) if roster.removed.contains(&nonce) => return Start::RenewNonce,
        _ => {}
    }
    if ordinal >= seen.replicas {
        return Start::Wait(Wait::NotWanted);
    }
    match seen.reports.get(&ordinal) {
        Some(report) if *report != (Report::Empty { nonce }) => Start::Wait(Wait::Duplicate),
        Some(_) if leader.is_some() => Start::Wait(Wait::Admission),
        None if leader.is_some() => Start::Wait(Wait::Silent(vec![ordinal])),
        _ => found(seen),
    }
}

/// The cluster and roster of a leader that the record does not contradict. Of several, the one with the newest log.
fn leader(seen: &Observation) -> Option<(ClusterId, &Roster)> {
    let statuses =
        seen.running().map(|(_, status)| status).filter(|status| seen.other_cluster(status.cluster).is_none());
    let newest = statuses.filter(|status| status.roster.is_some()).max_by_key(|status| status.applied)?;
    Some((newest.cluster, newest.roster.as_ref()?))
}

/// Proposes a new cluster if all pods report an empty volume.
fn found(seen: &Observation) -> Start {
    let with_data = seen.reports.iter().filter(|(_, report)| !matches!(report, Report::Empty { .. }));
    let with_data: Vec<Ordinal> = with_data.map(|(ordinal, _)| *ordinal).collect();
    if !with_data.is_empty() {
        let wait = if has_hidden_leader(seen) { Wait::HiddenLeader } else { Wait::NoLeader };
        return Start::Wait(wait(with_data));
    }
    let silent = seen.silent(0);
    if !silent.is_empty() {
        return Start::Wait(Wait::Silent(silent));
    }
    if seen.reports.keys().any(|ordinal| seen.candidate(*ordinal).is_none()) {
        return Start::Wait(Wait::Founding);
    }
    let founders = (0..seen.replicas).filter_map(|ordinal| seen.candidate(ordinal)).collect();
    Start::Propose { founders, lost: seen.record.as_ref().map(|record| record.cluster) }
}

/// Whether all pods but one, which is the empty pod that asks, are followers in the record's cluster.
fn has_hidden_leader(seen: &Observation) -> bool {
    let follows = |status: &Status| status.is_ready && seen.other_cluster(status.cluster).is_none();
    let followers = seen.running().filter(|(_, status)| follows(status)).count();
    followers + 1 == seen.pods() as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{CLUSTER, empty, id, leading, observed, record, roster, running, status};

    #[test]
    fn a_pod_suspects_its_predecessor_if_all_others_follow_a_leader() {
        let with = |second| decide(2, id(9), &observed(3, [running(1), second, empty(9)]));
        assert_eq!(with(running(2)), Start::Wait(Wait::HiddenLeader(vec![0, 1])));
        let leaderless = Report::Running(Status { is_ready: false, ..status(2) });
        assert_eq!(with(leaderless), Start::Wait(Wait::NoLeader(vec![0, 1])));
        assert_eq!(with(empty(8)), Start::Wait(Wait::NoLeader(vec![0])));
    }

    #[test]
    fn only_empty_pods_that_all_answer_found_a_cluster() {
        let mut seen = Observation { record: None, ..observed(3, [empty(7), empty(8), empty(9)]) };
        assert_eq!(decide(1, id(8), &seen), Start::Propose { founders: vec![id(7), id(8), id(9)], lost: None });
        assert_eq!(decide(1, id(5), &seen), Start::Wait(Wait::Duplicate));
        seen.reports.insert(4, Report::Other);
        assert_eq!(decide(1, id(8), &seen), Start::Wait(Wait::NoLeader(vec![4])), "a pod that is being scaled away");
        seen.reports.retain(|ordinal, _| *ordinal < 2);
        assert_eq!(decide(1, id(8), &seen), Start::Wait(Wait::Silent(vec![2])));
    }

    #[test]
    fn the_record_remembers_pods_that_were_scaled_away() {
        let seen = observed(1, [empty(7)]);
        assert_eq!(decide(0, id(7), &seen), Start::Wait(Wait::Silent(vec![1, 2])));
        let seen = observed(3, [empty(7), empty(8), empty(9)]);
        assert!(matches!(decide(0, id(7), &seen), Start::Propose { lost: Some(CLUSTER), .. }));
    }

    #[test]
    fn a_founder_is_known_by_its_nonce() {
        let record = Record { founders: vec![id(7), id(8), id(9)], ..record() };
        let seen = Observation { record: Some(record.clone()), ..observed(3, [empty(5), empty(8), empty(9)]) };
        assert_eq!(decide(1, id(8), &seen), Start::Found { record, is_late: false });
        assert_eq!(decide(0, id(5), &seen), Start::Wait(Wait::Founding));
    }

    #[test]
    fn a_pod_joins_once_the_leader_lists_its_nonce() {
        let with = |roster| observed(3, [leading(1, roster), running(2), empty(9)]);
        assert_eq!(decide(2, id(9), &with(roster(&[1, 2, 3]))), Start::Wait(Wait::Admission));
        assert!(matches!(decide(2, id(9), &with(roster(&[1, 2, 9]))), Start::Join { cluster: CLUSTER, .. }));
        let removed = Roster { removed: [id(9)].into(), ..roster(&[1, 2]) };
        assert_eq!(decide(2, id(9), &with(removed)), Start::RenewNonce);
        let foreign = Observation { record: Some(Record { cluster: 5, ..record() }), ..with(roster(&[1, 2, 9])) };
        assert_eq!(decide(2, id(9), &foreign), Start::Wait(Wait::NoLeader(vec![0, 1])));
    }
}
