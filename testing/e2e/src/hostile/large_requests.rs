//! Measures how very large requests affect other clients.

use std::fmt;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::reads::{self, Figures};
use super::{Scenario, World};
use crate::go::GoBinary;
use crate::member::{self, Cluster};
use crate::run::{self, Result};
use crate::runner;
use crate::wait;

/// Very large requests alongside ordinary ones.
pub const SCENARIO: Scenario = Scenario {
    name: "large-requests",
    threshold: "three members with 1 M keys, beside each giant request: no election, 256 MiB more of memory at most; others' puts \
          take 250 ms at most, or else no longer than with etcd 3.6, and a quarter as long behind a deletion of all keys; \
          --quick: 100,000 keys, and times are not judged",
    // The scenario takes several minutes even then.
    quick: false,
    run,
};

/// Puts within both of these pass without a run on etcd.
const P99_MS: f64 = 50.0;
const MAX_MS: f64 = 250.0;
const MEMORY_MIB: f64 = 256.0;
const MEMORY_INTERVAL: Duration = Duration::from_millis(100);
/// The first key of the other clients, outside the range of the large requests.
const OTHERS: u64 = 1_000_000_000;
/// How long the effects of a request are still measured after its end.
const AFTERMATH: Duration = Duration::from_secs(3);

/// How long a server may go on with an act after it has abandoned the client.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(300);

/// The factor by which other clients must wait less behind a deletion than with etcd.
const TIMES_ETCD: f64 = 4.0;

/// A running cluster for the acts.
struct Stage {
    etcdctl: PathBuf,
    cluster: Cluster,
    load: PathBuf,
    keys: u64,
}

/// The effect of an act on other clients.
struct Impact {
    took: Duration,
    p99: f64,
    /// Duration of the slowest put in milliseconds, including failed ones.
    max: f64,
    failed: bool,
    /// How the act itself ended. etcd abandons its client after a few seconds, but goes on.
    outcome: Result,
    elections: u64,
    grown_mib: f64,
    /// The slowest sync of a [`DiskProbe`], which is not judged.
    disk: Duration,
}

impl Impact {
    fn well(&self) -> bool {
        self.elections == 0 && self.grown_mib <= MEMORY_MIB
    }

    fn is_quick(&self, others: Others) -> bool {
        self.max <= MAX_MS && (self.p99 <= P99_MS || others != Others::Beside)
    }

    fn is_within(&self, etcds: &Self, others: Others) -> bool {
        match others {
            Others::Beside => self.p99 <= etcds.p99.max(P99_MS) && self.max <= etcds.max.max(MAX_MS),
            Others::Behind => self.max <= etcds.max,
            Others::BehindAll => self.max <= etcds.max / TIMES_ETCD,
        }
    }
}

/// Syncs a few bytes on the members' disk fifty times a second. No put is quicker than a sync, so this tells a disk that
/// stalls, under the act or by itself, from a member that does.
struct DiskProbe {
    running: Sender<()>,
    thread: JoinHandle<std::io::Result<Duration>>,
}

impl DiskProbe {
    fn start(path: PathBuf) -> Self {
        let (running, stopped) = channel();
        let thread = std::thread::spawn(move || {
            let (mut file, mut slowest) = (std::fs::File::create(path)?, Duration::ZERO);
            while stopped.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
                let begin = Instant::now();
                file.write_all(&[1; 256])?;
                file.sync_data()?;
                slowest = slowest.max(begin.elapsed());
            }
            Ok(slowest)
        });
        Self { running, thread }
    }

    fn slowest(self) -> Result<Duration> {
        drop(self.running);
        self.thread.join().expect("it does not panic").map_err(|error| format!("cannot probe the disk: {error}"))
    }
}

/// Where the requests of others are in the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Others {
    /// Some come after the act, but nothing has to wait for it.
    Beside,
    /// Behind a deletion, which is applied first.
    Behind,
    /// Behind the deletion of all keys.
    BehindAll,
}

impl fmt::Display for Impact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { took, p99, max, elections, grown_mib, disk, .. } = self;
        let took = took.as_secs_f64();
        write!(f, "{took:.2} s, others' puts p99 {p99:.0} ms, slowest {max:.0} ms, ")?;
        write!(f, "{elections} elections, {grown_mib:+.0} MiB, the disk's slowest sync {} ms", disk.as_millis())
    }
}

