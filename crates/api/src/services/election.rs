//! Elections: the first key in a wait queue is the leader's, and its value is what the leader proclaims.

use bytes::Bytes;
use dolmen_proto::etcdserverpb::range_request::SortOrder;
use dolmen_proto::etcdserverpb::request_op::Request as Op;
use dolmen_proto::etcdserverpb::{RangeRequest, ResponseHeader, WatchCreateRequest};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_proto::mvccpb::event::EventType;
use dolmen_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use dolmen_types::LeaseId;

use crate::codec::answer::{Answer, Answers};
use crate::codec::decode::decode;
use crate::request::call::Call;
use crate::services::wait_queue::{self, QueueEntry};
use crate::services::watch::Watcher;
use crate::status::{Code, Status};

/// etcd's errors, which have neither a code nor the usual prefix.
const MISSING_LEADER: Status = Status::new(Code::Unknown, "\"leader\" field must be provided");
const NOT_LEADER: Status = Status::new(Code::Unknown, "election: not leader");
const NO_LEADER: Status = Status::new(Code::Unknown, "election: no leader");

/// Enters an election and responds once it is won.
///
/// # Errors
/// An unknown lease; a key that was deleted while waiting; the call's deadline; a failure to commit or apply the entry.
pub async fn campaign(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let CampaignRequest { name, lease, value } = decode(message)?;
    let lease = wait_queue::lease(call, lease).await?;
    let key = wait_queue::key(&name, lease);
    let mut txn = wait_queue::if_created(&key, 0, wait_queue::put(&key, &value, lease));
    txn.failure = vec![wait_queue::op(Op::RequestRange(wait_queue::get(&key)))];
    let txn = wait_queue::txn(call, &txn).await?;
    let entry = QueueEntry::taken(call, key.clone(), &txn).await?;
    let leader = LeaderKey { name, key, rev: entry.created, lease: lease.get() };
    // The lease already has a key in the queue, with another value.
    if wait_queue::found(&txn, 0).is_some_and(|kv| kv.value != value) {
        proclaimed(call, &leader, lease, &value).await?;
    }
    entry.wait(&leader.name, NOT_LEADER).await?;
    entry.keep();
    Ok(Answer::new(&CampaignResponse { header: txn.header, leader: Some(leader) }))
}

/// Changes the value that a leader proclaims.
///
/// # Errors
/// The key is no longer in the queue; a failure to commit or apply the entry.
pub async fn proclaim(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let ProclaimRequest { leader, value } = decode(message)?;
    let leader = leader.ok_or(MISSING_LEADER)?;
    let lease = wait_queue::lease(call, leader.lease).await?;
    Ok(Answer::new(&proclaimed(call, &leader, lease, &value).await?))
}

async fn proclaimed(
    call: &Call,
    leader: &LeaderKey,
    lease: LeaseId,
    value: &Bytes,
) -> Result<ProclaimResponse, Status> {
    let put = wait_queue::put(&leader.key, value, lease);
    let txn = wait_queue::txn(call, &wait_queue::if_created(&leader.key, leader.rev, put)).await?;
    if txn.succeeded { Ok(ProclaimResponse { header: txn.header }) } else { Err(NOT_LEADER) }
}

/// Gives up leadership or the candidacy.
///
/// # Errors
/// A failure to commit or apply the entry. Resigning without being in the queue succeeds.
pub async fn resign(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let leader = decode::<ResignRequest>(message)?.leader.ok_or(MISSING_LEADER)?;
    let txn = wait_queue::txn(call, &wait_queue::if_created(&leader.key, leader.rev, wait_queue::delete(&leader.key)))
        .await?;
    Ok(Answer::new(&ResignResponse { header: txn.header }))
}

/// Returns the leader's key and value.
///
/// # Errors
/// There is no leader; no quorum confirmed the read in time.
pub async fn leader(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let LeaderRequest { name } = decode(message)?;
    let first = wait_queue::range(call, &wait_queue::one_of(&name, SortOrder::Ascend)).await?;
    let kv = first.kvs.into_iter().next().ok_or(NO_LEADER)?;
    Ok(Answer::new(&LeaderResponse { header: first.header, kv: Some(kv) }))
}

/// Reports the current leader and its value, then each change of either.
///
/// # Errors
/// No quorum confirmed the read in time; the end of the watcher.
pub async fn observe(call: &Call, message: Bytes, answers: &Answers) -> Result<(), Status> {
    let LeaderRequest { name } = decode(message)?;
    loop {
        let first = wait_queue::one_of(&name, SortOrder::Ascend);
        let found = wait_queue::range(call, &first).await?;
        let revision = found.header.map_or(0, |header| header.revision);
        let (header, kv, revision) = match found.kvs.into_iter().next() {
            Some(kv) => (found.header, kv, revision),
            None => wait_for_first_key(call, first, revision).await?,
        };
        let own = WatchCreateRequest { key: kv.key.clone(), start_revision: revision + 1, ..Default::default() };
        answers.send(Answer::new(&LeaderResponse { header, kv: Some(kv) })).await?;
        let mut watcher = Watcher::start(call, own).await?;
        let mut leads = true;
        while leads {
            let watched = watcher.next().await?;
            for event in watched.events {
                leads = event.r#type == EventType::Put as i32;
                if !leads {
                    break;
                }
                answers.send(Answer::new(&LeaderResponse { header: watched.header, kv: event.kv })).await?;
            }
        }
    }
}

/// Waits for the first key in a queue that was empty at `revision`; returns the revision at which it was created.
async fn wait_for_first_key(
    call: &Call,
    queue: RangeRequest,
    revision: i64,
) -> Result<(Option<ResponseHeader>, KeyValue, i64), Status> {
    let RangeRequest { key, range_end, .. } = queue;
    let any = WatchCreateRequest { key, range_end, start_revision: revision + 1, ..Default::default() };
    let mut watcher = Watcher::start(call, any).await?;
    loop {
        let watched = watcher.next().await?;
        let mut puts = watched.events.into_iter().filter(|event| event.r#type == EventType::Put as i32);
        if let Some(kv) = puts.find_map(|event| event.kv) {
            let revision = kv.mod_revision;
            return Ok((watched.header.map(|header| ResponseHeader { revision, ..header }), kv, revision));
        }
    }
}
