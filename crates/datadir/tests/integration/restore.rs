//! A restore in both formats, with the data and the log on disks of their own, interrupted after every call; and what it
//! does with files that it finds.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_datadir::{
    BranchOptions, ExportOptions, Format, Moment, PlaceError, Refusal, RestoreError, RestoreOptions, Silent, State,
    branch_on, examine, export_on, has_member, prepare, remove_unfinished,
};
use dolmen_env::{Disk, Fault, SimDisk};
use dolmen_node::Layout;

use crate::common::mounts::Mounted;
use crate::common::{SEGMENT, disk_of, put, snapshot_of};
use crate::disk::{database, etcds_directory, files, import_options, stop_everywhere};
use crate::stage::{disk_with, founder, restore_file, staged, state};

const FORMATS: [Format; 2] = [Format::Etcd, Format::Store];

#[derive(Clone, Copy, Debug)]
struct Setup {
    wal_dir: Option<&'static str>,
    mounts: &'static [&'static str],
}

const PLAIN: Setup = Setup { wal_dir: None, mounts: &[] };
const SETUPS: [Setup; 7] = [
    PLAIN,
    Setup { mounts: &["/d"], ..PLAIN },
    Setup { mounts: &["/d/member/wal"], ..PLAIN },
    Setup { mounts: &["/d/member", "/d/member/wal"], ..PLAIN },
    Setup { wal_dir: Some("/w"), mounts: &["/w"] },
    Setup { wal_dir: Some("/d/a/b"), ..PLAIN },
    Setup { wal_dir: Some("/d/member/log"), ..PLAIN },
];

impl Setup {
    fn options(self) -> RestoreOptions {
        founder(self.wal_dir).0
    }

    fn layout(self) -> Layout {
        self.options().layout()
    }

    /// The snapshot, and empty mount points.
    fn empty(self) -> SimDisk {
        let sim = disk_with(&snapshot_of(&database()));
        self.mounts.iter().for_each(|dir| sim.create_dir_all(Path::new(dir)).unwrap());
        sim
    }

    fn disk(self, sim: &SimDisk) -> Arc<dyn Disk> {
        Arc::new(Mounted { disk: sim.clone(), mounts: self.mounts.iter().map(PathBuf::from).collect() })
    }

    fn restore(self, sim: &SimDisk, format: Format) -> Result<(), RestoreError> {
        restore_file(self.disk(sim), &self.options(), format)
    }

    fn is_cut_off(self, sim: &SimDisk) -> bool {
        matches!(examine(&*self.disk(sim), &self.layout(), false), Ok(State::CutOff { .. }))
    }

    fn start(self, sim: &SimDisk) -> Result<(), Refusal> {
        prepare(&self.disk(sim), &import_options(self.layout()), &mut Silent).map(drop)
    }
}

fn exists(sim: &SimDisk, path: &str) -> bool {
    sim.exists(Path::new(path)).unwrap()
}

fn put_with_folders(sim: &SimDisk, path: &str, bytes: &[u8]) {
    sim.create_dir_all(Path::new(path).parent().unwrap()).unwrap();
    put(sim, path, bytes);
}

#[test]
fn an_interrupted_restore_is_never_served_and_can_be_repeated() {
    let whole = PLAIN.empty();
    PLAIN.restore(&whole, Format::Etcd).unwrap();
    PLAIN.start(&whole).unwrap();
    let wanted = state(&whole, &PLAIN.layout());
    // A store takes many more calls, so it gets only one setup for each way of committing.
    let stores = [PLAIN, SETUPS[4]].map(|setup| (setup, Format::Store));
    for (setup, format) in SETUPS.map(|setup| (setup, Format::Etcd)).into_iter().chain(stores) {
        let layout = setup.layout();
        let check = |sim: &SimDisk, at: String| {
            let at = format!("{setup:?} {format:?} {at}");
            let beside = sim.read_dir(Path::new("/")).unwrap();
            assert!(beside.iter().all(|name| ["d", "s.db", "w"].contains(&name.as_str())), "{at}: {beside:?}");

            let started = sim.fork(1);
            let is_complete = match setup.start(&started) {
                Err(_) if setup.is_cut_off(&started) => false,
                Err(error) => panic!("{at}: {error:?}"),
                Ok(()) if files(sim, Path::new("/")).len() == 1 => false,
                Ok(()) => {
                    assert!(state(&started, &layout) == wanted, "{at}");
                    true
                }
            };
            match setup.restore(sim, format) {
                Ok(()) => assert!(!is_complete, "{at}"),
                Err(RestoreError::Place(PlaceError::DataDir { .. } | PlaceError::Completed { .. })) if is_complete => {}
                Err(error) => panic!("{at}: {error:?}"),
            }
            setup.start(sim).expect(&at);
            assert!(state(sim, &layout) == wanted, "{at}");
            assert!(!exists(sim, "/d/member.restoring"), "{at}");
        };
        let empty = setup.empty();
        stop_everywhere(&empty, |sim| setup.restore(sim, format).is_ok(), check);
        for calls in 0.. {
            let sim = empty.fork(calls);
            sim.inject(Fault::CrashAfter { calls });
            if setup.restore(&sim, format).is_ok() && !sim.crashed() {
                break;
            }
            sim.kill();
            check(&sim, format!("killed after {calls} calls"));
        }
    }
}

