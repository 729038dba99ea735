//! Completes the deletions of a request in revisions that are too old for a watch.
//!
//! etcd can read any revision in small pages. So the keys before a deletion are compared with those at the beginning of
//! the watched revisions, and single reads find the revision that removed or marked each key which differs. Keys that were
//! created in between are [looked for](super::late) wherever they could have joined the deletion.
//!
//! Each request is small, and their number is not limited: a long deletion takes long, and is not refused for that.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_admin::history::prefix_range;
use dolmen_client::Code;
use dolmen_kubernetes::is_encrypted;
use dolmen_proto::mvccpb::KeyValue;

use super::Search;
use super::etcd::{Etcd, REQUEST_COUNTS};
use super::late::{self, Check, Span, revisions_of};
use super::lifetimes::{Generation, Lifetimes};
use super::search::Reads;
use super::state::MAX_BYTES;
use super::watch::MAX_WATCHED;
use crate::deletion::{Deletion, Subject};
use crate::error::UndoError;
use crate::find::{choice, finder};
use crate::object::Object;
use crate::request::{Restore, Target};
use crate::scope::Scope;
use crate::source::history::{self, NEAR_REVISIONS, Range};
use crate::source::live::{self, Resources};
use crate::source::log::Content;

/// A request has several counts only if they are expected to cover at most this many keys.
const REQUEST_KEYS: usize = 100_000;

/// Extends a search so that it has all keys of the request's deletions.
pub(super) async fn extend(search: &mut Search, etcd: Etcd<'_>, restore: &Restore) -> Result<(), UndoError> {
    let (scope, watched_after) = (restore.scope(), search.watched_after);
    if watched_after <= etcd.oldest {
        return Ok(());
    }
    let mut older = Older {
        etcd,
        scope: &scope,
        target: &restore.target,
        watched_after,
        compared: BTreeSet::new(),
        lifetimes: Lifetimes::default(),
        checked: BTreeMap::new(),
        bytes: 0,
    };
    let mut ids = restore.deletions.clone();
    if ids.is_empty() {
        if search.is_cut_off {
            older.add_unwatched(search).await?;
        }
        if search.is_cut_off {
            return Ok(());
        }
        ids.extend(meant(search, restore).await?.iter().map(|it| it.id));
    }
    for id in ids.iter().filter(|id| (etcd.oldest + 1..=watched_after).contains(id)) {
        older.add(search, id - 1).await?;
    }
    while search.searched_after > etcd.oldest {
        let mut start = search.searched_after;
        for deletion in meant(search, restore).await?.iter().filter(|it| it.is_partial) {
            start = start.min(beginning(etcd, &scope, deletion, search.searched_after).await?);
        }
        if start == search.searched_after {
            older.add_context(search).await?;
            break;
        }
        older.add(search, start).await?;
    }
    older.add_late_keys(search, restore).await
}

/// The deletions that a request means, as far as the search knows them; none if the request would be refused.
async fn meant(search: &Search, restore: &Restore) -> Result<Vec<Deletion>, UndoError> {
    let reader = search.reader();
    let mut all = choice::find(&reader, restore, None, 0).await?;
    if !restore.deletions.is_empty() {
        all.retain(|it| restore.deletions.iter().any(|id| it.has_id(*id)));
        return Ok(all);
    }
    match choice::choose(&reader, &all, restore, &restore.scope()).await {
        Err(
            UndoError::Ambiguous(_) | UndoError::NoDeletion(_) | UndoError::NotDeleted(_) | UndoError::NoSuchRelease,
        ) => Ok(Vec::new()),
        outcome => outcome.map(|(chosen, _)| chosen),
    }
}

/// The revision before a deletion, as far as reads can tell it; `searched_after` if they show no earlier one.
async fn beginning(etcd: Etcd<'_>, scope: &Scope, deletion: &Deletion, searched_after: i64) -> Result<i64, UndoError> {
    match deletion.subject {
        Subject::Keys(_) | Subject::Tracked(_) => {
            let mut start = searched_after;
            for range in first_place(scope, deletion) {
                match etcd.before_removals(&range, searched_after, NEAR_REVISIONS).await {
                    Err(UndoError::Read(error)) if error.code() == Code::PermissionDenied => {}
                    found => start = start.min(found?),
                }
            }
            Ok(start)
        }
        _ if deletion.id > etcd.oldest => Ok(deletion.id - 1),
        _ => Ok(searched_after),
    }
}

