//! Describes the keys that went with a mistake and are still missing, each with the command that restores it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_cli::escape;
use dolmen_cli::humanize::count;
use dolmen_cli::shell::Suggestion;

use super::command::{deletions_command, keys_command, repeat_command, source_at};
use super::rows::GRANTS_ACCESS;
use crate::find::losses::{Cause, Losses};
use crate::plan::Plan;
use crate::request::{Restore, Target, UndoRequest};

/// Maximum number of keys to name for one cause, apart from those that grant access. JSON has all.
const MAX_LISTED: usize = 100;
/// Maximum number of keys to name that were created again.
const MAX_CREATED_AGAIN: usize = 10;

/// A line for each key, and a hint for each cause. `revision`: the one that the request restores.
pub fn lines(restore: &Restore, revision: i64, losses: &Losses) -> Vec<String> {
    let mut by_cause = BTreeMap::<Cause, (Vec<Bytes>, BTreeSet<i64>)>::new();
    for (key, loss) in losses {
        let (keys, ids) = by_cause.entry(loss.cause).or_default();
        keys.push(key.clone());
        ids.extend(loss.deletion);
    }
    let layout = restore.scope().layout;
    let mut lines = Vec::new();
    for (cause, (keys, mut ids)) in by_cause {
        // A command for some deletions would leave out a key whose deletion is not known.
        if keys.iter().any(|key| losses[key].deletion.is_none()) {
            ids.clear();
        }
        let mut more = 0_usize;
        for (at, key) in keys.iter().enumerate() {
            let line = format!("{}: {}", describe(cause), escape::name(key));
            if layout.name(key).is_some_and(|name| name.grants_access()) {
                lines.push(format!("{line}  ({GRANTS_ACCESS})"));
            } else if at < MAX_LISTED {
                lines.push(line);
            } else {
                more += 1;
            }
        }
        lines.extend((more > 0).then(|| format!("and {} (-w json lists all)", count(more, "more key"))));
        let commands = targets(restore, cause, keys).into_iter().map(|it| command(restore, revision, it, &ids));
        let commands = commands.map(|it| format!("`{it}`")).collect::<Vec<_>>().join(" and ");
        lines.push(match cause {
            Cause::Stale => {
                format!("hint: {commands} has their last values. If they are restored, first revert that run")
            }
            _ => format!("hint: to restore them, run {commands}. If one was deleted on purpose, say so with --exclude"),
        });
    }
    lines
}

/// Names the plain keys that keep a new value, and the command for their old values.
pub fn created_again(request: &UndoRequest, plan: &Plan) -> Vec<String> {
    let all = Vec::from_iter(plan.created_again.iter().filter(|(key, _)| !plan.not_reverted.contains(*key)));
    let named = &all[..all.len().min(MAX_CREATED_AGAIN)];
    let mut by_revision = BTreeMap::<i64, Vec<Bytes>>::new();
    let mut lines = Vec::new();
    for (key, revision) in named {
        by_revision.entry(**revision).or_default().push((*key).clone());
        lines.push(format!("created again with another value, and kept: {}", escape::name(key)));
    }
    let more = all.len() - named.len();
    lines.extend((more > 0).then(|| format!("and {} (the plan's -w json lists all)", count(more, "more key"))));
    let commands =
        by_revision.into_iter().map(|(revision, keys)| format!("`{}`", keys_command(request, revision, keys, true)));
    let commands = commands.collect::<Vec<_>>().join(" and ");
    let values = if named.len() == 1 { "its old value" } else { "the old values of the named keys" };
    lines.extend((!named.is_empty()).then(|| format!("hint: to restore {values}, run {commands}")));
    lines
}

fn describe(cause: Cause) -> &'static str {
    match cause {
        Cause::SameRun => "still missing, deleted right before or after",
        Cause::OfCrd => "still missing, deleted with its CRD",
        Cause::Owned => "still missing, owned by a restored object",
        Cause::MaybeOwned => "still missing, encrypted, and may belong to a restored object",
        Cause::Needed => "still missing, needed by a restored workload",
        Cause::CreatedLater => "still missing, created after that revision",
        Cause::Stale => "outdated, changed between that revision and its deletion",
        Cause::BeforeSnapshot => "still missing, deleted before the snapshot was saved",
    }
}

/// The targets that have the keys of one cause.
fn targets(restore: &Restore, cause: Cause, keys: Vec<Bytes>) -> Vec<Target> {
    let layout = restore.scope().layout;
    let crd = |key: &Bytes| Some(Bytes::copy_from_slice(layout.name(&layout.name(key)?.crd_key()?)?.name));
    match cause {
        Cause::Owned | Cause::MaybeOwned | Cause::Needed => vec![Target::Keys(keys)],
        Cause::OfCrd => BTreeSet::from_iter(keys.iter().filter_map(crd)).into_iter().map(Target::Crd).collect(),
        _ => vec![restore.target.clone()],
    }
}

fn command(restore: &Restore, revision: i64, target: Target, ids: &BTreeSet<i64>) -> Suggestion {
    // The last deletion of each CRD is the one that took its objects.
    if !ids.is_empty() && (!matches!(target, Target::Crd(_)) || target == restore.target) {
        return deletions_command(restore, target, ids.iter().copied());
    }
    if !ids.is_empty() && !restore.source.is_saved() {
        return deletions_command(restore, target, []);
    }
    let saved =
        Restore { etcd_prefix: restore.etcd_prefix.clone(), ..Restore::new(target, source_at(restore, revision)) };
    repeat_command(&UndoRequest::Restore(saved), revision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::find::losses::Loss;
    use crate::request::Source;

    #[test]
    fn a_key_that_grants_access_is_always_named_and_marked() {
        let restore = Restore::new(Target::Namespaces(vec!["n".into()]), Source::Deletion);
        let keys = (0..=MAX_LISTED).map(|at| format!("/registry/configmaps/n/{at}"));
        let keys = keys.chain(["/registry/rolebindings/n/leaver".to_owned()]);
        let losses = keys.map(|key| (key.into(), Loss { cause: Cause::SameRun, deletion: Some(2) })).collect();
        let lines = lines(&restore, 1, &losses);
        assert!(lines[0].ends_with(": /registry/configmaps/n/0"), "{lines:?}");
        assert!(lines[MAX_LISTED].ends_with(": /registry/rolebindings/n/leaver  (GRANTS ACCESS)"), "{lines:?}");
        assert!(lines[MAX_LISTED + 1].starts_with("and 1 more key "), "{lines:?}");
    }
}
