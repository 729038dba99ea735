//! Restores earlier values of keys.
//!
//! A [`request`] names a [`scope`] and a moment, or leaves it to [`deletions`] to find one. [`ongoing`] tells when
//! Kubernetes has stopped deleting, [`plan`] finds the changes, [`journal`] applies them, and [`verify`] checks that
//! Kubernetes has kept them.

pub mod alternatives;
pub mod deletions;
pub mod history;
pub mod journal;
pub mod layout;
pub mod object;
pub mod ongoing;
mod order;
pub mod plan;
pub mod points;
pub mod purge;
pub mod request;
pub mod review;
pub mod scope;
pub mod snapshot;
pub mod sources;
pub mod verify;

/// Why an undo operation failed.
#[derive(Debug, thiserror::Error)]
pub enum UndoError {
    /// Reading the history failed.
    #[error(transparent)]
    History(dolmen_client::Error),
    /// Listing or starting runs failed.
    #[error(transparent)]
    Journal(dolmen_client::Error),
    /// Reading current keys failed.
    #[error(transparent)]
    Read(dolmen_client::Error),
    /// Writing keys failed.
    #[error(transparent)]
    Write(dolmen_client::Error),
    #[error("run {id} has journal version {version}, which this release cannot read: use a newer etcdctl")]
    UnknownVersion { id: i64, version: u64 },
    /// `first`: the gap of the first of these keys.
    #[error("the history no longer has the value of {keys} of these keys at revision {revision}")]
    Thinned { revision: i64, keys: usize, first: dolmen_client::history::Gap },
    #[error("cannot tell which keys run {0} wrote: the history of that time has been thinned out")]
    ThinnedRun(i64),
    #[error("run {0} has not written any keys")]
    NothingWritten(i64),
    #[error("run {id} cannot be reverted as a whole: {obstacle}")]
    PartialRevert { id: i64, obstacle: plan::Obstacle },
    #[error("the keys of the snapshot or repository were not provided")]
    SavedKeysMissing,
    #[error("the history has no deletion of these keys")]
    NoDeletion(alternatives::Alternatives),
    #[error("nothing of that name exists now, or existed at that moment")]
    NoSuchName(alternatives::Alternatives),
    #[error("there are Kubernetes objects under several prefixes: {}", .0.join(", "))]
    SeveralPrefixes(Vec<&'static str>),
    #[error("no endpoint")]
    NoEndpoint,
    #[error(transparent)]
    Task(tokio::task::JoinError),
    #[error("there is no run {0}")]
    NoSuchRun(i64),
    #[error("another undo run has just started at the same revision")]
    ConcurrentStart,
    #[error("another process is continuing run {0}")]
    TakenOver(i64),
}
