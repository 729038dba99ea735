//! Finds the removals in a running etcd.
//!
//! Only a watch shows every deletion. But for a watch from the past, etcd loads all later revisions of all keys into memory
//! while it holds up writes, and does so again for each thousand that it sends. So the watch covers only the newest
//! revisions. Keys, namespaces and CRDs that the user has named are looked for further back, by single reads.

use std::time::Duration;

use bytes::Bytes;
use dolmen_admin::history::prefix_range;
use dolmen_client::{Client, Error, Watch};
use dolmen_kubernetes::is_encrypted;
use dolmen_proto::mvccpb::KeyValue;
use dolmen_types::KeyRange;
use tokio::time::{Instant, timeout_at};

use super::etcd::Etcd;
use crate::error::UndoError;
use crate::history::Range;
use crate::missing;
use crate::object::Object;
use crate::removals::{Log, Removals};
use crate::scope::Scope;

/// The watch covers at most about this many bytes, and this many revisions.
const WATCHED_BYTES: i64 = 128 << 20;
const MAX_WATCHED: i64 = 10_000;
/// In a database larger than [`WATCHED_BYTES`], the first watch covers this many revisions, and each further watch at
/// most [`GROWTH`] times as many.
const FIRST_WATCHED: i64 = 100;
const GROWTH: i64 = 4;
/// The number of revisions to watch if the user may not watch all keys, so that their size cannot be measured.
const UNMEASURED_WATCHED: i64 = 1000;
/// etcd serves the watches that are behind every 100 ms.
const ROUND: Duration = Duration::from_millis(150);
/// The watch has caught up after this many rounds without a past event.
const QUIET_ROUNDS: usize = 3;
/// The search fails if the watch takes longer.
const WATCH_LIMIT: Duration = Duration::from_secs(60);
/// At most this many earlier writes of an encrypted object are offered to the user as the possible start of its
/// deletion.
const MAX_ENCRYPTED_WRITES: usize = 16;

/// Lists the removals in a scope.
///
/// # Errors
/// No permission to read the scope; a connection error.
pub async fn search(client: &Client, scope: &Scope) -> Result<Removals, UndoError> {
    Etcd::with(client, scope, async |etcd| Search { etcd, scope, log: Log::default() }.run().await).await
}

/// The number of revisions to watch next, if the last `watched` ones have this size. `None`: no more.
fn widened(watched: i64, bytes: i64, most: i64) -> Option<i64> {
    let next = (watched * GROWTH).min(watched * WATCHED_BYTES / bytes.max(1)).min(most);
    (next > watched && bytes <= WATCHED_BYTES / 2).then_some(next)
}

struct Search<'a> {
    etcd: Etcd<'a>,
    scope: &'a Scope,
    log: Log,
}

