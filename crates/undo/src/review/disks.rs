//! Finds the steps that could make Kubernetes delete a claim, and thus erase a disk.
//!
//! Unless its reclaim policy is `Retain`, a volume is erased as soon as no claim has the uid that it is bound to.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::dependents::Current;
use super::needs::Differences;
use super::{Cluster, objects};
use crate::layout::{CLAIMS, Layout, Name, VOLUMES};
use crate::object::Object;
use crate::plan::{Candidate, Candidates};

/// The proposed changes that endanger a claim whose volume may be erased: they remove the claim or one of its owners,
/// change its volume, or make a controller delete it.
pub(super) fn bound_claims(
    layout: &Layout,
    cluster: &Cluster,
    differences: &Differences,
    candidates: &Candidates,
) -> BTreeSet<Bytes> {
    let keeps_disk = |object: &Option<Object>| object.as_ref().is_some_and(|volume| volume.keeps_disk);
    let is_at_risk = |volume: &Bytes| match cluster.objects.get(volume) {
        None => cluster.forbidden,
        Some(now) => !keeps_disk(now) || candidates.get(volume).is_some_and(|then| !keeps_disk(&then.object)),
    };
    let is_volume = |key: &&Bytes| layout.name(key).is_some_and(|name| name.resource == VOLUMES);
    let volumes: Vec<&Bytes> = cluster.objects.keys().filter(is_volume).collect();
    let current = Current::new(layout, cluster, candidates);
    let (mut kept, mut bound, mut outgrown, mut is_hidden) = (BTreeSet::new(), Vec::new(), Vec::new(), false);
    for (&key, &(name, claim)) in current.objects.iter().filter(|(_, (name, _))| name.resource == CLAIMS) {
        let volume = volume_of(&name, claim).filter(is_at_risk);
        if volume.is_some() || claim.encrypted && (cluster.forbidden || !volumes.is_empty()) {
            bound.push(key);
            if current.is_removed(key) {
                kept.extend(volume.into_iter().chain([Bytes::copy_from_slice(key)]));
                is_hidden |= claim.encrypted;
            }
        } else if !current.stays(key) {
            continue;
        }
        let is_new = differences.is_new(key, claim);
        outgrown.extend(is_new.then_some(key));
        for replica in Replica::of(&name) {
            let is_dropped = |set: &Candidate| replica.is_dropped_by(set, cluster, differences.at, is_new);
            let is_dropped = candidates.get(&replica.set).is_some_and(is_dropped);
            let set = current.objects.get_key_value(&replica.set[..]).map(|(key, _)| *key);
            outgrown.extend(set.filter(|_| is_new || is_dropped));
            kept.extend(is_dropped.then_some(replica.set));
        }
    }
    // An encrypted claim may be bound to any volume.
    kept.extend(volumes.into_iter().filter(|_| is_hidden).cloned());
    kept.extend(current.owners_of(bound).filter(|key| current.is_removed(key)).cloned());
    // Do not revert a custom resource, such as a database cluster, that has gained claims since. Its operator might
    // scale it down and delete those claims.
    let is_custom = |key: &&Bytes| layout.name(key).is_some_and(|name| name.crd_key().is_some());
    kept.extend(current.owners_of(outgrown).filter(is_custom).cloned());
    kept.retain(|key| candidates.contains_key(key));
    kept
}

/// The replica of a StatefulSet that a claim may be for. Only its name, `TEMPLATE-SET-ORDINAL`, ties it to the set.
struct Replica {
    set: Bytes,
    pod: Bytes,
    ordinal: u64,
}

impl Replica {
    fn of(claim: &Name) -> Vec<Replica> {
        let replica = |pod: &str| {
            let (set, ordinal) = pod.rsplit_once('-')?;
            let (set, pod) = (claim.sibling("statefulsets", set.as_bytes()), claim.sibling("pods", pod.as_bytes()));
            Some(Replica { set, pod, ordinal: ordinal.parse().ok()? })
        };
        let name = String::from_utf8_lossy(claim.name);
        name.match_indices('-').filter_map(|(at, _)| replica(&name[at + 1..])).collect()
    }

    /// Whether writing the set as it was at revision `at` may scale the replica away, together with its claim.
    fn is_dropped_by(&self, set: &Candidate, cluster: &Cluster, at: i64, has_new_claim: bool) -> bool {
        let (Some(old), false) = (&set.object, set.delete) else { return false };
        let pod = cluster.objects.get(&self.pod);
        let is_running = pod.is_some() || has_new_claim && set.current.is_some();
        if !old.encrypted {
            return is_running && old.keeps_claims_of.as_ref().is_some_and(|kept| !kept.contains(&self.ordinal));
        }
        let has_first_pod = pod.and_then(Option::as_ref).is_some_and(|pod| pod.created > at)
            && cluster.deleted.as_ref().is_some_and(|deleted| !deleted.contains(&self.pod));
        is_running && (has_new_claim || has_first_pod)
    }
}

/// The proposed changes that delete a volume although a claim remains that is, or may be, bound to it.
pub(super) fn claimed_volumes(layout: &Layout, cluster: &Cluster, candidates: &Candidates) -> Vec<Bytes> {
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
