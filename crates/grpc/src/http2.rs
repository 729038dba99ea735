//! One HTTP/2 connection: a task that reads, polls the calls of its streams, and writes.
//!
//! ```text
//! socket ── read ──> session ── requests ──> calls ── answers ──> session ── write ──> socket
//! ```
//!
//! One task does everything for a connection. Calls are futures in its slots; waking any of them wakes the task once,
//! and all responses that are ready by then are sent in one write. (One task per call would cost an allocation, a turn
//! of the scheduler and often a separate write.) `dolmen_http2` implements the protocol.
//!
//! # Bounds
//!
//! * While there is unsent output nothing is read: a client that does not read cannot send more requests.
//! * A stream's function is not polled while [`MAX_UNSENT`] bytes of it wait to be sent.
//! * Only some large requests are received at a time: see [`crate::large_requests`].
//! * After a [`TIME_SLICE`], the other connections of the thread get their turn.
//! * A call is dropped with its stream, whichever side ended it.

mod wakers;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io::IoSlice;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use dolmen_http2::{Error, Event, Head, Limits, Output, ProtocolError, SEND_AT_ONCE, Session, StreamId};
use dolmen_net::{OpenStream, Permit};
use http::header::CONTENT_LENGTH;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use parking_lot::Mutex;
use slab::Slab;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::{Instant, Sleep};

use self::wakers::{CallWaker, Woken};
use crate::body::{Body, Inbox, Next, RequestBody, StreamBody};
use crate::frame;
use crate::large_requests::{INITIAL_WINDOW, LargeRequests, Window};
use crate::poll_on_wake::poll_on_wake;
use crate::protocol_log;
use crate::service::{Mode, Service, Settings};
use crate::status::Status;

/// Size limit for the header fields of a request in bytes; has room for large tokens.
const MAX_HEADER_BYTES: u32 = 64 * 1024;
/// The flow-control window of the connection, in bytes.
const CONNECTION_WINDOW: u32 = 4 << 20;
/// Number of unsent bytes at which a stream is paused.
const MAX_UNSENT: usize = 32 * 1024;
/// Bytes read before the resulting calls are polled and their responses written.
const READ_SIZE: usize = 64 * 1024;
/// Maximum number of buffers in one write.
const SLICES: usize = 16;
/// How long a connection may work before it yields to the other connections of its thread.
const TIME_SLICE: Duration = Duration::from_micros(500);
/// gRPC's defaults for the interval between pings and the time to wait for a response.
const KEEPALIVE: (Duration, Duration) = (Duration::from_secs(2 * 3600), Duration::from_secs(20));
/// Time limit for closing a connection, and for receiving the rest of a request that has been answered.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of bytes that are received and discarded during [`CLOSE_TIMEOUT`].
const MAX_DISCARDED: u64 = 1 << 20;
/// The headers of every gRPC response.
const GRPC: &[(&str, &str)] = &[("content-type", "application/grpc")];

thread_local! {
    // Shared by all connections of a thread, so that idle ones hold no buffers.
    static INPUT: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_SIZE].into());
    static OUTPUT: RefCell<Output> = RefCell::default();
}

/// What a connection needs to answer requests.
pub(crate) struct Handler<H: Service> {
    pub service: Arc<H>,
    pub connection: Arc<H::Connection>,
    pub mode: Mode,
    /// The client's address, for the log.
    pub remote: Option<SocketAddr>,
}

/// Serves a connection until the client closes it, or it is asked to close and the open calls are finished.
pub(crate) async fn serve<S: AsyncRead + AsyncWrite + Unpin, H: Service>(io: S, handler: Handler<H>, permit: &Permit) {
    let mut stopping = handler.service.stopping().clone();
    let budget = handler.service.budget().clone();
    let mut connection = Connection::new(io, handler, permit);
    // Whether the connection must close, and whether that is an eviction because of the connection limit.
    let (must_close, evicted) = loop {
        tokio::select! {
            biased;
            () = &mut connection => break (false, false),
            _ = poll_on_wake(stopping.wait_for(|stopping| *stopping)) => break (true, false),
            () = poll_on_wake(permit.close_requested()) => break (true, true),
            () = poll_on_wake(budget.under_pressure()) => if connection.is_stalled() { return },
        }
    };
    if must_close {
        connection.shut_down();
        tokio::select! {
            () = &mut connection => {}
            // The client did not react to the GOAWAY.
            () = permit.close_grace_elapsed() => {}
        }
    }
    // Open calls are dropped first.
    let _gone = tokio::time::timeout(CLOSE_TIMEOUT, close(connection.into_io(), !evicted)).await;
}

