//! Purges: key ranges whose history was deleted on request.
//!
//! The request is an entry of the log, so a member that was away executes it later. Each member keeps it as a row in table
//! `Meta` until no restart can bring back a history that includes that time. After a restart, unfinished purges continue.
//! Every change of the rows is passed to the store, whose readers apply them.

use std::collections::BTreeSet;

use bytes::Bytes;
use dolmen_mvcc::{PurgeSet, Store};
use dolmen_proto::dolmen::v1::Purge;
use dolmen_proto::etcdserverpb::InternalPurgeRequest;
use dolmen_revlog::{Table, TableOp, Tables};
use dolmen_types::{Index, KeyRange, NEVER_COMPACTED};
use parking_lot::RwLock;
use prost::Message;

/// Prefix of the rows' keys, followed by the index of the entry as 8 bytes, big-endian. Never exported.
const PREFIX: &[u8] = b"dolmenPurge";

/// The purges that affect this member's history. Can be used on any thread.
#[derive(Debug, Default)]
pub struct Purges {
    rows: RwLock<Vec<Row>>,
}

#[derive(Debug)]
struct Row {
    key: Bytes,
    purge: Purge,
    /// Whether the purge was passed to the store.
    begun: bool,
}

impl Row {
    fn new(index: u64, purge: Purge) -> Self {
        Self { key: key_of(index), purge, begun: false }
    }

    fn op(&self) -> TableOp {
        TableOp { table: Table::Meta, key: self.key.clone(), value: Some(self.purge.encode_to_vec().into()) }
    }
}

fn keys_of(purge: &Purge) -> KeyRange {
    KeyRange::parse(purge.key.clone(), purge.range_end.clone())
}

/// Purges in the form in which readers apply them.
pub fn purge_set<'p>(purges: impl IntoIterator<Item = &'p Purge>) -> PurgeSet {
    let convert =
        |purge: &Purge| dolmen_mvcc::Purge { keys: keys_of(purge), revision: purge.revision, is_done: purge.done };
    purges.into_iter().map(convert).collect()
}

fn superseded(store: &Store) -> i64 {
    store.compact_revision().unwrap_or(NEVER_COMPACTED)
}

fn publish(rows: &[Row], store: &mut Store) {
    store.set_purges(purge_set(rows.iter().map(|row| &row.purge)));
}

impl Purges {
    /// The purges in the tables of a store.
    pub fn of(tables: &Tables) -> Self {
        let purges = Self::default();
        purges.load(tables);
        purges
    }

    /// All purges.
    pub fn list(&self) -> Vec<Purge> {
        self.rows.read().iter().map(|row| row.purge.clone()).collect()
    }

    /// Loads the purges from the tables. Invalid rows are ignored.
    pub(crate) fn load(&self, tables: &Tables) {
        let row = |key: Bytes| {
            let purge = Purge::decode(tables.get(Table::Meta, &key)?.clone()).ok()?;
            Some(Row { key, purge, begun: false })
        };
        *self.rows.write() = rows(tables).into_iter().filter_map(row).collect();
    }

    /// Adds the request of an entry, which purges what compactions have superseded so far.
    pub(crate) fn add(&self, index: Index, request: InternalPurgeRequest, store: &mut Store, ops: &mut Vec<TableOp>) {
        let InternalPurgeRequest { key, range_end } = request;
        let row = Row::new(index.get(), Purge { key, range_end, revision: superseded(store), done: false });
        ops.push(row.op());
        let mut rows = self.rows.write();
        rows.push(row);
        publish(&rows, store);
    }

    /// Adds the purges of other members that this one does not know. Those above its compact revision will come from the log.
    pub(crate) fn adopt(&self, others: Vec<Purge>, store: &mut Store, ops: &mut Vec<TableOp>) {
        let mut rows = self.rows.write();
        let what = |purge: &Purge| (keys_of(purge), purge.revision);
        let mut known: BTreeSet<_> = rows.iter().map(|row| what(&row.purge)).collect();
        // The entries of these purges are unknown, so use the first indexes that are not taken.
        let taken: BTreeSet<Bytes> = rows.iter().map(|row| row.key.clone()).collect();
        let free = (0..).filter(|index| !taken.contains(&key_of(*index)));
        let is_new = |other: &Purge| other.revision <= superseded(store) && known.insert(what(other));
        for (index, other) in free.zip(others.into_iter().filter(is_new)) {
            let row = Row::new(index, Purge { done: false, ..other });
            ops.push(row.op());
            rows.push(row);
        }
        publish(&rows, store);
    }

    /// Passes the loaded purges to the store. Those from revision `repeat_from` on are executed again.
    ///
    /// A branch or a rescue uses the revisions above the compact revision again, so a purge ends there at the latest.
    pub(crate) fn resume(&self, repeat_from: i64, store: &mut Store, ops: &mut Vec<TableOp>) {
        let (mut rows, compact) = (self.rows.write(), superseded(store));
        for row in rows.iter_mut().filter(|row| row.purge.revision >= repeat_from.min(compact + 1)) {
            (row.purge.revision, row.purge.done) = (row.purge.revision.min(compact), false);
            ops.push(row.op());
        }
        publish(&rows, store);
    }

    /// Passes purges to the log once it knows which records they cover, and records when they are done.
    pub(crate) fn work(&self, store: &mut Store, ops: &mut Vec<TableOp>) {
        if self.rows.read().iter().all(|row| row.purge.done) {
            return;
        }
        let (mut rows, pruned, mut has_finished) = (self.rows.write(), store.pruned(), false);
        for row in rows.iter_mut().filter(|row| !row.begun && !row.purge.done && row.purge.revision <= pruned) {
            // After a crash, only the row tells readers why records are missing.
            row.begun = store.log_ref().tables().get(Table::Meta, &row.key).is_some();
            if row.begun {
                store.log().purge(keys_of(&row.purge), row.purge.revision);
            }
        }
        if store.log_ref().is_purging() {
            return;
        }
        for row in rows.iter_mut().filter(|row| row.begun && !row.purge.done) {
            (row.purge.done, has_finished) = (true, true);
            ops.push(row.op());
        }
        if has_finished {
            publish(&rows, store);
        }
    }

    /// Removes completed purges that no longer affect a history which begins at `floor`, once that floor is durable.
    pub(crate) fn forget_before(&self, floor: i64, store: &mut Store, ops: &mut Vec<TableOp>) {
        let (mut rows, log) = (self.rows.write(), store.log());
        let has_expired = |row: &Row, floor: i64| row.purge.done && row.purge.revision <= floor;
        let (before, durable_floor) = (rows.len(), log.durable_floor().min(floor));
        let gone = rows.extract_if(.., |row| has_expired(row, durable_floor));
        ops.extend(gone.map(|row| TableOp { value: None, ..row.op() }));
        if rows.iter().any(|row| has_expired(row, floor)) {
            log.save_floor();
        }
        if rows.len() < before {
            publish(&rows, store);
        }
    }
}

fn key_of(index: u64) -> Bytes {
    [PREFIX, &index.to_be_bytes()].concat().into()
}

/// The keys of the tables' rows that contain purges.
pub(crate) fn rows(tables: &Tables) -> Vec<Bytes> {
    tables.iter(Table::Meta).map(|(key, _)| key).filter(|key| key.starts_with(PREFIX)).cloned().collect()
}
