//! `cargo xtask hostile`: tests the built server under adverse conditions with real processes: members that lose their
//! data, malicious peers and clients, disks that stall. Each scenario has a threshold to meet, which is printed with
//! the measurements.
//!
//! Each file in `hostile/` contains one or more scenarios; [`SCENARIOS`] lists them. A scenario has its own folder with
//! its own copies of the server (as `etcd`), `etcdctl` and `etcdutl`, and every process started from them is killed at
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
use std::sync::OnceLock;
use std::time::Instant;

use crate::builds;
use crate::run::{self, Arguments, Result, Scratch};
use crate::settings::Setup;

/// A scenario under adverse conditions.
pub struct Scenario {
    pub name: &'static str,
    /// What must hold, in one line.
    pub threshold: &'static str,
    /// Whether `--quick` includes it; such a scenario takes at most a minute.
    pub quick: bool,
    /// Runs the scenario and returns the measurements in one line, or [`World::skip`].
    pub run: fn(&World) -> Result<String>,
}

const SCENARIOS: &[Scenario] = &[
    archive::SCENARIO,
    authors::SCENARIO,
    disk::ALONE,
    disk::BESIDE_OTHERS,
    disk::NEARLY,
    disk::NEEDED,
    disk::EXHAUSTED,
    disk_quorum::CUT_FOLLOWER,
    disk_quorum::CUT_UNDER_GO,
    disk_quorum::CUT_UNDER_EARLIER,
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
    divergent::SCENARIO,
    divergent::ALARM,
    divergent::BESIDE_GO,
    divergent::LARGE,
    failover::SCENARIO,
    bootstrap::SCENARIO,
    large_requests::SCENARIO,
    growing::SCENARIO,
    growing::INTO_GO,
    growing::WITH_GO,
    hanging::SCENARIO,
    idle_connections::SCENARIO,
    discovery::SCENARIO,
    memory::SCENARIO,
    quota::SCENARIO,
    reads::SCENARIO,
    rescue::SCENARIO,
    restored::SCENARIO,
    rolling::SCENARIO,
    bit_rot::SCENARIO,
    bit_rot::BESIDE_GO,
    snapshot_space::BEHIND,
    snapshot_space::JOINS_GO,
    snapshot_space::BEHIND_GO,
    untrusted_peers::SCENARIO,
    wiped::BESIDE_DOLMEN,
    wiped::BESIDE_GO,
];

/// Earlier names that `--only` still accepts, and the present ones.
const ALIASES: &[(&str, &str)] = &[
    ("founding", "bootstrap"),
    ("giants", "large-requests"),
    ("idlers", "idle-connections"),
    ("meeting", "discovery"),
    ("rotten", "bit-rot"),
    ("strangers", "untrusted-peers"),
];

/// The environment of a scenario.
pub struct World {
    /// The server, named `etcd`.
    pub server: PathBuf,
    pub etcdctl: PathBuf,
    pub etcdutl: PathBuf,
    pub quick: bool,
    /// The load generator, if it was set explicitly.
    load: Option<PathBuf>,
    /// The folder of the scenario, which also knows the processes to kill at the end.
    pub scratch: Scratch,
    /// The setting, for the clusters of [`World::prepare`] and [`World::start`].
    pub setup: Setup,
    /// Why the scenario could not run.
    skipped: OnceLock<&'static str>,
}

impl World {
    /// Makes a folder with copies of the server.
    pub fn new(server: &std::path::Path, name: &str, quick: bool, load: Option<PathBuf>) -> Result<Self> {
        let scratch = Scratch::new(&format!("hostile-{name}"))?;
        let bin = scratch.dir.join("bin");
        run::make_dir(&bin)?;
        let place = |name: &str| {
            let at = bin.join(name);
            run::place(server, &at).map(|()| at)
        };
        let (server, etcdctl, etcdutl) = (place("etcd")?, place("etcdctl")?, place("etcdutl")?);
        Ok(Self { server, etcdctl, etcdutl, quick, load, scratch, setup: Setup::default(), skipped: OnceLock::new() })
    }

    /// What a scenario returns if it cannot run on this machine. It is reported as skipped.
    pub fn skip(&self, why: &'static str) -> Result<String> {
        self.skipped.get_or_init(|| why);
        Ok(String::new())
    }

    /// The reason that was given to [`World::skip`].
    pub fn skipped(&self) -> Option<&'static str> {
        self.skipped.get().copied()
    }

    /// The path of `dolmen-load`, which is built unless `--load` is set.
    pub fn load(&self) -> Result<PathBuf> {
        self.load.clone().map_or_else(|| builds::program("dolmen-load"), Ok)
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

/// Runs `cargo xtask hostile` with the given arguments.
pub fn run(arguments: &[String]) -> Result {
    let (mut quick, mut only, mut server, mut load) = (false, None, None, None);
    let mut arguments = Arguments::new(arguments);
    while let Some(name) = arguments.next_name() {
        match name {
            "--quick" => quick = true,
            "--only" => only = Some(resolve_alias(arguments.value(name)?)),
            "--server" => server = Some(PathBuf::from(arguments.value(name)?)),
            "--load" => load = Some(PathBuf::from(arguments.value(name)?)),
            "--list" => {
                SCENARIOS.iter().for_each(|scenario| println!("{:24} {}", scenario.name, scenario.threshold));
                return Ok(());
            }
            other => return Err(format!("unknown argument {other}")),
        }
    }
    let wanted: Vec<&Scenario> = SCENARIOS
        .iter()
        .filter(|scenario| only.as_deref().map_or(!quick || scenario.quick, |part| scenario.name.contains(part)))
        .collect();
    if wanted.is_empty() {
        return Err("no such scenario; --list names them".to_owned());
    }
    let server = match server {
        Some(path) => path.canonicalize().map_err(|error| format!("{}: {error}", path.display()))?,
        None => builds::program("dolmen")?,
    };
    let mut failures = Vec::new();
    for scenario in &wanted {
        println!("{}: {}", scenario.name, scenario.threshold);
        run::flush();
        let begin = Instant::now();
        let outcome = World::new(&server, scenario.name, quick, load.clone())
            .and_then(|world| Ok(((scenario.run)(&world)?, world.skipped())));
        let took = begin.elapsed().as_secs_f64();
        match outcome {
            Ok((_, Some(why))) => run::skip(scenario.name, why),
            Ok((measured, None)) => {
                run::count(1, 0);
                println!("{}: ok in {took:.1} s: {measured}", scenario.name);
            }
            Err(why) => {
                run::count(0, 1);
                println!("{}: FAILED in {took:.1} s: {why}", scenario.name);
                failures.push(scenario.name);
            }
        }
        run::flush();
    }
    if failures.is_empty() { Ok(()) } else { Err(format!("failed: {}", failures.join(", "))) }
}

/// Runs the scenario `name` in a world that the caller has made.
pub fn run_one(name: &str, world: &World) -> Result<String> {
    let scenario = SCENARIOS.iter().find(|scenario| scenario.name == name);
    (scenario.ok_or_else(|| format!("no scenario {name}"))?.run)(world)
}

fn resolve_alias(name: &str) -> String {
    ALIASES.iter().fold(name.to_owned(), |name, (alias, present)| name.replace(alias, present))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_alias_names_a_scenario() {
        for alias in ALIASES.iter().map(|(alias, _)| *alias).chain(["rotten-beside-go"]) {
            assert!(SCENARIOS.iter().any(|scenario| scenario.name == resolve_alias(alias)), "{alias}");
        }
    }
}
