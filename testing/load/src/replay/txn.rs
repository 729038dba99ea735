//! Transactions as an API server sends them. They are encoded by hand, so that a value is written once, in its place.

use bytes::{BufMut, Bytes, BytesMut};
use dolmen_proto::fields::{Fields, Value};
use prost::encoding::{encode_varint, encoded_len_varint};

use super::objects::Object;
use crate::grpc::{Failure, PREFIX};

/// The fields of `TxnRequest`.
const COMPARE: u8 = 1;
const SUCCESS: u8 = 2;
const FAILURE: u8 = 3;
/// The fields of `RequestOp`.
const RANGE: u8 = 1;
const PUT: u8 = 2;
const DELETE: u8 = 3;
/// The target `MOD` of a comparison.
const MOD_REVISION: u64 = 2;
/// More than all tags, lengths and numbers of a transaction with one put take.
const OVERHEAD: usize = 80;

/// Puts `object` if its key was last changed at `revision`, which is 0 for a creation. An update reads the key otherwise.
pub fn put(object: &Object, revision: i64, lease: i64) -> Bytes {
    let key = object.key();
    let mut txn = Txn::new(object.value_size() + 3 * key.len() + OVERHEAD);
    txn.compare(&key, revision);
    txn.put(&key, object, lease);
    if revision != 0 {
        txn.on_key(FAILURE, RANGE, &key);
    }
    txn.framed()
}

/// Deletes `key` if it was last changed at `revision`, and reads it otherwise.
pub fn delete(key: &[u8], revision: i64) -> Bytes {
    let mut txn = Txn::new(3 * key.len() + OVERHEAD);
    txn.compare(key, revision);
    txn.on_key(SUCCESS, DELETE, key);
    txn.on_key(FAILURE, RANGE, key);
    txn.framed()
}

/// Puts all `objects` without a condition.
pub fn fill<'a>(objects: impl Iterator<Item = Object<'a>>, lease: i64) -> Bytes {
    let mut txn = Txn::new(OVERHEAD);
    objects.for_each(|object| txn.put(&object.key(), &object, lease));
    txn.framed()
}

/// The revision in the response to a transaction.
///
/// # Errors
/// The comparison failed, or the response has no revision.
pub fn revision(response: &[u8]) -> Result<i64, Failure> {
    if !Fields(response).flatten().any(|field| field == (2, Value::Varint(1))) {
        return Err(Failure::Answer("a comparison failed; is the store fresh, and the replay its only client?".into()));
    }
    let revision = Fields(response).flatten().find_map(|field| match field {
        (1, Value::Bytes(header)) => Fields(header).flatten().find(|(number, _)| *number == 3),
        _ => None,
    });
    match revision {
        Some((_, Value::Varint(revision))) => Ok(revision as i64),
        _ => Err(Failure::Answer("a transaction without a revision".into())),
    }
}

struct Txn(BytesMut);

impl Txn {
    fn new(capacity: usize) -> Self {
        let mut bytes = BytesMut::with_capacity(capacity);
        bytes.put_bytes(0, PREFIX);
        Self(bytes)
    }

    fn compare(&mut self, key: &[u8], revision: i64) {
        self.begin(COMPARE, number_size(MOD_REVISION) + bytes_size(key.len()) + number_size(revision as u64));
        self.number(2, MOD_REVISION);
        self.bytes(3, key);
        self.number(6, revision as u64);
    }

    fn put(&mut self, key: &[u8], object: &Object, lease: i64) {
        let lease = (lease != 0).then_some(lease as u64);
        let size = bytes_size(key.len()) + bytes_size(object.value_size()) + lease.map_or(0, number_size);
        self.begin(SUCCESS, bytes_size(size));
        self.begin(PUT, size);
        self.bytes(1, key);
        self.begin(2, object.value_size());
        object.append_value(&mut self.0);
        if let Some(lease) = lease {
            self.number(3, lease);
        }
    }

    /// An operation that has nothing but a key.
    fn on_key(&mut self, branch: u8, operation: u8, key: &[u8]) {
        self.begin(branch, bytes_size(bytes_size(key.len())));
        self.begin(operation, bytes_size(key.len()));
        self.bytes(1, key);
    }

    /// Begins a field of `size` bytes.
    fn begin(&mut self, field: u8, size: usize) {
        self.0.put_u8((field << 3) | 2);
        encode_varint(size as u64, &mut self.0);
    }

    fn bytes(&mut self, field: u8, bytes: &[u8]) {
        self.begin(field, bytes.len());
        self.0.put_slice(bytes);
    }

    fn number(&mut self, field: u8, number: u64) {
        self.0.put_u8(field << 3);
        encode_varint(number, &mut self.0);
    }

    fn framed(mut self) -> Bytes {
        let length = (self.0.len() - PREFIX) as u32;
        self.0[1..PREFIX].copy_from_slice(&length.to_be_bytes());
        self.0.freeze()
    }
}

fn bytes_size(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

fn number_size(number: u64) -> usize {
    1 + encoded_len_varint(number)
}

#[cfg(test)]
mod tests {
    use dolmen_proto::etcdserverpb::request_op::Request;
    use dolmen_proto::etcdserverpb::{self as pb, compare};
    use prost::Message;

    use super::super::objects::{Objects, Stage};
    use super::super::rates::Rates;
    use super::*;
    use crate::grpc;

    #[test]
    fn transactions_are_those_of_an_api_server() {
        let objects = Objects::new(&Rates::of(100), 0.1, 2_000_000_000, false);
        let pod = objects.pod(1, Stage::Running);
        let (key, mut value) = (pod.key(), BytesMut::new());
        pod.append_value(&mut value);
        let expected = |revision, success, failure: Option<Request>| {
            let compare = pb::Compare {
                target: compare::CompareTarget::Mod as i32,
                key: key.clone(),
                target_union: Some(compare::TargetUnion::ModRevision(revision)),
                ..Default::default()
            };
            let operations = |request: Option<Request>| {
                request.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect()
            };
            grpc::framed(&pb::TxnRequest {
                compare: vec![compare],
                success: operations(Some(success)),
                failure: operations(failure),
            })
        };
        let write = |lease| {
            Request::RequestPut(pb::PutRequest {
                key: key.clone(),
                value: value.clone().freeze(),
                lease,
                ..Default::default()
            })
        };
        let read = Some(Request::RequestRange(pb::RangeRequest { key: key.clone(), ..Default::default() }));
        let remove = Request::RequestDeleteRange(pb::DeleteRangeRequest { key: key.clone(), ..Default::default() });
        assert_eq!(put(&pod, 0, i64::MAX), expected(0, write(i64::MAX), None));
        assert_eq!(put(&pod, 300, 0), expected(300, write(0), read.clone()));
        assert_eq!(delete(&key, 300), expected(300, remove, read));
    }

    #[test]
    fn a_failed_comparison_is_an_error() {
        let header = Some(pb::ResponseHeader { revision: 9, raft_term: 1, ..Default::default() });
        let of = |succeeded| revision(&pb::TxnResponse { header, succeeded, responses: Vec::new() }.encode_to_vec());
        assert_eq!((of(true).ok(), of(false).ok()), (Some(9), None));
    }
}
