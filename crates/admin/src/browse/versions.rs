//! The earlier versions of a key, and the times of revisions.

use std::collections::VecDeque;

use bytes::Bytes;
use dolmen_client::history::{Change, ChangesRequest, Moment};
use dolmen_client::{Client, Error, text};

use super::{is_unimplemented, prefix_range};
use crate::undo::history::{self, Filter};

/// Maximum number of versions to return.
const LIMIT: usize = 100;

/// The newest changes of a key, newest first and without values, and whether there are older ones. etcd can tell only those
/// since the key's creation and the last compaction, and no times.
///
/// # Errors
/// No permission; no quorum.
pub async fn of_key(client: &Client, key: &Bytes) -> Result<(Vec<Change>, bool), Error> {
    let request = ChangesRequest { key: key.clone(), keys_only: true, ..ChangesRequest::default() };
    let mut stream = match history::changes(client, request, Filter::default()).await {
        Err(error) if is_unimplemented(&error) => return step_back(client, key).await,
        stream => stream?,
    };
    let (mut newest, mut has_older) = (VecDeque::new(), false);
    while let Some(message) = stream.next().await {
        let message = message?;
        for change in message.changes {
            newest.push_front(change);
        }
        // The list ends where versions were thinned out.
        if let Some(gap) = message.gaps.last() {
            newest.retain(|change: &Change| change.kv.as_ref().is_some_and(|kv| kv.mod_revision >= gap.before));
            has_older = true;
        }
        has_older |= newest.len() > LIMIT;
        newest.truncate(LIMIT);
    }
    Ok((newest.into(), has_older))
}

async fn step_back(client: &Client, key: &Bytes) -> Result<(Vec<Change>, bool), Error> {
    let (mut found, mut revision) = (Vec::new(), 0);
    while found.len() < LIMIT {
        let kv = match client.get(key.clone()).revision(revision).serializable(true).await {
            Err(error) if error.is(text::COMPACTED) => None,
            response => response?.kvs.pop(),
        };
        let Some(mut kv) = kv else { return Ok((found, false)) };
        revision = kv.mod_revision - 1;
        let value_size = std::mem::take(&mut kv.value).len() as i64;
        kv.key = key.clone();
        found.push(Change { kv: Some(kv), deleted: false, time: 0, value_size });
    }
    Ok((found, true))
}

/// When a revision was made, in milliseconds since 1970. `None` on etcd, and if the caller may not read all keys.
pub async fn time_of(client: &Client, revision: i64) -> Option<i64> {
    let ((key, range_end), at) = (prefix_range(b""), Some(Moment { revision, time: 0 }));
    let request = ChangesRequest { key, range_end, from: at, to: at, keys_only: true };
    let first = client.history_changes(request).await.ok()?.next().await?.ok()?;
    first.changes.first().map(|change| change.time).filter(|time| *time > 0)
}
