//! Rolling upgrades of clusters that an earlier release has wrongly called corrupt, and a rollback of a healthy one.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use super::PATIENCE;
use crate::member::Cluster;
use crate::run::Result;
use crate::wait;
use crate::world::World;
use crate::world::founding::{self, SHORT_LOG, SNAPSHOTS_INSTALLED};

const PREFIX: &str = "/app/";
const KEYS: [&str; 3] = ["/app/first", "/app/second", "/app/third"];

/// The values of `dolmen_divergence`.
const AGREES: f64 = 0.0;
const SPLIT: f64 = 1.0;
const OUTVOTED: f64 = 2.0;

/// Each founder has other names for its peers, so all three differ.
pub fn upgrade_split(world: &World) -> Result {
    let mut cluster = world.prepare(3, "cluster", &[])?;
    cluster.set_program(&world.previous_release());
    founding::use_srv_records(&mut cluster)?;
    (0..3).try_for_each(|member| cluster.spawn_one(member))?;
    write(world, &cluster)?;
    wait_for_divergence(&cluster, [SPLIT; 3])?;
    upgrade(world, &mut cluster)
}

/// A member joins while etcd leads, and so gets etcd's founding entries. Then it replaces that etcd.
pub fn upgrade_outvoted(world: &World) -> Result {
    const ETCD: usize = 2;
    let mut cluster = world.prepare(3, "cluster", &["--strict-reconfig-check=false"])?;
    cluster.set_program(&world.previous_release());
    cluster.set_program_of(ETCD, &world.go_etcd());
    cluster.restart()?;
    write(world, &cluster)?;
    world.move_leader(&cluster, ETCD)?;
    let joiner = cluster.add_learner()?;
    // It must answer first.
    wait::until(PATIENCE, || cluster.promote(joiner))?;
    world.move_leader(&cluster, 0)?;
    cluster.remove(ETCD)?;
    wait_for_divergence(&cluster, [AGREES, AGREES, OUTVOTED])?;
    upgrade(world, &mut cluster)
}

/// Rolls back a cluster from SRV records. While it is mixed, each release sends the other a snapshot.
pub fn rollback(world: &World) -> Result {
    let (earlier, flags) = (world.previous_release(), SHORT_LOG.map(|(name, value)| format!("{name}={value}")));
    let mut cluster = world.prepare(3, "cluster", &flags.each_ref().map(String::as_str))?;
    founding::use_srv_records(&mut cluster)?;
    cluster.restart()?;
    write(world, &cluster)?;
    cluster.check_health()?;

    println!("--- m0 is rolled back, and gets a snapshot from this release");
    restart_from_snapshot(world, &mut cluster, 0, &earlier, 2)?;
    println!("--- m1 gets a snapshot from the earlier release");
    restart_from_snapshot(world, &mut cluster, 1, &world.server, 0)?;
    for member in [1, 2] {
        println!("--- m{member} is rolled back");
        restart(&mut cluster, member, &earlier)?;
        write(world, &cluster)?;
        cluster.check_health()?;
    }
    Ok(())
}

fn write(world: &World, cluster: &Cluster) -> Result {
    KEYS.iter().try_for_each(|key| {
        let put = json!({"key": BASE64_STANDARD.encode(key)});
        wait::until(PATIENCE, || world.call(cluster.client(0), "kv/put", &put)).map(drop)
    })
}

fn wait_for_divergence(cluster: &Cluster, expected: [f64; 3]) -> Result {
    wait::until(PATIENCE, || match [0, 1, 2].map(|member| cluster.metric(member, "dolmen_divergence")) {
        found if found == expected.map(Some) => Ok(()),
        found => Err(format!("the earlier release should have the divergence {expected:?}, but has {found:?}")),
    })
}

fn restart(cluster: &mut Cluster, member: usize, program: &Path) -> Result {
    cluster.stop_one(member);
    cluster.set_program_of(member, program);
    cluster.spawn_one(member)?;
    cluster.wait_one(member)
}

/// Each upgraded member must serve at once. The check also fails if one has raised an alarm while the cluster was mixed.
fn upgrade(world: &World, cluster: &mut Cluster) -> Result {
    for member in 0..3 {
        println!("--- member {member} is upgraded");
        restart(cluster, member, &world.server)?;
        // A difference counts when it is seen for the second time.
        wait::until(PATIENCE, || match cluster.metric(member, r#"dolmen_comparisons_total{subject="revision"}"#) {
            Some(2.0..) => Ok(()),
            count => Err(format!("member {member} has made {count:?} comparisons: {}", cluster.said(member))),
        })?;
    }
    cluster.check_health()?;
    (0..3).try_for_each(|member| has_authors(world, cluster.client(member)))?;
    write(world, cluster)
}

fn has_authors(world: &World, address: &str) -> Result {
    let changes = world.text(&format!("history --endpoints={address} --prefix {PREFIX} --author=127.0.0.1"))?;
    match KEYS.iter().find(|key| !changes.contains(*key)) {
        Some(key) => Err(format!("{address} has lost the author of {key}: {changes}")),
        None => Ok(()),
    }
}

/// Restarts `member` with `program`, too far behind for the log of `leader`, and checks the cluster.
fn restart_from_snapshot(world: &World, cluster: &mut Cluster, member: usize, program: &Path, leader: usize) -> Result {
    world.move_leader(cluster, leader)?;
    cluster.stop_one(member);
    world.outrun_log(cluster.client(leader))?;
    restart(cluster, member, program)?;
    if cluster.metric(member, SNAPSHOTS_INSTALLED).is_none_or(|count| count == 0.0) || !cluster.is_leader(leader) {
        return Err(format!("m{member} has not caught up by a snapshot from m{leader}"));
    }
    cluster.check_health()
}
