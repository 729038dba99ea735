//! Checks the proposed changes of a plan against the Kubernetes cluster that they are written into.
//!
//! Undo writes to the store directly, which bypasses all validation by the API server. An object is left out only if a
//! controller recreates it or if writing it would break something else. Any other risk to its restoration becomes a
//! [`Warning`].
//!
//! No step may make Kubernetes delete a claim with a disk, or an object that is kept. This is decided from the current
//! objects and their current owners. For encrypted objects, the worst case is assumed.

mod cluster;
mod dependents;
mod disks;
mod formats;
mod needs;
mod readable;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub(super) use self::cluster::Cluster;
use self::cluster::Deleted;
use self::dependents::Current;
use self::needs::Differences;
use crate::layout::{
    ALLOCATIONS, BINDINGS, CLAIMS, CRDS, ENDPOINTS, Layout, NAMESPACES, NODES, Name, SERVICES, VOLUMES,
};
use crate::object::{self, Address, Object, Owner};
use crate::plan::owners::{Owners, may_be};
use crate::plan::{Candidate, Candidates, Needs, Plan, collector};
use crate::planted::Bug;
use crate::scope::Scope;
use crate::warning::Warning;

/// The longest chain of owners that is followed. References may form a cycle.
const MAX_OWNERS: usize = 8;

/// The cluster as it will be when the proposed changes are written.
struct Outcome<'a> {
    layout: &'a Layout,
    objects: BTreeMap<&'a [u8], Option<&'a Object>>,
    owners: Owners<'a>,
}

impl<'a> Outcome<'a> {
    fn new(layout: &'a Layout, cluster: &'a Cluster, candidates: &'a Candidates) -> Self {
        let mut objects: BTreeMap<_, _> =
            cluster.objects.iter().map(|(key, found)| (&key[..], found.as_ref())).collect();
        objects.retain(|key, _| !cluster.is_terminating(layout, key));
        for (key, candidate) in candidates {
            if candidate.delete {
                objects.remove(&key[..]);
            } else {
                objects.insert(key, candidate.object.as_ref());
            }
        }
        let owners = Owners::new(layout, objects.iter().filter_map(|(key, object)| Some((*key, (*object)?))));
        Outcome { layout, objects, owners }
    }

    fn has(&self, key: &[u8]) -> bool {
        self.objects.contains_key(key)
    }

    fn get(&self, key: &[u8]) -> Option<&'a Object> {
        *self.objects.get(key)?
    }

    /// Whether a controller maintains the object: it creates it if it is missing, and deletes it if it is not needed.
    fn is_managed(&self, name: &Name, candidate: &Candidate, object: &Object) -> bool {
        let exists = |owner: &Owner| candidate.delete || self.owners.find(name, owner).is_some();
        match name.resource {
            "leases" => true,
            ENDPOINTS => self.get(&name.sibling(SERVICES, name.name)).is_some_and(|service| service.has_selector),
            _ if object.encrypted => self.controller_by_name(name).is_some(),
            _ => object.recreated_by.as_ref().is_some_and(exists),
        }
    }

    /// Whether a controller generated the object for an owner that has since been replaced by a new one of the same
    /// name, like a ReplicaSet of a recreated Deployment. Restoring it is useless: the garbage collector would delete
    /// it, and the new owner gets its own. `replaced` holds the keys that the plan reports as replaced.
    fn is_superseded(&self, name: &Name, object: &Object, replaced: &BTreeSet<Bytes>) -> bool {
        let has_successor =
            |owner: &Owner| self.owners.find(name, owner).is_none() && self.owners.has_named(name, owner);
        let is_named_after_one = || name.named_after().into_iter().flatten().any(|owner| replaced.contains(&owner));
        if object.owners.is_empty() {
            return object.encrypted && is_named_after_one();
        }
        let is_generated = name.may_be_routine() || object.recreated_by.is_some();
        is_generated && (object.owners.iter().all(has_successor) || is_named_after_one())
    }

    /// The resource of the controller that a pod's name is derived from.
    fn controller_by_name(&self, pod: &Name) -> Option<&'static str> {
        let (resources, name) = pod.generated_by()?;
        resources.iter().copied().find(|resource| self.has(&pod.sibling(resource, name)))
    }
}

