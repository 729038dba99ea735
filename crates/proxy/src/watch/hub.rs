//! Decides which feed serves each watcher, and which responses each stream gets. It does no I/O: see [`Effect`].

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use dolmen_grpc::{Code, Status};
use dolmen_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use http::{HeaderName, HeaderValue};

use super::queue::{Batch, Memory, Queue, Response};

/// The watch id of responses that concern no watcher, or all.
pub const NO_WATCHER: i64 = -1;
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FeedId(u64);

/// The metadata that is sent upstream, such as the token.
pub type Identity = Vec<(HeaderName, HeaderValue)>;

/// What the watchers of a feed have in common.
#[derive(PartialEq, Eq, Hash)]
pub struct Query {
    pub identity: Identity,
    /// Without a start revision and a watch id.
    pub request: WatchCreateRequest,
}

/// What the hub's caller has to do.
pub enum Effect {
    Open(Opening),
    /// Call [`Hub::asking`], and send a progress request on the feed if it says so.
    AskProgress(FeedId),
    Close(FeedId),
    /// Call [`Hub::take`].
    Wake(StreamId),
}

/// Creates the upstream watcher of a feed.
pub struct Opening {
    pub feed: FeedId,
    pub query: Arc<Query>,
    pub start_revision: i64,
}

/// Figures for the metrics.
#[derive(Clone, Copy, Default)]
pub struct Stats {
    pub watchers: u64,
    pub upstream_streams: u64,
    pub upstream_watchers: u64,
    pub merged_watchers: u64,
    pub merged_events: u64,
    pub pauses: u64,
    pub queued_bytes: u64,
}

struct Watcher {
    feed: FeedId,
    next: i64,
    /// The highest revision that the client knows to be complete.
    reported: i64,
}

struct Stream {
    watchers: BTreeMap<i64, Watcher>,
    /// Watchers that the cluster has cancelled. As in etcd, they keep their ids until the client cancels them.
    canceled: BTreeSet<i64>,
    next_id: i64,
    /// The feed of a watcher that is being created.
    creating: Option<FeedId>,
    /// Feeds (upstream watchers) that were paused because `queue` was full, to be opened when it has drained.
    paused: Vec<FeedId>,
    round: Option<Round>,
    /// The latest header from upstream, for responses that the proxy makes itself.
    header: ResponseHeader,
    queue: Queue,
    /// The final status, sent after the queued responses. Such a stream has no watchers, and takes no requests.
    end: Option<Status>,
}

/// A client's progress request.
struct Round {
    /// The watchers that still wait for progress from their feeds, each with whether the feed has sent a request for
    /// it.
    awaited: BTreeMap<i64, bool>,
    /// The client has asked again meanwhile.
    again: bool,
}

struct Feed {
    query: Arc<Query>,
    /// The next revision. Until the upstream watcher is first created, this is the request's start revision.
    next: i64,
    watchers: BTreeMap<StreamId, BTreeSet<i64>>,
    /// The stream that waits for the creation, and the watch id that it has asked for.
    creator: Option<(StreamId, i64)>,
    /// The header of the response that created the upstream watcher, while that exists.
    origin: Option<ResponseHeader>,
    /// Whether this feed is in [`Hub::shared`], so that other watchers may join it.
    is_shared: bool,
}

/// All streams, watchers and feeds. Calls about a feed or stream that is gone have no effect.
pub struct Hub {
    streams: HashMap<StreamId, Stream>,
    feeds: HashMap<FeedId, Feed>,
    /// The current feed that others may join, for each query and member.
    shared: HashMap<(Arc<Query>, u64), FeedId>,
    last_id: u64,
    memory: Memory,
    effects: Vec<Effect>,
    merged_events: u64,
    pauses: u64,
}

impl Hub {
    pub fn new(memory: Memory) -> Self {
        let (streams, feeds, shared) = Default::default();
        Self { streams, feeds, shared, last_id: 0, memory, effects: Vec::new(), merged_events: 0, pauses: 0 }
    }

