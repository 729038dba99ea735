//! A database of etcd beside a store: it is set aside only with proof, and otherwise no file changes.

use std::path::Path;

use bytes::Bytes;
use dolmen_bolt::{MemorySource, TRAILER_LEN};
use dolmen_datadir::{Fix, Refusal, RefusalReason, Silent, prepare};
use dolmen_env::{Disk, Mono, SimDisk};
use dolmen_node::Layout;
use dolmen_proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader};
use dolmen_proto::membershippb::ClusterMemberAttrSetRequest;
use dolmen_proto::mvccpb::KeyValue;
use dolmen_proto::raftpb::{Entry, HardState};
use dolmen_revlog::Hint;
use dolmen_types::{MemberId, Revision};
use dolmen_wal::{Metadata, Wal};
use prost::Message;

use crate::common::{SEGMENT, disk_of, put, snapshot_of};
use crate::disk::{etcds_directory, files, import_options, machine};

const OWN: u64 = 0x8e9e_05c5_2164_694d;
const OTHER: u64 = 0xaa;
const TERM: u64 = 3;

fn layout() -> Layout {
    Layout::new(Path::new("/d"), None)
}

fn start_of(member_id: u64) -> InternalRaftRequest {
    InternalRaftRequest {
        cluster_member_attr_set: Some(ClusterMemberAttrSetRequest { member_id, member_attributes: None }),
        ..InternalRaftRequest::default()
    }
}

fn put_through(member: u64) -> InternalRaftRequest {
    InternalRaftRequest {
        header: Some(RequestHeader { id: member << 48 | 1, ..RequestHeader::default() }),
        put: Some(PutRequest { key: "k".into(), value: "logged".into(), ..PutRequest::default() }),
        ..InternalRaftRequest::default()
    }
}

/// A member with its store at index 1, and its log at 4. An etcd has appended `requests` from index 5 on.
fn member(requests: &[InternalRaftRequest]) -> SimDisk {
    member_at(1, requests)
}

/// The same with its store at index `stored`.
fn member_at(stored: u64, requests: &[InternalRaftRequest]) -> SimDisk {
    member_with(stored, stored.max(4), requests)
}

/// The same with a log that Dolmen has committed up to `commit`.
fn member_with(stored: u64, commit: u64, requests: &[InternalRaftRequest]) -> SimDisk {
    let sim = SimDisk::new(1);
    let disk = disk_of(&sim);
    disk.create_dir_all(&layout().snap()).unwrap();
    let metadata = Metadata { node_id: MemberId::new(OWN).unwrap(), cluster_id: 1 };
    let mut wal = Wal::create(disk.clone(), layout().log(), metadata, SEGMENT).unwrap();
    let first = Entry { term: 1, index: 1, ..Entry::default() };
    let later = [OTHER; 3].map(put_through).into_iter().chain(requests.iter().cloned()).zip(2..);
    let later =
        later.map(|(it, index)| Entry { term: TERM, index, data: it.encode_to_vec().into(), ..Entry::default() });
    let entries: Vec<Entry> = [first].into_iter().chain(later).collect();
    wal.append(Some(&HardState { term: TERM, vote: OWN, commit }), &entries).unwrap();
    wal.close().unwrap();
    let mut store = machine(&disk, &layout().store());
    for entry in &entries[..stored as usize] {
        store.apply(entry, Mono::default()).unwrap();
    }
    store.commit();
    while let Some(job) = store.store_mut().log().next_job(Mono::default(), Hint::Sync) {
        store.store_mut().log().finish_job(job.run().unwrap());
    }
    sim
}

/// Whether a start moves the database `file` aside. Nothing else may change.
fn is_put_aside(sim: &SimDisk, file: &[u8]) -> bool {
    put(sim, "/d/member/snap/db", file);
    let snapshot = || {
        let mut all = files(sim, Path::new("/d"));
        all.remove(Path::new("/d/member/import-checked"));
        all
    };
    let mut expected = snapshot();
    let is_put_aside = match prepare(&disk_of(sim), &import_options(layout()), &mut Silent) {
        Ok(None) => true,
        Err(Refusal { fix: Fix::Choose(_), .. }) => false,
        other => panic!("{other:?}"),
    };
    if is_put_aside {
        expected.remove(&layout().snap().join("db"));
        expected.insert(layout().snap().join("db.unused"), file.to_vec());
    }
    assert!(snapshot() == expected);
    is_put_aside
}

