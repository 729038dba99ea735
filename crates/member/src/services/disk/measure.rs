//! Checks the member's files and measures the free space. Low free space only causes warnings and shrinks optional
//! data, such as the history.

use std::fs::{File, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use dolmen_env::Disk as _;
use dolmen_node::Layout;

use crate::process::disk::{self, Disk};
use crate::process::storage::Storage;

/// The log allocates this much at once.
const LOG_SEGMENT: u64 = 64_000_000;
/// Space for the next log segment, and for a segment that reclaim rewrites before removing the old one.
const SPARE_SEGMENTS: u64 = 128 << 20;
/// Upper limit for the margin, which is otherwise a hundredth of the disk.
const MAX_MARGIN: u64 = 256 << 20;

pub struct Measurement {
    /// The file system of the store and its history.
    pub data: Disk,
    /// The file system of the store or that of the WAL, whichever is closer to its warning level.
    pub tightest: Disk,
    /// The directory on that file system.
    pub tightest_dir: PathBuf,
    /// The size of the largest snapshot that could fit, in bytes.
    pub for_snapshot: u64,
}

/// Measures the disk. Its methods may block on I/O.
pub struct Probe {
    pub storage: Storage,
    /// The directories of the store and the log. They are kept open, so that no others get their inode numbers.
    dirs: Vec<(PathBuf, File)>,
}

impl Probe {
    pub fn new(storage: Storage) -> Self {
        let open = |path: PathBuf| File::open(&path).ok().map(|dir| (path, dir));
        let dirs = [storage.layout.store(), storage.layout.wal.clone()].into_iter().filter_map(open).collect();
        Self { storage, dirs }
    }

    /// Whether the directories are still at their paths, so that a restart would find what this process writes. An I/O
    /// error does not count as a removal.
    pub fn has_files(&self) -> bool {
        let id = |metadata: Metadata| (metadata.dev(), metadata.ino());
        let is_in_place = |(path, dir): &(PathBuf, File)| match (path.metadata(), dir.metadata()) {
            (Ok(named), Ok(open)) => id(named) == id(open),
            (Err(error), _) => error.kind() != ErrorKind::NotFound,
            (Ok(_), Err(_)) => true,
        };
        let Storage { disk, layout, .. } = &self.storage;
        self.dirs.iter().all(is_in_place)
            && disk.exists(&layout.store().join("LOCK")).unwrap_or(true)
            && dolmen_node::is_initialized(&**disk, layout).unwrap_or(true)
    }

    /// Refills the ballast (the file that reserves disk space), and measures the remaining free space. `None` if the
    /// file system does not report its size.
    pub fn measure(&self) -> Option<Measurement> {
        let Storage { disk: ballast, layout, .. } = &self.storage;
        if let Err(error) = ballast.refill() {
            tracing::debug!(%error, "cannot allocate the ballast file");
        }
        let data = Disk::of(&layout.member)?;
        let (tightest_dir, tightest) = tightest(layout)?;
        let for_snapshot = disk::writable_bytes(&layout.member)?.saturating_add(ballast.deferrable_bytes());
        Some(Measurement { data, tightest, tightest_dir, for_snapshot })
    }
}

/// The directory of the store or of the log, whichever is closer to the warning level of its file system.
pub fn tightest(layout: &Layout) -> Option<(PathBuf, Disk)> {
    let disks = [&layout.member, &layout.wal].into_iter().filter_map(|dir| Some((dir.clone(), Disk::of(dir)?)));
    disks.min_by_key(|(_, disk)| disk.free.saturating_sub(disk.warning_level()))
}

impl Disk {
    /// The free bytes below which the member warns: space for spare segments and a margin, but at most a quarter of
    /// what the first log segment leaves of the disk.
    pub(super) fn warning_level(self) -> u64 {
        (SPARE_SEGMENTS + (self.total / 100).min(MAX_MARGIN)).min(self.total.saturating_sub(LOG_SEGMENT) / 4)
    }

    /// The free space at which a warning ends: an eighth above the warning level, so that the warning does not flap.
    fn recovery_level(self) -> u64 {
        self.warning_level() + self.warning_level() / 8
    }

    pub fn is_low(self, was_low: bool) -> bool {
        self.free < if was_low { self.recovery_level() } else { self.warning_level() }
    }

    /// The fraction of its maximum size that history may use, in thousandths.
    pub(super) fn for_history(self) -> u64 {
        let none = self.recovery_level();
        let all = (self.total / 5).max(2 * self.warning_level());
        self.free.min(all).saturating_sub(none) * 1000 / (all - none).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    #[test]
    fn the_warning_level_is_spare_segments_and_a_margin_or_a_quarter() {
        let level = |total: u64| Disk { free: 0, total }.warning_level() / MIB;
        assert_eq!([level(1 << 40), level(10 * GIB), level(256 * MIB)], [384, 230, 48]);
        assert!(!Disk { free: 2 * MIB, total: 64 * MIB }.is_low(false));
    }

    #[test]
    fn history_shrinks_below_a_fifth_of_free_disk_and_is_empty_at_the_warning_level() {
        let room = |total: u64| {
            let of = |free: u64| Disk { free, total }.for_history();
            let level = Disk { free: 0, total }.warning_level();
            [of(total), of(total / 5), of(total / 10), of(level + level / 8), of(0)]
        };
        assert_eq!(room(100 * GIB), [1000, 1000, 489, 0, 0]);
        assert_eq!(room(1 << 50), [1000, 1000, 499, 0, 0]);
        assert_eq!(room(256 * MIB), [1000, 0, 0, 0, 0], "it warns at a quarter");
    }

    #[test]
    fn the_low_space_warning_has_hysteresis() {
        let is_low = |free: u64, was_low| Disk { free: free * MIB, total: 1 << 40 }.is_low(was_low);
        assert_eq!(
            [is_low(384, false), is_low(383, false), is_low(431, true), is_low(432, true)],
            [false, true, true, false]
        );
    }
}
