//! Runs the tools, and keeps what they print for people in golden files: see `docs/internals/testing.md`.

use std::path::Path;
use std::process::Command;

use dolmen_golden::Transcript;
pub use dolmen_harness::outcome::{Outcome, Running, log_entries, log_text, paste};
use dolmen_harness::wait;
use serde_json::Value;

use crate::server::{PATIENCE, Server};

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_dolmen");

/// The binary, in a zone five and a half hours east of UTC.
pub fn command(words: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(words).env("TZ", "IST-5:30");
    command
}

pub fn run(words: &[&str]) -> Outcome {
    Running::start(&mut command(words)).finish()
}

impl Server {
    /// `dolmen ctl` for this member, with the words of `line`.
    pub fn ctl_command(&self, line: &str) -> Command {
        let mut command = command(&["ctl", "--endpoints", &self.client[0].address.to_string()]);
        command.args(line.split(' '));
        command
    }

    /// Runs `dolmen ctl` for this member, with the words of `line`.
    pub fn run(&self, line: &str) -> Outcome {
        Running::start(&mut self.ctl_command(line)).finish()
    }

    /// Waits for the end of a member that cannot serve. The last error in its log takes the place of stderr.
    pub fn refusal(self) -> Outcome {
        let (code, log) = self.ends();
        let error = log_entries(&log).rfind(|entry| entry["level"] == "error" || entry["level"] == "fatal");
        let error = error.unwrap_or_else(|| panic!("no error: {log}"));
        Outcome { line: "serve".to_owned(), code: Some(code), stdout: String::new(), stderr: log_text(&error) }
    }

    /// Waits until the log has an entry of this level with this field, and returns it.
    pub fn wait_for_log_entry(&self, level: &str, field: &str) -> Value {
        let find = || log_entries(&self.log()).find(|entry| entry["level"] == level && !entry[field].is_null());
        wait::until(PATIENCE, || find().ok_or_else(|| format!("it logs no {level} with the field {field}")))
            .unwrap_or_else(|why| panic!("{why}: {}", self.log()))
    }
}

/// The golden file of the test in whose body this stands.
macro_rules! golden {
    () => {{
        fn here() {}
        $crate::outputs::Golden::of(std::any::type_name_of_val(&here))
    }};
}
pub(crate) use golden;

/// What a test has seen of the text for people. It is compared with `golden/MODULE/TEST.txt` when the test ends.
pub struct Golden(Transcript);

impl Golden {
    /// `item`: the path of an item inside a test, beginning with the crate.
    pub fn of(item: &str) -> Self {
        let name: Vec<&str> = item.split("::").skip(1).take(2).collect();
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/outside/golden");
        Self(Transcript::new(folder.join(name.join("/")).with_extension("txt")))
    }

    pub fn text(&self, title: &str, text: &str) {
        self.0.add(&masked(title), &masked(text));
    }

    /// For a text that a member updates in the background: reads it until it is as stored, or the time is up.
    pub fn settled_text(&self, title: &str, mut read: impl FnMut() -> String) {
        let settled = wait::until(PATIENCE, || {
            let text = masked(&read());
            if self.0.accepts(title, &text) { Ok(text) } else { Err(text) }
        });
        self.text(title, &settled.unwrap_or_else(|_| read()));
    }

    /// Keeps stdout and stderr.
    pub fn output(&self, outcome: Outcome) -> Outcome {
        self.text(&outcome.line, &transcript(&outcome));
        outcome
    }

    /// Keeps only stderr.
    pub fn stderr(&self, outcome: Outcome) -> Outcome {
        self.text(&format!("{} (stderr)", outcome.line), &messages(&outcome.stderr).collect::<Vec<_>>().join("\n"));
        outcome
    }

    /// Keeps stdout and stderr, with `N` for each number.
    pub fn output_without_numbers(&self, outcome: Outcome) -> Outcome {
        self.text(&outcome.line, &without_numbers(&transcript(&outcome)));
        outcome
    }

    /// Keeps stderr from the error on, without the reports of progress before it.
    pub fn error(&self, outcome: Outcome) -> Outcome {
        let lines = messages(&outcome.stderr).skip_while(|line| !line.starts_with("Error: "));
        self.text(&format!("{} (the error)", outcome.line), &lines.collect::<Vec<_>>().join("\n"));
        outcome
    }

    pub fn log_entry(&self, entry: &Value) {
        self.text("the log", &log_text(entry));
    }

    /// Keeps only the lines that have a key, id, path, flag or command; for an output whose other lines depend on timing.
    pub fn lines_with(&self, name: &str, outcome: Outcome) -> Outcome {
        let lines = outcome.stdout.lines().chain(messages(&outcome.stderr)).filter(|line| line.contains(name));
        self.text(&format!("{} (lines with {name})", outcome.line), &lines.collect::<Vec<_>>().join("\n"));
        outcome
    }
}

fn transcript(outcome: &Outcome) -> String {
    let errors: String = messages(&outcome.stderr).map(|line| format!("stderr: {line}\n")).collect();
    format!("{}{errors}", outcome.stdout)
}

/// The lines of stderr without the log lines of progress and of retries.
fn messages(stderr: &str) -> impl Iterator<Item = &str> {
    stderr.lines().filter(|line| !line.starts_with("{\"level\":") && !line.contains("\tinfo\t"))
}

/// A text as a golden file has it.
pub fn masked(text: &str) -> String {
    dolmen_golden::mask(&text.replace(PROGRAM, "dolmen"))
}

/// For a text whose indexes, offsets or revisions depend on timing.
pub fn without_numbers(text: &str) -> String {
    let mut result = String::new();
    for part in masked(text).split_inclusive(|it: char| !it.is_ascii_digit()) {
        let rest = part.trim_start_matches(|it: char| it.is_ascii_digit());
        result.extend([if rest.len() < part.len() { "N" } else { "" }, rest]);
    }
    result
}
