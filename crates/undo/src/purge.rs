//! Removes the old values of keys from the history of all members.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dolmen_admin::cluster::view::Server;
use dolmen_admin::history::{Filter, beginning, sources};
use dolmen_client::history::{Change, ChangesRequest, CoverageResponse, Moment, Purge};
use dolmen_client::{Client, Error, text};
use dolmen_proto::mvccpb::KeyValue;

use crate::apply::journal;
use crate::error::UndoError;
use crate::source::history::HistoryReader;

/// Interval for asking a member whether it is done.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The values of keys in the history that are no longer current.
#[derive(Default)]
pub struct Superseded {
    /// Number of values, and their size in bytes.
    pub keys: BTreeMap<Bytes, (u64, u64)>,
    /// The revision that superseded the last of these values.
    last: i64,
}

impl Superseded {
    /// Reads the history of a range (start, end) from the member with the longest one.
    ///
    /// # Errors
    /// The history cannot be read.
    pub async fn find(source: &Client, (key, range_end): &(Bytes, Bytes)) -> Result<Superseded, UndoError> {
        let (key, range_end) = (key.clone(), range_end.clone());
        let (mut found, mut current_sizes) = (Superseded::default(), BTreeMap::new());
        // The values that were current when the history begins are in it too.
        let first = Moment { time: 0, ..beginning(&source.history_coverage().await.map_err(UndoError::History)?) };
        let seed = |kv: KeyValue| _ = current_sizes.insert(Bytes::copy_from_slice(&kv.key), kv.value.len() as u64);
        let (_, gaps) = source.each_known_key((key.clone(), range_end.clone()), Filter::default(), first, seed).await?;
        current_sizes.extend(gaps.into_iter().map(|gap| (gap.key, 0)));
        let request = ChangesRequest { key, range_end, keys_only: true, ..ChangesRequest::default() };
        HistoryReader::each_change(source, request, |change| {
            if change.deleted || change.kv.as_ref().is_some_and(|kv| kv.mod_revision > first.revision) {
                found.add(change, &mut current_sizes);
            }
        })
        .await?;
        Ok(found)
    }

    /// `current_sizes`: the sizes of the current values before the change.
    fn add(&mut self, change: Change, current_sizes: &mut BTreeMap<Bytes, u64>) {
        let kv = change.kv.unwrap_or_default();
        let before = if change.deleted {
            current_sizes.remove(&kv.key)
        } else {
            current_sizes.insert(kv.key.clone(), change.value_size.unsigned_abs())
        };
        // A deletion proves that there was a value, even if it is no longer in the history.
        if before.is_some() || change.deleted {
            let (values, bytes) = self.keys.entry(kv.key).or_default();
            *values += u64::from(before.is_some());
            *bytes += before.unwrap_or(0);
            self.last = kv.mod_revision;
        }
    }

    /// Compacts the cluster past these values, and commits the purge.
    ///
    /// # Errors
    /// A request fails or is not permitted.
    pub async fn purge(&self, client: &Client, (key, range_end): &(Bytes, Bytes)) -> Result<(), UndoError> {
        // Only compacted records can be purged, and a tombstone is compacted only by a compaction at a later revision.
        // Writing the journal record first guarantees that a later revision exists.
        journal::note_purge(client, key, range_end).await?;
        match client.compact(self.last + 1, false).await {
            Err(error) if !error.is(text::COMPACTED) => Err(UndoError::Write(error)),
            _ => client.history_purge(key.clone(), range_end.clone()).await.map(drop).map_err(UndoError::History),
        }
    }

    /// Waits until a member has removed the values from its disk. Returns false if its release cannot purge.
    ///
    /// # Errors
    /// The member does not report its history within `timeout`.
    pub async fn wait(
        &self,
        (mut server, mut coverage): (Server, CoverageResponse),
        keys: &(Bytes, Bytes),
        timeout: Duration,
    ) -> Result<bool, Error> {
        loop {
            match is_purged(&coverage, keys, self.last) {
                Some(false) => tokio::time::sleep(POLL_INTERVAL).await,
                done => return Ok(done.is_some()),
            }
            (server, coverage) = sources::coverage(server, timeout).await?;
        }
    }
}

/// Whether a member has no earlier values of these keys, once it has finished the purges that it has begun.
///
/// # Errors
/// Its history cannot be read.
pub async fn has_forgotten(
    (mut server, mut coverage): (Server, CoverageResponse),
    keys: &(Bytes, Bytes),
    timeout: Duration,
) -> Result<bool, UndoError> {
    while coverage.purges.iter().any(|purge| !purge.done) {
        tokio::time::sleep(POLL_INTERVAL).await;
        (server, coverage) = sources::coverage(server, timeout).await.map_err(UndoError::History)?;
    }
    Ok(Superseded::find(&server.client, keys).await?.keys.is_empty())
}

/// Whether a member is done; `None` if it did not understand the request.
fn is_purged(coverage: &CoverageResponse, (key, range_end): &(Bytes, Bytes), last: i64) -> Option<bool> {
    let is_it = |purge: &&Purge| purge.key == key && purge.range_end == range_end && purge.revision > last;
    let done = coverage.purges.iter().find(is_it).map(|purge| purge.done);
    // The member's history may have been truncated after that revision in the meantime.
    done.or_else(|| (beginning(coverage).revision > last).then_some(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_overwritten_or_deleted_is_superseded() {
        let change = |key: &'static str, mod_revision: i64, value_size: i64| Change {
            kv: Some(KeyValue { key: key.into(), mod_revision, ..KeyValue::default() }),
            deleted: value_size == 0,
            value_size,
            ..Change::default()
        };
        let (mut found, mut current_sizes) = (Superseded::default(), BTreeMap::new());
        let changes = [("a", 2, 10), ("b", 3, 7), ("a", 4, 20), ("c", 5, 0), ("a", 6, 0), ("a", 7, 5), ("d", 8, 9)];
        changes
            .into_iter()
            .for_each(|(key, revision, size)| found.add(change(key, revision, size), &mut current_sizes));
        assert_eq!(found.keys, [("a".into(), (2, 30)), ("c".into(), (0, 0))].into());
        assert_eq!(found.last, 6);
    }

    #[test]
    fn a_purge_is_done_when_the_member_reports_it_or_its_history_begins_later() {
        let keys = (Bytes::from("a"), Bytes::from("b"));
        let coverage = |first: i64, purges: Vec<Purge>| CoverageResponse {
            first: Some(Moment { revision: first, time: 0 }),
            purges,
            ..CoverageResponse::default()
        };
        let purge = |revision, done| Purge { key: "a".into(), range_end: "b".into(), revision, done };
        assert_eq!(is_purged(&coverage(1, vec![purge(5, true)]), &keys, 9), None);
        assert_eq!(is_purged(&coverage(1, vec![purge(5, true), purge(10, false)]), &keys, 9), Some(false));
        assert_eq!(is_purged(&coverage(1, vec![purge(10, true)]), &keys, 9), Some(true));
        assert_eq!(is_purged(&coverage(10, Vec::new()), &keys, 9), Some(true));
    }
}
