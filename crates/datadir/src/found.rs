//! Inspects the directory of an etcd member, without changing it, and decides whether it can be imported.
//!
//! The log determines the state. Its last snapshot record identifies the database that belongs to it: `snap/db`, or one
//! received from a leader and not yet moved there. The database contains the index of the last applied entry; the
//! imported member applies the entries after it. [`read_etcd_members`] determines the members at that point.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dolmen_bolt::{BoltReader, Source};
use dolmen_env::{Disk, OpenMode};
use dolmen_machine::{FOUNDING_TERM, MembersError, decode_request, is_v2_request, read_etcd_members, v2_keys};
use dolmen_node::Layout;
use dolmen_proto::raftpb::{self, ConfChange, EntryType};
use dolmen_proto::walpb;
use dolmen_types::{Index, LogPosition, MemberId, Term};
use dolmen_wal::{Recovered, Wal};
use prost::Message;

use crate::files::{FileReader, IoContext, Overlay, bucket};
use crate::import::ImportError;
use crate::migrate::{Version, version_of};
use crate::replace::has_separate_log;
use crate::snap;

/// An etcd member's directory that can be imported.
pub(crate) struct EtcdMember {
    pub reader: BoltReader<FileReader>,
    pub version: Version,
    /// Index of the last entry applied to the database.
    pub applied: Index,
    /// The snapshot record that precedes the entries of `log`.
    pub base: walpb::Snapshot,
    pub log: Recovered,
    /// Buckets whose content in the database is wrong.
    pub replaced: BTreeMap<Bytes, BTreeMap<Bytes, Bytes>>,
    /// Members whose rows in the database are wrong.
    pub stale: Vec<MemberId>,
    /// Keys of the v2 API, which an import leaves out.
    pub v2_keys: Vec<String>,
}

impl EtcdMember {
    pub(crate) fn overlay<'a>(&self, under: &'a dyn Source) -> Overlay<'a> {
        Overlay { under, replaced: self.replaced.clone() }
    }
}

