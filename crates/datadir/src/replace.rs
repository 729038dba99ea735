//! Replaces the files of a stopped member: etcd's by Dolmen's or the reverse, none by restored ones, or Dolmen's by none.
//!
//! `member` and the log directory may each be a mount point or a link, so neither is ever renamed. The new files are built
//! inside them, on the disks where they will stay:
//!
//! ```text
//! member/dolmen.replacing/
//!   LOCK
//!   new/            the new content of member
//!   member.etcd/    empty; receives the old content, and becomes the copy
//! WAL/dolmen.replacing/
//!   import/         the new log, under the name of the operation
//!   member.etcd/    empty; receives the old log
//! ```
//!
//! Until the commit, the old program can start, and these two folders are discarded. The commit is one rename, which gives
//! the second folder the name of a last log segment. Neither etcd nor any release of Dolmen can read that as a log, or
//! takes the directory for an empty one, so nothing starts until [`resume`] has done the remaining steps. Those are only
//! renames, each of which may already have been done:
//!
//! 1. The old content of `member` goes to its copy, and the copy to its [place](crate::copies).
//! 2. The same for the old log.
//! 3. The new content goes to `member`, and the new log to the log directory.
//! 4. The folder in the log directory gets its first name back, and both are discarded.
//!
//! `new` exists only while the folder in the log directory does, under either name, and during all steps after the commit.
//! So if one is visible without the other, a disk or a flag is missing, and nothing is touched.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_env::{Attachment, Disk, DiskLock};
use dolmen_node::Layout;
use dolmen_wal::{Wal, WalError};

use crate::copies::{Program, names_in};
use crate::files::{DiskError, IoContext, parent_of, remove_dir, rename};
use crate::legacy::misplaced::CHECKED;

pub(crate) const WORK_DIR: &str = "dolmen.replacing";
pub(crate) const COMMITTED_DIR: &str = "ffffffffffffffff-0000000000000000.wal";
const NEW: &str = "new";

/// What etcd and Dolmen keep in `member`, apart from the log. Anything else is the operator's, and stays.
pub(crate) const MEMBER_DIRS: [&str; 2] = ["snap", "store"];
pub(crate) const MEMBER_FILES: [&str; 9] = [
    "acked-0",
    "acked-1",
    "running",
    "backups.json",
    "force-new-cluster",
    "force-new-cluster.used",
    "force-new-cluster.incomplete",
    CHECKED,
    "LOCK",
];

/// Room for the first writes to the new log, which begins a segment of this size on a nearly full disk.
const LOG_MARGIN_BYTES: u64 = 4_000_000;
/// More than a record of the log needs besides the data of its entry.
const RECORD_BYTES: u64 = 64;

/// Why a member's files are replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// etcd's files by their conversion.
    Import,
    /// Dolmen's files by their conversion.
    Export,
    /// Dolmen's files by those that an import has kept.
    Revert,
    /// No files by those of a new member.
    Restore,
    /// The files of a member that has left its cluster by none.
    Removal,
}

impl Operation {
    const ALL: [Self; 5] = [Self::Import, Self::Export, Self::Revert, Self::Restore, Self::Removal];

    /// Its name in messages, and that of the folder with its new log.
    pub fn name(self) -> &'static str {
        match self {
            Self::Import => "import",
            Self::Export => "export",
            Self::Revert => "revert",
            Self::Restore => "restore",
            Self::Removal => "removal",
        }
    }

    fn replaces(self) -> Option<Program> {
        match self {
            Self::Import => Some(Program::Etcd),
            Self::Export | Self::Revert => Some(Program::Dolmen),
            Self::Restore => None,
            Self::Removal => Some(Program::Removed),
        }
    }
}

