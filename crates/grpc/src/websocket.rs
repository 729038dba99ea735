//! WebSockets on the paths of the JSON gateway, as in etcd, for browsers, which cannot stream otherwise: each message
//! from the client is a request of the call, and each line of the response is a message to the client.
//!
//! `tungstenite` implements the framing on buffers; the socket is read and written here.

use std::io::{self, Read, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes, BytesMut};
use http::header::{
    AUTHORIZATION, CONNECTION, COOKIE, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::request::Parts;
use http::{HeaderMap, Method, Response, StatusCode};
use http_body::Body as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use sha1::{Digest, Sha1};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tungstenite::protocol::{Role, WebSocketConfig, WebSocketContext};
use tungstenite::{Error, Message};

use crate::body::{Body, Inbox, Next, RequestBody, StreamBody};
use crate::page;

/// The protocol's constant for computing the accept key.
const GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// Number of bytes of requests waiting for the call at which reading pauses.
const MAX_BUFFERED: usize = 64 * 1024;
/// Buffer space for a read, in bytes.
const READ_SIZE: usize = 4 * 1024;

/// Whether a request asks for a WebSocket.
pub fn is_wanted(headers: &HeaderMap) -> bool {
    let has = |name: HeaderName, word: &str| {
        let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).any(|part| part.trim().eq_ignore_ascii_case(word))
    };
    has(CONNECTION, "upgrade") && has(UPGRADE, "websocket")
}

