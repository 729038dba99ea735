//! Why there is no connection, with Go's error texts.

use std::io;
use std::net::SocketAddr;

use dolmen_types::url::AddressError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("address {address}: {problem}")]
    Address { address: String, problem: AddressError },
    #[error("lookup tcp/{port}: unknown port")]
    Port { port: String },
    #[error("lookup {host}: no such host")]
    Lookup { host: String, source: Option<io::Error> },
    #[error("the host has no address in the same family (IPv4 or IPv6) as the source address")]
    Family,
    #[error("dial tcp {address}: connect: {}", os_text(cause))]
    Connect { address: SocketAddr, cause: io::Error },
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Connect { cause, .. } => cause,
            other => Self::other(other),
        }
    }
}

/// An operating system error as Go prints it: `connection refused`, not `Connection refused (os error 111)`.
pub fn os_text(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut letters = text.chars();
    match letters.next() {
        Some(first) if error.raw_os_error().is_some() => first.to_lowercase().chain(letters).collect(),
        _ => text.to_owned(),
    }
}
