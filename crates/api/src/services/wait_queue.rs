//! A queue of keys: the basis of locks and elections.
//!
//! Each participant puts the key `NAME/LEASE` (the lease in hexadecimal), which is attached to the lease. The key that
//! was created first is at the front; each of the others waits until the key before it is deleted. etcd's client
//! library maintains the same queues by itself, and both kinds of participants can share one.
//!
//! The server keeps no state for a queue except the waiting calls, which have a watcher each. A call that ends before
//! its key reaches the front deletes its key.

use bytes::Bytes;
use dolmen_auth::Identity;
use dolmen_grpc::within;
use dolmen_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use dolmen_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use dolmen_proto::etcdserverpb::request_op::Request as Op;
use dolmen_proto::etcdserverpb::response_op::Response as OpResponse;
use dolmen_proto::etcdserverpb::watch_create_request::FilterType;
use dolmen_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse, PutRequest, RangeRequest, RangeResponse,
    RequestOp, ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest,
};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_types::LeaseId;
use prost::Message;

use crate::codec::answer::Answer;
use crate::codec::decode::decode;
use crate::codec::encode::Command;
use crate::request::call::Call;
use crate::services::watch::Watcher;
use crate::services::{kv, lease};
use crate::state::server::unexpected_reply;
use crate::status::{self, Code, Status};

/// TTL in seconds of a lease that is created because the caller gave none.
const TTL: i64 = 60;

/// A key in a queue. Dropping it deletes the key, unless [`QueueEntry::keep`] was called.
pub struct QueueEntry<'a> {
    call: &'a Call,
    who: Option<Identity>,
    pub key: Bytes,
    /// The revision at which the key was created; keys with a lower one are before it.
    pub created: i64,
    kept: bool,
}

impl<'a> QueueEntry<'a> {
    /// Wraps a key that the transaction `txn` has created or found.
    pub async fn taken(call: &'a Call, key: Bytes, txn: &TxnResponse) -> Result<Self, Status> {
        let created = match found(txn, 0) {
            Some(kv) if !txn.succeeded => kv.create_revision,
            _ => txn.header.as_ref().map_or(0, |header| header.revision),
        };
        Ok(Self { call, who: call.identify().await?, key, created, kept: false })
    }

    /// Waits until this key is at the front of the queue, and returns the header of the read that saw it there.
    ///
    /// # Errors
    /// `lost`, if the key was deleted meanwhile; the call's deadline; the server is stopping.
    pub async fn wait(&self, name: &[u8], lost: Status) -> Result<Option<ResponseHeader>, Status> {
        self.wait_for_earlier_keys(name).await?;
        // The lease may have ended, or another call with the same lease may have left the queue. A key that was created
        // again since then has a later position.
        let own = range(self.call, &get(&self.key)).await?;
        if own.kvs.first().is_some_and(|kv| kv.create_revision == self.created) { Ok(own.header) } else { Err(lost) }
    }

    async fn wait_for_earlier_keys(&self, name: &[u8]) -> Result<(), Status> {
        let mut stopping = self.call.local.server.stopping.clone();
        let turn = async {
            loop {
                let mut before = one_of(name, SortOrder::Descend);
                before.max_create_revision = self.created - 1;
                let found = range(self.call, &before).await?;
                let Some(kv) = found.kvs.first() else { return Ok(()) };
                let revision = found.header.map_or(0, |header| header.revision);
                match wait_for_deletion(self.call, &kv.key, revision).await {
                    // The revision was compacted in the meantime: look again.
                    Err(status) if status == status::COMPACTED => {}
                    result => result?,
                }
            }
        };
        tokio::select! {
            result = within(self.call.deadline, status::DEADLINE_EXCEEDED, turn) => result?,
            _ = stopping.wait_for(|stopping| *stopping) => Err(status::STOPPED),
        }
    }

    /// Leaves the key in the queue until its lease ends.
    pub fn keep(mut self) {
        self.kept = true;
    }
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        if self.kept {
            return;
        }
        let local = &self.call.local;
        let who = self.who.take().map(|who| Identity { revision: local.node().auth().revision(), ..who });
        let txn = if_created(&self.key, self.created, delete(&self.key));
        // If this proposal is lost, the key is deleted with its lease.
        local.propose_detached(Command::Txn, &txn, who.as_ref());
    }
}

