//! `--audit-log`: what it records, what it never does, and an output that blocks.

use std::io::{BufRead, BufReader};
use std::process::Command;

use dolmen_client::{Client, Config, Put};
use serde_json::{Value, json};

use crate::authors::{ADA, member_with_users};
use crate::released::sample::Sample;
use crate::server::{Server, Start, wait_for};

#[test]
fn changes_logins_and_refusals_are_recorded_without_values_or_passwords() {
    let member = member_with_users("--audit-log=audit.log");
    for line in ["put /app/a classified", "get /app/read", "get /other", "watch /other", "del --prefix /app/"] {
        member.run_as(ADA, &format!("ctl {line}"));
    }
    member.run_as("ada:hunter3", "ctl get /app/a");
    member.text("ctl snapshot save snapshot.db");
    member.text("ctl member add m2 --learner --peer-urls=unix://other:0");
    let read = || std::fs::read_to_string(member.path("audit.log")).expect("the audit log");
    let permission = json!({"role": "app", "permission": "READWRITE", "key": "/app/", "range_end": "/app0"});
    for expected in [
        json!({"event": "auth", "method": "/etcdserverpb.Auth/UserAdd", "request": {"user": "ada"}}),
        json!({"event": "auth", "request": permission}),
        json!({"event": "login", "result": "ok", "request": {"user": "ada"}}),
        json!({"event": "login", "result": "denied", "user": null, "request": {"user": "ada"}}),
        json!({"event": "change", "user": "ada", "address": "unix", "revision": 2, "request": {"key": "/app/a"}}),
        json!({"event": "change", "user": "ada", "deleted": 1, "request": {"key": "/app/", "range_end": "/app0"}}),
        json!({"method": "/etcdserverpb.KV/Range", "user": "ada", "result": "denied", "request": {"key": "/other"}}),
        json!({"method": "/etcdserverpb.Watch/Watch", "user": "ada", "result": "denied"}),
        json!({"event": "snapshot", "user": "root", "result": "ok"}),
        json!({"event": "member", "user": "root", "request": {"learner": true, "peer_urls": ["unix://other:0"]}}),
        json!({"event": "cluster"}),
    ] {
        let fields = expected.as_object().expect("an object");
        let is_it = |record: &Value| fields.iter().all(|(name, value)| record[name] == *value);
        wait_for(&expected.to_string(), || read().lines().filter_map(|it| serde_json::from_str(it).ok()).find(is_it));
    }
    assert!(["classified", "hunter", "/app/read"].iter().all(|text| !read().contains(text)), "{}", read());
}

#[test]
fn a_member_that_is_added_right_after_the_start_is_recorded() {
    let mut member = Sample::empty();
    member.start("--data-dir=data --audit-log=audit.log");
    member.text("ctl member add m2 --learner --peer-urls=unix://other:0");
    let read = || std::fs::read_to_string(member.path("audit.log")).ok();
    wait_for("the addition", || read().filter(|log| log.contains("was added as a learner")));
}

/// Makes 60 records of about 50 kB.
async fn write_large_records(server: &mut Server) {
    server.wait_until_ready();
    let client = Client::connect(Config::new([server.client[0].address.to_string()])).await.expect("a client");
    for _ in 0..60 {
        client.txn().then((0..100).map(|key| Put::new(format!("{key:500}"), ""))).await.expect("a write");
    }
}

#[tokio::test]
async fn a_blocked_output_stalls_no_write_and_each_lost_record_is_counted() {
    let scratch = tempfile::tempdir().expect("a directory");
    let (path, data) = (scratch.path().join("pipe"), scratch.path().join("data"));
    assert!(Command::new("mkfifo").arg(&path).status().expect("mkfifo").success());
    let pipe = std::fs::File::options().read(true).write(true).open(&path).expect("the pipe");
    let mut server = Start { flags: &[&format!("--audit-log={}", path.display())], ..Start::on(&data) }.spawn();
    write_large_records(&mut server).await;
    let dropped: usize = wait_for("lost records in the metrics", || {
        let metrics = dolmen_harness::member::get(&server.client[0].address.to_string(), "/metrics")?;
        let value = metrics.lines().find_map(|line| line.strip_prefix("dolmen_audit_log_dropped_total "))?;
        value.parse().ok().filter(|dropped| *dropped > 0)
    });
    server.wait_until_it_says("the output is blocked or too slow");
    let line = BufReader::new(&pipe).lines().nth(60 - dropped).expect("a line").expect("text");
    assert!(line.ends_with(&format!(r#""event":"dropped","records":{dropped}}}"#)), "{line}");
    write_large_records(&mut server).await;
    server.stop();
    server.wait_until_it_says("the output is blocked at shutdown");
}

#[tokio::test]
async fn the_file_is_rotated() {
    let (logs, data) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let output = format!("--audit-log={}", logs.path().join("audit.log").display());
    let flags = [&output, "--enable-log-rotation", r#"--log-rotation-config-json={"maxsize":1}"#];
    let mut server = Start { flags: &flags, ..Start::on(data.path()) }.spawn();
    write_large_records(&mut server).await;
    wait_for("a second file", || std::fs::read_dir(&logs).ok()?.nth(1)?.ok());
}

#[tokio::test]
async fn a_renamed_or_deleted_file_is_reopened_and_a_failure_is_logged() {
    let scratch = tempfile::tempdir().expect("a directory");
    let [logs, path, data] = ["logs", "logs/audit", "data"].map(|name| scratch.path().join(name));
    std::fs::create_dir(&logs).expect("created");
    let mut server = Start { flags: &[&format!("--audit-log={}", path.display())], ..Start::on(&data) }.spawn();
    server.wait_until_ready();
    let client = Client::connect(Config::new([server.client[0].address.to_string()])).await.expect("a client");
    let logged = |text: &str| wait_for(text, || std::fs::read_to_string(&path).ok().filter(|all| all.contains(text)));
    std::fs::rename(&path, logs.join("audit.1")).and_then(|()| std::fs::write(&path, "")).expect("rotated");
    client.put("renamed", "").await.expect("a write");
    logged("renamed");
    std::fs::remove_dir_all(&logs).expect("removed");
    client.put("lost", "").await.expect("a write");
    server.wait_until_it_says("audit log records were lost");
    std::fs::create_dir(&logs).expect("created");
    client.put("recreated", "").await.expect("a write");
    assert!(logged("recreated").contains(r#""event":"dropped","records":1}"#));
}

#[test]
fn a_list_of_outputs_and_a_pipe_without_a_reader_are_refused() {
    let scratch = tempfile::tempdir().expect("a directory");
    let [pipe, list, data] = ["pipe", "x.log,stdout", "data"].map(|name| scratch.path().join(name));
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("mkfifo").success());
    for (path, error) in [(pipe, "has no reader"), (list, "takes one output")] {
        let (code, log) =
            Start { flags: &[&format!("--audit-log={}", path.display())], ..Start::on(&data) }.spawn().ends();
        assert!(code != 0 && log.contains(error), "{log}");
    }
}
