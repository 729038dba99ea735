//! What the readers of both programs' data find.

use std::ops::Range;
use std::path::PathBuf;

use dolmen_revlog::{Table, Tables};
use dolmen_types::{Index, LogPosition, Revision};

use crate::log::Log;
use crate::records::{RecordId, Records};
use crate::report::{Loss, Program};

/// Everything that could be read.
pub(crate) struct Evidence {
    pub program: Program,
    pub records: Records,
    /// The newest first. There is at least one.
    pub states: Vec<StoredState>,
    pub log: Log,
    /// Whether any page, used or not, has a user.
    pub has_users: bool,
    /// Whether the data is a snapshot that matches its hash.
    pub matches_checksum: bool,
    /// What no replay can make up for.
    pub losses: Vec<Loss>,
    pub damaged_files: Vec<PathBuf>,
    /// The database that was read in place of etcd's own.
    pub used_copy: Option<PathBuf>,
}

/// One source of the data: a tree of etcd's database, or Dolmen's store.
#[derive(Clone, Default)]
pub(crate) struct StoredState {
    /// In revision order, each revision once. It includes those after [`Self::revision`].
    pub records: Vec<RecordId>,
    /// The revision that belongs to `position`; `None` if the last records are lost.
    pub revision: Option<i64>,
    /// Where records may be missing. Those that were found there may be superseded.
    pub gaps: Vec<Range<Revision>>,
    /// Earlier states cannot be reconstructed.
    pub compact: Option<i64>,
    /// Up to this revision, the data had only the newest record of each key. So a gap there hides no update of another.
    pub pruned: i64,
    /// Whether a compaction after `position` may have removed records of this state.
    pub may_be_pruned_later: bool,
    pub tables: Tables,
    /// The tables that are incomplete or out of date.
    pub doubtful_tables: Vec<Table>,
    /// The last log entry that the tables include; zero if it is unknown.
    pub position: LogPosition,
    /// Whether checksums prove that the records up to `revision` belong to `position`.
    pub is_verified: bool,
    pub later: Later,
    /// The highest index that a later state may have had, as far as anything shows it. The log must reach it.
    pub later_index: u64,
    pub losses: Vec<Loss>,
    /// The same tree if it turns out to end too early, and so to be only a part of the real one. `None` if that would
    /// leave out no record below the compact revision.
    pub unbounded: Option<Box<StoredState>>,
}

impl StoredState {
    /// Whether it is the empty cluster before the first entry.
    pub(crate) fn is_founding(&self) -> bool {
        self.is_verified && self.position.index == Index::ZERO && self.revision == Some(1)
    }
}

/// Whether a later state was stored. It does not matter if the log continues from this one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Later {
    #[default]
    No,
    Possible,
    Certain,
}

/// The tables that decide who has access.
pub(crate) const AUTH_TABLES: [Table; 3] = [Table::Auth, Table::AuthUsers, Table::AuthRoles];
