//! JSON over HTTP: unary calls, streams, WebSockets.

use std::io::{Read, Write};
use std::net::TcpStream;

use dolmen_api::{Config, Mode};
use tungstenite::protocol::Role;
use tungstenite::{Message, WebSocket};

use crate::client::{Client, http1_with};
use crate::member::TestMember;

async fn post(member: &TestMember, path: &str, json: &str) -> (u16, String) {
    let (status, _, text) = http1_with(member.address, "POST", path, &[], json).await;
    (status, text)
}

/// The body of a refusal: the fields of etcd 3.7, and `error` as in 3.5.
fn error(code: u8, message: &str) -> String {
    format!(r#"{{"code":{code},"message":"{message}","error":"{message}"}}"#)
}

#[tokio::test]
async fn a_json_request_is_equivalent_to_its_grpc_call() {
    let member = TestMember::start();
    let (status, put) = post(&member, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#).await;
    assert_eq!(status, 200, "{put}");
    let (status, headers, range) =
        http1_with(member.address, "POST", "/v3beta/kv/range", &[], r#"{"key":"Zm9v"}"#).await;
    assert_eq!((status, headers["content-type"].to_str().unwrap()), (200, "application/json"));
    assert_eq!(headers["grpc-metadata-content-type"], "application/grpc");
    let kvs =
        r#""kvs":[{"key":"Zm9v","create_revision":"2","mod_revision":"2","version":"1","value":"YmFy"}],"count":"1"}"#;
    assert!(range.ends_with(kvs), "{range}");
    let refused = [
        ("/v3/kv/range", "", 400, error(3, "etcdserver: key is not provided")),
        ("/v3/kv/range", "x", 400, error(3, "invalid character 'x' looking for beginning of value")),
        ("/v3/lease/revoke", r#"{"ID":"5"}"#, 404, error(5, "etcdserver: requested lease not found")),
        ("/v3/kv/nope", "{}", 404, error(5, "Not Found")),
    ];
    for (path, json, status, text) in refused {
        assert_eq!(post(&member, path, json).await, (status, text));
    }
    let (status, _, text) = http1_with(member.address, "GET", "/v3/kv/range", &[], "").await;
    assert_eq!((status, text), (501, error(12, "Method Not Allowed")));

    // The same over HTTP/2.
    let client = Client::connect(member.address).await;
    let json = [("content-type", "application/json")];
    let response = client.raw("/v3/kv/range", &json, vec![r#"{"key":"#.into(), r#""Zm9v"}"#.into()]).await;
    assert_eq!(
        (response.status().as_u16(), &response.headers()["content-type"]),
        (200, &"application/json".parse().unwrap())
    );
}

#[tokio::test]
async fn a_large_answer_is_whole() {
    let member = TestMember::start();
    let value = "BwcH".repeat(100_000);
    for key in ["YQ==", "Yg=="] {
        let put = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
        assert_eq!(post(&member, "/v3/kv/put", &put).await.0, 200);
    }
    let (status, range) = post(&member, "/v3/kv/range", r#"{"key":"AA==","range_end":"AA=="}"#).await;
    assert_eq!((status, range.matches(&value).count()), (200, 2));
    let (status, text) = post(&member, "/v3/kv/put", &format!(r#"{{"key":"{}"}}"#, "BwcH".repeat(1_000_000))).await;
    assert_eq!(status, 429);
    assert_eq!(text, error(8, "grpc: received message larger than max (3000005 vs. 2097152)"));
}

#[tokio::test]
async fn a_stream_is_a_line_for_each_message() {
    let member = TestMember::start();
    let (status, lines) = post(&member, "/v3/lease/keepalive", r#"{"ID":"5"}{"ID":"6"}"#).await;
    let ends: Vec<_> = lines.lines().map(|line| line.rsplit_once(',').unwrap().1).collect();
    assert_eq!((status, ends), (200, vec![r#""ID":"5"}}"#, r#""ID":"6"}}"#]));
    let (status, text) = post(&member, "/v3/watch", r#"{"create_request":{"key":5}}"#).await;
    let said = "Failed to decode request: proto: (line 1:26): invalid value for bytes field key: 5";
    let of_etcd_35 = r#""grpc_code":3,"http_code":400,"http_status":"Bad Request""#;
    assert_eq!((status, text), (400, format!("{{\"error\":{{\"code\":3,\"message\":\"{said}\",{of_etcd_35}}}}}\n")));
}

#[tokio::test]
async fn the_gateway_can_be_disabled() {
    let member = TestMember::with(Config { enable_gateway: false, ..Config::default() }, Mode::GrpcAndHttp);
    assert_eq!(post(&member, "/v3/kv/range", "{}").await, (404, "404 page not found\n".into()));
}

#[tokio::test]
async fn browsers_watch_through_a_websocket() {
    let member = TestMember::start();
    let address = member.address;
    let seen = tokio::task::spawn_blocking(move || {
        let mut stream = TcpStream::connect(address).unwrap();
        let head = "GET /v3/watch HTTP/1.1\r\nHost: localhost\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n\
                    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
        stream.write_all(head.as_bytes()).unwrap();
        let mut answered = Vec::new();
        while !answered.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            answered.push(byte[0]);
        }
        let answered = String::from_utf8(answered).unwrap().to_lowercase();
        assert!(
            answered.starts_with("http/1.1 101 ")
                && answered.contains("sec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo=")
        );
        let mut socket = WebSocket::from_raw_socket(stream, Role::Client, None);
        let mut ask = |json: &str| {
            socket.send(Message::text(json)).unwrap();
            socket.read().unwrap().into_text().unwrap().to_string()
        };
        let seen =
            vec![ask(r#"{"create_request":{"key":"Zm9v"}}"#), ask(r#"{"cancel_request":{"watch_id":"0"}}"#), ask("x")];
        while socket.read().is_ok() {}
        seen
    });
    let seen = seen.await.unwrap();
    assert!(seen[0].ends_with(r#""created":true}}"#) && seen[1].contains(r#""canceled":true"#), "{seen:?}");
    assert!(seen[2].starts_with(r#"{"error":{"code":3,"#), "{seen:?}");
}

#[tokio::test]
async fn dolmens_calls_have_routes_with_the_permissions_of_grpc() {
    let member = TestMember::start();
    post(&member, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#).await;
    for path in ["history/coverage", "space/usage"] {
        let (status, text) = post(&member, &format!("/v3/dolmen/{path}"), "{}").await;
        assert!(status == 200 && text.starts_with(r#"{"header":"#), "{path}: {status} {text}");
    }
    let (status, text) = post(&member, "/v3/dolmen/history/changes", r#"{"key":"Zm9v"}"#).await;
    assert!(status == 200 && text.starts_with(r#"{"result":"#), "{status} {text}");

    let member = TestMember::start();
    crate::users::with_users(&Client::connect(member.address).await).await;
    for info in dolmen_api::METHODS.iter().filter(|info| info.service.starts_with("dolmen.v1.")) {
        let (_, text) =
            post(&member, info.routes[0], r#"{"key":"Zm9v","range":{"key":"Zm9v"},"changes":{"key":"Zm9v"}}"#).await;
        assert!(text.contains("user name is empty"), "{}: {text}", info.path);
    }
}
