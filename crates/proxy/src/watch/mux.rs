//! Multiplexes the hub's feeds on a few `Watch` calls upstream. It does no I/O: see [`Action`].
//!
//! A member answers a progress request only if no watcher of the call is behind or starts in the future, and an answer
//! does not say which watchers it covers. So the feeds of one identity share a **live** call on which every watcher
//! starts at the current revision, whatever its feed needs. The hub drops events that come too early. A feed that needs
//! earlier ones also gets a watcher on a short-lived **replay** call, and ignores the live one until the replay has
//! delivered all revisions that were skipped there.
//!
//! ```text
//! revision   5 6 7 8 9 10 11 12
//! live               - -  x  x     created at revision 8; 9 and 10 are skipped
//! replay     x x x x x x           cancelled after 10
//! ```

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dolmen_client::text;
use dolmen_grpc::{Code, IN_FLIGHT_EXHAUSTED, Status};
use dolmen_proto::etcdserverpb::watch_request::RequestUnion;
use dolmen_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use dolmen_proto::mvccpb::Event;
use http::HeaderMap;
use tokio::time::Instant;

use super::call::{Call, Received, Role};
use super::hub::{Effect, FeedId, Hub, Identity, NO_WATCHER, Opening, Query, Stats, StreamId};
use super::queue::{Batch, Memory};
use crate::retry::{Backoff, is_transient};

/// A lack of memory ends a feed after this time. By then, clients that read nothing have been disconnected.
const MEMORY_RETRY_PERIOD: Duration = Duration::from_secs(15);
/// The error for watches that require a leader. After any other `Unavailable`, etcd's Go client reopens the watch and
/// does not tell its caller.
const NO_LEADER: Status = Status::new(Code::Unavailable, text::NO_LEADER);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(u64);

/// What the multiplexer's caller has to do.
pub enum Action {
    /// Open a call with this metadata after a pause.
    Open(CallId, HeaderMap, Duration),
    /// Call [`Mux::requests`].
    Send(CallId),
    Close(CallId),
    /// Call [`Hub::take`].
    Wake(StreamId),
}

/// Why a call has ended.
#[derive(Debug)]
pub enum End {
    Unreachable,
    Status(Status),
}

/// The upstream `Watch` calls that deliver the events of an open feed.
struct Route {
    query: Arc<Query>,
    start_revision: i64,
    live: CallId,
    replay: Option<CallId>,
    /// During a replay, the live watcher will send no event up to this revision.
    skipped: i64,
    failures: Failures,
}

/// What has happened to a feed since it last worked.
#[derive(Clone, Copy, Default)]
struct Failures {
    all: Backoff,
    /// Failures for lack of memory are counted separately, because memory is likely to be short when everybody catches
    /// up after an outage.
    memory: Backoff,
    /// The feed may have caused the end of a shared call of this role, and gets one of its own.
    isolated: Option<Role>,
}

/// The hub, and the calls that serve it. Reports about a call that is gone have no effect.
pub struct Mux {
    pub hub: Hub,
    memory: Memory,
    routes: HashMap<FeedId, Route>,
    calls: HashMap<CallId, Call>,
    /// The calls that new feeds join, unless they are sealed.
    newest: HashMap<(Identity, Role), CallId>,
    last_id: u64,
    actions: Vec<Action>,
}

impl Mux {
    pub fn new(memory: Memory) -> Self {
        let (routes, calls, newest, actions) = Default::default();
        Self { hub: Hub::new(memory.clone()), memory, routes, calls, newest, last_id: 0, actions }
    }

    pub fn stats(&self) -> Stats {
        Stats { upstream_streams: self.calls.len() as u64, ..self.hub.stats() }
    }

    /// Carries out the hub's effects, and takes the actions so far. Call it after every other method of the multiplexer
    /// or the hub.
    pub fn actions(&mut self) -> Vec<Action> {
        for effect in self.hub.effects() {
            match effect {
                Effect::Open(opening) => self.open(opening),
                Effect::AskProgress(feed) => self.want_progress(feed),
                Effect::Close(feed) => drop(self.close(feed)),
                Effect::Wake(stream) => self.actions.push(Action::Wake(stream)),
            }
        }
        std::mem::take(&mut self.actions)
    }

