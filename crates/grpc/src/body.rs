//! Bodies of requests, read as they arrive, and of responses, produced as they are sent.
//!
//! A streaming method is one `async` function that gets an [`Emitter`]; its connection polls it along with the others.
//! It is not polled while the connection has unsent output of it, which gives back-pressure without a channel or a
//! task. Cancelling a call drops the body and the function with it.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use dolmen_proto::Code;
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;

use crate::status::Status;
use crate::websocket::WebSocket;

/// Ends a call whose request body was cut off or is malformed.
const BROKEN: Status = Status::new(Code::InvalidArgument, "unexpected EOF");

/// The body of a request.
pub enum RequestBody {
    /// The complete body, which most calls send at once.
    Whole(BytesMut),
    Streaming(Arc<Inbox>),
    /// A body over HTTP/1.
    Http1(Incoming),
    /// Another format, such as JSON, converted to gRPC messages.
    Converted(Box<dyn MessageSource>),
    /// The response to a call rather than a request: the JSON gateway reads its messages.
    Answers(Box<StreamBody>),
}

/// Makes the messages of a request from another format.
pub trait MessageSource: Send {
    /// The next message with its prefix; `None` at the end.
    ///
    /// # Errors
    /// The input cannot be converted.
    fn poll_framed(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<BytesMut>, Status>>;
}

impl RequestBody {
    /// The bytes that have arrived since the last call; `None` at the end.
    ///
    /// # Errors
    /// A broken body, or invalid JSON; for a response, the status it ended with unless that is OK.
    #[inline]
    pub fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<BytesMut>, Status>> {
        match self {
            Self::Whole(bytes) if bytes.is_empty() => Poll::Ready(Ok(None)),
            Self::Whole(bytes) => Poll::Ready(Ok(Some(std::mem::take(bytes)))),
            Self::Streaming(inbox) => inbox.poll_take(cx).map(Ok),
            Self::Http1(incoming) => loop {
                let frame = std::task::ready!(Pin::new(&mut *incoming).poll_frame(cx));
                let Some(frame) = frame else { return Poll::Ready(Ok(None)) };
                if let Ok(data) = frame.map_err(|_| BROKEN)?.into_data() {
                    return Poll::Ready(Ok(Some(data.into())));
                }
            },
            Self::Converted(requests) => requests.poll_framed(cx),
            Self::Answers(answers) => answers.poll_next(cx).map(|next| match next {
                Next::Piece(piece) => Ok(Some(piece.into())),
                Next::End(None) => Ok(None),
                Next::End(Some(status)) => Err(status),
            }),
        }
    }

    /// Runs a call that needs no more of this body, and discards the rest meanwhile. Unread bytes would hide the end of the
    /// connection.
    ///
    /// # Errors
    /// The body broke, which cancels the call.
    pub async fn discard_during<T>(&mut self, call: impl Future<Output = T>) -> Result<T, Status> {
        let discard = async {
            while std::future::poll_fn(|cx| self.poll_data(cx)).await?.is_some() {}
            Ok::<_, Status>(())
        };
        tokio::select! {
            biased;
            result = call => Ok(result),
            Err(_) = discard => Err(Status::new(Code::Canceled, "context canceled")),
        }
    }

    /// Whether the body is known to be complete.
    #[inline]
    pub fn is_over(&self) -> bool {
        match self {
            Self::Whole(bytes) => bytes.is_empty(),
            Self::Streaming(inbox) => inbox.is_over(),
            Self::Http1(incoming) => incoming.is_end_stream(),
            Self::Converted(_) | Self::Answers(_) => false,
        }
    }
}

/// The unread part of a request body. Its size is limited by the peer's flow-control window, which is extended as the
/// reader takes bytes.
#[derive(Default)]
pub struct Inbox(Mutex<InboxState>);

#[derive(Default)]
struct InboxState {
    bytes: BytesMut,
    ended: bool,
    /// Bytes that the reader has taken and the connection does not yet know about.
    taken: usize,
    reader: Option<Waker>,
}

impl Inbox {
    /// Adds bytes that have arrived; `ended`: the body is complete.
    pub fn put(&self, more: BytesMut, ended: bool) {
        let mut coming = self.0.lock();
        if coming.bytes.is_empty() {
            coming.bytes = more;
        } else {
            coming.bytes.extend_from_slice(&more);
        }
        coming.ended |= ended;
        let reader = coming.reader.take();
        drop(coming);
        if let Some(reader) = reader {
            reader.wake();
        }
    }

