//! Makes one directory from the blocks of several moments.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use bytes::Bytes;
use dolmen_bolt::PAGE_SIZE;
use dolmen_env::Rng;

use super::recording::{Moment, Recording};
use crate::run::{self, Result};
use crate::salvage::damage::io;
use crate::salvage::ledger::State;
use crate::salvage::pages::{Used, metas};

/// A slow copy takes at most so many commits.
const MAX_SPAN: u64 = 12;
/// The zeros after the log's last record.
const ALLOCATED_BYTES: usize = 64 << 10;

pub struct Damaged<'a> {
    pub description: String,
    pub is_damaged: bool,
    pub recording: &'a Recording,
    pub database: Bytes,
    /// The moment of the log, and the last one.
    log: &'a Moment,
    last: &'a Moment,
}

/// Zeros, beyond the end of the file.
fn block(file: &[u8], number: usize) -> &[u8] {
    file.get(number * PAGE_SIZE..(number + 1) * PAGE_SIZE).unwrap_or(&[0; PAGE_SIZE])
}

impl<'a> Damaged<'a> {
    /// As a kill leaves it.
    pub fn none(recording: &'a Recording, rng: &mut Rng) -> Self {
        let last = rng.pick(&recording.moments);
        let description = "no damage".to_owned();
        Self { description, is_damaged: false, recording, database: last.database.clone(), log: last, last }
    }

    pub fn draw(recording: &'a Recording, rng: &mut Rng) -> Self {
        loop {
            let moments = &recording.moments[..=rng.range(1, recording.moments.len() as u64) as usize];
            let last_ones = |commits: u64| &moments[moments.len().saturating_sub(commits as usize + 1)..];
            let damaged = if rng.chance(700) {
                Self::lost_writes(recording, last_ones(*rng.pick(&[1, 1, 2, 3])), rng)
            } else {
                Self::slow_copy(recording, last_ones(rng.range(1, MAX_SPAN + 1)), rng)
            };
            if damaged.database != damaged.last.database {
                return damaged;
            }
        }
    }

    /// Each block keeps the last write to it that was not lost.
    fn lost_writes(recording: &'a Recording, moments: &'a [Moment], rng: &mut Rng) -> Self {
        let last = &moments[moments.len() - 1];
        let per_mille = *rng.pick(&[50, 200, 500]);
        let mut database = Vec::new();
        let mut lost = Vec::new();
        for number in 0..last.database.len() / PAGE_SIZE {
            let mut kept = block(&moments[0].database, number);
            for pair in moments.windows(2) {
                let written = block(&pair[1].database, number);
                if written != block(&pair[0].database, number) && !rng.chance(per_mille) {
                    kept = written;
                }
            }
            lost.extend((kept != block(&last.database, number)).then_some(number));
            database.extend_from_slice(kept);
        }
        if lost.is_empty() {
            database = last.database.to_vec();
        }
        let description = format!("writes of the last {} commits lost at {lost:?}", moments.len() - 1);
        Self { description, is_damaged: true, recording, database: database.into(), log: last, last }
    }

    /// The database is read from its beginning to its end while the member goes on; the log before or after that.
    fn slow_copy(recording: &'a Recording, moments: &'a [Moment], rng: &mut Rng) -> Self {
        let last = &moments[moments.len() - 1];
        let blocks = last.database.len() / PAGE_SIZE;
        let mut commits: Vec<usize> = moments[1..].iter().map(|_| rng.range(2, blocks as u64) as usize).collect();
        commits.sort_unstable();
        let read = |number: usize| block(&moments[commits.partition_point(|at| *at <= number)].database, number);
        let database = (0..blocks).map(read).collect::<Vec<_>>().concat().into();
        let is_log_first = recording.has_every_state && rng.chance(250);
        let order = if is_log_first { "after" } else { "before" };
        let description = format!("copied {order} the log, with commits at {commits:?}");
        Self {
            description,
            is_damaged: true,
            recording,
            database,
            log: if is_log_first { &moments[0] } else { last },
            last,
        }
    }

    pub fn write(&self, dir: &Path) -> Result {
        let (snap, wal) = (dir.join("member/snap"), dir.join("member/wal"));
        run::make_dir(&snap)?;
        run::make_dir(&wal)?;
        io(fs::write(snap.join("db"), &self.database))?;
        self.last.snap_files.iter().try_for_each(|(name, bytes)| io(fs::write(snap.join(name), bytes)))?;
        let mut log = io(File::create(wal.join(self.recording.log_path.file_name().unwrap_or_default())))?;
        io(log.write_all(&self.recording.log[..self.log.log_len]))?;
        io(log.set_len((self.log.log_len + ALLOCATED_BYTES) as u64))
    }

    /// The states that the directory can be said to have: from the end of its log on.
    pub fn truths(&self) -> &'a [State] {
        &self.recording.states[self.log.state..=self.last.state]
    }

    /// Whether a meta page names a tree of which every page is as etcd wrote it, and the log goes on to the last moment.
    pub fn has_whole_tree_and_log(&self) -> bool {
        let is_whole_in = |txid: u64, original: &Bytes| {
            let is_kept = |number: &usize| block(original, *number) == block(&self.database, *number);
            let newest = metas(original).into_iter().max_by_key(|meta| meta.txid);
            newest.is_some_and(|meta| meta.txid == txid) && Used::of(original).all.iter().all(is_kept)
        };
        let has_tree = |txid: u64| self.recording.moments.iter().any(|moment| is_whole_in(txid, &moment.database));
        self.log.log_len == self.last.log_len && metas(&self.database).iter().any(|meta| has_tree(meta.txid))
    }
}
