//! What answers at an advertised URL, or does not, need not be the member.

use std::io::Read;
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::Duration;

use dolmen_admin::cluster::view::proof::{Outcome as Proof, Party, prove};
use dolmen_client::{Client, Config};
use dolmen_harness::member;
use dolmen_harness::process::Process;

use crate::outputs::{Outcome, Running, command, run};
use crate::ports;
use crate::server::{PATIENCE, Port, Server, Start, wait_for};
use crate::timelines::Cluster;

const CHEAP_LOGINS: &str = "--bcrypt-cost=4";

fn address(server: &Server) -> String {
    server.client[0].address.to_string()
}

fn at(endpoints: &str, line: &str) -> Outcome {
    let line = format!("{line} --command-timeout=60s --dial-timeout=60s --endpoints={endpoints}");
    run(&line.split(' ').collect::<Vec<_>>())
}

fn enable_users(server: &Server) {
    for line in ["ctl user add root:pw", "ctl user grant-role root root", "ctl auth enable"] {
        at(&address(server), line).ok();
    }
}

fn server_with_users(cluster: &Cluster, name: &str) -> Server {
    let mut server = Start { flags: &[CHEAP_LOGINS], ..Start::on(&cluster.path(name)) }.spawn();
    server.wait_until_ready();
    enable_users(&server);
    server
}

fn advertising(cluster: &Cluster, address: &str) -> [Server; 3] {
    let flags = [CHEAP_LOGINS, &format!("--advertise-client-urls=http://{address}")];
    let mut members = [0, 1, 2].map(|n| cluster.spawn(n, &flags));
    members.iter_mut().for_each(Server::wait_until_ready);
    members
}

async fn log_in(server: &Server) -> Client {
    let user = Some(("root".into(), "pw".into()));
    let config = Config { user, dial_timeout: PATIENCE, ..Config::new([address(server)]) };
    Client::connect(config).await.expect("a login").with_timeout(Some(PATIENCE))
}

async fn position(client: &Client) -> u64 {
    client.get("key").await.expect("a read");
    client.status().await.expect("a status").raft_index
}

#[tokio::test]
async fn logins_do_not_move_another_cluster_along_during_the_proof() {
    let folders = Cluster::new();
    let [real, twin] = ["real", "twin"].map(|name| server_with_users(&folders, name));
    let of_twin = log_in(&twin).await;
    for lead in 0..5 {
        let client = log_in(&real).await;
        while position(&of_twin).await < position(&client).await + lead {
            log_in(&twin).await;
        }
        while position(&of_twin).await > position(&client).await + lead {
            log_in(&real).await;
        }
        let party =
            async |client: Client| Party { status: client.status().await.expect("a status"), client: client.clone() };
        let (before, candidate) = (position(&of_twin).await, party(client.at(&address(&twin))).await);
        let outcomes = prove(&party(client.clone()).await, true, vec![candidate]).await;
        assert!(matches!(outcomes[..], [Proof::OtherCluster]), "{lead} entries ahead: {outcomes:?}");
        assert_eq!(position(&of_twin).await, before + 1, "one login");
    }
}

#[tokio::test]
async fn a_cluster_with_another_id_gets_no_login() {
    let cluster = Cluster::new();
    let other = server_with_users(&cluster, "other");
    let members = advertising(&cluster, &address(&other));
    enable_users(&members[0]);
    let of_other = log_in(&other).await;
    let before = position(&of_other).await;
    at(&address(&members[0]), "history status --user=root:pw").exits(1).names("another cluster");
    at(&address(&members[0]), "doctor --quick --cluster --user=root:pw").names("reach.advertised");
    assert_eq!(position(&of_other).await, before);
}

#[test]
fn another_program_gets_neither_token_nor_password() {
    let (cluster, listener) = (Cluster::new(), TcpListener::bind("127.0.0.1:0").expect("a port"));
    let members = advertising(&cluster, &listener.local_addr().expect("an address").to_string());
    enable_users(&members[0]);
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut bytes = [0; 4096];
            let length = stream.read(&mut bytes).unwrap_or(0);
            sender.send(String::from_utf8_lossy(&bytes[..length]).to_lowercase()).ok();
        }
    });
    at(&address(&members[0]), "rescue --user=root:pw").ok();
    let requests: Vec<String> = std::iter::from_fn(|| requests.recv_timeout(Duration::from_secs(1)).ok()).collect();
    assert!(!requests.is_empty() && requests.iter().all(|it| !it.contains("authorization")), "{requests:?}");
}

#[test]
fn members_with_users_are_found_at_their_own_urls() {
    let cluster = Cluster::new();
    let mut members = [0, 1, 2].map(|n| cluster.spawn(n, &[CHEAP_LOGINS]));
    members.iter_mut().for_each(Server::wait_until_ready);
    enable_users(&members[0]);
    for line in ["history status", "ctl member drain m0", "history purge key"] {
        at(&address(&members[0]), &format!("{line} --user=root:pw")).ok();
    }
}

