//! Finds out what a data directory is, without locking or changing a file. A start, doctor and the offline tools all act
//! on this one answer. `docs/internals/formats/directory.md` has the table of the states.

use std::path::PathBuf;

use dolmen_env::Disk;
use dolmen_node::{Layout, StartError};
use dolmen_types::Index;

use crate::build_dir;
use crate::conflict::Conflict;
use crate::files::{DiskError, IoContext};
use crate::legacy::{self, Legacy};
use crate::replace::{self, Progress};
use crate::stray;
use crate::vacant::has_member;

/// What a data directory and its log directory hold.
#[derive(Debug)]
pub enum State {
    /// Neither data nor a log.
    Empty,
    /// etcd's files, and no store.
    Etcd,
    /// Dolmen's files, or a part of them.
    Member(MemberFiles),
    /// Dolmen's store, and a database of etcd that may be what the operator wants to serve.
    Conflict(Box<Conflict>),
    /// What a release up to 0.4.0 has left.
    Legacy(Legacy),
    /// A restore was interrupted before its member was complete. `part` is what it has left.
    CutOff { part: PathBuf },
    /// An import, export, revert or restore is committed, and only its renames are missing.
    Replacing,
    /// Such an operation was interrupted, and its log is not in the log directory.
    LogElsewhere,
    /// Such an operation is committed in the log directory, and its data is not in the data directory.
    DataElsewhere,
}

/// The files of a Dolmen member.
#[derive(Debug)]
pub struct MemberFiles {
    /// The last entry that the store has applied; zero if it cannot be read.
    pub stored: Index,
    /// Why the store and the log cannot be used as they are.
    pub fault: Option<StartError>,
    /// `snap/db` exists, and is from an etcd that was started on these files and never served.
    pub has_unused_database: bool,
}

/// Reads the store's active file and the end of the log. The answer holds only while no server runs on the directory.
/// `is_unsynced`: the member runs with `--unsafe-no-fsync`.
///
/// # Errors
/// A directory cannot be read.
pub fn examine(disk: &dyn Disk, layout: &Layout, is_unsynced: bool) -> Result<State, DiskError> {
    if let Some(found) = legacy::examine(disk, layout)? {
        return Ok(State::Legacy(found));
    }
    if let Some(part) = build_dir::unfinished(disk, layout).into_iter().next()
        && !has_member(disk, layout).doing("read", &layout.member)?
    {
        return Ok(State::CutOff { part });
    }
    match replace::progress(disk, layout)? {
        Progress::Committed => return Ok(State::Replacing),
        Progress::LogElsewhere => return Ok(State::LogElsewhere),
        Progress::DataElsewhere => return Ok(State::DataElsewhere),
        Progress::Uncommitted | Progress::None => {}
    }
    let db = layout.snap().join("db");
    let has_database = disk.exists(&db).doing("stat", &db)?;
    let has_store = !dolmen_revlog::is_absent(disk, &layout.store());
    if !has_store && has_database {
        return Ok(State::Etcd);
    }
    if !has_store && matches!(dolmen_node::is_initialized(disk, layout), Ok(false)) {
        return Ok(State::Empty);
    }
    let (stored, fault) = match dolmen_node::stored(disk, layout) {
        Ok(stored) => (stored.position.index, dolmen_node::check_log(disk, layout, stored, is_unsynced).err()),
        Err(fault) => (Index::ZERO, Some(fault)),
    };
    if !has_database || matches!(fault, Some(StartError::EmptyStore { .. })) {
        return Ok(State::Member(MemberFiles { stored, fault, has_unused_database: false }));
    }
    if fault.is_none() && stray::is_unused(disk, layout, stored) {
        return Ok(State::Member(MemberFiles { stored, fault, has_unused_database: true }));
    }
    Ok(State::Conflict(Box::new(Conflict::new(disk, layout, stored, fault.as_ref())?)))
}