#[test]
fn a_failed_restore_leaves_the_directories_as_they_were() {
    let mut damaged = snapshot_of(&database());
    *damaged.last_mut().unwrap() ^= 1;
    for (setup, format) in SETUPS.into_iter().flat_map(|setup| FORMATS.map(|format| (setup, format))) {
        let sim = setup.empty();
        put(&sim, "/s.db", &damaged);
        let listing = || ["/", "/d", "/d/member", "/d/member/wal", "/w"].map(|dir| sim.read_dir(Path::new(dir)).ok());
        let before = listing();
        assert!(matches!(setup.restore(&sim, format), Err(RestoreError::Hash { .. })));
        assert_eq!(listing(), before, "{setup:?} {format:?}");
    }
}

#[test]
fn a_log_on_its_own_disk_is_not_overwritten() {
    for setup in [SETUPS[2], SETUPS[4]] {
        let sim = setup.empty();
        put(&sim, &format!("{}/0000000000000000-0000000000000000.wal", setup.layout().wal.display()), b"old");
        let before = files(&sim, Path::new("/"));
        let refused = setup.restore(&sim, Format::Etcd);
        assert!(matches!(refused, Err(RestoreError::Place(PlaceError::DataDir { .. } | PlaceError::WalDir { .. }))));
        assert_eq!(files(&sim, Path::new("/")), before);
    }
}

#[test]
fn a_member_that_appears_during_a_restore_is_not_overwritten() {
    for setup in SETUPS {
        let sim = setup.empty();
        let member = staged(&sim, &database(), &setup.options()).unwrap();
        put_with_folders(&sim, "/d/member/snap/db", b"etcd's");
        assert!(matches!(member.install(&mut Silent), Err(RestoreError::Place(PlaceError::DataDir { .. }))));
        assert_eq!(sim.read(Path::new("/d/member/snap/db")).unwrap(), b"etcd's");
    }
}

#[test]
fn empty_directories_and_reserved_space_are_no_member() {
    for format in FORMATS {
        let sim = PLAIN.empty();
        sim.create_dir_all(Path::new("/d/member/snap")).unwrap();
        put_with_folders(&sim, "/d/member/store/spare", b"ballast");
        put_with_folders(&sim, "/d/member/wal/lost+found/1", b"the file system's");
        assert!(!has_member(&sim, &PLAIN.layout()).unwrap());
        PLAIN.restore(&sim, format).unwrap();
        assert!(has_member(&sim, &PLAIN.layout()).unwrap());
        PLAIN.start(&sim).unwrap();
        state(&sim, &PLAIN.layout());
    }
}

