//! A hash over the leases, users and roles that does not depend on how they came about.

use std::collections::BTreeMap;

use bytes::Bytes;
use dolmen_lease::LeaseRecord;
use dolmen_revlog::{Table, TableOp, Tables};

const HASHED: [Table; 3] = [Table::Lease, Table::AuthUsers, Table::AuthRoles];

/// Each member raises a TTL to one and a half of its own election timeout, which is at most 50 seconds. So only TTLs
/// above this many seconds must be equal.
const LARGEST_MIN_TTL: i64 = 75;

/// The sum of the hashes of all rows, which follows each change at a cost that does not grow with the tables.
#[derive(Debug, Default)]
pub(crate) struct TableHash {
    rows: BTreeMap<(Table, Bytes), u32>,
    sum: u32,
}

impl TableHash {
    pub(crate) fn of(tables: &Tables) -> Self {
        let mut hash = Self::default();
        for table in HASHED {
            tables.iter(table).for_each(|(key, value)| hash.set(table, key, Some(value)));
        }
        hash
    }

    pub(crate) fn apply(&mut self, ops: &[TableOp]) {
        for op in ops.iter().filter(|op| HASHED.contains(&op.table)) {
            self.set(op.table, &op.key, op.value.as_ref());
        }
    }

    pub(crate) fn value(&self, is_auth_enabled: bool) -> u32 {
        self.sum.wrapping_add(u32::from(is_auth_enabled))
    }

    fn set(&mut self, table: Table, key: &Bytes, value: Option<&Bytes>) {
        let row = (table, key.clone());
        let hash = value.map(|value| hash_row(table, key, value));
        let replaced = match hash {
            Some(hash) => self.rows.insert(row, hash),
            None => self.rows.remove(&row),
        };
        self.sum = self.sum.wrapping_add(hash.unwrap_or(0)).wrapping_sub(replaced.unwrap_or(0));
    }
}

fn hash_row(table: Table, key: &[u8], value: &[u8]) -> u32 {
    let hash = crc32c::crc32c_append(crc32c::crc32c(&[table as u8]), key);
    if table != Table::Lease {
        return crc32c::crc32c_append(hash, value);
    }
    let ttl = LeaseRecord::decode(value).map_or(0, |lease| lease.ttl.max(LARGEST_MIN_TTL));
    crc32c::crc32c_append(hash, &ttl.to_le_bytes())
}

#[cfg(test)]
mod tests {
    use dolmen_lease::record_key;
    use dolmen_types::LeaseId;

    use super::*;

    fn lease(id: i64, ttl: i64, remaining_ttl: i64) -> TableOp {
        let id = LeaseId::new(id).expect("not 0");
        TableOp {
            table: Table::Lease,
            key: record_key(id),
            value: Some(LeaseRecord { id, ttl, remaining_ttl }.encode()),
        }
    }

    fn row(table: Table, key: &'static str, value: &'static str) -> TableOp {
        TableOp { table, key: key.into(), value: Some(value.into()) }
    }

    /// The hash after these changes, which must also be that of the tables that they leave.
    fn after(ops: &[TableOp]) -> u32 {
        let (mut hash, mut tables) = (TableHash::default(), Tables::default());
        hash.apply(ops);
        ops.iter().cloned().for_each(|op| tables.apply(op));
        assert_eq!(hash.value(false), TableHash::of(&tables).value(false));
        assert_ne!(hash.value(false), hash.value(true));
        hash.value(false)
    }

    #[test]
    fn the_order_of_changes_and_the_settings_of_a_member_make_no_difference() {
        let user = row(Table::AuthUsers, "alice", "1");
        let revoked = TableOp { value: None, ..lease(3, 600, 0) };
        let direct = after(&[user.clone(), lease(1, 2, 0), lease(2, 600, 0)]);
        let others = [row(Table::Members, "a", "0"), row(Table::AuthUsers, "alice", "0")];
        let leases = [lease(3, 600, 0), lease(2, 600, 300), lease(1, 75, 0), revoked];
        assert_eq!(after(&[&others[..], &leases, &[user]].concat()), direct);
    }

    #[test]
    fn other_leases_users_and_roles_make_a_difference() {
        let states = [
            vec![],
            vec![lease(1, 600, 0)],
            vec![lease(2, 600, 0)],
            vec![lease(1, 601, 0)],
            vec![row(Table::AuthUsers, "alice", "1")],
            vec![row(Table::AuthUsers, "alice", "2")],
            vec![row(Table::AuthRoles, "alice", "1")],
        ];
        let hashes: std::collections::BTreeSet<u32> = states.iter().map(|ops| after(ops)).collect();
        assert_eq!(hashes.len(), states.len());
    }
}
