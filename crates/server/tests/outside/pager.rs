//! `history` with a reader of its output that takes its time.

use std::io::Read;
use std::process::{Command, Stdio};
use std::time::Duration;

use dolmen_client::{Client, Config};

use crate::server::Start;

/// With values of 100 KB, more than the command and its connection buffer.
const KEYS: usize = 200;

#[tokio::test]
async fn a_pager_gets_all_lines_although_it_waits_longer_than_a_ping_may() {
    let scratch = tempfile::tempdir().expect("a directory");
    let flags = ["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=3s"];
    let mut server = Start { flags: &flags, ..Start::on(&scratch.path().join("data")) }.spawn();
    server.wait_until_ready();
    let endpoint = server.client[0].address.to_string();
    let client = Client::connect(Config::new([endpoint.clone()])).await.expect("a client");
    for n in 0..KEYS {
        client.put(format!("/app/{n}"), vec![b'x'; 100_000]).await.expect("a write");
    }

    let mut command = Command::new(env!("CARGO_BIN_EXE_dolmen"));
    command.args(["history", "--prefix", "/app/", "--values", "--endpoints", &endpoint]);
    let mut history = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the command starts");
    history.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("the first byte");
    tokio::time::sleep(Duration::from_secs(6)).await;
    let output = history.wait_with_output().expect("the command ends");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(String::from_utf8_lossy(&output.stdout).lines().count(), 2 * KEYS);
}
