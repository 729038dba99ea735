//! The error type of commands.

use std::fmt::Display;

use crate::{escape, redact};

/// A text for the `Error:` line on stderr, and an exit code.
///
/// The codes are those of etcd's tools: 1 general, 2 bad connection, 3 invalid input, 4 valid flag with an unsupported value,
/// 5 interrupted, 6 input or output, 128 bad arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub(crate) code: u8,
    /// `None` when the error was already printed.
    pub(crate) text: Option<String>,
    pub(crate) hints: Vec<String>,
    /// Print the usage after the error, as cobra does for errors that a command returns to it.
    pub(crate) usage: bool,
}

impl Failure {
    /// Prints `Error: TEXT` and exits with `code`.
    pub fn new(code: u8, text: impl Display) -> Failure {
        Failure { code, text: Some(text.to_string()), hints: Vec::new(), usage: false }
    }

    /// General error: exit code 1.
    pub fn error(text: impl Display) -> Failure {
        Failure::new(1, text)
    }

    /// No connection, or connection lost: exit code 2.
    pub fn bad_connection(text: impl Display) -> Failure {
        Failure::new(2, text)
    }

    /// Invalid input on stdin: exit code 3.
    pub fn bad_input(text: impl Display) -> Failure {
        Failure::new(3, text)
    }

    /// A valid flag with an unsupported value: exit code 4.
    pub fn bad_feature(text: impl Display) -> Failure {
        Failure::new(4, text)
    }

    /// Ended by the server or by a signal: exit code 5.
    pub fn interrupted(text: impl Display) -> Failure {
        Failure::new(5, text)
    }

    /// A file could not be read or written: exit code 6.
    pub fn io(text: impl Display) -> Failure {
        Failure::new(6, text)
    }

    /// Bad arguments: exit code 128.
    pub fn bad_args(text: impl Display) -> Failure {
        Failure::new(128, text)
    }

    /// Only an exit code; everything has already been printed.
    pub fn silent(code: u8) -> Failure {
        Failure { code, text: None, hints: Vec::new(), usage: false }
    }

    /// An error that the command returns to cobra: exit code 1, followed by the usage.
    pub fn with_usage(text: impl Display) -> Failure {
        Failure { usage: true, ..Failure::error(text) }
    }

    /// Adds a line `hint: TEXT` after the error line on stderr, escaped; may be called several times.
    pub fn hint(mut self, text: impl Display) -> Failure {
        self.hints.push(escape::line(text.to_string()));
        self
    }

    /// Escapes the error text, for Dolmen's own commands. etcd's commands print their errors unescaped.
    pub(crate) fn escaped(self) -> Failure {
        Failure { text: self.text.map(escape::line), ..self }
    }

    /// The exit code.
    pub fn code(&self) -> u8 {
        self.code
    }

    /// The text after `Error:`; `None` when it is silent.
    pub fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }

    /// The text, exit code and hints as a JSON object; `None` when it is silent.
    pub fn json(&self) -> Option<String> {
        let hints: Vec<String> = self.hints.iter().map(|hint| redact::without_secret_keys(hint)).collect();
        let text = redact::without_secret_keys(&redact::without_user_info(self.text()?));
        let object = crate::json::Object::new().text("error", &text);
        Some(object.int("exit_code", self.code.into()).texts("hints", &hints).end())
    }

    /// The lines written to stderr. They may quote a secret key that was given in place of its file.
    pub(crate) fn lines(&self) -> String {
        let mut lines = String::new();
        if let Some(text) = &self.text {
            lines.push_str(&format!("Error: {}\n", redact::without_user_info(text)));
        }
        for hint in &self.hints {
            lines.push_str(&format!("hint: {hint}\n"));
        }
        redact::without_secret_keys(&lines)
    }
}

impl<E: std::error::Error> From<E> for Failure {
    /// A general error, exit code 1.
    fn from(error: E) -> Failure {
        Failure::error(error)
    }
}
