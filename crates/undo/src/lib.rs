//! Restores earlier values of keys.
//!
//! A [`request`] names a [`scope`], and a moment or a [`deletion`], which is [found](find) in the changes of a [`source`].
//! The [driver](apply::driver) waits until Kubernetes has stopped deleting, makes a [`plan`], [applies](apply) it, and
//! checks that Kubernetes keeps it. Without a history, the plan only creates the keys of a [`snapshot`], which is read
//! from a file or from etcd's own revisions.
//!
//! An object is *marked* once Kubernetes has set its `deletionTimestamp`, and *removed* once its key is deleted. A
//! *container* is a Namespace or a CRD, a *claim* is a PersistentVolumeClaim, and a *plain* key is one that is not a
//! Kubernetes object. The *scope* is the set of keys that the user asked to restore, and the *restore point* is the
//! revision whose values are restored. An *undo run* is one execution of a plan.
//!
//! # Where things are
//!
//! | stage | files |
//! |---|---|
//! | run the stages in order | `apply/driver.rs` |
//! | find the API servers' prefixes | `request/detect.rs` |
//! | read changes | Dolmen's: `source/history.rs`; etcd's, as a history: `source/log.rs` |
//! | find the deletions (rules: `docs/internals/undo.md`) | `find/finder.rs`; changed keys: `find/edits.rs` |
//! | choose among them, and select their keys | `find/choice.rs`, `plan/selection.rs` |
//! | without a history: read those keys | `snapshot.rs`, `snapshot/revisions.rs` |
//! | make the plan | `proposal.rs`; without a history: `proposal/missing.rs` |
//! | compare then with now | `compare.rs` |
//! | make the difference safe for Kubernetes' controllers | `review.rs`, `plan/order.rs` |
//! | keep out what the API server cannot read | `review/readable.rs` |
//! | cancel a running deletion | `apply/cancel.rs` |
//! | apply the plan so that it can be interrupted, resumed and reverted | `apply/journal.rs`; on etcd also `apply/created.rs` |
//! | name what is still missing | `find/losses.rs`, `plan/dependents.rs` |
//! | write manifests for `kubectl create`, from any source | `manifests.rs` |
//! | word a deletion, a plan, a warning or a result | [`text`] |
//!
//! The flags and the printing of the command are in `crates/server/src/commands/undo.rs`.

#![forbid(unsafe_code)]
// This crate is outside the deterministic core, so it may read files and the clock.
#![allow(clippy::disallowed_methods)]

pub mod apply;
pub mod clock;
mod compare;
pub mod deletion;
mod error;
pub mod find;
pub mod layout;
pub mod manifests;
pub mod object;
pub mod origin;
pub mod plan;
mod planted;
pub mod proposal;
pub mod purge;
pub mod request;
mod review;
pub mod rows;
pub mod scope;
pub mod snapshot;
pub mod source;
pub mod text;
pub mod warning;

pub use self::error::{Alternatives, Obstacle, SnapshotError, UndoError};

#[cfg(test)]
mod tests;
