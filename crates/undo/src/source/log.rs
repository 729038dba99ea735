//! The changes that etcd's own revisions show, in a running cluster or in a file.
//!
//! A [`Reader`] presents them as a history, so that deletions are found and chosen by the same rules as on Dolmen. etcd
//! records neither authors nor times; see [`Clock`] for what stands in for the times.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_admin::history::Filter;
use dolmen_client::Client;
use dolmen_client::history::{Change, ChangesRequest, Gap, Moment};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_types::KeyRange;

use crate::clock::Clock;
use crate::error::UndoError;
use crate::layout::{Layout, deletion_cascades, is_record};
use crate::object::Object;
use crate::source::database::{Database, Position};
use crate::source::history::{self, Coverage, HistoryReader, Range};
use crate::source::live::Live;

/// Of a file, only this many consecutive updates of a key are kept, so that memory does not grow with their number.
const KEPT_UPDATES: usize = 17;
/// The time that one renewal stands for: Kubernetes' controllers renew their Leases that often, and others less often.
const RENEWAL_MILLIS: i64 = 2_000;
/// A Lease with fewer writes is not known to be renewed.
const MIN_RENEWALS: usize = 3;
/// The time at which the searched revisions begin. Earlier changes have the time 0, and so are long ago.
const START_MILLIS: i64 = 3_600_000;

/// What a change wrote.
pub(crate) enum Content {
    Deleted,
    Value(Bytes),
    InFile(Position),
}

struct Record {
    revision: i64,
    created: i64,
    version: i64,
    lease: i64,
    is_marked: bool,
    content: Content,
}

impl Record {
    fn is_deleted(&self) -> bool {
        matches!(self.content, Content::Deleted)
    }

    fn is_deleting(&self) -> bool {
        self.is_marked || self.is_deleted()
    }
}

/// The known changes of keys.
#[derive(Default)]
pub(crate) struct Log {
    records: BTreeMap<Bytes, Vec<Record>>,
    /// The known versions of each of Kubernetes' Leases, by revision.
    renewals: BTreeMap<Bytes, BTreeMap<i64, i64>>,
}

impl Log {
    /// Adds a change, in any order.
    pub fn add(&mut self, layout: &Layout, kv: &KeyValue, content: Content) {
        let is_trimmed = matches!(content, Content::InFile(_)) && !is_record(&kv.key);
        let record = Record {
            revision: kv.mod_revision,
            created: kv.create_revision,
            version: kv.version,
            lease: kv.lease,
            is_marked: Object::is_terminating(layout, kv),
            content,
        };
        // Copy the key, because it may share a buffer with the value and keep that in memory.
        let records = self.records.entry(Bytes::copy_from_slice(&kv.key)).or_insert_with(|| Vec::with_capacity(1));
        match records.binary_search_by_key(&record.revision, |known| known.revision) {
            Ok(at) => records[at] = record,
            Err(at) => records.insert(at, record),
        }
        if let Some(at) = records.len().checked_sub(KEPT_UPDATES + 1).filter(|_| is_trimmed)
            && records[at..].iter().all(|it| it.version > 1 && !it.is_deleting())
            && at > 0
        {
            records.remove(at);
        }
    }

    /// Adds a change of a running etcd. That of a deletion has no version.
    pub fn add_event(&mut self, layout: &Layout, kv: &KeyValue) {
        let content = if kv.version == 0 { Content::Deleted } else { Content::Value(kv.value.clone()) };
        self.add(layout, kv, content);
    }

    /// Counts a change if it renews a Lease.
    pub fn note_renewal(&mut self, layout: &Layout, kv: &KeyValue) {
        if kv.version > 1 && layout.name(&kv.key).is_some_and(|name| matches!(name.resource, "leases" | "masterleases"))
        {
            self.renewals.entry(Bytes::copy_from_slice(&kv.key)).or_default().insert(kv.mod_revision, kv.version);
        }
    }

