//! Faults of endpoints, of membership, and of several members together.

use std::net::{TcpListener, TcpStream};

use rustix::process::Signal;

use super::{Ctl, PATIENCE, Suite, ensure};
use crate::hostile::{bit_rot, divergent};
use crate::member::{Cluster, free_ports};
use crate::run::{self, Result};
use crate::wait;

/// The warning of a cluster that is started without a repository.
pub const NO_BACKUPS: &[&str] = &["protection.backups"];

/// A host that does not resolve. Its label is too long for DNS, so no query leaves the machine.
fn unresolvable() -> String {
    format!("{}.invalid:2379", "x".repeat(70))
}

/// Stops a member cleanly, and starts it with another value of a flag.
fn reconfigure(cluster: &mut Cluster, member: usize, flag: &str, value: &str) -> Result {
    cluster.stop_one(member);
    cluster.set_flag(member, flag, value);
    cluster.spawn_one(member)?;
    cluster.wait_one(member)
}

/// The fields of a member in `member list`: id, status, name, peer URL and so on.
fn listed(ctl: &Ctl, name: &str) -> Result<Vec<String>> {
    let list = ctl.run(&["member", "list"])?;
    let mut members = list.lines().map(|line| line.split(", ").map(str::to_owned).collect::<Vec<_>>());
    members.find(|fields| fields.iter().any(|field| field == name)).ok_or(format!("no {name} in {list}"))
}

pub fn endpoints(suite: &Suite) -> Result {
    let mut cluster = suite.start(3, &[])?;
    let (all, first) = (suite.ctl(&cluster.endpoints()), suite.ctl(cluster.client(0)));
    let passes = ["pass data.hashes", "pass consensus.links", "pass members.limits", "pass exposure.no_fsync"];
    suite
        .healthy("a healthy cluster, by one endpoint", &first, NO_BACKUPS)
        .and_finds("all of its members are examined", &passes);
    let revisions = || {
        let fields = first.run(&["get", "", "--prefix", "--write-out=fields"])?;
        Result::Ok(fields.lines().filter(|line| !line.contains("RaftTerm")).collect::<String>())
    };
    let (before, quick) = (revisions()?, all.with(&["--quick"]).report()?);
    suite.check("--quick leaves out hashes", ensure(quick.find("pass data.hashes").is_err(), &quick));
    all.report()?;
    suite.check("doctor writes nothing", ensure(revisions()? == before, before));

    suite.fault("a misspelt host", &suite.ctl(&unresolvable()), "fail reach.dns", "does not resolve");
    let closed = format!("127.0.0.1:{}", free_ports(1)?[0]);
    suite.fault("a wrong port", &suite.ctl(&closed), "fail reach.tcp", "Nothing listens");
    let https = suite.ctl(&format!("https://{}", cluster.client(0)));
    suite.fault("TLS to a plain port", &https, "fail reach.tls", "does not complete a TLS handshake");
    suite.fault("the peer port", &suite.ctl(&listed(&first, "m0")?[3]), "fail reach.tls", "does not serve gRPC");
    let silent = TcpListener::bind(&closed).map_err(|error| error.to_string())?;
    suite.fault("a server that says nothing", &suite.ctl(&closed), "fail reach.answer", "does not answer");
    std::thread::spawn(move || silent.incoming().for_each(drop));
    suite.fault("a server that closes everything", &suite.ctl(&closed), "fail reach.answer", "closes new connections");
    let closed = format!("127.0.0.1:{}", free_ports(1)?[0]);
    let other = suite.start(1, &[])?;
    let mixed = suite.ctl(&format!("{},{}", cluster.client(0), other.client(0)));
    suite.fault("endpoints of two clusters", &mixed, "fail members.cluster_id", "different clusters");

    let clients = connections(cluster.client(1), 100)?;
    suite.fault("all clients on one member", &all, "warn clients.balance", "m1 has");
    drop(clients);

    let taken = format!("http://{}", cluster.client(0));
    reconfigure(&mut cluster, 2, "--advertise-client-urls", &taken)?;
    suite.fault("two members advertise one URL", &all, "warn reach.advertised", "as does");
    reconfigure(&mut cluster, 2, "--advertise-client-urls", &format!("http://{}", unresolvable()))?;
    reconfigure(&mut cluster, 1, "--advertise-client-urls", &format!("http://{closed}"))?;
    suite
        .healthy("a healthy cluster behind a forwarded port", &first, NO_BACKUPS)
        .and_finds("it says whom it has not examined", &["unknown reach.advertised: m1 was not examined"]);
    Ok(())
}