/// Why a member's files were not replaced.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceError {
    #[error("another process is converting {}: wait until it has ended", dir.display())]
    Busy { dir: PathBuf },
    #[error(
        "{} is a mount point or a link, and the converted data would be beside it, on another disk. Move the files up, \
         so that the disk can be mounted or linked at {}",
        dir.display(), parent_of(dir).display()
    )]
    Attached { dir: PathBuf },
    #[error(
        "the log directory {} also holds the member's data, so their old files cannot be kept apart. Move the *.wal \
         files to a directory of their own, and pass that as --wal-dir. Nothing was changed",
        wal.display()
    )]
    SharedLogDir { wal: PathBuf },
    #[error(
        "the new log needs {needed} bytes in {}, beside the old one, but only {free} are free: free some space there. \
         Nothing was changed",
        dir.display()
    )]
    LogSpace { dir: PathBuf, needed: u64, free: u64 },
    #[error(
        "a conversion of this member was interrupted, and its log is not in {}: mount the log's disk, or pass the same \
         --wal-dir as before. Keep {}, which may have the member's data; remove it only if the member has run since",
        wal.display(), work.display()
    )]
    LogElsewhere { wal: PathBuf, work: PathBuf },
    #[error(
        "a conversion of the member whose log is in {} was interrupted, and its data is not in {}: mount the data's \
         disk, or pass the same --data-dir as before",
        wal.display(), member.display()
    )]
    DataElsewhere { wal: PathBuf, member: PathBuf },
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// The result of a replacement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replaced {
    pub operation: Operation,
    /// The folders with the old files. If the log has one of its own, that is the last.
    pub copy: Vec<PathBuf>,
}

/// The folders in which the new files are built.
fn work_dirs(layout: &Layout) -> [PathBuf; 2] {
    [layout.member.join(WORK_DIR), layout.wal.join(WORK_DIR)]
}

/// Whether a replacement is committed, but not finished.
pub(crate) fn is_committed(disk: &dyn Disk, layout: &Layout) -> io::Result<bool> {
    disk.exists(&layout.wal.join(COMMITTED_DIR))
}

/// How far an interrupted replacement has come.
pub(crate) enum Progress {
    None,
    Uncommitted,
    Committed,
    /// It may be committed, in a log directory that is not visible.
    LogElsewhere,
    /// It is committed, and its new content of `member` is not visible.
    DataElsewhere,
}

/// Looks for an interrupted replacement, without changing anything.
pub(crate) fn progress(disk: &dyn Disk, layout: &Layout) -> Result<Progress, DiskError> {
    let in_member = layout.member.join(WORK_DIR);
    if is_committed(disk, layout).doing("stat", &layout.wal)? {
        return Ok(if exists(disk, &in_member.join(NEW))? { Progress::Committed } else { Progress::DataElsewhere });
    }
    if !exists(disk, &in_member)? {
        return Ok(Progress::None);
    }
    match may_be_committed_elsewhere(disk, layout) {
        // What a command of root has left does not keep the member from starting.
        Err(error) if error.source.kind() == ErrorKind::PermissionDenied => Ok(Progress::None),
        found => Ok(if found? { Progress::LogElsewhere } else { Progress::Uncommitted }),
    }
}

/// Whether the folder in `member` is in a state that only a commit in another log directory explains.
fn may_be_committed_elsewhere(disk: &dyn Disk, layout: &Layout) -> Result<bool, DiskError> {
    let [in_member, in_log] = work_dirs(layout);
    let mut is_elsewhere = exists(disk, &in_member.join(NEW))? && !exists(disk, &in_log)?;
    for program in [Program::Etcd, Program::Dolmen, Program::Removed] {
        for copy in program.copies_in(disk, &in_member)? {
            is_elsewhere |= !names_in(disk, &copy)?.is_empty();
        }
    }
    Ok(is_elsewhere)
}

