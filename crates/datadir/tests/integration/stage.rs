//! A member that is built directly equals the result of a restore and an import, wherever the build is interrupted.

use std::path::{Path, PathBuf};

use dolmen_bolt::{BoltWriter, MemorySource, PagePlan};
use dolmen_datadir::{
    ImportError, PlaceError, RestoreOptions, Silent, SnapshotFile, StageError, Staged, import, is_import_pending,
    restore_on, stage_on,
};
use dolmen_env::{Disk, Fault, SimDisk};
use dolmen_node::Layout;
use dolmen_revlog::Options;
use dolmen_wal::{Recovered, Wal};

use crate::common::{PEER, SEGMENT, disk_of, options, put, snapshot_of};
use crate::disk::{database, import_options, machine, stop_everywhere};

const FIRST_REVISION: i64 = 1021;

fn founder(wal_dir: Option<&str>) -> (RestoreOptions, Layout) {
    let initial_cluster = format!("default={PEER},b=http://b:1,c=http://c:1");
    let options = RestoreOptions { initial_cluster, wal_dir: wal_dir.map(PathBuf::from), ..options() };
    (options, Layout::new(Path::new("/d"), wal_dir.map(Path::new)))
}

fn staged(sim: &SimDisk, source: &MemorySource, options: &RestoreOptions) -> Result<Staged, StageError> {
    let store = Options { segment_bytes: 16 << 10, ..Options::default() };
    stage_on(&disk_of(sim), source, FIRST_REVISION, options, SEGMENT, &store, &mut Silent)
}

/// All buckets of a member as a file, and its log.
fn state(sim: &SimDisk, layout: &Layout) -> (Vec<u8>, Recovered) {
    let machine = machine(&disk_of(sim), &layout.store());
    assert_eq!(machine.store().revision(), FIRST_REVISION);
    let source = machine.snapshot_source().expect("a good disk");
    let file = BoltWriter::new(Vec::new()).write(&PagePlan::new(&source).expect("a plan"), &source).expect("a file");
    let from = Wal::snapshots(sim, &layout.wal).expect("a log").pop().expect("a snapshot record");
    (file, Wal::read(sim, &layout.wal, from.position()).expect("a log"))
}

fn restored_and_imported(source: &MemorySource, bump_revision: u64) -> (Vec<u8>, Recovered) {
    let (sim, (options, layout)) = (SimDisk::new(1), founder(None));
    put(&sim, "/s.db", &snapshot_of(source));
    let options = RestoreOptions { bump_revision, mark_compacted: true, ..options };
    restore_on(&disk_of(&sim), &options, SEGMENT, &mut Silent).expect("restores");
    import(&disk_of(&sim), &import_options(layout.clone()), &mut Silent).expect("imports");
    state(&sim, &layout)
}

#[test]
fn the_member_is_that_of_a_restore_and_an_import() {
    let mut empty = database();
    empty.extend(["key", "meta"].map(|name| (name.into(), [].into())));
    for (source, bump) in [(database(), 1000), (empty, 1021)] {
        let wanted = restored_and_imported(&source, bump);
        for wal_dir in [None, Some("/w/log"), Some("/d/wal"), Some("/d/member/log")] {
            let (sim, (options, layout)) = (SimDisk::new(1), founder(wal_dir));
            let member = staged(&sim, &source, &options).expect("builds");
            assert_eq!(member.cluster_id, wanted.1.metadata.cluster_id);
            member.install().expect("installs");
            assert!(state(&sim, &layout) == wanted, "{wal_dir:?}");
        }
    }
}

