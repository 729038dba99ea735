//! Lease renewals between members: `POST /leases`. This is the only request outside raft that may be made thousands of times
//! a second, because followers forward the renewals of their clients.
//!
//! The bytes are those of etcd: HTTP/1.1 with a protobuf body, and one request and response per renewal. But they are sent
//! more efficiently. On the follower, all renewals of a runtime share a connection ([`LeasePipe`]): simultaneous ones are
//! written together, without waiting for earlier responses (HTTP/1.1 pipelining), and responses arrive in the order of the
//! requests. On the leader, [`serve`] answers all requests that have arrived with a single write. So a hundred renewals take
//! a few system calls instead of four hundred. For an etcd server this makes no difference, because it reads the requests of
//! a connection one after another.
//!
//! ```text
//!   follower   edge-0 ── request request request ──>  peers   leader
//!                     <── answer answer answer ──────
//! ```
//!
//! One slow response delays all those after it. So if there is no progress on a connection for
//! [`MIN_RESPONSE_TIMEOUT`], it is abandoned, and its requests are sent again individually with
//! [`crate::PeerClient::post_leases`].

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Sleep, sleep, timeout_at};

use crate::api::{ApiRequest, ApiResponse, PeerApi};
use crate::client::PeerClient;
use crate::net::{Dialer, Io};
use crate::url::PeerUrl;

/// The request line of a renewal.
const REQUEST_LINE: &[u8] = b"POST /leases HTTP/1.1\r\n";
const PROTOBUF: &str = "application/protobuf";
/// Limit for the body of a renewal in bytes, as in etcd; an actual one contains a single number.
const MAX_BODY: usize = 64 << 10;
/// Limit for the head of a request or response in bytes.
const MAX_HEAD: usize = 16 << 10;
const MAX_HEADERS: usize = 32;
/// Number of bytes to read at a time.
const CHUNK: usize = 16 << 10;
const FIRST_CHUNK: usize = 256;

// ---- the leader's side ----

/// The state in which [`serve`] leaves a connection.
pub(crate) enum Left {
    /// The connection has ended.
    Nothing,
    /// The next request is not a simple renewal. These bytes have already been read from it.
    Other(Vec<u8>),
}

/// Answers renewals until another kind of request arrives. `time_limit` applies to receiving a complete request.
/// `used`: called after each batch.
pub(crate) async fn serve<S>(api: &dyn PeerApi, io: &mut S, time_limit: Duration, used: impl Fn()) -> Left
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut buffer = Vec::new();
    // Begin with a small buffer: most connections never carry a renewal, and may be idle for long.
    let mut chunk = vec![0; FIRST_CHUNK];
    let mut out = Vec::new();
    let mut deadline = Instant::now() + time_limit;
    loop {
        let mut at = 0;
        let mut answers = Vec::new();
        let other = loop {
            match Renewal::parse(&buffer[at..]) {
                Parsed::Partial => break false,
                Parsed::Other => break true,
                Parsed::Whole(renewal) => {
                    answers.push(match api.renew_lease(renewal.body) {
                        Some(body) => Answer::Now(body),
                        // Renewals that cannot be answered at once run concurrently, each in its own task.
                        None => Answer::Later(tokio::spawn(api.handle(renewal.request()))),
                    });
                    at += renewal.len;
                }
            }
        };
        if !answers.is_empty() {
            chunk.resize(CHUNK, 0);
            for answer in answers {
                match answer {
                    Answer::Now(body) => put_answer(&mut out, &body),
                    Answer::Later(answer) => {
                        // Earlier responses do not have to wait for it.
                        if write(io, &mut out).await.is_err() {
                            return Left::Nothing;
                        }
                        let Ok(answer) = answer.await else { return Left::Nothing };
                        put_response(&mut out, &answer);
                    }
                }
            }
            if write(io, &mut out).await.is_err() {
                return Left::Nothing;
            }
            deadline = Instant::now() + time_limit;
            used();
        }
        buffer.drain(..at);
        if other {
            return Left::Other(buffer);
        }
        match timeout_at(deadline, io.read(&mut chunk)).await {
            Ok(Ok(read)) if read > 0 => buffer.extend_from_slice(&chunk[..read]),
            _ => return Left::Nothing,
        }
    }
}

