//! Detects the protocol of a connection by its first bytes.

use std::io;
use std::time::Duration;

use dolmen_http2::PREFACE;
use dolmen_net::{Rewind, TLS_HANDSHAKE};
use tokio::io::AsyncRead;

/// Time limit for a client to send enough to detect the protocol.
const SNIFF_TIMEOUT: Duration = Duration::from_secs(120);

/// The protocol that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Tls,
    Http2,
    /// HTTP/1, or anything unknown, which its parser will reject.
    Http1,
}

/// Detects the protocol by the first bytes; `None` when more are needed.
fn recognize(bytes: &[u8]) -> Option<Protocol> {
    if *bytes.first()? == TLS_HANDSHAKE {
        return Some(Protocol::Tls);
    }
    let compared = bytes.len().min(PREFACE.len());
    if bytes[..compared] != PREFACE[..compared] {
        Some(Protocol::Http1)
    } else if compared == PREFACE.len() {
        Some(Protocol::Http2)
    } else {
        None
    }
}

/// Reads until the protocol is known; the bytes stay available for the next reader.
///
/// # Errors
/// The connection fails, ends, or is silent for too long.
pub async fn sniff<S: AsyncRead + Unpin>(stream: &mut Rewind<S>) -> io::Result<Protocol> {
    let sniffing = async {
        loop {
            if let Some(protocol) = recognize(stream.beginning()) {
                return Ok(protocol);
            }
            stream.peek_more(PREFACE.len()).await?;
        }
    };
    tokio::time::timeout(SNIFF_TIMEOUT, sniffing).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[test]
    fn protocols_are_detected_from_as_few_bytes_as_possible() {
        assert_eq!(recognize(b""), None);
        assert_eq!(recognize(&[0x16]), Some(Protocol::Tls));
        assert_eq!(recognize(b"P"), None);
        assert_eq!(recognize(b"PRI * HTTP/2.0\r\n"), None);
        assert_eq!(recognize(PREFACE), Some(Protocol::Http2));
        assert_eq!(recognize(b"PUT"), Some(Protocol::Http1));
        assert_eq!(recognize(b"G"), Some(Protocol::Http1));
        assert_eq!(recognize(&[0xff, 0x00]), Some(Protocol::Http1));
    }

    #[tokio::test]
    async fn what_was_sniffed_is_read_again() {
        let (mut client, server) = tokio::io::duplex(64);
        let mut rewind = Rewind::new(server);
        tokio::io::AsyncWriteExt::write_all(&mut client, b"POST / HTTP/1.1\r\n").await.unwrap();
        assert_eq!(sniff(&mut rewind).await.unwrap(), Protocol::Http1);
        let mut text = [0; 17];
        rewind.read_exact(&mut text).await.unwrap();
        assert_eq!(&text, b"POST / HTTP/1.1\r\n");
        drop(client);
        let mut rest = Vec::new();
        assert_eq!(rewind.read_to_end(&mut rest).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_connection_that_closes_before_detection_is_an_error() {
        let (client, server) = tokio::io::duplex(64);
        drop(client);
        assert!(sniff(&mut Rewind::new(server)).await.is_err());
    }
}
