//! Scans the changes of the whole store for statistics, without reading the values of puts.

use std::ops::RangeInclusive;

use dolmen_revlog::RecordMeta;
use dolmen_types::Revision;

use crate::kv::KeyValueRef;
use crate::range::RangeError;
use crate::reader::{ReadTxn, Reader};

/// Number of records that one call of `turn` reads, which takes a fraction of a millisecond.
const TURN: usize = 1024;
/// Number of revisions whose records are counted together.
const WINDOW: i64 = 4096;

/// Revision, tombstone flag and payload length of records.
type Slots = Box<dyn Iterator<Item = (Revision, bool, usize)> + Send>;
type Records = Box<dyn Iterator<Item = Result<RecordMeta, dolmen_revlog::Error>> + Send>;

/// The newest changes of some revisions; see [`Reader::newest_changes`]. Superseded revisions are kept while this value
/// exists.
///
/// The log can only be read forwards. So the records are first counted, in windows of revisions from the newest back, and
/// a window with too many of them is halved.
pub struct NewestChanges {
    read: ReadTxn,
    asked: RangeInclusive<i64>,
    /// The revisions from this one on have been counted, and their records are within the limit.
    first: i64,
    /// Number of records that the limit still allows.
    records_left: usize,
    window: i64,
    /// The rest of the window before `first`, and the number of its records so far.
    counting: Option<(Slots, usize)>,
    records: Option<Records>,
}

/// The deletions since a revision; see [`Reader::deletions`]. Superseded revisions are kept while this value exists.
pub struct Deletions {
    read: ReadTxn,
    slots: Slots,
}

impl Reader {
    /// Begins to scan the newest of `revisions` that have at most `max_records` changes together: call
    /// [`NewestChanges::find_first`] and then [`NewestChanges::turn`] until each is done. Revisions before the complete
    /// history are left out.
    pub fn newest_changes(&self, revisions: RangeInclusive<i64>, max_records: usize) -> NewestChanges {
        // Take the view before reading the history floor: records that are dropped later are still in the view.
        let read = self.read();
        let asked = self.complete_floor().max(*revisions.start())..=read.revision().min(*revisions.end());
        let first = asked.end() + 1;
        NewestChanges { read, asked, first, records_left: max_records, window: WINDOW, counting: None, records: None }
    }

    /// Begins to scan the deletions after revision `after`: call [`Deletions::turn`] until it is done. Those that are no
    /// longer in the log are left out.
    pub fn deletions(&self, after: i64) -> Deletions {
        let read = self.read();
        let slots = Box::new(read.capture.metas(after + 1, read.revision()));
        Deletions { read, slots }
    }
}

impl NewestChanges {
    /// Counts the next records. Finally returns the first revision that will be scanned.
    pub fn find_first(&mut self) -> Option<i64> {
        if self.first <= *self.asked.start() || self.window == 0 {
            return Some(self.first);
        }
        let from = (self.first - self.window).max(*self.asked.start());
        let begin = || (Box::new(self.read.capture.metas(from, self.first - 1)) as Slots, 0);
        let (mut slots, before) = self.counting.take().unwrap_or_else(begin);
        let more = slots.by_ref().take(TURN).count();
        let count = before + more;
        if count > self.records_left {
            self.window = (self.first - from) / 2;
        } else if more < TURN {
            (self.first, self.records_left) = (from, self.records_left - count);
        } else {
            self.counting = Some((slots, count));
        }
        None
    }

    /// Whether revisions are left out because they have too many changes. Valid once [`NewestChanges::find_first`] is done.
    pub fn is_truncated(&self) -> bool {
        self.first > *self.asked.start()
    }

    /// Passes the next changes to `visit`, oldest first; returns true when all are done.
    ///
    /// # Errors
    /// The store is damaged.
    pub fn turn(&mut self, mut visit: impl FnMut(&RecordMeta)) -> Result<bool, RangeError> {
        let (first, last) = (self.first, *self.asked.end());
        if first > last {
            return Ok(true);
        }
        let records = self.records.get_or_insert_with(|| Box::new(self.read.capture.records_around(first, last)));
        for _ in 0..TURN {
            let Some(record) = records.next().transpose()? else { return Ok(true) };
            if (first..=last).contains(&record.rev.main) {
                visit(&record);
            }
        }
        Ok(false)
    }
}

impl Deletions {
    /// The last revision that is scanned.
    pub fn revision(&self) -> i64 {
        self.read.revision()
    }

    /// Passes the main revisions and keys of the next deletions to `visit`, oldest first; returns true when all are done.
    ///
    /// # Errors
    /// The store is damaged.
    pub fn turn(&mut self, mut visit: impl FnMut(i64, &[u8])) -> Result<bool, RangeError> {
        for _ in 0..TURN {
            let Some((rev, tombstone, _)) = self.slots.next() else { return Ok(true) };
            if tombstone && let Some(payload) = self.read.capture.read(rev, true)? {
                visit(rev.main, KeyValueRef::decode(&payload).ok_or(RangeError::Lost(rev))?.key);
            }
        }
        Ok(false)
    }
}