enum Answer {
    Now(Bytes),
    Later(JoinHandle<ApiResponse>),
}

async fn write(io: &mut (impl AsyncWrite + Unpin), out: &mut Vec<u8>) -> std::io::Result<()> {
    if out.is_empty() {
        return Ok(());
    }
    io.write_all(out).await?;
    io.flush().await?;
    out.clear();
    Ok(())
}

enum Parsed<'a> {
    /// More bytes are needed to decide.
    Partial,
    /// The request is not a renewal, or not a simple one.
    Other,
    Whole(Renewal<'a>),
}

struct Renewal<'a> {
    body: &'a [u8],
    /// Length of the head and body in bytes.
    len: usize,
}

impl<'a> Renewal<'a> {
    fn parse(bytes: &'a [u8]) -> Parsed<'a> {
        let compared = bytes.len().min(REQUEST_LINE.len());
        if bytes[..compared] != REQUEST_LINE[..compared] {
            return Parsed::Other;
        }
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut request = httparse::Request::new(&mut headers);
        let head = match request.parse(bytes) {
            Ok(httparse::Status::Complete(head)) => head,
            Ok(httparse::Status::Partial) if bytes.len() <= MAX_HEAD => return Parsed::Partial,
            _ => return Parsed::Other,
        };
        let Some(Framing { length: Some(length), keep: true }) = Framing::of(request.headers) else {
            return Parsed::Other;
        };
        if length > MAX_BODY {
            return Parsed::Other;
        }
        match bytes.get(head..head + length) {
            Some(body) => Parsed::Whole(Self { body, len: head + length }),
            None => Parsed::Partial,
        }
    }

    /// Converts it to the form of other requests on the peer port.
    fn request(&self) -> ApiRequest {
        ApiRequest {
            method: Method::POST,
            path: "/leases".to_owned(),
            query: String::new(),
            headers: HeaderMap::from_iter([(http::header::CONTENT_TYPE, HeaderValue::from_static(PROTOBUF))]),
            body: Bytes::copy_from_slice(self.body),
        }
    }
}

/// The length of a body, and whether the connection stays open.
struct Framing {
    length: Option<usize>,
    keep: bool,
}

impl Framing {
    /// `None` if the headers request anything but a body of known length, such as an encoding, an expectation or an upgrade.
    fn of(headers: &[httparse::Header<'_>]) -> Option<Self> {
        let mut framing = Self { length: None, keep: true };
        for header in headers {
            let is = |name: &str| header.name.eq_ignore_ascii_case(name);
            if is("content-length") {
                let length = std::str::from_utf8(header.value).ok()?.trim();
                if length.is_empty() || !length.bytes().all(|byte| byte.is_ascii_digit()) || framing.length.is_some() {
                    return None;
                }
                framing.length = Some(length.parse().ok()?);
            } else if is("connection") {
                framing.keep = header.value.eq_ignore_ascii_case(b"keep-alive");
            } else if is("transfer-encoding") || is("expect") || is("upgrade") || is("content-encoding") {
                return None;
            }
        }
        Some(framing)
    }
}

fn put_answer(out: &mut Vec<u8>, body: &[u8]) {
    out.extend_from_slice(b"HTTP/1.1 200 OK\r\nContent-Type: application/protobuf\r\n");
    put_end(out, body);
}

fn put_response(out: &mut Vec<u8>, response: &ApiResponse) {
    let status = response.status;
    out.extend_from_slice(b"HTTP/1.1 ");
    out.extend_from_slice(status.as_str().as_bytes());
    out.push(b' ');
    out.extend_from_slice(status.canonical_reason().unwrap_or_default().as_bytes());
    out.extend_from_slice(b"\r\n");
    for (name, value) in &response.headers {
        out.extend_from_slice(name.as_str().as_bytes());
        out.extend_from_slice(b": ");
        out.extend_from_slice(value.as_bytes());
        out.extend_from_slice(b"\r\n");
    }
    put_end(out, &response.body);
}

fn put_end(out: &mut Vec<u8>, body: &[u8]) {
    let mut digits = itoa::Buffer::new();
    out.extend_from_slice(b"Date: ");
    put_date(out);
    out.extend_from_slice(b"\r\nContent-Length: ");
    out.extend_from_slice(digits.format(body.len()).as_bytes());
    out.extend_from_slice(b"\r\n\r\n");
    out.extend_from_slice(body);
}

/// Appends a `Date` header, which is formatted once a second.
fn put_date(out: &mut Vec<u8>) {
    thread_local! {
        static DATE: std::cell::RefCell<(u64, String)> = const { std::cell::RefCell::new((u64::MAX, String::new())) };
    }
    let now = SystemTime::now();
    let second = now.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs());
    DATE.with_borrow_mut(|(made, text)| {
        if *made != second {
            (*made, *text) = (second, httpdate::fmt_http_date(now));
        }
        out.extend_from_slice(text.as_bytes());
    });
}

// ---- the follower's side ----

/// Limit for unanswered requests on a connection; any others are sent individually.
const MAX_WAITING: usize = 4096;
/// How long the first response may take before a connection is abandoned. The time is doubled for the next connection, up to
/// [`MAX_RESPONSE_TIMEOUT`], so that a distant peer is not abandoned repeatedly just before it responds. It is reset when a
/// response arrives within this time. The maximum leaves enough of the request's timeout to send it individually.
const MIN_RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long to wait after a connection has failed before opening another one.
const REOPEN: Duration = Duration::from_secs(1);

/// The status code and body of a response.
pub type PipeAnswer = (u16, Bytes);

/// The connections to the leader, one for each runtime, so that a renewal stays on its thread.
pub struct LeasePipes {
    client: PeerClient,
    slots: Vec<Mutex<Option<Arc<LeasePipe>>>>,
}

impl LeasePipes {
    /// Creates the pipes; connections are opened when they are needed.
    pub fn new(client: PeerClient, runtimes: usize) -> Self {
        Self { client, slots: (0..runtimes).map(|_| Mutex::default()).collect() }
    }

