//! The flag `--initial-users`: a folder with one file for each user, as Kubernetes mounts a Secret.

use std::fmt;
use std::io::Read as _;
use std::path::Path;

use dolmen_auth::{MAX_PASSWORD_BYTES, ROOT};

use crate::flags::values::Values;

/// The ending of the file that limits a user to a prefix.
const PREFIX: &str = ".prefix";
/// Size limit of a file in bytes.
const MAX_BYTES: u64 = 4096;

/// A user to create.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub password: String,
    /// The user may read and write the keys that begin with this.
    pub prefix: String,
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User").field("name", &self.name).field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

/// Reads the users in `dir`; none if it is empty text. Hidden files are ignored, and so is a line end after a file's text.
///
/// # Errors
/// A file cannot be read or used, or there is none for root.
pub fn read(dir: &str) -> Result<Vec<User>, String> {
    if dir.is_empty() {
        return Ok(Vec::new());
    }
    read_folder(Path::new(dir)).map_err(|error| format!("--initial-users {dir}: {error}"))
}

/// Whether `--initial-users-sync` is set.
///
/// # Errors
/// It is, but there is no folder.
pub fn is_synced(values: &Values) -> Result<bool, String> {
    match values.boolean("initial-users-sync") {
        true if values.text("initial-users").is_empty() => Err("--initial-users-sync needs --initial-users".into()),
        is_set => Ok(is_set),
    }
}

fn read_folder(dir: &Path) -> Result<Vec<User>, String> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(|error| error.to_string())? {
        let name = entry.map_err(|error| error.to_string())?.file_name();
        names.push(name.into_string().map_err(|name| format!("the name {name:?} is not UTF-8"))?);
    }
    names.retain(|name| !name.starts_with('.'));
    names.sort();
    let (prefixes, names): (Vec<String>, Vec<String>) = names.into_iter().partition(|name| name.ends_with(PREFIX));
    if !names.iter().any(|name| name == ROOT) {
        return Err(format!("there is no file {ROOT:?} with the password of that user"));
    }
    let limits = |file: &&String| names.iter().any(|name| name != ROOT && **file == format!("{name}{PREFIX}"));
    if let Some(file) = prefixes.iter().find(|file| !limits(file)) {
        return Err(format!(
            "{file:?} limits nobody: it needs a file with that user's password, and {ROOT} has no limit"
        ));
    }
    let user = |name: &String| {
        let password = text(dir, name)?;
        if password.len() > MAX_PASSWORD_BYTES {
            return Err(format!("the password in {name:?} is longer than {MAX_PASSWORD_BYTES} bytes"));
        }
        let file = format!("{name}{PREFIX}");
        let prefix = if prefixes.contains(&file) { text(dir, &file)? } else { String::new() };
        Ok(User { name: name.clone(), password, prefix })
    };
    names.iter().map(user).collect()
}

fn text(dir: &Path, name: &str) -> Result<String, String> {
    let mut text = String::new();
    let read = std::fs::File::open(dir.join(name)).and_then(|file| file.take(MAX_BYTES + 1).read_to_string(&mut text));
    if read.map_err(|error| format!("cannot read {name:?}: {error}"))? as u64 > MAX_BYTES {
        return Err(format!("{name:?} is longer than {MAX_BYTES} bytes"));
    }
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(format!("{name:?} is empty")),
        text => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(files: &[(&str, &str)]) -> Result<Vec<User>, String> {
        let dir = tempfile::tempdir().expect("a folder");
        files.iter().for_each(|(name, text)| std::fs::write(dir.path().join(name), text).expect("writes"));
        read_folder(dir.path())
    }

    #[test]
    fn a_mounted_secret_is_read() {
        let found = users(&[("root", "r\n"), ("app", "a"), ("app.prefix", "/app/"), ("..data", "")]).expect("users");
        let found: Vec<_> = found.iter().map(|user| [&*user.name, &user.password, &user.prefix]).collect();
        assert_eq!(found, [["app", "a", "/app/"], ["root", "r", ""]]);
    }

    #[test]
    fn a_mistake_never_grants_more_than_was_meant() {
        let error = |files| users(files).expect_err("refused");
        assert!(error(&[("app", "a")]).contains("no file \"root\""));
        assert!(error(&[("root", "\n")]).contains("is empty"));
        assert!(error(&[("root", "r"), ("app", "a"), ("app.prefix", "")]).contains("is empty"));
        assert!(error(&[("root", "r"), ("app", "a"), ("ap.prefix", "/a")]).contains("limits nobody"));
    }
}
