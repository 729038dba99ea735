//! Tables that are much larger than a segment: what their checkpoints cost.

use crate::common;

use std::collections::BTreeMap;
use std::sync::Arc;

use common::{batch, dir, live, put, settle, small, sync};
use dolmen_env::{Disk, Fault, Mono, PowerLoss, SimDisk};
use dolmen_revlog::{Batch, Error, Hint, JobKind, Log, Table, TableOp};
use dolmen_types::{Index, KeyRange, Revision};

const MINUTE: Mono = Mono(60_000_000_000);
/// The size of the frame of [`write`], at most.
const WRITE_BYTES: u64 = 340;

fn open(disk: &SimDisk) -> Result<Log, Error> {
    let (mut log, _) = Log::open(Arc::new(disk.clone()), &dir(), small())?;
    log.remove_orphans()?;
    Ok(log)
}

fn change_leases(log: &mut Log, ids: std::ops::Range<u64>, value: Option<&'static [u8]>) {
    let op =
        |id: u64| TableOp { table: Table::Lease, key: id.to_be_bytes().to_vec().into(), value: value.map(Into::into) };
    log.append(Batch { index: log.index(), tables: ids.map(op).collect(), ..Batch::default() });
}

/// A store whose tables take 25 bytes for each lease.
fn with_leases(disk: &SimDisk, leases: u64) -> Log {
    let mut log = open(disk).unwrap();
    change_leases(&mut log, 0..leases, Some(&[7; 13]));
    sync(&mut log, Mono(0));
    assert_eq!(log.tables().bytes(), leases * 25);
    log
}

fn write(log: &mut Log, main: i64) {
    log.append(batch(main as u64, vec![put(main, 0, "k", &[main as u8; 200])]));
}

fn segments(disk: &SimDisk) -> BTreeMap<String, u64> {
    let names = disk.read_dir(&dir()).unwrap().into_iter().filter(|name| name.ends_with(".seg"));
    names.map(|name| (name.clone(), disk.read(&dir().join(name)).unwrap().len() as u64)).collect()
}

fn revisions(log: &Log) -> Vec<i64> {
    log.reader().view().scan(Revision::default(), i64::MAX).map(|record| record.unwrap().0.main).collect()
}

#[test]
fn the_bytes_of_a_write_do_not_depend_on_the_size_of_the_tables() {
    const WRITES: u64 = 3000;
    let bytes_written = |leases: u64| {
        let disk = SimDisk::new(1);
        let mut log = with_leases(&disk, leases);
        let mut files = BTreeMap::new();
        for main in 2..2 + WRITES as i64 {
            write(&mut log, main);
            while let Some(job) = log.next_job(Mono(main as u64 * 1_000_000), Hint::Normal) {
                let creates_file = job.kind() != JobKind::Write;
                log.finish_job(job.run().unwrap());
                if creates_file {
                    files.extend(segments(&disk));
                }
            }
            assert!(files.values().sum::<u64>() < 2 * WRITES * WRITE_BYTES, "{leases} leases, revision {main}");
        }
        sync(&mut log, MINUTE);
        files.extend(segments(&disk));
        assert!(files.len() > 3, "{leases} leases: segments are still sealed");
        files.values().sum::<u64>() - leases * 25
    };
    let without = bytes_written(0);
    for leases in [100, 400, 2000] {
        let with = bytes_written(leases);
        assert!(with * 4 <= without * 5, "{with} bytes with {leases} leases, {without} without");
    }
}

#[test]
fn a_checkpoint_is_no_backlog_and_has_the_tables_of_its_own_moment() {
    let disk = SimDisk::new(1);
    let mut log = with_leases(&disk, 1000);
    let mut main = 1;
    let seal = loop {
        main += 1;
        write(&mut log, main);
        assert!(log.backlog_bytes() as u64 <= WRITE_BYTES);
        let job = log.next_job(Mono(0), Hint::Sync).unwrap();
        if job.kind() == JobKind::Seal {
            break job;
        }
        log.finish_job(job.run().unwrap());
    };
    let before = log.tables().clone();
    change_leases(&mut log, 300..700, None);
    log.finish_job(seal.run().unwrap());
    assert_eq!(log.durable_index(), Index::new(main as u64 - 1));

    let crashed = disk.fork(2);
    crashed.power_loss(PowerLoss::LoseAll);
    assert_eq!(open(&crashed).unwrap().tables(), &before);

    sync(&mut log, Mono(0));
    let after = log.tables().clone();
    drop(log);
    let log = open(&disk).unwrap();
    assert_eq!((log.tables(), revisions(&log)), (&after, (2..=main).collect()));
}