    /// The requests to send on a call, and when to ask again at the latest.
    pub fn requests(&mut self, id: CallId, now: Instant) -> Option<(Vec<RequestUnion>, Instant)> {
        let needs_progress = |feed: &FeedId| self.routes[feed].source() == id && self.hub.asking(*feed);
        Some(self.calls.get_mut(&id)?.requests(now, needs_progress))
    }

    /// Takes a response of a call. Returns the bytes of the call's incomplete responses.
    pub fn receive(&mut self, id: CallId, response: WatchResponse) -> usize {
        let Some(call) = self.calls.get_mut(&id) else { return 0 };
        if response.created || response.watch_id == NO_WATCHER {
            self.actions.push(Action::Send(id));
        }
        let (received, fragment_bytes) = (call.receive(response), call.fragment_bytes());
        match received {
            Some(Received::Created(feed, header)) if call.role == Role::Live => self.created(feed, header),
            Some(Received::Created(..)) | None => {}
            Some(Received::Refused(feed, response)) => self.hub.refused(feed, response),
            Some(Received::Canceled(feed, response)) => self.hub.canceled(feed, &response),
            Some(Received::Events(feed, header, fragments)) => self.events(id, feed, header, &fragments),
            Some(Received::Notified(feed, header)) => self.progress(id, feed, header, false),
            Some(Received::Answered(feeds, header)) => {
                feeds.into_iter().for_each(|feed| self.progress(id, feed, header, true));
            }
        }
        fragment_bytes
    }

    /// Reopens the feeds of a call from their latest progress, or ends their streams.
    pub fn ended(&mut self, id: CallId, end: &End, now: Instant) {
        let Some(call) = self.remove_call(id) else { return };
        for feed in call.feeds() {
            let route = route_mut(&mut self.routes, feed);
            let checkpoint = call.checkpoint(feed).filter(|_| route.source() == id);
            match route.failures.add(&call, feed, end, now) {
                Ok(()) => self.hub.lost(feed, checkpoint.map(|header| header.revision)),
                Err(status) => self.hub.failed(feed, &status),
            }
        }
    }

    fn open(&mut self, Opening { feed, query, start_revision }: Opening) {
        let failures = self.close(feed).unwrap_or_default();
        // A negative revision is passed on, so that the member refuses it.
        let live = self.join(Role::Live, feed, &query, start_revision.min(0), failures);
        self.routes.insert(feed, Route { query, start_revision, live, replay: None, skipped: 0, failures });
    }

    fn close(&mut self, feed: FeedId) -> Option<Failures> {
        let route = self.routes.remove(&feed)?;
        route.replay.into_iter().chain([route.live]).for_each(|id| self.leave(id, feed));
        Some(route.failures)
    }

    fn want_progress(&mut self, feed: FeedId) {
        if let Some(id) = self.routes.get(&feed).map(Route::source)
            && let Some(call) = self.calls.get_mut(&id)
        {
            call.want_progress(feed);
            self.actions.push(Action::Send(id));
        }
    }

    /// Handles the creation of a feed's watcher on the live call. Starts a replay if the feed needs earlier revisions.
    fn created(&mut self, feed: FeedId, header: ResponseHeader) {
        let mut route = self.routes.remove(&feed).expect("a feed leaves its calls when it is closed");
        if route.start_revision == 0 || route.start_revision > header.revision {
            route.failures = Failures::default();
        } else {
            route.skipped = header.revision;
            route.replay = Some(self.join(Role::Replay, feed, &route.query, route.start_revision, route.failures));
        }
        self.routes.insert(feed, route);
        self.hub.created(feed, header);
    }

    fn events(&mut self, id: CallId, feed: FeedId, header: Option<ResponseHeader>, fragments: &[Vec<Event>]) {
        let route = route_mut(&mut self.routes, feed);
        if route.source() != id {
            let last = fragments.iter().flatten().next_back().and_then(|event| event.kv.as_ref());
            route.skipped = route.skipped.max(last.map_or(0, |kv| kv.mod_revision));
        } else if let Some(batch) = Batch::new(header, fragments, &self.memory) {
            self.hub.events(feed, &batch);
            self.advance(feed, batch.last);
        }
    }

