//! The import and the two ways back, with the data and the log on disks of their own, interrupted after every call.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_datadir::{
    ExportError, ImportError, InPlaceOptions, Misplacement, Operation, Refusal, ReplaceError, RevertError,
    RevertOptions, Silent, export_in_place_on, misplaced, prepare, remove_imported, restore_on, revert_on, survivor_on,
};
use dolmen_env::{Disk, Fault, Mono, SimDisk};
use dolmen_node::Layout;
use dolmen_proto::raftpb::Entry;
use dolmen_revlog::Hint;
use dolmen_wal::{Wal, WalError};

use crate::common::mounts::Mounted;
use crate::common::{SEGMENT, cause, content, options, put};
use crate::disk::{check_imported, etcds_directory, files, import_options, machine, stop_everywhere};

/// The name that keeps every program from starting.
const COMMITTED: &str = "ffffffffffffffff-0000000000000000.wal";
/// The imports of earlier releases lack this file.
const CHECKED: &str = "/d/member/import-checked";

#[derive(Clone, Copy, Debug)]
struct Setup {
    wal: &'static str,
    mounts: &'static [&'static str],
    /// Where an import keeps etcd's `snap` and its log.
    copy: [&'static str; 2],
}

const PLAIN: Setup = Setup { wal: "/d/member/wal", mounts: &[], copy: ["/d/member.etcd", "/d/member.etcd/wal"] };
const LOG_MOUNTED: Setup =
    Setup { mounts: &["/d/member/wal"], copy: ["/d/member.etcd", "/d/member/wal/member.etcd"], ..PLAIN };
const BY_FLAG: Setup = Setup { wal: "/w", mounts: &["/w"], copy: ["/d/member.etcd", "/w/member.etcd"] };
const SETUPS: [Setup; 5] = [
    PLAIN,
    LOG_MOUNTED,
    BY_FLAG,
    Setup { mounts: &["/d/member"], copy: ["/d/member/member.etcd", "/d/member/member.etcd/wal"], ..PLAIN },
    Setup {
        mounts: &["/d/member", "/d/member/wal"],
        copy: ["/d/member/member.etcd", "/d/member/wal/member.etcd"],
        ..PLAIN
    },
];

impl Setup {
    fn layout(self) -> Layout {
        Layout::new(Path::new("/d"), Some(Path::new(self.wal)))
    }

    fn disk(self, sim: &SimDisk) -> Arc<dyn Disk> {
        Arc::new(Mounted { disk: sim.clone(), mounts: self.mounts.iter().map(PathBuf::from).collect() })
    }

    /// etcd's files, and two of the operator.
    fn etcd(self) -> SimDisk {
        let sim = etcds_directory(5);
        if self.wal != PLAIN.wal {
            sim.rename(Path::new(PLAIN.wal), Path::new(self.wal)).unwrap();
        }
        put(&sim, "/d/member/notes", b"mine");
        put(&sim, &format!("{}/notes", self.wal), b"mine");
        for dir in ["/", "/d/member", self.wal] {
            sim.sync_dir(Path::new(dir)).unwrap();
        }
        sim
    }

    fn imported(self) -> SimDisk {
        let sim = self.etcd();
        self.import(&sim).unwrap();
        sim
    }

    fn import(self, sim: &SimDisk) -> Result<(), Refusal> {
        prepare(&self.disk(sim), &import_options(self.layout()), &mut Silent).map(drop)
    }

    fn export(self, sim: &SimDisk) -> Result<(), ExportError> {
        let options = InPlaceOptions { layout: self.layout(), target_version: None };
        export_in_place_on(&self.disk(sim), &options, SEGMENT, &mut Silent).map(drop)
    }

    fn revert(self, sim: &SimDisk, copy: Option<&str>) -> Result<(), RevertError> {
        let options = RevertOptions { layout: self.layout(), copy: copy.map(str::to_owned) };
        revert_on(&self.disk(sim), &options).map(drop)
    }

    fn is_blocked(self, sim: &SimDisk) -> bool {
        sim.exists(&Path::new(self.wal).join(COMMITTED)).unwrap()
    }

