//! Finds deletions in the history, and the revision before each began.
//!
//! Keys that are deleted within a few seconds of each other form one deletion. Kubernetes deletes in steps: it marks an
//! object, and removes it when its finalizers are done. For a namespace or a CRD, everything between those two steps
//! belongs to the deletion, however long it takes.

mod containers;
mod removals;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_client::history::{Change, ChangesRequest, Moment};
use dolmen_client::{Client, Code};
use dolmen_proto::mvccpb::KeyValue;

use self::containers::{Containers, Marked};
use self::removals::{Removal, Removals};
use super::history::Past;
use super::layout::{Layout, NAMESPACES, Name};
use super::object::Object;
use super::plan::Keys;
use super::scope::Scope;
use super::{UndoError, history};

// Times in milliseconds. The history has them to the second.
/// The longest pause within a deletion.
pub(super) const PAUSE: i64 = 5_000;
/// The longest wait for finalizers after which a removal is still a step of the deletion that marked the object.
const FINALIZING: i64 = 600_000;

/// Keys that were deleted together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deletion {
    /// The last revision before it began.
    pub before: i64,
    /// The time of its beginning; 0 if that is not known.
    pub time: i64,
    /// Number of keys, without those that controllers delete routinely.
    pub keys: usize,
    /// The key of the deleted namespace or CRD; otherwise the first key.
    pub subject: Bytes,
    /// Whether `subject` is a namespace or CRD.
    pub is_container: bool,
    /// Number of keys by [`group`].
    pub groups: BTreeMap<Bytes, usize>,
    /// The revision of its last removal; `i64::MAX` while a namespace or CRD of it is not yet removed.
    pub(super) last: i64,
    /// The namespace that it is confined to.
    pub(super) namespace: Option<Bytes>,
    /// Keys that may have been changed after it began, other than by a deletion mark. An undo loses those changes.
    pub(super) rewritten: Vec<Bytes>,
    /// The times of its marks and removals by revision.
    steps: BTreeMap<i64, i64>,
    /// The keys of its namespaces and CRDs, each with the revision that removed it; `i64::MAX` if none has yet.
    containers: Vec<(Bytes, i64)>,
}

/// A mark or removal, before it is assigned to a deletion.
struct Part {
    deletion: Deletion,
    /// The keys of its subject and of that one's namespace and CRD.
    parents: Vec<Bytes>,
    /// The first revision from which its keys can be restored: the last creation of an object, or write of another key.
    complete: i64,
    /// Its objects, each with its last write that is not known to be a mark.
    written: Vec<(Bytes, i64)>,
    /// The last writes of an encrypted object, one of which may have marked it.
    hidden: Vec<Stamp>,
}

impl Deletion {
    /// Whether the part is in a namespace or CRD that this is deleting.
    fn contains(&self, part: &Part) -> bool {
        self.containers.iter().any(|(key, removed)| part.deletion.before < *removed && part.parents.contains(key))
    }

    /// Whether the part began right after one of the steps.
    fn continues_with(&self, part: &Part) -> bool {
        let follows = |write: Stamp, pause: i64| {
            self.steps.range(..=write.revision).next_back().is_some_and(|(_, time)| write.time - time <= pause)
        };
        let first = Stamp { revision: part.deletion.before + 1, time: part.deletion.time };
        let may_be_mark = |write: &Stamp| first.time - write.time <= FINALIZING && follows(*write, 1000);
        part.complete <= self.before && (follows(first, PAUSE) || part.hidden.iter().any(may_be_mark))
    }

    pub(super) fn join(&mut self, next: Deletion) {
        if next.is_container && !self.is_container {
            (self.subject, self.is_container) = (next.subject, true);
        }
        self.keys += next.keys;
        self.last = self.last.max(next.last);
        self.containers.extend(next.containers);
        self.steps.extend(next.steps);
        for (group, count) in next.groups {
            *self.groups.entry(group).or_default() += count;
        }
    }
}

