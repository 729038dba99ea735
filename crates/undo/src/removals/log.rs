//! Records the state of each version of a key, and groups the deletions into removals.

use std::collections::BTreeMap;

use bytes::Bytes;
use dolmen_kubernetes::is_encrypted;
use dolmen_proto::mvccpb::KeyValue;

use super::{Cause, Removal, Removals};
use crate::layout::{API_SERVICES, CLAIMS, ENDPOINTS, Layout, Name, TRANSIENT, VOLUMES, deletion_cascades, is_record};
use crate::object::Object;
use crate::scope::Scope;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Present,
    /// The object is encrypted, and of a kind that gets a `deletionTimestamp` before it is deleted.
    MaybeMarked,
    Marked,
    Deleted,
}

#[derive(Clone, Copy, Debug)]
struct Version {
    revision: i64,
    created: i64,
    state: State,
    is_routine: bool,
}

/// The deletion of one key.
struct KeyDeletion<'a> {
    key: &'a Bytes,
    /// The key's versions from its creation, as far as they are known, to its deletion.
    generation: &'a [Version],
    /// The revision that set the object's `deletionTimestamp`, or else the one that deleted the key.
    begun: i64,
    /// `i64::MAX`: the object is terminating, and its key is not deleted yet.
    ended: i64,
    is_missing: bool,
}

/// The known versions of keys, without their values.
#[derive(Default)]
pub(crate) struct Log {
    versions: BTreeMap<Bytes, Vec<Version>>,
    /// The uids of the terminating namespaces, CRDs and Helm records, by the revisions of these versions.
    uids: BTreeMap<i64, String>,
}

impl Log {
    /// Adds a version, in any order. Of a deletion, only the key and `mod_revision` count.
    pub fn add(&mut self, scope: &Scope, kv: &KeyValue, is_deletion: bool) {
        let (layout, is_named) = (&scope.layout, scope.single_keys().any(|key| *key == kv.key));
        let name = layout.name(&kv.key);
        if is_record(&kv.key) || layout.is_internal(&kv.key) || !is_named && name.is_some_and(|it| it.is_routine()) {
            return;
        }
        let gets_mark = name.is_some_and(|name| deletion_cascades(&name) || matches!(name.resource, CLAIMS | VOLUMES));
        let state = if is_deletion {
            State::Deleted
        } else if Object::is_terminating(layout, kv) {
            State::Marked
        } else if gets_mark && kv.version > 1 && is_encrypted(&kv.value) {
            State::MaybeMarked
        } else {
            State::Present
        };
        if state == State::Marked && name.is_some_and(|name| deletion_cascades(&name)) {
            self.uids.extend(Object::read(layout, kv).map(|object| (kv.mod_revision, object.uid)));
        }
        let is_routine = kv.lease != 0 || !is_named && !is_deletion && is_generated(layout, kv);
        let version = Version { revision: kv.mod_revision, created: kv.create_revision, state, is_routine };
        // Copy the key, because it may share a buffer with the value and keep that in memory.
        let versions = self.versions.entry(Bytes::copy_from_slice(&kv.key)).or_default();
        match versions.binary_search_by_key(&version.revision, |known| known.revision) {
            Ok(at) => versions[at] = version,
            // Keep only the last of consecutive updates, so that memory use does not grow with their number.
            Err(at @ 1..) if state == State::Present && versions[at - 1].state == state => versions[at - 1] = version,
            Err(at) => versions.insert(at, version),
        }
    }

    /// The deleted or terminating keys that have no version known to be without a `deletionTimestamp`, each with the
    /// revision of its first known change.
    pub fn incomplete(&self) -> BTreeMap<Bytes, i64> {
        let is_incomplete = |key: &Bytes, first: &Version| first.state != State::Present && self.has_removal(key);
        let firsts = self.versions.iter().map(|(key, versions)| (key, &versions[0]));
        firsts.filter(|(key, first)| is_incomplete(key, first)).map(|(key, it)| (key.clone(), it.revision)).collect()
    }