#[test]
fn a_repeated_purge_counts_the_member_that_is_down() {
    let cluster = Cluster::new();
    let mut members = cluster.start([0, 1, 2]);
    let endpoint = address(&members[0]);
    for line in ["ctl put key secret", "ctl del key"] {
        at(&endpoint, line).ok();
    }
    members[2].stop();
    cluster.put(0, "other", "value");
    at(&endpoint, "history purge key").exits(3).names("by 2 of 3 members");
    at(&endpoint, "history purge key").exits(3).names("m2").names("on 2 of 3 members").omits("Nothing to forget");

    let _back = cluster.start([2]);
    at(&endpoint, "history purge key").ok().names("Nothing to forget");
}

#[test]
fn rescue_takes_no_verdict_from_a_server_with_the_ids_of_a_member() {
    let cluster = Cluster::new();
    drop(cluster.start([0, 1, 2]));
    // A cluster of its own, with the ids and the client ports of m1.
    let mut ports = Port::free();
    ports[..2].copy_from_slice(&cluster.ports[1][..2]);
    let flags = &["--force-new-cluster"];
    let mut twin = Start { flags, ports: Some(ports), ..Start::on(&cluster.path("data1")) }.spawn();
    twin.wait_until_ready();
    let mut members = cluster.start([0, 2]);
    members[1].kill();
    let metrics = || member::get(&address(&members[0]), "/metrics");
    wait_for("the loss of the quorum", || metrics().filter(|page| page.contains("\netcd_server_has_leader 0")));

    let rescue = at(&address(&members[0]), "rescue").exits(1);
    rescue.names("m1 (unverified)").names("cannot tell").names("--endpoints: m1").omits("nothing has to be rescued");
}

#[test]
fn a_shadow_of_another_cluster_at_an_advertised_url_is_not_used() {
    let (folders, [of_shadow]) = (Cluster::new(), ports::free());
    let start = |name: &str, flag: &str| {
        let same_ids = ["--name=m", "--initial-cluster=m=http://127.0.0.1:1"];
        let flags = &[&same_ids[..], &["--initial-advertise-peer-urls=http://127.0.0.1:1", flag]].concat();
        let mut server = Start { flags, ..Start::on(&folders.path(name)) }.spawn();
        server.wait_until_ready();
        server
    };
    let twin = start("twin", CHEAP_LOGINS);
    let real = start("real", &format!("--advertise-client-urls=http://{}", address(&twin)));
    let root = folders.path("root");
    ["tmp", "etc/default"].iter().for_each(|name| std::fs::create_dir_all(root.join(name)).expect("a folder"));
    let on_machine = |line: &str| {
        let mut command = command(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(&root).env("DOLMEN_HOST_ROOT", ".");
        command
    };
    let line =
        format!("shadow --endpoints={} --data-dir=shadow -- --listen-client-urls=http://{of_shadow}", address(&twin));
    let _shadow = Process::spawn(&mut on_machine(&line), &root.join("log")).expect("it starts");
    let report_for = |server: &Server| {
        let settings = format!("ETCD_LISTEN_CLIENT_URLS=http://{}\n", address(server));
        std::fs::write(root.join("etc/default/etcd"), settings).expect("a file");
        Running::start(&mut on_machine("shadow report --command-timeout=60s --dial-timeout=60s")).finish()
    };
    wait_for("the shadow", || report_for(&twin).has("Using the shadow").then_some(()));
    report_for(&real).names("another cluster with the same IDs").omits("Using the shadow");
}

#[test]
fn defrag_moves_the_leader_although_the_advertised_urls_lead_elsewhere() {
    let (other, [nowhere]) = (Server::start(), ports::free());
    for (advertised, names_all) in [(nowhere.to_string(), true), (address(&other), false)] {
        let cluster = Cluster::new();
        let endpoints = advertising(&cluster, &advertised).map(|member| (address(&member), member));
        let all: Vec<&str> = endpoints.iter().map(|(address, _)| address.as_str()).collect();
        let leads = |address: &str| {
            member::get(address, "/metrics").is_some_and(|page| page.contains("\netcd_server_is_leader 1"))
        };
        let leader = wait_for("a leader", || all.iter().copied().find(|address| leads(address)));
        let named = if names_all { all.join(",") } else { leader.to_owned() };
        let line = "defrag --move-leader --skip-healthcheck-cluster-endpoints";
        at(&named, line).ok().names("Transferring the leadership from").omits("find a follower");
        assert!(!leads(leader), "{leader} still leads");
    }
}
