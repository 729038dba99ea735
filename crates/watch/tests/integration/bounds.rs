//! Limits on the work of one turn and on memory, for any number of watchers and any lag.

use crate::common;

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use common::{Op, Store, settle};
use dolmen_types::KeyRange;
use dolmen_watch::{
    CloseReason, Config, Connection, CreateRequest, Drained, Event, History, HistoryError, Hub, Limits, Outbox,
    StreamId,
};

/// No turn touches more watchers than this.
const TURN: u64 = 4096;

fn put(key: &str, len: usize) -> Op {
    Op::Put(Bytes::copy_from_slice(key.as_bytes()), vec![b'x'; len].into())
}

fn single(key: &'static str) -> CreateRequest {
    CreateRequest::new(KeyRange::Single(key.into()))
}

fn all() -> CreateRequest {
    CreateRequest::new(KeyRange::From(Bytes::new()))
}

fn open(hub: &mut Hub, stream: u64) -> Arc<Outbox> {
    let outbox = Arc::new(Outbox::new(0, stream, Limits::default()));
    hub.open(StreamId(stream), outbox.clone());
    outbox
}

/// Drains the outbox; returns the number of events.
fn read(hub: &mut Hub, stream: u64, outbox: &Outbox) -> u64 {
    let mut events = 0;
    loop {
        let (responses, more) = read_some(hub, stream, outbox, 64);
        if responses == 0 {
            return events;
        }
        events += more;
    }
}

/// Reads up to `max` responses, and reports the freed space to the hub; returns the number of responses and of events.
fn read_some(hub: &mut Hub, stream: u64, outbox: &Outbox, max: usize) -> (usize, u64) {
    let Drained { frames, room, others, .. } = outbox.drain(max);
    others.into_iter().chain(room.then_some(StreamId(stream))).for_each(|stream| hub.room(stream));
    (frames.len(), frames.iter().map(|frame| u64::from(frame.events)).sum())
}

#[test]
fn one_event_for_very_many_watchers_takes_several_turns_and_makes_no_victims() {
    const WATCHERS: u64 = 20_000;
    let mut store = Store::default();
    let mut hub = Hub::new(Config::default(), 1);
    let outboxes = [open(&mut hub, 0), open(&mut hub, 1)];
    for watcher in 0..WATCHERS {
        hub.create(StreamId(watcher % 2), single("k"), 1, -1);
    }
    for outbox in &outboxes {
        read(&mut hub, 0, outbox);
    }
    // More than the limit on entries allows if each response were one.
    let revisions = 100;
    for _ in 0..revisions {
        hub.notify(store.commit(vec![put("k", 100)]));
    }
    let (mut turns, mut before) = (0, 0);
    loop {
        let more = hub.work(&store).expect("readable");
        let sent = hub.stats().events_total;
        assert!(sent - before <= TURN, "{} in one turn", sent - before);
        (turns, before) = (turns + 1, sent);
        if !more {
            break;
        }
    }
    assert!(turns > 1);
    assert_eq!(hub.stats().slow_watchers, 0);
    let events: u64 = outboxes.iter().map(|outbox| read(&mut hub, 0, outbox)).sum();
    assert_eq!(events, WATCHERS * revisions);
}

#[test]
fn streams_with_very_many_watchers_go_away_in_several_turns() {
    const WATCHERS: u64 = 30_000;
    let mut store = Store::default();
    let mut hub = Hub::new(Config::default(), 1);
    let outbox = open(&mut hub, 1);
    let other = open(&mut hub, 2);
    for _ in 0..WATCHERS {
        hub.create(StreamId(1), single("k"), 1, -1);
    }
    hub.create(StreamId(2), single("k"), 1, -1);
    read(&mut hub, 2, &other);
    outbox.abandon();
    hub.close_because(StreamId(1), CloseReason::Finished);
    // The stream is removed at once, its watchers gradually. Other watchers get the events of that period exactly once.
    assert_eq!((hub.stats().streams, hub.stats().watchers), (1, WATCHERS + 1));
    let mut before = hub.stats().watchers;
    for _ in 0..3 {
        hub.notify(store.commit(vec![put("k", 1)]));
    }
    while hub.work(&store).expect("readable") {
        let now = hub.stats().watchers;
        assert!(before - now <= TURN);
        before = now;
    }
    assert_eq!(hub.stats().watchers, 1);
    assert_eq!(read(&mut hub, 2, &other), 3);
}

