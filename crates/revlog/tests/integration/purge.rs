//! A purge that runs after later compactions.

use std::sync::Arc;

use dolmen_env::{Disk, Mono, SimDisk};
use dolmen_revlog::{Batch, Hint, Job, JobKind, Log, NewRecord, Options, Tables};
use dolmen_types::{Index, KeyRange, Revision, Term};

use crate::common::{batch, dead, dir, live, put, settle, small, tombstone};

/// The revision of the purge, and that of the compaction after it.
const PURGE: i64 = 50;
const LATER: i64 = 90;

fn version(main: i64, key: &str, create: i64, version: i64) -> NewRecord {
    NewRecord { create, version, ..put(main, 0, key, &[7; 120]) }
}

/// Each record, and whether it outlasts the purge.
fn records() -> Vec<(NewRecord, bool)> {
    let mut records = vec![
        (version(2, "s/updated", 2, 1), false),
        (version(30, "s/updated", 2, 2), true),
        (version(60, "s/updated", 2, 3), true),
        (version(3, "s/deleted", 3, 1), false),
        (version(31, "s/deleted", 3, 2), true),
        (tombstone(61, 0, "s/deleted"), true),
        (version(4, "s/unchanged", 4, 1), false),
        (version(32, "s/unchanged", 4, 2), true),
        (version(5, "s/recreated", 5, 1), false),
        (tombstone(33, 0, "s/recreated"), false),
        (version(62, "s/recreated", 62, 1), true),
        (tombstone(63, 0, "s/recreated"), true),
        // The value that was current at the purge has been thinned out.
        (version(6, "s/thinned", 6, 1), false),
        (version(64, "s/thinned", 6, 3), true),
        // One source of a backfill had purged the deletion, and another still had the value.
        (version(7, "s/copied", 7, 1), false),
        (version(65, "s/copied", 65, 1), true),
        (tombstone(66, 0, "s/copied"), true),
    ];
    let others = (10..30).chain(35..58).chain(70..=LATER);
    records.extend(others.map(|main| (version(main, "other", 10, main), true)));
    records.sort_by_key(|(record, _)| record.rev);
    records
}

fn open(disk: &SimDisk) -> Log {
    Log::open(Arc::new(disk.clone()), &dir(), Options { history_bytes: 1 << 20, ..small() }).unwrap().0
}

fn filled(disk: &SimDisk) -> Log {
    let mut log = open(disk);
    for (record, _) in records() {
        log.append(batch(record.rev.main as u64, vec![record]));
        settle(&mut log, Mono(0), Hint::Normal);
    }
    compact(&mut log, PURGE);
    log
}

fn compact(log: &mut Log, main: i64) {
    log.append(Batch { compact: Some(main), ..batch(100 + main as u64, Vec::new()) });
    let all = records().into_iter().map(|(record, _)| (record.rev, record.tombstone, record.key));
    log.mark_dead(&dead(all, main));
}

fn purge(log: &mut Log) {
    log.purge(KeyRange::parse("s/".into(), "s0".into()), PURGE);
}

fn finish(log: &mut Log) -> Vec<Revision> {
    live(log, Mono(0), Mono::from_millis(60_000)).unwrap();
    assert!(!log.is_purging());
    log.reader().view().metas(Revision::default(), i64::MAX).map(|entry| entry.rev).collect()
}

fn kept() -> Vec<Revision> {
    records().into_iter().filter(|(_, is_kept)| *is_kept).map(|(record, _)| record.rev).collect()
}

#[test]
fn a_late_or_repeated_purge_spares_exactly_the_values_that_were_current() {
    let mut log = filled(&SimDisk::new(1));
    compact(&mut log, LATER);
    for _ in 0..2 {
        purge(&mut log);
        assert_eq!(finish(&mut log), kept());
    }
}

