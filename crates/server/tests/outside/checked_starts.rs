//! A start serves what the operator meant, or changes nothing and prints the ways out. Each of those is run here.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use dolmen_datadir::{Misplacement, State, examine, misplaced};
use dolmen_env::RealDisk;
use dolmen_harness::outcome::Outcome;
use dolmen_node::Layout;
use tempfile::TempDir;

use crate::folders::{contents, untouched};
use crate::outputs::{PROGRAM, Running};
use crate::server::{Port, Server, Start, give_to_nobody, is_root};

/// A folder with the data directory `data` of a stopped member. Its key has the value `old`, and `restored` in `saved.db`.
struct Site {
    scratch: TempDir,
    ports: [Port; 6],
}

impl Site {
    fn new() -> Self {
        let site = Self { scratch: tempfile::tempdir().expect("a directory"), ports: Port::free() };
        let mut server = site.start();
        server.wait_until_ready();
        server.run("put key restored").ok();
        server.run(&format!("--command-timeout 60s snapshot save {}", site.path("saved.db").display())).ok();
        server.run("put key old").ok();
        server.stop();
        // The log is shortened to what it holds, so that it is cheap to copy and to compare.
        site.shell("truncate -s 1M data/member/wal/*.wal && rm -f data/member/store/spare data/member/wal/*.tmp").ok();
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    fn shell(&self, line: &str) -> Outcome {
        let programs = Path::new(PROGRAM).parent().expect("it is in a folder");
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
        Running::start(Command::new("bash").args(["-c", line]).env("PATH", path).current_dir(self.path(""))).finish()
    }

    fn restore(&self, flags: &str) {
        let peer = format!("http://{}", self.ports[2].address);
        let member = format!("--name n --initial-cluster n={peer} --initial-advertise-peer-urls {peer}");
        self.shell(&format!("dolmen utl snapshot restore saved.db {member} {flags}")).ok();
    }

    fn start(&self) -> Server {
        Start { ports: Some(self.ports), ..Start::on(&self.path("data")) }.spawn()
    }

    fn serves(&self, value: &str) {
        let mut server = self.start();
        server.wait_until_ready();
        assert_eq!(server.run("get key --print-value-only").ok().stdout.trim(), value);
        server.stop();
    }

    /// Runs `script`, and then each way out on a copy of its result. Before it serves the old data, the member needs the
    /// command that has the words `repair`.
    fn try_both_ways(&self, script: &str, repair: Option<&str>) {
        self.shell(&format!("{script} && cp -a data refused")).ok();
        let before = contents(&self.path("data"));
        let refusal = self.start().refusal().exits(1).names("member/store");
        self.shell("dolmen utl export --in-place --data-dir data").exits(1).names("member/store");
        untouched(&before, &self.path("data"));

        let [keep, serve] = ["mkdir member.unused", " member/store "].map(|words| refusal.suggestion(words));
        // After one way, the other must not move the remaining data away.
        let does_nothing = |command: &str| {
            let before = contents(&self.path("data"));
            self.shell(&format!("! ({command})")).ok();
            untouched(&before, &self.path("data"));
        };
        self.shell(keep).ok();
        does_nothing(serve);
        if let Some(words) = repair {
            self.shell(refusal.suggestion(words)).ok();
        }
        self.serves("old");

        self.shell("rm -r data && mv refused data").ok();
        self.shell(serve).ok();
        does_nothing(keep);
        self.serves("restored");

        self.shell("rm -r data/member").ok();
        self.restore("--data-dir data");
    }
}

#[test]
fn a_restore_in_place_of_snap_and_wal_has_two_ways_out() {
    let site = Site::new();
    site.restore("--data-dir new");
    let script = "truncate -s 1M new/member/wal/*.wal && rm -r data/member/{snap,wal} && mv new/member/* data/member";
    site.try_both_ways(script, Some("dolmen rescue"));
}

#[test]
fn a_database_without_its_log_has_two_ways_out() {
    let site = Site::new();
    site.restore("--data-dir new");
    site.try_both_ways("cp -a new/member/snap data/member", None);
}

#[test]
fn an_export_that_is_copied_over_the_data_is_a_conflict_for_the_tools_too() {
    let site = Site::new();
    site.shell("dolmen utl export --data-dir data --to exported && truncate -s 1M exported/member/wal/*.wal").ok();
    site.shell("cp -a exported/. data").ok();
    site.shell("dolmen utl export --data-dir data --to again").exits(1).names("member/store");
}

#[test]
fn no_way_out_serves_a_saved_snapshot_with_a_wrong_hash() {
    let site = Site::new();
    site.shell("LC_ALL=C sed s/restored/mistaken/g saved.db >data/member/snap/db").ok();
    let refusal = site.start().refusal().exits(1).names("sha256").omits("snapshot restore");
    site.shell(refusal.suggestion("mkdir member.unused")).ok();
    site.serves("old");
}

#[test]
fn the_old_log_is_not_applied_to_a_restored_store() {
    let site = Site::new();
    site.shell("dolmen restore saved.db --direct --data-dir new").ok();
    site.shell("mv data/member/store own && mv new/member/store data/member").ok();
    let before = contents(&site.path("data"));
    site.start().refusal().exits(65).names("from a restore");
    site.shell("dolmen utl export --in-place --data-dir data").exits(1).names("from a restore");
    site.shell("dolmen rescue data --apply").exits(1).names("from a restore");
    untouched(&before, &site.path("data"));
    site.shell("rm -r data/member/store && mv own data/member/store").ok();
    site.serves("old");
}

#[test]
fn the_old_log_is_not_rescued_for_a_restore_that_has_its_own_slots() {
    let site = Site::new();
    let peer = format!("http://{}", site.ports[2].address);
    let member = format!("--name n --initial-cluster n={peer} --initial-advertise-peer-urls {peer}");
    site.shell(&format!("mv data old && dolmen restore saved.db --direct --data-dir data {member}")).ok();
    // The certificates and the lock file are written before any check.
    site.shell("mv data/member/wal own && mv old/member/{wal,LOCK} data/member && mv old/fixtures data").ok();
    let before = contents(&site.path("data"));
    site.start().refusal().exits(65).names("from a restore");
    site.shell("dolmen rescue data --apply").exits(1).names("from a restore");
    untouched(&before, &site.path("data"));
    site.shell("rm -r data/member/wal && mv own data/member/wal").ok();
    site.serves("restored");
}

#[test]
fn a_store_and_a_log_of_two_histories_are_neither_rescued_nor_exported() {
    let site = Site::new();
    let run = |puts: usize| {
        let mut server = site.start();
        server.wait_until_ready();
        (0..puts).for_each(|_| drop(server.run("put key new").ok()));
        server.stop();
    };
    site.shell("cp -a data earlier").ok();
    run(5);
    site.shell("mv data/member/store other && rm -r data && mv earlier data").ok();
    [0, 10].into_iter().for_each(run);
    site.shell("rm -rf data/member/store other/spare data/member/wal/*.tmp && mv other data/member/store").ok();
    let before = contents(&site.path("data"));
    site.start().refusal().exits(1).names("the same member");
    site.shell("dolmen rescue data --apply").exits(1).names("the same member");
    site.shell("dolmen utl export --in-place --data-dir data").exits(1).names("the same member");
    untouched(&before, &site.path("data"));
}

#[test]
fn an_import_warns_of_a_saved_snapshot_with_a_wrong_hash() {
    let site = Site::new();
    let db = "data/member/snap/db";
    for (value, is_changed) in [("restored", false), ("mistaken", true)] {
        site.shell("rm -r data/member*").ok();
        site.restore("--data-dir data");
        site.shell(&format!(r#"printf "$(sha256sum {db} | cut -c-64 | sed 's/../\\x&/g')" >>{db}"#)).ok();
        site.shell(&format!("LC_ALL=C sed -i s/restored/{value}/g {db}")).ok();
        let mut server = site.start();
        server.wait_until_ready();
        server.stop();
        assert_eq!(server.log().contains("does not match its hash"), is_changed);
    }
}

#[test]
fn a_saved_snapshot_alone_is_sent_to_a_restore() {
    let site = Site::new();
    site.shell("rm -r data/member && mkdir -p data/member/snap && cp saved.db data/member/snap/db").ok();
    site.start().refusal().exits(65).names("dolmen restore");
}

#[test]
fn a_way_out_that_fails_or_is_interrupted_leaves_a_refused_directory() {
    let site = Site::new();
    site.shell("cp saved.db data/member/snap/db && touch data/unrelated").ok();
    let layout = Layout::new(&site.path("data"), None);
    let is_refused = || matches!(examine(&RealDisk, &layout, false), Ok(State::Conflict(_)));
    let refusal = site.start().refusal().exits(1);
    let command = refusal.suggestion(" member/store ");

    let before = contents(&site.path("data"));
    site.shell(&command.replace("--name=n", "--name=stale")).exits(1);
    untouched(&before, &site.path("data"));

    let (enter, steps) = command.split_once(" && ").expect("it begins with cd");
    for step in steps.split(" && ") {
        assert!(is_refused(), "before {step}");
        site.shell(&format!("{enter} && {step}")).ok();
    }
    site.shell("ls data/member.dolmen/store/MANIFEST && cmp saved.db data/member.dolmen/db").ok();
    site.serves("restored");
}

#[test]
fn only_a_database_of_the_logs_member_is_served_with_that_log() {
    let site = Site::new();
    site.shell("dolmen utl export --data-dir data --to own && mv data/member/wal log").ok();
    site.shell("truncate -s 1M own/member/wal/*.wal && cp -a own/member/{snap,wal} data/member").ok();
    let layout = Layout::new(&site.path("data"), None);
    let ways_out = |script: &str| {
        site.shell(script).ok();
        let Ok(State::Conflict(conflict)) = examine(&RealDisk, &layout, false) else { panic!("no conflict: {script}") };
        conflict.ways_out(&str::to_owned, "")
    };
    let restores = |script: &str| ways_out(script).contains("snapshot restore");
    assert!(!restores("true"));
    let add_hash = r#"printf "$(sha256sum data/member/snap/db | cut -c-64 | sed 's/../\\x&/g')" >>data/member/snap/db"#;
    assert!(restores(add_hash), "a saved snapshot");

    // Both databases are at the position of this log.
    site.restore("--data-dir new");
    site.restore("--data-dir other --initial-cluster-token other");
    assert!(!restores("rm -r data/member/{snap,wal} && mv new/member/* data/member"));
    assert!(restores("cp other/member/snap/db data/member/snap"), "another cluster");

    let empty = ways_out(": > data/member/snap/db");
    assert!(empty.contains("cannot be opened") && !empty.contains("To serve"), "{empty}");
}

/// Continues the stopped member's log and store until the first two segments are gone. The slots are in `slots_dir`.
fn outgrow_first_segments(layout: &Layout, slots_dir: &Path) {
    use dolmen_proto::raftpb::{Entry, HardState};
    use dolmen_wal::{Location, Wal, WalOptions};

    let disk = std::sync::Arc::new(RealDisk);
    let mut machine =
        dolmen_machine::Machine::open(disk.clone(), &layout.store(), Default::default()).expect("a store");
    let (at, options) = (Location::new(&layout.wal, slots_dir), WalOptions { segment_bytes: 1 });
    let (mut wal, log) = Wal::open(disk, at, Default::default(), options).expect("a log");
    let (term, mut entries) = (log.hard_state.term, log.entries);
    // Each sync begins a new segment.
    for _ in 0..3 {
        let entry = Entry { term, index: wal.last_index().next().get(), ..Entry::default() };
        wal.append(Some(&HardState { commit: entry.index, ..log.hard_state }), std::slice::from_ref(&entry))
            .expect("space");
        wal.sync().expect("space");
        entries.push(entry);
    }
    let applied = machine.applied();
    for entry in entries.iter().filter(|entry| entry.position().index > applied) {
        machine.apply(entry, Default::default()).expect("its own entry");
    }
    machine.commit();
    while let Some(job) = machine.store_mut().log().next_job(Default::default(), dolmen_revlog::Hint::Sync) {
        machine.store_mut().log().finish_job(job.run().expect("space"));
    }
    let (index, conf_state) = (machine.applied(), Some(machine.conf_state().clone()));
    wal.append_snapshot(&dolmen_proto::walpb::Snapshot { index: index.get(), term, conf_state }).expect("space");
    wal.sync().expect("space");
    wal.release(index, 0);
    while wal.remove_released().expect("removable").is_some() {}
    wal.close().expect("space");
    let names = layout.wal.read_dir().expect("a folder").flatten().map(|entry| entry.file_name());
    assert!(names.into_iter().all(|name| *name.to_string_lossy() >= *"0000000000000002"));
}

#[test]
fn a_restore_that_is_copied_over_a_long_log_has_two_ways_out() {
    let site = Site::new();
    let layout = Layout::new(&site.path("data"), None);
    outgrow_first_segments(&layout, &layout.member);
    site.restore("--data-dir new");
    site.try_both_ways("truncate -s 1M new/member/wal/*.wal && cp -a new/. data", None);
}

#[test]
fn slots_that_an_earlier_release_has_outdated_refuse_its_log_only_after_a_crash() {
    let site = Site::new();
    site.shell("mv data/member/wal log && mkdir container").ok();
    let (data, log) = (site.path("data"), site.path("log"));
    outgrow_first_segments(&Layout::new(&data, Some(&log)), &site.path("container"));
    let flags = ["--wal-dir", log.to_str().expect("text")];
    let start = || Start { ports: Some(site.ports), flags: &flags, ..Start::on(&data) }.spawn();

    site.shell("touch data/member/running").ok();
    let before = contents(&data);
    start().refusal().exits(65).names("stop it with SIGTERM");
    untouched(&before, &data);

    site.shell("rm data/member/running").ok();
    let mut server = start();
    server.wait_until_ready();
    server.run("get key").ok().names("old");
}

#[test]
fn links_and_empty_folders_show_no_misplaced_member_once_a_start_has_checked_the_import() {
    let site = Site::new();
    site.shell("dolmen utl export --in-place --data-dir data").ok();
    site.serves("old");
    let layout = Layout::new(&site.path("data"), None);
    let kind = || misplaced(&RealDisk, &layout).map(|found| found.kind);
    let forget_check = || site.shell("rm data/member/import-checked").ok();
    for (link, expected) in
        [("data/member.etcd", Misplacement::MemberLinkMoved), ("data/member.etcd/wal", Misplacement::LogLinkMoved)]
    {
        site.shell(&format!("mv {link} archive && ln -s $PWD/archive {link} && touch -h -d yesterday {link}")).ok();
        assert_eq!(kind(), None, "{link}");
        forget_check();
        site.serves("old");
        assert_eq!(kind(), Some(expected));
        site.shell(&format!("rm {link} && mv archive {link}")).ok();
        site.serves("old");
    }
    site.shell("rm data/member.etcd/wal/*").ok();
    assert_eq!(dolmen_datadir::former_mount_point(&RealDisk, &layout), None);
    forget_check();
    assert!(dolmen_datadir::former_mount_point(&RealDisk, &layout).is_some());
}

#[test]
fn a_restore_knows_its_log_directory_by_any_spelling() {
    let site = Site::new();
    site.restore("--data-dir one --wal-dir $PWD/one/wal");
    site.shell("ln -s . here").ok();
    site.restore("--data-dir two --wal-dir here/two/logs/wal");
    site.shell("ls one/wal/*.wal two/logs/wal/*.wal").ok();
}

#[test]
fn root_leaves_nothing_of_its_own_in_another_users_directory() {
    if !is_root() {
        return;
    }
    let site = Site::new();
    site.shell("rm -r data/fixtures && mkdir copy").ok();
    ["data", "copy"].iter().for_each(|dir| give_to_nobody(&site.path(dir)));
    let check = |after: &str| {
        let owner = site.path("data").metadata().expect("it exists").uid();
        assert_eq!(site.shell(&format!("find data copy ! -uid {owner}")).ok().stdout, "", "after {after}");
    };
    let mut server = site.start();
    server.wait_until_ready();
    server.kill();
    check("a killed start");
    for command in [
        "branch --data-dir data --to copy",
        "utl defrag --data-dir data",
        "utl export --in-place --data-dir data",
        "serve",
        "rescue data --apply",
        "utl revert-import --apply --data-dir data",
    ] {
        match command {
            "serve" => site.serves("old"),
            tool => drop(site.shell(&format!("dolmen {tool}")).ok()),
        }
        check(command);
    }
}

#[test]
fn root_gives_away_only_the_certificates_of_the_member() {
    if !is_root() {
        return;
    }
    let site = Site::new();
    site.shell("mv data/fixtures/peer elsewhere && : > data/member/snap/db").ok();
    give_to_nobody(&site.path("data"));
    site.shell("chown --reference=data elsewhere && ln -s $PWD/elsewhere data/fixtures/peer").ok();
    site.shell("touch data/fixtures/client/other && rm data/fixtures/client/*.pem").ok();
    site.start().refusal().exits(1);
    let of_root = site.shell("find data/fixtures elsewhere -type f -user root | sort").ok().stdout;
    assert_eq!(of_root, "data/fixtures/client/other\nelsewhere/cert.pem\nelsewhere/key.pem\n");
}

#[test]
fn root_prints_the_command_for_files_that_it_could_not_give_away() {
    if !is_root() {
        return;
    }
    let site = Site::new();
    give_to_nobody(&site.path("data"));
    site.shell("mv data/member/wal log && chown root log && chmod 2770 log").ok();
    let exported = site.shell("dolmen utl export --in-place --data-dir data --wal-dir log").ok();
    site.shell(exported.suggestion("chown -R")).ok();
    assert_eq!(site.shell("find data log -user root").ok().stdout, "");
}

#[test]
fn a_way_out_that_root_runs_leaves_the_member_to_its_user() {
    if !is_root() {
        return;
    }
    let site = Site::new();
    site.shell("cp saved.db data/member/snap/db").ok();
    give_to_nobody(&site.path("data"));
    site.shell(site.start().refusal().suggestion(" member/store ")).ok();
    assert_eq!(site.shell("find data/member -user root").ok().stdout, "");
}

#[test]
fn a_log_file_that_root_begins_belongs_to_the_system_account_of_its_folder() {
    if !is_root() {
        return;
    }
    let site = Site::new();
    site.shell("install -d -o 1 logs").ok();
    let (data, log) = (site.path("data"), site.path("logs/member.log"));
    let outputs = format!("--log-outputs=stderr,{}", log.display());
    Start { ports: Some(site.ports), flags: &[&outputs], ..Start::on(&data) }.spawn().wait_until_ready();
    assert_eq!(log.metadata().expect("it exists").uid(), 1);
}
