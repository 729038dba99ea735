//! Runs a tool, and asserts how it has ended. Also reads the entries of a server's log.

use std::collections::BTreeMap;
use std::process::{Child, Command, Output, Stdio};

use serde_json::Value;

/// Runs a command line as somebody would who pastes it.
pub fn paste(line: &str) -> Outcome {
    Running::start(Command::new("bash").args(["-c", line])).finish()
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
    /// Its arguments, without the endpoints.
    pub line: String,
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