fn run(world: &World) -> Result<String> {
    let keys = if world.quick { 100_000 } else { 1_000_000 };
    let mut measured = Vec::new();
    let mut note = |name: &str, impact: &Impact| {
        let line = format!("{name}: {impact}");
        println!("  {line}");
        run::flush();
        measured.push(line);
    };
    let mut stage = Stage::new(world, &world.server, "dolmen", keys)?;
    let acts: [(&str, Prepare, Others); 7] = [
        ("100 sorted reads in a transaction", Stage::sorted_reads, Others::Beside),
        ("100,000 keys are deleted", Stage::small_delete, Others::Behind),
        ("delete", Stage::delete, Others::BehindAll),
        ("delete under 1,000 watchers", Stage::watched_delete, Others::BehindAll),
        ("a lease expires", Stage::lease, Others::Behind),
        ("compaction of one key", Stage::compaction, Others::Beside),
        ("a snapshot is installed", Stage::snapshot, Others::Beside),
    ];
    let mut results = Vec::new();
    for (name, prepare, others) in acts {
        let impact = stage.measure(prepare).map_err(|why| format!("{name}: {why}"))?;
        impact.outcome.clone().map_err(|why| format!("{name}: {why}"))?;
        if impact.failed {
            return Err(format!("{name}: others' puts failed"));
        }
        note(name, &impact);
        results.push((name, prepare, impact, others));
    }
    drop(stage);
    let mut missed = Vec::new();
    // etcd runs last, because a virtual disk may stall for seconds after processes that held gigabytes have ended.
    for (name, prepare, impact, others) in results {
        let mut is_in_time = world.quick || impact.is_quick(others);
        if !is_in_time {
            let mut etcd = Stage::new(world, &GoBinary::Etcd36.build()?, "etcd", keys)?;
            let etcds = etcd.measure(if others == Others::BehindAll { Stage::patient_delete } else { prepare })?;
            note(&format!("{name}, with etcd 3.6"), &etcds);
            is_in_time = impact.is_within(&etcds, others);
        }
        missed.extend((!is_in_time || !impact.well()).then_some(name));
    }
    let measured = measured.join("; ");
    if missed.is_empty() { Ok(measured) } else { Err(format!("{} missed it: {measured}", missed.join(", "))) }
}

/// Runs `work`, and also returns the most anonymous memory that one of `processes` had meanwhile.
fn with_peak_mib<T>(processes: Vec<u32>, work: impl FnOnce() -> T) -> (T, f64) {
    let (running, ended) = channel::<()>();
    let sampler = std::thread::spawn(move || {
        let mut peak = 0.0;
        while ended.recv_timeout(MEMORY_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            peak = processes.iter().copied().map(member::anonymous_mib).fold(peak, f64::max);
        }
        peak
    });
    let result = work();
    drop(running);
    (result, sampler.join().expect("the thread only reads"))
}

type Act = Box<dyn FnOnce(&mut Stage) -> Result>;
type Prepare = fn(&mut Stage) -> Result<Prepared>;

/// What shows that an act has happened. Its outcome does not, because etcd abandons its client.
#[derive(Clone, Copy, Debug)]
enum Effect {
    /// The key `giant` exists.
    Written,
    /// The first so many keys are gone.
    Deleted(u64),
    /// The revisions before this one are gone.
    Compacted(u64),
    /// This member has got a snapshot.
    Snapshot(usize),
}

/// An act that is ready to run.
struct Prepared {
    act: Act,
    effect: Effect,
    /// Programs to stop after the act.
    beside: Vec<Child>,
}

impl Prepared {
    fn new(effect: Effect, act: impl FnOnce(&mut Stage) -> Result + 'static) -> Self {
        Self { act: Box::new(act), effect, beside: Vec::new() }
    }
}

impl Drop for Prepared {
    fn drop(&mut self) {
        for child in &mut self.beside {
            // The program may have ended by itself.
            let _gone = child.kill();
            let _gone = child.wait();
        }
    }
}

impl Stage {
    fn new(world: &World, server: &Path, name: &str, keys: u64) -> Result<Self> {
        let dir = world.scratch.dir.join("giants").join(name);
        // etcd gets a fresh cluster for each act.
        if dir.exists() {
            run::remove(&dir)?;
        }
        let cluster = Cluster::start(server, 3, &dir, &["--quota-backend-bytes=17179869184"])?;
        Ok(Self { etcdctl: world.etcdctl.clone(), cluster, load: runner::load_program(), keys })
    }

