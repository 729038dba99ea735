//! The deletions that etcd's own revisions show, in a running cluster or in a snapshot.
//!
//! etcd records neither times nor authors, so it is often unclear which deleted keys belong together. Undo picks the
//! revision to restore only if one request deleted the keys, or a `deletionTimestamp` shows when the deletion began.
//! Otherwise the user chooses from the [`Removals`].

mod choice;
mod log;

use bytes::Bytes;

pub use self::choice::Choice;
pub(super) use self::log::Log;

/// Why several keys are grouped into one removal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// One request deleted them, or marked one for deletion.
    Request,
    /// The namespace, CRD or Helm record with this key was marked for deletion, and the others followed.
    Mark(Bytes),
    /// An encrypted object was written, and deleted later. That write may have set its `deletionTimestamp`.
    EncryptedWrite,
    /// The keys had a lease, or a controller had generated them.
    Routine,
}

/// Keys that were deleted together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    /// The last revision before the removal began.
    pub before: i64,
    pub cause: Cause,
    /// Sorted, and not empty.
    pub keys: Vec<Bytes>,
    /// How many of them have not been created again.
    pub missing: usize,
    /// The revision of the last write to any of `keys` before the removal. Restoring an earlier revision would lose
    /// that write.
    written: i64,
    /// The uid of the object that was marked for deletion.
    uid: String,
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct Removals {
    /// The removals of requested keys, oldest first. Those from normal operation, such as lease expiries, are included
    /// only if there are no others or the user asked for leased keys.
    pub list: Vec<Removal>,
    /// The removals outside the scope that the search found, and whose keys are still missing.
    pub elsewhere: Vec<Removal>,
    /// The oldest revision that is not compacted.
    pub oldest: i64,
    /// Removals up to this revision may not be listed.
    pub searched_after: i64,
    /// Keys in scope were deleted shortly before `searched_after`, so the list may have only the last part of an
    /// accidental deletion.
    pub is_cut_off: bool,
    /// The requested key that was overwritten most recently, and the revision before that write.
    pub overwritten: Option<(Bytes, i64)>,
}

#[cfg(test)]
mod tests;
