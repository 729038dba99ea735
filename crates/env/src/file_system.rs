//! The kind of file system that a file is on.

use std::fs::File;

pub(crate) const EXT4: u32 = 0xef53;
pub(crate) const XFS: u32 = 0x5846_5342;
pub(crate) const BTRFS: u32 = 0x9123_683e;
pub(crate) const OVERLAYFS: u32 = 0x794c_7630;

/// Whether `file` is on one of these kinds; false if that cannot be determined.
pub(crate) fn is_on(file: &File, kinds: &[u32]) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|stat| kinds.contains(&(stat.f_type as u32)))
}
