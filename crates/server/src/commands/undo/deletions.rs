//! Prints the deletions that etcd's own revisions show. They have neither times nor authors.

use bytes::Bytes;
use dolmen_cli::escape;
use dolmen_cli::humanize::count;
use dolmen_cli::json::{self, Object};
use dolmen_kubernetes::Layout;
use dolmen_undo::deletion::{Deletion, Subject};

/// The table has this many of the last deletions, and as many earlier ones that are significant.
const ROWS: usize = 20;

fn keys(deletion: &Deletion) -> Vec<&Bytes> {
    let lasting = deletion.members.iter().filter(|(_, member)| !member.is_generated || deletion.keys() == 0);
    lasting.map(|(key, _)| key).collect()
}

/// What was deleted, in a few words.
pub fn describe(layout: &Layout, deletion: &Deletion) -> String {
    let keys = match (&keys(deletion)[..], deletion.common_folder()) {
        ([key], _) => escape::name(key),
        ([first, second], _) if deletion.subject != Subject::Request => {
            format!("{} and {}", escape::name(first), escape::name(second))
        }
        (keys @ [first, ..], folder) if folder.is_empty() || layout.name(first).is_some() => {
            format!("{} keys, such as {}", keys.len(), escape::name(first))
        }
        (keys, folder) => format!("{} keys in {}*", keys.len(), escape::name(folder)),
    };
    match &deletion.subject {
        Subject::Request | Subject::Keys(_) => keys,
        Subject::Routine(_) => format!("{keys} (with a lease)"),
        Subject::Release(release) => format!("Helm release {}", escape::name(release)),
        Subject::Tracked(mark) => format!("objects of {}", escape::line(mark)),
        Subject::Container(key) => layout.name(key).map_or(keys, |name| {
            format!("{} {}", if name.namespace.is_some() { "namespace" } else { "CRD" }, escape::name(name.name))
        }),
    }
}

/// The lines of a table, oldest first.
pub fn table(layout: &Layout, deletions: &[Deletion]) -> Vec<String> {
    let (earlier, last) = deletions.split_at(deletions.len().saturating_sub(ROWS));
    let significant: Vec<&Deletion> = earlier.iter().rev().filter(|it| it.is_significant()).take(ROWS).collect();
    let hidden = earlier.len() - significant.len();
    let mut lines = vec![format!("{:<14}  {:<10}  {:>7}  {:>7}  DELETED", "--at", "ID", "KEYS", "MISSING")];
    let mut has_partial = false;
    for it in significant.into_iter().rev().chain(last) {
        let before = it.id - 1;
        let what = describe(layout, it);
        let [keys, missing] =
            [keys(it).len(), missing(it)].map(|n| format!("{n}{}", if it.is_partial { "+" } else { "" }));
        lines.push(format!("rev:{before:<10}  {:<10}  {keys:>7}  {missing:>7}  {what}", it.id));
        has_partial |= it.is_partial;
    }
    if has_partial {
        lines.push("+: the deletion may have begun before the searched revisions, and have more keys.".to_owned());
    }
    if hidden > 0 {
        let more = count(hidden, "earlier deletion");
        lines.push(format!("And {more}, from rev:{} on; a narrower scope shows them.", deletions[0].id - 1));
    }
    lines
}

fn missing(deletion: &Deletion) -> usize {
    keys(deletion).into_iter().filter(|key| !deletion.members[*key].is_back).count()
}

/// A line of JSON.
pub fn json(layout: &Layout, deletion: &Deletion) -> String {
    let object = Object::new()
        .int("id", deletion.id)
        .int("revision", deletion.id - 1)
        .text("subject", &describe(layout, deletion))
        .boolean("significant", deletion.is_significant())
        .uint("missing", missing(deletion) as u64)
        .boolean("partial", deletion.is_partial)
        .uint("terminating", deletion.terminating() as u64)
        .list("keys", keys(deletion).into_iter().map(|key| json::bytes(key)));
    object.end() + "\n"
}
