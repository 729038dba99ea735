//! Watches: merging, errors, and slow clients.

use dolmen_client::{Code, authpb, pb, text};
use dolmen_harness::member;

use super::wire::{PATIENCE, Proxy, Stream, Wire, client, key, members, range};

const UPSTREAM: &str = "dolmen_grpc_proxy_upstream_watchers";

#[tokio::test]
async fn equal_watchers_share_one_upstream_and_each_gets_its_own_progress() {
    let (cluster, _dir) = members(1, &[]);
    let (proxy, writer) = (Proxy::start(&cluster.endpoints(), &[]), client(cluster.client(0)).await);
    writer.put("k", "old").await.unwrap();
    let wire = Wire::to(&proxy.address);
    let mut streams = vec![wire.watching(pb::WatchCreateRequest { start_revision: 1, ..key("k") }).await];
    assert_eq!(streams[0].revisions(1).await, [2]);
    // More than the number of cancelled calls after which an HTTP/2 library may close its connection.
    for _ in 1..1200 {
        streams.push(wire.watching(key("k")).await);
    }
    proxy.wait_for_metric(UPSTREAM, 1).await;
    assert_eq!(proxy.metric("etcd_grpc_proxy_watchers_coalescing_total"), 1199);
    writer.put("k", "new").await.unwrap();
    writer.put("other", "").await.unwrap();
    streams[7].request_progress();
    assert_eq!(streams[7].revisions(1).await, [3]);
    let progress = streams[7].next().await.unwrap();
    assert_eq!((progress.watch_id, progress.header.unwrap().revision, progress.events.len()), (-1, 4, 0));
    writer.put("k", "newer").await.unwrap();
    for stream in &mut streams[8..] {
        assert_eq!(stream.revisions(2).await, [3, 5]);
    }
    drop(streams);
    proxy.wait_for_metric(UPSTREAM, 0).await;
}

/// The next response, without what differs between members.
async fn answer(stream: &mut Stream) -> pb::WatchResponse {
    pb::WatchResponse { header: None, ..stream.next().await.unwrap() }
}

#[tokio::test]
async fn ids_refusals_compaction_and_fragments_are_as_without_the_proxy() {
    let (cluster, _dir) = members(1, &[]);
    let (proxy, writer) = (Proxy::start(&cluster.endpoints(), &[]), client(cluster.client(0)).await);
    for key in ["k", "k", "k", "large/1", "large/2", "large/3", "large/4"] {
        writer.put(key, vec![7; 900_000]).await.unwrap();
    }
    writer.compact(4, true).await.unwrap();
    let deleted = writer.delete("large/").prefix().await.unwrap().header.unwrap().revision;
    // Watchers that are created later could join this one.
    let _shared = Wire::to(&proxy.address).watching(key("k")).await;
    let mut answers = Vec::new();
    for address in [cluster.client(0), proxy.address.as_str()] {
        let (mut stream, mut told) = (Wire::to(address).watch().await, Vec::new());
        let with_id = |watch_id| pb::WatchCreateRequest { watch_id, ..key("k") };
        let from = |start_revision| pb::WatchCreateRequest { start_revision, ..key("k") };
        let empty = pb::WatchCreateRequest { range_end: "a".into(), ..key("b") };
        for request in [with_id(1), with_id(0), with_id(0), with_id(2), empty, from(-3), from(2)] {
            stream.create(request);
        }
        for _ in 0..8 {
            told.push(answer(&mut stream).await);
        }
        assert_eq!(told[7].compact_revision, 4);
        for id in [77, 3, 1] {
            stream.cancel(id);
        }
        told.extend([answer(&mut stream).await, answer(&mut stream).await]);
        let large = pb::WatchCreateRequest { range_end: "large0".into(), start_revision: deleted, ..key("large/") };
        stream.create(pb::WatchCreateRequest { prev_kv: true, fragment: true, ..large });
        told.extend([answer(&mut stream).await, answer(&mut stream).await]);
        assert!(told[11].fragment);
        while told.last().unwrap().fragment {
            told.push(answer(&mut stream).await);
        }
        answers.push(told);
    }
    assert_eq!(answers[0][..11], answers[1][..11]);
    assert!(answers[0] == answers[1], "the fragments differ");
}

