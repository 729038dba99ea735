//! `cargo xtask bench aged`: a member with a full history, compared with one that has the same objects and no history.
//!
//! `dolmen-load replay --fill-aged` writes both stores. The figures with history begin with `aged_`. etcd keeps no
//! history, so it gets only the objects.

mod store;

use std::process::Command;
use std::time::Duration;

use crate::member::{self, Cluster, disk_mib};
use crate::results::{Figures, shown};
use crate::run::{self, Result};
use crate::usage::{self, IDLE, Usage};
use crate::{Bench, disk};

/// Key of this part in [`Results`](crate::results::Results).
pub const KEY: &str = "aged";
/// What follows the start and the cold list, as `--only` names it.
pub const COMMANDS: [&str; 5] = ["space", "top", "doctor", "history", "undo"];

const OBJECTS: f64 = 200_000.0;
const CHANGES: f64 = 30_000_000.0;
/// About a hundredth of the objects, each of which was written once.
const QUIET_PREFIX: &str = "/registry/configmaps/quiet/";
const PAGE_BYTES: f64 = 4096.0;
const MIB: f64 = 1_048_576.0;

#[derive(Clone, Copy)]
struct Size {
    objects: u64,
    changes: u64,
}

/// Measures one server; `side` 0 is Dolmen.
///
/// # Errors
/// A server or a command fails, or a command gives another answer than expected.
pub fn measure(bench: &Bench, side: usize) -> Result<Figures> {
    let [objects, changes] = [OBJECTS, CHANGES].map(|count| (count * bench.request.scale).round() as u64);
    let mut figures = Trial::run(bench, side, Size { objects, changes: 0 })?;
    if side == 0 {
        let aged = Trial::run(bench, side, Size { objects, changes })?;
        figures.extend(aged.into_iter().map(|(name, value)| (format!("aged_{name}"), value)));
    }
    Ok(figures)
}

/// One member on one store, and its figures so far.
struct Trial<'a> {
    bench: &'a Bench,
    cluster: Cluster,
    figures: Figures,
}

