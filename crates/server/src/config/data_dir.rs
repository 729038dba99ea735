//! Chooses the data directory.

use std::path::{Path, PathBuf};

/// Replaces etcd's default, `NAME.etcd`. The image and the systemd unit set it. They cannot set `ETCD_DATA_DIR`, which
/// makes `--data-dir` an error and is ignored beside a configuration file.
pub const DEFAULT_VARIABLE: &str = "DOLMEN_DEFAULT_DATA_DIR";

/// Returns the directory that was `given`, or else the value of [`DEFAULT_VARIABLE`], or else etcd's default.
///
/// # Errors
/// The member would start empty in `default`, although it has data where etcd keeps it by default.
pub fn choose(given: &str, default: Option<PathBuf>, name: &str) -> Result<PathBuf, String> {
    if !given.is_empty() {
        return Ok(given.into());
    }
    let etcds = PathBuf::from(format!("{name}.etcd"));
    let Some(default) = default.filter(|default| !default.as_os_str().is_empty()) else { return Ok(etcds) };
    let has_member = |dir: &Path| dir.join("member").exists();
    // In etcd's image, the working directory is the one that Dolmen's image has as its default.
    match [default.join(&etcds), etcds].into_iter().find(|dir| has_member(dir)) {
        Some(found) if !has_member(&default) => Err(format!(
            "{found:?} has a member's data, but the default data directory is {default:?} ({DEFAULT_VARIABLE}): set \
             --data-dir to the first to use that data, or to the second to start without it"
        )),
        _ => Ok(default),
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
        assert!(beside.is_err_and(|why| why.contains("m.etcd\" has a member's data")));
        assert_eq!(in_use, Ok(volume));
    }
}
