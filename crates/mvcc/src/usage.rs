//! Determines which keys use the space of a store.
//!
//! Like [`crate::past`], this scans the heads of the log's records, a few thousand per turn, without reading payloads. The
//! index determines whether each record is current, superseded or compacted.

use dolmen_revlog::RecordMeta;
use dolmen_types::Revision;

use crate::range::RangeError;
use crate::reader::{ReadTxn, Reader};

/// Number of record headers that one call of `turn` reads, which takes about a millisecond.
const TURN: usize = 4096;
/// Number of records that are looked up while the index lock is held.
const LOOKUPS_PER_LOCK: usize = 256;

/// Why a record still exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It is the current state of its key.
    Current,
    /// It can be read at its revision until the next compaction.
    Superseded,
    /// It was superseded by a compaction, and is kept as history or not reclaimed yet.
    Compacted,
}

/// A scan of all records; see [`Reader::usage`].
pub struct Usage {
    read: ReadTxn,
    records: Box<dyn Iterator<Item = Result<RecordMeta, dolmen_revlog::Error>> + Send>,
}

impl Reader {
    /// Begins to scan all records in the store: call [`Usage::turn`] until it is done. Superseded revisions are kept while
    /// it exists.
    pub fn usage(&self) -> Usage {
        let read = self.read();
        let records = Box::new(read.capture.records(0, read.revision()));
        Usage { read, records }
    }
}

impl Usage {
    /// The current revision when the scan began.
    pub fn revision(&self) -> i64 {
        self.read.revision()
    }

    /// Passes the next records to `visit`; returns true when all are done.
    ///
    /// # Errors
    /// The store is damaged.
    pub fn turn(&mut self, mut visit: impl FnMut(&RecordMeta, Standing)) -> Result<bool, RangeError> {
        for _ in 0..TURN / LOOKUPS_PER_LOCK {
            let records = self.records.by_ref().take(LOOKUPS_PER_LOCK).collect::<Result<Vec<_>, _>>()?;
            if records.is_empty() {
                return Ok(true);
            }
            let standings = self.standings(&records)?;
            records.iter().zip(standings).for_each(|(record, standing)| visit(record, standing));
        }
        Ok(false)
    }

    /// Passes all records that are not compacted to `visit`, each with the lowest revision at which a compaction removes
    /// it; `None` for the current state of a key. No lock is held while `visit` runs.
    ///
    /// # Errors
    /// The store is damaged.
    pub fn for_each_live(mut self, mut visit: impl FnMut(&RecordMeta, Option<i64>)) -> Result<(), RangeError> {
        loop {
            let records = self.records.by_ref().take(LOOKUPS_PER_LOCK).collect::<Result<Vec<_>, _>>()?;
            if records.is_empty() {
                return Ok(());
            }
            let standings = self.standings(&records)?;
            let held = self.read.held()?;
            let live = records.iter().zip(standings).filter_map(|(record, standing)| match standing {
                Standing::Compacted => None,
                Standing::Current => Some((record, None)),
                Standing::Superseded if record.tombstone => Some((record, Some(record.rev.main + 1))),
                Standing::Superseded => Some((record, held.index().after(&record.key, record.rev).map(|rev| rev.main))),
            });
            let live: Vec<_> = live.collect();
            drop(held);
            live.into_iter().for_each(|(record, removed_at)| visit(record, removed_at));
        }
    }

    fn standings(&self, records: &[RecordMeta]) -> Result<Vec<Standing>, RangeError> {
        let (now, floor) = (self.read.revision(), self.read.capture.floor());
        let held = self.read.held()?;
        let is_at = |record: &RecordMeta, at| {
            held.index().get(&record.key, Revision::end_of(at)).is_some_and(|found| found.modified == record.rev)
        };
        let standing = |record: &RecordMeta| {
            if !record.tombstone && is_at(record, now) {
                Standing::Current
            } else if record.rev.main > floor || !record.tombstone && is_at(record, floor) {
                Standing::Superseded
            } else {
                Standing::Compacted
            }
        };
        Ok(records.iter().map(standing).collect())
    }
}
