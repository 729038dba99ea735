//! Inputs for the tests. Members are listed by ordinal, and all are at the same index.

use dolmen_types::{ClusterId, MemberId};

use crate::{Member, Observation, Ordinal, Record, Report, Roster, Status, View};

pub const CLUSTER: ClusterId = 0xc1;
const APPLIED: u64 = 100;

pub fn id(number: u64) -> MemberId {
    MemberId::new(number).expect("not 0")
}

pub fn record() -> Record {
    Record { cluster: CLUSTER, founders: Vec::new(), restore_token: None, pods: 3 }
}

pub fn roster(voters: &[u64]) -> Roster {
    let member =
        |(ordinal, voter): (Ordinal, &u64)| Member { id: id(*voter), ordinal: Some(ordinal), is_learner: false };
    Roster { members: (0..).zip(voters).map(member).collect(), ..Roster::default() }
}

/// The view of a member that is connected to all.
pub fn view(ordinal: Ordinal, voters: &[u64]) -> View {
    let (own, connected) = (id(voters[ordinal as usize]), voters.iter().copied().map(id).collect());
    View { ordinal, cluster: CLUSTER, id: own, timeline: Some(1), applied: APPLIED, roster: roster(voters), connected }
}

pub fn status(member: u64) -> Status {
    Status {
        cluster: CLUSTER,
        id: id(member),
        timeline: Some(1),
        applied: APPLIED,
        is_ready: true,
        is_stopping: false,
        roster: None,
    }
}

pub fn running(member: u64) -> Report {
    Report::Running(status(member))
}

pub fn leading(member: u64, roster: Roster) -> Report {
    Report::Running(Status { roster: Some(roster), ..status(member) })
}

pub fn empty(nonce: u64) -> Report {
    Report::Empty { nonce: id(nonce) }
}

pub fn observed<const N: usize>(replicas: Ordinal, reports: [Report; N]) -> Observation {
    Observation { replicas, record: Some(record()), rescue: None, reports: (0..).zip(reports).collect() }
}
