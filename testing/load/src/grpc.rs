//! A minimal gRPC client over HTTP/2 for a load generator: unary calls, streams, and strict error detection.
//!
//! A message is preceded by five bytes: a compression flag, never set here, and its length. A call has failed when its
//! `grpc-status`, in the trailers or in headers without a body, is not 0.

use std::fmt;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, Version, header};
use prost::Message;
use tokio::net::TcpStream;

/// Length of the prefix before a message.
pub const PREFIX: usize = 5;

/// Windows large enough that flow control never blocks: the benchmark measures the server's sending, not ours.
const STREAM_WINDOW: u32 = 16 << 20;
const CONNECTION_WINDOW: u32 = 256 << 20;

/// Why a call failed.
#[derive(Debug)]
pub enum Failure {
    /// The server returned this status and message.
    Status(u32, String),
    /// An error of the connection or the protocol.
    Transport(String),
    /// An invalid response.
    Answer(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(code, text) => write!(f, "grpc-status {code}: {text}"),
            Self::Transport(why) => write!(f, "transport: {why}"),
            Self::Answer(why) => write!(f, "wrong answer: {why}"),
        }
    }
}

impl From<h2::Error> for Failure {
    fn from(error: h2::Error) -> Self {
        Self::Transport(error.to_string())
    }
}

/// Waits at most `limit` for a call.
///
/// # Errors
/// That of the call, or it takes longer.
pub async fn within<T>(limit: Duration, call: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let late = |_| Failure::Transport(format!("no response within {limit:?}"));
    tokio::time::timeout(limit, call).await.map_err(late)?
}

/// Encodes a message with its prefix.
pub fn framed(message: &impl Message) -> BytesMut {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX + length);
    frame.put_u8(0);
    // Messages here are far smaller than 4 GiB.
    frame.put_u32(length as u32);
    message.encode_raw(&mut frame);
    frame
}

/// A method at an address, prepared for calls.
#[derive(Clone)]
pub struct Endpoint {
    uri: Uri,
    headers: HeaderMap,
}

impl Endpoint {
    /// Makes the calls fail while the member has no leader, as etcd's client does with `WithRequireLeader`.
    pub fn requiring_leader(mut self) -> Self {
        self.headers.insert(HeaderName::from_static("hasleader"), HeaderValue::from_static("true"));
        self
    }
}

/// A connection. Clones share it.
#[derive(Clone)]
pub struct Connection {
    send: SendRequest<Bytes>,
    address: String,
    /// Sent with every call.
    token: Option<HeaderValue>,
}

