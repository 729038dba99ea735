//! Golden tests in plain text: commands, each followed by its expected output.
//!
//! ```text
//! # Commentary, up to the next blank line or command.
//! > put a=1
//! revision 2
//! ```
//! With `UPDATE_GOLDEN=1` the output is rewritten instead of compared; review the diff before you commit it.
//!
//! A test with real processes collects their output in a [`Transcript`], which the same variable rewrites.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods, reason = "tests have real files")]

mod mask;
mod transcript;

use std::path::Path;

pub use mask::mask;
pub use transcript::Transcript;

/// Rewrites the golden files.
const UPDATE: &str = "UPDATE_GOLDEN";

/// Replays each script in `tests/golden` of the crate at `manifest_dir` and compares the output.
///
/// # Panics
/// The output of a script differs from its file.
pub fn check(manifest_dir: &str, replay: impl Fn(&str) -> String) {
    let folder = Path::new(manifest_dir).join("tests/golden");
    let mut paths: Vec<_> =
        std::fs::read_dir(folder).expect("scripts").map(|entry| entry.expect("a script").path()).collect();
    paths.sort();
    assert!(!paths.is_empty(), "scripts are missing");
    for path in paths {
        // Shown when the test fails.
        println!("{}", path.display());
        let script = std::fs::read_to_string(&path).expect("a script reads");
        let now = replay(&script);
        if std::env::var_os(UPDATE).is_some() {
            std::fs::write(&path, now).expect("a script can be written");
        } else {
            assert_eq!(now, script, "{}", path.display());
        }
    }
}

/// Returns a script with its current output. `run` executes one command and returns whole lines.
///
/// # Panics
/// A line is neither a command nor a comment, and follows no command.
pub fn replay(script: &str, mut run: impl FnMut(&str) -> String) -> String {
    let mut out = String::new();
    let mut answers = false;
    for line in script.lines() {
        let command = line.strip_prefix("> ");
        if command.is_some() || line.is_empty() || line.starts_with('#') {
            out.push_str(line);
            out.push('\n');
            answers = command.is_some();
        } else {
            assert!(answers, "an answer without a command: {line}");
        }
        if let Some(command) = command {
            out.push_str(&run(command));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_replaced_and_the_rest_stays() {
        let script = "# One.\n> a\nold\nolder\n\n> b\n> c\nold\n# Two.\n";
        let now = replay(script, |command| if command == "b" { String::new() } else { format!("{command}!\n") });
        assert_eq!(now, "# One.\n> a\na!\n\n> b\n> c\nc!\n# Two.\n");
    }

    #[test]
    #[should_panic(expected = "an answer without a command: stray")]
    fn text_below_no_command_is_refused() {
        replay("> a\n\nstray\n", |_| String::new());
    }
}