type Entry<'a> = (&'a Bytes, Name<'a>, &'a Candidate, &'a Object);

/// The proposed changes whose values are Kubernetes objects.
fn objects<'a>(layout: &'a Layout, candidates: &'a Candidates) -> impl Iterator<Item = Entry<'a>> {
    candidates
        .iter()
        .filter_map(|(key, candidate)| Some((key, layout.name(key)?, candidate, candidate.object.as_ref()?)))
}

/// Removes the proposed changes that must not be written, and adds the reasons and all warnings to the plan.
pub(super) fn review(scope: &Scope, cluster: &Cluster, candidates: &mut Candidates, plan: &mut Plan) {
    let layout = &scope.layout;
    let differences = Differences::new(scope, candidates, plan);

    if !scope.with_volatile {
        let managed = managed(&Outcome::new(layout, cluster, candidates), candidates, plan);
        candidates.retain(|key, _| !managed.contains(key));
    }
    if !scope.exact && (!scope.with_volatile || scope.skips_surplus) && !Bug::RestoresSurplus.is_planted() {
        leave_out_surplus(scope, cluster, candidates, plan);
    }
    leave_out_stopping(layout, cluster, candidates, plan);
    check_releases(scope, cluster, candidates, plan);
    // Repeat until nothing changes: a proposed change that one check keeps may depend on a proposed change that another
    // check has removed.
    loop {
        let before = candidates.len();
        readable::check(scope, cluster, candidates, plan);
        protect(layout, cluster, &differences, candidates, plan);
        let harmful = harmful(&Outcome::new(layout, cluster, candidates), cluster, candidates, plan);
        candidates.retain(|key, _| !harmful.contains(key));
        if candidates.len() == before {
            break;
        }
    }
    let outcome = Outcome::new(layout, cluster, candidates);
    plan.needs = Needs::new(&outcome, candidates);
    collector::check(scope, candidates, plan);
    if cluster.forbidden {
        return objects(layout, candidates).for_each(|(key, ..)| plan.warn(Warning::Unchecked, key));
    }
    warn_of_dependencies(&outcome, cluster, candidates, plan);
    warn_of_dependents(&outcome, cluster, candidates, plan);
    warn_of_node_ports(layout, candidates, plan);
    warn_of_encryption(&outcome, cluster, candidates, plan);
    warn_of_hidden_volumes(scope, &outcome, cluster, candidates, plan);
}

/// Leaves out the steps that could make Kubernetes delete something. The undo run is incomplete without them.
fn protect(
    layout: &Layout,
    cluster: &Cluster,
    differences: &Differences,
    candidates: &mut Candidates,
    plan: &mut Plan,
) {
    let mut skipped = BTreeSet::new();
    let mut skip = |candidates: &mut Candidates, key: Bytes, warning| {
        candidates.remove(&key);
        skipped.insert(key.clone());
        plan.skip(warning, &key);
    };
    for key in disks::bound_claims(layout, cluster, differences, candidates) {
        skip(candidates, key, Warning::DiskAtRisk);
    }
    for key in disks::claimed_volumes(layout, cluster, candidates) {
        skip(candidates, key, Warning::DiskAtRisk);
    }
    let in_use = Current::new(layout, cluster, candidates).owners_in_use();
    for key in in_use {
        skip(candidates, key, Warning::OwnerInUse);
    }
    let unmet = needs::unmet(&Outcome::new(layout, cluster, candidates), cluster, differences, candidates);
    for key in unmet.into_iter().filter(|_| !Bug::IgnoresMissingClaim.is_planted()) {
        let is_volume = layout.name(&key).is_some_and(|name| name.resource == VOLUMES);
        skip(candidates, key, if is_volume { Warning::ClaimGone } else { Warning::NeedsOwner });
    }
    // If an owner such as a Deployment was skipped above, also leave its existing generated objects, such as
    // ReplicaSets, unchanged.
    candidates.retain(|key, candidate| {
        let Some(name) = layout.name(key).filter(|name| name.is_routine() && candidate.revision != 0) else {
            return true;
        };
        let follows = name.named_after().into_iter().flatten().any(|owner| skipped.contains(&owner));
        if follows {
            plan.leave_to_controller(name.resource);
        }
        !follows
    });
}

