//! Files that look like leftovers, and may be the only copy of something.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dolmen_env::{Disk, RealDisk};
use dolmen_node::Layout;
use rustix::fs::{CWD, Mode, mkfifoat};

use crate::backups::status;
use crate::outputs::{Running, command, run};
use crate::server::{Server, Start, wait_for};

fn started(start: Start<'_>) -> Server {
    let mut server = start.spawn();
    server.wait_until_ready();
    server
}

/// Writes a file of the operator that is a day old.
fn write_old(path: &Path) {
    fs::create_dir_all(path.parent().expect("it is in a folder")).expect("writable");
    fs::write(path, "mine").expect("writable");
    let yesterday = SystemTime::now() - Duration::from_secs(86_400);
    File::open(path).and_then(|file| file.set_modified(yesterday)).expect("it exists");
}

/// Returns a snapshot file with one key.
fn snapshot_in(dir: &Path) -> String {
    let snapshot = dir.join("snapshot.db").display().to_string();
    let server = started(Start::on(&dir.join("original")));
    server.run("put key value").ok();
    server.run(&format!("--command-timeout 60s snapshot save {snapshot}")).ok();
    snapshot
}

#[test]
fn drills_and_prunings_delete_only_their_own_objects() {
    let scratch = tempfile::tempdir().expect("a directory");
    let repo = scratch.path().join("backups");
    let repo_text = repo.display().to_string();
    let mut server =
        started(Start { flags: &["--backup-repo", &repo_text], ..Start::on(&scratch.path().join("data")) });
    wait_for("the first base", || (status(&server).0 == Some(0)).then_some(()));
    server.run("put key value").ok();
    server.run("--command-timeout 60s backup now").ok();
    server.stop();
    let folders = ["drill", "busy", "labelled", "released", "pruned"];
    let mine: Vec<PathBuf> = folders
        .iter()
        .flat_map(|folder| ["2026-01-15", "2026-q3/mine.db"].map(|name| repo.join(folder).join(name)))
        .collect();
    mine.iter().for_each(|path| write_old(path));
    let bases = || fs::read_dir(repo.join("base")).expect("there are bases").count();
    assert_eq!(bases(), 2);

    run(&["backup", "--repo", &repo_text, "drill"]).ok();
    run(&["backup", "--repo", &repo_text, "prune", "--keep=hourly=1", "--apply"]).ok();
    assert_eq!(bases(), 1);
    assert_eq!(mine.iter().filter(|path| !path.exists()).collect::<Vec<_>>(), [] as [&PathBuf; 0]);
    run(&["backup", "--repo", &repo_text, "verify", "--all"]).ok();
}

/// Creates a store without data in a data directory, whatever its log has.
pub fn add_empty_store(data: &Path) {
    let (disk, without_log): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), Layout::new(data, Some(&data.join("none"))));
    drop(dolmen_node::open_machine(&disk, &without_log, &Default::default()).expect("a new store"));
}

