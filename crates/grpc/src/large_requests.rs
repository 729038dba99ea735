//! Limits how many large requests of a connection are received and served at a time.
//!
//! A stream begins with a small flow-control window. A request that needs more gets a wide one when its turn comes, and
//! keeps that slot until it is answered. So a flood of large requests waits in its sender's memory rather than in ours,
//! and the small requests of the same connection overtake it.
//!
//! The price is one more round trip for a large request. Only a larger initial window would save it, and HTTP/2 sets that
//! for all streams of a connection at once. It cannot safely be lowered again when a flood begins: a client may never
//! acknowledge the change, or may still send a frame that the old window allowed, which nghttp2 treats as an error.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use dolmen_http2::{Session, StreamId};
use tokio::time::Sleep;

/// The window with which a stream begins, in bytes; gRPC's default.
pub(crate) const INITIAL_WINDOW: u32 = 64 << 10;
/// The window of an admitted large request, in bytes. The largest request that etcd accepts by default fits into it.
const WIDE_WINDOW: u32 = (1536 << 10) + INITIAL_WINDOW;
/// The window of a stream that goes on sending after its response has begun, in bytes.
const STREAMING_WINDOW: u32 = 1 << 20;
/// Maximum number of unanswered requests with an enlarged flow-control window ([`WIDE_WINDOW`]).
const MAX_CONCURRENT: usize = 32;
/// If none of the [`MAX_CONCURRENT`] slots for large requests is released for this long, all of them are released. This
/// prevents a deadlock: admitted requests, such as a `Campaign`, may be waiting for a request that has no slot.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The state of one stream's window.
pub(crate) enum Window {
    /// The number of bytes of the initial window that are used.
    Initial(usize),
    /// The stream waits for its flow-control window to be raised to [`WIDE_WINDOW`], or already has that window.
    Large,
}

#[derive(Default)]
pub(crate) struct LargeRequests {
    /// Streams that wait for a wide window. Ids increase, so the first is the oldest.
    waiting: BTreeSet<StreamId>,
    admitted: BTreeSet<StreamId>,
    timeout: Option<Pin<Box<Sleep>>>,
}

impl LargeRequests {
    /// Records that `len` more bytes of an incomplete request have arrived. A request whose response has begun can last
    /// for any time, and takes no slot.
    pub(crate) fn receive(
        &mut self,
        session: &mut Session,
        stream: StreamId,
        window: &mut Window,
        len: usize,
        is_answered: bool,
    ) {
        let Window::Initial(used) = window else { return };
        *used += len;
        if *used < INITIAL_WINDOW as usize / 2 {
            return;
        }
        *window = Window::Large;
        if is_answered {
            session.widen(stream, STREAMING_WINDOW);
        } else {
            self.waiting.insert(stream);
            self.admit(session);
        }
    }

    /// Records that a request's response has begun, or that its stream is closed.
    pub(crate) fn release(&mut self, session: &mut Session, stream: StreamId) {
        if self.admitted.remove(&stream) {
            self.timeout = None;
            self.admit(session);
        } else if self.waiting.remove(&stream) {
            session.widen(stream, STREAMING_WINDOW);
        }
    }

    /// Records that the last bytes of a request have arrived.
    pub(crate) fn complete(&mut self, stream: StreamId) {
        self.waiting.remove(&stream);
    }

    /// Enforces [`TIMEOUT`] while requests wait.
    pub(crate) fn poll_timeout(&mut self, session: &mut Session, cx: &mut Context<'_>) {
        while !self.waiting.is_empty()
            && self.timeout.get_or_insert_with(|| Box::pin(tokio::time::sleep(TIMEOUT))).as_mut().poll(cx).is_ready()
        {
            self.timeout = None;
            self.admitted.clear();
            self.admit(session);
        }
    }

    fn admit(&mut self, session: &mut Session) {
        while self.admitted.len() < MAX_CONCURRENT
            && let Some(stream) = self.waiting.pop_first()
        {
            self.admitted.insert(stream);
            session.widen(stream, WIDE_WINDOW);
        }
    }

    /// Lets the client send `len` more bytes, which a call has taken: on the connection, and on the stream unless that
    /// waits for a larger window.
    pub(crate) fn consume(&self, session: &mut Session, stream: StreamId, len: usize) {
        if self.waiting.contains(&stream) { session.consume_connection(len) } else { session.consume(stream, len) }
    }
}
