//! Restore, import and export on the simulated disk: what they make, and what is there when they are stopped after any
//! call to the disk.

use crate::common;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use common::{PEER, SEGMENT, content, disk_of, options, put, snapshot_of};
use dolmen_bolt::MemorySource;
use dolmen_datadir::{
    BranchOptions, ExportOptions, ImportError, ImportOptions, MigrateOptions, Moment, RestoreOptions, Silent,
    branch_on, defragment_on, export_on, migrate_on, prepare, remove_imported, restore_on,
};
use dolmen_env::{Disk, Fault, Mono, PowerLoss, SimDisk};
use dolmen_machine::{Machine, Member, conf_state_json};
use dolmen_mvcc::{KeyValueRef, RangeOptions};
use dolmen_node::Layout;
use dolmen_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, InternalRaftRequest, PutRequest};
use dolmen_proto::raftpb::{ConfState, Entry, EntryType, HardState};
use dolmen_revlog::Hint;
use dolmen_types::{Index, KeyRange, LeaseId, LogPosition, MemberId, Revision, Term};
use dolmen_wal::Wal;
use prost::Message;

/// A database as some other cluster left it: its members, its configuration, users, a lease, revisions 2 to 21.
pub fn database() -> MemorySource {
    let mut all = MemorySource::new();
    let keys = all.entry("key".into()).or_default();
    for main in 2..22 {
        let (name, tombstone) = (format!("k{}", main % 7), main == 15);
        let version = 1 + (main - 2) / 7;
        let value = KeyValueRef {
            key: name.as_bytes(),
            create_revision: if tombstone { 0 } else { 2 + (main - 2) % 7 },
            mod_revision: if tombstone { 0 } else { main },
            version: if tombstone { 0 } else { version },
            value: if tombstone { b"" } else { b"some value" },
            lease: if tombstone { 0 } else { 7 },
        };
        let (key, len) = Revision::new(main, 0).to_bolt_key(tombstone);
        keys.insert(Bytes::copy_from_slice(&key[..len]), value.encode());
    }
    let stale = ConfState { voters: vec![0xaa, 0xbb], learners: vec![0xcc], ..ConfState::default() };
    let number = |n: u64| Bytes::copy_from_slice(&n.to_be_bytes());
    let meta = all.entry("meta".into()).or_default();
    meta.insert("consistent_index".into(), number(99));
    meta.insert("term".into(), number(4));
    meta.insert("confState".into(), conf_state_json(&stale).into());
    meta.insert("storageVersion".into(), "3.6.0".into());
    let old = Member::new(MemberId::new(0xaa).expect("not 0"), vec!["http://old:1".into()]);
    let members = all.entry("members".into()).or_default();
    members.insert("aa".into(), serde_json::to_vec(&old).expect("json").into());
    all.entry("members_removed".into()).or_default().insert("dd".into(), "removed".into());
    all.entry("cluster".into()).or_default().insert("clusterVersion".into(), "3.6.0".into());
    all.entry("authUsers".into()).or_default().insert("root".into(), Bytes::from_static(b"\x0a\x04root"));
    all.entry("auth".into()).or_default().insert("authEnabled".into(), Bytes::from_static(&[0]));
    let id = LeaseId::new(7).expect("an id");
    let lease = dolmen_lease::LeaseRecord { id, ttl: 60, remaining_ttl: 42 };
    all.entry("lease".into()).or_default().insert(dolmen_lease::record_key(id), lease.encode());
    all.entry("alarm".into()).or_default();
    all.entry("authRoles".into()).or_default();
    all
}

/// Restored, with three puts in the log that the database has not got, the last one not committed.
pub fn etcds_directory(seed: u64) -> SimDisk {
    let sim = SimDisk::new(seed);
    let disk = disk_of(&sim);
    put(&*disk, "/s.db", &snapshot_of(&database()));
    restore_on(&disk, &options(), SEGMENT, &mut Silent).expect("restores");
    append(&disk, |_| InternalRaftRequest {
        put: Some(PutRequest { key: "new".into(), value: "v".into(), ..PutRequest::default() }),
        ..InternalRaftRequest::default()
    });
    sim
}

