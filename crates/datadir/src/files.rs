//! Adapts files of a [`Disk`] to the interfaces of other crates: random access, sequential writing, and buckets.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dolmen_bolt::{ReadAt, Source};
use dolmen_env::{Disk, DiskFile, DiskLock, OpenMode};
pub(crate) use dolmen_machine::{Overlay, bucket};

/// An error of the disk.
#[derive(Debug, thiserror::Error)]
#[error("cannot {doing} {}", path.display())]
pub struct DiskError {
    pub doing: &'static str,
    pub path: PathBuf,
    pub source: io::Error,
}

/// Adds a description to an I/O error.
pub(crate) trait IoContext<T> {
    fn doing(self, doing: &'static str, path: &Path) -> Result<T, DiskError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn doing(self, doing: &'static str, path: &Path) -> Result<T, DiskError> {
        self.map_err(|source| DiskError { doing, path: path.to_owned(), source })
    }
}

/// Renames a file or directory; durable on return.
pub(crate) fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), DiskError> {
    disk.rename(from, to).doing("rename", from)?;
    sync_parent(disk, to)
}

pub(crate) fn sync_parent(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    let parent = parent_of(path);
    disk.sync_dir(parent).doing("sync", parent)
}

/// Removes a directory if it exists.
pub(crate) fn remove_dir(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    if disk.exists(path).doing("stat", path)? {
        disk.remove_dir_all(path).doing("remove", path)?;
    }
    Ok(())
}

/// Copies a file; its content is durable on return, but not its name.
pub(crate) fn copy_file(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), DiskError> {
    let source = disk.open(from, OpenMode::Read).doing("open", from)?;
    let target = disk.open(to, OpenMode::Truncate).doing("create", to)?;
    let len = source.len().doing("read", from)?;
    target.copy_from(&*source, 0, len).doing("copy to", to)?;
    target.sync_data().doing("sync", to)
}

/// Suffix of names of unfinished files and directories.
const UNFINISHED_SUFFIX: &str = ".restoring";

/// The temporary name of a directory, which gets its final name only when it is complete.
pub(crate) fn unfinished_path(target: &Path) -> PathBuf {
    // Remove a trailing slash, after which the suffix would be a separate name.
    let mut name = target.components().collect::<PathBuf>().into_os_string();
    name.push(UNFINISHED_SUFFIX);
    name.into()
}

/// Where a restore from a backup writes its snapshot: in `data_dir`, and beside it if that does not exist. Whatever has
/// these names is overwritten, and does not count as a member's data.
pub fn unfinished_snapshots(data_dir: &Path) -> [PathBuf; 2] {
    let name = format!("snapshot{UNFINISHED_SUFFIX}");
    [data_dir.join(&name), data_dir.with_added_extension(&name)]
}

/// Those that exist.
pub(crate) fn existing_snapshots(disk: &dyn Disk, data_dir: &Path) -> impl Iterator<Item = PathBuf> {
    // A path such as `.` takes no extension.
    unfinished_snapshots(data_dir)
        .into_iter()
        .filter(move |path| path != data_dir && disk.exists(path).unwrap_or(false))
}

pub(crate) fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => path,
    }
}

/// Names that may exist in an empty data directory: the server's own certificates, the files of a pod, and what a
/// file system has at its root.
const IGNORED_NAMES: [&str; 3] = ["fixtures", "statefulset", "lost+found"];

/// Whether `path` exists and is not empty, ignoring `IGNORED_NAMES`, what a killed process has left unfinished, and what an
/// import has moved aside: scripts written for etcd remove only `member` before a restore. Also true when it cannot be read.
pub fn is_taken(disk: &dyn Disk, path: &Path) -> bool {
    match disk.exists(path) {
        Ok(false) => false,
        Ok(true) => {
            let is_data = |name: &String| {
                !name.contains(UNFINISHED_SUFFIX)
                    && !IGNORED_NAMES.contains(&name.as_str())
                    && crate::copies::Program::Etcd.number_of(name).is_none()
            };
            disk.read_dir(path).map_or(true, |names| names.iter().any(is_data))
        }
        Err(_) => true,
    }
}

/// Where a data directory is built, and where it is moved when every byte of it is durable.
///
/// An existing empty target may be a mount point, so there only `member` is built inside and renamed.
pub(crate) struct BuildDir {
    /// The directory that is renamed at the end.
    pub from: PathBuf,
    pub to: PathBuf,
    /// Path of `member` while it is being built.
    pub member: PathBuf,
    lock: Option<DiskLock>,
}

/// Why a target cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PlaceError {
    #[error("another process is building {}", dir.display())]
    Busy { dir: PathBuf },
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Held by the process that builds in a directory.
const LOCK: &str = "building.lock";

impl BuildDir {
    /// Creates the build directory, and removes what a killed process has left there. `data_dir` must be empty or not
    /// exist.
    pub(crate) fn prepare(disk: &dyn Disk, data_dir: &Path) -> Result<Self, PlaceError> {
        Self::remove_unfinished(disk, data_dir)?;
        let is_present = disk.exists(data_dir).doing("stat", data_dir)?;
        let to = if is_present { data_dir.join("member") } else { data_dir.to_owned() };
        let from = unfinished_path(&to);
        let member = if is_present { from.clone() } else { from.join("member") };
        Self::at(disk, from, to, member)
    }

