//! Why a member's settings cannot be used.

use std::io::{self, ErrorKind};

/// A setting that is wrong, or that names something which the operating system cannot provide now.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
#[error("{text}")]
pub struct SettingsError {
    pub text: String,
    /// The operating system's error, such as for a file that cannot be read. The same settings may work later, once the
    /// file is written or mounted.
    pub system: Option<ErrorKind>,
}

impl SettingsError {
    /// `text` describes `error`. A file whose content is not valid counts as a wrong setting.
    pub fn of_io(text: String, error: &io::Error) -> Self {
        Self { text, system: error.raw_os_error().map(|_| error.kind()) }
    }

    /// Puts the name of a flag or file before the text.
    pub fn within(self, subject: &str) -> Self {
        Self { text: format!("{subject}: {}", self.text), ..self }
    }

    /// Whether this user may not read a file.
    pub fn is_denied(&self) -> bool {
        self.system == Some(ErrorKind::PermissionDenied)
    }
}

impl From<String> for SettingsError {
    fn from(text: String) -> Self {
        Self { text, system: None }
    }
}

impl From<&str> for SettingsError {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<SettingsError> for String {
    fn from(error: SettingsError) -> Self {
        error.text
    }
}
