//! Prints the removals that etcd's own revisions show.

use dolmen_cli::escape;
use dolmen_cli::humanize::count;
use dolmen_cli::json::{self, Object};
use dolmen_kubernetes::Layout;
use dolmen_undo::history::folder;
use dolmen_undo::removals::{Cause, Removal};

/// With more removals than this, consecutive deletions under one key prefix are merged into one table row, and all but
/// this many last rows are summarized in one line.
const ROWS: usize = 40;
/// Maximum number of revisions between two delete requests that are merged into one table row.
const MAX_GAP: i64 = 20;

/// What was deleted, in a few words.
pub fn describe(layout: &Layout, removal: &Removal) -> String {
    let keys = match (&removal.keys[..], removal.common_prefix()) {
        ([key], _) => escape::name(key),
        (keys, []) => format!("{} keys, such as {}", keys.len(), escape::name(&keys[0])),
        (keys, prefix) => format!("{} keys in {}*", keys.len(), escape::name(prefix)),
    };
    match &removal.cause {
        Cause::Request => keys,
        Cause::Routine => format!("{keys} (with a lease, or generated)"),
        Cause::EncryptedWrite => format!("{keys} (an encrypted write, which may have set deletionTimestamp)"),
        Cause::Mark(key) => layout.name(key).map_or(keys, |name| match name.helm_record() {
            Some((release, _)) => format!("Helm release {}", escape::name(release)),
            None if name.namespace.is_some() => format!("namespace {}", escape::name(name.name)),
            None => format!("CRD {}", escape::name(name.name)),
        }),
    }
}

/// The lines of a table, oldest first.
pub fn table(layout: &Layout, removals: &[Removal]) -> Vec<String> {
    let share_row = |a: &Removal, b: &Removal| {
        removals.len() > ROWS
            && a.cause == b.cause
            && b.before - a.before <= MAX_GAP
            && matches!((&a.keys[..], &b.keys[..]), ([a], [b]) if folder(a) == folder(b))
    };
    let rows: Vec<&[Removal]> = removals.chunk_by(share_row).collect();
    let hidden: usize = rows.iter().rev().skip(ROWS).map(|row| row.len()).sum();
    let mut lines = vec![format!("{:<16} {:>7} {:>8}  DELETED", "--at", "KEYS", "MISSING")];
    let mut add = |row: &[Removal], others: &str| {
        let keys: usize = row.iter().map(|it| it.keys.len()).sum();
        let missing: usize = row.iter().map(|it| it.missing).sum();
        let more = if row.len() > 1 {
            format!(", and {} {others}", count(row.len() - 1, "more removal"))
        } else {
            String::new()
        };
        lines.push(format!("rev:{:<12} {keys:>7} {missing:>8}  {}{more}", row[0].before, describe(layout, &row[0])));
    };
    if hidden > 0 {
        add(&removals[..hidden], "that a narrower scope shows");
    }
    rows[rows.len().saturating_sub(ROWS)..].iter().for_each(|row| add(row, "under that prefix"));
    lines
}

/// A line of JSON.
pub fn json(layout: &Layout, removal: &Removal) -> String {
    let object = Object::new()
        .int("revision", removal.before)
        .text("subject", &describe(layout, removal))
        .uint("missing", removal.missing as u64)
        .list("keys", removal.keys.iter().map(|key| json::bytes(key)));
    object.end() + "\n"
}
