//! Plans what `undo` changes, by comparing a past state with the current one, and records what is left alone and why.
//!
//! The comparison yields candidates. [`super::review`] checks them against the rest of a Kubernetes cluster, and
//! [`super::order`] puts them in an order that its controllers accept.
//!
//! A plan is determined by two revisions, the one to restore and the one at which it was made, so it can be
//! reconstructed from them: that is how an interrupted run is resumed ([`super::journal`]).

mod identity;
mod revert;
mod states;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dolmen_client::Client;
use dolmen_client::history::{ChangesRequest, Moment, Purge};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_types::{KeyRange, hex};
use sha2::{Digest, Sha256};

use self::revert::Aftermath;
pub use self::revert::Obstacle;
use self::states::{Current, Earlier, states};
use super::deletions::{self, Deletion};
use super::history::{Lookup, Past};
use super::layout::{CLAIMS, ENDPOINTS, Layout, NAMESPACES, Name, SERVICES};
use super::object::Object;
use super::review::{self, Cluster, Needs, Warning};
use super::scope::Scope;
use super::{UndoError, history, order};
use crate::kubernetes::Encryption;

/// The change of a single key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Put(Bytes),
    Delete,
}

/// A key, its current revision (0: it does not exist), and its change.
pub type Planned = (Bytes, i64, Step);
/// Keys with their values.
pub type Keys = BTreeMap<Bytes, KeyValue>;

/// A key that differs from its past state.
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
    /// The step deletes that object, or writes another one in its place.
    pub displaces: bool,
    /// The current object is marked for deletion.
    pub marked: bool,
}

impl Candidate {
    /// Whether the current object is deleted before the old one is written. Controllers take a write for an update: they
    /// would neither collect the dependents of the current object, nor forget what they know about it.
    pub fn is_recreated(&self, name: &Name) -> bool {
        // Others may hide that they own a claim, whose disk would be erased.
        let is_safe = |current: &Object| !current.encrypted || name.owns_no_claim();
        !self.delete && self.displaces && self.current.as_ref().is_some_and(is_safe)
    }

    /// Whether the step writes an object that does not exist without it.
    pub fn brings_back(&self) -> bool {
        !self.delete && (self.revision == 0 || self.displaces)
    }
}

/// Candidates by key.
pub(super) type Candidates = BTreeMap<Bytes, Candidate>;

/// The steps to restore a past state, and what is left alone.
#[derive(Debug, Default)]
pub struct Plan {
    /// The moment to restore.
    pub at: Moment,
    /// The revision at which the plan was made.
    pub seen: i64,
    pub layout: Layout,
    /// In the order of execution.
    pub steps: Vec<Planned>,
    /// Keys that begin a transaction, and the time to wait before it.
    pub pauses: BTreeMap<Bytes, Duration>,
    /// The Kubernetes objects that the steps write.
    pub objects: BTreeSet<Bytes>,
    /// Those of them whose current objects are deleted before the first step.
    pub recreated: BTreeSet<Bytes>,
    /// The objects that are written or deleted last, when their controllers have seen that their owners are reverted.
    pub deferred: BTreeSet<Bytes>,
    /// The objects that the steps delete, except those that controllers are expected to create again.
    pub unwanted: BTreeSet<Bytes>,
    /// The objects that an unfinished deletion of their namespace or CRD has not reached.
    pub survivors: BTreeSet<Bytes>,
    /// The owners and claims without which steps must not be made.
    pub needs: Needs,
    /// No step is made over a later change, as in a run of version 1.
    pub keeps_later_changes: bool,
    /// Keys that are not as asked: those whose values were thinned out, those whose steps could make Kubernetes delete
    /// something, and for a revert all that the run wrote and that no step reverts.
    pub not_reverted: BTreeSet<Bytes>,
    /// For a revert: why it must not be started.
    pub obstacle: Option<Obstacle>,
    /// Neither state has a key in scope.
    pub is_of_nothing: bool,
    /// Keys that were changed since, and are kept.
    pub changed: Vec<Bytes>,
    /// Number of keys created since.
    pub created: usize,
    pub leased: usize,
    /// Number of objects that are left to their controllers, by resource.
    pub volatile: BTreeMap<String, usize>,
    /// Objects that were being deleted at that moment and have no earlier state in the history, with their current
    /// values.
    pub terminating: BTreeMap<Bytes, Option<KeyValue>>,
    /// Number of skipped values by encryption key.
    pub unreadable: BTreeMap<Encryption, usize>,
    /// The keys that each warning is about.
    pub warnings: BTreeMap<Warning, BTreeSet<Bytes>>,
    /// Number of keys that are kept because their history was purged.
    pub forgotten: usize,
}

