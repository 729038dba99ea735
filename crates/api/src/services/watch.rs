//! Watch: requests go to the node, responses arrive in the stream's outbox.
//!
//! The hub encodes complete responses and notifies the stream; this module adds the gRPC prefix and combines them
//! into pieces of one write each. Nothing is decoded. The outbox is only drained as fast as the connection accepts
//! output, so a slow client limits how much the hub does for it.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dolmen_grpc::frame::{MessageReader, PREFIX, put_prefix};
use dolmen_node::metrics::nanos;
use dolmen_node::{ReplyAddress, Request};
use dolmen_proto::etcdserverpb::watch_create_request::FilterType;
use dolmen_proto::etcdserverpb::watch_request::RequestUnion;
use dolmen_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use dolmen_types::KeyRange;
use dolmen_watch::{CloseReason, CreateRequest, Drained, Frame, Limits, Outbox, StreamId};
use prost::Message as _;
use tokio::time::Instant;

use crate::codec::answer::{Answers, too_large};
use crate::codec::decode::decode;
use crate::request::call::Call;
use crate::request::refusals;
use crate::runtime::completion::Notifier;
use crate::state::server::Local;
use crate::status::{self, Code, Status};
use crate::telemetry::stats::Stats;

/// Number of responses taken from the outbox at a time.
const DRAIN: usize = 256;
/// Size in bytes up to which responses are combined into one output buffer.
const PIECE: usize = 64 * 1024;
/// Requests are no longer read while this many are unanswered: a client that creates thousands of watchers at once is
/// served in portions.
const MAX_WAITING: usize = 128;

/// The id of the next stream, unique within the process.
static NEXT_STREAM: AtomicU64 = AtomicU64::new(1);

/// A stream at the node; dropping it closes the stream, however the call ends.
struct Stream<'a> {
    local: &'a Local,
    id: StreamId,
    outbox: Arc<Outbox>,
    notifier: Notifier,
}

impl<'a> Stream<'a> {
    fn open(call: &'a Call) -> Self {
        let local = &*call.local;
        let notifier = local.mailbox.notifier();
        let ReplyAddress { runtime, slot } = notifier.completion();
        let outbox = Arc::new(Outbox::on(runtime, slot, Limits::default(), call.transport.watches.clone()));
        let id = StreamId(NEXT_STREAM.fetch_add(1, Ordering::Relaxed));
        let stream = Self { local, id, outbox, notifier };
        stream.submit(Request::WatchOpen { stream: id, outbox: stream.outbox.clone() });
        stream
    }

    fn submit(&self, request: Request) {
        self.local.node().submit(request, self.notifier.completion());
    }

    /// Takes some of the waiting responses, after the client has taken the previous ones, and notifies the node if that
    /// frees space in the outbox.
    fn drain(&self) -> Drained {
        let drained = self.outbox.drain(DRAIN);
        if drained.room {
            self.submit(Request::WatchRoom { stream: self.id });
        }
        self.resume_watchers(&drained.others);
        drained
    }

    fn resume_watchers(&self, others: &[StreamId]) {
        others.iter().for_each(|stream| self.submit(Request::WatchRoom { stream: *stream }));
    }

    async fn request(&self, call: &Call, message: Bytes) -> Result<(), Status> {
        let stream = self.id;
        let request: WatchRequest = decode(message)?;
        let request = match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                let create = create(request);
                // As in etcd, a negative revision is refused without checking permissions.
                let permitted = if create.start_revision < 0 { Ok(()) } else { may_watch(call, &create.range).await };
                match permitted {
                    Ok(()) => {
                        // The watch hub cancels a watcher that starts at a compacted revision, but does not know its
                        // client, so the refusal is recorded here.
                        let start = create.start_revision;
                        if start > 0 && Some(start) < self.local.node().reader().compact_revision() {
                            refusals::record_in_stream(call, create.range.start(), &status::COMPACTED);
                        }
                        Request::WatchCreate { stream, create }
                    }
                    Err(status) => {
                        refusals::record_in_stream(call, create.range.start(), &status);
                        let reason = format!("rpc error: code = {:?} desc = {status}", status.code);
                        Request::WatchRefuse { stream, reason }
                    }
                }
            }
            Some(RequestUnion::CancelRequest(request)) => Request::WatchCancel { stream, watch_id: request.watch_id },
            Some(RequestUnion::ProgressRequest(_)) => Request::WatchProgress { stream },
            // As in etcd, unknown kinds of requests are ignored.
            None => return Ok(()),
        };
        self.outbox.ask();
        self.submit(request);
        Ok(())
    }
}

