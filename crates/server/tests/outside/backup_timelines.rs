//! Several histories in one repository: which of them a restore gets, and what members say about that.

use std::collections::BTreeSet;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::backups::{PUBLIC, initial_cluster, json, restore, start_cluster, tool};
use crate::server::{NOBODY, PATIENCE, Port, Server, Start, give_to_nobody, is_root, wait_for};

struct Lab {
    scratch: tempfile::TempDir,
    repo: String,
}

/// The exit code of a tool, and all that it printed.
fn run(words: &[&str]) -> (i32, String) {
    let output = tool(words);
    (output.status.code().expect("it exits"), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

fn try_ctl(server: &Server, line: &str) -> (i32, String) {
    let endpoint = server.client[0].address.to_string();
    run(&[vec!["ctl", "--endpoints", &endpoint, "--command-timeout", "60s"], line.split(' ').collect()].concat())
}

fn ctl(server: &Server, line: &str) -> String {
    let (code, said) = try_ctl(server, line);
    assert_eq!(code, 0, "{line}: {said}{}", server.log());
    said.trim_end().to_owned()
}

fn value(server: &Server) -> String {
    ctl(server, "get k --print-value-only")
}

/// Writes a value, and makes a base of it.
fn save(server: &Server, value: &str) {
    ctl(server, &format!("put k {value}"));
    ctl(server, "backup now");
}

/// Waits until `backup status` exits with a code and prints a text.
fn wait_for_status(server: &Server, wanted: i32, text: &str) {
    let begin = Instant::now();
    loop {
        let (code, said) = try_ctl(server, "backup status");
        if code == wanted && said.contains(text) {
            return;
        }
        assert!(begin.elapsed() < PATIENCE, "{code}: {said}{}", server.log());
        std::thread::sleep(Duration::from_millis(100));
    }
}

impl Lab {
    fn new() -> Self {
        let scratch = tempfile::tempdir().expect("a directory");
        Self { repo: scratch.path().join("backups").display().to_string(), scratch }
    }

    fn at(&self, name: &str) -> String {
        self.scratch.path().join(name).display().to_string()
    }

    fn flags<'f>(&'f self, more: &[&'f str]) -> Vec<&'f str> {
        // A member looks at the repository after a tenth of the interval.
        [&["--backup-repo", &self.repo, "--backup-interval", "20s"], more].concat()
    }

    fn spawn(&self, data: &str, ports: [Port; 6], flags: &[&str]) -> Server {
        Start { flags, ports: Some(ports), ..Start::on(Path::new(&self.at(data))) }.spawn()
    }

    /// Starts a single member that backs up to the repository.
    fn start(&self, data: &str, ports: [Port; 6], more: &[&str]) -> Server {
        let mut server = self.spawn(data, ports, &self.flags(more));
        server.wait_until_ready();
        server
    }

    /// The value of `--restore-from`.
    fn from(&self, options: &str) -> String {
        format!("{}?{options}", self.repo)
    }

    fn backup(&self, line: &str) -> (i32, String) {
        run(&[vec!["utl", "backup", "--repo", &self.repo], line.split(' ').collect()].concat())
    }

    fn timelines(&self) -> Vec<Value> {
        let listed = json(&["utl", "backup", "--repo", &self.repo, "timeline", "list", "-w", "json"]);
        listed["timelines"].as_array().expect("a list").clone()
    }

    fn states(&self) -> Vec<String> {
        self.timelines().iter().map(|one| one["state"].as_str().expect("a text").to_owned()).collect()
    }

    fn id(&self, nth: usize) -> String {
        self.timelines()[nth]["id"].as_str().expect("a text").to_owned()
    }

    /// Restores a single member, and starts it without backups.
    fn restored(&self, request: &str) -> Server {
        let (ports, data) = (Port::free(), tempfile::tempdir_in(&self.scratch).expect("a directory").keep());
        let (url, data) = (format!("http://{}", ports[2].address), data.join("new/parents").display().to_string());
        let member =
            format!("--data-dir {data} --name n --initial-cluster n={url} --initial-advertise-peer-urls {url}");
        let (code, said) = self.backup(&format!("restore {request} {member}"));
        assert!(code == 0 && !said.contains("warning"), "{said}");
        let mut server = self.spawn(&data, ports, &[]);
        server.wait_until_ready();
        server
    }

    fn lose(&self, mut server: Server, data: &str) {
        server.kill();
        std::fs::remove_dir_all(self.at(data)).expect("removed");
    }
}

#[test]
fn an_empty_member_replaces_and_prunes_nothing() {
    let (lab, ports, keep) = (Lab::new(), Port::free(), ["--backup-keep", "daily=1"]);
    let first = lab.start("data", ports, &keep);
    save(&first, "precious");
    lab.lose(first, "data");
    let empty = lab.start("data", ports, &keep);
    ctl(&empty, "backup now");
    wait_for_status(&empty, 3, "latest does not mean this cluster's timeline");
    let metrics = empty.metrics[0].connect().http1("GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    assert!(
        metrics.contains(&format!("dolmen_backup_timeline_conflict{{repository=\"{}\"}} 1", lab.repo)),
        "{metrics}"
    );
    assert_eq!(lab.states(), ["latest", "empty"]);
    assert_eq!(value(&lab.restored("latest")), "precious");

    // With keys of its own, it could be the one that is wanted.
    save(&empty, "other");
    let (code, said) = lab.backup("restore latest --plan");
    assert!(code == 13 && said.contains(&lab.id(0)) && said.contains(&lab.id(1)) && said.contains("1 key"), "{said}");
    assert_eq!(lab.backup("restore --to-rev 2 --plan").0, 13);
    assert_eq!(value(&lab.restored(&format!("--timeline {}", lab.id(0)))), "precious");
    let verified = |flags: &str| lab.backup(&format!("verify --all{flags}")).1.matches("is good").count();
    let [first, second] = [0, 1].map(|nth| verified(&format!(" --timeline {}", lab.id(nth))));
    assert!(first > 0 && second > 0 && first + second <= verified(""), "{first} and {second}");
    assert_eq!(lab.backup("verify --all --timeline 0123").0, 1);
    assert_eq!(lab.backup(&format!("timeline remove {} --apply", lab.id(0))).0, 4);
    assert_eq!(lab.backup(&format!("timeline choose {}", lab.id(1))).0, 0);
    wait_for_status(&empty, 0, "");
    // The repository is in use while the member makes a scheduled base.
    let remove = format!("timeline remove {} --apply", lab.id(0));
    assert_eq!(wait_for("the repository to be free", || Some(lab.backup(&remove).0).filter(|code| *code != 11)), 0);
    assert_eq!(lab.states(), ["no backups", "latest"]);
    assert_eq!(value(&lab.restored("latest")), "other");
}

#[test]
fn an_old_cluster_that_writes_again_is_a_conflict_until_one_is_chosen() {
    let (lab, ports) = (Lab::new(), Port::free());
    let mut old = lab.start("old", ports, &[]);
    save(&old, "old");
    old.kill();
    let new = lab.start("new", Port::free(), &["--restore-from", &lab.from("to=latest")]);
    save(&new, "new");
    let old = lab.start("old", ports, &[]);
    wait_for_status(&old, 3, "(replaced)");
    assert_eq!(lab.states(), ["replaced", "latest"]);
    save(&old, "back");
    assert_eq!(lab.backup("restore latest --plan").0, 13);
    wait_for_status(&new, 3, &format!("timeline choose {}", lab.id(1)));

    assert_eq!(lab.backup(&format!("timeline choose {}", lab.id(1))).0, 0);
    save(&old, "on-and-on");
    assert_eq!(value(&lab.restored("latest")), "new");
    assert_eq!(value(&lab.restored("--to-rev 2")), "old");
    assert!(lab.timelines().iter().all(|one| one["keys"] == 1), "{:?}", lab.timelines());
    let (named, all) = (lab.backup("prune --keep daily=1"), lab.backup("prune --keep daily=1 --all"));
    assert!(
        named.1.contains("add --all") && all.1.matches("keep ").count() > named.1.matches("keep ").count(),
        "{all:?}"
    );
    let site = lab.at("site");
    assert_eq!(lab.backup(&format!("copy --to {site}")).0, 0);
    let copy = Lab { repo: site, ..Lab::new() };
    assert_eq!(copy.states(), ["set aside", "latest"]);
}

#[test]
fn a_restored_cluster_backs_up_whatever_happens_to_the_folders_of_others() {
    let lab = Lab::new();
    let old = lab.start("old", Port::free(), &[]);
    save(&old, "old");
    lab.lose(old, "old");
    let new = lab.start("new", Port::free(), &["--restore-from", &lab.from("to=latest")]);
    save(&new, "new");
    let root = Path::new(&lab.repo);
    std::fs::create_dir(root.join("2025")).expect("a folder");
    std::fs::write(root.join("2025/repo.json"), r#"{"format":9}"#).expect("written");
    wait_for_status(&new, 3, "cannot read the backups of other clusters");
    for name in ["2025", "base"] {
        std::fs::remove_dir_all(root.join(name)).expect("removed");
    }
    std::fs::remove_file(root.join("repo.json")).expect("removed");
    save(&new, "newer");
    wait_for_status(&new, 0, "");
    assert_eq!(value(&lab.restored("latest")), "newer");
}

#[test]
fn a_member_that_has_just_started_does_not_deny_its_backups() {
    let (lab, ports) = (Lab::new(), Port::free());
    let mut server = lab.start("data", ports, &[]);
    save(&server, "1");
    server.kill();
    let server = lab.start("data", ports, &[]);
    let (code, said) = try_ctl(&server, "backup status");
    assert!(code == 3 && said.contains("not known yet") || code == 0 && said.contains("revision 2 of"), "{said}");
    wait_for_status(&server, 0, "revision 2 of");
}

#[test]
fn a_restore_for_practice_never_becomes_the_latest() {
    let lab = Lab::new();
    let living = lab.start("living", Port::free(), &[]);
    save(&living, "real");
    let practice = lab.start("practice", Port::free(), &["--restore-from", &lab.from("practice=true")]);
    save(&practice, "test");
    assert_eq!(lab.states(), ["latest", "practice"]);
    wait_for_status(&practice, 0, "for practice");
    assert!(!ctl(&living, "backup status").contains("for practice"));
    assert_eq!(value(&lab.restored("latest")), "real");
}

#[test]
fn a_fixed_point_is_not_restored_twice_by_a_flag_that_stayed() {
    let (lab, ports) = (Lab::new(), Port::free());
    let first = lab.start("data", ports, &[]);
    save(&first, "good");
    save(&first, "mistake");
    lab.lose(first, "data");
    let from = lab.from("to=rev:2");
    let second = lab.start("data", ports, &["--restore-from", &from]);
    assert_eq!(value(&second), "good");
    save(&second, "later");
    lab.lose(second, "data");
    let (code, log) = lab.spawn("data", ports, &lab.flags(&["--restore-from", &from])).ends();
    assert!(code == 1 && log.contains("use to=latest"), "{log}");
    // By hand it is possible, and begins above all that the second cluster served.
    let again = json(&["utl", "restore", "--repo", &lab.repo, "--to-rev", "2", "--plan", "-w", "json"]);
    assert!(again["nextRevision"].as_i64() > Some(2_000_000_000), "{again}");
}

#[test]
fn a_restore_that_was_cut_off_is_begun_again_or_completed() {
    let (lab, ports) = (Lab::new(), Port::free());
    let first = lab.start("data", ports, &[]);
    save(&first, "good");
    lab.lose(first, "data");
    for left in ["store.restoring/store", "member.restoring/snap"] {
        std::fs::create_dir_all(lab.at(&format!("data/{left}"))).expect("a folder");
    }
    std::fs::write(lab.at("data/snapshot.restoring"), "part").expect("written");
    for _ in 0..2 {
        let mut server = lab.spawn("data", ports, &["--restore-from", &lab.from("to=latest")]);
        server.wait_until_ready();
        assert_eq!(value(&server), "good");
        server.kill();
        let names = std::fs::read_dir(lab.at("data")).expect("a folder").flatten().map(|entry| entry.file_name());
        assert_eq!(names.filter(|name| name != "fixtures").collect::<Vec<_>>(), ["member"]);
        std::fs::rename(lab.at("data/member"), lab.at("data/member.imported")).expect("renamed");
    }
}

#[test]
fn a_repeated_restore_removes_the_file_that_a_killed_one_left_beside_the_directory() {
    let lab = Lab::new();
    save(&lab.start("old", Port::free(), &[]), "good");
    std::fs::write(lab.at("data.snapshot.restoring"), "part").expect("written");
    std::fs::create_dir(lab.at("data")).expect("a folder");
    let (code, said) = lab.backup(&format!("restore latest --data-dir {}", lab.at("data")));
    assert_eq!(code, 0, "{said}");
    assert!(!std::fs::exists(lab.at("data.snapshot.restoring")).expect("readable"));
}

#[test]
fn a_restore_ignores_folders_that_are_no_member() {
    let lab = Lab::new();
    save(&lab.start("old", Port::free(), &[]), "good");
    let left = ["lost+found", "member.etcd", "fixtures"].map(|name| lab.at(&format!("data/{name}")));
    left.iter().for_each(|folder| std::fs::create_dir_all(folder).expect("a folder"));
    for wanted in [0, 4] {
        let (code, said) = lab.backup(&format!("restore latest --data-dir {}", lab.at("data")));
        assert_eq!(code, wanted, "{said}");
    }
    assert!(left.iter().all(|folder| Path::new(folder).is_dir()));
}

#[test]
fn a_restore_into_an_unreadable_directory_names_the_permission() {
    let lab = Lab::new();
    save(&lab.start("old", Port::free(), &[]), "good");
    std::fs::DirBuilder::new().mode(0o000).create(lab.at("data")).expect("a folder");
    // The build's folder may be closed to other users. A copy made by this process could be busy in a fork of it.
    assert!(Command::new("cp").args([env!("CARGO_BIN_EXE_dolmen"), &lab.at("dolmen")]).status().expect("cp").success());
    give_to_nobody(lab.scratch.path());
    let mut restore = Command::new(lab.at("dolmen"));
    if is_root() {
        restore.uid(NOBODY).gid(NOBODY);
    }
    let output = restore.args(["restore", "--repo", &lab.repo, "--data-dir", &lab.at("data")]).output().expect("runs");
    std::fs::remove_dir(lab.at("data")).expect("still empty");
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(4), "{said}");
    assert!(said.contains("Permission denied") && !said.contains("it has files"), "{said}");
}

#[test]
fn a_member_that_waits_for_the_others_before_a_restore_stops_cleanly() {
    let (lab, ports) = (Lab::new(), [(); 3].map(|()| Port::free()));
    // It waits only if there are several timelines.
    for data in ["first", "second"] {
        save(&lab.start(data, Port::free(), &[]), data);
    }
    let flags = ["--name", "m0", "--initial-cluster", &initial_cluster(&ports), "--restore-from", &lab.repo];
    let mut server = lab.spawn("data", ports[0], &flags);
    server.wait_until_it_says("waiting for other members");
    assert_eq!(server.stop().signal(), Some(15), "{}", server.log());
}

#[test]
fn a_restore_does_not_overlook_backups_that_went_elsewhere() {
    let (lab, ports) = (Lab::new(), Port::free());
    let from = lab.from("to=latest");
    for (value, flags) in
        [("first", &[][..]), ("second", &["--restore-from", &from]), ("third", &["--restore-from", &from])]
    {
        let server = lab.start("data", ports, flags);
        save(&server, value);
        lab.lose(server, "data");
    }
    assert_eq!(lab.backup("ls").1.matches("can be restored").count(), 3);
    let second = Lab { repo: lab.timelines()[1]["repository"].as_str().expect("a text").to_owned(), ..Lab::new() };
    assert_eq!(second.backup("restore latest --plan").0, 13);
    let (_, plan) = second.backup(&format!("restore latest --plan --timeline {}", lab.id(1)));
    assert!(plan.contains("begins at revision 300"), "{plan}");

    let flags = ["--backup-repo", &lab.at("elsewhere"), "--restore-from", &from];
    let mut moved = lab.spawn("data", ports, &flags);
    moved.wait_until_ready();
    save(&moved, "fourth");
    lab.lose(moved, "data");
    let (code, log) = lab.spawn("data", ports, &flags).ends();
    assert!(code == 1 && log.contains(&format!("has made its backups in {}", flags[1])), "{log}");
}

#[test]
fn a_lost_change_of_users_fails_the_plan_and_the_copy() {
    let lab = Lab::new();
    let mut server = lab.spawn("data", Port::free(), &["--backup-repo", &lab.repo, "--backup-rpo", "100ms"]);
    server.wait_until_ready();
    ctl(&server, "backup now");
    let log = Path::new(&lab.repo).join("log");
    let segments = || std::fs::read_dir(&log).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    // Returns the segments that a command has led to.
    let archive = |line: &str| {
        let before: BTreeSet<PathBuf> = segments();
        ctl(&server, line);
        std::thread::sleep(Duration::from_millis(500));
        let is_done = |path: &&PathBuf| !path.to_string_lossy().contains('#');
        let new = || segments().difference(&before).filter(is_done).cloned().collect::<Vec<_>>();
        wait_for("a segment", || Some(new()).filter(|new| !new.is_empty()))
    };
    archive("put k 2");
    archive("put k 3");
    let lost = archive("role add late");
    archive("put k 4");
    server.kill();
    lost.iter().for_each(|path| std::fs::remove_file(path).expect("removed"));
    let (code, said) = lab.backup("restore latest --plan");
    assert!(code == 3 && said.contains("--at rev:3"), "{said}");
    assert_eq!(lab.backup(&format!("copy --to {}", lab.at("site"))).0, 3);
}

#[test]
fn a_cluster_that_went_back_to_a_snapshot_must_be_chosen() {
    let (lab, ports) = (Lab::new(), [Port::free()]);
    let first = start_cluster(lab.scratch.path(), &ports, |_| lab.flags(&[])).remove(0);
    save(&first, "saved");
    ctl(&first, &format!("snapshot save {}", lab.at("snapshot.db")));
    save(&first, "lost");
    lab.lose(first, "data0");
    restore(&lab.at("snapshot.db"), lab.scratch.path(), &ports, 0);
    let second = start_cluster(lab.scratch.path(), &ports, |_| lab.flags(&[])).remove(0);
    wait_for_status(&second, 3, "timeline conflict");
    assert_eq!(lab.backup(&format!("timeline choose {}", lab.id(1))).0, 0);
    assert_eq!(value(&lab.restored("latest")), "saved");
    assert_eq!(lab.backup("verify --all").0, 0);
}

#[test]
fn users_and_leases_are_those_of_the_revision_and_a_stop_archives_the_rest() {
    let lab = Lab::new();
    let flags = ["--backup-repo", &lab.repo, "--backup-rpo", "1h"];
    let mut server = lab.spawn("data", Port::free(), &flags);
    server.wait_until_ready();
    for line in ["backup now", "role add early", "lease grant 900", "put k 2", "role add late", "lease grant 900"] {
        ctl(&server, line);
    }
    ctl(&server, "put k 3");
    ctl(&server, "role delete early");
    server.stop();
    for (request, roles, leases) in
        [("--to-rev 2", "early", 1), ("--to-rev 3", "early\nlate", 2), ("latest", "late", 2)]
    {
        let restored = lab.restored(request);
        assert_eq!(ctl(&restored, "role list"), roles, "{request}");
        assert!(ctl(&restored, "lease list").starts_with(&format!("found {leases} ")), "{request}");
    }
}

#[test]
fn a_stop_after_a_purge_loses_no_write() {
    let lab = Lab::new();
    let mut server = lab.spawn("data", Port::free(), &["--backup-repo", &lab.repo, "--backup-rpo", "1h"]);
    server.wait_until_ready();
    for line in ["backup now", "put secret 1", "del secret", "history purge secret", "put k last"] {
        ctl(&server, line);
    }
    server.stop();
    assert_eq!(value(&lab.restored("latest")), "last");
}

#[test]
fn a_labelled_base_stays_until_it_is_released() {
    let lab = Lab::new();
    let server = lab.start("data", Port::free(), &["--backup-keep", "daily=1", "--backup-rpo", "0s"]);
    ctl(&server, "backup now --label before-upgrade");
    save(&server, "1");
    save(&server, "2");
    assert!(ctl(&server, "backup list").contains("before-upgrade"));
    assert!(ctl(&server, "backup verify before-upgrade").contains("is good: revision 1,"));
    assert!(lab.backup("restore before-upgrade --plan").1.starts_with("restores revision 1 "));
    assert_eq!([lab.backup("release other").0, lab.backup("release before-upgrade").0], [1, 0]);
    save(&server, "3");
    assert!(!ctl(&server, "backup list").contains("before-upgrade"));
}

#[test]
fn members_with_different_states_name_the_token_that_unites_them() {
    let (lab, ports) = (Lab::new(), [(); 3].map(|()| Port::free()));
    let members = initial_cluster(&ports);
    let restore = |n: usize, request: &str| {
        let _may_be_absent = std::fs::remove_dir_all(lab.at(&format!("data{n}")));
        let (data, url) = (lab.at(&format!("data{n}")), format!("http://{}", ports[n][2].address));
        let member = format!("--name m{n} --initial-cluster {members} --initial-advertise-peer-urls {url}");
        let (code, said) = lab.backup(&format!("restore {request} --data-dir {data} {member}"));
        assert_eq!(code, 0, "{said}");
        said.split_whitespace().find(|word| word.starts_with("token:")).expect("a token").to_owned()
    };
    let start = |n: usize, more: &[&str]| {
        let name = format!("m{n}");
        lab.spawn(
            &format!("data{n}"),
            ports[n],
            &lab.flags(&[&["--name", &name, "--initial-cluster", &members], more].concat()),
        )
    };
    let mut old = lab.start("old", Port::free(), &[]);
    save(&old, "early");
    let early = restore(0, "latest");
    save(&old, "late");
    old.kill();
    let late = restore(1, "latest");
    let (first, mut second) = (start(0, &[]), start(1, &[]));
    let (code, log) = first.ends();
    assert!(code == 1 && log.contains(&early) && log.contains(&format!("restore {late}")), "{log}");
    second.kill();

    restore(0, &late);
    let mut servers = [start(0, &[]), start(1, &[])];
    servers.iter_mut().for_each(Server::wait_until_ready);
    save(&servers[0], "new");
    // By now, latest is the new cluster's state.
    assert_ne!(restore(2, "latest"), late);
    let (code, log) = start(2, &[]).ends();
    assert!(code == 1 && log.contains(&format!("restore {late}")), "{log}");
    std::fs::remove_dir_all(lab.at("data2")).expect("removed");
    let mut third = start(2, &["--restore-from", &lab.from("to=latest")]);
    third.wait_until_ready();
    assert_eq!(value(&third), "new");
    // Only the leader archives, and every member says how far.
    servers.iter().chain([&third]).for_each(|server| wait_for_status(server, 0, "archived up to revision"));
}

#[test]
fn deleted_chunks_are_reported_and_written_again() {
    let lab = Lab::new();
    let mut server = lab.spawn("data", Port::free(), &["--backup-repo", &lab.repo]);
    server.wait_until_ready();
    wait_for_status(&server, 0, "");
    save(&server, "kept");
    std::fs::rename(Path::new(&lab.repo).join("chunk"), lab.at("removed")).expect("removed");
    server.wait_until_it_says("the newest backup has lost objects");
    wait_for("a new base", || (lab.backup("verify").0 == 0).then_some(()));
    wait_for_status(&server, 3, "DAMAGED");
    let (code, said) = lab.backup("ls");
    assert!(code == 3 && said.contains("every revision from 2 "), "{said}");
}

#[test]
fn a_member_that_stops_encrypting_says_so() {
    let (lab, ports) = (Lab::new(), Port::free());
    let mut server = lab.start("data", ports, &["--backup-encrypt-to", PUBLIC]);
    save(&server, "secret");
    wait_for_status(&server, 0, "");
    server.stop();
    let server = lab.start("data", ports, &[]);
    wait_for_status(&server, 3, "no longer encrypted");
    server.wait_until_it_says("no longer encrypted");
    let warning = "does not encrypt its backups";
    wait_for(warning, || try_ctl(&server, "doctor --quick").1.contains(warning).then_some(()));
}

#[test]
fn the_rescue_of_a_member_that_is_behind_the_backups_is_reported_until_the_loss_is_accepted() {
    let (lab, ports) = (Lab::new(), [(); 3].map(|()| Port::free()));
    let mut servers = start_cluster(lab.scratch.path(), &ports, |_| lab.flags(&[]));
    save(&servers[0], "old");
    servers[0].stop();
    wait_for("a leader", || (try_ctl(&servers[1], "get k").0 == 0).then_some(()));
    save(&servers[1], "new");
    drop(servers);
    let (code, said) = run(&["utl", "rescue", &lab.at("data0"), "--apply"]);
    assert!(code == 0 && said.contains("1 key at revision 2") && said.contains("holds 1 revision more"), "{said}");
    let rescued = start_cluster(lab.scratch.path(), &ports[..1], |_| lab.flags(&[])).remove(0);
    ctl(&rescued, "backup now");
    wait_for_status(&rescued, 3, "started behind its backups");
    assert!(said.contains("1 revision of the backup") && !said.contains("(most recent)"), "{said}");
    let (_, plan) = lab.backup("restore latest --plan");
    assert!(plan.contains("gives up 1 newer") && plan.contains("a rescue dropped"), "{plan}");
    assert_eq!(lab.backup(&format!("timeline choose {}", lab.id(1))).0, 0);
    let (_, plan) = lab.backup("restore latest --plan");
    assert!(plan.contains("gives up 0 newer") && !plan.contains("warning"), "{plan}");
    wait_for_status(&rescued, 0, "");
}

#[test]
fn a_second_try_prints_the_command_that_makes_it_the_latest() {
    let (lab, ports) = (Lab::new(), Port::free());
    let first = lab.start("data", ports, &[]);
    save(&first, "early");
    save(&first, "good");
    lab.lose(first, "data");
    let url = format!("http://{}", ports[2].address);
    let member =
        format!("--data-dir {} --name n --initial-cluster n={url} --initial-advertise-peer-urls {url}", lab.at("data"));
    let [too_early, second] = [2, 3].map(|revision| {
        let (_, said) = lab.backup(&format!("restore --to-rev {revision} {member}"));
        let server = lab.start("data", ports, &[]);
        ctl(&server, "backup now");
        lab.lose(server, "data");
        said
    });
    assert!(too_early.contains("1 key, and gives up 1 newer") && !too_early.contains("choose"), "{too_early}");
    let id = second.split_whitespace().skip_while(|word| *word != "choose").nth(1).expect("a command");
    assert_eq!(lab.backup(&format!("timeline choose {id}")).0, 0);
    assert_eq!(lab.states(), ["set aside", "set aside", "latest"]);
}

#[test]
fn the_parent_of_a_restored_cluster_still_offers_its_deletions_and_tokens() {
    let (lab, ports) = (Lab::new(), Port::free());
    let first = lab.start("data", ports, &[]);
    save(&first, "early");
    ctl(&first, "del k");
    wait_for_status(&first, 0, "archived up to revision 3");
    lab.lose(first, "data");
    save(&lab.start("data", ports, &["--restore-from", &lab.repo]), "late");
    for flags in [&[][..], &["--timeline", &lab.id(0)]] {
        let (code, said) = run(&[&["ctl", "restore", "points", "--from", &lab.repo], flags].concat());
        assert!(code == 0 && said.contains("--at rev:2") && !said.contains("No changes"), "{said}");
        assert_eq!(said.contains(&lab.id(1)), flags.is_empty(), "{said}");
    }
    let (_, plan) = lab.backup("restore --to-rev 2 --plan");
    assert!(plan.contains("nothing was restored"), "{plan}");
    let token = plan.split_whitespace().find(|word| word.starts_with("token:")).expect("a token");
    let (_, said) = lab.backup(&format!("restore {token} --plan"));
    assert!(said.contains("selects an earlier state") && !said.contains("get a new one"), "{said}");
}

#[test]
fn only_the_cluster_that_wrote_the_remaining_segments_records_them_as_its_timeline() {
    for (data, states) in [("data", &["latest"][..]), ("other", &["in conflict"; 2])] {
        let (lab, ports) = (Lab::new(), Port::free());
        let mut server = lab.start("data", ports, &[]);
        save(&server, "early");
        ctl(&server, "put k archived");
        wait_for_status(&server, 0, "archived up to revision 3");
        server.stop();
        for folder in ["timeline", "base", "chunk"] {
            std::fs::remove_dir_all(Path::new(&lab.repo).join(folder)).expect("removed");
        }
        save(&lab.start(data, ports, &[]), "late");
        assert_eq!(lab.states(), states);
    }
}
