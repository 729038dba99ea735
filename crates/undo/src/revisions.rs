//! Reads the revisions that a running etcd keeps until it compacts.
//!
//! [`search()`] finds the [`removals`](super::removals) in these revisions. [`read`] turns the state at one revision
//! into a [`Snapshot`](super::snapshot::Snapshot), which is then handled like a snapshot file.

mod etcd;
mod search;
mod state;

pub use self::search::search;
pub use self::state::read;
