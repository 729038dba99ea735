//! The error of a call.

use std::borrow::Cow;

use dolmen_net::Reason;
use dolmen_proto::Code;

/// An error of a call: a code, and the text that clients match on.
#[derive(Clone, Debug, Eq)]
pub struct Status {
    pub code: Code,
    pub message: Cow<'static, str>,
    /// The category under which the member counts the failure. It is not sent to clients, so comparisons ignore it.
    pub reason: Reason,
}

impl PartialEq for Status {
    fn eq(&self, other: &Self) -> bool {
        self.code == other.code && self.message == other.message
    }
}

impl Status {
    /// An error with a constant text.
    pub const fn new(code: Code, message: &'static str) -> Self {
        Self { code, message: Cow::Borrowed(message), reason: Reason::Other }
    }

    /// Sets the reason.
    pub const fn because(mut self, reason: Reason) -> Self {
        self.reason = reason;
        self
    }

    /// An error with a computed text.
    pub fn owned(code: Code, message: String) -> Self {
        Self { code, message: Cow::Owned(message), reason: Reason::Other }
    }
}

impl std::fmt::Display for Status {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Status {}