    /// What etcd would start from.
    fn served(self, sim: &SimDisk) -> BTreeMap<String, Vec<u8>> {
        etcd_files(sim, ["/d/member", self.wal])
    }

    fn assert_clean(self, sim: &SimDisk, at: &str) {
        for dir in ["/d/member", self.wal].map(Path::new) {
            assert_eq!(sim.read(&dir.join("notes")).unwrap(), b"mine", "{at}");
            assert!(!sim.exists(&dir.join("dolmen.replacing")).unwrap(), "{at}: {}", dir.display());
        }
        assert!(!self.is_blocked(sim), "{at}");
    }
}

/// The files of `snap` in the first directory, and the segments in the second.
fn etcd_files(sim: &SimDisk, [member, wal]: [&str; 2]) -> BTreeMap<String, Vec<u8>> {
    let snap = Path::new(member).join("snap");
    let in_snap = sim.read_dir(&snap).unwrap_or_default().into_iter().map(|name| (snap.join(&name), name));
    let segments = sim.read_dir(Path::new(wal)).unwrap().into_iter().filter(|name| name.ends_with(".wal"));
    let in_log = segments.map(|name| (Path::new(wal).join(&name), name));
    in_snap.chain(in_log).map(|(path, name)| (name, sim.read(&path).unwrap())).collect()
}

fn has_store(sim: &SimDisk) -> bool {
    sim.exists(Path::new("/d/member/store")).unwrap()
}

/// What an etcd does before it fails to read the log.
fn fail_to_start_etcd(sim: &SimDisk) {
    if !sim.exists(Path::new("/d/member/snap/db")).unwrap() {
        sim.create_dir_all(Path::new("/d/member/snap")).unwrap();
        put(sim, "/d/member/snap/db", b"");
    }
}

#[test]
fn an_import_keeps_the_disks_and_etcd_starts_until_its_commit() {
    for setup in SETUPS {
        let start = setup.etcd();
        let original = setup.served(&start);
        stop_everywhere(
            &start,
            |sim| setup.import(sim).is_ok(),
            |sim, at| {
                let at = format!("{setup:?}, {at}");
                if !setup.is_blocked(sim) && !has_store(sim) {
                    assert!(setup.served(sim) == original, "{at}: etcd would start on other files");
                }
                setup.import(sim).unwrap_or_else(|error| panic!("{at}: {error:?}"));
                check_imported(&setup.disk(sim), &setup.layout());
                assert!(etcd_files(sim, setup.copy) == original, "{at}: the copy differs");
                setup.assert_clean(sim, &at);
                assert_eq!(misplaced(&*setup.disk(sim), &setup.layout()), None, "{at}");
            },
        );
    }
}

#[test]
fn an_export_in_place_is_whole_or_absent() {
    for setup in [PLAIN, LOG_MOUNTED, BY_FLAG] {
        stop_everywhere(
            &setup.imported(),
            |sim| setup.export(sim).is_ok(),
            |sim, at| {
                let at = format!("{setup:?}, {at}");
                if setup.is_blocked(sim) {
                    assert!(
                        survivor_on(&setup.disk(sim), Path::new("/d"), Some(Path::new(setup.wal))).is_err(),
                        "{at}"
                    );
                    fail_to_start_etcd(sim);
                    setup.export(sim).unwrap_or_else(|error| panic!("{at}: {error:?}"));
                } else if has_store(sim) {
                    check_imported(&setup.disk(sim), &setup.layout());
                    setup.export(sim).unwrap_or_else(|error| panic!("{at}: {error:?}"));
                }
                let database = content(sim, Path::new("/d/member/snap/db")).unwrap_or_else(|| panic!("{at}"));
                assert_eq!(database[&b"key"[..]].len(), 22, "{at}");
                let (mark, log) = Wal::read_etcd_log(sim, Path::new(setup.wal)).unwrap();
                assert_eq!((mark.index, log.entries.len(), log.hard_state.term), (3, 1, 3), "{at}");
                assert!(!has_store(sim) && sim.exists(Path::new("/d/member.dolmen/store")).unwrap(), "{at}");
                setup.import(sim).unwrap_or_else(|error| panic!("{at}: {error:?}"));
                setup.assert_clean(sim, &at);
            },
        );
    }
}

