//! What the WAL's thread does, step by step and without a clock or a queue. The driver and the simulator both call these.
//!
//! ```text
//!   jobs arrive    append_all ─ sync, if needs_sync ─ send the answers, return the jobs ─ Schedule::after_jobs
//!   none arrive    Schedule::on_timeout, after Schedule::timeout
//! ```

use std::time::Duration;

use dolmen_env::Mono;
use dolmen_types::Index;
use dolmen_wal::{Append, Released, Wal, WalError};

use crate::node::WalJob;

/// How long the thread must be idle before it marks the end of the log, and removes a released segment.
const IDLE: Duration = Duration::from_millis(100);
/// How often the WAL's last acknowledged position is recorded on disk (in a "slot"), which needs an extra sync.
const SLOT_INTERVAL: Duration = Duration::from_secs(1);
/// While more than this number of released segments are left, a busy thread removes one after each batch of jobs.
const RELEASED_SEGMENTS: usize = 1;

/// Appends jobs in order, with one write.
///
/// # Errors
/// As [`Wal::append_all`].
pub fn append_all(wal: &mut Wal, jobs: &[WalJob]) -> Result<(), WalError> {
    wal.append_all(jobs.iter().map(|job| Append {
        snapshot: job.snapshot.as_ref(),
        entries: &job.entries,
        hard_state: job.hard_state.as_ref(),
    }))
}

/// Whether these jobs are only done after a sync.
pub fn needs_sync(jobs: &[WalJob]) -> bool {
    jobs.iter().any(|job| job.must_sync)
}

/// The part of the log that these jobs release, for [`Schedule::after_jobs`].
pub fn release_of(jobs: &[WalJob]) -> Option<(Index, u64)> {
    jobs.iter().rev().find_map(|job| job.release)
}

/// Slow work that a step leaves to other threads.
#[derive(Default)]
#[must_use]
pub struct Deferred {
    /// A removed segment, whose space is freed when it is dropped.
    pub removed: Option<Released>,
    /// Whether to run [`Wal::slot_writer`] and [`Wal::preallocator`]. On a slow disk, their syncs would double the time of
    /// every append and vote.
    pub writes_slot: bool,
}

/// When the work between jobs is due.
pub struct Schedule {
    slot_written: Mono,
    timeout: Option<Duration>,
}

impl Schedule {
    pub fn new(now: Mono) -> Self {
        Self { slot_written: now, timeout: Some(IDLE) }
    }

    /// How long to wait for jobs before [`Schedule::on_timeout`]; `None` if nothing is left to do.
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// The step after jobs were returned to the node.
    ///
    /// # Errors
    /// As [`Wal::append`].
    pub fn after_jobs(
        &mut self,
        wal: &mut Wal,
        release: Option<(Index, u64)>,
        now: Mono,
    ) -> Result<Deferred, WalError> {
        self.timeout = Some(IDLE);
        if let Some((index, keep_bytes)) = release {
            wal.release(index, keep_bytes);
        }
        // If the log keeps no segments for followers, disk space is short.
        let keeps_nothing = release.is_some_and(|(_, keep_bytes)| keep_bytes == 0);
        let removed = if keeps_nothing || wal.released() > RELEASED_SEGMENTS { wal.remove_released()? } else { None };
        let writes_slot = Duration::from_nanos(now.since(self.slot_written)) > SLOT_INTERVAL;
        if writes_slot {
            wal.stage_acked()?;
            self.slot_written = now;
        }
        Ok(Deferred { removed, writes_slot })
    }

    /// The step after no job has arrived. It is small, so that new jobs do not wait long.
    ///
    /// # Errors
    /// As [`Wal::append`].
    pub fn on_timeout(&mut self, wal: &mut Wal) -> Result<Deferred, WalError> {
        wal.stage_acked()?;
        if self.timeout != Some(IDLE) {
            self.timeout = None;
            return Ok(Deferred { removed: None, writes_slot: true });
        }
        let removed = wal.remove_released()?;
        if removed.is_none() {
            // Delay recording the acknowledged position: a few writes a second would otherwise cost two syncs each.
            self.timeout = Some(SLOT_INTERVAL);
        }
        Ok(Deferred { removed, writes_slot: false })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use dolmen_env::{Disk, SimDisk};
    use dolmen_proto::raftpb::Entry;
    use dolmen_types::MemberId;
    use dolmen_wal::{Metadata, WalOptions};

    use super::*;

    #[test]
    fn a_busy_log_removes_all_released_segments_but_one() {
        let disk = SimDisk::new(1);
        disk.create_dir_all(Path::new("/member")).unwrap();
        let metadata = Metadata { node_id: MemberId::new(1).unwrap(), cluster_id: 1 };
        let options = WalOptions { segment_bytes: 2048 };
        let mut wal = Wal::create(Arc::new(disk), Path::new("/member/wal"), metadata, options).unwrap();
        for index in 1..=40 {
            wal.append(None, &[Entry { index, term: 1, data: vec![1; 500].into(), ..Entry::default() }]).unwrap();
            wal.sync().unwrap();
        }
        let mut schedule = Schedule::new(Mono(0));
        let mut removes = |release| schedule.after_jobs(&mut wal, release, Mono(0)).unwrap().removed.is_some();
        assert!(removes(Some((Index::new(40), 1))));
        while removes(None) {}
        assert_eq!(wal.released(), RELEASED_SEGMENTS);
    }
}
