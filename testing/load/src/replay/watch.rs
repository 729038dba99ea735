//! The watch that feeds an API server's cache of one resource.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dolmen_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use h2::SendStream;
use tokio::sync::watch::{Receiver, Sender, channel};
use tokio::time::timeout;

use super::skim::Skimmer;
use super::tally::Tally;
use crate::grpc::{self, Body, Connection, Failure};

/// An API server asks for progress at this interval, this many times, and then reads from the store instead.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_REQUESTS: usize = 30;

pub struct Watch {
    requests: RefCell<SendStream<Bytes>>,
    /// The revision up to which the cache is complete.
    reached: Receiver<i64>,
}

impl Watch {
    /// Creates the watch on a stream of its own. A task reports its events to `tally`, and its end as a cancellation.
    ///
    /// # Errors
    /// The member rejects the watch.
    pub async fn open(
        mut connection: Connection,
        create: pb::WatchCreateRequest,
        tally: Rc<Tally>,
    ) -> Result<Self, Failure> {
        let (progress, reached) = channel(create.start_revision - 1);
        let method = connection.method("/etcdserverpb.Watch/Watch")?.requiring_leader();
        let (requests, body) = connection.call(&method, framed(RequestUnion::CreateRequest(create)), false).await?;
        let mut responses = Skimmer::new(body);
        let first = responses.watch_response().await?;
        if !first.created || first.canceled {
            return Err(Failure::Answer("the watch was not created".into()));
        }
        tokio::task::spawn_local(async move {
            let Err(failure) = read(responses, &progress, &tally).await;
            tally.cancelled(&format_args!("{}: {failure}", connection.address()));
        });
        Ok(Self { requests: RefCell::new(requests), reached })
    }

    /// Waits until the cache has reached `revision`, asking for progress meanwhile, or until an API server would give up.
    ///
    /// # Errors
    /// The watch has ended.
    pub async fn reach(&self, revision: i64) -> Result<(), Failure> {
        let mut reached = self.reached.clone();
        for _ in 0..PROGRESS_REQUESTS {
            if *reached.borrow() >= revision {
                break;
            }
            let request = framed(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
            self.requests.borrow_mut().send_data(request, false)?;
            if let Ok(Err(_)) = timeout(PROGRESS_INTERVAL, reached.wait_for(|reached| *reached >= revision)).await {
                return Err(Failure::Answer("the watch has ended".into()));
            }
        }
        Ok(())
    }
}

async fn read(
    mut responses: Skimmer<Body>,
    progress: &Sender<i64>,
    tally: &Tally,
) -> Result<std::convert::Infallible, Failure> {
    loop {
        let response = responses.watch_response().await?;
        if response.canceled {
            return Err(Failure::Answer("the server cancelled a watch".into()));
        }
        let (now, mut reached) = (Instant::now(), *progress.borrow());
        tally.received(response.bytes);
        for revision in &response.events {
            // Each transaction changes one key, so this finds repeated events, and progress that came too early.
            if *revision <= reached {
                tally.failed(&format!("a watch at revision {reached} received an event of revision {revision}"));
                continue;
            }
            tally.delivered(*revision, now);
            reached = *revision;
        }
        progress.send_replace(if response.events.is_empty() { reached.max(response.revision) } else { reached });
    }
}

fn framed(request: RequestUnion) -> Bytes {
    grpc::framed(&pb::WatchRequest { request_union: Some(request) }).freeze()
}
