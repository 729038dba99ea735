//! Damaged files: every change either causes an error that names the file, or affects no data that is read.

use crate::common;

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use common::{batch, dir, put, settle, small, sync, tombstone};
use dolmen_env::{Disk, Mono, OpenMode, RealDisk, Rng, SimDisk};
use dolmen_revlog::{Batch, Error, Hint, Log, NewRecord, RecordMeta, Table, TableOp, Take};
use dolmen_types::{Index, KeyRange, Revision, Term};

/// Reads all records together, which must have the same results as one by one.
fn read_together(log: &Log, metas: &[RecordMeta], what: &str) {
    let view = log.reader().view();
    let revs: Vec<Revision> = metas.iter().map(|meta| meta.rev).collect();
    let (mut at, mut bytes) = (0, 0);
    while at < revs.len() {
        bytes = (bytes * 3 + 1) % 700;
        match view.read_first(&revs[at..], Take::new(bytes, false)) {
            Ok(read) => {
                assert!(!read.is_empty(), "{what}: {:?} is lost", revs[at]);
                let but_last: usize = read[..read.len() - 1].iter().map(Bytes::len).sum();
                assert!(but_last < bytes.max(1), "{what}: {but_last} bytes of {bytes}");
                for (payload, rev) in read.iter().zip(&revs[at..]) {
                    assert_eq!(view.get(*rev).ok().flatten().as_ref(), Some(payload), "{what}: {rev:?}");
                }
                at += read.len();
            }
            Err(error) => {
                assert!(matches!(error, Error::Record { revision, .. } if revision == revs[at]), "{what}: {error}");
                assert!(view.get(revs[at]).is_err(), "{what}: {error}");
                at += 1;
            }
        }
    }
    let missing =
        [revs.last().copied().unwrap_or_default(), Revision::new(i64::MAX, 0)].map(|rev| Revision::new(rev.main, 7));
    assert!(missing.iter().all(|rev| view.read_first(&[*rev], Take::new(9, true)).is_ok_and(|read| read.is_empty())));
}

struct Made {
    disk: SimDisk,
    records: Vec<NewRecord>,
    index: u64,
}

fn open(disk: &SimDisk) -> Result<(Log, dolmen_revlog::Recovered), Error> {
    let (mut log, recovered) = Log::open(Arc::new(disk.clone()), &dir(), small())?;
    log.remove_orphans()?;
    Ok((log, recovered))
}

/// A store with two kinds of sealed segments, a marked record that is kept, and an active file of several frames.
fn make() -> Made {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let mut records = Vec::new();
    let mut index = 0;
    let mut append = |log: &mut Log, records: &mut Vec<NewRecord>, new: Vec<NewRecord>, compact| {
        index += 1;
        records.extend(new.iter().cloned());
        let value = Some(Bytes::from(vec![index as u8; 9]));
        let tables = vec![TableOp { table: Table::Lease, key: Bytes::from_static(b"lease"), value }];
        log.append(Batch { index: Index::new(index), term: Term::new(2), records: new, tables, compact });
        sync(log, Mono(0));
        index
    };
    for main in 2..60 {
        let key = format!("key/{}", main % 7);
        let record = if main % 9 == 0 { tombstone(main, 0, &key) } else { put(main, 0, &key, &[main as u8; 90]) };
        append(&mut log, &mut records, vec![record], None);
    }
    append(&mut log, &mut records, vec![], Some(30));
    let history = records.iter().map(|record| (record.rev, record.tombstone, record.key.clone()));
    log.mark_dead(&common::dead(history, 30));
    settle(&mut log, Mono(1 << 40), Hint::Normal);
    for main in 60..93 {
        append(&mut log, &mut records, vec![put(main, 0, "k", &[1; 90]), put(main, 1, "l", &[2; 30])], None);
    }
    let mut index = append(&mut log, &mut records, vec![put(93, 0, "m", b"last")], None);
    index = index.max(log.index().get());
    let kept: Vec<_> = log.reader().view().metas(Revision::default(), i64::MAX).map(|entry| entry.rev).collect();
    records.retain(|record| kept.contains(&record.rev));
    drop(log);
    Made { disk, records, index }
}

