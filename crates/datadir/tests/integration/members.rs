//! Imports of etcd 3.5, whose database has stale member rows, and whose log may have begun in 3.4.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dolmen_datadir::{ImportError, ImportOptions, Refusal, Silent, prepare, restore_on};
use dolmen_env::{Disk, Mono, SimDisk};
use dolmen_machine::{ConfChangeContext, Machine, Member, MembersError, Membership, Op, conf_state_json};
use dolmen_node::Layout;
use dolmen_proto::raftpb::{
    ConfChange, ConfChangeType as Change, ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata,
};
use dolmen_proto::{snappb, walpb};
use dolmen_types::{Index, MemberId};
use dolmen_wal::{Metadata, Wal};
use prost::Message;
use prost::encoding::{bool, string};

use crate::common::{PEER, SEGMENT, cause, disk_of, options, put, snapshot_of};
use crate::disk::{database, etcds_directory, import_options, machine};

/// The index of the raft snapshot, and its file.
const BASE: u64 = 10;
const FILE: &str = "/d/member/snap/0000000000000004-000000000000000a.snap";

fn member(id: u64) -> Member {
    let unnamed = Member::new(MemberId::new(id).expect("not 0"), vec![format!("http://m{id}:2")]);
    Member { name: format!("m{id}"), client_urls: vec![format!("http://m{id}:1")], ..unnamed }
}

fn voters(ids: &[u64]) -> ConfState {
    ConfState { voters: ids.to_vec(), ..ConfState::default() }
}

