//! Reaches a member's files through its open directories, so that nothing is written into a directory that has taken
//! their path (`docs/internals/adr/0024-files-are-known-by-identity.md`).

#![allow(clippy::disallowed_methods, reason = "this is where the file system enters")]

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::disk::{Attachment, Disk, DiskFile, DiskLock, OpenMode};
use crate::known_files::{FileId, KnownFiles, Opened, Pin, Placement};
use crate::real::{RealDisk, RealFile, free_bytes, lock_file};
use crate::shortage::retry_on_shortage;

/// The operating system's file system. Paths in an anchored directory lead into the directory that had its path first,
/// wherever that is now. For other paths, it is [`RealDisk`].
///
/// Clones share their anchors.
#[derive(Clone, Default)]
pub struct AnchoredDisk(Arc<RwLock<Arc<Anchors>>>);

#[derive(Default)]
struct Anchors {
    /// The shortest path first.
    directories: Vec<Anchor>,
    /// The files directly in them.
    files: KnownFiles,
    /// See [`AnchoredDisk::anchor`].
    is_pinned: Option<fn(&Path) -> bool>,
}

struct Anchor {
    path: PathBuf,
    /// Opened when a path in it is first used while it exists.
    opened: OnceLock<(File, FileId)>,
}

/// The first two arguments of a call such as `openat`.
#[derive(Clone, Copy)]
struct Place<'a> {
    dir: BorrowedFd<'a>,
    name: &'a Path,
}

impl AnchoredDisk {
    /// Anchors these directories in place of any others. They need not exist yet.
    ///
    /// A file in them for which `is_pinned` holds keeps its identity after it is closed, at the cost of a descriptor. Others
    /// keep it only while they are open or mapped: some file systems number an inode anew once it has left the cache.
    pub fn anchor(&self, directories: impl IntoIterator<Item = PathBuf>, is_pinned: fn(&Path) -> bool) {
        let anchor = |path| Anchor { path, opened: OnceLock::new() };
        let mut directories: Vec<Anchor> = directories.into_iter().map(anchor).collect();
        directories.sort_by_key(|anchor| anchor.path.components().count());
        *self.0.write() = Arc::new(Anchors { directories, files: KnownFiles::default(), is_pinned: Some(is_pinned) });
    }

    /// Whether the paths still lead to the anchored directories, and to the selected files in them for which `matters`
    /// holds. Changes that were made through this disk do not count.
    pub fn placement(&self, opened: Opened, matters: impl Fn(&Path) -> bool) -> Placement {
        let anchors = self.anchors();
        let check = |anchor: &Anchor| anchor.opened.get().map(|(_, id)| id.check_at(&anchor.path));
        anchors.directories.iter().filter_map(check).fold(anchors.files.placement(opened, matters), Placement::min)
    }

    fn anchors(&self) -> Arc<Anchors> {
        self.0.read().clone()
    }
}

impl Anchor {
    /// `None` if the directory does not exist yet.
    fn descriptor(&self) -> io::Result<Option<BorrowedFd<'_>>> {
        if self.opened.get().is_none() {
            let dir = match Place::by_path(&self.path).open(OFlags::RDONLY | OFlags::DIRECTORY) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                result => result?,
            };
            let id = FileId::of(&dir.metadata()?);
            let _opened_by_another_thread = self.opened.set((dir, id));
        }
        Ok(self.opened.get().map(|(dir, _)| dir.as_fd()))
    }
}

impl Anchors {
    /// Where the file or directory at `path` is; `None` outside of the anchored directories.
    fn find<'a>(&'a self, path: &'a Path) -> io::Result<Option<Place<'a>>> {
        let mut innermost = None;
        for anchor in &self.directories {
            if let Ok(name) = path.strip_prefix(&anchor.path)
                && let Some(dir) = anchor.descriptor()?
            {
                let name = if name.as_os_str().is_empty() { Path::new(".") } else { name };
                innermost = Some(Place { dir, name });
            }
        }
        Ok(innermost)
    }