#[test]
fn a_revert_puts_etcds_files_back() {
    for setup in SETUPS {
        let original = setup.served(&setup.etcd());
        let whole = setup.imported();
        setup.revert(&whole, None).unwrap();
        setup.assert_clean(&whole, "not interrupted");
        assert!(etcd_files(&whole, setup.copy) == original, "{setup:?}: the copy differs");
        stop_everywhere(
            &setup.imported(),
            |sim| setup.revert(sim, None).is_ok(),
            |sim, at| {
                if setup.is_blocked(sim) || has_store(sim) {
                    setup.revert(sim, None).unwrap_or_else(|error| panic!("{setup:?}, {at}: {error:?}"));
                }
                assert!(!has_store(sim) && setup.served(sim) == original, "{setup:?}, {at}");
            },
        );
    }
}

#[test]
fn a_revert_does_not_choose_between_copies() {
    let sim = LOG_MOUNTED.imported();
    LOG_MOUNTED.export(&sim).unwrap();
    let exported = LOG_MOUNTED.served(&sim);
    LOG_MOUNTED.import(&sim).unwrap();
    for copy in [None, Some("member.etcd-3")] {
        let refused = LOG_MOUNTED.revert(&sim, copy);
        assert!(matches!(&refused, Err(RevertError::Choice { names }) if names == &["member.etcd", "member.etcd-2"]));
    }
    LOG_MOUNTED.revert(&sim, Some("member.etcd-2")).unwrap();
    assert!(LOG_MOUNTED.served(&sim) == exported);
}

/// The disks after each number of calls at which `work` is committed, but not finished.
fn interrupted(setup: Setup, start: &SimDisk, work: impl Fn(&SimDisk) -> bool) -> Vec<SimDisk> {
    let mut found = Vec::new();
    for calls in 0.. {
        let sim = start.fork(calls);
        sim.inject(Fault::CrashAfter { calls });
        if work(&sim) && !sim.crashed() {
            break;
        }
        sim.kill();
        found.extend(setup.is_blocked(&sim).then_some(sim));
    }
    assert!(found.len() > 10);
    found
}

#[test]
fn an_export_does_not_succeed_with_the_result_of_an_interrupted_revert() {
    for sim in interrupted(PLAIN, &PLAIN.imported(), |sim| PLAIN.revert(sim, None).is_ok()) {
        assert!(matches!(PLAIN.export(&sim), Err(ExportError::Resumed(Operation::Revert))));
    }
}

#[test]
fn a_start_without_one_of_the_disks_loses_nothing_of_an_interrupted_import() {
    let original = BY_FLAG.served(&BY_FLAG.etcd());
    for sim in interrupted(BY_FLAG, &BY_FLAG.etcd(), |sim| BY_FLAG.import(sim).is_ok()) {
        let refused = PLAIN.import(&sim);
        assert!(matches!(cause(&refused), Some(ReplaceError::LogElsewhere { .. })), "{refused:?}");
        sim.create_dir_all(Path::new("/empty")).unwrap();
        let options = import_options(Layout::new(Path::new("/empty"), Some(Path::new(BY_FLAG.wal))));
        let refused = prepare(&BY_FLAG.disk(&sim), &options, &mut Silent);
        assert!(matches!(cause(&refused), Some(ReplaceError::DataElsewhere { .. })), "{refused:?}");
        BY_FLAG.import(&sim).unwrap();
        check_imported(&BY_FLAG.disk(&sim), &BY_FLAG.layout());
        assert!(etcd_files(&sim, BY_FLAG.copy) == original);
    }
}

#[test]
fn no_way_back_replaces_a_log_that_is_open() {
    let sim = BY_FLAG.imported();
    let _open = Wal::lock(&sim, Path::new(BY_FLAG.wal)).unwrap();
    let is_locked = |error: &ReplaceError| matches!(error, ReplaceError::Wal(WalError::Locked { .. }));
    assert!(matches!(BY_FLAG.export(&sim), Err(ExportError::Replace(error)) if is_locked(&error)));
    assert!(matches!(BY_FLAG.revert(&sim, None), Err(RevertError::Replace(error)) if is_locked(&error)));
}