#[test]
fn a_restored_log_without_its_database_is_refused_until_that_is_back() {
    let scratch = tempfile::tempdir().expect("a directory");
    let (snapshot, data) = (snapshot_in(scratch.path()), scratch.path().join("data"));
    let ports = crate::server::Port::free();
    let peer = format!("http://{}", ports[2].address);
    let (cluster, urls) = (format!("--initial-cluster=n={peer}"), format!("--initial-advertise-peer-urls={peer}"));
    run(&[
        "utl",
        "snapshot",
        "restore",
        &snapshot,
        "--name=n",
        &cluster,
        &urls,
        "--data-dir",
        &data.display().to_string(),
    ])
    .ok();
    let start = || Start { ports: Some(ports), ..Start::on(&data) };
    // The name under which etcd keeps a database from its leader.
    let [db, received] = ["db", "0000000000000001.snap.db"].map(|name| data.join("member/snap").join(name));
    fs::rename(&db, &received).expect("the restore has written it");

    start().spawn().refusal().names("has neither a store nor snap/db");
    let store = data.join("member/store");
    fs::create_dir(&store).expect("the start has created none");
    start().spawn().refusal().names("has neither a store nor snap/db");
    // The tools create no store either.
    run(&["utl", "defrag", "--data-dir", &data.display().to_string()]).names("is not the data directory");
    start().spawn().refusal().names("has neither a store nor snap/db");

    // A store without data, as an interrupted first start leaves it.
    add_empty_store(&data);
    start().spawn().refusal().names("has neither a store nor snap/db");
    fs::rename(&received, &db).expect("it is still there");
    start().spawn().refusal().names("has no data, and prevents the import");
    let (from, to) = (data.display().to_string(), scratch.path().join("exported").display().to_string());
    run(&["utl", "export", "--data-dir", &from, "--to", &to]).exits(1).names("has no data, and prevents the import");
    run(&["rescue", &from]).exits(1).names("has no data, and prevents the import");

    for file in store.read_dir().expect("readable") {
        fs::remove_file(file.expect("an entry").path()).expect("a file");
    }
    let mut server = started(start());
    server.run("get key").ok().names("value");
    server.stop();

    // The same beside the files of an etcd that has run.
    run(&["utl", "export", "--data-dir", &from, "--to", &to]).ok();
    add_empty_store(Path::new(&to));
    let exported = Start { ports: Some(ports), ..Start::on(Path::new(&to)) };
    exported.spawn().refusal().names("has no data, and prevents the import");
}

#[test]
fn a_start_removes_only_the_snapshots_that_it_has_received() {
    let scratch = tempfile::tempdir().expect("a directory");
    let (data, ports) = (scratch.path().join("data"), Some(crate::server::Port::free()));
    started(Start { ports, ..Start::on(&data) }).stop();
    let kept = ["0000000000000007.snap.db", "backup.snap.db", "tmp-copy"];
    let received = ["0000000000000007-0.snap.db", "receiving-0000000000000008-1"];
    let snap = data.join("member/snap");
    kept.iter().chain(&received).for_each(|name| write_old(&snap.join(name)));

    started(Start { ports, ..Start::on(&data) }).stop();
    assert!(kept.iter().all(|name| snap.join(name).exists()));
    assert!(!received.iter().any(|name| snap.join(name).exists()));
}

#[test]
fn a_database_that_is_replaced_during_the_wait_for_its_lock_is_not_rewritten() {
    let scratch = tempfile::tempdir().expect("a directory");
    let (snapshot, data) = (snapshot_in(scratch.path()), scratch.path().join("data"));
    let data_text = data.display().to_string();
    run(&["utl", "snapshot", "restore", &snapshot, "--data-dir", &data_text]).ok();
    let db = data.join("member/snap/db");
    let held = File::open(&db).expect("the restore has written it");
    held.lock().expect("nobody has the lock");

    let defrag = Running::start(&mut command(&["utl", "defrag", "--timeout=0", "--data-dir", &data_text]));
    let descriptors = format!("/proc/{}/fd", defrag.child.id());
    let is_db = |entry: fs::DirEntry| fs::read_link(entry.path()).is_ok_and(|target| target.ends_with("snap/db"));
    wait_for("the tool to open the file", || fs::read_dir(&descriptors).ok()?.flatten().any(is_db).then_some(()));
    fs::write(db.with_extension("new"), "newer").expect("writable");
    fs::rename(db.with_extension("new"), &db).expect("writable");
    drop(held);

    defrag.finish().exits(1).names("was replaced");
    assert_eq!(fs::read_to_string(&db).expect("it is there"), "newer");
}

#[test]
fn a_compaction_does_not_replace_a_pipe() {
    let scratch = tempfile::tempdir().expect("a directory");
    let (snapshot, pipe) = (snapshot_in(scratch.path()), scratch.path().join("pipe"));
    mkfifoat(CWD, &pipe, Mode::RUSR | Mode::WUSR).expect("writable");
    let refused = run(&["utl", "bbolt", "compact", "-o", &pipe.display().to_string(), &snapshot]);
    refused.names("not a regular file");
    assert!(!pipe.is_file());
}
