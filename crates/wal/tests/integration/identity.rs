//! Another log in the place of the member's own: the slots reveal it, and stay as they are.

use std::path::Path;

use dolmen_env::{Disk, Fault, OpenMode, PowerLoss, SimDisk};
use dolmen_types::{Index, LogPosition, MemberId};
use dolmen_wal::{Location, Metadata, Wal, WalError};

use crate::common::{IDS, OPTIONS, arc, entries, new_disk, snapshot, state};

const LOG: &str = "/logs/wal";
const SLOTS: [&str; 2] = ["/m/acked-0", "/m/acked-1"];
/// The length of a slot of 0.4.0.
const SHORT_SLOT: u64 = 68;

fn location() -> Location {
    Location::new(Path::new(LOG), Path::new("/m"))
}

/// Appends entries with `len` bytes one by one, and releases everything before the last ten.
fn extend(wal: &mut Wal, count: u64, len: usize) {
    let first = wal.last_index().get() + 1;
    for index in first..first + count {
        wal.append(Some(&state(2, 1, index)), &entries(index, index, 2, len)).unwrap();
        wal.sync().unwrap();
    }
    let mark = wal.last_index().back(10);
    if mark > Index::ZERO {
        wal.append_snapshot(&snapshot(mark.get(), 2)).unwrap();
        wal.sync().unwrap();
        wal.release(mark, 0);
        while wal.remove_released().unwrap().is_some() {}
    }
}

fn log_of(metadata: Metadata, count: u64, len: usize) -> SimDisk {
    let disk = new_disk(1);
    let mut wal = Wal::create(arc(&disk), location(), metadata, OPTIONS).unwrap();
    extend(&mut wal, count, len);
    wal.close().unwrap();
    disk
}

fn open(disk: &SimDisk, at: Location) -> Result<Wal, WalError> {
    let from = Wal::snapshots(disk, at.clone())?.pop().unwrap().position();
    Ok(Wal::open(arc(disk), at, from, OPTIONS)?.0)
}

fn put_log(disk: &SimDisk, from: &SimDisk) {
    let dir = Path::new(LOG);
    disk.remove_dir_all(dir).unwrap();
    disk.create_dir_all(dir).unwrap();
    for name in from.read_dir(dir).unwrap() {
        disk.write_atomic(&dir.join(&name), &from.read(&dir.join(&name)).unwrap()).unwrap();
    }
}

fn shorten_slots(disk: &SimDisk, paths: [&str; 2]) {
    for path in paths {
        disk.open(path.as_ref(), OpenMode::ReadWrite).unwrap().set_len(SHORT_SLOT).unwrap();
    }
}

/// The other log is refused, but can be rescued. The member's own opens again afterwards.
fn assert_refused(own: &SimDisk, other: &SimDisk, what: &str) {
    let disk = own.fork(1);
    put_log(&disk, other);
    let refused = open(&disk, location()).map(drop);
    assert!(matches!(refused, Err(WalError::Replaced { .. })), "{what}: {refused:?}");
    assert!(Wal::is_incomplete(&disk, location()).unwrap(), "{what}");
    put_log(&disk, own);
    open(&disk, location()).unwrap_or_else(|error| panic!("{what}: {error}"));
}

#[test]
fn another_log_is_refused_even_if_it_is_longer() {
    let own = log_of(IDS, 5, 30);
    assert_refused(&own, &log_of(IDS, 9, 30 + 8), "other records in the same segment");
    assert_refused(&own, &log_of(IDS, 9, 30 + 1), "other records of the same length");
    assert_refused(&own, &log_of(IDS, 100, 300), "later segments");
}

#[test]
fn the_log_of_another_member_is_no_incomplete_copy() {
    for owner in [Metadata { node_id: MemberId::new(1).unwrap(), ..IDS }, Metadata { cluster_id: 1, ..IDS }] {
        for count in [0, 5] {
            let disk = log_of(IDS, 5, 30);
            put_log(&disk, &log_of(owner, count, 30));
            assert!(matches!(open(&disk, location()), Err(WalError::OtherOwner { .. })), "{count} entries");
            assert!(matches!(Wal::is_incomplete(&disk, location()), Err(WalError::OtherOwner { .. })));
        }
    }
}

#[test]
fn the_slots_of_a_previous_member_never_refuse_a_new_log() {
    let previous = log_of(Metadata { cluster_id: 1, ..IDS }, 5, 30);
    previous.remove_dir_all(LOG.as_ref()).unwrap();
    previous.sync_dir("/logs".as_ref()).unwrap();
    for shape in PowerLoss::ALL {
        for calls in 0.. {
            let disk = previous.fork(calls);
            disk.inject(Fault::CrashAfter { calls });
            let is_created = Wal::create(arc(&disk), location(), IDS, OPTIONS).is_ok();
            disk.power_loss(shape);
            if Wal::exists(&disk, LOG.as_ref()).unwrap() {
                open(&disk, location()).unwrap_or_else(|error| panic!("{shape:?} after {calls} calls: {error}"));
            }
            if is_created {
                break;
            }
        }
    }
}

