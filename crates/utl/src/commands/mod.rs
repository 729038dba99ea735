//! One file per command, with its flags, help and implementation.

mod completion;
pub mod datadir;
mod defrag;
mod export;
mod hashkv;
mod migrate;
pub mod restore;
mod revert_import;
mod snapshot;
mod version;

use dolmen_cli::zap::Logger;
use dolmen_cli::{Command, Failure};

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
    &crate::bbolt::COMMAND,
];

/// Destination of an operation's log.
pub(crate) const LOG: Logger = Logger::console();

/// A general error: exit code 1.
pub(crate) fn failed(text: impl std::fmt::Display) -> Failure {
    Failure::error(text)
}
