//! Backups on small file systems, which they have to themselves or share.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dolmen_env::{Disk, RealDisk, Rng};
use dolmen_harness::member::post;

use crate::backups::{json, tool};
use crate::server::{Server, Start, is_root, wait_for};

const MIB: u64 = 1 << 20;
const FULL: &str = "for a member or an etcd on the same disk";

/// Runs the current test again in a mount namespace of its own. It gets a tmpfs, and a directory elsewhere.
fn on_volume(mib: u64, test: impl FnOnce(&Path, &Path)) {
    const VOLUME: &str = "TEST_VOLUME";
    let scratch = tempfile::tempdir().expect("a directory");
    if let Some(volume) = std::env::var_os(VOLUME) {
        return test(volume.as_ref(), scratch.path());
    }
    let name = std::thread::current().name().expect("the name of a test").to_owned();
    let unshare = || {
        let mut command = Command::new("unshare");
        let mount = format!(r#"mount -t tmpfs -o size={mib}m tmpfs "${VOLUME}" && exec "$@""#);
        command.args((!is_root()).then_some("--map-root-user")).args(["--mount", "sh", "-c", &mount, "sh"]);
        command.env(VOLUME, scratch.path());
        command
    };
    if !unshare().arg("true").output().is_ok_and(|output| output.status.success()) {
        return writeln!(std::io::stderr(), "SKIPPED TEST: {name} needs unshare and mount namespaces")
            .expect("written");
    }
    let output = unshare().arg(std::env::current_exe().expect("a program")).args(["--exact", &name]).output();
    let text = String::from_utf8(output.expect("started").stdout).expect("text");
    assert!(text.contains("ok. 1 passed"), "{text}");
}

fn free(volume: &Path) -> u64 {
    RealDisk.free_bytes(volume).expect("mounted")
}

/// Creates a file that leaves this much free.
fn fill(volume: &Path, name: &str, left: u64) -> PathBuf {
    let (path, flags) = (volume.join(name), rustix::fs::FallocateFlags::empty());
    rustix::fs::fallocate(File::create(&path).expect("created"), flags, 0, free(volume) - left).expect("allocated");
    path
}

struct Member {
    server: Server,
    repo: String,
    rng: Rng,
}

impl Member {
    /// Returns once it has made its first base.
    fn start(parent: &Path, repo: &Path) -> Self {
        let repo = repo.display().to_string();
        let flags = ["--backup-repo", &repo, "--backup-rpo=1s"];
        let mut server = Start { flags: &flags, ..Start::on(&parent.join("data")) }.spawn();
        server.wait_until_ready();
        server.wait_until_it_says("made a backup");
        Self { server, repo, rng: Rng::new(1) }
    }

    /// Writes values of a MiB, with `symbols` different bytes.
    fn write(&mut self, count: usize, symbols: u64) {
        let address = self.server.client[0].address.to_string();
        for _ in 0..count {
            let value: Vec<u8> = (0..MIB).map(|_| self.rng.below(symbols) as u8).collect();
            let request = format!(r#"{{"key":"YQ==","value":"{}"}}"#, STANDARD.encode(value));
            let answer = wait_for("an answer", || post(&address, "/v3/kv/put", &request).filter(|it| !it.is_empty()));
            assert!(answer.contains("200 OK"), "{answer}");
        }
    }

    /// What a `backup` command prints.
    fn backup(&self, words: &[&str]) -> Result<String, String> {
        let endpoint = self.server.client[0].address.to_string();
        let output = tool(&[&["ctl", "--endpoints", &endpoint, "--command-timeout=60s", "backup"], words].concat());
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn listed(&self) -> serde_json::Value {
        json(&["ctl", "--endpoints", &self.server.client[0].address.to_string(), "backup", "list", "-w", "json"])
    }

    fn wait_until_archived(&self, revision: i64) {
        wait_for("the archive", || (self.listed()["restorable"][0]["last"].as_i64() >= Some(revision)).then_some(()));
    }
}

#[test]
fn backups_leave_room_on_a_shared_disk_and_resume() {
    on_volume(300, |volume, elsewhere| {
        let others = fill(volume, "etcd", 190 * MIB);
        let mut member = Member::start(elsewhere, &volume.join("backups"));
        member.write(30, 256);
        wait_for("a report", || member.backup(&["status"]).err().filter(|text| text.contains(FULL)));
        assert!(member.backup(&["now"]).expect_err("no room").contains(FULL));
        assert!(free(volume) > 169 * MIB, "{} bytes are free", free(volume));
        member.backup(&["verify", "--all"]).expect("the last backup is whole");

        fs::remove_file(others).expect("removed");
        member.wait_until_archived(31);
        member.backup(&["now"]).expect("room");
        wait_for("a good status", || member.backup(&["status"]).ok());
    });
}

#[test]
fn a_member_without_room_prunes_all_but_the_last_backup() {
    on_volume(300, |volume, elsewhere| {
        let mut member = Member::start(elsewhere, &volume.join("backups"));
        member.write(2, 256);
        member.backup(&["now"]).expect("room");
        let (bases, ports) = (member.listed()["bases"].clone(), Some(member.server.ports()));
        member.server.stop();

        fill(volume, "etcd", 100 * MIB);
        let flags = ["--backup-repo", &member.repo, "--backup-keep=daily=1"];
        member.server = Start { flags: &flags, ports, ..Start::on(&elsewhere.join("data")) }.spawn();
        member.server.wait_until_ready();
        assert!(member.backup(&["now"]).expect_err("no room").contains(FULL));
        assert_eq!(member.listed()["bases"], serde_json::json!([bases[1]]));
        member.backup(&["verify", "--all"]).expect("the last backup is whole");
    });
}

#[test]
fn a_small_volume_with_only_backups_can_be_filled() {
    on_volume(100, |volume, elsewhere| {
        let mut first = Member::start(elsewhere, &volume.join("first"));
        first.write(36, 256);
        first.backup(&["now"]).expect("room");
        assert!(free(volume) < 30 * MIB, "the archive and the base each have all values");
        let scratch = tempfile::tempdir().expect("a directory");
        let mut second = Member::start(scratch.path(), &volume.join("second"));
        second.write(2, 256);
        second.wait_until_archived(3);
    });
}

#[test]
fn a_drill_leaves_room_although_the_archive_is_compressed() {
    on_volume(1200, |volume, elsewhere| {
        let mut member = Member::start(volume, &elsewhere.join("backups"));
        member.write(40, 1);
        member.wait_until_archived(41);
        // The headroom is 294 MiB, and an empty member takes 384 MiB. The rest holds the store only once.
        let others = fill(volume, "others", 720 * MIB);
        let refused = member.backup(&["drill"]).expect_err("no room");
        assert!(refused.contains("not enough free disk space"), "{refused}");
        fs::remove_file(others).expect("removed");
        member.backup(&["drill"]).expect("room");
    });
}