#[test]
fn a_revision_of_very_many_events_is_read_from_the_store_once_for_all_who_want_the_same() {
    const EVENTS: usize = 60_000;
    let mut store = Store::default();
    let mut hub = Hub::new(Config::default(), 1);
    let outboxes: Vec<_> = (0..20).map(|stream| open(&mut hub, stream)).collect();
    for stream in 0..20 {
        for _ in 0..50 {
            hub.create(StreamId(stream), all(), 1, -1);
        }
    }
    for (stream, outbox) in (0..).zip(&outboxes) {
        read(&mut hub, stream, outbox);
    }
    hub.notify(store.commit((0..EVENTS).map(|at| put(&format!("k{at:08}"), 10)).collect()));
    let (mut turns, mut scans) = (0, 0);
    loop {
        let more = hub.work(&store).expect("readable");
        turns += 1;
        match hub.next_scan() {
            Some(scan) => {
                scans += 1;
                hub.scanned(scan.run(&store)).expect("readable");
            }
            None if !more => break,
            None => {}
        }
    }
    assert_eq!(scans, 1);
    assert!(turns >= EVENTS as u64 / TURN, "{turns} turns");
    let mut tails = std::collections::BTreeSet::new();
    for outbox in &outboxes {
        let mut frames = Vec::new();
        loop {
            let drained = outbox.drain(64);
            frames.extend(drained.frames);
            if !drained.more {
                break;
            }
        }
        assert_eq!(frames.len(), 50, "one response a watcher");
        assert!(frames.iter().all(|frame| frame.events == EVENTS as u32));
        tails.extend(frames.iter().map(|frame| frame.tail.as_ptr()));
    }
    assert_eq!(tails.len(), 1, "one buffer for all");
}

#[test]
fn a_large_revision_is_read_once_however_many_watchers_of_a_stream_want_a_part() {
    const WATCHERS: u64 = 20_000;
    let mut store = Store::default();
    let mut hub = Hub::new(Config::default(), 1);
    let outbox = open(&mut hub, 0);
    for at in 0..WATCHERS {
        hub.create(StreamId(0), CreateRequest::new(KeyRange::Single(format!("k{at}").into())), 1, -1);
    }
    read(&mut hub, 0, &outbox);
    hub.notify(store.commit((0..WATCHERS).map(|at| put(&format!("k{at}"), 10)).collect()));
    let mut scans = 0;
    loop {
        let more = hub.work(&store).expect("readable");
        match hub.next_scan() {
            Some(scan) => {
                scans += 1;
                hub.scanned(scan.run(&store)).expect("readable");
            }
            None if !more => break,
            None => {}
        }
    }
    assert_eq!((scans, hub.stats().slow_watchers, read(&mut hub, 0, &outbox)), (1, 0, WATCHERS));
}

#[test]
fn progress_waits_for_a_revision_that_is_partly_distributed() {
    let mut store = Store::default();
    let mut hub = Hub::new(Config::default(), 1);
    let outboxes: Vec<_> = (0..2 * TURN).map(|stream| open(&mut hub, stream)).collect();
    for stream in 0..2 * TURN {
        hub.create(StreamId(stream), single("k"), 1, -1);
    }
    hub.notify(store.commit(vec![put("k", 1)]));
    assert!(hub.work(&store).expect("readable"));
    (0..2 * TURN).for_each(|stream| hub.progress(StreamId(stream)));
    settle(&mut hub, &store).expect("readable");
    for outbox in outboxes {
        let responses = outbox.drain(usize::MAX).frames.into_iter().map(|frame| common::decode(&frame));
        let seen: Vec<_> = responses.map(|it| (it.header.unwrap_or_default().revision, it.events.len())).collect();
        assert_eq!(seen, [(1, 0), (2, 1), (2, 0)], "created, the event, and progress");
    }
}

