//! `--namespace`: a client sees what it would see on a cluster of its own.

use bytes::Bytes;
use dolmen_client::{Code, Delete, Get, Is, Put, Txn, authpb, compare, pb};
use dolmen_proto::{v3electionpb as election, v3lockpb as lock};
use prost::Message;

use super::wire::{Proxy, Status, Wire, client, key, members, put, range};

/// Around the namespace `n/`.
const OUTSIDE: [&str; 5] = ["a", "n", "n/", "n0", "z"];

/// A response as text, without what differs between clusters.
async fn told<R: Message + Default + std::fmt::Debug>(wire: &Wire, path: &str, request: impl Message) -> String {
    let answer: Result<R, Status> = wire.call(path, request).await;
    let text = format!("{answer:#?}");
    let lines = text.lines().filter(|line| !["cluster_id", "member_id", "ttl"].iter().any(|name| line.contains(name)));
    lines.map(str::trim).fold(path.to_owned(), |text, line| text + line)
}

/// Makes every call that carries keys.
async fn transcript(wire: &Wire) -> Vec<String> {
    let all = pb::WatchCreateRequest { range_end: "\0".into(), prev_kv: true, ..key("") };
    let mut watch = wire.watching(all).await;
    let mut lines = Vec::new();
    macro_rules! ask {
        ($path:literal, $request:expr => $response:ty) => {
            lines.push(told::<$response>(wire, $path, $request).await)
        };
    }
    ask!("/etcdserverpb.Lease/LeaseGrant", pb::LeaseGrantRequest { ttl: 600, id: 5 } => ());
    for (key, lease) in [("a", 0), ("a", 0), ("b", 5), ("\0", 0), ("", 0)] {
        ask!("/etcdserverpb.KV/Put", put(key, lease) => pb::PutResponse);
    }
    for (key, end) in [("a", ""), ("a", "b"), ("b", "\0"), ("\0", "\0"), ("", "\0"), ("b", "a")] {
        ask!("/etcdserverpb.KV/Range", range(key, end) => pb::RangeResponse);
        ask!("/etcdserverpb.KV/RangeStream", range(key, end) => pb::RangeStreamResponse);
    }
    let inner: [pb::RequestOp; 2] = [Put::new("b", "2").prev_kv(true).into(), Get::new("\0").range_end("\0").into()];
    let everywhere = pb::Compare { range_end: "\0".into(), ..compare::value("\0", Is::Equal, "v") };
    let txn =
        Txn::new().when([everywhere]).then([Txn::new().when([compare::version("a", Is::Less, 2)]).or_else(inner)]);
    ask!("/etcdserverpb.KV/Txn", txn.into_message() => pb::TxnResponse);
    let txn = Txn::new().then([Delete::new("a").prev_kv(true)]);
    ask!("/etcdserverpb.KV/Txn", txn.into_message() => pb::TxnResponse);

    ask!("/v3lockpb.Lock/Lock", lock::LockRequest { name: "l".into(), lease: 5 } => lock::LockResponse);
    ask!("/etcdserverpb.Lease/LeaseTimeToLive", pb::LeaseTimeToLiveRequest { id: 5, keys: true } => pb::LeaseTimeToLiveResponse);
    ask!("/v3lockpb.Lock/Unlock", lock::UnlockRequest { key: "l/5".into() } => lock::UnlockResponse);
    let campaign = election::CampaignRequest { name: "e".into(), lease: 5, value: "1".into() };
    let won: election::CampaignResponse = wire.call("/v3electionpb.Election/Campaign", campaign).await.unwrap();
    let (leader, name) = (won.leader, Bytes::from("e"));
    lines.push(format!("{leader:?}"));
    let proclaim = election::ProclaimRequest { leader: leader.clone(), value: "2".into() };
    ask!("/v3electionpb.Election/Proclaim", proclaim => election::ProclaimResponse);
    ask!("/v3electionpb.Election/Leader", election::LeaderRequest { name: name.clone() } => election::LeaderResponse);
    ask!("/v3electionpb.Election/Observe", election::LeaderRequest { name } => election::LeaderResponse);
    ask!("/v3electionpb.Election/Resign", election::ResignRequest { leader } => election::ResignResponse);

    ask!("/etcdserverpb.Auth/RoleAdd", pb::AuthRoleAddRequest { name: "r".into() } => ());
    for (key, end) in [("a", ""), ("b", "c"), ("d", "\0")] {
        let perm = Some(authpb::Permission { perm_type: 0, key: key.into(), range_end: end.into() });
        ask!("/etcdserverpb.Auth/RoleGrantPermission", pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm } => ());
    }
    let revoke = pb::AuthRoleRevokePermissionRequest { role: "r".into(), key: "b".into(), range_end: "c".into() };
    ask!("/etcdserverpb.Auth/RoleRevokePermission", revoke => ());
    ask!("/etcdserverpb.Auth/RoleGet", pb::AuthRoleGetRequest { role: "r".into() } => pb::AuthRoleGetResponse);

    ask!("/etcdserverpb.Lease/LeaseRevoke", pb::LeaseRevokeRequest { id: 5 } => ());
    let everything = Delete::new("\0").range_end("\0").prev_kv(true).into_message();
    ask!("/etcdserverpb.KV/DeleteRange", everything => pb::DeleteRangeResponse);
    let mut events = Vec::new();
    while events.len() < 13 {
        events.extend(watch.next().await.unwrap().events);
    }
    lines.push(format!("{events:?}"));
    lines
}

