//! Which revisions the store should retain through a compaction.
//!
//! A watcher that is up to date must get a revision even if the next request compacts it. etcd keeps such events in memory.
//! The hub makes the watcher read them from the store, if the revision is large or the outbox is full. So the store retains
//! them until that watcher is synced again, which costs disk space and no memory for events.

use std::collections::BTreeMap;

use dolmen_env::Mono;

/// How long a revision is retained for its watchers, in nanoseconds. After that, a compaction cancels those that have not
/// caught up, so that a client that does not read cannot keep space from being reclaimed.
const MAX_RETENTION_NANOS: u64 = 10_000_000_000;

#[derive(Default)]
pub(crate) struct Retention {
    /// By the revision at which they fell behind: how many watchers are not synced yet, and since when.
    delayed: BTreeMap<i64, (usize, Mono)>,
    /// The store has skipped revisions up to this one, so its earlier events are not complete.
    restored: i64,
}

impl Retention {
    /// Counts a watcher that has to read `main` from the store.
    pub(crate) fn add(&mut self, main: i64, now: Mono) {
        self.delayed.entry(main).or_insert((0, now)).0 += 1;
    }

    /// Reverses [`Retention::add`].
    pub(crate) fn remove(&mut self, main: i64) {
        if let Some((watchers, _)) = self.delayed.get_mut(&main) {
            *watchers -= 1;
            if *watchers == 0 {
                self.delayed.remove(&main);
            }
        }
    }

    pub(crate) fn expire(&mut self, now: Mono) {
        while self.delayed.first_key_value().is_some_and(|(_, (_, since))| now.since(*since) >= MAX_RETENTION_NANOS) {
            self.delayed.pop_first();
        }
    }

    pub(crate) fn clear(&mut self) {
        self.delayed.clear();
    }

    pub(crate) fn on_restore(&mut self, revision: i64) {
        self.restored = revision;
    }

    /// The first revision to retain. `queued` is the first one that has not been distributed yet.
    pub(crate) fn first_needed(&self, queued: i64) -> i64 {
        let delayed = self.delayed.keys().next().copied().unwrap_or(queued);
        delayed.min(queued).max(self.restored + 1)
    }
}
