//! Finds the owners that objects have now, and the steps that would remove the owner of an object that stays.
//!
//! The garbage collector acts on current references, whatever the plan writes later. An encrypted object hides them, so it
//! counts as owned by every object that [`may_own`] it and that existed when it could last have got an owner.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Cluster, Owners};
use crate::layout::{ADOPTED, Layout, Name, may_own};
use crate::object::Object;
use crate::plan::Candidates;

/// The encrypted objects of one resource in one namespace.
struct Hidden<'a> {
    name: Name<'a>,
    last_created: i64,
    last_written: i64,
}

impl Hidden<'_> {
    fn may_belong_to(&self, name: &Name, owner: &Object) -> bool {
        let may_be_adopted = ADOPTED.contains(&self.name.resource) || name.crd_key().is_some();
        may_own(name, &self.name) && owner.created <= if may_be_adopted { self.last_written } else { self.last_created }
    }
}

/// The objects as they are before the undo run.
pub(super) struct Current<'a> {
    pub objects: BTreeMap<&'a [u8], (Name<'a>, &'a Object)>,
    candidates: &'a Candidates,
    owners: Owners<'a>,
}

impl<'a> Current<'a> {
    pub fn new(layout: &Layout, cluster: &'a Cluster, candidates: &'a Candidates) -> Self {
        let all = cluster.objects.iter().chain(candidates.iter().map(|(key, it)| (key, &it.current)));
        let objects: BTreeMap<_, _> =
            all.filter_map(|(key, object)| Some((&key[..], (layout.name(key)?, object.as_ref()?)))).collect();
        let owners = Owners::new(layout, objects.iter().map(|(key, (_, object))| (*key, *object)));
        Current { objects, candidates, owners }
    }

    /// Whether the undo run deletes the object, or writes another one in its place.
    pub fn is_removed(&self, key: &[u8]) -> bool {
        self.candidates.get(key).is_some_and(|candidate| candidate.displaces)
    }

    /// Whether the object must still exist after the undo run, and no controller would recreate it.
    pub fn stays(&self, key: &[u8]) -> bool {
        self.objects.get(key).is_some_and(|(name, object)| {
            let is_generated = object.is_generated(name) || object.encrypted && name.may_be_routine();
            !is_generated && !object.terminating && !self.is_removed(key)
        })
    }

    /// The keys to be changed whose objects own one of these objects, directly or not, or may do so.
    pub fn owners_of(&self, mut waiting: Vec<&'a [u8]>) -> impl Iterator<Item = &'a Bytes> {
        let (mut found, mut hidden) = (BTreeSet::new(), BTreeMap::<_, BTreeMap<&str, Hidden>>::new());
        while let Some(key) = waiting.pop() {
            let Some(&(name, object)) = self.objects.get(key) else { continue };
            if object.encrypted {
                let group = hidden.entry(name.namespace).or_default().entry(name.resource);
                let group = group.or_insert(Hidden { name, last_created: 0, last_written: 0 });
                group.last_created = group.last_created.max(object.created);
                group.last_written = group.last_written.max(object.written);
            }
            let owners = object.owners.iter().filter_map(|owner| self.owners.find(&name, owner));
            waiting.extend(owners.filter(|owner| found.insert(*owner)));
        }
        let may_own_hidden = move |&(name, object): &(Name<'a>, &'a Object)| {
            let owns = |groups: &BTreeMap<&str, Hidden>| groups.values().any(|it| it.may_belong_to(&name, object));
            match name.namespace {
                Some(_) => hidden.get(&name.namespace).is_some_and(owns),
                None => hidden.values().any(owns),
            }
        };
        let is_owner = move |key: &[u8]| found.contains(key) || self.objects.get(key).is_some_and(&may_own_hidden);
        self.candidates.keys().filter(move |key| is_owner(key))
    }

    /// The proposed changes that remove an owner of an object that stays.
    pub fn owners_in_use(&self) -> Vec<Bytes> {
        let staying = self.objects.keys().copied().filter(|key| self.stays(key)).collect();
        self.owners_of(staying).filter(|key| self.is_removed(key)).cloned().collect()
    }
}
