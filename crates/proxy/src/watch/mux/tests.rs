//! The multiplexer and the hub between simulated members and clients. One seed decides all that they do, and when.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use dolmen_env::Rng;
use dolmen_proto::mvccpb::KeyValue;
use prost::Message as _;

use super::*;
use crate::watch::queue::Response;

const KEYS: [&str; 2] = ["a", "b"];
const MEMBERS: usize = 2;
/// A value so large that a few events fill a queue.
static LARGE: [u8; 1 << 20] = [0; 1 << 20];

/// A call at a member. As in etcd, confirmations and other responses have separate queues, and overtake each other.
#[derive(Default)]
struct Served {
    member: usize,
    is_old: bool,
    /// When the call's task looks for requests; `None`: at once.
    wake_at: Option<Instant>,
    requests: VecDeque<RequestUnion>,
    /// The start revision and the next revision of each watcher.
    watchers: BTreeMap<i64, (i64, i64)>,
    last_id: i64,
    confirmations: VecDeque<WatchResponse>,
    responses: VecDeque<WatchResponse>,
    /// Responses that wait for the confirmation of their watcher.
    early: BTreeMap<i64, Vec<WatchResponse>>,
    on_the_way: VecDeque<WatchResponse>,
}

impl Served {
    fn take_request(&mut self, empty: &WatchResponse, revision: i64) {
        match self.requests.pop_front() {
            Some(RequestUnion::CreateRequest(WatchCreateRequest { start_revision: start, .. })) => {
                self.last_id += 1;
                self.watchers.insert(self.last_id, (start, if start == 0 { revision + 1 } else { start }));
                self.early.insert(self.last_id, Vec::new());
                self.confirmations.push_back(WatchResponse { watch_id: self.last_id, created: true, ..empty.clone() });
            }
            Some(RequestUnion::CancelRequest(cancel)) => {
                assert!(self.watchers.remove(&cancel.watch_id).is_some());
                self.confirmations.push_back(WatchResponse {
                    watch_id: cancel.watch_id,
                    canceled: true,
                    ..empty.clone()
                });
            }
            Some(_) if self.is_old => {
                self.confirmations.push_back(WatchResponse { watch_id: NO_WATCHER, ..empty.clone() });
            }
            Some(_)
                if !self.watchers.is_empty()
                    && self.watchers.values().all(|(start, next)| (*start..*next).contains(&revision)) =>
            {
                self.responses.push_back(WatchResponse { watch_id: NO_WATCHER, ..empty.clone() });
            }
            _ => {}
        }
    }

    fn flush(&mut self, rng: &mut Rng) {
        if rng.chance(500)
            && let Some(confirmation) = self.confirmations.pop_front()
        {
            let early = self.early.remove(&confirmation.watch_id).unwrap_or_default();
            self.on_the_way.extend([confirmation].into_iter().chain(early));
        }
        for response in self.responses.drain(..rng.below(self.responses.len() as u64 + 1) as usize) {
            match self.early.get_mut(&response.watch_id) {
                Some(early) => early.push(response),
                None => self.on_the_way.push_back(response),
            }
        }
    }
}

#[derive(Default)]
struct Client {
    /// The revision at which each watcher would resume.
    next: BTreeMap<i64, i64>,
    /// The start revisions of unanswered creations.
    starts: VecDeque<i64>,
    /// The revisions of events in fragments.
    partial: Vec<i64>,
    has_news: bool,
}

