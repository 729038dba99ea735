//! Confines calls to the keys that begin with a prefix, and hides the prefix.
//!
//! Messages are decoded and encoded anew, so no field that the proxy does not know reaches the other side. The key that
//! equals the prefix is outside the namespace: it would be the empty key, which etcd does not have.

use bytes::Bytes;
use dolmen_client::prefix_end;
use dolmen_grpc::{Code, Status};
use dolmen_proto::authpb::Permission;
use dolmen_proto::etcdserverpb::request_op::Request;
use dolmen_proto::etcdserverpb::response_op::Response;
use dolmen_proto::mvccpb::{Event, KeyValue};
use dolmen_proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use prost::Message;

const EMPTY_KEY: Status = Status::new(Code::InvalidArgument, "etcdserver: key is not provided");
/// As a key, the smallest key. As a range end, it means that the range is unbounded.
const ZERO: Bytes = Bytes::from_static(&[0]);

/// A prefix of keys. The empty one is the whole key space.
pub struct Namespace(Vec<u8>);

impl Namespace {
    pub fn new(prefix: Vec<u8>) -> Self {
        Self(prefix)
    }

    /// Whether the namespace restricts clients, that is, its prefix is not empty.
    pub fn confines(&self) -> bool {
        !self.0.is_empty()
    }

    /// The cluster's key for a key of the namespace.
    pub fn key(&self, key: &[u8]) -> Bytes {
        [&self.0[..], key].concat().into()
    }

    /// Converts a range end in the namespace to the range end in the cluster.
    pub fn end(&self, end: &[u8]) -> Bytes {
        match end {
            [] => Bytes::new(),
            [0] => prefix_end(&self.0).into(),
            end => self.key(end),
        }
    }

    /// Whether a key of the cluster is in the namespace.
    pub fn contains(&self, key: &[u8]) -> bool {
        key.len() > self.0.len() && key.starts_with(&self.0)
    }

    fn prefix_key(&self, key: &mut Bytes) -> Result<(), Status> {
        if key.is_empty() {
            return Err(EMPTY_KEY);
        }
        *key = self.key(key);
        Ok(())
    }

    fn prefix_range(&self, key: &mut Bytes, end: &mut Bytes) -> Result<(), Status> {
        *end = self.end(end);
        self.prefix_key(key)
    }

    /// Removes the prefix. A key outside the namespace becomes empty.
    fn strip_key(&self, key: &mut Bytes) {
        *key = if self.contains(key) { key.slice(self.0.len()..) } else { Bytes::new() };
    }

    /// The part of a permission that concerns the namespace, without the prefix.
    fn clip(&self, mut permission: Permission) -> Option<Permission> {
        let Permission { key, range_end: end, .. } = &mut permission;
        if !end.is_empty() {
            *key = key.clone().max(self.key(&ZERO));
            if *end != ZERO && end <= key {
                return None;
            }
            // The end is above a key of the namespace here. If it is outside the namespace, it is above all its keys.
            *end = if self.contains(end) { end.slice(self.0.len()..) } else { ZERO };
        }
        self.strip_key(key);
        (!permission.key.is_empty()).then_some(permission)
    }
}

/// Decodes a message.
///
/// # Errors
/// `Internal`, as in grpc-go.
pub fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|why| Status::owned(Code::Internal, format!("grpc: error unmarshalling request: {why}")))
}

/// Adds the prefix to the keys of an encoded request.
pub fn request<Q: AddNamespace + Message + Default>(namespace: &Namespace, message: Bytes) -> Result<Bytes, Status> {
    let mut request: Q = decode(message)?;
    request.add_namespace(namespace)?;
    Ok(request.encode_to_vec().into())
}

/// Removes the prefix from the keys of an encoded response.
pub fn response<R: RemoveNamespace + Message + Default>(
    namespace: &Namespace,
    message: Bytes,
) -> Result<Bytes, Status> {
    let mut response: R = decode(message)?;
    response.remove_namespace(namespace);
    Ok(response.encode_to_vec().into())
}

/// A request with keys.
pub trait AddNamespace {
    /// Adds the prefix to all keys.
    ///
    /// # Errors
    /// A key is empty.
    fn add_namespace(&mut self, namespace: &Namespace) -> Result<(), Status>;
}

/// A response with keys.
pub trait RemoveNamespace {
    /// Removes the prefix from all keys.
    fn remove_namespace(&mut self, namespace: &Namespace);
}

/// Implements [`AddNamespace`] with an expression of the message and the namespace.
macro_rules! add_namespace {
    ($($($type:ty)|+ => |$message:ident, $namespace:ident| $body:expr;)*) => {
        $(add_namespace!(@each [$($type),+] $message, $namespace, $body);)*
    };
    (@each [$($type:ty),+] $message:ident, $namespace:ident, $body:expr) => {
        $(impl AddNamespace for $type {
            fn add_namespace(&mut self, $namespace: &Namespace) -> Result<(), Status> {
                let $message = self;
                $body
            }
        })+
    };
}