impl Drop for Stream<'_> {
    fn drop(&mut self) {
        self.resume_watchers(&self.outbox.abandon());
        self.submit(Request::WatchClose { stream: self.id });
    }
}

fn create(request: WatchCreateRequest) -> CreateRequest {
    // An empty key means the smallest one.
    let key = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key };
    let filter = |kind: FilterType| request.filters.contains(&(kind as i32));
    CreateRequest {
        start_revision: request.start_revision,
        watch_id: request.watch_id,
        no_put: filter(FilterType::Noput),
        no_delete: filter(FilterType::Nodelete),
        prev_kv: request.prev_kv,
        progress_notify: request.progress_notify,
        fragment: request.fragment,
        range: KeyRange::parse(key, request.range_end),
    }
}

/// Checks the permission when the watcher is created, as etcd does; later changes do not end it.
async fn may_watch(call: &Call, range: &KeyRange) -> Result<(), Status> {
    let range_end = match range {
        KeyRange::Single(_) => Bytes::new(),
        KeyRange::Range(_, end) => end.clone(),
        KeyRange::From(_) => Bytes::from_static(&[0]),
    };
    let permitted = call.may_read(range.start(), &range_end).await;
    if let (Some(observation), Err(status)) = (&call.observation, &permitted) {
        observation.refuse_watch(range.start(), &range_end, status);
    }
    permitted.map(drop)
}

/// A watcher for use by the server itself, with the permissions of the caller.
pub struct Watcher<'a> {
    stream: Stream<'a>,
    waiting: VecDeque<Frame>,
}

impl<'a> Watcher<'a> {
    /// Creates a watcher with the caller's permissions.
    ///
    /// # Errors
    /// The errors of [`Call::identify`].
    pub async fn start(call: &'a Call, create: WatchCreateRequest) -> Result<Self, Status> {
        let stream = Stream::open(call);
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        stream.request(call, request.encode_to_vec().into()).await?;
        Ok(Self { stream, waiting: VecDeque::new() })
    }

    /// Returns the next response. The first one has no events and confirms the creation.
    ///
    /// # Errors
    /// The watcher is refused or canceled (`COMPACTED` if its start revision has been compacted), or the stream ends.
    pub async fn next(&mut self) -> Result<WatchResponse, Status> {
        loop {
            if let Some(Frame { head, tail, .. }) = self.waiting.pop_front() {
                let response: WatchResponse = decode([&head[..], &tail].concat().into())?;
                return match response {
                    WatchResponse { canceled: true, compact_revision: 1.., .. } => Err(status::COMPACTED),
                    WatchResponse { canceled: true, cancel_reason, .. } => {
                        Err(Status::owned(Code::Unknown, cancel_reason))
                    }
                    response => Ok(response),
                };
            }
            let closed = self.stream.outbox.closed();
            self.waiting.extend(self.stream.drain().frames);
            if !self.waiting.is_empty() {
                continue;
            }
            if let Some(reason) = closed {
                ended(reason)?;
                return Err(status::WATCH_CANCELED);
            }
            std::future::poll_fn(|cx| self.stream.notifier.poll_notified(cx)).await;
        }
    }
}

/// The reason why a stream has woken up.
enum Event {
    Request(Result<Option<Bytes>, Status>),
    Responses,
}

/// Serves one `Watch` call until the client closes it.
///
/// # Errors
/// A broken stream; the member is stopping or, according to the hub, has no leader.
pub async fn watch(call: &Call, mut requests: MessageReader, answers: &Answers) -> Result<(), Status> {
    let stream = Stream::open(call);
    // A client that has closed its side still gets responses.
    let mut is_reading = true;
    loop {
        let event = {
            let mut next = pin!(requests.next());
            std::future::poll_fn(|cx| {
                // Responses first: requests are only read while there is room for their responses.
                if stream.notifier.poll_notified(cx).is_ready() {
                    return Poll::Ready(Event::Responses);
                }
                if !is_reading || stream.outbox.waiting() >= MAX_WAITING {
                    return Poll::Pending;
                }
                next.as_mut().poll(cx).map(Event::Request)
            })
            .await
        };
        match event {
            Event::Request(Ok(Some(message))) => {
                answers.received((PREFIX + message.len()) as u64);
                stream.request(call, message).await?;
            }
            Event::Request(Ok(None)) => is_reading = false,
            Event::Request(Err(status)) => return Err(status),
            Event::Responses => {
                if let Some(reason) = forward(&stream, answers).await {
                    return ended(reason);
                }
            }
        }
    }
}

