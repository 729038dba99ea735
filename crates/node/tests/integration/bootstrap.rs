//! Interrupts the first start of a member with a power loss at each disk call. The next start always produces a member
//! that leads, however much the first one had written.

use crate::common;

use std::path::Path;
use std::sync::Arc;

use common::{TICK, found};
use dolmen_env::{Disk, Fault, Mono, PowerLoss, SimDisk};
use dolmen_node::wal_steps::append_all;
use dolmen_node::{Bootstrap, Input, Layout, StartError, Started};
use dolmen_revlog::Applied;
use dolmen_types::LogPosition;

fn start(disk: &SimDisk, founders: u64) -> Result<Started, StartError> {
    begin(disk, founders, found(founders))
}

fn begin(disk: &SimDisk, founders: u64, bootstrap: Bootstrap) -> Result<Started, StartError> {
    let log = dolmen_revlog::Options { segment_bytes: 1 << 16, sync_interval: TICK, ..Default::default() };
    let (options, config) = (common::options(bootstrap, log, 4096), common::config(1, founders));
    dolmen_node::start(Arc::new(disk.clone()), &options, config, Mono(0))
}

/// Ticks a started member until it has applied its log; returns the number of members in its configuration.
fn members_after(started: Started, what: &str) -> usize {
    let Started { mut node, mut wal, lock: _lock } = started;
    let mut now = 0;
    for _ in 0..50 {
        now += TICK;
        node.step(Mono(now), Input::Tick { unix_millis: now / 1_000_000 });
        loop {
            let effects = node.advance(Mono(now));
            assert!(effects.stopped.is_none(), "{what}: {:?}", effects.stopped);
            if effects.wal.is_empty() && effects.store.is_empty() {
                break;
            }
            append_all(&mut wal, &effects.wal).expect("the disk is well again");
            wal.sync().expect("the disk is well again");
            for job in effects.wal {
                node.step(Mono(now), Input::WalDone(job));
            }
            for job in effects.store {
                node.step(Mono(now), Input::StoreDone(job.run().expect("the disk is well again")));
            }
        }
    }
    let members = node.machine().membership().members.len();
    assert!(members > 1 || node.raft().is_leader(), "{what}: a lone member leads");
    members
}

#[test]
fn an_interrupted_first_start_is_repeated() {
    for founders in [1, 3] {
        let whole = SimDisk::new(0);
        drop(start(&whole, founders).expect("starts"));
        let calls = whole.calls();
        assert!(calls > 20, "there is something to cut off");
        for cut in 0..calls {
            for shape in PowerLoss::ALL {
                let what = format!("{founders} founders, cut off after {cut} of {calls} calls, {shape:?}");
                let disk = SimDisk::new(cut);
                disk.inject(Fault::CrashAfter { calls: cut });
                assert!(start(&disk, founders).is_err(), "{what}: the cut is not felt");
                disk.power_loss(shape);
                let again = start(&disk, founders).unwrap_or_else(|error| panic!("{what}: {error}"));
                assert_eq!(members_after(again, &what), founders as usize, "{what}");
            }
        }
    }
}

#[test]
fn a_first_start_with_different_members_is_not_continued() {
    let whole = SimDisk::new(0);
    drop(start(&whole, 3).expect("starts"));
    let mut refused = 0;
    for cut in 0..whole.calls() {
        for shape in PowerLoss::ALL {
            let what = format!("cut off after {cut} calls, {shape:?}");
            let disk = SimDisk::new(cut);
            disk.inject(Fault::CrashAfter { calls: cut });
            assert!(start(&disk, 3).is_err(), "{what}: the cut is not felt");
            disk.power_loss(shape);
            match start(&disk, 5) {
                // The first start had written either nothing or everything.
                Ok(started) => assert!([3, 5].contains(&members_after(started, &what)), "{what}"),
                Err(StartError::Unfinished { .. }) => refused += 1,
                Err(error) => panic!("{what}: {error}"),
            }
        }
    }
    assert!(refused > 0, "none was cut off in between");
}

/// Wherever the start is interrupted, the member is either still one of three, or the only member after its next start,
/// even without the flag. A partial set of the changes never takes effect.
#[test]
fn forcing_a_new_cluster_is_atomic() {
    for applied in [false, true] {
        let before = SimDisk::new(7);
        let started = start(&before, 3).expect("starts");
        if applied {
            assert_eq!(members_after(started, "before"), 3);
        } else {
            drop(started);
        }
        let whole = before.fork(0);
        assert_eq!(members_after(begin(&whole, 3, Bootstrap::Alone).expect("starts"), "not cut off"), 1);
        assert_eq!(members_after(begin(&whole, 3, Bootstrap::Alone).expect("starts"), "once more"), 1);
        assert_eq!(members_after(start(&whole, 3).expect("starts"), "without the flag"), 1);
        let mut outcomes = [0, 0];
        for cut in 0.. {
            let mut cut_off = false;
            for shape in PowerLoss::ALL {
                let what = format!("cut off after {cut} calls, {shape:?}, applied {applied}");
                let disk = before.fork(cut);
                disk.inject(Fault::CrashAfter { calls: cut });
                cut_off |= begin(&disk, 3, Bootstrap::Alone).is_err();
                disk.power_loss(shape);
                let twice = disk.fork(cut);
                let members = members_after(start(&disk, 3).unwrap_or_else(|error| panic!("{what}: {error}")), &what);
                assert!([1, 3].contains(&members), "{what}: {members} members");
                outcomes[usize::from(members == 1)] += 1;
                let again = begin(&twice, 3, Bootstrap::Alone).unwrap_or_else(|error| panic!("{what}: {error}"));
                assert_eq!(members_after(again, &what), 1, "{what}");
            }
            if !cut_off {
                break;
            }
        }
        assert!(outcomes.iter().all(|count| *count > 0), "{outcomes:?}");
    }
}

/// The store has applied entries but has no log: whatever the configuration is now, the member's votes are unknown.
#[test]
fn a_store_without_its_log_is_refused() {
    let disk = SimDisk::new(0);
    assert_eq!(members_after(start(&disk, 1).expect("starts"), "a first start"), 1);
    disk.remove_dir_all(Path::new("/data/member/wal")).expect("there is a log");
    for slot in ["acked-0", "acked-1"] {
        let _absent = disk.remove_file(&Path::new("/data/member").join(slot));
    }
    for founders in [1, 3] {
        assert!(matches!(start(&disk, founders), Err(StartError::MissingLog { .. })), "{founders} founders");
    }
}

#[test]
fn only_revisions_that_no_entry_wrote_make_a_store_of_the_first_term_a_restored_one() {
    let disk = SimDisk::new(0);
    assert_eq!(members_after(start(&disk, 1).expect("starts"), "a first start"), 1);
    let layout = Layout::new(Path::new("/data"), None);
    for (is_from_batch, has_revisions) in [(false, false), (false, true), (true, false), (true, true)] {
        let stored = Applied { position: LogPosition::new(1, 1), is_from_batch, has_revisions };
        match dolmen_node::check_log(&disk, &layout, stored, false) {
            Err(StartError::RestoredStore { .. }) => assert!(has_revisions && !is_from_batch, "{stored:?}"),
            other => assert!(other.is_ok() && (is_from_batch || !has_revisions), "{stored:?}: {other:?}"),
        }
    }
}
