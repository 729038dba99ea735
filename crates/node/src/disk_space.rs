//! The state of this member's free space. The services that check the disk and the quota record it here; the node and
//! the API layer act on it.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use dolmen_env::BallastLevel;
use parking_lot::Mutex;

/// How short of disk space a member is, which decides what it still accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum DiskSpace {
    Enough,
    /// A warning: the member keeps no history and little log, but accepts all writes.
    Low,
    /// The disk is full, and the cluster needs this member: only the writes that recovery needs are accepted.
    Needed,
    /// The member serves no clients and accepts no entries, until disk space is free again.
    Out,
}

/// What the other voters report about their disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerSpace {
    /// A quorum has free space, and can commit without this member.
    Quorum,
    /// No quorum is known to have free space, but there may be one once all members are back. The restart of a member
    /// is no reason to refuse writes.
    Unknown,
    /// No quorum has free space.
    Full,
}

impl DiskSpace {
    /// The next state after `was`. `is_low`: little space is free, which is never more than a warning.
    pub fn decide(was: Self, is_low: bool, ballast: BallastLevel, peers: PeerSpace) -> Self {
        match (ballast, peers) {
            (BallastLevel::Intact, _) if !is_low => Self::Enough,
            (BallastLevel::Exhausted, _) | (BallastLevel::Critical, PeerSpace::Quorum) => Self::Out,
            (BallastLevel::Full, PeerSpace::Quorum) if was == Self::Out => Self::Out,
            (BallastLevel::Critical, _) | (BallastLevel::Full, PeerSpace::Full) => Self::Needed,
            _ => Self::Low,
        }
    }
}

/// The result of the latest check of the member's files, of free disk space and of the quota.
pub(crate) struct Disk {
    space: AtomicU8,
    pub(crate) ballast: Mutex<BallastLevel>,
    /// Disk space available for an incoming snapshot, in bytes.
    spare: AtomicU64,
    /// Seconds until the quota is reached at the current rate of growth; 0 if unknown.
    full_in: AtomicU64,
    /// The share of its size limit that history may use, in thousandths.
    history: AtomicU64,
    /// See [`crate::Handle::has_lost_files`].
    pub(crate) has_lost_files: AtomicBool,
}

impl Default for Disk {
    /// The disk has not been checked yet.
    fn default() -> Self {
        Self {
            space: AtomicU8::new(DiskSpace::Enough as u8),
            ballast: Mutex::default(),
            spare: AtomicU64::new(u64::MAX),
            full_in: AtomicU64::new(0),
            history: AtomicU64::new(1000),
            has_lost_files: AtomicBool::new(false),
        }
    }
}

impl Disk {
    pub(crate) fn space(&self) -> DiskSpace {
        match self.space.load(Ordering::Relaxed) {
            space if space == DiskSpace::Out as u8 => DiskSpace::Out,
            space if space == DiskSpace::Low as u8 => DiskSpace::Low,
            space if space == DiskSpace::Needed as u8 => DiskSpace::Needed,
            _ => DiskSpace::Enough,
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

    /// Current data has priority over history, so no history is kept on a nearly full disk.
    pub(crate) fn for_history(&self) -> u64 {
        if self.space() == DiskSpace::Enough { self.history.load(Ordering::Relaxed) } else { 0 }
    }

    pub(crate) fn set_for_history(&self, thousandths: u64) {
        self.history.store(thousandths, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, space: DiskSpace, spare: u64) {
        self.space.store(space as u8, Ordering::Relaxed);
        self.spare.store(spare, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failed_allocations_refuse_anything() {
        use DiskSpace::{Enough, Low, Needed, Out};
        for (was, ballast, expected) in [
            (Enough, BallastLevel::Intact, [Low, Low, Low]),
            (Low, BallastLevel::InUse, [Low, Low, Low]),
            (Low, BallastLevel::Full, [Low, Low, Needed]),
            (Low, BallastLevel::Critical, [Out, Needed, Needed]),
            (Needed, BallastLevel::Exhausted, [Out, Out, Out]),
            (Out, BallastLevel::Full, [Out, Low, Needed]),
            (Out, BallastLevel::Intact, [Low, Low, Low]),
        ] {
            let peers = [PeerSpace::Quorum, PeerSpace::Unknown, PeerSpace::Full];
            assert_eq!(
                peers.map(|peers| DiskSpace::decide(was, true, ballast, peers)),
                expected,
                "{was:?} {ballast:?}"
            );
        }
    }
}
