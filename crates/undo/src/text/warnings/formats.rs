//! Words the warnings about API versions and encryption.

use dolmen_cli::escape;
use dolmen_cli::shell::Suggestion;
use dolmen_kubernetes::Encryption;

use super::Context;
use crate::request::UndoRequest;
use crate::warning::Unreadable;

pub(super) fn unreadable(Context { request, again, exact_key, manifest, .. }: &Context, why: &Unreadable) -> String {
    let (what, remedy) = unreadable_because(why, manifest);
    let forced = match request {
        UndoRequest::Restore(_) => again.clone(),
        UndoRequest::Revert(_) => exact_key.clone(),
    };
    format!(
        "these objects are skipped, because they are {what}, which could break every list of their kind. \
         {remedy}. `{}` writes them anyway.",
        forced.switch("force")
    )
}

pub(super) fn format_unconfirmed() -> String {
    "undo cannot confirm that the API server can still read these objects. If their encryption at rest or their \
     CRD's versions have changed since, drop them with --exclude."
        .to_owned()
}

pub(super) fn encrypted() -> String {
    "undo cannot read the owners of encrypted objects, so it writes them in the order of their creation. If \
     Kubernetes deletes one again, the result lists it."
        .to_owned()
}

pub(super) fn key_unknown(encryption: &Encryption) -> String {
    format!(
        "these values do not say which key encrypted them ({encryption}). Make sure that the provider still has it."
    )
}

pub(super) fn rewritten() -> String {
    format!(
        "these objects were written after the deletion began, and come back without that change. It may be only a \
         status or a deletionTimestamp; `{}` lists the versions.",
        Suggestion::here("dolmen history KEY")
    )
}

pub(super) fn addresses_hidden() -> String {
    "these Services or Nodes are encrypted, so others may have their cluster IPs, node ports or pod CIDRs. Check that \
     with kubectl afterwards, and do not create Services with node ports for 3 minutes."
        .to_owned()
}

pub(super) fn maybe_needed(Context { undo_any, .. }: &Context) -> String {
    format!(
        "these objects were also deleted, and encrypted objects may need them. A claim without its volume will be Lost. \
         To restore one: `{undo_any}`."
    )
}

pub(super) fn maybe_owned(Context { undo_any, .. }: &Context) -> String {
    format!(
        "these encrypted objects were also deleted, and may have belonged to the restored ones. \
         To restore one afterwards: `{undo_any}`. If one was deleted on purpose, say so with --exclude."
    )
}

/// What is wrong with some values, and what to do about it.
pub(in crate::text) fn unreadable_because(why: &Unreadable, manifest: &Suggestion) -> (String, String) {
    let create = format!("`{manifest}` prints one for `kubectl create`");
    match why {
        Unreadable::Version(version) => (
            format!("in a version that the cluster is not known to have ({})", escape::name(version)),
            format!("{create}; edit it to fit a version that the cluster serves"),
        ),
        Unreadable::HiddenVersion => (
            "encrypted, and perhaps in a version that their CRD has dropped".to_owned(),
            "Add that version to the CRD again, or create them from your own manifests".to_owned(),
        ),
        Unreadable::DropsVersion => (
            "CRDs that lack the version of an existing object".to_owned(),
            format!("Edit them with kubectl; `{manifest}` prints an old one"),
        ),
        Unreadable::Cbor => ("in CBOR, which their resource no longer uses".to_owned(), create),
        Unreadable::Unencrypted => ("not encrypted, unlike newer objects".to_owned(), create),
        Unreadable::Key(encryption) => (
            format!("encrypted with a key that their resource no longer uses, or by another cluster ({encryption})"),
            "Add that key to the API servers' encryption configuration, or create them from your own manifests"
                .to_owned(),
        ),
    }
}
