//! The sending side of a stream: a queue that is sent over a connection opened by the peer.
//!
//! The peer requests `GET /raft/stream/...` and reads the response continuously. Whichever thread has queued messages writes
//! them ([`StreamSlot::flush`]), all with one write that does not block. If anything remains, the connection's task takes
//! over ([`serve`]), and others only queue until it has caught up. A [`StreamSlot`] has at most one connection, and a new one
//! replaces the old. Without a connection, messages are rejected and sent in another way.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker, ready};

use dolmen_node::TimelineId;
use dolmen_proto::raftpb::Message;
use dolmen_types::LogPosition;
use dolmen_types::conditions::{Condition, Kind, Reason};
use parking_lot::Mutex;
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::time::{Instant, sleep};

use crate::codec::{Encoder, Segments, link_heartbeat};
use crate::net::{IO_TIMEOUT, Io};
use crate::peer::Peer;
use crate::timeline;

/// Maximum number of messages waiting for a stream. Further ones are dropped, and the receiver is reported as unreachable.
pub(crate) const STREAM_BUFFER: usize = 4096;
/// No further message is encoded, and no further part written, beyond this many bytes. A message has up to a megabyte, or one
/// entry, or 4 MiB for a member that is served from the log on disk: so a sender spends a few milliseconds on a stream at
/// most, or waits as long for another.
const WRITE_AT_ONCE: usize = 256 << 10;
/// Maximum number of buffers in one vectored write.
const SLICES: usize = 64;

/// The two kinds of streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamKind {
    Message,
    MsgApp,
}

impl StreamKind {
    /// The name in etcd's logs.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Message => "stream Message",
            Self::MsgApp => "stream MsgApp v2",
        }
    }

    /// The name in the path of the request.
    pub(crate) fn endpoint(self) -> &'static str {
        match self {
            Self::Message => "message",
            Self::MsgApp => "msgapp",
        }
    }

    fn encoder(self) -> Encoder {
        match self {
            Self::Message => Encoder::Message,
            Self::MsgApp => Encoder::MsgApp { last: LogPosition::default() },
        }
    }
}

/// The result of queuing a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Push {
    Queued,
    /// There is no connection. The message was not taken.
    Detached,
    /// The queue is full. The message was not taken.
    Full,
}

/// A connection, and the messages queued for it.
struct Link {
    io: Box<dyn Io>,
    /// The receiver's timeline when it connected.
    timeline: Option<TimelineId>,
    queue: VecDeque<Message>,
    encoder: Encoder,
    /// Complete HTTP chunks, minus the bytes that have already been written.
    encoded: Segments,
    /// When the socket last accepted data; only set while the connection's task has a backlog to write.
    behind_since: Option<Instant>,
    task: Waker,
}

impl Link {
    /// Writes once, and returns whether everything was written. If the socket is full, the task is woken when it
    /// becomes writable.
    fn poll_write(&mut self, peer: &Peer) -> Poll<io::Result<bool>> {
        if peer.shared.is_foreign(self.timeline) {
            return Poll::Ready(Err(io::Error::other(timeline::MISMATCH)));
        }
        if self.encoded.is_empty() {
            self.encode(peer);
        }
        let cx = &mut Context::from_waker(&self.task);
        if !self.encoded.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let (mut count, mut bytes) = (0, 0);
            for slice in self.encoded.slices().take(SLICES) {
                (slices[count], count, bytes) = (slice, count + 1, bytes + slice.len());
                if bytes >= WRITE_AT_ONCE {
                    break;
                }
            }
            match ready!(Pin::new(&mut self.io).poll_write_vectored(cx, &slices[..count]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                len => self.encoded.advance(len),
            }
        }
        if self.has_unsent() {
            return Poll::Ready(Ok(false));
        }
        Pin::new(&mut self.io).poll_flush(cx).map_ok(|()| true)
    }

    fn encode(&mut self, peer: &Peer) {
        while self.encoded.len() < WRITE_AT_ONCE as u64
            && let Some(message) = self.queue.pop_front()
        {
            if !peer.is_outdated(&message) {
                self.encoder.encode(message, &mut self.encoded);
            }
        }
        if !self.encoded.is_empty() {
            peer.stats.sent_bytes.fetch_add(self.encoded.len(), Relaxed);
            self.encoded.make_chunk();
        }
    }

    fn has_unsent(&self) -> bool {
        !self.queue.is_empty() || !self.encoded.is_empty()
    }