struct World {
    rng: Rng,
    now: Instant,
    mux: Mux,
    memory: Memory,
    /// The revisions of all events of the watched key.
    events: Vec<i64>,
    revision: i64,
    compacted: i64,
    applied: [i64; MEMBERS],
    calls: BTreeMap<CallId, Served>,
    clients: BTreeMap<StreamId, Client>,
    compactions_told: u64,
    /// Members send periodic progress notifications.
    notifies: bool,
    /// Members answer progress requests at once.
    is_old: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let memory = Memory::default();
        let (mut mux, now) = (Mux::new(memory.clone()), Instant::now());
        let clients = (0..4).map(|_| (mux.hub.open(), Client::default())).collect();
        let (rng, events, calls, applied) = (Rng::new(seed), Vec::new(), BTreeMap::new(), [1; MEMBERS]);
        Self {
            rng,
            now,
            mux,
            memory,
            events,
            revision: 1,
            compacted: 0,
            applied,
            calls,
            clients,
            compactions_told: 0,
            notifies: seed % 2 == 1,
            is_old: false,
        }
    }

    fn events_in(&self, from: i64, to: i64) -> Vec<i64> {
        self.events.iter().copied().filter(|revision| (from..=to).contains(revision)).collect()
    }

    fn carry_out(&mut self) {
        for action in self.mux.actions() {
            match action {
                Action::Open(id, ..) => {
                    let member = self.rng.below(MEMBERS as u64) as usize;
                    self.calls.insert(id, Served { member, is_old: self.is_old, ..Served::default() });
                }
                Action::Send(id) => self.calls.get_mut(&id).into_iter().for_each(|call| call.wake_at = None),
                Action::Close(id) => drop(self.calls.remove(&id)),
                Action::Wake(at) => self.clients.get_mut(&at).into_iter().for_each(|client| client.has_news = true),
            }
        }
    }

    /// The proxy sends the requests of a call, and its member does some work.
    fn send(&mut self, id: CallId) {
        let Some(mut call) = self.calls.remove(&id) else { return };
        if call.wake_at <= Some(self.now) {
            let (requests, again) = self.mux.requests(id, self.now).unwrap();
            call.requests.extend(requests);
            call.wake_at = Some(again);
        }
        let revision = self.applied[call.member];
        let header = Some(ResponseHeader { member_id: call.member as u64, revision, ..Default::default() });
        call.take_request(&WatchResponse { header, ..Default::default() }, revision);
        for (watch_id, (start, next)) in &mut call.watchers {
            let empty = WatchResponse { header, watch_id: *watch_id, ..Default::default() };
            if *next == 0 || self.rng.chance(300) {
                continue;
            }
            if *next < self.compacted {
                call.responses.push_back(WatchResponse { canceled: true, compact_revision: self.compacted, ..empty });
                *next = 0;
            } else if *next <= revision {
                let last = revision.min(*next + self.rng.below(8) as i64);
                let mut first: Vec<Event> = self.events_in(*next, last).into_iter().map(event).collect();
                let second = first.split_off(self.rng.below(first.len().max(1) as u64) as usize);
                let parts = [(first, true), (second, false)].into_iter().filter(|(events, _)| !events.is_empty());
                call.responses.extend(parts.map(|(events, fragment)| WatchResponse {
                    events,
                    fragment,
                    ..empty.clone()
                }));
                *next = last + 1;
            } else if *start <= revision && self.notifies && self.rng.chance(50) {
                call.responses.push_back(empty);
            }
        }
        call.flush(&mut self.rng);
        self.calls.insert(id, call);
    }

    fn receive(&mut self, id: CallId) {
        for _ in 0..self.rng.below(6) {
            let Some(response) = self.calls.get_mut(&id).and_then(|call| call.on_the_way.pop_front()) else { return };
            self.mux.receive(id, response);
            self.carry_out();
        }
    }

    /// The key only keeps watchers from being merged: all keys have the same events.
    fn create(&mut self, at: StreamId, key: &'static str, start: i64) {
        self.clients.get_mut(&at).unwrap().starts.push_back(start);
        let request = WatchCreateRequest { key: key.into(), ..Default::default() };
        self.mux.hub.create(at, Query { identity: Vec::new(), request }, start, 0);
    }

    /// A client reads, and checks what it gets.
    fn read(&mut self, at: StreamId) {
        let mut client = self.clients.remove(&at).unwrap();
        let responses = if std::mem::take(&mut client.has_news) { self.mux.hub.take(at).unwrap() } else { Vec::new() };
        for Response { head, events } in responses {
            let (id, revision) = (head.watch_id, head.header.unwrap_or_default().revision);
            let events = WatchResponse::decode(events).unwrap().events;
            client.partial.extend(events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision));
            if head.created {
                let start = client.starts.pop_front().unwrap();
                assert_eq!(client.next.insert(id, if start == 0 { revision + 1 } else { start }), None);
            } else if head.canceled {
                let next = client.next.remove(&id);
                if head.compact_revision > 0 {
                    assert!(next.unwrap() < head.compact_revision, "a compaction that does not concern the watcher");
                    self.compactions_told += 1;
                }
            } else if events.is_empty() {
                for (_, next) in client.next.iter_mut().filter(|(own, _)| id == NO_WATCHER || **own == id) {
                    assert!(self.events_in(*next, revision).is_empty(), "progress ahead of events");
                    assert!((*next - 1..=self.revision).contains(&revision), "progress backwards, or into the future");
                    *next = revision + 1;
                }
            } else if !head.fragment {
                let got = std::mem::take(&mut client.partial);
                let last = *got.last().unwrap();
                assert_eq!(got, self.events_in(client.next.insert(id, last + 1).unwrap(), last));
                assert_eq!(revision, last, "a header that a client could not resume after");
            }
        }
        self.clients.insert(at, client);
        self.carry_out();
    }

    fn step(&mut self) {
        let at = *self.rng.pick(&self.clients.keys().copied().collect::<Vec<_>>());
        let calls: Vec<CallId> = self.calls.keys().copied().chain([CallId(0)]).collect();
        let call = *self.rng.pick(&calls);
        self.now += Duration::from_millis(2);
        match self.rng.below(200) {
            0..8 => {
                self.revision += 1;
                self.events.extend(std::iter::repeat_n(self.revision, self.rng.below(3) as usize));
            }
            8..24 => self.applied[self.rng.below(MEMBERS as u64) as usize] = self.revision,
            24..27 if !self.mux.hub.is_creating(at) => {
                let near = (self.revision + 3 - self.rng.below(20) as i64).max(1);
                let start = if self.rng.chance(500) { 0 } else { near };
                let key = *self.rng.pick(&KEYS);
                self.create(at, key, start);
            }
            27..29 => self.mux.hub.cancel(at, self.rng.below(12) as i64),
            29..33 => self.mux.hub.request_progress(at),
            33 => self.mux.ended(call, &End::Unreachable, self.now),
            34 => self.compacted = self.compacted.max(self.applied.iter().min().unwrap() - 10),
            35..100 => self.send(call),
            100..165 => self.receive(call),
            // The first client is slow.
            _ if Some(&at) != self.clients.keys().next() || self.rng.chance(30) => self.read(at),
            _ => {}
        }
        self.carry_out();
    }

    /// Runs until all pending messages are delivered.
    fn settle(&mut self) {
        self.carry_out();
        self.applied = [self.revision; MEMBERS];
        for _ in 0..300 {
            self.now += Duration::from_millis(20);
            for call in self.calls.keys().copied().collect::<Vec<_>>() {
                self.send(call);
                self.receive(call);
            }
            self.clients.keys().copied().collect::<Vec<_>>().into_iter().for_each(|at| self.read(at));
        }
    }
}