fn append(disk: &Arc<dyn Disk>, request: impl Fn(u64) -> InternalRaftRequest) {
    let dir = Path::new("/d/member/wal");
    let (mut wal, _) = Wal::open(disk.clone(), dir, LogPosition::new(1, 1), SEGMENT).expect("opens");
    let entry = |index| Entry { term: 3, index, data: request(index).encode_to_vec().into(), ..Entry::default() };
    let entries: Vec<Entry> = (2..5).map(entry).collect();
    let vote = wal.metadata().node_id.get();
    wal.append(Some(&HardState { term: 3, vote, commit: 3 }), &entries).expect("appends");
    wal.close().expect("closes");
    common::as_written_by_etcd(&**disk, dir);
}

#[test]
fn a_restored_database_without_its_snap_file_is_not_imported_with_a_founders_log() {
    let sim = etcds_directory(1);
    let (disk, dir) = (disk_of(&sim), layout().wal);
    let owner = Wal::identify(&*disk, &dir).unwrap();
    disk.remove_file(&layout().snap().join("0000000000000001-0000000000000001.snap")).unwrap();
    disk.rename(&dir, Path::new("/own")).unwrap();
    let mut wal = Wal::create(disk.clone(), dir.as_path(), owner, SEGMENT).unwrap();
    let entries = [1, 2].map(|index| Entry { term: index, index, ..Entry::default() });
    wal.append(Some(&HardState { term: 2, vote: 0, commit: 2 }), &entries).unwrap();
    wal.close().unwrap();
    common::as_written_by_etcd(&*disk, &dir);

    let before = files(&sim, Path::new("/d"));
    let refused = prepare(&disk, &import_options(layout()), &mut Silent);
    assert!(matches!(common::cause(&refused), Some(ImportError::EarlierLog { .. })), "{refused:?}");
    assert_eq!(files(&sim, Path::new("/d")), before);
}

fn layout() -> Layout {
    Layout::new(Path::new("/d"), None)
}

pub fn import_options(layout: Layout) -> ImportOptions {
    ImportOptions { wal: SEGMENT, ..ImportOptions::new(layout) }
}

pub fn machine(disk: &Arc<dyn Disk>, dir: &Path) -> Machine {
    let log =
        dolmen_revlog::Options { segment_bytes: 64 << 10, history_bytes: 1 << 20, ..dolmen_revlog::Options::default() };
    let config = dolmen_machine::Config { log, ..dolmen_machine::Config::default() };
    Machine::open(disk.clone(), dir, config).expect("opens")
}

/// Everything that an import must preserve.
pub fn check_imported(disk: &Arc<dyn Disk>, layout: &Layout) {
    let mut machine = machine(disk, &layout.store());
    assert_eq!(
        (machine.applied(), machine.applied_term(), machine.store().revision()),
        (Index::new(1), Term::new(1), 21)
    );
    let own = machine.membership().members.keys().next().expect("a member").get();
    assert_eq!((own, machine.membership().members.len()), (0x8e9e_05c5_2164_694d, 1));
    assert_eq!(machine.conf_state(), &ConfState { voters: vec![own], ..ConfState::default() });
    assert_eq!(machine.membership().cluster_version.as_deref(), Some("3.6.0"));
    let tables = machine.store().log_ref().tables();
    assert!(tables.get(dolmen_revlog::Table::AuthUsers, b"root").is_some(), "users are kept");
    let from = Wal::snapshots(&**disk, &layout.wal).expect("marks").pop().expect("a mark");
    let recovered = Wal::read(&**disk, &layout.wal, from.position()).expect("reads");
    assert_eq!(recovered.hard_state, HardState { term: 3, vote: own, commit: 3 });
    assert_eq!(recovered.entries.iter().map(|entry| entry.index).collect::<Vec<_>>(), [2, 3, 4]);
    for entry in &recovered.entries {
        machine.apply(entry, Mono::default()).expect("applies");
    }
    machine.commit();
    assert_eq!(machine.store().revision(), 24);
}

