//! A member that is set aside, and a fork in its place, with mount points that must stay; interrupted after every call.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_datadir::{RestoreOptions, Silent, fork, has_member, install_fork, prepare, remove_unused_files, set_aside};
use dolmen_env::{Disk, SimDisk};
use dolmen_node::Layout;
use dolmen_wal::Wal;

use crate::common::mounts::Mounted;
use crate::common::{disk_of, options, put};
use crate::disk::{etcds_directory, files, import_options, machine, stop_everywhere};

const MOUNTS: [&[&str]; 4] = [&[], &["/d/member/wal"], &["/d/member"], &["/d/member", "/d/member/wal"]];
const REMOVED: &str = "/d/statefulset/removed";
const FORK: &str = "/d/statefulset/fork";

fn layout() -> Layout {
    Layout::new(Path::new("/d"), None)
}

fn mounted(sim: &SimDisk, mounts: &[&str]) -> Arc<dyn Disk> {
    Arc::new(Mounted { disk: sim.clone(), mounts: mounts.iter().map(PathBuf::from).collect() })
}

fn start(disk: &Arc<dyn Disk>) {
    prepare(disk, &import_options(layout()), &mut Silent).unwrap();
}

fn member() -> SimDisk {
    let sim = etcds_directory(1);
    start(&disk_of(&sim));
    sim.remove_dir_all(Path::new("/d/member.etcd")).unwrap();
    sim.sync_dir(Path::new("/d")).unwrap();
    sim
}

/// The content of the member's files, wherever they are.
fn contents(sim: &SimDisk) -> Vec<Vec<u8>> {
    let mut contents: Vec<_> = files(sim, Path::new("/d")).into_values().collect();
    contents.sort();
    contents
}

#[test]
fn a_member_is_set_aside_whole_or_not_at_all() {
    let before = member();
    for mounts in MOUNTS {
        let work = |sim: &SimDisk| set_aside(&mounted(sim, mounts), &layout(), Path::new(REMOVED)).is_ok();
        stop_everywhere(&before, work, |sim, at| {
            start(&mounted(sim, mounts));
            if has_member(sim, &layout()).unwrap() {
                assert!(files(sim, &layout().member) == files(&before, &layout().member), "{mounts:?} {at}");
                assert!(work(sim), "{mounts:?} {at}");
            }
            assert!(!has_member(sim, &layout()).unwrap(), "{mounts:?} {at}");
            assert!(contents(sim) == contents(&before), "{mounts:?} {at}");
        });
    }
}

#[test]
fn a_fork_takes_the_place_of_a_member_that_was_set_aside() {
    let forked = member();
    let to = RestoreOptions { data_dir: FORK.into(), initial_cluster_token: "fork".into(), ..options() };
    fork(&disk_of(&forked), Path::new("/d"), dolmen_machine::Config::default(), &to, &mut Silent).unwrap();
    // The simulated disk would copy the whole of a preallocated segment at each call.
    crate::common::as_written_by_etcd(&forked, &to.layout().wal);
    let original = Wal::identify(&forked, &layout().wal).unwrap();
    for mounts in MOUNTS {
        let sim = forked.fork(1);
        let work = |sim: &SimDisk| install_fork(&mounted(sim, mounts), &to.layout(), &layout()).is_ok();
        assert!(work(&sim));
        assert_eq!(Wal::identify(&sim, &layout().wal).unwrap(), original);
        set_aside(&mounted(&sim, mounts), &layout(), Path::new(REMOVED)).unwrap();
        stop_everywhere(&sim, work, |sim, at| {
            assert!(work(sim), "{mounts:?} {at}");
            start(&mounted(sim, mounts));
            assert_ne!(Wal::identify(sim, &layout().wal).unwrap(), original, "{mounts:?} {at}");
            assert_eq!(machine(&disk_of(sim), &layout().store()).store().revision(), 24, "{mounts:?} {at}");
        });

        // The next removal replaces the copy.
        assert!(work(&sim));
        start(&mounted(&sim, mounts));
        set_aside(&mounted(&sim, mounts), &layout(), Path::new(REMOVED)).unwrap();
        assert_eq!(files(&sim, Path::new("/d")).keys().filter(|path| path.ends_with("MANIFEST")).count(), 1);
    }
}

#[test]
fn an_interrupted_first_start_is_removed_from_its_directories() {
    let sim = SimDisk::new(1);
    for dir in [layout().store(), layout().snap(), layout().wal] {
        sim.create_dir_all(&dir).unwrap();
    }
    for name in ["LOCK", "acked-0", "store/MANIFEST", "store/spare", "store/notes", "wal/0.tmp", "notes", "snap/db"] {
        put(&sim, &format!("/d/member/{name}"), b"");
    }
    remove_unused_files(&*mounted(&sim, MOUNTS[3]), &layout()).unwrap();
    assert_eq!(
        files(&sim, Path::new("/d")).into_keys().collect::<Vec<_>>(),
        ["/d/member/notes", "/d/member/snap/db", "/d/member/store/notes"].map(PathBuf::from)
    );
}
