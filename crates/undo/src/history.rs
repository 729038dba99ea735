//! Reads past values and changes of keys from a member's `dolmen.v1.History` gRPC service.

pub(super) mod recorded;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use dolmen_client::{Client, Code, Error, Streaming, history, prefix_end};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_types::marks::MARK_MILLIS;

use super::error::UndoError;

/// Keys with their values.
pub type Keys = BTreeMap<Bytes, KeyValue>;
/// The start and end of a range of keys, as in requests.
pub type Range = (Bytes, Bytes);

/// The most requests that read a set of keys. Beyond that, one request covers several neighboring key prefixes.
const MAX_RANGES: usize = 256;
/// The most current keys that one request reads.
const PAGE: i64 = 500;

/// Converts a revision to a `Moment`, which identifies a point in the history by revision or by time.
pub(super) fn revision(revision: i64) -> history::Moment {
    history::Moment { revision, time: 0 }
}

/// A filter that the member applies to make its responses smaller. Members of older releases ignore it, so callers must
/// still check what they receive.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// Only keys that contain these bytes.
    pub key_contains: Bytes,
    /// When reading changes, return only deletions.
    pub deletions_only: bool,
}

/// The moment at which a member's history begins, including the older period in which intermediate versions were
/// dropped.
pub fn beginning(coverage: &history::CoverageResponse) -> history::Moment {
    coverage.thinned_from.or(coverage.first).unwrap_or_default()
}

/// Whether a change was made before `time`, by the clock of the member that proposed it. Callers need this check
/// because a response to "changes since `time`" starts with the revision that was current then, which may be much
/// older.
pub fn is_before(change: &history::Change, time: i64) -> bool {
    is_earlier(change.time, time)
}

/// Whether a change with the history timestamp `made` certainly happened before `time`.
pub(super) fn is_earlier(made: i64, time: i64) -> bool {
    made > 0 && time.saturating_sub(made) >= MARK_MILLIS as i64
}

/// Calls `visit` for every key of a range (start, end) as it was at a moment, in the order of keys, and returns that
/// moment. The default moment is now.
///
/// # Errors
/// The history does not reach back to the moment, or has dropped one of the values to save space; the user may not read
/// the keys; the connection fails.
pub async fn each_key(
    client: &Client,
    range: (Bytes, Bytes),
    at: history::Moment,
    visit: impl FnMut(KeyValue),
) -> Result<history::Moment, UndoError> {
    HistoryReader::each_key(client, range, at, visit).await
}

/// Streams the changes of a key range, and the gaps where the history has dropped versions. Falls back to the older,
/// unfiltered call if the member does not implement filters.
///
/// # Errors
/// The history does not reach back to the moment; no permission to read the keys; a connection error.
pub async fn changes(
    client: &Client,
    request: history::ChangesRequest,
    Filter { key_contains, deletions_only }: Filter,
) -> Result<Streaming<history::ChangesResponse>, Error> {
    let query = history::QueryChangesRequest { changes: Some(request.clone()), key_contains, deletions_only };
    match client.history_query_changes(query).await {
        Err(error) if error.code() == Code::Unimplemented => client.history_changes(request).await,
        pages => pages,
    }
}

/// Read access to past values of keys, either from a member or from data in memory.
pub(super) trait HistoryReader {
    /// Like [`each_key`], but does not fail if the history has dropped a key's value to save space. Such keys are
    /// returned as gaps instead of being visited.
    async fn each_known_key(
        &self,
        range: (Bytes, Bytes),
        filter: Filter,
        at: history::Moment,
        visit: impl FnMut(KeyValue),
    ) -> Result<(history::Moment, Vec<history::Gap>), UndoError>;

    /// Calls `visit` for the changes of a key range in revision order; those that do not match `filter` may be omitted.
    /// Returns false if some changes are missing because the history has dropped old versions to save space.
    async fn each_filtered_change(
        &self,
        request: history::ChangesRequest,
        filter: Filter,
        visit: impl FnMut(history::Change),
    ) -> Result<bool, UndoError>;

