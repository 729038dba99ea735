//! Summarizes a period of the history, to find the moment to restore: changes by minute, and every deletion.

use std::collections::BTreeMap;

use bytes::Bytes;
use dolmen_client::Client;
use dolmen_client::history::{ChangesRequest, Moment};

use super::deletions::{self, Deletion, Finder};
use super::layout::{Layout, NAMESPACES, Name};
use super::request::Target;
use super::{UndoError, history};

/// Number of keys from which a deletion counts as a mass deletion.
const MANY: usize = 20;
const MINUTE: i64 = 60_000;

/// One deletion, or the other changes of a minute.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Point {
    /// The time and revision of the first change.
    pub time: i64,
    pub revision: i64,
    pub puts: usize,
    pub deletes: usize,
    /// For a deletion, the last revision before it began.
    pub before: Option<i64>,
    /// The key of the namespace or CRD that was deleted.
    pub container: Option<Bytes>,
    /// The first key of a deletion.
    subject: Bytes,
    /// Number of changes by namespace or folder.
    groups: BTreeMap<Bytes, usize>,
}

impl Point {
    pub fn is_mass_delete(&self) -> bool {
        self.before.is_some() && self.deletes >= MANY
    }

    /// The narrowest target of an undo that covers this deletion.
    pub fn target(&self, layout: &Layout) -> Target {
        let name = layout.name(&self.subject);
        match name {
            Some(name) if self.container.is_some() && name.resource != NAMESPACES => Target::Crd(name.name.into()),
            _ if self.container.is_none() && self.deletes == 1 => Target::Key(self.subject.to_vec()),
            Some(Name { namespace: Some(namespace), .. }) => Target::Namespace(namespace.into()),
            _ => {
                let common = |a: &[u8], b: &[u8]| a.iter().zip(b).take_while(|(a, b)| a == b).count();
                let len = self.groups.keys().map(|group| common(group, &self.subject)).min().unwrap_or(0);
                Target::Prefix(history::folder(&self.subject[..len]).into())
            }
        }
    }

    /// The namespace or folder with the most changes.
    pub fn most_changed(&self) -> &[u8] {
        let most = self.groups.iter().max_by_key(|(_, count)| **count).map(|(group, _)| group);
        most.or(self.container.as_ref()).map_or(&[], |group| group)
    }
}

/// The points between two times, in the order of their revisions.
///
/// # Errors
/// No permission to read all keys; a connection error.
pub async fn between(client: &Client, layout: &Layout, from: i64, to: i64) -> Result<Vec<Point>, UndoError> {
    let moment = |time: i64| Some(Moment { revision: 0, time: time.max(1) });
    let all = Bytes::from_static(&[0]);
    let request =
        ChangesRequest { key: all.clone(), range_end: all, from: moment(from), to: moment(to), keys_only: true };
    let (mut finder, mut minutes) = (Finder::new(layout), BTreeMap::<i64, Point>::new());
    finder.by_namespace = true;
    let mut count = |key: &[u8], revision: i64, time: i64, deleted: bool| {
        let point = minutes.entry(time / MINUTE).or_insert_with(|| Point { time, revision, ..Point::default() });
        (point.revision, point.time) = (point.revision, point.time).min((revision, time));
        *(if deleted { &mut point.deletes } else { &mut point.puts }) += 1;
        *point.groups.entry(deletions::group(layout, key)).or_default() += 1;
    };
    history::each_change(client, request, |change| {
        if !history::is_before(&change, from) && !finder.add(&change) {
            let kv = change.kv.unwrap_or_default();
            count(&kv.key, kv.mod_revision, change.time, change.deleted);
        }
    })
    .await?;
    let found = finder.finish(client).await?;
    for (key, revision, time) in found.routine {
        count(&key, revision, time, true);
    }
    let mut points: Vec<Point> = minutes.into_values().chain(of_deletions(found.deletions)).collect();
    points.sort_by_key(|point| point.revision);
    Ok(points)
}

/// Small deletions in the same folders within a minute share a point, so that a busy queue does not hide the others.
fn of_deletions(deletions: Vec<Deletion>) -> impl Iterator<Item = Point> {
    let (mut merged, mut small) = (Vec::<Deletion>::new(), BTreeMap::<_, usize>::new());
    for deletion in deletions {
        let place = (deletion.time / MINUTE, deletion.groups.keys().cloned().collect::<Vec<_>>());
        let is_small = !deletion.is_container && deletion.keys < MANY;
        let at = if is_small { *small.entry(place).or_insert(merged.len()) } else { merged.len() };
        match merged.get_mut(at) {
            Some(first) => first.join(deletion),
            None => merged.push(deletion),
        }
    }
    merged.into_iter().map(|Deletion { before, time, keys, subject, is_container, groups, .. }| Point {
        time,
        revision: before + 1,
        puts: 0,
        deletes: keys,
        before: Some(before),
        container: is_container.then(|| subject.clone()),
        subject,
        groups,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_covers_the_deletion() {
        let layout = Layout::default();
        let target = |keys: &[&'static str], is_container: bool| {
            let groups = keys.iter().map(|key| (deletions::group(&layout, key.as_bytes()), 1)).collect();
            let (subject, deletes) = (Bytes::from(keys[0]), keys.len());
            let container = is_container.then(|| subject.clone());
            Point { subject, deletes, container, groups, ..Point::default() }.target(&layout)
        };
        assert_eq!(target(&["/app/a"], false), Target::Key("/app/a".into()));
        assert_eq!(target(&["/app/db/a", "/app/dns/b"], false), Target::Prefix("/app/".into()));
        assert_eq!(target(&["a", "/b/c"], false), Target::Prefix(Vec::new()));
        assert_eq!(target(&["/registry/namespaces/shop"], true), Target::Namespace("shop".into()));
        let objects = ["/registry/secrets/shop/a", "/registry/configmaps/shop/b"];
        assert_eq!(target(&objects, false), Target::Namespace("shop".into()));
        let crd = "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.org";
        assert_eq!(target(&[crd], true), Target::Crd("widgets.example.org".into()));
    }
}
