//! The listening ports of a server, for clients, members and scrapers.
//!
//! ```text
//! bind ─> Bound ─> Listener ─> Accepted, Permit ─> ServerTls::accept ─> the port's protocol
//! ```
//!
//! * `socket`: binding and accepting on TCP and Unix sockets. As in Go, `0.0.0.0` means both address families.
//! * `limit`: connection limits. A full port asks the longest idle connections to close, and refuses new ones if there are
//!   none.
//! * `tls`: the TLS flags of a port; `files`: certificates, keys, CAs and revocation lists, reloaded when they change;
//!   `expiry`: warnings before they expire.
//! * `handshake`: TLS handshakes with a time limit, and the log line of a failed one.
//! * `rewind`: a stream whose first bytes were inspected to detect the protocol; `peek`: the same without reading.
//! * `conditions`: the list in which ports and other parts of a member record their problems.
//!
//! The protocols themselves belong to `api` and `transport`.

#![forbid(unsafe_code)]
// This crate is at the edge: it uses the real clock and file system.
#![allow(clippy::disallowed_methods)]

mod authority;
mod blocking;
mod conditions;
mod expiry;
mod files;
mod handshake;
mod limit;
mod log_limit;
mod peek;
mod rewind;
mod runtime;
mod san;
mod self_cert;
mod socket;
mod tls;

pub use authority::Authority;
pub use blocking::{share_blocking_threads, spawn_blocking};
pub use conditions::Conditions;
pub use dolmen_tls::{NOT_TLS, RELOAD_INTERVAL};
pub use dolmen_types::conditions::Reason;
pub use expiry::{Expiry, ExpiryWarnings};
pub use handshake::{HANDSHAKE_TIMEOUT, ServerTls, handshake_reason};
pub use limit::{ConnectionLimit, Held, OpenStream, Permit, Shares, raise_descriptors};
pub use log_limit::LogLimit;
pub use peek::TLS_HANDSHAKE;
pub use rewind::Rewind;
pub use runtime::spawn_runtime;
pub use socket::{Accepted, Bound, Listener, Stream, bind_tcp, bind_tcp_shared, bind_unix, keep_alive};
pub use tls::{ClientTls, Port, TlsError, TlsInfo, TlsVersion};
