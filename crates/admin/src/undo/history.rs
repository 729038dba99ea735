//! Reads `dolmen.v1.History`.

use std::collections::BTreeMap;

use bytes::Bytes;
use dolmen_client::{Client, Code, history, prefix_end};
use dolmen_proto::mvccpb::KeyValue;

use super::UndoError;

/// Calls `visit` for every key of a range (start, end) as it was at a moment, in the order of keys, and returns that
/// moment. The default moment is now.
///
/// # Errors
/// The history does not reach back to the moment; no permission to read the keys; a connection error.
pub async fn each_key(
    client: &Client,
    (key, range_end): (Bytes, Bytes),
    at: history::Moment,
    mut visit: impl FnMut(KeyValue),
) -> Result<history::Moment, UndoError> {
    let request = history::RangeAtRequest { key, range_end, at: Some(at) };
    let mut pages = client.history_range_at(request).await.map_err(UndoError::History)?;
    let mut at = at;
    while let Some(page) = pages.next().await {
        let page = page.map_err(UndoError::History)?;
        at = page.at.unwrap_or(at);
        page.kvs.into_iter().for_each(&mut visit);
    }
    Ok(at)
}

/// Calls `visit` for every change of a range, in the order of revisions.
///
/// # Errors
/// As for [`each_key`].
pub async fn each_change(
    client: &Client,
    request: history::ChangesRequest,
    mut visit: impl FnMut(history::Change),
) -> Result<(), UndoError> {
    let mut pages = client.history_changes(request).await.map_err(UndoError::History)?;
    while let Some(page) = pages.next().await {
        page.map_err(UndoError::History)?.changes.into_iter().for_each(&mut visit);
    }
    Ok(())
}

/// A history: a member's, or that of a test.
pub(super) trait Past {
    /// See [`each_key`].
    async fn each_key(
        &self,
        range: (Bytes, Bytes),
        at: history::Moment,
        visit: impl FnMut(KeyValue),
    ) -> Result<history::Moment, UndoError>;

    /// See [`each_change`].
    async fn each_change(
        &self,
        request: history::ChangesRequest,
        visit: impl FnMut(history::Change),
    ) -> Result<(), UndoError>;

    /// A key at a revision; `None` if it did not exist, the history does not go back that far, or the user may not read it.
    async fn key_at(&self, key: &Bytes, revision: i64) -> Result<Option<KeyValue>, UndoError> {
        let (mut found, at) = (None, history::Moment { revision, time: 0 });
        match self.each_key((key.clone(), Bytes::new()), at, |kv| found = Some(kv)).await {
            Err(UndoError::History(error)) if matches!(error.code(), Code::OutOfRange | Code::PermissionDenied) => {
                Ok(None)
            }
            outcome => outcome.map(|_| found),
        }
    }
}

impl Past for Client {
    async fn each_key(
        &self,
        range: (Bytes, Bytes),
        at: history::Moment,
        visit: impl FnMut(KeyValue),
    ) -> Result<history::Moment, UndoError> {
        each_key(self, range, at, visit).await
    }

    async fn each_change(
        &self,
        request: history::ChangesRequest,
        visit: impl FnMut(history::Change),
    ) -> Result<(), UndoError> {
        each_change(self, request, visit).await
    }
}

/// The part of the key up to and including its last `/`; empty if there is none.
pub fn folder(key: &[u8]) -> Bytes {
    let end = key.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
    Bytes::copy_from_slice(&key[..end])
}

/// One range (start, end) for each folder, from the first to the last of the sorted `keys` in it.
pub(super) fn ranges_by_folder<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> Vec<(Bytes, Bytes)> {
    let mut ranges = BTreeMap::<Bytes, (Bytes, Bytes)>::new();
    for key in keys {
        ranges.entry(folder(key)).or_insert_with(|| (key.clone(), Bytes::new())).1 = after(key);
    }
    ranges.into_values().collect()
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

#[cfg(test)]
pub(super) mod recorded;