impl Made {
    fn files(&self) -> Vec<(String, u64)> {
        let names = self.disk.read_dir(&dir()).unwrap();
        let names = names.into_iter().filter(|name| name.ends_with(".seg") || name == "MANIFEST");
        names
            .map(|name| (name.clone(), self.disk.open(&dir().join(name), OpenMode::Read).unwrap().len().unwrap()))
            .collect()
    }

    /// The active file is the one that opening rewrites.
    fn active(&self) -> String {
        let names = |disk: &SimDisk| disk.read_dir(&dir()).unwrap();
        let fork = self.disk.fork(0);
        drop(open(&fork).unwrap());
        let after = names(&fork);
        names(&self.disk).into_iter().find(|name| !after.contains(name)).expect("the tail is copied at open")
    }

    /// Opens a damaged disk and compares all that can be read. Returns whether there was an error.
    fn judge(&self, disk: &SimDisk, active: bool, what: &str) -> bool {
        let (log, recovered) = match open(disk) {
            Ok(opened) => opened,
            Err(error) => {
                let known = matches!(
                    error,
                    Error::Corrupt { .. } | Error::Version { .. } | Error::Foreign { .. } | Error::Missing { .. }
                );
                assert!(known && error.to_string().contains("store/"), "{what}: {error}");
                return true;
            }
        };
        if !active {
            assert_eq!(recovered.index, Index::new(self.index), "{what}");
        }
        let metas: Result<Vec<RecordMeta>, Error> = recovered.records.collect();
        let metas = metas.unwrap_or_else(|e| panic!("{what}: {e}"));
        let mut refused = false;
        let expected = self.records.iter().filter(|record| metas.iter().any(|meta| meta.rev == record.rev));
        let expected: Vec<_> = expected.collect();
        assert_eq!(expected.len(), metas.len(), "{what}: a record that never was");
        let lost = self.records.len() - metas.len() - self.dead(&metas);
        assert!(active || lost == 0, "{what}: {lost} records lost");
        for (meta, record) in metas.iter().zip(expected) {
            assert_eq!((&meta.key, meta.create, meta.lease), (&record.key, record.create, record.lease), "{what}");
            match log.reader().get(meta.rev) {
                Ok(payload) => assert_eq!(payload.as_ref(), Some(&record.payload), "{what}"),
                Err(Error::Record { revision, .. }) => {
                    assert_eq!(revision, meta.rev);
                    refused = true;
                }
                Err(error) => panic!("{what}: {error}"),
            }
        }
        read_together(&log, &metas, what);
        common::check_lookup(&log.reader().view(), &KeyRange::Single("key/3".into()), 0, i64::MAX);
        // Opening does not read the key directories.
        refused || log.reader().verify(Revision::default(), u64::MAX).damaged.iter().any(|damaged| damaged.footer)
    }

    /// Records kept on disk that opening leaves out because they were dead.
    fn dead(&self, metas: &[RecordMeta]) -> usize {
        let (_, recovered) = open(&self.disk.fork(0)).unwrap();
        let _ = metas;
        self.records.len() - recovered.records.count()
    }
}

#[test]
fn every_flipped_bit_is_refused_or_harmless() {
    let made = make();
    let active = made.active();
    let files = made.files();
    assert!(files.len() >= 5, "{files:?}");
    let mut rng = Rng::new(3);
    let (mut refused, mut tried) = (0, 0);
    for (name, len) in files {
        // The whole MANIFEST, the start and end of every file, and a sample of the rest.
        let whole = name == "MANIFEST";
        for bit in 0..len * 8 {
            let byte = bit / 8;
            if !whole && byte > 40 && byte + 160 < len && rng.below(40) != 0 {
                continue;
            }
            let fork = made.disk.fork(bit);
            fork.flip_bit(&dir().join(&name), bit).unwrap();
            let found = made.judge(&fork, name == active, &format!("{name} bit {bit}"));
            assert!(found || !whole, "MANIFEST bit {bit}");
            refused += u64::from(found);
            tried += 1;
        }
    }
    assert!(refused * 10 > tried * 8, "{refused} of {tried}");
}

