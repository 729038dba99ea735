//! The requests of log entries.

use dolmen_proto::etcdserverpb::alarm_request::AlarmAction;
use dolmen_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use dolmen_proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, Compare, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest, request_op,
};

pub type Request = InternalRaftRequest;

pub fn put(key: &str, value: &str, lease: i64) -> Request {
    let put = PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), lease, ..Default::default() };
    Request { put: Some(put), ..Default::default() }
}

pub fn grant(id: i64) -> Request {
    Request { lease_grant: Some(LeaseGrantRequest { id, ttl: 600 }), ..Default::default() }
}

pub fn revoke(id: i64) -> Request {
    Request { lease_revoke: Some(LeaseRevokeRequest { id }), ..Default::default() }
}

pub fn delete(key: &str) -> Request {
    let deletion = DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() };
    Request { delete_range: Some(deletion), ..Default::default() }
}

pub fn compact(revision: i64) -> Request {
    Request { compaction: Some(CompactionRequest { revision, physical: false }), ..Default::default() }
}

/// Raises or clears the alarm that refuses puts and grants.
pub fn no_space(is_raised: bool) -> Request {
    let action = if is_raised { AlarmAction::Activate } else { AlarmAction::Deactivate };
    let alarm = AlarmRequest { action: action as i32, member_id: 7, alarm: AlarmType::Nospace as i32 };
    Request { alarm: Some(alarm), ..Default::default() }
}

/// Puts the key if it does not exist.
pub fn create(key: &str) -> Request {
    update(key, "created", 0)
}

/// Puts the key if it was last written at this revision.
pub fn update(key: &str, value: &str, revision: i64) -> Request {
    let target_union = Some(TargetUnion::ModRevision(revision));
    let target = CompareTarget::Mod as i32;
    let compare = Compare { key: key.to_owned().into(), target, target_union, ..Default::default() };
    transaction(vec![compare], vec![put(key, value, 0)])
}

pub fn transaction(compare: Vec<Compare>, puts: Vec<Request>) -> Request {
    let operation = |request: Request| RequestOp { request: request.put.map(request_op::Request::RequestPut) };
    let txn = TxnRequest { compare, success: puts.into_iter().map(operation).collect(), failure: Vec::new() };
    Request { txn: Some(txn), ..Default::default() }
}
