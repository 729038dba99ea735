//! Range reads in bounded steps, called turns, between which the caller can check the time, let other tasks run, or
//! move to another thread.
//!
//! All turns see the same revision, which a pin keeps readable. The index lock is held while keys are counted and collected,
//! for a limited number per turn, but not while payloads are read.

use std::sync::Arc;

use dolmen_types::KeyRange;

use crate::budget::Budget;
use crate::index::Index;
use crate::range::{RangeError, RangeOptions, RangeResult, RangeSlices, Source};
use crate::reader::Reader;
use crate::store::{Capture, Pin, Shared};

/// A range read that runs in bounded steps. Superseded revisions are kept while this value exists, so complete or drop
/// it soon.
pub struct RangeRead {
    shared: Arc<Shared>,
    capture: Capture,
    /// Keeps the revision in the index; `None` if the first step collected all keys.
    _pin: Option<Pin>,
    slices: RangeSlices,
    /// The result, if the first step completed it.
    result: Option<RangeResult>,
}

impl Reader {
    /// Begins to read a range in bounded steps: call [`RangeRead::turn`] until it returns the result.
    ///
    /// # Errors
    /// As for [`Reader::range`].
    pub fn begin(&self, range: &KeyRange, options: &RangeOptions) -> Result<RangeRead, RangeError> {
        self.start(RangeSlices::new(range, options))
    }

    /// Like [`Reader::begin`], for a part of a range that has already been counted: the result's count is 0.
    ///
    /// # Errors
    /// As for [`Reader::range`].
    pub fn begin_rest(&self, range: &KeyRange, options: &RangeOptions) -> Result<RangeRead, RangeError> {
        self.start(RangeSlices::counted(range, options))
    }

    fn start(&self, mut slices: RangeSlices) -> Result<RangeRead, RangeError> {
        let inner = self.shared.inner.read();
        let source = Source {
            index: &inner.index,
            current: inner.current,
            floor: inner.floor(),
            pending: |rev| inner.pending(rev),
            read: &|revs, _| Err(RangeError::Lost(revs[0])),
            index_only: true,
        };
        let result = slices.step(&source, &mut Budget::turn())?;
        // The pin prevents visible records from being reported as dead to the log, and keeps the index if a snapshot is
        // installed. Without a pin, the view does the same for everything collected so far.
        let pin = slices.pins().map(|at| self.shared.pin(&inner, at));
        let capture = if pin.is_some() { inner.capture() } else { inner.capture_log() };
        drop(inner);
        Ok(RangeRead { shared: self.shared.clone(), capture, _pin: pin, slices, result })
    }
}

impl RangeRead {
    /// Continues the read until the budget is spent. Returns the result once it is complete, and must not be called
    /// again after that.
    ///
    /// # Errors
    /// The store is damaged, or the read would have to wait for a disk and the budget does not allow it.
    pub fn turn(&mut self, budget: &mut Budget) -> Result<Option<RangeResult>, RangeError> {
        match self.result.take() {
            Some(result) => Ok(Some(result)),
            None => turn(&self.shared, &self.capture, &mut self.slices, budget),
        }
    }

    /// Completes the read.
    ///
    /// # Errors
    /// As for [`RangeRead::turn`].
    pub fn finish(mut self) -> Result<RangeResult, RangeError> {
        loop {
            let mut budget = self.slices.options().allow(Budget::turn());
            if let Some(result) = self.turn(&mut budget)? {
                return Ok(result);
            }
        }
    }

    /// Approximate size in bytes of everything collected so far, including payloads in mapped files.
    pub fn held_bytes(&self) -> usize {
        self.slices.held_bytes()
    }
}

/// Runs one step of a read from `capture`. Its index is pinned as long as it is needed.
pub(crate) fn turn(
    shared: &Shared,
    capture: &Capture,
    slices: &mut RangeSlices,
    budget: &mut Budget,
) -> Result<Option<RangeResult>, RangeError> {
    let none = Index::new();
    let held = if slices.reads_index() { Some(shared.index_of(capture.epoch)?) } else { None };
    let source = Source {
        index: held.as_ref().map_or(&none, |held| held.index()),
        current: capture.current,
        floor: capture.floor(),
        pending: |_| None,
        read: &|revs, take| capture.read_first(revs, take),
        index_only: held.is_some(),
    };
    slices.step(&source, budget)
}
