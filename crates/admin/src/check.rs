//! Health findings as values. The caller adds the commands that resolve them.

use dolmen_client::{ConnectionError, ConnectionReason, Error, pb, text};
use dolmen_types::conditions::Kind;

use crate::cluster::conditions::in_status;

/// A condition that an operator should know about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// NOSPACE, with the member's description of its disk.
    DiskFull(String),
    /// NOSPACE without a known cause, with the used bytes and the quota of the member that was asked.
    NoSpace(Option<(i64, i64)>),
    /// Members hold different data.
    Corrupt,
    /// Authentication is enabled, and the request had no user.
    LoginRequired,
    NoLeader,
    /// An endpoint cannot be used. `detail`: the message of the failed attempt.
    Unreachable {
        endpoint: String,
        reason: ConnectionReason,
        detail: String,
    },
}

/// Explains a failed request. Returns no findings if the error needs no explanation.
pub fn request(error: &Error) -> Vec<Finding> {
    let known = [
        (text::NO_SPACE, Finding::NoSpace(None)),
        (text::USER_EMPTY, Finding::LoginRequired),
        (text::NO_LEADER, Finding::NoLeader),
    ];
    let found = known.into_iter().filter(|(text, _)| error.is(text)).map(|(_, finding)| finding);
    found.chain(error.connection().map(connection)).collect()
}

/// Explains a failed connection.
pub fn connection(at: &ConnectionError) -> Finding {
    Finding::Unreachable { endpoint: at.endpoint.clone(), reason: at.reason, detail: at.text.clone() }
}

/// Explains the raised alarms. `member`: the status of one member.
pub fn alarms(alarms: &[pb::AlarmMember], member: Option<&pb::StatusResponse>) -> Vec<Finding> {
    let raised = |alarm: pb::AlarmType| alarms.iter().any(|raised| raised.alarm == alarm as i32);
    // Dolmen reports a full disk separately; etcd does not distinguish it from an exceeded quota.
    let no_space =
        raised(pb::AlarmType::Nospace).then(|| match member.and_then(|member| in_status(member, Kind::DiskFull)) {
            Some(disk) => Finding::DiskFull(disk.to_owned()),
            None => Finding::NoSpace(member.map(|member| (member.db_size_in_use, member.db_size_quota))),
        });
    no_space.into_iter().chain(raised(pb::AlarmType::Corrupt).then_some(Finding::Corrupt)).collect()
}
