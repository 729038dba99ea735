//! Summarizes a period of the history, to find the moment to restore: changes by minute, and every deletion.

use std::collections::BTreeMap;

use bytes::Bytes;
use dolmen_client::Client;
use dolmen_client::history::{ChangesRequest, Moment};
use dolmen_types::marks::MARK_MILLIS;

use super::deletions::{self, Deletion, Finder, Found};
use super::history::Past;
use super::layout::{Layout, NAMESPACES, Name};
use super::request::Target;
use super::{UndoError, history};

/// Number of keys from which a deletion counts as a mass deletion.
const MANY: usize = 20;
const MINUTE: i64 = 60_000;
/// How much is read before a period at first, for the beginnings of its deletions. Twice a pod's default grace period.
const MARGIN: i64 = MINUTE;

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

/// The points between two times, in the order of their revisions. A deletion that began earlier and reaches into the
/// period is shown from its beginning.
///
/// # Errors
/// No permission to read all keys; a connection error.
pub async fn between(client: &Client, layout: &Layout, from: i64, to: i64) -> Result<Vec<Point>, UndoError> {
    find(client, layout, from, to).await
}

async fn find(past: &impl Past, layout: &Layout, from: i64, to: i64) -> Result<Vec<Point>, UndoError> {
    let mut margin = MARGIN;
    loop {
        let start = from.saturating_sub(margin).max(1);
        let (mut points, deletions) = read(past, layout, start, from, to).await?;
        let may_be_cut = |deletion: &Deletion| deletion.time.abs_diff(start) <= deletions::PAUSE as u64 + MARK_MILLIS;
        if start == 1 || !deletions.iter().any(may_be_cut) {
            points.extend(of_deletions(deletions));
            points.sort_by_key(|point| point.revision);
            return Ok(points);
        }
        margin = margin.saturating_mul(4);
    }
}

/// Reads the changes from `start` on. Returns the minutes of the period, and the deletions that reach into it.
async fn read(
    past: &impl Past,
    layout: &Layout,
    start: i64,
    from: i64,
    to: i64,
) -> Result<(Vec<Point>, Vec<Deletion>), UndoError> {
    let moment = |time: i64| Some(Moment { revision: 0, time: time.max(1) });
    let all = Bytes::from_static(&[0]);
    let request =
        ChangesRequest { key: all.clone(), range_end: all, from: moment(start), to: moment(to), keys_only: true };
    let (mut finder, mut minutes) = (Finder::new(layout), BTreeMap::<i64, Point>::new());
    finder.by_namespace = true;
    let count = |minutes: &mut BTreeMap<i64, Point>, key: &[u8], revision: i64, time: i64, deleted: bool| {
        let point = minutes.entry(time / MINUTE).or_insert_with(|| Point { time, revision, ..Point::default() });
        (point.revision, point.time) = (point.revision, point.time).min((revision, time));
        *(if deleted { &mut point.deletes } else { &mut point.puts }) += 1;
        *point.groups.entry(deletions::group(layout, key)).or_default() += 1;
    };
    let mut before_period = 0;
    past.each_change(request, |change| {
        let is_removal = !history::is_before(&change, start) && finder.add(&change);
        let Some(kv) = &change.kv else { return };
        if history::is_before(&change, from) {
            before_period = kv.mod_revision;
            // Changes without a time that came earlier are before the period too.
            minutes.clear();
        } else if !is_removal {
            count(&mut minutes, &kv.key, kv.mod_revision, change.time, change.deleted);
        }
    })
    .await?;
    let Found { mut deletions, routine } = finder.finish(past).await?;
    for (key, revision, time) in routine.into_iter().filter(|(_, revision, _)| *revision > before_period) {
        count(&mut minutes, &key, revision, time, true);
    }
    deletions.retain(|deletion| deletion.last > before_period);
    Ok((minutes.into_values().collect(), deletions))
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
    use crate::undo::history::recorded::{Recorded, at_once};

    /// For each point between two seconds: the revision before it if it is a deletion, its puts and its deletes.
    fn points(past: &Recorded, from: i64, to: i64) -> Vec<(Option<i64>, usize, usize)> {
        let points = at_once(find(past, &Layout::default(), from * 1000, to * 1000));
        points.iter().map(|point| (point.before, point.puts, point.deletes)).collect()
    }

    #[test]
    fn a_deletion_that_reaches_into_the_period_is_shown_from_its_beginning() {
        let mut past = Recorded::default();
        (0..200).for_each(|key| past.write(100, &format!("/m/{key}"), Some("v".into()), 0));
        // Ten minutes, from second 10,000 to 10,597.
        (0..200).for_each(|key| past.write(10_000 + key * 3, &format!("/m/{key}"), None, 0));
        for from in [9_000, 10_010, 10_300, 10_597] {
            assert_eq!(points(&past, from, 11_000), [(Some(200), 0, 200)], "{from}");
        }
        assert_eq!(points(&past, 10_598, 11_000), []);
    }

    #[test]
    fn a_queue_in_another_folder_does_not_split_a_deletion() {
        let mut past = Recorded::default();
        (0..100).for_each(|key| past.write(100, &format!("/m/{key}"), Some("v".into()), 0));
        for key in 0..100 {
            past.write(10_000 + key, &format!("/m/{key}"), None, 0);
            past.write(10_000 + key, &format!("/queue/{key}"), Some("v".into()), 0);
            past.write(10_000 + key, &format!("/queue/{key}"), None, 0);
        }
        for from in [9_000, 10_050, 10_095] {
            let found = at_once(find(&past, &Layout::default(), from * 1000, 11_000_000));
            let of_folder = found.iter().filter(|point| point.groups.contains_key(&b"/m/"[..]));
            let of_folder: Vec<_> = of_folder.map(|point| (point.before, point.deletes)).collect();
            assert_eq!(of_folder, [(Some(100), 100)], "{from}");
        }
    }

    #[test]
    fn what_ended_before_the_period_is_left_out() {
        let mut past = Recorded::default();
        past.write(1_000, "/a", Some("v".into()), 0);
        past.write(0, "/without-a-time", Some("v".into()), 0);
        past.write(1_010, "/a", None, 0);
        past.write(1_020, "/leased", Some("v".into()), 7);
        past.write(1_040, "/leased", None, 0);
        past.write(1_041, "/b", Some("v".into()), 0);
        assert_eq!(points(&past, 1_030, 1_050), [(None, 1, 1)]);
    }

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
