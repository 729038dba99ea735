//! Observes a connection without reading from it, so that it can still be passed on.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use rustix::net::{RecvFlags, recv};
use tokio::io::Interest;

use crate::socket::Stream;

/// Enough for a request line or a TLS ClientHello.
const PEEK_BYTES: usize = 4096;
const CLOSED_INTERVAL: Duration = Duration::from_secs(1);
/// A ClientHello with a post-quantum key share takes two packets. After so many waits for its rest, the part counts.
const MAX_WAITS_FOR_REST: usize = 100;
const REST_INTERVAL: Duration = Duration::from_millis(20);
/// The first byte of a TLS connection: the type of the record that has the ClientHello.
pub const TLS_HANDSHAKE: u8 = 0x16;

impl Stream {
    /// Waits for the first bytes, or for the first TLS record, and returns whether they contain one of `texts`.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn first_bytes_contain(&self, texts: &[&str]) -> io::Result<bool> {
        let mut bytes = self.peek().await?;
        for _ in 0..MAX_WAITS_FOR_REST {
            if !is_partial_record(&bytes) {
                break;
            }
            // Unread bytes keep the socket readable, so there is no event to wait for.
            tokio::time::sleep(REST_INTERVAL).await;
            bytes = self.peek().await?;
        }
        Ok(texts.iter().any(|text| bytes.windows(text.len()).any(|window| window == text.as_bytes())))
    }

    async fn peek(&self) -> io::Result<Vec<u8>> {
        let peek = |socket: BorrowedFd<'_>| {
            let mut bytes = [0; PEEK_BYTES];
            let (len, _) = recv(socket, &mut bytes[..], RecvFlags::PEEK | RecvFlags::DONTWAIT)?;
            Ok(bytes[..len].to_vec())
        };
        match self {
            Self::Tcp(socket) => socket.async_io(Interest::READABLE, || peek(socket.as_fd())).await,
            Self::Unix(socket) => socket.async_io(Interest::READABLE, || peek(socket.as_fd())).await,
        }
    }

    /// Returns once the client has closed the connection.
    pub async fn closed(&self) {
        loop {
            let ready = match self {
                Self::Tcp(socket) => socket.ready(Interest::READABLE).await,
                Self::Unix(socket) => socket.ready(Interest::READABLE).await,
            };
            if ready.ok().is_none_or(|ready| ready.is_read_closed()) {
                return;
            }
            // Unread bytes keep the socket readable, so there is no event to wait for.
            tokio::time::sleep(CLOSED_INTERVAL).await;
        }
    }
}

/// Whether `bytes` begin a TLS handshake record, of which a later look can show more.
fn is_partial_record(bytes: &[u8]) -> bool {
    match bytes {
        [TLS_HANDSHAKE, _, _, high, low, body @ ..] => {
            body.len() < usize::from(u16::from_be_bytes([*high, *low])) && bytes.len() < PEEK_BYTES
        }
        _ => bytes.first() == Some(&TLS_HANDSHAKE),
    }
}
