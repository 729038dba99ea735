//! gRPC on HTTP/2 streams: messages with a 5-byte prefix, trailers with a status, a timeout in a header.
//!
//! ```text
//! message   1 byte: compressed or not   4 bytes, big-endian: length   the protobuf
//! ```

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::{ErrorKind, Read as _};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use dolmen_http2::{Field, Head, Trailers};
use dolmen_proto::Code;
use flate2::read::MultiGzDecoder;
use http::header::{HeaderName, HeaderValue};
use http::{HeaderMap, Response};

use crate::body::{Body, RequestBody};
use crate::budget::Hold;
use crate::status::Status;

/// Length of the prefix of each message.
pub const PREFIX: usize = 5;

/// Request fields about the transport, which calls do not look at.
const TRANSPORT_HEADERS: &[&str] = &["content-type", "te", "user-agent", "grpc-accept-encoding", "accept-encoding"];

// Parsed once, because they are looked up in each call.
static GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
/// Header with the timeout of a call, which [`timeout`] parses.
pub static GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// The prefix of a message of `len` bytes.
#[inline]
pub fn prefix(len: usize) -> [u8; PREFIX] {
    // etcd itself sends at most 2^31 - 1 bytes, and snapshots are split into much smaller messages.
    let [a, b, c, d] = u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes();
    [0, a, b, c, d]
}

/// Writes the prefix of a message of `len` bytes.
#[inline]
pub fn put_prefix(buf: &mut BytesMut, len: usize) {
    buf.put_slice(&prefix(len));
}

/// How messages with the compressed flag are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Identity,
    Gzip,
}

/// Reads messages from a request body as they arrive.
pub struct MessageReader {
    body: RequestBody,
    encoding: Encoding,
    buf: BytesMut,
    max: usize,
    /// Memory held by a message from its arrival until the next one is requested.
    hold: Hold,
    /// Bytes taken from the body so far, including prefixes.
    received: u64,
}

impl MessageReader {
    /// `max`: size limit of a message in bytes.
    #[inline]
    pub fn new(body: RequestBody, encoding: Encoding, max: usize, hold: Hold) -> Self {
        Self { body, encoding, buf: BytesMut::new(), max, hold, received: 0 }
    }

    /// The next message; `None` when the client has closed its side after a complete message.
    ///
    /// # Errors
    /// A message that is too large, truncated, or not compressed as announced; errors of the body.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            // No memory is reserved for the announced length: the buffer grows with the received data.
            if let Some((compressed, len)) = parse_prefix(&self.buf, self.encoding, self.max)?
                && self.buf.len() >= PREFIX + len
            {
                self.buf.advance(PREFIX);
                let message = self.buf.split_to(len).freeze();
                return if compressed { self.inflate(&message).map(Some) } else { Ok(Some(message)) };
            }
            match self.data().await? {
                Some(data) if self.buf.is_empty() => {
                    self.hold.set(data.len())?;
                    self.buf = data;
                }
                Some(data) => {
                    self.hold.set(self.buf.len() + data.len())?;
                    self.buf.extend_from_slice(&data);
                }
                None if self.buf.is_empty() => return Ok(None),
                None => return Err(unexpected_eof()),
            }
        }
    }

    /// The only message of a unary call, and the number of bytes received. A message that arrives in one piece is not
    /// copied.
    ///
    /// # Errors
    /// As for [`MessageReader::next`]; no message, or more than one.
    pub async fn only(&mut self) -> (Result<Bytes, Status>, u64) {
        let result = self.read_only_message().await;
        (result, self.received)
    }

    async fn read_only_message(&mut self) -> Result<Bytes, Status> {
        let message = self.next().await?.ok_or_else(unexpected_eof)?;
        if !self.buf.is_empty() || !self.body.is_over() && self.data().await?.is_some() {
            return Err(Status::new(Code::Internal, "grpc: more than one message in the request of a unary call"));
        }
        Ok(message)
    }

    /// Decompresses a message, which takes a few milliseconds for the largest ones.
    fn inflate(&mut self, compressed: &[u8]) -> Result<Bytes, Status> {
        let mut decoder = MultiGzDecoder::new(compressed);
        let mut message = Vec::new();
        if let Err(error) = decoder.by_ref().take(self.max as u64 + 1).read_to_end(&mut message) {
            let what = if decoder.header().is_none() { "decompress the message" } else { "read decompressed data" };
            let why =
                if error.kind() == ErrorKind::UnexpectedEof { "unexpected EOF".into() } else { error.to_string() };
            return Err(Status::owned(Code::Internal, format!("grpc: failed to {what}: {why}")));
        }
        if message.len() > self.max {
            let text = format!("grpc: received message after decompression larger than max {}", self.max);
            return Err(Status::owned(Code::ResourceExhausted, text).because(dolmen_net::Reason::RequestSize));
        }
        self.hold.set(self.buf.len() + message.len())?;
        Ok(message.into())
    }

    async fn data(&mut self) -> Result<Option<BytesMut>, Status> {
        let data = std::future::poll_fn(|cx| self.body.poll_data(cx)).await?;
        self.received += data.as_ref().map_or(0, |data| data.len() as u64);
        Ok(data)
    }
}