/// Idle connections.
pub fn connections(address: &str, count: usize) -> Result<Vec<TcpStream>> {
    (0..count).map(|_| TcpStream::connect(address).map_err(|error| error.to_string())).collect()
}

/// Whether a member serves and has all committed entries on disk. A learner cannot be promoted earlier.
fn has_caught_up(suite: &Suite, address: &str) -> Result {
    let page = suite.world.get(address, super::conditions::PAGE).unwrap_or_default();
    let body = page.split_once("\r\n\r\n").unwrap_or_default().1;
    let state: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
    ensure(state["serving"] == true && state["synced"] == state["committed"], page)
}

pub fn membership(suite: &Suite) -> Result {
    let mut cluster = suite.world.prepare_with_spares(3, 1, "four", &["--strict-reconfig-check=false"])?;
    cluster.leave_unhealthy("one peer port stays unreachable");
    (0..3).try_for_each(|member| cluster.spawn_one(member))?;
    (0..3).try_for_each(|member| cluster.wait_one(member))?;
    let ctl = suite.ctl(cluster.client(0));

    let add = ["member", "add", "m3", "--peer-urls", cluster.peer(3)];
    ctl.run(&add)?;
    suite.fault_with_command("a member that never starts", &ctl, "warn members.unstarted", "never started");
    ctl.run(&[&add[..], &["--learner"]].concat())?;
    cluster.set_flag(3, "--initial-cluster-state", "existing");
    cluster.spawn_one(3)?;
    wait::until(PATIENCE, || has_caught_up(suite, cluster.client(3)))?;
    suite.fault_with_command("a forgotten learner", &ctl, "warn members.learners", "m3 is still a learner");
    suite.fault("four voters", &ctl, "warn members.count", "4 voting members");
    ctl.run(&["member", "remove", "m3"])?;
    cluster.kill_one(3);

    reconfigure(&mut cluster, 2, "--max-txn-ops", "7")?;
    suite.fault("different limits", &ctl, "warn members.limits", "--max-txn-ops");
    reconfigure(&mut cluster, 2, "--max-txn-ops", "128")?;

    for _ in 0..4 {
        wait::until(PATIENCE, || {
            let leader = (0..3).find(|at| cluster.is_leader(*at)).ok_or("no leader")?;
            let next = listed(&ctl, &format!("m{}", (leader + 1) % 3))?;
            suite.ctl(cluster.client(leader)).run(&["move-leader", &next[0]])
        })?;
    }
    suite.fault("a leader that keeps changing", &ctl, "warn consensus.elections", "leader changes");

    let (host, _) = cluster.peer(2).rsplit_once(':').unwrap_or_default();
    let elsewhere = format!("{host}:{}", free_ports(1)?[0]);
    reconfigure(&mut cluster, 2, "--listen-peer-urls", &elsewhere)?;
    suite.fault("a peer port that nobody can reach", &ctl, "warn consensus.links", "one direction");
    Ok(())
}

