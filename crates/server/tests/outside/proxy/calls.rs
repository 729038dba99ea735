//! Calls that are forwarded one to one.

use std::time::Duration;

use dolmen_client::{Code, pb, text};
use dolmen_proto::v3lockpb::LockRequest;
use prost::Message as _;
use tokio::time::Instant;

use super::wire::{Proxy, Wire, client, key, members, put, range, until};

const RANGE: &str = "/etcdserverpb.KV/Range";
const LOCK: &str = "/v3lockpb.Lock/Lock";

#[tokio::test]
async fn responses_and_errors_are_the_members() {
    let (cluster, _dir) = members(1, &[]);
    let proxy = Proxy::start(&cluster.endpoints(), &["--max-send-bytes=1000", "--advertise-client-url="]);
    let (direct, proxied) = (Wire::to(cluster.client(0)), Wire::to(&proxy.address));
    proxied.call::<()>("/etcdserverpb.KV/Put", put("k", 0)).await.unwrap();
    let calls = [
        (RANGE, range("k", "").encode_to_vec()),
        (RANGE, range("", "").encode_to_vec()),
        (RANGE, pb::RangeRequest { revision: 99, ..range("k", "") }.encode_to_vec()),
        ("/etcdserverpb.KV/RangeStream", range("a", "z").encode_to_vec()),
        ("/etcdserverpb.KV/Put", put("k", 77).encode_to_vec()),
        ("/etcdserverpb.KV/Nope", Vec::new()),
        ("/etcdserverpb.Cluster/MemberList", Vec::new()),
        ("/dolmen.v1.Backup/Status", Vec::new()),
        (LOCK, LockRequest { name: "l".into(), lease: 77 }.encode_to_vec()),
    ];
    for (path, request) in calls {
        let ask = async |wire: &Wire| match wire.forwarder.call(path, &Default::default(), None, &request).await {
            Ok(mut responses) => Ok(responses.next_encoded().await.unwrap()),
            Err(error) => Err((error.sent_code(), error.message().to_owned())),
        };
        assert_eq!(ask(&proxied).await, ask(&direct).await, "{path}");
    }
    let large = pb::PutRequest { value: vec![0; 1000].into(), ..put("k", 0) };
    assert_eq!(proxied.call::<()>("/etcdserverpb.KV/Put", large).await.unwrap_err().0, Code::ResourceExhausted);
    let labels = r#"grpc_code="OutOfRange",grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
    assert_eq!(proxy.metric(&format!("grpc_server_handled_total{{{labels}}}")), 1);

    // More renewals than the proxy forwards at a time, and the end of the stream after the last answer.
    let id = client(&proxy.address).await.lease_grant(100).await.unwrap().id;
    let opened = proxied.forwarder.duplex("/etcdserverpb.Lease/LeaseKeepAlive", &Default::default(), None).await;
    let (renewals, mut answers) = opened.unwrap();
    (0..300).for_each(|_| renewals.send(&pb::LeaseKeepAliveRequest { id }).unwrap());
    drop(renewals);
    let mut count = 0;
    while let Some(answer) = answers.next().await {
        let answer: pb::LeaseKeepAliveResponse = answer.unwrap();
        count += i32::from((answer.id, answer.ttl) == (id, 100));
    }
    assert_eq!(count, 300);
}

#[tokio::test]
async fn cancellation_and_deadlines_reach_the_member() {
    let (cluster, _dir) = members(1, &[]);
    let proxy = Proxy::start(&cluster.endpoints(), &[]);
    let (direct, wire) = (client(cluster.client(0)).await, Wire::to(&proxy.address));
    let lock = async || LockRequest { name: "l".into(), lease: direct.lease_grant(600).await.unwrap().id };
    let queue_is =
        async |count| until("the queue", async || direct.get("l/").prefix().await.unwrap().count == count).await;
    wire.call::<()>(LOCK, lock().await).await.unwrap();

    let waiting = lock().await;
    tokio::select! {
        locked = wire.call::<()>(LOCK, waiting) => panic!("{locked:?}"),
        () = queue_is(2) => {}
    }
    queue_is(1).await;

    // This client only tells its deadline, and goes on waiting.
    let (request, deadline) = (lock().await.encode_to_vec(), Instant::now() + Duration::from_millis(300));
    let late = wire.forwarder.call(LOCK, &Default::default(), Some(deadline), &request).await.err().unwrap();
    assert_eq!(late.code(), Code::DeadlineExceeded, "{late}");
    queue_is(1).await;
}

#[tokio::test]
async fn a_client_that_requires_a_leader_hears_that_there_is_none() {
    let (mut cluster, _dir) = members(2, &["--heartbeat-interval=30", "--election-timeout=300"]);
    let proxy = Proxy::start(cluster.client(0), &[]);
    let (demanding, modest) = (Wire::to(&proxy.address).with("hasleader", "true"), Wire::to(&proxy.address));
    let (mut ends, mut stays) = (demanding.watching(key("k")).await, modest.watching(key("k")).await);
    cluster.kill_one(1);
    let no_leader = (Code::Unavailable, text::NO_LEADER.to_owned());
    assert_eq!(ends.next().await.unwrap_err(), no_leader);
    let local = pb::RangeRequest { serializable: true, ..range("k", "") };
    assert_eq!(demanding.call::<()>(RANGE, local.clone()).await, Err(no_leader));
    assert_eq!(modest.call::<()>(RANGE, local).await, Ok(()));
    let health = dolmen_harness::member::get(&proxy.address, "/health").unwrap();
    assert!(health.contains(" 503 ") && health.contains(r#"{"health":"false","reason":"GET ERROR:"#), "{health}");
    stays.request_progress();
    assert_eq!(stays.next().await.unwrap().watch_id, -1);
}
