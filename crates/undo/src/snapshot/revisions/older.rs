//! Finds the deletions with given ids in revisions that are too old for a watch.
//!
//! etcd can read any revision in small pages. So the keys before a deletion are compared with those at the beginning of
//! the watched revisions, and single reads find the revision that removed or marked each key which differs. Keys that were
//! created and removed in between stay unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use dolmen_admin::history::prefix_range;
use dolmen_client::Code;
use dolmen_kubernetes::is_encrypted;
use dolmen_proto::mvccpb::KeyValue;

use super::Search;
use super::etcd::Etcd;
use super::search::Reads;
use super::state::MAX_BYTES;
use super::watch::MAX_WATCHED;
use crate::deletion::{Deletion, Subject};
use crate::error::UndoError;
use crate::find::choice;
use crate::layout::NAMESPACES;
use crate::object::Object;
use crate::request::{Restore, Target};
use crate::scope::Scope;
use crate::source::history::{self, NEAR_REVISIONS, Range};
use crate::source::live::{self, Resources};
use crate::source::log::Content;

/// How often the search goes further back for the beginning of a deletion. After that, the deletion may be refused.
const MAX_EXTENSIONS: usize = 8;

/// Extends a search so that it has all keys of the request's deletions.
pub(super) async fn extend(search: &mut Search, etcd: Etcd<'_>, restore: &Restore) -> Result<(), UndoError> {
    let (scope, watched_after) = (restore.scope(), search.watched_after);
    let mut older = Older { etcd, scope: &scope, target: &restore.target, watched_after, compared: BTreeSet::new() };
    for id in restore.deletions.iter().filter(|id| (etcd.oldest + 1..=watched_after).contains(id)) {
        older.add(search, id - 1).await?;
    }
    for _ in 0..MAX_EXTENSIONS {
        let mut start = search.searched_after;
        if start <= etcd.oldest {
            return Ok(());
        }
        for deletion in choice::find(&search.reader(), restore, None, 0).await? {
            if deletion.is_partial && restore.deletions.iter().any(|id| deletion.has_id(*id)) {
                start = start.min(beginning(etcd, &deletion, search.searched_after).await?);
            }
        }
        if start == search.searched_after {
            return older.add_context(search).await;
        }
        older.add(search, start).await?;
    }
    Ok(())
}

/// The revision before a deletion, as far as reads can tell it; `searched_after` if they show no earlier one.
async fn beginning(etcd: Etcd<'_>, deletion: &Deletion, searched_after: i64) -> Result<i64, UndoError> {
    match deletion.subject {
        Subject::Keys(_) | Subject::Tracked(_) => {
            match etcd.before_removals(&first_folder(deletion), searched_after, NEAR_REVISIONS).await {
                Err(UndoError::Read(error)) if error.code() == Code::PermissionDenied => Ok(searched_after),
                found => found,
            }
        }
        _ if deletion.id > etcd.oldest => Ok(deletion.id - 1),
        _ => Ok(searched_after),
    }
}

/// The range of the folder in which a deletion began.
pub(super) fn first_folder(deletion: &Deletion) -> Range {
    let first = deletion.members.iter().min_by_key(|(_, member)| member.first);
    prefix_range(&first.map(|(key, _)| history::folder(key)).unwrap_or_default())
}

struct Older<'a> {
    etcd: Etcd<'a>,
    scope: &'a Scope,
    target: &'a Target,
    watched_after: i64,
    /// The ranges that have been compared.
    compared: BTreeSet<Range>,
}

