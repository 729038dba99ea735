//! Five users write through two Dolmen members and a Go member, while members are killed and one is replaced.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{Scenario, World};
use crate::go::GoBinary;
use crate::member::{Cluster, free_ports, post_as};
use crate::run::{self, Result};
use crate::wait::until;

pub const SCENARIO: Scenario = Scenario {
    name: "authors-beside-go",
    threshold: "after kills and a replacement, each of 10,000 writes has its client as author, and hashes equal etcd's",
    quick: false,
    run,
};

const USERS: [&str; 5] = ["root", "ada", "bob", "cleo", "deployer"];
const PASSWORD: &str = "secret";
const WRITES: usize = 10_000;
/// The member that runs etcd.
const GO: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(180);
/// A short log, so that the new member needs a snapshot.
const FLAGS: &[&str] = &["--bcrypt-cost=4", "--snapshot-count=500", "--snapshot-catchup-entries=3000"];

/// A client's record of one attempt to write.
struct Attempt {
    author: Value,
    /// `None` if it was not acknowledged.
    revision: Option<Value>,
}

/// Attempts by their key in base64. Each has its own.
type Log = BTreeMap<String, Attempt>;

#[derive(Default)]
struct Progress {
    acknowledged: AtomicUsize,
    /// Clients pause at this number of writes, so that a fast machine does not finish before the faults.
    limit: AtomicUsize,
    is_over: AtomicBool,
}

impl Progress {
    /// Returns when `count` writes are acknowledged, and further ones are in flight.
    fn reach(&self, count: usize) -> Result {
        self.limit.store(count + 500, SeqCst);
        until(TIMEOUT, || match self.acknowledged.load(SeqCst) {
            done if done >= count => Ok(()),
            done => Err(format!("only {done} of {count} writes were acknowledged")),
        })
    }
}

fn run(world: &World) -> Result<String> {
    let ports = free_ports(9)?;
    let mut cluster = Cluster::prepare(&world.server, &ports, &world.scratch.dir.join("cluster"), FLAGS, None)?;
    cluster.set_program_of(GO, &GoBinary::Etcd36.build()?);
    cluster.set_flag(0, "--log-level", "info");
    cluster.restart()?;
    let addresses = [0, 1, GO].map(|member| cluster.client(member).to_owned());
    for user in USERS {
        world.ctl(&addresses[0], &["user", "add", &format!("{user}:{PASSWORD}")])?;
        world.ctl(&addresses[0], &["user", "grant-role", user, "root"])?;
    }
    world.ctl(&addresses[0], &["auth", "enable"])?;
    cluster.set_login("root", PASSWORD);

    let progress = Progress::default();
    let log: Log = std::thread::scope(|scope| {
        let (addresses, progress) = (&addresses, &progress);
        let clients = USERS.map(|user| scope.spawn(move || write(user, addresses, progress)));
        let outcome = inject_faults(&mut cluster, ports[1], progress);
        progress.is_over.store(true, SeqCst);
        outcome.map(|()| clients.into_iter().flat_map(|it| it.join().expect("a client does not panic")).collect())
    })?;

    for address in &addresses[..GO] {
        until(TIMEOUT, || compare(address, &log))?;
    }
    if !cluster.said(0).contains("copied the authors") {
        return Err("the new member did not begin with a snapshot".into());
    }
    let hash = until(TIMEOUT, || {
        let hash = |address: &String| Ok(as_root(address, "maintenance/hashkv", &json!({}))?[0]["hash"].as_u64());
        match addresses.iter().map(hash).collect::<Result<Vec<_>>>()?[..] {
            [Some(first), Some(second), Some(go)] if first == go && second == go => Ok(go),
            ref hashes => Err(format!("the hashes differ: {hashes:?}")),
        }
    })?;
    Ok(format!("{} of {} attempts acknowledged; hash {hash}", progress.acknowledged.load(SeqCst), log.len()))
}

