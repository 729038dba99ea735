//! Describes the rows of a plan: those that it writes, those that it leaves out, and edits with their differences.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_admin::history::revision_and_time;
use dolmen_admin::readable;
use dolmen_cli::escape;
use dolmen_cli::humanize::count;
use dolmen_cli::json::{self, Object};
use dolmen_cli::moment::shown;

use crate::find::edits::Edit;
use crate::plan::{Action, Plan, Step};
use crate::proposal::Proposal;
use crate::rows::{self, Reason, Row};

/// Maximum number of names in a row, unless its objects grant access. JSON has all.
const NAMES: usize = 100;
/// Maximum number of rows or keys to name in a line that sums them up.
const EXAMPLES: usize = 3;
/// Maximum number of lines of a difference in the text.
const DIFF_LINES: usize = 12;
/// Lists of names are wrapped, and lines of differences are cut, at this column.
const WIDTH: usize = 120;
/// Maximum number of overwritten keys whose differences are shown.
const DIFFERENCES: usize = 5;
/// The mark of objects whose return gives somebody permissions.
pub(super) const GRANTS_ACCESS: &str = "GRANTS ACCESS";

/// Whether differences show values that look like secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrets {
    Hidden,
    Shown,
}

/// The keys to print for a row of the plan: all if they grant access, otherwise at most `NAMES`.
pub fn named<T>(row: &Row<T>) -> &[Bytes] {
    &row.keys[..if row.grants_access { row.keys.len() } else { row.keys.len().min(NAMES) }]
}

/// Why keys are left out of a plan: the code for JSON output, and the text for people.
pub fn explain(reason: &Reason) -> (&'static str, String) {
    match reason {
        Reason::Excluded(_) => ("excluded", "excluded".to_owned()),
        Reason::OutsideScope(_) => ("outside_scope", "the same deletion, outside the scope".to_owned()),
        Reason::MayHaveRun => ("may_have_run", "may have run since".to_owned()),
        Reason::MaybeOwned => ("maybe_owned", "encrypted, and may belong to a restored object".to_owned()),
        Reason::Nearby { seconds: Some(seconds), .. } => ("nearby", format!("another deletion, {seconds}s apart")),
        Reason::Nearby { seconds: None, .. } => ("nearby", "another deletion".to_owned()),
        Reason::Routine => ("routine", "classified as a routine removal".to_owned()),
        Reason::Edited => ("edited", "not chosen".to_owned()),
    }
}

fn push_row<T>(lines: &mut Vec<String>, mark: char, row: &Row<T>, why: Option<String>) {
    let access = row.grants_access.then(|| GRANTS_ACCESS.to_owned());
    if let ([key], None) = (&row.keys[..], &why) {
        return lines.push(format!(
            "{mark} {}{}",
            escape::name(key),
            access.map(|it| format!("  ({it})")).unwrap_or_default()
        ));
    }
    let notes: Vec<String> = [Some(count(row.keys.len(), "key")), why, access].into_iter().flatten().collect();
    let mut line = format!("{mark} {}  ({}):", escape::name(&row.name), notes.join("; "));
    let more = row.keys.len() - named(row).len();
    let names = named(row).iter().map(|key| escape::name(&key[row.folder_len..]));
    for name in names.chain((more > 0).then(|| format!("and {more} more (-w json names all)"))) {
        if line.len() + name.len() >= WIDTH {
            lines.push(std::mem::replace(&mut line, " ".repeat(5)));
        }
        line = format!("{line} {name}");
    }
    lines.push(line);
}

