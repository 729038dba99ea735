//! The suite `soak`: three members with TLS, users and backups carry Kubernetes' traffic through repeated faults.
//!
//! A round is one run of `dolmen-load replay` with one fault. The replay checks that its watches get each of its
//! acknowledged writes. It does not reconnect, so it avoids a member that will be killed. A [`Ledger`] writes to all
//! members, and is read back from each after every round. The first member is never restarted, so its leaks add up.

mod deployment;
mod usage;

use std::num::NonZeroU32;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::Duration;

use serde_json::Value;

use self::deployment::Deployment;
use crate::ledger::Ledger;
use crate::recovery::client::Client;
use crate::run::{self, Result};
use crate::{options, runner};

/// The longest time for one pass through [`ROUNDS`].
const CYCLE_MINUTES: u32 = 10;
/// The pause between two of the ledger's writes to a member.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    Kill(usize),
    SlowDisk(usize),
    Replace(usize),
}

/// The leader at the start of each round, and the fault.
const ROUNDS: [(usize, Fault); 6] = [
    (1, Fault::Kill(1)),
    (0, Fault::SlowDisk(0)),
    (0, Fault::Replace(2)),
    (2, Fault::Kill(1)),
    (0, Fault::SlowDisk(2)),
    (0, Fault::None),
];

pub fn run(server: &Path) -> Result {
    if !runner::is_root() || run::text(Command::new("strace").arg("-V")).is_err() {
        return runner::skip("it needs root and strace");
    }
    let minutes = options::MINUTES.get().map_or(90, NonZeroU32::get);
    let nodes = options::NODES.get().unwrap_or(1000);
    let load = &runner::load_program();
    let cycles = minutes.div_ceil(CYCLE_MINUTES);
    let replay = Replay { load, nodes, duration: Duration::from_secs(60) * minutes / cycles / ROUNDS.len() as u32 };
    let (mut deployment, mut samples) = (Deployment::start(server)?, Vec::new());
    for cycle in 1..=cycles {
        // Live data must not grow.
        deployment.delete("write/")?;
        let ledger = Ledger::default();
        for (leader, fault) in ROUNDS {
            println!("cycle {cycle} of {cycles}, leader {leader}, fault {fault:?}");
            deployment.delete("/registry/")?;
            deployment.move_leader(leader)?;
            round(&mut deployment, &replay, &ledger, fault).map_err(|why| format!("{why}\n{}", deployment.logs()))?;
            let sample = usage::measure(&deployment)?;
            println!("  {}", usage::describe(&sample));
            samples.push(sample);
        }
        deployment.check_backups()?;
    }
    if minutes < usage::MIN_MINUTES {
        run::skip("soak growth", &format!("it needs {} minutes", usage::MIN_MINUTES));
        return Ok(());
    }
    usage::check_growth(&samples, ROUNDS.len())
}

/// The fault takes the middle third of the round.
fn round(deployment: &mut Deployment, replay: &Replay<'_>, ledger: &Ledger, fault: Fault) -> Result {
    let survivors = (0..3).filter(|member| ![Fault::Kill(*member), Fault::Replace(*member)].contains(&fault));
    let endpoints = survivors.map(|member| deployment.grpc[member].as_str()).collect::<Vec<_>>().join(",");
    let (stop, before, third) = (&AtomicBool::new(false), ledger.count(), replay.duration / 3);
    let report = std::thread::scope(|scope| {
        for address in deployment.gateways.clone() {
            scope.spawn(move || write_until(ledger, &address, stop));
        }
        let replay = scope.spawn(|| replay.run(&endpoints));
        sleep(third);
        let injected = match fault {
            Fault::None => Ok(()),
            Fault::Kill(member) => deployment.kill_for(member, third),
            Fault::SlowDisk(member) => deployment.slow_disk_for(member, third),
            Fault::Replace(member) => deployment.replace(member),
        };
        let report = replay.join();
        stop.store(true, Relaxed);
        injected.and(report.expect("the thread only waits"))
    })?;
    deployment.check_running()?;
    if ledger.count() == before {
        return Err("no write to the ledger was acknowledged".into());
    }
    ledger.check(&[deployment.client(0)?, deployment.client(1)?, deployment.client(2)?])?;
    let [writes, errors, cancelled] = ["writes", "errors", "cancelled_watches"].map(|name| &report[name]);
    println!("  replay: {writes} writes, {errors} errors, {cancelled} cancelled watches; ledger: {}", ledger.count());
    // A fault may fail requests, and a long election ends the watches.
    let undisturbed = *errors == 0 && *cancelled == 0;
    let delivered = report["missed_events"] == 0 || *cancelled != 0;
    if *writes != 0 && report["gave_up"] == false && delivered && (undisturbed || fault != Fault::None) {
        Ok(())
    } else {
        Err(format!("the replay failed: {report}"))
    }
}

/// Logs in again after each failure, because a restart ends a token.
fn write_until(ledger: &Ledger, address: &str, stop: &AtomicBool) {
    let mut client = None;
    while !stop.load(Relaxed) {
        client = client.or_else(|| Client::login(address, "root").ok()).filter(|client| ledger.write(client).is_ok());
        sleep(PAUSE);
    }
}

struct Replay<'a> {
    load: &'a Path,
    nodes: u32,
    duration: Duration,
}

impl Replay<'_> {
    /// Returns the report.
    fn run(&self, endpoints: &str) -> Result<Value> {
        let (mut command, seconds) = (Command::new(self.load), self.duration.as_secs());
        command.args(["replay", "--force", "--keep-going", "--endpoints", endpoints]);
        command.arg(format!("--nodes={}", self.nodes)).arg(format!("--seconds={seconds}"));
        command.arg(format!("--compact-every={}", seconds / 4));
        serde_json::from_str(&run::text(&mut command)?).map_err(|error| format!("the replay's report: {error}"))
    }
}
