//! The suite `shadow`: `dolmen shadow` beside Go members, and the way back from Dolmen to etcd.

mod access;
mod client;
mod faults;
mod features;
mod kubernetes;
mod learner;
mod members;
mod rollback;

use std::path::{Path, PathBuf};
use std::time::Duration;

use dolmen_harness::process::{Process, READY};
use dolmen_harness::setting::Setting;
use serde_json::Value;

use crate::go::GoBinary;
use crate::member::Cluster;
use crate::run::Result;
use crate::runner::{self, Test};
use crate::world::World;
use crate::{control_plane, import, wait};

const TIMEOUT: Duration = Duration::from_secs(90);

type Scenario = fn(&World) -> Result;

/// Builds or fetches a release of etcd.
type Etcd = fn() -> Result<PathBuf>;

const V34: Etcd = import::etcd34;
const V35: Etcd = || GoBinary::Etcd3516.build();
const V36: Etcd = || GoBinary::Etcd36.build();
const V37: Etcd = || GoBinary::Etcd37.build();

/// The name, whether CI runs it, the release of etcd, and the steps.
const SCENARIOS: &[(&str, bool, Etcd, Scenario)] = &[
    ("client-absence-3.4", false, V34, client::absence),
    ("client-absence-3.5", false, V35, client::absence),
    ("client-absence-3.6", true, V36, client::absence),
    ("client-absence-3.7", false, V37, client::absence),
    ("client-discovery-3.6", false, V36, client::discovery::without_flags),
    ("client-directory-3.6", false, V36, client::repositories::new_directory),
    ("client-behind-3.6", false, V36, client::repositories::behind),
    ("client-cut-off-3.6", false, V36, client::repositories::cut_off),
    ("client-password-3.6", false, V36, client::changed_password),
    ("client-relay-3.6", true, V36, client::relayed_writes),
    ("client-interrupted-3.7", false, V37, client::interrupted_copy),
    ("client-locked-3.6", false, V36, client::locked_out),
    ("client-upgrade-3.4", false, V34, client::during_upgrade),
    ("client-endpoints-3.7", false, V37, client::wrong_endpoints),
    ("client-restored-3.6", false, V36, client::restored_etcd),
    ("client-users-3.4", false, V34, client::users),
    ("client-users-3.5", false, V35, client::users),
    ("client-users-3.6", false, V36, client::users),
    ("client-users-3.7", false, V37, client::users),
    ("client-kubernetes-3.5", false, V35, client::kubernetes::through_maintenance),
    ("client-kubernetes-3.6", false, V36, client::kubernetes::through_maintenance),
    ("client-kubernetes-3.7", false, V37, client::kubernetes::through_maintenance),
    ("client-stalled-3.5", false, V35, client::cost::stalled),
    ("client-stalled-3.7", false, V37, client::cost::stalled),
    ("client-replay-3.6", false, V36, client::cost::replay),
    ("faults-3.6", true, V36, faults::leave_etcd_alone),
    ("faults-3.7", false, V37, faults::leave_etcd_alone),
    ("kubernetes", false, V36, kubernetes::under_load),
    ("promoted", false, V37, faults::votes_and_never_leads),
    ("promoted-leaves", true, V36, learner::leaves_before_it_stops),
    ("failed-side", false, V37, learner::names_the_failed_side),
    ("wrong-id", false, V37, members::stops_nobody),
    ("roles-3.5", false, V35, members::roles_from_snapshot),
    ("differences", true, V37, features::differences),
    ("problems", false, V37, features::problems),
    ("undo-3.5", true, V35, features::undo_and_backup),
    ("undo-3.6", false, V36, features::undo_and_backup),
    ("undo-3.7", false, V37, features::undo_and_backup),
    ("access", true, V36, access::certificates_and_users),
    ("refusals", true, V36, access::refusals),
    ("unreachable", false, V36, members::unreachable),
    ("rollback-disk", true, V36, rollback::on_a_dedicated_disk),
    ("rollback-3.6", true, V36, rollback::to_3_6),
    ("rollback-3.5", false, V35, rollback::to_3_5),
];

/// Scenarios with these words in their names measure etcd or the shadow under load.
const MEASURING: [&str; 3] = ["kubernetes", "stalled", "replay"];

