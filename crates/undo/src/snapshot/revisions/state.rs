//! Reads the state of a running etcd at one revision into memory, where a compaction cannot remove it.

use std::ops::ControlFlow;

use bytes::Bytes;
use dolmen_client::{Client, Code};
use dolmen_proto::mvccpb::KeyValue;

use super::etcd::Etcd;
use crate::error::UndoError;
use crate::layout::{CLASSES, NAMESPACES, VOLUMES};
use crate::object::Object;
use crate::scope::Scope;
use crate::snapshot::Snapshot;
use crate::source::history::{self, Keys, Range};
use crate::source::live::{self, Resources};

/// A larger state is refused. A snapshot file, whose values stay on disk, has no limit.
pub(super) const MAX_BYTES: usize = 1 << 30;

/// The keys in scope at a revision. An object whose deletion had begun is read in its state before that, if etcd has it.
///
/// # Errors
/// The revision is compacted or in the future; the scope is too large; no permission to read it; a connection error.
pub(super) async fn read(etcd: &Etcd<'_>, scope: &Scope, revision: i64) -> Result<Snapshot, UndoError> {
    let &Etcd { client, newest, .. } = etcd;
    let layout = &scope.layout;
    etcd.require(revision)?;
    let mut snapshot = Snapshot::empty(revision);
    let added = history::ranges_by_folder(scope.added.keys());
    let mut ranges = scope.ranges.clone();
    if !history::within(&[&ranges[..], &added].concat(), layout.ranges()).is_empty() {
        match Resources::read(client, layout, revision).await {
            Ok(resources) => {
                snapshot.resources = resources;
                if !scope.namespaces.is_empty() || scope.crd.is_some() || scope.is_release {
                    ranges = snapshot.resources.ranges_of(scope);
                }
                let system = layout.ranges_of(&[NAMESPACES]).into_iter();
                let system = system.map(|(folder, _)| ([&folder[..], b"kube-system"].concat().into(), Bytes::new()));
                let context = system.chain(layout.ranges_of(&[VOLUMES])).chain(layout.ranges_of(CLASSES)).collect();
                for kv in read_ranges(client, context, revision, |_| true).await?.values() {
                    snapshot.observe(layout, kv, false);
                }
            }
            // The plan's reads will be denied too, and the plan will warn that nothing was checked.
            Err(error) if error.code() == Code::PermissionDenied => snapshot.resources = Resources::unknown(layout),
            Err(error) => return Err(UndoError::Read(error)),
        }
    }
    ranges.extend(added);
    let mut keys = read_ranges(client, ranges, revision, |key| scope.holds(key) && scope.is_reached(key)).await?;
    for (key, own) in scope.not_at(revision) {
        keys.remove(key);
        keys.extend(etcd.get(key, own).await?.map(|kv| (key.clone(), kv)));
    }
    // The plan also has to look at resources that did not exist yet at `revision`.
    keys.values().for_each(|kv| snapshot.resources.add(layout, kv));
    for kv in keys.values_mut() {
        let Some(name) = layout.name(&kv.key) else { continue };
        if name.resource == "cronjobs" || name.resource == "jobs" {
            snapshot.note_work(layout, kv);
        }
        if name.resource == "cronjobs" || name.resource == VOLUMES {
            let last = match etcd.get(&kv.key, newest).await? {
                Some(current) => current,
                None => etcd.last_version(kv.clone()).await?.1,
            };
            snapshot.note_later_work(layout, &last);
            snapshot.later_volumes.extend((name.resource == VOLUMES).then(|| (kv.key.clone(), last)));
        }
        if Object::is_terminating(layout, kv) {
            snapshot.marked.insert(kv.key.clone());
            if let Some((_, unmarked)) = etcd.before_mark(layout, kv).await? {
                *kv = unmarked;
            }
        }
    }
    Ok(snapshot.with_keys(keys))
}

async fn read_ranges(
    client: &Client,
    ranges: Vec<Range>,
    revision: i64,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Result<Keys, UndoError> {
    let (mut keys, mut bytes) = (Keys::new(), 0);
    for range in ranges {
        live::read_until(client, range, revision, false, |kv| {
            if is_wanted(&kv.key) {
                bytes += kv.key.len() + kv.value.len();
                // Copy the bytes, because a slice would keep the whole response in memory.
                let (key, value) = (Bytes::copy_from_slice(&kv.key), Bytes::copy_from_slice(&kv.value));
                keys.insert(key.clone(), KeyValue { key, value, ..kv });
            }
            if bytes > MAX_BYTES { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
        .await?;
        if bytes > MAX_BYTES {
            return Err(UndoError::StateTooLarge { max_bytes: MAX_BYTES });
        }
    }
    Ok(keys)
}
