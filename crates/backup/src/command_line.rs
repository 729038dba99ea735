//! What the commands of `etcdctl` and `etcdutl` share: repositories as people type them, exit codes, and the texts of errors
//! and notes. Nothing here prints.

use std::path::Path;

use dolmen_cli::Failure;
use dolmen_cli::shell::Suggestion;
use dolmen_types::error_chain;

use crate::error::{Error, LastGood};
use crate::repository::extent::Extent;
use crate::storage::location::{place, with_options};
use crate::timelines::resolve::Resolved;
use crate::timelines::site::Site;

/// The exit code for a backup that is damaged.
pub const DAMAGED: u8 = 3;
/// The exit code for a missing or wrong key.
pub const NO_KEY: u8 = 12;

/// Converts an error, with the exit code that scripts rely on.
pub fn refused(error: &Error) -> Failure {
    let code = match error {
        Error::Ambiguous { wanted, choices, url } => return ambiguous(wanted, choices, url),
        Error::Incomplete { last_good: Some(LastGood { revision, base }), .. } => {
            let accept = match base {
                None => {
                    format!("the last good state is revision {revision}; to accept it, ask for it: --at rev:{revision}")
                }
                Some(id) => format!(
                    "the last good state is revision {revision} in base {id}; to accept it, give that id instead of latest, \
                     --at"
                ),
            };
            return Failure::new(DAMAGED, error).hint(format!("{accept} (branch and undo: --at rev:{revision})"));
        }
        Error::Identity { why } => return Failure::new(NO_KEY, format!("--identity: {why}")),
        Error::Missing { .. } | Error::Damaged { .. } | Error::Incomplete { .. } => DAMAGED,
        Error::SeveralBases { .. } => 2,
        Error::Needed { .. } | Error::NoGoodBase { .. } | Error::OtherTimeline { .. } => 4,
        Error::NoRepository { .. } | Error::NoBucket { .. } => 10,
        Error::Busy { .. } => 11,
        Error::NoKey { .. } | Error::WrongKey { .. } => NO_KEY,
        _ => 1,
    };
    Failure::new(code, error_chain(error))
}

fn ambiguous(wanted: &str, choices: &[String], url: &str) -> Failure {
    let failure =
        Failure::new(13, format!("the repository does not say which timeline is meant by {wanted}; nothing was done"));
    let choose = Suggestion::here("dolmen backup timeline choose").arg("ID").flag("repo", url);
    choices
        .iter()
        .fold(failure, |failure, choice| failure.hint(format!("timeline {choice}")))
        .hint("to choose for this command, add --timeline ID (undo and rescue: add ?timeline=ID to the repository)")
        .hint(format!("to choose permanently, run `{choose}`"))
}

/// As [`refused`], for an error while a state is read.
pub fn unreadable(error: &Error) -> Failure {
    match error {
        Error::Missing { .. } | Error::Damaged { .. } => {
            refused(error).hint("`backup verify --all` lists the intact base backups; give the id of one instead")
        }
        error => refused(error),
    }
}

/// As [`unreadable`], for a state that was to be written to `path`.
pub fn not_written(path: &Path, error: &Error) -> Failure {
    match error {
        Error::Export(error) => Failure::error(format!("cannot write {}: {error}", path.display())),
        error => unreadable(error),
    }
}

/// Refuses paths that are not UTF-8, which would name a different file after conversion. etcdctl's argument parser
/// accepts any bytes, because keys may contain them.
///
/// # Errors
/// A path is not UTF-8.
pub fn require_utf8(paths: &[&str]) -> Result<(), Failure> {
    let paths: Vec<String> = paths.iter().map(|path| (*path).to_owned()).collect();
    dolmen_cli::words::require_utf8(&paths).map_err(Failure::error)
}

/// Resolves a repository URL for this process: a relative directory refers to the working directory, which does not
/// apply to a server.
pub fn absolute(word: &str) -> String {
    let begin = word.split('/').next().unwrap_or_default();
    if begin.is_empty() || begin.contains(':') {
        return word.to_owned();
    }
    let here = std::env::current_dir().unwrap_or_default();
    format!("{}/{}", here.display(), word.trim_start_matches("./"))
}

/// Whether an argument names a repository rather than a snapshot file.
pub fn is_repository(word: &str) -> bool {
    word.contains("://") || Path::new(place(word)).is_dir()
}

/// Opens a directory or URL, as it was typed. `identity`: the file with the secret keys; may be empty.
///
/// # Errors
/// As [`Site::open`] and [`require_utf8`].
pub fn open(word: &str, identity: &str) -> Result<Site, Failure> {
    open_within(word, identity, Extent::Whole)
}

/// As [`open`], with [`Site::open_within`].
///
/// # Errors
/// As [`open`].
pub fn open_within(word: &str, identity: &str, extent: Extent) -> Result<Site, Failure> {
    require_utf8(&[word, identity])?;
    let identity = (!identity.is_empty()).then_some(Path::new(identity));
    Site::open_within(&absolute(word), identity, extent).map_err(|error| refused(&error))
}

/// The arguments of [`open`] for any number of key files: all but the last become options of the URL.
///
/// # Errors
/// As [`crate::with_options`].
pub fn with_identities(word: &str, mut files: Vec<String>) -> Result<(String, String), Failure> {
    let last = files.pop().unwrap_or_default();
    Ok((with_options(word, "identity", &files).map_err(|error| refused(&error))?, last))
}

/// Notes for the user about a state: its timeline if there are several, and the warnings.
pub fn notes(site: &Site, state: &Resolved<'_>) -> Vec<String> {
    let using = || format!("using timeline {}, in {}", site.describe(state.timeline), state.repository.url());
    let warnings = state.warnings.iter().map(|warning| format!("warning: {warning}"));
    (site.timelines().len() > 1).then(using).into_iter().chain(warnings).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_tell_failures_apart() {
        let code = |error: Error| refused(&error).code();
        assert_eq!(code(Error::Missing { object: "chunk/x".into() }), 3);
        assert_eq!(code(Error::NoRepository { url: "/x".into() }), 10);
        assert_eq!(code(Error::Busy { by: "a pruning", until: "then".into() }), 11);
        assert_eq!(code(Error::WrongKey { object: "chunk/x".into() }), 12);
        assert_eq!(code(Error::Url { url: "x".into(), why: "y".into() }), 1);
    }

    #[test]
    fn a_relative_path_is_resolved_against_the_working_directory() {
        for whole in ["", "/backups", "s3://bucket/path", "file:///backups", "s3:/typo"] {
            assert_eq!(absolute(whole), whole);
        }
        let here = std::env::current_dir().expect("a directory").display().to_string();
        assert_eq!(absolute("backups?identity=key"), format!("{here}/backups?identity=key"));
        assert_eq!(absolute("./a/b"), format!("{here}/a/b"));
        assert_eq!(absolute(".."), format!("{here}/.."));
    }
}
