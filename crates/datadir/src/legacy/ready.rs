//! Moves a complete member that a release up to 0.4.0 has left in `member.imported` into place, and its log into a
//! separate log directory.
//!
//! A restore with such a directory built the member there. So did an import, which renamed `member.importing` to
//! `member.imported`, `member` to `member.etcd`, and `member.imported` to `member`. If that was interrupted, etcd's log
//! may still be in the log directory.

use std::path::{Path, PathBuf};

use dolmen_env::{Disk, OpenMode};
use dolmen_node::Layout;
use dolmen_wal::Wal;

use crate::copies::{Program, names_in};
use crate::files::{DiskError, IoContext, copy_file, parent_of, remove_dir, rename};
use crate::replace::{ReplaceError, has_separate_log, is_log_file};

/// Marker in `ready`: etcd's files have been moved out of a separate log directory.
const LOG_MOVED: &str = "log-moved";

/// The places of a member that is not in place yet.
pub(crate) struct ReadyPaths {
    pub data_dir: PathBuf,
    pub member: PathBuf,
    /// Where earlier releases built an import.
    pub importing: PathBuf,
    pub ready: PathBuf,
}

impl ReadyPaths {
    pub(crate) fn new(layout: &Layout) -> Self {
        let sibling = |name: &str| layout.member.with_file_name(name);
        Self {
            data_dir: parent_of(&layout.member).to_owned(),
            member: layout.member.clone(),
            importing: sibling("member.importing"),
            ready: sibling("member.imported"),
        }
    }
}

/// Whether `dir` has only what an import builds: a member that has ever started has a lock file too, and an etcd has
/// `snap`.
pub(crate) fn is_unused_import(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    const BUILT: [&str; 4] = ["store", "wal", "acked-0", "acked-1"];
    Ok(names_in(disk, dir)?.iter().all(|name| BUILT.contains(&name.as_str())))
}

/// Removes the imports of those releases that were never used.
pub(crate) fn remove_unused_imports(disk: &dyn Disk, layout: &Layout) -> Result<(), DiskError> {
    let ReadyPaths { ready, importing, .. } = ReadyPaths::new(layout);
    for dir in [ready, importing] {
        if is_unused_import(disk, &dir)? {
            remove_dir(disk, &dir)?;
        }
    }
    Ok(())
}

/// Moves the member into place. Returns the folders with etcd's files, if there are any.
pub(crate) fn install(disk: &dyn Disk, layout: &Layout) -> Result<Vec<PathBuf>, ReplaceError> {
    let paths = ReadyPaths::new(layout);
    let aside = Program::Etcd.copies_in(disk, &paths.data_dir)?.pop();
    let mut copy = Vec::from_iter(aside.clone());
    if has_separate_log(layout) {
        let old_log = layout.wal.join(aside.as_deref().and_then(Path::file_name).unwrap_or("member.etcd".as_ref()));
        move_log(disk, &paths.ready, &layout.wal, &old_log)?;
        copy.extend(aside.map(|_| old_log));
    }
    rename(disk, &paths.ready, &paths.member)?;
    // The marker has served its purpose, and is ignored in its new place.
    let _gone = disk.remove_file(&paths.member.join(LOG_MOVED));
    Ok(copy)
}

/// Moves etcd's log from `dir` into its subdirectory `aside`, and the log in `ready` into its place. Every step may
/// already have been done.
fn move_log(disk: &dyn Disk, ready: &Path, dir: &Path, aside: &Path) -> Result<(), ReplaceError> {
    disk.create_dir_all(dir).doing("create", dir)?;
    // The WAL slot files beside the directory belong to a log that Dolmen kept there earlier, and that was moved away
    // when etcd took over.
    Wal::remove_slots(disk, dir)?;
    let marker = ready.join(LOG_MOVED);
    if !disk.exists(&marker).doing("stat", &marker)? {
        let files = disk.read_dir(dir).doing("read", dir)?;
        for file in files.iter().filter(|file| is_log_file(file)) {
            disk.create_dir_all(aside).doing("create", aside)?;
            disk.rename(&dir.join(file), &aside.join(file)).doing("move", &dir.join(file))?;
        }
        if disk.exists(aside).doing("stat", aside)? {
            disk.sync_dir(aside).doing("sync", aside)?;
        }
        disk.sync_dir(dir).doing("sync", dir)?;
        disk.open(&marker, OpenMode::Truncate).doing("create", &marker)?;
        disk.sync_dir(ready).doing("sync", ready)?;
    }
    let ours = ready.join("wal");
    if !disk.exists(&ours).doing("stat", &ours)? {
        return Ok(());
    }
    for file in disk.read_dir(&ours).doing("read", &ours)?.iter().filter(|file| file.ends_with(".wal")) {
        let (from, to) = (ours.join(file), dir.join("0.tmp"));
        copy_file(disk, &from, &to)?;
        rename(disk, &to, &dir.join(file))?;
    }
    Wal::remove_slots(disk, &ours)?;
    remove_dir(disk, &ours)?;
    disk.sync_dir(ready).doing("sync", ready)?;
    Ok(())
}