/// Closes a connection. If `linger`, incoming data is read for a while: closing a connection with unread data resets
/// it, and the client could lose responses.
async fn close<S: AsyncRead + AsyncWrite + Unpin>(mut io: S, linger: bool) -> std::io::Result<()> {
    io.shutdown().await?;
    if linger {
        tokio::io::copy(&mut io.take(MAX_DISCARDED), &mut tokio::io::sink()).await?;
    }
    Ok(())
}

/// One call, in its slot from the request to the end of the stream.
struct Call {
    stream: StreamId,
    /// Receives the rest of the request, unless it arrived complete.
    inbox: Option<Arc<Inbox>>,
    window: Window,
    work: Work,
    /// Keeps the connection from being considered idle.
    _open: OpenStream,
}

enum Work {
    Answering(Pin<Box<dyn Future<Output = Response<Body>> + Send>>),
    Streaming {
        body: Box<StreamBody>,
        /// The body is not polled, because its unsent output has reached [`MAX_UNSENT`] bytes.
        paused: bool,
        /// The response ends with a gRPC status.
        is_grpc: bool,
    },
    /// The session has the complete response.
    Answered,
}

/// Pings a client that has been silent for `interval`.
struct Keepalive {
    interval: Duration,
    timeout: Duration,
    last_received: Instant,
    /// A ping is unanswered.
    ping_pending: bool,
    timer: Pin<Box<Sleep>>,
}

impl Keepalive {
    fn new(config: Settings) -> Self {
        let (interval, timeout) = match (config.keepalive_interval, config.keepalive_timeout) {
            (Duration::ZERO, _) | (_, Duration::ZERO) => KEEPALIVE,
            set => set,
        };
        Self {
            interval,
            timeout,
            last_received: Instant::now(),
            ping_pending: false,
            timer: Box::pin(tokio::time::sleep(interval)),
        }
    }

    fn record_activity(&mut self) {
        self.last_received = Instant::now();
        self.ping_pending = false;
    }

    /// Returns whether to send a ping now.
    ///
    /// # Errors
    /// The last ping was not answered in time.
    fn poll(&mut self, cx: &mut Context<'_>) -> Result<bool, Over> {
        let mut ask = false;
        while self.timer.as_mut().poll(cx).is_ready() {
            let now = Instant::now();
            let silent_until = self.last_received + self.interval;
            let next = if silent_until > now {
                silent_until
            } else if self.ping_pending {
                return Err(Over);
            } else {
                (self.ping_pending, ask) = (true, true);
                now + self.timeout
            };
            self.timer.as_mut().reset(next);
        }
        Ok(ask)
    }
}

/// The connection has ended.
struct Over;

struct Connection<'a, S, H: Service> {
    io: S,
    permit: &'a Permit,
    handler: Handler<H>,
    session: Session,
    calls: Slab<Call>,
    /// The wakers of the calls, by slot.
    wakers: Vec<(Arc<CallWaker>, Waker)>,
    woken: Arc<Mutex<Woken>>,
    /// Slots of the calls to poll next.
    turn: VecDeque<usize>,
    /// How many of the calls in `turn` are polled before the next read, which may take several time slices.
    batch: usize,
    large: LargeRequests,
    /// When the current time slice ends. Not tokio's clock, which tests pause.
    slice_end: std::time::Instant,
    /// Kept to reuse its memory.
    events: Vec<Event>,
    /// Output that the socket has not accepted yet.
    unsent: Output,
    /// Written data may still be buffered in a TLS session.
    unflushed: bool,
    keepalive: Keepalive,
    stopping: Stopping,
    /// Progress at the last check: the number of bytes sent, and since when it has not changed.
    stuck: Option<(u64, Instant)>,
}

