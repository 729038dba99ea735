//! Sends a snapshot to a member whose disk has room for the snapshot, but not for the store that is built from it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use super::disk::{CANNOT_MOUNT, Small};
use super::{Scenario, World};
use crate::go::GoBinary;
use crate::member::{self, Cluster};
use crate::run::{self, Result};
use crate::runner;
use crate::wait;

/// A member that has fallen far behind a Dolmen leader.
pub const BEHIND: Scenario = Scenario {
    name: "snapshot-space",
    threshold: "a snapshot outgrows the disk of a lagging member: it cleans up, names the space, and catches up with that",
    quick: true,
    run: |world| run(world, None, Receiver::Behind),
};

/// A member that joins Go etcd.
pub const JOINS_GO: Scenario = Scenario {
    name: "snapshot-space-joins-go",
    threshold: "the same for a new member whose leader is Go's etcd 3.7",
    quick: false,
    run: |world| run(world, Some(GoBinary::Etcd37.build()?), Receiver::New),
};

/// A member that has fallen far behind Go etcd.
pub const BEHIND_GO: Scenario = Scenario {
    name: "snapshot-space-behind-go",
    threshold: "the same for a lagging member whose leader is Go's etcd 3.7",
    quick: false,
    run: |world| run(world, Some(GoBinary::Etcd37.build()?), Receiver::Behind),
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Receiver {
    New,
    Behind,
}

const LEADER: usize = 0;
const LEARNER: usize = 1;
const FLAGS: &[&str] = &["--log-level=info", "--snapshot-count=10", "--snapshot-catchup-entries=5"];
const PATIENCE: Duration = Duration::from_secs(180);

/// The keys have 34 MiB, and the store has each of them three times.
const KEY_BYTES: usize = 20_000;
const KEYS: usize = 1800;
const KEYS_PER_TXN: usize = 40;
const DISK_MIB: u64 = 60;
/// A little more than the ballast on a disk of that size.
const OWN_FILES_MIB: u64 = 18;

fn run(world: &World, leader: Option<PathBuf>, receiver: Receiver) -> Result<String> {
    let ports = member::free_ports(6)?;
    let peer = |member: usize| format!("http://127.0.0.1:{}", ports[3 * member + 1]);
    let mut cluster = Cluster::prepare(&world.server, &ports, &world.scratch.dir.join("m"), FLAGS, None)?;
    cluster.leave_unhealthy("the learner's disk stays nearly full");
    let data = cluster.data(LEARNER).to_owned();
    let Some(_small) = Small::mount(&data)? else { return runner::skip(CANNOT_MOUNT) };
    resize(&data, DISK_MIB)?;
    if let Some(program) = leader {
        cluster.set_program_of(LEADER, &program);
    }
    cluster.set_flag(LEADER, "--initial-cluster", &format!("m0={}", peer(LEADER)));
    cluster.set_flag(LEARNER, "--initial-cluster-state", "existing");
    cluster.spawn_one(LEADER)?;
    cluster.wait_one(LEADER)?;
    world.ctl(
        cluster.client(LEADER),
        &["member", "add", "m1", "--learner", &format!("--peer-urls={}", peer(LEARNER))],
    )?;
    if receiver == Receiver::Behind {
        cluster.spawn_one(LEARNER)?;
        wait::until(PATIENCE, || has_keys(cluster.client(LEARNER), 0))?;
        cluster.stop_one(LEARNER);
    }
    put_long_keys(cluster.client(LEADER))?;

    cluster.spawn_one(LEARNER)?;
    let said = |cluster: &Cluster, why: String| format!("{why}: {}", cluster.said(LEARNER));
    let needed = wait::until(PATIENCE, || needed_mib(cluster.client(LEARNER))).map_err(|why| said(&cluster, why))?;
    if needed <= DISK_MIB || !cluster.said(LEARNER).contains(&format!(" {needed} MiB")) {
        return Err(said(&cluster, format!("it asks for {needed} MiB, and logs")));
    }
    wait::until(PATIENCE, || match member::disk_mib(&data) {
        mib if mib > OWN_FILES_MIB as f64 => Err(format!("the transfer has left {mib:.0} MiB")),
        _ => Ok(()),
    })?;

    resize(&data, OWN_FILES_MIB + needed)?;
    wait::until(PATIENCE, || has_keys(cluster.client(LEARNER), KEYS)).map_err(|why| said(&cluster, why))?;
    if let Ok(needed) = needed_mib(cluster.client(LEARNER)) {
        return Err(format!("it has caught up, and still asks for {needed} MiB"));
    }
    Ok(format!("it asked for {needed} MiB, and caught up with that"))
}

fn resize(disk: &Path, mib: u64) -> Result {
    run::text(Command::new("mount").arg("-o").arg(format!("remount,size={mib}m")).arg(disk)).map(drop)
}

/// The keys differ at their beginning, so that the store cannot share prefixes.
fn put_long_keys(at: &str) -> Result {
    let put = |number: usize| {
        let key = format!("{number:04}").repeat(KEY_BYTES / 4);
        json!({"request_put": {"key": BASE64_STANDARD.encode(key)}})
    };
    for first in (0..KEYS).step_by(KEYS_PER_TXN) {
        let txn = json!({"success": (first..first + KEYS_PER_TXN).map(put).collect::<Vec<_>>()}).to_string();
        wait::until(PATIENCE, || match member::post(at, "/v3/kv/txn", &txn).unwrap_or_default() {
            answer if answer.contains("\"succeeded\"") => Ok(()),
            answer => Err(format!("a transaction: {answer}")),
        })?;
    }
    Ok(())
}

fn has_keys(at: &str, count: usize) -> Result {
    let range = json!({"key": "AA==", "range_end": "AA==", "count_only": true, "serializable": true});
    let answer = body(member::post(at, "/v3/kv/range", &range.to_string()))?;
    let found = answer["count"].as_str().unwrap_or("0");
    if answer["header"].is_object() && found == count.to_string() { Ok(()) } else { Err(format!("it has {answer}")) }
}

/// The space that the member's condition asks for.
fn needed_mib(at: &str) -> Result<u64> {
    let report = body(member::get(at, "/dolmen/v1/conditions"))?;
    let refusal = report["conditions"].as_array().into_iter().flatten().find(|it| it["kind"] == "SnapshotRefused");
    let before_unit = refusal.and_then(|it| it["evidence"].as_str()?.split_once(" MiB")).map(|(before, _)| before);
    before_unit.and_then(|text| text.rsplit(' ').next()?.parse().ok()).ok_or(format!("it asks for no space: {report}"))
}

fn body(answer: Option<String>) -> Result<Value> {
    let answer = answer.ok_or("it does not answer")?;
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    serde_json::from_str(body).map_err(|error| format!("{error}: {answer}"))
}
