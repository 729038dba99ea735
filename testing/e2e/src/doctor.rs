//! The suite `doctor`: stages faults with real processes, and checks that `ctl doctor` names each cause first.
//!
//! Every run of doctor must end within ten seconds, with the exit code of its report. The commands that it suggests are
//! run as printed.

mod access;
mod backups;
mod cluster;
mod conditions;
mod diagnosis;
mod etcd;
mod local;
mod machine;
mod member;
mod requests;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use dolmen_harness::setting::{self, Setting};
use serde_json::Value;

use self::diagnosis::Diagnosis;
use crate::go::GoBinary;
use crate::hostile::World;
use crate::member::Cluster;
use crate::options;
use crate::run::{self, Result};
use crate::runner::Test;
use crate::settings::PASSWORD;
use crate::wait;

type Group = fn(&Suite) -> Result;

const GROUPS: &[(&str, Group)] = &[
    ("endpoints", cluster::endpoints),
    ("membership", cluster::membership),
    ("outages", cluster::outages),
    ("histories", cluster::histories),
    ("starts", conditions::starts),
    ("restarts", conditions::restarts),
    ("restores", cluster::restores),
    ("requests", requests::run),
    ("tenants", requests::tenants),
    ("local", local::run),
    ("peer-tls", conditions::peer_tls),
    ("tls", access::tls),
    ("users", access::users),
    ("identity", access::identity),
    ("exposure", access::exposure),
    ("flags", member::flags),
    ("space", member::space),
    ("clients", member::clients),
    ("kubernetes", member::kubernetes),
    ("backups", backups::run),
    ("machine", machine::run),
    ("etcd", etcd::faults),
    ("migration", etcd::migration),
];

const TIME_LIMIT: Duration = Duration::from_secs(10);
/// How long members may take to notice a fault, or its end.
const PATIENCE: Duration = Duration::from_secs(25);
/// A cluster is healthy after so many clean reports in a row. One could fall between false alarms.
const CLEAN_REPORTS: usize = 3;
/// Checks that may rightly warn about the machine that runs the tests. Such a warning may come before the staged one.
const OF_THIS_MACHINE: [&str; 6] =
    ["machine.fsync", "machine.cpu", "machine.disk", "machine.memory", "machine.file_system", "consensus.round_trip"];

/// The environment of a group of faults.
struct Suite<'w> {
    /// The program under its own name.
    dolmen: PathBuf,
    world: &'w World,
    etcd: Option<PathBuf>,
    clusters: Cell<usize>,
    faults: Cell<usize>,
    failures: Cell<usize>,
}

/// A command line of `ctl`, without its command.
#[derive(Clone)]
struct Ctl(Vec<String>);

impl Ctl {
    fn with(&self, more: &[&str]) -> Ctl {
        Ctl(self.0.iter().cloned().chain(more.iter().map(ToString::to_string)).collect())
    }

    /// The flags follow `words`, because some belong to that command.
    fn command(&self, words: &[&str]) -> Command {
        let (program, flags) =
            self.0.split_at(self.0.iter().take_while(|word| !word.starts_with("--endpoints")).count());
        let mut command = Command::new(&program[0]);
        command.args(&program[1..]).args(words).args(flags);
        command
    }

    /// Runs a command, and returns its output.
    fn run(&self, words: &[&str]) -> Result<String> {
        run::text(&mut self.command(words))
    }

    /// Runs doctor once.
    fn report(&self) -> Result<Report> {
        let begin = Instant::now();
        let output = run::output(&mut self.command(&["doctor", "--write-out=json"]))?;
        // Not an error, which callers would retry.
        assert!(begin.elapsed() < TIME_LIMIT, "doctor took {:?}: {:?}", begin.elapsed(), self.0);
        let json = serde_json::from_slice(&output.stdout);
        let report = Report(json.map_err(|_| format!("no JSON: {}", String::from_utf8_lossy(&output.stderr)))?);
        assert_eq!(output.status.code(), Some((report.0["status"] == "fail").into()), "{report}");
        Ok(report)
    }
}

struct Report(Value);

impl Report {
    fn findings(&self) -> impl Iterator<Item = &Value> {
        self.0["findings"].as_array().into_iter().flatten()
    }

