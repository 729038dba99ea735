//! Prevents manifests from causing a disk to be erased, and rebinds claims to their volumes.
//!
//! A newly created claim has a new uid. A volume that refers to the old uid counts as released, and its reclaim policy
//! is applied. A volume that refers to a claim without a uid is reserved for that claim.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::json::{remove, set};
use super::{Draft, Objects, Remark};
use crate::layout::{CLAIMS, Name, VOLUMES};
use crate::object::Object;

const IDENTITY: &[&str] = &["uid", "resourceVersion"];

/// `printed`: the keys of the volumes that get manifests.
pub(super) fn protect(draft: &mut Draft, objects: &Objects, printed: &BTreeSet<&Bytes>) {
    match draft.name.resource {
        CLAIMS => claim(draft, objects, printed),
        VOLUMES => {
            remove(&mut draft.json, "/spec/claimRef", IDENTITY);
            retain(draft, "/spec", "persistentVolumeReclaimPolicy");
        }
        "snapshot.storage.k8s.io/volumesnapshotcontents" => {
            remove(&mut draft.json, "/spec/volumeSnapshotRef", IDENTITY);
            retain(draft, "/spec", "deletionPolicy");
            point_at_snapshot(draft, "snapshotHandle", "snapshotHandle");
        }
        "snapshot.storage.k8s.io/volumesnapshots" => {
            let is_bound = point_at_snapshot(draft, "boundVolumeSnapshotContentName", "volumeSnapshotContentName");
            draft.remarks.extend(is_bound.then_some(Remark::NeedsContent));
        }
        // The StatefulSet may have been scaled up since. The old version would adopt the extra pods, and delete them
        // with their claims.
        "statefulsets" => retain(draft, "/spec/persistentVolumeClaimRetentionPolicy", "whenScaled"),
        _ => {}
    }
}

/// Points the source at the existing volume snapshot: with the old source, a new snapshot would be taken under the old
/// name. Returns whether the status names the existing snapshot.
fn point_at_snapshot(draft: &mut Draft, in_status: &str, in_source: &str) -> bool {
    let Some(name) = draft.json["status"][in_status].as_str() else { return false };
    let source = serde_json::json!({in_source: name});
    set(&mut draft.json, "/spec", "source", source);
    true
}

fn retain(draft: &mut Draft, at: &str, policy: &str) {
    if draft.json.pointer(at).and_then(|it| it.get(policy)).is_some_and(|it| it != "Retain") {
        set(&mut draft.json, at, policy, "Retain");
        draft.remarks.push(Remark::Retained);
    }
}

/// The key of the volume that a claim names.
pub(super) fn volume_of(name: &Name, claim: &Object) -> Option<Bytes> {
    Some(name.global(VOLUMES, claim.volume()?.as_bytes()))
}

fn claim(Draft { key, name, facts, json, remarks, .. }: &mut Draft, objects: &Objects, printed: &BTreeSet<&Bytes>) {
    let Some((volume, volume_name)) = volume_of(name, facts).zip(facts.volume()) else { return };
    let (then, now) = (objects.earlier(&volume), objects.current(&volume));
    let is_own = |it: &Object| it.claim_name == "/" || name.global(CLAIMS, it.claim_name.as_bytes()) == *key;
    let has_disk = match &now {
        Some(now) => now.encrypted || is_own(now) && !now.is_being_erased(),
        // Keep the volume name if the claim was never bound, or if the volume gets a manifest too.
        None if facts.phase == "Pending" || printed.contains(&volume) => true,
        None if objects.cluster.is_some() || objects.scope.exclusion(&volume).is_some() => false,
        None => then.as_ref().is_some_and(|it| it.encrypted || it.keeps_disk && is_own(it)),
    };
    if !has_disk {
        remove(json, "/spec", &["volumeName"]);
        return remarks.push(Remark::ClaimEmpty((then.is_some() && now.is_none()).then_some(volume)));
    }
    let existing = if objects.cluster.is_some() { now } else { then };
    if existing.is_some_and(|it| it.encrypted || !it.claim.is_empty()) {
        remarks.push(Remark::VolumeReserved { name: volume_name.to_owned() });
    }
}