fn inject_faults(cluster: &mut Cluster, peer_port: u16, progress: &Progress) -> Result {
    for (member, at) in [(0, 1000), (GO, 3000), (1, 5000)] {
        progress.reach(at)?;
        cluster.kill_one(member);
        progress.reach(at + 500)?;
        cluster.spawn_one(member)?;
        cluster.wait_one(member)?;
    }
    progress.reach(8000)?;
    let id = until(TIMEOUT, || as_root(cluster.client(0), "maintenance/status", &json!({})))?;
    cluster.kill_one(0);
    run::remove(cluster.data(0))?;
    for (route, body, already) in [
        ("cluster/member/remove", json!({"ID": id[0]["header"]["member_id"]}), "not found"),
        ("cluster/member/add", json!({"peerURLs": [format!("http://127.0.0.1:{peer_port}")]}), "already exists"),
    ] {
        until(TIMEOUT, || match as_root(cluster.client(1), route, &body) {
            Err(error) if !error.contains(already) => Err(error),
            _ => Ok(()),
        })?;
    }
    progress.reach(9000)?;
    cluster.set_flag(0, "--initial-cluster-state", "existing");
    cluster.spawn_one(0)?;
    cluster.wait_one(0)?;
    progress.reach(WRITES)
}

/// Writes through each member in turn.
fn write(user: &str, addresses: &[String], progress: &Progress) -> Log {
    let (mut log, mut tokens) = (Log::new(), vec![None; addresses.len()]);
    for (member, address) in addresses.iter().enumerate().cycle().take_while(|_| !progress.is_over.load(SeqCst)) {
        if progress.acknowledged.load(SeqCst) >= progress.limit.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(10));
            continue;
        }
        let Some(token) = tokens[member].take().or_else(|| log_in(address, user).ok()) else { continue };
        let key = STANDARD.encode(format!("/{user}/{}", log.len()));
        let response = call(address, &token, "kv/put", &json!({"key": key})).ok();
        if response.is_some() {
            tokens[member] = Some(token);
            progress.acknowledged.fetch_add(1, SeqCst);
        }
        // etcd's entries have no address.
        let author = if member == GO { json!({"user": user}) } else { json!({"user": user, "address": "127.0.0.1"}) };
        log.insert(key, Attempt { author, revision: response.map(|it| it[0]["header"]["revision"].clone()) });
    }
    log
}

/// Compares one member's history with the clients' log.
fn compare(address: &str, log: &Log) -> Result {
    let pages = as_root(address, "dolmen/history/changes", &json!({"key": "AA==", "range_end": "AA=="}))?;
    let mut missing = log.values().filter(|attempt| attempt.revision.is_some()).count();
    for change in pages.iter().filter_map(|page| page["result"]["changes"].as_array()).flatten() {
        let attempt = change["kv"]["key"].as_str().and_then(|key| log.get(key));
        let Attempt { author, revision } = attempt.ok_or_else(|| format!("nobody wrote {change}"))?;
        if change["author"] != *author {
            return Err(format!("{address} has {change}, which {author} wrote"));
        }
        missing -= usize::from(revision.as_ref() == Some(&change["kv"]["mod_revision"]));
    }
    if missing == 0 { Ok(()) } else { Err(format!("{address} lacks {missing} acknowledged writes")) }
}

fn as_root(address: &str, route: &str, body: &Value) -> Result<Vec<Value>> {
    call(address, &log_in(address, "root")?, route, body)
}

fn log_in(address: &str, user: &str) -> Result<String> {
    let response = call(address, "", "auth/authenticate", &json!({"name": user, "password": PASSWORD}))?;
    Ok(response[0]["token"].as_str().ok_or("no token")?.to_owned())
}

/// The messages of a successful response of the JSON gateway: at least one.
fn call(address: &str, token: &str, route: &str, body: &Value) -> Result<Vec<Value>> {
    let text = post_as(address, token, &format!("/v3/{route}"), &body.to_string()).unwrap_or_default();
    let body = text.split_once("\r\n\r\n").filter(|(head, _)| head.contains(" 200 ")).map_or("", |(_, body)| body);
    let messages: Vec<Value> =
        serde_json::Deserializer::from_str(body).into_iter().map_while(std::result::Result::ok).collect();
    if messages.is_empty() { Err(format!("{route} at {address}: {text}")) } else { Ok(messages) }
}
