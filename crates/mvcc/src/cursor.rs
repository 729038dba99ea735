//! Visits the keys of a [`KeySet`] at one revision, in order, and can pause at any key.

use std::ops::ControlFlow;

use bytes::Bytes;
use dolmen_types::Revision;

use crate::budget::Budget;
use crate::key_set::KeySet;
use crate::kv::KeyValueRef;
use crate::range::{RangeError, resolve};
use crate::reader::{ReadTxn, Reader};
use crate::state::Found;

/// A key with the size of its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyInfo {
    pub key: Bytes,
    pub mod_revision: i64,
    pub version: i64,
    pub lease: i64,
    /// In bytes.
    pub value_size: usize,
}

/// A position in a set of keys. Superseded revisions are kept while this value exists.
pub(crate) struct Cursor {
    pub(crate) read: ReadTxn,
    pub(crate) at: Revision,
    pub(crate) keys: KeySet,
    /// What is left of the current range; `None` after the last.
    rest: Option<(Bytes, Option<Bytes>)>,
    /// The key that is being visited.
    key: Vec<u8>,
}

impl Cursor {
    /// Begins at `from`. `revision`: 0 for the current one.
    pub(crate) fn new(reader: &Reader, keys: KeySet, from: Bytes, revision: i64) -> Result<Self, RangeError> {
        let read = reader.read();
        let at = resolve(revision, read.revision(), read.capture.floor())?;
        Ok(Self { read, at, rest: keys.first_from(from), keys, key: Vec::new() })
    }

    /// Where the cursor continues, which is always within its set; `None` at the end.
    pub(crate) fn position(&self) -> Option<Bytes> {
        self.rest.as_ref().map(|(low, _)| low.clone())
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.rest.is_none()
    }

    /// Continues at `key`; `None` ends the cursor.
    pub(crate) fn skip_to(&mut self, key: Option<Bytes>) {
        self.rest = key.and_then(|key| self.keys.first_from(key));
    }

    /// Moves to the next existing key that is `wanted`, and stays there. `None` at the end, or if the budget is spent first;
    /// deleted keys cost as much as others. The index is locked while `wanted` runs.
    pub(crate) fn seek(
        &mut self,
        budget: &mut Budget,
        mut wanted: impl FnMut(&[u8]) -> bool,
    ) -> Result<Option<(Bytes, Found)>, RangeError> {
        let held = self.read.held()?;
        while let Some((low, high)) = self.rest.as_mut().filter(|_| !budget.is_spent()) {
            let mut found = None;
            let flow = held.index().range_with_deleted(low, high.as_deref(), self.at, |key, state| {
                key.write(&mut self.key);
                if budget.is_spent() {
                    return ControlFlow::Break(());
                }
                budget.spend(self.key.len());
                found = state.filter(|_| wanted(&self.key));
                if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
            if flow.is_break() {
                *low = Bytes::copy_from_slice(&self.key);
                return Ok(found.map(|found| (low.clone(), found)));
            }
            budget.spend_keys(SEEK_COST);
            self.rest = high.take().and_then(|end| self.keys.first_from(end));
        }
        Ok(None)
    }

    /// Reads the record of a key, which may wait for a disk. Returns its description and its value.
    pub(crate) fn read(&self, key: Bytes, found: Found, budget: &mut Budget) -> Result<(KeyInfo, Bytes), RangeError> {
        let payload = self.read.payload(found.modified)?;
        budget.spend_keys(SEEK_COST);
        budget.spend(payload.len());
        let KeyValueRef { mod_revision, version, lease, value, .. } =
            KeyValueRef::decode(&payload).ok_or(RangeError::Lost(found.modified))?;
        Ok((KeyInfo { key, mod_revision, version, lease, value_size: value.len() }, payload.slice_ref(value)))
    }
}

/// The cost of a lookup in the index or the log, in visited keys.
const SEEK_COST: usize = 4;
