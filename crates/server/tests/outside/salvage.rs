//! `dolmen salvage` as a command. `cargo xtask salvage` judges its results on many kinds of damage.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::outputs::{golden, log_entries, run};
use crate::server::{Port, Server, Start};

const KEYS: usize = 20;

/// A stopped member with [`KEYS`] keys, and a snapshot of it.
struct Member {
    scratch: TempDir,
}

impl Member {
    fn new(prepare: impl FnOnce(&Server)) -> Self {
        let member = Self { scratch: tempfile::tempdir().unwrap() };
        let mut server = member.start("data");
        for key in 0..KEYS {
            server.run(&format!("put /k{key:02} {}", format!("value{key:02}").repeat(100))).ok();
        }
        server.run(&format!("snapshot save {}", member.at("snapshot.db"))).ok();
        prepare(&server);
        server.stop();
        member
    }

    fn at(&self, name: &str) -> String {
        self.scratch.path().join(name).display().to_string()
    }

    fn start(&self, data: &str) -> Server {
        let mut server = Start::on(Path::new(&self.at(data))).spawn();
        server.wait_until_ready();
        server
    }

    /// The only file in a folder of the member with this extension.
    fn file(&self, folder: &str, extension: &str) -> PathBuf {
        let paths = fs::read_dir(self.at(&format!("data/member/{folder}"))).unwrap().map(|entry| entry.unwrap().path());
        let found: Vec<_> = paths.filter(|path| path.extension().is_some_and(|it| it == extension)).collect();
        <[PathBuf; 1]>::try_from(found).map(|[path]| path).unwrap()
    }

    fn report(&self, source: &str, code: i32) -> Value {
        run(&["salvage", &self.at(source), "--plan", "-w", "json"]).exits(code).json()
    }

    fn restore(&self, snapshot: &str) -> Server {
        let ports = Port::free();
        let data = self.at("restored");
        let peer = format!("http://{}", ports[2].address);
        let cluster = format!("--initial-cluster=n={peer}");
        let own = format!("--initial-advertise-peer-urls={peer}");
        run(&["restore", &self.at(snapshot), "--data-dir", &data, "--name=n", &cluster, &own]).ok();
        let mut server = Start { ports: Some(ports), ..Start::on(Path::new(&data)) }.spawn();
        server.wait_until_ready();
        server
    }
}

/// Zeroes 512 bytes from the first occurrence of `text`.
fn damage(path: impl AsRef<Path>, text: &str) {
    let offset = fs::read(&path).unwrap().windows(text.len()).position(|bytes| bytes == text.as_bytes()).unwrap();
    OpenOptions::new().write(true).open(path).unwrap().write_all_at(&[0; 512], offset as u64).unwrap();
}

fn count(server: &Server, flags: &str) -> Value {
    server.run(format!("get --prefix /k --keys-only -w json {flags}").trim_end()).ok().json()["count"].clone()
}

#[test]
fn a_bad_block_in_the_applied_log_costs_nothing() {
    let golden = golden!();
    let member = Member::new(|_| {});
    damage(member.file("wal", "wal"), "value03");
    let (code, log) = Start::on(Path::new(&member.at("data"))).spawn().ends();
    let hint = log_entries(&log).next_back().unwrap()["hint"].to_string();
    assert!(code == 65 && hint.contains("dolmen salvage"), "{log}");

    golden.output(run(&["salvage", &member.at("data"), "--to", &member.at("salvaged.db")]).ok());
    let server = member.restore("salvaged.db");
    assert_eq!(count(&server, ""), KEYS);
    assert!(server.run("get /k00 -w json").ok().json()["header"]["revision"].as_i64() > Some(1_000_000_000));
}

#[test]
fn a_damaged_store_is_made_up_for_by_the_log_or_else_reported() {
    let member = Member::new(|_| {});
    damage(member.file("store", "seg"), "value15");
    let report = member.report("data", 0);
    assert!(report["keys"] == KEYS && report["revision"] == KEYS + 1 && report["doubtful"] == serde_json::json!([]));

    fs::remove_dir_all(member.at("data/member/wal")).unwrap();
    let report = member.report("data", 3);
    assert!(report["keys"].as_u64() < Some(KEYS as u64) && report["exact"] == false, "{report}");
    assert_eq!(
        report["doubtful"][0],
        serde_json::json!({"key": "L2swMA==", "reason": "maybe-stale", "included": true})
    );
    run(&["salvage", &member.at("data"), "--to", &member.at("salvaged.db")]).exits(3).names("--wal-dir");
    assert_eq!(count(&member.restore("salvaged.db"), ""), report["keys"]);
}

#[test]
fn an_older_or_replaced_log_is_not_exact() {
    let member = Member::new(|_| {});
    let copy = |from: &str, to: &str| {
        fs::remove_dir_all(member.at(to)).ok();
        assert!(Command::new("cp").args(["-a", &member.at(from), &member.at(to)]).status().unwrap().success());
    };
    // Both copies continue the log in the same term, and the other one with more bytes.
    copy("data", "older");
    copy("data", "longer");
    for (data, value) in [("data", "own".to_owned()), ("longer", "other".repeat(1000))] {
        let mut server = member.start(data);
        server.run(&format!("del /missing-{value}")).ok();
        server.stop();
    }
    member.report("data", 0);

    let (data, other_log) = (member.at("data"), member.at("longer/member/wal"));
    let hinted = format!("{data}/member/store --plan --wal-dir={other_log}");
    run(&["salvage", &data, "--wal-dir", &other_log, "--plan"]).exits(1).names(&hinted);

    for other in ["older", "longer"] {
        copy(&format!("{other}/member/wal"), "data/member/wal");
        assert_eq!(Start::on(Path::new(&data)).spawn().ends().0, 65, "{other}");
        let report = member.report("data", 3);
        assert!(report["lost"][0]["kind"] == "incomplete-log" && report["keys"] == KEYS, "{other}: {report}");
    }
    copy("older/member/wal", "data/member/wal");
    damage(member.file("wal", "wal"), "value03");
    member.report("data", 3);
}

