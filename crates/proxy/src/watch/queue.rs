//! Responses on their way to clients, and the bounds on their memory.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use dolmen_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use dolmen_proto::mvccpb::Event;

/// Bytes at which the queue of a stream is full, and takes no further events or progress.
const LIMIT: usize = 4 << 20;
/// Bytes in all queues at which memory is short, and a queue is full at [`LIMIT_UNDER_PRESSURE`].
const PRESSURE_THRESHOLD: usize = 256 << 20;
const LIMIT_UNDER_PRESSURE: usize = 64 << 10;
/// Bytes that a response costs without its events.
const OVERHEAD: usize = size_of::<Entry>();
/// Bytes that are taken from a queue at a time.
const PIECE: usize = 64 << 10;
/// The protobuf field number of `WatchResponse::events`.
const EVENTS: u32 = 11;

/// Counts the bytes of all responses. Events count once, however many queues have them.
#[derive(Clone, Default)]
pub struct Memory(Arc<AtomicUsize>);

/// A number of bytes that is counted in [`Memory`] until this is dropped.
struct Held(Memory, usize);

impl Memory {
    pub fn used(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub fn is_short(&self) -> bool {
        self.used() >= PRESSURE_THRESHOLD
    }

    fn hold(&self, bytes: usize) -> Held {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        Held(self.clone(), bytes)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.0.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

struct Encoded {
    bytes: Vec<u8>,
    _held: Held,
}

impl AsRef<[u8]> for Encoded {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The events of whole revisions, encoded once for all watchers.
pub struct Batch {
    pub header: Option<ResponseHeader>,
    /// The revisions of the first and the last event.
    pub first: i64,
    pub last: i64,
    fragments: Vec<Fragment>,
}

struct Fragment {
    events: Bytes,
    /// The revision and the offset of each event.
    starts: Vec<(i64, usize)>,
}

impl Batch {
    /// Encodes the fragments of one response; `None` if they have no events.
    pub fn new(header: Option<ResponseHeader>, fragments: &[Vec<Event>], memory: &Memory) -> Option<Self> {
        let encode = |events: &Vec<Event>| {
            let mut bytes = Vec::with_capacity(prost::encoding::message::encoded_len_repeated(EVENTS, events));
            let mut starts = Vec::with_capacity(events.len());
            for event in events {
                starts.push((event.kv.as_ref().map_or(0, |kv| kv.mod_revision), bytes.len()));
                prost::encoding::message::encode(EVENTS, event, &mut bytes);
            }
            Fragment { events: Bytes::from_owner(Encoded { _held: memory.hold(bytes.len()), bytes }), starts }
        };
        let fragments: Vec<Fragment> = fragments.iter().filter(|events| !events.is_empty()).map(encode).collect();
        let (first, last) = (fragments.first()?.starts.first()?.0, fragments.last()?.starts.last()?.0);
        Some(Self { header, first, last, fragments })
    }

    /// The encoded size of all events in bytes.
    pub fn size(&self) -> usize {
        self.fragments.iter().map(|fragment| fragment.events.len()).sum()
    }

    /// The responses for a watcher, with the events from revision `next` on. Their header names the last event, because
    /// that of an etcd member may be ahead of the events, and the next member may be behind it.
    pub fn responses(&self, watch_id: i64, next: i64) -> impl Iterator<Item = Response> {
        let header = self.header.map(|header| ResponseHeader { revision: self.last, ..header });
        self.fragments.iter().enumerate().filter_map(move |(at, Fragment { events, starts })| {
            let (_, offset) = starts.get(starts.partition_point(|(revision, _)| *revision < next))?;
            let fragment = at + 1 < self.fragments.len();
            let head = WatchResponse { header, watch_id, fragment, ..Default::default() };
            Some(Response { head, events: events.slice(offset..) })
        })
    }
}

/// A response whose encoding is that of `head`, followed by `events`.
pub struct Response {
    pub head: WatchResponse,
    pub events: Bytes,
}

impl From<WatchResponse> for Response {
    fn from(head: WatchResponse) -> Self {
        Self { head, events: Bytes::new() }
    }
}

/// The responses of one stream.
pub struct Queue {
    entries: VecDeque<Entry>,
    bytes: usize,
    memory: Memory,
}

struct Entry {
    response: Response,
    bytes: usize,
    _held: Held,
}

impl Queue {
    pub fn new(memory: Memory) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, memory }
    }

    fn limit(&self) -> usize {
        if self.memory.is_short() { LIMIT_UNDER_PRESSURE } else { LIMIT }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= self.limit()
    }

    /// Whether the queue is at most half full, so that watchers that were paused can resume.
    pub fn has_room(&self) -> bool {
        self.bytes <= self.limit() / 2
    }

    /// Adds a response, even beyond the limit. `new_bytes`: the size of its events, unless they are queued already.
    pub fn push(&mut self, response: Response, new_bytes: usize) {
        self.bytes += OVERHEAD + new_bytes;
        self.entries.push_back(Entry { response, bytes: OVERHEAD + new_bytes, _held: self.memory.hold(OVERHEAD) });
    }

    /// Takes the responses for about one write.
    pub fn take(&mut self) -> Vec<Response> {
        let (mut taken, mut size) = (Vec::new(), 0);
        while size < PIECE
            && let Some(entry) = self.entries.pop_front()
        {
            self.bytes -= entry.bytes;
            size += OVERHEAD + entry.response.events.len();
            taken.push(entry.response);
        }
        if self.entries.is_empty() {
            // Shrink the buffer, so that an idle stream does not keep the capacity of a burst.
            self.entries.shrink_to(4);
        }
        taken
    }
}