    /// Run by the connection's task: detects a closed connection, and writes what other threads could not.
    fn drive(&mut self, peer: &Peer, cx: &mut Context<'_>) -> io::Result<()> {
        self.task.clone_from(cx.waker());
        // The peer sends nothing after its request, so any result of a read ends the connection.
        if Pin::new(&mut self.io).poll_read(cx, &mut ReadBuf::new(&mut [0]))?.is_ready() {
            return Err(io::Error::other("the connection was closed"));
        }
        match self.poll_write(peer)? {
            Poll::Ready(true) => self.behind_since = None,
            Poll::Ready(false) => {
                self.behind_since = Some(Instant::now());
                cx.waker().wake_by_ref();
            }
            Poll::Pending => {
                if self.behind_since.get_or_insert_with(Instant::now).elapsed() >= IO_TIMEOUT {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, "write timed out"));
                }
            }
        }
        Ok(())
    }

    /// Closes the connection. If the socket is writable, the final chunk is sent, so that the peer sees no failure.
    /// Returns true if messages were lost.
    fn close(mut self, peer: &Peer) -> bool {
        let lost = self.has_unsent();
        if self.encoded.is_empty() {
            self.encoded.make_chunk();
            let _unsent = self.poll_write(peer);
        }
        self.task.wake();
        lost
    }
}

#[derive(Default)]
struct SlotState {
    /// Number of connections so far, which identifies the current one.
    generation: u64,
    link: Option<Link>,
}

/// A stream to a peer.
#[derive(Default)]
pub(crate) struct StreamSlot {
    state: Mutex<SlotState>,
}

impl StreamSlot {
    /// Queues a message for the next [`StreamSlot::flush`], and takes it from the option, if there is a connection.
    pub(crate) fn push(&self, message: &mut Option<Message>) -> Push {
        match &mut self.state.lock().link {
            None => Push::Detached,
            Some(link) if link.queue.len() >= STREAM_BUFFER => Push::Full,
            Some(link) => {
                link.queue.extend(message.take());
                Push::Queued
            }
        }
    }

    /// Sends what is queued, from any thread.
    pub(crate) fn flush(&self, peer: &Peer) {
        if let Some(link) = &mut self.state.lock().link
            && link.behind_since.is_none()
            && link.has_unsent()
            && !matches!(link.poll_write(peer), Poll::Ready(Ok(true)))
        {
            // Let the task continue. If the write failed, the task will get an error too.
            link.behind_since = Some(Instant::now());
            link.task.wake_by_ref();
        }
    }

    /// Ends the current connection, if any. Returns true if messages were lost.
    pub(crate) fn close(&self, peer: &Peer) -> bool {
        let link = self.state.lock().link.take();
        link.is_some_and(|link| link.close(peer))
    }

    fn attach(&self, link: Link) -> u64 {
        let mut state = self.state.lock();
        state.link = Some(link);
        state.generation += 1;
        state.generation
    }
}

/// A request for a stream that has been accepted.
#[derive(Clone)]
pub(crate) struct Granted {
    pub(crate) peer: Arc<Peer>,
    pub(crate) kind: StreamKind,
    /// The timeline that the request has announced.
    pub(crate) timeline: Option<TimelineId>,
}

/// Makes a connection the peer's stream, in place of the current one, beginning with the `head` of the response. Returns when
/// it has failed or was replaced, or the peer was stopped.
pub(crate) async fn serve(Granted { peer, kind, timeline }: Granted, head: Vec<u8>, io: Box<dyn Io>) {
    let (slot, remote_peer_id, stream_writer_type) = (peer.slot(kind), peer.id.to_string(), kind.name());
    if slot.close(&peer) {
        peer.report_unreachable();
    }
    let mut encoded = Segments::default();
    encoded.put_payload(head.into());
    let (behind_since, task) = (Some(Instant::now()), Waker::noop().clone());
    let generation = slot.attach(Link {
        io,
        timeline,
        queue: VecDeque::new(),
        encoder: kind.encoder(),
        encoded,
        behind_since,
        task,
    });
    let _open = peer.presence.opened();
    peer.activate();
    tracing::info!(remote_peer_id, stream_writer_type, "established TCP streaming connection with remote peer");

    // Send three heartbeats within the peer's read timeout. They also wake the task to check for a stalled write.
    let mut heartbeat = pin!(sleep(IO_TIMEOUT / 3));
    let driven = std::future::poll_fn(|cx| {
        let mut state = slot.state.lock();
        let is_current = state.generation == generation;
        let Some(link) = state.link.as_mut().filter(|_| is_current) else { return Poll::Ready(Ok(())) };
        while heartbeat.as_mut().poll(cx).is_ready() {
            heartbeat.as_mut().reset(Instant::now() + IO_TIMEOUT / 3);
            if !link.has_unsent() {
                link.queue.push_back(link_heartbeat());
            }
        }
        link.drive(&peer, cx)?;
        Poll::<io::Result<()>>::Pending
    });
    if let Err(error) = driven.await {
        let lost = slot.close(&peer);
        peer.stats.deactivate(stream_writer_type, "write", &error);
        peer.record(Condition::new(Kind::PeerDisconnected, &error).because(Reason::Sending));
        tracing::warn!(remote_peer_id, stream_writer_type, "lost TCP streaming connection with remote peer");
        if lost {
            peer.report_unreachable();
        }
    }
}
