//! The history stays on the disk: its order is found again when it is needed, and its slots are read from the footers.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use dolmen_env::{Disk, Mono, OpenMode, RealDisk, Rng, SimDisk};
use dolmen_revlog::{Batch, Error, Hint, Log, NewRecord, Options, Tables};
use dolmen_types::{Index, Revision, Term};

use crate::common::{batch, dead, dir, live, put, small, sync, tombstone};

/// A store, and all records that it was given.
struct Store {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: Options,
    log: Option<Log>,
    records: Vec<NewRecord>,
    now: Mono,
}

impl Store {
    fn new(disk: impl Disk + 'static, dir: PathBuf, options: Options) -> Self {
        let mut store = Self { disk: Arc::new(disk), dir, options, log: None, records: Vec::new(), now: Mono(0) };
        store.restart();
        store
    }

    fn log(&mut self) -> &mut Log {
        self.log.as_mut().unwrap()
    }

    /// Returns the number of records that the start had to look at.
    fn restart(&mut self) -> usize {
        self.log = None;
        let (mut log, recovered) = Log::open(Arc::clone(&self.disk), &self.dir, self.options.clone()).unwrap();
        let heads: Vec<_> = recovered.records.map(Result::unwrap).map(|it| (it.rev, it.tombstone, it.key)).collect();
        log.mark_dead(&dead(heads.iter().cloned(), recovered.compact_revision.unwrap_or(0)));
        self.log = Some(log);
        heads.len()
    }

    fn revision(&self) -> i64 {
        self.records.last().map_or(1, |record| record.rev.main)
    }

    fn dead_at(&self, compact: i64) -> Vec<Revision> {
        dead(self.records.iter().map(|record| (record.rev, record.tombstone, record.key.clone())), compact)
    }

    /// Changes a few busy keys and many quiet ones, and compacts.
    fn churn(&mut self, rng: &mut Rng, changes: u64) {
        let now = self.now;
        for _ in 0..changes {
            let keys = if rng.chance(800) { 5 } else { 60 };
            let (main, key) = (self.revision() + 1, format!("key/{}", rng.below(keys)));
            let record = if rng.chance(100) { tombstone(main, 0, &key) } else { put(main, 0, &key, &[7; 120]) };
            self.records.push(record.clone());
            self.log().append(batch(main as u64, vec![record]));
            if main % 10 == 0 {
                sync(self.log(), now);
            }
        }
        let (compact, dead) = (self.revision(), self.dead_at(self.revision()));
        self.log().append(Batch { compact: Some(compact), ..batch(compact as u64, Vec::new()) });
        self.log().mark_dead(&dead);
        sync(self.log(), now);
    }

    fn settle(&mut self, hint: Hint) {
        let now = self.now;
        if let Some(job) = self.log().next_job(now, hint) {
            self.log().finish_job(job.run().unwrap());
        }
        self.now = live(self.log(), now, Mono(u64::MAX)).unwrap();
    }

    fn stored(&mut self) -> BTreeSet<Revision> {
        self.log().reader().view().scan(Revision::default(), i64::MAX).map(|record| record.unwrap().0).collect()
    }

    /// The records that the states from a revision on need.
    fn needed_from(&self, floor: i64) -> BTreeSet<Revision> {
        let dead: BTreeSet<_> = self.dead_at(floor).into_iter().collect();
        self.records.iter().map(|record| record.rev).filter(|rev| !dead.contains(rev)).collect()
    }
}

#[test]
fn a_history_that_exceeds_its_queue_loses_exactly_what_has_expired() {
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let history_queue_records = [2, 16, 100, 5000][seed as usize % 4];
        let options = Options { history_bytes: 1 << 30, history_queue_records, ..small() };
        let mut store = Store::new(SimDisk::new(seed), dir(), options);
        let mut compactions = Vec::new();
        for round in 0..12_usize {
            store.churn(&mut rng, 60);
            compactions.push(store.revision());
            if rng.chance(400) {
                store.restart();
            }
            let expired = round.checked_sub(4).map_or(0, |earlier| compactions[earlier]);
            store.log().forget_history(expired);
            store.settle(Hint::Normal);
            assert!(store.log().history_floor() <= expired, "seed {seed}");
            assert!(store.stored().is_superset(&store.needed_from(expired)), "seed {seed}");
            if round % 4 == 3 {
                store.settle(Hint::Reclaim);
                // A restart can keep a record whose deletion is gone until its key is created again.
                let (stored, needed) = (store.stored(), store.needed_from(expired));
                let extra: Vec<_> =
                    stored.difference(&needed).map(|rev| &store.records[rev.main as usize - 2]).collect();
                let has_later =
                    |old: &NewRecord| store.records.iter().any(|new| new.rev.main > expired && new.key == old.key);
                let keys: BTreeSet<_> = extra.iter().map(|record| &record.key).collect();
                assert!(keys.len() == extra.len() && extra.iter().copied().all(has_later), "seed {seed}: {extra:?}");
            }
        }
    }
}