#[tokio::test]
async fn a_namespace_looks_like_a_cluster_of_its_own() {
    let [(own, _dir), (shared, _other_dir)] = [(); 2].map(|()| members(1, &[]));
    let proxy = Proxy::start(&shared.endpoints(), &["--namespace=n/"]);
    let (alone, admin) = (client(own.client(0)).await, client(shared.client(0)).await);
    // Both clusters are then at the same revision.
    alone.put("x", "").await.unwrap();
    alone.delete("x").await.unwrap();
    let lease = admin.lease_grant(600).await.unwrap().id;
    for keys in [&OUTSIDE[..2], &OUTSIDE[2..]] {
        admin.txn().then(keys.iter().map(|key| Put::new(*key, "outside").lease(lease))).await.unwrap();
    }
    let wire = Wire::to(&proxy.address);
    let (expected, got) = (transcript(&Wire::to(own.client(0))).await, transcript(&wire).await);
    for (expected, got) in expected.iter().zip(&got) {
        assert_eq!(got, expected);
    }

    let tenant = client(&proxy.address).await;
    tenant.put("mine", "").lease(lease).await.unwrap();
    assert_eq!(tenant.lease_time_to_live(lease, true).await.unwrap().keys, ["mine"]);
    assert_eq!(tenant.lease_revoke(lease).await.unwrap_err().code(), Code::PermissionDenied);
    for path in [
        "/etcdserverpb.Maintenance/Snapshot",
        "/etcdserverpb.Maintenance/HashKV",
        "/dolmen.v1.History/RangeAt",
        "/dolmen.v1.History/Changes",
        "/dolmen.v1.History/QueryKeys",
        "/dolmen.v1.History/QueryChanges",
        "/dolmen.v1.History/Purge",
        "/dolmen.v1.Space/Usage",
        "/dolmen.v1.Backup/Now",
        "/etcdserverpb.KV/Range?",
        "//etcdserverpb.KV/Range",
    ] {
        assert_eq!(wire.call::<()>(path, ()).await.unwrap_err().0, Code::PermissionDenied, "{path}");
    }
    let keys: Vec<Bytes> = admin.get("\0").range_end("\0").await.unwrap().kvs.into_iter().map(|kv| kv.key).collect();
    assert_eq!(keys, ["a", "n", "n/", "n/mine", "n0", "z"]);
}
