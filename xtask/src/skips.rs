//! The list of checks that may be skipped.

use crate::run::{self, Result};

const LIST: &str = ".ci/skips.txt";

pub fn read_list() -> Result<String> {
    run::read(&run::root().join(LIST))
}

/// Fails unless `notes` name all `skipped` checks, and the text `list` allows each.
pub fn judge(list: &str, notes: &[String], skipped: u64) -> Result {
    let mut names: Vec<&str> = notes.iter().filter_map(|note| Some(note.split_once(run::SKIPPED)?.0)).collect();
    if skipped > names.len() as u64 {
        return Err("checks were skipped without a name: look for ignored and skipped tests".into());
    }
    let patterns = || list.lines().filter_map(|line| Some(line.split_once("  ")?.0));
    names.retain(|name| !patterns().any(|pattern| is_match(pattern, name)));
    if names.is_empty() { Ok(()) } else { Err(format!("{LIST} does not list the skipped checks {names:?}")) }
}

/// In `pattern`, `*` stands for any text.
fn is_match(pattern: &str, text: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once('*') else { return pattern == text };
    let Some(text) = text.strip_prefix(prefix) else { return false };
    (0..=text.len()).filter_map(|at| text.get(at..)).any(|rest| is_match(pattern, rest))
}