    /// Sends an encoded `LeaseKeepAliveRequest` to `url`, from the thread of runtime `runtime`, and returns the future
    /// response. `None` if there is no connection, because the last one has just failed or has too many unanswered requests.
    pub fn post(&self, runtime: usize, url: &str, body: &[u8]) -> Option<Pending> {
        let mut slot = self.slots.get(runtime)?.lock();
        let mut time_limit = MIN_RESPONSE_TIMEOUT;
        if let Some(pipe) = &*slot {
            if pipe.url.as_str() == url {
                time_limit = pipe.next_time_limit();
            }
            match pipe.state() {
                PipeState::Open if pipe.url.as_str() == url => return pipe.post(body),
                PipeState::Failed(at) if pipe.url.as_str() == url && at.elapsed() < REOPEN => return None,
                _ => {}
            }
        }
        let pipe = LeasePipe::open(self.client.dialer(), PeerUrl::parse(url).ok()?, time_limit);
        let pending = pipe.post(body);
        *slot = Some(pipe);
        pending
    }
}

#[derive(Clone, Copy)]
enum PipeState {
    Open,
    /// The peer closed the connection, as servers do after some idle time.
    Ended,
    /// The connection could not be opened, or there was no response, or it was late.
    Failed(Instant),
}

/// A connection to a peer on which renewals are sent without waiting for earlier responses.
struct LeasePipe {
    url: PeerUrl,
    /// How long the first response may take.
    time_limit: Duration,
    /// The beginning of each request, up to the value of its content length.
    head: Vec<u8>,
    shared: Mutex<PipeShared>,
}

struct PipeShared {
    state: PipeState,
    /// Requests that have not been written yet.
    outgoing: Vec<u8>,
    /// Callers in the order of their requests.
    waiting: VecDeque<Waiting>,
    /// Wakes the task of the connection.
    driver: Option<Waker>,
    /// When the last response arrived.
    answered: Option<Instant>,
    /// Whether a response has arrived within [`MIN_RESPONSE_TIMEOUT`].
    responded_quickly: bool,
}

struct Waiting {
    since: Instant,
    answer: oneshot::Sender<PipeAnswer>,
}

/// A future response. `None` means that there will be none, and the peer may or may not have received the request.
pub struct Pending(oneshot::Receiver<PipeAnswer>);

impl Future for Pending {
    type Output = Option<PipeAnswer>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<PipeAnswer>> {
        Pin::new(&mut self.0).poll(cx).map(Result::ok)
    }
}

impl LeasePipe {
    fn open(dialer: &Dialer, url: PeerUrl, time_limit: Duration) -> Arc<Self> {
        let head = format!(
            "POST /leases HTTP/1.1\r\nHost: {}\r\nContent-Type: {PROTOBUF}\r\nContent-Length: ",
            url.host_header()
        );
        let shared = PipeShared {
            state: PipeState::Open,
            outgoing: Vec::new(),
            waiting: VecDeque::new(),
            driver: None,
            answered: None,
            responded_quickly: false,
        };
        let pipe = Arc::new(Self { url, time_limit, head: head.into_bytes(), shared: Mutex::new(shared) });
        let (driven, dialer) = (Arc::clone(&pipe), dialer.clone());
        tokio::spawn(async move {
            let late = match dialer.dial(&driven.url).await {
                Ok(io) => Driver::new(&driven, io).await,
                Err(_) => false,
            };
            driven.end(late);
        });
        pipe
    }

