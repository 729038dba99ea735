//! One run of `dolmen-load replay` on a fresh cluster, and what it costs the servers.

use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{DOLMEN, ETCD_37, SEARCHES};
use crate::backup::{self, InMemory};
use crate::go::GoBinary;
use crate::member::Cluster;
use crate::results::Figures;
use crate::run::{self, Result};
use crate::{Bench, QUOTA, disk};

/// The generator measures nothing in its first seconds.
const WARM_UP_SECONDS: u64 = 4;
/// A disturbed run ends with its disturbance, or after this time.
const LONGEST_DISTURBED_SECONDS: u64 = 600;
/// Interval at which the servers' memory is sampled.
const LOOK: Duration = Duration::from_millis(250);
/// Followed by the name of a bar, the figure that marks a run as failed.
const MISSED: &str = "missed_bar_";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disturbance {
    Relist,
    Backup,
    Replace,
}

pub struct Trial {
    /// Position in [`SEARCHES`].
    pub server: usize,
    pub members: usize,
    pub nodes: u32,
    /// Length after the warm-up, with `--scale 1`.
    pub seconds: f64,
    pub encrypted: bool,
}

/// The first bar that a run has missed; `None` if it has passed.
pub fn missed_bar(figures: &Figures) -> Option<&str> {
    figures.keys().find_map(|name| name.strip_prefix(MISSED))
}

/// The number of failed requests, cancelled watches and missed events in a run.
pub fn failures(figures: &Figures) -> f64 {
    ["errors", "cancelled_watches", "missed_events"].into_iter().filter_map(|name| figures.get(name)).sum()
}

impl Trial {
    /// Runs until the end, or until the run can no longer pass.
    ///
    /// # Errors
    /// A server or the generator fails.
    pub fn judge(&self, bench: &Bench) -> Result<Figures> {
        self.reported(bench, self.costs(bench, &[]))
    }

    /// Runs until the end, however slow the server is.
    ///
    /// # Errors
    /// A server or the generator fails, or Dolmen has [`failures`].
    pub fn measure(&self, bench: &Bench) -> Result<Figures> {
        let figures = self.reported(bench, self.costs(bench, &["--keep-going".to_owned()]))?;
        match failures(&figures) {
            count if count > 0.0 && self.server == DOLMEN => {
                Err(format!("replay: {count} errors, cancelled watches or missed events"))
            }
            _ => Ok(figures),
        }
    }

    /// Runs undisturbed for the trial's length, and then for as long as the disturbance lasts.
    ///
    /// # Errors
    /// A server, the generator or the disturbance fails.
    pub fn disturb(&self, bench: &Bench, disturbance: Disturbance) -> Result<Figures> {
        self.reported(bench, self.disturbed(bench, disturbance))
    }

    fn costs(&self, bench: &Bench, flags: &[String]) -> Result<Figures> {
        let cluster = self.cluster(bench, &[])?;
        let mut generator = self.generator(bench, &cluster.endpoints(), self.length(bench), flags)?;
        let written = || disk::written_bytes(cluster.data(0));
        let (begin, cpu_us, written_before) = (Instant::now(), cluster.cpu_us(), written());
        generator.say("start")?;
        let mut memory = Vec::new();
        while generator.runs() {
            memory.push(cluster.anonymous_mib());
            sleep(LOOK);
        }
        let (cpu_us, elapsed) = (cluster.cpu_us() - cpu_us, begin.elapsed());
        // What a server has left in the page cache counts, too.
        rustix::fs::sync();
        let written_after = written();
        let mut figures = generator.report()?;
        let writes = figures["writes"].max(1.0);
        figures.insert("server_us".into(), cpu_us / writes);
        figures.insert("server_cores".into(), cpu_us / elapsed.as_micros() as f64);
        if let (Some(before), Some(after)) = (written_before, written_after) {
            figures.insert("disk_kib".into(), (after - before) / 1024.0 / writes / self.members as f64);
        }
        // In the first half, a server may still hold the large transactions that filled it.
        figures.insert("anonymous_mib".into(), memory[memory.len() / 2..].iter().copied().fold(0.0, f64::max));
        Ok(figures)
    }

