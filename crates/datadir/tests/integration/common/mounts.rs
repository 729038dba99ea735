//! A disk with mount points.

use std::io;
use std::path::{Path, PathBuf};

use dolmen_env::{Attachment, Disk, DiskFile, DiskLock, OpenMode, SimDisk};

/// Nothing can be renamed across the mount points. Renaming or removing one, or a directory above it, is a bug.
pub struct Mounted {
    pub disk: SimDisk,
    pub mounts: Vec<PathBuf>,
}

impl Mounted {
    fn volume_of(&self, path: &Path) -> Option<&PathBuf> {
        self.mounts.iter().filter(|mount| path.starts_with(mount)).max()
    }

    fn assert_has_no_mount(&self, path: &Path) {
        assert!(!self.mounts.iter().any(|mount| mount.starts_with(path)), "{} has a mount point", path.display());
    }
}

impl Disk for Mounted {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        self.disk.open(path, mode)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk.read_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.assert_has_no_mount(from);
        if self.volume_of(from) != self.volume_of(to) {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        self.disk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.assert_has_no_mount(path);
        self.disk.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        self.disk.lock(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_bytes(path)
    }

    fn attachment(&self, path: &Path) -> io::Result<Attachment> {
        if self.mounts.iter().any(|mount| mount == path) { Ok(Attachment::Mount) } else { self.disk.attachment(path) }
    }
}
