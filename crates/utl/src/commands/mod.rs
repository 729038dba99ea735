//! One file per command, with its flags, help and implementation.

mod backup;
mod backup_drill;
mod backup_sites;
mod backup_timelines;
mod branch;
mod completion;
mod datadir;
mod defrag;
mod export;
mod hashkv;
mod migrate;
mod recover;
mod rescue;
mod restore;
mod restore_file;
mod revert_import;
mod snapshot;
mod version;

use dolmen_cli::zap::Logger;
use dolmen_cli::{Command, Failure};

pub use backup::{LS, PRUNE, VERIFY, base_line, run_line};
pub use backup_drill::COMMAND as DRILL;
pub use backup_sites::{CHECK_REPO, COPY};
pub use backup_timelines::{RELEASE, TIMELINE};
pub use branch::COMMAND as BRANCH;
pub use recover::{EXPORT, RESTORE};
pub use rescue::RESCUE;
pub use snapshot::{SNAPSHOT_RESTORE, SNAPSHOT_STATUS};

/// In the order in which Go's tool adds them, then ours.
pub(crate) const ALL: &[&Command] = &[
    &defrag::COMMAND,
    &snapshot::COMMAND,
    &hashkv::COMMAND,
    &version::COMMAND,
    &completion::COMMAND,
    &migrate::COMMAND,
    &revert_import::COMMAND,
    &export::COMMAND,
    &branch::COMMAND,
    &backup::COMMAND,
    &recover::RESTORE_AT_TOP,
    &rescue::RESCUE,
    &crate::bbolt::COMMAND,
];

/// Destination of an operation's log.
pub(crate) const LOG: Logger = Logger::console();

/// A general error: exit code 1.
pub(crate) fn failed(text: impl std::fmt::Display) -> Failure {
    Failure::error(text)
}
