//! The task of a `Watch` call upstream: it sends what the multiplexer asks for, and passes on responses as they arrive.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dolmen_client::{Requests, Streaming};
use dolmen_grpc::{Code, Status};
use dolmen_proto::etcdserverpb::{WatchRequest, WatchResponse};
use http::HeaderMap;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use super::Watches;
use super::mux::{CallId, End};
use crate::methods::WATCH;
use crate::namespace::{RemoveNamespace as _, decode};
use crate::retry::CLOSED;
use crate::upstream::{next_held, status};

/// The number of responses after which the task yields, so that the tasks of client connections can run.
const TURN: u64 = 16;

/// Dropping it cancels the call.
pub struct Task {
    handle: AbortHandle,
    has_requests: Arc<Notify>,
}

impl Task {
    pub fn spawn(watches: Arc<Watches>, call: CallId, metadata: HeaderMap, pause: Duration) -> Self {
        let has_requests = Arc::new(Notify::new());
        let handle = tokio::spawn(run(watches, call, metadata, pause, has_requests.clone())).abort_handle();
        Self { handle, has_requests }
    }

    pub fn wake(&self) {
        self.has_requests.notify_one();
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

async fn run(watches: Arc<Watches>, call: CallId, metadata: HeaderMap, pause: Duration, has_requests: Arc<Notify>) {
    if !pause.is_zero() {
        sleep(pause).await;
    }
    let opened = watches.upstream.forwarder().duplex(WATCH, &metadata, None).await;
    let end = match opened {
        Ok(opened) => End::Status(follow(&watches, call, opened, &has_requests).await.err().unwrap_or(CLOSED)),
        Err(_) => End::Unreachable,
    };
    tracing::debug!(?end, "lost an upstream watch stream");
    watches.with_mux(|mux| mux.ended(call, &end, Instant::now()));
}

/// Runs the call until it ends.
async fn follow(
    watches: &Arc<Watches>,
    call: CallId,
    (requests, mut responses): (Requests<WatchRequest>, Streaming<()>),
    has_requests: &Notify,
) -> Result<(), Status> {
    // The budget counts a response until its events are in the queues.
    let (mut hold, mut fragment_bytes, mut count) = (watches.upstream.budget.hold(), 0, 0u64);
    let mut timer = pin!(sleep(Duration::ZERO));
    loop {
        tokio::select! {
            response = next_held(&mut responses, &mut hold, fragment_bytes) => {
                let Some(response) = response? else { return Ok(()) };
                let mut response: WatchResponse = decode(response)?;
                response.remove_namespace(&watches.upstream.namespace);
                fragment_bytes = watches.with_mux(|mux| mux.receive(call, response));
                hold.set(fragment_bytes)?;
                count += 1;
                if count.is_multiple_of(TURN) {
                    tokio::task::yield_now().await;
                }
                continue;
            }
            () = has_requests.notified() => {}
            () = &mut timer => {}
        }
        let Some((due, again)) = watches.with_mux(|mux| mux.requests(call, Instant::now())) else { return Ok(()) };
        timer.as_mut().reset(again);
        for request in due {
            match requests.send(&WatchRequest { request_union: Some(request) }) {
                Err(error) if error.code() != Code::Unavailable => return Err(status(error)),
                // If the call has ended, its responses say why.
                _ => {}
            }
        }
    }
}
