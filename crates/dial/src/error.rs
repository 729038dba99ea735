//! Why there is no connection, with Go's error texts.

use std::io;
use std::net::SocketAddr;

use dolmen_types::os_error::os_text;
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
