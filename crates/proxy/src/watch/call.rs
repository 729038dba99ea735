//! The protocol of one `Watch` call upstream, without I/O: its watchers, their fragments, and its progress requests.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use dolmen_proto::etcdserverpb::watch_request::RequestUnion;
use dolmen_proto::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchResponse,
};
use dolmen_proto::mvccpb::Event;
use prost::Message as _;
use tokio::time::Instant;

use super::hub::{FeedId, Identity, NO_WATCHER};

/// Maximum number of unanswered create requests. Further ones wait here, where they can still be withdrawn.
const MAX_UNCONFIRMED: usize = 128;
/// A member ignores progress requests while a watcher is behind. The interval between them doubles up to the maximum, at
/// which they continue for the sake of [`Call::checkpoint`], and keep load balancers from closing the call as idle.
const FIRST_INTERVAL: Duration = Duration::from_millis(50);
const LAST_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// Its watchers start at the member's current revision.
    Live,
    /// Its watchers start in the past, and are all created before its first progress request.
    Replay,
}

/// What a response means.
pub enum Received {
    Created(FeedId, ResponseHeader),
    Refused(FeedId, WatchResponse),
    Canceled(FeedId, WatchResponse),
    /// The fragments of whole revisions.
    Events(FeedId, Option<ResponseHeader>, Vec<Vec<Event>>),
    /// A periodic notification of one watcher.
    Notified(FeedId, ResponseHeader),
    /// The answer to a progress request, and the feeds on whose behalf that was sent.
    Answered(Vec<FeedId>, ResponseHeader),
}

/// Whether the member's answers to progress requests are reliable. Older versions of etcd answer at once, ahead of
/// events. Only they answer on a call without watchers, so every call begins with a progress request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Unknown,
    Reliable,
    /// Answers are ignored. A replay ends with an event or a periodic notification.
    Unreliable,
}

struct Watcher {
    id: i64,
    /// The value of [`Call::answers`] when the watcher was created.
    answers: u64,
}

pub struct Call {
    pub identity: Identity,
    pub role: Role,
    /// The number of feeds (upstream watchers) that were ever added to this call.
    pub added: u64,
    unsent: BTreeMap<FeedId, WatchCreateRequest>,
    /// Feeds whose create requests are unanswered, in request order; `None` if the feed was removed meanwhile.
    unconfirmed: VecDeque<Option<FeedId>>,
    watchers: BTreeMap<FeedId, Watcher>,
    feeds: HashMap<i64, FeedId>,
    to_cancel: Vec<i64>,
    /// Incomplete responses, and their sizes in bytes.
    fragments: BTreeMap<FeedId, (Vec<Vec<Event>>, usize)>,
    /// `wanting`: feeds that may have needed progress since the last progress request. `asking`: those that the last
    /// request was sent for.
    wanting: BTreeSet<FeedId>,
    asking: BTreeSet<FeedId>,
    /// When the last progress request was sent; before that, when the call began.
    asked_at: Option<Instant>,
    interval: Duration,
    progress: Progress,
    awaits_answer: bool,
    answers: u64,
    last_answer: ResponseHeader,
    is_sealed: bool,
}

impl Call {
    pub fn new(identity: Identity, role: Role) -> Self {
        Self {
            identity,
            role,
            added: 0,
            unsent: BTreeMap::new(),
            unconfirmed: VecDeque::new(),
            watchers: BTreeMap::new(),
            feeds: HashMap::new(),
            to_cancel: Vec::new(),
            fragments: BTreeMap::new(),
            wanting: BTreeSet::new(),
            asking: BTreeSet::new(),
            asked_at: None,
            interval: FIRST_INTERVAL,
            progress: Progress::Unknown,
            awaits_answer: false,
            answers: 0,
            last_answer: ResponseHeader::default(),
            is_sealed: false,
        }
    }

    /// Whether this call accepts no further feeds (upstream watchers).
    pub fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    pub fn feeds(&self) -> impl Iterator<Item = FeedId> {
        self.watchers.keys().chain(self.unconfirmed.iter().flatten()).chain(self.unsent.keys()).copied()
    }

    pub fn is_confirmed(&self, feed: FeedId) -> bool {
        self.watchers.contains_key(&feed)
    }

    pub fn fragment_bytes(&self) -> usize {
        self.fragments.values().map(|(_, bytes)| bytes).sum()
    }

    /// The latest progress of a feed's watcher.
    pub fn checkpoint(&self, feed: FeedId) -> Option<ResponseHeader> {
        (self.watchers.get(&feed)?.answers < self.answers).then_some(self.last_answer)
    }

    pub fn add(&mut self, feed: FeedId, request: WatchCreateRequest) {
        assert!(!self.is_sealed, "an earlier progress request would not cover the watcher");
        self.added += 1;
        self.unsent.insert(feed, request);
    }

