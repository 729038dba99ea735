//! Reads that wait for their consumer, while the store is written, compacted and rewritten.

use bytes::Bytes;
use dolmen_env::{Rng, SimDisk};
use dolmen_mvcc::{KeyValueRef, PastFilter, RangeError, SnapshotSource, Store, hash_all};
use dolmen_revlog::{Hint, Options};
use dolmen_types::{KeyRange, Revision, Term};

use crate::common::{open, run_jobs, small_options};

const KEYS: u64 = 30;

struct World {
    store: Store,
    now: u64,
    rng: Rng,
    /// The revision of every change, and whether it is a deletion.
    changes: Vec<(Revision, bool)>,
}

impl World {
    fn new(seed: u64) -> Self {
        let (store, _) = open(&SimDisk::new(seed), Options { history_bytes: u64::MAX, ..small_options() });
        let mut world = Self { store, now: 0, rng: Rng::new(seed), changes: Vec::new() };
        world.write(60);
        world
    }

    /// Makes revisions with several changes each.
    fn write(&mut self, revisions: usize) {
        for _ in 0..revisions {
            let mut txn = self.store.begin();
            let first = self.rng.below(KEYS);
            for key in (first..first + 5).map(|n| Bytes::from(format!("k{:02}", n % KEYS))) {
                if self.rng.chance(200) {
                    txn.delete_range(&KeyRange::Single(key));
                } else {
                    txn.put(&key, &[7; 50], None);
                }
            }
            self.changes.extend(txn.finish().iter().map(|change| (change.rev, change.tombstone)));
        }
        self.settle();
    }

    fn settle(&mut self) {
        let index = self.store.log_ref().index().next();
        self.store.commit(index, Term::new(1), Vec::new());
        while self.store.compact_step(1000) {}
        (0..20).for_each(|_| run_jobs(&mut self.store, &mut self.now, Hint::Reclaim));
    }

    /// Writes and compacts; returns whether the compaction has freed everything.
    fn compact(&mut self) -> bool {
        self.write(2);
        self.store.compact(self.store.revision()).expect("a new revision");
        self.settle();
        self.store.pruned() == self.store.revision()
    }

    fn source(&self) -> SnapshotSource {
        let log = self.store.log_ref();
        self.store.reader().snapshot_source(log.tables().clone(), log.index(), log.term()).expect("readable")
    }
}

fn all() -> PastFilter {
    KeyRange::From(Bytes::new()).into()
}

#[test]
fn paused_changes_are_returned_once_and_in_order_or_the_read_fails() {
    let (mut complete, mut expired) = (0, 0);
    for seed in 0..40 {
        let mut world = World::new(seed);
        let (reader, deletions_only) = (world.store.reader(), seed % 4 == 0);
        let expected = world.changes.iter().filter(|(_, is_deletion)| *is_deletion || !deletions_only);
        let expected: Vec<Revision> = expected.map(|(rev, _)| *rev).collect();
        let read = if deletions_only {
            reader.past_deletions(all(), 1, i64::MAX)
        } else {
            reader.past_changes(all(), 1, i64::MAX)
        };
        let (mut read, mut found) = (read.expect("within the history"), Vec::new());
        loop {
            let page = match read.turn(world.rng.below(600) as usize, true) {
                Ok(page) => page,
                Err(error) => {
                    assert!(matches!(error, RangeError::Compacted) && reader.history_floor() >= read.position());
                    assert!(expected.starts_with(&found), "seed {seed}");
                    expired += 1;
                    break;
                }
            };
            found.extend(page.changes.iter().map(|change| change.record.rev));
            if page.is_done {
                assert_eq!(found, expected, "seed {seed}");
                complete += 1;
                break;
            }
            read.pause();
            assert!(world.compact());
            let behind = if world.rng.chance(20) { -100 } else { 1 };
            world.store.log().forget_history(read.position() - behind);
            world.settle();
        }
    }
    assert!(complete > 5 && expired > 5, "{complete} and {expired}");
}

#[test]
fn a_paused_state_returns_its_values_while_they_exist() {
    for expires in [false, true] {
        let mut world = World::new(1);
        let (reader, at) = (world.store.reader(), world.store.revision());
        let mut state = reader.past_state(all(), at).expect("within the history");
        while !state.turn().expect("readable") {}
        let expected = reader.range(&all().range, &Default::default()).expect("readable").kvs;
        world.write(100);
        assert!(world.compact(), "only the scan delays a compaction");
        if expires {
            let revision = world.store.revision();
            world.store.log().forget_history(revision);
        }
        world.settle();
        assert_eq!(state.next().transpose().expect("the view has it"), expected.first().cloned());
        state.pause();
        let rest: Result<Vec<_>, _> = std::iter::from_fn(|| state.next()).collect();
        match rest {
            Ok(rest) => assert!(!expires && rest == expected[1..]),
            Err(error) => assert!(expires && matches!(error, RangeError::Compacted), "{error}"),
        }
    }
}

#[test]
fn a_snapshot_source_that_has_released_the_index_delays_no_compaction() {
    let mut world = World::new(1);
    assert!(world.compact());
    let (expected, revision) = (hash_all(&world.source()).expect("readable"), world.store.revision());
    let (with_keys, without_keys) = (world.source(), world.source());
    world.write(100);
    assert!(!world.compact());

    with_keys.list_keys().expect("the index is pinned");
    without_keys.omit_keys();
    assert!(world.compact());
    assert_eq!(hash_all(&with_keys).expect("readable"), expected);
    assert!(hash_all(&without_keys).is_err());
    let changes = without_keys.changes(Revision::new(revision, 0)).expect("within the history");
    let changes: Vec<_> = changes.map(|change| change.expect("readable")).collect();
    assert!(!changes.is_empty() && changes.iter().all(|(_, _, payload)| KeyValueRef::decode(payload).is_some()));
}

#[test]
fn a_snapshot_source_knows_when_it_keeps_replaced_files() {
    let mut world = World::new(1);
    let source = world.source();
    source.list_keys().expect("the index is pinned");
    assert!(!source.keeps_replaced_files());
    world.write(100);
    assert!(world.compact());
    let revision = world.store.revision();
    world.store.log().forget_history(revision);
    world.settle();
    assert!(source.keeps_replaced_files() && !world.source().keeps_replaced_files());
}