/// etcd has used a log directory that was Dolmen's before, and Dolmen's slots are still beside it.
#[test]
fn slots_that_have_outlived_their_log_do_not_make_an_import_refuse() {
    let sim = etcds_directory(1);
    let disk = disk_of(&sim);
    let layout = Layout::new(Path::new("/d"), Some(Path::new("/logs/wal")));
    sim.create_dir_all(Path::new("/logs")).expect("a good disk");
    sim.rename(Path::new("/d/member/wal"), Path::new("/logs/wal")).expect("a good disk");
    let metadata = Wal::identify(&*disk, &layout.wal).expect("a log");
    let ours = Path::new("/logs/ours/wal");
    sim.create_dir_all(Path::new("/logs/ours")).expect("a good disk");
    let mut wal = Wal::create(disk.clone(), ours, metadata, SEGMENT).expect("a good disk");
    wal.append(Some(&HardState { term: 9, vote: 1, commit: 0 }), &[]).expect("a good disk");
    wal.close().expect("a good disk");
    for slot in ["acked-0", "acked-1"] {
        sim.rename(&Path::new("/logs/ours").join(slot), &Path::new("/logs").join(slot)).expect("a good disk");
    }
    prepare(&disk, &import_options(layout.clone()), &mut Silent).expect("imports").expect("something to import");
    check_imported(&disk, &layout);
}

/// On a return to etcd, Dolmen's log is moved aside within its directory; it is the only log that matches
/// `member.dolmen`.
#[test]
fn an_import_leaves_alone_what_is_not_etcds_in_a_log_directory() {
    let disk = disk_of(&etcds_directory(1));
    let layout = Layout::new(Path::new("/d"), Some(Path::new("/w")));
    disk.rename(Path::new("/d/member/wal"), &layout.wal).expect("a good disk");
    put(&*disk, "/w/0000000000000000-0000000000000000.wal.broken", b"etcd's");
    disk.create_dir_all(Path::new("/w/dolmen")).expect("a good disk");
    put(&*disk, "/w/dolmen/0000000000000000-0000000000000000.wal", b"ours");
    prepare(&disk, &import_options(layout.clone()), &mut Silent).expect("imports").expect("something to import");
    let aside = disk.read_dir(Path::new("/w/member.etcd")).expect("a good disk");
    assert_eq!(aside, ["0000000000000000-0000000000000000.wal", "0000000000000000-0000000000000000.wal.broken"]);
    remove_imported(&*disk, &layout, None).expect("a good disk");
    assert_eq!(disk.read_dir(Path::new("/w/dolmen")).expect("a good disk"), ["0000000000000000-0000000000000000.wal"]);
    check_imported(&disk, &layout);
}

