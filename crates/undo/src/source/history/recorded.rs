//! A history in memory: a part of an archive, or that of a test.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use dolmen_admin::history::Filter;
use dolmen_client::history::{Change, ChangesRequest, Gap, Moment};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_types::KeyRange;

use super::{HistoryReader, Range};
use crate::error::UndoError;
use crate::layout::Layout;
use crate::source::live::Resources;

/// Changes in the order of their revisions.
#[derive(Default)]
pub struct Recorded {
    pub changes: Vec<Change>,
    /// Changes before this revision are no longer listed.
    pub floor: i64,
    /// The revisions whose values are treated as dropped, as a member's history drops old values to save space.
    pub thinned: Vec<i64>,
}

impl Recorded {
    /// Puts a value, or deletes the key. `~` stands for `/registry/`.
    #[cfg(test)]
    pub fn write(&mut self, second: i64, key: &str, value: Option<String>, lease: i64) {
        let (key, mod_revision) = (Bytes::from(key.replace('~', "/registry/")), self.changes.len() as i64 + 1);
        let last = self.all().rfind(|(_, kv)| kv.key == key).filter(|(change, _)| !change.deleted).map(|(_, kv)| kv);
        let (create_revision, version) = last.map_or((mod_revision, 1), |kv| (kv.create_revision, kv.version + 1));
        let (deleted, value) = (value.is_none(), value.unwrap_or_default().into());
        let kv = KeyValue { key, value, create_revision, mod_revision, version, lease };
        self.changes.push(Change { kv: Some(kv), deleted, time: second * 1000, ..Change::default() });
    }

    /// Attributes the last change to an undo run.
    #[cfg(test)]
    pub fn by_undo(&mut self) {
        self.changes.last_mut().expect("a change").author.get_or_insert_default().undo_run = 1;
    }

    fn revision_at(&self, Moment { revision, time }: Moment) -> i64 {
        let made = self.changes.iter().rfind(|change| (1..=time).contains(&change.time));
        made.and_then(|change| change.kv.as_ref()).map_or(revision, |kv| kv.mod_revision)
    }

    fn all(&self) -> impl DoubleEndedIterator<Item = (&Change, &KeyValue)> {
        self.changes.iter().filter_map(|change| Some((change, change.kv.as_ref()?)))
    }

    fn state(&self, range: &KeyRange, revision: i64) -> impl Iterator<Item = KeyValue> {
        let until = self.all().take_while(|(_, kv)| kv.mod_revision <= revision);
        let last: BTreeMap<_, _> = until.filter(|(_, kv)| range.contains(&kv.key)).map(|it| (&it.1.key, it)).collect();
        last.into_values().filter(|(change, _)| !change.deleted).map(|(_, kv)| kv.clone())
    }
}

fn contains(key: &[u8], Filter { key_contains, .. }: &Filter) -> bool {
    key_contains.is_empty() || key.windows(key_contains.len()).any(|part| part == key_contains)
}

impl HistoryReader for Recorded {
    async fn each_known_key(
        &self,
        range: (Bytes, Bytes),
        filter: Filter,
        at: Moment,
        visit: impl FnMut(KeyValue),
    ) -> Result<(Moment, Vec<Gap>), UndoError> {
        let newest = self.all().next_back().map_or(0, |(_, kv)| kv.mod_revision);
        let revision = if at == Moment::default() { newest } else { self.revision_at(at) };
        let range = KeyRange::parse(range.0, range.1);
        let found = self.state(&range, revision).filter(|kv| contains(&kv.key, &filter));
        let (thinned, known): (Vec<_>, Vec<_>) = found.partition(|kv| self.thinned.contains(&kv.mod_revision));
        known.into_iter().for_each(visit);
        let gaps = thinned.into_iter().map(|kv| Gap { key: kv.key, ..Gap::default() }).collect();
        Ok((Moment { revision, time: 0 }, gaps))
    }

    async fn resources(&self, layout: &Layout, _: i64) -> Result<Option<Resources>, UndoError> {
        let mut resources = Resources::default();
        self.all().for_each(|(_, kv)| resources.add(layout, kv));
        Ok(Some(resources))
    }

    async fn search_skipped(
        &self,
        range: Range,
        revision: i64,
        mut visit: impl FnMut(KeyValue) -> ControlFlow<()>,
    ) -> Result<(), UndoError> {
        self.each_last_key(range, Some(super::revision(revision)), |kv| _ = visit(kv)).await
    }

    async fn each_filtered_change(
        &self,
        request: ChangesRequest,
        filter: Filter,
        mut visit: impl FnMut(Change),
    ) -> Result<bool, UndoError> {
        let range = KeyRange::parse(request.key, request.range_end);
        let first = request.from.map_or(self.floor, |from| self.revision_at(from));
        let revisions = first..=request.to.map_or(i64::MAX, |to| self.revision_at(to));
        let mut is_complete = true;
        for (change, kv) in self.all() {
            let is_wanted =
                range.contains(&kv.key) && contains(&kv.key, &filter) && (change.deleted || !filter.deletions_only);
            if !is_wanted || !revisions.contains(&kv.mod_revision) {
                continue;
            }
            if self.thinned.contains(&kv.mod_revision) {
                is_complete = false;
            } else {
                let value = if request.keys_only { Bytes::new() } else { kv.value.clone() };
                visit(Change { kv: Some(KeyValue { value, ..kv.clone() }), ..change.clone() });
            }
        }
        Ok(is_complete)
    }
}

/// The result of reading from a [`Recorded`], which neither waits nor fails.
pub fn expect_ready<T>(read: impl Future<Output = Result<T, UndoError>>) -> T {
    now(read).expect("a history in memory has no errors")
}

/// The result of reading from memory or from a file, which never waits.
pub fn now<T>(read: impl Future<Output = T>) -> T {
    let Poll::Ready(result) = pin!(read).poll(&mut Context::from_waker(Waker::noop())) else {
        panic!("a history in memory or in a file must not block")
    };
    result
}