    /// Runs an act while other clients put keys, and measures the effect.
    fn measure(&mut self, prepare: Prepare) -> Result<Impact> {
        let mut prepared = prepare(self)?;
        // The effects of loading the data do not count.
        run::output(&mut Command::new("sync"))?;
        std::thread::sleep(AFTERMATH);
        let (term, before) = (self.term()?, self.cluster.anonymous_mib());
        let first = format!("--first={OTHERS}");
        let flags = ["--clients=8", "--conns=4", "--rate=200", "--keys=1000", "--until-closed", &first];
        let probe = DiskProbe::start(self.cluster.data(0).with_file_name("probe"));
        let others = run::spawn(self.load("put", &flags).stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        std::thread::sleep(Duration::from_secs(1));
        let begin = Instant::now();
        let act = std::mem::replace(&mut prepared.act, Box::new(|_| Ok(())));
        let (outcome, during) = with_peak_mib(self.cluster.ids().collect(), || act(self));
        let took = begin.elapsed();
        let mut most = during.max(self.cluster.anonymous_mib());
        let end = Instant::now() + AFTERMATH;
        while Instant::now() < end {
            std::thread::sleep(MEMORY_INTERVAL);
            most = most.max(self.cluster.anonymous_mib());
        }
        let effect = prepared.effect;
        drop(prepared);
        // Closing its stdin ends the load generator.
        let others = others.wait_with_output().map_err(|error| error.to_string())?;
        let (Figures { p99, max, .. }, failed) = reads::figures_and_failures(&others.stdout)?;
        let (max, failed) = (max.max(failed.unwrap_or_default()), failed.is_some());
        let impact = Impact {
            took,
            p99,
            max,
            failed,
            outcome,
            elections: self.term()? - term,
            grown_mib: most - before,
            disk: probe.slowest()?,
        };
        wait::until(EFFECT_TIMEOUT, || self.check(effect))?;
        Ok(impact)
    }

    fn check(&self, effect: Effect) -> Result {
        let has_happened = match effect {
            Effect::Written => self.ctl(&["get", "giant"])?.contains("giant"),
            Effect::Deleted(keys) => self.ctl(&["get", &key(0), &key(keys), "--limit=1"])?.is_empty(),
            Effect::Compacted(revision) => {
                let read = self.ctl(&["get", &key(0), &format!("--rev={}", revision - 1)]);
                read.is_err_and(|why| why.contains("has been compacted"))
            }
            Effect::Snapshot(at) => {
                let page = member::get(self.cluster.client(at), "/metrics").unwrap_or_default();
                if page.contains("\ndolmen_") {
                    page.contains("dolmen_snapshots_installed_total 1")
                } else {
                    page.contains("etcd_network_snapshot_receive_success{")
                }
            }
        };
        if has_happened { Ok(()) } else { Err(format!("the act had no effect: expected {effect:?}")) }
    }

    fn load(&self, workload: &str, flags: &[&str]) -> Command {
        let mut command = Command::new(&self.load);
        // The third member is stopped in some acts.
        let endpoints = format!("{},{}", self.cluster.client(0), self.cluster.client(1));
        command.arg(workload).arg("--endpoints").arg(endpoints).args(flags);
        command
    }

    fn fill(&self, keys: u64, more: &[&str]) -> Result {
        let keys = format!("--keys={keys}");
        let mut flags = vec!["--clients=8", "--conns=4", &keys];
        flags.extend(more);
        reads::figures(&run::output(&mut self.load("fill", &flags))?.stdout).map(drop)
    }

    fn ctl(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.etcdctl);
        command.arg(format!("--endpoints={}", self.cluster.endpoints())).arg("--command-timeout=120s").args(arguments);
        run::text(&mut command)
    }

    fn field(&self, name: &str) -> Result<u64> {
        // Not all members are running all the time.
        let mut command = Command::new(&self.etcdctl);
        command.arg(format!("--endpoints={}", self.cluster.client(0))).args(["endpoint", "status", "-w=fields"]);
        let status = run::text(&mut command)?;
        let value = status.lines().find_map(|line| line.strip_prefix(&format!("\"{name}\" : ")));
        value.and_then(|value| value.parse().ok()).ok_or_else(|| format!("no {name} in {status}"))
    }

    fn term(&self) -> Result<u64> {
        self.field("RaftTerm")
    }