/// The group in which a key is counted: its namespace in Kubernetes, or its folder.
pub(super) fn group(layout: &Layout, key: &[u8]) -> Bytes {
    match layout.name(key) {
        Some(Name { root, namespace: Some(namespace), .. }) => [root, b"*/", namespace, b"/"].concat().into(),
        _ => history::folder(key),
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Stamp {
    revision: i64,
    time: i64,
}

/// A write of a key after its creation, and whether it had a deletion mark; `None` if it is encrypted or was not read.
type Version = (Stamp, Option<bool>);

fn is_marked(layout: &Layout, kv: &KeyValue) -> Option<bool> {
    let object = Object::read(layout, kv).unwrap_or_default();
    (!object.encrypted).then_some(object.terminating)
}

/// The first of the marked versions at the end.
fn first_marked(versions: &[Version]) -> Option<Stamp> {
    versions.iter().rev().take_while(|(_, marked)| *marked != Some(false)).last().map(|(write, _)| *write)
}

/// Collects deletions from changes, which need no values.
pub(super) struct Finder<'a> {
    layout: &'a Layout,
    /// Deletions in different namespaces are told apart, and one in a folder goes on past those in other folders.
    pub by_namespace: bool,
    /// Objects that controllers delete routinely count, and keys with a lease.
    pub with_routine: bool,
    removals: Removals,
    containers: Containers,
}

/// What a [`Finder`] has found.
pub(super) struct Found {
    /// In the order in which they began.
    pub deletions: Vec<Deletion>,
    /// The keys that it took but that turned out to be routine, with the revision and time of their removal.
    pub routine: Vec<(Bytes, i64, i64)>,
}

impl<'a> Finder<'a> {
    pub fn new(layout: &'a Layout) -> Self {
        let (removals, containers) = Default::default();
        Self { layout, by_namespace: false, with_routine: false, removals, containers }
    }

    /// Looks at the next change; returns whether it takes it as a removal.
    pub fn add(&mut self, change: &Change) -> bool {
        let Some(kv) = &change.kv else { return false };
        let now = Stamp { revision: kv.mod_revision, time: change.time };
        // A copy, so that the rest of the response is freed.
        let key = Bytes::copy_from_slice(&kv.key);
        if let Some(name) = self.layout.name(&key) {
            let is_new = !change.deleted && kv.create_revision == kv.mod_revision;
            self.containers.add(&key, &name, now, is_new, change.deleted);
            if !self.with_routine && name.is_routine() {
                return false;
            }
        }
        if change.deleted {
            return self.removals.delete(key, now, self.with_routine);
        }
        self.removals.put(key, kv, now);
        false
    }

    /// Reads the values that matter, and groups the removals.
    ///
    /// # Errors
    /// The history cannot be read.
    pub async fn finish(mut self, past: &impl Past) -> Result<Found, UndoError> {
        let routine =
            if self.with_routine { Vec::new() } else { self.removals.take_routine(past, self.layout).await? };
        self.removals.read_marks(past, self.layout).await?;
        let marked = std::mem::take(&mut self.containers).marked(past, self.layout, None).await?;
        let mut parts: Vec<Part> = marked.into_iter().map(|marked| self.part_of_container(marked)).collect();
        let mut revisions = BTreeMap::<_, Vec<&Removal>>::new();
        for removal in &self.removals.all {
            revisions.entry((removal.removed.revision, self.namespace(&removal.key))).or_default().push(removal);
        }
        parts.extend(revisions.values().map(|removals| self.part_of_revision(removals)));
        let routine = routine.into_iter().map(|it| (it.key, it.removed.revision, it.removed.time)).collect();
        Ok(Found { deletions: merge(parts, self.by_namespace), routine })
    }

    fn namespace(&self, key: &[u8]) -> Option<Bytes> {
        self.layout.name(key)?.namespace.filter(|_| self.by_namespace).map(Bytes::copy_from_slice)
    }

    fn begin(&self, key: &Bytes, first: Stamp, last: i64) -> Part {
        let parents = self.layout.name(key).into_iter().flat_map(|name| [name.namespace_key(), name.crd_key()]);
        let deletion = Deletion {
            before: first.revision - 1,
            time: first.time,
            last,
            subject: key.clone(),
            namespace: self.namespace(key),
            steps: [(first.revision, first.time)].into(),
            ..Deletion::default()
        };
        let parents = parents.flatten().chain([key.clone()]).collect();
        Part { deletion, parents, complete: 0, written: Vec::new(), hidden: Vec::new() }
    }

    fn part_of_container(&self, Marked { key, mark, removed, filled }: Marked) -> Part {
        let mut part = self.begin(&key, mark, removed);
        (part.deletion.is_container, part.deletion.containers, part.complete) = (true, vec![(key, removed)], filled);
        part
    }

    /// `removals`: at least one, all of the same revision.
    fn part_of_revision(&self, removals: &[&Removal]) -> Part {
        let Removal { key, removed, writes, .. } = removals[0];
        // The API server deletes one key at a time. Several were deleted in the store, without marks.
        let name = self.layout.name(key).filter(|_| removals.len() == 1);
        let mark = name.and_then(|name| removals[0].mark(&name));
        let first = mark.unwrap_or(*removed);
        let mut part = self.begin(key, first, removed.revision);
        if removed.time - first.time <= FINALIZING {
            part.deletion.steps.insert(removed.revision, removed.time);
        }
        if name.is_some() && mark.is_none() {
            part.hidden = writes.iter().filter(|(_, marked)| marked.is_none()).map(|(write, _)| *write).collect();
        }
        part.deletion.keys = removals.len();
        for Removal { key, created, writes, .. } in removals {
            *part.deletion.groups.entry(group(self.layout, key)).or_default() += 1;
            let written = writes.iter().map(|(write, _)| write.revision).rfind(|write| *write < first.revision);
            // Controllers update an object when its neighbors are deleted, so a write does not separate it from them.
            if self.layout.name(key).is_some() {
                part.written.extend(written.map(|written| (key.clone(), written)));
                part.complete = part.complete.max(*created);
            } else {
                part.complete = part.complete.max(written.unwrap_or(*created));
            }
        }
        part
    }
}

fn merge(mut parts: Vec<Part>, by_group: bool) -> Vec<Deletion> {
    parts.sort_by_key(|part| part.deletion.before);
    let (mut deletions, mut open) = (Vec::<Deletion>::new(), BTreeMap::<Option<Bytes>, usize>::new());
    let mut last_in_group = BTreeMap::<Bytes, usize>::new();
    for mut part in parts {
        let groups: Vec<Bytes> = part.deletion.groups.keys().filter(|_| by_group).cloned().collect();
        let latest = open.get(&part.deletion.namespace).copied();
        let earlier = groups.iter().filter_map(|group| last_in_group.get(group).copied());
        let containing = latest.filter(|at| deletions[*at].contains(&part));
        let continued = || earlier.chain(latest).find(|at| deletions[*at].continues_with(&part));
        let joined = containing.or_else(continued);
        last_in_group.extend(groups.into_iter().map(|group| (group, joined.unwrap_or(deletions.len()))));
        match joined.map(|at| &mut deletions[at]) {
            Some(last) if containing.is_some() => {
                part.deletion.steps.retain(|_, time| *time - last.time <= FINALIZING);
                last.join(part.deletion);
            }
            Some(last) => {
                let before = last.before;
                last.rewritten.extend(part.written.into_iter().filter(|(_, at)| *at > before).map(|(key, _)| key));
                last.join(part.deletion);
            }
            None => {
                open.insert(part.deletion.namespace.clone(), deletions.len());
                deletions.push(part.deletion);
            }
        }
    }
    deletions
}

/// The deletions of keys in scope in the whole history, oldest first. Routine deletions count only if the scope includes
/// such keys and there are no others.
///
/// # Errors
/// No permission to read the keys; a connection error.
pub async fn find(client: &Client, scope: &Scope) -> Result<Vec<Deletion>, UndoError> {
    let mut found = Vec::new();
    for with_routine in [false, true] {
        if !found.is_empty() || with_routine && !scope.with_volatile && !scope.with_leased {
            break;
        }
        let mut finder = Finder { with_routine, ..Finder::new(&scope.layout) };
        for (key, range_end) in scope.ranges.iter().cloned() {
            let request = ChangesRequest { key, range_end, keys_only: true, ..ChangesRequest::default() };
            client
                .each_filtered_change(request, scope.filter(), |change| {
                    if change.kv.as_ref().is_some_and(|kv| scope.names(&kv.key)) {
                        finder.add(&change);
                    }
                })
                .await?;
        }
        found = finder.finish(client).await?.deletions;
    }
    Ok(found)
}

/// The encrypted namespaces among `keys`, a state at `revision`, that were being deleted then. Each comes with the
/// revision that marked it.
pub(super) async fn unfinished(
    past: &impl Past,
    layout: &Layout,
    keys: &Keys,
    revision: i64,
) -> Result<BTreeMap<Bytes, i64>, UndoError> {
    let updated = keys.values().filter(|kv| kv.mod_revision != kv.create_revision).filter_map(|kv| {
        let name = layout.name(&kv.key).filter(|name| name.resource == NAMESPACES)?;
        is_marked(layout, kv).is_none().then_some(name.name)
    });
    let namespaces: BTreeSet<&[u8]> = updated.collect();
    let (mut containers, to) = (Containers::default(), Some(Moment { revision, time: 0 }));
    for (key, range_end) in layout.ranges().into_iter().filter(|_| !namespaces.is_empty()) {
        let request = ChangesRequest { key, range_end, from: None, to, keys_only: true };
        let read = past.each_change(request, |change| {
            let kv = change.kv.unwrap_or_default();
            let key = Bytes::copy_from_slice(&kv.key);
            if let Some(name) =
                layout.name(&key).filter(|name| name.namespace.is_some_and(|it| namespaces.contains(it)))
            {
                let is_new = !change.deleted && kv.create_revision == kv.mod_revision;
                containers.add(
                    &key,
                    &name,
                    Stamp { revision: kv.mod_revision, time: change.time },
                    is_new,
                    change.deleted,
                );
            }
        });
        match read.await {
            // The plan warns that it has not checked the rest of the cluster.
            Err(UndoError::History(error)) if error.code() == Code::PermissionDenied => {}
            outcome => outcome?,
        }
    }
    let marked = containers.marked(past, layout, to).await?.into_iter();
    Ok(marked.filter(|it| it.removed == i64::MAX).map(|it| (it.key, it.mark.revision)).collect())
}

#[cfg(test)]
mod tests;