    fn disturbed(&self, bench: &Bench, disturbance: Disturbance) -> Result<Figures> {
        let (memory, calm) = (InMemory::new()?, self.length(bench));
        let repository = backup::repository_flag(&memory.0);
        let mut cluster =
            self.cluster(bench, &[repository.as_str()][..usize::from(disturbance == Disturbance::Backup)])?;
        let mut flags = vec!["--keep-going".to_owned()];
        let (endpoints, seconds) = match disturbance {
            Disturbance::Relist => {
                flags.push(format!("--relist-at={calm}"));
                (cluster.endpoints(), calm + 1)
            }
            Disturbance::Backup => (cluster.endpoints(), LONGEST_DISTURBED_SECONDS),
            // The API servers have left the member that is replaced.
            Disturbance::Replace => (format!("{},{}", cluster.client(0), cluster.client(2)), LONGEST_DISTURBED_SECONDS),
        };
        let mut generator = self.generator(bench, &endpoints, seconds, &flags)?;
        generator.say("start")?;
        if disturbance != Disturbance::Relist {
            sleep(Duration::from_secs(calm));
            generator.say("disturbed")?;
            if disturbance == Disturbance::Backup {
                run::text(&mut backup::now(bench, &endpoints))?;
            } else {
                cluster.remove(1)?;
                let learner = cluster.add_learner()?;
                cluster.wait_one(learner)?;
                cluster.promote(learner)?;
            }
            drop(generator.child.stdin.take());
        }
        generator.report()
    }

    fn length(&self, bench: &Bench) -> u64 {
        WARM_UP_SECONDS + (self.seconds * bench.request.scale).ceil().max(1.0) as u64
    }

    fn program(&self, bench: &Bench) -> Result<PathBuf> {
        if self.server != ETCD_37 {
            return Ok(bench.servers[self.server].clone());
        }
        crate::place(&bench.scratch, &GoBinary::Etcd37.path(), "etcd37")
    }

    fn cluster(&self, bench: &Bench, flags: &[&str]) -> Result<Cluster> {
        let mut cluster =
            Cluster::start(&self.program(bench)?, self.members, &bench.data(), &[&[QUOTA], flags].concat())?;
        // The election must not decide which API servers are connected to the leader.
        cluster.put_leader_last()?;
        Ok(cluster)
    }

    /// Starts the generator, and waits until it has filled the store and the disk is quiet.
    fn generator(&self, bench: &Bench, endpoints: &str, seconds: u64, flags: &[String]) -> Result<Generator> {
        let mut command = Command::new(&bench.load);
        command.args(["replay", "--controlled", "--endpoints", endpoints]).args(flags);
        command.args([format!("--nodes={}", self.nodes), format!("--seconds={seconds}")]);
        command.args(self.encrypted.then_some("--encrypted"));
        let mut child = run::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let output = BufReader::new(child.stdout.take().ok_or("the generator has no output")?);
        let mut generator = Generator { child, output };
        generator.line()?;
        sleep(Duration::from_secs(1));
        rustix::fs::sync();
        Ok(generator)
    }

    /// Removes the cluster's data, and prints the outcome.
    fn reported(&self, bench: &Bench, outcome: Result<Figures>) -> Result<Figures> {
        bench.scratch.clear();
        let what = format!("{}, {} members, {} nodes", SEARCHES[self.server].1, self.members, self.nodes);
        let mut figures = outcome.map_err(|why| format!("replay, {what}: {why}"))?;
        figures.insert("server".into(), self.server as f64);
        let verdict = missed_bar(&figures).map_or("passes".to_owned(), |bar| format!("misses {bar}"));
        let main = ["seconds", "write_p99_ms", "disturbed_write_p99_ms", "server_us", "server_cores", "client_cores"];
        let main = figures.clone().into_iter().filter(|(name, _)| main.contains(&name.as_str())).collect();
        println!("  {what}: {verdict};{}", crate::results::shown(&main));
        run::flush();
        Ok(figures)
    }
}

/// `dolmen-load replay --controlled`. Dropping it kills it.
struct Generator {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Generator {
    fn say(&mut self, line: &str) -> Result {
        let input = self.child.stdin.as_mut().ok_or("the generator has no input")?;
        writeln!(input, "{line}").map_err(|error| format!("the generator has ended: {error}"))
    }

    fn runs(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        match self.output.read_line(&mut line) {
            Ok(1..) => Ok(line),
            _ => Err("the generator has failed; its message is above".into()),
        }
    }

    /// Waits for the report, and returns its numbers and its verdict.
    fn report(mut self) -> Result<Figures> {
        let line = self.line()?;
        let report: Value =
            serde_json::from_str(&line).map_err(|error| format!("dolmen-load said {line:?}: {error}"))?;
        if let Some(error) = report["first_error"].as_str() {
            println!("  first error: {error}");
        }
        let fields = report.as_object().into_iter().flatten();
        let mut figures: Figures = fields.filter_map(|(name, value)| Some((name.clone(), value.as_f64()?))).collect();
        figures.extend(report["missed_bar"].as_str().map(|bar| (format!("{MISSED}{bar}"), 1.0)));
        Ok(figures)
    }
}

impl Drop for Generator {
    fn drop(&mut self) {
        // It has usually ended already.
        let _ended = self.child.kill().and_then(|()| self.child.wait());
    }
}