#[test]
fn the_next_start_recovers_from_a_kill_or_power_loss_at_any_point() {
    let source = database();
    let wanted = restored_and_imported(&source, 1000);
    for wal_dir in [None, Some("/w/log")] {
        let (empty, (options, layout)) = (SimDisk::new(2), founder(wal_dir));
        let restore = |sim: &SimDisk| staged(sim, &source, &options).is_ok_and(|member| member.install().is_ok());
        let start = |sim: &SimDisk, at: String| {
            let has_data =
                sim.exists(&layout.member).expect("looks") || is_import_pending(sim, &layout).expect("looks");
            assert!(has_data || restore(sim), "{at}");
            let imported = import(&disk_of(sim), &import_options(layout.clone()), &mut Silent);
            assert!(matches!(imported, Ok(None)), "{at}: {imported:?}");
            assert!(state(sim, &layout) == wanted, "{at}");
            assert_eq!(sim.read_dir(Path::new("/d")).expect("reads"), ["member"], "{at}");
        };
        stop_everywhere(&empty, restore, start);
        for calls in 0.. {
            let sim = empty.fork(calls);
            sim.inject(Fault::CrashAfter { calls });
            if restore(&sim) {
                break;
            }
            sim.kill();
            start(&sim, format!("killed after {calls} calls"));
        }
    }
}

#[test]
fn a_member_that_is_not_installed_leaves_nothing() {
    let (sim, (options, layout)) = (SimDisk::new(1), founder(None));
    let is_empty = || sim.read_dir(Path::new("/d")).expect("reads").is_empty();
    let first = staged(&sim, &database(), &options).expect("builds");
    assert!(matches!(staged(&sim, &database(), &options), Err(StageError::Place(PlaceError::Busy { .. }))));
    drop(first);
    assert!(is_empty());

    std::mem::forget(staged(&sim, &database(), &options).expect("builds"));
    sim.kill();
    assert_eq!(import(&disk_of(&sim), &import_options(layout), &mut Silent).expect("nothing to import"), None);
    assert!(is_empty());

    let mut newer = database();
    newer.entry("meta".into()).or_default().insert("storageVersion".into(), "3.8.0".into());
    assert!(matches!(staged(&sim, &newer, &options), Err(StageError::Build(ImportError::Newer { .. }))));
}

/// Opens `/s.db` for a cluster that begins at [`FIRST_REVISION`].
fn snapshot_file(sim: &SimDisk, options: &RestoreOptions) -> Result<SnapshotFile, StageError> {
    Ok(SnapshotFile::open(disk_of(sim), &RestoreOptions { bump_revision: 1000, ..options.clone() })?)
}

fn restore_directly(sim: &SimDisk, options: &RestoreOptions) -> Result<(), StageError> {
    let store = Options { segment_bytes: 16 << 10, ..Options::default() };
    snapshot_file(sim, options)?.restore_directly_with(SEGMENT, &store, &mut Silent)
}

fn disk_with(snapshot: &[u8]) -> SimDisk {
    let sim = SimDisk::new(3);
    put(&sim, "/s.db", snapshot);
    sim
}

#[test]
fn an_interrupted_direct_restore_is_complete_or_can_be_repeated() {
    let snapshot = snapshot_of(&database());
    let (sim, (options, layout)) = (disk_with(&snapshot), founder(None));
    restore_on(&disk_of(&sim), &snapshot_file(&sim, &options).unwrap().options, SEGMENT, &mut Silent).unwrap();
    import(&disk_of(&sim), &import_options(layout.clone()), &mut Silent).unwrap();
    let wanted = state(&sim, &layout);
    for wal_dir in [None, Some("/w/log")] {
        let (options, layout) = founder(wal_dir);
        let start = |sim: &SimDisk, at: String| {
            let has_begun = sim.read_dir(Path::new("/d")).is_ok_and(|names| !names.is_empty());
            let imported = import(&disk_of(sim), &import_options(layout.clone()), &mut Silent);
            if !sim.exists(&layout.member).unwrap() {
                assert_eq!(matches!(imported, Err(ImportError::CutOff { .. })), has_begun, "{at}: {imported:?}");
                restore_directly(sim, &options).expect(&at);
            }
            assert!(state(sim, &layout) == wanted, "{at}");
        };
        stop_everywhere(&disk_with(&snapshot), |sim: &SimDisk| restore_directly(sim, &options).is_ok(), start);
    }
}

