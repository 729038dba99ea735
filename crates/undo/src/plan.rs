//! What an undo changes, and what it leaves alone and why.
//!
//! A plan is determined by two revisions, the one to restore and the one at which it was made, so it can be
//! reconstructed from them: that is how an interrupted undo run is resumed ([`crate::apply::journal`]).

pub(crate) mod collector;
pub(crate) mod dependents;
pub(crate) mod order;
pub(crate) mod owners;
pub(crate) mod selection;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dolmen_client::history::Moment;
use dolmen_kubernetes::{Decoded, decode, is_encrypted, is_plain_object};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_types::hex;
use sha2::{Digest, Sha256};

use crate::error::Obstacle;
use crate::find::losses::{Cause, Losses};
use crate::layout::{Layout, Name, may_own};
use crate::object::{Object, Owner};
use crate::request::detect::prefix_of;
use crate::rows::{self, Reason, Row};
use crate::scope::Scope;
use crate::warning::{Unreadable, Warning};

/// The change of a single key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Put(Bytes),
    Delete,
}

/// A key, its current revision (0: it does not exist), and its change.
pub type Planned = (Bytes, i64, Step);

/// What a step does to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Restore,
    Revert,
    Delete,
}

impl Action {
    pub fn of((_, revision, step): &Planned) -> Self {
        match step {
            Step::Delete => Self::Delete,
            Step::Put(_) if *revision == 0 => Self::Restore,
            Step::Put(_) => Self::Revert,
        }
    }
}

/// A proposed write or deletion of a key that differs from its past state. It becomes a step unless a check drops it.
#[derive(Debug)]
pub(super) struct Candidate {
    /// What to write; for a deletion, what to delete.
    pub kv: KeyValue,
    pub delete: bool,
    /// The key's current revision; 0: it does not exist.
    pub revision: i64,
    /// `kv` as an object of Kubernetes.
    pub object: Option<Object>,
    /// The object that has the key now.
    pub current: Option<Object>,
    /// The step deletes the `current` object, or writes another one in its place.
    pub displaces: bool,
    /// The current object is marked for deletion.
    pub marked: bool,
}

impl Candidate {
    /// Whether the current object is deleted before the old one is written. Controllers treat an overwrite as an
    /// update: they would neither collect the dependents of the current object, nor drop their cached state for it.
    pub fn is_recreated(&self, name: &Name) -> bool {
        // Delete an encrypted object only if its kind cannot own a PersistentVolumeClaim. Otherwise Kubernetes might
        // delete a claim with it, and erase the disk.
        let is_safe = |current: &Object| !current.encrypted || name.owns_no_claim();
        !self.delete && self.displaces && self.current.as_ref().is_some_and(is_safe)
    }

    /// Whether this write restores an object that is gone, as opposed to updating one that still exists.
    pub fn brings_back(&self) -> bool {
        !self.delete && (self.revision == 0 || self.displaces)
    }
}

/// The proposed changes of a plan, by key.
pub(super) type Candidates = BTreeMap<Bytes, Candidate>;

/// Removes the proposed changes whose owners are all among the uids `dropped`, directly or not, and returns their keys.
pub(super) fn drop_dependents(candidates: &mut Candidates, mut dropped: BTreeSet<String>) -> Vec<Bytes> {
    let mut keys = Vec::new();
    while !dropped.is_empty() {
        let owners = std::mem::take(&mut dropped);
        candidates.retain(|key, candidate| {
            let object = candidate.object.as_ref().filter(|it| !it.owners.is_empty());
            let orphan = object.filter(|it| it.owners.iter().all(|owner| owners.contains(&owner.uid)));
            dropped.extend(orphan.inspect(|_| keys.push(key.clone())).map(|it| it.uid.clone()));
            orphan.is_none()
        });
    }
    keys
}

