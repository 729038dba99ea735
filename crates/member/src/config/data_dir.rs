//! Chooses the data directory.

use std::path::{Path, PathBuf};

/// Replaces etcd's default, `NAME.etcd`. The image and the systemd unit set it. They cannot set `ETCD_DATA_DIR`, which
/// makes `--data-dir` an error and is ignored beside a configuration file.
pub const DEFAULT_VARIABLE: &str = "DOLMEN_DEFAULT_DATA_DIR";

fn has_member(dir: &Path) -> bool {
    // `member.imported` is left by an import that was interrupted between its renames.
    ["member", "member.imported"].iter().any(|name| dir.join(name).exists())
}

/// Whether a directory exists, but cannot be searched for a member.
fn is_unreadable(dir: &Path) -> bool {
    dir.is_dir() && dir.join("member").try_exists().is_err()
}

/// Returns the directory that was `given`, or else the value of [`DEFAULT_VARIABLE`], or else etcd's default. Data at etcd's
/// default is preferred to an empty start. So is a directory there that cannot be read, on which the start then fails.
///
/// # Errors
/// The variable's directory has no data, and several other places have.
pub fn choose(given: &str, default: Option<PathBuf>, name: &str) -> Result<PathBuf, String> {
    if !given.is_empty() {
        return Ok(given.into());
    }
    let etcds = PathBuf::from(format!("{name}.etcd"));
    let Some(default) = default.filter(|default| !default.as_os_str().is_empty()) else { return Ok(etcds) };
    if has_member(&default) {
        if has_member(&default.join(&etcds)) {
            tracing::warn!(unused = ?default.join(&etcds), "found a second data directory; set --data-dir to use that one");
        }
        return Ok(default);
    }
    let parents = [&default, Path::new(".")];
    let unreadable = || parents.into_iter().find(|parent| is_unreadable(&parent.join(&etcds)));
    Ok(find(&etcds, &parents)?.or_else(unreadable).map_or_else(|| default.clone(), |at| at.join(&etcds)))
}

/// The directory against which a member's relative directories are resolved. The working directory of etcd's image is
/// `default`; that of our image is `/`.
///
/// # Errors
/// Both have a member in the `given` data directory.
pub fn parent(given: &str, default: Option<&Path>) -> Result<PathBuf, String> {
    let (Some(volume), Ok(current)) = (default, std::env::current_dir()) else { return Ok(PathBuf::new()) };
    let is_relative = !given.is_empty() && !given.starts_with('/');
    Ok(if is_relative && is_in_volume(Path::new(given), volume, &current)? { volume.into() } else { PathBuf::new() })
}

fn is_in_volume(given: &Path, volume: &Path, current: &Path) -> Result<bool, String> {
    // A directory created in `/` would be lost with the container. An existing directory may be a mounted volume.
    let top = given.iter().find(|part| *part != ".").unwrap_or_default();
    let is_lost = current.parent().is_none() && !current.join(top).exists();
    Ok(find(given, &[current, volume])?.map_or(is_lost, |at| at != current))
}

/// The one of `parents` in which the relative directory `dir` has a member.
fn find<'p>(dir: &Path, parents: &[&'p Path]) -> Result<Option<&'p Path>, String> {
    let mut found = parents.iter().filter(|parent| has_member(&parent.join(dir)));
    let Some(first) = found.next() else { return Ok(None) };
    let real = |parent: &Path| parent.join(dir).canonicalize().ok();
    match found.find(|other| real(other) != real(first)) {
        Some(other) => Err(format!(
            "both {:?} and {:?} have a member's data: set --data-dir to the absolute path of the one to use",
            first.join(dir),
            other.join(dir)
        )),
        None => Ok(Some(first)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_replaces_only_the_default() {
        assert_eq!(choose("given", Some("/d".into()), "m"), Ok("given".into()));
        assert_eq!(choose("", Some("/d".into()), "m"), Ok("/d".into()));
        assert_eq!(choose("", Some("".into()), "m"), Ok("m.etcd".into()));
        assert_eq!(choose("", None, "m"), Ok("m.etcd".into()));
    }

    #[test]
    fn a_member_does_not_start_empty_beside_its_data() {
        let volume = std::env::temp_dir().join(format!("dolmen-default-data-dir-{}", std::process::id()));
        std::fs::create_dir_all(volume.join("m.etcd/member")).expect("a folder");
        let beside = choose("", Some(volume.clone()), "m");
        std::fs::create_dir(volume.join("member")).expect("a folder");
        let in_use = choose("", Some(volume.clone()), "m");
        std::fs::remove_dir_all(&volume).expect("removed");
        assert_eq!(beside, Ok(volume.join("m.etcd")));
        assert_eq!(in_use, Ok(volume));
    }

    #[test]
    fn a_member_does_not_start_empty_beside_a_directory_that_it_cannot_read() {
        let volume = tempfile::tempdir().expect("a folder");
        let (default, etcds) = (volume.path().to_owned(), volume.path().join("m.etcd"));
        std::fs::create_dir(&etcds).expect("a folder");
        assert_eq!(choose("", Some(default.clone()), "m"), Ok(default.clone()), "it is empty");
        // Unlike a missing permission, a loop also stops root.
        std::os::unix::fs::symlink("member", etcds.join("member")).expect("a link");
        assert_eq!(choose("", Some(default.clone()), "m"), Ok(etcds));
        std::fs::create_dir(default.join("member")).expect("a folder");
        assert_eq!(choose("", Some(default.clone()), "m"), Ok(default), "it has a member");
    }

    #[test]
    fn a_relative_directory_is_found_below_either_working_directory() {
        let root = std::env::temp_dir().join(format!("dolmen-working-directory-{}", std::process::id()));
        for (folders, expected) in [
            ("volume", Some(false)),
            ("data", Some(false)),
            ("data volume/data/m/member", Some(true)),
            ("data/m/member volume/data/m", Some(false)),
            ("data/m/member.imported volume/data/m", Some(false)),
            ("data/m/member volume/data/m/member", None),
        ] {
            folders.split(' ').for_each(|folder| std::fs::create_dir_all(root.join(folder)).expect("a folder"));
            let found = is_in_volume(Path::new("./data/m"), &root.join("volume"), &root);
            std::fs::remove_dir_all(&root).expect("removed");
            assert_eq!(found.ok(), expected, "{folders}");
        }
        let new_in_root = |given| is_in_volume(Path::new(given), &root, Path::new("/"));
        assert_eq!((new_in_root("no-such.etcd"), new_in_root("proc/data")), (Ok(true), Ok(false)));
    }
}