#[test]
fn a_snapshot_that_does_not_match_its_checksum_is_never_exact() {
    let golden = golden!();
    let member = Member::new(|_| {});
    let whole = member.report("snapshot.db", 0);
    assert!(whole["keys"] == KEYS && whole["verdict"] == "verified" && whole["exact"] == true, "{whole}");
    damage(member.at("snapshot.db"), "value07value07");
    let report = member.report("snapshot.db", 3);
    assert!(
        report["lost"][0]["kind"] == "checksum" && report["doubtful"].as_array().unwrap().len() == KEYS,
        "{report}"
    );
    golden.output(run(&["salvage", &member.at("snapshot.db"), "--to", &member.at("salvaged.db")]).exits(3));
}

#[test]
fn a_database_without_a_hash_is_only_consistent() {
    let golden = golden!();
    let member = Member::new(|_| {});
    let file = OpenOptions::new().write(true).open(member.at("snapshot.db")).unwrap();
    file.set_len(file.metadata().unwrap().len() - 32).unwrap();
    assert_eq!(member.report("snapshot.db", 0)["verdict"], "consistent");
    golden.output(run(&["salvage", &member.at("snapshot.db"), "--plan"]).ok());
}

#[test]
fn the_report_begins_with_missing_objects_by_kind_and_namespace() {
    let keys = ["pods/shop/a", "pods/shop/b", "minions/node"];
    let member = Member::new(|server| {
        for key in keys {
            server.run(&format!("put /registry/{key} lost")).ok();
        }
        server.run(&format!("put /filler {}", "filler".repeat(200))).ok();
        for key in keys {
            server.run(&format!("put /registry/{key} --ignore-value")).ok();
        }
    });
    // What is left of the log names these keys, but does not have their values.
    damage(member.file("wal", "wal"), "/registry/pods/shop/a");
    fs::remove_dir_all(member.at("data/member/store")).unwrap();
    let said = run(&["salvage", &member.at("data"), "--plan"]).exits(3);
    said.names("3 keys may be missing").names("minions: 1").names("pods in shop: 2");
}

#[test]
fn authentication_stays_on_and_doubtful_users_are_left_out() {
    let member = Member::new(|server| {
        for line in ["user add root:old", "user grant-role root root", "user add guest:guest", "auth enable"] {
            server.run(line).ok();
        }
        server.run("--user root:old put /later write-after-users").ok();
    });
    let report = member.report("data", 0);
    assert!(report["authentication"] == "on" && report["users"] == 2, "{report}");

    damage(member.file("store", "seg"), "write-after-users");
    fs::remove_dir_all(member.at("data/member/wal")).unwrap();
    fs::write(member.at("password"), "new\n").unwrap();
    let (data, file, password) = (member.at("data"), member.at("salvaged.db"), member.at("password"));
    run(&["salvage", &data, "--plan"]).exits(3).names("--root-password-file");
    run(&["salvage", &data, "--to", &file, "--root-password-file", &password]).exits(3);
    let server = member.restore("salvaged.db");
    server.run("get /k00").exits(1);
    for user in ["guest:guest", "root:old"] {
        server.run(&format!("get /k00 --user {user}")).exits(2);
    }
    assert_eq!(count(&server, "--user root:new"), KEYS);
}

#[test]
fn a_lone_carriage_return_is_no_part_of_the_password() {
    let member = Member::new(|server| {
        for line in ["user add root:old", "user grant-role root root", "auth enable"] {
            server.run(line).ok();
        }
    });
    let (data, file, password) = (member.at("data"), member.at("salvaged.db"), member.at("password"));
    fs::write(&password, "new\r").unwrap();
    run(&["salvage", &data, "--to", &file, "--root-password-file", &password]).ok();
    assert_eq!(count(&member.restore("salvaged.db"), "--user root:new"), KEYS);
}

#[test]
fn nothing_is_overwritten_and_a_running_member_is_refused() {
    let golden = golden!();
    let member = Member::new(|_| {});
    let (data, file) = (member.at("data"), member.at("salvaged.db"));
    let before = fs::read(member.at("snapshot.db")).unwrap();
    golden.stderr(run(&["salvage", &data, "--to", &member.at("snapshot.db")]).exits(4));
    assert!(fs::read(member.at("snapshot.db")).unwrap() == before);
    golden.stderr(run(&["salvage", &data, "--to", &member.at("data/salvaged.db")]).exits(4));
    golden.stderr(run(&["salvage", &data]).exits(2));
    golden.stderr(run(&["salvage", &data, "--to", &file, "--wal-dir", &member.at("typo")]).exits(1));
    fs::create_dir(member.at("empty")).unwrap();
    golden.stderr(run(&["salvage", &member.at("empty"), "--to", &file]).exits(1));
    let _running = member.start("data");
    golden.stderr(run(&["salvage", &data, "--to", &file]).exits(4));
    assert!(!Path::new(&file).exists());
}