fn event(mod_revision: i64) -> Event {
    let value = if mod_revision % 7 == 0 { Bytes::from_static(&LARGE) } else { Bytes::new() };
    Event { kv: Some(KeyValue { mod_revision, value, ..Default::default() }), ..Default::default() }
}

#[test]
fn watchers_get_each_event_once_and_true_progress_whatever_happens() {
    let (mut pauses, mut merged, mut compactions) = (0, 0, 0);
    for seed in 0..100 {
        println!("seed {seed}");
        let mut world = World::new(seed);
        (0..3000).for_each(|_| world.step());
        // Advance beyond all start revisions, with an event that lets all feeds merge.
        world.revision += 4;
        world.events.push(world.revision);
        world.settle();
        world.revision += 1;
        world.applied = [world.revision; MEMBERS];
        let streams: Vec<StreamId> = world.clients.keys().copied().collect();
        streams.iter().for_each(|at| world.mux.hub.request_progress(*at));
        world.carry_out();
        world.settle();
        for client in world.clients.values() {
            assert!(client.starts.is_empty() && client.next.values().all(|next| *next == world.revision + 1));
        }
        let stats = world.mux.hub.stats();
        assert!(stats.upstream_watchers <= KEYS.len() as u64, "{} feeds", stats.upstream_watchers);
        let watchers: Vec<u64> = world.calls.values().map(|call| call.watchers.len() as u64).collect();
        assert_eq!(watchers, [stats.upstream_watchers], "one call, without abandoned watchers");
        (pauses, merged) = (pauses + stats.pauses, merged + stats.merged_events);
        compactions += world.compactions_told;
        streams.into_iter().for_each(|at| world.mux.hub.close(at));
        world.carry_out();
        assert!(world.calls.is_empty() && !world.mux.hub.has_feeds());
        assert!(world.mux.routes.is_empty() && world.mux.newest.is_empty());
        assert_eq!(world.memory.used(), 0);
    }
    assert!(pauses > 0 && merged > 0 && compactions > 0, "{pauses} {merged} {compactions}");
}

#[test]
fn a_watcher_without_events_resumes_after_a_compaction_and_gets_progress() {
    let mut world = World::new(0);
    let at = *world.clients.keys().next().unwrap();
    world.create(at, "a", 0);
    world.settle();
    world.revision = 100;
    world.settle();
    world.compacted = 100;
    world.mux.ended(CallId(1), &End::Unreachable, world.now);
    world.settle();
    assert_eq!(world.calls.keys().collect::<Vec<_>>(), [&CallId(2)]);
    world.mux.hub.request_progress(at);
    world.settle();
    assert_eq!(world.clients[&at].next, BTreeMap::from([(0, 101)]));
}

#[test]
fn members_that_answer_progress_requests_ahead_of_events_lose_none() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        (world.is_old, world.revision, world.events) = (true, 200, vec![2, 99, 190]);
        let at = *world.clients.keys().next().unwrap();
        world.create(at, "a", 1);
        world.settle();
        world.revision = 201;
        world.events.push(201);
        world.settle();
        assert_eq!(world.clients[&at].next, BTreeMap::from([(0, 202)]), "seed {seed}");
        assert_eq!(world.calls.len(), 1, "seed {seed}");
    }
}
