//! Copies the files back that an import has moved aside, so that etcd continues where it stopped.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_env::Disk;
use dolmen_node::Layout;
use dolmen_wal::{Wal, WalError};

use crate::closed::{MemberError, lock_member};
use crate::copies::{Program, names_in};
use crate::export::{ExportError, prepare_return};
use crate::files::{DiskError, IoContext, copy_file};
use crate::found;
use crate::import::ImportError;
use crate::owner::disk_of_member;
use crate::replace::{Operation, ReplaceError, Replaced, Replacement};

/// Options of [`revert`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevertOptions {
    pub layout: Layout,
    /// The name of the copy, such as `member.etcd-2`; needed only if there are several.
    pub copy: Option<String>,
}

/// Why the import was not reverted.
#[derive(Debug, thiserror::Error)]
pub enum RevertError {
    #[error("this member has no files of etcd, which an import keeps in member.etcd: export its data instead")]
    NoCopy,
    #[error("choose one copy of etcd's files with --copy; the oldest is first: {}", names.join(", "))]
    Choice { names: Vec<String> },
    #[error("{name} lacks etcd's {part}. If the WAL is in a separate directory, pass --wal-dir")]
    Partial { name: String, part: &'static str },
    #[error("checking etcd's files")]
    Invalid(#[from] ImportError),
    #[error(transparent)]
    Prepare(#[from] ExportError),
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error(transparent)]
    Replace(#[from] ReplaceError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// The files of etcd that one import has moved aside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdCopy {
    /// Where etcd's `member` and its log are now.
    pub files: Layout,
}

impl EtcdCopy {
    /// Finds the copy that [`revert`] would use, and checks that its database and its log belong together.
    ///
    /// # Errors
    /// See [`RevertError`].
    pub fn find(disk: &dyn Disk, options: &RevertOptions) -> Result<Self, RevertError> {
        let folders = Program::Etcd.copies(disk, &options.layout)?;
        let name_of = |folder: &Path| folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let numbered: BTreeSet<_> =
            folders.iter().map(|folder| name_of(folder)).map(|name| (Program::Etcd.number_of(&name), name)).collect();
        let names: Vec<String> = numbered.into_iter().map(|(_, name)| name).collect();
        let name = match (&options.copy, &names[..]) {
            (_, []) => return Err(RevertError::NoCopy),
            (None, [only]) => only.clone(),
            (Some(chosen), _) if names.contains(chosen) => chosen.clone(),
            _ => return Err(RevertError::Choice { names }),
        };
        let folders: Vec<PathBuf> = folders.into_iter().filter(|folder| name_of(folder) == name).collect();
        let lacks = |part| RevertError::Partial { name: name.clone(), part };
        let member = folders.iter().find(|folder| disk.exists(&folder.join("snap/db")).unwrap_or(false));
        let member = member.ok_or_else(|| lacks("database"))?.clone();
        let wal = [options.layout.wal.join(&name), member.join("wal")]
            .into_iter()
            .find(|dir| Wal::exists(disk, dir).unwrap_or(false));
        let files = Layout { wal: wal.ok_or_else(|| lacks("log"))?, member };
        found::inspect(disk, &files)?;
        Ok(Self { files })
    }
}

/// Replaces a stopped member's files by those of etcd, on the real disk. The writes since the import are then only in
/// Dolmen's files, which are kept. So is the copy.
///
/// # Errors
/// See [`RevertError`]. Unless the disk fails, the member's files are unchanged.
pub fn revert(options: &RevertOptions) -> Result<Replaced, RevertError> {
    revert_on(&disk_of_member(&options.layout), options)
}

/// As [`revert`], on any disk.
///
/// # Errors
/// As [`revert`].
pub fn revert_on(disk: &Arc<dyn Disk>, options: &RevertOptions) -> Result<Replaced, RevertError> {
    let layout = &options.layout;
    if let Some(resumed) = prepare_return(&**disk, layout, Operation::Revert)? {
        return Ok(resumed);
    }
    let _lock = lock_member(&**disk, layout)?;
    let EtcdCopy { files } = EtcdCopy::find(&**disk, options)?;
    // Any other fault of Dolmen's log may be the reason to go back.
    if let Err(error @ WalError::OtherOwner { .. }) = Wal::is_incomplete(&**disk, layout.log()) {
        return Err(ExportError::Wal(error).into());
    }
    let replacement = Replacement::begin(disk, layout, Operation::Revert)?;
    copy_etcd_files(&**disk, &files, &replacement.new)?;
    Ok(replacement.commit()?)
}

/// Copies the database and the log of an etcd; durable on return.
pub(crate) fn copy_etcd_files(disk: &dyn Disk, from: &Layout, to: &Layout) -> Result<(), DiskError> {
    copy_all(disk, &from.snap(), &to.snap(), |_| true)?;
    copy_all(disk, &from.wal, &to.wal, |name| name.ends_with(".wal"))
}

/// Copies the `wanted` files of `from`; durable on return.
fn copy_all(disk: &dyn Disk, from: &Path, to: &Path, wanted: fn(&str) -> bool) -> Result<(), DiskError> {
    disk.create_dir_all(to).doing("create", to)?;
    for name in names_in(disk, from)?.iter().filter(|name| wanted(name)) {
        // A folder is the operator's.
        if disk.read_dir(&from.join(name)).is_err() {
            copy_file(disk, &from.join(name), &to.join(name))?;
        }
    }
    disk.sync_dir(to).doing("sync", to)
}
