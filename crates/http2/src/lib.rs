//! The server side of one HTTP/2 connection, without I/O: bytes and responses in, requests and bytes out.
//!
//! nghttp2 implements the protocol: frames, header compression, flow control and stream states. This
//! crate wraps it and confines its unsafe code: a C session, a dozen callbacks, and the memory they share.
//! Request headers are checked in `validate`; a malformed request ends only its own stream.
//!
//! ```text
//! receive(bytes) ──> events: Request, Data, Drained, Closed, Pong
//! answer, respond, push, finish, consume, ping, shut_down ──> send(&mut out)
//! ```
//!
//! # Bounds
//!
//! * Request headers: [`Limits::header_bytes`]. Slightly more is answered with 431; far more ends the connection.
//! * Buffered body bytes: what the peer may send ahead ([`Limits::stream_window`], [`Limits::connection_window`]) until
//!   [`Session::take_body`] and [`Session::consume`]. Memory grows with what has arrived, not with what was announced.
//! * Output of one [`Session::send`]: [`SEND_AT_ONCE`] plus one frame.
//! * Replies to pings and settings: those of one [`Session::receive`], provided the caller reads nothing while it still has
//!   output that it could not write.
//! * Frames that cost their sender nothing, such as empty data frames and resets of streams never accepted: [`FRAME_BUDGET`].
//! * Continuations of a header block: [`CONTINUATIONS`].
//!
//! Exceeding one of the last three ends the connection with `ENHANCE_YOUR_CALM`.

#![allow(unsafe_code)]
// The limit on flood frames reads the real clock.
#![allow(clippy::disallowed_methods)]

mod flood;
mod head;
mod memory;
mod output;
mod session;
mod streams;
mod validate;

pub use flood::FRAME_BUDGET;
pub use head::Head;
pub use output::Output;
pub use session::{CONTINUATIONS, Error, Event, Limits, ProtocolError, SEND_AT_ONCE, Session, SessionStatus};
pub use streams::{Field, StreamId, Trailers};

/// The first bytes that every client sends.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