/// Progress of a shutdown by the server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stopping {
    No,
    Announced,
    /// A ping was sent after the GOAWAY. Its response proves that the client knows, and that all its earlier requests
    /// have arrived.
    PingSent,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin, H: Service> Connection<'a, S, H> {
    fn new(io: S, handler: Handler<H>, permit: &'a Permit) -> Self {
        let config = handler.service.settings();
        let session = Session::new(Limits {
            streams: config.max_concurrent_streams,
            header_bytes: MAX_HEADER_BYTES,
            stream_window: INITIAL_WINDOW,
            connection_window: CONNECTION_WINDOW,
        });
        let keepalive = Keepalive::new(config);
        Self {
            io,
            permit,
            handler,
            session,
            calls: Slab::new(),
            wakers: Vec::new(),
            woken: Arc::default(),
            turn: VecDeque::new(),
            batch: 0,
            large: LargeRequests::default(),
            slice_end: std::time::Instant::now(),
            events: Vec::new(),
            unsent: Output::default(),
            unflushed: false,
            keepalive,
            stopping: Stopping::No,
            stuck: None,
        }
    }

    fn into_io(self) -> S {
        self.io
    }

    /// Whether the client has read nothing for a long time although output is waiting. Must be called repeatedly.
    fn is_stalled(&mut self) -> bool {
        let (sent, waits) = self.session.progress();
        if !waits && !self.unsent.has_remaining() {
            self.stuck = None;
            return false;
        }
        let (before, since) = *self.stuck.get_or_insert((sent, Instant::now()));
        if sent != before {
            self.stuck = Some((sent, Instant::now()));
        }
        sent == before && since.elapsed() >= self.handler.service.settings().stall_timeout
    }

    /// Starts a graceful shutdown with a GOAWAY; repeated calls have no effect.
    fn shut_down(&mut self) {
        if self.stopping == Stopping::No {
            self.stopping = Stopping::Announced;
            self.session.announce_shutdown();
        }
    }

    /// Reads up to about [`READ_SIZE`] bytes; returns whether there may be more.
    fn read(&mut self, cx: &mut Context<'_>) -> Result<bool, Over> {
        INPUT.with_borrow_mut(|input| {
            let mut taken = 0;
            while taken < READ_SIZE {
                if self.unsent.has_remaining() {
                    return Ok(false);
                }
                let mut buf = ReadBuf::new(input);
                match Pin::new(&mut self.io).poll_read(cx, &mut buf) {
                    Poll::Pending => return Ok(false),
                    Poll::Ready(Ok(())) if !buf.filled().is_empty() => {}
                    // The client has closed the connection or it has failed; finished responses may still reach the
                    // client.
                    Poll::Ready(_) => {
                        let _unsent = self.write(cx);
                        return Err(Over);
                    }
                }
                self.keepalive.record_activity();
                taken += buf.filled().len();
                let received = self.session.receive(buf.filled());
                received.map_err(|error| self.close(error, cx))?;
                self.take_events();
            }
            Ok(true)
        })
    }

    fn take_events(&mut self) {
        let mut events = std::mem::take(&mut self.events);
        self.session.events(&mut events);
        for event in events.drain(..) {
            match event {
                Event::Request(stream) => self.begin(stream),
                Event::Data(slot) => self.forward_body(slot),
                Event::Drained(slot) => {
                    if let Some(Call { work: Work::Streaming { paused, .. }, .. }) = self.calls.get_mut(slot)
                        && std::mem::take(paused)
                    {
                        self.turn.push_back(slot);
                    }
                }
                Event::Closed(slot) => {
                    if let Some(Call { stream, inbox: Some(inbox), .. }) = self.calls.try_remove(slot) {
                        self.large.release(&mut self.session, stream);
                        self.session.consume(stream, inbox.abandon());
                        // Forces another iteration of the loop in `drive`, which sends the window updates.
                        self.turn.push_back(slot);
                    }
                }
                Event::Pong if self.stopping == Stopping::PingSent => self.session.shut_down(),
                Event::Pong => {}
            }
        }
        self.events = events;
    }

    /// Starts a call for a request.
    fn begin(&mut self, stream: StreamId) {
        let Some((head, whole)) = self.session.take_request(stream) else { return };
        let (body, inbox) = match whole {
            Some(bytes) => (RequestBody::Whole(bytes), None),
            None => {
                let inbox = Arc::new(Inbox::default());
                (RequestBody::Streaming(inbox.clone()), Some(inbox))
            }
        };
        let is_coming = inbox.is_some();
        let work = answer(&self.handler, head, body);
        let slot =
            self.calls.insert(Call { stream, inbox, window: Window::Initial(0), work, _open: self.permit.open() });
        self.session.accept(stream, slot);
        if slot == self.wakers.len() {
            let waker = CallWaker::new(slot, self.woken.clone());
            self.wakers.push((waker.clone(), waker.into()));
        }
        if is_coming {
            self.forward_body(slot);
        }
        self.turn.push_back(slot);
    }

    /// Passes received parts of a request to its call.
    fn forward_body(&mut self, slot: usize) {
        if let Some(Call { stream, inbox: Some(inbox), window, work, .. }) = self.calls.get_mut(slot) {
            let (more, ended) = self.session.take_body(*stream);
            if ended {
                self.large.complete(*stream);
            } else {
                let is_answered = !matches!(work, Work::Answering(_));
                self.large.receive(&mut self.session, *stream, window, more.len(), is_answered);
            }
            inbox.put(more, ended);
        }
    }

    fn is_slice_over(&self) -> bool {
        std::time::Instant::now() >= self.slice_end
    }

    /// Polls the calls of the batch: one at least, and more until the time slice ends.
    fn poll_calls(&mut self) {
        while let Some(slot) = self.turn.pop_front() {
            self.batch -= 1;
            let (waker, task) = &self.wakers[slot];
            waker.before_poll();
            if let Some(call) = self.calls.get_mut(slot) {
                poll_call(&mut self.session, &mut self.large, call, &mut Context::from_waker(task));
            }
            if self.batch == 0 || self.is_slice_over() {
                return;
            }
        }
    }

    /// Writes as much as the socket accepts; returns whether the time slice has ended before that.
    fn write(&mut self, cx: &mut Context<'_>) -> Result<bool, Over> {
        if !self.write_unsent(cx)? {
            return Ok(false);
        }
        let has_more = OUTPUT.with_borrow_mut(|output| {
            loop {
                output.clear();
                let made = self.session.send(output);
                made.map_err(|error| self.close(error, cx))?;
                if let Some(error) = self.session.take_protocol_error() {
                    protocol_log::log(self.handler.remote, &error);
                }
                let is_all = output.remaining() < SEND_AT_ONCE;
                if !self.poll_write(cx, output)? {
                    self.unsent = output.take_unread();
                    return Ok(false);
                }
                if is_all || self.is_slice_over() {
                    return Ok(!is_all);
                }
            }
        })?;
        if self.unflushed {
            match Pin::new(&mut self.io).poll_flush(cx) {
                Poll::Ready(Ok(())) => self.unflushed = false,
                Poll::Ready(Err(_)) => return Err(Over),
                Poll::Pending => {}
            }
        }
        Ok(has_more)
    }

    /// Writes leftover output; returns whether all of it was accepted.
    fn write_unsent(&mut self, cx: &mut Context<'_>) -> Result<bool, Over> {
        let mut unsent = std::mem::take(&mut self.unsent);
        let is_all = self.poll_write(cx, &mut unsent)?;
        self.unsent = unsent;
        Ok(is_all)
    }

    /// Writes until `output` is empty, or the socket accepts no more; returns whether it is empty.
    fn poll_write(&mut self, cx: &mut Context<'_>, output: &mut Output) -> Result<bool, Over> {
        while output.has_remaining() {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let count = output.chunks_vectored(&mut slices);
            match Pin::new(&mut self.io).poll_write_vectored(cx, &slices[..count]) {
                Poll::Pending => return Ok(false),
                Poll::Ready(Ok(count)) if count > 0 => {
                    self.unflushed = true;
                    output.advance(count);
                }
                Poll::Ready(_) => return Err(Over),
            }
        }
        Ok(true)
    }

    /// Tells the client why its connection is closed, if the socket accepts it.
    fn close(&mut self, error: Error, cx: &mut Context<'_>) -> Over {
        if error.is_flood() {
            let remote = self.handler.remote.map(tracing::field::display);
            tracing::warn!(remote, "closed a client connection that flooded the server with HTTP/2 frames");
        } else {
            protocol_log::log(self.handler.remote, &ProtocolError::Connection(error.to_string()));
        }
        self.unsent.copy(&error.goaway_frame());
        if let Ok(true) = self.write_unsent(cx) {
            let _unsent = Pin::new(&mut self.io).poll_flush(cx);
        }
        Over
    }

    /// Works until it has to wait for something.
    fn drive(&mut self, cx: &mut Context<'_>) -> Result<(), Over> {
        self.woken.lock().task = None;
        if self.keepalive.poll(cx)? {
            self.session.ping();
        }
        self.slice_end = std::time::Instant::now() + TIME_SLICE;
        let mut is_first = true;
        while std::mem::take(&mut is_first) || !self.is_slice_over() {
            let more = self.batch > 0 || self.read(cx)?;
            if self.batch == 0 {
                self.turn.extend(self.woken.lock().slots.drain(..));
                self.batch = self.turn.len();
            }
            self.poll_calls();
            self.large.poll_timeout(&mut self.session, cx);
            if self.handler.service.stopping().has_changed().unwrap_or(true) {
                // Send GOAWAY before the server's shutdown ends any streams, or the client would reopen them on this
                // connection.
                self.shut_down();
            }
            let could_not_read = self.unsent.has_remaining();
            let can_write = self.write(cx)?;
            self.take_events();
            if !self.unsent.has_remaining() && self.session.status() == dolmen_http2::SessionStatus::Over {
                return Err(Over);
            }
            if self.stopping == Stopping::Announced && !self.unsent.has_remaining() {
                self.stopping = Stopping::PingSent;
                self.session.ping();
                continue;
            }
            let can_read = could_not_read && !self.unsent.has_remaining();
            if more || can_read || can_write || !self.turn.is_empty() {
                continue;
            }
            let mut woken = self.woken.lock();
            if woken.slots.is_empty() {
                woken.task = Some(cx.waker().clone());
                return Ok(());
            }
        }
        // Unlike a plain wake-up, this lets the runtime poll the other sockets first.
        let _pending = pin!(tokio::task::yield_now()).poll(cx);
        Ok(())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin, H: Service> Future for Connection<'_, S, H> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        match self.get_mut().drive(cx) {
            Ok(()) => Poll::Pending,
            Err(Over) => Poll::Ready(()),
        }
    }
}

