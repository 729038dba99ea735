//! Exports the keys with a prefix, and imports them. The format is that of `etcdctl get --prefix -w json`.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dolmen_client::{Client, Error, Get, Is, Put, compare, pb};
use dolmen_kubernetes::Layout;
use dolmen_types::hex;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::edit::{self, EditError};
use super::pages::Pages;
use super::prefix_range;

/// Maximum number of keys in a file.
const MAX_KEYS: usize = 50_000;
/// Maximum number of bytes in their names and values.
const MAX_BYTES: usize = 16 << 20;
/// Maximum number of keys in a transaction: below the usual limit of servers.
const BATCH_KEYS: usize = 100;
/// The approximate number of their bytes, for the same reason.
const BATCH_BYTES: usize = 512 << 10;

/// Why an export or import failed.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    #[error("more than {} keys or {} MiB: choose a longer prefix, or use a snapshot", MAX_KEYS, MAX_BYTES >> 20)]
    TooLarge,
    #[error("the file is neither an export nor the output of `get --prefix -w json`: {0}")]
    Format(String),
    #[error("the file has keys that do not begin with the prefix to replace")]
    OutsidePrefix,
    #[error("the import stopped after at least {written} keys, which stay written: {cause}; repeat it to finish")]
    Stopped { written: usize, cause: String },
    #[error(transparent)]
    Edit(#[from] EditError),
    #[error(transparent)]
    Client(#[from] Error),
}

#[derive(Serialize, Deserialize)]
struct File {
    /// etcdctl's output always has a header, but omits `kvs` if no key was found.
    #[serde(default, skip_serializing)]
    header: Option<IgnoredAny>,
    #[serde(default)]
    kvs: Vec<Entry>,
    /// etcdctl's output was cut off by `--limit`.
    #[serde(default, skip_serializing)]
    more: bool,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    key: String,
    value: Option<String>,
    #[serde(default, skip_serializing_if = "is_zero")]
    lease: i64,
}

fn is_zero(number: &i64) -> bool {
    *number == 0
}

/// The text of a file, with the numbers of keys that it has and that were left out.
pub struct Export {
    pub text: String,
    pub keys: usize,
    pub omitted: usize,
}

/// Exports the keys with `prefix` that the caller may read, except those whose key and value `omit` selects.
///
/// # Errors
/// They are too many, or cannot be read.
pub async fn export(
    pages: &mut Pages<'_>,
    prefix: &[u8],
    omit: impl Fn(&[u8], &[u8]) -> bool,
) -> Result<Export, TransferError> {
    let (start, end) = prefix_range(prefix);
    let (mut next, mut kvs, mut bytes, mut omitted) = (Some(start), Vec::new(), 0, 0);
    while let Some(from) = next {
        let page = pages.read(&(from, end.clone()), BATCH_KEYS as i64, true).await?;
        for kv in page.kvs {
            bytes += kv.key.len() + kv.value.len();
            if kvs.len() + omitted >= MAX_KEYS || bytes > MAX_BYTES {
                return Err(TransferError::TooLarge);
            } else if omit(&kv.key, &kv.value) {
                omitted += 1;
            } else {
                let (key, value) = (STANDARD.encode(&kv.key), Some(STANDARD.encode(&kv.value)));
                kvs.push(Entry { key, value, lease: kv.lease });
            }
        }
        next = page.next;
    }
    let keys = kvs.len();
    let text = serde_json::to_string(&File { header: None, kvs, more: false }).expect("strings and numbers are JSON");
    Ok(Export { text, keys, omitted })
}

/// What an import would write.
#[derive(Debug, Default)]
pub struct Import {
    /// Keys with their new values and current revisions; 0: the key does not exist.
    pub steps: Vec<(Bytes, Bytes, i64)>,
    /// Number of keys that have their value already.
    pub unchanged: usize,
    /// Number of keys that have another value and keep it.
    pub kept: usize,
    /// Number of keys that had a lease when they were exported. The import does not restore leases.
    pub leased: usize,
}

impl Import {
    /// Compares a file with the current keys. `rename`: a prefix of all its keys, and what replaces it.
    ///
    /// # Errors
    /// The file is invalid, too large or has objects of Kubernetes; the keys cannot be read.
    pub async fn plan(
        client: &Client,
        layout: &Layout,
        text: &str,
        rename: (&[u8], &[u8]),
        overwrite: bool,
    ) -> Result<Self, TransferError> {
        let (values, leased) = parse(text, rename)?;
        if values.keys().any(|key| edit::is_kubernetes(layout, key)) {
            return Err(EditError::Kubernetes.into());
        }
        let mut plan = Self { leased, ..Self::default() };
        for batch in Vec::from_iter(values).chunks(BATCH_KEYS) {
            let found = client.txn().then(batch.iter().map(|(key, _)| Get::new(key.clone()))).await?;
            for ((key, value), response) in batch.iter().zip(found.responses) {
                let current = match response.response {
                    Some(pb::response_op::Response::ResponseRange(mut range)) => range.kvs.pop(),
                    _ => None,
                };
                match current {
                    Some(current) if current.value == *value => plan.unchanged += 1,
                    Some(_) if !overwrite => plan.kept += 1,
                    current => plan.steps.push((key.clone(), value.clone(), current.map_or(0, |kv| kv.mod_revision))),
                }
            }
        }
        Ok(plan)
    }

    /// A hash over all writes and the revisions that they replace.
    pub fn hash(&self) -> String {
        let mut hash = Sha256::new();
        for (key, value, revision) in &self.steps {
            hash.update([Sha256::digest(key), Sha256::digest(value)].concat());
            hash.update(revision.to_le_bytes());
        }
        hex(&hash.finalize()[..8])
    }

    /// Writes the keys in several transactions. Keys that exist keep their leases.
    ///
    /// # Errors
    /// A key has changed since the plan was made, or a write failed.
    pub async fn apply(&self, client: &Client) -> Result<(), TransferError> {
        let mut written = 0;
        while written < self.steps.len() {
            let (mut guards, mut puts, mut bytes) = (Vec::new(), Vec::new(), 0);
            for (key, value, revision) in self.steps[written..].iter().take(BATCH_KEYS) {
                bytes += 2 * key.len() + value.len();
                if bytes > BATCH_BYTES && !puts.is_empty() {
                    break;
                }
                guards.push(compare::mod_revision(key.clone(), Is::Equal, *revision));
                puts.push(Put::new(key.clone(), value.clone()).ignore_lease(*revision != 0).into());
            }
            let count = puts.len();
            match edit::write(client, guards, puts).await {
                Ok(_) => written += count,
                Err(error) if written == 0 => return Err(error.into()),
                Err(EditError::Conflict) => {
                    return Err(TransferError::Stopped { written, cause: "another client changed a key".to_owned() });
                }
                Err(error) => return Err(TransferError::Stopped { written, cause: error.to_string() }),
            }
        }
        Ok(())
    }
}

/// The renamed keys of a file with their values, and the number of those with a lease.
fn parse(text: &str, (from, to): (&[u8], &[u8])) -> Result<(BTreeMap<Bytes, Bytes>, usize), TransferError> {
    let invalid = |why: &dyn std::fmt::Display| TransferError::Format(why.to_string());
    let file: File = serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| invalid(&error))?;
    if file.header.is_none() && file.kvs.is_empty() {
        return Err(invalid(&"it has no keys"));
    } else if file.more {
        return Err(invalid(&"it was cut off by --limit"));
    } else if !file.kvs.is_empty() && file.kvs.iter().all(|entry| entry.value.is_none()) {
        return Err(invalid(&"it has no values, as after --keys-only"));
    }
    let (mut values, mut bytes) = (BTreeMap::new(), 0);
    for Entry { key, value, .. } in &file.kvs {
        let decode = |text: &str| STANDARD.decode(text).map_err(|_| invalid(&"a key or value is not base64"));
        let (key, value) = (decode(key)?, decode(value.as_deref().unwrap_or_default())?);
        let key = [to, key.strip_prefix(from).ok_or(TransferError::OutsidePrefix)?].concat();
        bytes += key.len() + value.len();
        if values.len() == MAX_KEYS || bytes > MAX_BYTES {
            return Err(TransferError::TooLarge);
        } else if key.is_empty() || values.insert(Bytes::from(key), Bytes::from(value)).is_some() {
            return Err(invalid(&"a key is empty, or appears twice"));
        }
    }
    Ok((values, file.kvs.iter().filter(|entry| entry.lease != 0).count()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_get_is_read_and_renamed() {
        let text = r#"{"header":{},"kvs":[{"key":"YS8x","value":"eA==","lease":7},{"key":"YS8y"}],"count":2}"#;
        let (values, leased) = parse(text, (b"a/", b"b/")).unwrap();
        assert_eq!((values, leased), ([("b/1".into(), "x".into()), ("b/2".into(), Bytes::new())].into(), 1));
        assert!(matches!(parse(text, (b"c/", b"")), Err(TransferError::OutsidePrefix)));
    }

    #[test]
    fn a_file_that_would_lose_something_is_refused() {
        for text in [
            "{}",
            r#"{"kvs":[{"key":"YQ=="}]}"#,
            r#"{"kvs":[{"key":"YQ==","value":""}],"more":true}"#,
            r#"{"kvs":[{"key":"YQ==","value":""},{"key":"YQ==","value":"eA=="}]}"#,
            r#"{"kvs":[{"key":"a!","value":""}]}"#,
        ] {
            assert!(matches!(parse(text, (b"", b"")), Err(TransferError::Format(_))), "{text}");
        }
    }
}
