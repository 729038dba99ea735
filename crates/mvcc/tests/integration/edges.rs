//! Single cases that random histories may not hit.

use crate::common;

use std::sync::Arc;

use bytes::Bytes;
use common::{open, run_jobs, small_options};
use dolmen_bolt::MemorySource;
use dolmen_env::SimDisk;
use dolmen_mvcc::{
    Budget, CompactError, CompactionHash, KeyValueRef, Missed, RangeError, RangeOptions, ReadTxn, Reader, Restore,
    RestoreError, Restored, SnapshotSource, SortOrder, SortTarget, Standing, Store, hash_all, restore_from,
};
use dolmen_revlog::Hint;
use dolmen_types::{Index, KeyRange, LeaseId, LogPosition, Revision, Term};

fn put(store: &mut Store, key: &'static str, value: &str) -> i64 {
    let mut txn = store.begin();
    txn.put(&Bytes::from_static(key.as_bytes()), value.as_bytes(), None);
    txn.finish();
    store.revision()
}

fn value_at(reader: &Reader, key: &'static str, revision: i64) -> Option<Vec<u8>> {
    let options = RangeOptions { revision, ..RangeOptions::default() };
    let result = reader.range(&KeyRange::Single(key.into()), &options).expect("readable");
    result.kvs.first().map(|kv| KeyValueRef::decode(kv).expect("a KeyValue").value.to_vec())
}

#[test]
fn shared_types_can_be_sent_between_threads() {
    fn send<T: Send>() {}
    fn sync<T: Sync>() {}
    send::<Store>();
    send::<SnapshotSource>();
    send::<Restored>();
    send::<CompactionHash>();
    send::<ReadTxn>();
    send::<Reader>();
    sync::<Reader>();
}

#[test]
fn a_fresh_store_accepts_a_compaction_at_0_once() {
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    assert_eq!((store.revision(), store.compact_revision()), (1, None));
    assert_eq!(store.compact(0), Ok(()));
    assert_eq!(store.compact(0), Err(CompactError::Compacted));
    assert_eq!(store.compact(2), Err(CompactError::FutureRevision));
    assert_eq!(store.compact(1), Ok(()));
}

#[test]
fn an_abandoned_request_is_never_seen() {
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    put(&mut store, "a", "1");
    let reader = store.reader();
    let before = reader.hash_kv(0).expect("readable").hash;
    let mut txn = store.begin();
    txn.put(&"a".into(), b"2", None);
    txn.put(&"b".into(), b"2", None);
    txn.abandon();
    assert_eq!(store.revision(), 2);
    assert_eq!((value_at(&reader, "a", 0), value_at(&reader, "b", 0)), (Some(b"1".to_vec()), None));
    let all = reader.range(&KeyRange::From(Bytes::from_static(b"\0")), &RangeOptions::default()).expect("readable");
    assert_eq!((all.count, all.kvs.len(), all.revision), (1, 1, 2));
    assert_eq!(reader.hash_kv(0).expect("readable").hash, before);
}

#[test]
fn a_request_without_changes_uses_no_revision_and_a_dropped_one_keeps_its_changes() {
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    let mut txn = store.begin();
    assert!(txn.delete_range(&KeyRange::From(Bytes::new())).is_empty());
    assert!(txn.finish().is_empty());
    assert_eq!(store.revision(), 1);
    let mut txn = store.begin();
    txn.put(&"a".into(), b"1", None);
    assert_eq!((txn.base_revision(), txn.revision()), (1, 2));
    drop(txn);
    assert_eq!(store.revision(), 2);
    assert_eq!(value_at(&store.reader(), "a", 0).as_deref(), Some(&b"1"[..]));
}