    fn progress(&mut self, id: CallId, feed: FeedId, header: ResponseHeader, is_answer: bool) {
        if self.routes[&feed].source() == id {
            self.hub.progress(feed, header, is_answer);
            self.advance(feed, header.revision);
        }
    }

    /// Notes that a feed is complete up to `revision`, and ends its replay if the live watcher has all later events.
    fn advance(&mut self, feed: FeedId, revision: i64) {
        let route = route_mut(&mut self.routes, feed);
        route.failures = Failures::default();
        if let Some(replay) = route.replay.take_if(|_| revision >= route.skipped) {
            self.leave(replay, feed);
            self.want_progress(feed);
        }
    }

    /// Adds a watcher to a call, which is opened if necessary.
    fn join(&mut self, role: Role, feed: FeedId, query: &Query, start_revision: i64, failures: Failures) -> CallId {
        let (key, is_shared) = ((query.identity.clone(), role), failures.isolated != Some(role));
        let newest = self.newest.get(&key).copied().filter(|id| is_shared && !self.calls[id].is_sealed());
        let id = newest.unwrap_or_else(|| {
            self.last_id += 1;
            let id = CallId(self.last_id);
            self.newest.extend(is_shared.then_some((key, id)));
            self.actions.push(Action::Open(id, query.identity.iter().cloned().collect(), failures.all.pause()));
            id
        });
        let call = self.calls.entry(id).or_insert_with(|| Call::new(query.identity.clone(), role));
        call.add(feed, WatchCreateRequest { start_revision, ..query.request.clone() });
        self.actions.push(Action::Send(id));
        id
    }

    /// Removes a watcher from a call, and closes the call with its last one.
    fn leave(&mut self, id: CallId, feed: FeedId) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        call.remove(feed);
        if call.feeds().next().is_some() {
            self.actions.push(Action::Send(id));
        } else {
            self.remove_call(id);
        }
    }

    fn remove_call(&mut self, id: CallId) -> Option<Call> {
        let call = self.calls.remove(&id)?;
        let key = (call.identity.clone(), call.role);
        if self.newest.get(&key) == Some(&id) {
            self.newest.remove(&key);
        }
        self.actions.push(Action::Close(id));
        Some(call)
    }
}

impl Route {
    /// The call whose responses go to the hub.
    fn source(&self) -> CallId {
        self.replay.unwrap_or(self.live)
    }
}

impl Failures {
    /// Counts the end of a feed's call.
    ///
    /// # Errors
    /// The status for the feed's clients, if it is not to be reopened.
    fn add(&mut self, call: &Call, feed: FeedId, end: &End, now: Instant) -> Result<(), Status> {
        self.all.fail(now);
        let wants_leader = call.identity.iter().any(|(name, value)| name == "hasleader" && value == "true");
        let outage = if wants_leader { Err(NO_LEADER) } else { Ok(()) };
        let End::Status(error) = end else { return outage };
        if is_transient(error) {
            return match error.code {
                _ if !self.all.is_exhausted(now) => Ok(()),
                Code::Unavailable => outage,
                _ => Err(error.clone()),
            };
        }
        if *error == IN_FLIGHT_EXHAUSTED {
            self.memory.fail(now);
            if !self.memory.has_lasted(if call.added == 1 { MEMORY_RETRY_PERIOD } else { Duration::ZERO }, now) {
                return Ok(());
            }
        }
        if call.added == 1 {
            return Err(error.clone());
        }
        // One watcher's request or response may be too large. If it was a live event, that comes again in a replay.
        self.isolated = Some(if call.is_confirmed(feed) { Role::Replay } else { call.role });
        Ok(())
    }
}

fn route_mut(routes: &mut HashMap<FeedId, Route>, feed: FeedId) -> &mut Route {
    routes.get_mut(&feed).expect("a feed leaves its calls when it is closed")
}

#[cfg(test)]
mod tests;
