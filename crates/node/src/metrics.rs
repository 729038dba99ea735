//! The node's metrics. All are plain atomics, written by one thread and read by any.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dolmen_machine::Op;

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Increases the counter.
    #[inline]
    pub fn add(&self, by: u64) {
        self.0.fetch_add(by, Ordering::Relaxed);
    }

    /// The current count.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A number that can rise and fall.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// Replaces the value.
    pub fn set(&self, to: u64) {
        self.0.store(to, Ordering::Relaxed);
    }

    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A duration in nanoseconds, for [`Histogram::observe`].
#[inline]
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Counts durations in buckets.
#[derive(Debug)]
pub struct Histogram {
    /// The upper bound in nanoseconds and the count of each bucket, in ascending order.
    buckets: Vec<(u64, Counter)>,
    /// Durations above the last bound.
    above: Counter,
    sum_nanos: Counter,
}

impl Histogram {
    /// A histogram with `buckets` upper bounds, beginning with `first_nanos`, each twice the previous one.
    pub fn new(first_nanos: u64, buckets: usize) -> Self {
        Self::with_bounds((0..buckets).map(|index| first_nanos << index))
    }

    /// A histogram with the given upper bounds in nanoseconds, which must ascend.
    pub fn with_bounds(bounds: impl IntoIterator<Item = u64>) -> Self {
        let buckets = bounds.into_iter().map(|bound| (bound, Counter::default())).collect();
        Self { buckets, above: Counter::default(), sum_nanos: Counter::default() }
    }

    /// The sum of histograms with equal bounds; `None` if there are none.
    pub fn total<'a>(parts: impl IntoIterator<Item = &'a Self>) -> Option<Self> {
        let mut parts = parts.into_iter().peekable();
        let total = Self::with_bounds(parts.peek()?.buckets.iter().map(|(bound, _)| *bound));
        for part in parts {
            for ((_, sum), (_, count)) in total.buckets.iter().zip(&part.buckets) {
                sum.add(count.get());
            }
            total.above.add(part.above.get());
            total.sum_nanos.add(part.sum_nanos.get());
        }
        Some(total)
    }

    /// Records a duration in nanoseconds.
    #[inline]
    pub fn observe(&self, nanos: u64) {
        self.observe_some(nanos, 1);
    }

    /// Records the same duration `count` times.
    #[inline]
    pub fn observe_some(&self, nanos: u64, count: u64) {
        let bucket = self.buckets.iter().find(|(bound, _)| nanos <= *bound);
        bucket.map_or(&self.above, |(_, bucket)| bucket).add(count);
        self.sum_nanos.add(nanos * count);
    }

    /// Pairs of an upper bound in seconds and the number of observations at or below it, in ascending order.
    pub fn cumulative(&self) -> Vec<(f64, u64)> {
        let mut total = 0;
        self.buckets
            .iter()
            .map(|(bound, count)| {
                total += count.get();
                (*bound as f64 / 1e9, total)
            })
            .collect()
    }

    /// Number of observations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|(_, count)| count.get()).sum::<u64>() + self.above.get()
    }

    /// Sum of all observations, in seconds.
    pub fn sum_seconds(&self) -> f64 {
        self.sum_nanos.get() as f64 / 1e9
    }
}

/// How many requests of each kind one iteration of the node's loop has applied, and whether they succeeded.
#[derive(Clone, Debug, Default)]
pub struct Applied(Vec<(Op, bool, u64)>);

impl Applied {
    pub fn add(&mut self, op: Op, success: bool) {
        match self.0.iter_mut().find(|(known, outcome, _)| (*known, *outcome) == (op, success)) {
            Some((.., count)) => *count += 1,
            None => self.0.push((op, success, 1)),
        }
    }
}

/// How long requests took to apply, by kind.
#[derive(Debug)]
pub struct ApplyTimes(Vec<[Histogram; 2]>);

impl Default for ApplyTimes {
    fn default() -> Self {
        let histogram = || Histogram::new(MILLI / 10, 20);
        Self(Op::ALL.iter().map(|_| [histogram(), histogram()]).collect())
    }
}

impl ApplyTimes {
    /// Records the requests of one iteration of the node's loop. Its duration is divided equally among them, because
    /// timing each request would cost more than applying most of them.
    pub fn observe(&self, nanos: u64, applied: &Applied) {
        let all: u64 = applied.0.iter().map(|(.., count)| count).sum();
        for (op, success, count) in &applied.0 {
            if let Some(outcomes) = self.0.get(*op as usize) {
                outcomes[usize::from(*success)].observe_some(nanos / all, *count);
            }
        }
    }