/// Removes from the plan the deleted pods that a controller manages, and the deleted ReplicaSets, revisions and Jobs
/// whose controller still exists. The controller replaces them itself. Restoring them would give it too many, and it
/// might then delete the working replacements. Also removes those whose controller has a successor, which makes its own.
fn leave_out_surplus(scope: &Scope, cluster: &Cluster, candidates: &mut Candidates, plan: &mut Plan) {
    let layout = &scope.layout;
    let outcome = Outcome::new(layout, cluster, candidates);
    let mut surplus = BTreeSet::<Bytes>::new();
    let mut generated: Vec<_> = objects(layout, candidates).collect();
    generated.retain(|(_, name, it, object)| {
        it.revision == 0 && name.resource != ENDPOINTS && (name.may_be_routine() || object.recreated_by.is_some())
    });
    generated.sort_by_key(|(_, name, ..)| name.resource == "pods");
    let replaced = plan.warnings.get(&Warning::Replaced).cloned().unwrap_or_default();
    for (key, name, candidate, object) in generated {
        let controller = match &object.controller {
            Some(controller) => outcome.owners.find(&name, controller).map(Bytes::copy_from_slice),
            None => name.controllers_by_name().into_iter().find(|key| object.encrypted && outcome.has(key)),
        };
        let is_surplus = match (name.resource, controller) {
            _ if outcome.is_superseded(&name, object, &replaced) => true,
            ("leases", _) | (_, None) => false,
            ("pods", Some(controller)) => outcome.is_managed(&name, candidate, object) || surplus.contains(&controller),
            (_, Some(controller)) => {
                !candidates.contains_key(&controller)
                    && !plan.is_in_cancelled_deletion(key)
                    && scope.member(key).is_none()
            }
        };
        if is_surplus {
            surplus.insert(key.clone());
            plan.leave_to_controller(name.resource);
        }
    }
    candidates.retain(|key, _| !surplus.contains(key));
}

/// A kubelet that has begun to stop a pod never resumes it. If undo removed its `deletionTimestamp`, the pod would
/// stay, and never run.
fn leave_out_stopping(layout: &Layout, cluster: &Cluster, candidates: &mut Candidates, plan: &mut Plan) {
    let has_nodes = cluster.forbidden
        || cluster.objects.keys().filter_map(|key| layout.name(key)).any(|name| name.resource == NODES);
    candidates.retain(|key, candidate| {
        let Some((name, pod)) = layout.name(key).zip(candidate.current.as_ref()) else { return true };
        let has_kubelet = pod.encrypted && has_nodes || pod.references.iter().any(|(resource, _)| *resource == NODES);
        if name.resource != "pods" || candidate.delete || !candidate.marked || !has_kubelet {
            return true;
        }
        if pod.is_generated(&name) {
            plan.warn(Warning::StaysMarked, key);
        } else {
            plan.skip(Warning::StaysMarked, key);
        }
        false
    });
}

