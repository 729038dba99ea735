use std::io;
use std::path::{Path, PathBuf};

use dolmen_types::{Index, Term};

use crate::Metadata;

const RESCUE: &str = ". Only the end of the log is missing, as in a copy of a running member: `dolmen rescue DATA_DIR` \
                      makes a single-member cluster from the remaining data. If the log has a disk of its own, first check \
                      that the right one is mounted";

const OUTDATED: &str = ". If Dolmen 0.4.0 or earlier has last run on these files, the log may be intact: start that release \
                        once more, stop it with SIGTERM, and upgrade again";

/// Why the log cannot be opened or written. After any of these, this process cannot use the log.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// The disk reported an error. The state of the file is unknown: stop the process; the next start reads what is
    /// there.
    #[error("{context}")]
    Io { context: String, source: io::Error },
    /// Durable records are damaged or missing. `index` is the first log index that can no longer be trusted.
    /// `is_incomplete`: only the slot files beside the log show the loss, so no more than the end is missing; see
    /// [`crate::Wal::is_incomplete`].
    #[error(
        "the log is damaged: {} at offset {offset}: {what}; entries from index {index} on were durable and may have been \
         acknowledged, so this member must not vote or serve from what is left; keep the file for inspection{}",
        file.display(),
        if *is_incomplete { RESCUE } else { "" }
    )]
    Corrupt { file: PathBuf, offset: u64, index: Index, what: String, is_incomplete: bool },
    /// The slots prove that this is not the log that the member has written. `may_be_outdated`: unless an earlier release
    /// has continued the log without them.
    #[error(
        "the log in {} is not the one that this member has written: {what}. It may lack votes and acknowledged writes, \
         so this member must not start from it. Check that the right disk is mounted or linked there. If the member's \
         own log is lost and the cluster has no quorum, run `dolmen rescue DATA_DIR`{}",
        dir.display(),
        if *may_be_outdated { OUTDATED } else { "" }
    )]
    Replaced { dir: PathBuf, what: String, may_be_outdated: bool },
    /// The slots are those of another member's log.
    #[error(
        "the log in {} belongs to {found}, but the data directory to {wanted}: check --wal-dir, and that the right disk is \
         mounted or linked there",
        dir.display()
    )]
    OtherOwner { dir: PathBuf, found: Metadata, wanted: Metadata },
    /// Another process has the log open.
    #[error("{} is locked: another process uses this data directory; stop it first", file.display())]
    Locked { file: PathBuf },
    /// No snapshot record allows reading the log from this position.
    #[error(
        "the log records no snapshot of index {index}, term {term}: the store and the log do not belong together, or the \
         log was truncated past that index; restore both from the same backup"
    )]
    NoSnapshot { index: Index, term: Term },
    /// There is no log to open.
    #[error("no log segment in {}", dir.display())]
    Missing { dir: PathBuf },
    /// There is already a log.
    #[error("{} already holds a log", dir.display())]
    AlreadyExists { dir: PathBuf },
    /// The slot files (`acked-0`, `acked-1`) record the durable position of a log that no longer exists.
    #[error(
        "{} is gone, but this member had a durable log up to index {index}: a new log here would forget its votes and \
         acknowledged writes; bring the directory back",
        dir.display()
    )]
    Vanished { dir: PathBuf, index: Index },
    /// An earlier write or sync failed; nothing is retried.
    #[error("an earlier write to the log failed; the process has to restart")]
    Failed,
}

/// Adds a description to an I/O error.
pub(crate) trait Context<T> {
    fn context(self, doing: &str, path: &Path) -> Result<T, WalError>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, doing: &str, path: &Path) -> Result<T, WalError> {
        self.map_err(|source| WalError::Io { context: format!("cannot {doing} {}", path.display()), source })
    }
}
