//! Keeps a member's files usable after root has worked on them.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Uid};

/// Gives root's files in a directory to the directory's owner. Does nothing unless that is another user, or if the directory
/// does not exist. Links are left alone, because that user could point them at any file.
///
/// # Errors
/// The directory cannot be read, or a file's owner cannot be changed.
pub fn return_to_owner(dir: &Path) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let opened = match rustix::fs::open(dir, flags, Mode::empty()) {
        Err(rustix::io::Errno::NOENT) => return Ok(()),
        opened => fs::File::from(opened?),
    };
    let owner = opened.metadata()?;
    if owner.uid() == 0 {
        return Ok(());
    }
    let (user, group) = (Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()));
    for entry in rustix::fs::Dir::read_from(&opened)? {
        let entry = entry?;
        let found = rustix::fs::statat(&opened, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW)?;
        if found.st_uid == 0 && found.st_nlink == 1 && FileType::from_raw_mode(found.st_mode) == FileType::RegularFile {
            rustix::fs::chownat(&opened, entry.file_name(), Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
        }
    }
    Ok(())
}
