//! A history in memory, for tests.

use std::collections::BTreeMap;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use dolmen_client::history::{Change, ChangesRequest, Gap, Moment};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_types::KeyRange;

use super::{Filter, Past};
use crate::undo::UndoError;

/// One change for each revision, from 1.
#[derive(Default)]
pub struct Recorded {
    pub changes: Vec<Change>,
    /// Changes before this revision are no longer listed.
    pub floor: i64,
    /// The values of these revisions were thinned out.
    pub thinned: Vec<i64>,
}

impl Recorded {
    /// Puts a value, or deletes the key. `~` stands for `/registry/`.
    pub fn write(&mut self, second: i64, key: &str, value: Option<String>, lease: i64) {
        let (key, mod_revision) = (Bytes::from(key.replace('~', "/registry/")), self.changes.len() as i64 + 1);
        let last = self.state(mod_revision).remove(&key);
        let (create_revision, version) = last.map_or((mod_revision, 1), |kv| (kv.create_revision, kv.version + 1));
        let (deleted, value) = (value.is_none(), value.unwrap_or_default().into());
        let kv = KeyValue { key, value, create_revision, mod_revision, version, lease };
        self.changes.push(Change { kv: Some(kv), deleted, time: second * 1000, value_size: 0 });
    }

    fn revision_at(&self, Moment { revision, time }: Moment) -> i64 {
        let made = self.changes.iter().rposition(|change| (1..=time).contains(&change.time));
        made.map_or(revision, |at| at as i64 + 1)
    }

    fn state(&self, revision: i64) -> BTreeMap<Bytes, KeyValue> {
        let mut keys = BTreeMap::new();
        for change in self.changes.iter().take(revision as usize) {
            let kv = change.kv.clone().unwrap_or_default();
            if change.deleted {
                keys.remove(&kv.key);
            } else {
                keys.insert(kv.key.clone(), kv);
            }
        }
        keys
    }
}

fn contains(key: &[u8], Filter { key_contains, .. }: &Filter) -> bool {
    key_contains.is_empty() || key.windows(key_contains.len()).any(|part| part == key_contains)
}

impl Past for Recorded {
    async fn each_known_key(
        &self,
        range: (Bytes, Bytes),
        filter: Filter,
        at: Moment,
        visit: impl FnMut(KeyValue),
    ) -> Result<(Moment, Vec<Gap>), UndoError> {
        let revision = if at.revision == 0 { self.changes.len() as i64 } else { at.revision };
        let range = KeyRange::parse(range.0, range.1);
        let found =
            self.state(revision).into_values().filter(|kv| range.contains(&kv.key) && contains(&kv.key, &filter));
        let (thinned, known): (Vec<_>, Vec<_>) = found.partition(|kv| self.thinned.contains(&kv.mod_revision));
        known.into_iter().for_each(visit);
        let gaps = thinned.into_iter().map(|kv| Gap { key: kv.key, ..Gap::default() }).collect();
        Ok((Moment { revision, time: 0 }, gaps))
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
        for mut change in self.changes.iter().cloned() {
            let kv = change.kv.get_or_insert_default();
            if request.keys_only {
                kv.value.clear();
            }
            let is_wanted =
                range.contains(&kv.key) && contains(&kv.key, &filter) && (change.deleted || !filter.deletions_only);
            if !is_wanted || !revisions.contains(&kv.mod_revision) {
                continue;
            }
            if self.thinned.contains(&kv.mod_revision) {
                is_complete = false;
            } else {
                visit(change);
            }
        }
        Ok(is_complete)
    }
}

/// The result of reading from a [`Recorded`], which neither waits nor fails.
pub fn at_once<T>(read: impl Future<Output = Result<T, UndoError>>) -> T {
    let Poll::Ready(result) = pin!(read).poll(&mut Context::from_waker(Waker::noop())) else { panic!("it waits") };
    result.expect("no error")
}