#[test]
fn no_member_starts_empty_beside_an_interrupted_restore() {
    for is_direct in [false, true] {
        let (sim, (options, layout)) = (disk_with(&snapshot_of(&database())), founder(None));
        let start = || import(&disk_of(&sim), &import_options(layout.clone()), &mut Silent);
        // A server may create its data directory before it imports.
        for dir in ["/d.restoring/member/snap", "/d"] {
            sim.create_dir_all(Path::new(dir)).unwrap();
            drop(sim.lock(Path::new("/d.restoring/building.lock")).unwrap());
            assert!(matches!(start(), Err(ImportError::CutOff { .. })));
        }
        if is_direct {
            restore_directly(&sim, &options).unwrap();
        } else {
            restore_on(&disk_of(&sim), &options, SEGMENT, &mut Silent).unwrap();
        }
        start().unwrap();
        assert!(!sim.exists(Path::new("/d.restoring")).unwrap());
    }
}

#[test]
fn no_member_starts_empty_beside_an_interrupted_download_of_a_backup() {
    for path in ["/d/snapshot.restoring", "/d.snapshot.restoring"] {
        let (sim, (_, layout)) = (SimDisk::new(3), founder(None));
        sim.create_dir_all(Path::new("/d")).unwrap();
        put(&sim, path, b"part");
        let start = || import(&disk_of(&sim), &import_options(layout.clone()), &mut Silent);
        assert!(matches!(start(), Err(ImportError::CutOff { .. })));
        dolmen_datadir::remove_unfinished_restore(&sim, &layout).unwrap();
        assert_eq!(start().unwrap(), None);
    }
}

#[test]
fn a_directory_that_is_only_named_like_an_unfinished_restore_is_left_alone() {
    let (sim, (options, layout)) = (disk_with(&snapshot_of(&database())), founder(None));
    for dir in ["/d.restoring/member/snap", "/d"] {
        sim.create_dir_all(Path::new(dir)).unwrap();
    }
    assert_eq!(import(&disk_of(&sim), &import_options(layout), &mut Silent).unwrap(), None);
    restore_on(&disk_of(&sim), &options, SEGMENT, &mut Silent).unwrap();
    assert!(sim.exists(Path::new("/d.restoring/member/snap")).unwrap());
}

#[test]
fn an_import_that_fills_the_disk_frees_it_again() {
    let (sim, (options, layout)) = (disk_with(&snapshot_of(&database())), founder(None));
    restore_on(&disk_of(&sim), &options, SEGMENT, &mut Silent).unwrap();
    sim.set_capacity(Some(sim.used_bytes() + 100));
    assert!(import(&disk_of(&sim), &import_options(layout), &mut Silent).is_err());
    assert_eq!(sim.read_dir(Path::new("/d")).unwrap(), ["member"]);
}

#[test]
fn a_direct_restore_of_a_damaged_snapshot_leaves_nothing() {
    let (good, (options, _)) = (snapshot_of(&database()).to_vec(), founder(None));
    for at in (0..good.len()).step_by(509).chain([good.len() - 1]) {
        let mut flipped = good.clone();
        flipped[at] ^= 1;
        for damaged in [&flipped[..], &good[..at]] {
            let sim = disk_with(damaged);
            assert!(restore_directly(&sim, &options).is_err(), "at {at}");
            assert_eq!(sim.read_dir(Path::new("/d")).unwrap_or_default(), [""; 0], "at {at}");
        }
    }
}

#[test]
fn different_snapshots_of_one_revision_give_different_clusters() {
    let mut other = database();
    other.entry("cluster".into()).or_default().insert("other".into(), "row".into());
    let [first, again, other] = [database(), database(), other].map(|source| {
        let file = SnapshotFile::open(disk_of(&disk_with(&snapshot_of(&source))), &founder(None).0).unwrap();
        assert_eq!((file.revision, file.first_revision), (21, 1_001_000_000));
        dolmen_datadir::ids_of(&file.options).unwrap()
    });
    assert_eq!(first, again);
    assert_ne!(first, other);
}
