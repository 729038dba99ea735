//! A member whose repository loses a base, or whose drill is killed.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::backups::{metric, status, status_text};
use crate::outputs::{Running, golden, run};
use crate::server::{Server, Start, wait_for};

const BACKUP: &str = "--command-timeout 60s backup";

fn start(data: &Path, repo: &str) -> Server {
    let mut server = Start { flags: &["--backup-repo", repo], ..Start::on(data) }.spawn();
    server.wait_until_ready();
    wait_for("the first base", || (status(&server).0 == Some(0)).then_some(()));
    server
}

#[test]
fn a_lost_base_is_reported_with_the_command_that_accepts_its_loss() {
    let golden = golden!();
    let scratch = tempfile::tempdir().expect("a directory");
    let repo = scratch.path().join("backups").display().to_string();
    let server = start(&scratch.path().join("data"), &repo);
    let made = server.run(&format!("{BACKUP} now --label kept -w json")).ok().json();
    let id = made["id"].as_str().expect("an id");
    assert!(metric(&server, "dolmen_backup_oldest_label_timestamp_seconds", &repo) > 0.0);
    fs::remove_file(format!("{repo}/base/{id}.json")).expect("removed");
    server.run("put key value").ok();
    server.run(&format!("{BACKUP} now")).ok();

    server.run("backup verify").ok();
    server.run("backup verify --all").exits(3).names("accept-loss");
    server.run("backup status").exits(3);
    for field in ["error", "damage"] {
        let text = status_text(&server, field);
        assert!(text.contains(id) && text.contains("accept-loss"), "{field}: {text}");
    }
    assert_eq!(metric(&server, "dolmen_backup_prune_failed", &repo), 1.0);
    let backup = |words: &[&str]| run(&[&["backup", "--repo", &repo], words].concat());
    golden.stderr(backup(&["prune", "--apply"]).exits(4).names("accept-loss"));
    let planned = backup(&["accept-loss", "-w", "json"]).ok().json();
    assert_eq!((&planned["lost"][0]["id"], &planned["lost"][0]["labelled"]), (&json!(id), &json!(true)));
    let verified = golden.stderr(backup(&["verify", "--all"]).exits(3).names(id));

    let accept: Vec<&str> = verified.suggestion("accept-loss").split(' ').skip(1).collect();
    golden.output(run(&accept).ok().names(id));
    backup(&["verify", "--all"]).ok();
    wait_for("the member to notice", || (status(&server).0 == Some(0)).then_some(()));
    assert_eq!(metric(&server, "dolmen_backup_prune_failed", &repo), 0.0);
}

/// The directory of a drill in a data directory, and the id of its process.
fn drill_in(data: &Path) -> Option<(PathBuf, i32)> {
    fs::read_dir(data).ok()?.flatten().find_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        Some((entry.path(), name.strip_prefix("drill-")?.strip_suffix(".restoring")?.parse().ok()?))
    })
}

#[test]
fn nothing_stays_of_a_drill_that_was_killed() {
    let scratch = tempfile::tempdir().expect("a directory");
    let repo = scratch.path().join("backups").display().to_string();
    let data = scratch.path().join("data");
    start(&data, &repo).stop();
    // Of a drill that ended with its member. Another process has its id now.
    fs::create_dir(data.join("drill-1.restoring")).expect("a directory");
    fs::write(data.join("drill-1.restoring/lock"), "").expect("written");
    let server = start(&data, &repo);
    wait_for("the leftover to be removed", || drill_in(&data).is_none().then_some(()));

    // The drill hangs at a chunk of rows. The manifest names only the list of chunks, which the member reads, too.
    let manifest = fs::read_dir(format!("{repo}/base")).expect("bases").flatten().next().expect("a base");
    let manifest = fs::read_to_string(manifest.path()).expect("readable");
    let mut chunks = fs::read_dir(format!("{repo}/chunk")).expect("chunks").flatten();
    let rows = chunks.find(|chunk| !manifest.contains(&*chunk.file_name().to_string_lossy())).expect("a chunk").path();
    let pipe = scratch.path().join("pipe");
    mkfifoat(CWD, &pipe, Mode::RWXU).expect("a pipe");
    fs::rename(pipe, rows).expect("replaced");
    let drill = Running::start(&mut server.ctl_command(&format!("{BACKUP} drill")));
    let (directory, process) = wait_for("the drill to begin", || drill_in(&data));
    kill_process(Pid::from_raw(process).expect("an id"), Signal::KILL).expect("it runs");
    drill.finish().exits(1);
    assert!(!directory.exists());
}

#[test]
fn systemd_does_not_stop_a_unit_because_the_kernel_has_killed_its_drill() {
    for unit in [
        include_str!("../../../../deploy/systemd/dolmen.service"),
        include_str!("../../../../deploy/systemd/dolmen-shadow.service"),
    ] {
        assert!(unit.lines().any(|line| line == "OOMPolicy=continue"), "{unit}");
    }
}

#[test]
fn restore_points_says_why_it_cannot_open_a_folder() {
    let scratch = tempfile::tempdir().expect("a directory");
    let repo = scratch.path().join("backups").display().to_string();
    let points = || run(&["restore", "points", "--repo", &repo]).exits(128).names(&repo).omits("--from");
    points().names("no such file or directory");
    fs::write(&repo, "").expect("written");
    points().names("not a directory");
}