#[test]
fn a_file_is_sealed_early_only_for_more_garbage_than_a_checkpoint_takes() {
    for (writes, is_sealed) in [(20, false), (200, true)] {
        let disk = SimDisk::new(1);
        let mut log = with_leases(&disk, 1000);
        log.reclaim_eagerly(true);
        let files: Vec<_> = segments(&disk).into_keys().collect();
        (2..=writes).for_each(|main| write(&mut log, main));
        log.append(Batch { index: log.index(), compact: Some(writes), ..Batch::default() });
        log.mark_dead(&(2..writes).map(|main| Revision::new(main, 0)).collect::<Vec<_>>());
        live(&mut log, Mono(0), MINUTE).unwrap();
        assert_eq!(segments(&disk).into_keys().ne(files), is_sealed, "{writes} writes");
        assert_eq!(revisions(&log) == [writes], is_sealed);
    }
}

#[test]
fn the_space_of_tables_that_have_shrunk_is_freed() {
    let disk = SimDisk::new(1);
    let mut log = with_leases(&disk, 2000);
    write(&mut log, 2);
    change_leases(&mut log, 0..2000, None);
    write(&mut log, 3);
    live(&mut log, Mono(0), MINUTE).unwrap();
    assert!(disk.used_bytes() < 2000, "{:?}", segments(&disk));
    assert_eq!(revisions(&log), [2, 3]);
}

/// A store as releases up to 0.4.0 left it: each write has a segment of its own, with a checkpoint of 10,000 bytes.
fn grown(writes: i64) -> SimDisk {
    let disk = SimDisk::new(1);
    let mut log = with_leases(&disk, 400);
    // A purge without an end seals every file that has a record. Its first rewrite is never run, so no other begins.
    for main in 2..2 + writes {
        write(&mut log, main);
        if main == 2 {
            log.purge(KeyRange::Single("other".into()), i64::MAX);
        }
        while let Some(job) = log.next_job(Mono(0), Hint::Sync) {
            if job.kind() != JobKind::Reclaim {
                log.finish_job(job.run().unwrap());
            }
        }
    }
    log.close().unwrap();
    assert!(segments(&disk).values().filter(|len| **len > 10_000).count() > writes as usize);
    disk
}

#[test]
fn old_checkpoints_are_reclaimed_without_a_compaction_even_on_a_nearly_full_disk() {
    let disk = grown(40);
    disk.set_capacity(Some(disk.used_bytes() + 8000));
    let mut log = open(&disk).unwrap();
    let tables = log.tables().clone();
    live(&mut log, Mono(0), MINUTE).unwrap();
    assert!(disk.used_bytes() < tables.bytes() + 40 * WRITE_BYTES + 1000, "{:?}", segments(&disk));
    assert_eq!(log.next_due(), None);
    drop(log);
    let log = open(&disk).unwrap();
    assert_eq!((log.tables(), revisions(&log)), (&tables, (2..42).collect()));
}

#[test]
fn a_crash_while_old_checkpoints_are_reclaimed_loses_nothing() {
    let grown = grown(15);
    let tables = open(&grown.fork(0)).unwrap().tables().clone();
    for calls in 0.. {
        let disk = grown.fork(calls);
        disk.inject(Fault::CrashAfter { calls });
        if open(&disk).and_then(|mut log| live(&mut log, Mono(0), MINUTE)).is_ok() {
            assert!(calls > 50);
            break;
        }
        disk.power_loss(PowerLoss::ALL[calls as usize % PowerLoss::ALL.len()]);
        let mut log = open(&disk).unwrap();
        write(&mut log, 17);
        settle(&mut log, Mono(0), Hint::Sync);
        live(&mut log, Mono(0), MINUTE).unwrap();
        assert_eq!((log.tables(), revisions(&log)), (&tables, (2..=17).collect()), "call {calls}");
        assert!(disk.used_bytes() < 2 * tables.bytes(), "call {calls}: {:?}", segments(&disk));
    }
}

#[test]
fn a_table_is_found_by_the_name_of_its_bucket() {
    for table in Table::ALL {
        assert_eq!(Table::from_name(table.name().as_bytes()), Some(table));
    }
    assert_eq!(Table::from_name(b"key"), None);
}