    fn sorted_reads(&mut self) -> Result<Prepared> {
        let keys = 100_000;
        self.fill(keys, &[])?;
        let read = format!("get {} {} --sort-by=VALUE --order=DESCEND --limit=1\n", key(0), key(keys));
        let asked = format!("\nput giant 1\n{}\n\n", read.repeat(100));
        Ok(Prepared::new(Effect::Written, move |stage| {
            let mut command = Command::new(&stage.etcdctl);
            command.arg(format!("--endpoints={}", stage.cluster.client(0))).args(["--command-timeout=120s", "txn"]);
            let mut child = run::spawn(command.stdin(Stdio::piped()).stdout(Stdio::null()))?;
            let mut input = child.stdin.take().ok_or("no standard input")?;
            input.write_all(asked.as_bytes()).map_err(|error| error.to_string())?;
            drop(input);
            let status = child.wait().map_err(|error| error.to_string())?;
            if status.success() { Ok(()) } else { Err(format!("the transaction failed: {status}")) }
        }))
    }

    fn small_delete(&mut self) -> Result<Prepared> {
        self.delete_of(100_000)
    }

    fn delete(&mut self) -> Result<Prepared> {
        self.delete_of(self.keys)
    }

    fn delete_of(&mut self, keys: u64) -> Result<Prepared> {
        self.fill(keys, &[])?;
        Ok(Prepared::new(Effect::Deleted(keys), move |stage| stage.ctl(&["del", &key(0), &key(keys)]).map(drop)))
    }

    /// For etcd, which abandons the client after a few seconds but continues the deletion.
    fn patient_delete(&mut self) -> Result<Prepared> {
        let keys = self.keys;
        self.fill(keys, &[])?;
        Ok(Prepared::new(Effect::Deleted(keys), move |stage| {
            let _gave_up = stage.ctl(&["del", &key(0), &key(keys)]);
            let end = Instant::now() + EFFECT_TIMEOUT;
            while Instant::now() < end {
                let left = stage.ctl(&["get", &key(0), &key(keys), "--count-only", "--write-out=fields"]);
                if left.is_ok_and(|left| left.contains("\"Count\" : 0")) {
                    return Ok(());
                }
                std::thread::sleep(Duration::from_millis(500));
            }
            Err("the keys are still there".to_owned())
        }))
    }

    fn watched_delete(&mut self) -> Result<Prepared> {
        let mut prepared = self.delete()?;
        let mut command = Command::new(&self.etcdctl);
        command.arg(format!("--endpoints={}", self.cluster.client(1))).args(["watch", "--interactive"]);
        let mut watching = run::spawn(command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()))?;
        let input = watching.stdin.as_mut().ok_or("no standard input")?;
        let asked = "watch --prefix load/0\n".repeat(1000);
        input.write_all(asked.as_bytes()).map_err(|error| error.to_string())?;
        prepared.beside.push(watching);
        Ok(prepared)
    }

    fn lease(&mut self) -> Result<Prepared> {
        let granted = self.ctl(&["lease", "grant", "3600"])?;
        let id = granted.split(' ').nth(1).ok_or_else(|| format!("granted {granted:?}"))?.to_owned();
        self.fill(self.keys / 5, &["--lease", &id])?;
        // An expiry proposes the same log entry as a revocation.
        Ok(Prepared::new(Effect::Deleted(self.keys / 5), move |stage| stage.ctl(&["lease", "revoke", &id]).map(drop)))
    }

    fn compaction(&mut self) -> Result<Prepared> {
        let total = format!("--total={}", self.keys);
        let put = run::output(&mut self.load("put", &["--clients=200", "--keys=1", "--value-size=16", &total]))?;
        reads::figures(&put.stdout)?;
        let revision = self.field("Revision")?;
        Ok(Prepared::new(Effect::Compacted(revision), move |stage| {
            stage.ctl(&["compact", "--physical", &revision.to_string()]).map(drop)
        }))
    }

    /// Restarts a member that is too far behind for the log of any other.
    fn snapshot(&mut self) -> Result<Prepared> {
        let away = 2;
        let kept = 256 << 20;
        self.fill(self.keys, &["--value-size=256"])?;
        self.cluster.stop_one(away);
        // The other members keep this much of the log, or half the size of the live data.
        let bytes = 2 * kept + self.keys * 300;
        let total = format!("--total={}", bytes / 100_000);
        let mut put = self.load("put", &["--clients=16", "--keys=100", "--value-size=100000", &total]);
        reads::figures(&run::output(&mut put)?.stdout)?;
        Ok(Prepared::new(Effect::Snapshot(away), move |stage| {
            stage.cluster.spawn_one(away)?;
            stage.cluster.wait_one(away)?;
            stage.check(Effect::Snapshot(away))
        }))
    }
}

/// A key of the load generator.
fn key(number: u64) -> String {
    format!("load/{number:027}")
}
