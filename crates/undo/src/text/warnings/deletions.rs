//! Words the warnings about deletions that have not finished.

use dolmen_cli::shell::Suggestion;

use super::Context;
use crate::request::{Restore, Source, UndoRequest};

pub(super) fn terminating(Context { again, exact_key, .. }: &Context) -> String {
    format!(
        "these objects are being deleted or uninstalled. `{exact_key}` cancels that for one; do not remove \
         its finalizers. If it is gone first, run `{again}`."
    )
}

pub(super) fn inside_deletion(Context { request, plan, .. }: &Context) -> String {
    let is_of_file = matches!(request, UndoRequest::Restore(Restore { source: Source::Snapshot { .. }, .. }));
    let remedy = if plan.is_without_history || is_of_file {
        "Give an earlier revision with --at, or an older snapshot".to_owned()
    } else {
        format!("`{}` shows the revision before the deletion", Suggestion::here("dolmen restore points --within 1d"))
    };
    format!(
        "this namespace or CRD was already being deleted at that moment, so some of its objects may be missing or have failed. {remedy}."
    )
}

pub(super) fn still_deleting() -> String {
    "this object is still being deleted, and the undo cancels that. Any ReplicaSets, DaemonSets and Jobs that lost pods \
     to it are deleted and written again, so that their controllers create new pods."
                .to_owned()
}

pub(super) fn maybe_deleting(Context { again, .. }: &Context) -> String {
    format!(
        "this namespace or CRD is encrypted and was written since, perhaps to mark it for deletion. If kubectl shows it as \
         Terminating, Kubernetes will delete its objects again: let the deletion finish, and run `{again}`."
    )
}

pub(super) fn finalizer_lost(Context { exact_key, .. }: &Context) -> String {
    format!(
        "Kubernetes has removed the finalizer of this namespace, so deleting it would leave its objects behind. \
         `{exact_key}` puts it back."
    )
}

pub(super) fn deleted_meanwhile(Context { undo_any, .. }: &Context) -> String {
    format!(
        "these objects were deleted after the deletion was cancelled, perhaps on purpose. To restore one: `{undo_any}`."
    )
}

pub(super) fn stays_marked(Context { again, .. }: &Context) -> String {
    format!(
        "these pods are stopping, which cannot be cancelled. When one is gone, its controller replaces it, \
         or else `{again}` restores it. A finalizer or a node that is down may hold it up."
    )
}

pub(super) fn namespace_not_empty() -> String {
    "these namespaces or CRDs are kept, because other objects are still in them, or may be. Use `kubectl delete \
     namespace` or `kubectl delete crd`."
        .to_owned()
}