fn unexpected_eof() -> Status {
    Status::new(Code::Internal, "unexpected EOF")
}

/// Whether the message at the front of `buf` is compressed, and its length; `None` when its prefix is incomplete.
#[inline]
fn parse_prefix(buf: &[u8], encoding: Encoding, max: usize) -> Result<Option<(bool, usize)>, Status> {
    let Some(prefix) = buf.first_chunk::<PREFIX>() else { return Ok(None) };
    let [flag, a, b, c, d] = *prefix;
    let len = u32::from_be_bytes([a, b, c, d]) as usize;
    match flag {
        0 => {}
        1 if encoding == Encoding::Gzip => {}
        1 => return Err(Status::new(Code::Internal, "grpc: compressed flag set with identity or empty encoding")),
        flag => return Err(Status::owned(Code::Internal, format!("grpc: received unexpected payload format {flag}"))),
    }
    if len > max {
        let text = format!("grpc: received message larger than max ({len} vs. {max})");
        return Err(Status::owned(Code::ResourceExhausted, text).because(dolmen_net::Reason::RequestSize));
    }
    Ok(Some((flag == 1, len)))
}

/// A response with only a status: headers and trailers in one block.
pub fn error_response(status: &Status) -> Response<Body> {
    Response::new(Body::Refused(status.clone()))
}

/// The trailers of a response; `None` means OK.
#[inline]
pub fn trailers(status: Option<&Status>) -> Trailers {
    let code = status.map_or(Code::Ok, |status| status.code);
    let message = status.map(|status| Field {
        name: "grpc-message",
        value: match percent_encode(&status.message) {
            Cow::Borrowed(_) => status.message.clone(),
            Cow::Owned(encoded) => encoded.into(),
        },
    });
    [Some(Field { name: "grpc-status", value: code.digits().into() }), message]
}

/// The request fields that a call may look at. Fields that are invalid in HTTP are omitted; HTTP/2 has already rejected
/// them.
#[inline]
pub fn headers(head: &Head) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in head.iter() {
        if name.starts_with(b":") || TRANSPORT_HEADERS.iter().any(|known| known.as_bytes() == name) {
            continue;
        }
        if let (Ok(name), Ok(value)) = (HeaderName::from_bytes(name), HeaderValue::from_bytes(value)) {
            headers.append(name, value);
        }
    }
    headers
}

/// Encodes a status text for a header: printable ASCII except `%` is kept, every other byte becomes `%XX`.
pub fn percent_encode(text: &str) -> Cow<'_, str> {
    let plain = |byte: u8| (0x20..=0x7e).contains(&byte) && byte != b'%';
    if text.bytes().all(plain) {
        return text.into();
    }
    let mut encoded = String::with_capacity(text.len() + 16);
    for byte in text.bytes() {
        if plain(byte) {
            encoded.push(byte.into());
        } else {
            write!(encoded, "%{byte:02X}").expect("writing to a string cannot fail");
        }
    }
    encoded.into()
}

/// Reads the header `grpc-encoding`.
///
/// # Errors
/// `Unimplemented`, as in grpc-go, for encodings that etcd does not support either.
#[inline]
pub fn encoding(headers: &HeaderMap) -> Result<Encoding, Status> {
    match headers.get(&GRPC_ENCODING).map(|value| String::from_utf8_lossy(value.as_bytes())) {
        Some(name) if name == "gzip" => Ok(Encoding::Gzip),
        Some(name) if !name.is_empty() && name != "identity" => {
            let text = format!("grpc: Decompressor is not installed for grpc-encoding {name:?}");
            Err(Status::owned(Code::Unimplemented, text))
        }
        _ => Ok(Encoding::Identity),
    }
}

/// Reads the header `grpc-timeout`: up to 8 digits and a unit.
///
/// # Errors
/// `Internal` if the header is malformed.
#[inline]
pub fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get(&GRPC_TIMEOUT) else { return Ok(None) };
    let malformed = || Status::new(Code::Internal, "malformed grpc-timeout");
    let (unit, digits) = value.as_bytes().split_last().ok_or_else(malformed)?;
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return Err(malformed());
    }
    let count = digits.iter().fold(0u64, |sum, digit| sum * 10 + u64::from(digit - b'0'));
    Ok(Some(match unit {
        b'H' => Duration::from_secs(count * 3600),
        b'M' => Duration::from_secs(count * 60),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return Err(malformed()),
    }))
}