/// Polls a call and passes its output to the session.
fn poll_call(session: &mut Session, large: &mut LargeRequests, call: &mut Call, cx: &mut Context<'_>) {
    if let Work::Answering(answering) = &mut call.work
        && let Poll::Ready(response) = answering.as_mut().poll(cx)
    {
        large.release(session, call.stream);
        call.work = respond(session, call.stream, response);
    }
    if let Work::Streaming { body, paused, is_grpc } = &mut call.work {
        while !*paused {
            match body.poll_next(cx) {
                Poll::Ready(Next::Piece(piece)) => *paused = session.push(call.stream, piece) >= MAX_UNSENT,
                Poll::Ready(Next::End(status)) => {
                    let trailers = if *is_grpc { frame::trailers(status.as_ref()) } else { [None, None] };
                    session.finish(call.stream, trailers);
                    call.work = Work::Answered;
                    break;
                }
                Poll::Pending => break,
            }
        }
    }
    if let Some(inbox) = &call.inbox {
        let is_answered = matches!(call.work, Work::Answered);
        large.consume(session, call.stream, if is_answered { inbox.abandon() } else { inbox.taken() });
        if is_answered {
            call.inbox = None;
        }
    }
}

fn respond(session: &mut Session, stream: StreamId, response: Response<Body>) -> Work {
    let (head, body) = response.into_parts();
    match body {
        Body::One(piece) => session.answer(stream, GRPC, [piece], frame::trailers(None)),
        Body::Many(pieces) => session.answer(stream, GRPC, pieces, frame::trailers(None)),
        Body::Refused(status) => refuse(session, stream, &status),
        Body::Stream(body) => {
            session.respond_static(stream, GRPC, true);
            return Work::Streaming { body, paused: false, is_grpc: true };
        }
        Body::Pages(body) => {
            let fields = head.headers.iter().map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes()));
            session.respond(stream, head.status.as_str(), fields, true);
            return Work::Streaming { body, paused: false, is_grpc: false };
        }
        // HTTP/2 connections have no WebSockets.
        Body::Empty | Body::Socket(_) => page(session, stream, &head, Bytes::new()),
        Body::Plain(bytes) => page(session, stream, &head, bytes),
    }
    Work::Answered
}

