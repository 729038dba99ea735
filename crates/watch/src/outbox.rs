//! The queue between the hub and one watch stream, bounded in bytes and in number of revisions.
//!
//! The hub pushes on the node's thread, the stream's own thread drains; neither waits for the other. A response for
//! several watchers of the stream is queued once, with a list of their ids, and becomes one response for each when it
//! is drained. Events are refused when the queue is full; the drain that makes room reports it, and the hub tries again
//! from the store. Replies to requests (created, canceled) are always accepted: their number is limited by the client's
//! requests, which its thread stops reading while too many are unanswered (see [`Outbox::waiting`]).
//!
//! A client that stops reading blocks all streams of its connection, possibly hundreds. So the total of their queues is
//! limited too: see [`Connection`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::{BufMut, Bytes};
use parking_lot::Mutex;

use crate::budget::{Budget, Charge};
use crate::head::{Head, HeadFields};
use crate::hub::StreamId;

/// One stream may fill at most `1 / SHARE` of the hub's spare memory, so that slow streams leave some of it to others.
const SHARE: usize = 8;
/// Like [`SHARE`], the divisor for all streams of a connection together. Responses that they share are counted for
/// each, so the fraction is larger.
const CONNECTION_SHARE: usize = 4;

/// Bytes of events after which a drain takes no more responses.
const MAX_DRAIN: usize = 256 << 10;

/// One complete `WatchResponse`: the encoded message is `head` followed by `tail`.
#[derive(Clone, Debug)]
pub struct Frame {
    /// The part specific to this watcher.
    pub head: Head,
    /// The events, shared by all watchers that get the same ones; in a rejection, the encoded reason.
    pub tail: Bytes,
    /// Number of events in `tail`.
    pub events: u32,
}

impl Frame {
    /// Length of the encoded message.
    #[expect(clippy::len_without_is_empty, reason = "a response has a header, so it is never empty")]
    pub fn len(&self) -> usize {
        self.head.len() + self.tail.len()
    }

    /// Appends the encoded message.
    pub fn write_to(&self, out: &mut impl BufMut) {
        out.put_slice(&self.head);
        out.put_slice(&self.tail);
    }
}

/// Limits of an outbox.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Total bytes queued. A larger entry with events is accepted if it is the only one.
    pub bytes: usize,
    /// Number of queued responses with events. Consecutive responses with the same header, such as those of one revision
    /// or one slice of history, count as one, however many watchers they are for.
    pub responses: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { bytes: 16 << 20, responses: 128 }
    }
}

/// Why a stream ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The stream was closed on request.
    Finished,
    /// The member lost its leader, and the stream requires one.
    NoLeader,
    /// The member is shutting down.
    Stopping,
    /// A response exceeds gRPC's limit, and its watcher did not ask for fragments.
    TooLarge { bytes: usize },
}

/// The result of a drain.
#[derive(Debug, Default)]
pub struct Drained {
    /// The responses, oldest first.
    pub frames: Vec<Frame>,
    /// Whether there are more, for which no wake-up will come. Otherwise the next push wakes the reader.
    pub more: bool,
    /// Whether the hub was refused before and there is room now: call `Hub::room`. Set once per refusal.
    pub room: bool,
    /// Other streams of the connection for which `Hub::room` must be called too; they hold nothing themselves.
    pub others: Vec<StreamId>,
}

/// The total held by the streams of one connection: events that are queued, or drained but not sent. The limit is a
/// quarter of the hub's spare memory, or a single response. A stream that is refused because of the others is reported
/// when they have sent half.
#[derive(Debug, Default)]
pub struct Connection(Mutex<Load>);

#[derive(Debug, Default)]
struct Load {
    bytes: usize,
    starved: Vec<StreamId>,
}

impl Connection {
    fn add(&self, bytes: usize) {
        self.0.lock().bytes += bytes;
    }

    /// Whether `bytes` more would exceed the limit. The stream is then remembered.
    fn refuses(&self, bytes: usize, limit: usize, stream: StreamId) -> bool {
        let mut load = self.0.lock();
        let full = load.bytes > 0 && load.bytes + bytes > limit;
        if full && !load.starved.contains(&stream) {
            load.starved.push(stream);
        }
        full
    }

    /// Releases bytes that were sent or dropped; returns the streams that may continue.
    fn remove(&self, bytes: usize, limit: usize) -> Vec<StreamId> {
        let mut load = self.0.lock();
        load.bytes -= bytes;
        if load.bytes <= limit / 2 { std::mem::take(&mut load.starved) } else { Vec::new() }
    }
}

