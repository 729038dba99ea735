//! Finds the prefixes of the API servers in a store, and the keys that a tenant may read.
//!
//! Every API server keeps the Namespace `kube-system` below its prefix. The search reads single keys, and is bounded. If
//! it misses a prefix, the plan has a warning.

use std::collections::BTreeSet;

use bytes::Bytes;
use dolmen_admin::browse::access::{Readable, user_name};
use dolmen_admin::history::{after, prefix_range};
use dolmen_client::{Client, Code, Error, pb};
use dolmen_kubernetes::{Decoded, PREFIXES, decode};
use dolmen_proto::mvccpb::KeyValue;

use super::Target;
use crate::error::UndoError;
use crate::layout::Layout;
use crate::source::history::{self, Range};

/// The key of the Namespace `kube-system`, after an API server's prefix.
const SYSTEM_NAMESPACE: &str = "/namespaces/kube-system";
/// The most path segments of a prefix.
const MAX_DEPTH: usize = 4;
/// The search ends after this many folders without an API server, because each step makes etcd scan the rest of its index.
const MAX_OTHER_FOLDERS: usize = 32;
/// The search also ends after this many prefixes were tried.
const MAX_PROBES: usize = 2048;

/// The prefixes of API servers, without their last slashes.
#[derive(Debug)]
pub(crate) struct Prefixes {
    /// Those of [`PREFIXES`] that have keys.
    pub well_known: Vec<String>,
    pub others: Vec<String>,
    /// The search has ended at one of its limits, so there may be more.
    pub is_cut_off: bool,
}

impl Prefixes {
    /// `with_keys`: the well-known prefixes that have any key. `found`: all prefixes that have `kube-system`.
    pub fn new(with_keys: Vec<&str>, found: &BTreeSet<String>) -> Self {
        let only_contains_others =
            |known: &str| !found.contains(known) && found.iter().any(|it| it.starts_with(&format!("{known}/")));
        Self {
            well_known: with_keys.into_iter().filter(|it| !only_contains_others(it)).map(String::from).collect(),
            others: found.iter().filter(|it| !PREFIXES.contains(&it.as_str())).cloned().collect(),
            is_cut_off: false,
        }
    }
}

/// The prefix of an API server, if this is its Namespace `kube-system`.
pub(crate) fn prefix_of(kv: &KeyValue) -> Option<String> {
    let prefix = kv.key.strip_suffix(SYSTEM_NAMESPACE.as_bytes()).filter(|it| it.starts_with(b"/"))?;
    let is_object = match decode(&kv.value) {
        Decoded::Object(object) => {
            object["metadata"].is_object() && object["kind"].as_str().is_none_or(|it| it == "Namespace")
        }
        Decoded::Encrypted(_) => true,
        Decoded::Unknown => false,
    };
    String::from_utf8(prefix.to_vec()).ok().filter(|_| is_object)
}

/// The keys that the caller may read. `None`: all, or the caller's name is not known, as with a token.
pub(crate) async fn readable(client: &Client) -> Option<Readable> {
    let user = user_name(client.config())?;
    // Only root may list the users, if authentication is on.
    client.user_list().await.err().filter(|error| error.code() == Code::PermissionDenied)?;
    // Without the permissions, a later read is denied, and reports that.
    Readable::read(client, &user).await.ok().filter(|it| *it != Readable::default())
}