#[test]
fn a_restore_changes_what_belongs_to_the_cluster_and_nothing_else() {
    let sim = SimDisk::new(1);
    let disk = disk_of(&sim);
    put(&*disk, "/s.db", &snapshot_of(&database()));
    let bumped = RestoreOptions { bump_revision: 1000, mark_compacted: true, ..options() };
    restore_on(&disk, &bumped, SEGMENT, &mut Silent).expect("restores");
    assert_eq!(disk.read_dir(Path::new("/d/member")).expect("reads"), ["snap", "wal"]);
    assert_eq!(
        disk.read_dir(Path::new("/d/member/snap")).expect("reads"),
        ["0000000000000001-0000000000000001.snap", "db"]
    );

    let mut wanted = database();
    let number = |n: u64| Bytes::copy_from_slice(&n.to_be_bytes());
    let revision = Bytes::copy_from_slice(&Revision::new(1021, 0).to_bolt_key(false).0[..17]);
    wanted.get_mut(&b"key"[..]).expect("there").insert(revision.clone(), Bytes::new());
    let meta = wanted.get_mut(&b"meta"[..]).expect("there");
    meta.insert("consistent_index".into(), number(1));
    meta.insert("term".into(), number(1));
    meta.insert("scheduledCompactRev".into(), revision);
    let json = format!(r#"{{"id":10276657743932975437,"peerURLs":["{PEER}"],"name":"default"}}"#);
    wanted.insert("members".into(), [("8e9e05c52164694d".into(), json.into())].into());
    wanted.insert("members_removed".into(), BTreeMap::new());
    assert_eq!(content(&*disk, Path::new("/d/member/snap/db")), Some(wanted));

    // The restored directory can be imported: the bumped revision is both the current and the compact revision.
    prepare(&disk, &import_options(layout()), &mut Silent).expect("imports").expect("something to import");
    let machine = machine(&disk, &layout().store());
    assert_eq!((machine.store().revision(), machine.store().compact_revision()), (1021, Some(1021)));

    let again = restore_on(&disk, &bumped, SEGMENT, &mut Silent).expect_err("not empty");
    assert_eq!(again.to_string(), "data-dir \"/d\" not empty or could not be read");
}

#[test]
fn damaged_snapshots_are_refused() {
    let snapshot = snapshot_of(&database());
    let refused = |bytes: &[u8], skip_hash_check| {
        let sim = SimDisk::new(1);
        let disk = disk_of(&sim);
        put(&*disk, "/s.db", bytes);
        let options = RestoreOptions { skip_hash_check, ..options() };
        let result = restore_on(&disk, &options, SEGMENT, &mut Silent);
        let there = disk.exists(Path::new("/d")).expect("looks");
        assert_eq!(result.is_ok(), there, "all or nothing");
        result.err().map(|error| error.to_string())
    };
    assert_eq!(refused(&snapshot, false), None);
    for len in (0..snapshot.len()).step_by(7) {
        assert!(refused(&snapshot[..len], false).is_some(), "cut at {len}");
    }
    for at in (0..snapshot.len() * 8).step_by(1009) {
        let mut bytes = snapshot.clone();
        bytes[at / 8] ^= 1 << (at % 8);
        let text = refused(&bytes, false).expect("refused");
        assert!(text.starts_with("expected sha256 ["), "bit {at}: {text}");
        // Without the hash a damaged value passes, as it does in etcd; what matters is that nothing panics.
        let _ignored = refused(&bytes, true);
    }
    let plain = &snapshot[..snapshot.len() - 32];
    assert_eq!(refused(plain, false).as_deref(), Some("snapshot missing hash but --skip-hash-check=false"));
    assert_eq!(refused(plain, true), None);
}

/// Runs `work` on forks of `start`, stopped after each of its disk calls by every kind of power loss.
pub fn stop_everywhere(start: &SimDisk, work: impl Fn(&SimDisk) -> bool, after: impl Fn(&SimDisk, String)) {
    for shape in PowerLoss::ALL {
        for calls in 0.. {
            let fork = start.fork(calls);
            fork.inject(Fault::CrashAfter { calls });
            let done = work(&fork);
            let crashed = fork.crashed();
            fork.power_loss(shape);
            after(&fork, format!("{shape:?} after {calls} calls"));
            if done && !crashed {
                break;
            }
        }
    }
}

#[test]
fn an_interrupted_import_is_repeated_or_completed() {
    for wal_dir in [None, Some(PathBuf::from("/w"))] {
        let start = etcds_directory(5);
        let disk = disk_of(&start);
        if let Some(dir) = &wal_dir {
            disk.rename(Path::new("/d/member/wal"), dir).expect("moves");
            for parent in ["/d/member", "/"] {
                disk.sync_dir(Path::new(parent)).expect("syncs");
            }
        }
        let layout = Layout::new(Path::new("/d"), wal_dir.as_deref());
        let db = disk.read(&layout.snap().join("db")).expect("reads");
        let segment = "0000000000000000-0000000000000000.wal";
        let log = disk.read(&layout.wal.join(segment)).expect("reads");
        let options = import_options(layout.clone());
        let imported = |disk: &SimDisk| prepare(&disk_of(disk), &options, &mut Silent).is_ok();
        stop_everywhere(&start, imported, |sim, at| {
            let disk = disk_of(sim);
            prepare(&disk, &options, &mut Silent).unwrap_or_else(|error| panic!("{at}: {error:?}"));
            check_imported(&disk, &layout);
            assert_eq!(disk.read_dir(Path::new("/d")).expect("reads"), ["member", "member.etcd"], "{at}");
            let aside = Path::new("/d/member.etcd");
            assert_eq!(disk.read(&aside.join("snap/db")).expect("reads"), db, "{at}: unharmed");
            let moved = if wal_dir.is_some() { PathBuf::from("/w/member.etcd") } else { aside.join("wal") };
            assert_eq!(disk.read(&moved.join(segment)).expect("reads"), log, "{at}: unharmed");
            let second = prepare(&disk, &options, &mut Silent).expect("nothing more to do");
            assert_eq!(second, None, "{at}");
        });
    }
}

#[test]
fn what_an_import_has_moved_aside_blocks_no_restore() {
    let disk = disk_of(&etcds_directory(3));
    for _ in 0..2 {
        prepare(&disk, &import_options(layout()), &mut Silent).expect("imports").expect("something to import");
        restore_on(&disk, &options(), SEGMENT, &mut Silent).expect_err("a member is there");
        disk.remove_dir_all(Path::new("/d/member")).expect("removes");
        restore_on(&disk, &options(), SEGMENT, &mut Silent).expect("restores");
    }
    assert_eq!(disk.read_dir(Path::new("/d")).expect("reads"), ["member", "member.etcd", "member.etcd-2"]);
}

#[test]
fn an_export_has_the_committed_entries_and_can_be_imported() {
    let sim = etcds_directory(7);
    let disk = disk_of(&sim);
    prepare(&disk, &import_options(layout()), &mut Silent).expect("imports").expect("something to import");
    let migration = MigrateOptions { data_dir: "/d".into(), target_version: "3.6".into(), force: false };
    let refused = migrate_on(&*disk, &migration, &mut Silent).expect_err("no etcd's").to_string();
    assert!(refused.contains("etcdutl export"), "{refused}");
    let options = ExportOptions { data_dir: "/d".into(), wal_dir: None, to: "/e".into(), target_version: None };
    export_on(&disk, &options, SEGMENT, &mut Silent).expect("exports");
    let found = content(&*disk, Path::new("/e/member/snap/db")).expect("a database");
    // Two of the three puts in the log are committed.
    assert_eq!(found[&b"key"[..]].len(), 22);
    for name in ["authUsers", "members", "lease", "cluster"] {
        let original = content(&*disk, Path::new("/d/member.etcd/snap/db")).expect("a database");
        assert_eq!(found[name.as_bytes()], original[name.as_bytes()], "{name}");
    }
    let recovered = Wal::read(&*disk, Path::new("/e/member/wal"), LogPosition::new(3, 3)).expect("reads");
    assert_eq!((recovered.entries.len(), recovered.hard_state.term, recovered.hard_state.commit), (1, 3, 3));

    let older = ExportOptions { to: "/f".into(), target_version: Some("3.7".into()), ..options };
    export_on(&disk, &older, SEGMENT, &mut Silent).expect("exports");
    let found = content(&*disk, Path::new("/f/member/snap/db")).expect("a database");
    assert_eq!(found[&b"meta"[..]][&b"storageVersion"[..]], "3.7.0");
    assert_eq!(found[&b"cluster"[..]][&b"clusterVersion"[..]], "3.7.0");

    // A sole member at 3.7 is exported as 3.6, from which both releases start.
    let newer = import_options(Layout::new(Path::new("/f"), None));
    prepare(&disk, &newer, &mut Silent).expect("imports").expect("something to import");
    let sole = ExportOptions { data_dir: "/f".into(), wal_dir: None, to: "/g".into(), target_version: None };
    export_on(&disk, &sole, SEGMENT, &mut Silent).expect("exports");
    let found = content(&*disk, Path::new("/g/member/snap/db")).expect("a database");
    assert_eq!(found[&b"meta"[..]][&b"storageVersion"[..]], "3.6.0");
    assert_eq!(found[&b"cluster"[..]][&b"clusterVersion"[..]], "3.6.0");

    // Import the export again.
    let again = Layout::new(Path::new("/e"), None);
    prepare(&disk, &import_options(again.clone()), &mut Silent).expect("imports").expect("something to import");
    assert_eq!(machine(&disk, &again.store()).store().revision(), 23);
}

/// A member whose key `x` was written at revisions 22 and 23 and deleted at 24; all that is compacted.
fn member_with_history() -> SimDisk {
    let sim = etcds_directory(7);
    let disk = disk_of(&sim);
    prepare(&disk, &import_options(layout()), &mut Silent).expect("imports").expect("something to import");
    let mut machine = machine(&disk, &layout().store());
    let put = |key: &'static str, value: &'static str| InternalRaftRequest {
        put: Some(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }),
        ..InternalRaftRequest::default()
    };
    let delete = DeleteRangeRequest { key: "x".into(), ..DeleteRangeRequest::default() };
    let compaction = CompactionRequest { revision: 25, physical: false };
    let requests = [
        put("x", "first"),
        put("x", "second"),
        InternalRaftRequest { delete_range: Some(delete), ..InternalRaftRequest::default() },
        put("y", "last"),
        InternalRaftRequest { compaction: Some(compaction), ..InternalRaftRequest::default() },
    ];
    for (index, request) in (2..).zip(requests) {
        let entry = Entry { term: 3, index, data: request.encode_to_vec().into(), ..Entry::default() };
        machine.apply(&entry, Mono::default()).expect("applies");
        drop(machine.take_compaction());
    }
    machine.commit();
    while machine.store_mut().compact_step(1000) {}
    while let Some(job) = machine.store_mut().log().next_job(Mono::default(), Hint::Sync) {
        let done = job.run().expect("a good disk");
        machine.store_mut().log().finish_job(done);
    }
    drop(machine);
    // Only durable data is compared.
    sim.power_loss(PowerLoss::ALL[0]);
    sim
}

