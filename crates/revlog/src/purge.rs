//! Permanent deletion: removes dead records of given keys from the disk before they leave the history window.
//!
//! The segments with such records are rewritten one by one, oldest first. If a purge is interrupted, the remaining history
//! of a key merely begins later: a put is never kept without the deletion that followed it.

use std::collections::{BTreeMap, VecDeque};

use dolmen_types::{KeyRange, Revision};

use crate::log::Log;
use crate::reclaim::{Source, Task};

/// The purges in progress.
#[derive(Default)]
pub(crate) struct Purges {
    waiting: VecDeque<Purge>,
    /// The ids of the replaced segments that had readers at the last step of a purge. It is set until their files are gone,
    /// because any rewrite may have replaced a segment with records to purge.
    replaced: Option<Vec<u64>>,
}

struct Purge {
    keys: KeyRange,
    /// Later records are not purged.
    to: i64,
    /// Segments that end before this revision are done.
    next: Revision,
    /// Last revision of the segment that is being rewritten.
    in_progress: Option<Revision>,
}

/// The result of processing a segment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PurgeOutcome {
    /// The segment was replaced, or contains no records to purge.
    Done,
    /// The segment must be processed again.
    Abandoned,
}

impl Log {
    /// Removes dead records of the given keys from the disk, up to main revision `to`, over the next calls of
    /// [`Log::next_job`]. A purge does not survive a restart, so it must then be requested again.
    pub fn purge(&mut self, keys: KeyRange, to: i64) {
        self.reclaim.purges.waiting.push_back(Purge { keys, to, next: Revision::default(), in_progress: None });
    }

    /// Whether any file may still contain records that are to be purged.
    pub fn is_purging(&self) -> bool {
        let purges = &self.reclaim.purges;
        !purges.waiting.is_empty() || purges.replaced.is_some()
    }

    /// Whether the growing file must be sealed, because it may hold records to purge.
    pub(crate) fn purge_wants_roll(&self) -> bool {
        let Some(purge) = self.reclaim.purges.waiting.front() else { return false };
        self.sealing.is_none() && self.active.active.first().is_some_and(|first| first.main <= purge.to)
    }

    /// Position of the next sealed segment to check.
    pub(crate) fn next_to_purge(&self) -> Option<usize> {
        let purge = self.reclaim.purges.waiting.front()?;
        let state = self.published.state();
        let at = state.sealed.partition_point(|segment| segment.last() < purge.next);
        let segment = state.sealed.get(at).filter(|segment| segment.first().main <= purge.to)?;
        (!self.published.is_damaged(segment.id)).then_some(at)
    }

    pub(crate) fn begin_purge(&mut self) -> Option<Task> {
        let at = self.next_to_purge().filter(|_| self.marks_are_durable())?;
        let state = self.published.state();
        let task = self.rewrite(&state.sealed, at..at + 1, BTreeMap::new());
        let purge = self.reclaim.purges.waiting.front_mut()?;
        purge.in_progress = Some(state.sealed[at].last());
        Some(Task { purged: Some((purge.keys.clone(), purge.to)), ..task })
    }

    /// Handles the result of processing a segment, so that the purge continues with the next one.
    pub(crate) fn advance_purge(&mut self, ended: PurgeOutcome) {
        let Some(purge) = self.reclaim.purges.waiting.front_mut() else { return };
        // If no segment is in progress, the finished task was not part of a purge.
        let Some(last) = purge.in_progress.take() else { return };
        if ended == PurgeOutcome::Done {
            purge.next = Revision::new(last.main, last.sub + 1);
        }
    }

    /// Removes completed purges, and replaced segments whose files are gone.
    pub(crate) fn end_purges(&mut self) {
        if !self.is_purging() {
            return;
        }
        let files_go = self.removes_files();
        let state = self.published.state();
        let purges = &mut self.reclaim.purges;
        let retired = || self.deferred_drops.retired.iter().map(|segment| segment.id);
        while let Some(purge) = purges.waiting.front() {
            let growing = state.sealing.iter().chain([&state.active]).filter_map(|growing| growing.first());
            let sealed =
                state.sealed.iter().filter(|segment| segment.last() >= purge.next).map(|segment| segment.first());
            if growing.chain(sealed).any(|first| first.main <= purge.to) {
                break;
            }
            purges.waiting.pop_front();
            purges.replaced = Some(retired().collect());
        }
        purges.replaced.take_if(|replaced| !files_go && retired().all(|id| !replaced.contains(&id)));
    }
}

impl Source {
    /// Whether the segment has dead records of these keys up to a main revision, according to its footer.
    pub fn holds_dead(&self, (keys, to): &(KeyRange, i64)) -> bool {
        // If the footer cannot be read, assume that there are some.
        let Ok(mut entries) = self.segment.metas() else { return true };
        let mut at = 0;
        while let Ok(Some(slot)) = entries.next_slot() {
            if self.dead.contains(at) && slot.main <= *to && keys.contains(entries.key()) {
                return true;
            }
            at += 1;
        }
        false
    }
}