    /// Takes the effects of the calls so far.
    pub fn effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    pub fn stats(&self) -> Stats {
        let (merged_events, pauses, queued_bytes) = (self.merged_events, self.pauses, self.memory.used() as u64);
        let mut stats = Stats { merged_events, pauses, queued_bytes, ..Stats::default() };
        for feed in self.feeds.values() {
            let watchers = feed.watchers.values().map(|ids| ids.len() as u64).sum::<u64>();
            stats.watchers += watchers;
            stats.merged_watchers += watchers.saturating_sub(1);
            stats.upstream_watchers += u64::from(feed.origin.is_some());
        }
        stats
    }

    #[cfg(test)]
    pub fn has_feeds(&self) -> bool {
        !self.feeds.is_empty() || !self.shared.is_empty()
    }

    // ---- clients ----

    pub fn open(&mut self) -> StreamId {
        self.last_id += 1;
        let stream = Stream {
            watchers: BTreeMap::new(),
            canceled: BTreeSet::new(),
            next_id: 0,
            creating: None,
            paused: Vec::new(),
            round: None,
            header: ResponseHeader::default(),
            queue: Queue::new(self.memory.clone()),
            end: None,
        };
        self.streams.insert(StreamId(self.last_id), stream);
        StreamId(self.last_id)
    }

    pub fn close(&mut self, stream: StreamId) {
        self.detach(stream);
        self.streams.remove(&stream);
    }

    /// Whether the stream's next request has to wait, because clients expect the answers in order.
    pub fn is_creating(&self, stream: StreamId) -> bool {
        self.streams.get(&stream).is_some_and(|stream| stream.creating.is_some())
    }

    /// Begins to create a watcher. `watch_id`: 0 for the next free one.
    pub fn create(&mut self, at: StreamId, query: Query, start_revision: i64, watch_id: i64) {
        if self.streams.get(&at).is_none_or(|stream| stream.end.is_some()) {
            return;
        }
        let feed = self.add_feed(Arc::new(query), start_revision, Some((at, watch_id)));
        let earlier = stream_mut(&mut self.streams, at).creating.replace(feed);
        assert!(earlier.is_none(), "a stream creates one watcher at a time");
        self.open_feed(feed);
    }

    /// Removes a watcher and confirms that. Unknown ids are ignored, as in etcd.
    pub fn cancel(&mut self, at: StreamId, watch_id: i64) {
        let Some(stream) = self.streams.get_mut(&at) else { return };
        let watcher = stream.remove(watch_id);
        if watcher.is_none() && !stream.canceled.remove(&watch_id) {
            return;
        }
        let canceled = WatchResponse { header: Some(stream.header), watch_id, canceled: true, ..Default::default() };
        stream.queue.push(canceled.into(), 0);
        self.effects.push(Effect::Wake(at));
        if let Some(watcher) = watcher {
            self.leave(watcher.feed, at, watch_id);
            self.finish_round(at);
        }
    }

    /// Begins to answer a progress request. As in etcd, there is no answer on a stream without watchers, nor before all
    /// of them have caught up.
    pub fn request_progress(&mut self, at: StreamId) {
        let Some(stream) = self.streams.get_mut(&at).filter(|stream| !stream.watchers.is_empty()) else { return };
        let again = stream.round.is_some();
        let all = || Round { awaited: stream.watchers.keys().map(|id| (*id, false)).collect(), again };
        let round = stream.round.get_or_insert_with(all);
        round.again = again;
        self.effects.extend(round.awaited.keys().map(|id| Effect::AskProgress(stream.watchers[id].feed)));
    }