/// The steps to restore a past state, and what is left alone.
#[derive(Debug, Default)]
pub struct Plan {
    /// The restore point: the moment whose state is restored.
    pub at: Moment,
    /// The restored state may be slightly older than the time that the user gave. The history's timestamps have a
    /// resolution of one second, so the next revisions may also precede that time.
    pub may_be_early: bool,
    /// The revision at which the plan was made.
    pub seen: i64,
    pub layout: Layout,
    /// In the order of execution.
    pub steps: Vec<Planned>,
    /// The steps that the run had applied before it was interrupted.
    pub(super) earlier_steps: Vec<Planned>,
    /// Keys that begin a transaction, and the time to wait before it.
    pub pauses: BTreeMap<Bytes, Duration>,
    /// The Kubernetes objects that the steps write, except Jobs with a controller, which may finish and be deleted at
    /// any time.
    pub objects: BTreeSet<Bytes>,
    /// The keys whose current objects are deleted before the first step.
    pub recreated: BTreeSet<Bytes>,
    /// The objects that are written or deleted last, when their controllers have seen that their owners are reverted.
    pub deferred: BTreeSet<Bytes>,
    /// The objects that the steps delete, except those that controllers are expected to create again.
    pub unwanted: BTreeSet<Bytes>,
    /// The objects in a terminating namespace, or of a terminating CRD, that Kubernetes has not deleted yet.
    pub survivors: BTreeSet<Bytes>,
    /// The owners and claims that must exist before steps may be applied.
    pub needs: Needs,
    /// The keys that are left out, with the reasons: related keys that the user may include, and keys that the user has
    /// excluded.
    pub left_out: BTreeMap<Bytes, Reason>,
    /// Keys that will not be in the requested state: those that cannot be restored, those whose steps could make
    /// Kubernetes delete something, and for a revert all keys that the undo run wrote and no step reverts.
    pub not_reverted: BTreeSet<Bytes>,
    /// Objects that are written or exist, but that cannot work or stay, such as a claim without its volume.
    pub unusable: BTreeMap<Bytes, Warning>,
    /// Keys without a step that went with the mistake, and keys whose step writes an older value than the lost one.
    pub lost: Losses,
    /// The keys of the CRDs that the steps bring back.
    pub(super) returning_crds: BTreeSet<Bytes>,
    /// The objects that the workloads need which the steps bring back.
    pub(super) referenced: BTreeSet<Bytes>,
    /// See [`Scope::lost_collectors`].
    pub(super) lost_collectors: BTreeSet<Bytes>,
    /// The values that the steps overwrite.
    pub current_values: BTreeMap<Bytes, Bytes>,
    /// If this plan reverts an earlier undo and must be refused, the reason.
    pub obstacle: Option<Obstacle>,
    /// The plan was made without Dolmen's history, for example on etcd. Such a plan only creates missing keys,
    /// overwrites keys given as arguments, or reverts an earlier undo of that kind.
    pub is_without_history: bool,
    /// Neither the past nor the current state has a key in the scope, or in one of the scope's namespaces.
    pub is_scope_empty: bool,
    /// The keys that were modified after `at`, and that keep their current values.
    pub changed: Vec<Bytes>,
    /// The plain keys among `changed` that were deleted and created again, each with a revision that has its old value.
    pub created_again: BTreeMap<Bytes, i64>,
    /// The new objects that belong to a new owner. That one cannot be replaced without them.
    pub(super) with_new_owner: BTreeMap<Bytes, Owner>,
    /// For the keys that new objects have taken: the owners that only the old ones had, and cannot be restored without.
    pub(super) old_owners: BTreeMap<Bytes, Vec<Owner>>,
    /// For the keys that new objects have taken: the ids of the deletions that removed the old ones, if those are known.
    pub(super) taken_after: BTreeMap<Bytes, i64>,
    /// The number of keys that were created after `at`, and that are not deleted.
    pub created: usize,
    pub leased: usize,
    /// Number of objects that are left to their controllers, by resource.
    pub volatile: BTreeMap<String, usize>,
    /// The objects that cannot be restored because they were already terminating at `at`, and the history has no
    /// earlier version. Each has its current value, if any.
    pub terminating: BTreeMap<Bytes, Option<KeyValue>>,
    /// Number of skipped values that the API server may be unable to read, by cause.
    pub unreadable: BTreeMap<Unreadable, usize>,
    /// The keys that each warning is about.
    pub warnings: BTreeMap<Warning, BTreeSet<Bytes>>,
    /// Number of keys that are kept because their history was purged.
    pub forgotten: usize,
}