/// The API servers whose objects may be among the keys of `target`.
///
/// # Errors
/// A connection error.
pub(crate) async fn prefixes(client: &Client, target: &Target, readable: &Readable) -> Result<Prefixes, UndoError> {
    let mut search = Search { client, readable, tried: BTreeSet::new(), found: BTreeSet::new(), is_cut_off: false };
    match target {
        Target::Keys(keys) => {
            for key in keys {
                search.above(key).await?;
            }
        }
        Target::Prefix(prefix) if prefix.len() > 1 => {
            let is_inside = search.above(&[prefix, &b"/"[..]].concat()).await?.is_some()
                || Layout::default().ranges().iter().any(|(root, _)| prefix.starts_with(root));
            if !is_inside && prefix.starts_with(b"/") {
                search.below(prefix).await?;
            }
        }
        _ => search.below(b"/").await?,
    }
    let mut with_keys = Vec::new();
    if target.is_container() || !search.found.is_empty() {
        for prefix in PREFIXES {
            let has_keys = search.first(prefix_range(format!("{prefix}/").as_bytes())).await?.is_some();
            with_keys.extend(has_keys.then_some(prefix));
        }
    }
    Ok(Prefixes { is_cut_off: search.is_cut_off, ..Prefixes::new(with_keys, &search.found) })
}

struct Search<'a> {
    client: &'a Client,
    readable: &'a Readable,
    tried: BTreeSet<Vec<u8>>,
    found: BTreeSet<String>,
    is_cut_off: bool,
}

impl Search<'_> {
    /// Tries the folders that contain a key, and returns the length of the innermost that is an API server's prefix.
    async fn above(&mut self, key: &[u8]) -> Result<Option<usize>, UndoError> {
        let ends = (1..key.len()).filter(|end| key[0] == b'/' && key[*end] == b'/');
        let mut innermost = None;
        for end in ends.take(MAX_DEPTH) {
            let prefix = &key[..end];
            let system = Bytes::from([prefix, SYSTEM_NAMESPACE.as_bytes()].concat());
            let may_read = !self.readable.clip(&(system.clone(), after(&system))).is_empty();
            self.is_cut_off |= self.tried.len() >= MAX_PROBES;
            if may_read && self.tried.len() < MAX_PROBES && self.tried.insert(prefix.to_vec()) {
                self.found.extend(first_allowed(self.client.get(system).await)?.and_then(|kv| prefix_of(&kv)));
            }
            if self.found.iter().any(|it| it.as_bytes() == prefix) {
                innermost = Some(end);
            }
        }
        Ok(innermost)
    }

    /// Tries the first key of each folder below a key prefix, and of each folder next to an API server's prefix.
    async fn below(&mut self, prefix: &[u8]) -> Result<(), UndoError> {
        let mut other_folders = 0;
        for (mut start, end) in self.readable.clip(&prefix_range(prefix)) {
            let parent = history::folder(&start).len();
            while start < end {
                let Some(key) = self.first((start, end.clone())).await? else { break };
                if other_folders == MAX_OTHER_FOLDERS {
                    self.is_cut_off = true;
                    return Ok(());
                }
                let own_prefix = self.above(&key).await?;
                other_folders += usize::from(own_prefix.is_none());
                // A folder that contains an API server may contain more of them, so it is not skipped as a whole.
                let common =
                    |found: &String| found.bytes().zip(&key).take_while(|(left, right)| left == *right).count();
                let shared =
                    self.found.iter().map(|it| history::folder(&key[..common(it)]).len()).fold(parent, usize::max);
                start = match own_prefix.or_else(|| (shared..key.len()).find(|at| key[*at] == b'/')) {
                    Some(slash) => prefix_range(&key[..=slash]).1,
                    None => after(&key),
                };
            }
        }
        Ok(())
    }

    /// The first key of a range, if the caller may read all of it.
    async fn first(&self, range: Range) -> Result<Option<Bytes>, UndoError> {
        if self.readable.clip(&range) != [range.clone()] {
            return Ok(None);
        }
        let found = self.client.get(range.0).range_end(range.1).limit(1).keys_only(true).await;
        Ok(first_allowed(found)?.map(|kv| kv.key))
    }
}

fn first_allowed(response: Result<pb::RangeResponse, Error>) -> Result<Option<KeyValue>, UndoError> {
    match response {
        Ok(response) => Ok(response.kvs.into_iter().next()),
        Err(error) if error.code() == Code::PermissionDenied => Ok(None),
        Err(error) => Err(UndoError::Read(error)),
    }
}