/// Helm uses the release record with the highest number, so old records must not be mixed with those of a reinstalled
/// release.
fn check_releases(scope: &Scope, cluster: &Cluster, candidates: &mut Candidates, plan: &mut Plan) {
    let (layout, at) = (&scope.layout, plan.at.revision);
    // Decide whether a Helm record is newer than the restored state. Revisions alone are not enough: those of a rebuilt
    // or restored cluster cannot be compared with those of a snapshot.
    let came_later = |key: &Bytes, object: &Object| {
        scope.origin.lacks_record(key) || !scope.origin.is_foreign() && object.created > at
    };
    let release = |key: &Bytes| Some(layout.name(key)?.helm_record()?.0);
    let replaced: BTreeSet<String> =
        plan.warnings.get(&Warning::Replaced).into_iter().flatten().filter_map(release).collect();
    // If Helm had pruned the first records, the new installation reuses none of the old record names: it only has lower
    // numbers.
    let record = |key: &Bytes| layout.name(key)?.helm_record();
    let is_new = |(key, object): &(&Bytes, &Option<Object>)| {
        object.as_ref().is_some_and(|it| came_later(key, it))
            && cluster.deleted.as_ref().is_none_or(|deleted| !deleted.contains(*key))
            && !candidates.contains_key(*key)
    };
    let new: BTreeSet<_> = cluster.objects.iter().filter(is_new).filter_map(|(key, _)| record(key)).collect();
    candidates.retain(|key, _| {
        let is_replaced = record(key).is_some_and(|(release, number)| {
            replaced.contains(&release) || new.range((release.clone(), 0)..(release, number)).next().is_some()
        });
        if is_replaced {
            plan.skip(Warning::Replaced, key);
        }
        !is_replaced
    });
    let displacing = objects(layout, candidates).filter(|(_, _, it, _)| it.displaces && !it.delete);
    let displaced: BTreeSet<String> =
        displacing.filter_map(|(key, .., it)| release(key).or(it.release.clone())).collect();
    let reinstalled: BTreeSet<String> =
        candidates.keys().filter_map(release).filter(|it| displaced.contains(it)).collect();
    for (key, object) in &cluster.objects {
        let is_newer = object.as_ref().is_some_and(|it| came_later(key, it));
        if is_newer && !candidates.contains_key(key) && release(key).is_some_and(|it| reinstalled.contains(&it)) {
            plan.warn(Warning::NewerRecords, key);
        }
    }
    let restored = objects(layout, candidates).filter(|(_, _, it, _)| it.brings_back());
    let restored: BTreeSet<String> = restored.filter_map(|(key, .., it)| release(key).or(it.release.clone())).collect();
    for (key, object) in cluster.objects.iter().chain(candidates.iter().map(|(key, it)| (key, &it.object))) {
        if object.as_ref().is_some_and(|it| it.encrypted) && release(key).is_some_and(|it| restored.contains(&it)) {
            plan.warn(Warning::ReleaseHidden, key);
        }
    }
}

/// The keys of the objects that are left to their controllers.
fn managed(outcome: &Outcome, candidates: &Candidates, plan: &mut Plan) -> BTreeSet<Bytes> {
    let mut managed = BTreeSet::new();
    // If the plan deletes a Namespace, it must delete the generated objects in it too, because controllers cannot clean
    // up in a namespace that does not exist.
    let loses_namespace =
        |name: &Name| name.namespace_key().and_then(|key| candidates.get(&key)).is_some_and(|it| it.delete);
    // The garbage collector stops the pods of an encrypted workload that is deleted.
    let is_collected = |name: &Name| {
        name.generated_by().is_some_and(|(resources, base)| {
            resources.iter().any(|resource| candidates.get(&name.sibling(resource, base)).is_some_and(|it| it.delete))
        })
    };
    let replaced = plan.warnings.get(&Warning::Replaced).cloned().unwrap_or_default();
    for (key, name, candidate, object) in objects(outcome.layout, candidates) {
        let follows_owner = if candidate.delete {
            object.encrypted && is_collected(&name)
        } else {
            outcome.is_superseded(&name, object, &replaced)
        };
        if !loses_namespace(&name) && (follows_owner || outcome.is_managed(&name, candidate, object)) {
            managed.insert(key.clone());
            plan.leave_to_controller(name.resource);
            if candidate.marked && !candidate.delete && name.resource == "pods" {
                plan.warn(Warning::StaysMarked, key);
            }
            if object.encrypted && !candidate.delete && outcome.controller_by_name(&name) == Some("jobs") {
                plan.warn(Warning::JobPodsHidden, key);
            }
        }
    }
    // What belongs to a pod that is not restored, such as an ephemeral volume, is created again for its successor.
    let is_replaced = |key: &[u8]| managed.contains(key) && candidates.get(key).is_some_and(|it| it.revision == 0);
    let mut attached = Vec::new();
    for (key, name, _, object) in objects(outcome.layout, candidates).filter(|(key, ..)| !managed.contains(*key)) {
        let is_replaced = |owner: &Owner| outcome.owners.find(&name, owner).is_some_and(is_replaced);
        if !object.owners.is_empty() && object.owners.iter().all(is_replaced) {
            attached.push(key.clone());
            plan.leave_to_controller(name.resource);
        }
    }
    managed.extend(attached);
    managed
}

