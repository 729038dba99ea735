//! Commands know who answered. The scenarios `reach` try all of them in each way; these are the cases beside those.

use std::time::{Duration, Instant};

use dolmen_harness::balancer::Balancer;
use dolmen_harness::member;
use dolmen_harness::process::Process;

use crate::outputs::{Outcome, Running, command, run};
use crate::ports;
use crate::server::{PATIENCE, Server, wait_for};
use crate::timelines::Cluster;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn at(endpoints: &str, line: &str) -> Outcome {
    run(&words(&format!("{line} --command-timeout=60s --dial-timeout=60s --endpoints={endpoints}")))
}

fn address(server: &Server) -> String {
    server.client[0].address.to_string()
}

#[test]
fn endpoints_of_two_clusters_are_refused() {
    let servers = [Server::start(), Server::start()];
    let addresses = servers.each_ref().map(address);
    for line in ["ctl put key value", "ctl del key"] {
        at(&addresses[0], line).ok();
    }
    for line in ["undo key", "history status", "history purge key", "space --cluster", "ctl member drain default"] {
        at(&addresses.join(","), line).exits(1).names(&addresses[0]).names(&addresses[1]);
    }
}

#[test]
fn a_dead_endpoint_stops_nothing() {
    let cluster = Cluster::new();
    let members = cluster.start([0, 1, 2]);
    let [dead] = ports::free();
    let (endpoints, begun) = (format!("{dead},{}", address(&members[0])), Instant::now());
    for line in ["ctl member drain m1", "ctl move-leader --auto", "space --cluster", "rescue"] {
        at(&endpoints, line).ok();
    }
    assert!(begun.elapsed() < Duration::from_secs(60), "a command has waited for its timeout");
}

#[test]
fn rescue_counts_the_survivors_behind_a_balancer_without_a_login() {
    let cluster = Cluster::new();
    let [unreachable] = ports::free();
    let flags = ["--bcrypt-cost=4", &format!("--advertise-client-urls=http://{unreachable}")];
    let mut members = [0, 1, 2].map(|n| cluster.spawn(n, &flags));
    members.iter_mut().for_each(Server::wait_until_ready);
    let balancer = Balancer::start(&members.each_ref().map(address).join(",")).expect("a port");
    for line in ["ctl user add root:pw", "ctl user grant-role root root", "ctl auth enable"] {
        at(balancer.address(), line).ok();
    }
    let answering = || {
        let rows = at(balancer.address(), "rescue --user=root:pw -w json").ok().json();
        let rows = rows.as_array().expect("a list").iter().filter(|row| row["answers"] == true);
        rows.map(|row| (row["member"].as_str().expect("a name").to_owned(), row["leader"] != "0")).collect::<Vec<_>>()
    };
    assert_eq!(answering(), ["m0", "m1", "m2"].map(|name| (name.to_owned(), true)));
    at(balancer.address(), "rescue --user=root:wrong").exits(1).names("authentication failed").omits("DATA-DIR");

    members[0].kill();
    members[2].kill();
    let metrics = || member::get(&address(&members[1]), "/metrics");
    wait_for("the loss of the quorum", || metrics().filter(|page| page.contains("\netcd_server_has_leader 0")));
    assert_eq!(answering(), [("m1".to_owned(), false)]);
}

#[test]
fn rescue_prints_the_new_addresses_after_a_move() {
    let cluster = Cluster::new();
    drop(cluster.start([0, 1]));
    let (root, data) = (cluster.path(""), cluster.path("data0").display().to_string());
    let rescue = || {
        let mut command = command(&["rescue", &data, "--apply"]);
        Running::start(command.env("DOLMEN_HOST_ROOT", &root)).finish().ok()
    };
    let old = cluster.ports[1][2].address.to_string();
    rescue().names(&old).names("member update m0 --peer-urls=NEW_PEER_URL");

    let settings = "ETCD_NAME=m0\nETCD_DATA_DIR=/data0\nETCD_ADVERTISE_CLIENT_URLS=http://10.1.0.1:2379\n\
         ETCD_INITIAL_ADVERTISE_PEER_URLS=http://10.1.0.1:2380\n\
         ETCD_INITIAL_CLUSTER=m0=http://10.1.0.1:2380,m1=http://10.1.0.2:2380,m2=http://10.1.0.3:2380\n";
    std::fs::create_dir_all(root.join("etc/default")).expect("a folder");
    std::fs::write(root.join("etc/default/dolmen"), settings).expect("a file");
    rescue()
        .names("member update m0 --peer-urls=http://10.1.0.1:2380 --endpoints=http://10.1.0.1:2379")
        .names("member add m1 --learner --peer-urls=http://10.1.0.2:2380 --endpoints=http://10.1.0.1:2379")
        .omits("127.0.0.1");
}

#[test]
fn a_quiet_shadow_keeps_its_watch_busy() {
    let (server, folder, [own]) = (Server::start(), tempfile::tempdir().expect("a folder"), ports::free());
    std::fs::create_dir(folder.path().join("tmp")).expect("a folder");
    let line =
        format!("shadow --endpoints={} --data-dir=shadow -- --listen-client-urls=http://{own}", address(&server));
    let mut command = command(&words(&line));
    command.current_dir(&folder).env("DOLMEN_HOST_ROOT", ".");
    let mut shadow = Process::spawn(&mut command, &folder.path().join("log")).expect("it starts");
    let count = |metric: &str| {
        let page = member::get(&address(&server), "/metrics").unwrap_or_default();
        let line = page.lines().find(|line| line.starts_with(metric) && line.contains("method=\"Watch\""));
        line.and_then(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).unwrap_or(0)
    };
    // Each stream has one message in each direction to create its watch.
    let is_busy = || {
        let messages = ["grpc_server_msg_received_total", "grpc_server_msg_sent_total"].map(count);
        messages.iter().all(|messages| *messages > count("grpc_server_started_total"))
    };
    shadow.wait_until(PATIENCE, is_busy).unwrap_or_else(|why| panic!("{why}"));
    at(&address(&server), "ctl put key value").ok();
    at(&own.to_string(), "ctl get key").ok().names("value");
    assert!(!shadow.log().contains("does not follow"), "{}", shadow.log());
}