#[test]
fn a_txn_checks_a_ranges_revision_as_etcd_does() {
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    for n in 0..4 {
        put(&mut store, "a", &n.to_string());
    }
    let check = |store: &mut Store, revision| match store.begin().check_revision(revision) {
        Ok(()) => "ok",
        Err(RangeError::Compacted) => "compacted",
        Err(_) => "future",
    };
    // Without a compaction, the compact revision is -1.
    assert_eq!([0, -1, -2, 5, 6].map(|rev| check(&mut store, rev)), ["ok", "ok", "compacted", "ok", "future"]);
    store.compact(3).expect("not compacted yet");
    assert_eq!([0, -1, 2, 3, 6].map(|rev| check(&mut store, rev)), ["ok", "compacted", "compacted", "ok", "future"]);
    let txn = store.begin();
    let single = KeyRange::Single("a".into());
    let at = |revision| RangeOptions { revision, ..RangeOptions::default() };
    assert!(txn.range(&single, &at(-1)).is_ok_and(|result| result.count == 1));
    assert!(matches!(txn.range(&single, &at(2)), Err(RangeError::Compacted)));
    assert!(matches!(txn.range(&single, &at(6)), Err(RangeError::FutureRevision)));
}

#[test]
fn usage_classifies_each_record() {
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    for (key, value) in [("a", "1"), ("a", "2"), ("b", "1"), ("a", "3")] {
        put(&mut store, key, value);
    }
    let mut txn = store.begin();
    txn.delete_range(&KeyRange::Single("b".into()));
    txn.finish();
    store.compact(4).expect("not compacted yet");
    store.commit(Index::new(1), Term::new(1), Vec::new());
    // A record that is not in the log yet.
    put(&mut store, "c", "1");
    let (mut usage, mut seen) = (store.reader().usage(0), Vec::new());
    while !usage.turn(|record, standing| seen.push((record.rev.main, standing))).expect("a sound store") {}
    let (current, superseded) = (Standing::Current, Standing::Superseded);
    let wanted =
        [(2, Standing::Compacted), (3, superseded), (4, superseded), (5, current), (6, superseded), (7, current)];
    assert_eq!(seen, wanted);
    // The compacted record is only of interest as a recent change.
    for changes_after in [1, 2, 3, 4, i64::MAX] {
        let (mut usage, mut seen) = (store.reader().usage(changes_after), Vec::new());
        while !usage.turn(|record, standing| seen.push((record.rev.main, standing))).expect("a sound store") {}
        seen.sort_by_key(|(main, _)| *main);
        assert_eq!(seen, wanted[usize::from(changes_after >= 2)..], "after {changes_after}");
    }
}

#[test]
fn a_pin_holds_back_pruning_but_not_the_watermark() {
    let disk = SimDisk::new(1);
    let (mut store, _) = open(&disk, small_options());
    for n in 0..20 {
        put(&mut store, "a", &n.to_string());
        put(&mut store, "b", &n.to_string());
        store.commit(Index::new(n + 1), Term::new(1), Vec::new());
    }
    let reader = store.reader();
    let pinned = reader.read();
    let (old, mut now) = (pinned.revision(), 0);
    for n in 0..20 {
        put(&mut store, "a", &(100 + n).to_string());
    }
    let rev = store.revision();
    store.compact(rev).expect("not compacted yet");
    assert!(!store.compact_step(100), "not before the commit");
    store.commit(Index::new(40), Term::new(1), Vec::new());
    run_jobs(&mut store, &mut now, Hint::Sync);
    while store.compact_step(1) {}
    run_jobs(&mut store, &mut now, Hint::Reclaim);
    let at = RangeOptions { revision: old, ..RangeOptions::default() };
    assert!(matches!(reader.range(&KeyRange::Single("a".into()), &at), Err(RangeError::Compacted)));
    let result = pinned.range(&KeyRange::From("a".into()), &at).expect("pinned");
    let values: Vec<&[u8]> = result.kvs.iter().map(|kv| KeyValueRef::decode(kv).expect("a KeyValue").value).collect();
    assert_eq!(values, [b"19", b"19"]);
    let pinned_size = reader.index_stats().0;
    assert_eq!(pinned_size, 2, "nothing is pruned of what the pinned reader may ask for");
    drop(pinned);
    while store.compact_step(1) {}
    assert_eq!(reader.index_stats().0, 0);
    assert!(!store.compact_step(1));
    assert_eq!(reader.payload(Revision::new(rev, 0)).expect("readable").map(|_| ()), Some(()));
}

