//! Records mass deletions, from the store's log.
//!
//! One revision that deletes many keys is an event. So is a burst of smaller deletions that makes the store shrink,
//! which is how Kubernetes empties a namespace; a queue that deletes as much as it adds is not an event.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dolmen_mvcc::{Deletions, RangeError};

use crate::state::server::Server;
use crate::telemetry::recent::{self, SAMPLE_INTERVAL};

/// Minimum number of keys that one revision must delete to be recorded as an event.
const MIN_KEYS_PER_REVISION: u64 = 20;
/// Small deletions are recorded together as one event if they delete at least this many keys in each sampling interval.
/// In addition, the store must shrink by as many.
const MIN_KEYS_PER_INTERVAL: u64 = 50;
/// Maximum number of revisions that become events in one interval.
const MAX_REVISIONS: usize = 16;
/// Maximum length of a prefix in bytes.
const MAX_PREFIX: usize = 256;
/// Time limit for scanning one interval, whose rest is then skipped: a scan keeps superseded revisions from being removed.
const SCAN_TIME: Duration = Duration::from_secs(10);

pub async fn record(server: Arc<Server>) {
    let node = &server.node;
    let state = || (node.revision(), node.reader().keys(), node.metrics().snapshots_applied.get());
    let (mut before, mut burst) = (state(), None);
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let (mut now, mut found, mut is_cut) = (state(), Found::default(), false);
        // Skip the interval if a snapshot was installed: the deletions that it covers are not in the store's log.
        if now.0 > before.0 && now.2 == before.2 {
            let turn = |(scan, found): &mut (Deletions, Found)| -> Result<bool, RangeError> {
                scan.turn(|revision, key| found.add(revision, key))
            };
            let scan = node.reader().deletions(before.0);
            now.0 = scan.revision();
            // Errors are ignored here: a damaged record is reported by the reads that need it.
            let until = tokio::time::Instant::now() + SCAN_TIME;
            if let Ok(Ok((_, all))) =
                server.pace.run(&server.helpers, (scan, Found::default()), turn, Some(until)).await
            {
                (found, is_cut) = (all, tokio::time::Instant::now() >= until);
            }
        }
        for deletion in found.events(before.1.saturating_sub(now.1), &mut burst) {
            let known = node.times().time_of(deletion.revision) as i64;
            let time = if known == 0 { recent::now() } else { known };
            let text = format!("{}{}", if is_cut { "at least " } else { "" }, deletion.text());
            server.recent.add_deletion(time, deletion.revision, deletion.folder(), &text);
        }
        before = now;
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Deletion {
    /// The first revision.
    revision: i64,
    keys: u64,
    /// The longest prefix that all deleted keys share.
    prefix: Vec<u8>,
}

impl Deletion {
    fn add(&mut self, keys: u64, prefix: &[u8]) {
        self.keys += keys;
        self.prefix.truncate(self.prefix.iter().zip(prefix).take_while(|(own, other)| own == other).count());
    }

    /// The prefix up to its last slash, if it has one.
    fn folder(&self) -> Bytes {
        let end = self.prefix.iter().rposition(|byte| *byte == b'/').map_or(self.prefix.len(), |at| at + 1);
        Bytes::copy_from_slice(&self.prefix[..end])
    }

    fn text(&self) -> String {
        match self.folder() {
            folder if folder.is_empty() => format!("{} keys were deleted", self.keys),
            folder => {
                format!("{} keys under {} were deleted", self.keys, String::from_utf8_lossy(&folder).escape_debug())
            }
        }
    }
}

/// Adds `more` to `sum`, which may have nothing yet.
fn merge(sum: &mut Option<Deletion>, more: Deletion) {
    match sum {
        Some(sum) => sum.add(more.keys, &more.prefix),
        None => *sum = Some(more),
    }
}

/// The deletions of one interval.
#[derive(Default)]
struct Found {
    /// The deletions of the revision that is being scanned.
    current: Option<Deletion>,
    large: Vec<Deletion>,
    /// The sum of all deletions that are not in `large`.
    small: Option<Deletion>,
}

impl Found {
    fn add(&mut self, revision: i64, key: &[u8]) {
        match &mut self.current {
            Some(current) if current.revision == revision => current.add(1, key),
            _ => {
                self.end_revision();
                self.current = Some(Deletion { revision, keys: 1, prefix: key[..key.len().min(MAX_PREFIX)].to_vec() });
            }
        }
    }

    fn end_revision(&mut self) {
        match self.current.take() {
            Some(large) if large.keys >= MIN_KEYS_PER_REVISION && self.large.len() < MAX_REVISIONS => {
                self.large.push(large)
            }
            Some(small) => merge(&mut self.small, small),
            None => {}
        }
    }

    /// Returns the events that are new or have grown. `lost`: by how many keys the store has shrunk. `burst`: the
    /// smaller deletions of the intervals just before.
    fn events(mut self, lost: u64, burst: &mut Option<Deletion>) -> Vec<Deletion> {
        self.end_revision();
        let lost = lost.saturating_sub(self.large.iter().map(|large| large.keys).sum());
        match self.small.filter(|small| small.keys.min(lost) >= MIN_KEYS_PER_INTERVAL) {
            Some(small) => merge(burst, small),
            None => *burst = None,
        }
        self.large.extend(burst.clone());
        self.large
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Deletes `keys` keys under a prefix in each of `revisions`.
    fn events(deleted: &[(std::ops::Range<i64>, &str, u64)], lost: u64, burst: &mut Option<Deletion>) -> Vec<String> {
        let mut found = Found::default();
        for (revisions, prefix, keys) in deleted {
            for revision in revisions.clone() {
                (0..*keys).for_each(|key| found.add(revision, format!("{prefix}{revision}-{key}").as_bytes()));
            }
        }
        found.events(lost, burst).iter().map(|event| format!("{}: {}", event.revision, event.text())).collect()
    }

    #[test]
    fn a_large_revision_is_an_event_of_its_own() {
        let deleted = [(5..6, "/a/b/", 30), (6..9, "/c/", 19), (9..10, "/d\n/", 20)];
        let texts = ["5: 30 keys under /a/b/ were deleted", "9: 20 keys under /d\\n/ were deleted"];
        assert_eq!(events(&deleted, 60, &mut None), texts);
        assert_eq!(events(&[(1..100, "/a/", 20)], 0, &mut None).len(), MAX_REVISIONS);
    }

    #[test]
    fn small_deletions_are_one_event_while_the_store_shrinks() {
        let burst = &mut None;
        assert_eq!(events(&[(100..200, "/a/b/", 1)], 3, burst), [""; 0]);
        assert_eq!(events(&[(200..300, "/a/b/", 1)], 90, burst), ["200: 100 keys under /a/b/ were deleted"]);
        assert_eq!(events(&[(300..360, "/a/c/", 1)], 60, burst), ["200: 160 keys under /a/ were deleted"]);
        assert_eq!(events(&[], 0, burst), [""; 0]);
        assert_eq!(events(&[(400..450, "a", 1), (450..451, "b", 1)], 51, burst), ["400: 51 keys were deleted"]);
    }
}
