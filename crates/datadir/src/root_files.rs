//! Finds the files that root could not give to a member's user: their folder belongs to root, or root may not change owners.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use dolmen_node::Layout;

use crate::conflict::Quote;
use crate::files::parent_of;

/// Directories with files of root that the member's user cannot use.
#[derive(Debug)]
pub struct RootFiles {
    user: u32,
    group: u32,
    dirs: Vec<PathBuf>,
}

impl RootFiles {
    /// `None` unless this process runs as root, on the directories of another user.
    pub fn find(layout: &Layout) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let data_dir = parent_of(&layout.member);
        let places = [&layout.member, data_dir, &layout.wal];
        let owner = places.iter().filter_map(|dir| dir.metadata().ok()).find(|found| found.uid() != 0)?;
        // The user could point a link at any directory.
        let is_shared = |dir: &PathBuf| dir.metadata().is_ok_and(|found| found.uid() != 0 || found.gid() != 0);
        let data =
            [layout.member.clone(), layout.wal.clone()].into_iter().filter(|dir| !dir.is_symlink() || is_shared(dir));
        let certificates = ["fixtures", "statefulset"].map(|name| data_dir.join(name));
        let used = data.chain(certificates.into_iter().filter(|dir| !dir.is_symlink()));
        let mut dirs: Vec<PathBuf> = Vec::new();
        for dir in used.filter_map(|dir| dir.canonicalize().ok()) {
            if !dirs.iter().any(|listed| dir.starts_with(listed)) && has_unusable(&dir, &owner) {
                dirs.push(dir);
            }
        }
        (!dirs.is_empty()).then(|| Self { user: owner.uid(), group: owner.gid(), dirs })
    }

    /// What is wrong, and the command that mends it.
    pub fn advice(&self, quote: Quote<'_>) -> String {
        let Self { user, group, dirs } = self;
        let dirs: Vec<String> = dirs.iter().map(|dir| quote(&dir.to_string_lossy())).collect();
        format!(
            "some of the member's files belong to root, and user {user} cannot use them: before that user starts the \
             member, run `chown -R {user}:{group} {}`",
            dirs.join(" ")
        )
    }
}

/// Whether `path`, or anything below it, belongs to root and is closed to `owner`. Does not follow links.
fn has_unusable(path: &Path, owner: &Metadata) -> bool {
    let Ok(found) = path.symlink_metadata() else { return false };
    let needed = if found.is_dir() { 0o7 } else { 0o6 };
    // The user may be in further groups, but hardly in root's.
    let is_in_group = found.gid() != 0 || owner.gid() == 0;
    let granted = if is_in_group { found.mode() >> 3 } else { found.mode() };
    if found.uid() == 0 && granted & needed != needed {
        return true;
    }
    let entries = found.is_dir().then(|| path.read_dir().ok()).flatten().into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name() != "lost+found").any(|entry| has_unusable(&entry.path(), owner))
}