    fn place<'a>(&'a self, path: &'a Path) -> io::Result<Place<'a>> {
        Ok(self.find(path)?.unwrap_or(Place::by_path(path)))
    }

    fn is_tracked(&self, path: &Path) -> bool {
        self.directories.iter().any(|anchor| path.parent() == Some(&anchor.path))
    }
}

impl<'a> Place<'a> {
    fn by_path(path: &'a Path) -> Self {
        Self { dir: CWD, name: path }
    }

    fn open(self, flags: OFlags) -> io::Result<File> {
        let open = || rustix::fs::openat(self.dir, self.name, flags | OFlags::CLOEXEC, Mode::from_raw_mode(0o600));
        retry_on_shortage(|| Ok(rustix::io::retry_on_intr(open)?.into()))
    }

    /// Keeps the inode in the kernel's cache, without opening the file.
    fn pin(self) -> Option<Pin> {
        rustix::fs::openat(self.dir, self.name, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok().map(Arc::new)
    }

    fn is_directory(self, flags: AtFlags) -> io::Result<bool> {
        Ok(FileType::from_raw_mode(rustix::fs::statat(self.dir, self.name, flags)?.st_mode) == FileType::Directory)
    }

    /// Removes a file, a link, or a directory with its content.
    fn remove_all(self) -> io::Result<()> {
        if !self.is_directory(AtFlags::SYMLINK_NOFOLLOW)? {
            return Ok(rustix::fs::unlinkat(self.dir, self.name, AtFlags::empty())?);
        }
        let dir = self.open(OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW)?;
        for name in names_in(&dir)? {
            Place { dir: dir.as_fd(), name: &name }.remove_all()?;
        }
        Ok(rustix::fs::unlinkat(self.dir, self.name, AtFlags::REMOVEDIR)?)
    }
}

fn names_in(dir: &File) -> io::Result<Vec<PathBuf>> {
    let mut names = Vec::new();
    for entry in retry_on_shortage(|| Ok(Dir::read_from(dir)?))? {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if name != "." && name != ".." {
            names.push(name.into());
        }
    }
    Ok(names)
}

impl Disk for AnchoredDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let anchors = self.anchors();
        let place = anchors.place(path)?;
        let file = place.open(match mode {
            OpenMode::Read => OFlags::RDONLY,
            OpenMode::ReadWrite => OFlags::RDWR,
            OpenMode::CreateNew => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
            OpenMode::Truncate => OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC,
        })?;
        let mut writer = None;
        if anchors.is_tracked(path) {
            let id = FileId::of(&file.metadata()?);
            let pin = anchors.is_pinned.filter(|is_pinned| is_pinned(path)).and_then(|_| place.pin());
            if mode == OpenMode::Read {
                anchors.files.add_reader(path, id, pin);
            } else {
                writer = Some(anchors.files.add_writer(path, id, pin));
            }
        }
        Ok(Box::new(RealFile::new(file, path, writer)))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let anchors = self.anchors();
        let Some(place) = anchors.find(path)? else { return RealDisk.create_dir_all(path) };
        let exists = || place.is_directory(AtFlags::empty()).unwrap_or(false);
        let Some(parent) = path.parent().filter(|_| !exists()) else { return Ok(()) };
        self.create_dir_all(parent)?;
        match rustix::fs::mkdirat(place.dir, place.name, Mode::from_raw_mode(0o700)) {
            Ok(()) => self.sync_dir(parent),
            Err(Errno::EXIST) if exists() => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        let dir = self.anchors().place(path)?.open(OFlags::RDONLY | OFlags::DIRECTORY)?;
        // Names that are not UTF-8 cannot belong to this program.
        let names = names_in(&dir)?.into_iter().filter_map(|name| name.into_os_string().into_string().ok());
        let mut names: Vec<String> = names.collect();
        names.sort();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.anchors().place(path)?.is_directory(AtFlags::empty()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            result => result.map(|_| true),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let anchors = self.anchors();
        let (old, new) = (anchors.place(from)?, anchors.place(to)?);
        anchors.files.rename(from, to, || Ok(rustix::fs::renameat(old.dir, old.name, new.dir, new.name)?))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let anchors = self.anchors();
        let place = anchors.place(path)?;
        anchors.files.forget(path);
        Ok(rustix::fs::unlinkat(place.dir, place.name, AtFlags::empty())?)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let anchors = self.anchors();
        let Some(place) = anchors.find(path)? else { return RealDisk.remove_dir_all(path) };
        anchors.files.forget(path);
        place.remove_all()
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.anchors().place(path)?.open(OFlags::RDONLY)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        lock_file(self.anchors().place(path)?.open(OFlags::RDWR | OFlags::CREATE)?)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let anchors = self.anchors();
        let (old, new) = (anchors.place(from)?, anchors.place(to)?);
        match rustix::fs::linkat(old.dir, old.name, new.dir, new.name, AtFlags::empty()) {
            Ok(()) => Ok(()),
            Err(errno @ (Errno::NOENT | Errno::EXIST)) => Err(errno.into()),
            Err(_) => {
                let mut copy = new.open(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
                io::copy(&mut old.open(OFlags::RDONLY)?, &mut copy)?;
                copy.sync_all()
            }
        }
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        Ok(free_bytes(&self.measure(path)?))
    }

    fn reserved_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = self.measure(path)?;
        Ok(stat.f_bfree.saturating_sub(stat.f_bavail).saturating_mul(stat.f_frsize))
    }

    fn attachment(&self, path: &Path) -> io::Result<Attachment> {
        RealDisk.attachment(path)
    }
}

impl AnchoredDisk {
    fn measure(&self, path: &Path) -> io::Result<rustix::fs::StatVfs> {
        Ok(match self.anchors().find(path)? {
            Some(place) => rustix::fs::fstatvfs(place.dir)?,
            None => rustix::fs::statvfs(path)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A disk that is anchored in `member` and `member/store` of a temporary folder.
    struct Member {
        disk: AnchoredDisk,
        top: PathBuf,
    }

    impl Member {
        fn new(name: &str) -> Self {
            let top = std::env::temp_dir().join(format!("dolmen-env-anchored-{name}-{}", std::process::id()));
            let member = Self { disk: AnchoredDisk::default(), top };
            member
                .disk
                .anchor([member.path("member"), member.path("member/store")], |path| path.ends_with("pinned.tmp"));
            member.disk.create_dir_all(&member.path("member/store")).unwrap();
            member
        }

        fn path(&self, name: &str) -> PathBuf {
            self.top.join(name)
        }

        fn is_in_place(&self) -> [bool; 2] {
            [Opened::ForWriting, Opened::Ever].map(|opened| self.disk.placement(opened, |_| true) == Placement::InPlace)
        }
    }

    impl Drop for Member {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.top);
        }
    }

    #[test]
    fn no_call_reaches_a_directory_that_has_taken_the_path() {
        for (replaced, store) in [("member", "old/store"), ("member/store", "old")] {
            let member = Member::new("replaced");
            let (disk, path) = (&member.disk, |name: &str| member.path("member/store").join(name));
            disk.write_atomic(&path("a"), b"ours").unwrap();
            disk.write_atomic(&path("b"), b"ours").unwrap();
            fs::rename(member.path(replaced), member.path("old")).unwrap();
            fs::create_dir_all(path("d")).unwrap();
            for name in ["a", "b", "d/e"] {
                fs::write(path(name), "theirs").unwrap();
            }
            assert_eq!(member.is_in_place(), [false, false]);

            assert!(!disk.exists(&path("d")).unwrap());
            disk.write_atomic(&path("a"), b"newer").unwrap();
            disk.remove_file(&path("b")).unwrap();
            disk.link(&path("a"), &path("c")).unwrap();
            let _lock = disk.lock(&path("LOCK")).unwrap();
            disk.create_dir_all(&path("d/f")).unwrap();
            disk.write_atomic(&path("d/f/g"), b"ours").unwrap();
            disk.remove_dir_all(&path("d")).unwrap();

            assert_eq!(disk.read_dir(&member.path("member/store")).unwrap(), ["LOCK", "a", "c"]);
            assert_eq!(fs::read(member.path(store).join("c")).unwrap(), b"newer");
            assert_eq!(RealDisk.read_dir(&member.path("member/store")).unwrap(), ["a", "b", "d"]);
            for name in ["a", "b", "d/e"] {
                assert_eq!(fs::read(path(name)).unwrap(), b"theirs");
            }
        }
    }

    #[test]
    fn a_pinned_file_keeps_its_inode_until_it_is_replaced_or_removed() {
        let member = Member::new("pinned");
        let (disk, store) = (&member.disk, member.path("member/store").canonicalize().unwrap());
        let held = || -> Vec<PathBuf> {
            let targets = fs::read_dir("/proc/self/fd").unwrap().filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
            targets.filter(|target| target.parent() == Some(&store)).collect()
        };
        for name in ["pinned", "other", "pinned"] {
            disk.write_atomic(&member.path("member/store").join(name), b"").unwrap();
            assert_eq!(held(), [store.join("pinned")]);
        }
        disk.remove_file(&member.path("member/store/pinned")).unwrap();
        assert_eq!(held(), [] as [PathBuf; 0]);

        disk.write_atomic(&member.path("member/store/pinned"), b"").unwrap();
        fs::remove_file(store.join("pinned")).unwrap();
        assert_eq!(member.is_in_place(), [true, false], "deleted");
        fs::write(store.join("pinned"), "").unwrap();
        assert_eq!(member.is_in_place(), [true, false], "replaced");
    }

    #[test]
    fn a_path_that_cannot_be_followed_proves_nothing_and_hides_no_other_change() {
        let member = Member::new("unknown");
        let placement = || member.disk.placement(Opened::Ever, |_| true);
        for name in ["member/a", "member/store/b"] {
            member.disk.write_atomic(&member.path(name), b"").unwrap();
        }
        fs::rename(member.path("member/store"), member.path("aside")).unwrap();
        // Unlike a missing permission, a loop also stops root.
        std::os::unix::fs::symlink("store", member.path("member/store")).unwrap();
        assert_eq!(placement(), Placement::Unknown);
        fs::remove_file(member.path("member/a")).unwrap();
        assert_eq!(placement(), Placement::Displaced);
    }

    #[test]
    fn a_removed_directory_is_not_created_again() {
        let member = Member::new("removed");
        member.disk.write_atomic(&member.path("member/store/a"), b"").unwrap();
        fs::remove_dir_all(member.path("member")).unwrap();
        let error = member.disk.create_dir_all(&member.path("member/snap")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert!(!member.path("member").exists());
    }

    #[test]
    fn only_changes_by_others_count_and_only_until_they_are_undone() {
        let member = Member::new("files");
        let (disk, path) = (&member.disk, |name: &str| member.path("member/store").join(name));
        let _open = disk.open(&path("next"), OpenMode::CreateNew).unwrap();
        disk.rename(&path("next"), &path("active")).unwrap();
        for name in ["sealed", "sealed", "gone"] {
            disk.write_atomic(&path(name), b"").unwrap();
        }
        disk.remove_file(&path("gone")).unwrap();
        // A second handle does not end the first.
        drop(disk.open(&path("active"), OpenMode::ReadWrite).unwrap());
        assert_eq!(member.is_in_place(), [true, true]);

        for (name, expected) in [("active", [false, false]), ("sealed", [true, false])] {
            fs::rename(path(name), member.path("aside")).unwrap();
            assert_eq!(member.is_in_place(), expected, "{name} is missing");
            fs::copy(member.path("aside"), path(name)).unwrap();
            disk.read(&path(name)).unwrap();
            assert_eq!(member.is_in_place(), expected, "{name} is a copy");
            fs::rename(member.path("aside"), path(name)).unwrap();
            assert_eq!(member.is_in_place(), [true, true], "{name} is back");
        }
    }
}
