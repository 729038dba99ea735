//! Quotas of prefixes. The machine only stores them; members enforce them before they propose.
//!
//! They are rows of table `Auth`, which snapshots and backups keep, and whose unknown rows etcd and older releases ignore.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use dolmen_proto::etcdserverpb::InternalQuotaRequest as Quota;
use dolmen_revlog::{Table, TableOp, Tables};
use parking_lot::RwLock;
use prost::Message as _;

/// The start of a row's key, including the format version. The quota's prefix follows.
const ROW: &[u8] = b"dolmenQuota1/";

/// The quotas by prefix. Can be read on any thread.
#[derive(Debug, Default)]
pub struct Quotas {
    by_prefix: RwLock<BTreeMap<Bytes, Quota>>,
    /// Whether any quota exists. If none does, writes need not lock `by_prefix`.
    has_any: AtomicBool,
}

impl Quotas {
    /// Whether no prefix has a quota.
    pub fn is_empty(&self) -> bool {
        !self.has_any.load(Relaxed)
    }

    /// The quotas whose prefix is `wanted`, in order.
    pub fn list(&self, wanted: impl Fn(&[u8]) -> bool) -> Vec<Quota> {
        self.by_prefix.read().values().filter(|quota| wanted(&quota.prefix)).cloned().collect()
    }

    /// Loads the quotas from the tables. Invalid rows are ignored.
    pub(crate) fn load(&self, tables: &Tables) {
        let rows = tables.iter(Table::Auth).filter(|(key, _)| key.starts_with(ROW));
        let quotas = rows.filter_map(|(_, value)| Quota::decode(value.clone()).ok());
        let mut by_prefix = self.by_prefix.write();
        *by_prefix = quotas.map(|quota| (quota.prefix.clone(), quota)).collect();
        self.has_any.store(!by_prefix.is_empty(), Relaxed);
    }

    /// Sets a quota, or removes it if it has no limit. Returns the change of its row.
    pub(crate) fn set(&self, request: &Quota) -> TableOp {
        let mut by_prefix = self.by_prefix.write();
        let before = by_prefix.remove(&request.prefix).unwrap_or_default();
        let quota = Quota {
            // A copy, so that the buffer of the entry can be freed.
            prefix: Bytes::copy_from_slice(&request.prefix),
            max_bytes: if request.keep_bytes { before.max_bytes } else { request.max_bytes },
            max_keys: if request.keep_keys { before.max_keys } else { request.max_keys },
            ..Quota::default()
        };
        let value = (quota.max_bytes > 0 || quota.max_keys > 0).then(|| quota.encode_to_vec().into());
        if value.is_some() {
            by_prefix.insert(quota.prefix.clone(), quota.clone());
        }
        self.has_any.store(!by_prefix.is_empty(), Relaxed);
        TableOp { table: Table::Auth, key: [ROW, &quota.prefix].concat().into(), value }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_sample_is_written_read_and_removed() {
        let value = Some(Bytes::from_static(b"\x0a\x03/a/\x10\xe8\x07\x18\x05"));
        let sample = TableOp { table: Table::Auth, key: "dolmenQuota1//a/".into(), value };
        let quota = Quota { prefix: "/a/".into(), max_bytes: 1000, max_keys: 5, ..Quota::default() };
        assert_eq!(Quotas::default().set(&quota), sample);
        let (mut tables, quotas) = (Tables::default(), Quotas::default());
        tables.apply(sample);
        quotas.load(&tables);
        assert_eq!((quotas.is_empty(), quotas.list(|_| true)), (false, vec![quota]));
        tables.apply(quotas.set(&Quota { prefix: "/a/".into(), ..Quota::default() }));
        assert!(quotas.is_empty() && tables.iter(Table::Auth).next().is_none());
    }
}
