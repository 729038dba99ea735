//! The task of a feed: one `Watch` call upstream, whose responses go to the hub as they arrive.

use std::sync::Arc;
use std::time::Duration;

use dolmen_client::{Requests, Streaming, text};
use dolmen_grpc::{Code, IN_FLIGHT_EXHAUSTED, Status};
use dolmen_proto::etcdserverpb::watch_request::RequestUnion;
use dolmen_proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use dolmen_proto::mvccpb::Event;
use http::HeaderMap;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::Watches;
use super::hub::{FeedId, NO_WATCHER, Opening};
use super::queue::Batch;
use crate::methods::WATCH;
use crate::namespace::{Leave as _, decode};
use crate::upstream::{next_held, status};

/// Pause before a lost feed is opened again. It doubles with each failure in a row, this many times.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const DOUBLINGS: u32 = 7;
/// Failures in a row after which a lack of memory ends a feed. By then, clients that read nothing have been disconnected.
const MEMORY_FAILURES: u32 = 16;
/// A member ignores progress requests while the watcher catches up. They are repeated at this interval, this many times.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_REPEATS: u32 = 20;
/// Responses that are distributed before the clients' connections get their turn.
const TURN: u64 = 16;

/// etcd's Go client reopens a watch after every other `Unavailable`, and does not tell its caller.
const NO_LEADER: Status = Status::new(Code::Unavailable, text::NO_LEADER);

/// Dropping it cancels the call.
pub struct Task {
    handle: AbortHandle,
    progress_wanted: Arc<Notify>,
}

impl Task {
    pub fn spawn(watches: Arc<Watches>, opening: Opening) -> Self {
        let progress_wanted = Arc::new(Notify::new());
        Self { handle: tokio::spawn(run(watches, opening, progress_wanted.clone())).abort_handle(), progress_wanted }
    }

    pub fn ask_progress(&self) {
        self.progress_wanted.notify_one();
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

async fn run(watches: Arc<Watches>, opening: Opening, progress_wanted: Arc<Notify>) {
    if opening.failures > 0 {
        sleep(FIRST_PAUSE * (1 << opening.failures.min(DOUBLINGS))).await;
    }
    let metadata: HeaderMap = opening.query.identity.iter().cloned().collect();
    let (ended, is_unreachable) = match watches.upstream.forwarder().duplex(WATCH, &metadata, None).await {
        Ok(call) => {
            let mut count = 0;
            let ended = follow(&watches, &opening, call, &progress_wanted, &mut count).await;
            // Something may accept connections in place of a member, such as a load balancer.
            (ended, count == 0 && opening.failures >= DOUBLINGS)
        }
        Err(error) => (Err(status(error)), true),
    };
    let wants_leader = metadata.get("hasleader").is_some_and(|value| value == "true");
    match ended {
        Err(error) if !is_transient(&error, opening.failures) => watches.with(|hub| hub.failed(opening.feed, &error)),
        _ if wants_leader && is_unreachable => watches.with(|hub| hub.failed(opening.feed, &NO_LEADER)),
        ended => {
            // An outage must not use up the attempts for lack of memory, which is likely when everybody catches up after it.
            let most = if ended == Err(IN_FLIGHT_EXHAUSTED) { MEMORY_FAILURES } else { DOUBLINGS };
            tracing::debug!(error = ended.err().map(tracing::field::display), "lost an upstream watcher");
            watches.with(|hub| hub.lost(opening.feed, most));
        }
    }
}

/// Whether another attempt may succeed. A member says that it has no leader only to clients that want to know.
fn is_transient(error: &Status, failures: u32) -> bool {
    if error.message == text::NOT_SUPPORTED_FOR_LEARNER {
        failures < DOUBLINGS
    } else if *error == IN_FLIGHT_EXHAUSTED {
        failures < MEMORY_FAILURES
    } else {
        error.code == Code::Unavailable && *error != NO_LEADER
    }
}

/// Runs the call until it ends, and counts its responses.
async fn follow(
    watches: &Arc<Watches>,
    opening: &Opening,
    (requests, mut responses): (Requests<WatchRequest>, Streaming<()>),
    progress_wanted: &Notify,
    count: &mut u64,
) -> Result<(), Status> {
    let Opening { feed, query, start_revision, .. } = opening;
    let send = |request| requests.send(&WatchRequest { request_union: Some(request) }).map_err(status);
    send(RequestUnion::CreateRequest(WatchCreateRequest { start_revision: *start_revision, ..query.request.clone() }))?;
    // The budget counts a response until its events are in the queues.
    let (mut fragments, mut fragment_bytes, mut hold) = (Vec::new(), 0, watches.upstream.budget.hold());
    // While a progress request is unanswered: when it is repeated. There is one at a time, for all who wait.
    let (mut repeat_at, mut repeats) = (None, 0);
    loop {
        let asks = tokio::select! {
            response = next_held(&mut responses, &mut hold, fragment_bytes) => {
                let Some(response) = response? else { return Ok(()) };
                let len = response.len();
                if receive(watches, *feed, decode(response)?, &mut fragments) {
                    repeat_at = None;
                }
                fragment_bytes = if fragments.is_empty() { 0 } else { fragment_bytes + len };
                hold.set(fragment_bytes)?;
                *count += 1;
                if count.is_multiple_of(TURN) {
                    tokio::task::yield_now().await;
                }
                false
            }
            // Not before the creation is confirmed: etcd may then answer ahead of the first events.
            () = progress_wanted.notified(), if *count > 0 && repeat_at.is_none() => {
                repeats = PROGRESS_REPEATS;
                true
            }
            () = async { sleep_until(repeat_at.unwrap_or_else(Instant::now)).await }, if repeat_at.is_some() => {
                (repeat_at, repeats) = (None, repeats - 1);
                repeats > 0
            }
        };
        if asks && watches.with(|hub| hub.asking(*feed)) {
            // If the call has ended, its responses say why.
            let _ended = send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            repeat_at = Some(Instant::now() + PROGRESS_INTERVAL);
        }
    }
}

/// Passes a response to the hub, or adds it to `fragments`. Returns whether it answers a progress request.
fn receive(watches: &Arc<Watches>, feed: FeedId, mut response: WatchResponse, fragments: &mut Vec<Vec<Event>>) -> bool {
    let header = response.header.unwrap_or_default();
    match (response.created, response.canceled) {
        (true, true) => watches.with(|hub| hub.refused(feed, response)),
        (true, false) => watches.with(|hub| hub.created(feed, header)),
        (false, true) => watches.with(|hub| hub.canceled(feed, &response)),
        (false, false) if response.events.is_empty() => {
            let is_answer = response.watch_id == NO_WATCHER;
            // Between fragments, it would be ahead of their events.
            if fragments.is_empty() {
                watches.with(|hub| hub.progress(feed, header, is_answer));
                return is_answer;
            }
        }
        (false, false) => {
            response.leave(&watches.upstream.namespace);
            fragments.push(response.events);
            if !response.fragment
                && let Some(batch) = Batch::new(response.header, &std::mem::take(fragments), &watches.memory)
            {
                watches.with(|hub| hub.events(feed, &batch));
            }
        }
    }
    false
}