impl Plan {
    /// A hash that identifies the plan: it covers each change and the revision that the change replaces. For writes
    /// into a namespace or CRD whose deletion is being cancelled, the revision is left out, because controllers keep
    /// updating those objects and undo overwrites them regardless.
    pub fn hash(&self) -> String {
        let mut hash = Sha256::new();
        for (key, revision, step) in &self.steps {
            hash.update((key.len() as u64).to_le_bytes());
            hash.update(key);
            let is_any = *step != Step::Delete && self.is_in_cancelled_deletion(key);
            hash.update(if is_any { 0 } else { *revision }.to_le_bytes());
            match step {
                Step::Put(value) => hash.update(Sha256::digest(value)),
                Step::Delete => hash.update(b"deleted"),
            }
        }
        hex(&hash.finalize()[..6])
    }

    /// Number of keys to recreate, to revert, and to delete.
    pub fn counts(&self) -> (usize, usize, usize) {
        let deleted = self.steps.iter().filter(|(.., step)| *step == Step::Delete).count();
        let restored = self.steps.iter().filter(|(_, revision, _)| *revision == 0).count();
        (restored, self.steps.len() - restored - deleted, deleted)
    }

    /// The steps of the whole run, which are checked at its end.
    pub(super) fn steps_of_run(&self) -> impl Iterator<Item = &Planned> {
        self.earlier_steps.iter().chain(&self.steps)
    }

