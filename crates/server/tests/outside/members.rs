//! Membership, alarms and tokens in a cluster of real processes.

use crate::server::{Port, Server, Start, wait_for};
use crate::timelines::Cluster;

/// Adds a learner, and returns its ports and the `--initial-cluster` that `member add` prints.
pub fn add_learner(cluster: &Cluster, name: &str) -> ([Port; 6], String) {
    let ports = Port::free();
    let url = format!("http://{}", ports[2].address);
    let said =
        wait_for("the addition", || cluster.ctl(0, &["member", "add", name, "--learner", "--peer-urls", &url]).ok());
    let members = said.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER=")).expect("the flags");
    (ports, members.trim_matches('"').to_owned())
}

#[test]
fn a_learner_joins_beside_unstarted_members_and_is_not_promoted_once_it_is_dead() {
    let cluster = Cluster::new();
    let mut servers = [0, 1, 2].map(|n| cluster.spawn(n, &["--max-learners=3"]));
    servers.iter_mut().for_each(Server::wait_until_ready);
    add_learner(&cluster, "unstarted1");
    add_learner(&cluster, "unstarted2");
    let (ports, members) = add_learner(&cluster, "late");
    let scratch = tempfile::tempdir().expect("a directory");
    let flags = ["--name=late", "--initial-cluster", &members, "--initial-cluster-state=existing", "--max-learners=3"];
    let mut learner = Start { flags: &flags, ports: Some(ports), ..Start::on(&scratch.path().join("data")) }.spawn();
    learner.wait_until_ready();
    learner.kill();
    let has_noticed = |server: &Server| {
        let metrics = crate::timelines::http_get(server.metrics[0], "/metrics", "");
        metrics.lines().filter(|line| line.starts_with("etcd_network_active_peers{") && line.ends_with(" 1")).count()
            == 2
    };
    wait_for("the connections to end", || servers.iter().all(has_noticed).then_some(()));
    let refusal = cluster.ctl(0, &["member", "promote", "late"]).expect_err("it is dead");
    assert!(refusal.contains("in sync with leader"), "{refusal}");
}

#[test]
fn the_leader_clears_nospace_of_a_member_that_is_down() {
    let cluster = Cluster::new();
    let _servers = cluster.start([0, 1]);
    let mut small = cluster.spawn(2, &["--quota-backend-bytes=50000"]);
    small.wait_until_ready();
    cluster.put(0, "large", &"x".repeat(100_000));
    small.wait_until_it_says("alarm NOSPACE is raised");
    small.kill();
    assert!(cluster.ctl(0, &["put", "k", "v"]).is_err());
    cluster.put(0, "k", "v");
}

#[test]
fn a_removed_member_is_no_known_peer() {
    let cluster = Cluster::new();
    let servers = cluster.start([0, 1, 2]);
    let known = || {
        let metrics = crate::timelines::http_get(servers[0].metrics[0], "/metrics", "");
        let samples = metrics.lines().filter(|line| line.starts_with("etcd_network_known_peers{"));
        let mut values: Vec<String> = samples.filter_map(|line| Some(line.rsplit_once(' ')?.1.to_owned())).collect();
        values.sort();
        values
    };
    add_learner(&cluster, "added");
    assert_eq!(known(), ["1"; 4]);
    let list = cluster.ctl(0, &["member", "list"]).expect("a list");
    let unstarted = list.lines().find(|line| line.contains("unstarted")).expect("the learner");
    cluster.ctl(0, &["member", "remove", unstarted.split(',').next().expect("its id")]).expect("removed");
    assert_eq!(known(), ["0", "1", "1", "1"]);
}
