//! Finds the deletions that matter to one request, without reading the objects of unrelated namespaces.
//!
//! The search begins with the cluster-scoped objects and the namespaces that the request names. A deletion can reach into
//! other namespaces, and the plan offers what was deleted around the same time. So each namespace in which something was
//! removed or marked for deletion in that period joins the search, until no further one does.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;
use dolmen_admin::history::{Filter, prefix_range};
use dolmen_client::Code;
use dolmen_client::history::{ChangesRequest, Moment};

use super::removals::{self, Part, Query, Tombstones};
use super::{MAX_DELETION_MILLIS, NEARBY_MILLIS, group};
use crate::clock::Clock;
use crate::deletion::{Deletion, Subject};
use crate::error::UndoError;
use crate::layout::Layout;
use crate::object::Object;
use crate::request::{Restore, Target};
use crate::source::history::{self, HistoryReader};
use crate::source::live::{Resources, resource_folder};

/// If namespaces still join after this many searches, the next one reads all of them.
const MAX_ROUNDS: usize = 4;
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
    let tombstones = removals::read_tombstones(past, query).await?;
    let mut resources = None;
    if past.coverage().clock == Clock::Wall {
        resources = past.resources(query.layout, query.to.map_or(0, |to| to.revision)).await?;
    }
    if let Some(resources) = &resources {
        let focus = Focus { past, query, tombstones: &tombstones, resources };
        if let Some(found) = focus.find(restore, meant).await? {
            return Ok(found);
        }
    }
    group(past, query, &tombstones, None).await
}

struct Focus<'a, R> {
    past: &'a R,
    query: &'a Query<'a>,
    tombstones: &'a Tombstones,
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
        let mut searched = None;
        for _ in 0..MAX_ROUNDS {
            let names = namespaces.iter().map(|name| &name[..]).collect();
            let part = Part { ranges: self.resources.ranges_in(&names), namespaces: &names };
            let found = group(self.past, self.query, self.tombstones, Some(&part)).await?;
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
                searched = Some(period);
            }
            if namespaces.len() == known {
                return Ok(Some(found));
            }
        }
        Ok(None)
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
                for range in layout.ranges_of(&["configmaps", "secrets"]) {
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

    /// The namespaces that may have the keys which these revisions removed or marked.
    async fn of_ids(&self, ids: &[i64]) -> Result<Option<Namespaces>, UndoError> {
        let mut found = Namespaces::new();
        for id in ids {
            let removed = Vec::from_iter(self.tombstones.all.keys().filter(|(_, revision)| revision == id));
            found.extend(removed.iter().filter_map(|(key, _)| namespace(self.query.layout, key)));
            if removed.is_empty() {
                let Some(at) = self.resolve(history::revision(*id)).await? else { return Ok(None) };
                self.add_marked(Moment { time: 0, ..at }, Some(Moment { time: 0, ..at }), &mut found).await?;
            }
        }
        Ok(Some(found))
    }

    /// Adds the namespaces in which an object was removed or marked for deletion during a period, unless its key shows
    /// that this is routine.
    async fn add_affected(&self, period: &Period, namespaces: &mut Namespaces) -> Result<(), UndoError> {
        let layout = self.query.layout;
        for removal in self.tombstones.all.values() {
            if removal.removed.is_some_and(|it| period.contains(&it.time))
                && layout.name(&removal.key).is_some_and(|name| !name.is_routine())
            {
                namespaces.extend(namespace(layout, &removal.key));
            }
        }
        let end = self.resolve(Moment { revision: 0, time: *period.end() }).await?.map(|it| it.revision);
        let to = end.into_iter().chain(self.query.to.map(|it| it.revision)).min().map(history::revision);
        self.add_marked(Moment { revision: 0, time: (*period.start()).max(1) }, to, namespaces).await
    }

    /// Adds the namespaces of the objects that were updated between two moments, and are now terminating or gone. Pods
    /// are left out, because they are most of a cluster's updates.
    async fn add_marked(&self, from: Moment, to: Option<Moment>, namespaces: &mut Namespaces) -> Result<(), UndoError> {
        let layout = self.query.layout;
        let is_quiet = |folder: &&[u8]| {
            let key = [*folder, b"namespace/name"].concat();
            layout.name(&key).is_some_and(|name| !matches!(name.resource, "events" | "leases" | "pods"))
        };
        // A resource that has lost all its objects is known only by its tombstones.
        let emptied = self
            .tombstones
            .all
            .keys()
            .filter(|(key, _)| layout.name(key).is_some_and(|name| name.namespace_key().is_some()));
        let folders = self.resources.namespaced().chain(emptied.map(|(key, _)| resource_folder(layout, key)));
        let mut updated = BTreeSet::new();
        for (key, range_end) in BTreeSet::from_iter(folders).into_iter().filter(is_quiet).map(prefix_range) {
            let request = ChangesRequest { key, range_end, from: Some(from), to, keys_only: true };
            self.past
                .each_change(request, |change| {
                    let is_update = !change.deleted && !history::is_before(&change, from.time);
                    let kv = change.kv.filter(|kv| is_update && kv.version > 1);
                    updated.extend(kv.map(|kv| (Bytes::copy_from_slice(&kv.key), kv.mod_revision)));
                })
                .await?;
        }
        let mut existing = BTreeSet::new();
        for (key, revision) in updated {
            if layout.name(&key).is_some_and(|name| name.is_routine()) {
                continue;
            }
            if self.tombstones.all.range((key.clone(), revision)..=(key.clone(), i64::MAX)).next().is_some() {
                namespaces.extend(namespace(layout, &key));
            } else {
                existing.insert(key);
            }
        }
        for key in existing {
            let Some(name) = namespace(layout, &key).filter(|name| !namespaces.contains(name)) else { continue };
            let mut is_marked = false;
            let visit = |kv| is_marked = Object::read(layout, &kv).is_some_and(|it| it.terminating || it.uninstalled);
            self.past.each_last_key((key, Bytes::new()), self.query.to, visit).await?;
            namespaces.extend(is_marked.then_some(name));
        }
        Ok(())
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
        let is_global_owner =
            |key: &Bytes| layout.name(key).is_some_and(|name| name.namespace.is_none() && name.crd_key().is_some());
        let may_go_on = matches!(deletion.subject, Subject::Release(_)) || deletion.members.keys().any(is_global_owner);
        deletion.ended + if may_go_on { MAX_DELETION_MILLIS } else { NEARBY_MILLIS }
    };
    Some(deletions.iter().map(|it| it.time - NEARBY_MILLIS).min()?..=deletions.iter().map(end).max()?)
}
