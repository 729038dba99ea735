use bytes::{Bytes, BytesMut};

use crate::rows::Rows;

/// The row of [`Table::Meta`] that [`TableOp::append`] extends. It is fixed, so that an append does not have to store a key.
pub const APPENDABLE_ROW: &[u8] = b"dolmenTimesAuthorsOpen";
/// The first byte of the key of an append. No row's key begins with it.
const APPEND: u8 = 0;

/// The small tables besides the revisions. Each corresponds to a bucket of etcd. The numbers are stored on disk and must not
/// change.
#[repr(u8)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Table {
    Meta = 1,
    Cluster = 2,
    Members = 3,
    MembersRemoved = 4,
    Alarm = 5,
    Auth = 6,
    AuthUsers = 7,
    AuthRoles = 8,
    Lease = 9,
}

impl Table {
    /// All tables, in order of their numbers.
    pub const ALL: [Self; 9] = [
        Self::Meta,
        Self::Cluster,
        Self::Members,
        Self::MembersRemoved,
        Self::Alarm,
        Self::Auth,
        Self::AuthUsers,
        Self::AuthRoles,
        Self::Lease,
    ];

    /// The name of the bucket in etcd.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Cluster => "cluster",
            Self::Members => "members",
            Self::MembersRemoved => "members_removed",
            Self::Alarm => "alarm",
            Self::Auth => "auth",
            Self::AuthUsers => "authUsers",
            Self::AuthRoles => "authRoles",
            Self::Lease => "lease",
        }
    }

    /// The table for the name of a bucket; `None` if it is unknown or not a table (`key`).
    pub fn from_name(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|table| table.name().as_bytes() == name)
    }

    pub(crate) fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|table| *table as u8 == number)
    }
}

/// A change to a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableOp {
    pub table: Table,
    pub key: Bytes,
    /// `None` deletes the key, which does not have to exist.
    pub value: Option<Bytes>,
}

impl TableOp {
    /// Adds bytes to the end of [`APPENDABLE_ROW`], if it exists. Older releases read this as the deletion of a key
    /// that does not exist.
    pub fn append(bytes: &[u8]) -> Self {
        Self { table: Table::Meta, key: [&[APPEND], bytes].concat().into(), value: None }
    }
}

/// All tables, in memory. Most are small, but leases and the times of revisions can have millions of rows. Clones share the
/// rows, and a later change copies only a few hundred of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tables {
    /// In the order of [`Table::ALL`].
    rows: [Rows; Table::ALL.len()],
}

impl Tables {
    /// The value of a key.
    pub fn get(&self, table: Table, key: &[u8]) -> Option<&Bytes> {
        self.rows[table as usize - 1].get(key)
    }

    /// Iterates over a table in key order.
    pub fn iter(&self, table: Table) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.rows[table as usize - 1].iter().map(|(key, value)| (key, value))
    }

    /// Number of rows in a table.
    pub fn len(&self, table: Table) -> usize {
        self.rows[table as usize - 1].len()
    }

    /// Whether all tables are empty.
    pub fn is_empty(&self) -> bool {
        self.rows.iter().all(|rows| rows.len() == 0)
    }

    /// The size of all rows in a checkpoint.
    pub fn bytes(&self) -> u64 {
        self.rows.iter().map(Rows::bytes).sum()
    }

    /// Whether a table was never modified between `earlier`, which is a clone of the same tables, and `self`. A table that
    /// was changed and changed back counts as modified.
    pub fn is_unchanged_since(&self, table: Table, earlier: &Self) -> bool {
        let at = table as usize - 1;
        self.rows[at].is_shared_with(&earlier.rows[at])
    }

    /// Applies a change.
    pub fn apply(&mut self, op: TableOp) {
        let rows = &mut self.rows[op.table as usize - 1];
        if let (Table::Meta, [APPEND, more @ ..], None) = (op.table, &op.key[..], &op.value) {
            if let Some(row) = rows.remove(APPENDABLE_ROW) {
                let mut longer = BytesMut::from(row);
                longer.extend_from_slice(more);
                rows.insert(Bytes::from_static(APPENDABLE_ROW), longer.freeze());
            }
            return;
        }
        if rows.get(&op.key) == op.value.as_ref() {
            return;
        }
        match op.value {
            Some(value) => rows.insert(op.key, value),
            None => drop(rows.remove(&op.key)),
        }
    }

    /// Removes the rows whose keys begin with `prefix`. In a clone, the work depends only on the rows that remain.
    pub fn remove_prefix(&mut self, table: Table, prefix: &[u8]) {
        let rows = &mut self.rows[table as usize - 1];
        *rows = rows.without_prefix(prefix);
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (Table, &Bytes, &Bytes)> {
        let tables = Table::ALL.into_iter().zip(&self.rows);
        tables.flat_map(|(table, rows)| rows.iter().map(move |(key, value)| (table, key, value)))
    }
}
