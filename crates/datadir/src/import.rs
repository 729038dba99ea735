//! Converts an etcd data directory into a Dolmen member's when the member starts.
//!
//! ```text
//! member/             etcd's, locked and only read
//! member.importing/   Dolmen's, unfinished; removed after a crash
//! member.imported/    Dolmen's, complete and durable, not yet in place
//! member.etcd/        etcd's, moved aside unchanged
//! ```
//!
//! Each step renames a whole directory, and is durable before the next one: `member.importing` to `member.imported`,
//! `member` to `member.etcd`, `member.imported` to `member`. If the process is killed before the second step, the next
//! start begins again with etcd's files, which an etcd may have changed in the meantime; if it is killed later, the
//! next start completes the remaining steps.
//!
//! A separate log directory may be a mount point: between the last two renames, the files of etcd's log are moved into
//! a directory inside it, named like the one beside `member`, and Dolmen's are copied in. Other files there are not
//! touched.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_bolt::Source;
use dolmen_env::{Disk, DiskLock, OpenMode};
use dolmen_machine::MembersError;
use dolmen_mvcc::{OpenError, RestoreError, Store};
use dolmen_node::Layout;
use dolmen_proto::raftpb::{Entry, HardState};
use dolmen_proto::walpb;
use dolmen_revlog::{Log, Options};
use dolmen_types::{Index, NEVER_COMPACTED, Term, error_chain, hex_id};
use dolmen_wal::{Metadata, Wal, WalError, WalOptions};
use serde_json::{Value, json};

use crate::files::{
    BuildDir, DiskError, IoContext, PlaceError, existing_snapshots, parent_of, remove_dir, rename, sync_parent,
    unfinished_path,
};
use crate::found::{self, EtcdMember};
use crate::migrate::Version;
use crate::report::{Level, Report};
use crate::{restored, stray};

/// Options of [`import`].
#[derive(Clone, Debug)]
pub struct ImportOptions {
    pub layout: Layout,
    pub wal: WalOptions,
    pub store: Options,
    /// Leaves out keys of the v2 API, instead of refusing the import.
    pub drops_v2: bool,
    /// Deletes etcd's files afterwards if they are the unused result of a restore, and the new store equals them.
    pub removes_restored: bool,
}

impl ImportOptions {
    /// Default settings for a member's files.
    pub fn new(layout: Layout) -> Self {
        Self { layout, wal: WalOptions::default(), store: Options::default(), drops_v2: false, removes_restored: false }
    }
}

/// The result of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    /// Where etcd's files were moved. See [`ImportOptions::removes_restored`] for whether they are still there.
    pub aside: PathBuf,
}