#[tokio::test]
async fn the_cluster_checks_each_watcher_with_the_clients_token() {
    let (mut cluster, _dir) = members(1, &["--bcrypt-cost=4"]);
    let (proxy, admin) = (Proxy::start(&cluster.endpoints(), &[]), client(cluster.client(0)).await);
    for name in ["root", "reader"] {
        admin.user_add(name, Some("secret".to_owned())).await.unwrap();
        admin.role_add(name).await.unwrap();
        admin.user_grant_role(name, name).await.unwrap();
    }
    admin.role_grant_permission("reader", authpb::Permission { key: "k".into(), ..Default::default() }).await.unwrap();
    admin.auth_enable().await.unwrap();
    let login = async |name: &str| {
        let (wire, name, password) = (Wire::to(&proxy.address), name.to_owned(), "secret".to_owned());
        let login = wire.call("/etcdserverpb.Auth/Authenticate", pb::AuthenticateRequest { name, password }).await;
        let pb::AuthenticateResponse { token, .. } = login.unwrap();
        wire.with("token", &token)
    };
    let refusal = async |wire: &Wire, watched| {
        let mut stream = wire.watch().await;
        stream.create(key(watched));
        stream.next().await.unwrap().cancel_reason
    };
    let (root, reader, nobody) = (login("root").await, login("reader").await, Wire::to(&proxy.address));
    let (_of_root, mut first) = (root.watching(key("k")).await, reader.watching(key("k")).await);
    let _second = reader.watching(key("k")).await;
    proxy.wait_for_metric(UPSTREAM, 2).await;
    assert!(refusal(&reader, "secret").await.ends_with(text::PERMISSION_DENIED));
    assert!(refusal(&nobody, "k").await.ends_with(text::USER_EMPTY));
    let read = reader.call::<()>("/etcdserverpb.KV/Range", range("secret", "")).await;
    assert_eq!(read, Err((Code::PermissionDenied, text::PERMISSION_DENIED.to_owned())));
    assert!(member::get(&proxy.address, "/proxy/health").unwrap().contains(r#""health":"true""#));

    let revoke = pb::AuthUserRevokeRoleRequest { name: "reader".into(), role: "reader".into() };
    root.call::<()>("/etcdserverpb.Auth/UserRevokeRole", revoke).await.unwrap();
    assert!(refusal(&reader, "k").await.ends_with(text::PERMISSION_DENIED), "it has joined an older watcher");

    cluster.kill();
    cluster.restart().unwrap();
    let (code, why) = first.next().await.unwrap_err();
    assert!(code == Code::Unavailable && why.starts_with("dolmen: the proxy cannot resume a watcher: "), "{why}");
}

#[tokio::test]
async fn a_client_that_does_not_read_holds_up_nobody_and_misses_nothing() {
    const WRITES: i64 = 120;
    let (cluster, _dir) = members(1, &[]);
    let proxy = Proxy::start(&cluster.endpoints(), &[]);
    let (writer, stalled) = (client(&proxy.address).await, Wire::to(&proxy.address));
    let (mut slow, mut fast) = (stalled.watching(key("k")).await, Wire::to(&proxy.address).watching(key("k")).await);
    let mut snapshots = Vec::new();
    for revision in 2..WRITES + 2 {
        writer.put("k", vec![1; 200_000]).await.unwrap();
        assert_eq!(fast.revisions(1).await, [revision]);
        assert!(proxy.metric("dolmen_grpc_proxy_watch_queue_bytes") < 6 << 20);
        // Unread responses of other calls take more than a usual window of the connection upstream, too.
        if (40..60).contains(&revision) {
            let path = "/etcdserverpb.Maintenance/Snapshot";
            snapshots.push(stalled.forwarder.call(path, &Default::default(), None, &[]).await.unwrap());
        }
    }
    assert_eq!(proxy.metric("dolmen_grpc_proxy_watch_pauses_total"), 1);
    drop(snapshots);
    slow.request_progress();
    assert_eq!(slow.revisions(WRITES as usize).await, (2..WRITES + 2).collect::<Vec<_>>());
    proxy.wait_for_metric(UPSTREAM, 1).await;
}

#[tokio::test]
async fn only_watchers_that_require_a_leader_end_when_no_member_is_reachable() {
    let (mut cluster, _dir) = members(1, &[]);
    let proxy = Proxy::start(&cluster.endpoints(), &[]);
    let (demanding, modest) = (Wire::to(&proxy.address).with("hasleader", "true"), Wire::to(&proxy.address));
    let (mut old, mut stays) = (demanding.watching(key("k")).await, modest.watching(key("k")).await);
    cluster.kill();
    let mut new = demanding.watch().await;
    new.create(key("k"));
    let no_leader = Err((Code::Unavailable, text::NO_LEADER.to_owned()));
    assert_eq!(tokio::join!(old.next(), new.next()), (no_leader.clone(), no_leader));
    cluster.restart().unwrap();
    client(cluster.client(0)).await.put("k", "v").await.unwrap();
    assert_eq!(stays.revisions(1).await, [2]);
}

#[tokio::test]
async fn a_low_limit_of_streams_holds_up_neither_watchers_nor_renewals_nor_calls() {
    let (cluster, _dir) = members(1, &["--max-concurrent-streams=4"]);
    let proxy = Proxy::start(&cluster.endpoints(), &[]);
    let (wire, writer) = (Wire::to(&proxy.address), client(&proxy.address).await);
    writer.put("k", "old").await.unwrap();
    let mut streams = Vec::new();
    for n in 0..150 {
        let request = pb::WatchCreateRequest { range_end: format!("k{n}").into(), start_revision: 1, ..key("k") };
        streams.push(wire.watching(request).await);
    }
    proxy.wait_for_metric("dolmen_grpc_proxy_upstream_watch_streams", 1).await;
    assert_eq!(proxy.metric(UPSTREAM), 150);
    let renewal = pb::LeaseKeepAliveRequest { id: writer.lease_grant(600).await.unwrap().id };
    let mut renewals = Vec::new();
    for _ in 0..20 {
        let (requests, mut responses) = wire.open::<_, ()>("/etcdserverpb.Lease/LeaseKeepAlive", &renewal).await;
        tokio::time::timeout(PATIENCE, responses.next()).await.unwrap().unwrap().unwrap();
        renewals.push((requests, responses));
    }
    writer.put("k", "new").await.unwrap();
    for stream in &mut streams {
        assert_eq!(stream.revisions(2).await, [2, 3]);
    }
}

#[tokio::test]
async fn a_watcher_that_starts_in_the_future_or_is_too_large_harms_no_other_client() {
    let (cluster, _dir) = members(1, &[]);
    let proxy = Proxy::start(&cluster.endpoints(), &["--max-recv-bytes=10000", "--max-send-bytes=10000"]);
    let (wire, writer) = (Wire::to(&proxy.address), client(cluster.client(0)).await);
    let mut future = wire.watching(pb::WatchCreateRequest { start_revision: 4, ..key("k") }).await;
    let (mut other, mut large) = (wire.watching(key("k")).await, wire.watching(key("large")).await);
    other.request_progress();
    assert_eq!(other.next().await.unwrap().watch_id, -1);

    writer.put("large", vec![0; 20_000]).await.unwrap();
    writer.put("k", "").await.unwrap();
    assert_eq!(large.next().await.unwrap_err().0, Code::ResourceExhausted);
    let mut long = wire.watch().await;
    long.create(pb::WatchCreateRequest { key: vec![1; 20_000].into(), ..Default::default() });
    assert_eq!(long.next().await.unwrap_err().0, Code::ResourceExhausted);
    writer.put("k", "").await.unwrap();
    assert_eq!((other.revisions(2).await, future.revisions(1).await), (vec![3, 4], vec![4]));
}
