use std::io;
use std::path::{Path, PathBuf};

use dolmen_types::Revision;

/// Errors of the store. Each message names the file and tells the operator what to do.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operating system reported an error. After a write, sync, rename or remove, this is fatal: nothing is retried.
    #[error("{}: cannot {context}; stop this member, check the disk, and start it again", file.display())]
    Io { file: PathBuf, context: &'static str, source: io::Error },

    /// Durable data is no longer as it was written.
    #[error(
        "{}: damaged at byte {offset}: {what}; do not start this member on these files: replace the member if the \
         others have a quorum, or else restore a backup",
        file.display()
    )]
    Corrupt { file: PathBuf, offset: u64, what: String },

    /// A record that cannot be read or does not match its checksum.
    #[error(
        "{}: the record of revision {}.{} at byte {offset} cannot be read or does not match its checksum; the member must \
         fetch it again from a peer, or be replaced if the others have a quorum",
        file.display(), revision.main, revision.sub
    )]
    Record { file: PathBuf, offset: u64, revision: Revision },

    /// The record is not in memory, and the read was not allowed to wait for the disk. The store is not damaged.
    #[error("the record of revision {}.{} has to be read from the disk first", .0.main, .0.sub)]
    Cold(Revision),

    /// The store was written in a format that this version does not support.
    #[error(
        "{}: store format version {found}, but this program reads version {supported}; start the version that wrote it, \
         or restore a snapshot",
        file.display()
    )]
    Version { file: PathBuf, found: u32, supported: u32 },

    /// The file was not written by this program.
    #[error("{}: not a file of this store ({what}); move it out of the directory", file.display())]
    Foreign { file: PathBuf, what: &'static str },

    /// A file named in the MANIFEST, or the MANIFEST itself, does not exist.
    #[error(
        "{}: missing; replace the member if the others have a quorum, or else restore a backup",
        file.display()
    )]
    Missing { file: PathBuf },

    /// Another process holds the store.
    #[error("{}: locked by another process; only one process may use a data directory at a time", dir.display())]
    Locked { dir: PathBuf },

    /// The caller's records are not in revision order.
    #[error("revision {}.{} does not come after {}.{}; a snapshot must be pushed in revision order", next.main, next.sub, last.main, last.sub)]
    Order { last: Revision, next: Revision },

    /// The key or value is longer than the format allows.
    #[error(
        "the record of revision {}.{} is {bytes} bytes long; the limit for a record is {max} bytes",
        revision.main, revision.sub
    )]
    TooLarge { revision: Revision, bytes: usize, max: usize },
}

impl Error {
    pub(crate) fn io(file: &Path, context: &'static str) -> impl FnOnce(io::Error) -> Self {
        let file = file.to_owned();
        move |source| Self::Io { file, context, source }
    }

    pub(crate) fn corrupt(file: &Path, offset: u64, what: impl Into<String>) -> Self {
        Self::Corrupt { file: file.to_owned(), offset, what: what.into() }
    }
}
