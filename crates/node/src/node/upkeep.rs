//! Background work: compaction, watchers that are behind, and the store's jobs.

mod steady_clock;

use dolmen_env::Mono;
use dolmen_revlog::Hint;
use dolmen_types::error_chain;
use dolmen_watch::Scanned;

use self::steady_clock::SteadyClock;
use super::Node;

/// Number of keys and revisions that are pruned at a time, which takes a fraction of a millisecond, and the time
/// between two such steps. Pruning is not urgent, but a thread that never pauses delays everything, including other
/// members on the same machine.
const PRUNE_BATCH: usize = 512;
const PRUNE_INTERVAL: u64 = 500_000;
/// Limit for the hashes waiting for their thread; each one pins a view of the store. If compactions come faster, some get no
/// hash, and requests for these report that there is none.
const MAX_HASHING: usize = 8;
/// How long a physical compaction waits for watchers that have fallen behind. etcdctl gives the whole call five seconds.
const MAX_PHYSICAL_DELAY_NANOS: u64 = 2_000_000_000;

/// How long a time of day must have been stable before history is forgotten according to it: a hundredth of the retention
/// time, within these bounds.
const STABLE_CLOCK_NANOS: (u64, u64) = (1_000_000_000, 600_000_000_000);

/// How long the store waits for a moment in which the log does not write. Two syncs on one disk delay each other, and
/// callers wait for the log's sync.
const MAX_STORE_DELAY_NANOS: u64 = 100_000_000;

/// The state of background work.
#[derive(Default)]
pub(super) struct Upkeep {
    /// Physical compactions whose hash is stored, and whose callers still wait for pruning.
    hashed: Vec<u64>,
    /// Until when those callers wait for watchers that have fallen behind.
    retain_until: Option<Mono>,
    /// Number of hashes that are being computed.
    hashing: usize,
    reclaim: bool,
    /// When pruning continues; `None` if there is nothing to prune.
    prune_at: Option<Mono>,
    /// When the store's rate limit allows the next step of rewriting a segment.
    slice_at: Option<Mono>,
    /// Since when the log has been writing without a pause.
    log_busy_since: Option<Mono>,
    clock: StableClock,
    own_clock: SteadyClock,
}

/// A time of day that has been stable for a while, so that a clock that was wrong for a moment has no effect.
#[derive(Default)]
struct StableClock {
    seen: Option<(Mono, u64)>,
}

impl StableClock {
    /// Takes the time of day in milliseconds. Returns the one from `stable_nanos` nanoseconds ago, once, if time has
    /// only moved forward since then.
    fn take(&mut self, now: Mono, time: u64, stable_nanos: u64) -> Option<u64> {
        match self.seen {
            Some((since, seen)) if time >= seen && now.since(since) < stable_nanos => None,
            Some((_, seen)) if time >= seen => {
                self.seen = Some((now, time));
                Some(seen)
            }
            _ => {
                self.seen = Some((now, time));
                None
            }
        }
    }
}

impl Upkeep {
    /// Counts another hash of a compaction; returns false if there are too many, and this one must be skipped.
    pub(super) fn begin_hash(&mut self) -> bool {
        let begins = self.hashing < MAX_HASHING;
        self.hashing += usize::from(begins);
        begins
    }

    pub(super) fn hash_done(&mut self) {
        self.hashing -= 1;
    }

    /// Whether the store may write now; `log_is_idle` tells whether the log is not writing.
    fn may_store(&mut self, now: Mono, log_is_idle: bool) -> bool {
        if log_is_idle {
            self.log_busy_since = None;
            return true;
        }
        now.since(*self.log_busy_since.get_or_insert(now)) >= MAX_STORE_DELAY_NANOS
    }

    /// When the next step is due.
    pub(super) fn wake_at(&self) -> Option<Mono> {
        [self.prune_at, self.slice_at, self.retain_until].into_iter().flatten().min()
    }

    /// Requests a pass of space reclaim.
    pub(super) fn ask_reclaim(&mut self) {
        self.reclaim = true;
    }
}

