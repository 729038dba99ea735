//! `ctl quota`.

use serde_json::{Value, json};

use crate::server::wait_for;
use crate::timelines::Cluster;

fn ok(cluster: &Cluster, member: usize, line: &str) -> String {
    wait_for(line, || cluster.ctl(member, &line.split(' ').collect::<Vec<_>>()).ok())
}

fn refused(cluster: &Cluster, member: usize, line: &str, reason: &str) {
    let run = || cluster.ctl(member, &line.split(' ').collect::<Vec<_>>()).expect_err(line);
    wait_for(reason, || run().contains(reason).then_some(()));
}

fn list(cluster: &Cluster, member: usize) -> Value {
    serde_json::from_str(&ok(cluster, member, "quota list -w=json")).expect("JSON")
}

#[test]
fn a_quota_stops_only_growth_under_its_prefix_and_survives_a_restore() {
    let cluster = Cluster::new();
    let servers = cluster.start([0, 1, 2]);
    ok(&cluster, 0, "put /a/1 x");
    ok(&cluster, 0, "quota set /a/ --keys=2");
    ok(&cluster, 1, "quota set /a/ --bytes=1kB");
    ok(&cluster, 2, "put /a/2 x");
    for member in 0..3 {
        assert_eq!(list(&cluster, member)[0]["keys"], 2);
        refused(&cluster, member, "put /a/3 x", "mvcc: database space exceeded: the prefix /a/ has 2 keys");
        refused(&cluster, member, &format!("put /a/1 {}", "x".repeat(1000)), "its quota of 1000:");
        ok(&cluster, member, &format!("put /a/1 {}", "x".repeat(900 - member)));
        ok(&cluster, member, &format!("put /b/{member} {}", "x".repeat(5000)));
    }
    crate::quota::wait_for_doctor(&servers[0], "The prefix /a/ uses 100");
    ok(&cluster, 0, "del /a/2");
    ok(&cluster, 1, "put /a/3 xy");
    ok(&cluster, 1, "quota set /a/ --bytes=1");
    ok(&cluster, 1, "put /a/3 z");
    assert_eq!(ok(&cluster, 0, "alarm list"), "");

    // The restored members count the keys anew; these have followed the changes.
    let (before, snapshot) = (list(&cluster, 1), cluster.path("snapshot").display().to_string());
    cluster.ctl(1, &["snapshot", "save", &snapshot]).expect("a snapshot");
    drop(servers);
    (0..3).for_each(|member| cluster.restore(member, &snapshot));
    let _servers = cluster.start([0, 1]);
    assert_eq!(list(&cluster, 0), before);
    refused(&cluster, 0, "put /a/4 x", "database space exceeded");
    ok(&cluster, 0, "quota set /a/ --keys=none");
    refused(&cluster, 0, "quota set /a --keys=none", "has no quota");
    refused(&cluster, 0, "quota remove /a", "has no quota");
    refused(&cluster, 0, "quota set /a/ --keys=0", "ambiguous");
    ok(&cluster, 0, "quota remove /a/");
    assert_eq!(list(&cluster, 1), json!([]));
    ok(&cluster, 1, "put /a/4 x");
}

#[test]
fn a_tenant_far_above_its_quota_renews_leases_and_deletes_objects() {
    let cluster = Cluster::new();
    let _servers = cluster.start([0, 1, 2]);
    for line in ["put /k/blue/leases/n/a 1", "put /k/blue/pods/n/a {}", "quota set /k/blue/ --bytes=1"] {
        ok(&cluster, 0, line);
    }
    for key in ["leases/n/b", "pods/n/a"] {
        refused(&cluster, 0, &format!("put /k/blue/{key} longer"), "the prefix /k/blue/ has");
    }
    ok(&cluster, 0, "put /k/blue/leases/n/a longer");
    ok(&cluster, 0, r#"put /k/blue/pods/n/a {"metadata":{"deletionTimestamp":"now"}}"#);
}

#[test]
fn only_root_sees_and_changes_quotas() {
    let cluster = Cluster::new();
    let _servers = cluster.start([0, 1, 2]);
    for line in ["quota set /a/ --bytes=1", "user add root:pw", "user add guest:pw", "auth enable"] {
        ok(&cluster, 0, line);
    }
    for line in ["quota list", "quota set /a/ --keys=9", "put /a/1 x"] {
        refused(&cluster, 0, &format!("--user=guest:pw {line}"), "permission denied");
    }
    refused(&cluster, 0, "--user=root:pw put /a/1 x", "database space exceeded");
}
