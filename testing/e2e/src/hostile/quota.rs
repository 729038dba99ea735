//! Exceeds the quota: writes are refused, and accepted again after deleting and compacting keys, without further steps.

use std::time::{Duration, Instant};

use super::{Scenario, World};
use crate::run::Result;
use crate::world::TENANT_KEYS;

/// Recovery from an exceeded quota.
pub const SCENARIO: Scenario = Scenario {
    name: "quota",
    threshold: "NOSPACE at the quota; keys deleted and compacted: it is lifted by itself and a put taken within 30 s",
    quick: true,
    run,
};

const THRESHOLD: Duration = Duration::from_secs(30);
/// The maximum length of a command-line argument.
const VALUE_BYTES: usize = 100_000;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

fn run(world: &World) -> Result<String> {
    let cluster = world.start(3, "m", &["--quota-backend-bytes=4000000"])?;
    let (all, value) = (cluster.endpoints(), "v".repeat(VALUE_BYTES));
    let key = |number: usize| format!("{TENANT_KEYS}{number:02}");
    let refused = (0..100).find_map(|number| world.ctl_as_caller(&all, &["put", &key(number), &value]).err());
    match refused {
        Some(why) if why.contains(NO_SPACE) => {}
        other => return Err(format!("more than twice the quota was put: {other:?}")),
    }
    let raised = world.ctl(&all, &["alarm", "list"])?;
    if !raised.contains("alarm:NOSPACE") {
        return Err(format!("no alarm after that: {raised:?}"));
    }
    world.ctl_as_caller(&all, &["get", &key(0)])?;
    let begin = Instant::now();
    world.ctl_as_caller(&all, &["del", TENANT_KEYS, "--prefix"])?;
    let status = world.ctl(cluster.client(0), &["endpoint", "status", "--write-out=fields"])?;
    let revision = status.lines().find_map(|line| line.strip_prefix("\"Revision\" : ")).ok_or("no revision")?;
    world.ctl(&all, &["compaction", revision])?;
    while world.ctl_as_caller(&all, &["put", &key(0), "v"]).is_err() {
        if begin.elapsed() > THRESHOLD {
            return Err(format!("still refused after {THRESHOLD:?}: {}", world.ctl(&all, &["alarm", "list"])?));
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(format!("taken again after {:.1} s", begin.elapsed().as_secs_f64()))
}