#[test]
fn every_truncation_is_refused_or_recovers_an_earlier_state() {
    let made = make();
    let active = made.active();
    for (name, len) in made.files() {
        for cut in 0..len {
            if cut % 7 != 0 && cut + 200 < len && cut > 200 {
                continue;
            }
            let fork = made.disk.fork(cut);
            let path = dir().join(&name);
            let file = fork.open(&path, OpenMode::ReadWrite).unwrap();
            file.set_len(cut).unwrap();
            file.sync_data().unwrap();
            drop(file);
            let refused = made.judge(&fork, name == active, &format!("{name} cut to {cut}"));
            assert!(refused || name == active, "{name} cut to {cut} was not noticed");
        }
    }
}

#[test]
fn a_durable_frame_that_is_broken_is_damage_and_not_a_torn_end() {
    let made = make();
    let name = made.active();
    let len = made.files().into_iter().find(|(file, _)| *file == name).unwrap().1;
    let path = dir().join(&name);
    let bytes = made.disk.read(&path).unwrap();
    let frames: Vec<usize> = (0..bytes.len() - 3).filter(|at| bytes[*at..*at + 4] == *b"DLF2").collect();
    assert!(frames.len() > 3 && len as usize == bytes.len());
    for at in &frames[..frames.len() - 1] {
        for inside in [0, 5, 20, 60, 90] {
            let fork = made.disk.fork(0);
            fork.flip_bit(&path, (*at as u64 + inside) * 8).unwrap();
            let error = open(&fork).map(drop).unwrap_err();
            let Error::Corrupt { file, offset, .. } = &error else { panic!("{error}") };
            assert_eq!((file, *offset), (&path, *at as u64));
        }
    }
    // No later frame proves that the last one was durable: it counts as torn, and the raft log has its entries.
    let fork = made.disk.fork(0);
    fork.flip_bit(&path, (*frames.last().unwrap() as u64 + 90) * 8).unwrap();
    let (log, recovered) = open(&fork).unwrap();
    assert_eq!(recovered.index, Index::new(made.index - 1));
    assert_eq!(log.reader().get(Revision::new(93, 0)).unwrap(), None);
}

#[test]
fn a_value_that_looks_like_a_later_frame_does_not_prevent_recovery() {
    let made = make();
    let bytes = made.disk.read(&dir().join(made.active())).unwrap();
    let last = (0..bytes.len() - 3).rfind(|at| bytes[*at..*at + 4] == *b"DLF2").unwrap();
    // A client that knows the format writes a value with a valid frame header, which claims that many frames are
    // durable.
    let disk = made.disk.fork(0);
    let (mut log, _) = open(&disk).unwrap();
    let mut forged = bytes[last..last + 104].to_vec();
    forged[16..24].copy_from_slice(&u64::MAX.to_le_bytes());
    forged[56..64].copy_from_slice(&u64::MAX.to_le_bytes());
    let crc = crc32c::crc32c(&forged[8..]);
    forged[4..8].copy_from_slice(&crc.to_le_bytes());
    log.append(batch(made.index + 1, vec![put(94, 0, "x", &forged)]));
    sync(&mut log, Mono(0));
    drop(log);
    let name = disk.read_dir(&dir()).unwrap().into_iter().rfind(|name| name.ends_with(".seg")).unwrap();
    let path = dir().join(name);
    let bytes = disk.read(&path).unwrap();
    let forged_at = (0..bytes.len() - 3).rfind(|at| bytes[*at..*at + 4] == *b"DLF2").unwrap();
    disk.flip_bit(&path, (forged_at as u64 - 8) * 8).unwrap();
    assert_eq!(open(&disk).unwrap().1.index, Index::new(made.index));
}

