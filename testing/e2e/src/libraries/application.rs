//! A running client program: sends it commands, and follows its ledger.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use dolmen_harness::run::{self, Result};
use dolmen_harness::wait;

use super::PATIENCE;
use super::ledger::{self, Event, Ledger};
use super::programs::Library;
use super::store::PREFIX;

const WRITES_PER_FAULT: usize = 10;
/// Spreads a client's writes over the fault.
const WRITE_PAUSE: Duration = Duration::from_millis(150);

/// Dropping it kills the program.
pub struct Application {
    library: Library,
    child: Child,
    log: PathBuf,
    output: BufReader<File>,
    partial_line: String,
    ledger: Ledger,
    /// The acknowledged writes, with their revisions if the library shows them.
    writes: Vec<(String, Option<i64>)>,
}

impl Application {
    pub fn start(library: Library, endpoints: &str, dir: &Path) -> Result<Self> {
        let [ledger, log] = ["ledger", "log"].map(|extension| dir.join(library.name()).with_extension(extension));
        let failed = |error: std::io::Error| format!("cannot open a file in {}: {error}", dir.display());
        let mut command = library.command();
        command.stdout(File::create(&ledger).map_err(failed)?).stderr(File::create(&log).map_err(failed)?);
        let output = BufReader::new(File::open(&ledger).map_err(failed)?);
        let child = run::spawn(command.arg(endpoints).stdin(Stdio::piped()))?;
        Ok(Self { library, child, log, output, partial_line: String::new(), ledger: Ledger::default(), writes: vec![] })
    }

