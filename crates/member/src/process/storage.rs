//! The real disk that a member writes to, with its ballast (a file that reserves space for when the disk is full).

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use dolmen_env::{AnchoredDisk, Attachment, BallastDisk, Disk, OwnerKeepingDisk, RealDisk, ShortageHandler};
use dolmen_node::{BALLAST_BYTES, Layout};
use tokio::sync::Notify;

use crate::process::disk;
use crate::process::unsynced::Unsynced;

/// Time between two attempts at an allocation.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A member's disk and the location of its files. Cheap to clone.
#[derive(Clone)]
pub struct Storage {
    pub disk: Arc<BallastDisk>,
    /// The disk below the ballast.
    pub files: AnchoredDisk,
    pub layout: Layout,
    shortage: Arc<Shortage>,
}

#[derive(Default)]
struct Shortage {
    changed: Notify,
    waits: AtomicBool,
    was_interrupted: AtomicBool,
}

impl ShortageHandler for Shortage {
    fn notify(&self) {
        self.changed.notify_one();
    }

    fn wait(&self) -> bool {
        if !self.waits.load(Relaxed) {
            self.was_interrupted.store(true, Relaxed);
            return false;
        }
        std::thread::sleep(RETRY_INTERVAL);
        true
    }
}

impl Storage {
    pub fn new(layout: Layout, is_unsynced: bool) -> Self {
        let files = AnchoredDisk::default();
        let disk: Arc<dyn Disk> = if is_unsynced { Arc::new(Unsynced(files.clone())) } else { Arc::new(files.clone()) };
        let data_dir = layout.member.parent().unwrap_or(&layout.member);
        let disk = Arc::new(OwnerKeepingDisk::new(disk, data_dir, &layout.wal));
        let shortage = Arc::<Shortage>::default();
        let ballasts = layout.needed_ballasts(RealDisk.attachment(&layout.wal).unwrap_or(Attachment::Plain));
        let disk = Arc::new(BallastDisk::new(disk, ballasts, BALLAST_BYTES, shortage.clone()));
        Self { disk, files, layout, shortage }
    }

    /// From now on, reaches the member's files through their open directories.
    pub fn anchor(&self) {
        self.files.anchor([self.layout.member.clone(), self.layout.store(), self.layout.wal.clone()], is_pinned);
    }

    /// Reaches files by their paths again, for work on the directories themselves.
    pub fn release_anchors(&self) {
        self.files.anchor([], is_pinned);
    }

    /// On Btrfs, a write can fail although its space was allocated, and then ends the process. So a start on a full
    /// Btrfs deletes the ballast. A smaller one is created later.
    pub fn free_ballast_on_full_btrfs(&self) {
        for path in self.layout.ballasts() {
            let Some(dir) = path.parent() else { continue };
            let is_full = disk::Disk::of(dir).is_some_and(|disk| disk.free < BALLAST_BYTES / 16);
            if is_full && disk::file_system(dir).as_deref() == Some("btrfs") && self.disk.remove_file(&path).is_ok() {
                tracing::warn!(path = %path.display(), "the disk is full: deleted the ballast file; free some space");
                // The space is only free once the file system has committed the deletion.
                let _shown_by_the_next_write = std::fs::File::open(dir).map(rustix::fs::syncfs);
            }
        }
    }

    /// Sets whether allocations wait for space once the ballast is gone. During startup and shutdown they do not wait,
    /// because both must finish.
    pub fn set_waits_for_space(&self, waits: bool) {
        self.shortage.was_interrupted.store(false, Relaxed);
        self.shortage.waits.store(waits, Relaxed);
    }

    /// Whether an allocation has failed since [`Self::set_waits_for_space`] was called, because it was not allowed to
    /// wait.
    pub fn was_interrupted(&self) -> bool {
        self.shortage.was_interrupted.load(Relaxed)
    }

    /// Waits until more of the ballast (reserved disk space) may have been used up.
    pub async fn changed(&self) {
        self.shortage.changed.notified().await;
    }
}

/// Whether a file has data, and may be neither open nor mapped. The MANIFEST is written under a temporary name.
fn is_pinned(path: &Path) -> bool {
    path.file_stem().is_some_and(|stem| stem == "MANIFEST") || path.extension().is_some_and(|it| it == "wal")
}
