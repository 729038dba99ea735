//! One member's disk is full while something else is wrong. The members that have room must go on.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::disk::{CANNOT_MOUNT, Small, THRESHOLD, VALUES, lead, probe, put};
use super::{Scenario, World};
use crate::go::GoBinary;
use crate::member::{self, Cluster};
use crate::run::{self, Result};
use crate::runner;
use crate::{upgrade, wait};

pub const CUT_FOLLOWER: Scenario = Scenario {
    name: "disk-cut-follower",
    threshold: "a follower with a full disk cannot reach the other one: no put is refused, and no alarm is raised",
    quick: true,
    run: |world| cut_follower(world, &world.server),
};

pub const CUT_UNDER_GO: Scenario = Scenario {
    name: "disk-cut-under-go",
    threshold: "the same if the others are Go's etcd 3.6",
    quick: false,
    run: |world| cut_follower(world, &GoBinary::Etcd36.build()?),
};

pub const CUT_UNDER_EARLIER: Scenario = Scenario {
    name: "disk-cut-under-0.4.0",
    threshold: "the same if the others are Dolmen 0.4.0",
    quick: false,
    run: |world| {
        let program = world.scratch.dir.join("earlier/etcd");
        run::make_dir(&world.scratch.dir.join("earlier"))?;
        run::place(&upgrade::earlier_server(RELEASE_0_4_0)?, &program)?;
        cut_follower(world, &program)
    },
};

pub const CUT_LEADER: Scenario = Scenario {
    name: "disk-cut-leader",
    threshold: "a leader with a full disk cannot reach one follower: the other takes over, and no alarm is raised",
    quick: true,
    run: cut_leader,
};

pub const BESIDE_LAGGING: Scenario = Scenario {
    name: "disk-beside-lagging",
    threshold: "a member has no room for its snapshot, and another's disk fills: that one stays, and a deletion works",
    quick: true,
    run: beside_lagging,
};

const RELEASE_0_4_0: &str = "d22d094d";
/// Each member runs in a group of its own, by which the firewall tells who connects.
const FIRST_GROUP: usize = 61_000;
/// Long enough for a member to ask the others twice, with a timeout for the one that it cannot reach.
const OBSERVED_SECONDS: usize = 15;
const FLAGS: &[&str] = &["--log-level=info"];

/// Starts three members, of which member 0 leads, and `full` has a small disk. The others run `others`.
fn start(world: &World, full: usize, others: &Path) -> Result<(Cluster, Small)> {
    let mut cluster = Cluster::prepare(others, &member::free_ports(9)?, &world.scratch.dir.join("m"), FLAGS, None)?;
    cluster.set_program_of(full, &world.server);
    cluster.leave_unhealthy("one disk stays full, and one link cut");
    let small = Small::mount(cluster.data(full))?.ok_or(CANNOT_MOUNT)?;
    for member in 0..3 {
        let group = format!("--regid={}", FIRST_GROUP + member);
        cluster.spawn_under(member, &["setpriv".to_owned(), group, "--clear-groups".to_owned()])?;
    }
    (0..3).try_for_each(|member| cluster.wait_one(member))?;
    lead(world, &cluster)?;
    Ok((cluster, small))
}

/// Drops all packets between two members.
fn cut(cluster: &Cluster, one: usize, other: usize) -> Result {
    let mut rules = "add table inet t; add chain inet t o { type filter hook output priority 0; }".to_owned();
    for (from, to) in [(one, other), (other, one)] {
        let port = cluster.peer(to).rsplit(':').next().unwrap_or_default();
        rules += &format!("; add rule inet t o meta skgid {} tcp dport {port} drop", FIRST_GROUP + from);
    }
    run::text(Command::new("nft").arg(rules)).map(drop)
}

/// Puts large values through `through` until `full` is suspended. A put may time out while the leader changes.
fn write_until_suspended(world: &World, cluster: &Cluster, through: usize, full: usize) -> Result {
    for key in 0..2 * VALUES {
        if probe(world, cluster.client(full), "/readyz", 503).is_ok() && !cluster.is_leader(full) {
            return Ok(());
        }
        match put(world, cluster.client(through), &format!("k{key}")) {
            Err(why) if why.contains("space exceeded") => return Err(why),
            _ => {}
        }
    }
    wait::until(THRESHOLD, || probe(world, cluster.client(full), "/readyz", 503))
}

fn keeps_accepting_puts(world: &World, cluster: &Cluster, through: usize) -> Result<String> {
    for _ in 0..OBSERVED_SECONDS {
        world.ctl(cluster.client(through), &["--command-timeout=30s", "put", "small", "1"])?;
        std::thread::sleep(Duration::from_secs(1));
    }
    match (0..3).find(|member| cluster.said(*member).contains("NOSPACE")) {
        Some(member) => Err(format!("an alarm was raised: {}", cluster.said(member))),
        None => Ok(format!("{OBSERVED_SECONDS} puts, and no alarm")),
    }
}

fn cut_follower(world: &World, others: &Path) -> Result<String> {
    if !runner::is_root() {
        return runner::skip(CANNOT_MOUNT);
    }
    let (cluster, small) = start(world, 2, others)?;
    cut(&cluster, 1, 2)?;
    small.fill()?;
    write_until_suspended(world, &cluster, 0, 2)?;
    keeps_accepting_puts(world, &cluster, 0)
}

fn cut_leader(world: &World) -> Result<String> {
    if !runner::is_root() {
        return runner::skip(CANNOT_MOUNT);
    }
    let (cluster, small) = start(world, 0, &world.server)?;
    cut(&cluster, 0, 2)?;
    small.fill()?;
    write_until_suspended(world, &cluster, 1, 0)?;
    keeps_accepting_puts(world, &cluster, 1)
}

fn beside_lagging(world: &World) -> Result<String> {
    let flags = ["--log-level=info", "--snapshot-count=10", "--snapshot-catchup-entries=5"];
    let mut cluster =
        Cluster::prepare(&world.server, &member::free_ports(9)?, &world.scratch.dir.join("m"), &flags, None)?;
    let (Some(filling), Some(lagging)) = (Small::mount(cluster.data(1))?, Small::mount(cluster.data(2))?) else {
        return runner::skip(CANNOT_MOUNT);
    };
    cluster.leave_unhealthy("two disks stay full");
    cluster.restart()?;
    lead(world, &cluster)?;
    cluster.stop_one(2);
    let leader = cluster.client(0).to_owned();
    // More than the ballast, which a snapshot may borrow.
    (0..VALUES).try_for_each(|key| put(world, &leader, &format!("old{key}")))?;
    lagging.fill_nearly(1 << 20)?;
    cluster.spawn_one(2)?;
    wait::until(THRESHOLD, || match member::get(cluster.client(2), "/dolmen/v1/conditions").unwrap_or_default() {
        report if report.contains("SnapshotRefused") => Ok(()),
        report => Err(format!("no snapshot is refused: {report}")),
    })?;
    for key in 0..2 * VALUES {
        filling.fill()?;
        match put(world, &leader, &format!("k{key}")) {
            Err(why) if why.contains("space exceeded") => {
                world.ctl(&leader, &["--command-timeout=30s", "del", "--prefix", "old"])?;
                return Ok(format!("the alarm came after {key} puts"));
            }
            result => result?,
        }
        // A member looks at its disk and asks the others once a second.
        std::thread::sleep(Duration::from_millis(100));
    }
    Err("a full disk refuses nothing".to_owned())
}