#[test]
fn a_value_that_dies_during_a_purge_is_spared() {
    for jobs in 0..12 {
        let mut log = filled(&SimDisk::new(1));
        purge(&mut log);
        for second in 0..jobs {
            if let Some(job) = log.next_job(Mono::from_millis(second), Hint::Sync) {
                log.finish_job(job.run().unwrap());
            }
        }
        compact(&mut log, LATER);
        let left = finish(&mut log);
        assert!(kept().iter().all(|rev| left.contains(rev)), "after {jobs} jobs: {left:?}");
        assert!([2, 3, 4, 5, 33].iter().all(|main| !left.contains(&Revision::new(*main, 0))), "after {jobs} jobs");
    }
}

#[test]
fn a_purge_removes_the_part_of_a_batch_that_a_crash_has_left() {
    let disk = SimDisk::new(1);
    let (mut log, secret) = (open(&disk), put(3, 0, "s/key", b"a secret"));
    let is_stored = || {
        let mut files = disk.read_dir(&dir()).unwrap().into_iter().map(|name| disk.read(&dir().join(name)).unwrap());
        files.any(|file| file.windows(8).any(|bytes| bytes == b"a secret"))
    };
    log.append(batch(1, vec![put(2, 0, "other", b"stays")]));
    log.append_part(std::slice::from_ref(&secret));
    for sub in 1..40 {
        log.append_part(&[put(3, sub, "filler", &[7; 120])]);
        settle(&mut log, Mono(0), Hint::Sync);
    }
    drop(log);
    let mut log = open(&disk);
    log.remove_orphans().unwrap();
    assert!(log.last_revision() == Some(Revision::new(2, 0)) && is_stored());

    log.append(Batch { compact: Some(4), ..batch(2, vec![secret, version(4, "s/key", 3, 2)]) });
    log.mark_dead(&[Revision::new(3, 0)]);
    log.purge(KeyRange::Single("s/key".into()), 4);
    assert_eq!(finish(&mut log), [2, 4].map(|main| Revision::new(main, 0)));
    assert!(!is_stored());
}

#[test]
fn a_purge_removes_nothing_before_the_batch_that_records_it_is_durable() {
    let disk = SimDisk::new(1);
    let mut log = filled(&disk);
    settle(&mut log, Mono(0), Hint::Sync);
    let before = log.index();
    log.append(batch(before.get() + 1, Vec::new()));
    purge(&mut log);
    live(&mut log, Mono(0), Mono(small().sync_interval / 2)).unwrap();
    drop(log);
    let log = open(&disk);
    assert_eq!(
        (log.index(), log.reader().view().metas(Revision::default(), i64::MAX).count()),
        (before, records().len())
    );
}

#[test]
fn a_purge_wakes_an_idle_log() {
    let mut log = filled(&SimDisk::new(1));
    finish(&mut log);
    assert_eq!(log.next_due(), None);
    purge(&mut log);
    assert_eq!(log.next_due(), Some(Mono(0)));
}

/// Requests a purge that finds nothing, and returns its job for the first segment.
fn first_job_of_a_purge(log: &mut Log, now: Mono) -> Job {
    log.purge(KeyRange::Single("absent".into()), PURGE);
    loop {
        let job = log.next_job(now, Hint::Sync).expect("the purge has a segment to check");
        if job.kind() == JobKind::Reclaim {
            return job;
        }
        log.finish_job(job.run().unwrap());
    }
}

#[test]
fn a_result_from_before_an_install_does_not_advance_a_later_purge() {
    let mut log = filled(&SimDisk::new(1));
    finish(&mut log);
    let now = Mono::from_millis(100_000);
    let outdated = first_job_of_a_purge(&mut log, now).run().unwrap();
    let mut builder = log.replace();
    records().into_iter().for_each(|(record, _)| builder.push(record).unwrap());
    let replacement = builder.finish(Tables::default(), Index::new(500), Term::new(2), Some(PURGE)).unwrap();
    drop(log.install(replacement).unwrap());

    let running = first_job_of_a_purge(&mut log, now);
    log.finish_job(outdated);
    while let Some(job) = log.next_job(now, Hint::Sync) {
        assert_ne!(job.kind(), JobKind::Reclaim, "the first segment is not done");
        log.finish_job(job.run().unwrap());
    }
    log.finish_job(running.run().unwrap());
    live(&mut log, now, Mono(u64::MAX)).unwrap();
    assert!(!log.is_purging());
}
