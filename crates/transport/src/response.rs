//! Asks for a stream, and reads the endless response without a runtime: see [`crate::inbound`].

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use httparse::Status;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::codec::{ByteSource, DecodeError};
use crate::http1::encode_head;
use crate::net::Connection;
use crate::url::PeerUrl;
use crate::version;

/// Bytes that are read at a time, and the limit for the head of a response. It exceeds what TLS can buffer as plain
/// text, so any unread data is still in the socket, where `poll` sees it.
const BUFFER: usize = 64 << 10;
/// Bytes that are read of one stream before the thread does something else: half a millisecond of work, or a few if all
/// entries are tiny.
const READ_AT_ONCE: usize = 512 << 10;
const MAX_HEADERS: usize = 100;
/// Limit for the line that begins a chunk, with its extensions.
const MAX_CHUNK_LINE: usize = 1024;
/// Maximum number of bytes that are read from the body of an error response.
const MAX_TEXT: usize = 4096;

/// A response whose head has been read.
pub(crate) struct StreamResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    connection: Connection,
    /// What was read beyond the head.
    ahead: Vec<u8>,
}

impl StreamResponse {
    /// Sends `GET path`, and reads the head of the response. The caller limits the time.
    pub(crate) async fn get(
        mut connection: Connection,
        url: &PeerUrl,
        path: &str,
        mut headers: HeaderMap,
    ) -> io::Result<Self> {
        headers.insert(HOST, version::value(url.host_header()));
        connection.io().write_all(&encode_head(&format!("GET {path} HTTP/1.1"), &headers)).await?;
        connection.io().flush().await?;
        let mut read = Vec::with_capacity(1024);
        loop {
            if connection.io().take((BUFFER - read.len()) as u64).read_buf(&mut read).await? == 0 {
                return Err(io::Error::other("the response headers are incomplete or too long"));
            }
            let mut fields = [httparse::EMPTY_HEADER; MAX_HEADERS];
            let mut head = httparse::Response::new(&mut fields);
            let Status::Complete(len) = head.parse(&read).map_err(io::Error::other)? else { continue };
            let status = StatusCode::from_u16(head.code.unwrap_or_default()).map_err(io::Error::other)?;
            let field = |field: &httparse::Header<'_>| {
                Some((HeaderName::try_from(field.name).ok()?, HeaderValue::from_bytes(field.value).ok()?))
            };
            let headers = head.headers.iter().filter_map(field).collect();
            return Ok(Self { status, headers, connection, ahead: read.split_off(len) });
        }
    }

    /// Reads as much of a short body as is available, for the log. The caller limits the time.
    pub(crate) async fn text(mut self) -> Vec<u8> {
        let len = version::text(&self.headers, &CONTENT_LENGTH).parse().unwrap_or(MAX_TEXT).min(MAX_TEXT);
        loop {
            let mut body = Body::new(io::empty(), self.ahead.clone(), self.is_chunked(), false);
            let (text, is_whole) = body.text(len).await;
            let remaining = MAX_TEXT.saturating_sub(self.ahead.len()) as u64;
            if is_whole || self.connection.io().take(remaining).read_buf(&mut self.ahead).await.unwrap_or(0) == 0 {
                return text;
            }
        }
    }

    fn is_chunked(&self) -> bool {
        version::text(&self.headers, &TRANSFER_ENCODING).eq_ignore_ascii_case("chunked")
    }

    /// Takes the connection from its runtime. Returns the socket to wait for, and the body.
    pub(crate) fn into_body(self) -> io::Result<(Arc<File>, Body)> {
        let is_chunked = self.is_chunked();
        let (stream, tls) = match self.connection {
            Connection::Plain(stream) => (stream, None),
            Connection::Tls(secured) => {
                let (stream, tls) = secured.into_inner();
                (stream, Some(tls))
            }
        };
        let socket = Arc::new(File::from(stream.into_fd()?));
        let body = match tls {
            None => Body::new(socket.clone(), self.ahead, is_chunked, true),
            Some(tls) => Body::new(rustls::StreamOwned::new(tls, socket.clone()), self.ahead, is_chunked, false),
        };
        Ok((socket, body))
    }
}

/// The body of a stream. Its futures are pending until the socket is readable, and register no waker.
///
/// All data is copied out of the buffer. Entries stay in memory for a long time, and raft only accounts for their own
/// size, not for a buffer that they keep alive.
pub(crate) struct Body {
    /// Does not block.
    reader: Box<dyn Read + Send>,
    /// Whether a read that does not fill the buffer has emptied the socket, which saves another read.
    reads_all: bool,
    buffer: Vec<u8>,
    unread: Range<usize>,
    /// Bytes until the end of the current chunk. A body without chunks ends with its connection.
    left: u64,
    /// The bytes expected before the size of the next HTTP chunk: the line break that ends the previous chunk.
    separator: &'static [u8],
    /// What remains of [`READ_AT_ONCE`].
    allowance: usize,
    /// Number of bytes taken so far.
    pub(crate) received: u64,
}

