//! Runs the tools, and keeps what they print for people in golden files: see `docs/internals/testing.md`.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use dolmen_golden::Transcript;
use dolmen_harness::wait;
use serde_json::Value;

use crate::server::{PATIENCE, Server};

const PROGRAM: &str = env!("CARGO_BIN_EXE_dolmen");

/// The binary, in a zone five and a half hours east of UTC.
pub fn command(words: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(words).env("TZ", "IST-5:30");
    command
}

pub fn run(words: &[&str]) -> Outcome {
    Running::start(&mut command(words)).finish()
}

/// Runs a command line as somebody would who pastes it.
pub fn paste(line: &str) -> Outcome {
    Running::start(Command::new("bash").args(["-c", line])).finish()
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

pub fn log_entries(log: &str) -> impl DoubleEndedIterator<Item = Value> {
    log.lines().filter_map(|line| serde_json::from_str(line).ok())
}

/// The fields of a log entry, one a line, except those that every entry has beside its message.
pub fn log_text(entry: &Value) -> String {
    let mut fields: BTreeMap<&String, &Value> = entry.as_object().expect("an object").iter().collect();
    fields.retain(|name, _| !["level", "ts", "caller", "logger", "stacktrace"].contains(&name.as_str()));
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    fields.into_iter().map(|(name, value)| format!("{name}: {}\n", text(value))).collect()
}

/// A tool that has been started.
pub struct Running {
    line: String,
    pub child: Child,
}

impl Running {
    pub fn start(command: &mut Command) -> Self {
        let mut words: Vec<_> = command.get_args().map(|word| word.to_string_lossy().into_owned()).collect();
        if let Some(at) = words.iter().position(|word| word == "--endpoints") {
            words.drain(at..at + 2);
        }
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        Self { line: words.join(" "), child: child.expect("the tool starts") }
    }

    pub fn finish(self) -> Outcome {
        let Output { status, stdout, stderr } = self.child.wait_with_output().expect("our child");
        let text = |bytes| String::from_utf8(bytes).expect("valid UTF-8");
        Outcome { line: self.line, code: status.code(), stdout: text(stdout), stderr: text(stderr) }
    }

    pub fn kill(mut self) {
        self.child.kill().expect("our child");
        self.child.wait().expect("our child");
    }
}

/// How a command has ended.
#[derive(Debug)]
pub struct Outcome {
    line: String,
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Outcome {
    /// Asserts the exit code.
    #[track_caller]
    pub fn exits(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "{self:#?}");
        self
    }

    /// Asserts that it has succeeded.
    #[track_caller]
    pub fn ok(self) -> Self {
        self.exits(0)
    }

    /// Whether stdout or stderr has a key, id, path, flag or command. Dolmen's wording belongs in a golden file.
    pub fn has(&self, name: &str) -> bool {
        self.stdout.contains(name) || self.stderr.contains(name)
    }

    /// Asserts that it [has](Self::has) a name.
    #[track_caller]
    pub fn names(self, name: &str) -> Self {
        assert!(self.has(name), "{name:?} is missing: {self:#?}");
        self
    }

    /// Asserts that it does not [have](Self::has) a name.
    #[track_caller]
    pub fn omits(self, name: &str) -> Self {
        assert!(!self.has(name), "{name:?} is there: {self:#?}");
        self
    }

    /// The one JSON value on stdout.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:#?}"))
    }

    /// The JSON values on stdout, one a line.
    pub fn json_lines(&self) -> Vec<Value> {
        let parse = |line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {self:#?}"));
        self.stdout.lines().map(parse).collect()
    }

    fn transcript(&self) -> String {
        let errors: String = messages(&self.stderr).map(|line| format!("stderr: {line}\n")).collect();
        format!("{}{errors}", self.stdout)
    }

    /// The command in backquotes that has these words.
    pub fn suggestion(&self, words: &str) -> &str {
        let mut quoted = [&self.stdout, &self.stderr].into_iter().flat_map(|text| text.split('`').skip(1).step_by(2));
        quoted.find(|command| command.contains(words)).unwrap_or_else(|| panic!("no `{words}`: {self:#?}"))
    }

    /// The value that it suggests for a flag, or as the argument of a command.
    pub fn value_of(&self, word: &str) -> &str {
        let found = [&self.stdout, &self.stderr].into_iter().find_map(|text| text.split_once(word));
        let (_, rest) = found.unwrap_or_else(|| panic!("no {word}: {self:#?}"));
        let rest = rest.trim_start_matches([' ', '=']);
        rest.split([' ', '`', ',', '\n']).next().unwrap_or_default().trim_end_matches('.')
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
        self.text(&outcome.line, &outcome.transcript());
        outcome
    }

    /// Keeps only stderr.
    pub fn stderr(&self, outcome: Outcome) -> Outcome {
        self.text(&format!("{} (stderr)", outcome.line), &messages(&outcome.stderr).collect::<Vec<_>>().join("\n"));
        outcome
    }

    /// Keeps stdout and stderr, with `N` for each number.
    pub fn output_without_numbers(&self, outcome: Outcome) -> Outcome {
        self.text(&outcome.line, &without_numbers(&outcome.transcript()));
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
