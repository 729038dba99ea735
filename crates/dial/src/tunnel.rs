//! Opens a tunnel through an HTTP proxy.
//!
//! hyper-util's `Tunnel` discards what arrives together with the proxy's response, and a gRPC server may speak first.

use std::io;

use http::HeaderValue;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Limits of the proxy's response.
const MAX_BYTES: usize = 16 << 10;
const MAX_HEADERS: usize = 100;

/// Asks the proxy at the other end of `stream` to connect it to `target`, which is a valid `host:port`.
pub(crate) async fn open(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    target: &str,
    authorization: Option<&HeaderValue>,
) -> io::Result<()> {
    let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n").into_bytes();
    if let Some(authorization) = authorization {
        request.extend([b"Proxy-Authorization: ", authorization.as_bytes(), b"\r\n"].concat());
    }
    request.extend(b"\r\n");
    stream.write_all(&request).await?;

    let mut head = Vec::new();
    // Byte by byte, because what follows belongs to the caller.
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        if head.len() == MAX_BYTES {
            return Err(io::Error::other("the response is too long"));
        }
        head.push(stream.read_u8().await?);
    }
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut response = httparse::Response::new(&mut headers);
    response.parse(&head).map_err(io::Error::other)?;
    let status = http::StatusCode::from_u16(response.code.unwrap_or_default()).map_err(io::Error::other)?;
    if status.is_success() { Ok(()) } else { Err(io::Error::other(format!("CONNECT was answered with {status}"))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bad_responses_are_errors() {
        for (response, expected) in [
            ("HTTP/1.1 407 x\r\n\r\n", "CONNECT was answered with 407 Proxy Authentication Required"),
            ("HTTP/1.1 200 OK\r\n", "unexpected end of file"),
            ("SSH-2.0\n\n", "invalid HTTP version"),
            (&"x".repeat(2 * MAX_BYTES), "the response is too long"),
        ] {
            let mut stream = tokio::io::join(response.as_bytes(), tokio::io::sink());
            assert_eq!(open(&mut stream, "a:1", None).await.unwrap_err().to_string(), expected);
        }
    }
}