fn refused(disk: &SimDisk) -> Error {
    open(disk).map(drop).unwrap_err()
}

#[test]
fn errors_name_missing_foreign_and_locked_files() {
    let made = make();
    for (name, _) in made.files() {
        let fork = made.disk.fork(0);
        fork.remove_file(&dir().join(&name)).unwrap();
        let error = refused(&fork);
        assert!(matches!(&error, Error::Missing { file } if file.ends_with(&name)), "{name}: {error}");

        let fork = made.disk.fork(0);
        fork.write_atomic(&dir().join(&name), &[b'x'; 5000]).unwrap();
        let error = refused(&fork);
        assert!(error.to_string().contains(&name), "{name}: {error}");
    }
    let sealed: Vec<PathBuf> =
        made.files().into_iter().map(|(name, _)| dir().join(name)).filter(|path| path.extension().is_some()).collect();
    let fork = made.disk.fork(0);
    fork.write_atomic(&sealed[1], &made.disk.read(&sealed[0]).unwrap()).unwrap();
    assert!(matches!(refused(&fork), Error::Corrupt { .. }), "one segment in the place of another");
    let held = open(&made.disk).unwrap();
    assert!(matches!(refused(&made.disk), Error::Locked { .. }));
    drop(held);
    open(&made.disk).unwrap();
}

#[test]
fn reclaim_leaves_a_damaged_segment_alone_and_says_so() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    for main in 2..80 {
        log.append(batch(main as u64, vec![put(main, 0, "key", &[7; 100])]));
    }
    log.append(Batch { index: Index::new(100), term: Term::new(1), compact: Some(79), ..Batch::default() });
    sync(&mut log, Mono(0));
    drop(log);
    let name = disk.read_dir(&dir()).unwrap().into_iter().find(|name| name.ends_with(".seg")).unwrap();
    disk.flip_bit(&dir().join(&name), 300 * 8).unwrap();
    let (mut log, _) = open(&disk).unwrap();
    // Every other record dies, so that the damaged one would have to be copied.
    let dead: Vec<_> = (2..80).filter(|main| main % 2 == 1).map(|main| Revision::new(main, 0)).collect();
    log.mark_dead(&dead);
    let before = disk.used_bytes();
    settle(&mut log, Mono(1 << 40), Hint::Reclaim);
    let damaged = log.reader().damaged();
    assert!(damaged.len() == 1 && damaged[0].to_string().contains(&name));
    assert!(disk.exists(&dir().join(&name)).unwrap());
    assert!(disk.used_bytes() < before * 3 / 4, "{} of {before}", disk.used_bytes());
    assert!(matches!(log.reader().get(Revision::new(2, 0)), Err(Error::Record { .. })));
    for main in 40..80 {
        assert_eq!(log.reader().get(Revision::new(main, 0)).unwrap().is_some(), main % 2 == 0, "{main}");
    }
}

/// The last batch moved the compact revision, and reclaim dropped the superseded records. If that batch were treated as
/// a torn tail, the store would return to a state whose records are gone.
#[test]
fn a_reclaim_proves_that_its_compaction_was_durable() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    for main in 2..60 {
        log.append(batch(main as u64, vec![put(main, 0, "k", &[1; 90])]));
        sync(&mut log, Mono(0));
    }
    log.append(Batch { index: Index::new(60), term: Term::new(1), compact: Some(20), ..Batch::default() });
    sync(&mut log, Mono(0));
    let segments = |disk: &SimDisk| {
        let names = disk.read_dir(&dir()).unwrap();
        names.into_iter().filter(|name| name.ends_with(".seg")).collect::<Vec<_>>()
    };
    let active = segments(&disk).pop().unwrap();
    let records = |log: &Log| log.reader().view().metas(Revision::default(), i64::MAX).count();
    let before = records(&log);
    log.mark_dead(&(2..20).map(|main| Revision::new(main, 0)).collect::<Vec<_>>());
    settle(&mut log, Mono(1), Hint::Normal);
    assert!(records(&log) < before, "something was reclaimed");
    drop(log);
    let path = dir().join(active);
    let bytes = disk.read(&path).unwrap();
    let last = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    disk.flip_bit(&path, last as u64 * 8).unwrap();
    assert!(matches!(open(&disk), Err(Error::Corrupt { .. })));
}