#[test]
fn nothing_is_retained_from_before_a_restore() {
    let mut store = Store::default();
    let mut hub = Hub::new(Config::default(), 1);
    let _outbox = open(&mut hub, 0);
    hub.create(StreamId(0), all(), 1, -1);
    hub.notify(store.commit((0..1000).map(|at| put(&format!("k{at}"), 1000)).collect()));
    while hub.work(&store).expect("readable") {}
    assert_eq!(hub.first_needed(), 2);
    // A shadow skips revisions in this way, and its watchers must then find them compacted.
    store.commit(vec![put("missed", 1)]);
    hub.on_restore(store.current);
    assert_eq!(hub.first_needed(), store.current + 1);
}

#[test]
fn watchers_at_nearby_revisions_share_a_slice() {
    const WATCHERS: i64 = 3000;
    let mut store = Store::default();
    let mut hub = Hub::new(Config::default(), 1);
    for _ in 0..WATCHERS {
        hub.notify(store.commit(vec![put("k", 200)]));
    }
    settle(&mut hub, &store).expect("readable");
    let outbox = open(&mut hub, 1);
    for at in 0..WATCHERS {
        hub.create(StreamId(1), CreateRequest { start_revision: 2 + at / 30, ..single("k") }, store.current, -1);
    }
    let mut scans = 0;
    let mut events = 0;
    loop {
        let more = hub.work(&store).expect("readable");
        events += read(&mut hub, 1, &outbox);
        match hub.next_scan() {
            Some(scan) => {
                scans += 1;
                hub.scanned(scan.run(&store)).expect("readable");
            }
            None if !more && hub.stats().slow_watchers == 0 => break,
            None => {}
        }
    }
    // 800 KB of history; what the outbox does not take at once is read again.
    assert!(scans <= 20, "{scans} scans for {WATCHERS} watchers");
    assert_eq!(events, (0..WATCHERS as u64).map(|at| WATCHERS as u64 - at / 30).sum::<u64>());
}

/// As after a restart, when each client goes on from the last revision that it saw: one pass over the history serves them all.
#[test]
fn watchers_at_distant_revisions_share_a_pass() {
    const WATCHERS: i64 = 500;
    const REVISIONS: i64 = 20_000;
    let mut store = Store::default();
    let mut hub = Hub::new(Config::default(), 1);
    for at in 0..REVISIONS {
        hub.notify(store.commit(vec![put(if at % 100 == 0 { "some" } else { "k" }, 1000)]));
    }
    settle(&mut hub, &store).expect("readable");
    let outboxes = [open(&mut hub, 1), open(&mut hub, 2)];
    for at in 0..WATCHERS {
        let start_revision = 2 + at * (REVISIONS / WATCHERS);
        hub.create(StreamId(1), CreateRequest { start_revision, ..single("quiet") }, store.current, -1);
    }
    hub.create(StreamId(2), CreateRequest { start_revision: 2, ..single("some") }, store.current, -1);
    let (mut scans, mut events) = (0, 0);
    while hub.stats().slow_watchers > 0 {
        hub.work(&store).expect("readable");
        for (stream, outbox) in (1..).zip(&outboxes) {
            events += read(&mut hub, stream, outbox);
        }
        if let Some(scan) = hub.next_scan() {
            scans += 1;
            hub.scanned(scan.run(&store)).expect("readable");
        }
    }
    assert_eq!(events, REVISIONS as u64 / 100);
    // Twenty slices of 1 MiB, and a second pass for watchers that were added during the first.
    assert!(scans <= 50, "{scans} scans for {WATCHERS} watchers");
}