    pub fn remove(&mut self, feed: FeedId) {
        if let Some(Watcher { id, .. }) = self.watchers.remove(&feed) {
            self.feeds.remove(&id);
            self.to_cancel.push(id);
        } else if let Some(waiting) = self.unconfirmed.iter_mut().find(|waiting| **waiting == Some(feed)) {
            *waiting = None;
        }
        self.unsent.remove(&feed);
        self.fragments.remove(&feed);
        self.wanting.remove(&feed);
        self.asking.remove(&feed);
    }

    /// Schedules a progress request for a feed. Has no effect before the feed's watcher is confirmed: etcd may then
    /// answer ahead of its first events.
    pub fn want_progress(&mut self, feed: FeedId) {
        if self.is_confirmed(feed) {
            self.wanting.insert(feed);
        }
    }

    /// The requests to send, and when to call this again at the latest. `needs_progress` is asked about a feed just before
    /// a progress request is sent on its behalf.
    pub fn requests(
        &mut self,
        now: Instant,
        needs_progress: impl FnMut(&FeedId) -> bool,
    ) -> (Vec<RequestUnion>, Instant) {
        let cancel = |watch_id| RequestUnion::CancelRequest(WatchCancelRequest { watch_id });
        let mut requests: Vec<_> = self.to_cancel.drain(..).map(cancel).collect();
        if self.asked_at.is_none() {
            requests.push(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        }
        while self.unconfirmed.len() < MAX_UNCONFIRMED
            && let Some((feed, request)) = self.unsent.pop_first()
        {
            self.unconfirmed.push_back(Some(feed));
            requests.push(RequestUnion::CreateRequest(request));
        }
        if !self.wanting.is_empty() && self.awaits_answer {
            self.interval = FIRST_INTERVAL;
        }
        let due = *self.asked_at.get_or_insert(now) + self.interval;
        // A replay call collects feeds during its first interval.
        self.is_sealed |= self.role == Role::Replay && now >= due;
        let may_ask = self.role == Role::Live || self.is_sealed && self.unconfirmed.is_empty();
        if may_ask && self.progress != Progress::Unknown && self.asks(now >= due, needs_progress) {
            (self.asked_at, self.awaits_answer) = (Some(now), true);
            requests.push(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            return (requests, now + self.interval);
        }
        (requests, if now < due { due } else { now + LAST_INTERVAL })
    }

    /// Decides whether to send a progress request. There is one at a time, for all feeds that wait.
    fn asks(&mut self, is_due: bool, mut needs_progress: impl FnMut(&FeedId) -> bool) -> bool {
        if self.awaits_answer && !is_due {
            return false;
        }
        self.wanting.retain(&mut needs_progress);
        if self.wanting.is_empty() && !is_due {
            return false;
        }
        self.interval = if self.wanting.is_empty() { (self.interval * 2).min(LAST_INTERVAL) } else { FIRST_INTERVAL };
        self.asking.retain(needs_progress);
        self.asking.append(&mut self.wanting);
        true
    }

    /// `None` if the response is incomplete, or its feed was removed from this call.
    pub fn receive(&mut self, response: WatchResponse) -> Option<Received> {
        let (id, header) = (response.watch_id, response.header.unwrap_or_default());
        if self.progress == Progress::Unknown {
            self.progress = if response.created { Progress::Reliable } else { Progress::Unreliable };
        }
        if response.created {
            return self.confirm(response);
        }
        if id == NO_WATCHER {
            // Ignore progress between fragments: it would overtake their events.
            if response.canceled || !self.fragments.is_empty() || self.progress == Progress::Unreliable {
                return None;
            }
            (self.awaits_answer, self.answers, self.last_answer) = (false, self.answers + 1, header);
            return Some(Received::Answered(self.asking.iter().copied().collect(), header));
        }
        let feed = *self.feeds.get(&id)?;
        if response.canceled {
            return Some(Received::Canceled(feed, response));
        }
        if response.events.is_empty() {
            return (!self.fragments.contains_key(&feed)).then_some(Received::Notified(feed, header));
        }
        if response.fragment {
            let (fragments, bytes) = self.fragments.entry(feed).or_default();
            *bytes += response.encoded_len();
            fragments.push(response.events);
            return None;
        }
        let (mut fragments, _) = self.fragments.remove(&feed).unwrap_or_default();
        fragments.push(response.events);
        Some(Received::Events(feed, response.header, fragments))
    }

    fn confirm(&mut self, response: WatchResponse) -> Option<Received> {
        let id = response.watch_id;
        match (self.unconfirmed.pop_front()?, response.canceled) {
            (Some(feed), false) => {
                self.feeds.insert(id, feed);
                self.watchers.insert(feed, Watcher { id, answers: self.answers });
                self.wanting.insert(feed);
                Some(Received::Created(feed, response.header.unwrap_or_default()))
            }
            (None, false) => {
                self.to_cancel.push(id);
                None
            }
            (feed, true) => Some(Received::Refused(feed?, response)),
        }
    }
}