    fn has_removal(&self, key: &Bytes) -> bool {
        self.versions.get(key).into_iter().flatten().any(|it| matches!(it.state, State::Marked | State::Deleted))
    }

    /// `oldest`: the oldest revision that is not compacted.
    pub fn removals(&self, scope: &Scope, oldest: i64) -> Removals {
        let mut found = Removals { oldest, searched_after: oldest, ..Removals::default() };
        let mut deletions = self.deletions();
        // If the revision that set an object's `deletionTimestamp` is compacted, the terminating object can still be
        // read up to its removal.
        for deletion in deletions.iter_mut().filter(|it| it.begun <= oldest && it.ended < i64::MAX) {
            if !scope.layout.name(deletion.key).is_some_and(|name| deletion_cascades(&name)) {
                deletion.begun = deletion.ended;
            }
        }
        for ((begun, cause), members) in group(&scope.layout, &deletions) {
            // Some objects of a namespace may still be recoverable although the revision of its deletion timestamp is
            // compacted.
            if begun <= oldest && !matches!(cause, Cause::Mark(_)) {
                continue;
            }
            let (inside, outside): (Vec<_>, Vec<_>) = members.into_iter().partition(|it| scope.names(it.key));
            if !inside.is_empty() {
                found.list.push(self.removal(begun, cause, &inside));
            } else if cause != Cause::Routine && outside.iter().any(|it| it.is_missing) {
                found.elsewhere.push(self.removal(begun, cause, &outside));
            }
        }
        // A revision that deleted keys both with and without a lease was a request, not a lease expiry.
        found.list.dedup_by(|next, first| {
            next.before == first.before && next.cause == Cause::Routine && scope.single_keys().next().is_none()
        });
        if !scope.with_leased && found.list.iter().any(|it| it.cause != Cause::Routine) {
            found.list.retain(|it| it.cause != Cause::Routine);
        }
        let current = self.versions.iter().filter_map(|(key, versions)| Some((key, versions.last()?)));
        let overwritten = current.filter(|(key, it)| {
            it.state == State::Present && !it.is_routine && it.revision > it.created.max(oldest) && scope.names(key)
        });
        found.overwritten =
            overwritten.max_by_key(|(_, it)| it.revision).map(|(key, it)| (key.clone(), it.revision - 1));
        found
    }

    fn removal(&self, begun: i64, cause: Cause, members: &[&KeyDeletion]) -> Removal {
        let mut keys: Vec<Bytes> = members.iter().map(|it| it.key.clone()).collect();
        keys.dedup();
        let missing = members.iter().filter(|it| it.is_missing).count();
        let revisions = members.iter().flat_map(|it| it.generation).flat_map(|it| [it.created, it.revision]);
        let written = revisions.filter(|revision| *revision < begun).max().unwrap_or(0);
        let uid = self.uids.get(&begun).cloned().unwrap_or_default();
        Removal { before: begun - 1, cause, keys, missing, written, uid }
    }

    /// In the order of keys.
    fn deletions(&self) -> Vec<KeyDeletion<'_>> {
        let is_deleting = |it: &&Version| matches!(it.state, State::Marked | State::Deleted);
        let mut deletions = Vec::new();
        for (key, versions) in &self.versions {
            for generation in versions.split_inclusive(|it| it.state == State::Deleted) {
                let Some(first) = generation.iter().rev().take_while(is_deleting).last() else { continue };
                let ended =
                    generation.last().filter(|it| it.state == State::Deleted).map_or(i64::MAX, |it| it.revision);
                let is_missing = versions.last().is_some_and(|newest| newest.revision <= ended);
                deletions.push(KeyDeletion { key, generation, begun: first.revision, ended, is_missing });
            }
        }
        deletions
    }
}

