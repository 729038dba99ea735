//! The real disk that a member writes to, with its ballast (a file that reserves space for when the disk is full).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use dolmen_env::{BallastDisk, Disk, ShortageHandler};
use dolmen_node::{BALLAST_BYTES, Layout};
use tokio::sync::Notify;

/// Time between two attempts at an allocation.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A member's disk and the location of its files. Cheap to clone.
#[derive(Clone)]
pub struct Storage {
    pub disk: Arc<BallastDisk>,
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
    pub fn new(disk: Arc<dyn Disk>, layout: Layout) -> Self {
        let shortage = Arc::<Shortage>::default();
        let disk = Arc::new(BallastDisk::new(disk, layout.ballasts(), BALLAST_BYTES, shortage.clone()));
        Self { disk, layout, shortage }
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
