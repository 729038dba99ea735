//! Lease renewals and observed elections: each has a call of its own upstream, which is opened again when it is lost.

use std::collections::VecDeque;

use bytes::Bytes;
use dolmen_client::{Forwarder, Requests, Streaming};
use dolmen_grpc::Status;
use dolmen_grpc::body::Emitter;
use dolmen_grpc::frame::MessageReader;
use dolmen_proto::etcdserverpb::LeaseKeepAliveRequest;
use dolmen_proto::v3electionpb::{LeaderRequest, LeaderResponse};
use prost::Message;
use tokio::time::Instant;

use crate::forward::{Call, framed};
use crate::namespace::decode;
use crate::retry::{Backoff, CLOSED};
use crate::upstream::{next_held, status};

/// A client's renewals are no longer read while this many are unanswered.
const MAX_RENEWALS: usize = 128;

async fn open<Q: Message>(call: &Call) -> Result<(Requests<Q>, Streaming<()>), Status> {
    call.upstream.forwarder().duplex(call.method.path, &call.metadata, call.deadline).await.map_err(status)
}

/// Forwards the renewals of leases. Those that a lost call has not answered are sent again, which does no harm.
pub async fn keep_alive(call: &Call, mut requests: MessageReader, emitter: &Emitter) -> Result<(), Status> {
    let (mut unanswered, mut is_open) = (VecDeque::<LeaseKeepAliveRequest>::new(), true);
    let (mut backoff, mut hold) = (Backoff::default(), call.upstream.budget.hold());
    loop {
        let ((renewals, mut responses), began) = (open(call).await?, Instant::now());
        unanswered.iter().try_for_each(|renewal| renewals.send(renewal)).map_err(status)?;
        let mut renewals = is_open.then_some(renewals);
        let error = loop {
            tokio::select! {
                request = requests.next(), if is_open && unanswered.len() < MAX_RENEWALS => {
                    if let (Some(request), Some(renewals)) = (request?, &renewals) {
                        let renewal = decode(request)?;
                        // If the call has ended, its responses say why.
                        let _ended = renewals.send(&renewal);
                        unanswered.push_back(renewal);
                    } else {
                        (renewals, is_open) = (None, false);
                    }
                }
                response = next_held(&mut responses, &mut hold, 0) => match response {
                    Ok(Some(response)) => {
                        unanswered.pop_front();
                        backoff = Backoff::default();
                        emitter.send(framed(&response)).await;
                    }
                    Ok(None) => return Ok(()),
                    Err(error) => break error,
                }
            }
        };
        backoff.wait(began, error).await?;
    }
}

/// Forwards the leaders of an election. A new call begins with the current one, which the client may have already.
pub async fn observe(call: &Call, request: Bytes, emitter: &Emitter) -> Result<(), Status> {
    let request: LeaderRequest = decode(call.add_namespace(request)?)?;
    let (mut backoff, mut last) = (Backoff::default(), None::<(Vec<u8>, i64)>);
    loop {
        let ((requests, mut responses), began) = (open(call).await?, Instant::now());
        requests.send(&request).map_err(status)?;
        drop(requests);
        let error = loop {
            let mut hold = call.upstream.budget.hold();
            let response = match next_held(&mut responses, &mut hold, Forwarder::WINDOW).await {
                Ok(Some(response)) => response,
                // etcd ends the call without an error when its read fails, whether for lack of permission or of a leader.
                Ok(None) if last.is_some() || !backoff.pause().is_zero() => break CLOSED,
                Ok(None) => return Ok(()),
                Err(error) => break error,
            };
            backoff = Backoff::default();
            let leader = decode::<LeaderResponse>(response.clone())?.kv.map(|kv| (kv.key.to_vec(), kv.mod_revision));
            if leader != last {
                last = leader;
                emitter.send(framed(&call.remove_namespace(response)?)).await;
            }
        };
        backoff.wait(began, error).await?;
    }
}
