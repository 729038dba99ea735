//! Recognizes the database that an etcd leaves when it is started on a Dolmen member's directory and fails, as after
//! `kubeadm upgrade` with a manifest that was edited by hand.
//!
//! etcd finds the log but no database, creates one, and applies the log from its beginning. Usually it then stops at an entry
//! that it does not accept. Such a database may be moved aside, but only with two proofs:
//!
//! * It is empty, or the log has its position and all its values. So it has nothing that the member lacks. A saved
//!   snapshot, a restore, and the database that an import has kept are excepted: somebody has put those there, to be served.
//! * etcd has never served from it, so no client has seen data that may differ from the store's. At each start, etcd
//!   proposes its name and client URLs, and serves only once it has applied that entry. Such entries that Dolmen has
//!   committed are from earlier starts, which etcd has only replayed.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use dolmen_bolt::{BoltReader, has_trailer};
use dolmen_env::{Disk, DiskFile, OpenMode};
use dolmen_machine::{FOUNDING_TERM, decode_request};
use dolmen_node::Layout;
use dolmen_proto::etcdserverpb::request_op::Request;
use dolmen_proto::etcdserverpb::{InternalRaftRequest, PutRequest, TxnRequest};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_proto::raftpb::{Entry, EntryType};
use dolmen_types::{Index, LogPosition, MemberId, Revision};
use dolmen_wal::Wal;
use prost::Message as _;
use serde_json::json;

use crate::conflict::unused_path;
use crate::copies::Program;
use crate::files::{DiskError, FileReader, rename};
use crate::report::{Level, Report};
use crate::restore::hash;
use crate::snap;

/// Whether both proofs exist for `snap/db`, beside a store that has applied `stored`.
pub(crate) fn is_unused(disk: &dyn Disk, layout: &Layout, stored: Index) -> bool {
    prove_unused(disk, layout, stored).unwrap_or(false)
}

/// Renames a database that [`is_unused`].
pub(crate) fn set_aside(disk: &dyn Disk, layout: &Layout, report: &mut dyn Report) -> Result<(), DiskError> {
    let unused = unused_path(disk, &layout.snap().join("db.unused"))?;
    rename(disk, &layout.snap().join("db"), &unused)?;
    let text = "etcd was started on this member's data and never served clients; its database was moved aside";
    report.log(Level::Warn, text, &[("path", json!(unused.display().to_string()))]);
    Ok(())
}

/// `None` if a file cannot be read.
fn prove_unused(disk: &dyn Disk, layout: &Layout, stored: Index) -> Option<bool> {
    let database = Database::open(disk, layout)?;
    let applied = database.applied;
    let has_data = database.has_data();
    // Only a log from its first entry on can have filled a database.
    let from = match applied.index {
        Index::ZERO => Wal::newest_mark(disk, layout.log(), stored).ok()??.position(),
        _ => LogPosition::default(),
    };
    let log = Wal::read(disk, layout.log().unverified(), from).ok()?;
    // A restore puts its database into the first term, which has no writes, and a snapshot file beside it.
    let is_from_log = if applied.term <= FOUNDING_TERM {
        let has_snapshot = disk.read_dir(&layout.snap()).ok()?.iter().any(|name| name.ends_with(".snap"));
        !has_data && (applied.index == Index::ZERO || !has_snapshot && applied.index.get() <= log.entries.len() as u64)
    } else {
        let count = log.entries.iter().position(|entry| entry.position() == applied)? + 1;
        // etcdctl 3.4 leaves the term as it was, but also writes that file.
        let of_restore = layout.snap().join(snap::file_name(LogPosition { term: FOUNDING_TERM, ..applied }));
        !disk.exists(&of_restore).ok()? && database.has_only_values_of(&log.entries[..count])?
    };
    let own_entries = stored.max(log.dolmen_commit);
    let since = log.entries.iter().filter(|entry| entry.position().index > own_entries);
    let is_put_back = has_data && is_from_before_import(disk, layout, &*database.reader.file().0)?;
    Some(is_from_log && !is_put_back && !has_served(log.metadata.node_id, applied.index, since))
}

/// Whether `database` was copied or moved here from etcd's files that an import has kept.
fn is_from_before_import(disk: &dyn Disk, layout: &Layout, database: &dyn DiskFile) -> Option<bool> {
    let len = database.len().ok()?;
    for copy in Program::Etcd.copies(disk, layout).ok()? {
        let is_same = match disk.open(&copy.join("snap/db"), OpenMode::Read) {
            Ok(kept) => kept.len().ok()? == len && hash(&*kept, len).ok()? == hash(database, len).ok()?,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                ["snap", "wal"].iter().any(|part| disk.exists(&copy.join(part)).unwrap_or(false))
            }
            // A copy that the member may not read is no reason to stay down.
            Err(_) => false,
        };
        if is_same {
            return Some(true);
        }
    }
    Some(false)
}

