//! Events that must not keep a member from serving, because etcd serves after them and no data is at risk. And the ways
//! out that the remaining guards print.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use dolmen_harness::member::post;

use crate::backups::{initial_cluster, tool};
use crate::server::{Port, Server, Start, wait_for};
use crate::timelines::{Cluster, stop};

fn url(port: Port) -> String {
    format!("http{}://{}", if port.tls { "s" } else { "" }, port.address)
}

fn serving(start: Start<'_>) -> Server {
    let mut server = start.spawn();
    server.wait_until_ready();
    server
}

#[test]
fn a_mistake_in_the_initial_cluster_stops_only_a_first_start() {
    let cluster = Cluster::new();
    let (dir, ports) = (cluster.data(0), Some(cluster.ports[0]));
    let mistakes = [
        ("--initial-cluster=n", "expected name=url"),
        ("--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:1", "duplicate url"),
        ("--initial-cluster=a=http://", "host:port"),
    ];
    for (flag, error) in mistakes {
        let (code, log) = Start { flags: &[flag], ports, ..Start::on(&dir) }.spawn().ends();
        assert!(code == 1 && log.contains(error), "{flag}: {code}: {log}");
    }
    let mut server = serving(Start { ports, ..Start::on(&dir) });
    cluster.put(0, "k", "v");
    for (flag, error) in mistakes {
        server.stop();
        server = serving(Start { flags: &[flag], ports, ..Start::on(&dir) });
        assert_eq!(cluster.get(0, "k").as_deref(), Ok("v"));
        server.wait_until_it_says(error);
    }
}

#[test]
fn settings_that_etcd_3_5_serves_with_do_not_stop_a_start() {
    let cluster = Cluster::new();
    let flags =
        &["--v2-deprecation=not-yet", "--discovery-fallback=proxy", "--auto-compaction-mode=", "--backup-keep=7"];
    let _server = serving(Start { flags, ports: Some(cluster.ports[0]), ..Start::on(&cluster.data(0)) });
    cluster.put(0, "k", "v");
}

#[test]
fn an_empty_token_type_serves_but_lets_nobody_log_in() {
    let cluster = Cluster::new();
    let (dir, ports) = (cluster.data(0), Some(cluster.ports[0]));
    let mut server = serving(Start { flags: &["--auth-token="], ports, ..Start::on(&dir) });
    cluster.put(0, "k", "v");
    for words in [&["user", "add", "root:secret"][..], &["auth", "enable"]] {
        cluster.ctl(0, words).expect("users are still off");
    }
    let read = || cluster.ctl(0, &["get", "k", "--print-value-only", "--user=root:secret"]);
    assert!(read().is_err() && cluster.get(0, "k").is_err());
    server.stop();
    let _server = serving(Start { ports, ..Start::on(&dir) });
    assert_eq!(read().as_deref(), Ok("v"));
}

#[test]
fn a_sole_member_starts_without_any_trusted_ca_for_peers() {
    let cluster = Cluster::new();
    let (dir, ports) = (cluster.data(0), cluster.ports[0]);
    // This generates a certificate.
    serving(Start { ports: Some(ports), ..Start::on(&dir) }).stop();
    let (client, peer, fixtures) = (url(ports[0]), url(ports[3]), dir.join("fixtures/peer"));
    let mut command = Command::new(env!("CARGO_BIN_EXE_dolmen"));
    command.env("SSL_CERT_FILE", cluster.path("missing")).arg("--data-dir").arg(cluster.data(1));
    command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    command.arg("--peer-cert-file").arg(fixtures.join("cert.pem")).arg("--peer-key-file").arg(fixtures.join("key.pem"));
    let process = dolmen_harness::process::Process::spawn(&mut command, &cluster.path("log")).expect("it starts");
    cluster.put(0, "k", "v");
    drop(process);

    // It could not ask whether other members still run.
    let forced = command.arg("--force-new-cluster");
    let mut process = dolmen_harness::process::Process::spawn(forced, &cluster.path("log")).expect("it starts");
    assert_eq!(wait_for("its exit", || process.exit_status()).code(), Some(1));
}