/// What `verify` finds in a store, a few bytes at a time.
fn verify(log: &Log) -> Vec<Revision> {
    let (mut found, mut next) = (Vec::new(), Some(Revision::default()));
    while let Some(from) = next {
        let verified = log.reader().verify(from, 200);
        assert!(verified.bytes < 3000, "a slice is a slice: {}", verified.bytes);
        found.extend(verified.damaged.iter().map(|damaged| damaged.revision));
        assert!(verified.next.is_none_or(|next| next > from));
        next = verified.next;
    }
    found
}

#[test]
fn damaged_records_are_found_and_repaired_from_their_original_payloads() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let record = |main: i64| match main % 5 {
        0 => tombstone(main, 0, "key"),
        _ => put(main, 0, "key", &[main as u8; 100]),
    };
    for main in 2..80 {
        log.append(batch(main as u64, vec![record(main)]));
        sync(&mut log, Mono(0));
    }
    assert_eq!(verify(&log), []);
    drop(log);
    // One byte of the payload of each: a put, a tombstone, and one that is about to die.
    let lost = [9, 10, 12].map(|main| Revision::new(main, 0));
    let files: Vec<_> = disk.read_dir(&dir()).unwrap().into_iter().filter(|name| name.ends_with(".seg")).collect();
    let flip = |payload: &[u8]| {
        for path in files.iter().map(|name| dir().join(name)) {
            let bytes = disk.read(&path).unwrap();
            if let Some(at) = bytes.windows(payload.len()).position(|part| part == payload) {
                disk.flip_bit(&path, (at + payload.len() - 1) as u64 * 8).unwrap();
                return;
            }
        }
        panic!("no file holds it");
    };
    flip(&record(9).payload);
    flip(&record(12).payload);
    // A tombstone's payload is its key, which occurs many times in the file: the head before it identifies the record.
    let head = [&[3_u8, 10, 0][..], &[0, 0, 0, 3, 5], &record(10).payload].concat();
    flip(&head);
    let (mut log, _) = open(&disk).unwrap();
    assert_eq!(verify(&log), lost);
    assert_eq!(log.reader().damaged_in_segment(lost[1]), lost);

    // A repair of only some records, or with a wrong payload, changes nothing.
    let payload = |main: i64| Some(record(main).payload);
    log.repair([(lost[0], payload(9))]);
    settle(&mut log, Mono(1 << 40), Hint::Normal);
    log.repair([(lost[0], payload(14)), (lost[1], payload(10)), (lost[2], payload(12))]);
    settle(&mut log, Mono(2 << 40), Hint::Normal);
    assert_eq!(verify(&log).len(), 3);

    let view = log.reader().view();
    log.repair([(lost[0], payload(9)), (lost[1], payload(10)), (lost[2], payload(12))]);
    settle(&mut log, Mono(3 << 40), Hint::Normal);
    assert_eq!((verify(&log).len(), log.reader().damaged().len()), (0, 0));
    assert!(view.get(lost[0]).is_err(), "a view sees what it saw");
    drop(view);
    drop(log);
    let (log, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.records.count(), 78);
    for main in 2..80 {
        assert_eq!(log.reader().get(Revision::new(main, 0)).unwrap(), payload(main), "{main}");
    }
}