/// The keys of the proposed changes that would break other objects.
fn harmful(outcome: &Outcome, cluster: &Cluster, candidates: &Candidates, plan: &mut Plan) -> BTreeSet<Bytes> {
    let mut holders = BTreeMap::new();
    for (key, object) in outcome.objects.iter().filter(|(key, _)| !candidates.contains_key(**key)) {
        holders.extend(object.iter().flat_map(|object| &object.addresses).map(|address| (address, *key)));
    }
    let kept = cluster.objects.keys().filter(|key| !candidates.contains_key(*key));
    let occupied: BTreeSet<Bytes> =
        kept.filter_map(|key| outcome.layout.name(key)).flat_map(|name| name.containers()).collect();
    let mut harmful = BTreeSet::new();
    for (key, name, candidate, object) in objects(outcome.layout, candidates) {
        let mut refuse = |warning| {
            plan.warn(warning, key);
            plan.not_reverted.extend((!candidate.delete).then(|| key.clone()));
            harmful.insert(key.clone());
        };
        if candidate.delete && (occupied.contains(key) || cluster.forbidden && name.resource == CRDS) {
            refuse(Warning::NamespaceNotEmpty);
        }
        for address in object.addresses.iter().filter(|_| !candidate.delete) {
            if let Some(holder) = holders.get(address) {
                refuse(Warning::AddressTaken { address: address.clone(), holder: Bytes::copy_from_slice(holder) });
            }
        }
    }
    harmful
}

/// Builds the warning that an owner of `dependent` is missing. If a pod's ReplicaSet and Deployment are both missing,
/// it names the topmost owner, the Deployment: Kubernetes would delete a ReplicaSet that was restored alone.
fn owner_gone(outcome: &Outcome, cluster: &Cluster, deleted: &Deleted, dependent: &Name, owner: &Owner) -> Warning {
    let missing_owner_of = |key: &Bytes| {
        let (name, object) = (outcome.layout.name(key)?, cluster.deleted_owners.get(key)?);
        let mut missing = object.owners.iter().filter(|owner| outcome.owners.find(&name, owner).is_none());
        missing.find_map(|owner| Some((owner.clone(), deleted.find(&name, owner)?.clone())))
    };
    let (mut owner, mut key) = (owner.clone(), deleted.find(dependent, owner).cloned());
    for _ in 0..MAX_OWNERS {
        let Some((next, was)) = key.as_ref().and_then(missing_owner_of) else { break };
        (owner, key) = (next, Some(was));
    }
    let replaced = key.as_ref().is_some_and(|key| outcome.has(key));
    Warning::OwnerGone { kind: owner.kind, name: owner.name, key, replaced }
}