/// Inspects an etcd member's directory.
///
/// # Errors
/// Why it cannot be imported.
pub(crate) fn inspect(disk: &dyn Disk, layout: &Layout) -> Result<EtcdMember, ImportError> {
    let (last_mark, log) = Wal::read_etcd_log(disk, &layout.wal)?;
    let (path, reader, mut meta) = database(disk, layout, &last_mark)?;
    let number = |key: &'static str| -> Result<u64, ImportError> {
        let Some(value) = meta.get(key.as_bytes()) else { return Ok(0) };
        let bytes = value[..].try_into().map_err(|_| ImportError::Meta { path: path.clone(), key })?;
        Ok(u64::from_be_bytes(bytes))
    };
    let (applied, mut term) = (Index::new(number("consistent_index")?), Term::new(number("term")?));
    let mut replaced = BTreeMap::new();
    if is_unused_restore(disk, layout, applied, &last_mark, &log) && term != FOUNDING_TERM {
        // etcdctl 3.4 sets only the index. The term and the members are those of the snapshot's cluster, or missing.
        term = FOUNDING_TERM;
        meta.insert("term".into(), Bytes::copy_from_slice(&term.get().to_be_bytes()));
        meta.remove(&b"confState"[..]);
        replaced = BTreeMap::from([("meta".into(), meta.clone()), ("members".into(), BTreeMap::new())]);
    }
    let version = match supported_version(&meta, &path)? {
        Some(version) => version,
        // A member that was killed before its first commit: all its data is in the log.
        None if applied == Index::ZERO => Version::V3_5,
        None => return Err(ImportError::Older { path }),
    };
    if log.dolmen_commit > applied {
        return Err(ImportError::EarlierLog { path, wal: layout.wal.clone() });
    }
    let invalid_database = |source| ImportError::Database { path: path.clone(), source };
    // A restore and an export write a database that has every committed entry. Only a running member commits more.
    if Index::new(log.hard_state.commit) > applied {
        let snapshot = layout.snap().join(snap::file_name(LogPosition { index: applied, term: FOUNDING_TERM }));
        // The first term has no writes, so its revisions are restored.
        let is_restored = disk.exists(&snapshot).unwrap_or(false)
            || term == FOUNDING_TERM && has_revisions(&reader, &meta).map_err(invalid_database)?;
        if is_restored {
            check_log_of_restore(disk, layout, &path, applied, &last_mark, &log)?;
        }
    }
    let mark = last_mark.position().index;
    let mismatch = |what| ImportError::Mismatch { path: path.clone(), applied, what };
    if mark > applied {
        return Err(mismatch(format!("the log's snapshot is at {mark}")));
    }
    let last = log.entries.last().map_or(mark, |entry| entry.position().index);
    if applied > last {
        return Err(mismatch(format!("the log ends at {last}")));
    }
    let log_term = term_at(&log, &last_mark, applied);
    if applied > Index::ZERO && term > Term::ZERO && log_term != term {
        return Err(mismatch(format!("that entry has term {term} in the database and term {log_term} in the log")));
    }
    let file = snap::read(disk, &layout.snap(), last_mark.position()).doing("read", &layout.snap())?;
    let snapshot = file.unwrap_or_else(|| {
        let walpb::Snapshot { index, term, conf_state } = last_mark.clone();
        raftpb::Snapshot { data: Bytes::new(), metadata: Some(raftpb::SnapshotMetadata { index, term, conf_state }) }
    });
    let source = reader.source().map_err(invalid_database)?;
    let members =
        match read_etcd_members(&Overlay { under: &source, replaced: replaced.clone() }, &snapshot, &log.entries) {
            Err(MembersError::Read(error)) => return Err(invalid_database(error.into())),
            members => members.map_err(ImportError::Members)?,
        };
    // 3.5 keeps the storage version of a later release whose snapshot it was restored from.
    let cluster = bucket(&source, b"cluster").map_err(|error| invalid_database(error.into()))?;
    let is_3_5 = version == Version::V3_5 || cluster.get(&b"clusterVersion"[..]).is_some_and(|it| it == "3.5.0");
    drop(source);
    // Later releases cannot serve v2 keys, and start with them only when told to drop them.
    let v2_keys = if is_3_5 { v2_keys(&snapshot.data, &log.entries) } else { Vec::new() };
    // Snapshot records written by etcd 3.4 have no raft configuration, so take it from the `.snap` file.
    let base = walpb::Snapshot { conf_state: snapshot.metadata.and_then(|metadata| metadata.conf_state), ..last_mark };
    replaced.extend(members.buckets);
    let mut found = EtcdMember { reader, version, applied, base, log, replaced, stale: members.stale, v2_keys };
    refuse_unsupported(&found)?;
    if term == Term::ZERO && log_term > Term::ZERO {
        // etcd 3.5 omits the term until it applies its first entry; store and log must agree on it.
        let meta = found.replaced.entry("meta".into()).or_insert(meta);
        meta.insert("term".into(), Bytes::copy_from_slice(&log_term.get().to_be_bytes()));
    }
    Ok(found)
}

/// Whether a database at `applied` has the snapshot file and the log of a restore, and nothing was committed since.
fn is_unused_restore(
    disk: &dyn Disk,
    layout: &Layout,
    applied: Index,
    mark: &walpb::Snapshot,
    log: &Recovered,
) -> bool {
    let position = LogPosition { index: applied, term: FOUNDING_TERM };
    mark.position() == position
        && Index::new(log.hard_state.commit) == applied
        && disk.exists(&layout.snap().join(snap::file_name(position))).unwrap_or(false)
}

/// Whether the database has a record, or has been compacted.
fn has_revisions(reader: &BoltReader<FileReader>, meta: &BTreeMap<Bytes, Bytes>) -> Result<bool, dolmen_bolt::Error> {
    let Some(records) = reader.bucket(b"key")? else { return Ok(false) };
    let first = records.pairs_from(b"")?.next().transpose()?;
    Ok(first.is_some() || meta.contains_key(&b"scheduledCompactRev"[..]))
}

