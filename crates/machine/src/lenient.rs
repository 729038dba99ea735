//! Decodes entries that etcd's members accept, but our decoder does not. etcd encodes the fields that it knows anew, but
//! passes on all others as the client sent them: groups of any depth, which the format does not use; fields of the wrong
//! type (3.7); field numbers and varints that are too large (3.6). Its transactions may also be nested in more than a hundred
//! levels of messages.
//!
//! Our own API layer rejects them. But an etcd member may have accepted one, which is then in the log permanently: a
//! member that stopped at it would do so at every start. So it is decoded field by field, ignoring what is invalid, as
//! Go does.

use dolmen_proto::etcdserverpb::request_op::Request as Op;
use dolmen_proto::etcdserverpb::{InternalRaftRequest, RequestOp, TxnRequest};
use dolmen_proto::fields::Value;
use dolmen_types::varint::take_wrapping_varint;
use prost::Message;

/// Field number in `InternalRaftRequest`.
const TXN: u64 = 6;
/// The requests other than transactions in which a client sends a nested message, and its field: the options of a new user,
/// and the permission granted to a role.
const NESTED: [(u64, u64); 2] = [(1100, 3), (1203, 2)];
/// etcd's default limit on the operations of a transaction, which also limits its depth. Protobuf allows 5,000, but decoding,
/// checking, encoding and dropping a transaction all recurse, on threads with ordinary stacks.
const MAX_TXN_DEPTH: usize = 128;

/// Decodes a request. Slow, because each field is decoded separately. `None` if the bytes are not a protobuf message.
pub fn decode(data: &[u8]) -> Option<InternalRaftRequest> {
    let is_accepted = |field: &[u8]| InternalRaftRequest::decode(field).is_ok();
    let (mut kept, mut txn) = (Vec::new(), None::<Vec<u8>>);
    for field in fields(data)? {
        match field {
            // If a message occurs twice, both are merged.
            (TXN, Value::Bytes(bytes)) => txn.get_or_insert_default().extend_from_slice(bytes),
            (number, value) if is_accepted(&encoded(number, value)) => value.put(number, &mut kept),
            (number, Value::Bytes(bytes)) => {
                let nested = NESTED.iter().find(|(request, _)| *request == number).map(|(_, field)| *field);
                let inner = keep(bytes, nested, &|field| is_accepted(&encoded(number, Value::Bytes(field))))?;
                Value::Bytes(&inner).put(number, &mut kept);
            }
            _ => {}
        }
    }
    let mut request = InternalRaftRequest::decode(&kept[..]).ok()?;
    if let Some(txn) = txn {
        request.txn = Some(read_txn(&txn, MAX_TXN_DEPTH)?);
    }
    Some(request)
}

fn read_txn(data: &[u8], depth: usize) -> Option<TxnRequest> {
    let mut txn = TxnRequest::default();
    for field in fields(data)? {
        match field {
            (1, Value::Bytes(compare)) => txn.compare.push(read(compare)?),
            (2, Value::Bytes(operation)) => txn.success.push(read_operation(operation, depth)?),
            (3, Value::Bytes(operation)) => txn.failure.push(read_operation(operation, depth)?),
            _ => {}
        }
    }
    Some(txn)
}

fn read_operation(data: &[u8], depth: usize) -> Option<RequestOp> {
    // The last kind of operation counts, with all its fields since the kind last changed.
    let (mut kind, mut request) = (0, Vec::new());
    for field in fields(data)? {
        if let (number @ 1..=4, Value::Bytes(bytes)) = field {
            if number != kind {
                request.clear();
            }
            kind = number;
            request.extend_from_slice(bytes);
        }
    }
    let request = match kind {
        0 => None,
        1 => Some(Op::RequestRange(read(&request)?)),
        2 => Some(Op::RequestPut(read(&request)?)),
        3 => Some(Op::RequestDeleteRange(read(&request)?)),
        _ => Some(Op::RequestTxn(read_txn(&request, depth.checked_sub(1)?)?)),
    };
    Some(RequestOp { request })
}

/// Decodes a message without nested messages.
fn read<M: Message + Default>(data: &[u8]) -> Option<M> {
    M::decode(&keep(data, None, &|field| M::decode(field).is_ok())?[..]).ok()
}

/// The encoded fields for which `is_accepted` returns true. The message in field `nested` is filtered in the same way.
fn keep(data: &[u8], nested: Option<u64>, is_accepted: &dyn Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
    let mut kept = Vec::new();
    for (number, value) in fields(data)? {
        let field = encoded(number, value);
        if is_accepted(&field) {
            kept.extend(field);
        } else if let Value::Bytes(message) = value
            && nested == Some(number)
            && let Some(inner) = keep(message, None, &|field| is_accepted(&encoded(number, Value::Bytes(field))))
        {
            Value::Bytes(&inner).put(number, &mut kept);
        }
    }
    Some(kept)
}

/// The fields of a message outside of its groups, by the loosest rules of any etcd release: the numbers of groups need
/// not match, and bits beyond the 64th are dropped. `None` if the bytes are not a valid message even by these rules.
fn fields(mut data: &[u8]) -> Option<Vec<(u64, Value<'_>)>> {
    let (mut found, mut groups) = (Vec::new(), 0usize);
    while !data.is_empty() {
        let key = take_wrapping_varint(&mut data)?;
        let value = match key & 7 {
            0 => Value::Varint(take_wrapping_varint(&mut data)?),
            1 => Value::Fixed(data.split_off(..8)?),
            2 => {
                let len = usize::try_from(take_wrapping_varint(&mut data)?).ok()?;
                Value::Bytes(data.split_off(..len)?)
            }
            3 => {
                groups += 1;
                continue;
            }
            4 => {
                groups = groups.checked_sub(1)?;
                continue;
            }
            5 => Value::Fixed(data.split_off(..4)?),
            _ => return None,
        };
        match (groups, key >> 3) {
            (0, 0) => return None,
            (0, number) => found.push((number, value)),
            _ => {}
        }
    }
    (groups == 0).then_some(found)
}

