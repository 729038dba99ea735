//! Restores a snapshot with the URLs and token of a running cluster, and thus with the same ids.

use super::{Scenario, World};
use crate::member::Cluster;
use crate::run::{self, Result};
use crate::world::TENANT_KEYS;

/// Members restored alongside a running cluster.
pub const SCENARIO: Scenario = Scenario {
    name: "restored",
    threshold: "a restored directory is refused beside the living cluster; all members restored from one snapshot serve it",
    quick: true,
    run,
};

fn run(world: &World) -> Result<String> {
    let mut cluster = world.start(3, "cluster", &[])?;
    world.ctl_as_caller(cluster.client(0), &["put", &key(), "then"])?;
    let snapshot = world.scratch.dir.join("snapshot.db");
    let snapshot = snapshot.display().to_string();
    world.ctl(cluster.client(0), &["snapshot", "save", &snapshot])?;
    world.ctl_as_caller(cluster.client(0), &["put", &key(), "now"])?;

    cluster.stop_one(2);
    restore(world, &mut cluster, &snapshot, 2)?;
    // Repeated, because traces of the first attempt in the directory must not let the second one succeed.
    for _ in 0..2 {
        cluster.spawn_one(2)?;
        let (code, said) = cluster.ended(2)?;
        if code != 1 || !said.contains("has already been bootstrapped") || !said.contains("restored snapshot") {
            return Err(format!("beside the living cluster it ended with {code}: {said}"));
        }
    }
    expect(world, &cluster, 0, "now")?;

    cluster.stop();
    for member in 0..3 {
        restore(world, &mut cluster, &snapshot, member)?;
    }
    let took = cluster.restart()?;
    for member in 0..3 {
        expect(world, &cluster, member, "then")?;
    }
    cluster.kill();
    cluster.restart()?;
    expect(world, &cluster, 1, "then")?;
    Ok(format!("three restored members served after {} ms", took.as_millis()))
}

fn key() -> String {
    format!("{TENANT_KEYS}a")
}

fn restore(world: &World, cluster: &mut Cluster, snapshot: &str, member: usize) -> Result {
    cluster.wipe(member)?;
    let mut command = std::process::Command::new(&world.etcdutl);
    run::text(command.args(["snapshot", "restore", snapshot]).args(cluster.restore_flags(member))).map(drop)
}

fn expect(world: &World, cluster: &Cluster, member: usize, value: &str) -> Result {
    let said = world.ctl_as_caller(cluster.client(member), &["get", &key(), "--print-value-only"])?;
    if said == value { Ok(()) } else { Err(format!("member {member} reads {said:?}, not {value:?}")) }
}