/// The content types that mean gRPC: `application/grpc`, alone or followed by `+` or `;`.
#[inline]
pub fn is_grpc(content_type: &[u8]) -> bool {
    let rest = content_type.strip_prefix(b"application/grpc");
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::sync::Arc;
    use std::task::{Context, Poll, Waker};

    use super::*;
    use crate::body::Inbox;
    use crate::budget::Budget;

    #[test]
    fn a_length_prefix_is_checked_against_the_limit() {
        let parse_prefix = |buf: &[u8], max| parse_prefix(buf, Encoding::Identity, max);
        assert_eq!(parse_prefix(&[0, 0, 0, 0], 10), Ok(None));
        assert_eq!(parse_prefix(&[0, 0, 0, 0, 10, 1], 10), Ok(Some((false, 10))));
        let error = parse_prefix(&[0, 0, 0x20, 0, 1], 2_097_152).unwrap_err();
        assert_eq!(error.code, Code::ResourceExhausted);
        assert_eq!(error.message, "grpc: received message larger than max (2097153 vs. 2097152)");
        assert_eq!(parse_prefix(&[1, 0, 0, 0, 1], 10).unwrap_err().code, Code::Internal);
        assert_eq!(parse_prefix(&[7, 0, 0, 0, 1], 10).unwrap_err().code, Code::Internal);
    }

    #[test]
    fn status_texts_survive_a_header() {
        assert_eq!(percent_encode("etcdserver: no leader"), "etcdserver: no leader");
        assert_eq!(percent_encode("50% \n\u{e9}"), "50%25 %0A%C3%A9");
        let values =
            |status: Option<&Status>| trailers(status).map(|field| field.map(|field| field.value.into_owned()));
        let refused = Status::new(Code::Unavailable, "a\nb");
        assert_eq!(values(Some(&refused)), [Some("14".into()), Some("a%0Ab".into())]);
        assert_eq!(values(None), [Some("0".into()), None]);
    }

    #[test]
    fn timeouts_have_digits_and_a_unit() {
        let parse = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", HeaderValue::from_str(text).unwrap());
            timeout(&headers)
        };
        assert_eq!(parse("5S"), Ok(Some(Duration::from_secs(5))));
        assert_eq!(parse("4999993u"), Ok(Some(Duration::from_micros(4_999_993))));
        assert_eq!(parse("99999999H"), Ok(Some(Duration::from_secs(99_999_999 * 3600))));
        for bad in ["", "S", "5", "5s", "123456789S", "-1S", "1.5S"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
        assert_eq!(timeout(&HeaderMap::new()), Ok(None));
    }

    #[test]
    fn grpc_is_detected_by_its_content_type() {
        assert!(is_grpc(b"application/grpc") && is_grpc(b"application/grpc+proto"));
        assert!(!is_grpc(b"application/grpc-web") && !is_grpc(b"application/json") && !is_grpc(b""));
    }

    fn poll<T>(future: impl Future<Output = T>) -> Poll<T> {
        std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn messages_are_found_however_they_are_cut() {
        let bytes = b"\0\0\0\0\x01a\0\0\0\0\x02bc";
        for cut in 0..bytes.len() {
            let inbox = Arc::new(Inbox::default());
            let mut reader = MessageReader::new(
                RequestBody::Streaming(inbox.clone()),
                Encoding::Identity,
                10,
                Budget::new(0).hold(),
            );
            inbox.put(BytesMut::from(&bytes[..cut]), false);
            let mut seen = Vec::new();
            while let Poll::Ready(message) = poll(reader.next()) {
                seen.push(message.unwrap().unwrap());
            }
            inbox.put(BytesMut::from(&bytes[cut..]), true);
            while let Poll::Ready(Ok(Some(message))) = poll(reader.next()) {
                seen.push(message);
            }
            assert_eq!(seen, ["a", "bc"], "cut at {cut}");
            assert_eq!(reader.received, bytes.len() as u64);
        }
    }

    #[test]
    fn memory_grows_with_received_bytes_not_with_the_announced_length() {
        let inbox = Arc::new(Inbox::default());
        let mut reader = MessageReader::new(
            RequestBody::Streaming(inbox.clone()),
            Encoding::Identity,
            2 << 20,
            Budget::new(0).hold(),
        );
        inbox.put(BytesMut::from(&[0, 0, 0x20, 0, 0][..]), false);
        assert!(poll(reader.next()).is_pending());
        inbox.put(BytesMut::from(&[7; 100][..]), false);
        assert!(poll(reader.next()).is_pending());
        assert!(reader.buf.capacity() < 1024, "{} bytes for a message of which 100 have come", reader.buf.capacity());
    }
}
