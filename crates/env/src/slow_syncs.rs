//! Tells a slow disk from a fast one by the time that a file's syncs take. Only speed may depend on the answer.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A local SSD syncs in less than this, and a network disk mostly does not.
const SLOW: Duration = Duration::from_millis(1);
/// A fast disk on a busy machine has some slow syncs too.
const NEEDED_IN_A_ROW: u32 = 16;

/// The number of a file's latest syncs that were all slow.
#[derive(Debug, Default)]
pub(crate) struct SlowSyncs(AtomicU32);

impl SlowSyncs {
    pub fn record(&self, took: Duration) {
        let in_a_row = if took < SLOW { 0 } else { self.0.load(Relaxed).saturating_add(1) };
        self.0.store(in_a_row, Relaxed);
    }

    pub fn is_disk_slow(&self) -> bool {
        self.0.load(Relaxed) >= NEEDED_IN_A_ROW
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_until_one_sync_is_fast() {
        let syncs = SlowSyncs::default();
        for _ in 0..NEEDED_IN_A_ROW {
            assert!(!syncs.is_disk_slow());
            syncs.record(SLOW);
        }
        assert!(syncs.is_disk_slow());
        syncs.record(SLOW / 2);
        syncs.record(SLOW * 1000);
        assert!(!syncs.is_disk_slow());
    }
}
