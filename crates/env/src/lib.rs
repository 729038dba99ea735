//! The outside world as arguments: the core gets time, randomness and disks only through this crate, so the simulator can
//! replace all three and replay a run from one seed.
//!
//! * [`Disk`] and [`DiskFile`]: the few file system operations that the log and the store need. [`RealDisk`] is the operating
//!   system. `SimDisk`, with the feature `sim`, keeps synced and unsynced bytes apart, loses power in every way a real
//!   disk can, and fails on demand.
//! * [`AnchoredDisk`]: the operating system, for a running member. It keeps the member's directories open.
//! * [`BallastDisk`]: holds space back, and releases it when the disk is full.
//! * [`OwnerKeepingDisk`]: gives what root creates in a member's directories to their owner.
//! * [`Mapping`]: a mapped file that knows whether reading a part of it would wait for the disk.
//! * [`Mono`]: a monotonic instant in nanoseconds. The driver passes it in; the core never asks for the time.
//! * [`fault`]: reports a mapped file that breaks while the process uses it.
//! * [`Memory`]: lets a thread tell the allocator that it is idle.
//! * [`Rng`]: a small seeded generator. The driver seeds it from the operating system, the simulator from its seed.

mod anchored;
mod ballast;
mod clock;
mod disk;
pub mod fault;
mod file_system;
mod freeing;
mod known_files;
mod mapping;
mod memory;
mod owner;
mod priority;
mod real;
mod rng;
mod shortage;
#[cfg(any(test, feature = "sim"))]
mod sim_disk;
#[cfg(any(test, feature = "sim"))]
mod sim_image;
mod slow_syncs;
mod write_behind;

pub use anchored::AnchoredDisk;
pub use ballast::{BallastDisk, BallastLevel, ShortageHandler};
pub use clock::RealClock;
pub use disk::{Attachment, Disk, DiskFile, DiskLock, Need, OpenMode, WRITE_BACK_BYTES, is_full};
pub use known_files::{FileId, Opened, Placement};
pub use mapping::Mapping;
pub use memory::{Memory, ReleaseThrottle};
pub use owner::{OwnerKeepingDisk, inherit_owner};
pub use priority::lower_priority;
pub use real::{PacedWriter, RealDisk};
pub use rng::Rng;
pub use shortage::is_shortage;
#[cfg(any(test, feature = "sim"))]
pub use sim_disk::{Fault, PowerLoss, SimDisk};
pub use write_behind::write_behind;

/// A monotonic instant: nanoseconds since an arbitrary start of the process. Never wall time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mono(pub u64);

impl Mono {
    /// Converts milliseconds, counted from the same start.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis * 1_000_000)
    }

    /// Whole milliseconds since the start.
    pub const fn as_millis(self) -> u64 {
        self.0 / 1_000_000
    }

    /// Nanoseconds from `earlier` to `self`, 0 when `earlier` is later.
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}