impl Plan {
    /// Compares the state at `at` with that at revision `seen` (0: now).
    ///
    /// # Errors
    /// The history does not reach back to one of them; no permission to read the keys; a connection error.
    pub async fn of_history(client: &Client, scope: &Scope, at: Moment, seen: i64) -> Result<Plan, UndoError> {
        let purges = client.history_coverage().await.map_err(UndoError::History)?.purges;
        Plan::of_past(client, scope, at, seen, purges).await
    }

    async fn of_past(
        past: &impl Past,
        scope: &Scope,
        at: Moment,
        seen: i64,
        purges: Vec<Purge>,
    ) -> Result<Plan, UndoError> {
        let (Earlier { at, keys: mut then, thinned }, now) = states(past, scope, at, seen).await?;
        let since = purges.into_iter().filter(|purge| purge.revision > at.revision);
        let mut comparison = Comparison::new(scope, at, now.revision);
        comparison.purged = since.map(|purge| KeyRange::parse(purge.key, purge.range_end)).collect();
        comparison.thinned = thinned;
        comparison.see_through_encryption(past, &then, &now.keys).await?;
        comparison.step_back_encrypted(past, &mut then).await?;
        if let Some(written) = scope.untouched.as_ref().filter(|_| !scope.is_version_1) {
            comparison.aftermath =
                Some(Aftermath::read(past, &scope.layout, (at.revision, written), &then, &now.keys).await?);
        }
        comparison.compare(then, now.keys);
        comparison.step_back(past).await?;
        let cluster =
            Cluster::read(past, &scope.layout, &comparison.candidates, Some(at.revision), now.revision).await?;
        Ok(comparison.finish(&cluster))
    }

    /// Like [`Plan::of_history`], for keys that were saved elsewhere at revision `at`.
    ///
    /// # Errors
    /// As for [`Plan::of_history`].
    pub async fn of_keys(
        client: &Client,
        scope: &Scope,
        at: i64,
        mut then: Keys,
        seen: i64,
    ) -> Result<Plan, UndoError> {
        let now = Current::read(client, scope, 0, seen).await?;
        then.retain(|key, _| !now.unaffected.contains(key));
        let mut comparison = Comparison::new(scope, Moment { revision: at, time: 0 }, now.revision);
        comparison.see_through_encryption(client, &then, &now.keys).await?;
        comparison.compare(then, now.keys);
        let cluster = Cluster::read(client, &scope.layout, &comparison.candidates, None, now.revision).await?;
        Ok(comparison.finish(&cluster))
    }

    /// Names the keys that the plan restores without the changes they got during `deletion`.
    pub fn warn_of_rewritten(&mut self, deletion: &Deletion) {
        for key in &deletion.rewritten {
            if self.objects.contains(key) {
                self.warn(Warning::Rewritten, key);
            }
        }
    }

    /// A hash over all changes and the revisions that they replace. In a cancelled deletion, controllers may keep
    /// updating objects, and the run replaces any revision.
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

    /// Whether the plan cancels the deletion of a namespace or CRD.
    pub fn cancels_deletion(&self) -> bool {
        self.warnings.contains_key(&Warning::StillDeleting)
    }

    /// Whether the key is that of such a namespace or CRD, or of an object in it.
    pub(super) fn is_in_cancelled_deletion(&self, key: &Bytes) -> bool {
        let (Some(deleting), Some(name)) = (self.warnings.get(&Warning::StillDeleting), self.layout.name(key)) else {
            return false;
        };
        deleting.contains(key) || name.containers().any(|container| deleting.contains(&container))
    }

