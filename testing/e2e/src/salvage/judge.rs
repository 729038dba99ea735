//! Runs `dolmen salvage` on a copy, and holds its snapshot and report against the ledger.

use std::collections::BTreeSet;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::damage::{Copy, files_in};
use super::ledger::{Entry, State};
use super::origin::{Origin, Program};
use super::pages::scan_leaves;
use super::remove;
use super::snapshot::Snapshot;
use crate::recovery::client::{Client, PASSWORD, items, number, text};
use crate::run::{self, Result};

/// A replay on incomplete data may accept requests that the cluster refused. It marks their keys, and counts too far.
const MAX_INVENTED_REVISIONS: i64 = 20;

/// Counts of directories, and of keys that the cluster had at its end.
#[derive(Default)]
pub struct Tally {
    directories: u64,
    exact: u64,
    refused: u64,
    keys: usize,
    right: usize,
    right_and_marked: usize,
    /// The keys that a plain scan of leaves gets right, and those of them that salvage gets right too.
    pub scanned: usize,
    pub scanned_and_salvaged: usize,
}

impl Tally {
    pub fn add(&mut self, other: &Self) {
        self.directories += other.directories;
        self.exact += other.exact;
        self.refused += other.refused;
        self.keys += other.keys;
        self.right += other.right;
        self.right_and_marked += other.right_and_marked;
        self.scanned += other.scanned;
        self.scanned_and_salvaged += other.scanned_and_salvaged;
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { directories, exact, refused, keys, right, right_and_marked, scanned, scanned_and_salvaged } = self;
        writeln!(f, "{directories} directories: {exact} exact, {refused} with nothing left")?;
        writeln!(f, "{right} of {keys} keys are right, and {right_and_marked} of those are marked")?;
        write!(
            f,
            "of the {scanned} keys that a plain scan of etcd's leaves gets right, salvage has {scanned_and_salvaged}"
        )
    }
}

pub struct Judge<'a> {
    pub origin: &'a Origin,
    pub program: &'a Program,
    pub dolmen: &'a Path,
    pub dir: &'a Path,
}