    /// The Lease whose renewals stand in for the time.
    pub fn clock_key(&self) -> Option<&Bytes> {
        let renewed = self.renewals.iter().filter(|(_, versions)| versions.len() >= MIN_RENEWALS);
        renewed.max_by_key(|(_, versions)| versions.len()).map(|(key, _)| key)
    }

    /// The revisions that removed a key, or wrote one that is marked for deletion.
    pub fn deleting_revisions(&self) -> BTreeSet<i64> {
        self.records.values().flatten().filter(|it| it.is_deleting()).map(|it| it.revision).collect()
    }

    /// The first known revision of a key's last deletion.
    pub fn last_deletion(&self, key: &[u8]) -> Option<i64> {
        let mut records = self.records.get(key)?.iter().rev().skip_while(|it| !it.is_deleting());
        let last = records.next()?;
        Some(records.take_while(|it| it.is_marked).last().unwrap_or(last).revision)
    }

    /// Forgets the keys that were deleted up to a revision. A compaction removes their records only after a while.
    pub fn compact(&mut self, revision: i64) {
        self.records.retain(|_, records| {
            let last = records.iter().rposition(|it| it.is_deleted() && it.revision <= revision);
            records.drain(..last.map_or(0, |at| at + 1));
            !records.is_empty()
        });
    }

    /// The deleted or terminating keys whose creation is not in the log, each with the revision of its first change.
    pub fn begun_earlier(&self) -> impl Iterator<Item = (&Bytes, i64)> {
        let deleting = self.records.iter().filter(|(_, records)| records.iter().any(Record::is_deleting));
        deleting.filter(|(_, records)| records[0].version != 1).map(|(key, records)| (key, records[0].revision))
    }

    /// The position of a key's last version up to a revision that is not marked for deletion.
    pub fn position(&self, key: &[u8], revision: i64) -> Option<Position> {
        let earlier = self.records.get(key)?.iter().rev().skip_while(|it| it.revision > revision);
        let mut versions = earlier.take_while(|it| !it.is_deleted());
        match versions.clone().find(|it| !it.is_marked).or_else(|| versions.next())?.content {
            Content::InFile(position) => Some(position),
            Content::Deleted | Content::Value(_) => None,
        }
    }

    /// `oldest` and `searched_after`: see [`Coverage`].
    pub fn reader<'a>(&'a self, layout: &'a Layout, store: Store<'a>, oldest: i64, searched_after: i64) -> Reader<'a> {
        let (mut ticks, mut renewals, mut previous) = (Vec::new(), 0, i64::MAX);
        for (&revision, &version) in self.clock_key().into_iter().flat_map(|key| &self.renewals[key]) {
            // The versions also count the renewals that were not read. They begin anew if the Lease is recreated.
            renewals += (version - std::mem::replace(&mut previous, version)).max(1);
            ticks.push((revision, renewals));
        }
        let clock = if ticks.is_empty() { Clock::None } else { Clock::Renewals };
        let coverage = Coverage { clock, oldest, searched_after, start_time: 0 };
        let mut reader = Reader { log: self, layout, store, ticks, coverage };
        reader.coverage.start_time = reader.time(searched_after + 1);
        reader
    }

    fn range(&self, (start, end): Range) -> impl Iterator<Item = (&Bytes, &Vec<Record>)> {
        let range = KeyRange::parse(start.clone(), end);
        self.records.range(start..).take_while(move |(key, _)| range.contains(key))
    }
}

/// Where the values are that a [`Log`] does not hold.
#[derive(Clone, Copy)]
pub(crate) enum Store<'a> {
    Etcd(&'a Client),
    File(&'a Database),
    /// The log has all changes with their values.
    #[cfg(test)]
    Memory,
}

/// A [`Log`] as a history. Of a file, it reads values only for the keys that tell something about a deletion.
pub(crate) struct Reader<'a> {
    log: &'a Log,
    layout: &'a Layout,
    store: Store<'a>,
    /// The revisions at which the clock advances, each with the number of renewals until then.
    ticks: Vec<(i64, i64)>,
    coverage: Coverage,
}