/// Every file below a directory, except lock files.
pub fn files(disk: &SimDisk, folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for name in disk.read_dir(folder).expect("a folder") {
        let path = folder.join(&name);
        match disk.read(&path) {
            Ok(bytes) if name != "LOCK" => drop(found.insert(path, bytes)),
            Ok(_) => {}
            Err(_) => found.extend(files(disk, &path)),
        }
    }
    found
}

#[test]
fn a_branch_is_atomic_and_leaves_the_original_unchanged() {
    let start = member_with_history();
    let before = files(&start, Path::new("/d"));
    let branched = |disk: &SimDisk, at| {
        let options = BranchOptions { data_dir: "/d".into(), at, to: "/e".into() };
        branch_on(&disk_of(disk), &options, SEGMENT).is_ok()
    };
    let check = |sim: &SimDisk, x: Option<&str>, last: i64, when: &str| {
        assert!(files(sim, Path::new("/d")) == before, "{when}: the original is another");
        let layout = Layout::new(Path::new("/e"), None);
        let machine = machine(&disk_of(sim), &layout.store());
        assert_eq!(machine.store().revision(), last, "{when}");
        let found = machine.store().reader().range(&KeyRange::Single("x".into()), &RangeOptions::default());
        let found = found.expect("sound").kvs.pop();
        let value = found.as_ref().and_then(|kv| KeyValueRef::decode(kv)).map(|kv| kv.value);
        assert_eq!(value, x.map(str::as_bytes), "{when}");
        let own: Vec<MemberId> = machine.membership().members.keys().copied().collect();
        assert!(own.len() == 1 && own[0].get() != 0x8e9e_05c5_2164_694d, "{when}");
        assert_eq!(Wal::identify(sim, &layout.wal).expect("a log").node_id, own[0], "{when}");
    };
    for (at, x, last) in
        [(Moment::Revision(23), Some("second"), 23), (Moment::Revision(24), None, 24), (Moment::Latest, None, 25)]
    {
        let sim = start.fork(1);
        assert!(branched(&sim, at));
        check(&sim, x, last, &format!("{at:?}"));
    }
    let at = Moment::Revision(22);
    stop_everywhere(
        &start,
        |sim| branched(sim, at),
        |sim, when| {
            assert!(
                sim.exists(Path::new("/e/member")).expect("looks") || branched(sim, at),
                "{when}: a second one succeeds"
            );
            check(sim, Some("first"), 22, &when);
        },
    );
    let refused = |at| {
        let options = BranchOptions { data_dir: "/d".into(), at, to: "/f".into() };
        branch_on(&disk_of(&start), &options, SEGMENT).expect_err("no such moment").to_string()
    };
    assert_eq!(refused(Moment::Revision(26)), "the requested point is after the store's latest revision, 25");
    let before = "the requested point is before the history of the store, which begins at revision 1";
    assert_eq!(refused(Moment::Time(5)), before);
    assert!(!start.exists(Path::new("/f")).expect("looks"));
}

