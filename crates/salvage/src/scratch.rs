//! The state machine on a temporary store, which has a base's tables and some of its keys.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dolmen_bolt::Source;
use dolmen_env::{Disk, Mono, RealDisk};
use dolmen_machine::{Config, Machine, Outcome, Progress};
use dolmen_mvcc::{Budget, Change, Store};
use dolmen_proto::raftpb::Entry;
use dolmen_revlog::{Hint, Log, Options, Table, Tables};
use dolmen_types::Revision;
use tempfile::TempDir;

use crate::Error;
use crate::base::Base;
use crate::records::{RecordId, Records};

/// Applied entries stay in memory up to this size.
const BACKLOG_BYTES: usize = 16 << 20;

type Failure = Box<dyn std::error::Error + Send + Sync>;

pub(crate) struct Scratch {
    pub machine: Machine,
    /// The bytes of the entries since the last write to the disk.
    backlog_bytes: usize,
    dir: TempDir,
}

impl Scratch {
    /// A machine at the base's revision, with `tables` and the records `loaded`, which are in revision order.
    pub(crate) fn new(
        temp_dir: &Path,
        records: &Records,
        base: &Base<'_>,
        tables: &Tables,
        loaded: &[RecordId],
    ) -> Result<Self, Error> {
        let failed = |source: Failure| Error::Replay { dir: temp_dir.to_owned(), source };
        let dir = tempfile::Builder::new().prefix("dolmen-salvage-").suffix(".tmp").tempdir_in(temp_dir);
        let dir = dir.map_err(|error| failed(error.into()))?;
        let buckets = Buckets { records, tables, loaded, revision: base.revision, compact: base.state.compact };
        let machine = open(dir.path(), &buckets).map_err(failed)?;
        Ok(Self { machine, backlog_bytes: 0, dir })
    }

    /// Applies an entry as the next one, whatever its index, and returns the changes of keys.
    pub(crate) fn apply(&mut self, entry: Entry) -> Result<Vec<Change>, Error> {
        self.backlog_bytes += entry.data.len();
        let entry = Entry { index: self.machine.applied().next().get(), ..entry };
        let changes = self.run(&entry).map_err(|source| self.failed(source))?;
        self.backlog_bytes += changes.iter().map(|change| change.payload.len()).sum::<usize>();
        if self.backlog_bytes > BACKLOG_BYTES {
            self.write().map_err(|source| self.failed(source))?;
        }
        Ok(changes)
    }

    fn run(&mut self, entry: &Entry) -> Result<Vec<Change>, Failure> {
        let mut all = Vec::new();
        self.machine.begin(entry, Mono::default());
        loop {
            match self.machine.step(&mut Budget::unlimited(), &|_| false)? {
                Progress::More { changes } => all.extend(changes),
                Progress::Waits(record) => drop(self.machine.store().reader().payload(record)?),
                Progress::Done(applied) => {
                    if let Outcome::Request { changes, .. } = applied.outcome {
                        all.extend(changes);
                    }
                    let _no_hash_is_made = self.machine.take_compaction();
                    return Ok(all);
                }
            }
        }
    }

    fn write(&mut self) -> Result<(), Failure> {
        self.machine.commit();
        self.backlog_bytes = 0;
        let log = self.machine.store_mut().log();
        while let Some(job) = log.next_job(Mono::default(), Hint::Sync) {
            log.finish_job(job.run()?);
        }
        Ok(())
    }

    pub(crate) fn revision(&self) -> i64 {
        self.machine.store().revision()
    }

    /// Call [`Machine::commit`] first.
    pub(crate) fn tables(&self) -> Result<Tables, Error> {
        let source = self.machine.snapshot_source().map_err(|error| self.failed(error.into()))?;
        Ok(source.tables().clone())
    }

    /// The payload of a record that an entry has made. Call [`Machine::commit`] first.
    pub(crate) fn payload(&self, revision: Revision) -> Result<Bytes, Error> {
        let payload = self.machine.store().reader().payload(revision).map_err(|error| self.failed(error.into()))?;
        payload.ok_or_else(|| self.failed("a record is missing".into()))
    }

    fn failed(&self, source: Failure) -> Error {
        Error::Replay { dir: self.dir.path().parent().unwrap_or(self.dir.path()).to_owned(), source }
    }
}

fn open(dir: &Path, buckets: &Buckets<'_>) -> Result<Machine, Failure> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let (log, recovered) = Log::open(disk.clone(), dir, Options::default())?;
    let (mut store, _) = Store::open(log, recovered)?;
    let restored = dolmen_mvcc::restore_from(store.log().replace().unpaced(), buckets)?;
    store.install(restored)?;
    drop(store);
    // The limit of the member that applied these entries is not known.
    Ok(Machine::open(disk, dir, Config { max_learners: Some(u32::MAX), ..Config::default() })?)
}

struct Buckets<'a> {
    records: &'a Records,
    tables: &'a Tables,
    loaded: &'a [RecordId],
    revision: i64,
    compact: Option<i64>,
}

impl Source for Buckets<'_> {
    fn buckets(&self) -> Vec<Bytes> {
        Table::ALL.iter().map(|table| table.name()).chain(["key"]).map(Bytes::from).collect()
    }

    fn for_each(&self, bucket: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> io::Result<()>) -> io::Result<()> {
        if let Some(table) = Table::from_name(bucket) {
            if let Some(compact) = self.compact.filter(|_| table == Table::Meta) {
                let (key, len) = Revision::new(compact, 0).to_bolt_key(false);
                visit(b"finishedCompactRev", &key[..len])?;
            }
            return self.tables.iter(table).try_for_each(|(key, value)| visit(key, value));
        }
        for id in self.loaded {
            let (key, len) = self.records[*id].revision().to_bolt_key(false);
            visit(&key[..len], &self.records.payload(*id).map_err(io::Error::other)?)?;
        }
        if self.loaded.last().map_or(1, |id| self.records[*id].main) < self.revision {
            // An empty record raises the revision, as in a restore.
            let (key, len) = Revision::new(self.revision, 0).to_bolt_key(false);
            visit(&key[..len], &[])?;
        }
        Ok(())
    }
}
