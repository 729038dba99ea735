//! Founds a cluster of three in one of the [other ways](Value::FOUNDINGS) than by the same `--initial-cluster` on all members.
//!
//! Then the last member is replaced by one that joins from the log, while the first leads. After a restart, the first is
//! replaced by one that joins from a snapshot, while the second leads. The cluster must be healthy after each step.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use super::{PAST_KEYS, World};
use crate::member::{self, Cluster};
use crate::run::Result;
use crate::setting::Value;
use crate::{resolver, wait};

/// The number of founders.
pub const FOUNDERS: usize = 3;
/// Makes a member drop its log so early that [`World::outrun_log`] leaves the others behind.
pub const SHORT_LOG: [(&str, &str); 2] = [("--snapshot-count", "10"), ("--snapshot-catchup-entries", "5")];
/// The metric that tells whether a member has caught up from a snapshot.
pub const SNAPSHOTS_INSTALLED: &str = "dolmen_snapshots_installed_total";

const PATIENCE: Duration = Duration::from_secs(90);
const DOMAIN: &str = "cluster.test";
const TOKEN: &str = "founding";
const DISCOVERY_FLAGS: [&str; 3] = ["--discovery-srv", "--discovery-token", "--discovery-endpoints"];
/// Without it, each change of members waits for five seconds.
const STRICT_CHECK: &str = "--strict-reconfig-check";

/// Leaves the members stopped, with the server under test and the flags of a static founding.
pub(super) fn found_and_replace(world: &World, cluster: &mut Cluster) -> Result {
    let setting = world.setup.setting;
    let mut _registry = None;
    if setting.has(Value::Renamed) {
        use_other_names(cluster);
    } else if setting.has(Value::Srv) {
        use_srv_records(cluster)?;
    } else if setting.has(Value::Discovered) {
        _registry = Some(use_registry(world, cluster)?);
    } else {
        cluster.set_program_of(0, &world.go_etcd());
    }
    (0..FOUNDERS).for_each(|member| cluster.set_flag(member, STRICT_CHECK, "false"));
    start(cluster)?;
    cluster.check_health().map_err(|why| format!("after the founding: {why}"))?;

    world.move_leader(cluster, 0)?;
    replace(world, cluster, 2, false).map_err(|why| format!("with a joiner from the log: {why}"))?;

    cluster.kill();
    // etcd 3.5 lacks one of these flags.
    for member in 1..FOUNDERS {
        SHORT_LOG.iter().for_each(|(name, value)| cluster.set_flag(member, name, value));
    }
    start(cluster)?;
    world.move_leader(cluster, 1)?;
    world.outrun_log(cluster.client(1))?;
    replace(world, cluster, 0, true).map_err(|why| format!("with a joiner from a snapshot: {why}"))?;

    cluster.stop();
    for member in 0..FOUNDERS {
        use_static_flags(cluster, member);
        let names = SHORT_LOG.map(|(name, _)| name).into_iter().chain([STRICT_CHECK, "--initial-cluster-state"]);
        names.for_each(|name| cluster.remove_flag(member, name));
    }
    Ok(())
}

fn start(cluster: &mut Cluster) -> Result {
    (0..FOUNDERS).try_for_each(|member| cluster.spawn_one(member))?;
    (0..FOUNDERS).try_for_each(|member| cluster.wait_one(member))
}

fn use_static_flags(cluster: &mut Cluster, member: usize) {
    DISCOVERY_FLAGS.iter().for_each(|name| cluster.remove_flag(member, name));
    cluster.set_flag(member, "--initial-cluster", &cluster.initial_cluster(0..FOUNDERS));
}

/// Each member lists itself first, and the others under names that they do not have.
fn use_other_names(cluster: &mut Cluster) {
    for member in 0..FOUNDERS {
        let other = |step: usize| format!("other{step}={}", cluster.peer((member + step) % FOUNDERS));
        let listed = format!("{},{},{}", cluster.initial_cluster([member]), other(1), other(2));
        cluster.set_flag(member, "--initial-cluster", &listed);
    }
}

