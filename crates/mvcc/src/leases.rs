//! The lease of every put in the index, so that a read of keys without values needs no record.

use std::collections::BTreeMap;

use dolmen_types::{LeaseId, Revision};

use crate::keys::grow;

/// The lease of each key's newest put, by position of the key in its leaf. It stays when the key is deleted, for reads of
/// earlier revisions. Empty while no key of the leaf has a lease, so that most leaves need no memory for them.
///
/// They are part of the index because every change of a key needs its lease, and has already found its leaf. A separate map
/// would need another lookup per key, with cache misses.
#[derive(Debug, Default)]
pub(crate) struct Leases(Vec<Option<LeaseId>>);

impl Leases {
    pub(crate) fn get(&self, at: usize) -> Option<LeaseId> {
        self.0.get(at).copied().flatten()
    }

    /// Sets the lease of a key. `keys`: number of keys in the leaf.
    pub(crate) fn set(&mut self, at: usize, lease: Option<LeaseId>, keys: usize) {
        if self.0.is_empty() && lease.is_some() {
            self.0 = vec![None; keys];
        }
        if let Some(place) = self.0.get_mut(at) {
            *place = lease;
        }
    }

    /// Inserts the lease of a new key. `keys`: number of keys in the leaf, including the new one.
    pub(crate) fn insert(&mut self, at: usize, lease: Option<LeaseId>, keys: usize) {
        if self.0.is_empty() {
            return self.set(at, lease, keys);
        }
        grow(&mut self.0);
        self.0.insert(at, lease);
    }

    pub(crate) fn remove(&mut self, at: usize) {
        if !self.0.is_empty() {
            self.0.remove(at);
        }
    }

    pub(crate) fn split_off(&mut self, at: usize) -> Self {
        if self.0.is_empty() {
            return Self::default();
        }
        let mut right = Self(self.0.split_off(at));
        self.free_if_unused();
        right.free_if_unused();
        right
    }

    /// Appends the leases of the next leaf, which has `more` keys, to those of this leaf, which has `keys`.
    pub(crate) fn append(&mut self, keys: usize, right: &Self, more: usize) {
        if self.0.is_empty() && right.0.is_empty() {
            return;
        }
        self.0.resize(keys, None);
        self.0.extend_from_slice(&right.0);
        self.0.resize(keys + more, None);
    }

    /// Keeps the leases of the keys for which `keep` is true.
    pub(crate) fn retain(&mut self, keep: &[bool]) {
        let mut kept = keep.iter();
        self.0.retain(|_| *kept.next().unwrap_or(&true));
        self.free_if_unused();
    }

    fn free_if_unused(&mut self) {
        if self.0.iter().all(Option::is_none) {
            self.0 = Vec::new();
        }
        self.0.shrink_to_fit();
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.0.capacity() * size_of::<Option<LeaseId>>()
    }

    #[cfg(test)]
    pub(crate) fn check(&self, keys: usize) {
        assert!(self.0.is_empty() || self.0.len() == keys);
    }
}

/// The leases of puts after which their key was put again, until a compaction removes them. A put without a lease has no
/// entry.
#[derive(Debug, Default)]
pub(crate) struct EarlierLeases(BTreeMap<Revision, LeaseId>);

impl EarlierLeases {
    pub(crate) fn get(&self, put: Revision) -> Option<LeaseId> {
        self.0.get(&put).copied()
    }

    pub(crate) fn insert(&mut self, put: Option<Revision>, lease: Option<LeaseId>) {
        self.0.extend(put.zip(lease));
    }

    pub(crate) fn remove(&mut self, dead: &[Revision]) {
        for rev in dead {
            self.0.remove(rev);
        }
    }

    /// An estimate: the nodes of the map are about half full.
    pub(crate) fn heap_bytes(&self) -> usize {
        2 * self.0.len() * size_of::<(Revision, LeaseId)>()
    }
}