/// All rows that a plan writes, and those that it leaves out. Other deletions take one line. `namespaces`: those that
/// the user named.
pub fn text(plan: &Plan, namespaces: &[Bytes]) -> Vec<String> {
    let mut lines = Vec::new();
    for row in plan.rows() {
        let mark = match row.kind {
            Action::Restore => '+',
            Action::Revert => '~',
            Action::Delete => '-',
        };
        push_row(&mut lines, mark, &row, None);
    }
    // The lost keys come at the end.
    let mut left_out = plan.left_out.clone();
    left_out.retain(|key, _| !plan.lost.contains_key(key));
    let written = plan.steps.iter().filter_map(|(key, ..)| plan.layout.name(key)?.namespace);
    let own: BTreeSet<&[u8]> = written.chain(namespaces.iter().map(|name| &name[..])).collect();
    let is_elsewhere = |row: &Row<Reason>| {
        plan.layout.name(&row.keys[0]).and_then(|name| name.namespace).is_some_and(|it| !own.contains(it))
    };
    // What looks like a routine removal, such as that of a hook, may have been part of the mistake.
    let (mut unrelated, related): (Vec<_>, Vec<_>) =
        rows::left_out(&plan.layout, &left_out).into_iter().partition(|row| match row.kind {
            Reason::Nearby { .. } => true,
            Reason::Routine => is_elsewhere(row),
            _ => false,
        });
    unrelated.sort_by_key(|row| (row.kind == Reason::Routine, is_elsewhere(row)));
    if !related.is_empty() {
        lines.push("Left out (--include adds a row or key, --exclude drops one):".to_owned());
    }
    for row in &related {
        push_row(&mut lines, ' ', row, Some(explain(&row.kind).1));
    }
    lines.extend(other_deletions(&unrelated));
    lines
}

/// The line for the rows of other deletions, and of routine removals in other namespaces.
fn other_deletions(rows: &[Row<Reason>]) -> Option<String> {
    let keys = count(rows.iter().map(|row| row.keys.len()).sum::<usize>(), "key");
    let names = some_of(rows.iter().map(|row| &row.name), "row");
    (!rows.is_empty())
        .then(|| format!("Other deletions at about that time stay as they are ({keys}; --include adds a row): {names}"))
}

/// The first few names, and how many more of this `kind` there are.
pub(super) fn some_of<'a>(names: impl ExactSizeIterator<Item = &'a Bytes>, kind: &str) -> String {
    let more = names.len().saturating_sub(EXAMPLES);
    let rest = (more > 0).then(|| format!("and {} (-w json lists all)", count(more, &format!("more {kind}"))));
    names.take(EXAMPLES).map(escape::name).chain(rest).collect::<Vec<_>>().join(" ")
}

/// The lines of the difference between a key's value before an edit and now; `None` if it looks like a secret.
pub fn diff(key: &[u8], edit: &Edit) -> Option<Vec<String>> {
    let [old, new] = [&edit.before, &edit.now].map(|kv| kv.as_ref().map_or(&[][..], |kv| &kv.value));
    (!readable::is_secret(key, old) && !readable::is_secret(key, new)).then(|| readable::diff(old, new, false))
}

/// Edits, each with its authors and the beginning of its difference.
pub fn edits<'a>(edits: impl Iterator<Item = (&'a Bytes, &'a Edit)>) -> Vec<String> {
    let mut lines = Vec::new();
    for (key, edit @ Edit { first, change, .. }) in edits {
        let (time, authors) = (shown(first.time), Vec::from_iter(edit.authors.clone()).join(", "));
        lines.push(format!("{:<10} {time:<19}  {change:<11}  {}  by {authors}", first.revision, escape::name(key)));
        if edit.last != *first {
            lines.push(format!("    changed again, last at {}: a revert loses that too", revision_and_time(edit.last)));
        }
        if *change != "modified" {
            continue;
        }
        let rest = format!("`history KEY --diff {}` shows", first.revision - 1);
        let Some(diff) = diff(key, edit).filter(|_| edit.before.is_some()) else {
            lines.push(format!("    (a secret, or thinned out: {rest} the difference)"));
            continue;
        };
        push_diff(&mut lines, diff, &rest);
    }
    lines
}

/// Adds the beginning of a difference. `rest`: what shows all of it.
fn push_diff(lines: &mut Vec<String>, mut diff: Vec<String>, rest: &str) {
    diff.retain(|line| line.starts_with(['+', '-']));
    let is_cut = diff.len() > DIFF_LINES || diff.iter().any(|line| line.chars().count() > WIDTH);
    lines.extend(diff.iter().take(DIFF_LINES).map(|line| format!("    {line:.WIDTH$}")));
    lines.extend(is_cut.then(|| format!("    ({rest} the rest)")));
}