impl Trial<'_> {
    fn run(bench: &Bench, side: usize, size: Size) -> Result<Figures> {
        let mut trial = Trial { bench, cluster: store::member_on_copy(bench, side, size)?, figures: Figures::new() };
        trial.note("objects", size.objects as f64);
        trial.note("changes", size.changes as f64);
        trial.measure(side).map_err(|why| format!("{why}\nmeasured until then:{}", shown(&trial.figures)))?;
        trial.cluster.kill();
        run::remove(&bench.data())?;
        Ok(trial.figures)
    }

    fn measure(&mut self, side: usize) -> Result {
        self.cold_start()?;
        let quiet_key = self.cold_list()?;
        self.update_peer_url()?;
        let ((), peak) = Usage::of(&self.cluster, 0)?.peak_during(|| {
            if side == 0 {
                self.command(&["space", "-w", "json"], "history_bytes")?;
                self.command(&["top"], "pods")?;
                self.command(&["history", &quiet_key, "--values"], "option0")?;
            }
            self.command(&["doctor", "-w", "json"], "kubernetes.resources")?;
            self.command(&["undo", "--namespace", "shop", "--plan"], "--plan-hash")
        })?;
        self.note("commands_peak_mib", peak);
        usage::wait_until_idle(&self.cluster, IDLE)?;
        self.note("afterwards_mib", self.cluster.anonymous_mib());
        if side == 0 { self.check_history() } else { Ok(()) }
    }

    /// The history is thinned when it reaches its limit, which leaves most of it. A nearly full disk can leave far less.
    fn check_history(&self) -> Result {
        let status = run::text(&mut self.tool(&["history", "status", "-w", "json"]))?;
        let half_mib = store::HISTORY_BYTES * self.bench.request.scale / MIB / 2.0;
        let is_full = self.figures.get("history_mib").is_some_and(|mib| *mib >= half_mib);
        if is_full || status.contains(r#""first_revision":1,"#) {
            return Ok(());
        }
        Err(format!(
            "the history is neither complete nor full, probably because less than a fifth of the disk was free: \
             remove target/bench/aged, and fill it again\n{status}"
        ))
    }

    fn note(&mut self, figure: &str, value: f64) {
        self.figures.insert(figure.to_owned(), value);
    }

    /// Starts the member as after a reboot. The peak includes the work that it leaves until after its first read.
    fn cold_start(&mut self) -> Result {
        self.note("disk_mib", disk_mib(self.cluster.data(0)));
        disk::evict(self.cluster.data(0)).map_err(|error| format!("cannot empty the page cache: {error}"))?;
        self.cluster.spawn_one(0)?;
        let usage = Usage::of(&self.cluster, 0)?;
        let ((), peak) = usage.peak_during(|| {
            self.cluster.wait_one(0)?;
            self.note("start_cpu_s", self.cluster.cpu_us() / 1e6);
            usage::wait_until_idle(&self.cluster, IDLE)
        })?;
        if usage.read_bytes()? == 0.0 {
            return Err("the start has read nothing from a disk: the target folder must be on one".into());
        }
        self.note("start_peak_mib", peak);
        self.note("settled_cpu_s", self.cluster.cpu_us() / 1e6);
        self.note("start_read_mib", usage.read_bytes()? / MIB);
        self.note("running_mib", self.cluster.anonymous_mib());
        let metrics = member::get(self.cluster.client(0), "/metrics").ok_or("the member has no metrics")?;
        let history =
            metrics.lines().find_map(|line| line.strip_prefix("dolmen_store_history_bytes ")?.parse::<f64>().ok());
        self.figures.extend(history.map(|bytes| ("history_mib".to_owned(), bytes / MIB)));
        Ok(())
    }

    /// Lists the quiet keys with their values, and returns the first key.
    fn cold_list(&mut self) -> Result<String> {
        let usage = Usage::of(&self.cluster, 0)?;
        let before = usage.read_bytes()?;
        run::text(&mut self.tool(&["ctl", "get", "--prefix", QUIET_PREFIX, "-w", "json"]))?;
        let pages = (usage.read_bytes()? - before) / PAGE_BYTES;
        let listed = run::text(&mut self.tool(&["ctl", "get", "--prefix", QUIET_PREFIX, "--keys-only"]))?;
        let keys: Vec<&str> = listed.split_whitespace().collect();
        let first = *keys.first().ok_or("the store has no quiet keys")?;
        self.note("list_pages", pages / keys.len() as f64);
        Ok(first.to_owned())
    }

    /// The store names the port that its member had during the fill, which doctor would try.
    fn update_peer_url(&self) -> Result {
        let members = run::text(&mut self.tool(&["ctl", "member", "list"]))?;
        let id = members.split(',').next().unwrap_or_default();
        run::text(&mut self.tool(&["ctl", "member", "update", id, "--peer-urls", self.cluster.peer(0)])).map(drop)
    }

    /// Notes the CPU time of a command that must print `expected`, in the member and in both processes together.
    fn command(&mut self, arguments: &[&str], expected: &str) -> Result {
        let name = arguments[0];
        if !self.bench.request.wanted(name) {
            return Ok(());
        }
        let (member_before, client_before) = (self.cluster.cpu_us(), member::children_cpu_us());
        let output = run::output(&mut self.tool(arguments))?;
        let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        // Doctor's exit code grades the cluster.
        if !printed.contains(expected) || !(output.status.success() || name == "doctor") {
            return Err(format!("{name} should print {expected}, but ended with {}: {printed}", output.status));
        }
        // The member may go on with a request that the command has given up.
        usage::wait_until_idle(&self.cluster, Duration::from_millis(500))?;
        let member_us = self.cluster.cpu_us() - member_before;
        self.note(&format!("{name}_cpu_s"), member_us / 1e6);
        self.note(&format!("{name}_both_cpu_s"), (member_us + member::children_cpu_us() - client_before) / 1e6);
        Ok(())
    }

    fn tool(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.bench.tool);
        command.args(arguments).args(["--endpoints", &self.cluster.endpoints(), "--command-timeout=1h"]);
        self.bench.scratch.home(&mut command);
        command
    }
}
