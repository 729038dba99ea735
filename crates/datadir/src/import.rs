//! Converts the directory of an etcd member into one of Dolmen.
//!
//! etcd's files are locked and only read, while store and log are built beside them. Then [`crate::replace`] exchanges
//! the two, and keeps etcd's files unchanged in `member.etcd`. If the process is killed before that has begun, the next
//! start begins again with etcd's files, which an etcd may have changed in the meantime.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_bolt::{Source, TRAILER_LEN, has_trailer};
use dolmen_env::{Disk, DiskFile, OpenMode};
use dolmen_machine::MembersError;
use dolmen_mvcc::{OpenError, RestoreError, Store};
use dolmen_node::Layout;
use dolmen_proto::raftpb::{Entry, HardState};
use dolmen_proto::walpb;
use dolmen_revlog::{Log, Options};
use dolmen_types::{Index, NEVER_COMPACTED, error_chain, hex_id};
use dolmen_wal::{Location, Metadata, Wal, WalError, WalOptions};
use serde_json::json;

use crate::copies::{Imported, remove_imported};
use crate::files::{DiskError, IoContext};
use crate::found::{self, EtcdMember};
use crate::legacy::ready::{self, ReadyPaths};
use crate::migrate::Version;
use crate::replace::{self, Operation, ReplaceError, Replaced, Replacement};
use crate::report::{Level, Report};
use crate::{build_dir, restore, restored};

/// Options of [`crate::prepare`].
#[derive(Clone, Debug)]
pub struct ImportOptions {
    pub layout: Layout,
    pub wal: WalOptions,
    pub store: Options,
    /// Leaves out keys of the v2 API, instead of refusing the import.
    pub drops_v2: bool,
    /// Deletes etcd's files afterwards if they are the unused result of a restore, and the new store equals them.
    pub removes_restored: bool,
    /// The member runs with `--unsafe-no-fsync`.
    pub is_unsynced: bool,
    /// The member starts with `--force-new-cluster`.
    pub forces_new_cluster: bool,
    /// The files may be a copy of a running member's, from which the caller makes a new cluster.
    pub may_be_copy: bool,
}

impl ImportOptions {
    /// Default settings for a member's files.
    pub fn new(layout: Layout) -> Self {
        Self {
            layout,
            wal: WalOptions::default(),
            store: Options::default(),
            drops_v2: false,
            removes_restored: false,
            is_unsynced: false,
            forces_new_cluster: false,
            may_be_copy: false,
        }
    }
}

