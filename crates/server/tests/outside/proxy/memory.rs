//! The proxy's memory, also in front of an endpoint that announces a message beyond any budget and never sends it.

use bytes::Bytes;
use dolmen_client::Code;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::wire::{PATIENCE, Proxy, Wire, key, range};

/// Serves one connection, and reports each call that the proxy cancels.
async fn announce(listener: TcpListener, canceled: mpsc::UnboundedSender<String>) {
    let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        // Health checks require a leader, and the test's calls do not.
        if request.headers().contains_key("hasleader") {
            continue;
        }
        let head = http::Response::builder().header("content-type", "application/grpc").body(()).unwrap();
        let mut body = respond.send_response(head, false).unwrap();
        // 1.5 GiB.
        body.send_data(Bytes::from_static(&[0, 0x60, 0, 0, 0]), false).unwrap();
        let canceled = canceled.clone();
        tokio::spawn(async move {
            let _reason = std::future::poll_fn(|cx| body.poll_reset(cx)).await;
            let _over = canceled.send(request.uri().path().to_owned());
        });
    }
}

#[tokio::test]
async fn a_response_is_counted_before_it_is_received() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::start(&listener.local_addr().unwrap().to_string(), &[]);
    let (sender, mut canceled) = mpsc::unbounded_channel();
    tokio::spawn(announce(listener, sender));
    let mut next_canceled = async || tokio::time::timeout(PATIENCE, canceled.recv()).await.unwrap().unwrap();
    let wire = Wire::to(&proxy.address);
    for path in ["/etcdserverpb.KV/Range", "/etcdserverpb.KV/RangeStream"] {
        assert_eq!(wire.call::<()>(path, range("a", "z")).await.unwrap_err().0, Code::ResourceExhausted);
        assert_eq!(next_canceled().await, path);
    }
    // A watcher tries again, since the memory may come back.
    let mut stream = wire.watch().await;
    stream.create(key("k"));
    tokio::select! {
        response = stream.next() => panic!("{response:?}"),
        paths = async { [next_canceled().await, next_canceled().await] } => assert_eq!(paths, ["/etcdserverpb.Watch/Watch"; 2]),
    }
}

/// With them, the small buffer of an idle connection can make 2 MiB resident.
#[tokio::test]
async fn the_proxy_uses_no_huge_pages() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::start(&listener.local_addr().unwrap().to_string(), &[]);
    let status = std::fs::read_to_string(format!("/proc/{}/status", proxy.process.id())).unwrap();
    assert!(status.contains("THP_enabled:\t0"), "{status}");
}
