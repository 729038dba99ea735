//! Leases. Grants and revocations go through the log. Only the leader knows how much time a lease has left, so other
//! requests go to the node if it leads, and to the leader's peer URL otherwise.

use std::time::Duration;

use bytes::Bytes;
use dolmen_auth::Access;
use dolmen_grpc::frame::MessageReader;
use dolmen_grpc::within;
use dolmen_machine::ApplyError;
use dolmen_node::{Reply, Request, RequestError, TimeToLive};
use dolmen_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use dolmen_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use dolmen_types::{LeaseId, MemberId};
use prost::Message;
use tokio::time::Instant;

use crate::codec::answer::{Answer, Answers};
use crate::codec::decode::decode;
use crate::request::call::Call;
use crate::request::propose::{admit, replicate};
use crate::request::refusals;
use crate::request::relay;
use crate::state::server::{Local, refusal};
use crate::status::{self, Status};

/// Time between two attempts to reach a leader.
const RETRY: Duration = Duration::from_millis(50);
/// Number of a lease's keys that are listed on the caller's thread, which takes a millisecond; a helper lists more.
pub const MAX_INLINE_KEYS: usize = 8 * 1024;
/// Bytes of another member's response that are decoded on the caller's thread: about [`MAX_INLINE_KEYS`] keys.
const MAX_INLINE_RESPONSE: usize = 128 * 1024;
/// Interval for checking whether the member that was asked still leads.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Grants a lease.
///
/// # Errors
/// No space left, or a failure to commit or apply the entry.
pub async fn grant(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let mut request: LeaseGrantRequest = decode(message)?;
    admit(call, &request).await?;
    while request.id == 0 {
        // Positive, because clients print it in hexadecimal and expect that.
        request.id = (call.local.node().next_id() & i64::MAX as u64) as i64;
    }
    replicate(call, request).await
}

/// Lists all leases; without a quorum, those that this member knows.
///
/// # Errors
/// The server is stopping.
pub async fn leases(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let _: LeaseLeasesRequest = decode(message)?;
    call.may_on_lease(None, Access::Read).await?;
    if let Some(answer) = relay::ask(call, Bytes::new()).await? {
        return Ok(answer);
    }
    let local = &*call.local;
    local.try_read_index().await;
    let answer = local.mailbox.call(local.node(), Request::Leases);
    let ids = match within(call.deadline, status::DEADLINE_EXCEEDED, answer).await? {
        Reply::Leases(ids) => ids,
        other => return Err(refusal(other)),
    };
    let leases = ids.iter().map(|id| LeaseStatus { id: id.get() }).collect();
    Ok(Answer::new(&LeaseLeasesResponse { header: Some(local.header(0)), leases }))
}

/// Returns the remaining time of a lease, and its keys on request. For an unknown lease, the TTL is -1.
///
/// # Errors
/// No leader reached in time.
pub async fn time_to_live(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let local = &*call.local;
    let request: LeaseTimeToLiveRequest = decode(message)?;
    let mut response = match LeaseId::new(request.id) {
        None => LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..Default::default() },
        Some(id) => {
            if request.keys {
                call.may_on_lease(Some(id), Access::Read).await?;
            }
            if local.node().mirrors() {
                // Only etcd knows the deadline. Its keys may differ from those just checked, so the relay checks
                // permissions again.
                return relay::send(call, request.encode_to_vec().into()).await;
            }
            let ask = ask_time_to_live(local, id, request.keys);
            within(call.deadline, status::DEADLINE_EXCEEDED, ask).await??
        }
    };
    // A forwarded response has no header or an empty one.
    response.header = Some(local.header(0));
    local.offload_if(response.keys.len() > MAX_INLINE_KEYS, move || Answer::new(&response)).await
}

/// Converts the node's information about a lease to a response without a header.
///
/// # Errors
/// Too many jobs are waiting for helpers, or the server is stopping.
pub async fn time_left(
    local: &Local,
    id: LeaseId,
    found: Option<TimeToLive>,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let id = id.get();
    let Some(found) = found else { return Ok(LeaseTimeToLiveResponse { id, ttl: -1, ..Default::default() }) };
    let long = found.keys.len() > MAX_INLINE_KEYS;
    let list = move || LeaseTimeToLiveResponse {
        header: None,
        id,
        ttl: found.ttl,
        granted_ttl: found.granted_ttl,
        keys: found.keys.iter().cloned().collect(),
    };
    local.offload_if(long, list).await
}