#[test]
fn keys_only_has_the_lease_in_any_order() {
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    let mut txn = store.begin();
    txn.put(&"a".into(), b"value", LeaseId::new(77));
    txn.finish();
    let lease = |sort_target| {
        let options = RangeOptions { keys_only: true, sort_target, ..RangeOptions::default() };
        let result = store.reader().range(&KeyRange::From("a".into()), &options).expect("readable");
        let kv = KeyValueRef::decode(&result.kvs[0]).expect("a KeyValue");
        assert_eq!((kv.key, kv.value, kv.mod_revision, kv.version), (&b"a"[..], &b""[..], 2, 1));
        kv.lease
    };
    assert_eq!((lease(SortTarget::Key), lease(SortTarget::Mod), lease(SortTarget::Value)), (77, 77, 77));
}

fn bucket(pairs: &[(Revision, bool, &str)]) -> MemorySource {
    let mut source = MemorySource::new();
    let into = source.entry("key".into()).or_default();
    for (rev, tombstone, key) in pairs {
        let (bolt_key, len) = rev.to_bolt_key(*tombstone);
        let kv = KeyValueRef { key: key.as_bytes(), ..KeyValueRef::default() };
        let kv = if *tombstone {
            kv
        } else {
            KeyValueRef { create_revision: rev.main, mod_revision: rev.main, version: 1, ..kv }
        };
        into.insert(Bytes::copy_from_slice(&bolt_key[..len]), kv.encode());
    }
    source
}

#[test]
fn a_restored_store_is_never_below_its_compact_revision() {
    // The highest revision was a tombstone, compacted away; only the mark of the scheduled compaction is left of it.
    let mut source = bucket(&[(Revision::new(4, 0), false, "a")]);
    let (key, len) = Revision::new(1_000_000_009, 0).to_bolt_key(false);
    let meta = source.entry("meta".into()).or_default();
    meta.insert("scheduledCompactRev".into(), Bytes::copy_from_slice(&key[..len]));
    meta.insert("finishedCompactRev".into(), Bytes::copy_from_slice(&Revision::new(3, 0).to_bolt_key(false).0[..17]));
    meta.insert("consistent_index".into(), Bytes::copy_from_slice(&12u64.to_be_bytes()));
    meta.insert("term".into(), Bytes::copy_from_slice(&3u64.to_be_bytes()));
    meta.insert("storageVersion".into(), "3.6.0".into());
    source.entry("test".into()).or_default().insert("unknown".into(), "bucket".into());
    let disk = SimDisk::new(1);
    let (mut store, _) = open(&disk, small_options());
    let restored = restore_from(store.log().replace(), &source).expect("a snapshot of etcd's");
    assert_eq!((restored.position(), restored.revision()), (LogPosition::new(12, 3), 1_000_000_009));
    let report = store.install(restored).expect("healthy");
    assert_eq!((report.revision, report.compact_revision, report.keys), (1_000_000_009, Some(1_000_000_009), 1));
    assert_eq!(put(&mut store, "b", "1"), 1_000_000_010);
    store.commit(Index::new(13), Term::new(3), Vec::new());
    run_jobs(&mut store, &mut 0, Hint::Sync);
    drop(store);
    let (store, report) = open(&disk, small_options());
    assert_eq!(
        (report.revision, report.compact_revision, report.index),
        (1_000_000_010, Some(1_000_000_009), Index::new(13))
    );
    assert!(value_at(&store.reader(), "a", 0).is_some());
}