pub fn tests() -> impl Iterator<Item = Test> {
    SCENARIOS.iter().map(|&(name, is_in_ci, etcd, scenario)| {
        let test = Test::new(format!("shadow::{name}"), move |server| {
            if name.contains("kubernetes")
                && let Some(why) = control_plane::missing_program()
            {
                return runner::skip(&why);
            }
            scenario(&World::in_setting(server, "shadow", Setting::default(), &etcd()?, None)?)
        });
        test.in_ci_if(is_in_ci).alone_if(MEASURING.iter().any(|word| name.contains(word)))
    })
}

/// Runs the scenario `name` in a world that the caller has made, with that world's release of etcd.
pub fn run_one(name: &str, world: &World) -> Result<String> {
    let (.., scenario) = SCENARIOS.iter().find(|row| row.0 == name).ok_or_else(|| format!("no scenario {name}"))?;
    scenario(world).map(|()| "all its steps".to_owned())
}

fn ensure(holds: bool, otherwise: impl ToString) -> Result {
    if holds { Ok(()) } else { Err(otherwise.to_string()) }
}

fn contains(text: &str, part: &str) -> Result {
    ensure(text.contains(part), format!("expected {part:?} in: {text}"))
}

/// Checks that a command has failed with `part` in its output.
fn refused(outcome: Result<String>, part: &str) -> Result {
    match outcome {
        Ok(text) => Err(format!("expected the error {part:?}, got: {text}")),
        Err(error) => contains(&error, part),
    }
}

/// Runs `dolmen ctl`, with timeouts for a busy machine. `endpoints` may be followed by flags.
fn run_ctl(world: &World, endpoints: &str, line: &str) -> Result<String> {
    world.text(&format!("ctl --dial-timeout=30s --command-timeout=30s --endpoints={endpoints} {line}"))
}

fn has_members(world: &World, etcd: &Cluster, count: usize) -> Result {
    let list = run_ctl(world, &etcd.endpoints(), "member list")?;
    ensure(list.lines().count() == count, format!("expected {count} members: {list}"))
}

struct Shadow<'w> {
    world: &'w World,
    line: String,
    client: String,
    peer: String,
}

impl<'w> Shadow<'w> {
    /// A shadow that joins `etcd`, with its data in `dolmen-shadow`. It is not started.
    fn learner(world: &'w World, etcd: &Cluster, server_flags: &str) -> Self {
        let [client, peer] = dolmen_harness::ports::free().map(|address| address.to_string());
        let endpoints = world.route(&etcd.endpoints());
        let flags = format!("--endpoints={endpoints} --peer-url=http://{peer} --compare-interval=100ms");
        let line = format!("shadow {flags} -- --listen-client-urls=http://{client} {server_flags}");
        Self { world, line, client, peer }
    }

    fn spawn(&self) -> Result<Process> {
        Process::spawn(&mut self.world.command(&self.line), &self.world.dir().join("shadow.log"))
    }

    fn start(&self) -> Result<Process> {
        let mut process = self.spawn()?;
        process.wait_for_log(TIMEOUT, READY)?;
        Ok(process)
    }

    fn ctl(&self, line: &str) -> Result<String> {
        run_ctl(self.world, &self.client, line)
    }

    fn report_when(&self, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        wait::until(TIMEOUT, || {
            let report = self.world.json(&format!("shadow report --endpoints={}", self.client))?;
            ensure(holds(&report), &report).map(|()| report)
        })
    }

    /// Waits for further rounds of comparisons, and checks that none has ever found a difference.
    fn agrees(&self) -> Result {
        let before = self.report_when(|_| true)?["rounds"].as_i64().map(|rounds| rounds + 3);
        let has_all = |report: &Value| ["hashes", "keys", "events"].iter().all(|kind| report[kind].as_i64() > Some(0));
        let report = self.report_when(|report| report["rounds"].as_i64() > before && has_all(report))?;
        ensure(report["differences"] == Value::Array(Vec::new()), report)
    }
}

/// Changes every copy of `text` in the files below `dir`.
fn corrupt(dir: &Path, text: &str) -> Result {
    fn below(path: &Path, text: &[u8]) -> std::io::Result<usize> {
        if path.is_dir() {
            return path.read_dir()?.map(|entry| below(&entry?.path(), text)).sum();
        }
        let mut bytes = std::fs::read(path)?;
        let found: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(text)).collect();
        for at in &found {
            bytes[*at] ^= 1;
        }
        std::fs::write(path, bytes).map(|()| found.len())
    }
    let changed = below(dir, text.as_bytes()).map_err(|error| error.to_string())?;
    ensure(changed > 0, format!("{text:?} is not in {}", dir.display()))
}