    /// The failures and warnings, without warnings about this machine or the `setting` unless they are `wanted`.
    fn problems(&self, wanted: &str, setting: Setting) -> impl Iterator<Item = &Value> {
        self.findings().filter(move |finding| {
            let check = text(finding, "check");
            // A migration leaves etcd's files.
            let is_of_setting = check == "machine.copies" && setting.has(setting::Value::Migrated);
            let is_expected =
                (OF_THIS_MACHINE.contains(&check) || is_of_setting) && !title(finding).starts_with(wanted);
            finding["status"] == "fail" || finding["status"] == "warn" && !is_expected
        })
    }

    /// The finding whose title begins with `wanted`.
    fn find(&self, wanted: &str) -> Result<&Value> {
        self.findings().find(|finding| title(finding).starts_with(wanted)).ok_or(format!("no {wanted:?} in:{self}"))
    }
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = self.findings().filter(|finding| finding["status"] != "pass");
        shown.try_for_each(|finding| write!(f, "\n    {} {}", title(finding), finding["evidence"]))
    }
}

fn text<'v>(object: &'v Value, field: &str) -> &'v str {
    object[field].as_str().unwrap_or_default()
}

/// `fail members.down: m2 hangs`
fn title(finding: &Value) -> String {
    format!("{} {}: {}", text(finding, "status"), text(finding, "check"), text(finding, "summary"))
}

impl<'w> Suite<'w> {
    fn new(dolmen: PathBuf, world: &'w World, etcd: Option<PathBuf>) -> Self {
        Self { dolmen, world, etcd, clusters: Cell::new(0), faults: Cell::new(0), failures: Cell::new(0) }
    }

    fn run(&self, group: Group) -> Result<String> {
        group(self)?;
        ensure(self.failures.get() == 0, format_args!("{} checks failed", self.failures.get()))?;
        Ok(format!("{} faults", self.faults.get()))
    }

    fn dir(&self) -> &Path {
        &self.world.scratch.dir
    }

    fn etcd(&self) -> Result<PathBuf> {
        self.etcd.clone().map_or_else(|| GoBinary::Etcd37.build(), Ok)
    }

    /// The name of a folder that no cluster has yet.
    fn new_name(&self) -> String {
        self.clusters.set(self.clusters.get() + 1);
        format!("cluster-{}", self.clusters.get())
    }

    /// Dolmen members in a new folder, not started yet.
    fn prepare(&self, members: usize, flags: &[&str]) -> Result<Cluster> {
        self.world.prepare(members, &self.new_name(), flags)
    }

    /// Like [`Suite::prepare`], for members without data.
    fn prepare_empty(&self, members: usize, flags: &[&str]) -> Result<Cluster> {
        self.world.prepare_with_spares(0, members, &self.new_name(), flags)
    }

    fn start(&self, members: usize, flags: &[&str]) -> Result<Cluster> {
        let mut cluster = self.prepare(members, flags)?;
        cluster.restart()?;
        Ok(cluster)
    }

    fn ctl(&self, endpoints: &str) -> Ctl {
        self.ctl_with(endpoints, self.world.connection())
    }

    fn ctl_with(&self, endpoints: &str, connection: Vec<String>) -> Ctl {
        let words = [self.world.etcdctl.display().to_string(), format!("--endpoints={endpoints}")];
        Ctl(words.into_iter().chain(connection).collect())
    }

    /// Calls the JSON gateway, which is quicker than starting a program.
    fn call(&self, address: &str, method: &str, request: &Value) -> Result {
        self.world.call(address, method, request).map(drop)
    }

    /// Puts a value of `bytes` bytes.
    fn put(&self, address: &str, key: &str, bytes: usize) -> Result {
        self.call(address, "kv/put", &serde_json::json!({"key": base64(key), "value": "dnZ2".repeat(bytes / 3)}))
    }

    /// Puts values of 50 kB until the quota refuses one.
    fn fill_quota(&self, address: &str, key: impl Fn(usize) -> String) -> Result {
        let refusal = (0..1000).find_map(|number| self.put(address, &key(number), 50_000).err()).unwrap_or_default();
        ensure(refusal.contains("database space exceeded"), format!("the quota was not reached: {refusal}"))
    }

