//! How far to compact when old versions fill the quota: no further than needed, and never into the last minute.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Quota, Record};

/// Watches and paged lists that are no older than this survive an early compaction.
const RETENTION: Duration = Duration::from_secs(60);
/// Number of candidate revisions that are considered for a compaction.
const STEPS: u64 = 1024;

/// The revisions that this member had in the last minute, at most one a second.
///
/// Times count from the member's start. Unlike the timestamps in the log, they exist for revisions that etcd made, and
/// a wrong clock cannot make a revision look older.
#[derive(Default)]
pub struct Revisions(VecDeque<(Duration, i64)>);

impl Revisions {
    /// Records that `revision` existed at `now`.
    pub fn note(&mut self, now: Duration, revision: i64) {
        if self.0.back().is_none_or(|(last, _)| now.as_secs() > last.as_secs()) {
            self.0.push_back((now, revision));
        }
        while self.0.get(1).is_some_and(|(second, _)| *second + RETENTION <= now) {
            self.0.pop_front();
        }
    }

    /// The newest revision at which the store may be compacted; 0 in the first minute.
    pub fn compactable(&self, now: Duration) -> i64 {
        self.0.iter().rev().find(|(time, _)| *time + RETENTION <= now).map_or(0, |(_, revision)| *revision)
    }
}

/// The bytes that a compaction would free, by its revision.
pub struct Reclaimable {
    compacted: i64,
    newest: i64,
    /// Number of revisions in each element of `freed`.
    step: i64,
    freed: Vec<u64>,
    total: u64,
}

impl Reclaimable {
    /// Considers compactions after `compacted`, up to and including `newest`.
    pub fn new(compacted: i64, newest: i64) -> Self {
        let step = ((newest - compacted).max(1) as u64).div_ceil(STEPS) as i64;
        Self { compacted, newest, step, freed: vec![0; STEPS as usize], total: 0 }
    }

    /// Counts a record.
    pub fn add(&mut self, record: &Record<'_>) {
        self.total += record.bytes;
        if let Some(revision) = record.removed_at.filter(|at| (self.compacted + 1..=self.newest).contains(at)) {
            self.freed[((revision - self.compacted - 1) / self.step) as usize] += record.bytes;
        }
    }

    /// `live_bytes` without what the last compaction is still removing.
    pub fn size(&self, live_bytes: u64) -> u64 {
        live_bytes.min(self.total)
    }

    /// The revision to compact at, and the bytes that this frees: the first revision that shrinks the store to 90 % of
    /// the quota, or else the last that frees anything. `None` if the gain is not worth cancelling watches; while
    /// NOSPACE `is_raised`, any gain is.
    pub fn choose(&self, quota: Quota, live_bytes: u64, is_raised: bool) -> Option<(i64, u64)> {
        let size = self.size(live_bytes);
        if size < quota.nearly_full() {
            return None;
        }
        let (mut revision, mut freed) = (0, 0);
        for (steps, bytes) in (1..).zip(&self.freed).filter(|(_, bytes)| **bytes > 0) {
            (revision, freed) = (self.newest.min(self.compacted + steps * self.step), freed + bytes);
            if size.saturating_sub(freed) <= quota.percent(90) {
                break;
            }
        }
        let too_little = if is_raised { 0 } else { quota.percent(1) / 2 };
        (freed > too_little).then_some((revision, freed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One key with a version of one byte at each revision up to `last`.
    fn versions(last: i64, compacted: i64, newest: i64) -> Reclaimable {
        let mut reclaimable = Reclaimable::new(compacted, newest);
        for revision in compacted.max(1)..=last {
            let removed_at = (revision < last).then_some(revision + 1);
            reclaimable.add(&Record { key: b"k", revision, created: 1, bytes: 1, removed_at });
        }
        reclaimable
    }

    #[test]
    fn a_compaction_goes_no_further_than_needed_or_allowed() {
        let choose = |newest, is_raised| versions(1000, 0, newest).choose(Quota(1000), 1000, is_raised);
        assert_eq!(choose(1000, false), Some((101, 100)));
        assert_eq!(choose(50, false), Some((50, 49)));
        assert_eq!([choose(3, false), choose(3, true), choose(0, true)], [None, Some((3, 2)), None]);
        let coarse = |newest| versions(100_000, 0, newest).choose(Quota(100_000), 100_000, false).unwrap().0;
        assert_eq!([coarse(100_000), coarse(5001)], [10_094, 5001]);
    }

    #[test]
    fn a_compaction_in_progress_counts_as_done() {
        assert_eq!(versions(1000, 101, 1000).choose(Quota(1000), 1000, true), None);
    }

    #[test]
    fn the_last_minute_is_never_compactable() {
        let mut revisions = Revisions::default();
        for second in 0..2000 {
            let now = Duration::from_secs(second as u64);
            revisions.note(now, 100 + second);
            assert_eq!(revisions.compactable(now), if second < 60 { 0 } else { 40 + second });
        }
    }
}