pub fn outages(suite: &Suite) -> Result {
    let mut cluster = suite.start(3, &[])?;
    cluster.leave_unhealthy("two members stay down");
    wait::until(PATIENCE, || cluster.put_leader_last())?;
    let (all, leader) = (suite.ctl(&cluster.endpoints()), suite.ctl(cluster.client(2)));
    let ids: Vec<u32> = cluster.ids().collect();

    run::signal(ids[0], Signal::STOP);
    run::signal(ids[1], Signal::STOP);
    suite
        .fault("two members hang", &leader, "fail members.down", "hangs")
        .and_finds("the lost quorum follows its cause", &["fail members.quorum"]);
    run::signal(ids[2], Signal::STOP);
    suite.fault("all members hang", &all, "fail reach.answer", "does not answer");
    run::signal(ids[1], Signal::CONT);
    run::signal(ids[2], Signal::CONT);
    cluster.wait_one(2)?;
    suite.fault("one member hangs", &all, "fail members.down", "hangs");
    suite.fault("a member that is not named hangs", &leader, "fail members.down", "hangs");

    cluster.kill_one(0);
    suite.fault("one member is down", &all, "fail members.down", "is down").and("the quorum is at risk", |report| {
        let evidence = report.find("fail members.down")?["evidence"].to_string();
        report.find("warn members.quorum")?;
        let is_alone = report.find("fail reach").is_err();
        ensure(is_alone && evidence.contains("one more member") && evidence.contains("its log"), report)
    });
    cluster.kill_one(1);
    suite.fault("two members are down", &all, "fail members.down", "is down").follow("fail members.quorum");
    Ok(())
}

pub fn histories(suite: &Suite) -> Result {
    let mut cluster = suite.start(3, &[])?;
    cluster.leave_unhealthy("its members have different histories");
    let ctl = suite.ctl(cluster.client(0));
    // A cluster from etcd gets its timeline a few seconds after the migration. Until then, nothing is compared.
    wait::until(PATIENCE, || {
        let metrics = suite.world.get(cluster.client(2), "/metrics").unwrap_or_default();
        ensure(metrics.contains("\ndolmen_timeline_info{"), "m2 has no timeline")
    })?;
    ctl.run(&["put", "a", &String::from_utf8_lossy(divergent::RIGHT)])?;
    suite.ctl(cluster.client(2)).run(&["get", "a"])?;
    cluster.stop();
    divergent::alter(&cluster.data(2).join("member/store"))?;
    let start_two = |cluster: &mut Cluster| {
        (0..2).try_for_each(|member| cluster.spawn_one(member))?;
        (0..2).try_for_each(|member| cluster.wait_one(member))
    };
    start_two(&mut cluster)?;
    cluster.spawn_one(2)?;
    suite.fault("a member with a wrong value", &ctl, "fail data.hashes", "The data of m2 differs");

    cluster.stop();
    (0..2).try_for_each(|member| cluster.wipe(member))?;
    start_two(&mut cluster)?;
    cluster.spawn_one(2)?;
    suite.fault("two members start again without their data", &ctl, "fail members.timeline", "different history");
    drop(cluster);

    let damaged = bit_rot::damaged_member(suite.world)?;
    suite.fault("a flipped bit", &suite.ctl(damaged.client(0)), "fail data.damage", "damaged records");
    Ok(())
}

/// Each member is restored without its flags, which gives all the same ids.
pub fn restores(suite: &Suite) -> Result {
    let snapshot = suite.dir().join("snapshot.db").display().to_string();
    // etcd 3.6 does not start from a snapshot of 3.7, which is what Dolmen writes.
    let sources = [(suite.world.server.clone(), suite.prepare(1, &[])?), (suite.etcd()?, suite.prepare_empty(1, &[])?)];
    for (program, mut source) in sources {
        source.set_program(&program);
        source.restart()?;
        suite.ctl(source.client(0)).run(&["snapshot", "save", &snapshot])?;
        drop(source);

        let mut cluster = suite.prepare_empty(2, &[])?;
        cluster.leave_unhealthy("each member is a cluster of its own");
        cluster.set_program(&program);
        for member in 0..2 {
            let mut restore = std::process::Command::new(&suite.dolmen);
            restore.args(["utl", "snapshot", "restore", &snapshot, "--data-dir"]).arg(cluster.data(member));
            run::text(restore.args(cluster.log_flags(member)))?;
        }
        cluster.restart()?;
        suite.fault("separate restores", &suite.ctl(&cluster.endpoints()), "fail members.split_brain", "one member id");
        let (_, port) = cluster.client(0).rsplit_once(':').unwrap_or_default();
        let one = format!("127.0.0.1:{port},localhost:{port}");
        suite.fault("one of them under two names", &suite.ctl(&one), "fail members.flags", "a cluster of its own");
    }
    Ok(())
}