    /// Whether the step is made even if the object has been updated since the plan: controllers react to a cancelled
    /// deletion, and to the revert of an owner.
    pub(super) fn overwrites(&self, (key, _, step): &Planned) -> bool {
        let is_generated = || self.layout.name(key).is_some_and(|name| name.is_routine());
        let is_cancelled = *step != Step::Delete && self.is_in_cancelled_deletion(key);
        !self.keeps_later_changes && (is_cancelled || self.deferred.contains(key) && is_generated())
    }

    /// Whether the step must not be made after those of the keys `skipped` were not: it needs one of them, or it waits for
    /// the revert of its owner, which may be one of them.
    pub(super) fn withholds<'a>(&self, (key, ..): &Planned, skipped: impl Iterator<Item = &'a Bytes> + Clone) -> bool {
        self.deferred.contains(key) && skipped.clone().any(|key| !self.deferred.contains(key))
            || self.needs.is_unmet(&self.layout, key, skipped)
    }

    /// Whether the current object of a step that recreates it may be deleted. Since the plan was made, it may have been
    /// marked for deletion, but not edited or replaced.
    pub(super) fn may_delete(&self, step: &Planned, current: &KeyValue) -> bool {
        let is_going = || self.overwrites(step) || Object::is_terminating(&self.layout, current);
        current.mod_revision == step.1 || current.create_revision <= self.seen && is_going()
    }

    fn keys_with(&self, wanted: fn(&Warning) -> bool) -> BTreeSet<&Bytes> {
        self.warnings.iter().filter(|(warning, _)| wanted(warning)).flat_map(|(_, keys)| keys).collect()
    }

    pub(super) fn warn(&mut self, warning: Warning, key: &Bytes) {
        self.warnings.entry(warning).or_default().insert(key.clone());
    }

    pub(super) fn leave_to_controller(&mut self, resource: &str) {
        *self.volatile.entry(resource.to_owned()).or_default() += 1;
    }
}

/// A plan in the making.
pub(super) struct Comparison<'a> {
    scope: &'a Scope,
    plan: Plan,
    pub candidates: Candidates,
    /// Keys whose history was purged after `at`: if one of them is missing in the past state, it may have existed
    /// anyway.
    purged: Vec<KeyRange>,
    /// Keys that existed at `at`, with values that are not known.
    thinned: Vec<Bytes>,
    /// The namespaces that have lost their default ServiceAccount. That is how an encrypted one shows that it is being
    /// deleted.
    emptied: BTreeSet<Vec<u8>>,
    /// The keys of the encrypted namespaces that the history shows as marked, with the revisions of the marks.
    marks: BTreeMap<Bytes, i64>,
    /// The keys of the encrypted objects that an earlier run has restored.
    restored: BTreeSet<Bytes>,
    /// For a revert.
    aftermath: Option<Aftermath>,
    /// The keys of the namespaces and CRDs that existed then and are being deleted now.
    deleting: BTreeSet<Bytes>,
    /// The keys of the StatefulSets, the CronJobs, and the Services that have or may have a selector.
    controlling: BTreeSet<Bytes>,
}

impl<'a> Comparison<'a> {
    pub fn new(scope: &'a Scope, at: Moment, seen: i64) -> Self {
        let plan = Plan { at, seen, layout: scope.layout.clone(), ..Plan::default() };
        let (candidates, purged, emptied, marks, restored, aftermath, deleting, controlling) = Default::default();
        let thinned = Vec::new();
        Self { scope, plan, candidates, purged, thinned, emptied, marks, restored, aftermath, deleting, controlling }
    }

    /// Infers from the history what encrypted values hide: which namespaces are marked, and which objects are the same.
    async fn see_through_encryption(&mut self, past: &impl Past, then: &Keys, now: &Keys) -> Result<(), UndoError> {
        self.marks = deletions::unfinished(past, &self.scope.layout, now, self.plan.seen).await?;
        self.restored = identity::restored(past, then, now, self.plan.seen).await?;
        Ok(())
    }

    /// Replaces encrypted namespaces that were already marked by their last version before that.
    async fn step_back_encrypted(&mut self, past: &impl Past, then: &mut Keys) -> Result<(), UndoError> {
        for (key, mark) in &self.marks {
            if *mark <= self.plan.at.revision {
                self.plan.warn(Warning::InsideDeletion, key);
                match past.look_up(key, mark - 1).await? {
                    Lookup::Found(kv) => _ = then.insert(key.clone(), kv),
                    Lookup::Thinned => self.thinned.extend(then.remove(key).map(|kv| kv.key)),
                    Lookup::Absent => {}
                }
            }
        }
        Ok(())
    }