#[test]
fn the_total_memory_of_all_streams_is_bounded() {
    const TOTAL: usize = 4 << 20;
    const STREAMS: u64 = 100;
    let mut store = Store::default();
    let mut hub = Hub::new(Config { queue_bytes: TOTAL, near_revisions: 0, ..Config::default() }, 1);
    for at in 0..2000 {
        hub.notify(store.commit(vec![put(&format!("k{:02}", at % STREAMS), 10_000)]));
    }
    settle(&mut hub, &store).expect("readable");
    // Streams that share nothing, and read nothing.
    let outboxes: Vec<_> = (0..STREAMS).map(|stream| open(&mut hub, stream)).collect();
    for stream in 0..STREAMS {
        let key = Bytes::from(format!("k{stream:02}"));
        let request = CreateRequest { start_revision: 2, ..CreateRequest::new(KeyRange::Single(key)) };
        hub.create(StreamId(stream), request, store.current, -1);
    }
    for _ in 0..20 {
        hub.notify(store.commit((0..100).map(|at| put(&format!("k{at:02}"), 2000)).collect()));
        settle(&mut hub, &store).expect("readable");
        let held: usize = outboxes.iter().map(|outbox| outbox.bytes()).sum();
        // At most the whole budget, plus the slice that was started last.
        assert!(held <= TOTAL + (2 << 20), "{held} bytes");
    }
    // No stream is starved by the others, and all events arrive once they read.
    let mut events = vec![0; STREAMS as usize];
    for _ in 0..1000 {
        for stream in 0..STREAMS {
            events[stream as usize] += read(&mut hub, stream, &outboxes[stream as usize]);
        }
        settle(&mut hub, &store).expect("readable");
    }
    assert_eq!(events, vec![40; STREAMS as usize]);
    assert_eq!(hub.stats().slow_watchers, 0);
}

/// Clients that open hundreds of streams over a large history, and read none of them.
#[test]
fn connections_that_are_not_read_leave_room_for_all_others() {
    const TOTAL: usize = 8 << 20;
    const KEYS: u64 = 100;
    for connections in [1, 20] {
        for near_revisions in [0, 1000] {
            let mut store = Store::default();
            let mut hub = Hub::new(Config { queue_bytes: TOTAL, near_revisions, ..Config::default() }, 1);
            for at in 0..KEYS {
                hub.notify(store.commit(vec![put(&format!("big{at:02}"), 1000)]));
            }
            settle(&mut hub, &store).expect("readable");
            let shared: Vec<Arc<Connection>> = (0..connections).map(|_| Arc::default()).collect();
            let outboxes: Vec<_> = (0..200)
                .map(|stream| {
                    let connection = shared[stream as usize % shared.len()].clone();
                    let outbox = Arc::new(Outbox::on(0, stream, Limits::default(), connection));
                    hub.open(StreamId(stream), outbox.clone());
                    // Each stream watches a different range, so that they share no bytes.
                    let range = KeyRange::Range("big".into(), format!("c{stream:03}").into());
                    let request = CreateRequest { start_revision: 1, ..CreateRequest::new(range) };
                    hub.create(StreamId(stream), request, store.current, -1);
                    outbox
                })
                .collect();
            settle(&mut hub, &store).expect("readable");
            // Responses that a connection has drained but cannot send count as well.
            let mut events = vec![0; outboxes.len()];
            for (stream, outbox) in (0..).zip(&outboxes) {
                events[stream as usize] += read_some(&mut hub, stream, outbox, 1).1;
                events[stream as usize] += read_some(&mut hub, stream, outbox, 1).1;
            }
            settle(&mut hub, &store).expect("readable");

            // New watchers are still served: with history, live events, and revisions that are too large to be sent
            // directly.
            let (past, live) = (open(&mut hub, 1000), open(&mut hub, 1001));
            hub.create(StreamId(1000), CreateRequest { start_revision: 1, ..all() }, store.current, -1);
            hub.create(
                StreamId(1001),
                CreateRequest::new(KeyRange::Range("job".into(), "joc".into())),
                store.current,
                -1,
            );
            hub.notify(store.commit((0..600).map(|at| put(&format!("job{at:03}"), 10)).collect()));
            for _ in 0..6 {
                hub.notify(store.commit(vec![put("job", 1 << 20)]));
            }
            let (mut from_past, mut from_now) = (0, 0);
            for _ in 0..20 {
                settle(&mut hub, &store).expect("readable");
                from_past += read(&mut hub, 1000, &past);
                from_now += read(&mut hub, 1001, &live);
            }
            assert_eq!((from_past, from_now), (KEYS + 606, 606), "{connections} connections, {near_revisions} near");

            // The slow clients get all events once they read.
            for _ in 0..500 {
                for (stream, outbox) in (0..).zip(&outboxes) {
                    events[stream as usize] += read(&mut hub, stream, outbox);
                }
                settle(&mut hub, &store).expect("readable");
                if events.iter().all(|events| *events == KEYS) {
                    break;
                }
            }
            assert_eq!((events, hub.stats().slow_watchers), (vec![KEYS; outboxes.len()], 0));
        }
    }
}

