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
use std::process::Command;
use std::time::Duration;

use dolmen_harness::process::{Process, READY};
use serde_json::Value;

use crate::go::{self, GoBinary};
use crate::member::Cluster;
use crate::run::{self, Result, Scratch};
use crate::wait;

const TIMEOUT: Duration = Duration::from_secs(90);

type Scenario = fn(&World) -> Result;

/// Runs the scenarios whose name contains `only`.
pub fn run(server: &Path, load: Option<&Path>, quick: bool, only: Option<&str>) -> Result {
    go::build(&[GoBinary::Etcd36, GoBinary::Etcd37])?;
    let (v35, v36, v37) = (GoBinary::Etcd3516.build()?, GoBinary::Etcd36.path(), GoBinary::Etcd37.path());
    let needs_v34 = only.map_or(!quick, |only| "client-absence-3.4 client-upgrade-3.4 client-users-3.4".contains(only));
    let v34 = if needs_v34 { crate::import::etcd34()? } else { PathBuf::new() };
    let scenarios: [(&str, bool, &Path, Scenario); _] = [
        ("client-absence-3.4", false, &v34, client::absence),
        ("client-absence-3.5", false, &v35, client::absence),
        ("client-absence-3.6", true, &v36, client::absence),
        ("client-absence-3.7", false, &v37, client::absence),
        ("client-discovery-3.6", false, &v36, client::discovery::without_flags),
        ("client-directory-3.6", false, &v36, client::repositories::new_directory),
        ("client-behind-3.6", false, &v36, client::repositories::behind),
        ("client-cut-off-3.6", false, &v36, client::repositories::cut_off),
        ("client-password-3.6", false, &v36, client::changed_password),
        ("client-relay-3.6", true, &v36, client::relayed_writes),
        ("client-interrupted-3.7", false, &v37, client::interrupted_copy),
        ("client-locked-3.6", false, &v36, client::locked_out),
        ("client-upgrade-3.4", false, &v34, client::during_upgrade),
        ("client-endpoints-3.7", false, &v37, client::wrong_endpoints),
        ("client-restored-3.6", false, &v36, client::restored_etcd),
        ("client-users-3.4", false, &v34, client::users),
        ("client-users-3.5", false, &v35, client::users),
        ("client-users-3.6", false, &v36, client::users),
        ("client-users-3.7", false, &v37, client::users),
        ("client-kubernetes-3.5", false, &v35, client::kubernetes::through_maintenance),
        ("client-kubernetes-3.6", false, &v36, client::kubernetes::through_maintenance),
        ("client-kubernetes-3.7", false, &v37, client::kubernetes::through_maintenance),
        ("client-stalled-3.5", false, &v35, client::cost::stalled),
        ("client-stalled-3.7", false, &v37, client::cost::stalled),
        ("client-replay-3.6", false, &v36, client::cost::replay),
        ("faults-3.6", true, &v36, faults::leave_etcd_alone),
        ("faults-3.7", false, &v37, faults::leave_etcd_alone),
        ("kubernetes", false, &v36, kubernetes::under_load),
        ("promoted", false, &v37, faults::votes_and_never_leads),
        ("promoted-leaves", true, &v36, learner::leaves_before_it_stops),
        ("failed-side", false, &v37, learner::names_the_failed_side),
        ("wrong-id", false, &v37, members::stops_nobody),
        ("roles-3.5", false, &v35, members::roles_from_snapshot),
        ("differences", true, &v37, features::differences),
        ("problems", false, &v37, features::problems),
        ("undo-3.5", true, &v35, features::undo_and_backup),
        ("undo-3.6", false, &v36, features::undo_and_backup),
        ("undo-3.7", false, &v37, features::undo_and_backup),
        ("access", true, &v36, access::certificates_and_users),
        ("refusals", true, &v36, access::refusals),
        ("unreachable", false, &v36, members::unreachable),
        ("rollback-disk", true, &v36, rollback::on_a_dedicated_disk),
        ("rollback-3.6", true, &v36, rollback::to_3_6),
        ("rollback-3.5", false, &v35, rollback::to_3_5),
    ];
    let scratch = Scratch::new("shadow")?;
    let mut failures = Vec::new();
    for (name, is_quick, etcd, scenario) in scenarios {
        if only.map_or(is_quick || !quick, |only| name.contains(only)) {
            if name.contains("kubernetes")
                && let Some(why) = crate::control_plane::missing_program()
            {
                run::skip("a shadow under Kubernetes", &why);
                continue;
            }
            let (load, dir) = (load.map(Path::to_owned), scratch.dir.join(name));
            let world = World { server: server.to_owned(), load, etcd: etcd.to_owned(), dir };
            let outcome = run::stage(name, || run::make_dir(&world.dir).and_then(|()| scenario(&world)));
            run::count(outcome.is_ok().into(), outcome.is_err().into());
            if outcome.is_ok() && !scratch.keep {
                // Each leaves hundreds of megabytes. What stays is removed with the scratch folder.
                let _stays = std::fs::remove_dir_all(&world.dir);
            }
            failures.extend(outcome.err());
        }
    }
    ensure(failures.is_empty(), failures.join("\n"))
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

/// The programs and the directory of a scenario.
struct World {
    server: PathBuf,
    /// `dolmen-load`; `None`: it is built when it is needed.
    load: Option<PathBuf>,
    etcd: PathBuf,
    dir: PathBuf,
}

impl World {
    /// `dolmen` in the scenario's directory. `line` is split at blanks.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.server);
        command.args(line.split_whitespace()).current_dir(&self.dir);
        command
    }

    fn dolmen(&self, line: &str) -> Result<String> {
        run::text(&mut self.command(line))
    }

    fn ctl(&self, endpoints: &str, line: &str) -> Result<String> {
        self.dolmen(&format!("ctl --dial-timeout=30s --command-timeout=30s --endpoints={endpoints} {line}"))
    }

    /// The JSON that a command prints, whatever its exit code.
    fn json(&self, line: &str) -> Result<Value> {
        let output = run::output(self.command(line).arg("-wjson"))?;
        serde_json::from_slice(&output.stdout).map_err(|_| String::from_utf8_lossy(&output.stderr).into_owned())
    }

    fn etcd(&self, members: usize, flags: &[&str]) -> Result<Cluster> {
        Cluster::start(&self.etcd, members, &self.dir, flags)
    }

    /// A shadow of `etcd` with its data in `dolmen-shadow`. It is not started.
    fn shadow(&self, etcd: &Cluster, server_flags: &str) -> Shadow<'_> {
        let [client, peer] = dolmen_harness::ports::free().map(|address| address.to_string());
        let flags = format!("--endpoints={} --peer-url=http://{peer} --compare-interval=100ms", etcd.endpoints());
        let line = format!("shadow {flags} -- --listen-client-urls=http://{client} {server_flags}");
        Shadow { world: self, line, client, peer }
    }

    fn has_members(&self, etcd: &Cluster, count: usize) -> Result {
        let list = self.ctl(&etcd.endpoints(), "member list")?;
        ensure(list.lines().count() == count, format!("expected {count} members: {list}"))
    }
}

struct Shadow<'w> {
    world: &'w World,
    line: String,
    client: String,
    peer: String,
}

impl Shadow<'_> {
    fn spawn(&self) -> Result<Process> {
        Process::spawn(&mut self.world.command(&self.line), &self.world.dir.join("shadow.log"))
    }

    fn start(&self) -> Result<Process> {
        let mut process = self.spawn()?;
        process.wait_for_log(TIMEOUT, READY)?;
        Ok(process)
    }

    fn ctl(&self, line: &str) -> Result<String> {
        self.world.ctl(&self.client, line)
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