/// The end of a fragment: its offset in the tail, and the number of events in the fragment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FragmentEnd {
    pub end: usize,
    pub events: u32,
}

/// A response for several watchers of the stream: events or, without any, progress.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The response's fields other than the events. The watch id is filled in for each watcher.
    pub head: HeadFields,
    pub tail: Bytes,
    pub events: u32,
    /// Empty when it is sent whole.
    pub fragment_ends: Vec<FragmentEnd>,
    pub ids: Vec<i64>,
}

impl Shared {
    fn weight(&self) -> usize {
        self.tail.len()
            + size_of::<Entry>()
            + self.ids.len() * size_of::<i64>()
            + self.fragment_ends.len() * size_of::<FragmentEnd>()
    }

    /// Whether it is the same response for more watchers: a very large group is served over several calls of
    /// `Hub::work`.
    fn joins(&self, last: &Self) -> bool {
        let same = self.tail.as_ptr() == last.tail.as_ptr() && self.tail.len() == last.tail.len();
        same && self.events > 0 && self.head == last.head && self.fragment_ends == last.fragment_ends
    }

    /// Whether it counts against [`Limits::responses`] together with the entry before it.
    fn continues(&self, last: &Self) -> bool {
        self.events > 0 && last.events > 0 && self.head.revision == last.head.revision
    }

    fn parts(&self) -> usize {
        self.fragment_ends.len().max(1)
    }

    /// The frame at a position: all fragments for the first watcher, then all for the second.
    fn frame(&self, at: usize) -> Frame {
        let (watcher, part) = (at / self.parts(), at % self.parts());
        let head = HeadFields { watch_id: self.ids[watcher], fragment: part + 1 < self.parts(), ..self.head };
        match self.fragment_ends.get(part) {
            None => Frame { head: head.encode(), tail: self.tail.clone(), events: self.events },
            Some(cut) => {
                let begin = part.checked_sub(1).map_or(0, |before| self.fragment_ends[before].end);
                Frame { head: head.encode(), tail: self.tail.slice(begin..cut.end), events: cut.events }
            }
        }
    }
}

/// Whether a response was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pushed {
    /// Queued, or dropped because the outbox is closed. `wake`: notify the reader.
    Taken {
        wake: bool,
    },
    Full,
}

#[derive(Debug)]
enum Entry {
    Reply(Frame),
    Shared {
        shared: Shared,
        /// Number of frames already drained.
        taken: usize,
        charge: Option<Charge>,
    },
}

impl Entry {
    fn shared(&self) -> Option<&Shared> {
        match self {
            Self::Reply(_) => None,
            Self::Shared { shared, .. } => Some(shared),
        }
    }
}

#[derive(Default)]
struct Queue {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Number of responses with events, counted as for [`Limits::responses`].
    responses: usize,
    replies: usize,
    /// Number of the stream's requests that the hub has not processed.
    asked: usize,
    /// Number of events in all frames.
    events: i64,
    /// The reader was notified and has not found the queue empty since.
    woken: bool,
    /// Events were refused because the queue was full, and the hub waits to be told that there is space.
    starved: bool,
    closed: Option<CloseReason>,
    hub: Option<Attached>,
    connection: Option<Arc<Connection>>,
    /// Bytes charged to the connection, and the part that was drained last and is being sent.
    held: usize,
    sending: usize,
}

/// An outbox's link to its hub.
pub(crate) struct Attached {
    pub stream: StreamId,
    pub budget: Arc<Budget>,
    /// Number of events in all outboxes.
    pub events: Arc<AtomicI64>,
}

/// The queue of responses for one stream.
pub struct Outbox {
    runtime: u16,
    slot: u64,
    limits: Limits,
    queue: Mutex<Queue>,
}

impl Outbox {
    /// `runtime` and `slot` identify the stream in the hub's wake-ups.
    pub fn new(runtime: u16, slot: u64, limits: Limits) -> Self {
        Self { runtime, slot, limits, queue: Mutex::default() }
    }

    /// As [`Outbox::new`], for a stream that shares a connection with others. Its reader must drain until nothing is
    /// returned: this shows that the responses drained before were sent.
    pub fn on(runtime: u16, slot: u64, limits: Limits, connection: Arc<Connection>) -> Self {
        let queue = Queue { connection: Some(connection), ..Queue::default() };
        Self { runtime, slot, limits, queue: Mutex::new(queue) }
    }

