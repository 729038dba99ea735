//! Looks for Secrets that the history still has from before they were encrypted. No value is kept.

use bytes::Bytes;
use dolmen_client::{Client, Error, prefix_end};
use dolmen_kubernetes::is_encrypted;
use dolmen_proto::dolmen::v1;
use dolmen_proto::mvccpb::KeyValue;

/// How many pages are read of the oldest state, and of the changes after it. Each has about 512 KiB.
const PAGES: usize = 4;
/// How many unencrypted versions are compared with the current version of their key.
const COMPARED: usize = 5;

/// Returns the prefix of the Secrets if an overwritten or deleted version is unencrypted. Such versions are the oldest,
/// so the search starts at the beginning of the history.
pub async fn find(client: &Client, root: &str) -> Result<Option<String>, Error> {
    let prefix = format!("{root}/secrets/");
    let (key, range_end) = (Bytes::from(prefix.clone()), Bytes::from(prefix_end(prefix.as_bytes())));
    let coverage = client.history_coverage().await?;
    let revision = coverage.thinned_from.or(coverage.first).unwrap_or_default().revision.max(1);
    let at = Some(v1::Moment { revision, time: 0 });
    let range = Some(v1::RangeAtRequest { key: key.clone(), range_end: range_end.clone(), at });
    let changes = Some(v1::ChangesRequest { key, range_end, from: at, ..Default::default() });
    let version = |kv: KeyValue| (!is_encrypted(&kv.value)).then(|| (kv.key.to_vec(), kv.mod_revision));
    let mut plain = Vec::new();
    let mut pages = client.history_query_keys(v1::QueryKeysRequest { range, ..Default::default() }).await?;
    for _ in 0..PAGES {
        let Some(page) = pages.next().await else { break };
        plain.extend(page?.kvs.into_iter().filter_map(version));
    }
    drop(pages);
    let mut pages = client.history_query_changes(v1::QueryChangesRequest { changes, ..Default::default() }).await?;
    for _ in 0..PAGES {
        let Some(page) = pages.next().await else { break };
        plain.extend(
            page?.changes.into_iter().filter(|change| !change.deleted).filter_map(|change| version(change.kv?)),
        );
    }
    drop(pages);
    for (key, revision) in plain.into_iter().take(COMPARED) {
        if client.get(key).keys_only(true).serializable(true).await?.kvs.iter().all(|now| now.mod_revision != revision)
        {
            return Ok(Some(prefix));
        }
    }
    Ok(None)
}