#[test]
fn a_member_with_http_urls_reaches_a_leader_that_has_moved_to_https() {
    let cluster = Cluster::new();
    let _servers = cluster.start([0, 1]);
    cluster.ctl(0, &["member", "update", "m1", "--peer-urls", &url(cluster.ports[1][3])]).expect("updated");
    let both = [0, 1].map(|n| url(cluster.ports[n][0])).join(",");
    wait_for("m1 to lead", || tool(&["ctl", "--endpoints", &both, "move-leader", "m1"]).status.success().then_some(()));
    let follower = cluster.ports[0][0].address.to_string();
    let ask = |path, body| post(&follower, path, body).filter(|answer| answer.contains("\"TTL\""));
    wait_for("a lease", || ask("/v3/lease/grant", r#"{"TTL":600,"ID":7}"#));
    // Only the leader knows the remaining time.
    wait_for("the leader's answer", || ask("/v3/lease/timetolive", r#"{"ID":7}"#));
}

/// Forwards connections to `target`, each after a delay that exceeds the first time limit of a first start.
fn slow_link(target: SocketAddr) -> SocketAddr {
    let forward = |mut from: TcpStream, mut to: TcpStream| {
        let mut buffer = [0; 4096];
        while from.read(&mut buffer).is_ok_and(|len| len > 0 && to.write_all(&buffer[..len]).is_ok()) {}
        let _already_closed = to.shutdown(Shutdown::Both);
    };
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            std::thread::spawn(move || {
                std::thread::sleep(Duration::from_millis(1300));
                let Ok(far) = TcpStream::connect(target) else { return };
                let (near_too, far_too) = (near.try_clone().expect("a socket"), far.try_clone().expect("a socket"));
                std::thread::spawn(move || forward(far_too, near_too));
                forward(near, far);
            });
        }
    });
    address
}

#[test]
fn a_member_joins_over_a_slow_link() {
    let cluster = Cluster::new();
    let links = [0, 1].map(|n| format!("http://{}", slow_link(cluster.ports[n][2].address)));
    let (first, both) = (format!("m0={}", links[0]), format!("m0={},m1={}", links[0], links[1]));
    let mut founder = cluster.spawn(0, &["--initial-advertise-peer-urls", &links[0], "--initial-cluster", &first]);
    founder.wait_until_ready();
    cluster.put(0, "k", "v");
    cluster.ctl(0, &["member", "add", "m1", "--learner", "--peer-urls", &links[1]]).expect("added");
    let flags =
        ["--initial-advertise-peer-urls", &links[1], "--initial-cluster", &both, "--initial-cluster-state=existing"];
    cluster.spawn(1, &flags).wait_until_ready();
}

#[test]
fn a_joiner_that_waits_for_a_voter_is_told_to_start_that_one() {
    let cluster = Cluster::new();
    let founders = format!("--initial-cluster={}", initial_cluster(&cluster.ports[..2]));
    let [mut first, mut second] = [0, 1].map(|n| cluster.spawn(n, &[&founders]));
    first.wait_until_ready();
    second.wait_until_ready();
    wait_for("a new member", || {
        cluster.ctl(0, &["member", "add", "m2", "--peer-urls", &url(cluster.ports[2][2])]).ok()
    });
    second.kill();
    let mut joiner = cluster.spawn(2, &["--initial-cluster-state=existing"]);
    joiner.wait_until_it_says("dolmen rescue DATA_DIR --apply");

    let fix = wait_for("doctor to miss the quorum", || {
        let report = tool(&["doctor", "--endpoints", &url(cluster.ports[0][0]), "-w", "json"]).stdout;
        let report: serde_json::Value = serde_json::from_slice(&report).expect("JSON");
        let finding = report["findings"].as_array()?.iter().find(|finding| finding["check"] == "members.unstarted")?;
        (finding["status"] == "fail").then(|| finding["fix"].to_string())
    });
    assert!(fix.contains("members.quorum") && !fix.contains("--initial-cluster-state"), "{fix}");

    let _second = cluster.spawn(1, &[]);
    joiner.wait_until_ready();
    cluster.put(2, "k", "v");
}

#[test]
fn a_forced_copy_of_a_running_member_is_told_to_branch() {
    let cluster = Cluster::new();
    let [mut first, _second] = cluster.start([0, 1]);
    cluster.put(0, "k", "original");
    first.stop();
    let [original, copy, branch] = [cluster.data(0), cluster.path("copy"), cluster.path("branch")];
    assert!(Command::new("cp").arg("-a").arg(&original).arg(&copy).status().expect("cp").success());
    let forced = || Start { flags: &["--force-new-cluster"], ..Start::on(&copy) }.spawn().ends();
    let (code, log) = forced();
    assert!(code == 1 && log.contains("dolmen branch") && log.contains("without the flag"), "{code}: {log}");

    let [_first] = cluster.start([0]);
    let (code, log) = forced();
    assert!(code == 1 && log.contains("dolmen branch") && !log.contains("without the flag"), "{code}: {log}");
    let [from, to] = [&copy, &branch].map(|dir| dir.display().to_string());
    assert!(tool(&["branch", "--data-dir", &from, "--to", &to]).status.success());
    let _branch = serving(Start { ports: Some(cluster.ports[2]), ..Start::on(&branch) });
    assert_eq!(cluster.get(2, "k").as_deref(), Ok("original"));
    cluster.put(2, "k", "changed");
    assert_eq!(cluster.get(0, "k").as_deref(), Ok("original"));
}

#[test]
fn a_forced_start_is_refused_until_another_cluster_at_the_old_addresses_has_stopped() {
    let cluster = Cluster::new();
    let servers = cluster.start([0, 1]);
    cluster.put(0, "k", "old");
    stop(servers);
    let mut other = serving(Start { ports: Some(cluster.ports[1]), ..Start::on(&cluster.path("other")) });
    let (code, log) = cluster.spawn(0, &["--force-new-cluster"]).ends();
    assert!(code == 1 && log.contains("stop them first"), "{code}: {log}");
    other.stop();
    let mut forced = cluster.spawn(0, &["--force-new-cluster"]);
    forced.wait_until_ready();
    assert_eq!(cluster.get(0, "k").as_deref(), Ok("old"));
}
