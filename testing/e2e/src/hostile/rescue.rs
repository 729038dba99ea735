//! A cluster permanently loses two of its three members: the third continues alone, and members that return later are
//! told.

use super::{Scenario, World};
use crate::run::Result;
use crate::world::TENANT_KEYS;

/// `--force-new-cluster` with and without a quorum.
pub const SCENARIO: Scenario = Scenario {
    name: "rescue",
    threshold: "--force-new-cluster: one of three goes on with every key, lease and user; the others stop; beside a quorum it is refused",
    quick: true,
    run,
};

const KEYS: usize = 50;

fn run(world: &World) -> Result<String> {
    let mut cluster = world.start(3, "cluster", &["--log-level=warn"])?;
    let [prefix, leased, after] = ["k", "leased", "after"].map(|name| format!("{TENANT_KEYS}{name}"));
    for key in 0..KEYS {
        world.ctl_as_caller(cluster.client(0), &["put", &format!("{prefix}{key:02}"), "v"])?;
    }
    let granted = world.ctl_as_caller(cluster.client(0), &["lease", "grant", "10000"])?;
    let lease = granted.split(' ').nth(1).ok_or(format!("no lease: {granted}"))?.to_owned();
    world.ctl_as_caller(cluster.client(0), &["put", &leased, "v", &format!("--lease={lease}")])?;
    world.ctl(cluster.client(0), &["user", "add", "somebody", "--no-password"])?;

    // The flag must be refused while the others are running, because it would create a second cluster.
    cluster.stop_one(0);
    cluster.set_flag(0, "--force-new-cluster", "true");
    cluster.spawn_one(0)?;
    let (code, said) = cluster.ended(0)?;
    if code != 1 || !said.contains("lost its quorum") {
        return Err(format!("beside two that serve it ended with {code}: {said}"));
    }
    world.ctl(cluster.client(1), &["put", "unseen", "v"])?;

    cluster.kill();
    cluster.spawn_one(0)?;
    cluster.wait_one(0)?;
    let alone = cluster.client(0).to_owned();
    let expect = |what: &[&str], words: &str| match world.ctl_as_caller(&alone, what)? {
        said if said.contains(words) => Ok(()),
        said => Err(format!("{what:?} does not say {words:?}: {said}")),
    };
    expect(&["get", &prefix, "--prefix", "--count-only", "--write-out=fields"], &format!("\"Count\" : {KEYS}"))?;
    expect(&["lease", "timetolive", &lease, "--keys"], "leased")?;
    let users = world.ctl(&alone, &["user", "list"])?;
    if !users.contains("somebody") {
        return Err(format!("a user is lost: {users}"));
    }
    expect(&["put", &after, "v"], "OK")?;
    let members = world.ctl(&alone, &["member", "list"])?;
    if members.lines().count() != 1 {
        return Err(format!("it is not alone: {members}"));
    }

    // Both at the same time, because together they would be a quorum of the former cluster.
    cluster.spawn_one(1)?;
    cluster.spawn_one(2)?;
    for late in 1..3 {
        let (code, said) = cluster.ended(late)?;
        if code != 0
            || !said.contains("permanently removed")
            || !said.contains("data-dir used by this member must be removed")
        {
            return Err(format!("member {late} came back and ended with {code}: {said}"));
        }
    }
    // Both with the flag still set and without it.
    cluster.kill();
    cluster.spawn_one(0)?;
    cluster.wait_one(0)?;
    cluster.stop_one(0);
    cluster.set_flag(0, "--force-new-cluster", "false");
    cluster.spawn_one(0)?;
    cluster.wait_one(0)?;
    expect(&["get", &after], "v")?;
    Ok(format!("{KEYS} of {KEYS} keys there; both others were told"))
}