/// A database at a position, with a value of the key `k`.
fn database(index: u64, term: u64, value: Option<&'static str>) -> MemorySource {
    let number = |name: &'static str, number: u64| (name.into(), Bytes::copy_from_slice(&number.to_be_bytes()));
    let record = |value: &'static str| {
        let (key, len) = Revision::new(2, 0).to_bolt_key(false);
        let record = KeyValue { key: "k".into(), value: value.into(), ..KeyValue::default() };
        (Bytes::copy_from_slice(&key[..len]), record.encode_to_vec().into())
    };
    MemorySource::from([
        ("meta".into(), [number("consistent_index", index), number("term", term)].into()),
        ("key".into(), value.map(record).into_iter().collect()),
    ])
}

fn file_of(database: &MemorySource) -> Vec<u8> {
    let mut file = snapshot_of(database);
    file.truncate(file.len() - TRAILER_LEN as usize);
    file
}

#[test]
fn the_database_of_an_etcd_is_put_aside_unless_it_has_served() {
    for (what, requests, applied, served) in [
        ("it applied nothing", vec![], 0, false),
        ("it stopped within our log", vec![], 3, false),
        ("it stopped before its own start", vec![start_of(OWN), put_through(OTHER)], 4, false),
        ("it only followed others", vec![start_of(OTHER), put_through(OTHER)], 6, false),
        ("our last write came before it", vec![put_through(OWN), start_of(OWN)], 5, false),
        ("it applied its own start", vec![start_of(OWN)], 5, true),
        ("its second start failed", vec![start_of(OWN), start_of(OWN)], 5, true),
        ("it took a write before its first commit", vec![start_of(OWN), put_through(OWN)], 0, true),
    ] {
        let left = if applied == 0 { database(0, 0, None) } else { database(applied, TERM, Some("logged")) };
        assert_eq!(is_put_aside(&member(&requests), &file_of(&left)), !served, "{what}");
    }
    assert!(is_put_aside(&member(&[]), &file_of(&MemorySource::new())));
    assert!(is_put_aside(&member(&[]), &file_of(&database(1, 1, None))), "it stopped after the founding");
}

#[test]
fn a_member_that_was_killed_before_its_store_had_anything_is_judged_alike() {
    let (blank, replayed) = (file_of(&database(0, 0, None)), file_of(&database(3, TERM, Some("logged"))));
    assert!(is_put_aside(&member_at(0, &[]), &blank));
    assert!(is_put_aside(&member_at(0, &[]), &replayed));
    assert!(!is_put_aside(&member_at(0, &[]), &file_of(&database(3, TERM, Some("the only copy")))));
    assert!(!is_put_aside(&member_at(0, &[start_of(OWN), put_through(OWN)]), &blank));
}

#[test]
fn a_database_from_elsewhere_is_not_put_aside() {
    for (what, file) in [
        ("ahead of the log", file_of(&database(9, TERM, None))),
        ("another term", file_of(&database(3, TERM + 1, Some("logged")))),
        ("another cluster at the same position", file_of(&database(3, TERM, Some("other")))),
        ("a restore", file_of(&database(1, 1, Some("logged")))),
        ("keys without a position", file_of(&database(0, 0, Some("logged")))),
        ("a saved snapshot", snapshot_of(&database(3, TERM, Some("logged")))),
        ("no database", b"no database".to_vec()),
    ] {
        assert!(!is_put_aside(&member(&[]), &file), "{what}");
    }
    let sim = member(&[]);
    put(&sim, "/d/member/snap/0000000000000001-0000000000000001.snap", b"");
    assert!(!is_put_aside(&sim, &file_of(&database(1, 1, None))), "the restore of an empty cluster");
    put(&sim, "/d/member/snap/0000000000000001-0000000000000003.snap", b"");
    assert!(!is_put_aside(&sim, &file_of(&database(3, TERM, Some("logged")))), "a restore by etcdctl 3.4");
}

#[test]
fn a_database_that_has_only_replayed_earlier_starts_is_put_aside() {
    let starts = [start_of(OWN), put_through(OWN), start_of(OWN), put_through(OWN)];
    for applied in 4..=8 {
        assert!(is_put_aside(&member_at(8, &starts), &file_of(&database(applied, TERM, Some("logged")))), "{applied}");
    }
    let killed = member_with(1, 8, &starts);
    assert!(is_put_aside(&killed, &file_of(&database(6, TERM, Some("logged")))), "the store is behind Dolmen's start");
}

