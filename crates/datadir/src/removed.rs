//! Empties a member's directories for a new member, without moving or removing a mount point or a link.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_env::Disk;
use dolmen_node::Layout;

use crate::copies::{Program, names_in};
use crate::files::{DiskError, IoContext, remove_dir, remove_entry, rename, sync_parent};
use crate::legacy::misplaced::has_attached_disk;
use crate::replace::{self, MEMBER_FILES, Operation, ReplaceError, Replacement, is_log_file};

/// Moves the files of a member that has left its cluster away, and deletes those that were moved away before; atomic,
/// and durable on return. Returns where they are: in the data directory `to`, or, if the member has a mount point or a link,
/// in [copies](crate::copies) named `member.removed`, on their own disks.
///
/// # Errors
/// See [`ReplaceError`].
pub fn set_aside(disk: &Arc<dyn Disk>, layout: &Layout, to: &Path) -> Result<PathBuf, ReplaceError> {
    replace::resume(&**disk, layout)?;
    remove_dir(&**disk, to)?;
    for copy in Program::Removed.copies(&**disk, layout)? {
        remove_dir(&**disk, &copy)?;
        sync_parent(&**disk, &copy)?;
    }
    if has_attached_disk(&**disk, layout) {
        let replaced = Replacement::begin(disk, layout, Operation::Removal)?.commit()?;
        return Ok(replaced.copy.into_iter().next().expect("a removal has a copy"));
    }
    disk.create_dir_all(to).doing("create", to)?;
    rename(&**disk, &layout.member, &Layout::new(to, None).member)?;
    sync_parent(&**disk, &layout.member)?;
    Ok(to.to_owned())
}

/// Deletes the files of a first start that did not finish. The caller has verified that there was no log before it, and
/// that the store had applied nothing. All directories stay.
///
/// # Errors
/// The disk fails.
pub fn remove_unused_files(disk: &dyn Disk, layout: &Layout) -> Result<(), DiskError> {
    let remove_from = |dir: &Path, is_own: &dyn Fn(&str) -> bool| {
        let names = names_in(disk, dir)?;
        names.iter().filter(|name| is_own(name)).try_for_each(|name| remove_entry(disk, &dir.join(name)))
    };
    remove_from(&layout.wal, &is_log_file)?;
    remove_from(&layout.member, &|name| MEMBER_FILES.contains(&name))?;
    let store = layout.store();
    remove_from(&store, &|name| dolmen_revlog::is_store_file(name) || layout.ballasts().contains(&store.join(name)))
}