fn first_key(deletion: &Deletion) -> &[u8] {
    deletion.members.iter().min_by_key(|(_, member)| member.first).map_or(&[], |(key, _)| key)
}

/// The range of the folder in which a deletion began.
pub(super) fn first_folder(deletion: &Deletion) -> Range {
    prefix_range(&history::folder(first_key(deletion)))
}

/// The ranges in which a run of removals may have begun earlier than is known. Plain keys join it from their whole
/// top-level folder. Its first folder is counted too, because keys that are created beside it can hide the removals.
/// For objects of other resources, see [`Older::add_context`].
fn first_place(scope: &Scope, deletion: &Deletion) -> BTreeSet<Range> {
    let key = first_key(deletion);
    let around = match finder::location(&scope.layout, key) {
        _ if scope.layout.name(key).is_some() => Vec::new(),
        ([], _) => scope.ranges.clone(),
        (folder, _) => history::within(&scope.ranges, vec![prefix_range(folder)]),
    };
    around.into_iter().chain([first_folder(deletion)]).collect()
}

struct Older<'a> {
    etcd: Etcd<'a>,
    scope: &'a Scope,
    target: &'a Target,
    watched_after: i64,
    /// The ranges that have been compared.
    compared: BTreeSet<Range>,
    lifetimes: Lifetimes,
    /// The spans of revisions at which all keys of some ranges are known: the end of each by its start.
    checked: BTreeMap<Vec<Range>, BTreeMap<i64, i64>>,
    /// The size of the removed keys and values that were added to the log.
    bytes: usize,
}

