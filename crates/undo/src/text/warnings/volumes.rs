//! Words the warnings about claims, volumes and their disks.

use bytes::Bytes;
use dolmen_cli::{escape, words};

use super::replacements::with_owners_and_dependents;
use super::{Context, exactly};
use crate::warning::Warning;

pub(super) fn claim_replaced(Context { request, plan, again, .. }: &Context) -> String {
    if plan.is_without_history {
        return format!(
            "the data of these claims is NOT back: new claims have their names. If the old volumes are Released, \
         scale the workloads to 0, delete the new claims, which may erase their volumes, and run `{again}`."
        );
    }
    let claims = Vec::from_iter(plan.warnings.get(&Warning::ClaimReplaced).into_iter().flatten().cloned());
    let number = claims.len();
    let keys = with_owners_and_dependents(plan, claims);
    let exactly = exactly(request, plan, &keys);
    let owners = if keys.len() > number { ", together with their owners" } else { "" };
    format!(
        "the data of these claims is NOT back: new claims have their names. If `kubectl get pv` shows the \
         old volumes as Released, {exactly} puts the old claims in their place{owners}. Then restart their pods."
    )
}

pub(super) fn disk_at_risk(Context { again, .. }: &Context) -> String {
    format!(
        "these objects are skipped, because a claim's disk could be erased. Set its volume to Retain, delete \
         the claim, or with --cascade=orphan only a new StatefulSet, and run `{again}`."
    )
}

pub(super) fn claim_gone(Context { again, undo_any, .. }: &Context) -> String {
    format!(
        "these volumes are skipped, because Kubernetes would erase their disks while their claims are missing. \
         Restore the claims first: `{undo_any}`. Then run `{again}`."
    )
}

pub(super) fn volume_gone(context: &Context, key: &Bytes) -> String {
    format!(
        "the volume {} is deleted or due for deletion, so this claim may be Lost; keep it if it is Bound. If \
         the disk exists, run `{}` afterwards. If not, {}.",
        escape::name(key),
        context.undo(key, false),
        empty_claim(context, key)
    )
}

pub(super) fn volume_taken(context: &Context, key: &Bytes) -> String {
    format!(
        "the volume {} now belongs to another claim, so this claim will be Lost. To replace it, {}.",
        escape::name(key),
        empty_claim(context, key)
    )
}

pub(super) fn disk_erased() -> String {
    "Kubernetes released these volumes for deletion. Unless your storage provider still has their disks, restore \
     their data from a backup into new claims."
        .to_owned()
}

pub(super) fn disk_deleted() -> String {
    "these volumes have the reclaim policy Delete, so their disks are probably gone. Check with your storage provider."
        .to_owned()
}

/// How to replace a claim whose volume is lost.
fn empty_claim(context: &Context, volume: &Bytes) -> String {
    let command = context.manifest.clone().flag("exclude", &words::from_bytes(volume.to_vec()));
    format!("delete the Lost claim; `{command}` prints an empty one for `kubectl create`")
}