async fn ask_time_to_live(local: &Local, id: LeaseId, keys: bool) -> Result<LeaseTimeToLiveResponse, Status> {
    let request = LeaseTimeToLiveRequest { id: id.get(), keys };
    let give_up = Instant::now() + local.config().request_timeout;
    loop {
        let leader = match local.mailbox.call(local.node(), Request::LeaseTimeToLive { id, keys }).await {
            Reply::LeaseTimeToLive(Err(RequestError::NotLeader { leader })) => leader,
            Reply::LeaseTimeToLive(found) => return time_left(local, id, found.map_err(status::of)?).await,
            other => return Err(refusal(other)),
        };
        let body = LeaseInternalRequest { lease_time_to_live_request: Some(request) }.encode_to_vec().into();
        match forward(local, leader, "/leases/internal", body, give_up).await {
            Forwarded::Answer(body) => {
                let answer = local
                    .offload_if(body.len() > MAX_INLINE_RESPONSE, move || LeaseInternalResponse::decode(body))
                    .await?;
                let answer = answer.ok().and_then(|answer| answer.lease_time_to_live_response);
                if let Some(answer) = answer.filter(|answer| answer.id == id.get()) {
                    return Ok(answer);
                }
            }
            Forwarded::NotFound => return time_left(local, id, None).await,
            Forwarded::Retry => {}
        }
        retry(give_up).await.map_err(status::of)?;
    }
}

/// Renews a lease, here or at the leader, and returns its TTL; 0 if it is unknown or has expired.
///
/// # Errors
/// No leader reached in time.
pub async fn renew(local: &Local, id: LeaseId) -> Result<i64, RequestError> {
    if local.node().mirrors() {
        return Err(RequestError::Learner);
    }
    // On the leader, most renewals only extend a deadline, which does not involve the node.
    if let Some(ttl) = local.node().renew_lease(id) {
        return Ok(ttl);
    }
    let give_up = Instant::now() + local.config().request_timeout;
    loop {
        let status = local.node().status();
        let leader = if status.leader.is_some() && !status.is_leader() {
            status.leader
        } else {
            match local.mailbox.call(local.node(), Request::LeaseRenew { id }).await {
                Reply::LeaseRenewed(Err(RequestError::NotLeader { leader })) => leader,
                Reply::LeaseRenewed(Err(RequestError::Apply(ApplyError::LeaseNotFound))) => return Ok(0),
                Reply::LeaseRenewed(result) => return result,
                _ => return Err(RequestError::Stopped),
            }
        };
        let body = LeaseKeepAliveRequest { id: id.get() }.encode_to_vec().into();
        match forward(local, leader, "/leases", body, give_up).await {
            Forwarded::Answer(body) => {
                let answer = LeaseKeepAliveResponse::decode(body).ok();
                if let Some(answer) = answer.filter(|answer| answer.id == id.get()) {
                    return Ok(answer.ttl);
                }
            }
            Forwarded::NotFound => return Ok(0),
            Forwarded::Retry => {}
        }
        retry(give_up).await?;
    }
}

enum Forwarded {
    Answer(Bytes),
    NotFound,
    /// There is no leader, no connection, or the member does not lead: worth another attempt.
    Retry,
}

async fn forward(
    local: &Local,
    leader: Option<MemberId>,
    path: &'static str,
    body: Bytes,
    give_up: Instant,
) -> Forwarded {
    // A newly elected leader does not track remaining times yet.
    let own = local.node().status().member_id;
    let Some(leader) = leader.filter(|leader| *leader != own) else { return Forwarded::Retry };
    let members = local.node().members();
    let Some(member) = members.members.get(&leader) else { return Forwarded::Retry };
    let forwarder = &local.server.forwarder;
    let mut post = match path {
        "/leases" => forwarder.renew(local.mailbox.runtime(), leader, &member.peer_urls, body),
        path => forwarder.post(leader, &member.peer_urls, path, body),
    };
    // A frozen leader keeps its connections open without responding, while another may already have been elected.
    let has_changed = || local.node().status().leader != Some(leader);
    loop {
        let next_poll = give_up.min(Instant::now() + LEADER_POLL_INTERVAL);
        match tokio::time::timeout_at(next_poll, &mut post).await {
            Ok(Ok((200, body))) => return Forwarded::Answer(body),
            Ok(Ok((404, _))) => return Forwarded::NotFound,
            Err(_late) if next_poll < give_up && !has_changed() => {}
            _ => return Forwarded::Retry,
        }
    }
}

async fn retry(give_up: Instant) -> Result<(), RequestError> {
    if Instant::now() + RETRY >= give_up {
        return Err(RequestError::Timeout);
    }
    tokio::time::sleep(RETRY).await;
    Ok(())
}

/// Renews leases until the client closes the stream: one response for each request, in order.
///
/// # Errors
/// A broken stream, or no leader reached in time.
pub async fn keep_alive(call: &Call, mut requests: MessageReader, answers: &Answers) -> Result<(), Status> {
    let local = &*call.local;
    while let Some(message) = requests.next().await? {
        answers.received(message.len() as u64);
        let request: LeaseKeepAliveRequest = decode(message)?;
        let id = LeaseId::new(request.id);
        match id {
            Some(_) => call.may_on_lease(id, Access::Write).await?,
            None => call.is_known().await?,
        }
        // Must precede the renewal: a later revision could be one at which the lease no longer exists.
        let header = Some(local.header(0));
        let ttl = match id {
            Some(id) => renew(local, id).await.map_err(status::of)?,
            None => 0,
        };
        if ttl == 0 {
            refusals::record_in_stream(call, &[], &status::LEASE_NOT_FOUND);
        }
        answers.send(Answer::new(&LeaseKeepAliveResponse { header, id: request.id, ttl })).await?;
    }
    Ok(())
}
