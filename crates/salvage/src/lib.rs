//! Turns what is left of a data directory of etcd or Dolmen into a snapshot, and says how far that can be trusted.
//!
//! ```text
//! bbolt file ── etcd ──┐             base: the keys at     replay: the log     audit: each key    accounts: the best,
//!                      ├─> stored ─> one revision, and ──> on top, through ──> against the ─────> compared with others
//! store ─────── store ─┘   states    their doubts          the state machine   whole log          └──> output
//! ```
//!
//! A *record* is one revision of one key. It never changes, so it is true wherever it is found. What damage destroys is
//! the knowledge of which records there are: the missing ones may have overwritten or deleted any earlier key. A
//! *stored state* is one view of that: a tree of pages, or the store's last whole batch, with its tables and its gaps.
//!
//! Each stored state, and the empty cluster before a log from the founding, becomes an [`account`]. The result is exact
//! only if it lacks nothing, and neither the log nor another account contradicts it.
//! `docs/internals/adr/0025-salvage.md` has the reasons.
//!
//! The source is only read. Values stay on disk: memory holds a few numbers for each record and entry, and the state
//! machine gets only the keys that the replayed entries name.

#![forbid(unsafe_code)]
// This crate is at the edge: it opens the user's files.
#![allow(clippy::disallowed_methods)]

mod account;
mod accounts;
mod anchor;
mod audit;
mod base;
mod disputes;
mod doubts;
mod error;
mod etcd;
mod files;
mod log;
mod objects;
mod output;
mod ranges;
mod records;
mod replay;
mod report;
mod request;
mod scratch;
mod source;
mod store;
mod stored;
mod users;

use std::io::Write;
use std::path::Path;

pub use error::Error;
pub use report::{Authentication, Basis, Checks, Doubt, Loss, Program, Reason, Report, Verdict};
pub use source::Source;

/// The long steps, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    ReadData,
    ReadLog,
    Replay,
    Check,
    Write,
}

/// Called with a step, the bytes that it has done, and all of its bytes. Replay and check may begin several times.
/// An error, such as [`Error::Interrupted`], ends the salvage.
pub type Progress<'a> = &'a dyn Fn(Step, u64, u64) -> Result<(), Error>;

/// Options of [`salvage`].
pub struct Options<'a> {
    /// Where the state machine may keep a temporary folder.
    pub temp_dir: &'a Path,
    /// The password that the user `root` gets, if there is that user or authentication is on.
    pub root_password: Option<&'a str>,
    pub progress: Progress<'a>,
}

/// Writes the snapshot to `sink`.
///
/// # Errors
/// See [`Error`]. The sink then has an incomplete file.
pub fn salvage(source: &Source, options: &Options<'_>, sink: &mut dyn Write) -> Result<Report, Error> {
    let evidence = source.read(options.progress)?;
    let founding = accounts::founding(&evidence);
    let (result, checks) = accounts::reconcile(&evidence, founding.as_ref(), options)?;
    output::write(&evidence, &result, checks, options, sink)
}
