//! `etcdctl snapshot save`; and `status` and `restore`, which scripts for etcd 3.5 use.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use dolmen_client::{Client, Config};
use rustix::process::Signal;

use crate::outputs::{Running, command, run};
use crate::released::sample::{IDENTITY, Sample};
use crate::server::{Port, Server, Start, wait_for};

#[test]
fn etcdctl_checks_and_restores_a_snapshot() {
    let mut sample = Sample::unpack();
    sample.start("--data-dir=data");
    // The abbreviation still means `save`.
    sample.text("ctl snapshot s good.db");
    sample.kill();
    std::fs::write(sample.path("empty.db"), "").expect("writes");
    for line in ["status empty.db", "status missing.db", "restore empty.db"] {
        assert!(!sample.run_as("", &format!("ctl snapshot {line}")).status.success(), "{line}");
    }
    assert_eq!(sample.json("ctl snapshot status good.db"), sample.json("utl snapshot status good.db"));
    sample.text(&format!("ctl --cacert=unused.crt snapshot restore good.db --data-dir=restored {IDENTITY}"));
    sample.start("--data-dir=restored");
    assert_eq!(sample.text("ctl get /app/config --print-value-only"), "v2");
}

#[test]
fn a_save_publishes_only_its_own_file() {
    let scratch = tempfile::tempdir().expect("a directory");
    let file = scratch.path().join("nightly.db").display().to_string();
    let count = || scratch.path().read_dir().expect("readable").count();
    let server = Server::start();
    let save = format!("--command-timeout 120s snapshot save {file}");
    server.signal(Signal::STOP.as_raw());
    let slow = Running::start(&mut server.ctl_command(&save));
    wait_for("the file of the first save", || (count() == 1).then_some(()));
    let down = Port::free()[0].address.to_string();
    let stuck = Running::start(command(&["ctl", "--endpoints", &down]).args(save.split(' ')));
    wait_for("the file of the second save", || (count() == 2).then_some(()));
    server.signal(Signal::CONT.as_raw());
    slow.finish().ok();
    stuck.kill();
    run(&["utl", "snapshot", "status", &file]).ok();

    assert_eq!(count(), 2);
    server.run(&save).ok();
    assert_eq!(count(), 1, "the file of the killed save is gone");
}

#[test]
fn a_snapshot_on_stdout_has_no_text() {
    let scratch = tempfile::tempdir().expect("a directory");
    let file = scratch.path().join("s.db").display().to_string();
    let server = Server::start();
    let save = |to: &str| server.ctl_command(&format!("snapshot save {to}"));
    let is_whole = || {
        let bytes = std::fs::read(&file).expect("readable");
        bytes.len() % 512 == 32 && run(&["utl", "snapshot", "status", &file]).code == Some(0)
    };
    let piped = save("/dev/fd/1").output().expect("it starts");
    assert!(piped.status.success());
    std::fs::write(&file, piped.stdout).expect("written");
    assert!(is_whole());

    let redirected = || File::create(&file).expect("created");
    assert!(save("/dev/fd/1").stdout(redirected()).stderr(Stdio::null()).status().expect("it starts").success());
    assert!(is_whole());

    let both = redirected();
    let mixed = save("-").stderr(both.try_clone().expect("a handle")).stdout(both).status().expect("it starts");
    assert_eq!(mixed.code(), Some(128));
}

#[test]
fn a_save_that_cannot_connect_ends_and_says_why() {
    let scratch = tempfile::tempdir().expect("a directory");
    let file = scratch.path().join("s.db").display().to_string();
    let down = Port::free()[0].address.to_string();
    run(&["ctl", "--endpoints", &down, "--dial-timeout=300ms", "snapshot", "save", &file]).exits(5).names("refused");
    let mut save = command(&["ctl", "--endpoints", &down, "snapshot", "save", &file]);
    Running::start(save.env("ETCDCTL_DIAL_TIMEOUT", "100ms")).finish().exits(5).names("refused").omits("300 seconds");
    assert_eq!(scratch.path().read_dir().expect("readable").count(), 0);
}

#[test]
fn a_save_says_at_once_why_it_waits_and_outlasts_a_restart() {
    let scratch = tempfile::tempdir().expect("a directory");
    let file = scratch.path().join("s.db").display().to_string();
    let start_save = |endpoint: &str| {
        let mut save = Running::start(&mut command(&["ctl", "--endpoints", endpoint, "snapshot", "save", &file]));
        let stderr = BufReader::new(save.child.stderr.as_mut().expect("a pipe"));
        let warning = stderr.lines().map_while(Result::ok).find(|line| line.starts_with("warning:"));
        (save, warning.expect("a warning"))
    };
    let ports = Port::free();
    let (save, warning) = start_save(&ports[0].address.to_string());
    let server = Start { ports: Some(ports), ..Start::on(&scratch.path().join("data")) }.spawn();
    save.finish().ok().names("Snapshot saved");
    assert!(warning.contains("up to 300 seconds") && warning.contains("connection refused"), "{warning}");

    // Waiting longer does not help with a certificate that is not trusted.
    let (save, warning) = start_save(&format!("https://{}", server.client[1].address));
    save.kill();
    assert!(warning.contains("up to 30 seconds"), "{warning}");
}

#[test]
fn the_lines_of_a_snapshot_in_json_stay_below_64_kib() {
    let server = Server::start();
    for key in 0..3 {
        server.run(&format!("put {key} {}", "v".repeat(100_000))).ok();
    }
    let address = server.client[0].address.to_string();
    let answer = dolmen_harness::member::post(&address, "/v3/maintenance/snapshot", "{}").expect("an answer");
    assert!(answer.len() > 400_000, "{answer}");
    assert!(answer.lines().all(|line| line.len() < 64 << 10));
}

#[tokio::test]
async fn a_snapshot_over_grpc_comes_in_messages_of_256_kib() {
    let server = Server::start();
    for key in 0..3 {
        server.run(&format!("put {key} {}", "v".repeat(100_000))).ok();
    }
    let client = Client::connect(Config::new([server.client[0].address.to_string()])).await.expect("a client");
    let mut messages = client.snapshot().await.expect("a stream");
    assert_eq!(messages.next().await.expect("a message").expect("no error").blob.len(), 256 << 10);
}