/// Why etcd's files were not imported. They are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("reading etcd's log; if the WAL is in a separate directory, pass --wal-dir")]
    Wal(#[from] WalError),
    #[error(
        "{} is a saved snapshot, and has no log: move it out of the data directory, and restore it with `dolmen restore`",
        path.display()
    )]
    SavedSnapshot { path: PathBuf },
    #[error("{} is not a valid etcd database: start etcd on it to see whether it can be used, or restore a snapshot", path.display())]
    Database { path: PathBuf, source: dolmen_bolt::Error },
    #[error("{}: the value of {key} in bucket meta is not in etcd's format", path.display())]
    Meta { path: PathBuf, key: &'static str },
    #[error(
        "{} has storage version {version}, which this release does not know: it can import 3.5, 3.6 and 3.7; \
         downgrade the cluster with etcdctl first, or use a newer release", path.display()
    )]
    Newer { path: PathBuf, version: Version },
    #[error("{} is from etcd 3.4 or older: upgrade the cluster to etcd 3.5 first", path.display())]
    Older { path: PathBuf },
    #[error(
        "the log in {} is from an earlier run, and does not belong to {}: its writes would be applied on top of that data. \
         Put the database's own log in its place. After a restore, you can also move both that log and the folder member \
         away, and restore again with the member's --wal-dir, or with nothing mounted at member/wal",
        wal.display(), path.display()
    )]
    EarlierLog { path: PathBuf, wal: PathBuf },
    #[error(
        "{0} is from a restore, and has two logs: an unused one in {2}, and one with more entries in {1}. If etcd has run \
         on this data since the restore, keep its writes: move the files in {2} out of the data directory, and start again. \
         If it has not, the log in {1} is from an earlier run: move its files away, and move those from {2} there",
        path.display(), wal.display(), unused.display()
    )]
    TwoLogs { path: PathBuf, wal: PathBuf, unused: PathBuf },
    #[error("{} has applied index {applied}, but {what}: the database and the log do not belong together", path.display())]
    Mismatch { path: PathBuf, applied: Index, what: String },
    #[error(
        "log entry {index} is not applied yet, and this release cannot apply it: {what}. Start etcd once more and stop it \
         cleanly, so that it applies its log"
    )]
    Entry { index: Index, what: String },
    #[error(
        "cannot determine the members: {0}. Start etcd on this directory with --snapshot-count=1, write two keys, stop it, \
         and start Dolmen again; if etcd does not start, replace the member if the others have a quorum"
    )]
    Members(MembersError),
    #[error(
        "the data has keys of the v2 API, which Dolmen does not serve: {first:?} ({count} in all). Start etcd with \
         --enable-v2 --snapshot-count=1, copy them to the v3 API and delete them; or start Dolmen with \
         --v2-deprecation=write-only-drop-data to leave them out"
    )]
    V2Keys { first: String, count: usize },
    #[error("building the store")]
    Store(#[from] RestoreError),
    #[error("building the store")]
    Log(#[from] dolmen_revlog::Error),
    #[error("building the store")]
    Open(#[from] OpenError),
    #[error(transparent)]
    Replace(#[from] ReplaceError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Removes what operations have left that were interrupted before their commit.
pub(crate) fn remove_leftovers(disk: &dyn Disk, layout: &Layout) -> Result<(), ReplaceError> {
    // What a command of root has left does not keep the member from starting.
    let _best_effort = build_dir::remove_unfinished(disk, layout);
    ready::remove_unused_imports(disk, layout)?;
    replace::resume(disk, layout)?;
    Ok(())
}

/// Replaces etcd's files, whose lock the caller holds.
pub(crate) fn import(
    disk: &Arc<dyn Disk>,
    options: &ImportOptions,
    report: &mut dyn Report,
) -> Result<Option<Imported>, ImportError> {
    let layout = &options.layout;
    let path = layout.snap().join("db");
    let has_hash = disk.open(&path, OpenMode::Read).and_then(|file| file.len()).is_ok_and(has_trailer);
    let found = match found::inspect(&**disk, layout) {
        Err(ImportError::Wal(WalError::Missing { .. })) if has_hash => return Err(ImportError::SavedSnapshot { path }),
        found => found?,
    };
    // This may be a sound file: bbolt writes into free pages, and leaves the hash in place until the file grows.
    if has_wrong_hash(&*found.reader.file().0).doing("read", &path)? {
        let text = "the database is a saved snapshot that does not match its hash; unless etcd has run on this file, it is \
                    damaged: restore an intact snapshot with `dolmen restore`";
        report.log(Level::Warn, text, &[("path", json!(path.display().to_string()))]);
    }
    if let Some(first) = found.v2_keys.first() {
        let count = found.v2_keys.len();
        if !options.drops_v2 {
            return Err(ImportError::V2Keys { first: first.clone(), count });
        }
        report.log(Level::Warn, "leaving out the v2 keys", &[("keys", json!(count)), ("first", json!(first))]);
    }
    remove_leftovers(&**disk, layout)?;
    let fields = [
        ("member-dir", json!(layout.member.display().to_string())),
        ("storage-version", json!(found.version.to_string())),
        ("local-member-id", json!(found.log.metadata.node_id.to_string())),
        ("cluster-id", json!(hex_id(found.log.metadata.cluster_id))),
        ("applied-index", json!(found.applied)),
        (
            "entries-to-apply",
            json!(found.log.entries.iter().filter(|entry| entry.position().index > found.applied).count()),
        ),
        ("term", json!(found.log.hard_state.term)),
    ];
    report.log(Level::Info, "importing an etcd data directory", &fields);
    if !found.stale.is_empty() {
        let ids: Vec<String> = found.stale.iter().map(ToString::to_string).collect();
        report.log(
            Level::Info,
            "corrected stale member rows from etcd's raft snapshot and log",
            &[("ids", json!(ids))],
        );
    }
    if let Some(torn) = &found.log.repaired {
        let fields = [("offset", json!(torn.offset)), ("bytes", json!(torn.bytes)), ("what", json!(torn.what))];
        report.log(Level::Warn, "ignored an incomplete write at the end of the log", &fields);
    }
    replace::check_log_space(&**disk, layout, found.log.entries.iter().map(|entry| entry.data.len()))?;
    let is_restored = options.removes_restored
        && restored::has_log_of_restore(&found)
        && restored::has_only_files_of_restore(&**disk, layout, &found);
    let replacement = Replacement::begin(disk, layout, Operation::Import)?;
    build(disk, options, &replacement.new, &found, report)?;
    let is_redundant = is_restored && is_verified(disk, options, &replacement.new, &found, report);
    drop(found);
    let Replaced { copy, .. } = replacement.commit()?;
    let imported = log_imported(copy, report);
    if let Some(imported) = imported.as_ref().filter(|_| is_redundant) {
        let path = ("path", json!(imported.aside.display().to_string()));
        match remove_imported(&**disk, layout, Some(imported)) {
            Ok(_) => report.log(Level::Info, "verified the store, and removed the restored files", &[path]),
            Err(error) => report.log(
                Level::Warn,
                "cannot remove the restored files",
                &[path, ("error", json!(error_chain(&error)))],
            ),
        }
    }
    Ok(imported)
}

/// Whether the file ends with a hash, as a saved snapshot does, and its content has another.
pub(crate) fn has_wrong_hash(file: &dyn DiskFile) -> io::Result<bool> {
    let len = file.len()?;
    if !has_trailer(len) {
        return Ok(false);
    }
    let mut expected = vec![0; TRAILER_LEN as usize];
    file.read_exact_at(&mut expected, len - TRAILER_LEN)?;
    Ok(restore::hash(file, len - TRAILER_LEN)? != expected)
}

/// Reports the folders of the `copy` that has etcd's files. `None` if there were no such files.
pub(crate) fn log_imported(copy: Vec<PathBuf>, report: &mut dyn Report) -> Option<Imported> {
    let shown = copy.iter().map(|dir| json!(dir.display().to_string()));
    let fields: Vec<_> = ["etcd-files", "etcd-log"].into_iter().zip(shown).collect();
    let aside = copy.into_iter().next()?;
    report.log(Level::Info, "imported an etcd data directory; its files were moved aside", &fields);
    Some(Imported { aside })
}

/// Whether the new store has all the data of etcd's database.
fn is_verified(
    disk: &Arc<dyn Disk>,
    options: &ImportOptions,
    new: &Layout,
    found: &EtcdMember,
    report: &mut dyn Report,
) -> bool {
    let verified = restored::verify(disk, &new.store(), &options.store, found);
    if let Err(error) = &verified {
        let fields = [("error", json!(error_chain(error)))];
        report.log(Level::Error, "cannot verify the new store; the restored files are kept", &fields);
    }
    verified.is_ok()
}

/// Whether there is a complete member that [`crate::prepare`] has yet to move into place.
pub(crate) fn is_import_pending(disk: &dyn Disk, layout: &Layout) -> io::Result<bool> {
    Ok(disk.exists(&ReadyPaths::new(layout).ready)? || replace::is_committed(disk, layout)?)
}

/// Creates store and log in `new`.
fn build(
    disk: &Arc<dyn Disk>,
    options: &ImportOptions,
    new: &Layout,
    found: &EtcdMember,
    report: &mut dyn Report,
) -> Result<(), ImportError> {
    let db = options.layout.snap().join("db");
    let source = found.reader.source().map_err(|source| ImportError::Database { path: db.clone(), source })?;
    build_store(disk, &options.store, &new.member, &found.overlay(&source), report)?;
    let log = &found.log;
    Ok(build_log(disk, new.log(), options.wal, log.metadata, &found.base, &log.entries, &log.hard_state)?)
}

/// Creates the store of the member in the directory `member`.
pub(crate) fn build_store(
    disk: &Arc<dyn Disk>,
    options: &Options,
    member: &Path,
    source: &dyn Source,
    report: &mut dyn Report,
) -> Result<(), ImportError> {
    let store_dir = member.join("store");
    disk.create_dir_all(&store_dir).doing("create", &store_dir)?;
    let (log, recovered) = Log::open(disk.clone(), &store_dir, options.clone())?;
    let (mut store, _) = Store::open(log, recovered)?;
    let restored = dolmen_mvcc::restore_from(store.log().replace().unpaced(), source)?;
    let installed = store.install(restored)?;
    let fields = [
        ("revision", json!(installed.revision)),
        ("compact-revision", json!(installed.compact_revision.unwrap_or(NEVER_COMPACTED))),
        ("keys", json!(installed.keys)),
    ];
    report.log(Level::Info, "built the store", &fields);
    Ok(())
}

/// Creates a log with the entries that follow `base`.
pub(crate) fn build_log(
    disk: &Arc<dyn Disk>,
    location: Location,
    options: WalOptions,
    metadata: Metadata,
    base: &walpb::Snapshot,
    entries: &[Entry],
    state: &HardState,
) -> Result<(), WalError> {
    let mut wal = Wal::create(disk.clone(), location, metadata, options)?;
    if base.index > 0 {
        wal.append_snapshot(base)?;
    }
    append(&mut wal, entries)?;
    wal.append(Some(state), &[])?;
    wal.close()?;
    Ok(())
}

/// Number of bytes appended to a log between two syncs.
const APPEND_BYTES: usize = 4 << 20;

/// Appends entries in portions that need no more memory than a segment holds.
pub(crate) fn append(wal: &mut Wal, entries: &[Entry]) -> Result<(), WalError> {
    let mut rest = entries;
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry.data.len();
            bytes <= APPEND_BYTES
        };
        let (piece, after) = rest.split_at(rest.iter().take_while(fits).count().max(1));
        wal.append(None, piece)?;
        wal.sync()?;
        rest = after;
    }
    Ok(())
}
