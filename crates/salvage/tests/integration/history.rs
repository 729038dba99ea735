//! A drawn workload, and the files of a member that was killed during it.
//!
//! The files are tiny, so the store has many segments, and the log may begin anywhere.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use dolmen_bolt::{BoltWriter, PagePlan, Source};
use dolmen_env::{Disk, Mono, OpenMode, Rng, SimDisk};
use dolmen_machine::{Config, Machine};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_proto::raftpb::{Entry, HardState};
use dolmen_revlog::Hint;
use dolmen_types::{MemberId, Revision};
use dolmen_wal::{Metadata, Wal, WalOptions};
use prost::Message;

use crate::member::entries;
use crate::requests::{Request, compact, delete, grant, no_space, put, revoke, transaction, update};

const KEYS: u64 = 20;
const LEASES: u64 = 3;
const SEGMENT_BYTES: u64 = 4096;

/// The content of each file, by its path below the folder `member`.
pub type Files = BTreeMap<PathBuf, Vec<u8>>;

#[derive(Debug, PartialEq)]
pub struct State {
    pub revision: i64,
    pub keys: BTreeMap<Bytes, KeyValue>,
    pub leases: BTreeSet<Bytes>,
}

impl State {
    fn now(machine: &Machine) -> Self {
        Self::of(&machine.snapshot_source().unwrap(), machine.store().revision())
    }

    pub fn of(source: &dyn Source, revision: i64) -> Self {
        let mut state = Self { revision, keys: BTreeMap::new(), leases: BTreeSet::new() };
        let read = source.for_each(b"key", &mut |revision, value| {
            let stored = KeyValue::decode(value).unwrap();
            state.keys.remove(&stored.key);
            let (_, is_tombstone) = Revision::from_bolt_key(revision).unwrap();
            state.keys.extend((!is_tombstone && !stored.key.is_empty()).then(|| (stored.key.clone(), stored)));
            Ok(())
        });
        read.unwrap();
        let read = source.for_each(b"lease", &mut |id, _| {
            state.leases.insert(Bytes::copy_from_slice(id));
            Ok(())
        });
        read.unwrap();
        state
    }
}

pub struct History {
    /// The state before the first entry of the log, and after each one.
    pub states: Vec<State>,
    pub log: Files,
    /// The same data as Dolmen and as etcd store it. They may lack the last entries.
    pub store: Files,
    pub database: Files,
}

impl History {
    pub fn draw(rng: &mut Rng) -> Self {
        let disk = SimDisk::new(1);
        let history_bytes = *rng.pick(&[0, 1 << 20]);
        let log = dolmen_revlog::Options {
            segment_bytes: SEGMENT_BYTES,
            part_bytes: 1024,
            history_bytes,
            ..Default::default()
        };
        let config = Config { log, ..Config::default() };
        let machine = Machine::open(Arc::new(disk.clone()), Path::new("/store"), config).unwrap();
        let mut workload =
            Workload { machine, compacts: rng.chance(500), has_alarms: rng.chance(300), entries: Vec::new() };
        for _ in 0..rng.range(10, 80) {
            workload.run_jobs(u64::MAX);
            workload.step(rng);
        }
        // A real segment is rarely sealed by the last write.
        while rng.chance(900) && !workload.has_full_segment(&disk) {
            workload.step(rng);
        }
        workload.run_jobs(rng.below(12));
        let store = files_in(&disk, "store");
        let source = workload.machine.snapshot_source().unwrap();
        let database = BoltWriter::new(Vec::new()).write(&PagePlan::new(&source).unwrap(), &source).unwrap();
        for _ in 0..*rng.pick(&[0, 0, 1, 10]) {
            workload.step(rng);
        }
        let log = write_log(&workload.entries);
        Self {
            states: states_after(&workload.entries),
            log,
            store,
            database: Files::from([("snap/db".into(), database)]),
        }
    }
}

struct Workload {
    machine: Machine,
    compacts: bool,
    has_alarms: bool,
    entries: Vec<Entry>,
}

