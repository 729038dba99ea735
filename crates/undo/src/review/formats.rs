//! Finds out which storage formats (encryption key, encoding and API version) the Kubernetes API server can still read.
//! Undo cannot ask the API server, so it infers this from the objects that exist and from those that were deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use dolmen_admin::history::prefix_range;
use dolmen_client::history::ChangesRequest;
use dolmen_kubernetes::{Encryption, decompress};
use dolmen_proto::mvccpb::KeyValue;

use crate::error::UndoError;
use crate::layout::{Layout, NAMESPACES};
use crate::object::Object;
use crate::plan::Candidates;
use crate::source::history::{self, HistoryReader, Range};
use crate::source::live::resource_folder;

/// The tag with which Kubernetes begins a value in CBOR.
const CBOR: &[u8] = b"\xd9\xd9\xf7";

/// How an object is stored. Every API server reads both JSON and protobuf, so those are not told apart.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Format {
    pub encryption: Option<Encryption>,
    pub is_cbor: bool,
    /// Empty if it is encrypted.
    pub api_version: String,
}

impl Format {
    pub fn of(kv: &KeyValue, object: &Object) -> Self {
        Self {
            encryption: Encryption::of(&kv.value),
            is_cbor: decompress(&kv.value).is_some_and(|plain| plain.starts_with(CBOR)),
            api_version: object.api_version.clone(),
        }
    }

    fn read(layout: &Layout, kv: &KeyValue) -> Option<Self> {
        Object::read(layout, kv).map(|object| Self::of(kv, &object))
    }
}

/// The storage formats seen for one Kubernetes resource, such as Secrets, of which the plan restores objects.
#[derive(Default)]
pub(super) struct Resource {
    /// The storage formats of the objects to restore.
    wanted: BTreeSet<Format>,
    /// The formats of existing objects. The search stops once it has found all formats in `wanted`.
    pub stored: BTreeSet<Format>,
    /// The format in which the API server last wrote an object of this resource, according to the history. It is looked
    /// up only if no such object exists now, so that `stored` gives nothing to compare with.
    pub last_written: Option<Format>,
    /// The keys that were deleted after the last write to any object of this resource, while they held exactly the
    /// values to restore. The API server reads an object to delete it, so it could read those values then. Filled only
    /// if no object of the resource exists now.
    pub deleted_last: BTreeSet<Bytes>,
}

impl Resource {
    fn is_settled(&self) -> bool {
        self.wanted.is_subset(&self.stored)
    }

    fn add(&mut self, layout: &Layout, kv: &KeyValue) -> ControlFlow<()> {
        if self.is_settled() {
            return ControlFlow::Break(());
        }
        self.stored.extend(Format::read(layout, kv));
        ControlFlow::Continue(())
    }

    async fn read_history(
        &mut self,
        past: &impl HistoryReader,
        layout: &Layout,
        candidates: &Candidates,
        (key, range_end): Range,
        since: Option<i64>,
        seen: i64,
    ) -> Result<(), UndoError> {
        let (from, to) = (since.map(history::revision), Some(history::revision(seen)));
        let (mut written, mut deleted, mut rewritten) = (None, None, BTreeSet::new());
        past.each_change(ChangesRequest { key, range_end, from, to, keys_only: true }, |change| {
            let kv = change.kv.unwrap_or_default();
            let old = candidates.get(&kv.key).map(|it| &it.kv).filter(|old| old.mod_revision < kv.mod_revision);
            if change.deleted {
                // Without `since`, the value to restore comes from a snapshot. It may have been overwritten before the
                // history begins, so this deletion does not prove that the API server could read it.
                let unchanged = old.filter(|old| since.is_some() && !rewritten.contains(&old.key));
                self.deleted_last.extend(unchanged.map(|old| old.key.clone()));
                deleted = Some((kv.key, kv.mod_revision - 1));
            } else {
                self.deleted_last.clear();
                rewritten.extend(old.map(|old| old.key.clone()));
                written = Some((kv.key, kv.mod_revision));
            }
        })
        .await?;
        if let Some((key, revision)) = written.or(deleted) {
            self.last_written = past.key_at(&key, revision).await?.and_then(|kv| Format::read(layout, &kv));
        }
        Ok(())
    }
}