    fn state(&self) -> PipeState {
        self.shared.lock().state
    }

    /// The response timeout for the next connection.
    fn next_time_limit(&self) -> Duration {
        let shared = self.shared.lock();
        match shared.state {
            _ if shared.responded_quickly => MIN_RESPONSE_TIMEOUT,
            PipeState::Failed(_) if shared.answered.is_none() => (2 * self.time_limit).min(MAX_RESPONSE_TIMEOUT),
            _ => self.time_limit,
        }
    }

    fn post(&self, body: &[u8]) -> Option<Pending> {
        let mut shared = self.shared.lock();
        if !matches!(shared.state, PipeState::Open) || shared.waiting.len() >= MAX_WAITING {
            return None;
        }
        let mut digits = itoa::Buffer::new();
        shared.outgoing.extend_from_slice(&self.head);
        shared.outgoing.extend_from_slice(digits.format(body.len()).as_bytes());
        shared.outgoing.extend_from_slice(b"\r\n\r\n");
        shared.outgoing.extend_from_slice(body);
        let (answer, pending) = oneshot::channel();
        shared.waiting.push_back(Waiting { since: Instant::now(), answer });
        let driver = shared.driver.take();
        drop(shared);
        if let Some(driver) = driver {
            driver.wake();
        }
        Some(Pending(pending))
    }

    /// Ends all waiting calls without a response. `late`: whether the peer did not respond in time.
    fn end(&self, late: bool) {
        let mut shared = self.shared.lock();
        let waiting = std::mem::take(&mut shared.waiting);
        let ended = shared.answered.is_some() && !late;
        shared.state = if ended { PipeState::Ended } else { PipeState::Failed(Instant::now()) };
        shared.outgoing = Vec::new();
        drop(shared);
        drop(waiting);
    }
}

/// Moves bytes between a pipe and its connection. Completes when the connection ends.
struct Driver<'p> {
    pipe: &'p LeasePipe,
    io: Box<dyn Io>,
    writing: Vec<u8>,
    written: usize,
    unflushed: bool,
    chunk: Vec<u8>,
    reading: Vec<u8>,
    /// When to check whether the first response is late.
    check: Pin<Box<Sleep>>,
}

/// The connection cannot be used any longer.
struct Broken;

impl<'p> Driver<'p> {
    fn new(pipe: &'p LeasePipe, io: Box<dyn Io>) -> Self {
        Self {
            pipe,
            io,
            writing: Vec::new(),
            written: 0,
            unflushed: false,
            chunk: vec![0; CHUNK],
            reading: Vec::new(),
            check: Box::pin(sleep(pipe.time_limit)),
        }
    }