#[test]
fn a_members_store_is_the_same_when_it_is_defragmented() {
    let disk = disk_of(&etcds_directory(7));
    prepare(&disk, &import_options(layout()), &mut Silent).expect("imports").expect("something to import");
    let before = machine(&disk, &layout().store()).store().reader().hash_kv(0).expect("sound");
    let (was, is) = defragment_on(&disk, Path::new("/d")).expect("defragments");
    assert!(is.total_bytes <= was.total_bytes && is.live_bytes == was.live_bytes, "{was:?} {is:?}");
    assert_eq!(machine(&disk, &layout().store()).store().reader().hash_kv(0).expect("sound"), before);
    let nobody = defragment_on(&disk, Path::new("/nowhere")).expect_err("no member").to_string();
    assert_eq!(nobody, "/nowhere is not the data directory of a Dolmen member");
}

#[test]
fn an_import_names_the_unsupported_data_that_it_refuses() {
    let refused = |change: &dyn Fn(&mut MemorySource)| {
        let sim = SimDisk::new(9);
        let disk = disk_of(&sim);
        let mut database = database();
        change(&mut database);
        put(&*disk, "/s.db", &snapshot_of(&database));
        restore_on(&disk, &options(), SEGMENT, &mut Silent).expect("restores");
        let before = disk.read(Path::new("/d/member/snap/db")).expect("reads");
        let error = prepare(&disk, &import_options(layout()), &mut Silent).expect_err("refused");
        assert_eq!(disk.read(Path::new("/d/member/snap/db")).expect("reads"), before, "untouched");
        error.to_string()
    };
    let set = |bucket: &'static str, key: &'static str, value: &'static [u8]| {
        move |all: &mut MemorySource| {
            all.entry(bucket.into()).or_default().insert(key.into(), Bytes::from_static(value));
        }
    };
    let newer = refused(&set("meta", "storageVersion", b"3.8.0"));
    assert!(newer.contains("storage version 3.8, which this release does not know"), "{newer}");

    let sim = SimDisk::new(9);
    let disk = disk_of(&sim);
    put(&*disk, "/s.db", &snapshot_of(&database()));
    restore_on(&disk, &options(), SEGMENT, &mut Silent).expect("restores");
    let dir = Path::new("/d/member/wal");
    let (mut wal, _) = Wal::open(disk.clone(), dir, LogPosition::new(1, 1), SEGMENT).expect("opens");
    let joint = Entry { term: 3, index: 2, r#type: EntryType::EntryConfChangeV2 as i32, ..Entry::default() };
    wal.append(Some(&HardState { term: 3, vote: 0, commit: 2 }), &[joint]).expect("appends");
    wal.close().expect("closes");
    common::as_written_by_etcd(&*disk, dir);
    let refused = prepare(&disk, &import_options(layout()), &mut Silent);
    let Some(ImportError::Entry { index, what }) = common::cause(&refused) else { panic!("{refused:?}") };
    assert_eq!(*index, Index::new(2));
    assert!(what.contains("joint configuration change"), "{what}");
}

#[test]
fn an_interrupted_migration_leaves_the_old_or_the_new_version() {
    let start = etcds_directory(11);
    let options = MigrateOptions { data_dir: "/d".into(), target_version: "3.7".into(), force: false };
    let migrated = |disk: &SimDisk| migrate_on(&*disk_of(disk), &options, &mut Silent).is_ok();
    stop_everywhere(&start, migrated, |sim, at| {
        let disk = disk_of(sim);
        let found = content(&*disk, Path::new("/d/member/snap/db")).unwrap_or_else(|| panic!("{at}: no database"));
        let version = &found[&b"meta"[..]][&b"storageVersion"[..]];
        assert!(version == "3.6.0" || version == "3.7.0", "{at}: {version:?}");
        assert_eq!(found[&b"key"[..]].len(), 20, "{at}");
        assert!(migrated(sim), "{at}: a second one succeeds");
    });
    let back = MigrateOptions { target_version: "3.5".into(), ..options };
    let disk = disk_of(&start);
    migrate_on(&*disk, &back, &mut Silent).expect("migrates");
    let found = content(&*disk, Path::new("/d/member/snap/db")).expect("a database");
    assert!(!found[&b"meta"[..]].contains_key(&b"storageVersion"[..]));
}
