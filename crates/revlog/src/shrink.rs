//! Makes the history smaller: drops its oldest records, or thins out those that the caller chooses.

use std::sync::atomic::Ordering;

use dolmen_types::Revision;

use crate::garbage::Garbage;
use crate::log::{Log, ReclaimState, SlotCache};
use crate::reader::Published;

/// Maximum number of records that one call drops.
const DROPPED_AT_ONCE: usize = 4096;
/// Maximum number of history entries that one call checks, to free the memory of those that were thinned out.
const SWEPT_AT_ONCE: usize = 1024;

/// A dead record to drop before it leaves the history window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thinned {
    pub rev: Revision,
    /// The main revision that superseded it.
    pub by: i64,
}

impl Log {
    /// Allows the history up to the compaction at `compact` to be dropped, because earlier revisions will not be read any
    /// more. It is removed by the next calls of [`Log::next_job`].
    pub fn forget_history(&mut self, compact: i64) {
        self.history.forget(compact);
    }

    /// Limits the history to the newest `thousandths` of [`crate::Options::history_bytes`], until the next call. Takes
    /// effect as [`Log::forget_history`] does.
    pub fn limit_history(&mut self, thousandths: u64) {
        self.history.limit(thousandths);
    }

    /// Drops `bytes` bytes of the oldest history. Takes effect as [`Log::forget_history`] does.
    pub fn drop_oldest_history(&mut self, bytes: u64) {
        self.history.drop_oldest(bytes);
    }

    /// Drops records from anywhere in the history, and returns their size in bytes. Those that are not dead are skipped. The
    /// history floor stays, and [`Log::thinned_to`] says how far records may be missing.
    pub fn thin_history(&mut self, records: &[Thinned]) -> u64 {
        self.drop_records(records, false)
    }

    /// Like [`Log::thin_history`], for all records of deleted keys. Also raises [`Log::routine_to`].
    pub fn drop_routine_history(&mut self, records: &[Thinned]) -> u64 {
        self.drop_records(records, true)
    }

    fn drop_records(&mut self, records: &[Thinned], are_routine: bool) -> u64 {
        let mut bytes = 0;
        for Thinned { rev, by } in records {
            let weight =
                mark_gone(&mut self.gone_slot_cache, &self.published, &mut self.garbage, &mut self.reclaim, *rev);
            if weight > 0 {
                // Only a later reclaim removes the record, and it writes this value to the MANIFEST.
                self.store.thinned_to.fetch_max(*by, Ordering::Relaxed);
                if are_routine {
                    self.store.routine_to.fetch_max(*by, Ordering::Relaxed);
                }
                self.history.note_thinned(*by);
                bytes += weight;
            }
        }
        self.publish_sizes();
        bytes
    }

    /// The lowest revision from which the store still has everything that was not thinned out, including dead records that
    /// are kept as history.
    pub fn history_floor(&self) -> i64 {
        self.history.floor()
    }

    /// Records that were superseded up to this revision may have been thinned out; 0 if none was.
    pub fn thinned_to(&self) -> i64 {
        self.store.thinned_to.load(Ordering::Relaxed)
    }

    /// Routine objects (Kubernetes Events and disposable Pods) that were deleted before this revision may be missing,
    /// with their deletions; 0 if none is. Never above [`Log::thinned_to`].
    pub fn routine_to(&self) -> i64 {
        self.store.routine_to.load(Ordering::Relaxed)
    }

    /// Whether [`Log::shrink_history`] has work.
    pub(crate) fn history_shrinks(&self) -> bool {
        self.history.is_over(self.counted_history()) || self.history.may_sweep()
    }

    /// Drops the oldest history records that are due, and frees the memory of thinned ones. The work is bounded.
    pub(crate) fn shrink_history(&mut self) {
        self.trim_history(DROPPED_AT_ONCE);
        if self.history.may_sweep() {
            let (slot_cache, published, garbage) = (&mut self.gone_slot_cache, &self.published, &self.garbage);
            self.history.sweep(SWEPT_AT_ONCE, |rev| {
                let is_gone = |id: u64, at: usize| garbage.of(id).is_some_and(|marks| marks.gone().contains(at));
                slot_cache.locate(published, rev).is_some_and(|(id, at, _)| !is_gone(id, at))
            });
        }
        self.publish_sizes();
    }

    /// Drops up to this number of the oldest records, as far as they are due.
    pub(crate) fn trim_history(&mut self, records: usize) {
        for _ in 0..records {
            let bytes = self.counted_history();
            let Self { history, gone_slot_cache, published, garbage, reclaim, .. } = self;
            if !history.pop(bytes, |rev| mark_gone(gone_slot_cache, published, garbage, reclaim, rev)) {
                break;
            }
            // Dropping a record that was superseded at the history floor does not move the floor, so a backfill would
            // not notice the loss.
            self.abandon_backfill();
        }
    }

    /// The size that is compared with the limit. What a backfill adds cannot be dropped before it ends, and must not push out
    /// newer records.
    fn counted_history(&self) -> u64 {
        let sum = self.garbage.total();
        if self.backfill.is_some() && !self.history.is_urgent() { 0 } else { sum.dead - sum.gone }
    }
}

/// Lets reclaim drop a dead record. Returns its size in bytes; 0 if it is not dead, or was marked before.
fn mark_gone(
    slot_cache: &mut SlotCache,
    published: &Published,
    garbage: &mut Garbage,
    reclaim: &mut ReclaimState,
    rev: Revision,
) -> u64 {
    let Some((id, at, slot)) = slot_cache.locate(published, rev) else { return 0 };
    if !garbage.mark_gone(id, at, slot.weight()) {
        return 0;
    }
    if reclaim.sources.contains(&id) {
        reclaim.late.push((rev, true));
    }
    slot.weight()
}
