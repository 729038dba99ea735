//! Long streams and new calls while one member of three is killed, frozen or cut off from its peers.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, OnceLock};

use dolmen_client::{Streaming, pb};
use dolmen_harness::member::{Cluster, free_ports};
use dolmen_proto::v3electionpb::{LeaderRequest, LeaderResponse};
use prost::Message;

use super::wire::{PATIENCE, Proxy, Wire, client, key, member_program, range, until};

const HEALTHY: &str = "dolmen_grpc_proxy_healthy_endpoints";

enum Fault {
    Killed,
    Frozen,
    CutOff,
}

/// The index and the id of the member that is cut off.
type Partition = Arc<OnceLock<(usize, u64)>>;

/// Relays the connections to a member's peer port. A peer names itself in its first request.
fn relay(member: usize, listener: &TcpListener, port: u16, partition: &Partition) {
    for inbound in listener.incoming().flatten() {
        let Ok(outbound) = TcpStream::connect(("127.0.0.1", port)) else { continue };
        let request = Arc::new(OnceLock::new());
        for (mut from, mut to) in [(inbound.try_clone().unwrap(), outbound.try_clone().unwrap()), (outbound, inbound)] {
            let (request, partition) = (request.clone(), partition.clone());
            std::thread::spawn(move || {
                let (mut buffer, _faster) = ([0; 8192], to.set_nodelay(true));
                while let Ok(len @ 1..) = from.read(&mut buffer) {
                    let request = request.get_or_init(|| String::from_utf8_lossy(&buffer[..len]).into_owned());
                    let is_cut = |(at, id): &(usize, u64)| *at == member || request.contains(&format!("{id:x}"));
                    if partition.get().is_some_and(is_cut) || to.write_all(&buffer[..len]).is_err() {
                        break;
                    }
                }
                let _closed = to.shutdown(Shutdown::Both);
            });
        }
    }
}

fn relayed_members(dir: &std::path::Path) -> (Cluster, Partition) {
    let (ports, partition) = (free_ports(9).unwrap(), Partition::default());
    let mut cluster = Cluster::prepare(&member_program(), &ports, dir, &[], None).unwrap();
    for (member, ports) in ports.chunks(3).enumerate() {
        let (listener, port) = (TcpListener::bind(("127.0.0.1", ports[1])).unwrap(), ports[2]);
        cluster.set_flag(member, "--listen-peer-urls", &format!("http://127.0.0.1:{port}"));
        let partition = partition.clone();
        std::thread::spawn(move || relay(member, &listener, port, &partition));
    }
    cluster.restart().unwrap();
    (cluster, partition)
}

fn signal(cluster: &Cluster, member: usize, signal: rustix::process::Signal) {
    let id = rustix::process::Pid::from_raw(cluster.ids().nth(member).unwrap() as i32).unwrap();
    rustix::process::kill_process(id, signal).unwrap();
}

async fn next<T: Message + Default>(responses: &mut Streaming<T>) -> T {
    tokio::time::timeout(PATIENCE, responses.next()).await.expect("a response").expect("no end").unwrap()
}

/// Opens streams until one is served by this member.
async fn at_member<T>(id: u64, mut open: impl AsyncFnMut() -> (Option<pb::ResponseHeader>, T)) -> T {
    let mut found = None;
    until("a stream at the member", async || {
        let (header, stream) = open().await;
        found = (header.unwrap().member_id == id).then_some(stream);
        found.is_some()
    })
    .await;
    found.unwrap()
}

async fn streams_outlive(fault: Fault) {
    const LOST: usize = 0;
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, partition) = relayed_members(dir.path());
    let (proxy, writer) = (Proxy::start(&cluster.endpoints(), &[]), client(cluster.client(1)).await);
    let id = client(cluster.client(LOST)).await.status().await.unwrap().header.unwrap().member_id;
    let renewal = pb::LeaseKeepAliveRequest { id: writer.lease_grant(600).await.unwrap().id };
    writer.put("election/1", "first").await.unwrap();
    proxy.wait_for_metric(HEALTHY, 3).await;

    let (modest, demanding) = (Wire::to(&proxy.address), Wire::to(&proxy.address).with("hasleader", "true"));
    let mut watches = Vec::new();
    for wire in [&modest, &demanding] {
        let open = async || {
            proxy.wait_for_metric("dolmen_grpc_proxy_upstream_watch_streams", watches.len() as u64).await;
            let mut stream = wire.watch().await;
            stream.create(key("k"));
            (stream.next().await.unwrap().header, stream)
        };
        let stream = at_member(id, open).await;
        watches.push(stream);
    }
    let (renewals, mut renewed) = at_member(id, async || {
        let (requests, mut responses) = modest.open("/etcdserverpb.Lease/LeaseKeepAlive", &renewal).await;
        (next::<pb::LeaseKeepAliveResponse>(&mut responses).await.header, (requests, responses))
    })
    .await;
    let mut leaders = at_member(id, async || {
        let request = LeaderRequest { name: "election".into() };
        let (_, mut responses) = modest.open("/v3electionpb.Election/Observe", &request).await;
        (next::<LeaderResponse>(&mut responses).await.header, responses)
    })
    .await;

    let put = async |key: &'static str| writer.put(key, "later").await.unwrap().header.unwrap().revision;
    let mut written = vec![put("k").await];
    match fault {
        Fault::Killed => cluster.kill_one(LOST),
        Fault::Frozen => signal(&cluster, LOST, rustix::process::Signal::STOP),
        Fault::CutOff => partition.set((LOST, id)).unwrap(),
    }
    renewals.send(&renewal).unwrap();
    until("a leader", async || writer.put("other", "").await.is_ok()).await;
    written.extend([put("k").await, put("k").await]);
    for stream in &mut watches {
        assert_eq!(stream.revisions(3).await, written);
    }
    assert_eq!(next(&mut renewed).await.ttl, 600);
    let proclaimed = put("election/1").await;
    assert_eq!(next(&mut leaders).await.kv.unwrap().mod_revision, proclaimed, "the first leader is not repeated");
    renewals.send(&renewal).unwrap();
    assert_ne!(next(&mut renewed).await.header.unwrap().member_id, id);
    let last = put("k").await;
    for stream in &mut watches {
        assert_eq!(stream.revisions(1).await, [last]);
        stream.request_progress();
        let progress = stream.next().await.unwrap();
        assert!(progress.watch_id == -1 && progress.header.unwrap().revision >= last, "{progress:?}");
    }

    proxy.wait_for_metric(HEALTHY, 2).await;
    for _ in 0..9 {
        modest.call::<()>("/etcdserverpb.KV/Range", range("k", "")).await.unwrap();
    }
    match fault {
        Fault::Killed => cluster.spawn_one(LOST).unwrap(),
        Fault::Frozen => signal(&cluster, LOST, rustix::process::Signal::CONT),
        Fault::CutOff => return assert!(proxy.process.log().contains("fails its health check")),
    }
    proxy.wait_for_metric(HEALTHY, 3).await;
}

#[tokio::test]
async fn streams_outlive_a_killed_member() {
    streams_outlive(Fault::Killed).await;
}

#[tokio::test]
async fn streams_outlive_a_frozen_member() {
    streams_outlive(Fault::Frozen).await;
}

#[tokio::test]
async fn streams_outlive_a_member_that_is_cut_off() {
    streams_outlive(Fault::CutOff).await;
}
