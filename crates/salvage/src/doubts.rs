//! Follows the keys that a replay names, and passes doubt on from those that it compares to those that it writes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

use bytes::Bytes;
use dolmen_mvcc::Change;
use dolmen_types::{KeyRange, Revision};

use crate::records::Record;
use crate::report::Reason;
use crate::request::Request;

/// The state of a key in the replay.
pub(crate) struct Tracked {
    pub revision: Revision,
    pub lease: i64,
    /// The length of its record.
    pub len: usize,
    pub is_deleted: bool,
    /// Whether an entry has changed it.
    pub is_replayed: bool,
    /// Whether it is the base's, or equal to a stored record. If not, its revision depends on all entries before.
    is_stored: bool,
}

#[derive(Default)]
pub(crate) struct Doubts {
    pub keys: BTreeMap<Bytes, Tracked>,
    /// These may also be keys that do not exist.
    pub marks: BTreeMap<Bytes, Reason>,
    /// Whether keys or revisions may differ from the cluster's without a mark that says so.
    pub is_incomplete: bool,
    /// Whether an entry may have been refused for its user, for its lease or by an alarm, other than in the replay.
    pub doubts_users: bool,
    pub doubts_leases: bool,
    pub doubts_alarms: bool,
    by_lease: HashMap<i64, BTreeSet<Bytes>>,
}

impl Doubts {
    /// Adds a key of the base.
    pub(crate) fn load(&mut self, key: Bytes, record: &Record, doubt: Option<Reason>) {
        self.marks.extend(doubt.map(|reason| (key.clone(), reason)));
        let tracked = Tracked {
            revision: record.revision(),
            lease: record.lease,
            len: record.payload.len as usize,
            is_deleted: false,
            is_replayed: false,
            is_stored: true,
        };
        self.set(key, tracked);
    }

    fn set(&mut self, key: Bytes, tracked: Tracked) {
        let lease = tracked.lease;
        if let Some(before) = self.keys.insert(key.clone(), tracked)
            && let Some(attached) = self.by_lease.get_mut(&before.lease)
        {
            attached.remove(&key);
        }
        if lease != 0 {
            self.by_lease.entry(lease).or_default().insert(key);
        }
    }

    /// Whether the request may have had another result in the cluster than it is going to have.
    pub(crate) fn is_uncertain(&self, request: &Request) -> bool {
        let uses_lease = request.revoked().is_some() || request.puts.iter().any(|put| put.lease != 0);
        let has_doubts = self.is_incomplete || !self.marks.is_empty();
        self.doubts_users && !request.is_from_root()
            || self.doubts_leases && uses_lease
            || self.doubts_alarms && !request.puts.is_empty()
            || has_doubts && !request.conditions.iter().all(|range| self.is_certain(range))
    }

    fn is_certain(&self, range: &KeyRange) -> bool {
        let KeyRange::Single(key) = range else { return false };
        !self.marks.contains_key(key) && self.keys.get(key).is_some_and(|tracked| tracked.is_stored)
    }

    /// The keys that the request may change.
    pub(crate) fn scope(&self, request: &Request) -> Vec<Bytes> {
        let mut scope: Vec<Bytes> = request.puts.iter().map(|put| Bytes::copy_from_slice(&put.key)).collect();
        for range in &request.deletions {
            let from = self.keys.range::<Bytes, _>((Bound::Included(range.start()), Bound::Unbounded));
            let within = from.take_while(|(key, _)| range.contains(key));
            scope.extend(within.filter(|(_, tracked)| !tracked.is_deleted).map(|(key, _)| key.clone()));
        }
        scope.extend(request.revoked().and_then(|lease| self.by_lease.get(&lease)).into_iter().flatten().cloned());
        scope
    }

    pub(crate) fn mark(&mut self, keys: Vec<Bytes>, reason: Reason) {
        // An entry that may have had another result may also have made a revision more or less.
        self.is_incomplete |= !keys.is_empty();
        for key in keys {
            self.marks.entry(key).or_insert(reason);
        }
    }

    /// Notes a change. `is_stored`: a stored record confirms it. `is_certain`: it leaves no doubt about its key.
    pub(crate) fn note(&mut self, change: &Change, is_stored: bool, is_certain: bool) {
        if is_certain {
            self.marks.remove(&change.key);
        }
        let tracked = Tracked {
            revision: change.rev,
            lease: change.lease.map_or(0, |lease| lease.get()),
            len: change.payload.len(),
            is_deleted: change.tombstone,
            is_replayed: true,
            is_stored,
        };
        self.set(Bytes::copy_from_slice(&change.key), tracked);
    }
}