/// Groups deletions by the revision at which their cause began.
fn group<'a>(layout: &Layout, deletions: &'a [KeyDeletion<'a>]) -> BTreeMap<(i64, Cause), Vec<&'a KeyDeletion<'a>>> {
    // The deletions that cause other deletions, by the key of the namespace or CRD. A Helm uninstall is listed under
    // its namespace.
    let mut marks = BTreeMap::<Bytes, Vec<&KeyDeletion>>::new();
    let mut newest_records = BTreeMap::<String, u64>::new();
    for deletion in deletions {
        let Some(name) = layout.name(deletion.key).filter(deletion_cascades) else { continue };
        if deletion.begun < deletion.ended {
            marks.entry(name.namespace_key().unwrap_or_else(|| deletion.key.clone())).or_default().push(deletion);
        }
        if let Some((release, number)) = name.helm_record() {
            let newest = newest_records.entry(release).or_default();
            *newest = number.max(*newest);
        }
    }
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for deletion in deletions {
        let name = layout.name(deletion.key);
        let places = name.iter().flat_map(Name::containers).chain([deletion.key.clone()]);
        let candidates = places.filter_map(|key| marks.get(&key)).flatten();
        let mark = candidates.filter(|mark| follows(layout, deletion, mark)).min_by_key(|mark| mark.begun);
        let mut join = |begun, cause| groups.entry((begun, cause)).or_default().push(deletion);
        if deletion.generation.iter().rfind(|it| it.state != State::Deleted).is_some_and(|it| it.is_routine) {
            join(deletion.begun, Cause::Routine);
        } else if let Some(mark) = mark {
            join(mark.begun, Cause::Mark(mark.key.clone()));
        } else {
            join(deletion.begun, Cause::Request);
            // How many of the last encrypted writes may have begun the deletion. Helm sets `uninstalling` only on its
            // newest release record, and only namespaces and CRDs are often written again while terminating.
            let possible_marks = match name.and_then(|name| name.helm_record()) {
                Some((release, number)) => usize::from(newest_records[&release] == number),
                None if name.is_some_and(|name| name.is_container()) => usize::MAX,
                None => 1,
            };
            for write in
                deletion.generation.iter().rev().filter(|it| it.state == State::MaybeMarked).take(possible_marks)
            {
                join(write.revision, Cause::EncryptedWrite);
            }
        }
    }
    groups
}

/// Whether a key in the namespace or CRD of `mark` was deleted as part of the deletion that `mark` began.
fn follows(layout: &Layout, deletion: &KeyDeletion, mark: &KeyDeletion) -> bool {
    let release = |key: &Bytes| Some(layout.name(key)?.helm_record()?.0);
    let is_meanwhile = (mark.begun..=mark.ended).contains(&deletion.begun);
    match (release(mark.key), release(deletion.key)) {
        (None, _) => is_meanwhile,
        (Some(marked), Some(own)) => {
            marked == own && deletion.generation[0].created < mark.begun && deletion.begun >= mark.begun
        }
        (Some(_), None) => is_meanwhile && !layout.name(deletion.key).is_some_and(|name| name.is_container()),
    }
}

/// Whether controllers create and delete an object in normal operation. Few objects have to be decoded for that.
fn is_generated(layout: &Layout, kv: &KeyValue) -> bool {
    const OWNED_BY_POD: &[u8] = br#""kind":"Pod""#;
    let Some(name) = layout.name(&kv.key) else { return false };
    let object = || Object::read(layout, kv).unwrap_or_default();
    match name.resource {
        ENDPOINTS => object().is_by_kubernetes,
        API_SERVICES => object().is_built_in,
        // Custom resources that a pod owns, such as a network plugin's endpoints, come and go with the pod.
        _ if name.crd_key().is_some() => {
            kv.value.windows(OWNED_BY_POD.len()).any(|part| part == OWNED_BY_POD)
                && object().owners.iter().any(|owner| owner.kind == "Pod")
        }
        resource => TRANSIENT.contains(&resource) || name.may_be_routine() && object().is_generated(&name),
    }
}