    /// Writes queued requests. Pending if the socket accepts no more, or there are none.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<Broken> {
        loop {
            if self.written == self.writing.len() {
                self.writing.clear();
                self.written = 0;
                let mut shared = self.pipe.shared.lock();
                std::mem::swap(&mut self.writing, &mut shared.outgoing);
                if self.writing.is_empty() {
                    shared.driver = Some(cx.waker().clone());
                    break;
                }
            }
            match ready!(Pin::new(&mut self.io).poll_write(cx, &self.writing[self.written..])) {
                Ok(count) if count > 0 => self.written += count,
                _ => return Poll::Ready(Broken),
            }
            self.unflushed = true;
        }
        if self.unflushed {
            if ready!(Pin::new(&mut self.io).poll_flush(cx)).is_err() {
                return Poll::Ready(Broken);
            }
            self.unflushed = false;
        }
        Poll::Pending
    }

    /// Reads responses and passes them to their callers. Pending if there are no more.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Broken> {
        loop {
            let mut chunk = ReadBuf::new(&mut self.chunk);
            match ready!(Pin::new(&mut self.io).poll_read(cx, &mut chunk)) {
                Ok(()) if !chunk.filled().is_empty() => self.reading.extend_from_slice(chunk.filled()),
                _ => return Poll::Ready(Broken),
            }
            if self.dispatch_responses().is_err() {
                return Poll::Ready(Broken);
            }
        }
    }

    fn dispatch_responses(&mut self) -> Result<(), Broken> {
        let mut at = 0;
        let now = Instant::now();
        while let Some((answer, len)) = parse_answer(&self.reading[at..])? {
            at += len;
            let waiting = {
                let mut shared = self.pipe.shared.lock();
                shared.answered = Some(now);
                let waiting = shared.waiting.pop_front();
                shared.responded_quickly |=
                    waiting.as_ref().is_some_and(|waiting| now - waiting.since < MIN_RESPONSE_TIMEOUT);
                waiting
            };
            // The caller may have given up. A response without a request is an error.
            let _gave_up = waiting.ok_or(Broken)?.answer.send(answer);
        }
        self.reading.drain(..at);
        Ok(())
    }

    fn poll_stuck(&mut self, cx: &mut Context<'_>) -> Poll<Broken> {
        loop {
            ready!(self.check.as_mut().poll(cx));
            let since = {
                let shared = self.pipe.shared.lock();
                // As long as responses keep arriving, a long queue is not stuck.
                shared.waiting.front().map(|first| shared.answered.map_or(first.since, |last| last.max(first.since)))
            };
            let due = since.unwrap_or_else(Instant::now) + self.pipe.time_limit;
            if due <= Instant::now() {
                return Poll::Ready(Broken);
            }
            self.check.as_mut().reset(due);
        }
    }
}

impl Future for Driver<'_> {
    /// Whether the first response was late.
    type Output = bool;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<bool> {
        if self.poll_read(cx).is_ready() || self.poll_write(cx).is_ready() {
            return Poll::Ready(false);
        }
        self.poll_stuck(cx).map(|Broken| true)
    }
}

/// Parses the response at the beginning of `bytes`, and returns its length as well; `None` if it is incomplete.
fn parse_answer(bytes: &[u8]) -> Result<Option<(PipeAnswer, usize)>, Broken> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut response = httparse::Response::new(&mut headers);
    let head = match response.parse(bytes) {
        Ok(httparse::Status::Complete(head)) => head,
        Ok(httparse::Status::Partial) if bytes.len() <= MAX_HEAD => return Ok(None),
        _ => return Err(Broken),
    };
    let (Some(status @ 200..), Some(framing)) = (response.code, Framing::of(response.headers)) else {
        return Err(Broken);
    };
    // If the server closes the connection after this response, the next read notices that.
    let length = framing.length.filter(|length| *length <= MAX_BODY).ok_or(Broken)?;
    Ok(bytes.get(head..head + length).map(|body| ((status, Bytes::copy_from_slice(body)), head + length)))
}
