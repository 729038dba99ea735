//! How much room this member has. Whoever looks at the disk and the quota says so here; the node and the edge act on it.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

/// What a member still accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum DiskRoom {
    Enough,
    /// The reserve is being used: the member keeps no history and avoids leading, but accepts all writes.
    Low,
    /// Like `Low`, but no quorum has more room: only the writes that recovery needs are accepted.
    Needed,
    /// The other members carry the cluster: neither writes nor entries are accepted, until there is room again.
    Out,
}

/// The result of the latest check.
pub(crate) struct Disk {
    room: AtomicU8,
    /// Free bytes beyond the reserve.
    spare: AtomicU64,
    /// Seconds until the quota is reached, as things go; 0: not known.
    full_in: AtomicU64,
    /// Thousandths of its space that history may take.
    history: AtomicU64,
}

impl Default for Disk {
    /// The disk has not been checked yet.
    fn default() -> Self {
        Self {
            room: AtomicU8::new(DiskRoom::Enough as u8),
            spare: AtomicU64::new(u64::MAX),
            full_in: AtomicU64::new(0),
            history: AtomicU64::new(1000),
        }
    }
}

impl Disk {
    pub(crate) fn room(&self) -> DiskRoom {
        match self.room.load(Ordering::Relaxed) {
            room if room == DiskRoom::Out as u8 => DiskRoom::Out,
            room if room == DiskRoom::Low as u8 => DiskRoom::Low,
            room if room == DiskRoom::Needed as u8 => DiskRoom::Needed,
            _ => DiskRoom::Enough,
        }
    }

    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        bytes <= self.spare.load(Ordering::Relaxed)
    }

    pub(crate) fn full_in(&self) -> u64 {
        self.full_in.load(Ordering::Relaxed)
    }

    pub(crate) fn set_full_in(&self, seconds: u64) {
        self.full_in.store(seconds, Ordering::Relaxed);
    }

    /// The past is worth less than the present: none of it stays once the reserve is used.
    pub(crate) fn for_history(&self) -> u64 {
        if self.room() == DiskRoom::Enough { self.history.load(Ordering::Relaxed) } else { 0 }
    }

    pub(crate) fn set_for_history(&self, thousandths: u64) {
        self.history.store(thousandths, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, room: DiskRoom, spare: u64) {
        self.room.store(room as u8, Ordering::Relaxed);
        self.spare.store(spare, Ordering::Relaxed);
    }
}
