//! The task of a feed: one `Watch` call upstream, whose responses go to the hub as they arrive.

use std::sync::Arc;
use std::time::Duration;

use dolmen_client::{Error, text};
use dolmen_grpc::Code;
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
use crate::namespace::Leave as _;
use crate::upstream::status;

/// Pause before a lost feed is opened again. It doubles with each failure in a row, this many times.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const DOUBLINGS: u32 = 7;
/// A member ignores progress requests while the watcher catches up. They are repeated at this interval, this many times.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_REPEATS: u32 = 20;
/// Responses that are distributed before the clients' connections get their turn.
const TURN: u32 = 16;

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
    match follow(&watches, &opening, &progress_wanted).await {
        Err(error) if !is_transient(&error, opening.failures) => {
            watches.with(|hub| hub.failed(opening.feed, &status(error)));
        }
        ended => {
            tracing::debug!(error = ended.err().map(tracing::field::display), "lost an upstream watcher");
            watches.with(|hub| hub.lost(opening.feed));
        }
    }
}

/// Whether another attempt may succeed. A client that requires a leader wants to know that there is none.
fn is_transient(error: &Error, failures: u32) -> bool {
    if error.is(text::NOT_SUPPORTED_FOR_LEARNER) {
        return failures < DOUBLINGS;
    }
    error.code() == Code::Unavailable && !error.is(text::NO_LEADER)
}

/// Runs the call until it ends.
async fn follow(watches: &Arc<Watches>, opening: &Opening, progress_wanted: &Notify) -> Result<(), Error> {
    let Opening { feed, query, start_revision, .. } = opening;
    let metadata: HeaderMap = query.identity.iter().cloned().collect();
    let (requests, mut responses) = watches.upstream.forwarder().duplex(WATCH, &metadata, None).await?;
    let send = |request| requests.send(&WatchRequest { request_union: Some(request) });
    send(RequestUnion::CreateRequest(WatchCreateRequest { start_revision: *start_revision, ..query.request.clone() }))?;
    let (mut fragments, mut count) = (Vec::new(), 0u32);
    // While a progress request is unanswered: when it is repeated. There is one at a time, for all who wait.
    let (mut repeat_at, mut repeats) = (None, 0);
    loop {
        let asks = tokio::select! {
            response = responses.next() => {
                let Some(response) = response else { return Ok(()) };
                if receive(watches, *feed, response?, &mut fragments) {
                    repeat_at = None;
                }
                count = count.wrapping_add(1);
                if count.is_multiple_of(TURN) {
                    tokio::task::yield_now().await;
                }
                false
            }
            // Not before the creation is confirmed: etcd may then answer ahead of the first events.
            () = progress_wanted.notified(), if count > 0 && repeat_at.is_none() => {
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