    /// The histograms that have observations, each with its kind of request and whether the requests succeeded.
    pub fn seen(&self) -> impl Iterator<Item = (Op, bool, &Histogram)> {
        let both =
            Op::ALL.iter().zip(&self.0).flat_map(|(op, [failed, done])| [(*op, false, failed), (*op, true, done)]);
        both.filter(|(.., times)| times.count() > 0)
    }
}

/// One family of the metrics page.
#[derive(Clone, Copy, Debug)]
pub struct Family {
    pub name: &'static str,
    pub help: &'static str,
    /// Whether it is exposed as a counter; etcd exposes some of its counts as gauges.
    pub counter: bool,
}

/// The current value of a family.
#[derive(Clone, Copy, Debug)]
pub enum Figure<'a> {
    Number(u64),
    Histogram(&'a Histogram),
    ApplyTimes(&'a ApplyTimes),
}

trait ToFigure {
    fn figure(&self) -> Figure<'_>;
}

impl ToFigure for Counter {
    fn figure(&self) -> Figure<'_> {
        Figure::Number(self.get())
    }
}

impl ToFigure for Gauge {
    fn figure(&self) -> Figure<'_> {
        Figure::Number(self.get())
    }
}

impl ToFigure for Histogram {
    fn figure(&self) -> Figure<'_> {
        Figure::Histogram(self)
    }
}

impl ToFigure for ApplyTimes {
    fn figure(&self) -> Figure<'_> {
        Figure::ApplyTimes(self)
    }
}

/// A millisecond in nanoseconds.
pub const MILLI: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MILLI;