fn encoded(number: u64, value: Value<'_>) -> Vec<u8> {
    let mut field = Vec::new();
    value.put(number, &mut field);
    field
}

#[cfg(test)]
mod tests {
    use dolmen_proto::authpb::{Permission, UserAddOptions};
    use dolmen_proto::etcdserverpb::{AuthRoleGrantPermissionRequest, AuthUserAddRequest, Compare, PutRequest};

    use super::*;
    use crate::legacy::decode_request;

    const PUT: u64 = 4;

    /// Nested groups with an unknown field number.
    fn groups(depth: usize) -> Vec<u8> {
        [[0xfb, 0x3e].repeat(depth), [0xfc, 0x3e].repeat(depth)].concat()
    }

    fn entry(number: u64, message: &[u8]) -> Vec<u8> {
        [&[0x08, 7][..], &encoded(number, Value::Bytes(message))].concat()
    }

    #[test]
    fn invalid_fields_of_a_request_are_skipped() {
        let put = PutRequest { key: "k".into(), value: "v".into(), lease: 5, ..PutRequest::default() };
        let expected = InternalRaftRequest { id: 7, put: Some(put.clone()), ..InternalRaftRequest::default() };
        let put = put.encode_to_vec();
        // The key as a number, the lease as bytes.
        let of_other_types = [&[0x08, 1, 0x1a, 1, 9], &put[..]].concat();
        for message in
            [put.clone(), [groups(1), put.clone()].concat(), [put.clone(), groups(10_000)].concat(), of_other_types]
        {
            assert_eq!(decode_request(&entry(PUT, &message).into()).as_deref(), Ok(&expected));
            assert_eq!(decode(&entry(PUT, &message)).as_ref(), Some(&expected));
        }
        let around = [groups(200), entry(PUT, &put)].concat();
        assert_eq!(decode_request(&around.into()).as_deref(), Ok(&expected));
        for junk in [vec![0xfb, 0x3e], vec![0xfc, 0x3e], vec![0x0a, 9], entry(PUT, &[0x0a, 9])] {
            assert!(decode_request(&junk.into()).is_err());
        }
    }

    /// Unknown fields that a release of etcd passes on, and that prost rejects.
    fn passed_on() -> [(&'static str, Vec<u8>); 6] {
        [
            ("deep groups", groups(10_001)),
            ("a group that ends with another number", vec![0xfb, 0x3e, 0xf4, 0x3e]),
            ("field 0 in a group", vec![0xfb, 0x3e, 0, 1, 0xfc, 0x3e]),
            ("a field number of 30 bits", encoded(1 << 29, Value::Varint(1))),
            ("a varint of 70 bits", [&[0xf8, 0x3e][..], &[0xff; 9], &[0x7f]].concat()),
            ("a field of the wrong type", encoded(1, Value::Fixed(&[1; 4]))),
        ]
    }

    #[test]
    fn unknown_fields_from_etcd_do_not_change_a_request() {
        for (what, junk) in passed_on() {
            let read = |number, message: &[u8]| decode_request(&entry(number, message).into()).expect(what);
            let with_junk = |message: Vec<u8>| [message, junk.clone()].concat();
            let inside = |number, message: Vec<u8>| encoded(number, Value::Bytes(&with_junk(message)));

            let put = PutRequest { key: "k".into(), ..PutRequest::default() };
            assert_eq!(read(PUT, &with_junk(put.encode_to_vec())).put.as_ref(), Some(&put), "{what}");
            let txn = read(TXN, &with_junk(inside(2, inside(2, put.encode_to_vec())))).txn.expect(what);
            assert_eq!(txn.success, [RequestOp { request: Some(Op::RequestPut(put)) }], "{what}");

            let perm = Permission { key: "k".into(), ..Permission::default() };
            let grant = AuthRoleGrantPermissionRequest { name: String::new(), perm: Some(perm.clone()) };
            assert_eq!(read(1203, &inside(2, perm.encode_to_vec())).auth_role_grant_permission, Some(grant), "{what}");
            let options = UserAddOptions { no_password: true };
            let add = AuthUserAddRequest { options: Some(options), ..AuthUserAddRequest::default() };
            assert_eq!(read(1100, &inside(3, options.encode_to_vec())).auth_user_add, Some(add), "{what}");
        }
    }

    #[test]
    fn transactions_may_be_as_deep_as_etcds() {
        let nested = |depth| {
            let compare = Compare { key: "k".into(), ..Compare::default() };
            let put = PutRequest { key: "k".into(), ..PutRequest::default() };
            let put = RequestOp { request: Some(Op::RequestPut(put)) };
            (0..depth).fold(TxnRequest { compare: vec![compare], success: vec![put], failure: vec![] }, |txn, _| {
                let inner = RequestOp { request: Some(Op::RequestTxn(txn)) };
                TxnRequest { compare: vec![], success: vec![], failure: vec![inner] }
            })
        };
        for depth in [0, 1, 60, MAX_TXN_DEPTH] {
            let txn = nested(depth);
            let request = decode_request(&entry(TXN, &txn.encode_to_vec()).into()).expect("etcd takes it");
            assert_eq!((request.id, request.txn), (7, Some(txn)), "{depth}");
        }
        assert!(decode_request(&entry(TXN, &nested(MAX_TXN_DEPTH + 1).encode_to_vec()).into()).is_err());
    }
}