impl Judge<'_> {
    /// Returns the number of entries that were replayed. `restores`: also start a member from the snapshot.
    pub fn salvage(&self, copy: &Copy<'_>, restores: bool, tally: &mut Tally) -> Result<u64> {
        let file = self.dir.join("salvaged.db");
        remove(&file)?;
        let before = fingerprint(&copy.dir)?;
        let output = run::output(self.command(copy, &file).args(["-w", "json"]))?;
        if fingerprint(&copy.dir)? != before {
            return Err("the source has changed".into());
        }
        let last = self.origin.states.last().ok_or("the ledger is empty")?;
        let scanned = scan_leaves(&std::fs::read(copy.database()).unwrap_or_default().into());
        let is_scanned =
            |(key, entry): &(&String, &Entry)| scanned.get(key.as_bytes()).is_some_and(|it| *it == *entry.value);
        tally.directories += 1;
        tally.keys += last.keys.len();
        tally.scanned += last.keys.iter().filter(is_scanned).count();
        let is_exact = match output.status.code() {
            Some(0) => true,
            Some(3) => false,
            Some(1) if copy.may_lack_end && !copy.is_harmless && scanned.is_empty() && !file.exists() => {
                tally.refused += 1;
                return Ok(0);
            }
            code => return Err(format!("exit code {code:?}: {}", String::from_utf8_lossy(&output.stderr))),
        };
        let report: Value = serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())?;
        let snapshot = Snapshot::read(&file)?;
        let marked = marked_keys(&report);
        let revision = report["revision"].as_i64().ok_or("the report has no revision")?;
        self.check(copy, &snapshot, revision, is_exact, &marked)
            .map_err(|why| format!("{why}; lost: {}", report["lost"]))?;

        let is_right = |(key, entry): &(&String, &Entry)| has_value(&snapshot, key, entry);
        tally.exact += u64::from(is_exact);
        tally.right += last.keys.iter().filter(is_right).count();
        tally.right_and_marked += last.keys.iter().filter(is_right).filter(|(key, _)| marked.contains(*key)).count();
        tally.scanned_and_salvaged += last.keys.iter().filter(is_right).filter(is_scanned).count();
        if tally.scanned_and_salvaged < tally.scanned {
            let missed = tally.scanned - tally.scanned_and_salvaged;
            println!("  {}: a plain scan gets {missed} keys that salvage does not", copy.damages.join(", "));
        }
        if restores {
            self.restore(copy, &file, &snapshot, report["authentication"] == "root-only")?;
        }
        Ok(report["replayedEntries"].as_u64().unwrap_or(0))
    }

    fn command(&self, copy: &Copy<'_>, file: &Path) -> Command {
        let mut command = Command::new(self.dolmen);
        command.arg("salvage").arg(&copy.source).arg("--to").arg(file);
        command
    }

    fn check(
        &self,
        copy: &Copy<'_>,
        snapshot: &Snapshot,
        revision: i64,
        is_exact: bool,
        marked: &BTreeSet<String>,
    ) -> Result {
        // If the last writes have left no trace, earlier states count too.
        let states = &self.origin.states;
        let earliest = states.partition_point(|state| state.revision < revision - MAX_INVENTED_REVISIONS);
        let truths = &states[if copy.may_lack_end { earliest.min(states.len() - 1) } else { states.len() - 1 }..];
        if is_exact && !truths.iter().any(|state| state.revision == revision && snapshot.is_equal_to(state)) {
            return Err(format!("exit 0, but the snapshot at revision {revision} is not exact"));
        }
        if is_exact && !marked.is_empty() {
            return Err("exit 0 with doubtful keys".into());
        }
        if copy.is_harmless && self.origin.is_sole_member && !is_exact {
            return Err("harmless damage gives exit 3".into());
        }
        let wrong_keys = |state: &State| -> Vec<&String> {
            let is_right = |key: &String| state.keys.get(key).is_some_and(|entry| has_value(snapshot, key, entry));
            snapshot.keys.keys().filter(|key| !marked.contains(*key) && !is_right(key)).collect()
        };
        let mut matching = truths.iter().filter(|state| wrong_keys(state).is_empty()).peekable();
        if matching.peek().is_none() {
            let fewest = truths.iter().map(wrong_keys).min_by_key(Vec::len);
            return Err(format!("wrong at revision {revision}, and not marked: {fewest:?}"));
        }
        if !matching.any(|state| snapshot.allows_no_more_than(state)) {
            return Err("somebody gains access".into());
        }
        Ok(())
    }

    /// Go's tool must restore the snapshot, and the member must serve its keys.
    fn restore(&self, copy: &Copy<'_>, file: &Path, snapshot: &Snapshot, is_root_only: bool) -> Result {
        if is_root_only {
            let password = self.dir.join("password");
            run::write(&password, &format!("{PASSWORD}\n"))?;
            remove(file)?;
            run::output(self.command(copy, file).arg("--root-password-file").arg(password))?;
        }
        let data = self.dir.join("from-salvage");
        remove(&data)?;
        let mut cluster = self.program.restore(file, &data)?;
        cluster.restart()?;
        let address = cluster.client(0);
        let client =
            if snapshot.auth.is_enabled() { Client::login(address, "root")? } else { Client::anonymous(address) };
        let all = json!({"key": "AA==", "range_end": "AA==", "count_only": true});
        let count = number(&client.call("kv/range", &all)?["count"]);
        client.call("kv/put", &json!({"key": "AQ=="}))?;
        cluster.kill();
        if count == snapshot.keys.len() as i64 { Ok(()) } else { Err(format!("the restored member has {count} keys")) }
    }
}

/// The keys that a report calls doubtful.
pub fn marked_keys(report: &Value) -> BTreeSet<String> {
    let key_of = |doubt: &Value| String::from_utf8(BASE64_STANDARD.decode(text(&doubt["key"])).ok()?).ok();
    items(&report["doubtful"]).filter_map(key_of).collect()
}

pub fn has_value(snapshot: &Snapshot, key: &str, entry: &Entry) -> bool {
    snapshot.keys.get(key).is_some_and(|found| found.value == entry.value && found.lease == entry.lease)
}

/// Changes if a file is written, created or removed.
fn fingerprint(dir: &Path) -> Result<Vec<(PathBuf, u64, i64, i64)>> {
    let describe = |path: PathBuf| {
        let found = path.metadata().map_err(|error| error.to_string())?;
        Ok((path, found.len(), found.ctime(), found.ctime_nsec()))
    };
    files_in(dir)?.into_iter().map(describe).collect()
}
