//! Remembers which file each name led to when this process opened it, in order to notice changes by others.

#![allow(clippy::disallowed_methods, reason = "this is where the file system enters")]

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// The identity of a file or directory. Another one can only get it after the last name and handle are gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId {
    device: u64,
    inode: u64,
}

impl FileId {
    pub fn of(metadata: &Metadata) -> Self {
        Self { device: metadata.dev(), inode: metadata.ino() }
    }

    /// Whether `path` leads to this file.
    pub fn check_at(self, path: &Path) -> Placement {
        match path.metadata() {
            Ok(found) if Self::of(&found) == self => Placement::InPlace,
            Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Placement::Unknown,
            Ok(_) | Err(_) => Placement::Displaced,
        }
    }
}

/// Whether a path leads to a known file. The result for several files is the least of theirs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Placement {
    /// The path leads to another file, or to none.
    Displaced,
    /// The path cannot be followed, for example without permission. That proves neither.
    Unknown,
    InPlace,
}

/// A selection of the files that this process has opened, and has not removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opened {
    /// Those that are open for writing now.
    ForWriting,
    Ever,
}

/// Exists as long as a file is open for writing.
pub(crate) type Writer = Arc<()>;

/// A descriptor that keeps a file's identity from changing, and from passing to another file.
pub(crate) type Pin = Arc<OwnedFd>;

#[derive(Clone)]
struct Known {
    id: FileId,
    writer: Weak<()>,
    _pin: Option<Pin>,
}

/// No call to the file system is made under its lock. Instead, a name is forgotten before this process changes it.
#[derive(Default)]
pub(crate) struct KnownFiles(Mutex<BTreeMap<PathBuf, Known>>);

impl KnownFiles {
    /// Records a file that was opened for reading. If another one was known by that name, that remains so.
    pub fn add_reader(&self, path: &Path, id: FileId, pin: Option<Pin>) {
        self.0.lock().entry(path.to_owned()).or_insert(Known { id, writer: Weak::new(), _pin: pin });
    }

    /// Records a file that was opened for writing.
    pub fn add_writer(&self, path: &Path, id: FileId, pin: Option<Pin>) -> Writer {
        let mut files = self.0.lock();
        let earlier = files.get(path).filter(|known| known.id == id).and_then(|known| known.writer.upgrade());
        let writer = earlier.unwrap_or_default();
        files.insert(path.to_owned(), Known { id, writer: Arc::downgrade(&writer), _pin: pin });
        writer
    }

    /// Forgets a name and all below it.
    pub fn forget(&self, path: &Path) {
        self.0.lock().retain(|known, _| !known.starts_with(path));
    }

    /// Calls `rename`, and records what it has done.
    pub fn rename(&self, from: &Path, to: &Path, rename: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let moved = self.0.lock().remove(from);
        // NFS would keep a pinned file under another name.
        let replaced = self.0.lock().remove(to).map(|known| Known { _pin: None, ..known });
        let result = rename();
        let (at_from, at_to) = if result.is_ok() { (None, moved) } else { (moved, replaced) };
        let mut files = self.0.lock();
        files.extend(at_from.map(|known| (from.to_owned(), known)));
        files.extend(at_to.map(|known| (to.to_owned(), known)));
        result
    }

    /// Whether the selected files still have their names.
    pub fn placement(&self, opened: Opened, matters: impl Fn(&Path) -> bool) -> Placement {
        let is_selected =
            |path: &Path, known: &Known| (opened == Opened::Ever || known.writer.strong_count() > 0) && matters(path);
        let selected: Vec<(PathBuf, FileId)> = (self.0.lock().iter())
            .filter(|(path, known)| is_selected(path, known))
            .map(|(path, known)| (path.clone(), known.id))
            .collect();
        // Another thread may have changed the name meanwhile.
        let is_still_known = |path: &Path, id: FileId| self.0.lock().get(path).is_some_and(|known| known.id == id);
        let check = |(path, id): &(PathBuf, FileId)| {
            let placement = id.check_at(path);
            is_still_known(path, *id).then_some(placement)
        };
        selected.iter().filter_map(check).fold(Placement::InPlace, Placement::min)
    }
}