add_namespace! {
    pb::RangeRequest | pb::DeleteRangeRequest | pb::Compare | pb::AuthRoleRevokePermissionRequest | Permission =>
        |range, namespace| namespace.prefix_range(&mut range.key, &mut range.range_end);
    pb::PutRequest | lock::UnlockRequest => |request, namespace| namespace.prefix_key(&mut request.key);
    // The keys of a lock or an election are `NAME/LEASE`, so the name may be empty.
    lock::LockRequest | election::CampaignRequest | election::LeaderRequest => |request, namespace| {
        request.name = namespace.key(&request.name);
        Ok(())
    };
    election::ProclaimRequest | election::ResignRequest => |request, namespace| {
        let Some(leader) = &mut request.leader else { return Ok(()) };
        leader.name = namespace.key(&leader.name);
        namespace.prefix_key(&mut leader.key)
    };
    pb::AuthRoleGrantPermissionRequest =>
        |request, namespace| request.perm.as_mut().map_or(Ok(()), |permission| permission.add_namespace(namespace));
    pb::TxnRequest => |txn, namespace| {
        txn.compare.iter_mut().try_for_each(|compare| compare.add_namespace(namespace))?;
        txn.success.iter_mut().chain(&mut txn.failure).try_for_each(|operation| match &mut operation.request {
            Some(Request::RequestRange(range)) => range.add_namespace(namespace),
            Some(Request::RequestPut(put)) => put.add_namespace(namespace),
            Some(Request::RequestDeleteRange(delete)) => delete.add_namespace(namespace),
            Some(Request::RequestTxn(txn)) => txn.add_namespace(namespace),
            None => Ok(()),
        })
    };
}

/// Implements [`RemoveNamespace`] for messages whose keys are all in the named fields.
macro_rules! remove_namespace {
    ($($type:ty: $($field:ident),+;)*) => {
        $(impl RemoveNamespace for $type {
            fn remove_namespace(&mut self, namespace: &Namespace) {
                $(self.$field.remove_namespace(namespace);)+
            }
        })*
    };
}

remove_namespace! {
    KeyValue: key;
    Event: kv, prev_kv;
    pb::RangeResponse: kvs;
    pb::RangeStreamResponse: range_response;
    pb::PutResponse: prev_kv;
    pb::DeleteRangeResponse: prev_kvs;
    pb::TxnResponse: responses;
    pb::WatchResponse: events;
    lock::LockResponse: key;
    election::CampaignResponse: leader;
    election::LeaderKey: name, key;
    election::LeaderResponse: kv;
}

impl RemoveNamespace for Bytes {
    fn remove_namespace(&mut self, namespace: &Namespace) {
        namespace.strip_key(self);
    }
}

impl<T: RemoveNamespace> RemoveNamespace for Option<T> {
    fn remove_namespace(&mut self, namespace: &Namespace) {
        self.iter_mut().for_each(|one| one.remove_namespace(namespace));
    }
}

impl<T: RemoveNamespace> RemoveNamespace for Vec<T> {
    fn remove_namespace(&mut self, namespace: &Namespace) {
        self.iter_mut().for_each(|one| one.remove_namespace(namespace));
    }
}

impl RemoveNamespace for pb::ResponseOp {
    fn remove_namespace(&mut self, namespace: &Namespace) {
        match &mut self.response {
            Some(Response::ResponseRange(range)) => range.remove_namespace(namespace),
            Some(Response::ResponsePut(put)) => put.remove_namespace(namespace),
            Some(Response::ResponseDeleteRange(delete)) => delete.remove_namespace(namespace),
            Some(Response::ResponseTxn(txn)) => txn.remove_namespace(namespace),
            None => {}
        }
    }
}

impl RemoveNamespace for pb::LeaseTimeToLiveResponse {
    fn remove_namespace(&mut self, namespace: &Namespace) {
        self.keys.retain(|key| namespace.contains(key));
        self.keys.remove_namespace(namespace);
    }
}

impl RemoveNamespace for pb::AuthRoleGetResponse {
    fn remove_namespace(&mut self, namespace: &Namespace) {
        self.perm = self.perm.drain(..).filter_map(|permission| namespace.clip(permission)).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_without_an_end_stops_where_the_namespace_does() {
        for (prefix, end) in [(&b"a/"[..], &b"a0"[..]), (b"a\xff", b"b"), (b"\xff", b"\0"), (b"", b"\0")] {
            assert_eq!(Namespace::new(prefix.to_vec()).end(&ZERO), end);
        }
    }

    #[test]
    fn permissions_are_clipped_to_the_namespace() {
        let permission = |(key, end): (&'static str, &'static str)| Permission {
            perm_type: 1,
            key: key.into(),
            range_end: end.into(),
        };
        let table = [
            (("n/a", ""), Some(("a", ""))),
            (("n/a", "n/b"), Some(("a", "b"))),
            (("n/a", "n0"), Some(("a", "\0"))),
            (("a", "n/b"), Some(("\0", "b"))),
            (("a", "z"), Some(("\0", "\0"))),
            (("", "\0"), Some(("\0", "\0"))),
            (("n/", ""), None),
            (("a", ""), None),
            (("a", "n/"), None),
            (("a", "n/\0"), None),
            (("n0", "z"), None),
            (("z", "\0"), None),
        ];
        for (whole, part) in table {
            assert_eq!(Namespace::new(b"n/".to_vec()).clip(permission(whole)), part.map(permission), "{whole:?}");
        }
    }
}