#[test]
fn a_log_that_is_older_than_the_store_counts_as_incomplete() {
    let sim = PLAIN.imported();
    let is_incomplete = || survivor_on(&PLAIN.disk(&sim), Path::new("/d"), None).unwrap().is_incomplete;
    for index in 2..=5 {
        let mut store = machine(&PLAIN.disk(&sim), &PLAIN.layout().store());
        store.apply(&Entry { term: 3, index, ..Entry::default() }, Mono::default()).unwrap();
        store.commit();
        while let Some(job) = store.store_mut().log().next_job(Mono::default(), Hint::Sync) {
            store.store_mut().log().finish_job(job.run().unwrap());
        }
        drop(store);
        assert_eq!(is_incomplete(), index == 5, "the log ends at 4, and the store at {index}");
    }
}

#[test]
fn the_log_of_an_earlier_member_is_not_applied_to_restored_data() {
    for (sim, is_proven) in [(BY_FLAG.imported(), true), (BY_FLAG.etcd(), false)] {
        sim.rename(Path::new("/d"), Path::new("/old")).unwrap();
        // The restore lacks --wal-dir, and gives the member the same ids as before.
        restore_on(&BY_FLAG.disk(&sim), &options(), SEGMENT, &mut Silent).unwrap();
        match cause(&BY_FLAG.import(&sim)) {
            Some(ImportError::EarlierLog { .. }) if is_proven => {}
            Some(ImportError::TwoLogs { .. }) if !is_proven => {}
            other => panic!("{other:?}"),
        }
        PLAIN.import(&sim).unwrap();
    }
}

#[test]
fn a_continued_copy_of_the_log_of_a_restore_keeps_its_writes() {
    let sim = BY_FLAG.etcd();
    sim.rename(Path::new("/d"), Path::new("/old")).unwrap();
    restore_on(&BY_FLAG.disk(&sim), &options(), SEGMENT, &mut Silent).unwrap();
    let refusal = BY_FLAG.import(&sim).unwrap_err().to_string();
    assert!(refusal.contains("keep its writes: move the files in /d/member/wal out"), "{refusal}");
    sim.rename(Path::new("/d/member/wal/0000000000000000-0000000000000000.wal"), Path::new("/unused")).unwrap();
    BY_FLAG.import(&sim).unwrap();
    check_imported(&BY_FLAG.disk(&sim), &BY_FLAG.layout());
}

#[test]
fn an_import_that_cannot_keep_the_disks_or_lacks_space_changes_nothing() {
    let sim = PLAIN.etcd();
    let before = files(&sim, Path::new("/d"));
    let refused = Setup { mounts: &["/d/member/snap"], ..PLAIN }.import(&sim);
    assert!(matches!(cause(&refused), Some(ImportError::Replace(ReplaceError::Attached { .. }))), "{refused:?}");
    sim.set_capacity(Some(1 << 20));
    let refused = PLAIN.import(&sim);
    assert!(matches!(cause(&refused), Some(ImportError::Replace(ReplaceError::LogSpace { .. }))), "{refused:?}");
    assert!(files(&sim, Path::new("/d")) == before);
}

#[test]
fn a_log_beside_the_data_is_not_converted() {
    for wal in ["/d", "/d/member"] {
        let sim = PLAIN.imported();
        for name in sim.read_dir(Path::new(PLAIN.wal)).unwrap() {
            sim.rename(&Path::new(PLAIN.wal).join(&name), &Path::new(wal).join(&name)).unwrap();
        }
        let setup = Setup { wal, ..PLAIN };
        let refused = setup.export(&sim);
        assert!(matches!(refused, Err(ExportError::Replace(ReplaceError::SharedLogDir { .. }))), "{refused:?}");
        setup.import(&sim).unwrap();
        assert!(has_store(&sim) && !setup.is_blocked(&sim), "{wal}");
    }
}

