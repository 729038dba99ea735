//! Locks with the waiting done by the server: the first key in a queue holds the lock.

use bytes::Bytes;
use dolmen_proto::etcdserverpb::range_request::SortOrder;
use dolmen_proto::etcdserverpb::request_op::Request as Op;
use dolmen_proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};
use dolmen_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use prost::Message;

use crate::codec::answer::Answer;
use crate::codec::decode::decode;
use crate::request::call::Call;
use crate::request::propose::propose;
use crate::services::wait_queue::{self, QueueEntry};
use crate::status::{Code, Status};

/// etcd's error, which has neither a code nor the usual prefix.
const SESSION_EXPIRED: Status = Status::new(Code::Unknown, "mutex: session is expired");

/// Acquires a lock and responds once it is held.
///
/// # Errors
/// An unknown lease, or one that ends while waiting; the call's deadline; a failure to commit or apply the entry.
pub async fn lock(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let LockRequest { name, lease } = decode(message)?;
    let lease = wait_queue::lease(call, lease).await?;
    let key = wait_queue::key(&name, lease);
    let mut txn = wait_queue::if_created(&key, 0, wait_queue::put(&key, &Bytes::new(), lease));
    let holder = wait_queue::op(Op::RequestRange(wait_queue::one_of(&name, SortOrder::Ascend)));
    txn.success.push(holder.clone());
    txn.failure = vec![wait_queue::op(Op::RequestRange(wait_queue::get(&key))), holder];
    let txn = wait_queue::txn(call, &txn).await?;
    let entry = QueueEntry::taken(call, key.clone(), &txn).await?;
    let mut header = txn.header;
    if wait_queue::found(&txn, 1).is_some_and(|holder| holder.create_revision != entry.created) {
        header = entry.wait(&name, SESSION_EXPIRED).await?;
    }
    entry.keep();
    Ok(Answer::new(&LockResponse { header, key }))
}

/// Releases a lock by deleting its key.
///
/// # Errors
/// An empty key; a failure to commit or apply the entry.
pub async fn unlock(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let UnlockRequest { key } = decode(message)?;
    let request = DeleteRangeRequest { key, ..Default::default() };
    let deleted = propose::<DeleteRangeRequest>(call, request.encode_to_vec().into()).await;
    let DeleteRangeResponse { header, .. } = wait_queue::read(deleted)?;
    Ok(Answer::new(&UnlockResponse { header }))
}