fn warn_of_dependencies(outcome: &Outcome, cluster: &Cluster, candidates: &Candidates, plan: &mut Plan) {
    let deleted = Deleted::new(outcome.layout, cluster.deleted.iter().flatten());
    for (key, name, candidate, object) in objects(outcome.layout, candidates).filter(|(_, _, it, _)| !it.delete) {
        for owner in object.owners.iter().filter(|owner| outcome.owners.find(&name, owner).is_none()) {
            plan.warn(owner_gone(outcome, cluster, &deleted, &name, owner), key);
        }
        // The loss of a generated object or a finished pod does not make the undo run incomplete.
        let is_needed = !object.is_generated(&name) && !object.progress.finished;
        if let Some(owner) = object.owners.first().filter(|_| is_needed)
            && object.owners.iter().all(|owner| outcome.owners.find(&name, owner).is_none())
        {
            plan.warn_unusable(owner_gone(outcome, cluster, &deleted, &name, owner), key);
        }
        let mut needed: Vec<Bytes> = name.containers().collect();
        for (resource, target) in &object.references {
            let target = name.global(resource, target.as_bytes());
            if *resource == NODES {
                if !outcome.has(&target) {
                    plan.warn(Warning::NodeGone, key);
                    plan.unusable.extend(is_needed.then(|| (key.clone(), Warning::NodeGone)));
                }
            } else if *resource != VOLUMES {
                needed.push(target);
            } else if let Some(warning) = volume_warning(outcome, candidates, candidate, &object.uid, target) {
                plan.warn_unusable(warning, key);
            }
        }
        // Ignore dependencies that did not exist at the restore point either.
        for missing in
            needed.into_iter().filter(|needed| !outcome.has(needed) && cluster.has_lost(outcome.layout, needed))
        {
            // Without the history, a missing Namespace may also mean that no API server uses these keys.
            let lacks_namespace = cluster.deleted.is_some() && name.namespace_key().as_ref() == Some(&missing);
            if lacks_namespace || name.crd_key().as_ref() == Some(&missing) {
                plan.warn_unusable(Warning::Missing(missing), key);
            } else {
                plan.warn(Warning::Missing(missing), key);
            }
        }
        if cluster.erased.contains(key) {
            plan.warn_unusable(Warning::DiskErased, key);
        } else if object.deletes_disk && candidate.revision == 0 {
            plan.warn(Warning::DiskDeleted, key);
        }
        if object.expires {
            plan.warn(Warning::Expires, key);
        }
    }
}

fn warn_of_dependents(outcome: &Outcome, cluster: &Cluster, candidates: &Candidates, plan: &mut Plan) {
    let is_restored = |key: &[u8]| candidates.get(key).is_some_and(|candidate| !candidate.delete);
    let restores =
        |resource| objects(outcome.layout, candidates).any(|(_, name, it, _)| name.resource == resource && !it.delete);
    let (has_namespace, has_account) = (restores(NAMESPACES), restores("serviceaccounts"));
    for (key, object) in cluster.deleted_globals.iter().filter(|(key, _)| !outcome.has(key)) {
        let Some(name) = outcome.layout.name(key) else { continue };
        let is_bound = |account: &String| {
            let namespace = account.split('/').next().unwrap_or_default();
            is_restored(&name.global("serviceaccounts", account.as_bytes()))
                || is_restored(&name.global(NAMESPACES, namespace.as_bytes()))
        };
        let is_owner = |owner: &Owner| outcome.owners.find(&name, owner).is_some_and(is_restored);
        if object.accounts.iter().any(is_bound) || object.owners.iter().any(is_owner) {
            plan.warn(Warning::LeftBehind, key);
        } else if object.encrypted && (has_namespace || has_account && name.resource == BINDINGS) {
            plan.warn(Warning::MaybeNeeded, key);
        }
    }
}

/// What keeps the claim with `uid` from getting its volume back.
fn volume_warning(
    outcome: &Outcome,
    candidates: &Candidates,
    claim: &Candidate,
    uid: &str,
    key: Bytes,
) -> Option<Warning> {
    let Some(volume) = outcome.get(&key) else { return Some(Warning::VolumeGone(key)) };
    if !volume.claim.is_empty() && volume.claim != uid {
        return Some(Warning::VolumeTaken(key));
    }
    // Kubernetes may have erased the volume's disk at any time since the claim was deleted.
    let is_released = volume.deletes_disk && claim.revision == 0 && !candidates.contains_key(&key);
    is_released.then_some(Warning::VolumeGone(key))
}

