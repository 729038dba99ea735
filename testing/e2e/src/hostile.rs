//! The suite `hostile`: tests the built server under adverse conditions with real processes: members that lose their
//! data, malicious peers and clients, disks that stall. Each scenario has a threshold to meet, which is printed with
//! the measurements.
//!
//! Each file in `hostile/` contains one or more scenarios; [`SCENARIOS`] and [`ALONE`] list them. A scenario has a folder
//! with its own copies of the server (as `etcd`), `etcdctl` and `etcdutl`, and every process started from them is killed at
//! its end.

mod archive;
mod authors;
pub mod bit_rot;
mod bootstrap;
mod discovery;
pub mod disk;
mod disk_quorum;
mod disk_volumes;
pub mod divergent;
mod failover;
mod growing;
mod hanging;
mod hanging_share;
mod idle_connections;
mod large_requests;
mod log_disk;
mod lost_disk;
mod memory;
mod quota;
mod reads;
mod rescue;
mod restored;
mod rolling;
pub mod small_host;
mod snapshot_space;
mod untrusted_peers;
mod wiped;

pub use dolmen_harness::world::World;

use crate::options;
use crate::run::Result;
use crate::runner::Test;

/// A scenario under adverse conditions.
pub struct Scenario {
    pub name: &'static str,
    /// What must hold, in one line.
    pub threshold: &'static str,
    /// Whether CI runs it; such a scenario takes at most a minute.
    pub quick: bool,
    /// Runs the scenario and returns the measurements in one line, or [`crate::runner::skip`].
    pub run: fn(&World) -> Result<String>,
}

const SCENARIOS: &[Scenario] = &[
    authors::SCENARIO,
    disk::ALONE,
    disk::BESIDE_OTHERS,
    disk::NEARLY,
    disk::NEEDED,
    disk::EXHAUSTED,
    disk_quorum::CUT_FOLLOWER,
    disk_quorum::CUT_UNDER_GO,
    disk_quorum::CUT_LEADER,
    disk_quorum::BESIDE_LAGGING,
    disk_volumes::LOG_VOLUME,
    disk_volumes::INODES,
    disk_volumes::RESERVE,
    disk_volumes::BTRFS,
    log_disk::MIGRATION,
    log_disk::REPAIR,
    log_disk::COMMITTED,
    lost_disk::REMOVED,
    lost_disk::MOVED,
    lost_disk::REPLACED,
    lost_disk::FAILED,
    growing::SCENARIO,
    growing::INTO_GO,
    growing::WITH_GO,
    discovery::SCENARIO,
    hanging_share::SCENARIO,
    quota::SCENARIO,
    rescue::SCENARIO,
    restored::SCENARIO,
    small_host::THREADS,
    small_host::SNAPSHOT_THREADS,
    small_host::DNS,
    snapshot_space::BEHIND,
    snapshot_space::JOINS_GO,
    snapshot_space::BEHIND_GO,
    untrusted_peers::SCENARIO,
    wiped::BESIDE_DOLMEN,
    wiped::BESIDE_GO,
];

/// These judge time or memory, and the last one compiles a release.
const ALONE: &[Scenario] = &[
    archive::SCENARIO,
    bit_rot::SCENARIO,
    bit_rot::BESIDE_GO,
    bootstrap::SCENARIO,
    divergent::SCENARIO,
    divergent::ALARM,
    divergent::BESIDE_GO,
    divergent::LARGE,
    failover::SCENARIO,
    hanging::SCENARIO,
    idle_connections::SCENARIO,
    large_requests::SCENARIO,
    memory::SCENARIO,
    reads::SCENARIO,
    rolling::SCENARIO,
    small_host::MEMORY,
    small_host::SMALL_RECORDS,
    disk_quorum::CUT_UNDER_EARLIER,
];

pub fn tests() -> impl Iterator<Item = Test> {
    SCENARIOS.iter().chain(ALONE).map(|scenario| {
        let test = Test::measuring(format!("hostile::{}", scenario.name), |server| {
            println!("{}", scenario.threshold);
            (scenario.run)(&World::new(server, &format!("hostile-{}", scenario.name), options::QUICK.is_set())?)
        });
        test.in_ci_if(scenario.quick).alone_if(runs_alone(scenario.name))
    })
}

pub fn runs_alone(name: &str) -> bool {
    ALONE.iter().any(|scenario| scenario.name == name)
}

/// Runs the scenario `name` in a world that the caller has made.
pub fn run_one(name: &str, world: &World) -> Result<String> {
    let scenario = SCENARIOS.iter().chain(ALONE).find(|scenario| scenario.name == name);
    (scenario.ok_or_else(|| format!("no scenario {name}"))?.run)(world)
}