impl Reader<'_> {
    /// The estimated time of a revision; 0 if there is no estimate.
    pub fn time(&self, revision: i64) -> i64 {
        if self.ticks.is_empty() || revision <= self.coverage.searched_after {
            return 0;
        }
        let passed = &self.ticks[..self.ticks.partition_point(|(tick, _)| *tick <= revision)];
        START_MILLIS + RENEWAL_MILLIS * passed.last().map_or(0, |(_, renewals)| *renewals)
    }

    fn needs_values(&self, key: &[u8], records: &[Record]) -> bool {
        !matches!(self.store, Store::File(_))
            || is_record(key)
            || records.iter().any(Record::is_deleting)
            || self.layout.name(key).is_some_and(|name| deletion_cascades(&name))
    }

    fn key_value(&self, key: &Bytes, record: &Record, with_value: bool) -> Result<KeyValue, UndoError> {
        let value = match (&record.content, self.store) {
            (Content::Value(value), _) if with_value => value.clone(),
            (Content::InFile(position), Store::File(database)) if with_value => database.get(position)?.value,
            _ => Bytes::new(),
        };
        let Record { revision: mod_revision, created: create_revision, version, lease, .. } = *record;
        Ok(KeyValue { key: key.clone(), value, create_revision, mod_revision, version, lease })
    }
}

impl HistoryReader for Reader<'_> {
    fn coverage(&self) -> Coverage {
        self.coverage
    }

    async fn each_known_key(
        &self,
        range: Range,
        filter: Filter,
        at: Moment,
        mut visit: impl FnMut(KeyValue),
    ) -> Result<(Moment, Vec<Gap>), UndoError> {
        if let Store::Etcd(client) = self.store {
            return Live::new(client).each_known_key(range, filter, at, visit).await;
        }
        for (key, records) in self.log.range(range) {
            let last = records.iter().rfind(|it| at.revision == 0 || it.revision <= at.revision);
            if let Some(record) = last.filter(|it| !it.is_deleted()) {
                visit(self.key_value(key, record, true)?);
            }
        }
        Ok((history::revision(at.revision), Vec::new()))
    }

    /// Visits only the keys of the log: reading all others would load etcd too much.
    async fn each_last_key(
        &self,
        range: Range,
        _: Option<Moment>,
        mut visit: impl FnMut(KeyValue),
    ) -> Result<(), UndoError> {
        for (key, records) in self.log.range(range) {
            if let Some(record) = records.last().filter(|it| !it.is_deleted()) {
                visit(self.key_value(key, record, self.needs_values(key, records))?);
            }
        }
        Ok(())
    }

    async fn each_filtered_change(
        &self,
        request: ChangesRequest,
        filter: Filter,
        mut visit: impl FnMut(Change),
    ) -> Result<bool, UndoError> {
        let revisions = request.from.map_or(0, |it| it.revision)..=request.to.map_or(i64::MAX, |it| it.revision);
        let is_wanted = |it: &&Record| revisions.contains(&it.revision) && (it.is_deleted() || !filter.deletions_only);
        let mut changes = Vec::new();
        for (key, records) in self.log.range((request.key, request.range_end)) {
            let with_value = !request.keys_only && self.needs_values(key, records);
            changes.extend(records.iter().filter(is_wanted).map(|record| (key, record, with_value)));
        }
        changes.sort_by_key(|(_, record, _)| record.revision);
        for (key, record, with_value) in changes {
            let kv = self.key_value(key, record, with_value)?;
            visit(Change {
                deleted: record.is_deleted(),
                time: self.time(record.revision),
                value_size: kv.value.len() as _,
                kv: Some(kv),
                ..Change::default()
            });
        }
        Ok(true)
    }
}