/// Sends only a status: headers and trailers in one block.
fn refuse(session: &mut Session, stream: StreamId, status: &Status) {
    let trailers = frame::trailers(Some(status));
    let trailers = trailers.iter().flatten().map(|field| (field.name.as_bytes(), field.value.as_bytes()));
    let fields = GRPC.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).chain(trailers);
    session.respond(stream, "200", fields, false);
}

fn page(session: &mut Session, stream: StreamId, head: &http::response::Parts, bytes: Bytes) {
    let len = bytes.len().to_string();
    let fields = head.headers.iter().map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes()));
    let fields = fields.chain([(&b"content-length"[..], len.as_bytes())]);
    session.respond(stream, head.status.as_str(), fields, !bytes.is_empty());
    session.push(stream, bytes);
    session.finish(stream, [None, None]);
}

fn answer<H: Service>(handler: &Handler<H>, head: Head, body: RequestBody) -> Work {
    let (service, connection, mode) = (handler.service.clone(), handler.connection.clone(), handler.mode);
    let speaks_grpc = matches!(mode, Mode::GrpcAndHttp | Mode::Grpc);
    if speaks_grpc && frame::is_grpc(head.get("content-type").unwrap_or_default()) {
        return Work::Answering(Box::pin(service.call(connection, head, body)));
    }
    Work::Answering(Box::pin(async move {
        let Some(parts) = parts(&head) else { return crate::page::error(StatusCode::BAD_REQUEST, "400 Bad Request") };
        page_after_body(service, connection, mode, Request::from_parts(parts, body)).await
    }))
}

