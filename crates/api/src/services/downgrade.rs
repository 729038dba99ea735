//! Downgrades of the cluster: checked here, recorded in the log, and carried out by the leader, which sets the cluster
//! version.

use bytes::Bytes;
use dolmen_proto::etcdserverpb::downgrade_request::DowngradeAction;
use dolmen_proto::etcdserverpb::{DowngradeRequest, DowngradeResponse};
use dolmen_proto::membershippb::DowngradeInfoSetRequest;

use crate::codec::answer::Answer;
use crate::codec::decode::decode;
use crate::codec::encode::Command;
use crate::request::call::Call;
use crate::status::{self, Code, Status};

/// Validates, enables or cancels a downgrade of the cluster.
///
/// # Errors
/// An invalid version, or not the one before the cluster's; another downgrade in progress; a failure to commit or apply
/// the entry.
pub async fn downgrade(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let request: DowngradeRequest = decode(message)?;
    match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate) => {
            check(call, &request.version).await?;
        }
        Ok(DowngradeAction::Enable) => {
            let (major, minor) = check(call, &request.version).await?;
            set(call, DowngradeInfoSetRequest { enabled: true, ver: format!("{major}.{minor}.0") }).await?;
        }
        Ok(DowngradeAction::Cancel) => {
            // etcd reports success even if there was no downgrade to cancel.
            if let Err(error) = cancel(call).await {
                tracing::warn!(%error, "failed to cancel downgrade");
            }
        }
        Err(_) => return Err(Status::owned(Code::Unknown, "etcdserver: unknown method".to_owned())),
    }
    let members = call.local.node().members();
    let version = members.cluster_version.as_deref().unwrap_or_default();
    let version = version.rsplit_once('.').map_or("", |(minor, _)| minor).to_owned();
    Ok(Answer::new(&DowngradeResponse { header: Some(call.local.header(0)), version }))
}

/// Checks whether the cluster may be downgraded to `version`, and returns its major and minor numbers.
async fn check(call: &Call, version: &str) -> Result<(u64, u64), Status> {
    let target = parse(version).ok_or(status::WRONG_DOWNGRADE_VERSION_FORMAT)?;
    if call.local.node().members().cluster_version.is_none() {
        return Err(status::CLUSTER_VERSION_UNAVAILABLE);
    }
    call.local.read_index(call.deadline).await?;
    let members = call.local.node().members();
    let current = members.cluster_version.as_deref().and_then(parse);
    if current != Some((target.0, target.1 + 1)) {
        return Err(status::INVALID_DOWNGRADE_TARGET_VERSION);
    }
    if members.downgrade.enabled {
        return Err(status::DOWNGRADE_IN_PROCESS);
    }
    Ok(target)
}

async fn cancel(call: &Call) -> Result<(), Status> {
    call.local.read_index(call.deadline).await?;
    if !call.local.node().members().downgrade.enabled {
        return Err(status::NO_INFLIGHT_DOWNGRADE);
    }
    set(call, DowngradeInfoSetRequest::default()).await
}

async fn set(call: &Call, request: DowngradeInfoSetRequest) -> Result<(), Status> {
    let who = call.identify().await?;
    call.propose(Command::DowngradeInfoSet, request, who.as_ref()).await.map(drop)
}

/// Major and minor numbers of `3.6` or of a semantic version.
fn parse(version: &str) -> Option<(u64, u64)> {
    let numbers = version.split(['-', '+']).next()?;
    let numbers: Vec<u64> = numbers.split('.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    match numbers[..] {
        [major, minor] if version.len() == version.find(['-', '+']).unwrap_or(version.len()) => Some((major, minor)),
        [major, minor, _] => Some((major, minor)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_have_two_or_three_numbers() {
        for version in ["3.6", "3.6.0", "3.6.14", "3.6.0-rc.1+build"] {
            assert_eq!(parse(version), Some((3, 6)), "{version}");
        }
        for version in ["", "3", "3.6.0.1", "v3.6", "3.x", "3.6-rc.1", "latest"] {
            assert_eq!(parse(version), None, "{version}");
        }
    }
}
