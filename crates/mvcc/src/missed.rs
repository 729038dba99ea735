//! Ranges of revisions that a copy of another store has missed: it has only the state at the end of each range.
//!
//! Within a range, the store has the puts that were still current at its end, and tombstones for the keys that were
//! deleted by then. So no state in between can be read.

use crate::reader::Reader;
use crate::store::Store;

/// The states at these two revisions are known, and none between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Missed {
    /// The last known revision before the missed ones; 0 for the initial copy of the other store.
    pub after: i64,
    pub before: i64,
}

impl Store {
    /// Sets the missed revisions, ascending and without overlaps. The caller stores them.
    pub fn set_missed(&mut self, missed: Vec<Missed>) {
        *self.shared.missed.lock() = missed;
    }

    /// Raises the current revision without a change. Only a later record or a compaction makes that durable.
    pub fn skip_to(&mut self, revision: i64) {
        let mut inner = self.shared.inner.write();
        inner.current = inner.current.max(revision);
    }
}

impl Reader {
    /// All missed revisions, oldest first.
    pub fn missed(&self) -> Vec<Missed> {
        self.shared.missed.lock().clone()
    }

    /// The range of missed revisions that contains `revision`.
    pub fn missed_at(&self, revision: i64) -> Option<Missed> {
        self.shared.missed.lock().iter().copied().find(|it| it.after < revision && revision < it.before)
    }

    /// Whether the keys of another store were copied into this one, and no copying is in progress.
    pub fn is_complete_copy(&self) -> bool {
        let revision = self.revision();
        self.shared.missed.lock().last().is_some_and(|last| last.before <= revision)
    }

    /// The first revision from `revision` on that was not missed.
    pub(crate) fn known_from(&self, revision: i64) -> i64 {
        self.missed_at(revision).map_or(revision, |missed| missed.before)
    }
}