#[test]
fn no_command_deletes_what_is_only_named_like_unfinished_work() {
    let commands: [fn(&SimDisk) -> bool; 5] = [
        |sim| PLAIN.restore(sim, Format::Etcd).is_ok(),
        |sim| PLAIN.restore(sim, Format::Store).is_ok(),
        |sim| {
            let options = BranchOptions { data_dir: "/old".into(), at: Moment::Latest, to: "/d".into() };
            branch_on(&disk_of(sim), &options, SEGMENT).is_ok()
        },
        |sim| {
            let options =
                ExportOptions { data_dir: "/old".into(), wal_dir: None, to: "/d".into(), target_version: None };
            export_on(&disk_of(sim), &options, SEGMENT, &mut Silent).is_ok()
        },
        |sim| remove_unfinished(sim, &PLAIN.layout()).is_ok() && PLAIN.restore(sim, Format::Store).is_ok(),
    ];
    let start = etcds_directory(1);
    PLAIN.start(&start).unwrap();
    start.rename(Path::new("/d"), Path::new("/old")).unwrap();
    let snapshot = snapshot_of(&database());
    for (path, is_in_the_way) in [
        ("/d.restoring/only.db", false),
        ("/d.snapshot.restoring", false),
        ("/d/snapshot.restoring", false),
        ("/d/store.restoring/only.db", false),
        ("/d/member.restoring/only.db", true),
    ] {
        for (number, command) in commands.iter().enumerate() {
            let sim = start.fork(1);
            put_with_folders(&sim, path, &snapshot);
            assert_eq!(command(&sim), !is_in_the_way, "{path}, command {number}");
            assert_eq!(PLAIN.start(&sim).is_ok(), !is_in_the_way, "{path}, command {number}");
            assert!(sim.read(Path::new(path)).is_ok_and(|bytes| bytes == snapshot), "{path}, command {number}");
        }
    }
}

#[test]
fn an_operators_folder_beside_the_directory_does_not_prevent_a_start() {
    let sim = PLAIN.empty();
    put_with_folders(&sim, "/d.restoring/member/snap/db", b"mine");
    PLAIN.start(&sim).unwrap();
}

#[test]
fn what_an_earlier_release_has_left_prevents_an_empty_start_until_a_restore_removes_it() {
    let leftovers: [&[&str]; 5] = [
        &["/d.restoring/building.lock", "/d.restoring/member/snap/db"],
        &["/d/member.restoring/building.lock", "/d/member.restoring/snap/db"],
        &["/d/store.restoring/building.lock", "/d/store.restoring/store/MANIFEST"],
        &["/d/snapshot.restoring"],
        &["/d.snapshot.restoring"],
    ];
    // A database without its meta pages.
    let unfinished = [[0; 8192], [1; 8192]].concat();
    for (paths, format) in leftovers.into_iter().flat_map(|paths| FORMATS.map(|format| (paths, format))) {
        let sim = PLAIN.empty();
        paths.iter().for_each(|path| put_with_folders(&sim, path, &unfinished));
        assert!(PLAIN.start(&sim).is_err() && PLAIN.is_cut_off(&sim), "{paths:?}");
        if let [lock, _] = paths {
            let _running = sim.lock(Path::new(lock)).unwrap();
            assert!(matches!(PLAIN.restore(&sim, format), Err(RestoreError::Place(PlaceError::Busy { .. }))));
        }
        PLAIN.restore(&sim, format).unwrap();
        assert_eq!(sim.read_dir(Path::new("/")).unwrap(), ["d", "s.db"], "{paths:?}");
        assert_eq!(sim.read_dir(Path::new("/d")).unwrap(), ["member"], "{paths:?}");
    }
}

#[test]
fn a_member_that_an_earlier_release_has_restored_is_moved_into_place() {
    let setup = Setup { wal_dir: Some("/w"), ..PLAIN };
    let start = PLAIN.empty();
    PLAIN.restore(&start, Format::Store).unwrap();
    let wanted = state(&start.fork(1), &PLAIN.layout());
    start.rename(Path::new("/d/member"), Path::new("/d/member.imported")).unwrap();
    start.sync_dir(Path::new("/d")).unwrap();
    stop_everywhere(
        &start,
        |sim| setup.start(sim).is_ok(),
        |sim, at| {
            setup.start(sim).expect(&at);
            assert!(state(sim, &setup.layout()) == wanted, "{at}");
        },
    );
}

#[test]
fn a_start_discards_only_an_import_that_has_never_served() {
    for folder in ["/d/member.importing", "/d/member.imported"] {
        for has_served in [false, true] {
            let sim = etcds_directory(1);
            put_with_folders(&sim, &format!("{folder}/store/MANIFEST"), b"");
            if has_served {
                put(&sim, &format!("{folder}/LOCK"), b"");
            }
            let is_ambiguous = has_served && folder.ends_with("imported");
            assert_eq!(PLAIN.start(&sim).is_err(), is_ambiguous, "{folder}");
            assert_eq!(exists(&sim, folder), has_served, "{folder}");
        }
    }
}