impl Search<'_> {
    async fn run(mut self) -> Result<Removals, UndoError> {
        let Etcd { client, oldest, newest } = self.etcd;
        let watched = tokio::time::timeout(WATCH_LIMIT, self.watch_newest()).await;
        let searched_after = newest - watched.unwrap_or_else(|_| Err(Error::deadline())).map_err(UndoError::Read)?;
        let (scope, incomplete) = (self.scope, self.log.incomplete());
        let keys = incomplete.keys().map(|key| (&key[..], ()));
        missing::look_up(client, scope, keys, searched_after, false, |_, (), kv| {
            kv.iter().for_each(|kv| self.log.add(scope, kv, false));
            Ok(())
        })
        .await?;
        for key in scope.single_keys().cloned().chain(scope.container_keys()) {
            self.probe(&key, searched_after).await?;
        }
        for (key, revision) in self.log.incomplete() {
            self.add_mark(&key, revision).await?;
        }
        Ok(Removals {
            searched_after,
            is_cut_off: self.shrinks_before(searched_after).await?,
            ..self.log.removals(scope, oldest)
        })
    }

    /// Whether a prefix had more keys shortly before a revision than at it.
    async fn shrinks_before(&self, revision: i64) -> Result<bool, UndoError> {
        let (Etcd { client, oldest, .. }, scope) = (&self.etcd, self.scope);
        let is_range = scope.container_keys().is_empty() && !scope.is_release;
        let ([(start, end)], true) = (&scope.ranges[..], is_range && revision > *oldest) else { return Ok(false) };
        let mut counts = Vec::new();
        for distance in [0, 1, 10, 100, 1000, 10_000] {
            let get = client.get(start.clone()).range_end(end.clone()).revision((revision - distance).max(*oldest));
            counts.push(get.count_only(true).await.map_err(UndoError::Read)?.count);
        }
        Ok(!counts.iter().rev().is_sorted())
    }

    /// Adds the changes of as many of the newest revisions as the size limits allow, and returns the number of
    /// revisions.
    async fn watch_newest(&mut self) -> Result<i64, Error> {
        let (Etcd { client, oldest, newest }, scope) = (self.etcd, self.scope);
        let most = MAX_WATCHED.min(newest - oldest);
        // Some etcd releases report the database size only to root.
        if client.status().await.is_ok_and(|status| status.db_size_in_use <= WATCHED_BYTES) {
            return self.watch(&scope.ranges, newest - most, newest).await.map(|_| most);
        }
        let (all_keys, mut watched) = ([prefix_range(b"")], FIRST_WATCHED.min(most));
        let Ok(mut bytes) = self.watch(&all_keys, newest - watched, newest).await else {
            let watched = UNMEASURED_WATCHED.min(most);
            return self.watch(&scope.ranges, newest - watched, newest).await.map(|_| watched);
        };
        while let Some(next) = widened(watched, bytes, most) {
            bytes += self.watch(&all_keys, newest - next, newest - watched).await?;
            watched = next;
        }
        Ok(watched)
    }

    /// Watches `ranges` from revision `after + 1` to `last`, and logs the changes to the requested keys. Returns the
    /// size in bytes of all changes in those revisions that the watch delivered.
    ///
    /// Nothing marks the end of the past events: older releases answer a progress request before they have sent them.
    /// But etcd creates no watch while it loads past events, and the creation response is queued behind events in
    /// flight. So each round ends by creating another watch as a barrier.
    async fn watch(&mut self, ranges: &[Range], after: i64, last: i64) -> Result<i64, Error> {
        if after == last {
            return Ok(0);
        }
        let watch = |(start, end): &(Bytes, Bytes)| Watch::new(start.clone()).range_end(end.clone());
        let mut watcher = self.etcd.client.watch(ranges.iter().map(|range| watch(range).start_revision(after + 1)));
        let (mut barrier, mut quiet_rounds) = (ranges.len() as i64 - 1, 0);
        let (mut round_end, mut bytes) = (None, 0);
        while quiet_rounds <= QUIET_ROUNDS {
            let response = match round_end {
                Some(end) => timeout_at(end, watcher.answer()).await.ok(),
                None => Some(watcher.answer().await),
            };
            if round_end.take_if(|end| *end <= Instant::now()).is_some() {
                barrier = watcher.handle().add(Watch::new(ranges[0].0.clone()));
            }
            let Some(response) = response.transpose()? else { continue };
            if response.created && response.watch_id == barrier {
                quiet_rounds += 1;
                round_end = Some(Instant::now() + ROUND);
            }
            let changes: Vec<KeyValue> = response.events.into_iter().filter_map(|event| event.kv).collect();
            for kv in changes.iter().filter(|kv| kv.mod_revision <= last) {
                if self
                    .scope
                    .ranges
                    .iter()
                    .any(|(start, end)| KeyRange::parse(start.clone(), end.clone()).contains(&kv.key))
                {
                    self.log.add(self.scope, kv, kv.version == 0);
                }
                bytes += (kv.key.len() + kv.value.len()) as i64;
                quiet_rounds = 0;
            }
            if ranges.len() == 1 && response.watch_id == 0 && changes.last().is_some_and(|kv| kv.mod_revision >= last) {
                break;
            }
        }
        Ok(bytes)
    }

    /// Searches backwards from revision `end`, in growing steps, for the last deletion of a key. Misses a key whose
    /// lifetime was much shorter than the time since its deletion.
    async fn probe(&mut self, key: &Bytes, mut end: i64) -> Result<(), UndoError> {
        if let Some(kv) = self.etcd.get(key, end).await? {
            self.log.add(self.scope, &kv, false);
            end = kv.create_revision;
        }
        let (mut revision, oldest) = (end, self.etcd.oldest);
        while revision > oldest {
            revision = (revision - 1 - (end - revision) / 8).max(oldest);
            if let Some(kv) = self.etcd.get(key, revision).await? {
                let (before, last) = self.etcd.last_version(kv).await?;
                self.log.add(self.scope, &KeyValue { mod_revision: before + 1, ..last.clone() }, true);
                self.log.add(self.scope, &last, false);
                break;
            }
        }
        Ok(())
    }

    /// For an object that was, or may have been, terminating at `revision`: records its versions just before and after
    /// its `deletionTimestamp` was set.
    async fn add_mark(&mut self, key: &Bytes, revision: i64) -> Result<(), UndoError> {
        let Some(mut kv) = self.etcd.get(key, revision).await? else { return Ok(()) };
        if Object::is_terminating(&self.scope.layout, &kv) {
            let unmarked = self.etcd.before_mark(&self.scope.layout, &kv).await?;
            let mod_revision = unmarked.as_ref().map_or(self.etcd.oldest.max(kv.create_revision), |(at, _)| at + 1);
            self.log.add(self.scope, &KeyValue { mod_revision, ..kv }, false);
            unmarked.iter().for_each(|(_, kv)| self.log.add(self.scope, kv, false));
        } else if is_encrypted(&kv.value) {
            for _ in 0..MAX_ENCRYPTED_WRITES {
                let Some(previous) = self.etcd.get(key, kv.mod_revision - 1).await? else { break };
                self.log.add(self.scope, &previous, false);
                kv = previous;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watch_is_bounded_in_revisions_and_bytes() {
        assert_eq!(widened(100, 1000, MAX_WATCHED), Some(400));
        assert_eq!(widened(100, 64 << 20, MAX_WATCHED), Some(200));
        assert_eq!(widened(100, 100 << 20, MAX_WATCHED), None);
        assert_eq!(widened(6400, 1000, MAX_WATCHED), Some(MAX_WATCHED));
        assert_eq!(widened(MAX_WATCHED, 1000, MAX_WATCHED), None);
    }
}