    /// The build directories of `data_dir` that exist. One is beside it if it did not exist when a restore began.
    pub(crate) fn unfinished(disk: &dyn Disk, data_dir: &Path) -> Result<Vec<PathBuf>, DiskError> {
        let (beside, inside) = (unfinished_path(data_dir), unfinished_path(&data_dir.join("member")));
        // A sandbox may hide everything outside the data directory.
        // Without our lock file, a directory of that name may be the operator's own.
        let beside = disk.exists(&beside.join(LOCK)).unwrap_or(false).then_some(beside);
        let inside = disk.exists(&inside).doing("stat", &inside)?.then_some(inside);
        Ok(beside.into_iter().chain(inside).collect())
    }

    /// Removes those directories, unless a process still builds there.
    pub(crate) fn remove_unfinished(disk: &dyn Disk, data_dir: &Path) -> Result<(), PlaceError> {
        Self::unfinished(disk, data_dir)?.iter().try_for_each(|from| Self::remove_abandoned(disk, from, data_dir))
    }

    /// As [`BuildDir::prepare`], with the given paths.
    pub(crate) fn at(disk: &dyn Disk, from: PathBuf, to: PathBuf, member: PathBuf) -> Result<Self, PlaceError> {
        Self::remove_abandoned(disk, &from, &to)?;
        disk.create_dir_all(&member.join("snap")).doing("create", &member)?;
        let lock = Some(Self::lock(disk, &from, &to)?);
        Ok(Self { from, to, member, lock })
    }

    /// Removes what a killed process has built in `from`.
    pub(crate) fn remove_abandoned(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), PlaceError> {
        if disk.exists(from).doing("stat", from)? {
            drop(Self::lock(disk, from, to)?);
            disk.remove_dir_all(from).doing("remove", from)?;
        }
        Ok(())
    }

    fn lock(disk: &dyn Disk, from: &Path, to: &Path) -> Result<DiskLock, PlaceError> {
        match disk.lock(&from.join(LOCK)) {
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => Err(PlaceError::Busy { dir: to.to_owned() }),
            held => Ok(held.doing("lock", from)?),
        }
    }

    /// The temporary path for the final path `path`; `None` if that is outside the directory that is renamed.
    pub(crate) fn within(&self, path: &Path) -> Option<PathBuf> {
        path.strip_prefix(&self.to).ok().map(|rest| self.from.join(rest))
    }

    /// Renames the result to its final name. The content of its files is already durable; this syncs their directories.
    pub(crate) fn finish(&mut self, disk: &dyn Disk) -> Result<(), DiskError> {
        self.lock = None;
        let lock = self.from.join(LOCK);
        disk.remove_file(&lock).doing("remove", &lock)?;
        for dir in [&self.member.join("snap"), &self.member, &self.from] {
            disk.sync_dir(dir).doing("sync", dir)?;
        }
        rename(disk, &self.from, &self.to)
    }

    /// Removes the unfinished result. If part of it remains, that is no worse than a crash.
    pub(crate) fn clean(&self, disk: &dyn Disk) {
        let _best_effort = disk.remove_dir_all(&self.from);
    }
}

/// Writes a database to a new file, whose content is durable on return, but not its name.
///
/// # Errors
/// Errors of the source and of the disk.
pub(crate) fn write_db(
    disk: &dyn Disk,
    path: &Path,
    source: &dyn Source,
    report: &mut dyn crate::Report,
) -> Result<(), dolmen_bolt::WriteError> {
    let plan = dolmen_bolt::PagePlan::new(source)?;
    let file = disk.open(path, OpenMode::CreateNew)?;
    let mut written = |done| report.progress(done, plan.file_len());
    let writer = FileWriter::new(&*file, &mut written);
    dolmen_bolt::BoltWriter::new(writer).write(&plan, source)?;
    Ok(file.sync_data()?)
}

/// A file for bbolt's reader.
pub(crate) struct FileReader(pub Box<dyn DiskFile>);

impl ReadAt for FileReader {
    fn byte_len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn bytes_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        self.0.read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    }
}

/// Writes a file sequentially, a MiB at a time.
pub(crate) struct FileWriter<'a> {
    file: &'a dyn DiskFile,
    offset: u64,
    buffer: Vec<u8>,
    written: &'a mut dyn FnMut(u64),
}

const BUFFER: usize = 1 << 20;

impl<'a> FileWriter<'a> {
    /// `written` is called with the total number of bytes written.
    pub(crate) fn new(file: &'a dyn DiskFile, written: &'a mut dyn FnMut(u64)) -> Self {
        Self { file, offset: 0, buffer: Vec::with_capacity(BUFFER), written }
    }
}

impl Write for FileWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() + bytes.len() > BUFFER {
            self.flush()?;
        }
        if bytes.len() >= BUFFER {
            self.file.write_all_at(bytes, self.offset)?;
            self.offset += bytes.len() as u64;
        } else {
            self.buffer.extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_all_at(&self.buffer, self.offset)?;
        self.offset += self.buffer.len() as u64;
        self.buffer.clear();
        (self.written)(self.offset);
        Ok(())
    }
}