    /// See [`each_key`].
    async fn each_key(
        &self,
        range: (Bytes, Bytes),
        at: history::Moment,
        visit: impl FnMut(KeyValue),
    ) -> Result<history::Moment, UndoError> {
        let (at, gaps) = self.each_known_key(range, Filter::default(), at, visit).await?;
        require_no_gaps(at, gaps).map(|()| at)
    }

    /// Calls `visit` for every change of a range, in revision order. Old updates may be missing, because the history
    /// drops them to save space. It always keeps creations and deletions.
    async fn each_change(
        &self,
        request: history::ChangesRequest,
        visit: impl FnMut(history::Change),
    ) -> Result<(), UndoError> {
        self.each_filtered_change(request, Filter::default(), visit).await.map(drop)
    }

    /// Visits the keys of a range at `to`, or now. The cost of reading current keys does not depend on how often they
    /// were updated.
    async fn each_last_key(
        &self,
        range: Range,
        to: Option<history::Moment>,
        visit: impl FnMut(KeyValue),
    ) -> Result<(), UndoError> {
        self.each_known_key(range, Filter::default(), to.unwrap_or_default(), visit).await.map(drop)
    }

    /// For readers whose other methods skip keys to save work: visits all keys of a range at a revision, until `visit`
    /// breaks.
    async fn search_skipped(
        &self,
        _range: Range,
        _revision: i64,
        _visit: impl FnMut(KeyValue) -> ControlFlow<()>,
    ) -> Result<(), UndoError> {
        Ok(())
    }

    /// Completes `at`, so that it has both a revision and a time. This takes a read of some key, so `key` can be any
    /// key that the user may read.
    async fn resolve(&self, key: &Bytes, at: history::Moment) -> Result<history::Moment, UndoError> {
        Ok(self.each_known_key((key.clone(), Bytes::new()), Filter::default(), at, drop).await?.0)
    }

    /// A key at a revision. It counts as absent if the history does not go back that far, or the user may not read it.
    async fn look_up(&self, key: &Bytes, revision: i64) -> Result<Lookup, UndoError> {
        let (mut found, at) = (None, history::Moment { revision, time: 0 });
        match self.each_known_key((key.clone(), Bytes::new()), Filter::default(), at, |kv| found = Some(kv)).await {
            Ok((_, gaps)) if !gaps.is_empty() => Ok(Lookup::Thinned),
            Err(UndoError::History(error)) if matches!(error.code(), Code::OutOfRange | Code::PermissionDenied) => {
                Ok(Lookup::Absent)
            }
            outcome => outcome.map(|_| found.map_or(Lookup::Absent, Lookup::Found)),
        }
    }

    /// The value of `key` at `revision` (0: now), or `None` if the key did not exist or its value is unavailable.
    async fn key_at(&self, key: &Bytes, revision: i64) -> Result<Option<KeyValue>, UndoError> {
        Ok(match self.look_up(key, revision).await? {
            Lookup::Found(kv) => Some(kv),
            Lookup::Absent | Lookup::Thinned => None,
        })
    }
}

/// A key in the past.
#[derive(Debug, PartialEq)]
pub(super) enum Lookup {
    Absent,
    /// The key existed, but the history has dropped its value to save space.
    Thinned,
    Found(KeyValue),
}

/// Ignores the expected errors of an optional read: the user lacks permission, or the history does not reach back far
/// enough.
pub(super) fn ignore_unreadable(read: Result<(), UndoError>) -> Result<(), UndoError> {
    match read {
        Err(UndoError::History(error)) if matches!(error.code(), Code::OutOfRange | Code::PermissionDenied) => Ok(()),
        outcome => outcome,
    }
}

/// Fails if the history has dropped the value that any of the keys had at `at`.
pub(super) fn require_no_gaps(at: history::Moment, mut gaps: Vec<history::Gap>) -> Result<(), UndoError> {
    if gaps.is_empty() {
        return Ok(());
    }
    Err(UndoError::Thinned { revision: at.revision, keys: gaps.len(), first: gaps.swap_remove(0) })
}

