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
mod snapshot_space;
mod untrusted_peers;
mod wiped;

use std::path::PathBuf;
use std::process::Command;

use crate::options;
use crate::run::{self, Result, Scratch};
use crate::runner::Test;
use crate::settings::Setup;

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
    quota::SCENARIO,
    rescue::SCENARIO,
    restored::SCENARIO,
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
    disk_quorum::CUT_UNDER_EARLIER,
];

/// The environment of a scenario.
pub struct World {
    /// The server, named `etcd`.
    pub server: PathBuf,
    pub etcdctl: PathBuf,
    pub etcdutl: PathBuf,
    pub quick: bool,
    /// The folder of the scenario, which also knows the processes to kill at the end.
    pub scratch: Scratch,
    /// The setting, for the clusters of [`World::prepare`] and [`World::start`].
    pub setup: Setup,
}

impl World {
    /// Makes a folder with copies of the server.
    pub fn new(server: &std::path::Path, name: &str, quick: bool) -> Result<Self> {
        let scratch = Scratch::new(&format!("hostile-{name}"))?;
        let bin = scratch.dir.join("bin");
        run::make_dir(&bin)?;
        let place = |name: &str| {
            let at = bin.join(name);
            run::place(server, &at).map(|()| at)
        };
        let (server, etcdctl, etcdutl) = (place("etcd")?, place("etcdctl")?, place("etcdutl")?);
        Ok(Self { server, etcdctl, etcdutl, quick, scratch, setup: Setup::default() })
    }

    /// Runs `etcdctl` with the given endpoints, and returns its output.
    pub fn ctl(&self, endpoints: &str, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.etcdctl);
        command.arg(format!("--endpoints={endpoints}")).args(self.connection()).args(arguments);
        Ok(run::text(&mut command)?.trim_end().to_owned())
    }

    /// The current revision, which depends on the past of the setting.
    pub fn revision(&self, endpoints: &str) -> Result<String> {
        let header = self.ctl(endpoints, &["get", "none", "--write-out=fields"])?;
        let revision = header.lines().find_map(|line| line.strip_prefix("\"Revision\" : "));
        revision.map(str::to_owned).ok_or_else(|| format!("no revision in {header}"))
    }
}

pub fn tests() -> impl Iterator<Item = Test> {
    SCENARIOS.iter().chain(ALONE).map(|scenario| {
        let test = Test::measuring(format!("hostile::{}", scenario.name), |server| {
            println!("{}", scenario.threshold);
            (scenario.run)(&World::new(server, scenario.name, options::QUICK.is_set())?)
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
