//! Keeps the history within `--history-max-bytes`: drops routine objects, then thins out the keys that change most, and only
//! then drops the oldest.
//!
//! Nothing is dropped while the history fits, or will once it is compressed. When a compaction takes it over the limit,
//! its records are on the disk already, so waiting for that and for a round costs little more space. A round reads the
//! heads of all records, and frees at least an eighth of the limit so that it is rare. Only a disk that is nearly full
//! makes the store drop history without waiting for one.

use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use dolmen_kubernetes::is_terminating;
use dolmen_mvcc::RangeError;
use dolmen_node::{Handle, Shrink};
use dolmen_revlog::Thinned;
use dolmen_types::error_chain;
use tokio::sync::Mutex;

use super::archive;
use super::backup::Backups;

/// Interval for comparing the size with the limit.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long compression may take to get the history within its limit.
const COMPRESSING: Duration = Duration::from_secs(60);
/// A history that has not shrunk for this long is not being compressed; compressing one segment takes about half this
/// time.
const STALLED: Duration = Duration::from_secs(4);
/// Time limit for the node to mark a batch of history records as dropped.
const TIMEOUT: Duration = Duration::from_secs(30);

// The following sizes are in eighths of the history's size limit.
/// The size of the newest history that is never thinned, in eighths of the limit.
const SPARED: u64 = 1;
/// Thinning (dropping old versions) stops at this history size, in eighths of the limit.
const THINNED_TO: u64 = 4;
/// Keys that change less often are only thinned above this history size, in eighths of the limit.
const ENOUGH: u64 = 6;
/// The oldest history is dropped down to this size, in eighths of the limit.
const DROPPED_TO: u64 = 7;

/// Enforces the limit until the member stops. `copying` is locked while history is copied from another member.
pub async fn run(node: Handle, limit: u64, backups: Option<Arc<Backups>>, copying: Arc<Mutex<()>>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let _not_copying = copying.lock().await;
        if fits_soon(&node, limit).await {
            continue;
        }
        // Thinning must stop before the last archived revision, because the backup archive resumes reading there.
        let to = match &backups {
            Some(backups) => archive::archived(backups).await - 1,
            None => i64::MAX,
        };
        let mut round = Round { node: node.clone(), eighth: room(&node, limit) / 8, size: size(&node), thinned: 0 };
        let ended = tokio::task::spawn_blocking(move || round.run(to)).await;
        if ended.is_err() {
            return;
        }
    }
}

fn size(node: &Handle) -> u64 {
    node.reader().sizes().history_bytes
}

/// As much of the configured limit as the disk has space for.
fn room(node: &Handle, limit: u64) -> u64 {
    (u128::from(limit) * u128::from(node.history_share().min(1000)) / 1000) as u64
}

/// Whether the history is within the limit and the disk's room, or compression gets it there in time. Gives up when it has
/// stopped shrinking, or has grown by a quarter of the limit.
pub async fn fits_soon(node: &Handle, limit: u64) -> bool {
    let (begin, limit) = (Instant::now(), room(node, limit));
    let (mut last, mut shrank) = (size(node), begin);
    let most = last.saturating_add(limit / 4);
    while last > limit && last <= most && begin.elapsed() < COMPRESSING && shrank.elapsed() < STALLED {
        tokio::time::sleep(INTERVAL).await;
        let before = std::mem::replace(&mut last, size(node));
        if last < before {
            shrank = Instant::now();
        }
    }
    last <= limit
}

struct Round {
    node: Handle,
    /// An eighth of the limit, in bytes.
    eighth: u64,
    /// What is left of the history that the round began with, in bytes. What arrives meanwhile waits for the next round.
    size: u64,
    /// Bytes that were thinned out.
    thinned: u64,
}

impl Round {
    fn run(&mut self, to: i64) {
        match self.thin(to) {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => tracing::warn!(error = error_chain(&error), "cannot thin out the history"),
        }
        if self.thinned > 0 {
            let (bytes, complete_from) = (self.thinned, self.node.reader().complete_floor());
            tracing::info!(
                bytes,
                complete_from,
                "thinned out the history: dropped routine objects such as Events, or old versions of frequently \
                 changed keys"
            );
        }
        // Compression, or the previous round's request, may have made it smaller meanwhile.
        let excess = self.size.min(size(&self.node)).saturating_sub(DROPPED_TO * self.eighth);
        self.node.shrink_history(Shrink::DropOldest(excess));
    }

    /// Returns false if the node does not respond.
    fn thin(&mut self, to: i64) -> Result<bool, RangeError> {
        let mut thinning = self.node.reader().thinning(to, SPARED * self.eighth);
        let mut routine = thinning.routine();
        if !self.drop_chosen(move |chosen| routine.choose(chosen), Shrink::DropRoutine)? {
            return Ok(false);
        }
        if self.size <= ENOUGH * self.eighth {
            return Ok(true);
        }
        while !thinning.count()? {}
        // Undo needs a Kubernetes object's version from before its `deletionTimestamp` was set, however often the
        // object has changed since.
        thinning.spare(is_terminating);
        while self.size > ENOUGH * self.eighth && thinning.next_rank() {
            if !self.drop_chosen(|chosen| thinning.choose(chosen), Shrink::Thin)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Drops what `choose` finds, until it is done or the history is small enough.
    fn drop_chosen(
        &mut self,
        mut choose: impl FnMut(&mut Vec<Thinned>) -> Result<bool, RangeError>,
        step: fn(Vec<Thinned>, SyncSender<u64>) -> Shrink,
    ) -> Result<bool, RangeError> {
        let mut is_done = false;
        while !is_done && self.size > THINNED_TO * self.eighth {
            let mut chosen = Vec::new();
            is_done = choose(&mut chosen)?;
            if !chosen.is_empty() {
                let (sender, receiver) = sync_channel(1);
                self.node.shrink_history(step(chosen, sender));
                let Ok(freed) = receiver.recv_timeout(TIMEOUT) else { return Ok(false) };
                self.size = self.size.saturating_sub(freed).min(size(&self.node));
                self.thinned += freed;
            }
        }
        Ok(true)
    }
}
