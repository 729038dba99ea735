//! Finds the deletions that matter to one request, without reading the objects of unrelated namespaces.
//!
//! The whole history is read only for the keys and namespaces that the request names. The rest is context, and is read
//! from shortly before the deletions that the request means. At first, that is the plain keys and cluster-scoped objects.
//! But a deletion can reach into other namespaces, and the plan offers what was deleted around the same time. So each
//! namespace in which something was removed or marked for deletion in that period joins, until no further one does.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use dolmen_admin::history::{Filter, prefix_range};
use dolmen_client::Code;
use dolmen_client::history::{Change, ChangesRequest, Moment};

use super::removals::{Query, Tombstones};
use super::versions::is_ending;
use super::{MAX_DELETION_MILLIS, NEARBY_MILLIS, PAUSE, group};
use crate::clock::Clock;
use crate::deletion::{Deletion, Member, Subject};
use crate::error::UndoError;
use crate::layout::{Layout, NAMESPACES, NODES, VOLUMES};
use crate::request::{Restore, Target};
use crate::source::history::{self, HistoryReader, Range};
use crate::source::live::{MAX_NAMESPACES, Resources};
use crate::source::part::{TombstoneRead, all_tombstones, tombstones_in_namespace};

/// If the context still grows after this many searches, the next one reads everything.
const MAX_ROUNDS: usize = 5;
/// How long before a deletion the context begins. It must have what may have caused the deletion. The rest saves another
/// search if the deletion turns out to have begun a little earlier.
const CONTEXT_MILLIS: i64 = 2 * MAX_DELETION_MILLIS;
/// The resources that have most of a cluster's updates. Of these, only the removal of a pod makes a namespace join.
const BUSY: &[&str] = &["events", "leases", "masterleases", NODES, "pods"];
/// What the names of Helm's records begin with.
const RECORD_PREFIX: &str = "/sh.helm.release.v1.";

type Namespaces = BTreeSet<Bytes>;
/// Milliseconds since 1970.
type Period = RangeInclusive<i64>;

/// Like [`super::find`], but may leave out deletions that are far from those which `meant` picks. It returns `None` if
/// other namespaces may have the deletions that the request means.
pub(crate) async fn find_for(
    past: &impl HistoryReader,
    query: &Query<'_>,
    restore: &Restore,
    meant: impl AsyncFn(&[Deletion]) -> Result<Option<Vec<Deletion>>, UndoError>,
) -> Result<Vec<Deletion>, UndoError> {
    if past.coverage().clock == Clock::Wall
        && let Some(resources) = past.resources(query.layout, query.to.map_or(0, |to| to.revision)).await?
        && let Some(found) = (Focus { past, query, resources: &resources }).find(restore, meant).await?
    {
        return Ok(found);
    }
    super::find(past, query).await
}

struct Focus<'a, R> {
    past: &'a R,
    query: &'a Query<'a>,
    resources: &'a Resources,
}