    /// Has the end of the run check the keys that it wrote before an interruption, if their steps are not known.
    pub(super) fn check_too<'a>(&mut self, written: impl Iterator<Item = &'a Bytes>) {
        for key in written {
            // A Job may have a controller; see `objects`.
            if self.layout.name(key).is_some_and(|name| name.resource != "jobs") {
                self.objects.insert(key.clone());
            }
            collector::check_key(self, key, true);
        }
    }

    /// All steps, grouped by action and key prefix for display.
    pub fn rows(&self) -> Vec<Row<Action>> {
        rows::group(&self.layout, self.steps.iter().map(|step| (Action::of(step), &step.0)))
    }

    /// The keys that will be neither restored nor deliberately left out, even if all steps are applied.
    pub fn not_back(&self) -> BTreeSet<&Bytes> {
        self.not_reverted.iter().chain(self.unusable.keys()).chain(self.lost.keys()).collect()
    }

    /// Why the objects that the plan brings back are incomplete without this key, if they are.
    pub(super) fn why_needed(&self, key: &Bytes) -> Option<Cause> {
        let is_of_crd = || self.layout.name(key)?.crd_key().filter(|crd| self.returning_crds.contains(crd));
        if self.referenced.contains(key) { Some(Cause::Needed) } else { is_of_crd().map(|_| Cause::OfCrd) }
    }

    /// Adds the losses that the plan does not already deal with, and that the user has not excluded.
    pub(super) fn add_losses(&mut self, scope: &Scope, losses: Losses) {
        let written: BTreeSet<&Bytes> = self.steps.iter().map(|(key, ..)| key).collect();
        for (key, loss) in losses {
            let is_handled =
                written.contains(&key) || self.not_reverted.contains(&key) || scope.added.contains_key(&key);
            let is_excluded = matches!(self.left_out.get(&key), Some(Reason::Excluded(_)));
            match scope.exclusion(&key) {
                _ if loss.cause == Cause::Stale => self.lost.extend(written.contains(&key).then_some((key, loss))),
                _ if is_handled || is_excluded => {}
                Some(selector) => _ = self.left_out.insert(key, Reason::Excluded(selector.clone())),
                None => _ = self.lost.entry(key).or_insert(loss),
            }
        }
    }

    /// The objects with a missing owner.
    pub fn orphans(&self) -> BTreeSet<&Bytes> {
        self.keys_with(|warning| matches!(warning, Warning::OwnerGone { .. }))
    }

    /// The warnings which say that Kubernetes will delete objects again, with their keys.
    pub fn expected_deletions(&self) -> impl Iterator<Item = (&Warning, &BTreeSet<Bytes>)> {
        self.warnings.iter().filter(|(warning, _)| match warning {
            Warning::Missing(key) => self.layout.name(key).is_some_and(|name| name.is_container()),
            _ => matches!(warning, Warning::OwnerGone { .. } | Warning::NodeGone | Warning::Expires),
        })
    }

    /// The keys of the steps that write what an API server has stored, below any prefix.
    pub(super) fn stored_objects(&self) -> Vec<Bytes> {
        let is_stored_object = |key: &[u8], value: &[u8]| {
            let has_uid = || matches!(decode(value), Decoded::Object(it) if it["metadata"]["uid"].is_string());
            self.layout.name(key).is_some() || is_encrypted(value) || is_plain_object(value) && has_uid()
        };
        let steps = self.steps.iter().filter(|(key, ..)| key.starts_with(b"/"));
        let objects = steps.filter(|(key, _, step)| matches!(step, Step::Put(value) if is_stored_object(key, value)));
        objects.map(|(key, ..)| key.clone()).collect()
    }

    /// The prefixes of the API servers whose Namespace `kube-system` the plan writes.
    pub(super) fn restored_prefixes(&self) -> BTreeSet<String> {
        let prefix = |(key, _, step): &Planned| match step {
            Step::Put(value) => prefix_of(&KeyValue { key: key.clone(), value: value.clone(), ..KeyValue::default() }),
            _ => None,
        };
        self.steps.iter().filter_map(prefix).collect()
    }

    /// Warns of those of [`Plan::stored_objects`] that are below no prefix of the plan's layout.
    pub(super) fn warn_of_unrecognized_objects(&mut self) {
        for key in self.stored_objects() {
            if self.layout.name(&key).is_none() {
                self.warn(Warning::Unchecked, &key);
            }
        }
    }

    /// Whether the plan writes Kubernetes objects as plain keys, because their prefix is not known.
    pub fn has_unrecognized_objects(&self) -> bool {
        self.warnings.get(&Warning::Unchecked).into_iter().flatten().any(|key| self.layout.name(key).is_none())
    }

    /// Whether the plan cancels the deletion of a namespace or CRD.
    pub fn cancels_deletion(&self) -> bool {
        self.warnings.contains_key(&Warning::StillDeleting)
    }

    /// Whether the key is a namespace or CRD whose deletion the plan cancels, or an object in one.
    pub(super) fn is_in_cancelled_deletion(&self, key: &Bytes) -> bool {
        let (Some(deleting), Some(name)) = (self.warnings.get(&Warning::StillDeleting), self.layout.name(key)) else {
            return false;
        };
        deleting.contains(key) || name.containers().any(|container| deleting.contains(&container))
    }

    /// Whether to apply the step even if its object was updated after the plan was made. This is so where updates by
    /// controllers are expected: when undo cancels the deletion of the object's namespace or CRD, or reverts its owner.
    pub(super) fn overwrites(&self, (key, _, step): &Planned) -> bool {
        let is_generated = || self.layout.name(key).is_some_and(|name| name.is_routine());
        let is_cancelled = *step != Step::Delete && self.is_in_cancelled_deletion(key);
        is_cancelled || self.deferred.contains(key) && is_generated()
    }

    /// Whether this step must be skipped because the keys in `skipped` were not written. That is the case if one of
    /// those keys is, or may be, an owner or claim that has to be written first.
    pub(super) fn withholds<'a>(&self, (key, ..): &Planned, skipped: impl Iterator<Item = &'a Bytes> + Clone) -> bool {
        self.deferred.contains(key) && skipped.clone().any(|key| !self.deferred.contains(key))
            || self.needs.is_unmet(&self.layout, key, skipped)
    }

    /// For a step that deletes the current object before writing the old one: whether that deletion is still allowed.
    /// It is not if somebody has edited or replaced the object since the plan was made; merely starting to delete it is
    /// harmless.
    pub(super) fn may_delete(&self, step: &Planned, current: &KeyValue) -> bool {
        let is_being_deleted = || self.overwrites(step) || Object::is_terminating(&self.layout, current);
        current.mod_revision == step.1 || current.create_revision <= self.seen && is_being_deleted()
    }

    fn keys_with(&self, wanted: fn(&Warning) -> bool) -> BTreeSet<&Bytes> {
        self.warnings.iter().filter(|(warning, _)| wanted(warning)).flat_map(|(_, keys)| keys).collect()
    }

    pub(super) fn warn(&mut self, warning: Warning, key: &Bytes) {
        self.warnings.entry(warning).or_default().insert(key.clone());
    }

    /// Warns of a key that is not restored, which makes the undo run incomplete.
    pub(super) fn skip(&mut self, warning: Warning, key: &Bytes) {
        self.warn(warning, key);
        self.not_reverted.insert(key.clone());
    }

    /// Warns about an object whose key is restored, but which cannot work or will be deleted again.
    pub(super) fn warn_unusable(&mut self, warning: Warning, key: &Bytes) {
        self.warn(warning.clone(), key);
        self.unusable.insert(key.clone(), warning);
    }

    /// Notes a key that keeps its current value, if it is a plain one that somebody has created again.
    pub(super) fn note_created_again(&mut self, scope: &Scope, old: &KeyValue, current: &KeyValue) {
        let is_lasting = old.lease == 0 && current.lease == 0 && scope.exclusion(&old.key).is_none();
        if is_lasting && old.create_revision != current.create_revision && self.layout.name(&old.key).is_none() {
            let revision = scope.member(&old.key).map_or(self.at.revision, |member| member.before);
            self.created_again.insert(Bytes::copy_from_slice(&old.key), revision);
        }
    }

    pub(super) fn leave_to_controller(&mut self, resource: &str) {
        *self.volatile.entry(resource.to_owned()).or_default() += 1;
    }
}