#[test]
fn losing_a_history_record_drops_the_history() {
    let disk = SimDisk::new(1);
    let options = dolmen_revlog::Options { history_bytes: 1 << 20, ..small() };
    let open = || Log::open(Arc::new(disk.clone()), &dir(), options.clone()).unwrap().0;
    let mut log = open();
    for main in 2..80 {
        log.append(batch(main as u64, vec![put(main, 0, "key", &[main as u8; 100])]));
        sync(&mut log, Mono(0));
    }
    log.append(Batch { index: Index::new(100), term: Term::new(1), compact: Some(79), ..Batch::default() });
    sync(&mut log, Mono(0));
    drop(log);
    let name = disk.read_dir(&dir()).unwrap().into_iter().find(|name| name.ends_with(".seg")).unwrap();
    disk.flip_bit(&dir().join(name), 300 * 8).unwrap();
    let mut log = open();
    log.mark_dead(&(2..79).map(|main| Revision::new(main, 0)).collect::<Vec<_>>());
    let lost = verify(&log);
    assert_eq!(lost.len(), 1);
    log.repair([(lost[0], None)]);
    settle(&mut log, Mono(1 << 40), Hint::Normal);
    assert_eq!(verify(&log), []);
    assert_eq!(log.reader().get(lost[0]).unwrap(), None);
    // A history with a missing record could show a key that was deleted.
    assert_eq!(log.history_floor(), 79);
    assert!(log.reader().get(Revision::new(79, 0)).unwrap().is_some(), "the present is whole");
}

/// As [`settle`], for a segment that stays damaged: a purge waits for its repair, and so never ends.
fn settle_but_for(log: &mut Log, damaged: usize) {
    settle(log, Mono(1 << 40), Hint::Normal);
    assert_eq!(log.reader().damaged().len(), damaged);
}

/// Uses the real disk, where a mapped file can change while the store is open.
#[test]
fn footer_damage_in_an_open_store_loses_no_record() {
    let root = std::env::temp_dir().join(format!("dolmen-revlog-footers-{}", std::process::id()));
    let _ = RealDisk.remove_dir_all(&root);
    let options = dolmen_revlog::Options { segment_bytes: 30_000, history_bytes: 1 << 20, ..small() };
    let open = || Log::open(Arc::new(RealDisk), &root.join("store"), options.clone()).unwrap();
    let mut log = open().0;
    // Mostly history: nine of ten records die.
    let is_live = |main: i64| main % 10 == 0 || main >= 900;
    for main in 2..1000 {
        let key = if is_live(main) { format!("live/{main}") } else { "hot".to_owned() };
        log.append(batch(main as u64, vec![put(main, 0, &key, &[main as u8; 60])]));
        if main % 50 == 0 {
            sync(&mut log, Mono(0));
        }
    }
    log.append(Batch { index: Index::new(1000), term: Term::new(1), compact: Some(899), ..Batch::default() });
    let dead: Vec<_> = (2..1000).filter(|main| !is_live(*main)).map(|main| Revision::new(main, 0)).collect();
    log.mark_dead(&dead);
    settle(&mut log, Mono(1), Hint::Sync);
    let same = |log: &Log| {
        let (reader, view) = (log.reader(), log.reader().view());
        assert!((2..1000).all(|main| matches!(reader.get(Revision::new(main, 0)), Ok(Some(_)))));
        assert_eq!(view.metas(Revision::default(), i64::MAX).count(), 998);
        assert_eq!(log.history_floor(), 0);
    };
    same(&log);
    let files: Vec<_> = RealDisk.read_dir(&root.join("store")).unwrap();
    let sealed = files.iter().filter_map(|name| {
        let path = root.join("store").join(name);
        let bytes = RealDisk.read(&path).unwrap();
        let trailer = bytes.len().checked_sub(40).filter(|at| bytes[at + 32..] == *b"DOLMENED")?;
        Some((path, u64::from_le_bytes(bytes[trailer..trailer + 8].try_into().unwrap()), trailer as u64))
    });
    let sealed: Vec<_> = sealed.collect();
    assert!(sealed.len() > 2);
    for (path, footer, end) in &sealed {
        let file = RealDisk.open(path, OpenMode::ReadWrite).unwrap();
        file.write_all_at(&[0xff; 512], footer + (end - footer) / 3).unwrap();
    }
    same(&log);
    let damaged = log.reader().verify(Revision::default(), u64::MAX).damaged;
    assert!(damaged.len() == sealed.len() && damaged.iter().all(|damaged| damaged.footer));
    // Keys are read from footers: a damaged footer must yield no key rather than a wrong one.
    assert!(log.reader().view().records(0, 1000).any(|record| matches!(record, Err(Error::Corrupt { .. }))));
    log.repair(damaged.iter().map(|damaged| (damaged.revision, None)));
    settle(&mut log, Mono(1 << 40), Hint::Normal);
    assert_eq!(log.reader().verify(Revision::default(), u64::MAX).damaged.len(), 0);
    same(&log);
    drop(log);
    let log = open().0;
    assert_eq!(log.reader().view().records(0, 1000).filter(Result::is_ok).count(), 998);
    same(&log);
    drop(log);
    RealDisk.remove_dir_all(&root).unwrap();
}

