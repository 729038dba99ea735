//! Suggests what to do when a request leads to no plan.

use std::time::Duration;

use dolmen_cli::shell::Suggestion;
use dolmen_cli::{Failure, distance, escape, words};
use dolmen_undo::deletion::Deletion;
use dolmen_undo::request::{Restore, Source, Target, UndoRequest};
use dolmen_undo::text::command::{repeat_command, scope_command, undo_command};
use dolmen_undo::text::deletions::{ROWS, describe};
use dolmen_undo::{Alternatives, UndoError};

/// Maximum number of names to suggest.
const MAX_LISTED: usize = 5;

/// As [`super::errors::failure_of`], with hints that depend on the request. `wait`: the value of `--wait`.
pub fn failure(request: &UndoRequest, wait: Duration, error: UndoError) -> Failure {
    let failure = Failure::error(&error);
    match (&error, request) {
        (UndoError::NoDeletion(found) | UndoError::NoSuchName(found), UndoRequest::Restore(restore)) => {
            nothing_found(failure, restore, found)
        }
        (UndoError::Ambiguous(choices), UndoRequest::Restore(restore)) => {
            let command = |some: &[Deletion]| {
                repeat_command(&UndoRequest::Restore(restore.clone().with_deletions(some.iter().map(|it| it.id))), 0)
            };
            let each = choices.chunks(1).take(ROWS).map(|one| format!("{}: `{}`", describe(&one[0]), command(one)));
            each.fold(failure, Failure::hint).hint(format!("all {}: `{}`", choices.len(), command(choices)))
        }
        (
            UndoError::NeedsMoment,
            UndoRequest::Restore(Restore { source: Source::Repository { url, identity, .. }, .. }),
        ) => {
            let points =
                Suggestion::here("dolmen restore points --within 1d").flag("from", url).flag("identity", identity);
            failure.hint(format!("`{points}` shows the revision before each deletion"))
        }
        (UndoError::StillDeleting(key), _) => {
            Failure::error(format!("{error} after {wait:?} ({}): nothing was changed", escape::name(key)))
                .hint("repeat the command, with a longer --wait if the deletion is large")
                .hint("--wait 0s plans at once, but Kubernetes may then delete objects again")
        }
        _ => super::errors::failure_of(request, error),
    }
}

fn nothing_found(mut failure: Failure, restore @ Restore { target, .. }: &Restore, found: &Alternatives) -> Failure {
    if let Some((key, before)) = &found.edited {
        let last = undo_command(
            &UndoRequest::Restore(Restore { source: Source::Deletion, ..restore.clone() }),
            *before,
            key,
            true,
        );
        let (key, list) = (escape::name(key), scope_command(restore).flag("since", "-1h"));
        failure = failure.hint(format!("{key} was edited; `{last}` plans to revert its last write"));
        failure = versions(found).into_iter().fold(failure, Failure::hint);
        failure = failure.hint(format!("`{list}` lists the last hour's edits, to revert others"));
    }
    failure = match target {
        Target::Namespaces(names) if !found.names.is_empty() => failure.hint(similar("namespaces", &names[0], found)),
        Target::Crd(name) if !found.names.is_empty() => failure.hint(similar("CRDs", name, found)),
        _ if found.edited.is_some() => failure,
        Target::Namespaces(_) | Target::Crd(_) => {
            failure.hint("check the name, and for an API server with its own prefix add --etcd-prefix")
        }
        Target::Keys(_) => failure.hint("check the key, or add --prefix for all keys that begin with it"),
        Target::Prefix(_) | Target::All | Target::Release(_) | Target::Deletions => {
            failure.hint(format!("check the prefix; `{}` lists all deletions", Suggestion::here("dolmen undo")))
        }
    };
    failure.hint(format!(
        "`{}` shows how far back the history goes; for an older deletion, give a backup with --from and --at",
        Suggestion::here("dolmen history status")
    ))
}

/// The hint on an overwritten key's earlier versions, if it has several.
pub fn versions(found: &Alternatives) -> Option<String> {
    let (key, _) = found.edited.as_ref().filter(|_| found.versions.len() > 1)?;
    let revisions: Vec<String> = found.versions.iter().map(|revision| format!("rev:{revision}")).collect();
    let history =
        Suggestion::here("dolmen history --values").arg_beside(&words::from_bytes(key.to_vec()), &["status", "purge"]);
    Some(format!("its earlier versions for --at, newest first: {}; `{history}` shows them", revisions.join(", ")))
}

fn similar(kind: &str, name: &[u8], found: &Alternatives) -> String {
    let names = nearest(&escape::name(name), found.names.iter().map(escape::name).collect());
    format!("check the name; these {kind} have deletions: {names}")
}

/// The first few names, most similar to `given` first.
fn nearest(given: &str, mut names: Vec<String>) -> String {
    names.sort_by_cached_key(|name| distance(given, name));
    let more = names.split_off(names.len().min(MAX_LISTED)).len();
    names.extend((more > 0).then(|| format!("and {more} more")));
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_similar_name_comes_first() {
        let names = ["a", "b", "c", "d", "e", "f", "shop"].map(String::from).into();
        assert_eq!(nearest("shopp", names), "shop, a, b, c, d, and 2 more");
    }
}