    /// Takes some of a stream's responses.
    ///
    /// # Errors
    /// The stream has ended, and all its responses were taken.
    pub fn take(&mut self, at: StreamId) -> Result<Vec<Response>, Status> {
        let Some(stream) = self.streams.get_mut(&at) else { return Ok(Vec::new()) };
        if let Some(end) = stream.end.as_ref().filter(|_| stream.queue.is_empty()) {
            return Err(end.clone());
        }
        let responses = stream.queue.take();
        if !stream.queue.is_empty() || stream.end.is_some() {
            self.effects.push(Effect::Wake(at));
        }
        if stream.queue.has_room() {
            std::mem::take(&mut stream.paused).into_iter().for_each(|feed| self.open_feed(feed));
        }
        Ok(responses)
    }

    // ---- feeds ----

    /// Handles the cluster's confirmation that a feed's upstream watcher was created.
    pub fn created(&mut self, id: FeedId, header: ResponseHeader) {
        let Some(feed) = self.feeds.get_mut(&id) else { return };
        let head = header.revision.saturating_add(1);
        feed.origin = Some(header);
        if feed.next == 0 {
            feed.next = head;
        }
        let is_current = feed.next == head;
        if let Some((at, wanted)) = feed.creator.take() {
            let stream = stream_mut(&mut self.streams, at);
            (stream.creating, stream.header) = (None, header);
            self.effects.push(Effect::Wake(at));
            let created = WatchResponse { header: Some(header), created: true, ..Default::default() };
            let Some(watch_id) = stream.add(wanted, Watcher { feed: id, next: feed.next, reported: feed.next - 1 })
            else {
                let cancel_reason = DUPLICATE_ID.to_owned();
                stream
                    .queue
                    .push(WatchResponse { watch_id: NO_WATCHER, canceled: true, cancel_reason, ..created }.into(), 0);
                self.remove_feed(id);
                return;
            };
            stream.queue.push(WatchResponse { watch_id, ..created }.into(), 0);
            feed.watchers.entry(at).or_default().insert(watch_id);
        }
        self.effects.push(Effect::AskProgress(id));
        if is_current {
            self.merge(id);
        }
    }

    /// The cluster has refused to create the upstream watcher of a feed.
    pub fn refused(&mut self, id: FeedId, response: WatchResponse) {
        let Some((at, _)) = self.feeds.get(&id).and_then(|feed| feed.creator) else {
            let why = format!("dolmen: the proxy cannot resume a watcher: {}", response.cancel_reason);
            return self.failed(id, &Status::owned(Code::Unavailable, why));
        };
        let stream = stream_mut(&mut self.streams, at);
        stream.creating = None;
        stream.queue.push(response.into(), 0);
        self.effects.push(Effect::Wake(at));
        self.remove_feed(id);
    }

    /// Distributes the events of a feed.
    pub fn events(&mut self, id: FeedId, batch: &Batch) {
        let Some(feed) = self.feeds.get_mut(&id) else { return };
        let (mut full, mut served) = (Vec::new(), 0u64);
        for (at, ids) in &feed.watchers {
            let stream = stream_mut(&mut self.streams, *at);
            stream.header = batch.header.unwrap_or(stream.header);
            let (is_full, mut new_bytes) = (stream.queue.is_full(), batch.size());
            for watch_id in ids {
                let watcher = watcher_mut(&mut stream.watchers, *watch_id);
                // The revisions before the batch have no events, and may be compacted before a paused watcher resumes.
                watcher.next = watcher.next.max(batch.first);
                if !is_full && watcher.next <= batch.last {
                    for response in batch.responses(*watch_id, watcher.next) {
                        stream.queue.push(response, std::mem::take(&mut new_bytes));
                    }
                    (watcher.next, watcher.reported) = (batch.last.saturating_add(1), batch.last);
                    served += 1;
                }
            }
            if is_full {
                full.push((*at, ids.clone()));
            } else {
                self.effects.push(Effect::Wake(*at));
            }
        }
        self.merged_events += served.saturating_sub(1);
        for (at, ids) in full {
            let paused = self.split(id, at, ids);
            stream_mut(&mut self.streams, at).paused.push(paused);
            self.pauses += 1;
        }
        self.advance(id, batch.last);
    }