#[test]
fn copies_by_the_operator_are_not_removed_with_the_imported_files() {
    let sim = BY_FLAG.imported();
    let remove = || dolmen_datadir::remove_imported(&sim, &BY_FLAG.layout(), None).unwrap();
    for suffix in ["20270101", "0115", "1", "0"] {
        sim.create_dir_all(Path::new(&format!("/d/member.etcd-{suffix}"))).unwrap();
    }
    sim.create_dir_all(Path::new("/d/member.etcd/store")).unwrap();
    for mine in [
        "/d/member.etcd/snap/tmp-before-upgrade.db",
        "/d/member.etcd/backup.db",
        "/d/member.etcd/store/notes",
        "/w/member.etcd/notes",
    ] {
        put(&sim, mine, b"mine");
        assert_eq!(remove(), [] as [PathBuf; 0], "{mine}");
        sim.remove_file(Path::new(mine)).unwrap();
    }
    assert_eq!(remove(), BY_FLAG.copy.map(PathBuf::from));
}

#[test]
fn a_mount_that_an_earlier_import_has_moved_is_recognized_and_kept() {
    let sim = PLAIN.imported();
    sim.remove_file(Path::new(CHECKED)).unwrap();
    let kind = |setup: Setup| misplaced(&*setup.disk(&sim), &setup.layout()).map(|found| found.kind);
    assert_eq!(kind(LOG_MOUNTED), None, "the operator has moved the log to a disk since");

    let moved = Setup { mounts: &["/d/member.etcd/wal"], ..PLAIN };
    assert_eq!(kind(moved), Some(Misplacement::MountMoved));
    assert!(remove_imported(&*moved.disk(&sim), &moved.layout(), None).unwrap().is_empty());
    assert!(matches!(moved.export(&sim), Err(ExportError::Misplaced(_))));

    // A reboot.
    sim.rename(Path::new("/d/member/wal"), Path::new("/covered")).unwrap();
    sim.rename(Path::new("/d/member.etcd/wal"), Path::new("/d/member/wal")).unwrap();
    sim.create_dir_all(Path::new("/d/member.etcd/wal")).unwrap();
    assert_eq!(kind(LOG_MOUNTED), Some(Misplacement::Covered));
    assert!(survivor_on(&LOG_MOUNTED.disk(&sim), Path::new("/d"), None).is_err());

    // An earlier release starts.
    Wal::remove_slots(&sim, LOG_MOUNTED.layout().log()).unwrap();
    assert_eq!(kind(LOG_MOUNTED), Some(Misplacement::RanOnOldLog));
    assert!(misplaced(&*LOG_MOUNTED.disk(&sim), &LOG_MOUNTED.layout()).unwrap().has_run_on_old_log());
    survivor_on(&LOG_MOUNTED.disk(&sim), Path::new("/d"), None).unwrap();
}

#[test]
fn an_emptied_copy_does_not_make_a_later_mount_a_fault() {
    let sim = PLAIN.imported();
    sim.remove_dir_all(Path::new("/d/member.etcd/wal")).unwrap();
    sim.create_dir_all(Path::new("/d/member.etcd/wal")).unwrap();
    assert_eq!(misplaced(&*LOG_MOUNTED.disk(&sim), &LOG_MOUNTED.layout()), None);

    sim.remove_file(Path::new(CHECKED)).unwrap();
    LOG_MOUNTED.import(&sim).unwrap();
    let possible = misplaced(&*LOG_MOUNTED.disk(&sim), &LOG_MOUNTED.layout()).unwrap();
    assert!(!possible.has_run_on_old_log() && possible.problem().contains("member/import-checked"));
}

#[test]
fn an_export_does_not_drop_a_pending_rescue() {
    let sim = PLAIN.imported();
    let survivor = survivor_on(&PLAIN.disk(&sim), Path::new("/d"), None).unwrap();
    survivor.rescue(&sim, survivor.counters()).unwrap();
    assert!(matches!(PLAIN.export(&sim), Err(ExportError::RescuePending { .. })));
    assert!(survivor_on(&PLAIN.disk(&sim), Path::new("/d"), None).unwrap().is_chosen);
}