impl Connection {
    /// Connects to `host:port`.
    ///
    /// # Errors
    /// Nothing listens there, or it does not speak HTTP/2.
    pub async fn open(address: &str) -> Result<Self, Failure> {
        let failed = |error: &dyn fmt::Display| Failure::Transport(format!("{address}: {error}"));
        let socket = TcpStream::connect(address).await.map_err(|error| failed(&error))?;
        socket.set_nodelay(true).map_err(|error| failed(&error))?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
        let (send, connection) = builder.handshake::<_, Bytes>(socket).await.map_err(|error| failed(&error))?;
        tokio::task::spawn_local(async move {
            // Its streams report the same error.
            let _ended = connection.await;
        });
        Ok(Self { send, address: address.to_owned(), token: None })
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// Sends `token` with all methods prepared from now on.
    pub fn identify(&mut self, token: HeaderValue) {
        self.token = Some(token);
    }

    /// Prepares a method, such as `/etcdserverpb.KV/Put`.
    ///
    /// # Errors
    /// The address or the path is invalid.
    pub fn method(&self, path: &str) -> Result<Endpoint, Failure> {
        let uri = format!("http://{}{path}", self.address);
        let uri = uri.parse().map_err(|error| Failure::Transport(format!("{uri}: {error}")))?;
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        headers.extend(self.token.clone().map(|token| (HeaderName::from_static("token"), token)));
        Ok(Endpoint { uri, headers })
    }

    async fn begin(&mut self, method: &Endpoint) -> Result<(h2::client::ResponseFuture, SendStream<Bytes>), Failure> {
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = method.uri.clone();
        *request.headers_mut() = method.headers.clone();
        std::future::poll_fn(|context| self.send.poll_ready(context)).await?;
        Ok(self.send.send_request(request, false)?)
    }

    /// Calls a method with a framed message and returns the length of the response, without its prefix. `answer`, if
    /// given, receives the response itself.
    ///
    /// # Errors
    /// Anything but exactly one message and status 0.
    pub async fn unary(
        &mut self,
        method: &Endpoint,
        message: Bytes,
        mut answer: Option<&mut BytesMut>,
    ) -> Result<usize, Failure> {
        let (response, mut send) = self.begin(method).await?;
        send.send_data(message, true)?;
        let (head, mut body) = response.await?.into_parts();
        status(&head.headers, true)?;
        let (mut promised, mut received) = (None, 0);
        while let Some(chunk) = body.data().await {
            let mut chunk = chunk?;
            body.flow_control().release_capacity(chunk.len())?;
            if promised.is_none() {
                let Some(length) = chunk.get(1..PREFIX).and_then(|bytes| <[u8; 4]>::try_from(bytes).ok()) else {
                    return Err(Failure::Answer("a message prefix in pieces".into()));
                };
                promised = Some(u32::from_be_bytes(length) as usize);
                chunk.advance(PREFIX);
            }
            received += chunk.len();
            if let Some(answer) = &mut answer {
                answer.extend_from_slice(&chunk);
            }
        }
        let trailers = body.trailers().await?;
        status(trailers.as_ref().unwrap_or(&head.headers), false)?;
        match promised {
            Some(promised) if promised == received => Ok(received),
            promised => Err(Failure::Answer(format!("{received} bytes of {promised:?}"))),
        }
    }

    /// Opens a stream with its first message, and waits for the response headers.
    ///
    /// # Errors
    /// The connection is lost, or the server rejects the call.
    pub async fn stream(&mut self, method: &Endpoint, first: Bytes) -> Result<(SendStream<Bytes>, Messages), Failure> {
        let (send, body) = self.call(method, first, false).await?;
        Ok((send, Messages { body, waiting: BytesMut::new() }))
    }

    /// Starts a call with a message, which is the `last` or not, and waits for the response headers.
    ///
    /// # Errors
    /// The connection is lost, or the server rejects the call.
    pub async fn call(
        &mut self,
        method: &Endpoint,
        message: Bytes,
        last: bool,
    ) -> Result<(SendStream<Bytes>, Body), Failure> {
        let (response, mut send) = self.begin(method).await?;
        send.send_data(message, last)?;
        let (head, body) = response.await?.into_parts();
        status(&head.headers, true)?;
        Ok((send, Body(body)))
    }
}

/// Bytes that arrive in pieces.
pub trait Chunks {
    /// The next piece; `None` at the end.
    async fn chunk(&mut self) -> Result<Option<Bytes>, Failure>;
}

/// The body of a response. A status other than 0 at its end is an error.
pub struct Body(RecvStream);

impl Chunks for Body {
    async fn chunk(&mut self) -> Result<Option<Bytes>, Failure> {
        let Some(chunk) = self.0.data().await.transpose()? else {
            return status(&self.0.trailers().await?.unwrap_or_default(), false).map(|()| None);
        };
        self.0.flow_control().release_capacity(chunk.len())?;
        Ok(Some(chunk))
    }
}

/// `early`: these are the first headers, which contain a status only when nothing follows.
fn status(headers: &HeaderMap, early: bool) -> Result<(), Failure> {
    let Some(code) = headers.get("grpc-status") else {
        return if early { Ok(()) } else { Err(Failure::Answer("no grpc-status".into())) };
    };
    match code.to_str().ok().and_then(|code| code.parse().ok()) {
        Some(0) => Ok(()),
        Some(code) => {
            let text = headers.get("grpc-message").map(|text| String::from_utf8_lossy(text.as_bytes()).into_owned());
            Err(Failure::Status(code, text.unwrap_or_default()))
        }
        None => Err(Failure::Answer(format!("grpc-status {code:?}"))),
    }
}

/// The messages of a stream, in order.
pub struct Messages {
    body: Body,
    waiting: BytesMut,
}

impl Messages {
    /// The next message, without its prefix.
    ///
    /// # Errors
    /// The stream has ended, even without an error: here only the client ends streams.
    pub async fn next(&mut self) -> Result<Bytes, Failure> {
        loop {
            if let Some(message) = take(&mut self.waiting) {
                return Ok(message);
            }
            match self.body.chunk().await? {
                Some(chunk) => self.waiting.extend_from_slice(&chunk),
                None => return Err(Failure::Answer("the server ended the stream".into())),
            }
        }
    }
}

/// Removes the first message, if it is complete.
fn take(waiting: &mut BytesMut) -> Option<Bytes> {
    let length = waiting.get(1..PREFIX).and_then(|bytes| <[u8; 4]>::try_from(bytes).ok())?;
    let end = PREFIX + u32::from_be_bytes(length) as usize;
    if waiting.len() < end {
        return None;
    }
    let mut message = waiting.split_to(end).freeze();
    message.advance(PREFIX);
    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_cut_where_they_end() {
        let mut waiting = BytesMut::new();
        for byte in [0u8, 0, 0, 0, 2, 7, 8, 0, 0, 0, 0] {
            assert!(take(&mut waiting).is_none());
            waiting.put_u8(byte);
            if waiting.len() == PREFIX + 2 {
                assert_eq!(take(&mut waiting).as_deref(), Some(&[7u8, 8][..]));
            }
        }
        waiting.put_slice(&[0, 9]);
        assert_eq!(take(&mut waiting).as_deref(), Some(&[][..]));
        assert_eq!(&waiting[..], [9]);
    }

    #[test]
    fn a_status_is_believed_only_when_it_is_0() {
        let mut headers = HeaderMap::new();
        assert!(status(&headers, true).is_ok() && status(&headers, false).is_err());
        headers.insert("grpc-status", HeaderValue::from_static("0"));
        assert!(status(&headers, false).is_ok());
        headers.insert("grpc-status", HeaderValue::from_static("8"));
        headers.insert("grpc-message", HeaderValue::from_static("full"));
        assert!(matches!(status(&headers, true), Err(Failure::Status(8, text)) if text == "full"));
    }
}
