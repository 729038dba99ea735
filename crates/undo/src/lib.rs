//! Restores earlier values of keys.
//!
//! A [`request`] names a [`scope`], and a moment or a [`deletion`], which the [`finder`] reads from the history. The
//! [`driver`] waits until Kubernetes has stopped deleting, makes a [`plan`], applies it through the [`journal`], and has
//! [`verify`] check that Kubernetes keeps it. Without a history, [`missing`] makes the plan from a [`snapshot`],
//! which is a file or one of etcd's own [`revisions`].
//!
//! An object is *marked* once Kubernetes has set its `deletionTimestamp`, and *removed* once its key is deleted. A
//! *container* is a Namespace or a CRD, a *claim* is a PersistentVolumeClaim, and a *plain* key is one that is not a
//! Kubernetes object. The *scope* is the set of keys that the user asked to restore, and the *restore point* is the
//! revision whose values are restored. An *undo run* is one execution of a plan.

mod alternatives;
pub mod cancel;
mod choice;
mod compare;
mod created;
pub mod deletion;
pub mod driver;
pub mod edits;
mod error;
pub mod finder;
pub mod history;
pub mod journal;
pub mod layout;
mod live;
pub mod manifests;
pub mod missing;
pub mod object;
mod ongoing;
mod order;
mod owners;
pub mod plan;
mod planted;
pub mod points;
pub mod proposal;
pub mod purge;
pub mod removals;
pub mod request;
mod review;
pub mod revisions;
pub mod rows;
pub mod scope;
pub mod snapshot;
pub mod sources;
pub mod verify;
pub mod warning;

pub use self::error::{Alternatives, Obstacle, SnapshotError, UndoError};

#[cfg(test)]
mod tests;
