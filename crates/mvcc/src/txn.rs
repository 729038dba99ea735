//! Requests that change the store.

use std::ops::ControlFlow;

use bytes::Bytes;
use dolmen_revlog::NewRecord;
use dolmen_types::{KeyRange, LeaseId, NEVER_COMPACTED, Revision};
use parking_lot::RwLockWriteGuard;

use crate::budget::Budget;
use crate::kv::{KeyValueRef, leading_key, put_key};
use crate::range::{Meta, RangeError, RangeOptions, RangeResult, RangeSlices, Source, bounds, resolve};
use crate::state::{Found, NOW, Slot};
use crate::store::{Head, Inner, Pending, SuspendedTxn, Writer};

/// Additional cost of deleting a key with a lease, which the lessor has to look up.
const LEASE_COST: usize = 256;

/// A deleted key.
struct Deleted {
    slot: Slot,
    key_len: usize,
    /// The end of its payload in the buffer.
    end: usize,
    /// The previous state of the key, and its lease.
    before: Found,
    lease: Option<LeaseId>,
}

/// The keys deleted by one operation, in order.
struct Tombstones {
    first: Revision,
    /// One buffer for all payloads, because small allocations would dominate the cost of deletions.
    payloads: Vec<u8>,
    deleted: Vec<Deleted>,
}

impl Tombstones {
    fn add(&mut self, key: &[u8], before: Found, lease: Option<LeaseId>) -> Slot {
        let rev = Revision::new(self.first.main, self.first.sub + self.deleted.len() as i64);
        let slot = Slot::new(rev, true).expect("a request has fewer than 2^31 changes");
        put_key(&mut self.payloads, key);
        self.deleted.push(Deleted { slot, key_len: key.len(), end: self.payloads.len(), before, lease });
        slot
    }
}

/// A change of a key, as the watch hub and the lessor need it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub rev: Revision,
    pub tombstone: bool,
    /// Shares the buffer of the payload: copy it to keep it for long.
    pub key: Bytes,
    /// The encoded `KeyValue`; that of a tombstone only has the key.
    pub payload: Bytes,
    /// Length of the value in bytes; 0 for a tombstone.
    pub value_len: usize,
    /// 0 for a tombstone.
    pub create: i64,
    /// 0 for a tombstone.
    pub version: i64,
    pub lease: Option<LeaseId>,
    /// The key's lease before this change.
    pub prev_lease: Option<LeaseId>,
    /// Main revision of the key before this change; 0 if it did not exist.
    pub prev_mod: i64,
    /// The same revision with its sub revision, for [`Txn::payload`] and [`crate::Reader::payload`].
    pub prev_rev: Revision,
}

/// A request that may change the store. All its changes have the same main revision, which is the current one plus 1, and
/// become visible to readers together when it is finished or dropped. Changes are never rolled back, but see
/// [`Txn::abandon`].
///
/// Its own reads see its changes. It holds the store's lock; a long request releases it between steps
/// ([`Txn::suspend`]).
pub struct Txn<'s> {
    inner: RwLockWriteGuard<'s, Inner>,
    writer: &'s mut Writer,
    main: i64,
    changes: Vec<Change>,
    subs: i64,
    /// The position of its first record in the next batch.
    first_record: usize,
    /// The changes must not become visible, or not yet.
    hidden: bool,
}

impl<'s> Txn<'s> {
    pub(crate) fn new(inner: RwLockWriteGuard<'s, Inner>, writer: &'s mut Writer) -> Self {
        let main = inner.current.checked_add(1).expect("there are fewer than 2^63 revisions");
        Self::at(inner, writer, main, 0)
    }

    pub(crate) fn resume(inner: RwLockWriteGuard<'s, Inner>, writer: &'s mut Writer, open: &SuspendedTxn) -> Self {
        Self::at(inner, writer, open.main, open.subs)
    }

    fn at(inner: RwLockWriteGuard<'s, Inner>, writer: &'s mut Writer, main: i64, subs: i64) -> Self {
        let first_record = writer.records.len();
        Self { inner, writer, main, changes: Vec::new(), subs, first_record, hidden: false }
    }

    /// The revision seen by this request's reads: the current one, plus 1 once something was changed.
    pub fn revision(&self) -> i64 {
        if self.subs > 0 { self.main } else { self.main - 1 }
    }

    /// The revision before the request.
    pub fn base_revision(&self) -> i64 {
        self.main - 1
    }

    /// `None` if there has never been a compaction.
    pub fn compact_revision(&self) -> Option<i64> {
        self.inner.compact
    }

    /// The changes made since the request began or was last resumed.
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// Checks the revision of a range as etcd does before it executes a transaction: it must be 0, or between the compact
    /// revision and the current one. So a negative one is `Compacted` once there has been a compaction.
    ///
    /// # Errors
    /// `FutureRevision`, `Compacted`.
    pub fn check_revision(&self, revision: i64) -> Result<(), RangeError> {
        check_revision(revision, self.revision(), self.inner.compact)
    }

