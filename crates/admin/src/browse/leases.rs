//! Leases with their keys, and the locks and elections that those keys form.

use std::collections::BTreeSet;

use bytes::Bytes;
use dolmen_client::mvccpb::KeyValue;
use dolmen_client::{Client, Code, Error, pb};
use dolmen_kubernetes::Layout;

use super::edit::{EditError, is_kubernetes};
use super::pager::{Options, Pager};
use super::prefix_range;

/// Number of leases in a page: each takes a call.
pub const PAGE: usize = 100;
/// Maximum number of keys to keep of a lease, and to read of a lock.
const KEYS: usize = 20;
/// A prefix with more keys is not shown as a lock.
const MAX_CONTENDERS: usize = 5_000;

/// A page of leases.
#[derive(Debug, Default)]
pub struct Leases {
    /// Each lease with its first keys and its total number of keys. Leases with a key that the caller may not read are
    /// omitted.
    pub leases: Vec<(pb::LeaseTimeToLiveResponse, usize)>,
    /// The number of leases across all pages.
    pub total: usize,
    /// The names of the locks that these leases hold or wait for, each with its keys; the first is the holder's.
    pub locks: Vec<(Bytes, Vec<KeyValue>)>,
}

/// Reads the leases in the order of their ids, after the first `skip`.
///
/// # Errors
/// No permission to list them; no quorum.
pub async fn read(client: &Client, skip: usize) -> Result<Leases, Error> {
    let mut ids: Vec<i64> = client.leases().await?.leases.iter().map(|lease| lease.id).collect();
    ids.sort_unstable();
    let (mut found, mut names) = (Leases { total: ids.len(), ..Leases::default() }, BTreeSet::new());
    for id in ids.into_iter().skip(skip).take(PAGE) {
        let Some(mut lease) = permitted(client.lease_time_to_live(id, true).await)?.filter(|it| it.ttl >= 0) else {
            continue;
        };
        let count = lease.keys.len();
        lease.keys.sort();
        lease.keys = lease.keys.iter().take(KEYS).map(|key| Bytes::copy_from_slice(key)).collect();
        names.extend(lease.keys.iter().filter_map(|key| lock_name(key, id)));
        found.leases.push((lease, count));
    }
    for name in names.into_iter().take(PAGE) {
        let queue = permitted(queue(client, &name).await)?.flatten();
        found.locks.extend(queue.map(|queue| (name, queue)));
    }
    Ok(found)
}

/// The oldest keys of a lock; `None` if it has too many. To sort them itself, etcd would load all values at once.
async fn queue(client: &Client, name: &[u8]) -> Result<Option<Vec<KeyValue>>, Error> {
    let (mut pager, mut keys) = (Pager::new(prefix_range(&[name, b"/"].concat())), Vec::new());
    while let Some(page) = pager.next(client, Options { keys_only: true, ..Options::default() }).await? {
        keys.extend(page.kvs);
        if keys.len() > MAX_CONTENDERS {
            return Ok(None);
        }
    }
    keys.sort_by_key(|kv| kv.create_revision);
    keys.truncate(KEYS);
    Ok(Some(keys))
}

/// The keys that revoking a lease would delete, in order.
///
/// # Errors
/// The lease has ended, or has objects of Kubernetes; no permission; no quorum.
pub async fn plan_revoke(client: &Client, layout: &Layout, id: i64) -> Result<Vec<Bytes>, EditError> {
    let mut lease = client.lease_time_to_live(id, true).await?;
    if lease.ttl < 0 {
        return Err(Error::client("this lease has already expired or been revoked").into());
    }
    if lease.keys.iter().any(|key| is_kubernetes(layout, key)) {
        return Err(EditError::Kubernetes);
    }
    lease.keys.sort();
    Ok(lease.keys)
}

/// Revokes a lease if it still has the planned number of keys. etcd's API cannot make that check atomic.
///
/// # Errors
/// As for [`plan_revoke`]; the number has changed.
pub async fn revoke(client: &Client, layout: &Layout, id: i64, planned: usize) -> Result<(), EditError> {
    if plan_revoke(client, layout, id).await?.len() != planned {
        return Err(EditError::Conflict);
    }
    client.lease_revoke(id).await?;
    Ok(())
}

/// A contender for a lock or an election writes the name, a slash, and its lease in hexadecimal.
fn lock_name(key: &Bytes, lease: i64) -> Option<Bytes> {
    key.strip_suffix(format!("/{lease:x}").as_bytes()).map(|name| key.slice(..name.len()))
}

fn permitted<T>(outcome: Result<T, Error>) -> Result<Option<T>, Error> {
    match outcome {
        Err(error) if error.code() == Code::PermissionDenied => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Formats a lease id like etcd's tools: 16 hexadecimal digits, including the sign of a negative one, like Go's
/// `%016x`.
pub fn lease_id(id: i64) -> String {
    if id < 0 { format!("-{:015x}", id.unsigned_abs()) } else { format!("{id:016x}") }
}