#[test]
fn buckets_that_are_not_etcds_are_refused_and_change_nothing() {
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    put(&mut store, "a", "1");
    store.commit(Index::new(1), Term::new(1), Vec::new());
    let good = bucket(&[(Revision::new(2, 0), false, "a"), (Revision::new(3, 0), true, "a")]);
    let with = |bucket: &'static str, key: &'static [u8], value: &'static [u8]| {
        let mut source = good.clone();
        source.entry(bucket.into()).or_default().insert(key.into(), value.into());
        source
    };
    let cases = [
        with("key", b"short", b""),
        with("key", b"\0\0\0\0\0\0\0\x04_\0\0\0\0\0\0\0\0", b"\x0a\x7f"),
        with("meta", b"consistent_index", b"\x01"),
        with("meta", b"term", b""),
        with("meta", b"finishedCompactRev", b"none"),
        // Negative, and above what one request may hold.
        with("key", b"\xff\0\0\0\0\0\0\x04_\0\0\0\0\0\0\0\0", b""),
        with("key", b"\0\0\0\0\0\0\0\x04_\x01\0\0\0\0\0\0\0", b""),
    ];
    for (case, source) in cases.iter().enumerate() {
        let error = restore_from(store.log().replace(), source).map(|_| ()).expect_err("not etcd's");
        assert!(matches!(error, RestoreError::Foreign { .. } | RestoreError::Order(_)), "case {case}: {error:?}");
    }
    assert_eq!(value_at(&store.reader(), "a", 0).as_deref(), Some(&b"1"[..]));
    let restored = restore_from(store.log().replace(), &good).expect("a snapshot of etcd's");
    store.install(restored).expect("healthy");
    assert_eq!((store.revision(), value_at(&store.reader(), "a", 0)), (3, None));
    assert!(value_at(&store.reader(), "a", 2).is_some());
}

