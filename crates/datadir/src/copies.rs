//! The folders in which a [replacement](crate::replace) keeps the files that it has replaced: `member.etcd`, then
//! `member.etcd-2` and so on, and the same with `member.dolmen` and `member.removed`.
//!
//! Files are never moved to another disk. So one copy may have up to two folders of the same name: one in the data
//! directory or in `member`, and one in the log directory.

use std::io;
use std::path::{Path, PathBuf};

use dolmen_env::Disk;
use dolmen_node::Layout;

use crate::files::{DiskError, IoContext, parent_of, remove_dir, sync_parent};
use crate::replace::{MEMBER_FILES, is_log_file};

/// A larger number in a name is the operator's, such as the date in `member.etcd-20270101`.
const MAX_NUMBER: u64 = 999;

/// The program whose files a copy has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Etcd,
    Dolmen,
    /// Dolmen, as a member that has left its cluster.
    Removed,
}

impl Program {
    fn first_name(self) -> &'static str {
        match self {
            Self::Etcd => "member.etcd",
            Self::Dolmen => "member.dolmen",
            Self::Removed => "member.removed",
        }
    }

    /// The sequence number in a name such as `member.etcd-2`; `None` for one that [`Self::next_name`] never returns.
    pub(crate) fn number_of(self, name: &str) -> Option<u64> {
        match name.strip_prefix(self.first_name())? {
            "" => Some(1),
            rest => {
                let digits = rest.strip_prefix('-')?;
                digits.parse().ok().filter(|number| (2..=MAX_NUMBER).contains(number) && number.to_string() == digits)
            }
        }
    }

    fn number_at(self, path: &Path) -> Option<u64> {
        self.number_of(path.file_name()?.to_str()?)
    }

    /// The folders of copies in `dir`, oldest first.
    pub(crate) fn copies_in(self, disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, DiskError> {
        let mut names = names_in(disk, dir)?;
        names.retain(|name| self.number_of(name).is_some());
        names.sort_by_key(|name| self.number_of(name));
        Ok(names.iter().map(|name| dir.join(name)).collect())
    }

    /// The folders of all copies: those in the data directory first, and those in the log directory last.
    pub(crate) fn copies(self, disk: &dyn Disk, layout: &Layout) -> Result<Vec<PathBuf>, DiskError> {
        let mut copies = Vec::new();
        for dir in [parent_of(&layout.member), &layout.member, &layout.wal] {
            copies.extend(self.copies_in(disk, dir)?);
        }
        Ok(copies)
    }

    /// The folders of the newest copy.
    pub(crate) fn newest(self, disk: &dyn Disk, layout: &Layout) -> Result<Vec<PathBuf>, DiskError> {
        let mut copies = self.copies(disk, layout)?;
        let last = copies.iter().filter_map(|path| self.number_at(path)).max();
        copies.retain(|path| self.number_at(path) == last);
        Ok(copies)
    }

    /// A name that no copy has.
    pub(crate) fn next_name(self, disk: &dyn Disk, layout: &Layout) -> Result<String, DiskError> {
        let Some(newest) = self.newest(disk, layout)?.into_iter().next() else {
            return Ok(self.first_name().to_owned());
        };
        match self.number_at(&newest) {
            None => Ok(self.first_name().to_owned()),
            Some(MAX_NUMBER..) => {
                Err(io::Error::other("it has the last number; rename it")).doing("add a copy after", &newest)
            }
            Some(last) => Ok(format!("{}-{}", self.first_name(), last + 1)),
        }
    }
}

/// The names in a directory; none if it does not exist.
pub(crate) fn names_in(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, DiskError> {
    match disk.read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names.doing("read", dir),
    }
}

/// The result of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    /// Where etcd's files were moved. See [`crate::ImportOptions::removes_restored`] for whether they are still there.
    pub aside: PathBuf,
}

/// The directories with the files that imports have moved aside.
///
/// # Errors
/// A directory cannot be read.
pub fn imported_copies(disk: &dyn Disk, layout: &Layout) -> Result<Vec<PathBuf>, DiskError> {
    Program::Etcd.copies(disk, layout)
}

/// Removes what imports moved aside, once the member works without it: `only` one of them, or all. Returns the removed
/// directories. Removes nothing while a copy leads to a disk that the member should use: see [`crate::misplaced`].
/// Keeps a copy that has a file of the operator.
///
/// # Errors
/// A directory cannot be removed.
pub fn remove_imported(disk: &dyn Disk, layout: &Layout, only: Option<&Imported>) -> Result<Vec<PathBuf>, DiskError> {
    if crate::misplaced(disk, layout).is_some() {
        return Ok(Vec::new());
    }
    let mut gone = imported_copies(disk, layout)?;
    gone.retain(|path| only.is_none_or(|only| only.aside.file_name() == path.file_name()));
    let kept: Vec<PathBuf> = gone.iter().filter(|copy| !has_only_files_of_etcd(disk, copy)).cloned().collect();
    gone.retain(|path| kept.iter().all(|kept| kept.file_name() != path.file_name()));
    for path in &gone {
        remove_dir(disk, path)?;
        sync_parent(disk, path)?;
    }
    Ok(gone)
}

/// Whether a copy can be read, and has only names that etcd or an import gives to files.
fn has_only_files_of_etcd(disk: &dyn Disk, copy: &Path) -> bool {
    let has_only = |dir: &Path, is_known: fn(&str) -> bool| {
        names_in(disk, dir).is_ok_and(|names| names.iter().all(|name| name == "lost+found" || is_known(name)))
    };
    let is_of_member =
        |name: &str| ["snap", "store", "wal"].contains(&name) || MEMBER_FILES.contains(&name) || is_log_file(name);
    // An import also moves an empty folder for the store aside.
    has_only(copy, is_of_member)
        && has_only(&copy.join("snap"), is_snap_file)
        && has_only(&copy.join("store"), |_| false)
}

/// Whether etcd writes a file of this name to `member/snap`.
fn is_snap_file(name: &str) -> bool {
    let is_numbered = name.get(..16).is_some_and(|number| u64::from_str_radix(number, 16).is_ok());
    let random = name.strip_prefix("db.tmp.").or_else(|| name.strip_prefix("tmp"));
    name == "db" || is_numbered || random.is_some_and(|random| random.parse::<u64>().is_ok())
}
