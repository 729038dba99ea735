//! Clients that close their connection during a call: every call that can last, over every protocol.

use std::time::Duration;

use dolmen_harness::member::{get, post};
use dolmen_harness::wait;

use crate::server::{PATIENCE, Server, wait_for};
use crate::wire::{self, DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS, frame};

/// A call's gRPC path and request, and its route and request in JSON. The route is empty if there is none.
struct Call(&'static str, &'static [u8], &'static str, &'static str);

/// Calls that wait with nothing to send. The lock `l` is held; `YQ==`, `bA==` and `bg==` are `a`, `l` and `n`.
const QUIET: [Call; 7] = [
    Call("/etcdserverpb.Watch/Watch", b"\x0a\x03\x0a\x01a", "watch", r#"{"create_request":{"key":"YQ=="}}"#),
    Call("/etcdserverpb.Lease/LeaseKeepAlive", b"\x08\x01", "lease/keepalive", r#"{"ID":1}"#),
    Call("/v3lockpb.Lock/Lock", b"\x0a\x01l", "lock/lock", r#"{"name":"bA=="}"#),
    Call("/v3electionpb.Election/Campaign", b"\x0a\x01l", "election/campaign", r#"{"name":"bA=="}"#),
    Call("/v3electionpb.Election/Observe", b"\x0a\x01l", "election/observe", r#"{"name":"bA=="}"#),
    Call("/v3electionpb.Election/Observe", b"\x0a\x01n", "election/observe", r#"{"name":"bg=="}"#),
    Call("/grpc.health.v1.Health/Watch", b"", "", ""),
];

/// Calls that send more than a client takes without reading.
const LARGE: [Call; 4] = [
    Call("/etcdserverpb.Maintenance/Snapshot", b"", "maintenance/snapshot", "{}"),
    Call("/etcdserverpb.KV/RangeStream", b"\x0a\x01a\x12\x01l", "", ""),
    Call(
        "/etcdserverpb.Watch/Watch",
        b"\x0a\x08\x0a\x01a\x12\x01l\x18\x01",
        "watch",
        r#"{"create_request":{"key":"YQ==","range_end":"bA==","start_revision":1}}"#,
    ),
    Call(
        "/dolmen.v1.History/RangeAt",
        b"\x0a\x01a\x12\x01l\x1a\x02\x08\x0a",
        "dolmen/history/rangeat",
        r#"{"key":"YQ==","range_end":"bA==","at":{"revision":10}}"#,
    ),
];

/// More white space than any buffer of a connection holds.
fn padding() -> String {
    " ".repeat(600_000)
}

fn http2(head: &[u8], body: &[u8], flags: u8) -> Vec<u8> {
    [PREFACE, &frame(SETTINGS, 0, 0, &[]), &frame(HEADERS, END_HEADERS, 1, head), &frame(DATA, flags, 1, body)].concat()
}

fn http1(route: &str, header: &str, body: &str) -> Vec<u8> {
    format!("POST /v3/{route} HTTP/1.1\r\nHost: x\r\n{header}\r\n\r\n{body}").into()
}

fn chunk(text: &str) -> String {
    format!("{:x}\r\n{text}\r\n", text.len())
}

fn websocket(route: &str, messages: &[&str]) -> Vec<u8> {
    let upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a";
    let mut bytes = format!("GET /v3/{route} HTTP/1.1\r\nHost: x\r\n{upgrade}\r\n\r\n").into_bytes();
    for message in messages {
        // A text frame with a 64-bit length, and a mask that changes nothing.
        bytes.extend([&[0x81, 0xff][..], &(message.len() as u64).to_be_bytes(), &[0; 4], message.as_bytes()].concat());
    }
    bytes
}

/// The sum of the series that begin with `name`.
fn metric(server: &Server, name: &str) -> f64 {
    let page = get(&server.metrics[0].address.to_string(), "/metrics").expect("it listens");
    let values = page.lines().filter(|line| line.starts_with(name)).filter_map(|line| line.rsplit(' ').next());
    values.map(|value| value.parse::<f64>().expect("a number")).reduce(|a, b| a + b).expect("a known metric")
}

fn ask(server: &Server, route: &str, json: &str) -> String {
    wait_for(route, || {
        post(&server.client[0].address.to_string(), &format!("/v3/{route}"), json).filter(|it| it.contains("200 OK"))
    })
}

/// Begins all calls with the bytes that `begin` gives, plain and over TLS, and closes the connections.
fn nothing_is_left(begin: impl Fn(&Call) -> Vec<Vec<u8>>) {
    let mut server = Server::start();
    ask(&server, "lease/grant", r#"{"ID":1,"TTL":3600}"#);
    ask(&server, "lock/lock", r#"{"name":"bA==","lease":1}"#);
    for number in 0..8 {
        ask(&server, "kv/put", &format!(r#"{{"key":"YmJ{number}","value":"{}"}}"#, "A".repeat(1_400_000)));
    }
    let mut clients = Vec::new();
    for (calls, reads) in [(&QUIET[..], true), (&LARGE[..], false)] {
        for call in calls {
            for (bytes, port) in begin(call).iter().flat_map(|bytes| server.client.map(|port| (bytes, port))) {
                let (started, mut client) = (metric(&server, "grpc_server_started_total"), port.connect());
                client.send(bytes).expect("it reads");
                wait_for(call.0, || (metric(&server, "grpc_server_started_total") > started).then_some(()));
                clients.push((client, reads));
            }
        }
    }
    assert!(metric(&server, "etcd_debugging_mvcc_watcher_total") >= 4.0, "the calls last");
    // Closing with unread bytes sends a reset. The quiet calls get only the end of their input, which is harder to notice.
    clients.retain(|(_, reads)| *reads);
    clients.iter_mut().for_each(|(client, _)| client.finish());
    // Shorter than the lease of a waiting lock.
    let freed = wait::until(PATIENCE - Duration::from_secs(20), || {
        let left = [
            metric(&server, "etcd_debugging_mvcc_watch_stream_total"),
            metric(&server, "grpc_server_started_total") - metric(&server, "grpc_server_handled_total"),
            // One asks for the metrics.
            (metric(&server, "dolmen_client_connections") - 1.0).max(0.0),
            metric(&server, "dolmen_in_flight_bytes"),
        ];
        let queue = ask(&server, "kv/range", r#"{"key":"bA==","range_end":"bg==","count_only":true}"#);
        let is_free = left == [0.0; 4] && queue.contains(r#""count":"1""#);
        if is_free { Ok(()) } else { Err(format!("watch streams, calls, connections, bytes: {left:?}; {queue}")) }
    });
    assert_eq!(freed, Ok(()));
    server.is_well();
}

fn nothing_is_left_of_json(begin: impl Fn(&str, &str) -> Vec<Vec<u8>>) {
    nothing_is_left(|Call(_, _, route, json)| if route.is_empty() { Vec::new() } else { begin(route, json) });
}

#[test]
fn grpc_calls_end_with_their_connection() {
    nothing_is_left(|Call(path, request, ..)| {
        [0, END_STREAM].map(|flags| http2(&wire::call(path), &wire::message(request), flags)).into()
    });
}

#[test]
fn json_calls_over_http2_end_with_their_connection() {
    nothing_is_left_of_json(|route, json| {
        let path = format!("/v3/{route}");
        let fields = [(":method", "POST"), (":scheme", "http"), (":path", &path), (":authority", "x")];
        let head = fields.map(|(name, value)| wire::header(name, value, false)).concat();
        [0, END_STREAM].map(|flags| http2(&head, json.as_bytes(), flags)).into()
    });
}

#[test]
fn json_calls_with_a_whole_body_end_with_their_connection() {
    nothing_is_left_of_json(|route, json| {
        let length = format!("Content-Length: {}", json.len());
        ["", "\r\n"].map(|surplus| http1(route, &length, &format!("{json}{surplus}"))).into()
    });
}

#[test]
fn json_calls_with_an_open_body_end_with_their_connection() {
    nothing_is_left_of_json(|route, json| {
        let chunked = |body: String| http1(route, "Transfer-Encoding: chunked", &body);
        vec![http1(route, "Content-Length: 999", json), chunked(chunk(json)), chunked(chunk(json) + &chunk(&padding()))]
    });
}

#[test]
fn websockets_end_with_their_connection() {
    nothing_is_left_of_json(|route, json| {
        vec![websocket(route, &[json]), websocket(route, &[json, &padding(), &padding()])]
    });
}

#[test]
fn a_body_that_is_cut_off_is_no_empty_request() {
    let server = Server::start();
    let mut client = server.client[0].connect();
    client.send(&http1("lease/grant", "Content-Length: 10", "")).expect("it reads");
    client.finish();
    let answer = String::from_utf8(client.read_to_end()).expect("text");
    assert!(answer.starts_with("HTTP/1.1 400") && answer.contains("unexpected EOF"), "{answer}");
}

#[test]
fn a_client_that_closes_its_sending_side_gets_its_page() {
    let server = Server::start();
    let pages = [("/version", "etcdserver"), ("/metrics", "process_open_fds"), ("/health", r#""health":"true""#)];
    for (path, expected) in pages {
        for version in ["1.0", "1.1"] {
            for port in server.client {
                let mut client = port.connect();
                client.send(format!("GET {path} HTTP/{version}\r\nHost: x\r\n\r\n").as_bytes()).expect("it reads");
                client.finish();
                let answer = String::from_utf8(client.read_to_end()).expect("text");
                assert!(answer.contains(expected), "{path} in HTTP/{version} at {port:?}: {answer}");
            }
        }
    }
}
