//! Fills folders and archives them, with the same result whatever the user, the umask and the time.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::run::{self, Result};

pub enum Content<'a> {
    /// A copy of this file, executable.
    Program(&'a Path),
    /// A copy of this file.
    Copy(&'a Path),
    Text(&'a str),
    /// A symbolic link to this path.
    Link(&'a Path),
    /// Another name of this file in the same folder.
    HardLink(&'a str),
    /// A folder with this mode.
    Folder(u32),
}

/// Creates or replaces the entry `at` below `root`, and the folders that lead to it.
pub fn put(root: &Path, at: impl AsRef<Path>, content: Content<'_>) -> Result {
    let path = root.join(at);
    create(&path, content).map_err(|error| format!("cannot create {}: {error}", path.display()))
}

fn create(path: &Path, content: Content<'_>) -> io::Result<()> {
    if let Some(folder) = path.parent().filter(|folder| !folder.exists()) {
        create(folder, Content::Folder(0o755))?;
    }
    // Never write through a link: it may lead out of the tree.
    if path.is_symlink() {
        std::fs::remove_file(path)?;
    }
    let mode = match content {
        Content::Program(from) => std::fs::copy(from, path).map(|_| 0o755),
        Content::Copy(from) => std::fs::copy(from, path).map(|_| 0o644),
        Content::Text(text) => std::fs::write(path, text).map(|()| 0o644),
        Content::Folder(mode) => std::fs::create_dir_all(path).map(|()| mode),
        Content::HardLink(name) => return std::fs::hard_link(path.with_file_name(name), path),
        Content::Link(to) => return std::os::unix::fs::symlink(to, path),
    };
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode?))
}

/// The time of the commit in seconds since 1970; 0 outside a repository.
pub fn commit_time() -> u64 {
    let time = run::text(Command::new("git").args(["log", "-1", "--format=%ct"]).current_dir(run::root()));
    time.ok().and_then(|time| time.trim().parse().ok()).unwrap_or(0)
}

/// The mail address of the commit's committer; an invalid one outside a repository.
pub fn committer_address() -> String {
    let address = run::text(Command::new("git").args(["log", "-1", "--format=%ce"]).current_dir(run::root()));
    address.as_deref().unwrap_or("unknown@dolmen.invalid").trim().to_owned()
}

/// Writes `names` in `folder` as an uncompressed tarball.
pub fn tar(folder: &Path, names: &[&str], to: &Path) -> Result {
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--format=gnu"]).env_remove("TAR_OPTIONS");
    tar.arg(format!("--mtime=@{}", commit_time())).arg("-C").arg(folder).arg("-cf").arg(to).args(names);
    run::text(&mut tar).map(|_| ())
}