impl Older<'_> {
    /// Adds the deletion that begins right after revision `start`.
    async fn add(&mut self, search: &mut Search, start: i64) -> Result<(), UndoError> {
        let ranges = self.ranges(start).await?;
        self.compared.extend(ranges.iter().cloned());
        self.compare(search, ranges, start).await
    }

    /// Adds the objects that were deleted before those deletions. A plan names them if a restored object needs them.
    async fn add_context(&self, search: &mut Search) -> Result<(), UndoError> {
        let ranges = history::within(&Vec::from_iter(self.compared.iter().cloned()), self.scope.layout.ranges());
        if ranges.is_empty() {
            return Ok(());
        }
        self.compare(search, ranges, (search.searched_after - MAX_WATCHED).max(self.etcd.oldest)).await
    }

    /// The ranges that may have keys of that deletion.
    async fn ranges(&self, start: i64) -> Result<Vec<Range>, UndoError> {
        let (scope, layout) = (self.scope, &self.scope.layout);
        if history::within(&scope.ranges, layout.ranges()).is_empty() {
            return Ok(scope.ranges.clone());
        }
        let resources = match Resources::read(self.etcd.client, layout, start).await {
            Err(error) if error.code() == Code::PermissionDenied => return Ok(scope.ranges.clone()),
            found => found.map_err(UndoError::Read)?,
        };
        let (mut ranges, mut namespaces) = (Vec::new(), scope.namespaces.clone());
        if matches!(self.target, Target::Keys(_) | Target::Prefix(_)) {
            ranges.clone_from(&scope.ranges);
            namespaces
                .extend(ranges.iter().filter_map(|(key, _)| layout.name(key)?.namespace).map(Bytes::copy_from_slice));
        } else if namespaces.is_empty() {
            let Some(name) = self.namespace_marked_at(start + 1).await? else { return Ok(scope.ranges.clone()) };
            namespaces.push(name);
        }
        ranges.extend(resources.ranges_in(&namespaces.iter().map(|name| &name[..]).collect()));
        Ok(ranges)
    }

    /// The name of the namespace that a revision has marked for deletion, if it did that.
    async fn namespace_marked_at(&self, revision: i64) -> Result<Option<Bytes>, UndoError> {
        let (layout, mut found) = (&self.scope.layout, None);
        for range in layout.ranges_of(&[NAMESPACES]) {
            live::read_until(self.etcd.client, range, revision, false, |kv| {
                if kv.mod_revision != revision {
                    return ControlFlow::Continue(());
                }
                let name = layout.name(&kv.key).filter(|_| Object::is_terminating(layout, &kv));
                found = name.map(|it| Bytes::copy_from_slice(it.name));
                ControlFlow::Break(())
            })
            .await?;
        }
        Ok(found)
    }

    /// Adds how the keys that existed at revision `start` were removed or marked before the watched revisions.
    async fn compare(&self, search: &mut Search, ranges: Vec<Range>, start: i64) -> Result<(), UndoError> {
        let (etcd, scope, layout, end) = (self.etcd, self.scope, &self.scope.layout, self.watched_after);
        let mut reads = Reads { etcd, scope, log: &mut search.log };
        let (mut guess, mut bytes) = (start + 1, 0);
        for range in ranges {
            let (gone, changed) = self.differences(range, start).await?;
            for (key, created) in gone {
                let (removed, last) = etcd.removal(&key, created, start..end, guess).await?;
                guess = removed;
                let deleted = KeyValue { key: key.clone(), mod_revision: removed, ..KeyValue::default() };
                reads.log.add(layout, &deleted, Content::Deleted);
                let Some(mut last) = last else { continue };
                if layout.name(&key).is_none() {
                    // Only the value of an object tells something about its deletion.
                    last = KeyValue { key: key.clone(), value: Bytes::new(), ..last };
                }
                bytes += key.len() + last.value.len();
                if bytes > MAX_BYTES {
                    return Err(UndoError::StateTooLarge { max_bytes: MAX_BYTES });
                }
                reads.log.add_event(layout, &last);
                if Object::is_terminating(layout, &last) || is_encrypted(&last.value) {
                    reads.add_mark(&key, removed - 1).await?;
                }
            }
            for kv in changed {
                if kv.create_revision > start {
                    let object = if layout.name(&kv.key).is_some() { etcd.get(&kv.key, end).await? } else { None };
                    reads.log.add_event(layout, object.as_ref().unwrap_or(&kv));
                }
                if layout.name(&kv.key).is_some_and(|name| !name.is_routine()) {
                    reads.add_mark(&kv.key, end).await?;
                }
            }
        }
        if let Some(lease) = search.log.clock_key().cloned() {
            let mut revisions = search.log.deleting_revisions();
            revisions.insert(start + 1);
            let mut next = revisions.range(..=end).next_back();
            while let Some(&revision) = next.filter(|it| **it > start)
                && let Some(kv) = etcd.get(&lease, revision).await?
            {
                search.log.note_renewal(layout, &kv);
                next = revisions.range(..kv.mod_revision).next_back();
            }
        }
        search.searched_after = search.searched_after.min(start);
        Ok(())
    }

    /// Of the keys in a range at revision `start`: those that were deleted before the watched revisions, each with the
    /// revision of its creation, and the versions that those have by then which were recreated or updated, without values.
    async fn differences(&self, range: Range, start: i64) -> Result<(BTreeMap<Bytes, i64>, Vec<KeyValue>), UndoError> {
        let (client, scope) = (self.etcd.client, self.scope);
        let (mut gone, mut changed) = (BTreeMap::new(), Vec::new());
        live::read(client, range.clone(), start, true, |kv| {
            if scope.with_volatile || scope.layout.name(&kv.key).is_none_or(|name| name.resource != "events") {
                gone.insert(Bytes::copy_from_slice(&kv.key), kv.create_revision);
            }
        })
        .await?;
        if !gone.is_empty() {
            live::read(client, range, self.watched_after, true, |kv| {
                let Some(&created) = gone.get(&kv.key) else { return };
                if created == kv.create_revision {
                    gone.remove(&kv.key);
                }
                if kv.mod_revision > start {
                    changed.push(KeyValue { key: Bytes::copy_from_slice(&kv.key), value: Bytes::new(), ..kv });
                }
            })
            .await?;
        }
        Ok((gone, changed))
    }
}