    /// Reads a range, including this request's changes.
    ///
    /// # Errors
    /// `Compacted` and `FutureRevision`; any other error means that the store is damaged.
    pub fn range(&self, range: &KeyRange, options: &RangeOptions) -> Result<RangeResult, RangeError> {
        let source = Source {
            index: &self.inner.index,
            current: self.revision(),
            floor: self.inner.floor(),
            pending: |rev| self.inner.pending(rev),
            read: &|revs, take| Ok(self.inner.log.view().read_first(revs, take)?),
            index_only: false,
        };
        let mut read = RangeSlices::new(range, options);
        loop {
            if let Some(result) = read.step(&source, &mut options.allow(Budget::unlimited()))? {
                return Ok(result);
            }
        }
    }

    /// Prepares a read with the result that [`Txn::range`] would have now. Run it with [`crate::ReadTxn::read_some`] on the
    /// state of the store right after this request.
    ///
    /// # Errors
    /// `Compacted` and `FutureRevision`.
    pub fn read_later(&self, range: &KeyRange, options: &RangeOptions) -> Result<RangeSlices, RangeError> {
        let revision = self.revision();
        let mut at = resolve(options.revision, revision, self.inner.floor())?;
        if at.main == self.main {
            // Exclude changes that this request makes later.
            at.sub = self.subs - 1;
        }
        Ok(RangeSlices::after(range, options, at, revision))
    }

    /// The current state of a key, including this request's changes.
    pub fn get(&self, key: &[u8]) -> Option<Found> {
        self.inner.index.get(key, NOW)
    }

    /// The current lease of a key, including this request's changes.
    pub fn lease(&self, key: &[u8]) -> Option<LeaseId> {
        self.inner.index.lease(key)
    }

    /// The encoded `KeyValue` of a revision that a read or change of this request has returned.
    ///
    /// # Errors
    /// `Lost` and `Log`: the store is damaged.
    pub fn payload(&self, rev: Revision) -> Result<Bytes, RangeError> {
        self.read(rev, true)
    }

    fn read(&self, rev: Revision, may_wait: bool) -> Result<Bytes, RangeError> {
        match self.inner.pending(rev) {
            Some(payload) => Ok(payload),
            None => self.inner.log.read(rev, may_wait)?.ok_or(RangeError::Lost(rev)),
        }
    }