/// Answers a request for a page after the announced body has arrived, even if it is not needed: curl treats a response
/// that overtakes its request as a broken stream.
async fn page_after_body<H: Service>(
    service: Arc<H>,
    connection: Arc<H::Connection>,
    mode: Mode,
    request: Request<RequestBody>,
) -> Response<Body> {
    let unread = match request.body() {
        RequestBody::Streaming(inbox) if request.headers().contains_key(CONTENT_LENGTH) => Some(inbox.clone()),
        _ => None,
    };
    let response = service.page(connection, mode, request).await;
    if let Some(inbox) = unread
        && matches!(response.body(), Body::Plain(_) | Body::Empty)
    {
        let (mut rest, mut left) = (RequestBody::Streaming(inbox), MAX_DISCARDED);
        let end = async {
            while let Ok(Some(piece)) = poll_fn(|cx| rest.poll_data(cx)).await
                && left > piece.len() as u64
            {
                left -= piece.len() as u64;
            }
        };
        // If the body is too long or too slow, the response is sent anyway.
        let _late = tokio::time::timeout(CLOSE_TIMEOUT, end).await;
    }
    response
}

/// Converts a request's head for [`Service::page`]; `None` if it is not valid HTTP.
fn parts(head: &Head) -> Option<Parts> {
    let mut request = Request::new(());
    *request.method_mut() = Method::from_bytes(head.get(":method")?).ok()?;
    let mut uri = Uri::builder().path_and_query(head.get(":path")?);
    let scheme = head.get(":scheme")?;
    if let Some(authority) = head.get(":authority") {
        uri = uri.scheme(scheme).authority(authority);
    }
    *request.uri_mut() = uri.build().ok()?;
    for (name, value) in head.iter().filter(|(name, _)| !name.starts_with(b":")) {
        let name = HeaderName::from_bytes(name).ok()?;
        // Go tolerates these headers of HTTP/1 in gRPC calls only.
        if matches!(name.as_str(), "keep-alive" | "proxy-connection" | "transfer-encoding" | "upgrade") {
            return None;
        }
        request.headers_mut().append(name, HeaderValue::from_bytes(value).ok()?);
    }
    Some(request.into_parts().0)
}