/// Losing a tombstone would make a deleted key reappear.
#[test]
fn a_rewrite_leaves_out_no_damaged_record_unless_the_history_goes_with_it() {
    let disk = SimDisk::new(1);
    let options = dolmen_revlog::Options { history_bytes: 1 << 20, ..small() };
    let open = || Log::open(Arc::new(disk.clone()), &dir(), options.clone()).unwrap().0;
    let mut log = open();
    let record = |main: i64| if main == 9 { tombstone(main, 0, "gone") } else { put(main, 0, "key", &[7; 100]) };
    for main in 2..80 {
        log.append(batch(main as u64, vec![record(main)]));
        sync(&mut log, Mono(0));
    }
    log.append(Batch { index: Index::new(100), term: Term::new(1), compact: Some(79), ..Batch::default() });
    sync(&mut log, Mono(0));
    drop(log);
    let name = disk.read_dir(&dir()).unwrap().into_iter().find(|name| name.ends_with(".seg")).unwrap();
    let bytes = disk.read(&dir().join(&name)).unwrap();
    let payload = record(9).payload;
    let at = bytes.windows(payload.len()).position(|part| part == payload).unwrap();
    disk.flip_bit(&dir().join(&name), (at + payload.len() - 1) as u64 * 8).unwrap();

    let lost = Revision::new(9, 0);
    for repair in [Some(payload), None] {
        let disk = disk.fork(0);
        let mut log = Log::open(Arc::new(disk.clone()), &dir(), options.clone()).unwrap().0;
        log.mark_dead(&(2..79).map(|main| Revision::new(main, 0)).collect::<Vec<_>>());
        log.purge(KeyRange::Single("key".into()), 20);
        settle_but_for(&mut log, 1);
        assert!(log.is_purging() && log.history_floor() == 0);
        let is_there = |log: &Log| log.reader().view().metas(lost, 9).next().is_some();
        assert!(is_there(&log), "it is damaged, and known");
        let was_repaired = repair.is_some();
        log.repair([(lost, repair)]);
        settle_but_for(&mut log, 0);
        assert!(!log.is_purging());
        let floor = if was_repaired { 0 } else { 79 };
        assert_eq!((is_there(&log), log.history_floor()), (was_repaired, floor));
        drop(log);
        let log = Log::open(Arc::new(disk), &dir(), options.clone()).unwrap().0;
        assert_eq!(log.history_floor(), floor);
    }
}