#[test]
fn a_drain_takes_few_large_responses() {
    let mut store = Store::default();
    let mut hub = Hub::new(Config::default(), 1);
    let outbox = open(&mut hub, 0);
    for _ in 0..10 {
        hub.create(StreamId(0), single("k"), 1, -1);
    }
    read(&mut hub, 0, &outbox);
    hub.notify(store.commit(vec![put("k", 100 << 10)]));
    settle(&mut hub, &store).expect("readable");
    assert_eq!([(); 5].map(|()| read_some(&mut hub, 0, &outbox, 64).0), [3, 3, 3, 1, 0]);
}

#[test]
fn a_request_waits_until_its_reply_is_drained() {
    let mut hub = Hub::new(Config::default(), 1);
    let outbox = open(&mut hub, 0);
    (0..3).for_each(|_| outbox.ask());
    assert_eq!(outbox.waiting(), 3);
    hub.create(StreamId(0), single("k"), 1, -1);
    assert_eq!(outbox.waiting(), 3);
    assert_eq!(read_some(&mut hub, 0, &outbox, 64), (1, 0));
    assert_eq!(outbox.waiting(), 2);
}

#[test]
fn a_history_scan_starts_no_revision_beyond_its_bytes() {
    let mut store = Store::default();
    for _ in 0..100 {
        store.commit(vec![put("other", 100 << 10)]);
        store.commit(vec![put("k", 1)]);
    }
    let mut hub = Hub::new(Config { near_revisions: 0, ..Config::default() }, 201);
    let outbox = open(&mut hub, 0);
    hub.create(StreamId(0), CreateRequest { start_revision: 2, ..single("k") }, 201, -1);
    while hub.work(&store).expect("readable") {}
    let scan = hub.next_scan().expect("the watcher is behind");
    hub.scanned(scan.run(&store)).expect("readable");
    while hub.work(&store).expect("readable") {}
    // A megabyte has ten pairs of revisions.
    assert_eq!(read(&mut hub, 0, &outbox), 10);
}

/// Refuses every scan, and says that its history begins with this revision.
struct Refusing(i64);

impl History for Refusing {
    fn current(&self) -> i64 {
        11
    }

    fn compact_revision(&self) -> i64 {
        self.0
    }

    fn scan(
        &self,
        _: &[&KeyRange],
        from: i64,
        _: i64,
        _: &mut dyn FnMut(Event) -> ControlFlow<()>,
    ) -> Result<(), HistoryError> {
        Err(HistoryError::Compacted { from })
    }

    fn previous(&self, _: &Bytes, _: i64) -> Result<Option<Bytes>, HistoryError> {
        Ok(None)
    }
}

#[test]
fn a_refused_scan_is_an_error_unless_a_compaction_explains_it() {
    let mut store = Store::default();
    for _ in 0..10 {
        store.commit(vec![put("k", 1)]);
    }
    for (first_revision, is_explained) in [(5, false), (6, true)] {
        let mut hub = Hub::new(Config { near_revisions: 0, ..Config::default() }, 11);
        let _outbox = open(&mut hub, 0);
        hub.create(StreamId(0), CreateRequest { start_revision: 5, ..single("k") }, 11, -1);
        while hub.work(&store).expect("readable") {}
        let scan = hub.next_scan().expect("the watcher is behind");
        assert_eq!(hub.scanned(scan.run(&Refusing(first_revision))).is_ok(), is_explained);
    }
}