    /// Notes that a progress request is about to be sent on a feed. Returns false if nobody needs one.
    pub fn asking(&mut self, id: FeedId) -> bool {
        let Some(feed) = self.feeds.get(&id) else { return false };
        // A feed that began in the past learns from the answer that it is current.
        let mut is_needed = feed.origin.is_some_and(|origin| feed.next <= origin.revision);
        for (at, ids) in &feed.watchers {
            let Some(round) = &mut stream_mut(&mut self.streams, *at).round else { continue };
            for watch_id in ids {
                if let Some(is_asked) = round.awaited.get_mut(watch_id) {
                    (*is_asked, is_needed) = (true, true);
                }
            }
        }
        is_needed
    }

    /// A feed has had all events up to the revision of `header`. `is_answer`: to a request, and not a periodic
    /// notification.
    pub fn progress(&mut self, id: FeedId, header: ResponseHeader, is_answer: bool) {
        let Some(feed) = self.feeds.get(&id) else { return };
        let mut answered = Vec::new();
        for (at, ids) in &feed.watchers {
            let stream = stream_mut(&mut self.streams, *at);
            stream.header = header;
            for watch_id in ids {
                let watcher = watcher_mut(&mut stream.watchers, *watch_id);
                if watcher.next - 1 > header.revision {
                    continue;
                }
                watcher.next = header.revision.saturating_add(1);
                if !is_answer && !stream.queue.is_full() {
                    watcher.reported = header.revision;
                    stream.queue.push(progress(header, *watch_id, header.revision), 0);
                    self.effects.push(Effect::Wake(*at));
                }
                // The answer to an earlier request could be older than what the client has written since.
                if let Some(round) = stream.round.as_mut().filter(|_| is_answer)
                    && round.awaited.get(watch_id) == Some(&true)
                {
                    round.awaited.remove(watch_id);
                }
            }
            answered.push(*at);
        }
        answered.into_iter().for_each(|at| self.finish_round(at));
        self.advance(id, header.revision);
    }

    /// The cluster has cancelled the upstream watcher of a feed. Watchers that need no compacted revision go on.
    pub fn canceled(&mut self, id: FeedId, response: &WatchResponse) {
        let Some(feed) = self.feeds.get(&id) else { return };
        for (at, ids) in feed.watchers.clone() {
            let stream = stream_mut(&mut self.streams, at);
            let goes_on =
                |id: &i64| response.compact_revision > 0 && stream.watchers[id].next >= response.compact_revision;
            let (resumed, ended): (BTreeSet<i64>, BTreeSet<i64>) = ids.into_iter().partition(goes_on);
            for watch_id in &ended {
                stream.remove(*watch_id);
                stream.canceled.insert(*watch_id);
                stream.queue.push(WatchResponse { watch_id: *watch_id, ..response.clone() }.into(), 0);
            }
            if !resumed.is_empty() {
                let feed = self.split(id, at, resumed);
                self.open_feed(feed);
            }
            self.effects.push(Effect::Wake(at));
            self.finish_round(at);
        }
        self.remove_feed(id);
    }

    /// The call of a feed has ended, and another endpoint may take it. `complete`: a revision up to which it has had all
    /// events. Without that, a compaction would end watchers whose keys have not changed for a while.
    pub fn lost(&mut self, id: FeedId, complete: Option<i64>) {
        self.withdraw(id);
        if let (Some(feed), Some(complete)) = (self.feeds.get_mut(&id), complete) {
            feed.next = feed.next.max(complete.saturating_add(1));
            for (at, ids) in &feed.watchers {
                for watch_id in ids {
                    let watcher = watcher_mut(&mut stream_mut(&mut self.streams, *at).watchers, *watch_id);
                    watcher.next = watcher.next.max(feed.next);
                }
            }
        }
        self.open_feed(id);
    }