#[test]
fn slots_that_return_with_an_older_log_disk_hide_nothing() {
    let earlier = new_disk(1);
    let mut wal = Wal::create(arc(&earlier), LOG, IDS, OPTIONS).unwrap();
    extend(&mut wal, 5, 30);
    wal.close().unwrap();
    let disk = earlier.fork(1);
    let mut wal = open(&disk, location()).unwrap();
    extend(&mut wal, 1, 30);
    wal.close().unwrap();
    put_log(&disk, &earlier);
    for slot in ["/logs/acked-0", "/logs/acked-1"].map(Path::new) {
        disk.write_atomic(slot, &earlier.read(slot).unwrap()).unwrap();
    }
    assert!(matches!(open(&disk, location()), Err(WalError::Corrupt { is_incomplete: true, .. })));
}

#[test]
fn slots_of_an_earlier_release_reveal_an_older_log_with_later_segments() {
    let own = log_of(IDS, 30, 1);
    shorten_slots(&own, SLOTS);
    assert_refused(&own, &log_of(IDS, 25, 1000), "as etcd's log after an import");
}

#[test]
fn a_log_that_was_written_without_syncs_is_not_verified() {
    let disk = log_of(IDS, 5, 30);
    put_log(&disk, &log_of(IDS, 100, 300));
    assert_eq!(open(&disk, location().unverified()).unwrap().last_index(), Index::new(100));
}

#[test]
fn the_segment_of_the_newest_slot_is_never_removed() {
    let disk = log_of(IDS, 5, 30);
    let mut wal = open(&disk, location()).unwrap();
    extend(&mut wal, 100, 300);
    drop(wal);
    assert_eq!(open(&disk.fork(1), location()).unwrap().last_index(), Index::new(105));
    // The older slot proves nothing about removed segments.
    for slot in SLOTS {
        let damaged = disk.fork(1);
        damaged.flip_bit(slot.as_ref(), 100).unwrap();
        assert_eq!(open(&damaged, location()).unwrap().last_index(), Index::new(105), "{slot}");
    }
}

#[test]
fn an_earlier_release_may_continue_a_separate_log() {
    let disk = log_of(IDS, 5, 30);
    let legacy = ["/logs/acked-0", "/logs/acked-1"];
    // It keeps its slots beside the log, and does not know the others.
    let mut wal = open(&disk, LOG.into()).unwrap();
    extend(&mut wal, 100, 300);
    wal.close().unwrap();
    shorten_slots(&disk, legacy);
    for _ in 0..2 {
        assert_eq!(open(&disk, location()).unwrap().last_index(), Index::new(105));
        assert_eq!(disk.read_dir("/logs".as_ref()).unwrap(), ["wal"]);
    }
    assert_refused(&disk, &log_of(IDS, 300, 301), "the slots in the member's directory count again");
}

#[test]
fn another_log_is_refused_if_none_of_its_records_ends_at_the_slot() {
    let own = log_of(IDS, 1, 10);
    assert_refused(&own, &log_of(IDS, 1, 1000), "one long entry");
}

#[test]
fn outdated_slots_admit_only_a_log_that_has_a_later_batch_of_the_store() {
    let disk = log_of(IDS, 5, 30);
    // An earlier release continues the log, and its own slots are lost with its container.
    let mut wal = open(&disk, LOG.into()).unwrap();
    extend(&mut wal, 100, 300);
    wal.close().unwrap();
    Wal::remove_slots(&disk, LOG).unwrap();
    let stopped_at = |index, term| location().stopped_at(LogPosition::new(index, term));
    for at in [location(), stopped_at(5, 2), stopped_at(105, 3), stopped_at(106, 2)] {
        let refused = open(&disk, at.clone()).map(drop);
        assert!(matches!(refused, Err(WalError::Replaced { may_be_outdated: true, .. })), "{at:?}: {refused:?}");
    }
    let of_other_member = disk.fork(1);
    put_log(&of_other_member, &log_of(Metadata { cluster_id: 1, ..IDS }, 105, 300));
    assert!(matches!(open(&of_other_member, stopped_at(105, 2)), Err(WalError::OtherOwner { .. })));

    assert_eq!(open(&disk, stopped_at(105, 2)).unwrap().last_index(), Index::new(105));
    open(&disk, location()).expect("the slots are renewed");
}

#[test]
fn a_batch_of_the_store_does_not_outweigh_the_chain() {
    let disk = log_of(IDS, 5, 30);
    put_log(&disk, &log_of(IDS, 9, 30 + 1));
    let refused = open(&disk, location().stopped_at(LogPosition::new(9, 2))).map(drop);
    assert!(matches!(refused, Err(WalError::Replaced { may_be_outdated: false, .. })), "{refused:?}");
}
