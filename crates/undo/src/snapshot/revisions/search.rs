//! Collects the changes of a running etcd.
//!
//! Only a watch shows every change, but it is [limited](super::watch) to the newest revisions. Keys, namespaces and CRDs
//! that the user has named are looked for further back, by single reads.

use std::ops::Range;

use bytes::Bytes;
use dolmen_kubernetes::is_encrypted;
use dolmen_proto::mvccpb::KeyValue;

use super::Search;
use super::etcd::Etcd;
use super::watch::{MAX_WATCHED, STEP, Window};
use crate::error::UndoError;
use crate::find::finder::{MAX_DELETION_MILLIS, NEARBY_MILLIS};
use crate::layout::deletion_cascades;
use crate::object::Object;
use crate::scope::Scope;
use crate::source::log::{Content, Log, Store};

/// This many earlier writes of an encrypted object are read, to infer which of them began its deletion.
const MAX_ENCRYPTED_WRITES: usize = 16;
/// This many versions of a named key are read from before the watched revisions.
const MAX_VERSIONS: usize = 100;
/// Once the search has its answer, it watches the time before that for related deletions, but stops at this many bytes.
const CONTEXT_BYTES: i64 = 8 << 20;

/// What a search has to find.
#[derive(Clone, Copy)]
pub(super) enum Goal {
    /// All changes, within the limits of the watch.
    All,
    /// The changes from this revision on.
    Since(i64),
    /// The deletions from this id on.
    Deletions(i64),
    /// The last deletion of each key, namespace or CRD that the scope names.
    Named,
}

impl Goal {
    /// The first revision that the watch has to deliver, if that is known yet.
    fn first_revision(self, etcd: Etcd<'_>, scope: &Scope, log: &Log) -> Option<i64> {
        match self {
            Self::All => None,
            // The watch cannot reach it, so it is left to single reads.
            Self::Deletions(id) if id <= etcd.newest - MAX_WATCHED => Some(etcd.newest),
            Self::Since(revision) | Self::Deletions(revision) => Some(revision.min(etcd.newest)),
            Self::Named => named(scope).map(|key| log.last_deletion(&key)).min().flatten(),
        }
    }
}

fn named(scope: &Scope) -> impl Iterator<Item = Bytes> {
    scope.single_keys().cloned().chain(scope.container_keys())
}

pub(super) async fn run(etcd: Etcd<'_>, scope: &Scope, goal: Goal) -> Result<Search, UndoError> {
    let layout = &scope.layout;
    let mut log = Log::default();
    let Watched { after: searched_after, is_scope_only, may_miss_choices } = watch(etcd, scope, goal, &mut log).await?;
    let mut reads = Reads { etcd, scope, log: &mut log };
    for key in named(scope) {
        let skipped = reads.probe(&key, searched_after).await?;
        if matches!(goal, Goal::Named)
            && reads.log.last_deletion(&key).is_some_and(|last| last <= skipped.start)
            && let Some(kv) = etcd.last_within(&key, skipped).await?
        {
            reads.add_generation(kv).await?;
        }
    }
    reads.add_earlier_marks(searched_after).await?;
    let is_prefix = !scope.is_release && named(scope).next().is_none();
    Ok(Search {
        client: etcd.client.clone(),
        layout: layout.clone(),
        oldest: etcd.oldest,
        searched_after,
        watched_after: searched_after,
        is_scope_only,
        may_miss_choices,
        is_cut_off: is_prefix && etcd.shrinks_before(&scope.ranges[0], searched_after, MAX_WATCHED).await?,
        log,
    })
}

/// Where a watch has stopped. See [`Search`].
struct Watched {
    after: i64,
    is_scope_only: bool,
    may_miss_choices: bool,
}

/// Adds the newest revisions to a log until the goal is reached.
async fn watch(etcd: Etcd<'_>, scope: &Scope, goal: Goal, log: &mut Log) -> Result<Watched, UndoError> {
    let layout = &scope.layout;
    let ranges = if scope.readable.is_empty() { scope.ranges.clone() } else { scope.searched_by_tenant() };
    let mut window = Window::new(etcd).await;
    // An earlier deletion in a namespace, or of a CRD's objects, may be the one that the user means.
    let has_choices = matches!(goal, Goal::Named) && !scope.container_keys().is_empty();
    let context_millis = if has_choices { MAX_DELETION_MILLIS } else { NEARBY_MILLIS };
    let mut bytes_of_answer = 0;
    let has_context = loop {
        let add = |kv: &KeyValue| {
            log.note_renewal(layout, kv);
            log.add_event(layout, kv);
        };
        if !window.widen(etcd.client, &ranges, add).await? {
            break false;
        }
        // A deletion that is near the beginning of the window may have begun before it.
        let Some(first) = goal.first_revision(etcd, scope, log).filter(|first| first - window.after >= STEP) else {
            bytes_of_answer = window.bytes;
            continue;
        };
        let past = log.reader(layout, Store::Etcd(etcd.client), etcd.oldest, window.after);
        let has_context = past.time(first) - past.time(window.after + 1) > context_millis;
        if has_context || window.bytes - bytes_of_answer >= CONTEXT_BYTES {
            break has_context;
        }
    };
    Ok(Watched {
        after: window.after,
        is_scope_only: window.is_denied && ranges == scope.ranges,
        may_miss_choices: has_choices && !has_context && window.after > etcd.oldest,
    })
}

