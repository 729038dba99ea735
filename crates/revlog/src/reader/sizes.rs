//! The sizes of the store and the bounds of its history, which any thread reads without a lock.

// `testing/loom` compiles this file with loom's types.
use super::{AtomicI64, AtomicU64, Ordering};

/// The amount of data in the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Bytes of all segment files, including buffered data, excluding space that is only reserved.
    pub total_bytes: u64,
    /// Bytes of records that are not dead.
    pub live_bytes: u64,
    /// Bytes of dead records that are kept as history, as they are stored: after compression.
    pub history_bytes: u64,
    /// Bytes of footers, key directories and dictionaries that are attributed to history records, as of the last change
    /// to the set of files.
    pub history_overhead: u64,
    /// See [`crate::Log::history_floor`].
    pub history_floor: i64,
    /// See [`crate::Log::thinned_to`].
    pub thinned_to: i64,
    /// See [`crate::Log::routine_to`].
    pub routine_to: i64,
    /// Bytes of history that were dropped since the start to meet a size limit, before they had expired.
    pub history_dropped: u64,
    /// See [`crate::Tables::bytes`].
    pub table_bytes: u64,
}

/// The newest [`Sizes`], and the progress of a backfill.
#[derive(Default)]
pub(crate) struct PublishedSizes {
    total_bytes: AtomicU64,
    live_bytes: AtomicU64,
    history_bytes: AtomicU64,
    history_overhead: AtomicU64,
    history_floor: AtomicI64,
    thinned_to: AtomicI64,
    routine_to: AtomicI64,
    history_dropped: AtomicU64,
    table_bytes: AtomicU64,
    backfilled: AtomicU64,
    backfilling: AtomicU64,
}

impl PublishedSizes {
    /// Updates the sizes.
    pub fn set(&self, sizes: Sizes) {
        self.total_bytes.store(sizes.total_bytes, Ordering::Relaxed);
        self.live_bytes.store(sizes.live_bytes, Ordering::Relaxed);
        self.history_bytes.store(sizes.history_bytes, Ordering::Relaxed);
        self.history_overhead.store(sizes.history_overhead, Ordering::Relaxed);
        self.thinned_to.store(sizes.thinned_to, Ordering::Relaxed);
        self.routine_to.store(sizes.routine_to, Ordering::Relaxed);
        // A reader that sees the lower floor of a backfill also sees how far that history is thinned.
        self.history_floor.store(sizes.history_floor, Ordering::Release);
        self.history_dropped.store(sizes.history_dropped, Ordering::Relaxed);
        self.table_bytes.store(sizes.table_bytes, Ordering::Relaxed);
    }

    /// Updates the number of backfilled records, and of those not written yet.
    pub fn set_backfill(&self, received: u64, waiting: u64) {
        self.backfilling.store(waiting, Ordering::Relaxed);
        // A reader that sees the new `backfilled` also sees the new `backfilling`.
        self.backfilled.store(received, Ordering::Release);
    }

    /// The current sizes.
    pub fn get(&self) -> Sizes {
        Sizes {
            total_bytes: self.total_bytes.load(Ordering::Relaxed),
            live_bytes: self.live_bytes.load(Ordering::Relaxed),
            history_bytes: self.history_bytes.load(Ordering::Relaxed),
            history_overhead: self.history_overhead.load(Ordering::Relaxed),
            history_floor: self.history_floor.load(Ordering::Acquire),
            thinned_to: self.thinned_to.load(Ordering::Relaxed),
            routine_to: self.routine_to.load(Ordering::Relaxed),
            history_dropped: self.history_dropped.load(Ordering::Relaxed),
            table_bytes: self.table_bytes.load(Ordering::Relaxed),
        }
    }

    /// See [`crate::Reader::backfill`].
    pub fn backfill(&self) -> (u64, u64) {
        let received = self.backfilled.load(Ordering::Acquire);
        (received, self.backfilling.load(Ordering::Relaxed))
    }
}