impl Body {
    fn new(reader: impl Read + Send + 'static, mut ahead: Vec<u8>, is_chunked: bool, reads_all: bool) -> Self {
        let unread = 0..ahead.len();
        ahead.resize(BUFFER, 0);
        Self {
            reader: Box::new(reader),
            reads_all,
            buffer: ahead,
            unread,
            left: if is_chunked { 0 } else { u64::MAX },
            separator: b"",
            allowance: READ_AT_ONCE,
            received: 0,
        }
    }

    /// Reads more into the buffer, which at this point holds at most an incomplete line.
    fn poll_fill(&mut self) -> Poll<Result<(), DecodeError>> {
        self.buffer.copy_within(self.unread.clone(), 0);
        self.unread = 0..self.unread.len();
        while self.allowance > 0 {
            match self.reader.read(&mut self.buffer[self.unread.end..]) {
                Ok(0) => return Poll::Ready(Err(DecodeError::Read("the connection was closed".into()))),
                Ok(len) => {
                    self.unread.end += len;
                    let is_all = self.reads_all && self.unread.end < BUFFER;
                    self.allowance = if is_all { 0 } else { self.allowance.saturating_sub(len) };
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Poll::Ready(Err(DecodeError::Read(error.into()))),
            }
        }
        self.allowance = READ_AT_ONCE;
        Poll::Pending
    }

    /// Begins the next chunk, if its first line has arrived.
    fn begin_chunk(&mut self) -> Result<(), DecodeError> {
        let unread = &self.buffer[self.unread.clone()];
        let Some((separator, line)) = unread.split_at_checked(self.separator.len()) else { return Ok(()) };
        match (separator == self.separator, httparse::parse_chunk_size(line)) {
            (true, Ok(Status::Complete((_, 0)))) => Err(DecodeError::Ended),
            (true, Ok(Status::Complete((len, size)))) => {
                self.unread.start += separator.len() + len;
                (self.left, self.separator) = (size, b"\r\n");
                Ok(())
            }
            (true, Ok(Status::Partial)) if line.len() < MAX_CHUNK_LINE => Ok(()),
            _ => Err(DecodeError::Read("invalid chunk".into())),
        }
    }

    /// Reads up to `max_bytes` bytes. The flag is true if that limit or the end of the body was reached.
    async fn text(&mut self, max_bytes: usize) -> (Vec<u8>, bool) {
        let mut text = Vec::new();
        while text.len() < max_bytes {
            match self.next(max_bytes - text.len()).await {
                Ok(part) => text.extend_from_slice(part),
                Err(error) => return (text, matches!(error, DecodeError::Ended)),
            }
        }
        (text, true)
    }

    /// The next bytes of the body: at least one, and no more than `max_bytes`.
    async fn next(&mut self, max_bytes: usize) -> Result<&[u8], DecodeError> {
        loop {
            if self.left == 0 {
                self.begin_chunk()?;
            }
            let len = self.left.min(self.unread.len().min(max_bytes) as u64);
            if len > 0 {
                let start = self.unread.start;
                self.unread.start += len as usize;
                self.left -= len;
                self.received += len;
                return Ok(&self.buffer[start..self.unread.start]);
            }
            std::future::poll_fn(|_| self.poll_fill()).await?;
        }
    }
}

impl ByteSource for Body {
    async fn u64(&mut self) -> Result<u64, DecodeError> {
        let (mut number, mut missing) = (0, size_of::<u64>());
        while missing > 0 {
            let part = self.next(missing).await?;
            number = part.iter().fold(number, |number, byte| number << 8 | u64::from(*byte));
            missing -= part.len();
        }
        Ok(number)
    }

    async fn take(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        let mut taken = Vec::with_capacity(len.min(BUFFER));
        while taken.len() < len {
            if taken.len() == taken.capacity() {
                taken.reserve_exact(taken.len().min(len - taken.len()));
            }
            taken.extend_from_slice(self.next(taken.capacity().min(len) - taken.len()).await?);
        }
        Ok(taken.into())
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use dolmen_proto::raftpb::{Entry, Message};

    use super::*;
    use crate::codec::{Decoder, Encoder, Segments};

    /// A reader that returns `step` bytes at a time, and no data in between.
    struct Trickle {
        bytes: io::Cursor<Vec<u8>>,
        step: u64,
        waits: bool,
    }

    impl Read for Trickle {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.waits = !self.waits;
            if self.waits {
                Err(io::ErrorKind::WouldBlock.into())
            } else {
                Read::take(&mut self.bytes, self.step).read(buffer)
            }
        }
    }