/// Warns about the volumes of encrypted claims, whose volume names cannot be read. An unencrypted volume names its
/// claim, and an encrypted volume may belong to any claim.
fn warn_of_hidden_volumes(
    scope: &Scope,
    outcome: &Outcome,
    cluster: &Cluster,
    candidates: &Candidates,
    plan: &mut Plan,
) {
    let layout = &scope.layout;
    let mut claims: Vec<Entry> = objects(layout, candidates).collect();
    claims.retain(|(_, name, it, claim)| name.resource == CLAIMS && claim.encrypted && it.brings_back());
    if claims.is_empty() {
        return;
    }
    let saved =
        scope.origin.volumes().into_iter().flatten().filter_map(|(key, kv)| Some((key, Object::read(layout, kv)?)));
    let saved: Vec<(&Bytes, Object)> = saved.collect();
    let earlier = saved.iter().map(|(key, volume)| (*key, volume)).chain(&cluster.deleted_globals);
    let current = cluster.objects.iter().filter_map(|(key, object)| Some((key, object.as_ref()?)));
    let mut volumes: Vec<(&Bytes, &Object)> = earlier.chain(current).collect();
    volumes.retain(|(key, _)| layout.name(key).is_some_and(|name| name.resource == VOLUMES));
    for (key, name, candidate, _) in claims {
        let is_own = |it: &Object| name.global(CLAIMS, it.claim_name.as_bytes()) == *key;
        // Prefer a `Bound` volume: a `Released` one may belong to an earlier claim that had the same name.
        let own = volumes.iter().filter(|(_, it)| is_own(it)).min_by_key(|(_, it)| it.phase != "Bound");
        let warning = match own {
            Some((key, volume)) => volume_warning(outcome, candidates, candidate, &volume.claim, (*key).clone()),
            None => {
                let lost = volumes.iter().find(|(key, it)| it.encrypted && !outcome.has(key));
                lost.map(|(key, _)| Warning::VolumeGone((*key).clone()))
            }
        };
        if let Some(warning) = warning {
            plan.warn_unusable(warning, key);
        }
    }
}

fn warn_of_node_ports(layout: &Layout, candidates: &Candidates, plan: &mut Plan) {
    for (key, name, _, object) in objects(layout, candidates).filter(|(_, _, candidate, _)| !candidate.delete) {
        let port = |address: &Address| match address {
            Address::NodePort(port) => Some(*port),
            Address::ClusterIp(_) | Address::PodCidr(_) => None,
        };
        let ports: Vec<u64> = object.addresses.iter().filter_map(port).collect();
        // If the record is missing, the API server may write an empty one before the run gets to it.
        let record = candidates.get(&name.global(ALLOCATIONS, b"servicenodeports"));
        if !ports.is_empty() && record.is_none_or(|it| it.revision == 0) {
            plan.warn(Warning::NodePorts(ports), key);
        }
    }
}

fn warn_of_encryption(outcome: &Outcome, cluster: &Cluster, candidates: &Candidates, plan: &mut Plan) {
    let mut resources = BTreeSet::new();
    for (key, name, ..) in
        objects(outcome.layout, candidates).filter(|(_, _, it, object)| object.encrypted && !it.delete)
    {
        plan.warn(Warning::Encrypted, key);
        if matches!(name.resource, SERVICES | NODES) {
            plan.warn(Warning::AddressesHidden, key);
        }
        resources.insert(name.resource);
    }
    // Secrets, ConfigMaps and Namespaces refer to no objects other than their owners.
    let has_references = resources.iter().any(|resource| !matches!(*resource, "secrets" | "configmaps" | NAMESPACES));
    for key in cluster.deleted.iter().flatten().filter(|key| !outcome.has(key)) {
        let is_needed = outcome.layout.name(key).is_some_and(|name| match name.resource {
            VOLUMES => resources.contains(CLAIMS),
            NODES => resources.contains("pods"),
            _ if name.namespace.is_none() && name.crd_key().is_some() => !resources.is_empty(),
            resource => has_references && object::is_referenced(resource),
        });
        if is_needed {
            plan.warn(Warning::MaybeNeeded, key);
        }
    }
}