    pub fn compare(&mut self, mut then: Keys, mut now: Keys) {
        let thinned: Vec<_> =
            std::mem::take(&mut self.thinned).into_iter().map(|key| (now.get(&key).cloned(), key)).collect();
        if self.scope.crd.is_some() {
            self.keep_owned(&mut then, &mut now);
        }
        self.plan.is_of_nothing = then.is_empty() && now.is_empty() && thinned.is_empty();
        let gone = then.keys().filter(|key| !now.contains_key(*key)).filter_map(|key| self.scope.layout.name(key));
        self.emptied =
            gone.filter(|name| name.is_default_account()).filter_map(|name| name.namespace.map(Vec::from)).collect();
        let layout = &self.scope.layout;
        let controls = |kv: &&KeyValue| match layout.name(&kv.key).map(|name| name.resource) {
            Some(SERVICES) => Object::read(layout, kv).is_some_and(|it| it.has_selector || it.encrypted),
            resource => matches!(resource, Some("statefulsets" | "cronjobs")),
        };
        self.controlling = now.values().filter(controls).map(|kv| kv.key.clone()).collect();
        let in_both = || now.values().filter(|kv| then.contains_key(&kv.key));
        let containers = in_both().filter(|kv| layout.name(&kv.key).is_some_and(|name| name.is_container()));
        self.deleting = containers.filter(|kv| self.is_marked(kv)).map(|kv| kv.key.clone()).collect();
        let is_at_risk = |name: Name| !name.may_be_routine() && self.is_being_emptied(&name);
        let survivors = in_both().filter(|kv| layout.name(&kv.key).is_some_and(is_at_risk) && !self.is_marked(kv));
        self.plan.survivors = survivors.map(|kv| kv.key.clone()).collect();
        for (current, key) in thinned {
            now.remove(&key);
            self.judge_thinned(key, current);
        }
        for (key, then) in then {
            let current = now.remove(&key);
            self.judge(key, Some(then), current);
        }
        for (key, current) in now {
            self.judge(key, None, Some(current));
        }
    }

    /// Whether a current object is waiting for its deletion.
    fn is_marked(&self, kv: &KeyValue) -> bool {
        let is_reached = |name: Name| match name.resource {
            _ if name.namespace.is_some_and(|namespace| self.emptied.contains(namespace)) => true,
            NAMESPACES => self.marks.contains_key(&kv.key),
            "pods" => name.namespace_key().is_some_and(|namespace| self.marks.contains_key(&namespace)),
            _ => false,
        };
        let is_reached = self.scope.layout.name(&kv.key).is_some_and(is_reached);
        Object::read(&self.scope.layout, kv).is_some_and(|now| now.terminating || now.encrypted && is_reached)
    }

    fn is_being_emptied(&self, name: &Name) -> bool {
        !self.deleting.is_empty() && name.containers().any(|key| self.deleting.contains(&key))
    }

    /// Narrows both states to the keys that the scope names, and the deleted objects that those owned.
    fn keep_owned(&mut self, then: &mut Keys, now: &mut Keys) {
        let (scope, layout) = (self.scope, &self.scope.layout);
        let (mut owners, mut owned, mut hidden) = (Vec::new(), BTreeMap::<String, Vec<_>>::new(), Vec::new());
        let is_deleted = |then: &KeyValue| {
            now.get(&then.key).is_none_or(|now| now.value != then.value && Object::is_terminating(layout, now))
        };
        for (key, kv) in then.iter().filter(|(key, kv)| scope.names(key) || is_deleted(kv)) {
            let Some(object) = Object::read(layout, kv) else { continue };
            if scope.names(key) {
                owners.push(object.uid);
            } else if object.encrypted {
                hidden.extend(layout.name(key).filter(|name| !name.is_routine()).map(|_| key));
            } else {
                for owner in object.owners {
                    owned.entry(owner.uid).or_default().push((key.clone(), object.uid.clone()));
                }
            }
        }
        hidden.into_iter().for_each(|key| self.plan.warn(Warning::MaybeOwned, key));
        let mut kept = BTreeSet::new();
        while let Some(uid) = owners.pop() {
            for (key, uid) in owned.remove(&uid).unwrap_or_default() {
                kept.insert(key);
                owners.push(uid);
            }
        }
        for keys in [then, now] {
            keys.retain(|key, _| scope.names(key) || kept.contains(key));
        }
    }

