//! The hub between simulated members and clients. One seed decides all that they do, and when responses arrive.

use std::collections::VecDeque;

use bytes::Bytes;
use dolmen_env::Rng;
use dolmen_proto::mvccpb::{Event, KeyValue};
use prost::Message as _;

use super::*;

const MEMBERS: usize = 2;
/// A few of them fill a queue.
static LARGE: [u8; 1 << 20] = [0; 1 << 20];

enum Sent {
    Created(ResponseHeader),
    Events(Batch),
    Progress(ResponseHeader, bool),
    Compacted(i64),
}

/// The call of a feed.
struct Call {
    member: usize,
    /// The next revision of the upstream watcher.
    next: i64,
    is_created: bool,
    is_asked: bool,
    on_the_way: VecDeque<Sent>,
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
    hub: Hub,
    memory: Memory,
    /// The revisions of all events of the watched key.
    events: Vec<i64>,
    revision: i64,
    compacted: i64,
    applied: [i64; MEMBERS],
    calls: BTreeMap<FeedId, Call>,
    clients: BTreeMap<StreamId, Client>,
    compactions_told: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let memory = Memory::default();
        let mut hub = Hub::new(memory.clone());
        let clients = (0..4).map(|_| (hub.open(), Client::default())).collect();
        let (rng, events, calls, applied) = (Rng::new(seed), Vec::new(), BTreeMap::new(), [1; MEMBERS]);
        Self { rng, hub, memory, events, revision: 1, compacted: 0, applied, calls, clients, compactions_told: 0 }
    }

    fn events_in(&self, from: i64, to: i64) -> Vec<i64> {
        self.events.iter().copied().filter(|revision| (from..=to).contains(revision)).collect()
    }

    fn carry_out(&mut self) {
        for effect in self.hub.effects() {
            match effect {
                Effect::Open(Opening { feed, start_revision: next, .. }) => {
                    let (member, on_the_way) = (self.rng.below(MEMBERS as u64) as usize, VecDeque::new());
                    self.calls.insert(feed, Call { member, next, is_created: false, is_asked: false, on_the_way });
                }
                Effect::AskProgress(feed) => {
                    self.calls.get_mut(&feed).into_iter().for_each(|call| call.is_asked = true)
                }
                Effect::Close(feed) => drop(self.calls.remove(&feed)),
                Effect::Wake(at) => self.clients.get_mut(&at).into_iter().for_each(|client| client.has_news = true),
            }
        }
    }

    /// The member of a feed sends its next response, if it has one.
    fn send(&mut self, feed: FeedId) {
        let Some(mut call) = self.calls.remove(&feed) else { return };
        let revision = self.applied[call.member];
        let header = ResponseHeader { member_id: call.member as u64, revision, ..Default::default() };
        if !std::mem::replace(&mut call.is_created, true) {
            call.next = if call.next == 0 { revision + 1 } else { call.next };
            call.on_the_way.push_back(Sent::Created(header));
        } else if call.next < self.compacted {
            call.on_the_way.push_back(Sent::Compacted(self.compacted));
        } else if call.next <= revision {
            let last = revision.min(call.next + self.rng.below(8) as i64);
            let mut events: Vec<Event> = self.events_in(call.next, last).into_iter().map(event).collect();
            let second = events.split_off(self.rng.below(events.len() as u64 + 1) as usize);
            call.on_the_way.extend(Batch::new(Some(header), &[events, second], &self.memory).map(Sent::Events));
            call.next = last + 1;
        } else if call.next == revision + 1 {
            let is_answer = std::mem::take(&mut call.is_asked) && self.hub.asking(feed);
            if is_answer || self.rng.chance(50) {
                call.on_the_way.push_back(Sent::Progress(header, is_answer));
            }
        }
        self.calls.insert(feed, call);
    }

    fn receive(&mut self, feed: FeedId) {
        match self.calls.get_mut(&feed).and_then(|call| call.on_the_way.pop_front()) {
            Some(Sent::Created(header)) => self.hub.created(feed, header),
            Some(Sent::Events(batch)) => self.hub.events(feed, &batch),
            Some(Sent::Progress(header, is_answer)) => self.hub.progress(feed, header, is_answer),
            Some(Sent::Compacted(compact_revision)) => {
                self.hub.canceled(feed, &WatchResponse { canceled: true, compact_revision, ..Default::default() });
            }
            None => {}
        }
        self.carry_out();
    }

    /// A client reads, and checks what it gets.
    fn read(&mut self, at: StreamId) {
        let mut client = self.clients.remove(&at).unwrap();
        let responses = if std::mem::take(&mut client.has_news) { self.hub.take(at).unwrap() } else { Vec::new() };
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
            }
        }
        self.clients.insert(at, client);
        self.carry_out();
    }

    fn step(&mut self) {
        let at = *self.rng.pick(&self.clients.keys().copied().collect::<Vec<_>>());
        let feeds: Vec<FeedId> = self.calls.keys().copied().chain([FeedId(0)]).collect();
        let feed = *self.rng.pick(&feeds);
        match self.rng.below(200) {
            0..8 => {
                self.revision += 1;
                self.events.extend(std::iter::repeat_n(self.revision, self.rng.below(3) as usize));
            }
            8..24 => self.applied[self.rng.below(MEMBERS as u64) as usize] = self.revision,
            24..27 if !self.hub.is_creating(at) => {
                let near = (self.revision + 3 - self.rng.below(20) as i64).max(1);
                let start = if self.rng.chance(500) { 0 } else { near };
                self.clients.get_mut(&at).unwrap().starts.push_back(start);
                self.hub.create(at, Query { identity: Vec::new(), request: Default::default() }, start, 0);
            }
            27..29 => self.hub.cancel(at, self.rng.below(12) as i64),
            29..33 => self.hub.request_progress(at),
            33 if self.calls.contains_key(&feed) => self.hub.lost(feed, u32::MAX),
            34 => self.compacted = self.compacted.max(self.applied.iter().min().unwrap() - 10),
            35..100 => self.send(feed),
            100..165 => self.receive(feed),
            // The first client is slow.
            _ if at != StreamId(1) || self.rng.chance(30) => self.read(at),
            _ => {}
        }
        self.carry_out();
    }

    /// Lets everything arrive.
    fn settle(&mut self) {
        self.applied = [self.revision; MEMBERS];
        for _ in 0..300 {
            for feed in self.calls.keys().copied().collect::<Vec<_>>() {
                self.send(feed);
                self.receive(feed);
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
        // Beyond all start revisions, and with an event that lets all feeds meet.
        world.revision += 4;
        world.events.push(world.revision);
        world.settle();
        world.revision += 1;
        world.applied = [world.revision; MEMBERS];
        let streams: Vec<StreamId> = world.clients.keys().copied().collect();
        streams.iter().for_each(|at| world.hub.request_progress(*at));
        world.carry_out();
        world.settle();
        for client in world.clients.values() {
            assert!(client.starts.is_empty() && client.next.values().all(|next| *next == world.revision + 1));
        }
        let stats = world.hub.stats();
        assert!(stats.upstream_watchers <= MEMBERS as u64, "{} feeds", stats.upstream_watchers);
        (pauses, merged) = (pauses + stats.pauses, merged + stats.merged_events);
        compactions += world.compactions_told;
        streams.into_iter().for_each(|at| world.hub.close(at));
        world.carry_out();
        assert!(world.calls.is_empty() && world.hub.feeds.is_empty() && world.hub.shared.is_empty());
        assert_eq!(world.memory.used(), 0);
    }
    assert!(pauses > 0 && merged > 0 && compactions > 0, "{pauses} {merged} {compactions}");
}