/// Lets three members without data find each other by SRV records. This needs the namespaces of a scenario.
pub fn use_srv_records(cluster: &mut Cluster) -> Result {
    let mut ports = Vec::new();
    for member in 0..FOUNDERS {
        // The target of a record is a name.
        let url = cluster.peer(member).replace("127.0.0.1", "localhost");
        ports.push(url.rsplit(':').next().and_then(|port| port.parse().ok()).ok_or(format!("{url} has no port"))?);
        cluster.set_flag(member, "--initial-advertise-peer-urls", &url);
        cluster.remove_flag(member, "--initial-cluster");
        cluster.set_flag(member, "--discovery-srv", DOMAIN);
    }
    let service = if cluster.peer(0).starts_with("https:") { "_etcd-server-ssl" } else { "_etcd-server" };
    resolver::set_srv_records(&format!("{service}._tcp.{DOMAIN}"), ports)
}

/// Starts and returns the registry of v3 discovery.
fn use_registry(world: &World, cluster: &mut Cluster) -> Result<Cluster> {
    let registry = Cluster::start(&world.server, 1, &cluster.data(0).with_file_name("registry"), &[])?;
    let key = BASE64_STANDARD.encode(format!("/_etcd/registry/{TOKEN}/_config/size"));
    let put = json!({"key": key, "value": BASE64_STANDARD.encode(FOUNDERS.to_string())}).to_string();
    // The registry has no TLS, whatever the setting.
    wait::until(PATIENCE, || match member::post(registry.client(0), "/v3/kv/put", &put).unwrap_or_default() {
        response if response.contains("\"revision\"") => Ok(()),
        response => Err(format!("the registry refuses a put: {response}")),
    })?;
    for member in 0..FOUNDERS {
        cluster.remove_flag(member, "--initial-cluster");
        cluster.set_flag(member, "--discovery-token", TOKEN);
        cluster.set_flag(member, "--discovery-endpoints", &format!("http://{}", registry.client(0)));
    }
    Ok(registry)
}

/// Replaces a follower by a new member of Dolmen at the same URLs, and checks the cluster.
fn replace(world: &World, cluster: &mut Cluster, member: usize, expects_snapshot: bool) -> Result {
    let id = world.member_id(cluster.client(member))?;
    cluster.kill_one(member);
    cluster.wipe(member)?;
    for (method, request, repeated) in [
        ("cluster/member/remove", json!({"ID": id}), "member not found"),
        ("cluster/member/add", json!({"peerURLs": [cluster.peer(member)]}), "already exists"),
    ] {
        wait::until(PATIENCE, || match world.call(cluster.client(1), method, &request) {
            Err(why) if !why.contains(repeated) => Err(why),
            _ => Ok(()),
        })?;
    }
    use_static_flags(cluster, member);
    cluster.set_flag(member, "--initial-cluster-state", "existing");
    cluster.set_program_of(member, &world.server);
    cluster.spawn_one(member)?;
    cluster.wait_one(member)?;
    cluster.check_health()?;
    match cluster.metric(member, SNAPSHOTS_INSTALLED) {
        Some(snapshots) if (snapshots > 0.0) == expects_snapshot => Ok(()),
        snapshots => Err(format!("the joiner's {SNAPSHOTS_INSTALLED} is {snapshots:?}")),
    }
}

impl World {
    /// Makes a running member the leader.
    pub fn move_leader(&self, cluster: &Cluster, member: usize) -> Result {
        let request = json!({"targetID": self.member_id(cluster.client(member))?});
        wait::until(PATIENCE, || match cluster.leader().ok_or("no member leads")? {
            leader if leader == member => Ok(()),
            leader => self.call(cluster.client(leader), "maintenance/transfer-leadership", &request).map(drop),
        })
    }

    /// Writes more entries than a member with a [`SHORT_LOG`] keeps.
    pub fn outrun_log(&self, address: &str) -> Result {
        let put = json!({"key": BASE64_STANDARD.encode(format!("{PAST_KEYS}first")), "value": "MQ=="});
        (0..50).try_for_each(|_| wait::until(PATIENCE, || self.call(address, "kv/put", &put)).map(drop))
    }

    fn member_id(&self, address: &str) -> Result<serde_json::Value> {
        let mut status = wait::until(PATIENCE, || self.call(address, "maintenance/status", &json!({})))?;
        Ok(status["header"]["member_id"].take())
    }
}