    /// A key whose earlier value is not known has changed since, and is left as it is. That is an exception unless the plan
    /// would have left it anyway.
    fn judge_thinned(&mut self, key: Bytes, now: Option<KeyValue>) {
        let (scope, name) = (self.scope, self.scope.layout.name(&key));
        let is_doomed = name.is_some_and(|name| self.is_being_emptied(&name));
        let is_kept = !scope.exact && !is_doomed && now.as_ref().is_some_and(|now| !self.is_marked(now));
        let is_volatile = |name: &Name| matches!(name.resource, "events" | "leases") || is_kept && name.is_routine();
        if let Some(name) = name.filter(|name| !scope.with_volatile && is_volatile(name)) {
            self.plan.leave_to_controller(name.resource);
        } else if is_kept {
            self.plan.changed.push(key);
        } else if !scope.with_leased && now.is_some_and(|now| now.lease != 0) {
            self.plan.leased += 1;
        } else {
            self.plan.warn(Warning::Thinned, &key);
            self.plan.not_reverted.insert(key);
        }
    }

    fn judge(&mut self, key: Bytes, then: Option<KeyValue>, now: Option<KeyValue>) {
        let scope = self.scope;
        let revision = now.as_ref().map_or(0, |kv| kv.mod_revision);
        let name = scope.layout.name(&key);
        let object = then.as_ref().or(now.as_ref()).and_then(|kv| Object::read(&scope.layout, kv));
        let was_terminating = then.is_some() && object.as_ref().is_some_and(|object| object.terminating);
        // An unchanged object has to be restored if it has been waiting for its deletion since then.
        if then.as_ref().map(|kv| &kv.value) == now.as_ref().map(|kv| &kv.value) && !was_terminating {
            return;
        }
        let marked = now.as_ref().is_some_and(|now| self.is_marked(now));
        // It has lost its pods to the deletion of its namespace, and could not replace them.
        let is_stalled = name.is_some_and(|name| {
            (name.expects_pods() || name.resource == "statefulsets") && self.is_being_emptied(&name)
        });
        let plan = &mut self.plan;
        if let Some(untouched) = &scope.untouched {
            plan.not_reverted.insert(key.clone());
            let is_maintained = self.aftermath.as_ref().is_some_and(|it| it.maintained.contains(&key));
            if untouched.get(&key) != Some(&revision) && !is_maintained {
                return plan.changed.push(key);
            }
        }
        if then.is_none() && self.purged.iter().any(|keys| keys.contains(&key)) {
            plan.forgotten += 1;
            return;
        }
        // An object that is waiting for its deletion counts as deleted.
        let is_kept = !scope.exact && now.is_some() && (then.is_none() || !marked && !is_stalled);
        let is_same = |current: &Object| match (&then, &now, &object) {
            (Some(_), _, Some(old)) if !old.encrypted && !current.encrypted => old.uid == current.uid,
            (Some(then), Some(now), _) => then.create_revision == now.create_revision || self.restored.contains(&key),
            _ => false,
        };
        let is_routine = |name: &Name| match (name.possible_controller(), &object) {
            (None, _) => name.is_routine(),
            (Some(_), Some(object)) if name.resource != ENDPOINTS && !object.encrypted => !object.owners.is_empty(),
            (Some(controller), _) => self.controlling.contains(&controller),
        };
        if let Some(name) = name.filter(|_| !scope.with_volatile)
            && (name.resource == "events" || is_kept && is_routine(&name))
        {
            return plan.leave_to_controller(name.resource);
        }
        if is_kept && then.is_some() {
            let current = now.as_ref().and_then(|now| Object::read(&scope.layout, now));
            if let (Some(name), Some(current)) = (name, current) {
                let is_same = is_same(&current);
                let has_old_volume =
                    current.volume().is_some() && current.volume() == object.as_ref().and_then(Object::volume);
                if !is_same {
                    let has_new_volume = name.resource == CLAIMS && !has_old_volume;
                    plan.warn(if has_new_volume { Warning::ClaimReplaced } else { Warning::Replaced }, &key);
                }
                let is_updated = is_same || now.as_ref().is_some_and(|now| now.create_revision != revision);
                if current.encrypted && name.is_container() && is_updated {
                    plan.warn(Warning::MaybeDeleting, &key);
                }
            }
            plan.changed.push(key);
        } else if is_kept {
            plan.created += 1;
        } else if !scope.with_leased && [&then, &now].into_iter().flatten().any(|kv| kv.lease != 0) {
            plan.leased += 1;
        } else if was_terminating {
            if name.is_some_and(|name| name.is_container()) {
                plan.warn(Warning::InsideDeletion, &key);
            }
            plan.terminating.insert(key, now);
        } else {
            let delete = then.is_none();
            if self.deleting.contains(&key) {
                plan.warn(Warning::StillDeleting, &key);
            }
            let needs_reset = is_stalled && name.is_some_and(|name| name.expects_pods());
            let current = now.as_ref().and_then(|now| Object::read(&scope.layout, now));
            let displaces = current.as_ref().is_some_and(|current| needs_reset || !is_same(current));
            let candidate = |kv| Candidate { kv, delete, revision, object, current, displaces, marked };
            self.candidates.extend(then.or(now).map(|kv| (key, candidate(kv))));
        }
    }