/// The first keys that a plan overwrites, each with the difference from its current value to the one to write. That is
/// `None` for a secret, unless `secrets` shows it.
pub fn differences(plan: &Plan, secrets: Secrets) -> impl Iterator<Item = (&Bytes, Option<Vec<String>>)> {
    let overwritten = plan.steps.iter().filter_map(move |(key, _, step)| {
        let (Step::Put(old), current) = (step, plan.current_values.get(key)?) else { return None };
        let is_hidden = secrets == Secrets::Hidden && [old, current].iter().any(|it| readable::is_secret(key, it));
        Some((key, (!is_hidden).then(|| readable::diff(current, old, false))))
    });
    overwritten.take(DIFFERENCES)
}

/// The beginnings of a plan's [`differences`].
pub fn overwritten(plan: &Plan, secrets: Secrets) -> Vec<String> {
    let mut lines = Vec::new();
    for (key, diff) in differences(plan, secrets) {
        let Some(diff) = diff else {
            lines.push(format!("Overwrites {}, a secret (--show-secrets shows the difference)", escape::name(key)));
            continue;
        };
        lines.push(format!("Overwrites {} (- now, + afterwards):", escape::name(key)));
        push_diff(&mut lines, diff, "-w json has");
    }
    let more = plan.current_values.len().saturating_sub(DIFFERENCES);
    lines.extend((more > 0).then(|| format!("Overwrites {}.", count(more, "more key"))));
    lines
}

fn object<T>(row: &Row<T>) -> Object {
    let object = Object::new().raw("row", &json::text_of_bytes(&row.name)).boolean("grants_access", row.grants_access);
    object.list("keys", row.keys.iter().map(|key| json::bytes(key)))
}

/// Adds the fields `rows`, `left_out` and `edits`.
pub fn json(to: Object, Proposal { plan, edits, .. }: &Proposal) -> Object {
    let rows =
        plan.rows().into_iter().map(|row| object(&row).raw("action", &serde_json::json!(row.kind).to_string()).end());
    let left_out = rows::left_out(&plan.layout, &plan.left_out).into_iter().map(|row| {
        let id = if let Reason::OutsideScope(id) | Reason::Nearby { id, .. } = row.kind { id } else { 0 };
        object(&row).text("reason", explain(&row.kind).0).int_or_none("deletion", id).end()
    });
    let edits = edits.iter().flatten().map(|(key, edit)| {
        Object::new()
            .bytes("key", key)
            .int("revision", edit.first.revision)
            .int_or_none("time_unix_millis", edit.first.time)
            .int("last_revision", edit.last.revision)
            .text("change", edit.change)
            .texts("authors", &Vec::from_iter(edit.authors.clone()))
            .texts("diff", &diff(key, edit).unwrap_or_default())
            .end()
    });
    to.list("rows", rows).list("left_out", left_out).list("edits", edits)
}

/// The keys that are left out, under the codes by which scripts for 0.2.0 look for them among the warnings.
pub fn as_warnings(plan: &Plan) -> BTreeMap<(&'static str, String), Vec<&Bytes>> {
    let mut warnings = BTreeMap::<_, Vec<_>>::new();
    for (key, reason) in &plan.left_out {
        let code = match reason {
            Reason::OutsideScope(_) => "outside_scope",
            Reason::Routine => "routine_left_out",
            _ => continue,
        };
        warnings.entry((code, explain(reason).1)).or_default().push(key);
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routine_removals_are_named_unless_they_are_in_other_namespaces() {
        let mut plan = Plan::default();
        for key in ["/registry/secrets/shop/encryption-key", "/registry/jobs/other/migration", "/app/settings"] {
            plan.left_out.insert(key.into(), Reason::Routine);
        }
        let text = text(&plan, &["shop".into()]).join("\n");
        assert!(text.contains("encryption-key") && text.contains("settings"), "{text}");
        assert!(text.contains("/registry/jobs/other/@routine") && !text.contains("migration"), "{text}");
    }
}
