//! Takes a request apart into its writes, each with the condition under which it happens.

use bytes::Bytes;
use dolmen_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use dolmen_proto::etcdserverpb::request_op::Request as Operation;
use dolmen_proto::etcdserverpb::{Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RequestOp, TxnRequest};
use dolmen_types::KeyRange;

pub(crate) struct Write {
    pub range: KeyRange,
    /// `None` for a deletion.
    pub put: Option<PutRequest>,
    pub guard: Guard,
}

/// When a write happens.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Guard {
    Always,
    /// If its key was last written at this revision; 0: if the key does not exist.
    Revision(i64),
    /// That depends on more than its key.
    Unknown,
}

pub(crate) fn writes_of(fields: &InternalRaftRequest) -> Vec<Write> {
    let mut writes: Vec<Write> = fields.put.iter().map(put).chain(fields.delete_range.iter().map(deletion)).collect();
    if let Some(txn) = &fields.txn {
        add_operations(&txn.success, &mut writes);
        let on_success = writes.len();
        add_operations(&txn.failure, &mut writes);
        let is_plain = txn.success.iter().all(|operation| cannot_fail(operation, on_success));
        for (at, write) in writes.iter_mut().enumerate() {
            write.guard = if is_plain && at < on_success { guard(txn, &write.range) } else { Guard::Unknown };
        }
    }
    writes
}

fn put(put: &PutRequest) -> Write {
    let guard = if put.ignore_value || put.ignore_lease { Guard::Unknown } else { Guard::Always };
    Write { range: KeyRange::Single(put.key.clone()), put: Some(put.clone()), guard }
}

fn deletion(delete: &DeleteRangeRequest) -> Write {
    Write { range: KeyRange::parse(delete.key.clone(), delete.range_end.clone()), put: None, guard: Guard::Always }
}

/// The decoder has limited the depth.
fn add_operations(operations: &[RequestOp], writes: &mut Vec<Write>) {
    for operation in operations {
        match &operation.request {
            Some(Operation::RequestPut(request)) => writes.push(put(request)),
            Some(Operation::RequestDeleteRange(request)) => writes.push(deletion(request)),
            Some(Operation::RequestTxn(inner)) => {
                add_operations(&inner.success, writes);
                add_operations(&inner.failure, writes);
            }
            Some(Operation::RequestRange(_)) | None => {}
        }
    }
}

/// Whether it cannot take the other writes of its branch down with it. `writes`: how many that branch has.
fn cannot_fail(operation: &RequestOp, writes: usize) -> bool {
    match &operation.request {
        Some(Operation::RequestPut(put)) => !put.ignore_value && !put.ignore_lease && (put.lease == 0 || writes == 1),
        Some(Operation::RequestRange(range)) => range.revision == 0,
        Some(Operation::RequestDeleteRange(_)) => true,
        Some(Operation::RequestTxn(_)) | None => false,
    }
}

fn guard(txn: &TxnRequest, written: &KeyRange) -> Guard {
    match (&txn.compare[..], written) {
        ([], _) => Guard::Always,
        ([compare], KeyRange::Single(key)) => compared_revision(compare, key).map_or(Guard::Unknown, Guard::Revision),
        _ => Guard::Unknown,
    }
}

fn compared_revision(compare: &Compare, key: &Bytes) -> Option<i64> {
    if compare.key != key || !compare.range_end.is_empty() || compare.result != CompareResult::Equal as i32 {
        return None;
    }
    match (CompareTarget::try_from(compare.target).ok()?, compare.target_union.as_ref()?) {
        (CompareTarget::Mod, TargetUnion::ModRevision(revision)) => Some(*revision),
        (CompareTarget::Create, TargetUnion::CreateRevision(0)) | (CompareTarget::Version, TargetUnion::Version(0)) => {
            Some(0)
        }
        _ => None,
    }
}