    /// Replaces objects that were already being deleted by their last version before that.
    async fn step_back(&mut self, past: &impl Past) -> Result<(), UndoError> {
        let (layout, mut marks) = (&self.scope.layout, BTreeMap::new());
        for (key, range_end) in history::ranges_by_folder(self.plan.terminating.keys()) {
            let request = ChangesRequest { key, range_end, to: Some(self.plan.at), ..ChangesRequest::default() };
            past.each_change(request, |change| {
                let kv = change.kv.unwrap_or_default();
                let Some((key, _)) = self.plan.terminating.get_key_value(&kv.key) else { return };
                if !change.deleted && Object::is_terminating(layout, &kv) {
                    marks.entry(key.clone()).or_insert(kv.mod_revision);
                } else {
                    marks.remove(key);
                }
            })
            .await?;
        }
        // The version before the mark may be older than the first change in the history.
        for (key, mark) in marks {
            match past.look_up(&key, mark - 1).await? {
                Lookup::Found(then) if !Object::is_terminating(layout, &then) => {
                    let now = self.plan.terminating.remove(&key).flatten();
                    self.judge(key, Some(then), now);
                }
                Lookup::Thinned => {
                    let now = self.plan.terminating.remove(&key).flatten();
                    self.judge_thinned(key, now);
                }
                Lookup::Found(_) | Lookup::Absent => {}
            }
        }
        Ok(())
    }

    pub fn finish(self, cluster: &Cluster) -> Plan {
        let Comparison { scope, mut plan, mut candidates, aftermath, .. } = self;
        review::review(scope, cluster, &mut candidates, &mut plan);
        for (key, candidate) in &candidates {
            plan.survivors.remove(key);
            plan.not_reverted.remove(key);
            let Some(name) = scope.layout.name(key).filter(|_| candidate.object.is_some()) else { continue };
            if candidate.is_recreated(&name) && !scope.continues_version_1 {
                plan.recreated.insert(key.clone());
            }
            if !candidate.delete {
                plan.objects.insert(key.clone());
            } else if name.expects_pods() || !name.may_be_routine() {
                plan.unwanted.insert(key.clone());
            }
        }
        plan.keeps_later_changes = scope.continues_version_1;
        if !scope.is_version_1 && !scope.continues_version_1 {
            plan.deferred = order::deferred(&scope.layout, &candidates);
        }
        (plan.steps, plan.pauses) = order::steps(&scope.layout, &candidates, &plan.deferred);
        plan.obstacle = aftermath.and_then(|aftermath| aftermath.obstacle(&plan));
        plan
    }
}

#[cfg(test)]
mod tests;