impl Workload {
    fn step(&mut self, rng: &mut Rng) {
        let key = drawn_key(rng);
        let lease = rng.range(1, LEASES + 1) as i64;
        match rng.below(100) {
            0..25 => self.apply(put(&key, &drawn_value(rng), 0)),
            25..35 => self.apply(put(&key, &drawn_value(rng), lease)),
            35..55 => {
                let revision =
                    State::now(&self.machine).keys.get(key.as_bytes()).map_or(0, |stored| stored.mod_revision);
                self.apply(update(&key, &drawn_value(rng), revision + i64::from(rng.chance(200))));
            }
            55..62 => {
                let keys: BTreeSet<String> = (0..rng.range(2, 12)).map(|_| drawn_key(rng)).collect();
                self.apply(transaction(Vec::new(), keys.iter().map(|key| put(key, &drawn_value(rng), 0)).collect()));
            }
            62..72 => (0..*rng.pick(&[1, 1, 5])).for_each(|_| self.apply(delete(&drawn_key(rng)))),
            72..80 => self.apply(grant(lease)),
            80..85 => self.apply(revoke(lease)),
            85 if self.has_alarms => self.apply(no_space(true)),
            86..89 if self.has_alarms => self.apply(no_space(false)),
            85..95 => {
                // One or two clients of an idle cluster repeat their puts.
                let clients = rng.range(1, 3);
                for number in 0..*rng.pick(&[1, 3, 40]) {
                    self.apply(put(&format!("heartbeat{}", number % clients), &"alive".repeat(40), 0));
                }
            }
            _ if self.compacts => self.apply(compact(self.machine.store().revision() - *rng.pick(&[0, 1, 10]))),
            _ => {}
        }
        self.machine.commit();
    }

    fn apply(&mut self, request: Request) {
        let entry = entries(self.entries.len() as u64 + 1, 2, &[request]).remove(0);
        self.machine.apply(&entry, Mono::default()).unwrap();
        self.machine.take_compaction();
        self.entries.push(entry);
    }

    fn has_full_segment(&mut self, disk: &SimDisk) -> bool {
        let before = disk.read_dir(Path::new("/store")).unwrap();
        self.run_jobs(u64::MAX);
        disk.read_dir(Path::new("/store")).unwrap() != before
    }

    fn run_jobs(&mut self, most: u64) {
        while self.machine.store_mut().compact_step(100) {}
        let now = Mono::from_millis(1000 * self.entries.len() as u64);
        let log = self.machine.store_mut().log();
        for _ in 0..most {
            let Some(job) = log.next_job(now, Hint::Sync) else { break };
            log.finish_job(job.run().unwrap());
        }
    }
}

fn states_after(entries: &[Entry]) -> Vec<State> {
    let mut machine = Machine::open(Arc::new(SimDisk::new(1)), Path::new("/store"), Config::default()).unwrap();
    let mut states = vec![State::now(&machine)];
    for entry in entries {
        machine.apply(entry, Mono::default()).unwrap();
        machine.take_compaction();
        machine.commit();
        states.push(State::now(&machine));
    }
    states
}

fn drawn_key(rng: &mut Rng) -> String {
    format!("key{:02}", rng.below(KEYS))
}

fn drawn_value(rng: &mut Rng) -> String {
    let len = if rng.chance(150) { 0 } else { rng.range(20, 600) };
    (0..len).map(|_| char::from(b'a' + rng.below(26) as u8)).collect()
}

/// All entries are committed.
fn write_log(entries: &[Entry]) -> Files {
    let disk = SimDisk::new(1);
    let metadata = Metadata { node_id: MemberId::new(7).unwrap(), cluster_id: 9 };
    let options = WalOptions { segment_bytes: SEGMENT_BYTES };
    let mut wal = Wal::create(Arc::new(disk.clone()), Path::new("/wal"), metadata, options).unwrap();
    for entry in entries {
        let state = HardState { term: entry.term, vote: 0, commit: entry.index };
        wal.append(Some(&state), std::slice::from_ref(entry)).unwrap();
        wal.sync().unwrap();
    }
    wal.close().unwrap();
    files_in(&disk, "wal")
}

fn files_in(disk: &SimDisk, folder: &str) -> Files {
    let read = |path: PathBuf| {
        let file = disk.open(&Path::new("/").join(&path), OpenMode::Read).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        (path, bytes)
    };
    let names = disk.read_dir(&Path::new("/").join(folder)).unwrap();
    names.into_iter().map(|name| read(Path::new(folder).join(name))).collect()
}