    /// Takes up to `max` responses, fewer when they are large. Take only what the connection can accept, and drain
    /// again only after that was sent.
    pub fn drain(&self, max: usize) -> Drained {
        let mut queue = self.queue.lock();
        let sent = std::mem::take(&mut queue.sending);
        let others = queue.release(sent);
        let mut frames = Vec::new();
        let mut bytes = 0;
        while frames.len() < max && bytes < MAX_DRAIN && queue.take(max, &mut bytes, &mut frames) {}
        let more = !queue.entries.is_empty();
        if !more {
            queue.woken = false;
            // An idle outbox uses no memory.
            queue.entries = VecDeque::new();
        }
        // Report free space only when the queue is half empty, so that a watcher that resumes from the store can queue
        // several responses.
        let room = queue.starved
            && queue.responses <= self.limits.responses / 2
            && queue.bytes <= queue.limit(self.limits.bytes) / 2;
        queue.starved &= !room;
        Drained { frames, more, room, others }
    }

    /// Counts a request that the stream is about to send to the hub.
    pub fn ask(&self) {
        self.queue.lock().asked += 1;
    }

    /// Number of requests without a reply, plus replies that were not drained. To limit both queues, the reader should
    /// accept no more requests while this is high; it is woken when the number drops.
    pub fn waiting(&self) -> usize {
        let queue = self.queue.lock();
        queue.asked + queue.replies
    }

    /// Bytes queued, as counted for the limit.
    pub fn bytes(&self) -> usize {
        self.queue.lock().bytes
    }

    /// Why the stream has ended; `None` while it is open. Queued responses can still be drained.
    pub fn closed(&self) -> Option<CloseReason> {
        self.queue.lock().closed
    }

    /// Ends the stream from the reader's side: drops the queue and everything pushed later. `Hub::close` must still be
    /// called. There will be no more wake-ups for this outbox, except those already recorded. Returns streams as in
    /// [`Drained::others`].
    pub fn abandon(&self) -> Vec<StreamId> {
        let mut queue = self.queue.lock();
        queue.closed.get_or_insert(CloseReason::Finished);
        let events = queue.events;
        queue.count_events(-events);
        let entries = std::mem::take(&mut queue.entries);
        (queue.bytes, queue.responses, queue.replies, queue.starved) = (0, 0, 0, false);
        let held = queue.held;
        queue.sending = 0;
        let others = queue.release(held);
        drop(queue);
        drop(entries);
        others
    }

    pub(crate) fn address(&self) -> (u16, u64) {
        (self.runtime, self.slot)
    }

    pub(crate) fn attach(&self, hub: Attached) {
        let mut queue = self.queue.lock();
        hub.events.fetch_add(queue.events, Ordering::Relaxed);
        queue.hub = Some(hub);
    }

    /// Ends the stream from the hub's side. `true`: notify the reader.
    pub(crate) fn close(&self, reason: CloseReason) -> bool {
        let mut queue = self.queue.lock();
        if queue.closed.is_some() {
            return false;
        }
        queue.closed = Some(reason);
        true
    }

    /// Records that a request of the stream was processed. `true`: notify the reader.
    pub(crate) fn answered(&self) -> bool {
        let mut queue = self.queue.lock();
        let last = queue.asked == 1;
        queue.asked = queue.asked.saturating_sub(1);
        last && queue.closed.is_none() && queue.wake()
    }

    /// Queues a reply; always accepted. `true`: notify the reader.
    pub(crate) fn push_reply(&self, frame: Frame) -> bool {
        let mut queue = self.queue.lock();
        if queue.closed.is_some() {
            return false;
        }
        queue.bytes += reply_weight(&frame);
        queue.replies += 1;
        queue.entries.push_back(Entry::Reply(frame));
        queue.wake()
    }

    /// Queues an optional response, which is dropped when the queue is full. `true`: notify the reader.
    pub(crate) fn push_optional(&self, shared: Shared) -> bool {
        let mut queue = self.queue.lock();
        let full = queue.entries.len() >= self.limits.responses || queue.bytes >= self.limits.bytes;
        queue.closed.is_none() && !full && queue.push(shared)
    }

    /// Queues events, either for all given watchers or for none.
    pub(crate) fn push(&self, shared: Shared) -> Pushed {
        let mut queue = self.queue.lock();
        if queue.closed.is_some() {
            return Pushed::Taken { wake: false };
        }
        let joins = queue.last().is_some_and(|last| shared.joins(last));
        let bytes = if joins { shared.ids.len() * size_of::<i64>() } else { shared.weight() };
        if queue.responses > 0
            && (queue.responses + queue.counts(&shared) > self.limits.responses
                || queue.bytes + bytes > queue.limit(self.limits.bytes))
        {
            queue.starved = true;
            return Pushed::Full;
        }
        if !joins && queue.connection_refuses(bytes) {
            return Pushed::Full;
        }
        Pushed::Taken { wake: queue.push(shared) }
    }
}

