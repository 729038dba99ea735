//! The deletions that etcd's own revisions show, in a running cluster or in a snapshot.
//!
//! etcd records no times or authors, so only a single request or a readable deletion timestamp decides which revision
//! to restore. Otherwise the user chooses from the [`Removals`].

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
    /// The first revision that has all of them as they were at `before`.
    written: i64,
    /// The uid of the object that was marked for deletion.
    uid: String,
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct Removals {
    /// The removals in scope, oldest first. Routine removals are included only if there are no others.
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
    /// The key in scope that was overwritten last, and the revision before that.
    pub overwritten: Option<(Bytes, i64)>,
}

#[cfg(test)]
mod tests;
