//! Deals with the database that an etcd leaves when it is started on a Dolmen member's directory, as `kubeadm upgrade` does
//! after a manifest was edited by hand.
//!
//! etcd finds the log but no database, creates one, and applies the log from its beginning. Usually it then stops at an entry
//! that it does not accept. Its database holds nothing that the log does not, and is moved aside. But if etcd got as far as
//! serving, it has answered from data that may differ from the store's. That database stays, and the member refuses to start.
//!
//! The log tells the two apart: at each start, etcd proposes its name and client URLs, and serves only once it has applied
//! that entry.

use std::path::Path;
use std::sync::Arc;

use dolmen_bolt::{BoltReader, has_trailer};
use dolmen_env::{Disk, OpenMode};
use dolmen_machine::decode_request;
use dolmen_node::Layout;
use dolmen_proto::etcdserverpb::InternalRaftRequest;
use dolmen_proto::raftpb::{Entry, EntryType};
use dolmen_types::{Index, MemberId};
use dolmen_wal::Wal;
use serde_json::json;

use crate::closed::OfflineMember;
use crate::files::{DiskError, FileReader, parent_of, rename};
use crate::report::{Level, Report};

/// Renames the database `db` if the etcd that created it never served clients. If that is uncertain, the file stays.
/// The caller holds its lock.
pub(crate) fn move_aside_if_unused(
    disk: &Arc<dyn Disk>,
    layout: &Layout,
    db: &Path,
    report: &mut dyn Report,
) -> Result<(), DiskError> {
    if is_unused(disk, layout, db) != Some(true) {
        return Ok(());
    }
    let unused = db.with_file_name("db.unused");
    rename(&**disk, db, &unused)?;
    let fields = [("path", json!(unused.display().to_string()))];
    let text = "etcd was started on this member's data and never served clients; its database was moved aside";
    report.log(Level::Warn, text, &fields);
    Ok(())
}

/// Whether etcd never served from `db`; `None` if the files cannot be read.
fn is_unused(disk: &Arc<dyn Disk>, layout: &Layout, db: &Path) -> Option<bool> {
    let applied = applied_index(&**disk, db)?;
    let config = dolmen_machine::Config::default();
    let stored =
        OfflineMember::open(disk, parent_of(&layout.member), Some(&layout.wal), config).ok()?.machine.applied();
    // Beside a store without data, the database may be from a restore.
    if stored == Index::ZERO {
        return None;
    }
    let from = Wal::newest_mark(&**disk, layout.log(), stored).ok()??;
    let log = Wal::read(&**disk, layout.log(), from.position()).ok()?;
    // A database that is ahead of the log came from elsewhere.
    let last = log.entries.last().map_or(from.position(), Entry::position).index;
    let since = log.entries.iter().filter(|entry| entry.position().index > stored);
    Some(applied <= last && !has_served(log.metadata.node_id, applied, since))
}

/// The index of the last entry that was applied to the database. `None` for a saved snapshot, which a person has put there.
fn applied_index(disk: &dyn Disk, db: &Path) -> Option<Index> {
    let file = disk.open(db, OpenMode::Read).ok()?;
    if has_trailer(file.len().ok()?) {
        return None;
    }
    let reader = BoltReader::open(FileReader(file)).ok()?;
    let Some(meta) = reader.bucket(b"meta").ok()? else { return Some(Index::ZERO) };
    let Some(index) = meta.get(b"consistent_index").ok()? else { return Some(Index::ZERO) };
    Some(Index::new(u64::from_be_bytes(index[..].try_into().ok()?)))
}

/// Whether the entries after the store's position show that `member` has served from a database that is at `applied`.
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