/// The file `snap/db`.
pub(crate) struct Database {
    reader: BoltReader<FileReader>,
    /// The last entry that was applied to it.
    pub applied: LogPosition,
}

impl Database {
    /// `None` also for a saved snapshot, which a person has put there.
    pub(crate) fn open(disk: &dyn Disk, layout: &Layout) -> Option<Self> {
        let file = disk.open(&layout.snap().join("db"), OpenMode::Read).ok()?;
        if has_trailer(file.len().ok()?) {
            return None;
        }
        let reader = BoltReader::open(FileReader(file)).ok()?;
        let number = |key: &[u8]| {
            let Some(meta) = reader.bucket(b"meta").ok()? else { return Some(0) };
            meta.get(key).ok()?.map_or(Some(0), |value| value[..].try_into().ok().map(u64::from_be_bytes))
        };
        let applied = LogPosition::new(number(b"consistent_index")?, number(b"term")?);
        Some(Self { reader, applied })
    }

    /// Whether it may have a key, a lease, a user or a role.
    pub(crate) fn has_data(&self) -> bool {
        ["key", "lease", "authUsers", "authRoles"].iter().any(|name| self.has_rows(name) != Some(false))
    }

    fn has_rows(&self, bucket: &str) -> Option<bool> {
        let Some(bucket) = self.reader.bucket(bucket.as_bytes()).ok()? else { return Some(false) };
        Some(bucket.pairs().ok()?.next().is_some())
    }

    /// Whether one of `entries` has put each of its values. Another cluster may have reached the same position.
    fn has_only_values_of(&self, entries: &[Entry]) -> Option<bool> {
        let mut puts = Vec::new();
        let normal = entries.iter().filter(|entry| entry.r#type == EntryType::EntryNormal as i32);
        for request in normal.filter_map(|entry| decode_request(&entry.data).ok()) {
            puts.extend(request.put);
            request.txn.into_iter().for_each(|txn| add_puts(txn, &mut puts));
        }
        let written: BTreeSet<(&[u8], &[u8])> = puts.iter().map(|put| (&put.key[..], &put.value[..])).collect();
        let Some(records) = self.reader.bucket(b"key").ok()? else { return Some(true) };
        for record in records.pairs().ok()? {
            let (revision, record) = record.ok()?;
            let ((_, is_tombstone), record) = (Revision::from_bolt_key(&revision)?, KeyValue::decode(record).ok()?);
            if !is_tombstone && !written.contains(&(&record.key[..], &record.value[..])) {
                return Some(false);
            }
        }
        Some(true)
    }
}

fn add_puts(txn: TxnRequest, puts: &mut Vec<PutRequest>) {
    for operation in txn.success.into_iter().chain(txn.failure) {
        match operation.request {
            Some(Request::RequestPut(put)) => puts.push(put),
            Some(Request::RequestTxn(inner)) => add_puts(inner, puts),
            _ => {}
        }
    }
}

/// Whether `entries` show that `member` has served from a database that is at `applied`.
fn has_served<'a>(member: MemberId, applied: Index, entries: impl Iterator<Item = &'a Entry>) -> bool {
    let mut requests = entries
        .filter(|entry| entry.r#type == EntryType::EntryNormal as i32)
        .filter_map(|entry| Some((entry.position().index, decode_request(&entry.data).ok()?)));
    let announces = |request: &InternalRaftRequest| {
        request.cluster_member_attr_set.as_ref().is_some_and(|set| set.member_id == member.get())
    };
    let Some((start, _)) = requests.find(|(_, request)| announces(request)) else { return false };
    // etcd commits its database only every 100 ms, so a client's write in the log may be the only evidence of a short
    // run.
    applied >= start || requests.any(|(_, request)| is_write_through(member, &request))
}

/// Whether a client sent this write to `member`. etcd begins a request's id with the low 16 bits of the member's.
fn is_write_through(member: MemberId, request: &InternalRaftRequest) -> bool {
    let id = request.header.as_ref().map_or(request.id, |header| header.id);
    let writes = request.put.is_some() || request.delete_range.is_some() || request.txn.is_some();
    writes && id >> 48 == member.get() & 0xffff
}
