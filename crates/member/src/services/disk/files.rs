//! Checks that the member's paths lead to its own files, so that a restart would find what this process has written
//! (`docs/internals/adr/0024-files-are-known-by-identity.md`).

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dolmen_env::{Disk as _, DiskLock, FileId, Opened, Placement, RealDisk};
use parking_lot::Mutex;

use crate::process::storage::Storage;

/// For how long a lock file must be missing before it is created again. Somebody may be deleting its whole directory.
const LOCK_DELAY: Duration = Duration::from_secs(1);

/// The files of a running member. The methods may block on I/O.
pub struct Files {
    pub storage: Storage,
    locks: Mutex<Vec<Lock>>,
}

impl Files {
    /// Call this while the node holds its locks.
    pub fn new(storage: Storage) -> Self {
        let locks = [storage.layout.member.join("LOCK"), storage.layout.store().join("LOCK")];
        Self { locks: Mutex::new(locks.into_iter().filter_map(Lock::held_at).collect()), storage }
    }

    /// Whether the directories, the MANIFEST and the files that are being written are at their paths, and no other
    /// process has the lock. An I/O error does not count as a change.
    pub fn are_in_place(&self) -> bool {
        self.placement(Opened::ForWriting) != Placement::Displaced && self.keep_locks()
    }

    /// Like [`Files::are_in_place`], for every file with data. The process may then give up what it has in memory, so
    /// after an I/O error the answer is no.
    pub fn are_complete(&self) -> bool {
        self.placement(Opened::Ever) == Placement::InPlace
            && self.keep_locks()
            && self.locks.lock().iter().all(|lock| lock.missing_since.is_none())
    }

    fn placement(&self, opened: Opened) -> Placement {
        let Storage { files, layout, .. } = &self.storage;
        let initialized = match dolmen_node::is_initialized(&RealDisk, layout) {
            Ok(true) => Placement::InPlace,
            Ok(false) => Placement::Displaced,
            Err(_) => Placement::Unknown,
        };
        initialized.min(files.placement(opened, has_data)).min(files.placement(Opened::Ever, is_manifest))
    }

    fn keep_locks(&self) -> bool {
        self.locks.lock().iter_mut().all(|lock| lock.keep(|path| self.storage.disk.lock(path)))
    }
}

/// Whether a file is part of the log or the store. An operator who needs space may delete the others.
fn has_data(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "wal" || extension == "seg") || is_manifest(path)
}

fn is_manifest(path: &Path) -> bool {
    path.ends_with("MANIFEST")
}

/// A lock file. It looks like a leftover, so it is locked anew if somebody deletes it.
struct Lock {
    path: PathBuf,
    id: FileId,
    missing_since: Option<Instant>,
    /// The node holds the first lock.
    _renewed: Option<DiskLock>,
}

impl Lock {
    fn held_at(path: PathBuf) -> Option<Self> {
        let id = FileId::of(&path.metadata().ok()?);
        Some(Self { path, id, missing_since: None, _renewed: None })
    }

    /// Returns false if another process has the lock.
    fn keep(&mut self, lock: impl FnOnce(&Path) -> std::io::Result<DiskLock>) -> bool {
        if self.id.check_at(&self.path) != Placement::Displaced {
            self.missing_since = None;
            return true;
        }
        if self.missing_since.get_or_insert_with(Instant::now).elapsed() < LOCK_DELAY {
            return true;
        }
        match lock(&self.path) {
            Ok(renewed) => {
                if let Some(held) = Self::held_at(self.path.clone()) {
                    tracing::warn!(path = %self.path.display(), "the lock file was deleted, and has been created again");
                    *self = Self { _renewed: Some(renewed), ..held };
                }
                true
            }
            Err(error) => error.kind() != ErrorKind::WouldBlock,
        }
    }
}
