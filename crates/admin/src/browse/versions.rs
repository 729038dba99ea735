//! The earlier versions of a key, and the times of revisions.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use dolmen_client::history::{Change, ChangesRequest, Moment};
use dolmen_client::{Client, Error, text};

use super::{is_unimplemented, prefix_range};
use crate::authors::FieldManagers;
use crate::history::{self, Filter};

/// Maximum number of versions to return.
const LIMIT: usize = 100;

/// The newest changes of a key.
pub struct Versions {
    /// Newest first, and without values.
    pub changes: Vec<Change>,
    pub has_older: bool,
    /// False on etcd, and if the caller may not see authors.
    pub has_authors: bool,
}

/// Reads the newest changes of a key. etcd can tell only those since the key's creation and the last compaction, and no
/// times.
///
/// # Errors
/// No permission; no quorum.
pub async fn of_key(client: &Client, key: &Bytes) -> Result<Versions, Error> {
    let request = ChangesRequest { key: key.clone(), keys_only: true, ..ChangesRequest::default() };
    let mut stream = match history::changes(client, request, Filter::default()).await {
        Err(error) if is_unimplemented(&error) => {
            let (changes, has_older) = read_earlier_revisions(client, key).await?;
            return Ok(Versions { changes, has_older, has_authors: false });
        }
        stream => stream?,
    };
    let (mut newest, mut has_older, mut has_authors) = (VecDeque::new(), false, true);
    while let Some(message) = stream.next().await {
        let message = message?;
        has_authors &= !message.authors_hidden;
        for change in message.changes {
            newest.push_front(change);
        }
        // The list ends at a gap, where the history has dropped intermediate versions to save space.
        if let Some(gap) = message.gaps.last() {
            newest.retain(|change: &Change| change.kv.as_ref().is_some_and(|kv| kv.mod_revision >= gap.before));
            has_older = true;
        }
        has_older |= newest.len() > LIMIT;
        newest.truncate(LIMIT);
    }
    Ok(Versions { changes: newest.into(), has_older, has_authors })
}

impl Versions {
    /// The field managers of a Kubernetes object by revision, where they are known. Reads the values.
    ///
    /// # Errors
    /// As for [`of_key`].
    pub async fn field_managers(&self, client: &Client) -> Result<BTreeMap<i64, String>, Error> {
        let (mut managers, mut found) = (FieldManagers::default(), BTreeMap::new());
        let Some(oldest) = self.changes.last().and_then(|change| change.kv.as_ref()) else { return Ok(found) };
        let from = Some(Moment { revision: oldest.mod_revision, time: 0 });
        let request = ChangesRequest { key: oldest.key.clone(), from, ..ChangesRequest::default() };
        let mut stream = history::changes(client, request, Filter::default()).await?;
        while let Some(message) = stream.next().await {
            for change in message?.changes {
                found.extend(change.kv.as_ref().map(|kv| kv.mod_revision).zip(managers.observe(&change)));
            }
        }
        Ok(found)
    }
}

async fn read_earlier_revisions(client: &Client, key: &Bytes) -> Result<(Vec<Change>, bool), Error> {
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
        found.push(Change { kv: Some(kv), value_size, ..Change::default() });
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
