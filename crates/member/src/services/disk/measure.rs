//! Measures the free space of the store's and the log's volume. Low free space only causes warnings, and shrinks what is
//! optional on that volume.

use std::path::{Path, PathBuf};

use dolmen_env::BallastLevel;
use dolmen_node::Layout;
use dolmen_node::services::disk as rules;

use crate::process::disk::{self, Disk};
use crate::process::storage::Storage;

/// The log allocates this much at once.
const LOG_SEGMENT: u64 = 64_000_000;
/// Space for the next log segment, and for a segment that reclaim rewrites before removing the old one.
const SPARE_SEGMENTS: u64 = 128 << 20;
/// Upper limit for the margin, which is otherwise a hundredth of the disk.
const MAX_MARGIN: u64 = 256 << 20;
/// The member warns below this many free inodes. It needs one for each segment, and two to replace a file.
const SPARE_INODES: u64 = 16;

/// The file system that contains one of the member's directories.
pub struct Volume {
    pub dir: PathBuf,
    pub disk: Disk,
    pub ballast: BallastLevel,
    /// Whether few bytes are free.
    pub is_low: bool,
}

impl Volume {
    fn measure(storage: &Storage, dir: &Path, was_low: bool) -> Option<Self> {
        let disk = Disk::of(dir)?;
        Some(Self { dir: dir.to_owned(), disk, ballast: storage.disk.level_in(dir), is_low: disk.is_low(was_low) })
    }

    fn lacks_inodes(&self) -> bool {
        self.disk.free_inodes.is_some_and(|free| free < SPARE_INODES)
    }

    fn state(&self) -> rules::Volume {
        rules::Volume { is_low: self.is_low, lacks_inodes: self.lacks_inodes(), ballast: self.ballast }
    }

    pub fn is_short(&self) -> bool {
        self.state().is_short()
    }
}

impl std::fmt::Display for Volume {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Without numbers, because a condition is reported again when its text changes.
        let lack = if self.lacks_inodes() && !self.is_low { "inodes" } else { "space" };
        write!(f, "{} is short of {lack}", self.dir.display())
    }
}

pub struct Measurement {
    /// The volume of the store and its history.
    pub store: Volume,
    /// The volume of the log, which may be the same.
    pub log: Volume,
    /// The size of the largest snapshot that could fit, in bytes.
    pub for_snapshot: u64,
}

impl Measurement {
    /// Refills the ballasts (the files that reserve disk space), and measures the remaining free space. `None` if a file
    /// system does not report its size. May block on I/O.
    pub fn take(storage: &Storage, last: Option<&Self>) -> Option<Self> {
        let Storage { disk: ballast, layout, .. } = storage;
        if let Err(error) = ballast.refill() {
            tracing::debug!(%error, "cannot allocate the ballast file");
        }
        let store = Volume::measure(storage, &layout.member, last.is_some_and(|last| last.store.is_low))?;
        let log = Volume::measure(storage, &layout.wal, last.is_some_and(|last| last.log.is_low))?;
        let for_snapshot = disk::writable_bytes(&layout.member)?.saturating_add(ballast.deferrable_bytes());
        Some(Self { store, log, for_snapshot })
    }

    /// What the decisions depend on. Does not touch the disk.
    pub fn summary(&self, storage: &Storage) -> rules::Measurement {
        rules::Measurement {
            store: self.store.state(),
            log: self.log.state(),
            ballast: storage.disk.level(),
            has_waiting_thread: storage.disk.has_waiting_thread(),
            for_history: self.store.disk.for_history(),
            for_snapshot: self.for_snapshot,
        }
    }

    /// The volumes that are short of bytes or inodes. A log inside the store's directory and on its volume is left out.
    pub fn short(&self) -> Vec<&Volume> {
        let is_same = self.log.dir.starts_with(&self.store.dir) && self.log.disk.total == self.store.disk.total;
        let log = (!is_same || !self.store.is_short()).then_some(&self.log);
        [&self.store].into_iter().chain(log).filter(|volume| volume.is_short()).collect()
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
    fn for_history(self) -> u64 {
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

    fn disk(free: u64, total: u64) -> Disk {
        Disk { free, total, free_inodes: None }
    }

    #[test]
    fn a_lack_of_inodes_is_named_and_costs_no_history() {
        let disk = Disk { free_inodes: Some(3), ..disk(GIB, GIB) };
        let volume = Volume { dir: "/d".into(), disk, ballast: BallastLevel::Intact, is_low: false };
        assert!(volume.is_short() && volume.to_string().contains("inodes"));
        assert_eq!(volume.disk.for_history(), 1000);
    }

    #[test]
    fn the_warning_level_is_spare_segments_and_a_margin_or_a_quarter() {
        let level = |total: u64| disk(0, total).warning_level() / MIB;
        assert_eq!([level(1 << 40), level(10 * GIB), level(256 * MIB)], [384, 230, 48]);
        assert!(!disk(2 * MIB, 64 * MIB).is_low(false));
    }

    #[test]
    fn history_shrinks_below_a_fifth_of_free_disk_and_is_empty_at_the_warning_level() {
        let room = |total: u64| {
            let of = |free: u64| disk(free, total).for_history();
            let level = disk(0, total).warning_level();
            [of(total), of(total / 5), of(total / 10), of(level + level / 8), of(0)]
        };
        assert_eq!(room(100 * GIB), [1000, 1000, 489, 0, 0]);
        assert_eq!(room(1 << 50), [1000, 1000, 499, 0, 0]);
        assert_eq!(room(256 * MIB), [1000, 0, 0, 0, 0], "it warns at a quarter");
    }

    #[test]
    fn the_low_space_warning_has_hysteresis() {
        let is_low = |free: u64, was_low| disk(free * MIB, 1 << 40).is_low(was_low);
        assert_eq!(
            [is_low(384, false), is_low(383, false), is_low(431, true), is_low(432, true)],
            [false, true, true, false]
        );
    }
}