/// For a database that is as a restore has left it: refuses a log whose last `mark` is before the restore's snapshot, or
/// any log if the restore's own lies unused in `member/wal`.
fn check_log_of_restore(
    disk: &dyn Disk,
    layout: &Layout,
    path: &Path,
    applied: Index,
    mark: &walpb::Snapshot,
    log: &Recovered,
) -> Result<(), ImportError> {
    let (path, wal, unused) = (path.to_owned(), layout.wal.clone(), layout.member.join("wal"));
    let mark = mark.position().index;
    let has_unused_log = has_separate_log(layout) && Wal::is_founding(disk, &unused).unwrap_or(false);
    // A copy of the unused log that etcd has continued looks the same as the log of an earlier restore.
    if has_unused_log && mark == applied && Wal::identify(disk, &unused).is_ok_and(|owner| owner == log.metadata) {
        return Err(ImportError::TwoLogs { path, wal, unused });
    }
    if has_unused_log || mark < applied { Err(ImportError::EarlierLog { path, wal }) } else { Ok(()) }
}

/// The storage version in bucket `meta` of the database at `path`, if it has one.
pub(crate) fn supported_version(meta: &BTreeMap<Bytes, Bytes>, path: &Path) -> Result<Option<Version>, ImportError> {
    match version_of(meta) {
        Some(version) if version > Version::V3_7 => Err(ImportError::Newer { path: path.to_owned(), version }),
        Some(version) if version < Version::V3_5 => Err(ImportError::Older { path: path.to_owned() }),
        version => Ok(version),
    }
}

/// Opens the database that the log's last snapshot record requires, and reads its bucket `meta`.
#[allow(clippy::type_complexity, reason = "three values that one caller takes apart at once")]
fn database(
    disk: &dyn Disk,
    layout: &Layout,
    mark: &walpb::Snapshot,
) -> Result<(PathBuf, BoltReader<FileReader>, BTreeMap<Bytes, Bytes>), ImportError> {
    let open = |path: PathBuf| {
        let invalid_database = |source| ImportError::Database { path: path.clone(), source };
        let file = disk.open(&path, OpenMode::Read).doing("open", &path)?;
        let reader = BoltReader::open(FileReader(file)).map_err(invalid_database)?;
        let source = reader.source().map_err(invalid_database)?;
        let meta = bucket(&source, b"meta").map_err(|error| invalid_database(error.into()))?;
        drop(source);
        Ok::<_, ImportError>((path, reader, meta))
    };
    let current = open(layout.snap().join("db"))?;
    let applied = current.2.get(&b"consistent_index"[..]).and_then(|value| value[..].try_into().ok());
    if applied.map_or(0, u64::from_be_bytes) >= mark.index {
        return Ok(current);
    }
    let received = layout.snap().join(format!("{:016x}.snap.db", mark.index));
    if disk.exists(&received).doing("stat", &received)? { open(received) } else { Ok(current) }
}

fn term_at(log: &Recovered, base: &walpb::Snapshot, index: Index) -> Term {
    let entries = log.entries.iter().map(raftpb::Entry::position);
    let found = std::iter::once(base.position()).chain(entries).find(|position| position.index == index);
    found.unwrap_or_default().term
}

/// Rejects a log with entries that this release would not apply as etcd does, and names the first such entry.
fn refuse_unsupported(found: &EtcdMember) -> Result<(), ImportError> {
    for entry in found.log.entries.iter().filter(|entry| entry.position().index > found.applied) {
        let index = entry.position().index;
        match EntryType::try_from(entry.r#type) {
            Ok(EntryType::EntryNormal) if entry.data.is_empty() || is_v2_request(&entry.data) => {}
            Ok(EntryType::EntryNormal) => {
                decode_request(&entry.data).map_err(|error| ImportError::Entry { index, what: error.to_string() })?;
            }
            Ok(EntryType::EntryConfChange) => {
                let change = ConfChange::decode(entry.data.clone());
                change.map_err(|error| ImportError::Entry { index, what: error.to_string() })?;
            }
            Ok(EntryType::EntryConfChangeV2) => {
                return Err(ImportError::Entry { index, what: "it is a joint configuration change".to_owned() });
            }
            Err(_) => {
                return Err(ImportError::Entry { index, what: format!("unknown type {}", entry.r#type) });
            }
        }
    }
    Ok(())
}
