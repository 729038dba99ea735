//! Readers on other threads while snapshots replace the store.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use bytes::Bytes;
use dolmen_bolt::MemorySource;
use dolmen_env::SimDisk;
use dolmen_mvcc::{KeyValueRef, RangeOptions, Reader, restore_from};
use dolmen_revlog::{Hint, Options};
use dolmen_types::{KeyRange, Revision};

use crate::common::{open, run_jobs};

const KEYS: i64 = 2000;

/// A snapshot in which all keys were written at revision `main`, and which has no earlier revision.
fn snapshot(main: i64) -> MemorySource {
    let mut source = MemorySource::new();
    for sub in 0..KEYS {
        let (name, (bolt_key, len)) = (format!("k{sub:04}"), Revision::new(main, sub).to_bolt_key(false));
        let kv = KeyValueRef {
            key: name.as_bytes(),
            create_revision: main,
            mod_revision: main,
            version: 1,
            value: b"value",
            lease: 0,
        };
        source.entry("key".into()).or_default().insert(Bytes::copy_from_slice(&bolt_key[..len]), kv.encode());
    }
    source
}

/// Reads until `stop`, and returns the number of reads.
fn read_until(reader: &Reader, keys: &KeyRange, count: usize, stop: &AtomicBool) -> u64 {
    let mut reads = 0;
    while !stop.load(Ordering::Relaxed) {
        let found = reader.range(keys, &RangeOptions::default()).expect("nothing is damaged");
        let revisions = found.kvs.iter().map(|kv| KeyValueRef::decode(kv).expect("a KeyValue").mod_revision);
        assert_eq!(revisions.collect::<Vec<_>>(), vec![found.revision; count]);

        let mut changes = reader.past_changes(keys.clone().into(), 1, i64::MAX).expect("nothing is compacted");
        let mut changed = 0;
        loop {
            let page = changes.turn(usize::MAX, true).expect("nothing is damaged");
            changed += page.changes.len();
            if page.is_done {
                break;
            }
        }
        assert_eq!(changed, count);
        reads += 1;
    }
    reads
}

#[test]
fn readers_see_the_old_store_or_the_new_one() {
    let (mut store, _) = open(&SimDisk::new(1), Options::default());
    let (reader, stop, mut now) = (store.reader(), AtomicBool::new(false), 0);
    let mut install = |main| {
        let restored = restore_from(store.log().replace(), &snapshot(main)).expect("a valid snapshot");
        store.install(restored).expect("a healthy disk");
        run_jobs(&mut store, &mut now, Hint::Normal);
    };
    install(2);
    thread::scope(|scope| {
        let ranges = [(KeyRange::Single("k0007".into()), 1), (KeyRange::Range("k0010".into(), "k0013".into()), 3)];
        let threads = ranges.map(|(keys, count)| {
            let (reader, stop) = (&reader, &stop);
            scope.spawn(move || read_until(reader, &keys, count, stop))
        });
        (3..300).for_each(install);
        stop.store(true, Ordering::Relaxed);
        for thread in threads {
            assert!(thread.join().expect("no reader fails") > 0);
        }
    });
}