impl<R: HistoryReader> Focus<'_, R> {
    /// `None`: all namespaces have to be read.
    async fn find(
        &self,
        restore: &Restore,
        meant: impl AsyncFn(&[Deletion]) -> Result<Option<Vec<Deletion>>, UndoError>,
    ) -> Result<Option<Vec<Deletion>>, UndoError> {
        let layout = self.query.layout;
        let Some(mut namespaces) = self.named(restore).await? else { return Ok(None) };
        let own = Tombstones::read(self.past, self.query, self.own_reads(&restore.target, &namespaces)).await?;
        let expected_time = match restore.deletions.iter().min() {
            Some(id) => self.resolve(history::revision(*id)).await?.map_or(0, |it| it.time),
            None => own.last_time(),
        };
        // `None`: the context covers the whole query.
        let context_before = |time: i64| Some(time - CONTEXT_MILLIS).filter(|it| *it > 0 && self.query.from.is_none());
        let mut context_start = context_before(expected_time);
        let mut searched = None;
        for _ in 0..MAX_ROUNDS {
            let found = self.search(own.clone(), &namespaces, context_start).await?;
            let Some(meant) = meant(&found).await?.filter(|all| all.iter().all(|it| it.time > 0)) else {
                return Ok(None);
            };
            let Some(period) = period(layout, &meant) else { return Ok(Some(found)) };
            let known = namespaces.len();
            let is_near = |it: &&Deletion| !it.is_routine() && it.time <= *period.end() && it.ended >= *period.start();
            let near = found.iter().filter(is_near).flat_map(|it| it.members.keys());
            namespaces.extend(near.filter_map(|key| namespace(layout, key)));
            if searched.as_ref() != Some(&period) {
                self.add_affected(&period, &mut namespaces).await?;
            }
            if context_start.is_some_and(|start| start > period.start() - MAX_DELETION_MILLIS) {
                context_start = context_before(*period.start());
            } else if namespaces.len() == known {
                return Ok(Some(found));
            }
            searched = Some(period);
        }
        Ok(None)
    }

    /// Adds the context to the request's own tombstones, and finds the deletions among them.
    async fn search(
        &self,
        mut tombstones: Tombstones,
        namespaces: &Namespaces,
        context_start: Option<i64>,
    ) -> Result<Vec<Deletion>, UndoError> {
        let part = self.resources.part_in(&namespaces.iter().map(|name| &name[..]).collect());
        let from = context_start.map(|time| Moment { revision: 0, time }).or(self.query.from);
        tombstones.add(self.past, self.query, from, part.tombstones(self.query.layout, &self.query.ranges)).await?;
        group(self.past, self.query, tombstones, Some(&part)).await
    }

    /// The requests for the tombstones of the named keys and namespaces.
    fn own_reads(&self, target: &Target, namespaces: &Namespaces) -> Vec<TombstoneRead> {
        let Query { layout, ranges, .. } = self.query;
        if namespaces.len() > MAX_NAMESPACES {
            return all_tombstones(ranges);
        }
        let mut reads = Vec::new();
        let mut keys = BTreeSet::<Bytes>::new();
        for name in namespaces {
            reads.extend(tombstones_in_namespace(layout, ranges, name));
            for (folder, _) in layout.ranges_of(&[NAMESPACES]) {
                keys.insert([folder, name.clone()].concat().into());
            }
        }
        match target {
            Target::Keys(named) => keys.extend(named.iter().cloned()),
            Target::Prefix(prefix) => reads.extend(all_tombstones(&[prefix_range(prefix)])),
            _ => {}
        }
        reads.extend(all_tombstones(&history::within(ranges, history::ranges_by_folder(&keys))));
        reads
    }

    /// The namespaces in which a request can mean objects; `None`: any.
    async fn named(&self, restore: &Restore) -> Result<Option<Namespaces>, UndoError> {
        let layout = self.query.layout;
        Ok(match &restore.target {
            Target::All | Target::Crd(_) => None,
            Target::Namespaces(names) => Some(names.iter().cloned().collect()),
            Target::Keys(keys) => Some(keys.iter().filter_map(|key| namespace(layout, key)).collect()),
            Target::Prefix(prefix) if history::within(&[prefix_range(prefix)], layout.ranges()).is_empty() => {
                Some(Namespaces::new())
            }
            Target::Prefix(prefix) => namespace(layout, prefix).map(|name| [name].into()),
            Target::Release(release) if !release.namespace.is_empty() => {
                Some([Bytes::from(release.namespace.clone())].into())
            }
            Target::Release(release) => {
                let mut found = Namespaces::new();
                for range in history::within(&self.query.ranges, layout.ranges_of(&["configmaps", "secrets"])) {
                    let filter = Filter { key_contains: RECORD_PREFIX.into(), ..Filter::default() };
                    let read = self.past.each_filtered_change(self.query.keys_only_request(range), filter, |change| {
                        let key = change.kv.unwrap_or_default().key;
                        let record = layout.name(&key).and_then(|name| name.helm_record());
                        found.extend(namespace(layout, &key).filter(|_| record.is_some_and(|it| release.is(&it.0))));
                    });
                    read.await?;
                }
                Some(found)
            }
            Target::Deletions => self.of_ids(&restore.deletions).await?,
        })
    }

    /// The namespaces of the keys that these revisions changed; `None` if the history lacks one of the revisions.
    async fn of_ids(&self, ids: &[i64]) -> Result<Option<Namespaces>, UndoError> {
        let layout = self.query.layout;
        let mut found = Namespaces::new();
        for id in ids {
            let at = history::revision(*id);
            if *id <= 0 || self.resolve(at).await?.is_none() {
                return Ok(None);
            }
            for (key, range_end) in self.objects() {
                let request = ChangesRequest { key, range_end, from: Some(at), to: Some(at), keys_only: true };
                let add = |change: Change| found.extend(change.kv.and_then(|kv| namespace(layout, &kv.key)));
                self.past.each_change(request, add).await?;
            }
        }
        Ok(Some(found))
    }

    /// Adds the namespaces in which an object was removed or marked for deletion during a period, unless its key shows
    /// that this is routine.
    async fn add_affected(&self, period: &Period, namespaces: &mut Namespaces) -> Result<(), UndoError> {
        let layout = self.query.layout;
        let from = Moment { revision: 0, time: (*period.start()).max(1) };
        // The revision at a time may lack the last changes before it.
        let end = self.resolve(Moment { revision: 0, time: period.end() + PAUSE }).await?;
        let to = end.into_iter().chain(self.query.to).map(|it| it.revision).min().map(history::revision);
        let mut reads = all_tombstones(&history::within(&self.query.ranges, layout.ranges_of(&["pods"])));
        for range in history::without(&self.objects(), layout.ranges_of(BUSY)) {
            reads.push((range, Filter::default()));
        }
        let mut updated = BTreeMap::new();
        for ((key, range_end), filter) in reads {
            let request = ChangesRequest { key, range_end, from: Some(from), to, keys_only: true };
            let read = self.past.each_filtered_change(request, filter, |change| {
                let Some(kv) = change.kv.as_ref().filter(|kv| change.deleted || kv.version > 1) else { return };
                if history::is_before(&change, from.time) || layout.name(&kv.key).is_none_or(|name| name.is_routine()) {
                    return;
                }
                if change.deleted {
                    namespaces.extend(namespace(layout, &kv.key));
                } else {
                    updated.entry(Bytes::copy_from_slice(&kv.key)).or_insert(kv.create_revision);
                }
            });
            read.await?;
        }
        for (key, created) in updated {
            let Some(name) = namespace(layout, &key).filter(|name| !namespaces.contains(name)) else { continue };
            if !self.has_stayed(key, created).await? {
                namespaces.insert(name);
            }
        }
        Ok(())
    }

    /// Whether the object that was created at a revision still exists, and is not being deleted.
    async fn has_stayed(&self, key: Bytes, created: i64) -> Result<bool, UndoError> {
        let mut current = None;
        self.past.each_last_key((key, Bytes::new()), self.query.to, |kv| current = Some(kv)).await?;
        Ok(current.is_some_and(|kv| kv.create_revision == created && !is_ending(self.query.layout, &kv)))
    }

    /// The ranges of the objects that the query covers.
    fn objects(&self) -> Vec<Range> {
        history::within(&self.query.ranges, history::object_ranges(self.query.layout))
    }

    /// `None` if the history does not have the moment.
    async fn resolve(&self, at: Moment) -> Result<Option<Moment>, UndoError> {
        match self.past.resolve(&self.query.ranges[0].0, at).await {
            Err(UndoError::History(error)) if matches!(error.code(), Code::OutOfRange | Code::FailedPrecondition) => {
                Ok(None)
            }
            found => found.map(Some),
        }
    }
}

fn namespace(layout: &Layout, key: &[u8]) -> Option<Bytes> {
    layout.name(key)?.namespace.map(Bytes::copy_from_slice)
}

/// The period in which removals may belong to these deletions, or be offered with them; `None` if there is no deletion.
fn period(layout: &Layout, deletions: &[Deletion]) -> Option<Period> {
    let end = |deletion: &Deletion| {
        // Any cluster-scoped object can own objects in all namespaces. A volume only follows its claim.
        let is_global_owner = |(key, member): (&Bytes, &Member)| {
            !member.is_generated
                && layout.name(key).is_some_and(|name| name.namespace.is_none() && name.resource != VOLUMES)
        };
        let may_go_on = matches!(deletion.subject, Subject::Release(_)) || deletion.members.iter().any(is_global_owner);
        deletion.ended + if may_go_on { MAX_DELETION_MILLIS } else { NEARBY_MILLIS }
    };
    Some(deletions.iter().map(|it| it.time - NEARBY_MILLIS).min()?..=deletions.iter().map(end).max()?)
}
