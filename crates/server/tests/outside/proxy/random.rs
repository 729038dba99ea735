//! Random watches through the proxy, during writes and the loss of members, compared with watches made directly.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use dolmen_client::mvccpb::Event;
use dolmen_client::{Client, Delete, Put, pb};
use dolmen_env::{RealClock, Rng};
use tokio::task::{LocalSet, spawn_blocking, spawn_local};

use super::wire::{PATIENCE, Proxy, Wire, client, members, until};

const KEYS: [&str; 4] = ["k/a", "k/b", "k/c", "other"];
const CLIENTS: u64 = 6;
const WRITES_PER_MEMBER: usize = 60;

/// What one watcher was told.
struct History {
    /// With the revision at which it has started.
    request: pb::WatchCreateRequest,
    events: Vec<Event>,
    /// The revision up to which its events are said to be complete.
    complete: i64,
    is_canceled: bool,
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().unwrap().mod_revision
}

/// Few kinds of requests, so that many are equal.
fn request(rng: &mut Rng, written: i64) -> pb::WatchCreateRequest {
    let (key, end) = *rng.pick(&[("k/a", ""), ("k/", "k0"), ("k/", "k0"), ("\0", "\0")]);
    let near = (written + 5 - rng.below(40) as i64).max(1);
    let (filters, prev_kv, progress_notify) =
        rng.pick(&[(vec![], false, false), (vec![], true, true), (vec![0], false, false)]).clone();
    let start_revision = if rng.chance(500) { 0 } else { near };
    let (key, range_end) = (key.into(), end.into());
    pb::WatchCreateRequest { key, range_end, start_revision, filters, prev_kv, progress_notify, ..Default::default() }
}

/// Acts at random until `last` is set, then asks for progress until all its watchers have reached that revision.
async fn watch(address: String, mut rng: Rng, written: Rc<Cell<i64>>, last: Rc<Cell<i64>>) -> Vec<History> {
    let mut stream = Wire::to(&address).watch().await;
    let (mut requested, mut histories) = (VecDeque::new(), BTreeMap::<i64, History>::new());
    let mut tick = tokio::time::interval(Duration::from_millis(25));
    let give_up = Instant::now() + 3 * PATIENCE;
    let is_done = |history: &History| history.is_canceled || history.complete >= last.get();
    while last.get() == 0 || !requested.is_empty() || !histories.values().all(is_done) {
        assert!(Instant::now() < give_up, "no progress up to {}", last.get());
        let response = tokio::select! {
            response = stream.responses.next() => response.expect("no end").unwrap(),
            _ = tick.tick() => {
                let live: Vec<i64> = histories.iter().filter(|(_, one)| !one.is_canceled).map(|(id, _)| *id).collect();
                if last.get() != 0 || rng.chance(400) {
                    stream.request_progress();
                } else if live.len() + requested.len() < 4 {
                    requested.push_back(request(&mut rng, written.get()));
                    stream.create(requested.back().unwrap().clone());
                } else if !live.is_empty() && rng.chance(150) {
                    stream.cancel(*rng.pick(&live));
                }
                continue;
            }
        };
        let (id, at) = (response.watch_id, response.header.unwrap().revision);
        if response.created {
            let mut request: pb::WatchCreateRequest = requested.pop_front().unwrap();
            request.start_revision = if request.start_revision == 0 { at + 1 } else { request.start_revision };
            assert_eq!((id, response.canceled), (histories.len() as i64, false));
            let complete = request.start_revision - 1;
            histories.insert(id, History { request, events: Vec::new(), complete, is_canceled: false });
            continue;
        }
        for (_, history) in histories.iter_mut().filter(|(own, one)| **own == id || id == -1 && !one.is_canceled) {
            assert!(!history.is_canceled, "a response after the cancellation");
            history.is_canceled = response.canceled;
            if let (Some(first), Some(last)) = (response.events.first(), response.events.last()) {
                assert!(revision(first) > history.complete, "an event is repeated, or behind its progress");
                history.complete = revision(last);
                history.events.extend_from_slice(&response.events);
            } else if !response.canceled {
                assert!(at >= history.complete, "progress goes back");
                history.complete = at;
            }
        }
    }
    histories.into_values().collect()
}

async fn write(client: &Client, rng: &mut Rng, written: &Cell<i64>) {
    let mut operations: Vec<pb::RequestOp> = Vec::new();
    for key in KEYS {
        match rng.below(6) {
            0 => operations.push(Delete::new(key).into()),
            1 | 2 => operations.push(Put::new(key, rng.next_u64().to_string()).into()),
            _ => {}
        }
    }
    // A write fails when its member is killed, and waits long for a leader that has been.
    if let Ok(done) = client.with_timeout(Some(Duration::from_millis(500))).txn().then(operations).await {
        written.set(done.header.unwrap().revision);
    }
    tokio::time::sleep(Duration::from_millis(2)).await;
}

async fn compare(seed: u64) {
    let flags = ["--watch-progress-notify-interval=200ms", "--heartbeat-interval=50", "--election-timeout=500"];
    let (mut cluster, _dir) = members(3, &flags);
    let proxy = Proxy::start(&cluster.endpoints(), &[]);
    let (written, last) = (Rc::new(Cell::new(1)), Rc::new(Cell::new(0)));
    let spawn = |n| spawn_local(watch(proxy.address.clone(), Rng::new(seed + n), written.clone(), last.clone()));
    let clients: Vec<_> = (1..=CLIENTS).map(spawn).collect();
    let (writer, mut rng) = (client(&proxy.address).await, Rng::new(seed));
    for member in 0..3 {
        for count in 0..WRITES_PER_MEMBER {
            write(&writer, &mut rng, &written).await;
            if count == WRITES_PER_MEMBER / 2 {
                cluster.kill_one(member);
            }
        }
        let restart = move || cluster.spawn_one(member).and_then(|()| cluster.wait_one(member)).map(|()| cluster);
        cluster = spawn_blocking(restart).await.unwrap().unwrap();
    }
    // Beyond all start revisions, and with an event for every kind of request.
    let mut end = 0;
    for _ in 0..6 {
        until("a write", async || writer.put("k/a", "").await.is_ok()).await;
        end = writer.delete("k/a").await.unwrap().header.unwrap().revision;
    }
    last.set(end);

    let (direct, mut compared) = (Wire::to(cluster.client(0)), 0);
    for client in clients {
        for History { request, events, complete, .. } in client.await.unwrap() {
            // The last revision has an event for every watcher that has started by then.
            let (mut stream, mut expected) = (direct.watching(request.clone()).await, Vec::new());
            while expected.last().map_or(request.start_revision - 1, revision) < complete.min(end) {
                expected.extend(stream.next().await.unwrap().events);
            }
            expected.retain(|event| revision(event) <= complete);
            assert_eq!(events, expected, "{request:?}");
            compared += events.len();
        }
    }
    let merged = proxy.metric("etcd_grpc_proxy_events_coalescing_total");
    println!("{compared} events compared, {merged} responses merged");
    assert!(compared > 0 && merged > 0);
    proxy.wait_for_metric("dolmen_grpc_proxy_upstream_watchers", 0).await;
}

#[tokio::test]
async fn watches_through_the_proxy_equal_direct_ones() {
    let seed = RealClock::unix_millis();
    println!("seed {seed}");
    LocalSet::new().run_until(compare(seed)).await;
}
