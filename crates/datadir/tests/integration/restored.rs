//! Which of etcd's files an import deletes.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_datadir::{ImportOptions, Level, Report, RestoreOptions, Silent, imported_copies, prepare, restore_on};
use dolmen_env::{Disk, OpenMode, SimDisk};
use dolmen_node::Layout;
use dolmen_proto::raftpb::{Entry, HardState};
use dolmen_types::LogPosition;
use dolmen_wal::Wal;

use crate::common::{SEGMENT, disk_of, options, put, snapshot_of};
use crate::disk::{database, import_options, machine, stop_everywhere};

fn restored(options: &RestoreOptions) -> (SimDisk, ImportOptions) {
    let sim = SimDisk::new(1);
    put(&sim, "/s.db", &snapshot_of(&database()));
    restore_on(&disk_of(&sim), options, SEGMENT, &mut Silent).expect("restores");
    let layout = Layout::new(&options.data_dir, options.wal_dir.as_deref());
    (sim, ImportOptions { removes_restored: true, ..import_options(layout) })
}

fn copies_after_import(sim: &SimDisk, options: &ImportOptions, report: &mut dyn Report) -> Vec<PathBuf> {
    prepare(&disk_of(sim), options, report).expect("imports").expect("something to import");
    imported_copies(sim, &options.layout).expect("reads")
}

#[test]
fn the_unused_result_of_a_restore_is_deleted() {
    for restore in [
        options(),
        RestoreOptions { wal_dir: Some("/w".into()), ..options() },
        RestoreOptions { bump_revision: 1000, mark_compacted: true, term: Some(77), ..options() },
        RestoreOptions { initial_cluster: options().initial_cluster + ",b=http://127.0.0.1:1", ..options() },
    ] {
        let (sim, options) = restored(&restore);
        assert_eq!(copies_after_import(&sim, &options, &mut Silent), [] as [PathBuf; 0], "{restore:?}");
    }
}

#[test]
fn earlier_copies_stay() {
    for earlier in ["/d/member.etcd", "/w/member.etcd"].map(Path::new) {
        let (sim, options) = restored(&RestoreOptions { wal_dir: Some("/w".into()), ..options() });
        sim.create_dir_all(earlier).expect("a good disk");
        assert_eq!(copies_after_import(&sim, &options, &mut Silent), [earlier]);
    }
}

fn append(disk: &Arc<dyn Disk>, state: Option<&HardState>, entries: &[Entry]) {
    let dir = Path::new("/d/member/wal");
    let (mut wal, _) = Wal::open(disk.clone(), dir, LogPosition::new(1, 1), SEGMENT).expect("opens");
    wal.append(state, entries).expect("appends");
    wal.close().expect("closes");
    Wal::remove_slots(&**disk, dir).expect("removes");
}

#[test]
fn what_an_etcd_or_the_operator_has_changed_stays() {
    let changes: [fn(&Arc<dyn Disk>); 5] = [
        |disk| append(disk, Some(&HardState { term: 2, vote: 1, commit: 1 }), &[]),
        |disk| append(disk, None, &[Entry { term: 1, index: 2, ..Entry::default() }]),
        |disk| put(&**disk, "/d/member/wal/0.tmp", b""),
        |disk| put(&**disk, "/d/member/snap/db.old", b"precious"),
        |disk| put(&**disk, "/d/member/snapshot.db", b"precious"),
    ];
    for (number, change) in changes.iter().enumerate() {
        let (sim, options) = restored(&options());
        change(&disk_of(&sim));
        assert_eq!(copies_after_import(&sim, &options, &mut Silent), [Path::new("/d/member.etcd")], "{number}");
    }
}

/// Damages a value in the new store as soon as that is built.
struct Damage<'d>(&'d SimDisk);

impl Report for Damage<'_> {
    fn log(&mut self, _: Level, message: &str, _: &[(&str, serde_json::Value)]) {
        if message != "built the store" {
            return;
        }
        let store = Path::new("/d/member/dolmen.replacing/new/store");
        for path in self.0.read_dir(store).expect("reads").iter().map(|name| store.join(name)) {
            let mut bytes = self.0.read(&path).unwrap_or_default();
            if let Some(at) = bytes.windows(10).position(|found| found == b"some value") {
                bytes[at] ^= 1;
                self.0.remove_file(&path).expect("removes");
                self.0.open(&path, OpenMode::CreateNew).expect("creates").write_all_at(&bytes, 0).expect("writes");
            }
        }
    }
}

#[test]
fn the_files_stay_if_the_store_differs() {
    let (sim, options) = restored(&options());
    assert_eq!(copies_after_import(&sim, &options, &mut Damage(&sim)), [Path::new("/d/member.etcd")]);
}

#[test]
fn a_power_loss_at_any_moment_loses_no_data() {
    for wal_dir in [None, Some("/w".into())] {
        let (start, options) = restored(&RestoreOptions { wal_dir, ..options() });
        let imported = |sim: &SimDisk| prepare(&disk_of(sim), &options, &mut Silent).is_ok();
        stop_everywhere(&start, imported, |sim, at| {
            assert!(imported(sim), "{at}");
            let store = machine(&disk_of(sim), &options.layout.store()).store().reader();
            assert!(store.revision() == 21 && store.hash_kv(0).is_ok(), "{at}");
            assert!(Wal::read(sim, &options.layout.wal, LogPosition::new(1, 1)).is_ok(), "{at}");
        });
    }
}
