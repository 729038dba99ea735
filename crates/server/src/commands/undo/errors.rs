//! Prints the progress, results and errors of [`dolmen_admin::undo`].

pub mod alternatives;
pub mod command;
pub mod deletions;
pub mod manifests;
pub mod plan;
pub mod progress;
mod removals;
pub mod report;
pub mod revisions;
pub mod rows;
pub mod snapshot;

use bytes::Bytes;
use dolmen_admin::undo::request::UndoRequest;
use dolmen_admin::undo::{Obstacle, UndoError};
use dolmen_cli::shell::Suggestion;
use dolmen_cli::{Failure, escape, humanize, words};
use dolmen_client::{Code, Error};

use crate::{hints, past};

/// The exit code and hints for an error.
pub fn failure(error: UndoError) -> Failure {
    match &error {
        UndoError::History(error) if error.code() == Code::Unimplemented => past::refused(error).hint(format!(
            "on etcd, `{}` lists the deletions since the last compaction, and restores them by scope and --at rev:N",
            Suggestion::here("dolmen undo")
        )),
        UndoError::History(error) => past::refused(error),
        UndoError::Journal(error) => refused(error),
        UndoError::Read(error) | UndoError::Write(error) => hints::failure(error),
        UndoError::SeveralPrefixes(_) => Failure::bad_args(&error).hint("choose one with --etcd-prefix"),
        UndoError::Thinned { first, .. } if first.after == 0 => Failure::error(format!(
            "Events and controllers' pods that were deleted before revision {} were thinned out of the history",
            first.before
        ))
        .hint("choose a later time or other keys, or restore these keys from a backup"),
        UndoError::Thinned { first, .. } => Failure::error(&error).hint(format!(
            "old versions of keys that change often are thinned out. The nearest ones of {} are at rev:{} and rev:{}; \
             `{}` shows from when the history is complete, and a backup may have the rest",
            escape::name(&first.key),
            first.after,
            first.before,
            Suggestion::here("dolmen history status")
        )),
        UndoError::ThinnedRun(id) => Failure::error(&error).hint(format!(
            "nothing was changed. Instead of --revert, {}. Instead of --continue, start a new run",
            revert_by_key(*id)
        )),
        UndoError::NoSuchRun(_) => Failure::error(&error).hint(list_hint()),
        UndoError::PartialRevert { id, obstacle } => Failure::error(&error).hint(instead_of_revert(*id, obstacle)),
        UndoError::NoSuchDeletion(_) | UndoError::NoSuchRelease | UndoError::NotDeleted(_) => {
            Failure::error(&error).hint(format!("`{}` lists the deletions", Suggestion::here("dolmen undo")))
        }
        UndoError::NoSuchRow(_) => Failure::error(&error).hint(
            "without --include or --exclude, the command shows the plan's rows; give a row's name, a whole \
             key, or a prefix followed by *",
        ),
        UndoError::NotInSnapshot => Failure::error(&error)
            .hint(
                "the same command with only --from lists the keys that the cluster lacks. A key prefix \
                   needs --prefix",
            )
            .hint("if the deletion was compacted before the snapshot was taken, try an older one"),
        UndoError::NotAtRevision(_) => Failure::error(&error)
            .hint("without --at, the command looks for the revision before the deletion. A key prefix needs --prefix"),
        UndoError::Compacted { oldest, .. } => Failure::error(&error)
            .hint(
                "a snapshot from before that compaction has the revision: give the file with --from, and \
                   the same --at",
            )
            .hint(revisions::other_sources_hint())
            .hint(format!("--at rev:{oldest} restores what was deleted after that revision")),
        UndoError::StateTooLarge { .. } => Failure::error(&error).hint(revisions::save_now()),
        UndoError::NoNamespace(_) => {
            Failure::error(&error).hint("first restore the namespace with --namespace alone, or create it")
        }
        UndoError::SeveralReleases(_) => Failure::bad_args(&error).hint("choose one with --namespace"),
        UndoError::OnlyCreates => {
            Failure::error(&error).hint("without --exact, the plan names the changed keys; give those with --exact")
        }
        UndoError::Terminating(_) => Failure::error(&error)
            .hint(
                "nothing was changed. Repeat the command when the deletion ends; `kubectl describe` shows \
                   what it waits for",
            )
            .hint(
                "if the deletion is stuck, add -w yaml to print the objects now; edit or create them with \
                   kubectl later",
            ),
        UndoError::ConcurrentStart => Failure::error(&error).hint("this command has changed nothing").hint(list_hint()),
        UndoError::Ambiguous(_)
        | UndoError::NeedsMoment
        | UndoError::FutureRevision { .. }
        | UndoError::StillDeleting(_)
        | UndoError::NoSuchAuthor
        | UndoError::TooManyEdits { .. }
        | UndoError::IncludesTerminating(_)
        | UndoError::Snapshot(_)
        | UndoError::ListsLost(_)
        | UndoError::NoEndpoint
        | UndoError::NoDeletion(_)
        | UndoError::NoSuchName(_)
        | UndoError::Task(_)
        | UndoError::UnknownVersion { .. }
        | UndoError::NothingWritten(_)
        | UndoError::SavedKeysMissing => Failure::error(&error),
        UndoError::TakenOver(_) => Failure::interrupted(&error).hint(list_hint()),
    }
}

/// Advice for an undo run that cannot be reverted as a whole.
pub fn instead_of_revert(id: i64, obstacle: &Obstacle) -> String {
    let named = |keys: &[Bytes]| -> String {
        match keys {
            [first, _, ..] => format!("{} and {}", escape::name(first), humanize::count(keys.len() - 1, "other key")),
            keys => keys.iter().map(escape::name).collect(),
        }
    };
    match obstacle {
        Obstacle::Containers(containers) => {
            let delete = |(kind, name): &(&str, Bytes)| {
                let command = Suggestion::elsewhere(&format!("kubectl delete {kind}"));
                format!("`{}`", command.arg(&words::from_bytes(name.to_vec())))
            };
            let commands: Vec<String> = containers.iter().map(delete).collect();
            format!("nothing was changed; to delete it again with all its objects, run {}", commands.join(" and "))
        }
        Obstacle::HiddenChanges(keys) | Obstacle::KeptObjects(keys) => {
            format!("nothing was changed; use kubectl, or on Dolmen, {}. Kept: {}", revert_by_key(id), named(keys))
        }
        Obstacle::Owners(keys) => format!(
            "nothing was changed; use kubectl to delete the owners together with all that they own, or with \
             --cascade=orphan to keep that, and revert again. Owners: {}",
            named(keys)
        ),
    }
}

fn revert_by_key(id: i64) -> String {
    format!(
        "`{}` reverts a key together with its later changes, and also takes --prefix, or --namespace instead of KEY",
        command::undo_command(&UndoRequest::Revert(id), id, b"KEY", true)
    )
}

/// The hint that says how to list the undo runs.
pub fn list_hint() -> String {
    format!("`{}` shows all runs and their progress", Suggestion::here("dolmen undo list"))
}

/// The error for a failed access to the undo journal. Writing needs read permission too, because each write is a
/// transaction with a comparison.
fn refused(error: &Error) -> Failure {
    let failure = hints::failure(error);
    if error.code() != Code::PermissionDenied {
        return failure;
    }
    let grant =
        Suggestion::here("etcdctl role grant-permission ROLE --prefix readwrite dolmen/undo/").instead("user", "root");
    failure.hint(format!(
        "undo records its runs below dolmen/undo/ and needs permission to read and write there; root can grant it with `{grant}`"
    ))
}