    pub fn name(&self) -> &'static str {
        self.library.name()
    }

    pub fn leased_key(&self) -> String {
        format!("/leased/{}", self.name())
    }

    /// Repeats a command while the library returns errors, as it may during an election.
    pub fn call(&mut self, command: &str) -> Result<String> {
        self.repeat(command, |_| true)
    }

    /// Repeats a command until it has the result `wanted`.
    pub fn call_until(&mut self, command: &str, wanted: &str) -> Result {
        self.repeat(command, |result| result == wanted).map(drop)
    }

    pub fn write_some(&mut self) -> Result {
        for _ in 0..WRITES_PER_FAULT {
            let key = format!("{PREFIX}{}/{}", self.name(), self.writes.len());
            let revision = self.call(&format!("put {key}"))?;
            self.writes.push((key, if revision.is_empty() { None } else { Some(ledger::parse(&revision)?) }));
            std::thread::sleep(WRITE_PAUSE);
        }
        Ok(())
    }

    pub fn watch(&mut self, name: &str, prefix: &str, revision: i64) -> Result {
        self.ledger.watch(name).start_revision = revision;
        self.call(&format!("watch {name} {prefix} {revision}")).map(drop)
    }

    /// Waits until a watch has delivered an event at or above `revision`.
    pub fn wait_for_event(&mut self, name: &str, revision: i64) -> Result {
        self.wait_for(&format!("revision {revision} on the watch {name}"), |ledger| {
            let watch = ledger.watch(name);
            match &watch.end {
                Some(why) => Some(Err(format!("the watch {name} ended: {why}"))),
                None => watch.events.last().is_some_and(|event| event.revision >= revision).then_some(Ok(())),
            }
        })?
    }

    /// Judges the writes, and watches that have reached the end of `history`. `terms` are those of reads at that time.
    pub fn judge(&mut self, watches: &[&str], history: &[Event], terms: &RangeInclusive<i64>) -> Result {
        for (key, revision) in &self.writes {
            if !history.iter().any(|event| event.key == *key && revision.is_none_or(|it| it == event.revision)) {
                return Err(format!("the store lacks the acknowledged write of {key}, of revision {revision:?}"));
            }
        }
        watches
            .iter()
            .try_for_each(|name| self.judge_watch(name, history, terms).map_err(|why| format!("watch {name}: {why}")))
    }

    fn judge_watch(&mut self, name: &str, history: &[Event], terms: &RangeInclusive<i64>) -> Result {
        self.ledger.watch(name).check_events(history)?;
        if !self.library.shows_headers() {
            return Ok(());
        }
        let last = history.last().map_or(0, |event| event.revision);
        // A header is recorded after its events.
        self.wait_for(&format!("a header that covers revision {last}"), |ledger| {
            ledger.watch(name).headers.iter().any(|header| header.revision >= last).then_some(())
        })?;
        self.ledger.watch(name).check_headers()?;
        self.ledger.watch(name).check_term(last, terms)
    }

    /// A watch that starts just below the compaction at `revision` ends, with the reason.
    pub fn check_compaction_is_reported(&mut self, revision: i64) -> Result {
        let Some(expected) = self.library.compaction_report(revision) else { return Ok(()) };
        // etcd's proxy may merge watches of the same keys, and would then end them all.
        self.watch("too-old", "/other/", revision - 1)?;
        let why = self.wait_for("the end of a compacted watch", |ledger| ledger.watch("too-old").end.clone())?;
        if why == expected { Ok(()) } else { Err(format!("a compacted watch ended with {why:?}, not {expected:?}")) }
    }

    pub fn check_lock_is_busy(&mut self) -> Result {
        if self.call("lock second")? == "busy" { Ok(()) } else { Err("two owners hold the lock".into()) }
    }

    pub fn wait_for_renewal(&mut self) -> Result {
        self.read_ledger()?;
        let before = self.ledger.renewals;
        self.wait_for("a renewal", |ledger| (ledger.renewals > before || ledger.lease_lost).then_some(()))?;
        if self.ledger.lease_lost { Err("the lease was lost".into()) } else { Ok(()) }
    }

    pub fn wait_for_loss_of_lease(&mut self) -> Result {
        self.wait_for("the loss of the revoked lease", |ledger| ledger.lease_lost.then_some(()))
    }

    pub fn summary(&self) -> String {
        let events: usize = self.ledger.watches.values().map(|watch| watch.events.len()).sum();
        let headers: usize = self.ledger.watches.values().map(|watch| watch.headers.len()).sum();
        let (name, writes, renewals) = (self.name(), self.writes.len(), self.ledger.renewals);
        format!("{name}: {writes} writes, {events} events, {headers} headers, {renewals} renewals")
    }

    fn repeat(&mut self, command: &str, accept: impl Fn(&str) -> bool) -> Result<String> {
        wait::until(PATIENCE, || match self.send(command) {
            Ok(Ok(result)) if accept(&result) => Ok(Ok(result)),
            Ok(Ok(reply) | Err(reply)) => Err(format!("`{command}` returns {reply}")),
            Err(fatal) => Ok(Err(fatal)),
        })?
    }

    /// The inner result is the library's. The outer error means that the program does not answer.
    fn send(&mut self, command: &str) -> Result<Result<String>> {
        let input = self.child.stdin.as_mut().expect("the input is a pipe");
        let _exit_is_reported_below = writeln!(input, "{command}");
        self.wait_for(&format!("the result of `{command}`"), |ledger| ledger.reply.take())
    }

    fn wait_for<T>(&mut self, what: &str, mut find: impl FnMut(&mut Ledger) -> Option<T>) -> Result<T> {
        wait::until(PATIENCE, || match self.read_ledger() {
            Ok(()) => find(&mut self.ledger).map(Ok).ok_or_else(|| format!("still waiting for {what}")),
            Err(fatal) => Ok(Err(fatal)),
        })?
    }

    fn read_ledger(&mut self) -> Result {
        if let Ok(Some(status)) = self.child.try_wait() {
            return Err(format!("the program ended ({status}): {}", run::read(&self.log)?));
        }
        loop {
            self.output
                .read_line(&mut self.partial_line)
                .map_err(|error| format!("cannot read the ledger: {error}"))?;
            if !self.partial_line.ends_with('\n') {
                return Ok(());
            }
            self.ledger.add(&std::mem::take(&mut self.partial_line))?;
        }
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        let _already_gone = self.child.kill();
        let _status = self.child.wait();
    }
}
