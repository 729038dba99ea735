//! The space that a member's backups leave free on a file system, for a member or an etcd that keeps its data there.
//!
//! A shadow cannot see where etcd keeps its data. So a file system counts as shared if it holds the writer's own data,
//! or if files other than backups use at least as much space as the smallest etcd. One that holds only backups may be
//! filled.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use dolmen_cli::humanize;

use crate::error::Error;
use crate::format::manifest::REPO;
use crate::storage::access::SUBDIRECTORIES;

/// The size of a log segment. Every member and every etcd has allocated at least one.
const SEGMENT_BYTES: u64 = 64_000_000;
/// The bytes that a member must write while it reclaims disk space, before any space becomes free.
const RECLAIM_BYTES: u64 = 32 << 20;
/// Room for growth: this fraction of the file system, up to a limit.
const GROWTH_DIVISOR: u64 = 20;
const MAX_GROWTH_BYTES: u64 = 1 << 30;

/// The free space requirement for one operation, such as a base backup or an archive write.
#[derive(Debug)]
pub struct Headroom {
    folder: PathBuf,
    data_dirs: Vec<PathBuf>,
    store_bytes: u64,
    /// Computed only when space is low, because it requires listing all backups.
    is_shared: OnceLock<bool>,
}

impl Headroom {
    /// For writes below `folder`, by a member with these directories, whose store has `store_bytes` in use.
    pub fn new(folder: &Path, data_dirs: Vec<PathBuf>, store_bytes: u64) -> Self {
        Self { folder: folder.to_owned(), data_dirs, store_bytes, is_shared: OnceLock::new() }
    }

    /// The bytes that stay free if the file system is shared. The store counts twice: etcd's defragmentation writes a copy
    /// whose pages may be half empty, and a member receives a snapshot before it builds a store from it.
    pub fn bytes(&self) -> u64 {
        let total = Space::of(&self.folder).map_or(0, |space| space.total);
        2 * SEGMENT_BYTES + RECLAIM_BYTES + 2 * self.store_bytes + MAX_GROWTH_BYTES.min(total / GROWTH_DIVISOR)
    }

    /// Checks that `bytes` may be written. Empty objects always may, because pruning needs them. Concurrent writers can each
    /// take one batch too much, which is a few MiB.
    ///
    /// # Errors
    /// `Full`.
    pub(crate) fn admit(&self, object: &str, bytes: u64) -> Result<(), Error> {
        let Some(Space { free, .. }) = Space::of(&self.folder).filter(|_| bytes > 0) else { return Ok(()) };
        let headroom = self.bytes();
        if free >= headroom + bytes || !self.is_shared.get_or_init(|| self.holds_own_data() || self.holds_other_files())
        {
            return Ok(());
        }
        let why = format!(
            "its disk has {} free, and backups leave {} for a member or an etcd on the same disk. Free some space, keep less \
             with --backup-keep, or give the repository a volume of its own",
            humanize::bytes(free),
            humanize::bytes(headroom)
        );
        Err(Error::Full { object: object.to_owned(), why })
    }

    fn is_on_same_device(&self, path: &Path) -> bool {
        let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
        device(path) == device(&self.folder)
    }

    fn holds_own_data(&self) -> bool {
        self.data_dirs.iter().any(|dir| self.is_on_same_device(dir))
    }

    fn holds_other_files(&self) -> bool {
        let used = || Space::of(&self.folder).map_or(0, |space| space.used);
        // Measured twice, so that backups that are written or pruned meanwhile do not count as other files.
        let (before, backups, after) = (used(), self.backup_bytes(), used());
        before.min(after).saturating_sub(backups) >= SEGMENT_BYTES + self.metadata_bytes()
    }

    /// What an empty volume reports as used: XFS keeps about a fiftieth for itself.
    fn metadata_bytes(&self) -> u64 {
        const XFS_MAGIC: u32 = 0x5846_5342;
        let is_xfs = rustix::fs::statfs(&self.folder).is_ok_and(|fs| fs.f_type as u32 == XFS_MAGIC);
        let volume = Space::of(&self.folder).filter(|_| is_xfs && !self.is_on_same_device(Path::new("/")));
        volume.map_or(0, |space| space.total / 50)
    }

    /// The size of the repositories in the folder, in the folders beside it, and directly below those.
    fn backup_bytes(&self) -> u64 {
        let Ok(own) = self.folder.canonicalize() else { return 0 };
        let is_repository =
            |path: &PathBuf| !path.is_symlink() && self.is_on_same_device(path) && path.join(REPO).is_file();
        let beside = own.parent().filter(|parent| self.is_on_same_device(parent)).into_iter().flat_map(entries);
        let sites = beside.filter(|path| *path != own).filter(is_repository).chain([own.clone()]);
        let repositories = sites.flat_map(|site| entries(&site).filter(is_repository).chain([site]));
        let folders = repositories.flat_map(|root| SUBDIRECTORIES.map(|name| root.join(name)));
        let files = folders.flat_map(|folder| entries(&folder)).filter_map(|file| file.symlink_metadata().ok());
        files.map(|file| file.blocks() * 512).sum()
    }
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    folder.read_dir().into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The sizes of a file system, in bytes.
struct Space {
    total: u64,
    used: u64,
    /// Without the blocks that are reserved for root, which an etcd may be unable to use.
    free: u64,
}

impl Space {
    /// `None` if the file system reports no size.
    fn of(folder: &Path) -> Option<Self> {
        let fs = rustix::fs::statvfs(folder).ok().filter(|fs| fs.f_blocks > 0)?;
        let blocks = [fs.f_blocks, fs.f_blocks.saturating_sub(fs.f_bfree), fs.f_bavail];
        let [total, used, free] = blocks.map(|blocks| blocks.saturating_mul(fs.f_frsize));
        Some(Self { total, used, free })
    }
}