/// A snapshot with large values does not have to fit into memory.
#[test]
fn a_snapshot_is_restored_without_keeping_its_values() {
    struct Value(Arc<Vec<u8>>);
    impl AsRef<[u8]> for Value {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    let (mut restore, mut values) = (Restore::new(store.log().replace(), None), Vec::new());
    for main in 2..500 {
        let key = format!("key/{main}");
        let kv = KeyValueRef { key: key.as_bytes(), mod_revision: main, value: &[7; 900], ..KeyValueRef::default() };
        let (rev, len) = Revision::new(main, 0).to_bolt_key(false);
        let value = Arc::new(kv.encode().to_vec());
        values.push(Arc::downgrade(&value));
        restore.push(&rev[..len], Bytes::from_owner(Value(value))).expect("as in etcd");
        let kept = values.iter().filter(|value| value.strong_count() > 0).count();
        assert!(kept <= 1, "{kept} values are kept");
    }
    let restored = restore.finish(store.log_ref().tables().clone(), Index::new(9), Term::new(1)).expect("healthy");
    store.install(restored).expect("healthy");
    assert_eq!(store.keys(), 498);
}

/// A follower installs a snapshot while a backup waits for its turn, a transaction reads and a hash is made: each of them
/// ends with the store that it began with, compacted or not.
#[test]
fn what_is_pinned_outlives_an_installed_snapshot() {
    for compacted in [false, true] {
        let (mut store, _) = open(&SimDisk::new(1), small_options());
        for value in ["old", "new"] {
            put(&mut store, "a", value);
        }
        put(&mut store, "b", "b");
        store.commit(Index::new(1), Term::new(1), Vec::new());
        if compacted {
            store.compact(3).expect("a revision that there is");
            store.commit(Index::new(2), Term::new(1), Vec::new());
        }
        put(&mut store, "c", "pending");
        let reader = store.reader();
        let tables = store.log_ref().tables().clone();
        let (read, backup) =
            (reader.read(), reader.snapshot_source(tables, Index::new(2), Term::new(1)).expect("healthy"));
        let wanted = hash_all(&backup).expect("healthy");
        let backup =
            reader.snapshot_source(store.log_ref().tables().clone(), Index::new(2), Term::new(1)).expect("healthy");
        for source in [
            bucket(&[(Revision::new(2, 0), false, "a"), (Revision::new(9, 0), false, "d")]),
            bucket(&[(Revision::new(3, 0), false, "x")]),
        ] {
            let restored = restore_from(store.log().replace(), &source).expect("a snapshot of etcd's");
            store.install(restored).expect("healthy");
        }
        let all = KeyRange::From("a".into());
        let found = read.range(&all, &RangeOptions::default()).expect("pinned");
        let keys: Vec<_> = found.kvs.iter().map(|kv| KeyValueRef::decode(kv).expect("a KeyValue").key).collect();
        assert_eq!((keys, found.revision), (vec![&b"a"[..], b"b", b"c"], 5));
        assert_eq!(hash_all(&backup).expect("pinned"), wanted, "compacted: {compacted}");
        drop((read, backup));
        let found = reader.range(&all, &RangeOptions::default()).expect("healthy");
        assert_eq!((found.count, found.revision), (1, 3));
    }
}

#[test]
fn the_key_of_a_revision_is_found() {
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    let mut txn = store.begin();
    for n in 0..5000 {
        txn.put(&Bytes::from(format!("key{n:05}")), b"1", None);
    }
    txn.finish();
    for _ in 0..3 {
        put(&mut store, "key04321", "2");
    }
    let reader = store.reader();
    assert_eq!(reader.key_of(Revision::new(2, 4999)).as_deref(), Some(&b"key04999"[..]));
    for main in 3..6 {
        assert_eq!(reader.key_of(Revision::new(main, 0)).as_deref(), Some(&b"key04321"[..]));
    }
    assert_eq!((reader.key_of(Revision::new(3, 1)), reader.key_of(Revision::new(9, 0))), (None, None));
}

#[test]
fn a_read_in_turns_stays_at_its_revision_whatever_happens_in_between() {
    const KEYS: usize = 10_000;
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    let mut txn = store.begin();
    for n in 0..KEYS {
        txn.put(&Bytes::from(format!("key{n:05}")), &Bytes::from(format!("{:05}", n * 7919 % KEYS)), None);
    }
    txn.finish();
    store.commit(Index::new(1), Term::new(1), Vec::new());
    let all = KeyRange::From("key".into());
    let sorted = RangeOptions { sort_target: SortTarget::Value, sort_order: SortOrder::Descend, ..Default::default() };
    let filtered = RangeOptions { max_create_revision: 1, ..Default::default() };
    let mut index = 1;
    let mut commit = |store: &mut Store| {
        index += 1;
        store.commit(Index::new(index), Term::new(1), Vec::new());
    };
    for (case, options) in [RangeOptions::default(), sorted, filtered].into_iter().enumerate() {
        // The requested revision is in the past, so the index's current totals must not be used for the count.
        let at = store.revision();
        let options = RangeOptions { revision: at, ..options };
        let reader = store.reader();
        let expected = reader.range(&all, &options).expect("healthy");
        let mut txn = store.begin();
        for n in (case..KEYS).step_by(4) {
            txn.put(&Bytes::from(format!("key{n:05}")), &Bytes::from_static(b"later"), None);
        }
        txn.finish();
        commit(&mut store);
        let mut read = reader.begin(&all, &options).expect("healthy");
        let mut turns = 0;
        let result = loop {
            if let Some(result) = read.turn(&mut Budget::turn()).expect("healthy") {
                break result;
            }
            turns += 1;
            if turns == 2 {
                store.compact(store.revision()).expect("a revision to come");
                while store.compact_step(1000) {}
                put(&mut store, "key00000x", "new");
                commit(&mut store);
            }
        };
        assert_eq!(result.count, (KEYS + case.min(1)) as i64, "case {case}");
        assert_eq!((result.kvs == expected.kvs, result.more), (true, expected.more), "case {case}");
        assert!(turns > 4, "case {case}: {turns} turns");
        // Compaction has moved on; the next case begins above it.
        put(&mut store, "key00000x", "again");
        commit(&mut store);
    }
}

#[test]
fn only_the_revisions_between_two_known_states_are_missed() {
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    let (first, second) = (Missed { after: 2, before: 5 }, Missed { after: 5, before: 7 });
    store.set_missed(vec![first, second]);
    let found = [2, 3, 4, 5, 6, 7].map(|revision| store.reader().missed_at(revision));
    assert_eq!(found, [None, Some(first), Some(first), None, Some(second), None]);
}

#[test]
fn the_damaged_records_of_a_segment_are_listed() {
    use dolmen_env::Disk as _;

    let disk = SimDisk::new(1);
    let (mut store, _) = open(&disk, small_options());
    let mut now = 0;
    for n in 2..200 {
        put(&mut store, "a", &format!("the value of revision {n}."));
        store.commit(Index::new(n), Term::new(1), Vec::new());
        run_jobs(&mut store, &mut now, Hint::Sync);
    }
    let (first, second) = (Revision::new(3, 0), Revision::new(5, 0));
    assert_eq!(store.reader().damaged_in_segment(first), []);
    drop(store);

    let dir = std::path::Path::new(common::DIR);
    for path in disk.read_dir(dir).expect("a directory").iter().map(|name| dir.join(name)) {
        let bytes = disk.read(&path).expect("a file");
        for value in [b"revision 3.", b"revision 5."] {
            if let Some(at) = bytes.windows(value.len()).position(|window| window == value) {
                disk.flip_bit(&path, at as u64 * 8).expect("a file");
            }
        }
    }
    let (store, _) = open(&disk, small_options());
    assert_eq!(store.reader().damaged_in_segment(first), [first, second]);
}

#[test]
fn a_copy_is_complete_once_it_has_reached_the_end_of_what_it_missed() {
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    assert!(!store.reader().is_complete_copy(), "it is no copy");
    store.set_missed(vec![Missed { after: 0, before: 5 }]);
    store.skip_to(4);
    assert!(!store.reader().is_complete_copy());
    store.skip_to(5);
    assert!(store.reader().is_complete_copy());
}

#[test]
fn a_reader_sees_a_compaction() {
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    let revision = put(&mut store, "a", "1");
    assert_eq!(store.reader().compact_revision(), None);
    store.compact(revision).expect("not compacted yet");
    assert_eq!(store.reader().compact_revision(), Some(revision));
}

#[test]
fn the_history_of_a_few_keys_is_read_without_that_of_others() {
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    let first = put(&mut store, "quiet/a", "1");
    for busy in 0..100 {
        let mut txn = store.begin();
        txn.put(&format!("busy/{busy}").into(), b"", None);
        txn.finish();
    }
    let last = put(&mut store, "quiet/b", "1");
    let visited = |range: KeyRange| {
        let mut revisions = Vec::new();
        let read = store.reader().read().history_of(&[&range], 1, i64::MAX, |event| {
            revisions.push(event.rev.main);
            std::ops::ControlFlow::Continue(())
        });
        read.map(|()| revisions).expect("readable")
    };
    assert_eq!(visited(KeyRange::Single("quiet/b".into())), [last]);
    assert_eq!(visited(KeyRange::From("quiet/".into())), [first, last]);
    assert_eq!(visited(KeyRange::Range("busy/".into(), "busy0".into())).len(), 102, "many keys are read from the log");
}

#[test]
fn a_reader_visits_each_of_many_keys_once() {
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    let keys: Vec<Bytes> = (0..5000).map(|number| format!("{number:04}").into()).collect();
    let mut txn = store.begin();
    for key in &keys {
        txn.put(key, b"v", None);
    }
    txn.finish();
    let mut seen = Vec::new();
    let visited = store.reader().read().for_each_meta(&KeyRange::From(Bytes::new()), |meta| {
        seen.push(Bytes::copy_from_slice(meta.key));
        std::ops::ControlFlow::Continue(())
    });
    assert!(visited.is_ok() && seen == keys, "{} keys", seen.len());
}
