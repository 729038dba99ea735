//! The methods that the proxy knows: how each is forwarded, and what a namespace means for it.

use bytes::Bytes;
use dolmen_grpc::Status;
use dolmen_proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use prost::Message;

use crate::namespace::{self, AddNamespace, Namespace, RemoveNamespace};

pub const RANGE: &str = "/etcdserverpb.KV/Range";
pub const PUT: &str = "/etcdserverpb.KV/Put";
pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub const LEASE_REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
pub const LEASE_KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub const LEASE_TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
pub const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";

/// How a call is forwarded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Unary,
    ServerStream,
    Watch,
    KeepAlive,
    Observe,
}

type Rewrite = fn(&Namespace, Bytes) -> Result<Bytes, Status>;

/// What happens to a call in a namespace.
#[derive(Clone, Copy)]
pub enum Keys {
    /// Its messages pass unchanged.
    None,
    Rewritten {
        request: Rewrite,
        response: Rewrite,
    },
    /// The call cannot be limited to a namespace, so a proxy with a namespace refuses it.
    Unconfined,
}

pub struct Method {
    pub path: &'static str,
    pub kind: Kind,
    pub keys: Keys,
}

const fn keys<Q: AddNamespace + Message + Default, R: RemoveNamespace + Message + Default>() -> Keys {
    Keys::Rewritten { request: namespace::request::<Q>, response: namespace::response::<R> }
}

/// For a method with keys only in its request.
const fn keys_in<Q: AddNamespace + Message + Default>() -> Keys {
    Keys::Rewritten { request: namespace::request::<Q>, response: |_, message| Ok(message) }
}

/// For a method with keys only in its response.
const fn keys_out<R: RemoveNamespace + Message + Default>() -> Keys {
    Keys::Rewritten { request: |_, message| Ok(message), response: namespace::response::<R> }
}

const fn unary(path: &'static str, keys: Keys) -> Method {
    Method { path, kind: Kind::Unary, keys }
}

const fn stream(path: &'static str, keys: Keys) -> Method {
    Method { path, kind: Kind::ServerStream, keys }
}

/// Any other method, such as Dolmen's own. A single response is forwarded like a stream of them.
static OTHER: Method = stream("/other/other", Keys::Unconfined);

static METHODS: &[Method] = &[
    unary(RANGE, keys::<pb::RangeRequest, pb::RangeResponse>()),
    unary(PUT, keys::<pb::PutRequest, pb::PutResponse>()),
    unary("/etcdserverpb.KV/Txn", keys::<pb::TxnRequest, pb::TxnResponse>()),
    unary("/etcdserverpb.KV/DeleteRange", keys::<pb::DeleteRangeRequest, pb::DeleteRangeResponse>()),
    unary("/etcdserverpb.KV/Compact", Keys::None),
    stream("/etcdserverpb.KV/RangeStream", keys::<pb::RangeRequest, pb::RangeStreamResponse>()),
    // `watch` rewrites its keys itself.
    Method { path: WATCH, kind: Kind::Watch, keys: Keys::None },
    unary(LEASE_GRANT, Keys::None),
    // `forward` checks the keys of the lease.
    unary(LEASE_REVOKE, Keys::None),
    Method { path: LEASE_KEEP_ALIVE, kind: Kind::KeepAlive, keys: Keys::None },
    unary(LEASE_TIME_TO_LIVE, keys_out::<pb::LeaseTimeToLiveResponse>()),
    unary("/etcdserverpb.Lease/LeaseLeases", Keys::None),
    unary("/v3lockpb.Lock/Lock", keys::<lock::LockRequest, lock::LockResponse>()),
    unary("/v3lockpb.Lock/Unlock", keys_in::<lock::UnlockRequest>()),
    unary("/v3electionpb.Election/Campaign", keys::<election::CampaignRequest, election::CampaignResponse>()),
    unary("/v3electionpb.Election/Proclaim", keys_in::<election::ProclaimRequest>()),
    unary("/v3electionpb.Election/Leader", keys::<election::LeaderRequest, election::LeaderResponse>()),
    Method {
        path: "/v3electionpb.Election/Observe",
        kind: Kind::Observe,
        keys: keys::<election::LeaderRequest, election::LeaderResponse>(),
    },
    unary("/v3electionpb.Election/Resign", keys_in::<election::ResignRequest>()),
    unary("/etcdserverpb.Cluster/MemberAdd", Keys::None),
    unary("/etcdserverpb.Cluster/MemberRemove", Keys::None),
    unary("/etcdserverpb.Cluster/MemberUpdate", Keys::None),
    unary(MEMBER_LIST, Keys::None),
    unary("/etcdserverpb.Cluster/MemberPromote", Keys::None),
    unary("/etcdserverpb.Maintenance/Alarm", Keys::None),
    unary("/etcdserverpb.Maintenance/Status", Keys::None),
    unary("/etcdserverpb.Maintenance/Defragment", Keys::None),
    unary("/etcdserverpb.Maintenance/Hash", Keys::Unconfined),
    unary("/etcdserverpb.Maintenance/HashKV", Keys::Unconfined),
    stream("/etcdserverpb.Maintenance/Snapshot", Keys::Unconfined),
    unary("/etcdserverpb.Maintenance/MoveLeader", Keys::None),
    unary("/etcdserverpb.Maintenance/Downgrade", Keys::None),
    unary("/etcdserverpb.Auth/AuthEnable", Keys::None),
    unary("/etcdserverpb.Auth/AuthDisable", Keys::None),
    unary("/etcdserverpb.Auth/AuthStatus", Keys::None),
    unary("/etcdserverpb.Auth/Authenticate", Keys::None),
    unary("/etcdserverpb.Auth/UserAdd", Keys::None),
    unary("/etcdserverpb.Auth/UserGet", Keys::None),
    unary("/etcdserverpb.Auth/UserList", Keys::None),
    unary("/etcdserverpb.Auth/UserDelete", Keys::None),
    unary("/etcdserverpb.Auth/UserChangePassword", Keys::None),
    unary("/etcdserverpb.Auth/UserGrantRole", Keys::None),
    unary("/etcdserverpb.Auth/UserRevokeRole", Keys::None),
    unary("/etcdserverpb.Auth/RoleAdd", Keys::None),
    unary("/etcdserverpb.Auth/RoleGet", keys_out::<pb::AuthRoleGetResponse>()),
    unary("/etcdserverpb.Auth/RoleList", Keys::None),
    unary("/etcdserverpb.Auth/RoleDelete", Keys::None),
    unary("/etcdserverpb.Auth/RoleGrantPermission", keys_in::<pb::AuthRoleGrantPermissionRequest>()),
    unary("/etcdserverpb.Auth/RoleRevokePermission", keys_in::<pb::AuthRoleRevokePermissionRequest>()),
    unary("/grpc.health.v1.Health/Check", Keys::None),
    unary("/grpc.health.v1.Health/List", Keys::None),
    stream("/grpc.health.v1.Health/Watch", Keys::None),
];

/// The method with this path, or the fallback for unknown methods.
pub fn find(path: &str) -> &'static Method {
    METHODS.iter().find(|method| method.path == path).unwrap_or(&OTHER)
}