/// The owners or claim that must exist before an old value is written, or Kubernetes would delete the object or its
/// disk.
#[derive(Debug)]
pub(super) enum Need {
    Keys(Vec<Bytes>),
    /// The value is encrypted, so it may refer to any object that could own it.
    Hidden,
    /// An object that will not exist.
    Missing,
}

/// What the steps of a plan need from each other and from the cluster.
#[derive(Debug, Default)]
pub struct Needs {
    pub(super) by_key: BTreeMap<Bytes, Need>,
    /// The keys of the objects that the plan brings back. If such a write is skipped, the object stays missing.
    pub(super) returning: BTreeSet<Bytes>,
    /// The objects that were deleted while the undo run was interrupted.
    pub(super) deleted: BTreeSet<Bytes>,
}

impl Needs {
    /// The keys of the steps that need another object.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.by_key.keys()
    }

    /// Whether the step of `key` may be missing a dependency, given that the keys in `skipped` were not written.
    pub(super) fn is_unmet<'a>(&self, layout: &Layout, key: &Bytes, skipped: impl Iterator<Item = &'a Bytes>) -> bool {
        let (Some(need), Some(name)) = (self.by_key.get(key), layout.name(key)) else { return false };
        let is_needed = |absent: &Bytes| match need {
            Need::Keys(keys) => keys.contains(absent),
            Need::Hidden => layout.name(absent).is_some_and(|it| !it.may_be_routine() && may_own(&it, &name)),
            Need::Missing => true,
        };
        self.deleted.iter().any(is_needed) || skipped.filter(|key| self.returning.contains(*key)).any(is_needed)
    }
}