#[test]
fn the_database_from_before_the_migration_is_not_put_aside() {
    let old = file_of(&database(6, TERM, Some("logged")));
    let with_copy = |kept: Option<&[u8]>| {
        let sim = member_at(8, &[start_of(OWN), put_through(OWN), start_of(OWN), put_through(OWN)]);
        sim.create_dir_all(Path::new("/d/member.etcd/snap")).unwrap();
        kept.into_iter().for_each(|file| put(&sim, "/d/member.etcd/snap/db", file));
        sim
    };
    assert!(!is_put_aside(&with_copy(Some(&old)), &old), "it was copied back");
    assert!(!is_put_aside(&with_copy(None), &old), "it was moved back");
    assert!(is_put_aside(&with_copy(Some(&file_of(&database(5, TERM, Some("logged"))))), &old), "it is another");
    assert!(is_put_aside(&with_copy(None), &file_of(&database(0, 0, None))), "it has applied nothing");
}

#[test]
fn a_database_that_is_put_aside_replaces_no_earlier_one() {
    let sim = member(&[]);
    let left = [2, 3].map(|applied| file_of(&database(applied, TERM, Some("logged"))));
    for file in &left {
        put(&sim, "/d/member/snap/db", file);
        prepare(&disk_of(&sim), &import_options(layout()), &mut Silent).unwrap();
    }
    assert_eq!(["db.unused", "db.unused-2"].map(|name| sim.read(&layout().snap().join(name)).unwrap()), left);
}

/// What a start prints if it finds `database`.
fn ways_out(sim: &SimDisk, database: &MemorySource) -> String {
    put(sim, "/d/member/snap/db", &file_of(database));
    let refused = prepare(&disk_of(sim), &import_options(layout()), &mut Silent);
    let Err(Refusal { fix: Fix::Choose(conflict), .. }) = refused else { panic!("{refused:?}") };
    conflict.ways_out(&str::to_owned, "")
}

#[test]
fn no_way_out_serves_a_database_of_an_unknown_version() {
    let mut newer = database(9, TERM, None);
    newer.get_mut(&b"meta"[..]).unwrap().insert("storageVersion".into(), "3.8.0".into());
    let ways_out = ways_out(&member(&[]), &newer);
    assert!(ways_out.contains("member.unused") && !ways_out.contains("member.dolmen"), "{ways_out}");
}

#[test]
fn no_way_out_serves_a_database_that_etcd_has_never_committed() {
    let ways_out = ways_out(&member(&[start_of(OWN), put_through(OWN)]), &database(0, 0, None));
    assert!(ways_out.contains("member.unused") && !ways_out.contains("member.dolmen"), "{ways_out}");
}

#[test]
fn beside_a_damaged_log_the_newer_data_comes_first() {
    for (applied, is_newer) in [(3, false), (6, true)] {
        let sim = member_at(4, &[start_of(OWN), put_through(OWN)]);
        let segment = "/d/member/wal/0000000000000000-0000000000000000.wal";
        let mut log = sim.read(Path::new(segment)).unwrap();
        let value = log.windows(6).position(|bytes| bytes == b"logged").unwrap();
        log[value] ^= 1;
        put(&sim, segment, &log);
        let ways_out = ways_out(&sim, &database(applied, TERM, Some("logged")));
        let [serve, keep] = ["snapshot restore", "member.unused"].map(|words| ways_out.find(words).expect(&ways_out));
        assert_eq!(serve < keep, is_newer, "{ways_out}");
    }
}

#[test]
fn etcds_log_from_before_the_migration_stays_with_its_database() {
    let [own, of_etcd] = [0, 7].map(|number| format!("wal/{number:016x}-0000000000000000.wal"));
    let sim = etcds_directory(1);
    let (disk, member) = (disk_of(&sim), layout().member);
    disk.rename(&member.join(&own), &member.join(&of_etcd)).unwrap();
    let start = || prepare(&disk, &import_options(layout()), &mut Silent);
    start().unwrap();
    let put_back = |name: &str| disk.rename(&Path::new("/d/member.etcd").join(name), &member.join(name)).unwrap();
    put_back(&of_etcd);
    assert!(matches!(start(), Err(Refusal { reason: RefusalReason::WrongWal, .. })));
    put_back("snap");

    let Err(Refusal { fix: Fix::Choose(conflict), .. }) = start() else { panic!("no conflict") };
    let ways_out = conflict.ways_out(&str::to_owned, "");
    let (keep, serve) = ways_out.split_once("To serve").unwrap();
    assert!(keep.contains(&of_etcd) && !keep.contains(&own), "{keep}");
    assert!(serve.contains(&own) && !serve.contains(&of_etcd), "{serve}");
}