/// Accepts a request for a WebSocket; the connection continues with the [`WebSocket`] in the response. `serve` answers
/// the POST request that it stands for. `max`: size limit of a message in bytes.
pub fn accept<F>(head: &mut Parts, max: usize, serve: impl FnOnce(Parts, RequestBody) -> F) -> Response<Body>
where
    F: Future<Output = Response<Body>> + Send + 'static,
{
    let refused = |status: StatusCode| {
        let mut response = page::error(status, status.canonical_reason().unwrap_or_default());
        response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        response
    };
    if head.method != Method::GET {
        return refused(StatusCode::METHOD_NOT_ALLOWED);
    }
    let key = head.headers.get(SEC_WEBSOCKET_KEY).filter(|key| !key.is_empty());
    let is_known = head.headers.get(SEC_WEBSOCKET_VERSION).is_some_and(|version| version == "13");
    let (Some(key), Some(upgrade), true) = (key, head.extensions.remove::<OnUpgrade>(), is_known) else {
        return refused(StatusCode::BAD_REQUEST);
    };
    let accepted = STANDARD.encode(Sha1::new_with_prefix(key.as_bytes()).chain_update(GUID).finalize());
    let bearer = head.headers.get(SEC_WEBSOCKET_PROTOCOL).is_some_and(|value| value.as_bytes().starts_with(b"Bearer"));

    // The request represents a POST with default headers, because browsers cannot set any.
    let mut request = http::Request::new(()).into_parts().0;
    request.method = Method::POST;
    if let Some(token) = token(&head.headers) {
        request.headers.insert(AUTHORIZATION, token);
    }
    let inbox = Arc::new(Inbox::default());
    let body = RequestBody::Streaming(inbox.clone());
    let served = serve(request, body);
    let answer = StreamBody::new(move |emitter| async move {
        let mut answer = served.await.into_body();
        while let Some(Ok(frame)) = std::future::poll_fn(|cx| Pin::new(&mut answer).poll_frame(cx)).await {
            emitter.send(frame.into_data().unwrap_or_default()).await;
        }
        Ok(())
    });

    let mut response = Response::new(Body::Socket(Box::new(WebSocket { upgrade, inbox, answer, max })));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.extend(HeaderValue::from_str(&accepted).map(|accepted| (SEC_WEBSOCKET_ACCEPT, accepted)));
    if bearer {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    response
}

/// The token in the forms that a browser can send: the cookie `token`, or else `Sec-WebSocket-Protocol: Bearer, TOKEN`.
fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let cookies = headers.get_all(COOKIE).into_iter().filter_map(|value| value.to_str().ok());
    let cookie = cookies.flat_map(|value| value.split(';')).find_map(|cookie| cookie.trim().strip_prefix("token="));
    let protocol = || headers.get(SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?.split_once("Bearer,").map(|(_, token)| token);
    HeaderValue::from_str(&format!("Bearer {}", cookie.or_else(protocol)?.trim())).ok()
}

/// Serves a connection that has become a WebSocket.
pub struct WebSocket {
    upgrade: OnUpgrade,
    /// The request body of the call.
    inbox: Arc<Inbox>,
    answer: StreamBody,
    /// Size limit of a message in bytes.
    max: usize,
}

impl WebSocket {
    /// Runs until either side closes the connection.
    pub async fn run(self) {
        let Self { upgrade, inbox, mut answer, max } = self;
        let Ok(socket) = upgrade.await else { return };
        let mut socket = TokioIo::new(socket);
        let config = WebSocketConfig::default().read_buffer_size(4096).write_buffer_size(0);
        let config = config.max_message_size(Some(max)).max_frame_size(Some(max));
        let mut frames = WebSocketContext::new(Role::Server, Some(config));
        let mut bytes = Pipe::default();
        let (mut waiting, mut open) = (0usize, true);
        while open {
            let is_paused = waiting >= MAX_BUFFERED;
            // `None`: the call has taken requests without answering them, so reading can resume.
            let progress = std::future::poll_fn(|cx| {
                let next = answer.poll_next(cx);
                waiting = waiting.saturating_sub(inbox.taken());
                if next.is_pending() && is_paused && waiting < MAX_BUFFERED {
                    Poll::Ready(None)
                } else {
                    next.map(Some)
                }
            });
            // With an empty buffer, reads would be 64 bytes at a time.
            bytes.read.reserve(READ_SIZE);
            tokio::select! {
                next = progress => open = match next {
                    None => true,
                    Some(Next::Piece(line)) => send_line(&mut frames, &mut bytes, &line),
                    Some(Next::End(_)) => {
                        let _gone = frames.close(&mut bytes, None);
                        false
                    }
                },
                read = socket.read_buf(&mut bytes.read), if !is_paused => {
                    open = matches!(read, Ok(1..));
                    while open && let Some(message) = receive_line(&mut frames, &mut bytes, &mut open) {
                        waiting += message.len();
                        inbox.put(message, false);
                    }
                }
            }
            let written = std::mem::take(&mut bytes.written);
            if socket.write_all(&written).await.is_err() || socket.flush().await.is_err() {
                return;
            }
        }
        let _gone = socket.shutdown().await;
    }
}

/// Sends a line as a message; returns false when the socket is closed.
fn send_line(frames: &mut WebSocketContext, bytes: &mut Pipe, line: &Bytes) -> bool {
    let line = String::from_utf8_lossy(line.strip_suffix(b"\n").unwrap_or(line)).into_owned();
    frames.write(bytes, Message::text(line)).and_then(|()| frames.flush(bytes)).is_ok()
}

/// The next complete message, followed by a newline. `open` becomes false when no more will come.
fn receive_line(frames: &mut WebSocketContext, bytes: &mut Pipe, open: &mut bool) -> Option<BytesMut> {
    loop {
        match frames.read(bytes) {
            Ok(message @ (Message::Text(_) | Message::Binary(_))) => {
                let mut message = BytesMut::from(message.into_data());
                message.extend_from_slice(b"\n");
                return Some(message);
            }
            // `tungstenite` answers pings and closing messages itself.
            Ok(_) => {}
            Err(Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => return None,
            Err(_) => {
                *open = false;
                return None;
            }
        }
    }
}

/// Buffers between the socket and the framing.
#[derive(Default)]
struct Pipe {
    read: BytesMut,
    written: Vec<u8>,
}

impl Read for Pipe {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.read.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = buf.len().min(self.read.len());
        buf[..count].copy_from_slice(&self.read[..count]);
        self.read.advance(count);
        Ok(count)
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.written.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn browsers_send_tokens_in_two_ways() {
        let token = |name: HeaderName, value: &'static str| {
            token(&HeaderMap::from_iter([(name, HeaderValue::from_static(value))]))
                .map(|token| token.to_str().unwrap().to_owned())
        };
        assert_eq!(token(SEC_WEBSOCKET_PROTOCOL, "Bearer, a.1").as_deref(), Some("Bearer a.1"));
        assert_eq!(token(SEC_WEBSOCKET_PROTOCOL, "Bearer,a.1").as_deref(), Some("Bearer a.1"));
        assert_eq!(token(COOKIE, "x=1; token=b.2").as_deref(), Some("Bearer b.2"));
        assert_eq!(token(SEC_WEBSOCKET_PROTOCOL, "json"), None);
    }
}
