//! A member that is built directly equals the result of a restore and an import.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_bolt::{BoltWriter, MemorySource, PagePlan};
use dolmen_datadir::{
    BuildStore, Format, ImportError, PlaceError, Report, RestoreError, RestoreOptions, RestoreSource, Silent,
    SnapshotFile, Staged, Target, prepare, remove_unfinished, restore_on,
};
use dolmen_env::{Disk, SimDisk};
use dolmen_node::Layout;
use dolmen_revlog::Options;
use dolmen_wal::{Recovered, Wal};

use crate::common::{PEER, SEGMENT, disk_of, options, put, snapshot_of};
use crate::disk::{database, import_options, machine};

const FIRST_REVISION: i64 = 1021;

pub fn founder(wal_dir: Option<&str>) -> (RestoreOptions, Layout) {
    let initial_cluster = format!("default={PEER},b=http://b:1,c=http://c:1");
    let options = RestoreOptions { initial_cluster, wal_dir: wal_dir.map(PathBuf::from), ..options() };
    (options, Layout::new(Path::new("/d"), wal_dir.map(Path::new)))
}

fn target(disk: Arc<dyn Disk>, options: &RestoreOptions) -> Target<'_> {
    Target::on(disk, options).with_settings(SEGMENT, Options { segment_bytes: 16 << 10, ..Options::default() })
}

/// Buckets in memory, for a cluster that begins at [`FIRST_REVISION`].
struct InMemory<'a>(&'a MemorySource);

impl RestoreSource for InMemory<'_> {
    type Error = RestoreError;

    fn database(&self, _: &RestoreOptions) -> Result<RestoreOptions, RestoreError> {
        unreachable!("it is only restored as a store")
    }

    fn buckets(
        &self,
        options: &RestoreOptions,
        report: &mut dyn Report,
        build: &mut BuildStore<'_>,
    ) -> Result<(), RestoreError> {
        build(self.0, FIRST_REVISION, options, report)
    }
}

pub fn staged(sim: &SimDisk, source: &MemorySource, options: &RestoreOptions) -> Result<Staged, RestoreError> {
    target(disk_of(sim), options).stage(&InMemory(source), Format::Store, &mut Silent)
}

/// All buckets of a member as a file, and its log.
pub fn state(sim: &SimDisk, layout: &Layout) -> (Vec<u8>, Recovered) {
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
    prepare(&disk_of(&sim), &import_options(layout.clone()), &mut Silent).expect("imports");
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
            member.install(&mut Silent).expect("installs");
            assert!(state(&sim, &layout) == wanted, "{wal_dir:?}");
        }
    }
}

#[test]
fn a_member_that_is_not_installed_leaves_nothing() {
    let (sim, (options, layout)) = (SimDisk::new(1), founder(None));
    let is_empty = || sim.read_dir(Path::new("/d")).unwrap_or_default().is_empty();
    let first = staged(&sim, &database(), &options).expect("builds");
    assert!(matches!(staged(&sim, &database(), &options), Err(RestoreError::Place(PlaceError::Busy { .. }))));
    drop(first);
    assert!(is_empty());

    std::mem::forget(staged(&sim, &database(), &options).expect("builds"));
    sim.kill();
    remove_unfinished(&sim, &layout).expect("its process is gone");
    assert_eq!(prepare(&disk_of(&sim), &import_options(layout), &mut Silent).expect("nothing to import"), None);
    assert!(is_empty());

    let mut newer = database();
    newer.entry("meta".into()).or_default().insert("storageVersion".into(), "3.8.0".into());
    assert!(matches!(staged(&sim, &newer, &options), Err(RestoreError::Store(ImportError::Newer { .. }))));
}

/// Restores `/s.db` as a cluster that begins at [`FIRST_REVISION`].
pub fn restore_file(disk: Arc<dyn Disk>, options: &RestoreOptions, format: Format) -> Result<(), RestoreError> {
    let file = SnapshotFile::open(&*disk, &RestoreOptions { bump_revision: 1000, ..options.clone() })?;
    target(disk, options).stage(&file, format, &mut Silent)?.install(&mut Silent)
}

pub fn disk_with(snapshot: &[u8]) -> SimDisk {
    let sim = SimDisk::new(3);
    put(&sim, "/s.db", snapshot);
    sim
}

#[test]
fn an_import_that_fills_the_disk_frees_it_again() {
    let (sim, (options, layout)) = (disk_with(&snapshot_of(&database())), founder(None));
    restore_on(&disk_of(&sim), &options, SEGMENT, &mut Silent).unwrap();
    sim.set_capacity(Some(sim.used_bytes() + 100));
    assert!(prepare(&disk_of(&sim), &import_options(layout), &mut Silent).is_err());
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
            assert!(restore_file(disk_of(&sim), &options, Format::Store).is_err(), "at {at}");
            assert_eq!(sim.read_dir(Path::new("/d")).unwrap_or_default(), [""; 0], "at {at}");
        }
    }
}

#[test]
fn different_snapshots_of_one_revision_give_different_clusters() {
    let mut other = database();
    other.entry("cluster".into()).or_default().insert("other".into(), "row".into());
    let [first, again, other] = [database(), database(), other].map(|source| {
        let file = SnapshotFile::open(&disk_with(&snapshot_of(&source)), &founder(None).0).unwrap();
        assert_eq!((file.revision, file.first_revision), (21, 1_001_000_000));
        dolmen_datadir::ids_of(&file.options).unwrap()
    });
    assert_eq!(first, again);
    assert_ne!(first, other);
}