    /// Visits the current keys of a range in key order, until `visit` breaks, as needed for compares. Values and leases are
    /// available from [`Txn::payload`] of [`Meta::modified`].
    pub fn for_each_meta(&self, range: &KeyRange, mut visit: impl FnMut(Meta<'_>) -> ControlFlow<()>) {
        let mut show = |key: &[u8], found: Found| {
            visit(Meta { key, create_revision: found.create, version: found.version, modified: found.modified })
        };
        if let KeyRange::Single(key) = range {
            if let Some(found) = self.get(key) {
                let _ = show(key, found);
            }
            return;
        }
        let ((low, high), mut buffer) = (bounds(range), Vec::new());
        let _ = self.inner.index.range(&low, high.as_deref(), NOW, |key, found| {
            key.write(&mut buffer);
            show(&buffer, found)
        });
    }

    fn next(&mut self, tombstone: bool) -> Slot {
        let rev = Revision::new(self.main, self.subs);
        self.subs += 1;
        Slot::new(rev, tombstone).expect("a request has fewer than 2^31 changes")
    }

    /// Sets a key and its lease; `None` detaches it from its current one. Returns the previous state of the key, `None` if
    /// it is new.
    pub fn put(&mut self, key: &Bytes, value: &[u8], lease: Option<LeaseId>) -> Option<Found> {
        let slot = self.next(false);
        let (found, before, prev_lease) = self.inner.index.put(key, slot, lease);
        let payload = KeyValueRef {
            key,
            create_revision: found.create,
            mod_revision: self.main,
            version: found.version,
            value,
            lease: lease.map_or(0, LeaseId::get),
        }
        .encode();
        self.record(slot, key.len(), payload, Some((&found, value.len())), lease, prev_lease, before);
        before
    }

    /// Sets a key with the create revision and the version that it has in another store.
    pub fn put_copy(&mut self, key: &Bytes, value: &[u8], lease: Option<LeaseId>, create: i64, version: i64) {
        let (before, prev_lease, slot) = (self.get(key), self.lease(key), self.next(false));
        let head = Head { rev: slot.rev(), tombstone: false, create, version, lease, key: key.clone() };
        self.inner.index.replay(&head, slot, 0, &mut Vec::new());
        let (mod_revision, id) = (self.main, lease.map_or(0, LeaseId::get));
        let payload = KeyValueRef { key, create_revision: create, mod_revision, version, value, lease: id }.encode();
        let found = Found { modified: head.rev, create, version };
        self.record(slot, key.len(), payload, Some((&found, value.len())), lease, prev_lease, before);
    }

    /// Deletes all keys of a range, and returns them in key order.
    pub fn delete_range(&mut self, range: &KeyRange) -> Vec<Bytes> {
        let before = self.changes.len();
        let left = self.delete_some(range, None, &mut Budget::unlimited());
        debug_assert!(left.is_none(), "the budget is unlimited");
        self.changes[before..].iter().map(|change| change.key.clone()).collect()
    }

    /// Deletes keys of a range in key order, from `from` on (`None`: the first), until the budget is spent. Returns the key
    /// at which to continue; `None` at the end.
    pub fn delete_some(&mut self, range: &KeyRange, from: Option<Bytes>, budget: &mut Budget) -> Option<Bytes> {
        let (low, high) = bounds(range);
        let (low, mut tombstones) = (from.unwrap_or(low), self.tombstones());
        let next = self.inner.index.tombstones(&low, high.as_deref(), |key, before, lease| {
            if budget.is_spent() {
                return None;
            }
            budget.spend(2 * key.len() + lease.map_or(0, |_| LEASE_COST));
            Some(tombstones.add(key, before, lease))
        });
        self.record_deleted(tombstones);
        next
    }

    /// Deletes those of the given keys that exist. The keys must be in order.
    pub fn delete_keys(&mut self, keys: &[Bytes]) {
        let mut tombstones = self.tombstones();
        self.inner.index.tombstones_of(keys, |key, before, lease| tombstones.add(key, before, lease));
        self.record_deleted(tombstones);
    }

    fn tombstones(&self) -> Tombstones {
        Tombstones { first: Revision::new(self.main, self.subs), payloads: Vec::new(), deleted: Vec::new() }
    }

    fn record_deleted(&mut self, Tombstones { payloads, deleted, .. }: Tombstones) {
        self.subs += deleted.len() as i64;
        let payloads = Bytes::from(payloads);
        let mut start = 0;
        for Deleted { slot, key_len, end, before, lease } in deleted {
            let payload = payloads.slice(start..end);
            start = end;
            self.record(slot, key_len, payload, None, None, lease, Some(before));
        }
    }

    /// Records a change for the log and the caller.
    #[allow(clippy::too_many_arguments)]
    fn record(
        &mut self,
        slot: Slot,
        key_len: usize,
        payload: Bytes,
        put: Option<(&Found, usize)>,
        lease: Option<LeaseId>,
        prev_lease: Option<LeaseId>,
        before: Option<Found>,
    ) {
        let key = leading_key(&payload, key_len);
        let (rev, tombstone) = (slot.rev(), slot.tombstone());
        let (create, version, value_len) = put.map_or((0, 0, 0), |(found, len)| (found.create, found.version, len));
        self.inner.pending.push(Pending { rev, tombstone, payload: payload.clone() });
        self.writer.records.push(NewRecord {
            rev,
            tombstone,
            create,
            version,
            lease: lease.map_or(0, LeaseId::get),
            key: key.clone(),
            payload: payload.clone(),
        });
        let prev_rev = before.map(|found| found.modified).unwrap_or_default();
        self.changes.push(Change {
            rev,
            tombstone,
            key,
            payload,
            value_len,
            create,
            version,
            lease,
            prev_lease,
            prev_mod: prev_rev.main,
            prev_rev,
        });
    }

    /// Pauses the request: releases the lock, and keeps the changes, which readers do not see yet. Returns the changes
    /// made since it began or was last resumed. Continue with [`crate::Store::resume`].
    pub fn suspend(mut self) -> Vec<Change> {
        let records = self.writer.records.split_off(self.first_record);
        self.writer.open = Some(SuspendedTxn { main: self.main, subs: self.subs, records });
        self.hidden = true;
        // A plain unlock is not fair: the request could resume, again and again, before a waiting reader wakes up.
        RwLockWriteGuard::bump(&mut self.inner);
        std::mem::take(&mut self.changes)
    }

    /// Ends the request, and makes its changes visible. Returns those made since it began or was last resumed, in
    /// order, one per event. If a request that was never suspended made no change, its revision is not used up.
    pub fn finish(mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// Ends a request that has found a damaged record. Readers stay at the previous revision, and do not see the changes.
    /// The store must not be changed or committed after this.
    pub fn abandon(mut self) {
        self.hidden = true;
    }
}

impl Drop for Txn<'_> {
    fn drop(&mut self) {
        if !self.hidden {
            self.inner.current = self.revision();
        }
    }
}

pub(crate) fn check_revision(revision: i64, current: i64, compact: Option<i64>) -> Result<(), RangeError> {
    match revision {
        0 => Ok(()),
        _ if revision > current => Err(RangeError::FutureRevision),
        _ if revision < compact.unwrap_or(NEVER_COMPACTED) => Err(RangeError::Compacted),
        _ => Ok(()),
    }
}
