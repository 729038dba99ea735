//! Holds the verdict, the snapshot and its marks against the ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::faults::Damaged;
use crate::recovery::client::text;
use crate::run::{self, Result};
use crate::salvage::judge::{has_value, marked_keys};
use crate::salvage::ledger::State;
use crate::salvage::pages::newest_records;
use crate::salvage::remove;
use crate::salvage::snapshot::Snapshot;

/// Counts of damaged directories, and of their keys.
#[derive(Default)]
pub struct Tally {
    undamaged: usize,
    verdicts: BTreeMap<String, usize>,
    with_whole_tree: usize,
    /// Consistent and wrong, although no file shows it.
    wrong_unnoticed: usize,
    /// Incomplete, with a wrong or missing key that is not named.
    with_unnamed: usize,
    keys: usize,
    wrong: usize,
    marked: usize,
    wrong_and_marked: usize,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { undamaged, with_whole_tree, wrong_unnoticed, with_unnamed, keys, wrong, marked, .. } = self;
        let verdicts: Vec<String> = self.verdicts.iter().map(|(verdict, count)| format!("{count} {verdict}")).collect();
        let damaged: usize = self.verdicts.values().sum();
        writeln!(f, "{undamaged} undamaged directories, and {damaged} damaged ones: {}", verdicts.join(", "))?;
        writeln!(f, "{with_whole_tree} have a whole tree and log")?;
        writeln!(
            f,
            "{wrong_unnoticed} are consistent but wrong, and {with_unnamed} incomplete ones do not name a wrong key"
        )?;
        write!(f, "{wrong} of {keys} keys are wrong; {marked} are marked, of which {} are wrong", self.wrong_and_marked)
    }
}

/// The keys that are missing, superfluous or different.
fn wrong_keys<'a>(snapshot: &'a Snapshot, state: &'a State) -> BTreeSet<&'a String> {
    let is_wrong = |key: &&String| state.keys.get(*key).is_none_or(|entry| !has_value(snapshot, key, entry));
    snapshot.keys.keys().chain(state.keys.keys()).filter(is_wrong).collect()
}

pub fn salvage(dolmen: &Path, damaged: &Damaged<'_>, dir: &Path, tally: &mut Tally) -> Result {
    let file = dir.with_file_name("salvaged.db");
    remove(&file)?;
    let output = run::output(Command::new(dolmen).arg("salvage").arg(dir).arg("--to").arg(&file).args(["-w", "json"]))?;
    let report: Value = serde_json::from_slice(&output.stdout)
        .map_err(|_| format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr)))?;
    let (is_exact, verdict) = (report["exact"] == true, text(&report["verdict"]));
    let snapshot = Snapshot::read(&file)?;
    let marked = marked_keys(&report);
    let badness = |state: &&State| {
        let wrong = wrong_keys(&snapshot, state);
        let is_other = report["revision"] != state.revision || !snapshot.is_equal_to(state);
        (wrong.iter().filter(|key| !marked.contains(**key)).count(), wrong.len(), is_exact && is_other)
    };
    // Without a replay, the revision is a stored one, and the keys that were deleted before it are rightly missing.
    let is_passed =
        |state: &State| report["replayedEntries"] == 0 && report["revision"].as_i64() > Some(state.revision);
    let truth = damaged.truths().iter().min_by_key(|state| (is_passed(state), badness(state)));
    let truth = truth.ok_or("the ledger is empty")?;
    let (unnamed, _, is_falsely_exact) = badness(&truth);
    let wrong = wrong_keys(&snapshot, truth);
    let has_whole_tree = damaged.has_whole_tree_and_log();
    if damaged.is_damaged {
        *tally.verdicts.entry(verdict.clone()).or_default() += 1;
        tally.with_whole_tree += usize::from(has_whole_tree);
        tally.wrong_unnoticed += usize::from(is_falsely_exact);
        tally.with_unnamed += usize::from(!is_exact && unnamed > 0);
        tally.keys += truth.keys.len();
        tally.wrong += wrong.len();
        tally.marked += marked.len();
        tally.wrong_and_marked += wrong.len() - unnamed;
    } else {
        tally.undamaged += 1;
    }

    // The log shows the state of a key that has changed since it began, also if the key was created and deleted again.
    let logged = || damaged.recording.states.iter().take_while(|state| state.revision <= truth.revision);
    let is_logged = |key: &&&String| logged().any(|state| state.keys.get(**key) != truth.keys.get(**key));
    let is_kept_unnamed = |key: &&String| snapshot.keys.contains_key(*key) && !marked.contains(*key);
    let scanned = if unnamed > 0 { newest_records(&damaged.database) } else { BTreeMap::new() };
    let is_shown_by_leaf = |key: &&String| {
        let Some((revision, value)) = scanned.get(key.as_bytes()) else { return false };
        let is_true = truth.keys.get(*key).is_some_and(|entry| value.as_deref() == Some(&entry.value[..]));
        let is_newer = snapshot.keys.get(*key).is_some_and(|entry| revision.main > entry.mod_revision);
        (is_true || is_newer) && !marked.contains(*key)
    };
    // A free page also has keys whose deletions were compacted away, so it does not show a single loss.
    let tolerated = if is_exact { 0 } else { truth.keys.len() / 100 };
    let fault = if output.status.code() != Some(if is_exact { 0 } else { 3 }) || is_exact == (verdict == "incomplete") {
        "the exit code or the verdict does not fit the report"
    } else if !damaged.is_damaged && (!is_exact || is_falsely_exact) {
        "an undamaged directory is not exact"
    } else if has_whole_tree && !wrong.is_empty() {
        "a tree and the log are whole, but keys are wrong"
    } else if is_falsely_exact && (verdict == "verified" || wrong.is_empty() || wrong.iter().any(|key| is_logged(&key)))
    {
        "it is called exact, but a file contradicts it"
    } else if wrong.iter().filter(is_logged).any(is_kept_unnamed) {
        "a key that the log contradicts is not marked"
    } else if wrong.iter().copied().filter(is_shown_by_leaf).count() > tolerated {
        "leaves have the right or a newer record of wrong keys, which are not named"
    } else if !damaged.truths().iter().any(|state| snapshot.allows_no_more_than(state)) {
        "somebody gains access"
    } else {
        return Ok(());
    };
    let some: Vec<_> = wrong.iter().take(5).collect();
    Err(format!(
        "{fault}: {verdict}, {} wrong such as {some:?}, {unnamed} unnamed; lost: {}",
        wrong.len(),
        report["lost"]
    ))
}