/// Pages beyond the end of a truncated file fault like those of a bad sector.
#[test]
fn pages_that_cannot_be_read_are_damage() {
    let root = std::env::temp_dir().join(format!("dolmen-revlog-unreadable-{}", std::process::id()));
    let _ = RealDisk.remove_dir_all(&root);
    let options = dolmen_revlog::Options { segment_bytes: 200_000, part_bytes: 1 << 20, ..small() };
    let open = || Log::open(Arc::new(RealDisk), &root, options.clone()).unwrap().0;
    let mut log = open();
    for index in 1..=25 {
        log.append(batch(index, (0..100).map(|sub| put(index as i64 + 1, sub, "key", &[7; 100])).collect()));
        sync(&mut log, Mono(0));
    }
    drop(log);
    let log = open();
    for name in RealDisk.read_dir(&root).unwrap().iter().filter(|name| name.ends_with(".seg")) {
        RealDisk.open(&root.join(name), OpenMode::ReadWrite).unwrap().set_len(0).unwrap();
    }
    let (reader, sealed, active) = (log.reader(), Revision::new(2, 0), Revision::new(26, 99));
    for revision in [sealed, active] {
        assert!(matches!(reader.get(revision), Err(Error::Record { .. })));
    }
    let lost = reader.damaged_in_segment(sealed);
    assert!(lost.len() > 1000, "all records of a segment are mended together");
    let found = reader.verify(*lost.last().unwrap(), u64::MAX).damaged;
    assert_eq!(found.iter().map(|damaged| damaged.footer).collect::<Vec<_>>(), [false, true]);
    assert!(reader.view().records(0, 26).any(|record| record.is_err()));
    assert_eq!(reader.view().scan(sealed, 26).filter(Result::is_err).count(), 2500);
    RealDisk.remove_dir_all(&root).unwrap();
}

#[test]
fn an_older_manifest_does_not_cut_the_active_file() {
    for is_disk_full in [false, true] {
        let (disk, manifest) = (SimDisk::new(1), dir().join("MANIFEST"));
        let mut manifests = Vec::new();
        for main in 2..5 {
            let (mut log, _) = open(&disk).unwrap();
            log.append(batch(main as u64, vec![put(main, 0, "key", b"value")]));
            sync(&mut log, Mono(0));
            // Without space for a copy, each start continues the same file.
            disk.set_capacity(Some(100_000));
            manifests.push(disk.read(&manifest).unwrap());
        }
        disk.set_capacity(is_disk_full.then_some(100_000));

        disk.write_atomic(&manifest, &manifests[0]).unwrap();
        let opened = Log::open(Arc::new(disk.clone()), &dir(), small()).map(drop);
        assert_eq!(opened.is_err(), is_disk_full, "{opened:?}");
        disk.write_atomic(&manifest, &manifests[2]).unwrap();
        assert!(open(&disk).unwrap().0.reader().get(Revision::new(4, 0)).unwrap().is_some());
    }
}

#[test]
fn an_older_manifest_does_not_cut_a_sealed_file_on_a_full_disk() {
    let (disk, manifest) = (SimDisk::new(1), dir().join("MANIFEST"));
    let (mut log, _) = open(&disk).unwrap();
    let older = disk.read(&manifest).unwrap();
    for main in 2..12 {
        log.append(batch(main as u64, (0..5).map(|sub| put(main, sub, "key", &[7; 100])).collect()));
        sync(&mut log, Mono(0));
    }
    drop(log);
    let newer = disk.read(&manifest).unwrap();
    disk.set_capacity(Some(100_000));

    disk.write_atomic(&manifest, &older).unwrap();
    let refusal = Log::open(Arc::new(disk.clone()), &dir(), small()).map(drop).unwrap_err();
    assert!(refusal.to_string().contains("MANIFEST is out of date"), "{refusal}");
    disk.write_atomic(&manifest, &newer).unwrap();
    assert_eq!(open(&disk).unwrap().0.reader().view().metas(Revision::new(2, 0), 12).count(), 50);
}