macro_rules! metrics {
    ($($field:ident: $type:ident = $value:expr, $as:ident $name:literal, $help:literal;)*) => {
        /// The node's metrics, each with its name on the metrics page. Every field is exported, and `cargo xtask tidy`
        /// rejects a field that no code writes.
        #[derive(Debug)]
        pub struct Metrics {
            $(pub $field: $type,)*
        }

        impl Default for Metrics {
            fn default() -> Self {
                Self { $($field: $value,)* }
            }
        }

        impl Metrics {
            /// Calls `show` with each family and its current value.
            pub fn each(&self, show: &mut dyn FnMut(&Family, Figure<'_>)) {
                $(show(
                    &Family { name: $name, help: $help, counter: metrics!($as) },
                    self.$field.figure(),
                );)*
            }
        }
    };
    (counter) => { true };
    (gauge) => { false };
}

metrics! {
    proposals_pending: Gauge = Gauge::default(), gauge "etcd_server_proposals_pending",
        "Proposals waiting for their result.";
    proposals_failed: Counter = Counter::default(), counter "etcd_server_proposals_failed_total",
        "Failed proposals seen.";
    leader_changes: Counter = Counter::default(), counter "etcd_server_leader_changes_seen_total",
        "Leader changes seen.";
    handovers: Counter = Counter::default(), counter "dolmen_leader_handovers_total",
        "Leadership transfers that this member began because of its disk or --leader-priority.";
    stalled: Gauge = Gauge::default(), gauge "dolmen_writes_stalled",
        "1 if this member's writes have made no progress for a request timeout.";
    unsynced: Gauge = Gauge::default(), gauge "dolmen_wal_unsynced_bytes",
        "Bytes of entries that wait in memory for this member's write-ahead log.";
    unsynced_age: Gauge = Gauge::default(), gauge "dolmen_wal_unsynced_seconds",
        "Whole seconds for which the oldest write to this member's write-ahead log has been waiting.";
    read_indexes_failed: Counter = Counter::default(), counter "etcd_server_read_indexes_failed_total",
        "Failed read indexes seen.";
    slow_read_indexes: Counter = Counter::default(), counter "etcd_server_slow_read_indexes_total",
        "Read indexes that were not confirmed in time.";
    late_heartbeats: Counter = Counter::default(), counter "etcd_server_heartbeat_send_failures_total",
        "Heartbeats that this leader sent late.";
    slow_applies: Counter = Counter::default(), counter "etcd_server_slow_apply_total",
        "Applies and reads that took longer than --warning-apply-duration.";
    apply: ApplyTimes = ApplyTimes::default(), counter "etcd_server_apply_duration_seconds",
        "Latency of applying a request, averaged over the requests applied together.";
    snapshots_applied: Counter = Counter::default(), counter "dolmen_snapshots_installed_total",
        "Snapshots received from other members and installed.";
    lease_granted: Counter = Counter::default(), counter "etcd_debugging_lease_granted_total", "Granted leases.";
    lease_ttl: Histogram = Histogram::new(SECOND, 24), counter "etcd_debugging_lease_ttl_total",
        "TTLs of granted leases, in seconds.";
    lease_revoked: Counter = Counter::default(), counter "etcd_debugging_lease_revoked_total", "Revoked leases.";
    lease_renewed: Counter = Counter::default(), counter "etcd_debugging_lease_renewed_total",
        "Renewals seen by the leader.";
    lease_expired: Counter = Counter::default(), counter "etcd_debugging_server_lease_expired_total",
        "Expired leases.";
    puts: Counter = Counter::default(), counter "etcd_mvcc_put_total", "Puts seen by this member.";
    deletes: Counter = Counter::default(), counter "etcd_mvcc_delete_total", "Deletes seen by this member.";
    txns: Counter = Counter::default(), counter "etcd_mvcc_txn_total", "Txns seen by this member.";
    put_bytes: Counter = Counter::default(), gauge "etcd_debugging_mvcc_total_put_size_in_bytes",
        "Key and value bytes put.";
    events: Gauge = Gauge::default(), counter "etcd_debugging_mvcc_events_total", "Events sent to watchers.";
    watchers: Gauge = Gauge::default(), gauge "etcd_debugging_mvcc_watcher_total", "Watchers.";
    watch_streams: Gauge = Gauge::default(), gauge "etcd_debugging_mvcc_watch_stream_total", "Watch streams.";
    slow_watchers: Gauge = Gauge::default(), gauge "etcd_debugging_mvcc_slow_watcher_total",
        "Unsynced slow watchers.";
    pending_events: Gauge = Gauge::default(), gauge "etcd_debugging_mvcc_pending_events_total",
        "Events waiting to be sent.";
    watch_bytes: Gauge = Gauge::default(), gauge "dolmen_watch_waiting_bytes",
        "Bytes of watch events that clients have not read yet.";
    compactions: Counter = Counter::default(), counter "dolmen_compactions_total", "Compactions applied.";
    wal_bytes: Counter = Counter::default(), gauge "etcd_disk_wal_write_bytes_total",
        "Bytes of entries written to the WAL.";
    wal_disk: Gauge = Gauge::default(), gauge "dolmen_wal_disk_bytes", "Size of the WAL files, in bytes.";
    wal_write: Histogram = Histogram::new(MILLI, 14), counter "etcd_disk_wal_write_duration_seconds",
        "Latency of write called by WAL.";
    wal_fsync: Histogram = Histogram::new(MILLI, 14), counter "etcd_disk_wal_fsync_duration_seconds",
        "Latency of fsync called by WAL.";
    scrub_bytes: Counter = Counter::default(), counter "dolmen_scrub_bytes_total",
        "Bytes of the store that were read to check for corruption.";
    scrub_percent: Gauge = Gauge::default(), gauge "dolmen_scrub_progress_percent",
        "Progress of the current scrub of the store.";
    scrub_passes: Counter = Counter::default(), counter "dolmen_scrub_passes_total",
        "Completed scrubs of the whole store.";
    scrub_finished: Gauge = Gauge::default(), gauge "dolmen_scrub_last_pass_timestamp_seconds",
        "When the last scrub of the whole store ended.";
    store_sync: Histogram = Histogram::new(MILLI, 14), counter "etcd_disk_backend_commit_duration_seconds",
        "Latency of a write and sync of the store.";
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_duration_falls_into_the_first_bucket_that_holds_it() {
        let parts = [Histogram::new(MILLI, 3), Histogram::new(MILLI, 3)];
        for (index, millis) in [0, 1, 2, 3, 9_000].into_iter().enumerate() {
            parts[index % 2].observe(millis * MILLI);
        }
        let total = Histogram::total(&parts).unwrap();
        assert_eq!(total.cumulative(), [(0.001, 2), (0.002, 3), (0.004, 4)]);
        assert_eq!((total.count(), total.sum_seconds()), (5, 9.006));
    }

    #[test]
    fn every_family_is_exported_once_with_its_value() {
        let metrics = Metrics::default();
        metrics.puts.add(3);
        let mut turn = Applied::default();
        for (op, success) in [(Op::Put, true), (Op::Txn, false), (Op::Put, true)] {
            turn.add(op, success);
        }
        metrics.apply.observe(3 * MILLI, &turn);
        let (mut names, mut puts, mut applied) = (BTreeSet::new(), 0, Vec::new());
        metrics.each(&mut |family, figure| {
            assert!(names.insert(family.name), "{} twice", family.name);
            match figure {
                Figure::Number(number) if family.name == "etcd_mvcc_put_total" => puts = number,
                Figure::ApplyTimes(times) => {
                    applied.extend(
                        times
                            .seen()
                            .map(|(op, success, times)| (op.name(), success, times.count(), times.sum_seconds())),
                    );
                }
                _ => {}
            }
        });
        assert_eq!(puts, 3);
        assert_eq!(applied, [("Put", true, 2, 0.002), ("Txn", false, 1, 0.001)]);
    }
}
