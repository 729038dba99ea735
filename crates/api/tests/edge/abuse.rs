//! Malformed and abusive requests.

use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::client::{Answers, Client, Failed, framed};
use crate::member::TestMember;

const RANGE: &str = "/etcdserverpb.KV/Range";

#[tokio::test]
async fn garbage_closes_only_its_own_connection() {
    let member = TestMember::start();
    let mut bytes = 0x9e37_79b9_7f4a_7c15u64;
    for round in 0..40 {
        let mut stream = TcpStream::connect(member.address).await.unwrap();
        let mut junk = Vec::new();
        if round % 3 == 0 {
            junk.extend_from_slice(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        }
        for _ in 0..200 {
            bytes ^= bytes << 13;
            bytes ^= bytes >> 7;
            bytes ^= bytes << 17;
            junk.push(bytes as u8);
        }
        stream.write_all(&junk).await.unwrap();
        let _closed = stream.shutdown().await;
        let mut rest = Vec::new();
        let _reset = tokio::time::timeout(std::time::Duration::from_secs(10), stream.read_to_end(&mut rest))
            .await
            .expect("the connection is closed");
    }
    let client = Client::connect(member.address).await;
    let key = dolmen_proto::etcdserverpb::RangeRequest { key: "a".into(), ..Default::default() };
    client.unary::<dolmen_proto::etcdserverpb::RangeResponse>(RANGE, &key).await.unwrap();
}

#[tokio::test]
async fn broken_messages_are_refused_one_by_one() {
    let member = TestMember::start();
    let client = Client::connect(member.address).await;
    let key = framed(&[0x0a, 1, b'a']);
    let code = async |pieces: Vec<Bytes>| {
        let response = client.raw(RANGE, &[], pieces).await;
        match Answers::new(response).end().await {
            Ok(()) => 0,
            Err(failed) => failed.code,
        }
    };
    assert_eq!(code(vec![]).await, 13);
    assert_eq!(code(vec![key.slice(..4)]).await, 13);
    assert_eq!(code(vec![key.slice(..6)]).await, 13);
    assert_eq!(code(vec![framed(&[0x0a, 200])]).await, 13);
    assert_eq!(code(vec![key.clone(), key.clone()]).await, 13);
    assert_eq!(code(vec![Bytes::from_static(&[1, 0, 0, 0, 1, 0])]).await, 13);
    let response = client.raw(RANGE, &[("grpc-encoding", "deflate")], vec![key.clone()]).await;
    assert_eq!(
        Answers::new(response).end().await.unwrap_err(),
        Failed { code: 12, message: "grpc: Decompressor is not installed for grpc-encoding \"deflate\"".into() }
    );
    // A message is reassembled however it is split.
    let response = client.raw(RANGE, &[], vec![key.slice(..2), key.slice(2..7), key.slice(7..)]).await;
    let mut answers = Answers::new(response);
    assert!(answers.next::<dolmen_proto::etcdserverpb::RangeResponse>().await.is_some());
    answers.end().await.unwrap();
    let response = client.raw(RANGE, &[("content-type", "text/plain")], vec![]).await;
    assert_eq!(response.status(), 404);
}

/// `message` compressed with gzip, as a client would send it.
fn gzipped(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(message).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn compressed_messages_are_read_and_no_larger_than_others() {
    let member = TestMember::start();
    let client = Client::connect(member.address).await;
    let frame = |compressed: &[u8]| -> Bytes {
        [&[1][..], &(compressed.len() as u32).to_be_bytes(), compressed].concat().into()
    };
    let ask = async |message: Bytes| {
        let mut answers = Answers::new(client.raw(RANGE, &[("grpc-encoding", "gzip")], vec![message]).await);
        let answered = answers.next::<dolmen_proto::etcdserverpb::RangeResponse>().await.is_some();
        answers.end().await.map(|()| answered)
    };
    let key = [0x0a, 1, b'a'];
    assert_eq!(ask(frame(&gzipped(&key))).await, Ok(true));
    assert_eq!(ask(framed(&key)).await, Ok(true), "not each message has to be");
    let failed = |code, message: &str| Err(Failed { code, message: message.into() });
    let eof = "grpc: failed to decompress the message: unexpected EOF";
    assert_eq!(ask(frame(&gzipped(&key)[..5])).await, failed(13, eof));
    let cut = gzipped(&[7; 1000]);
    let eof = "grpc: failed to read decompressed data: unexpected EOF";
    assert_eq!(ask(frame(&cut[..cut.len() - 9])).await, failed(13, eof));
    // 64 MiB of data, compressed to 64 KiB.
    let max = dolmen_api::Config::default().max_request_bytes + 512 * 1024;
    let text = format!("grpc: received message after decompression larger than max {max}");
    assert_eq!(ask(frame(&gzipped(&vec![0; 64 << 20]))).await, failed(8, &text));
}

/// The log wraps a request in another message. A request at the decoder's nesting limit could therefore never be
/// decoded from the log.
#[tokio::test]
async fn a_request_that_the_log_could_not_decode_is_refused() {
    let member = TestMember::start();
    let client = Client::connect(member.address).await;
    let groups = |depth: usize| [[0xfb, 0x3e].repeat(depth), [0xfc, 0x3e].repeat(depth)].concat();
    let put = [0x0a, 1, b'k', 0x12, 1, b'v'];
    let mut taken = 0;
    for depth in 90..110 {
        let message = framed(&[&put[..], &groups(depth)].concat());
        for path in ["KV/Put", "KV/DeleteRange", "KV/Txn", "KV/Compact", "Lease/LeaseRevoke", "Maintenance/Alarm"] {
            let response = client.raw(&format!("/etcdserverpb.{path}"), &[], vec![message.clone()]).await;
            let mut answers = Answers::new(response);
            let _answer = answers.next::<dolmen_proto::etcdserverpb::AuthEnableResponse>().await;
            taken += u32::from(answers.end().await.is_ok());
        }
    }
    assert!(taken >= 9, "shallow ones are: {taken}");
    let key = dolmen_proto::etcdserverpb::RangeRequest { key: "k".into(), ..Default::default() };
    client.unary::<dolmen_proto::etcdserverpb::RangeResponse>(RANGE, &key).await.unwrap();
}

#[tokio::test]
async fn cancelled_calls_leak_nothing() {
    let member = TestMember::start();
    let client = Client::connect(member.address).await;
    for _ in 0..50 {
        let (requests, answers) = client.stream("/etcdserverpb.Watch/Watch", &[]).await;
        drop((requests, answers));
        let call = client.raw(RANGE, &[], vec![framed(&[0x0a, 1, b'a'])]);
        let _given_up = tokio::time::timeout(std::time::Duration::ZERO, call).await;
    }
    for _ in 0..200 {
        let (_, _, text) = crate::client::http1(member.address, "GET", "/metrics", &[]).await;
        if text.lines().any(|line| line == "etcd_debugging_mvcc_watch_stream_total 0") {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    panic!("streams are left");
}

/// Data that a refused call has already sent uses the connection's flow-control window until it is discarded.
#[tokio::test]
async fn refused_uploads_do_not_use_up_their_connection() {
    let member = TestMember::start();
    let client = Client::connect(member.address).await;
    let announced = Bytes::from_static(&[0, 0x7f, 0, 0, 0]);
    // Eight times the connection's flow-control window.
    for _ in 0..160 {
        let pieces = vec![announced.clone(), vec![0; 100_000].into(), vec![0; 100_000].into()];
        let response = client.raw(RANGE, &[], pieces).await;
        assert_eq!(Answers::new(response).end().await.unwrap_err().code, 8);
    }
    let key = dolmen_proto::etcdserverpb::RangeRequest { key: "a".into(), ..Default::default() };
    client.unary::<dolmen_proto::etcdserverpb::RangeResponse>(RANGE, &key).await.unwrap();
}