/// Why an etcd directory was not imported. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("{} is in use by an etcd process: stop it first", path.display())]
    Locked { path: PathBuf },
    #[error("reading etcd's log; if the WAL is in a separate directory, pass --wal-dir")]
    Wal(#[from] WalError),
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
        "{} has applied index {applied}, behind the log's snapshot at {mark}: the database and the log do not \
         belong together",
        path.display()
    )]
    Behind { path: PathBuf, applied: Index, mark: Index },
    #[error(
        "{} has applied index {applied}, but the log ends at {last}: the database and the log do not belong together",
        path.display()
    )]
    Ahead { path: PathBuf, applied: Index, last: Index },
    #[error(
        "{} has applied index {applied} of term {term}, but the log has that entry in term {log_term}: the \
         database and the log do not belong together",
        path.display()
    )]
    Terms { path: PathBuf, applied: Index, term: Term, log_term: Term },
    #[error(
        "log entry {index}, not yet applied, is a request of kind {kind}, which this release cannot apply: start etcd \
         once more and stop it cleanly, so that it applies its log"
    )]
    Kind { index: Index, kind: &'static str },
    #[error("log entry {index}, not yet applied, cannot be read: {what}; start etcd once more and stop it cleanly")]
    Entry { index: Index, what: String },
    #[error(
        "cannot determine the members: {0}. Start etcd on this directory with --snapshot-count=1, write two keys, stop it, \
         and start Dolmen again; if etcd does not start, replace the member with an empty one"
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
    #[error(
        "cannot finish the import by renaming {} to {}, which already exists: remove one of the two directories",
        ready.display(), member.display()
    )]
    Both { ready: PathBuf, member: PathBuf },
    #[error("a restore into {} was interrupted: remove {}, and restore again", dir.display(), part.display())]
    CutOff { dir: PathBuf, part: PathBuf },
    #[error(transparent)]
    Place(#[from] PlaceError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// The directories involved in an import.
pub(crate) struct ImportPaths {
    data_dir: PathBuf,
    member: PathBuf,
    importing: PathBuf,
    /// Where [`stage`](crate::stage()) builds.
    pub staged: PathBuf,
    pub ready: PathBuf,
    /// The log directory, if it is outside `member`.
    wal: Option<PathBuf>,
}

/// Marker in `ready`: etcd's files have been moved out of a separate log directory.
const LOG_MOVED: &str = "log-moved";

impl ImportPaths {
    pub(crate) fn new(layout: &Layout) -> Self {
        let sibling = |name: &str| layout.member.with_file_name(name);
        Self {
            data_dir: parent_of(&layout.member).to_owned(),
            member: layout.member.clone(),
            importing: sibling("member.importing"),
            staged: unfinished_path(&sibling("store")),
            ready: sibling("member.imported"),
            wal: (layout.wal != layout.member.join("wal")).then(|| layout.wal.clone()),
        }
    }

    fn has_etcd_files(&self, disk: &dyn Disk) -> Result<bool, DiskError> {
        let exists = |path: PathBuf| disk.exists(&path).doing("stat", &path);
        // If both exist, etcd was started on a Dolmen member's directory; a later startup check rejects that.
        Ok(exists(self.member.join("snap/db"))? && !exists(self.member.join("store"))?)
    }

    /// The directories with moved etcd files, oldest first.
    fn etcd_copies(&self, disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, DiskError> {
        let mut names = disk.read_dir(dir).doing("read", dir)?;
        names.retain(|name| number_of(name).is_some());
        names.sort_by_key(|name| number_of(name));
        Ok(names)
    }
}

const ETCD_COPY_NAME: &str = "member.etcd";

/// The sequence number in a name such as `member.etcd-2`.
pub(crate) fn number_of(name: &str) -> Option<u64> {
    match name.strip_prefix(ETCD_COPY_NAME)? {
        "" => Some(1),
        rest => rest.strip_prefix('-')?.parse().ok(),
    }
}

fn etcd_copy_name(number: u64) -> String {
    if number <= 1 { ETCD_COPY_NAME.to_owned() } else { format!("{ETCD_COPY_NAME}-{number}") }
}

/// Imports an etcd data directory if there is one; `None` when there is nothing to do. Call this before anything else
/// accesses the member's directory.
///
/// # Errors
/// See [`ImportError`].
pub fn import(
    disk: &Arc<dyn Disk>,
    options: &ImportOptions,
    report: &mut dyn Report,
) -> Result<Option<Imported>, ImportError> {
    let paths = ImportPaths::new(&options.layout);
    let exists = |path: &Path| disk.exists(path).doing("stat", path);
    if !exists(&paths.member)? && !exists(&paths.ready)? {
        let unfinished = BuildDir::unfinished(&**disk, &paths.data_dir)?.pop();
        if let Some(part) = unfinished.or_else(|| existing_snapshots(&**disk, &paths.data_dir).next()) {
            // Without this error, the server would start empty although someone has begun to restore a snapshot.
            return Err(ImportError::CutOff { dir: paths.data_dir, part });
        }
    }
    if !exists(&paths.data_dir)? {
        return Ok(None);
    }
    if exists(&paths.ready)? {
        if !exists(&paths.member)? {
            return finish(&**disk, &paths, report);
        }
        if !paths.has_etcd_files(&**disk)? {
            return Err(ImportError::Both { ready: paths.ready, member: paths.member });
        }
        // Discard the earlier import: etcd may have run and changed its files since then.
        remove_dir(&**disk, &paths.ready)?;
    }
    remove_dir(&**disk, &paths.importing)?;
    BuildDir::remove_abandoned(&**disk, &paths.staged, &paths.member)?;
    let db = paths.member.join("snap/db");
    if !paths.has_etcd_files(&**disk)? {
        if exists(&db)? {
            let _lock = lock(&**disk, &db)?;
            stray::move_aside_if_unused(disk, &options.layout, &db, report)?;
        }
        return Ok(None);
    }
    let lock = lock(&**disk, &db)?;
    let found = found::inspect(&**disk, &options.layout)?;
    if let Some(first) = found.v2_keys.first() {
        let count = found.v2_keys.len();
        if !options.drops_v2 {
            return Err(ImportError::V2Keys { first: first.clone(), count });
        }
        report.log(Level::Warn, "leaving out the v2 keys", &[("keys", json!(count)), ("first", json!(first))]);
    }
    let fields = [
        ("member-dir", json!(paths.member.display().to_string())),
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
    build(disk, options, &paths, &found, report).inspect_err(|_| {
        // It may have filled the disk, on which etcd could not start again either.
        let _best_effort = remove_dir(&**disk, &paths.importing);
    })?;
    let is_redundant = options.removes_restored && is_redundant(disk, options, &paths, &found, report);
    rename(&**disk, &paths.importing, &paths.ready)?;
    // A separate log directory may still have the log of a copy whose other files were deleted.
    let copies = imported_copies(&**disk, &options.layout)?;
    let last = copies.iter().filter_map(|path| number_of(path.file_name()?.to_str()?)).max().unwrap_or(0);
    let aside = paths.data_dir.join(etcd_copy_name(last + 1));
    rename(&**disk, &paths.member, &aside)?;
    drop((lock, found));
    let imported = finish(&**disk, &paths, report)?;
    if is_redundant {
        let path = ("path", json!(aside.display().to_string()));
        match remove_imported(&**disk, &options.layout, Some(&Imported { aside })) {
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

/// Whether etcd's files are only a restored snapshot, all of whose data is in the new store.
fn is_redundant(
    disk: &Arc<dyn Disk>,
    options: &ImportOptions,
    paths: &ImportPaths,
    found: &EtcdMember,
    report: &mut dyn Report,
) -> bool {
    if !restored::has_log_of_restore(found) || !restored::has_only_files_of_restore(&**disk, &options.layout, found) {
        return false;
    }
    let verified = restored::verify(disk, &paths.importing.join("store"), &options.store, found);
    if let Err(error) = &verified {
        let fields = [("error", json!(error_chain(error)))];
        report.log(Level::Error, "cannot verify the new store; the restored files are kept", &fields);
    }
    verified.is_ok()
}

/// Whether there is a complete member that [`import`] has yet to move into place.
///
/// # Errors
/// The disk fails.
pub fn is_import_pending(disk: &dyn Disk, layout: &Layout) -> io::Result<bool> {
    disk.exists(&ImportPaths::new(layout).ready)
}

/// Locks the database against etcd.
fn lock(disk: &dyn Disk, db: &Path) -> Result<DiskLock, ImportError> {
    match disk.lock(db) {
        Err(e) if e.kind() == io::ErrorKind::WouldBlock => Err(ImportError::Locked { path: db.to_owned() }),
        lock => Ok(lock.doing("lock", db)?),
    }
}

/// Creates store and log beside etcd's files.
fn build(
    disk: &Arc<dyn Disk>,
    options: &ImportOptions,
    paths: &ImportPaths,
    found: &EtcdMember,
    report: &mut dyn Report,
) -> Result<(), ImportError> {
    let db = paths.member.join("snap/db");
    let source = found.reader.source().map_err(|source| ImportError::Database { path: db.clone(), source })?;
    build_store(disk, &options.store, &paths.importing, &found.overlay(&source), report)?;
    let log = &found.log;
    build_log(
        disk,
        &paths.importing.join("wal"),
        options.wal,
        log.metadata,
        &found.base,
        &log.entries,
        &log.hard_state,
    )?;
    Ok(disk.sync_dir(&paths.importing).doing("sync", &paths.importing)?)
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
    dir: &Path,
    options: WalOptions,
    metadata: Metadata,
    base: &walpb::Snapshot,
    entries: &[Entry],
    state: &HardState,
) -> Result<(), WalError> {
    let mut wal = Wal::create(disk.clone(), dir, metadata, options)?;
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

/// Completes the import once etcd's files are moved aside: moves Dolmen's files into place. `None` if there were no
/// etcd files.
pub(crate) fn finish(
    disk: &dyn Disk,
    paths: &ImportPaths,
    report: &mut dyn Report,
) -> Result<Option<Imported>, ImportError> {
    let name = paths.etcd_copies(disk, &paths.data_dir)?.pop().unwrap_or_else(|| ETCD_COPY_NAME.to_owned());
    let aside = paths.data_dir.join(&name);
    if let Some(dir) = &paths.wal {
        move_log(disk, paths, dir, &name)?;
    }
    rename(disk, &paths.ready, &paths.member)?;
    // The marker has served its purpose, and is ignored in its new place.
    let _gone = disk.remove_file(&paths.member.join(LOG_MOVED));
    if !disk.exists(&aside).doing("stat", &aside)? {
        return Ok(None);
    }
    let mut fields: Vec<(&str, Value)> = vec![("etcd-files", json!(aside.display().to_string()))];
    if let Some(dir) = &paths.wal {
        fields.push(("etcd-log", json!(dir.join(&name).display().to_string())));
    }
    report.log(Level::Info, "imported an etcd data directory; its files were moved aside", &fields);
    Ok(Some(Imported { aside }))
}

/// Whether a file name belongs to etcd's log: a segment, an unfinished one, or one that etcd has repaired. Operators
/// may keep other files in the directory, such as a Dolmen log from before a return to etcd.
fn is_etcd_log_file(file: &str) -> bool {
    [".wal", ".tmp", ".broken"].iter().any(|end| file.ends_with(end))
}

/// Moves etcd's log into a subdirectory of the WAL directory, and Dolmen's log into its place. Every step may already
/// have been done.
fn move_log(disk: &dyn Disk, paths: &ImportPaths, dir: &Path, name: &str) -> Result<(), ImportError> {
    disk.create_dir_all(dir).doing("create", dir)?;
    // The WAL slot files beside the directory belong to a log that Dolmen kept there earlier, and that was moved away
    // when etcd took over.
    Wal::remove_slots(disk, dir)?;
    let marker = paths.ready.join(LOG_MOVED);
    if !disk.exists(&marker).doing("stat", &marker)? {
        let aside = dir.join(name);
        let files = disk.read_dir(dir).doing("read", dir)?;
        for file in files.iter().filter(|file| is_etcd_log_file(file)) {
            disk.create_dir_all(&aside).doing("create", &aside)?;
            disk.rename(&dir.join(file), &aside.join(file)).doing("move", &dir.join(file))?;
        }
        if disk.exists(&aside).doing("stat", &aside)? {
            disk.sync_dir(&aside).doing("sync", &aside)?;
        }
        disk.sync_dir(dir).doing("sync", dir)?;
        disk.open(&marker, OpenMode::Truncate).doing("create", &marker)?;
        disk.sync_dir(&paths.ready).doing("sync", &paths.ready)?;
    }
    let ours = paths.ready.join("wal");
    if !disk.exists(&ours).doing("stat", &ours)? {
        return Ok(());
    }
    for file in disk.read_dir(&ours).doing("read", &ours)?.iter().filter(|file| file.ends_with(".wal")) {
        let (from, to) = (ours.join(file), dir.join("0.tmp"));
        copy(disk, &from, &to)?;
        rename(disk, &to, &dir.join(file))?;
    }
    Wal::remove_slots(disk, &ours)?;
    remove_dir(disk, &ours)?;
    disk.sync_dir(&paths.ready).doing("sync", &paths.ready)?;
    Ok(())
}

/// Copies a file; its content is durable on return, but not its name.
fn copy(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), DiskError> {
    let source = disk.open(from, OpenMode::Read).doing("open", from)?;
    let target = disk.open(to, OpenMode::Truncate).doing("create", to)?;
    let len = source.len().doing("read", from)?;
    target.copy_from(&*source, 0, len).doing("copy to", to)?;
    target.sync_data().doing("sync", to)
}

/// The directories with the files that imports have moved aside, in the data directory and in a separate log directory.
///
/// # Errors
/// A directory cannot be read.
pub fn imported_copies(disk: &dyn Disk, layout: &Layout) -> Result<Vec<PathBuf>, DiskError> {
    let paths = ImportPaths::new(layout);
    let mut copies = Vec::new();
    for dir in std::iter::once(&paths.data_dir).chain(&paths.wal) {
        copies.extend(paths.etcd_copies(disk, dir)?.iter().map(|name| dir.join(name)));
    }
    Ok(copies)
}

/// Removes what imports moved aside, once the member works without it: `only` one of them, or all. Returns the removed
/// directories.
///
/// # Errors
/// A directory cannot be removed.
pub fn remove_imported(disk: &dyn Disk, layout: &Layout, only: Option<&Imported>) -> Result<Vec<PathBuf>, DiskError> {
    let mut gone = imported_copies(disk, layout)?;
    gone.retain(|path| only.is_none_or(|only| only.aside.file_name() == path.file_name()));
    for path in &gone {
        remove_dir(disk, path)?;
        sync_parent(disk, path)?;
    }
    Ok(gone)
}