fn reply_weight(frame: &Frame) -> usize {
    frame.tail.len() + size_of::<Entry>()
}

impl Queue {
    fn last(&self) -> Option<&Shared> {
        self.entries.back()?.shared()
    }

    /// What a new entry adds to `responses`.
    fn counts(&self, shared: &Shared) -> usize {
        usize::from(shared.events > 0 && !self.last().is_some_and(|last| shared.continues(last)))
    }

    /// Number of bytes that may be queued now.
    fn limit(&self, own: usize) -> usize {
        self.hub.as_ref().map_or(own, |hub| own.min(hub.budget.spare() / SHARE))
    }

    /// Number of bytes that all streams of the connection may hold now.
    fn connection_limit(&self) -> usize {
        self.hub.as_ref().map_or(usize::MAX, |hub| hub.budget.spare() / CONNECTION_SHARE)
    }

    fn connection_refuses(&self, bytes: usize) -> bool {
        let (Some(connection), Some(hub)) = (&self.connection, &self.hub) else { return false };
        connection.refuses(bytes, self.connection_limit(), hub.stream)
    }

    /// Records queued bytes.
    fn hold(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.held += bytes;
        if let Some(connection) = &self.connection {
            connection.add(bytes);
        }
    }

    /// Releases bytes that were sent or dropped; returns other streams that may continue.
    fn release(&mut self, bytes: usize) -> Vec<StreamId> {
        if bytes == 0 {
            return Vec::new();
        }
        self.held -= bytes;
        let limit = self.connection_limit();
        self.connection.as_ref().map_or_else(Vec::new, |connection| connection.remove(bytes, limit))
    }

    fn push(&mut self, shared: Shared) -> bool {
        self.count_events(i64::from(shared.events) * shared.ids.len() as i64);
        match self.entries.back_mut() {
            Some(Entry::Shared { shared: last, charge, .. }) if shared.joins(last) => {
                let more = shared.ids.len() * size_of::<i64>();
                if let Some(charge) = charge {
                    charge.grow(more);
                }
                last.ids.extend(shared.ids);
                self.hold(more);
            }
            _ => {
                self.hold(shared.weight());
                self.responses += self.counts(&shared);
                let own = shared.weight() - shared.tail.len();
                let charge = self.hub.as_ref().map(|hub| hub.budget.charge(own));
                self.entries.push_back(Entry::Shared { shared, taken: 0, charge });
            }
        }
        self.wake()
    }

    /// Whether the reader must be notified now; once notified, it drains until the queue is empty.
    fn wake(&mut self) -> bool {
        !std::mem::replace(&mut self.woken, true)
    }

    /// Takes frames of the first entry until there are `max`, or `MAX_DRAIN` bytes. `false`: the queue is empty.
    fn take(&mut self, max: usize, bytes: &mut usize, frames: &mut Vec<Frame>) -> bool {
        let Some(Entry::Shared { shared, taken, .. }) = self.entries.front_mut() else {
            let Some(Entry::Reply(frame)) = self.entries.pop_front() else { return false };
            self.bytes -= reply_weight(&frame);
            self.replies -= 1;
            frames.push(frame);
            return true;
        };
        let all = shared.ids.len() * shared.parts();
        let mut events = 0;
        while *taken < all && frames.len() < max && *bytes < MAX_DRAIN {
            let frame = shared.frame(*taken);
            *taken += 1;
            *bytes += frame.tail.len();
            events += i64::from(frame.events);
            frames.push(frame);
        }
        if *taken == all {
            self.bytes -= shared.weight();
            self.sending += shared.weight();
            self.pop_shared();
        }
        self.count_events(-events);
        true
    }

    /// Removes the first entry, which is no reply. A run of entries counts as a response until its last one is gone.
    fn pop_shared(&mut self) {
        let Some(Entry::Shared { shared, .. }) = self.entries.pop_front() else { return };
        let is_continued = self.entries.front().and_then(Entry::shared).is_some_and(|next| next.continues(&shared));
        self.responses -= usize::from(shared.events > 0 && !is_continued);
    }

    fn count_events(&mut self, more: i64) {
        if more != 0 {
            self.events += more;
            if let Some(hub) = &self.hub {
                hub.events.fetch_add(more, Ordering::Relaxed);
            }
        }
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.abandon();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_takes_one_response_of_any_size_and_then_only_what_fits() {
        let connection = Connection::default();
        assert!(!connection.refuses(500, 100, StreamId(1)));
        connection.add(60);
        assert_eq!([40, 41].map(|bytes| connection.refuses(bytes, 100, StreamId(1))), [false, true]);
    }
}
