//! Recent changes of leases, users, roles and the other small tables. They make no revision, so the store does not say when
//! they happened; the archive of backups needs that to restore the tables as they were at a revision.

use std::collections::VecDeque;

use dolmen_revlog::{Table, TableOp};
use parking_lot::Mutex;

/// A change of one row, and its place in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableChange {
    /// The raft index of its entry.
    pub index: u64,
    /// The store's revision after that entry.
    pub revision: i64,
    /// Whether that entry made the revision, as a revoke of a lease with keys does.
    pub made_revision: bool,
    /// The proposer's time in milliseconds since 1970; 0 if unknown.
    pub time_ms: u64,
    pub op: TableOp,
}

impl TableChange {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.op.key.len() + self.op.value.as_ref().map_or(0, bytes::Bytes::len)
    }
}

/// The changes since the member started, in memory. Table `meta` is left out.
#[derive(Debug, Default)]
pub struct TableChanges {
    /// When the changes take more bytes than this, the oldest are dropped.
    max_bytes: usize,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    changes: VecDeque<TableChange>,
    bytes: usize,
    /// All changes after this index are still recorded.
    complete_after: u64,
    /// The store's revision at that index.
    revision_then: i64,
}

impl TableChanges {
    pub fn new(max_bytes: usize) -> Self {
        Self { max_bytes, inner: Mutex::default() }
    }

    /// Forgets all changes: the state is now that of `index` and `revision`, and how it came about is unknown.
    pub fn reset(&self, index: u64, revision: i64) {
        *self.inner.lock() = Inner { complete_after: index, revision_then: revision, ..Inner::default() };
    }

    /// Adds a change, unless it is one of table `meta`.
    pub fn push(&self, change: TableChange) {
        if change.op.table == Table::Meta {
            return;
        }
        let mut inner = self.inner.lock();
        inner.bytes += change.bytes();
        inner.changes.push_back(change);
        while inner.bytes > self.max_bytes
            && let Some(dropped) = inner.changes.pop_front()
        {
            inner.bytes -= dropped.bytes();
            (inner.complete_after, inner.revision_then) = (dropped.index, dropped.revision);
        }
    }

    /// The changes of the entries after `after`, up to and including `until`. Also returns the index after which they are
    /// complete, which is higher than `after` if earlier ones are forgotten.
    pub fn between(&self, after: u64, until: u64) -> (u64, Vec<TableChange>) {
        let inner = self.inner.lock();
        let after = after.max(inner.complete_after);
        let later = inner.changes.range(inner.changes.partition_point(|change| change.index <= after)..);
        (after, later.take_while(|change| change.index <= until).cloned().collect())
    }

    /// Whether it is certain that no lease, user or role changed between the commit of `revision` and the entry `until`.
    pub fn has_none_after(&self, revision: i64, until: u64) -> bool {
        let inner = self.inner.lock();
        let later = inner.changes.iter().rev().take_while(|change| change.revision >= revision);
        let mut later = later.filter(|change| change.index <= until && !change.made_revision);
        let matters = |table| matches!(table, Table::Lease | Table::Auth | Table::AuthUsers | Table::AuthRoles);
        (inner.revision_then < revision || inner.complete_after == 0) && !later.any(|change| matters(change.op.table))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn change(index: u64, table: Table) -> TableChange {
        let op = TableOp { table, key: Bytes::from_static(b"k"), value: None };
        TableChange { index, revision: 1, made_revision: false, time_ms: 0, op }
    }

    #[test]
    fn the_oldest_are_dropped_and_the_reader_is_told() {
        let changes = TableChanges::new(3 * change(0, Table::Lease).bytes());
        changes.reset(4, 0);
        let indexes = |after, until| {
            let (after, found) = changes.between(after, until);
            (after, found.iter().map(|change| change.index).collect::<Vec<_>>())
        };
        [5, 6, 7].into_iter().for_each(|index| changes.push(change(index, Table::Lease)));
        changes.push(change(8, Table::Meta));
        assert_eq!([indexes(0, 9), indexes(5, 6)], [(4, vec![5, 6, 7]), (5, vec![6])]);
        changes.push(change(9, Table::AuthUsers));
        assert_eq!(indexes(0, 9), (5, vec![6, 7, 9]));
        assert_eq!([changes.has_none_after(1, 9), changes.has_none_after(2, 9)], [false, true]);
    }
}