/// The lease for the key: the given one, or a new one if it is 0.
pub async fn lease(call: &Call, given: i64) -> Result<LeaseId, Status> {
    if let Some(given) = LeaseId::new(given) {
        return Ok(given);
    }
    let request = LeaseGrantRequest { ttl: TTL, id: 0 };
    let granted: LeaseGrantResponse = read(lease::grant(call, request.encode_to_vec().into()).await)?;
    Ok(LeaseId::new(granted.id).expect("no lease is granted without an id"))
}

/// The key of `lease` in the queue `name`.
pub fn key(name: &[u8], lease: LeaseId) -> Bytes {
    // Formatted like a negative number in Go, because etcd's own client may be in the same queue.
    let sign = if lease.get() < 0 { "-" } else { "" };
    [name, b"/", format!("{sign}{:x}", lease.get().unsigned_abs()).as_bytes()].concat().into()
}

/// A request for the key in the queue `name` that was created first or last.
pub fn one_of(name: &[u8], order: SortOrder) -> RangeRequest {
    RangeRequest {
        key: [name, b"/"].concat().into(),
        // The byte after `/`.
        range_end: [name, b"0"].concat().into(),
        limit: 1,
        sort_order: order as i32,
        sort_target: SortTarget::Create as i32,
        ..Default::default()
    }
}

/// A transaction that does `then` if `key` was created at `revision`; 0: if it does not exist.
pub fn if_created(key: &Bytes, revision: i64, then: Op) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Default::default()
    };
    TxnRequest { compare: vec![compare], success: vec![op(then)], failure: Vec::new() }
}

/// Wraps an operation for a transaction.
pub fn op(request: Op) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// An operation that puts a key with a lease.
pub fn put(key: &Bytes, value: &Bytes, lease: LeaseId) -> Op {
    Op::RequestPut(PutRequest { key: key.clone(), value: value.clone(), lease: lease.get(), ..Default::default() })
}

/// A request for a single key.
pub fn get(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..Default::default() }
}

/// An operation that deletes a key.
pub fn delete(key: &Bytes) -> Op {
    Op::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() })
}

/// The first key in the result of operation `index`, which must be a range.
pub fn found(txn: &TxnResponse, index: usize) -> Option<&KeyValue> {
    match &txn.responses.get(index)?.response {
        Some(OpResponse::ResponseRange(range)) => range.kvs.first(),
        _ => None,
    }
}

/// Runs a transaction with the caller's permissions; errors as for [`read`].
pub async fn txn(call: &Call, request: &TxnRequest) -> Result<TxnResponse, Status> {
    read(kv::txn(call, request.encode_to_vec().into()).await)
}

/// Reads a range with the caller's permissions; errors as for [`read`].
pub async fn range(call: &Call, request: &RangeRequest) -> Result<RangeResponse, Status> {
    read(kv::range(call, request.encode_to_vec().into()).await)
}

/// Decodes the response of another service. Errors get the code `Unknown`: in etcd these services are clients of the
/// others, and the code is lost on the way.
pub fn read<M: Message + Default>(answer: Result<Answer, Status>) -> Result<M, Status> {
    match answer {
        Ok(answer) => decode(answer.into_message()).map_err(|_| unexpected_reply()),
        Err(status) if status.message.starts_with("etcdserver: ") => Err(Status { code: Code::Unknown, ..status }),
        Err(status) => Err(status),
    }
}

/// Waits until `key`, which existed at `revision`, is deleted.
async fn wait_for_deletion(call: &Call, key: &Bytes, revision: i64) -> Result<(), Status> {
    let filters = vec![FilterType::Noput as i32];
    let request = WatchCreateRequest { key: key.clone(), start_revision: revision, filters, ..Default::default() };
    let mut watcher = Watcher::start(call, request).await?;
    while watcher.next().await?.events.is_empty() {}
    Ok(())
}