/// A summary of the existing objects that are encrypted with one particular encryption key.
pub(super) struct Usage {
    /// The lowest `mod_revision` of the objects that use the encryption key; `newest` is the highest.
    pub oldest: i64,
    pub newest: i64,
    /// Whether a Namespace uses the encryption key, which suggests that the cluster encrypts all resources.
    pub has_namespace: bool,
}

/// The evidence of which storage formats the API server can read, for the objects that a plan would write.
#[derive(Default)]
pub(super) struct Formats {
    /// By the resource's key prefix, such as `/registry/pods/`.
    pub resources: BTreeMap<Vec<u8>, Resource>,
    pub encryptions: BTreeMap<Encryption, Usage>,
    /// For the CRDs of encrypted objects to restore: whether they still define the versions that were stored at the
    /// restore point, if the history shows this.
    pub keeps_versions: BTreeMap<Bytes, bool>,
}

impl Formats {
    pub fn around(layout: &Layout, candidates: &Candidates) -> Self {
        let mut formats = Self::default();
        for (key, _, candidate, object) in super::objects(layout, candidates).filter(|(_, _, it, _)| !it.delete) {
            let resource = formats.resources.entry(resource_folder(layout, key).to_vec()).or_default();
            resource.wanted.insert(Format::of(&candidate.kv, object));
        }
        formats
    }

    /// Records the format of an existing key.
    pub fn add(&mut self, layout: &Layout, kv: &KeyValue) {
        if let Some(encryption) = Encryption::of(&kv.value) {
            let unused = Usage { oldest: i64::MAX, newest: 0, has_namespace: false };
            let usage = self.encryptions.entry(encryption).or_insert(unused);
            usage.oldest = usage.oldest.min(kv.mod_revision);
            usage.newest = usage.newest.max(kv.mod_revision);
            usage.has_namespace |= layout.name(&kv.key).is_some_and(|name| name.resource == NAMESPACES);
        }
        if let Some(resource) = self.resources.get_mut(resource_folder(layout, &kv.key)) {
            _ = resource.add(layout, kv);
        }
    }

    /// Whether a check depends on the encryption keys of all other objects. That is so only for a resource without
    /// objects, which is or may have become encrypted.
    pub fn needs_all_encryptions(&self, layout: &Layout) -> bool {
        let is_all_encrypted = self.encryptions.values().any(|it| it.has_namespace);
        let secrets = layout.ranges_of(&["secrets"]);
        self.resources.iter().filter(|(_, it)| it.stored.is_empty()).any(|(folder, resource)| {
            is_all_encrypted
                || resource.wanted.iter().any(|it| it.encryption.is_some())
                || secrets.iter().any(|(start, _)| start == folder)
        })
    }

    /// Searches further keys and the history, up to revision `seen`, for the needed formats that no object passed to
    /// [`Self::add`] had. `since` is the revision being restored, or `None` for a snapshot.
    pub async fn complete(
        &mut self,
        past: &impl HistoryReader,
        layout: &Layout,
        candidates: &Candidates,
        since: Option<i64>,
        seen: i64,
    ) -> Result<(), UndoError> {
        for (folder, resource) in self.resources.iter_mut().filter(|(_, it)| !it.is_settled()) {
            let range = prefix_range(folder);
            history::ignore_unreadable(past.search_skipped(range.clone(), seen, |kv| resource.add(layout, &kv)).await)?;
            if resource.stored.is_empty() {
                history::ignore_unreadable(resource.read_history(past, layout, candidates, range, since, seen).await)?;
            }
        }
        let Some(since) = since else { return Ok(()) };
        let encrypted = super::objects(layout, candidates).filter(|(.., object)| object.encrypted);
        let crds: BTreeSet<Bytes> = encrypted.filter_map(|(_, name, ..)| name.crd_key()).collect();
        for key in crds {
            let Some((then, now)) = past.key_at(&key, since).await?.zip(past.key_at(&key, seen).await?) else {
                continue;
            };
            let decoded = |kv| Object::read(layout, kv).filter(|crd| !crd.encrypted);
            if then.value == now.value {
                self.keeps_versions.insert(key, true);
            } else if let Some((then, now)) = decoded(&then).zip(decoded(&now)) {
                self.keeps_versions.insert(key, then.stored_versions.is_subset(&now.versions));
            }
        }
        Ok(())
    }
}
