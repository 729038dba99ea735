//! Opens a snapshot as people keep it: plain, compressed, archived, encrypted, or arriving in a pipe.
//!
//! An [`Opener`] recognizes a file by its first bytes, never by its name, and removes one [`Layer`] after another:
//!
//! ```text
//! path, pipe or -  ->  age  ->  zstd  ->  tar  ->  member/snap/db  ->  an unnamed temporary file
//! ```
//!
//! | content | result |
//! |---|---|
//! | a database | the file itself; a copy if it was packed or came from a pipe |
//! | gzip, zlib, zstd, age | its content |
//! | zip, tar | its only database |
//! | something else that is known, such as xz or text | an [`Error`] that names the [`Content`], with a [next step](Error::hint) |
//! | unknown bytes | as a database, so that the caller's reader describes the damage |
//!
//! The checksums of the layers are verified; the database is not. A copy has no name, so no Secrets are left on disk
//! when the process is killed, and no name from an archive is ever used as a path.
//!
//! Memory, depth, entries and size have [limits](Limit), and a copy stops before its disk is full.

#![forbid(unsafe_code)]
// This crate is at the edge: it opens the user's files.
#![allow(clippy::disallowed_methods)]

mod content;
mod decrypt;
mod error;
mod frames;
mod gzip;
mod input;
mod search;
mod sparse;
mod spool;
mod stream;
mod tar;
mod zip;

use std::fs::File;
use std::path::{Path, PathBuf};

pub use content::{Content, Layer};
pub use error::{Error, Limit, Problem};
use input::Input;
pub use input::is_stdin;
use search::Search;

/// An opened database.
#[derive(Debug)]
pub struct Snapshot {
    /// At offset 0. It is not locked.
    pub file: File,
    /// Whether `file` is a temporary copy, and not the user's file.
    pub is_copy: bool,
    /// What was removed, outermost first.
    pub layers: Vec<Layer>,
    /// The database's name in an archive, escaped for printing.
    pub entry: Option<String>,
    /// Whether the archive also has a WAL segment, and so perhaps newer writes than the database.
    pub has_log: bool,
}

/// The result of [`Opener::open_damaged`].
#[derive(Debug)]
pub struct Remains {
    pub snapshot: Snapshot,
    /// Why a layer could not be read to its end. The file may then be short, and any of its bytes may be wrong.
    pub damage: Option<Error>,
}

/// Settings for opening snapshots: `Opener { temp_dir, ..Opener::default() }.open(path)`.
#[derive(Clone)]
pub struct Opener<'a> {
    /// Where copies are written. The default is `TMPDIR`.
    pub temp_dir: PathBuf,
    /// Files with age secret keys. They are read only if something is encrypted.
    pub identities: Vec<PathBuf>,
    /// The most bytes that a layer may unpack to.
    pub max_bytes: u64,
    /// The space that a copy leaves free on its disk. `None`: 64 MiB, or a twentieth of a small disk.
    pub keep_free_bytes: Option<u64>,
    /// Called with the size of each piece that is written to a copy.
    pub progress: &'a dyn Fn(u64),
}

impl Default for Opener<'_> {
    fn default() -> Self {
        Self {
            temp_dir: std::env::temp_dir(),
            identities: Vec::new(),
            max_bytes: 256 << 30,
            keep_free_bytes: None,
            progress: &|_| {},
        }
    }
}

impl Opener<'_> {
    /// Opens the database in a file or pipe, or in standard input for `-`.
    ///
    /// # Errors
    /// See [`Problem`].
    pub fn open(&self, path: &Path) -> Result<Snapshot, Error> {
        let remains = self.search(path, false)?;
        remains.damage.map_or(Ok(remains.snapshot), Err)
    }

    /// As [`Opener::open`], but returns whatever is left of a database.
    ///
    /// A cut or corrupt layer gives the bytes before the damage. A file with pages of a database is returned whatever
    /// has overwritten its beginning. If no entry of an archive begins like a database, the result is the only entry of
    /// unknown content, or the only such one that is named `db` or `*.db`.
    ///
    /// # Errors
    /// As [`Opener::open`], if nothing is left.
    pub fn open_damaged(&self, path: &Path) -> Result<Remains, Error> {
        self.search(path, true)
    }

    fn search(&self, path: &Path, is_lenient: bool) -> Result<Remains, Error> {
        let input = Input::open(path).map_err(|problem| Error::new(path, problem))?;
        Search::new(self, path, is_lenient).run(input)
    }
}
