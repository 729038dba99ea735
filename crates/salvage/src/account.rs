//! One source, brought forward with the log: what it says about each key, and how sure it is.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use dolmen_proto::mvccpb::KeyValue;
use dolmen_types::Revision;
use prost::Message;

use crate::Error;
use crate::log::LoggedEntry;
use crate::records::{KeyId, RecordId, Records};
use crate::replay::Outcome;
use crate::report::{Loss, Reason};

pub(crate) struct Account<'a> {
    pub outcome: Outcome<'a>,
    /// The keys that get another value than the replay has left, or none. They are all marked.
    pub corrections: BTreeMap<Bytes, Option<Replacement>>,
    /// The keys whose stored value is in the log too.
    pub logged: HashSet<KeyId>,
    /// Those of them that no later entry can have changed, so that the base's gaps do not matter.
    pub confirmed: HashSet<KeyId>,
    records: &'a Records,
    /// The base's newest records, in the order of their keys' ids.
    stored: Vec<RecordId>,
    replayed: HashMap<KeyId, Bytes>,
    marked: HashSet<KeyId>,
}

/// Where a better value of a key is.
#[derive(Clone, Copy)]
pub(crate) enum Replacement {
    /// In one of the [writes](crate::audit::writes_of) of an entry.
    Logged {
        entry: LoggedEntry,
        write: usize,
    },
    Stored(RecordId),
}

/// The last change of a key that the replay has left.
#[derive(Clone, Copy)]
pub(crate) struct Version {
    pub key: KeyId,
    pub revision: Revision,
    pub is_deleted: bool,
    /// `None` if the replay has made it.
    pub record: Option<RecordId>,
}

impl<'a> Account<'a> {
    pub(crate) fn new(records: &'a Records, outcome: Outcome<'a>) -> Self {
        let mut stored = outcome.base.newest.clone();
        stored.sort_unstable_by_key(|id| records[*id].key);
        let replayed = outcome.doubts.keys.iter().filter(|(_, tracked)| tracked.is_replayed);
        Self {
            corrections: BTreeMap::new(),
            logged: HashSet::new(),
            confirmed: HashSet::new(),
            records,
            stored,
            replayed: replayed.map(|(key, _)| (records.key_id(key), key.clone())).collect(),
            marked: outcome.doubts.marks.keys().map(|key| records.key_id(key)).collect(),
            outcome,
        }
    }

    /// `None` if the account has no trace of the key.
    pub(crate) fn version(&self, key: KeyId) -> Option<Version> {
        if let Some(tracked) = self.replayed.get(&key).and_then(|name| self.outcome.doubts.keys.get(name)) {
            return Some(Version { key, revision: tracked.revision, is_deleted: tracked.is_deleted, record: None });
        }
        let found = self.stored.binary_search_by_key(&key, |id| self.records[*id].key).ok()?;
        Some(self.stored_version(self.stored[found]))
    }

    fn stored_version(&self, id: RecordId) -> Version {
        let record = &self.records[id];
        Version { key: record.key, revision: record.revision(), is_deleted: record.is_tombstone, record: Some(id) }
    }

    /// The versions of all keys that exist. The stored ones come first, in revision order.
    pub(crate) fn existing(&self) -> impl Iterator<Item = Version> {
        let stored = self.outcome.base.newest.iter().map(|id| self.stored_version(*id));
        let kept = stored.filter(|version| !self.replayed.contains_key(&version.key));
        kept.chain(self.replayed.keys().filter_map(|key| self.version(*key))).filter(|version| !version.is_deleted)
    }

    pub(crate) fn key_value(&self, version: Version) -> Result<KeyValue, Error> {
        match version.record {
            Some(id) => self.records.key_value(id),
            // The state machine has encoded it.
            None => Ok(KeyValue::decode(self.outcome.scratch.payload(version.revision)?).unwrap_or_default()),
        }
    }

    /// The key alone, which does not keep the value in memory.
    pub(crate) fn key(&self, version: Version) -> Result<Bytes, Error> {
        Ok(Bytes::copy_from_slice(&self.key_value(version)?.key))
    }

    /// Why a key without a mark may have had another state than this stored one.
    pub(crate) fn stored_doubt(&self, id: RecordId) -> Option<Reason> {
        let record = &self.records[id];
        let of_gaps = self.outcome.base.doubt(record).filter(|_| !self.confirmed.contains(&record.key));
        of_gaps.or(self.outcome.is_base_stale.then_some(Reason::MaybeStale))
    }

    pub(crate) fn is_marked(&self, key: KeyId) -> bool {
        self.marked.contains(&key)
    }

    pub(crate) fn is_doubted(&self, version: Version) -> bool {
        self.outcome.is_all_stale
            || self.is_marked(version.key)
            || version.record.is_some_and(|id| self.stored_doubt(id).is_some())
    }

    /// Of several reasons, the first one in their order stays.
    pub(crate) fn mark(&mut self, key: Bytes, reason: Reason) {
        self.marked.insert(self.records.key_id(&key));
        let kept = self.outcome.doubts.marks.entry(key).or_insert(reason);
        *kept = reason.min(*kept);
    }

    pub(crate) fn correct(&mut self, key: Bytes, replacement: Option<Replacement>, reason: Reason) {
        self.corrections.insert(key.clone(), replacement);
        self.mark(key, reason);
    }

    /// Whether it lacks nothing that is known to be committed.
    pub(crate) fn is_whole(&self) -> bool {
        let Outcome { losses, doubts, doubts_users, .. } = &self.outcome;
        losses.iter().all(|loss| matches!(loss, Loss::Uncommitted(_)))
            && doubts.marks.values().all(|reason| *reason == Reason::Uncommitted)
            && (!doubts_users || !losses.is_empty())
    }
}