/// The result of a call whose stream was closed.
fn ended(reason: CloseReason) -> Result<(), Status> {
    match reason {
        CloseReason::Finished => Ok(()),
        CloseReason::NoLeader => Err(status::NO_LEADER),
        CloseReason::Stopping => Err(status::STOPPED),
        CloseReason::TooLarge { bytes } => Err(too_large(bytes)),
    }
}

/// Sends everything in the outbox. Returns the reason if the stream is closed.
async fn forward(stream: &Stream<'_>, answers: &Answers) -> Option<CloseReason> {
    loop {
        // Must precede the drain, so that nothing queued before the stream was closed is missed.
        let closed = stream.outbox.closed();
        let frames = stream.drain().frames;
        if frames.is_empty() {
            return closed;
        }
        let (messages, mut bytes, since) = (frames.len() as u64, 0, Instant::now());
        let events: Vec<u32> = frames.iter().map(|frame| frame.events).collect();
        for piece in gather(frames) {
            bytes += piece.len() as u64;
            answers.send_framed(piece).await;
        }
        answers.sent(messages, bytes);
        observe(&stream.local.stats, since.elapsed(), &events);
    }
}

/// Records how long the connection took to accept responses that were sent together, divided equally. `events`: the
/// number of events in each.
fn observe(stats: &Stats, elapsed: Duration, events: &[u32]) {
    let each = elapsed / u32::try_from(events.len()).unwrap_or(u32::MAX).max(1);
    for events in events {
        if *events == 0 {
            stats.watch_control.observe(nanos(each));
        } else {
            stats.watch_events.observe(nanos(each));
            stats.watch_event.observe(nanos(each / *events));
        }
    }
}

/// Adds prefixes to responses and combines small ones; the events of large ones are not copied.
fn gather(frames: Vec<Frame>) -> Vec<Bytes> {
    let mut pieces = Vec::new();
    let mut buf = BytesMut::new();
    for frame in frames {
        if buf.len() + frame.len() > PIECE && !buf.is_empty() {
            pieces.push(buf.split().freeze());
        }
        let large = frame.tail.len() > PIECE;
        buf.reserve(PREFIX + if large { frame.head.len() } else { frame.len() });
        put_prefix(&mut buf, frame.len());
        buf.extend_from_slice(&frame.head);
        if large {
            pieces.push(buf.split().freeze());
            pieces.push(frame.tail);
        } else {
            buf.extend_from_slice(&frame.tail);
        }
    }
    if !buf.is_empty() {
        pieces.push(buf.freeze());
    }
    pieces
}

#[cfg(test)]
mod tests {
    use dolmen_watch::Config;
    use dolmen_watch::Hub;

    use super::*;

    /// Real responses of a hub: confirmations for `n` new watchers.
    fn created(n: usize) -> Vec<Frame> {
        let mut hub = Hub::new(Config { cluster_id: 1, member_id: 2, ..Config::default() }, 5);
        let outbox = Arc::new(Outbox::new(0, 0, Limits::default()));
        hub.open(StreamId(1), outbox.clone());
        for _ in 0..n {
            hub.create(StreamId(1), CreateRequest::new(KeyRange::Single("a".into())), 5, -1);
        }
        outbox.drain(usize::MAX).frames
    }

    #[test]
    fn small_responses_share_a_piece_and_keep_their_bounds() {
        let pieces = gather(created(100));
        assert_eq!(pieces.len(), 1);
        let mut rest = pieces[0].clone();
        for id in 0..100 {
            let len = u32::from_be_bytes(rest[1..PREFIX].try_into().unwrap()) as usize;
            let message = rest.split_to(PREFIX + len).slice(PREFIX..);
            let response = WatchResponse::decode(message).unwrap();
            assert_eq!((response.watch_id, response.created), (id, true));
        }
        assert!(rest.is_empty());
    }

    #[test]
    fn large_events_are_shared() {
        let mut frames = created(2);
        let tail = Bytes::from(vec![0u8; PIECE + 1]);
        frames[0].tail = tail.clone();
        let pieces = gather(frames);
        assert_eq!(pieces.len(), 3);
        assert_eq!(pieces[1].as_ptr(), tail.as_ptr());
    }

    #[test]
    fn a_create_request_without_a_key_starts_at_the_smallest() {
        let request = WatchCreateRequest {
            range_end: Bytes::from_static(&[0]),
            filters: vec![FilterType::Nodelete as i32, 17],
            ..Default::default()
        };
        let created = create(request);
        assert_eq!(created.range, KeyRange::From(Bytes::from_static(&[0])));
        assert!(created.no_delete && !created.no_put);
    }
}
