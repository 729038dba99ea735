//! Volumes that are lost, without a backup.

use jiff::Timestamp;
use serde_json::Value;

use super::release::{NAME, Release};
use super::{allow_time, expect, items, poll, writer};
use crate::run::Result;

/// The longest that a small member may take from its start to its readiness, which means that it votes.
const REJOIN_SECONDS: i64 = 30;

/// Pod 0, which founded the cluster, loses its volume.
pub fn one_volume(release: &mut Release) -> Result {
    let (before, name) = (release.settle(3)?, release.pod_name(0));
    let arguments = |pod: &Value| pod["spec"]["containers"][0]["args"].clone();
    let founder = arguments(&release.pod(0)?);
    release.delete_volumes(&[0])?;
    release.namespace.kubectl(&format!("delete pod {name} --wait=false"))?;
    // Failure 7: the new member begins without a vote, beside the two others.
    poll(|| {
        let members = release.members(1)?;
        let voters = members.values().filter(|(votes, _)| *votes).count();
        expect("voters and learners", (voters, members.len() - voters), (2, 1))
    })?;
    // Failure 1.
    let after = release.settle(3)?;
    let changed: Vec<_> = after.keys().filter(|name| after.get(*name) != before.get(*name)).collect();
    expect("members with a new id", changed, vec![&name])?;
    let pod = release.pod(0)?;
    // Failure 5: the command line that founded the cluster has joined it, at the first attempt.
    expect("the command line", arguments(&pod), founder)?;
    let container = &pod["status"]["containerStatuses"][0];
    expect("restarts", container["restartCount"].as_u64(), Some(0))?;

    let ready = items(&pod["status"]["conditions"]).iter().find(|one| one["type"] == "Ready").ok_or("no condition")?;
    let seconds = second(&ready["lastTransitionTime"])? - second(&container["state"]["running"]["startedAt"])?;
    println!("the member was a ready voter {seconds} s after its start");
    expect(&format!("it votes within {REJOIN_SECONDS} s"), seconds <= REJOIN_SECONDS, true)
}

fn second(time: &Value) -> Result<i64> {
    let parsed = time.as_str().and_then(|text| text.parse().ok());
    parsed.map(Timestamp::as_second).ok_or_else(|| format!("{time} is not a time"))
}

/// Two of three volumes are lost while the third pod is down.
pub fn quorum(release: &mut Release) -> Result {
    let survivor = release.settle(3)?[&release.pod_name(2)];
    let last_safe = release.writer.await_write(&release.namespace)?;
    // After a linearizable read, the survivor has all writes up to there.
    release.etcdctl(2, "get writer/1")?;
    release.suspend(2)?;
    release.delete_volumes(&[0, 1])?;
    release.kill(&[0, 1])?;
    // Failure 4: an empty majority founds nothing.
    release.await_refusal(0, "do not answer")?;
    release.await_refusal(1, "do not answer")?;
    allow_time();
    release.expect_waiting(&[0, 1])?;

    // Failure 9: the survivor goes on, but only when it is told to.
    release.resume(2)?;
    let remedy = release.await_refusal(2, "\"rescue\"")?;
    allow_time();
    release.expect_waiting(&[0, 1])?;
    expect("the survivor takes a write before the rescue", release.etcdctl(2, "put early yes").is_ok(), false)?;
    release.follow(&remedy)?;
    release.writer.excuse_from(&release.namespace, last_safe + 1)?;
    expect("the survivor after the rescue", release.settle(3)?[&release.pod_name(2)], survivor)
}

/// Failure 4: after the loss of all volumes, an empty cluster is founded only on request.
pub fn all_volumes(release: &mut Release) -> Result {
    let record = |release: &Release| {
        Ok::<_, String>(release.namespace.get(&format!("configmap {NAME}-cluster"))?["data"].take())
    };
    let (before, last) = (record(release)?, release.writer.await_write(&release.namespace)?);
    release.delete_volumes(&[0, 1, 2])?;
    release.kill(&[0, 1, 2])?;
    let remedy = release.await_refusal(0, "\"record\":null")?;
    allow_time();
    release.expect_waiting(&[0, 1, 2])?;
    expect("the record while the pods wait", record(release)?, before)?;
    release.follow(&remedy)?;
    release.settle(3)?;
    release.writer.excuse_from(&release.namespace, 0)?;
    expect("the new cluster has an old key", writer::stored(&release.namespace)?.contains_key(&last), false)
}
