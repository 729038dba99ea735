//! A shadow beside changes of etcd's member list.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;

use dolmen_harness::ports::free;
use dolmen_harness::process::Process;

use super::{Shadow, TIMEOUT, World, contains, ensure, has_members, run_ctl};
use crate::run::{self, Result};
use crate::{member, wait};

/// Adds a learner, and returns the cluster's ID and its own.
fn add_learner(world: &World, endpoint: &str, peer: &str) -> Result<(u64, u64)> {
    let add = format!("ctl --endpoints={endpoint} member add other --learner --peer-urls=http://{peer}");
    let added = wait::until(TIMEOUT, || world.json(&add))?;
    added["header"]["cluster_id"].as_u64().zip(added["member"]["ID"].as_u64()).ok_or_else(|| added.to_string())
}

/// Starts a second member in the scenario's directory, and promotes it.
fn add_voter(world: &World, endpoint: &str, flags: &[&str]) -> Result<Process> {
    let [client, peer] = free();
    let list = world.json(&format!("ctl --endpoints={endpoint} member list"))?;
    let first = list["members"][0]["peerURLs"][0].as_str().ok_or("no peer URL")?;
    let (_, id) = add_learner(world, endpoint, &peer.to_string())?;
    let line = format!(
        "--name=other --initial-cluster=m0={first},other=http://{peer} --initial-cluster-state=existing \
         --listen-peer-urls=http://{peer} --initial-advertise-peer-urls=http://{peer} \
         --listen-client-urls=http://{client} --advertise-client-urls=http://{client}"
    );
    let mut other = Command::new(world.go_etcd());
    let other = Process::spawn(
        other.args(line.split(' ')).args(flags).current_dir(world.dir()),
        &world.dir().join("other.log"),
    )?;
    wait::until(TIMEOUT, || run_ctl(world, endpoint, &format!("member promote {id:x}")))?;
    Ok(other)
}

/// Only the leader sends snapshots, so a shadow that only a follower reaches gives up. It deletes its own files alone.
pub fn unreachable(world: &World) -> Result {
    let flags = ["--election-timeout=3000"];
    let etcd = world.start_etcd(1, "leader", &flags)?;
    let _follower = add_voter(world, &etcd.endpoints(), &flags)?;
    // The socket's path is relative to the directory of the follower and the shadow.
    let mut shadow = Shadow::learner(world, &etcd, "--listen-peer-urls=unix://shadow:1");
    shadow.line = shadow.line.replace(&format!("http://{}", shadow.peer), "unix://shadow:1");
    let files = world.dir().join("dolmen-shadow/member");
    run::make_dir(&files)?;
    run::write(&files.with_file_name("shadow-report"), "")?;
    run::write(&files.join("store.old"), "the operator's")?;
    let mut process = shadow.spawn()?;
    ensure(!process.wait_for_exit(TIMEOUT)?.success(), "it exits with 0")?;
    contains(&process.log(), "does not connect to the shadow")?;
    ensure(files.join("store.old").exists(), "it has deleted the operator's file")?;
    ensure(["store", "wal", "acked-0"].iter().all(|name| !files.join(name).exists()), "it has left its data")?;
    has_members(world, &etcd, 2)
}

/// etcd exits when a peer answers 403 or 410. A shadow on an outdated data directory must not cause that.
pub fn stops_nobody(world: &World) -> Result {
    let mut etcd = world.start_etcd(1, "", &["--max-learners=2", "--log-level=debug"])?;
    let (endpoint, shadow) = (etcd.endpoints(), Shadow::learner(world, &etcd, "--max-learners=2"));
    let _process = shadow.start()?;
    // The shadow now gets the messages for another ID.
    let (cluster, other) = add_learner(world, &endpoint, &shadow.peer.replace(':', ":0"))?;
    wait::until(TIMEOUT, || {
        ensure(!etcd.runs(0) || etcd.said(0).contains("Internal Server Error"), "no message was refused")
    })?;
    ensure(etcd.runs(0), "etcd has exited")?;

    run_ctl(world, &endpoint, &format!("member remove {other:x}"))?;
    shadow.ctl("get caught-up")?;
    wait::until(TIMEOUT, || contains(&open_stream(&shadow.peer, cluster, other).map_err(|it| it.to_string())?, "404"))
}

/// Asks `peer` for a raft stream as the member `from`, and returns the status line.
fn open_stream(peer: &str, cluster: u64, from: u64) -> std::io::Result<String> {
    let mut status = String::new();
    let mut stream = TcpStream::connect(peer)?;
    let headers = format!("X-Etcd-Cluster-ID: {cluster:x}\r\nX-Server-Version: 3.7.0\r\nX-Min-Cluster-Version: 3.0.0");
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(stream, "GET /raft/stream/message/{from:x} HTTP/1.0\r\n{headers}\r\n\r\n")?;
    BufReader::new(stream).read_line(&mut status).map(|_| status)
}

/// Before 3.5.20, a promoted member stays a learner in etcd's database, and so in its snapshots.
pub fn roles_from_snapshot(world: &World) -> Result {
    let flags = ["--snapshot-count=100", "--unsafe-no-fsync", "--election-timeout=3000"];
    let etcd = world.start_etcd(1, "", &flags)?;
    let endpoint = etcd.endpoints();
    let _other = add_voter(world, &endpoint, &flags)?;
    // More than the log keeps.
    for _ in 0..5200 {
        member::post(&endpoint, "/v3/kv/put", r#"{"key":"a2V5"}"#).ok_or("etcd does not answer")?;
    }
    let shadow = Shadow::learner(world, &etcd, "");
    let process = shadow.start()?;
    contains(&process.log(), "database snapshot")?;
    let list = shadow.ctl("member list")?;
    ensure(list.lines().filter(|line| line.ends_with("false")).count() == 2, &list)
}