#[test]
fn a_size_limit_drops_the_oldest_history_also_after_a_restart() {
    for history_queue_records in [16, 5000] {
        let options = Options { history_bytes: 30_000, history_queue_records, ..small() };
        let (mut store, mut rng) = (Store::new(SimDisk::new(1), dir(), options), Rng::new(1));
        store.churn(&mut rng, 200);
        for _ in 0..10 {
            store.restart();
            store.churn(&mut rng, 80);
            store.settle(Hint::Normal);
            assert!((29_800..=30_000).contains(&store.log().sizes().history_bytes));
            let floor = store.log().history_floor();
            assert!(store.stored().is_superset(&store.needed_from(floor)));
        }
        assert!(store.log().history_floor() < store.revision() - 180);
    }
}

#[test]
fn a_start_skips_the_history_although_no_segment_was_rewritten() {
    let options = Options { history_bytes: 1 << 30, unsaved_dead_records: 50, ..small() };
    let mut store = Store::new(SimDisk::new(1), dir(), Options { segment_bytes: 10_000, ..options });
    store.churn(&mut Rng::new(1), 2000);
    store.settle(Hint::Normal);
    let sizes = store.log().sizes();
    assert!(store.restart() < 150);
    assert_eq!(store.log().sizes().history_bytes, sizes.history_bytes);
    assert_eq!(store.stored().len(), 2000);
}

/// A store of real files, whose damage shows in their mappings, and the first segment with the offset of its footer.
fn on_real_disk(name: &str, compress_history: bool) -> (Store, PathBuf, u64) {
    let dir = std::env::temp_dir().join(format!("dolmen-history-{name}-{}", std::process::id()));
    let options = Options { history_bytes: 500_000, segment_bytes: 100_000, compress_history, ..small() };
    let mut store = Store::new(RealDisk, dir.clone(), options);
    store.churn(&mut Rng::new(1), 600);
    store.settle(Hint::Normal);
    for path in RealDisk.read_dir(&dir).unwrap().into_iter().map(|name| dir.join(name)) {
        let bytes = RealDisk.read(&path).unwrap();
        if bytes.ends_with(b"DOLMENED") {
            assert_eq!(bytes[8] == 3, compress_history);
            let footer = u64::from_le_bytes(*bytes[bytes.len() - 40..].first_chunk().unwrap());
            return (store, path, footer);
        }
    }
    panic!("no segment is sealed");
}

#[test]
fn slots_are_recovered_from_plain_and_compressed_records_if_the_footer_is_damaged() {
    for compresses in [false, true] {
        let (mut store, path, footer) = on_real_disk("footer", compresses);
        RealDisk.open(&path, OpenMode::ReadWrite).unwrap().write_all_at(&[1; 4000], footer).unwrap();
        let reader = store.log().reader();
        assert!(store.records.iter().all(|record| reader.get(record.rev).unwrap() == Some(record.payload.clone())));
        assert_eq!(store.stored().len(), 600);
        RealDisk.remove_dir_all(&store.dir).unwrap();
    }
}

#[test]
fn a_damaged_footer_and_record_cost_the_history_but_no_live_record() {
    let (mut store, path, footer) = on_real_disk("both", false);
    let file = RealDisk.open(&path, OpenMode::ReadWrite).unwrap();
    let payload = &store.records.iter().find(|record| record.key == "key/1").unwrap().payload;
    let record = RealDisk.read(&path).unwrap().windows(payload.len()).position(|bytes| bytes == payload).unwrap();
    file.write_all_at(&[1; 4], record as u64).unwrap();
    file.write_all_at(&[1; 400], footer).unwrap();

    let (reader, current) = (store.log().reader(), store.needed_from(store.revision()));
    let scan = || reader.view().scan(Revision::default(), i64::MAX);
    assert!(scan().any(|record| matches!(record, Err(Error::Corrupt { .. }))));
    assert!(scan().without_history().map(|record| record.unwrap().0).collect::<BTreeSet<_>>().is_superset(&current));

    let damaged = reader.verify(Revision::default(), u64::MAX).damaged;
    store.log().repair(damaged.iter().map(|damaged| (damaged.revision, None)));
    store.settle(Hint::Normal);
    assert_eq!(store.log().history_floor(), store.revision());
    store.restart();
    assert!(store.stored().is_superset(&current));
    RealDisk.remove_dir_all(&store.dir).unwrap();
}

#[test]
fn a_large_history_does_not_keep_expired_records_in_a_small_segment() {
    let options = Options { segment_bytes: 256 << 10, history_bytes: 1 << 20, ..small() };
    let mut store = Store::new(SimDisk::new(1), dir(), options);
    let record = |main, key| put(main, 0, key, &[7; 120]);
    let mut builder = store.log().replace();
    (2..=11).for_each(|main| builder.push(record(main, "early")).unwrap());
    let replacement = builder.finish(Tables::default(), Index::new(11), Term::new(1), None).unwrap();
    drop(store.log().install(replacement).unwrap());
    store.log().append(batch(12, (12..=700).map(|main| record(main, "late")).collect()));
    for (index, superseded) in [(13, 2..11), (14, 12..700)] {
        store.log().append(Batch { compact: Some(superseded.end), ..batch(index, Vec::new()) });
        store.log().mark_dead(&superseded.map(|main| Revision::new(main, 0)).collect::<Vec<_>>());
    }

    store.log().forget_history(11);
    store.settle(Hint::Sync);
    let stored = store.stored();
    assert_eq!((stored.first(), stored.len()), (Some(&Revision::new(11, 0)), 690));
}