    /// The call of a feed has ended with an error that clients have to see. It ends their streams.
    pub fn failed(&mut self, id: FeedId, status: &Status) {
        let Some(feed) = self.feeds.get(&id) else { return };
        let streams: Vec<StreamId> = feed.watchers.keys().copied().chain(feed.creator.map(|(at, _)| at)).collect();
        for at in streams {
            self.detach(at);
            stream_mut(&mut self.streams, at).end = Some(status.clone());
            self.effects.push(Effect::Wake(at));
        }
    }

    // ---- moving watchers ----

    /// Notes that a feed is complete up to `revision`.
    fn advance(&mut self, id: FeedId, revision: i64) {
        let Some(feed) = self.feeds.get_mut(&id) else { return };
        feed.next = feed.next.max(revision.saturating_add(1));
        // A feed that starts at a future revision is not shared, because no other watcher could join it.
        if feed.next - 1 == revision && feed.origin.is_some_and(|origin| revision >= origin.revision) {
            self.merge(id);
        }
    }

    /// Moves the watchers of an up-to-date feed to the shared feed, unless the shared feed is ahead. If there is no
    /// shared feed, this feed becomes the shared one.
    fn merge(&mut self, id: FeedId) {
        let Some(feed) = self.feeds.get_mut(&id).filter(|feed| !feed.is_shared) else { return };
        let Some(origin) = feed.origin else { return };
        let target = match self.shared.entry((feed.query.clone(), origin.member_id)) {
            Entry::Occupied(shared) => *shared.get(),
            Entry::Vacant(free) => {
                free.insert(id);
                feed.is_shared = true;
                return;
            }
        };
        if feed.next >= self.feeds[&target].next {
            let watchers = self.remove_feed(id).map(|feed| feed.watchers).unwrap_or_default();
            watchers.into_iter().for_each(|(at, ids)| self.attach(target, at, ids));
        }
    }

    /// Moves some watchers of a stream to a new feed, which is not open yet.
    fn split(&mut self, from: FeedId, at: StreamId, ids: BTreeSet<i64>) -> FeedId {
        let next = ids.iter().map(|id| self.streams[&at].watchers[id].next).min().expect("there are watchers to move");
        let feed = self.add_feed(self.feeds[&from].query.clone(), next, None);
        ids.iter().for_each(|watch_id| self.leave(from, at, *watch_id));
        self.attach(feed, at, ids);
        feed
    }

    fn attach(&mut self, id: FeedId, at: StreamId, ids: BTreeSet<i64>) {
        let (stream, feed) = (stream_mut(&mut self.streams, at), self.feeds.get_mut(&id).expect("the feed exists"));
        for watch_id in &ids {
            let watcher = watcher_mut(&mut stream.watchers, *watch_id);
            assert!(feed.next <= watcher.next, "a feed is never ahead of its watchers");
            watcher.feed = id;
            if let Some(is_asked) = stream.round.as_mut().and_then(|round| round.awaited.get_mut(watch_id)) {
                *is_asked = false;
                self.effects.push(Effect::AskProgress(id));
            }
        }
        feed.watchers.entry(at).or_default().extend(ids);
    }

    /// Takes a watcher off its feed, and removes the feed with its last one.
    fn leave(&mut self, id: FeedId, at: StreamId, watch_id: i64) {
        let Some(feed) = self.feeds.get_mut(&id) else { return };
        if feed.watchers.get_mut(&at).is_some_and(|ids| ids.remove(&watch_id) && ids.is_empty()) {
            feed.watchers.remove(&at);
        }
        if feed.watchers.is_empty() {
            self.remove_feed(id);
        }
    }

    /// Removes all watchers of a stream.
    fn detach(&mut self, at: StreamId) {
        let Some(stream) = self.streams.get_mut(&at) else { return };
        stream.round = None;
        let (watchers, creating) = (std::mem::take(&mut stream.watchers), stream.creating.take());
        watchers.into_iter().for_each(|(watch_id, watcher)| self.leave(watcher.feed, at, watch_id));
        if let Some(feed) = creating {
            self.remove_feed(feed);
        }
    }