impl HistoryReader for Client {
    async fn each_last_key(
        &self,
        (mut start, end): Range,
        to: Option<history::Moment>,
        mut visit: impl FnMut(KeyValue),
    ) -> Result<(), UndoError> {
        if let Some(to) = to {
            return self.each_known_key((start, end), Filter::default(), to, visit).await.map(drop);
        }
        loop {
            let page = self.get(start).range_end(end.clone()).limit(PAGE).await.map_err(UndoError::History)?;
            let next = page.kvs.last().filter(|_| page.more).map(|kv| after(&kv.key));
            page.kvs.into_iter().for_each(&mut visit);
            let Some(next) = next else { return Ok(()) };
            start = next;
        }
    }

    async fn each_known_key(
        &self,
        (key, range_end): (Bytes, Bytes),
        Filter { key_contains, .. }: Filter,
        mut at: history::Moment,
        mut visit: impl FnMut(KeyValue),
    ) -> Result<(history::Moment, Vec<history::Gap>), UndoError> {
        let request = history::RangeAtRequest { key, range_end, at: Some(at) };
        let query = history::QueryKeysRequest { range: Some(request.clone()), key_contains };
        let pages = match self.history_query_keys(query).await {
            Err(error) if error.code() == Code::Unimplemented => self.history_range_at(request).await,
            pages => pages,
        };
        let (mut pages, mut gaps) = (pages.map_err(UndoError::History)?, Vec::new());
        while let Some(page) = pages.next().await {
            let page = page.map_err(UndoError::History)?;
            at = page.at.unwrap_or(at);
            gaps.extend(page.gaps);
            page.kvs.into_iter().for_each(&mut visit);
        }
        Ok((at, gaps))
    }

    async fn each_filtered_change(
        &self,
        request: history::ChangesRequest,
        filter: Filter,
        mut visit: impl FnMut(history::Change),
    ) -> Result<bool, UndoError> {
        let mut pages = changes(self, request, filter).await.map_err(UndoError::History)?;
        let mut is_complete = true;
        while let Some(page) = pages.next().await {
            let page = page.map_err(UndoError::History)?;
            is_complete &= page.gaps.is_empty();
            page.changes.into_iter().for_each(&mut visit);
        }
        Ok(is_complete)
    }
}

/// The part of the key up to and including its last `/`; empty if there is none.
pub fn folder(key: &[u8]) -> Bytes {
    let end = key.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
    Bytes::copy_from_slice(&key[..end])
}

/// Disjoint ranges (start, end) that cover the sorted `keys`. Keys with the same prefix up to their last slash get one
/// range, from the first to the last of them.
pub(super) fn ranges_by_folder<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> Vec<(Bytes, Bytes)> {
    let mut ranges = BTreeMap::<Bytes, (Bytes, Bytes)>::new();
    for key in keys {
        ranges.entry(folder(key)).or_insert_with(|| (key.clone(), Bytes::new())).1 = after(key);
    }
    let mut ranges: Vec<Range> = ranges.into_values().collect();
    ranges.sort();
    // The range for `a/` may overlap the ranges for longer prefixes such as `a/b/`.
    ranges.dedup_by(|inner, outer| {
        let overlaps = inner.0 < outer.1;
        if overlaps && inner.1 > outer.1 {
            outer.1 = inner.1.clone();
        }
        overlaps
    });
    let shared = ranges.chunks(ranges.len().div_ceil(MAX_RANGES).max(1));
    shared.map(|some| (some[0].0.clone(), some[some.len() - 1].1.clone())).collect()
}

/// The start and end of the range of keys that begin with `prefix`.
pub fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    let start = if prefix.is_empty() { &[0] } else { prefix };
    (Bytes::copy_from_slice(start), prefix_end(prefix).into())
}

/// The end of a range whose last key is `key`.
pub(crate) fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The parts of `ranges`, which have an end, that lie in `outer`.
pub(super) fn within(outer: &[Range], ranges: Vec<Range>) -> Vec<Range> {
    let mut parts = Vec::new();
    for (start, end) in ranges {
        for (own_start, own_end) in outer {
            let own_end = match &own_end[..] {
                [] => after(own_start),
                [0] => end.clone(),
                _ => own_end.clone(),
            };
            parts.push((own_start.max(&start).clone(), own_end.min(end.clone())));
        }
    }
    parts.retain(|(start, end)| start < end);
    parts
}