impl Node {
    pub(super) fn background(&mut self) {
        if self.shutdown.damage().is_some() {
            self.upkeep.retain_until = None;
            self.finish_stop();
            return;
        }
        if self.upkeep.retain_until.take_if(|until| *until <= self.cx.now).is_some() {
            self.hub.end_retention();
        }
        self.history.retain(self.machine.store(), self.hub.first_needed());
        if self.upkeep.prune_at.is_none_or(|at| at <= self.cx.now) {
            let more = self.machine.store_mut().compact_step(PRUNE_BATCH);
            self.upkeep.prune_at = more.then_some(Mono(self.cx.now.0 + PRUNE_INTERVAL));
        }
        if self.upkeep.prune_at.is_none() && !self.upkeep.hashed.is_empty() && !self.history.delays_pruning() {
            self.upkeep.retain_until = None;
            for id in std::mem::take(&mut self.upkeep.hashed) {
                self.answer(id, Ok(self.machine.compacted()));
            }
        }
        self.machine.thin_times();
        self.machine.continue_backfill();
        self.machine.purge();
        self.serve_watchers();
        self.schedule_store_jobs();
        self.truncate_log();
        self.finish_stop();
    }

    /// Forgets records that were superseded too long ago, according to both the log's clock, which is that of the proposing
    /// members, and this member's own. Either may be wrong by days for a moment.
    pub(super) fn forget_history(&mut self) {
        let keep_millis = self.machine.history_keep_millis();
        let stable_nanos = keep_millis.saturating_mul(10_000).clamp(STABLE_CLOCK_NANOS.0, STABLE_CLOCK_NANOS.1);
        let own_time = self.upkeep.own_clock.time(self.cx.now, self.cx.unix_millis, keep_millis);
        let time = self.machine.log_time().min(own_time);
        if let Some(time) = self.upkeep.clock.take(self.cx.now, time, stable_nanos) {
            self.machine.forget_history(time);
        }
    }

    /// Hands out the store's pending writes and clean-up work.
    fn schedule_store_jobs(&mut self) {
        self.machine.store_mut().log().limit_history(self.cx.shared.history_share());
        self.machine.store_mut().log().reclaim_eagerly(self.cx.shared.history_share() == 0);
        self.upkeep.slice_at = None;
        let may_store = self.upkeep.may_store(self.cx.now, self.log.is_idle());
        let hint = if self.shutdown.wants_flush() || self.wants_to_truncate() {
            Hint::Sync
        } else if std::mem::take(&mut self.upkeep.reclaim) {
            Hint::Reclaim
        } else if may_store {
            Hint::Normal
        } else {
            return;
        };
        while let Some(job) = self.machine.store_mut().log().next_job(self.cx.now, hint) {
            self.log.push_store(job);
        }
        self.upkeep.slice_at = self.machine.store_mut().log().next_slice().filter(|at| *at > self.cx.now);
    }

    /// Does a bounded part of the watchers' work, and requests the next range of past revisions for those that are far
    /// behind.
    fn serve_watchers(&mut self) {
        if self.hub.wake_at().is_some_and(|at| at <= self.cx.now) {
            self.hub.tick(self.cx.now);
        }
        match self.hub.work(&self.history) {
            Ok(more) => self.cx.effects.busy |= more,
            Err(error) => return self.damaged(error_chain(&error)),
        }
        self.cx.effects.history = self.hub.next_scan().map(|scan| self.history.begin_job(scan));
    }

    pub(super) fn scanned(&mut self, scanned: Scanned) {
        self.history.end_job();
        if let Err(error) = self.hub.scanned(scanned) {
            self.damaged(error_chain(&error));
        }
    }

    /// Handles the stored hash of a compaction. The caller of a physical compaction is answered once pruning is done too.
    pub(super) fn hashed(&mut self, id: u64) {
        if self.proposals.is_waiting(id) {
            self.upkeep.hashed.push(id);
            self.upkeep.retain_until.get_or_insert(Mono(self.cx.now.0 + MAX_PHYSICAL_DELAY_NANOS));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_was_briefly_ahead_is_ignored() {
        const DAY: u64 = 86_400_000;
        let mut clock = StableClock::default();
        let mut take = |now, time| clock.take(Mono(now), time, 10);
        assert_eq!((take(0, 1000), take(5, 1005), take(10, 1010)), (None, None, Some(1000)));
        assert_eq!((take(15, 2 * DAY), take(19, 1019)), (None, None));
        assert_eq!((take(21, 1021), take(31, 1031)), (Some(1010), Some(1021)));
        assert_eq!((take(41, 2 * DAY), take(42, 1042), take(51, 1051)), (Some(1031), None, None), "it begins anew");
        assert_eq!(take(52, 1052), Some(1042));
        assert_eq!(
            (take(62, 2 * DAY), take(72, 2 * DAY + 10)),
            (Some(1052), Some(2 * DAY)),
            "a day has passed after all"
        );
    }
}
