//! A full quota with `--quota-protection`, and on a learner.

use dolmen_harness::wait;

use crate::backups::tool;
use crate::members::add_learner;
use crate::server::{PATIENCE, Server, Start, wait_for};
use crate::timelines::{Cluster, http_get};

const QUOTA: &str = "--quota-backend-bytes=2000000";
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const LEASE: &str = "/k8s/leases/kube-node-lease/node";

/// Starts three members with Kubernetes' keys. The last has `flag`.
fn kubernetes(cluster: &Cluster, flag: &str) -> [Server; 3] {
    let mut servers = [cluster.spawn(0, &[QUOTA]), cluster.spawn(1, &[QUOTA]), cluster.spawn(2, &[QUOTA, flag])];
    servers.iter_mut().for_each(Server::wait_until_ready);
    for key in ["/another/key", "/k8s/namespaces/kube-system", LEASE] {
        cluster.put(0, key, "{}");
    }
    servers
}

/// Writes until there is no space, and returns the error.
fn fill(cluster: &Cluster, member: usize, bytes: usize, key: impl Fn(usize) -> String) -> String {
    let mut errors =
        (0..100).filter_map(|number| cluster.ctl(member, &["put", &key(number), &"x".repeat(bytes)]).err());
    errors.find(|error| error.contains(NO_SPACE)).expect("a refusal")
}

pub fn wait_for_doctor(server: &Server, text: &str) -> String {
    let report = || tool(&["ctl", "--endpoints", &server.client[0].address.to_string(), "doctor"]).stdout;
    wait_for(text, || String::from_utf8(report()).ok().filter(|report| report.contains(text)))
}

fn alarms(cluster: &Cluster) -> String {
    wait_for("the alarms", || cluster.ctl(0, &["alarm", "list"]).ok())
}

#[test]
fn only_the_writers_that_fill_the_quota_are_refused() {
    let cluster = Cluster::new();
    let servers = kubernetes(&cluster, "--quota-protection=always");
    for (member, bytes) in [(0, 100_000), (1, 10_000), (2, 10_000)] {
        wait_for("a read", || cluster.ctl(member, &["get", LEASE]).ok());
        let refusal = fill(&cluster, member, bytes, |number| format!("/k8s/configmaps/leak/{member}-{number}"));
        assert!(refusal.contains(&format!("{NO_SPACE}: the prefix /k8s/configmaps/leak/ ")), "{refusal}");
    }
    wait_for_doctor(&servers[0], "Writes to /k8s/configmaps/leak/ are refused");
    let refusal = fill(&cluster, 1, 10_000, |number| format!("/k8s/events/{number}/e"));
    assert!(refusal.contains("the prefix /k8s/events/ "), "{refusal}");
    for member in 0..3 {
        for key in [LEASE, "compact_rev_key", &format!("/k8s/configmaps/other/{member}")] {
            cluster.put(member, key, "{}");
        }
    }
    cluster.put(0, "/k8s/configmaps/leak/0-0", r#"{"metadata":{"deletionTimestamp":"now"}}"#);
    assert_eq!(alarms(&cluster), "");
    for prefix in ["/k8s/configmaps/leak/", "/k8s/events/"] {
        wait_for_doctor(&servers[0], &format!("{prefix} has "));
    }

    let deleted = wait_for("the deletion", || cluster.ctl(0, &["del", "--prefix", "/k8s/configmaps/", "-w=json"]).ok());
    let deleted: serde_json::Value = serde_json::from_str(&deleted).expect("JSON");
    cluster.ctl(0, &["compaction", &deleted["header"]["revision"].to_string()]).expect("a compaction");
    cluster.put(0, "/k8s/configmaps/leak/again", "{}");
    let is_restricted =
        |it: &Server| http_get(it.metrics[0], "/metrics", "").contains("dolmen_quota_restricted_bytes{");
    wait_for("the restrictions to end", || (!servers.iter().any(is_restricted)).then_some(()));
}

#[test]
fn a_larger_resource_is_neither_refused_nor_named_before_or_after_a_restart() {
    let cluster = Cluster::new();
    let mut servers = kubernetes(&cluster, "--quota-protection=auto");
    cluster.put(0, "/registry/namespaces/kube-system", "{}");
    for number in 0..18 {
        cluster.put(0, &format!("/registry/secrets/team/{number}"), &"x".repeat(100_000));
    }
    for round in 0..2 {
        let refusal = fill(&cluster, 0, 20_000, |number| format!("/registry/configmaps/leak/{round}-{number}"));
        assert!(refusal.contains("the prefix /registry/configmaps/leak/ "), "{refusal}");
        cluster.put(0, &format!("/registry/secrets/team/new-{round}"), "{}");
        let report = wait_for_doctor(&servers[0], "Writes to /registry/configmaps/leak/ are refused");
        assert!(!report.contains("The resource secrets"), "{report}");
        servers[0].stop();
        servers[0] = cluster.spawn(0, &[QUOTA]);
        servers[0].wait_until_ready();
    }
}

#[test]
fn without_the_support_of_all_members_nospace_is_raised_and_an_early_compaction_clears_it() {
    let cluster = Cluster::new();
    let servers = kubernetes(&cluster, "--quota-protection=never");
    servers[0].wait_until_it_says("does not support the quota reserve");
    wait_for_doctor(&servers[0], "not every member supports the reserve");
    let began = std::time::Instant::now();
    fill(&cluster, 0, 90_000, |_| "/k8s/configmaps/default/hot".to_owned());
    assert!(alarms(&cluster).contains("NOSPACE"));

    wait::until(3 * PATIENCE, || {
        let is_compacted = servers.iter().any(|server| server.log().contains("compacted early"));
        is_compacted.then_some(()).ok_or_else(|| servers[0].log())
    })
    .expect("an early compaction");
    assert!(began.elapsed().as_secs() >= 60, "the last minute was compacted");
    cluster.put(0, LEASE, "{}");
    assert!(cluster.ctl(0, &["get", LEASE, "--rev=5"]).expect_err("it is old").contains("compacted"));
    wait_for("a revision that fits into the quota", || cluster.ctl(0, &["get", LEASE, "--rev=15"]).ok());
}

#[test]
fn a_learner_over_its_quota_does_not_stop_the_voters() {
    let (cluster, scratch) = (Cluster::new(), tempfile::tempdir().expect("a directory"));
    let _voters = cluster.start([0, 1, 2]);
    cluster.put(0, "large", &"x".repeat(100_000));
    let (ports, members) = add_learner(&cluster, "small");
    let joining = ["--name=small", "--initial-cluster", &members, "--initial-cluster-state=existing"];
    let flags = [&joining[..], &["--read-replica", "--quota-backend-bytes=50000"]].concat();
    let mut learner = Start { flags: &flags, ports: Some(ports), ..Start::on(&scratch.path().join("data")) }.spawn();
    learner.wait_until_ready();
    learner.wait_until_it_says("this learner is over its quota");
    let refused = tool(&["ctl", "--endpoints", &learner.client[0].address.to_string(), "put", "k", "v"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains(NO_SPACE));
    assert_eq!(alarms(&cluster), "");
    cluster.put(0, "k", "v");
}