/// Finishes a replacement that was interrupted after its commit, or discards one that was interrupted before. Call this
/// before anything else reads the member's files.
///
/// # Errors
/// See [`ReplaceError`].
pub(crate) fn resume(disk: &dyn Disk, layout: &Layout) -> Result<Option<Replaced>, ReplaceError> {
    let (wal, member) = (layout.wal.clone(), layout.member.clone());
    match progress(disk, layout)? {
        Progress::None => return Ok(None),
        Progress::Committed => return Work::lock(disk, layout)?.finish().map(Some),
        Progress::DataElsewhere => return Err(ReplaceError::DataElsewhere { wal, member }),
        Progress::LogElsewhere => return Err(ReplaceError::LogElsewhere { wal, work: member.join(WORK_DIR) }),
        Progress::Uncommitted => {}
    }
    match Work::lock(disk, layout).and_then(Work::discard) {
        // What a command of root has left does not keep the member from starting.
        Err(ReplaceError::Disk(error)) if error.source.kind() == ErrorKind::PermissionDenied => Ok(None),
        discarded => discarded.map(|()| None),
    }
}

/// A replacement before its commit. Dropping it discards the new files.
pub(crate) struct Replacement {
    disk: Arc<dyn Disk>,
    layout: Layout,
    /// That of [`Work`]; taken by the commit.
    lock: Option<DiskLock>,
    /// Where to build the new content of `member`, and the new log.
    pub new: Layout,
    /// Proves that no process has the old log open, whatever its data directory is.
    _log_lock: Option<DiskLock>,
}

impl Replacement {
    /// Creates the folders for the new files. That needs the same permissions as all later steps. Call [`resume`] first.
    pub(crate) fn begin(disk: &Arc<dyn Disk>, layout: &Layout, operation: Operation) -> Result<Self, ReplaceError> {
        for dir in MEMBER_DIRS.map(|name| layout.member.join(name)) {
            if disk.attachment(&dir).is_ok_and(|attachment| attachment != Attachment::Plain) {
                return Err(ReplaceError::Attached { dir });
            }
        }
        // A member that was removed sets its own files aside.
        let _log_lock = if operation == Operation::Removal { None } else { Wal::lock(&**disk, &layout.wal)? };
        let copy = operation.replaces().map(|old| old.next_name(&**disk, layout)).transpose()?;
        let [in_member, in_log] = work_dirs(layout);
        let new = Layout { member: in_member.join(NEW), wal: in_log.join(operation.name()) };
        let lock = Some(Work::lock(&**disk, layout)?.lock);
        let replacement = Self { disk: disk.clone(), layout: layout.clone(), lock, new, _log_lock };
        // The lock file shows where the folder in `member` is, however the two paths are spelled.
        let has_lock = |work_dir: &Path| exists(&**disk, &work_dir.join("LOCK"));
        if has_lock(&in_log)? || copy.is_some() && has_lock(&layout.wal.join("member").join(WORK_DIR))? {
            return Err(ReplaceError::SharedLogDir { wal: layout.wal.clone() });
        }
        remove_dir(&**disk, &in_log)?;
        for (work_dir, new) in [(&in_log, &replacement.new.wal), (&in_member, &replacement.new.member)] {
            for dir in copy.iter().map(|copy| work_dir.join(copy)).chain([new.clone()]) {
                disk.create_dir_all(&dir).doing("create", &dir)?;
            }
        }
        Ok(replacement)
    }

    /// Replaces the old files by the new ones, whose content and inner folders must be durable.
    pub(crate) fn commit(mut self) -> Result<Replaced, ReplaceError> {
        let disk = &*self.disk;
        let layout = &self.layout;
        sync(disk, &self.new.member)?;
        sync(disk, &self.new.wal)?;
        if has_separate_log(layout) {
            // Earlier releases keep the slots there, and they would not describe the new log.
            Wal::remove_slots(disk, &layout.wal)?;
        }
        // After a failed rename, only the next process can tell what is on the disk.
        let lock = self.lock.take().expect("only this method takes it");
        rename(disk, &layout.wal.join(WORK_DIR), &layout.wal.join(COMMITTED_DIR))?;
        Work { disk, layout, lock }.finish()
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        // The new files may have filled a disk, on which the old program could not start either.
        let _best_effort =
            self.lock.take().map(|lock| Work { disk: &*self.disk, layout: &self.layout, lock }.discard());
    }
}