fn change(kind: Change, member: Member, is_promote: bool) -> Entry {
    let node_id = member.id.get();
    let context = ConfChangeContext { is_promote, ..ConfChangeContext::new(member) }.to_json();
    let data = ConfChange { r#type: kind as i32, node_id, context, ..ConfChange::default() }.encode_to_vec();
    Entry { r#type: EntryType::EntryConfChange as i32, data: data.into(), ..Entry::default() }
}

fn v2(method: &str, path: &str, value: &str) -> Entry {
    let mut data = Vec::new();
    (2..).zip([method, path, value]).for_each(|(tag, text)| string::encode(tag, &text.to_owned(), &mut data));
    bool::encode(5, &false, &mut data);
    Entry { data: data.into(), ..Entry::default() }
}

/// Member 1 of the members 1 to 3, which has applied `applied` of `entries`. Its only row is of an earlier cluster.
fn directory(entries: &[Entry], applied: u64, stored: Option<ConfState>) -> Arc<dyn Disk> {
    let (disk, mut database) = (disk_of(&SimDisk::new(1)), database());
    database.insert("members_removed".into(), [("1".into(), "removed".into())].into());
    database.insert("cluster".into(), [("clusterVersion".into(), "3.5.0".into())].into());
    let number = |key: &'static str, value: u64| (key.into(), Bytes::copy_from_slice(&value.to_be_bytes()));
    let stored = stored.map(|state| ("confState".into(), conf_state_json(&state).into()));
    let meta = [number("consistent_index", BASE + applied), number("term", 4)].into_iter().chain(stored);
    database.insert("meta".into(), meta.collect());
    disk.create_dir_all(Path::new("/d/member/snap")).expect("a good disk");
    put(&*disk, "/d/member/snap/db", &snapshot_of(&database));

    let members = (1..=3).map(member).map(|member| (member.id, member)).collect();
    let data = Membership { members, ..Membership::default() }.to_v2_store_json(Index::new(BASE)).into();
    let metadata = Some(SnapshotMetadata { index: BASE, term: 4, conf_state: Some(voters(&[1, 2, 3])) });
    let data = Snapshot { data, metadata }.encode_to_vec();
    put(&*disk, FILE, &snappb::Snapshot { crc: crc32c::crc32c(&data), data: data.into() }.encode_to_vec());

    let metadata = Metadata { node_id: member(1).id, cluster_id: 7 };
    let mut wal = Wal::create(disk.clone(), Path::new("/d/member/wal"), metadata, SEGMENT).expect("a good disk");
    wal.append_snapshot(&walpb::Snapshot { index: BASE, term: 4, conf_state: None }).expect("a good disk");
    let entries: Vec<_> = (BASE + 1..).zip(entries).map(|(index, it)| Entry { index, term: 4, ..it.clone() }).collect();
    wal.append(Some(&HardState { term: 4, vote: 0, commit: BASE + applied }), &entries).expect("a good disk");
    wal.close().expect("a good disk");
    crate::common::as_written_by_etcd(&*disk, Path::new("/d/member/wal"));
    disk
}

fn imported(disk: &Arc<dyn Disk>, drops_v2: bool) -> Result<Machine, Refusal> {
    let options = ImportOptions { drops_v2, ..import_options(Layout::new(Path::new("/d"), None)) };
    let check_untouched = |_: &_| assert_eq!(disk.read_dir(Path::new("/d")).expect("a good disk"), ["member"]);
    prepare(disk, &options, &mut Silent).inspect_err(check_untouched)?;
    Ok(machine(disk, &options.layout.store()))
}

#[test]
fn the_members_come_from_the_raft_snapshot() {
    // The second matches the stale row.
    for stored in [None, Some(voters(&[0xaa]))] {
        let machine = imported(&directory(&[], 0, stored), false).expect("imports");
        assert_eq!(Vec::from_iter(machine.membership().members.values().cloned()), [1, 2, 3].map(member));
        assert_eq!((machine.conf_state(), machine.membership().removed.len()), (&voters(&[1, 2, 3]), 0));
    }
}

#[test]
fn the_changes_that_etcd_accepted_and_applied_are_replayed() {
    let moved = Member { peer_urls: vec!["http://moved:2".into()], name: "new".into(), ..member(2) };
    let entries = [
        change(Change::ConfChangeRemoveNode, member(3), false),
        change(Change::ConfChangeUpdateNode, moved.clone(), false),
        v2("PUT", "/0/members/2/attributes", r#"{"name":"new","clientURLs":["http://m2:1"]}"#),
        change(Change::ConfChangeAddLearnerNode, member(4), false),
        // Refused: a second learner, a removed id, and a URL that is taken.
        change(Change::ConfChangeAddLearnerNode, member(5), false),
        change(Change::ConfChangeAddNode, member(3), false),
        change(Change::ConfChangeAddNode, Member { id: member(6).id, ..member(1) }, false),
        change(Change::ConfChangeAddNode, member(4), true),
        // Not committed.
        change(Change::ConfChangeRemoveNode, member(1), false),
    ];
    let machine = imported(&directory(&entries, 8, Some(voters(&[1, 2, 4]))), false).expect("imports");
    assert_eq!(Vec::from_iter(machine.membership().members.values().cloned()), [member(1), moved, member(4)]);
    assert_eq!(machine.membership().removed, [member(3).id].into());

    let refused = imported(&directory(&entries, 8, Some(voters(&[1, 2]))), false).map(drop);
    assert!(matches!(cause(&refused), Some(ImportError::Members(MembersError::Conflict))), "{refused:?}");
}

#[test]
fn a_damaged_raft_snapshot_is_refused() {
    let disk = directory(&[], 0, Some(voters(&[0xaa])));
    put(&*disk, FILE, b"damaged");
    let refused = imported(&disk, false).map(drop);
    assert!(
        matches!(cause(&refused), Some(ImportError::Members(MembersError::Snapshot { index: BASE }))),
        "{refused:?}"
    );
}

#[test]
fn v2_keys_are_left_out_only_on_request_and_their_entries_are_skipped() {
    let entries = [v2("PUT", "/1/key", "value"), v2("SYNC", "", "")];
    let disk = directory(&entries, 0, None);
    let refused = imported(&disk, false).map(drop);
    assert!(matches!(cause(&refused), Some(ImportError::V2Keys { first, count: 1 }) if first == "/key"), "{refused:?}");
    let mut machine = imported(&disk, true).expect("imports");
    for ((index, entry), op) in (BASE + 1..).zip(entries).zip([Some(Op::V2Write), None]) {
        assert!(!dolmen_machine::is_well_formed(&entry), "a Dolmen leader accepts none");
        assert_eq!(machine.apply(&Entry { index, term: 4, ..entry }, Mono::default()).expect("skipped").op, op);
    }
    assert_eq!(machine.store().revision(), 21);
}

/// Puts a database into `/d` as etcdctl 3.4 restores it: only its index has changed. `term`: none for a snapshot of 3.4.
fn put_restored_by_3_4(disk: &dyn Disk, index: u64, term: Option<u64>) {
    let mut database = database();
    let number = |key: &'static str, value: u64| (key.into(), Bytes::copy_from_slice(&value.to_be_bytes()));
    let later = term.into_iter().flat_map(|term| {
        let state = ("confState".into(), conf_state_json(&voters(&[0xaa])).into());
        [number("term", term), state, ("storageVersion".into(), "3.6.0".into())]
    });
    database.insert("meta".into(), later.chain([number("consistent_index", index)]).collect());
    put(disk, "/d/member/snap/db", &snapshot_of(&database));
}

fn restored() -> Arc<dyn Disk> {
    let disk = disk_of(&SimDisk::new(1));
    put(&*disk, "/s.db", &snapshot_of(&database()));
    restore_on(&disk, &options(), SEGMENT, &mut Silent).expect("restores");
    disk
}

#[test]
fn a_restore_by_etcdctl_3_4_gets_the_term_and_the_members_of_its_log() {
    for term in [Some(7), None] {
        let disk = restored();
        put_restored_by_3_4(&*disk, 1, term);
        let own = Wal::identify(&*disk, Path::new("/d/member/wal")).expect("a log").node_id;
        let machine = imported(&disk, false).expect("imports");
        let members = machine.membership().members.values().map(|member| (member.id, member.peer_urls.clone()));
        assert_eq!(Vec::from_iter(members), [(own, vec![PEER.to_owned()])]);
        assert_eq!((machine.position().term.get(), machine.conf_state()), (1, &voters(&[own.get()])));
        assert!(machine.store().keys() > 0);
    }
}

#[test]
fn a_restore_by_etcdctl_3_4_is_refused_beside_another_log() {
    let without_snap_file = restored();
    let file = Path::new("/d/member/snap/0000000000000001-0000000000000001.snap");
    without_snap_file.remove_file(file).expect("a good disk");
    for (what, disk, index) in [
        ("the log has writes", disk_of(&etcds_directory(1)), 1),
        ("a restore of more members", restored(), 3),
        ("no sign of a restore", without_snap_file, 1),
    ] {
        put_restored_by_3_4(&*disk, index, Some(7));
        let refused = imported(&disk, false).map(drop);
        assert!(matches!(cause(&refused), Some(ImportError::Mismatch { .. })), "{what}: {refused:?}");
    }
}