    fn add_feed(&mut self, query: Arc<Query>, next: i64, creator: Option<(StreamId, i64)>) -> FeedId {
        self.last_id += 1;
        let feed = Feed { query, next, watchers: BTreeMap::new(), creator, origin: None, is_shared: false };
        self.feeds.insert(FeedId(self.last_id), feed);
        FeedId(self.last_id)
    }

    fn open_feed(&mut self, id: FeedId) {
        if let Some(Feed { query, next, .. }) = self.feeds.get(&id) {
            let opening = Opening { feed: id, query: query.clone(), start_revision: *next };
            self.effects.push(Effect::Open(opening));
        }
    }

    /// Notes that a feed has no upstream watcher any more.
    fn withdraw(&mut self, id: FeedId) {
        if let Some(feed) = self.feeds.get_mut(&id)
            && let Some(origin) = feed.origin.take()
            && std::mem::take(&mut feed.is_shared)
        {
            self.shared.remove(&(feed.query.clone(), origin.member_id));
        }
    }

    fn remove_feed(&mut self, id: FeedId) -> Option<Feed> {
        self.withdraw(id);
        self.effects.push(Effect::Close(id));
        self.feeds.remove(&id)
    }

    /// Answers a stream's progress request if no watcher is awaited. A full queue gets no answer, as in etcd.
    fn finish_round(&mut self, at: StreamId) {
        let stream = stream_mut(&mut self.streams, at);
        let Some(round) = stream.round.take_if(|round| round.awaited.is_empty()) else { return };
        let Some(common) = stream.watchers.values().map(|watcher| watcher.next - 1).min() else { return };
        if stream.queue.is_full() {
            return;
        }
        if stream.watchers.values().all(|watcher| watcher.reported <= common) {
            stream.watchers.values_mut().for_each(|watcher| watcher.reported = common);
            stream.queue.push(progress(stream.header, NO_WATCHER, common), 0);
        } else {
            for (watch_id, watcher) in &mut stream.watchers {
                watcher.reported = watcher.next - 1;
                stream.queue.push(progress(stream.header, *watch_id, watcher.reported), 0);
            }
        }
        self.effects.push(Effect::Wake(at));
        if round.again {
            self.request_progress(at);
        }
    }
}

impl Stream {
    /// Adds a watcher and returns its id; `None` if the one that the client wants is in use.
    fn add(&mut self, wanted: i64, watcher: Watcher) -> Option<i64> {
        let is_free = |id: &i64| !self.watchers.contains_key(id) && !self.canceled.contains(id);
        let id = if wanted == 0 { (self.next_id..).find(is_free) } else { Some(wanted).filter(is_free) }?;
        if wanted == 0 {
            self.next_id = id + 1;
        }
        if let Some(round) = &mut self.round {
            round.awaited.insert(id, false);
        }
        self.watchers.insert(id, watcher);
        Some(id)
    }

    fn remove(&mut self, id: i64) -> Option<Watcher> {
        if let Some(round) = &mut self.round {
            round.awaited.remove(&id);
        }
        self.watchers.remove(&id)
    }
}

fn stream_mut(streams: &mut HashMap<StreamId, Stream>, at: StreamId) -> &mut Stream {
    streams.get_mut(&at).expect("a stream leaves its feeds before it is removed")
}

fn watcher_mut(watchers: &mut BTreeMap<i64, Watcher>, id: i64) -> &mut Watcher {
    watchers.get_mut(&id).expect("a watcher leaves its feed when it is removed")
}

fn progress(header: ResponseHeader, watch_id: i64, revision: i64) -> Response {
    WatchResponse { header: Some(ResponseHeader { revision, ..header }), watch_id, ..Default::default() }.into()
}