/// Refuses a new log that does not fit beside the old one. `sizes`: the bytes of data in each of its entries.
pub(crate) fn check_log_space(
    disk: &dyn Disk,
    layout: &Layout,
    sizes: impl Iterator<Item = usize>,
) -> Result<(), ReplaceError> {
    let needed = sizes.map(|bytes| bytes as u64 + RECORD_BYTES).sum::<u64>() + LOG_MARGIN_BYTES;
    let free = disk.free_bytes(&layout.wal).doing("measure the free space of", &layout.wal)?;
    if free < needed { Err(ReplaceError::LogSpace { dir: layout.wal.clone(), needed, free }) } else { Ok(()) }
}

/// The right to use the two folders.
struct Work<'a> {
    disk: &'a dyn Disk,
    layout: &'a Layout,
    lock: DiskLock,
}

impl<'a> Work<'a> {
    fn lock(disk: &'a dyn Disk, layout: &'a Layout) -> Result<Self, ReplaceError> {
        let dir = layout.member.join(WORK_DIR);
        disk.create_dir_all(&dir).doing("create", &dir)?;
        match disk.lock(&dir.join("LOCK")) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                Err(ReplaceError::Busy { dir: parent_of(&layout.member).to_owned() })
            }
            lock => Ok(Self { disk, layout, lock: lock.doing("lock", &dir)? }),
        }
    }

    /// Does the steps after the commit.
    fn finish(self) -> Result<Replaced, ReplaceError> {
        let Self { disk, layout, .. } = self;
        let [in_member, in_log] = work_dirs(layout);
        let committed = layout.wal.join(COMMITTED_DIR);
        // A process that was killed may have left its last rename unsynced.
        for dir in [&layout.wal, &committed, &layout.member, &in_member, parent_of(&layout.member)] {
            sync(disk, dir)?;
        }
        let names = names_in(disk, &committed)?;
        let operation = Operation::ALL.into_iter().find(|operation| names.iter().any(|name| name == operation.name()));
        let unknown = || io::Error::other("it is not from this release of Dolmen");
        let operation = operation.ok_or_else(unknown).doing("read", &committed)?;
        let mut copy = Vec::new();
        if let Some(old) = operation.replaces() {
            if let Some(copy) = old.copies_in(disk, &in_member)?.pop() {
                self.set_content_aside(&copy)?;
            }
            if let Some(copy) = old.copies_in(disk, &committed)?.pop() {
                self.set_log_aside(&copy)?;
            }
            copy = old.newest(disk, layout)?;
            copy.iter().try_for_each(|dir| sync(disk, dir))?;
        }
        merge(disk, &in_member.join(NEW), &layout.member)?;
        merge(disk, &committed.join(operation.name()), &layout.wal)?;
        rename(disk, &committed, &in_log)?;
        self.discard()?;
        Ok(Replaced { operation, copy })
    }

    /// Step 1.
    fn set_content_aside(&self, copy: &Path) -> Result<(), DiskError> {
        let Self { disk, layout, .. } = *self;
        // File by file, because overlayfs cannot rename a directory of a lower layer.
        for name in MEMBER_DIRS {
            let dir = layout.member.join(name);
            if exists(disk, &dir)? {
                move_missing(disk, &dir, &copy.join(name), &names_in(disk, &dir)?)?;
                if names_in(disk, &dir)?.is_empty() {
                    remove_dir(disk, &dir)?;
                }
            }
        }
        move_missing(disk, &layout.member, copy, &MEMBER_FILES)?;
        let name = copy.file_name().unwrap_or_default();
        move_to_first(disk, copy, &parent_of(&layout.member).join(name), &layout.member.join(name))
    }

    /// Step 2.
    fn set_log_aside(&self, copy: &Path) -> Result<(), DiskError> {
        let Self { disk, layout, .. } = *self;
        for name in names_in(disk, &layout.wal)?.iter().filter(|name| is_log_file(name)) {
            move_to(disk, &layout.wal.join(name), &copy.join(name))?;
        }
        let name = copy.file_name().unwrap_or_default();
        let inside = layout.wal.join(name);
        if has_separate_log(layout) {
            return move_to(disk, copy, &inside);
        }
        let beside = parent_of(&layout.member).join(name);
        let with_content = if exists(disk, &beside)? { beside } else { layout.member.join(name) };
        move_to_first(disk, copy, &with_content.join("wal"), &inside)
    }

    /// Removes the two folders, unless the commit may have happened in a log directory that is not visible.
    fn discard(self) -> Result<(), ReplaceError> {
        let Self { disk, layout, lock } = self;
        let [in_member, in_log] = work_dirs(layout);
        if may_be_committed_elsewhere(disk, layout)? {
            return Err(ReplaceError::LogElsewhere { wal: layout.wal.clone(), work: in_member });
        }
        remove_dir(disk, &in_member.join(NEW))?;
        sync(disk, &in_member)?;
        if exists(disk, &layout.wal)? {
            remove_dir(disk, &in_log)?;
            sync(disk, &layout.wal)?;
        }
        // NFS keeps a removed file in its folder while it is open.
        disk.remove_file(&in_member.join("LOCK")).doing("remove", &in_member)?;
        drop(lock);
        remove_dir(disk, &in_member)?;
        Ok(sync(disk, &layout.member)?)
    }
}