    /// Prints one result. A failure does not end the group.
    fn check<T>(&self, name: &str, outcome: Result<T>) -> Option<T> {
        self.failures.set(self.failures.get() + usize::from(outcome.is_err()));
        match &outcome {
            Ok(_) => println!("ok: {name}"),
            Err(why) => println!("FAILED: {name}: {why}"),
        }
        outcome.ok()
    }

    /// Checks that `attempt` succeeds once the members have had time.
    fn eventually<T>(&self, name: &str, attempt: impl FnMut() -> Result<T>) -> Option<T> {
        self.check(name, wait::until(PATIENCE, attempt))
    }

    /// Checks that the first problem is `cause` (status and check), with `words` in its summary.
    fn fault<'a>(&'a self, name: &str, ctl: &Ctl, cause: &'a str, words: &'a str) -> Diagnosis<'a> {
        self.faults.set(self.faults.get() + 1);
        Diagnosis::new(self, &format!("{name} -> {cause}"), ctl, move |report| {
            let first = report.problems(cause, self.world.setup.setting).next().map(title).unwrap_or_default();
            let is_named = first.starts_with(&format!("{cause}:")) && first.contains(words);
            ensure(is_named, format_args!("expected {cause:?} with {words:?} first:{report}"))
        })
    }

    /// Checks that nothing fails, and that only the checks in `warnings` warn.
    fn healthy<'a>(&'a self, name: &str, ctl: &Ctl, warnings: &'a [&str]) -> Diagnosis<'a> {
        let in_a_row = Cell::new(0);
        Diagnosis::new(self, name, ctl, move |report| {
            let is_allowed =
                |finding: &Value| finding["status"] == "warn" && warnings.contains(&text(finding, "check"));
            in_a_row.set(if report.problems("none", self.world.setup.setting).all(is_allowed) {
                in_a_row.get() + 1
            } else {
                0
            });
            ensure(
                in_a_row.get() >= CLEAN_REPORTS,
                format_args!("expected {CLEAN_REPORTS} clean reports in a row:{report}"),
            )
        })
    }

    /// Checks that there is a finding whose title begins with `wanted`.
    fn finds<'a>(&'a self, name: &str, ctl: &Ctl, wanted: &'a str) -> Diagnosis<'a> {
        Diagnosis::new(self, name, ctl, move |report| report.find(wanted).map(drop))
    }

    /// Runs a suggested command in bash.
    fn bash(&self, command: &str) -> Result<String> {
        let mut bash = Command::new("bash");
        if command.contains("--user=") {
            bash.env("ETCDCTL_PASSWORD", PASSWORD);
        }
        run::text(bash.args(["-c", command]).current_dir(self.dir()))
    }

    /// As [`Suite::fault`], and then runs the suggested command.
    fn fault_with_command(&self, name: &str, ctl: &Ctl, cause: &str, words: &str) {
        self.fault(name, ctl, cause, words).follow(cause);
    }
}

fn ensure(holds: bool, otherwise: impl std::fmt::Display) -> Result {
    if holds { Ok(()) } else { Err(otherwise.to_string()) }
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    base64::Engine::encode(&base64::engine::general_purpose::STANDARD, bytes)
}

/// Runs the group `name` in a world that has a setting.
pub fn run_one(name: &str, world: &World) -> Result<String> {
    let (_, group) = GROUPS.iter().find(|(known, _)| *known == name).ok_or_else(|| format!("no group {name}"))?;
    Suite::new(world.dolmen(), world, Some(world.go_etcd())).run(*group)
}

/// Whether doctor's findings in this group rest on measured times.
pub fn runs_alone(group: &str) -> bool {
    matches!(group, "machine" | "requests")
}

pub fn tests() -> impl Iterator<Item = Test> {
    GROUPS.iter().map(|&(name, group)| {
        let test = Test::measuring(format!("doctor::{name}"), move |server| {
            let world = World::new(server, &format!("doctor-{name}"), true)?;
            Suite::new(server.to_owned(), &world, options::ETCD.get()).run(group)
        });
        test.in_ci().alone_if(runs_alone(name))
    })
}