    fn chunked(bytes: &[u8], ahead: usize, step: u64) -> Body {
        let rest = Trickle { bytes: io::Cursor::new(bytes[ahead..].to_vec()), step, waits: false };
        Body::new(rest, bytes[..ahead].to_vec(), true, step.is_multiple_of(2))
    }

    fn poll<T>(future: impl Future<Output = T>, times: usize) -> Option<T> {
        let mut future = std::pin::pin!(future);
        (0..times).find_map(|_| match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => Some(result),
            Poll::Pending => None,
        })
    }

    fn finish<T>(future: impl Future<Output = T>) -> T {
        poll(future, 100_000).expect("it ends")
    }

    #[test]
    fn chunks_are_joined_however_they_arrive() {
        let bytes = b"3\r\n\0\0\0\r\nA;note=1\r\n\0\0\0\x01\x02hello\r\n1\r\n!\r\n0\r\n\r\n";
        for (ahead, step) in (0..=bytes.len()).flat_map(|ahead| (1..12).map(move |step| (ahead, step))) {
            let mut body = chunked(bytes, ahead, step);
            assert_eq!(finish(body.u64()).unwrap(), 258);
            assert_eq!(finish(body.take(0)).unwrap(), "");
            assert_eq!(finish(body.take(6)).unwrap(), "hello!");
            assert!(matches!(finish(body.take(1)), Err(DecodeError::Ended)));
            assert_eq!(body.received, 14);
        }
    }

    #[test]
    fn bad_chunks_end_the_stream() {
        let endless = [b"1;".as_slice(), &[b'x'; 2 * BUFFER]].concat();
        let bad: [&[u8]; 5] = [b"x\r\nab", b"1\r\naXX1\r\nb", b"11111111111111111\r\nab", b"2\r\na", &endless];
        for bytes in bad {
            assert!(matches!(finish(chunked(bytes, 0, 100).take(2)), Err(DecodeError::Read(_))));
        }
    }

    #[test]
    fn no_damage_to_a_stream_panics_or_hangs() {
        let (mut sent, mut encoder) = (Vec::new(), Encoder::MsgApp { last: Default::default() });
        for index in 0..2 {
            let entries = vec![Entry { term: 1, index: index + 1, data: "data".into(), ..Entry::default() }];
            let mut chunk = Segments::default();
            encoder.encode(Message { term: 1, log_term: 1, index, entries, ..Message::default() }, &mut chunk);
            chunk.make_chunk();
            sent.extend(std::iter::from_fn(|| chunk.pop()).flatten());
        }
        let messages = |bytes: &[u8]| {
            let member = dolmen_types::MemberId::new(1).unwrap();
            let (mut body, mut decoder) = (chunked(bytes, 0, 7), Decoder::msgapp(member, member));
            (0..).take_while(|_| finish(decoder.decode(&mut body)).is_ok()).count()
        };
        assert_eq!(messages(&sent), 2);
        for (at, byte) in (0..sent.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            for rest in [at, at + 1] {
                messages(&[&sent[..at], &[byte], &sent[rest..]].concat());
            }
        }
    }

    #[tokio::test]
    async fn a_refusal_is_read_however_its_end_is_marked() {
        let refusals = [
            ("content-length: 6\r\n\r\nno way", false),
            ("transfer-encoding: chunked\r\n\r\n2\r\nno\r\n4\r\n way\r\n0\r\n\r\n", false),
            ("\r\nno way", true),
            ("content-length: 60\r\n\r\nno way", true),
        ];
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = PeerUrl::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        for (rest, closes) in refusals {
            let ours = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (mut theirs, _) = listener.accept().await.unwrap();
            let (first, last) = rest.split_at(rest.len() - 4);
            theirs.write_all(format!("HTTP/1.1 412 No\r\n{first}").as_bytes()).await.unwrap();
            let connection = Connection::Plain(dolmen_net::Stream::Tcp(ours));
            let response = StreamResponse::get(connection, &url, "/", HeaderMap::new()).await.unwrap();
            theirs.write_all(last.as_bytes()).await.unwrap();
            if closes {
                theirs.shutdown().await.unwrap();
            }
            assert_eq!(response.text().await, b"no way", "{rest}");
        }
    }

    #[test]
    fn a_flood_leaves_time_for_other_work() {
        let mut body = Body::new(io::repeat(0), Vec::new(), false, true);
        assert!(poll(body.take(100 << 20), 1).is_none());
        assert_eq!(body.received, READ_AT_ONCE as u64);
    }
}