/// Whether the log has another directory than `member/wal`.
pub(crate) fn has_separate_log(layout: &Layout) -> bool {
    layout.wal != layout.member.join("wal")
}

/// Whether a file name belongs to a log: a segment, an unfinished one, or one that etcd has repaired.
pub(crate) fn is_log_file(name: &str) -> bool {
    name != COMMITTED_DIR && [".wal", ".tmp", ".broken"].iter().any(|end| name.ends_with(end))
}

fn exists(disk: &dyn Disk, path: &Path) -> Result<bool, DiskError> {
    disk.exists(path).doing("stat", path)
}

fn sync(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    disk.sync_dir(dir).doing("sync", dir)
}

/// Renames into another directory; durable in both on return.
fn move_to(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), DiskError> {
    rename(disk, from, to)?;
    sync(disk, parent_of(from))
}

/// Moves those of the files that `from` has and `to` lacks; durable on return. If both have one, an etcd that failed to
/// start has created it anew.
fn move_missing(disk: &dyn Disk, from: &Path, to: &Path, names: &[impl AsRef<Path>]) -> Result<(), DiskError> {
    disk.create_dir_all(to).doing("create", to)?;
    for name in names {
        let source = from.join(name);
        if exists(disk, &source)? && !exists(disk, &to.join(name))? {
            disk.rename(&source, &to.join(name)).doing("rename", &source)?;
        }
    }
    sync(disk, to)?;
    sync(disk, from)
}

/// Renames to `preferred` or, if that is on another file system or closed to this user, to `otherwise`.
fn move_to_first(disk: &dyn Disk, from: &Path, preferred: &Path, otherwise: &Path) -> Result<(), DiskError> {
    const OUT_OF_REACH: [ErrorKind; 3] =
        [ErrorKind::CrossesDevices, ErrorKind::PermissionDenied, ErrorKind::ReadOnlyFilesystem];
    match disk.rename(from, preferred) {
        Err(error) if OUT_OF_REACH.contains(&error.kind()) => move_to(disk, from, otherwise),
        renamed => {
            renamed.doing("rename", from)?;
            sync(disk, parent_of(preferred))?;
            sync(disk, parent_of(from))
        }
    }
}

/// Moves the content of `from` into `to`. An etcd that failed to start may have created `snap`, with an empty database.
fn merge(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), DiskError> {
    for name in names_in(disk, from)? {
        let (source, target) = (from.join(&name), to.join(&name));
        if name == "snap" && exists(disk, &target)? {
            merge(disk, &source, &target)?;
            remove_dir(disk, &source)?;
        } else {
            move_to(disk, &source, &target)?;
        }
    }
    Ok(())
}
