//! Reads the store below its compact revision, using superseded records that the log keeps for a while.
//!
//! The index does not contain them, so they use no memory. Instead, a reader scans the heads of the log's records, a few
//! thousand per turn. The log knows the revision from which nothing is missing ([`Reader::history_floor`]). Records that
//! were superseded before may be partly gone: an old put may still exist while the deletion that followed it does not. So a
//! record below the floor only counts if a later one confirms it.

use std::collections::BTreeMap;

use bytes::Bytes;
use dolmen_revlog::RecordMeta;
use dolmen_types::{Event, KeyRange, Revision};

use crate::kv::{KeyValueRef, key_of};
use crate::range::RangeError;
use crate::reader::{ReadTxn, Reader};

/// Number of record heads read per turn, which takes about a millisecond.
const TURN: usize = 8192;
/// Approximate memory used for a key in a map, in addition to its bytes.
const KEY_OVERHEAD: usize = 96;

type Records = Box<dyn Iterator<Item = Result<RecordMeta, dolmen_revlog::Error>> + Send>;

/// The state of a key at the current point of the scan.
struct Standing {
    rev: Revision,
    alive: bool,
    /// Whether no missing record could change this.
    sure: bool,
}

/// A range of keys as of an earlier revision; see [`Reader::past_state`]. Superseded revisions are kept while this value
/// exists.
pub struct PastState {
    read: ReadTxn,
    range: KeyRange,
    at: i64,
    floor: i64,
    records: Records,
    found: BTreeMap<Bytes, Standing>,
    held: usize,
}

/// The changes of a range of keys, in order; see [`Reader::past_changes`].
pub struct PastChanges {
    read: ReadTxn,
    range: KeyRange,
    records: Records,
}

impl Reader {
    /// The lowest revision at which the whole store can be reconstructed, whether it is compacted or not.
    pub fn history_floor(&self) -> i64 {
        self.sizes().history_floor.max(1)
    }

    /// Begins to read a range as of revision `at`: call [`PastState::turn`] until it is done, then [`PastState::next`] for
    /// each key.
    ///
    /// # Errors
    /// `Compacted` if `at` is below [`Reader::history_floor`], and `FutureRevision`.
    pub fn past_state(&self, range: &KeyRange, at: i64) -> Result<PastState, RangeError> {
        let (read, floor) = self.past(at)?;
        let records = Box::new(read.capture.records_of(range, 0, read.revision()));
        Ok(PastState { read, range: range.clone(), at, floor, records, found: BTreeMap::new(), held: 0 })
    }

    /// Begins to read the changes of a range in revisions `from..=to`: call [`PastChanges::turn`] until it is done.
    ///
    /// # Errors
    /// `Compacted` if `from` is below [`Reader::history_floor`], and `FutureRevision`.
    pub fn past_changes(&self, range: &KeyRange, from: i64, to: i64) -> Result<PastChanges, RangeError> {
        let (read, _) = self.past(from)?;
        let records = Box::new(read.capture.records_of(range, from, to.min(read.revision())));
        Ok(PastChanges { read, range: range.clone(), records })
    }

    fn past(&self, at: i64) -> Result<(ReadTxn, i64), RangeError> {
        // The order matters: anything dropped after this is still in the view.
        let read = self.read();
        let floor = self.history_floor();
        if at < floor {
            return Err(RangeError::Compacted);
        }
        if at > read.revision() {
            return Err(RangeError::FutureRevision);
        }
        Ok((read, floor))
    }
}

impl PastState {
    /// Processes the next records; returns true when all are done.
    ///
    /// # Errors
    /// The store is damaged.
    pub fn turn(&mut self) -> Result<bool, RangeError> {
        for _ in 0..TURN {
            let Some(record) = self.records.next() else {
                self.settle()?;
                return Ok(true);
            };
            let record = record?;
            if self.range.contains(&record.key) {
                self.take(record);
            }
        }
        Ok(false)
    }

    fn take(&mut self, record: RecordMeta) {
        if record.rev.main <= self.at {
            let standing = Standing {
                rev: record.rev,
                alive: !record.tombstone,
                sure: record.tombstone || record.rev.main >= self.floor,
            };
            let len = record.key.len();
            if self.found.insert(record.key, standing).is_none() {
                self.held += len + KEY_OVERHEAD;
            }
        } else if let Some(standing) = self.found.get_mut(&record.key).filter(|standing| !standing.sure) {
            // If this record created the key, the key did not exist before.
            standing.alive = record.tombstone || record.create != record.rev.main;
            standing.sure = true;
        }
    }

    /// Checks the keys without a later record: each one either still exists, or was deleted so long ago that the deletion is
    /// gone.
    fn settle(&mut self) -> Result<(), RangeError> {
        let held = self.read.held()?;
        let now = Revision::end_of(self.read.capture.current);
        self.found.retain(|key, standing| {
            standing.alive
                && (standing.sure || held.index().get(key, now).is_some_and(|found| found.modified == standing.rev))
        });
        self.held = self.found.keys().map(|key| key.len() + KEY_OVERHEAD).sum();
        Ok(())
    }

    /// The next encoded `KeyValue`, in key order.
    ///
    /// # Errors
    /// The store is damaged.
    #[expect(clippy::should_implement_trait, reason = "it is a result of the walk, and only there after it")]
    pub fn next(&mut self) -> Option<Result<Bytes, RangeError>> {
        let (key, standing) = self.found.pop_first()?;
        self.held -= key.len() + KEY_OVERHEAD;
        Some(self.read.payload(standing.rev))
    }

    /// The revisions of the remaining keys' values, in key order.
    pub fn revisions(&self) -> Vec<Revision> {
        let mut revisions: Vec<_> = self.found.values().map(|standing| standing.rev).collect();
        revisions.sort_unstable();
        revisions
    }

    /// Number of remaining keys.
    pub fn keys(&self) -> usize {
        self.found.len()
    }

    /// Approximate memory use in bytes.
    pub fn held_bytes(&self) -> usize {
        self.held
    }
}

impl PastChanges {
    /// Processes the next records, and adds those of the range to `changes`; returns true when all are done. Stops early
    /// once their payloads exceed `bytes` bytes.
    ///
    /// # Errors
    /// The store is damaged.
    pub fn turn(&mut self, bytes: usize, changes: &mut Vec<Event>) -> Result<bool, RangeError> {
        let mut held: usize = changes.iter().map(|change| change.payload.len()).sum();
        for _ in 0..TURN {
            if held > bytes {
                break;
            }
            let Some(record) = self.records.next() else { return Ok(true) };
            let RecordMeta { rev, tombstone, key, .. } = record?;
            if !self.range.contains(&key) {
                continue;
            }
            let payload = self.read.payload(rev)?;
            held += payload.len();
            let kv = KeyValueRef::decode(&payload).ok_or(RangeError::Lost(rev))?;
            let create = if tombstone { 0 } else { kv.create_revision };
            let key = key_of(&payload).unwrap_or_default();
            changes.push(Event { rev, tombstone, key, payload, create });
        }
        Ok(false)
    }
}
