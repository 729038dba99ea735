//! Leaves out the steps that could make Kubernetes erase a disk.
//!
//! Unless its reclaim policy is `Retain`, a volume is erased as soon as no claim has the uid that it is bound to.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Cluster, Outcome, Warning, objects};
use crate::undo::layout::{CLAIMS, Layout, Name, VOLUMES};
use crate::undo::object::Object;
use crate::undo::plan::{Candidates, Plan};

pub(super) fn protect(layout: &Layout, cluster: &Cluster, candidates: &mut Candidates, plan: &mut Plan) {
    for key in bound_claims(layout, cluster, candidates) {
        plan.warn(Warning::DiskAtRisk, &key);
        candidates.remove(&key);
    }
    for key in claimed_volumes(layout, cluster, candidates) {
        plan.warn(Warning::DiskAtRisk, &key);
        candidates.remove(&key);
    }
    for key in unclaimed_volumes(&Outcome::new(layout, cluster, candidates), candidates) {
        plan.warn(Warning::ClaimGone, &key);
        candidates.remove(&key);
    }
}

/// The candidates that remove a claim whose volume may be erased, or one of its owners, or that change the volume of
/// such a claim.
fn bound_claims(layout: &Layout, cluster: &Cluster, candidates: &Candidates) -> BTreeSet<Bytes> {
    let keeps_disk = |object: &Option<Object>| object.as_ref().is_some_and(|volume| volume.keeps_disk);
    let is_at_risk = |volume: &Bytes| match cluster.objects.get(volume) {
        None => cluster.forbidden,
        Some(now) => !keeps_disk(now) || candidates.get(volume).is_some_and(|then| !keeps_disk(&then.object)),
    };
    let is_volume = |key: &&Bytes| layout.name(key).is_some_and(|name| name.resource == VOLUMES);
    let volumes: Vec<&Bytes> = cluster.objects.keys().filter(is_volume).collect();
    // What remains of the current objects if the displaced ones are kept.
    let mut current: BTreeMap<&Bytes, &Object> =
        cluster.objects.iter().filter_map(|(key, it)| Some((key, it.as_ref()?))).collect();
    for (key, candidate) in candidates {
        current.extend(candidate.displaced.as_ref().or(candidate.object.as_ref()).map(|object| (key, object)));
    }
    let is_displaced = |key: &Bytes| candidates.get(key).is_some_and(|candidate| candidate.displaced.is_some());
    let (mut kept, mut owners, mut is_hidden) = (BTreeSet::new(), Vec::new(), false);
    // The namespaces with a claim at risk whose owners cannot be read.
    let mut hiding = BTreeSet::new();
    for (&key, &claim) in &current {
        let Some(name) = layout.name(key).filter(|name| name.resource == CLAIMS) else { continue };
        let volume = volume_of(&name, claim).filter(is_at_risk);
        if volume.is_some() || claim.encrypted && (cluster.forbidden || !volumes.is_empty()) {
            owners.extend(&claim.owners);
            hiding.extend(name.namespace.filter(|_| claim.encrypted));
            if is_displaced(key) {
                kept.extend(volume.into_iter().chain([key.clone()]));
                is_hidden |= claim.encrypted;
            }
        }
    }
    // An encrypted claim may be bound to any volume.
    kept.extend(volumes.into_iter().filter(|_| is_hidden).cloned());
    let may_own = |name: Name| !name.owns_no_claim() && name.namespace.is_some_and(|name| hiding.contains(name));
    let readable = candidates.iter().filter(|(_, it)| it.displaced.as_ref().is_some_and(|current| !current.encrypted));
    kept.extend(readable.map(|(key, _)| key).filter(|key| layout.name(key).is_some_and(may_own)).cloned());
    // The garbage collector deletes a claim with its owner.
    let mut by_uid: BTreeMap<_, _> = current.into_iter().map(|(key, object)| (&object.uid, (key, object))).collect();
    while let Some(owner) = owners.pop() {
        if let Some((key, object)) = by_uid.remove(&owner.uid) {
            kept.extend(is_displaced(key).then(|| key.clone()));
            owners.extend(&object.owners);
        }
    }
    kept.retain(|key| candidates.contains_key(key));
    kept
}

/// The candidates that delete a volume although a claim remains that is, or may be, bound to it.
fn claimed_volumes(layout: &Layout, cluster: &Cluster, candidates: &Candidates) -> Vec<Bytes> {
    let kept = cluster.objects.iter().filter(|(key, _)| !candidates.contains_key(*key));
    let written = candidates.iter().filter(|(_, it)| !it.delete).map(|(key, it)| (key, &it.object));
    let (mut named, mut hidden) = (BTreeSet::new(), BTreeSet::new());
    for (key, claim) in kept.chain(written) {
        let (Some(name), Some(claim)) = (layout.name(key).filter(|name| name.resource == CLAIMS), claim) else {
            continue;
        };
        named.extend(volume_of(&name, claim));
        hidden.extend(claim.encrypted.then_some(key));
    }
    let may_be_claimed = |name: &Name, volume: &Object| {
        cluster.forbidden
            || volume.encrypted && !hidden.is_empty()
            || hidden.contains(&name.global(CLAIMS, volume.claim_name.as_bytes()))
    };
    objects(layout, candidates)
        .filter(|(_, name, candidate, _)| candidate.delete && name.resource == VOLUMES)
        .filter(|(key, name, _, volume)| named.contains(*key) || may_be_claimed(name, volume))
        .map(|(key, ..)| key.clone())
        .collect()
}

fn volume_of(name: &Name, claim: &Object) -> Option<Bytes> {
    Some(name.global(VOLUMES, claim.volume()?.as_bytes()))
}

/// The candidates that write a volume which would be erased at once, because its claim is missing.
fn unclaimed_volumes(outcome: &Outcome, candidates: &Candidates) -> Vec<Bytes> {
    let is_unclaimed = |name: &Name, volume: &Object| {
        let claim = outcome.get(&name.global(CLAIMS, volume.claim_name.as_bytes()));
        !volume.claim.is_empty() && claim.is_none_or(|claim| !claim.encrypted && claim.uid != volume.claim)
    };
    objects(outcome.layout, candidates)
        .filter(|(_, name, candidate, volume)| !candidate.delete && !volume.keeps_disk && is_unclaimed(name, volume))
        .map(|(key, ..)| key.clone())
        .collect()
}