    /// Returns the number of bytes taken by the reader since the last call.
    pub fn taken(&self) -> usize {
        std::mem::take(&mut self.0.lock().taken)
    }

    /// Like [`Inbox::taken`], plus everything unread, which is discarded because the reader is gone.
    pub fn abandon(&self) -> usize {
        let mut coming = self.0.lock();
        let left = std::mem::take(&mut coming.bytes).len();
        std::mem::take(&mut coming.taken) + left
    }

    fn is_over(&self) -> bool {
        let coming = self.0.lock();
        coming.ended && coming.bytes.is_empty()
    }

    fn poll_take(&self, cx: &mut Context<'_>) -> Poll<Option<BytesMut>> {
        let mut coming = self.0.lock();
        if !coming.bytes.is_empty() {
            coming.taken += coming.bytes.len();
            return Poll::Ready(Some(std::mem::take(&mut coming.bytes)));
        }
        if coming.ended {
            return Poll::Ready(None);
        }
        coming.reader = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// The body of a response.
pub enum Body {
    Empty,
    /// An HTTP page.
    Plain(Bytes),
    /// An HTTP page that is produced as it is sent.
    Pages(Box<StreamBody>),
    /// Empty; the connection becomes a WebSocket.
    Socket(Box<WebSocket>),
    /// One gRPC message and status OK.
    One(Bytes),
    /// Like `One`, in several pieces: avoids copying large responses.
    Many(Vec<Bytes>),
    /// Only a gRPC status.
    Refused(Status),
    /// gRPC messages, produced as they are sent.
    Stream(Box<StreamBody>),
}

impl Body {
    /// An HTTP page with the given content.
    pub fn plain(data: impl Into<Bytes>) -> Self {
        Self::Plain(data.into())
    }

    /// One gRPC message in several pieces, and status OK.
    #[inline]
    pub fn ok(data: Vec<Bytes>) -> Self {
        Self::Many(data)
    }

    /// One gRPC message in one piece, and status OK.
    #[inline]
    pub fn ok_one(data: Bytes) -> Self {
        Self::One(data)
    }

    /// A stream of gRPC messages made by `run`, whose result becomes the status.
    pub fn stream<F>(run: impl FnOnce(Emitter) -> F) -> Self
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        Self::Stream(Box::new(StreamBody::new(run)))
    }
}

type Run = Pin<Box<dyn Future<Output = Result<(), Status>> + Send>>;

/// The body made by [`Body::stream`].
pub struct StreamBody {
    /// `None` once it has ended.
    run: Option<Run>,
    queue: Arc<Mutex<Option<Bytes>>>,
    /// The status it ended with, unless that is OK.
    status: Option<Status>,
}

/// The sending end of a [`Body::stream`].
#[derive(Clone)]
pub struct Emitter {
    queue: Arc<Mutex<Option<Bytes>>>,
}

impl Emitter {
    /// Sends framed messages (one or several, complete) and waits until the stream can take more.
    pub async fn send(&self, data: Bytes) {
        if data.is_empty() {
            return;
        }
        *self.queue.lock() = Some(data);
        // Polled again only after the body has been polled again, which means that the piece was taken.
        std::future::poll_fn(|_| if self.queue.lock().is_none() { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

/// The next part of a [`StreamBody`].
#[derive(Debug)]
pub enum Next {
    Piece(Bytes),
    /// The end; the status is `None` if it is OK.
    End(Option<Status>),
}

impl StreamBody {
    /// See [`Body::stream`].
    pub fn new<F>(run: impl FnOnce(Emitter) -> F) -> Self
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let emitter = Emitter { queue: Arc::default() };
        let queue = emitter.queue.clone();
        Self { run: Some(Box::pin(run(emitter))), queue, status: None }
    }

    /// Continues the stream. Must not be called again after its end.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Next> {
        if let Some(run) = &mut self.run
            && let Poll::Ready(result) = run.as_mut().poll(cx)
        {
            self.run = None;
            self.status = result.err();
        }
        let piece = self.queue.lock().take();
        match piece {
            Some(piece) => Poll::Ready(Next::Piece(piece)),
            None if self.run.is_some() => Poll::Pending,
            None => Poll::Ready(Next::End(self.status.take())),
        }
    }
}

/// Used for HTTP/1, which carries only plain HTTP responses, and no gRPC.
impl http_body::Body for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = self.get_mut();
        if let Body::Pages(stream) = this
            && let Next::Piece(piece) = std::task::ready!(stream.poll_next(cx))
        {
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        match std::mem::replace(this, Body::Empty) {
            Body::Plain(data) if !data.is_empty() => Poll::Ready(Some(Ok(Frame::data(data)))),
            _ => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Body::Plain(data) => data.is_empty(),
            Body::Pages(_) => false,
            _ => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Plain(data) => SizeHint::with_exact(data.len() as u64),
            Body::Pages(_) => SizeHint::default(),
            _ => SizeHint::with_exact(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_LEADER: Status = Status::new(Code::Unavailable, "no leader");

    fn next(body: &mut StreamBody) -> Poll<Next> {
        body.poll_next(&mut Context::from_waker(Waker::noop()))
    }

    fn stream<F>(run: impl FnOnce(Emitter) -> F) -> Box<StreamBody>
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        match Body::stream(run) {
            Body::Stream(stream) => stream,
            _ => unreachable!("a stream was asked for"),
        }
    }

    #[test]
    fn a_stream_sends_each_piece_and_its_result_last() {
        let mut body = stream(|emitter| async move {
            emitter.send(Bytes::from_static(b"a")).await;
            emitter.send(Bytes::new()).await;
            emitter.send(Bytes::from_static(b"b")).await;
            Err(NO_LEADER)
        });
        for expected in ["a", "b"] {
            assert!(matches!(next(&mut body), Poll::Ready(Next::Piece(piece)) if piece == expected));
        }
        assert!(matches!(next(&mut body), Poll::Ready(Next::End(Some(status))) if status == NO_LEADER));
    }

    #[test]
    fn a_stream_that_waits_is_pending() {
        assert!(next(&mut stream(|_| std::future::pending())).is_pending());
    }

    #[test]
    fn a_streamed_body_is_read_once_counted_and_ended() {
        let inbox = Arc::new(Inbox::default());
        let mut body = RequestBody::Streaming(inbox.clone());
        let mut cx = Context::from_waker(Waker::noop());
        assert!(body.poll_data(&mut cx).is_pending());
        inbox.put(BytesMut::from("ab"), false);
        inbox.put(BytesMut::from("c"), true);
        assert_eq!((inbox.taken(), body.is_over()), (0, false));
        assert_eq!(body.poll_data(&mut cx), Poll::Ready(Ok(Some(BytesMut::from("abc")))));
        assert_eq!((inbox.taken(), inbox.taken(), body.is_over()), (3, 0, true));
        assert_eq!(body.poll_data(&mut cx), Poll::Ready(Ok(None)));
        inbox.put(BytesMut::from("late"), true);
        assert_eq!((inbox.abandon(), inbox.abandon()), (4, 0));
    }
}