impl Older<'_> {
    /// Adds the deletion that begins right after revision `start`.
    async fn add(&mut self, search: &mut Search, start: i64) -> Result<(), UndoError> {
        let ranges = self.ranges(start).await?;
        self.compared.extend(ranges.iter().cloned());
        self.compare(search, ranges, start).await
    }

    /// Adds all removals from a prefix in the revisions that the watch has left out because of their size. Does nothing if
    /// the search would be cut off there too.
    async fn add_unwatched(&mut self, search: &mut Search) -> Result<(), UndoError> {
        let (etcd, prefix) = (self.etcd, &self.scope.ranges);
        let start = (etcd.newest - MAX_WATCHED).max(etcd.oldest);
        if start >= self.watched_after || etcd.shrinks_before(&prefix[0], start, MAX_WATCHED).await? {
            return Ok(());
        }
        let ranges = history::within(prefix, self.ranges(start).await?);
        self.compare(search, ranges.clone(), start).await?;
        // Keys that were created and deleted in between are in neither state.
        for range in &ranges {
            self.add_unknown(search, range, &[(start, self.watched_after)].into()).await?;
        }
        search.is_cut_off = false;
        self.add_times(search).await
    }

    /// Adds the objects that were deleted before those deletions. A plan names them if a restored object needs them.
    async fn add_context(&mut self, search: &mut Search) -> Result<(), UndoError> {
        let ranges = history::within(&Vec::from_iter(self.compared.iter().cloned()), self.scope.layout.ranges());
        if ranges.is_empty() {
            return Ok(());
        }
        self.compare(search, ranges, (search.searched_after - MAX_WATCHED).max(self.etcd.oldest)).await
    }

    /// Adds the keys that were created while the request's deletions were under way.
    async fn add_late_keys(&mut self, search: &mut Search, restore: &Restore) -> Result<(), UndoError> {
        if self.compared.is_empty() {
            return Ok(());
        }
        let mut checked = Vec::new();
        // Each pass but the last adds a key, which may prolong a deletion.
        loop {
            let mut deletions = meant(search, restore).await?;
            deletions.retain(|it| it.id <= self.watched_after);
            let mut is_complete = true;
            for deletion in &deletions {
                if !checked.contains(deletion) && self.add_created_during(search, deletion).await? {
                    is_complete = false;
                }
            }
            if is_complete {
                return Ok(());
            }
            self.add_times(search).await?;
            checked = deletions;
        }
    }

    /// Adds the unknown keys that existed in a deletion's places while it was under way. Returns whether there were any.
    async fn add_created_during(&mut self, search: &mut Search, deletion: &Deletion) -> Result<bool, UndoError> {
        let compared = Vec::from_iter(self.compared.iter().cloned());
        let checks = late::checks(self.etcd, &self.scope.layout, deletion, &compared, self.watched_after).await?;
        let mut has_any = false;
        for Check { ranges, mut revisions } in checks {
            let checked = self.checked.entry(ranges.clone()).or_default();
            revisions.retain(|(first, end)| checked.range(..=first).next_back().is_none_or(|(_, known)| known < end));
            checked.extend(revisions.iter().copied());
            for range in &ranges {
                has_any |= self.add_unknown(search, range, &revisions).await?;
            }
        }
        Ok(has_any)
    }

    /// Adds the unknown keys that a range has at any of some revisions. Returns whether there were any.
    async fn add_unknown(
        &mut self,
        search: &mut Search,
        range: &Range,
        spans: &BTreeSet<Span>,
    ) -> Result<bool, UndoError> {
        let mut revisions = spans.iter().copied().flat_map(revisions_of).peekable();
        let mut has_any = false;
        while revisions.peek().is_some() {
            let size = (REQUEST_KEYS / self.lifetimes.total(range).max(1)).clamp(1, REQUEST_COUNTS);
            let batch = &Vec::from_iter(revisions.by_ref().take(size));
            let counts = self.etcd.counts(range, batch).await?;
            let mut known = self.lifetimes.counts(range, batch);
            for (at, revision) in batch.iter().enumerate() {
                if counts[at] != known[at] {
                    for generation in self.lifetimes.unknown(self.etcd, range, *revision).await? {
                        self.add_generation(search, generation, *revision).await?;
                        has_any = true;
                    }
                    known = self.lifetimes.counts(range, batch);
                }
            }
        }
        Ok(has_any)
    }

    /// Adds how a key that existed at revision `alive` was created, and what became of it before the watched revisions.
    async fn add_generation(
        &mut self,
        search: &mut Search,
        (key, created): Generation,
        alive: i64,
    ) -> Result<(), UndoError> {
        let (etcd, end) = (self.etcd, self.watched_after);
        if let Some(kv) = etcd.get(&key, created).await? {
            self.add_version(search, kv)?;
        }
        if let Some(kv) = etcd.get(&key, end).await?.filter(|kv| kv.create_revision == created) {
            self.lifetimes.add((key, created));
            self.add_last_version(search, kv, end).await
        } else {
            self.add_removal(search, (key, created), alive, alive + 1).await.map(drop)
        }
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
        let mut namespaces: BTreeSet<&[u8]> = scope.namespaces.iter().map(|name| &name[..]).collect();
        let mut objects = history::object_ranges(layout);
        if matches!(self.target, Target::Keys(_) | Target::Prefix(_)) {
            // A cluster-scoped object, and so a Namespace, can own objects in any namespace.
            let own = scope.ranges.iter().map(|(key, _)| layout.name(key).filter(|it| !it.is_container())?.namespace);
            namespaces = own.collect::<Option<_>>().unwrap_or_default();
        }
        if !namespaces.is_empty() {
            objects = resources.part_in(&namespaces).ranges_at_any_revision(layout);
        }
        let mut ranges = Vec::new();
        if scope.namespaces.is_empty() {
            ranges = history::without(&scope.ranges, objects.clone());
        }
        let events = layout.ranges_of(&["events"]);
        if scope.with_volatile {
            ranges.extend(history::within(&scope.ranges, history::within(&objects, events.clone())));
        }
        ranges.extend(history::without(&objects, events));
        Ok(ranges)
    }

    /// Adds how the keys that existed at revision `start` were removed or marked before the watched revisions.
    async fn compare(&mut self, search: &mut Search, ranges: Vec<Range>, start: i64) -> Result<(), UndoError> {
        let (etcd, scope, layout, end) = (self.etcd, self.scope, &self.scope.layout, self.watched_after);
        let mut guess = start + 1;
        for range in ranges {
            let (gone, changed) = self.differences(range, start).await?;
            for generation in gone {
                guess = self.add_removal(search, generation, start, guess).await?;
            }
            let mut reads = Reads { etcd, scope, log: &mut search.log };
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
        search.searched_after = search.searched_after.min(start);
        self.add_times(search).await
    }

    /// Adds how a key that existed at revision `alive` was removed before the watched revisions, and returns the revision
    /// of that. `guess` is tried first.
    async fn add_removal(
        &mut self,
        search: &mut Search,
        generation: Generation,
        alive: i64,
        guess: i64,
    ) -> Result<i64, UndoError> {
        if let Some(removed) = self.lifetimes.removal(&generation) {
            return Ok(removed);
        }
        let (key, created) = generation.clone();
        let (removed, last) = self.etcd.removal(&key, created, alive..self.watched_after, guess).await?;
        self.lifetimes.end(generation, removed);
        let deleted = KeyValue { key, mod_revision: removed, ..KeyValue::default() };
        search.log.add(&self.scope.layout, &deleted, Content::Deleted);
        if let Some(last) = last {
            self.add_last_version(search, last, removed - 1).await?;
        }
        Ok(removed)
    }

    /// Adds the version that a key has at a revision, and the write that may have marked it for deletion.
    async fn add_last_version(&mut self, search: &mut Search, kv: KeyValue, revision: i64) -> Result<(), UndoError> {
        self.add_version(search, kv.clone())?;
        if Object::is_terminating(&self.scope.layout, &kv) || is_encrypted(&kv.value) {
            Reads { etcd: self.etcd, scope: self.scope, log: &mut search.log }.add_mark(&kv.key, revision).await?;
        }
        Ok(())
    }

    fn add_version(&mut self, search: &mut Search, mut kv: KeyValue) -> Result<(), UndoError> {
        let layout = &self.scope.layout;
        if layout.name(&kv.key).is_none() {
            // Only the value of an object tells something about its deletion.
            kv.value = Bytes::new();
        }
        self.bytes += kv.key.len() + kv.value.len();
        if self.bytes > MAX_BYTES {
            return Err(UndoError::StateTooLarge { max_bytes: MAX_BYTES });
        }
        search.log.add_event(layout, &kv);
        Ok(())
    }

    /// Adds the renewals of the Lease that tell the times of the removals and marks before the watched revisions.
    async fn add_times(&self, search: &mut Search) -> Result<(), UndoError> {
        let Some(lease) = search.log.clock_key().cloned() else { return Ok(()) };
        let start = search.searched_after;
        let mut revisions = search.log.deleting_revisions();
        revisions.insert(start + 1);
        let mut next = revisions.range(..=self.watched_after).next_back();
        while let Some(&revision) = next.filter(|it| **it > start)
            && let Some(kv) = self.etcd.get(&lease, revision).await?
        {
            search.log.note_renewal(&self.scope.layout, &kv);
            next = revisions.range(..kv.mod_revision).next_back();
        }
        Ok(())
    }

    /// Of the keys in a range at revision `start`: those that were deleted before the watched revisions, each with the
    /// revision of its creation, and the versions that those have by then which were recreated or updated, without values.
    async fn differences(
        &mut self,
        range: Range,
        start: i64,
    ) -> Result<(BTreeMap<Bytes, i64>, Vec<KeyValue>), UndoError> {
        let (client, scope) = (self.etcd.client, self.scope);
        let (mut gone, mut changed) = (BTreeMap::new(), Vec::new());
        live::read(client, range.clone(), start, true, |kv| {
            if scope.with_volatile || scope.layout.name(&kv.key).is_none_or(|name| name.resource != "events") {
                let key = Bytes::copy_from_slice(&kv.key);
                self.lifetimes.add((key.clone(), kv.create_revision));
                gone.insert(key, kv.create_revision);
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