/// Adds to a log what single reads show of the revisions before the watched ones.
pub(super) struct Reads<'a> {
    pub etcd: Etcd<'a>,
    pub scope: &'a Scope,
    pub log: &'a mut Log,
}

impl Reads<'_> {
    /// Adds the marks of the named keys, namespaces, CRDs and releases whose deletion may have begun up to a revision.
    async fn add_earlier_marks(&mut self, searched_after: i64) -> Result<(), UndoError> {
        let scope = self.scope;
        let is_needed = |key: &Bytes| {
            scope.single_keys().any(|it| it == key) || scope.layout.name(key).is_some_and(|it| deletion_cascades(&it))
        };
        let earlier = self.log.begun_earlier().filter(|(key, _)| is_needed(key));
        for (key, revision) in Vec::from_iter(earlier.map(|(key, revision)| (key.clone(), revision))) {
            self.add_mark(&key, revision.min(searched_after)).await?;
        }
        Ok(())
    }

    /// Adds a key's versions at revision `end`, and searches backwards, in growing steps, for its last deletion before
    /// that. Misses a key whose lifetime was much shorter than the time since its deletion. If it finds a deletion,
    /// returns the revisions from there on in which it may have missed another.
    async fn probe(&mut self, key: &Bytes, mut end: i64) -> Result<Range<i64>, UndoError> {
        if let Some(kv) = self.etcd.get(key, end).await? {
            end = kv.create_revision;
            self.add_versions(kv, MAX_VERSIONS).await?;
        }
        let (mut revision, oldest) = (end, self.etcd.oldest);
        while revision > oldest {
            revision = (revision - 1 - (end - revision) / 8).max(oldest);
            if let Some(kv) = self.etcd.get(key, revision).await? {
                return Ok(self.add_generation(kv).await?..end);
            }
        }
        Ok(0..0)
    }

    /// Adds the removal that followed a version, and the last versions before it. Returns the revision of the removal.
    async fn add_generation(&mut self, kv: KeyValue) -> Result<i64, UndoError> {
        let (before, last) = self.etcd.last_version(kv).await?;
        let deleted = KeyValue { key: last.key.clone(), mod_revision: before + 1, ..KeyValue::default() };
        self.log.add(&self.scope.layout, &deleted, Content::Deleted);
        self.add_versions(last, MAX_VERSIONS).await?;
        Ok(before + 1)
    }

    /// Adds a version, and up to `count` earlier ones.
    async fn add_versions(&mut self, mut kv: KeyValue, count: usize) -> Result<(), UndoError> {
        self.log.add_event(&self.scope.layout, &kv);
        for _ in 0..count.min(kv.version.max(1) as usize - 1) {
            let Some(previous) = self.etcd.get(&kv.key, kv.mod_revision - 1).await? else { break };
            self.log.add_event(&self.scope.layout, &previous);
            kv = previous;
        }
        Ok(())
    }

    /// For an object that was, or may have been, terminating at `revision`: adds its versions just before and after its
    /// `deletionTimestamp` was set.
    pub async fn add_mark(&mut self, key: &Bytes, revision: i64) -> Result<(), UndoError> {
        let layout = &self.scope.layout;
        let Some(kv) = self.etcd.get(key, revision.max(self.etcd.oldest)).await? else { return Ok(()) };
        if is_encrypted(&kv.value) {
            return self.add_versions(kv, MAX_ENCRYPTED_WRITES).await;
        }
        if Object::is_terminating(layout, &kv) {
            let unmarked = self.etcd.before_mark(layout, &kv).await?;
            let mod_revision = unmarked.as_ref().map_or(kv.mod_revision.min(self.etcd.oldest), |(at, _)| at + 1);
            self.log.add_event(layout, &KeyValue { mod_revision, ..kv });
            unmarked.iter().for_each(|(_, kv)| self.log.add_event(layout, kv));
        }
        Ok(())
    }
}
