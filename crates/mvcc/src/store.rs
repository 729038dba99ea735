//! The writer: opening, committing and compacting the store.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dolmen_revlog::{
    Batch, KeyRecords, LastCompaction, Log, Metas, NewRecord, RecordMeta, Recovered, Scan, TableOp, Tables, Take, View,
};
use dolmen_types::{Index as RaftIndex, KeyRange, LeaseId, Revision, Term};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::hash::{Blocks, CompactionHash, HashKv};
use crate::index::Index;
use crate::kv::KeyValueRef;
use crate::purges::PurgeSet;
use crate::range::RangeError;
use crate::reader::{ReadTxn, Reader};
use crate::routine::is_routine;
use crate::snapshot::Restored;
use crate::state::Slot;
use crate::txn::Txn;

/// Number of keys and revisions that are pruned while the lock is held, which limits how long readers have to wait.
const PRUNE_SLICE: usize = 512;
/// Least and most records that are sorted together while the index is built. The most use some 10 MiB of memory.
const MIN_REPLAY_CHUNK: usize = 1 << 12;
const MAX_REPLAY_CHUNK: usize = 1 << 17;

/// The state shared by readers and the writer, protected by one lock.
pub(crate) struct Inner {
    pub(crate) index: Index,
    pub(crate) log: dolmen_revlog::Reader,
    /// Records that have not been committed to the log yet, in revision order.
    pub(crate) pending: Vec<Pending>,
    pub(crate) current: i64,
    /// `None` if there has never been a compaction.
    pub(crate) compact: Option<i64>,
    /// Number of snapshots that have replaced the store.
    pub(crate) epoch: u64,
    /// See [`Store::set_purges`].
    pub(crate) purges: Arc<PurgeSet>,
}

/// The part of an uncommitted record that readers need.
#[derive(Clone)]
pub(crate) struct Pending {
    pub(crate) rev: Revision,
    pub(crate) tombstone: bool,
    pub(crate) payload: Bytes,
}

impl Pending {
    /// The record's metadata, as a footer would store it.
    fn meta(&self) -> Option<RecordMeta> {
        let kv = KeyValueRef::decode(&self.payload)?;
        Some(RecordMeta {
            rev: self.rev,
            tombstone: self.tombstone,
            create: kv.create_revision,
            version: kv.version,
            lease: kv.lease,
            key: Bytes::copy_from_slice(kv.key),
            len: self.payload.len() as u32,
        })
    }
}

/// State that only the writer uses.
#[derive(Default)]
pub(crate) struct Writer {
    /// The complete records of [`Inner::pending`] for the next batch, except those of a suspended request.
    pub(crate) records: Vec<NewRecord>,
    /// The suspended request.
    pub(crate) open: Option<SuspendedTxn>,
}

/// A request that is suspended between two steps of its work.
pub(crate) struct SuspendedTxn {
    pub(crate) main: i64,
    /// Number of changes so far.
    pub(crate) subs: i64,
    /// Its records that are not in the log.
    pub(crate) records: Vec<NewRecord>,
}

impl Inner {
    /// The lowest revision that can be read: everything needed from there on still exists.
    pub(crate) fn floor(&self) -> i64 {
        self.compact.unwrap_or(0)
    }

    /// The payload of a revision that is not in the log yet.
    pub(crate) fn pending(&self, rev: Revision) -> Option<Bytes> {
        if self.pending.first().is_none_or(|first| rev < first.rev) {
            return None;
        }
        let at = self.pending.binary_search_by_key(&rev, |record| record.rev).ok()?;
        Some(self.pending[at].payload.clone())
    }

    /// Pins all records at this moment: those in the log, and those not committed yet.
    pub(crate) fn capture(&self) -> Capture {
        self.capture_with(self.pending.clone())
    }

    /// Pins only the records in the log, for a caller that has already checked the others.
    pub(crate) fn capture_log(&self) -> Capture {
        self.capture_with(Vec::new())
    }

    fn capture_with(&self, tail: Vec<Pending>) -> Capture {
        Capture { view: self.log.view(), tail, current: self.current, compact: self.compact, epoch: self.epoch }
    }
}

/// See [`Inner::capture`].
pub(crate) struct Capture {
    pub(crate) view: View,
    tail: Vec<Pending>,
    pub(crate) current: i64,
    pub(crate) compact: Option<i64>,
    pub(crate) epoch: u64,
}

impl Capture {
    /// See [`Inner::floor`].
    pub(crate) fn floor(&self) -> i64 {
        self.compact.unwrap_or(0)
    }

    /// See [`dolmen_revlog::Reader::read`].
    pub(crate) fn read(&self, rev: Revision, may_wait: bool) -> Result<Option<Bytes>, dolmen_revlog::Error> {
        match self.tail.binary_search_by_key(&rev, |record| record.rev) {
            Ok(at) => Ok(Some(self.tail[at].payload.clone())),
            Err(_) => self.view.read(rev, may_wait),
        }
    }

    /// See [`View::read_first`].
    pub(crate) fn read_first(&self, revs: &[Revision], take: Take) -> Result<Vec<Bytes>, RangeError> {
        let tail = self.tail_begins();
        match revs.iter().position(|rev| *rev >= tail) {
            Some(0) => Ok(self.read(revs[0], take.may_wait())?.into_iter().collect()),
            logged => Ok(self.view.read_first(&revs[..logged.unwrap_or(revs.len())], take)?),
        }
    }

    /// The revision from which records are taken from `tail`, the list of uncommitted records. The view may have those
    /// too, because a commit appends them to the log before it takes the lock; and it may have the first records of the
    /// same request, if that was written in parts.
    fn tail_begins(&self) -> Revision {
        self.tail.first().map_or(Revision::end_of(i64::MAX), |first| first.rev)
    }

    /// All records in revision order, including dead ones that still exist.
    pub(crate) fn scan(
        &self,
        from: i64,
        to: i64,
    ) -> impl Iterator<Item = Result<(Revision, bool, Bytes), dolmen_revlog::Error>> {
        let log = self.view.scan(Revision::new(from, 0), to);
        self.scan_with(if from > self.floor() { log.without_history() } else { log }, from, to, |_| true)
    }

    /// The records of main revisions `from..=to` that are above the compact revision or `wanted`, which is asked in revision
    /// order. None of them may have been dead when they were captured.
    pub(crate) fn scan_live(
        &self,
        from: i64,
        to: i64,
        wanted: impl FnMut(Revision) -> bool,
    ) -> impl Iterator<Item = Result<(Revision, bool, Bytes), dolmen_revlog::Error>> {
        self.scan_with(self.view.scan(Revision::new(from, 0), to).without_history(), from, to, wanted)
    }

    fn scan_with(
        &self,
        mut log: Scan,
        from: i64,
        to: i64,
        mut wanted: impl FnMut(Revision) -> bool,
    ) -> impl Iterator<Item = Result<(Revision, bool, Bytes), dolmen_revlog::Error>> {
        let (floor, end) = (self.floor(), self.tail_begins());
        let mut tail = self.tail.iter();
        std::iter::from_fn(move || {
            let mut wanted = |rev: Revision| rev.main > floor || wanted(rev);
            log.next_wanted(|rev| rev < end && wanted(rev)).or_else(|| {
                let record = tail.find(|record| (from..=to).contains(&record.rev.main) && wanted(record.rev))?;
                Some(Ok((record.rev, record.tombstone, record.payload.clone())))
            })
        })
    }

    /// The metadata of all records in main revisions `from..=to` that still exist, dead or not, in revision order.
    pub(crate) fn records(
        &self,
        from: i64,
        to: i64,
    ) -> impl Iterator<Item = Result<RecordMeta, dolmen_revlog::Error>> + use<> {
        self.records_around(from, to).filter(move |record| match record {
            Ok(record) => (from..=to).contains(&record.rev.main),
            Err(_) => true,
        })
    }

    /// Like [`Capture::records`], for a range of keys, at a cost proportional to the number of its records. Callers
    /// count items to limit their work per step, so work that finds nothing yields an item without a record.
    pub(crate) fn records_of(&self, keys: &KeyRange, from: i64, to: i64) -> Steps {
        let is_wanted = |record: &RecordMeta| (from..=to).contains(&record.rev.main) && keys.contains(&record.key);
        self.with_tail(self.view.records_of(keys, from, to), is_wanted)
    }

    /// Like [`Capture::records_of`], for deletions only.
    pub(crate) fn tombstones(&self, keys: &KeyRange, from: i64, to: i64) -> Steps {
        let is_wanted = |record: &RecordMeta| {
            record.tombstone && (from..=to).contains(&record.rev.main) && keys.contains(&record.key)
        };
        self.with_tail(self.view.records_of(keys, from, to).tombstones(), is_wanted)
    }

    fn with_tail(&self, logged: KeyRecords, is_wanted: impl Fn(&RecordMeta) -> bool) -> Steps {
        let end = self.tail_begins();
        let logged = logged.take_while(move |step| !matches!(step, Ok(Some(record)) if record.rev >= end));
        let tail: Vec<_> = self.tail.iter().filter_map(Pending::meta).filter(is_wanted).map(Some).map(Ok).collect();
        Box::new(logged.chain(tail))
    }

    /// Like [`Capture::records`], but also yields the records outside the revisions that have to be read anyway, up to
    /// a segment of them.
    pub(crate) fn records_around(
        &self,
        from: i64,
        to: i64,
    ) -> impl Iterator<Item = Result<RecordMeta, dolmen_revlog::Error>> + use<> {
        let tail: Vec<_> = self.tail.iter().filter_map(Pending::meta).map(Ok).collect();
        let end = self.tail_begins();
        let log = self
            .view
            .records(from, to)
            .take_while(move |record| record.as_ref().map_or(true, |record| record.rev < end && record.rev.main <= to));
        log.chain(tail)
    }

    /// Main revision and length on the disk of the logged records in main revisions `from..=to`.
    pub(crate) fn stored(&self, from: i64, to: i64) -> impl Iterator<Item = (i64, u64)> + use<> {
        self.view.metas(Revision::new(from, 0), to).map(|entry| (entry.rev.main, entry.stored.into()))
    }

    /// Revision, tombstone flag and payload length of the records in main revisions `from..=to`.
    pub(crate) fn metas(&self, from: i64, to: i64) -> impl Iterator<Item = (Revision, bool, usize)> + use<> {
        self.metas_with(self.view.metas(Revision::new(from, 0), to), from, to)
    }

    /// Like [`Capture::metas`], for all revisions. Dead records may be left out.
    pub(crate) fn live_metas(&self) -> impl Iterator<Item = (Revision, bool, usize)> + use<> {
        self.metas_with(self.view.metas(Revision::default(), self.current).without_history(), 0, self.current)
    }

    fn metas_with(&self, log: Metas, from: i64, to: i64) -> impl Iterator<Item = (Revision, bool, usize)> + use<> {
        let tail = self.tail.iter().filter(|record| (from..=to).contains(&record.rev.main));
        let tail: Vec<_> = tail.map(|record| (record.rev, record.tombstone, record.payload.len())).collect();
        let end = self.tail_begins();
        let metas = log.take_while(move |entry| entry.rev < end);
        metas.map(|entry| (entry.rev, entry.tombstone, entry.len as usize)).chain(tail)
    }
}

/// See [`Capture::records_of`].
pub(crate) type Steps = Box<dyn Iterator<Item = Result<Option<RecordMeta>, dolmen_revlog::Error>> + Send>;

pub(crate) struct Shared {
    pub(crate) inner: RwLock<Inner>,
    /// If both locks are needed, `inner` must be locked first.
    pins: Mutex<Pins>,
    /// The hashes of the last compactions, oldest first.
    pub(crate) hashes: Mutex<Vec<HashKv>>,
    /// See [`Reader::hash_kv_and_remember`].
    pub(crate) hashed_blocks: Mutex<Arc<Blocks>>,
    pub(crate) missed: Mutex<Vec<crate::Missed>>,
}

/// Revisions and indexes that readers need.
#[derive(Default)]
struct Pins {
    /// Number of pins by epoch and revision. Pruning does not go beyond the lowest pinned revision of the current epoch.
    held: BTreeMap<(u64, i64), usize>,
    /// Indexes replaced by a snapshot, as long as their epoch has a pin. So there are never more of them than pins.
    retired: BTreeMap<u64, Arc<Index>>,
}

impl Pins {
    fn any(&self, epoch: u64) -> bool {
        self.held.range((epoch, i64::MIN)..=(epoch, i64::MAX)).next().is_some()
    }
}

/// Keeps a revision, and the index needed to read it, until it is dropped.
pub(crate) struct Pin {
    shared: Arc<Shared>,
    epoch: u64,
    revision: i64,
}

/// The index of an epoch: the current one with its lock, or an earlier one that was kept for a pin.
pub(crate) enum IndexOf<'a> {
    Present(RwLockReadGuard<'a, Inner>),
    Retired(Arc<Index>),
}

impl IndexOf<'_> {
    pub(crate) fn index(&self) -> &Index {
        match self {
            Self::Present(inner) => &inner.index,
            Self::Retired(index) => index,
        }
    }
}

impl Shared {
    /// Pins a revision. `inner` proves that the lock is held, so a revision that is not compacted cannot be pruned in the
    /// meantime.
    pub(crate) fn pin(self: &Arc<Self>, inner: &Inner, revision: i64) -> Pin {
        let epoch = inner.epoch;
        *self.pins.lock().held.entry((epoch, revision)).or_default() += 1;
        Pin { shared: self.clone(), epoch, revision }
    }

    /// The index of `epoch`, which must be pinned; otherwise it no longer exists after a snapshot has replaced the store.
    pub(crate) fn index_of(&self, epoch: u64) -> Result<IndexOf<'_>, RangeError> {
        let inner = self.inner.read();
        if inner.epoch == epoch {
            return Ok(IndexOf::Present(inner));
        }
        self.pins.lock().retired.get(&epoch).cloned().map(IndexOf::Retired).ok_or(RangeError::Compacted)
    }

    fn lowest_pin(&self, epoch: u64) -> i64 {
        self.pins.lock().held.range((epoch, i64::MIN)..).next().map_or(i64::MAX, |((_, revision), _)| *revision)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut pins = self.shared.pins.lock();
        let key = (self.epoch, self.revision);
        if let Some(count) = pins.held.get_mut(&key) {
            *count -= 1;
            if *count == 0 {
                pins.held.remove(&key);
            }
        }
        let last = if pins.any(self.epoch) { None } else { pins.retired.remove(&self.epoch) };
        // Done without the lock, because freeing an index takes a while.
        drop(pins);
        drop(last);
    }
}

/// The progress of pruning.
struct Prune {
    /// All revisions superseded at or below this one have been removed from the index.
    done: i64,
    /// The current pass: the revision at which it prunes, and the key at which to continue.
    pass: Option<(i64, Vec<u8>)>,
}

/// Why a compaction was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompactError {
    /// The revision is not above that of the last compaction.
    #[error("required revision has been compacted")]
    Compacted,
    /// The revision is above the current one.
    #[error("required revision is a future revision")]
    FutureRevision,
}

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot read the revision log")]
    Log(#[from] dolmen_revlog::Error),
    /// The log's checksums are valid, but its content is not: it was not written by this program.
    #[error("the store's record of revision {}.{} is out of order", .0.main, .0.sub)]
    Order(Revision),
}

/// The state found by [`Store::open`] or [`Store::install`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenReport {
    /// The leases of existing keys, in key order.
    pub leases: Vec<(LeaseId, Bytes)>,
    pub revision: i64,
    /// `None` if there has never been a compaction.
    pub compact_revision: Option<i64>,
    /// Number of existing keys.
    pub keys: u64,
    /// Raft index and term of the last batch in the log.
    pub index: RaftIndex,
    pub term: Term,
}

/// The only writer of the store. See the crate documentation.
pub struct Store {
    pub(crate) shared: Arc<Shared>,
    pub(crate) log: Log,
    writer: Writer,
    /// [`Inner::floor`], as readers see it.
    floor: i64,
    epoch: u64,
    compacted: Option<i64>,
    /// The last compaction before the store was opened.
    last_compaction: Option<LastCompaction>,
    prune: Prune,
}

/// Builds an index from records in revision order.
pub(crate) struct Replay {
    pub(crate) index: Index,
    pub(crate) compact: Option<i64>,
    dead: Vec<Revision>,
    last: Revision,
    waiting: Vec<Head>,
}

/// The parts of a record that the index needs.
pub(crate) struct Head {
    pub(crate) rev: Revision,
    pub(crate) tombstone: bool,
    pub(crate) create: i64,
    pub(crate) version: i64,
    pub(crate) lease: Option<LeaseId>,
    pub(crate) key: Bytes,
}

impl Replay {
    pub(crate) fn new(compact: Option<i64>) -> Self {
        Self { index: Index::new(), compact, dead: Vec::new(), last: Revision::default(), waiting: Vec::new() }
    }

    pub(crate) fn push(&mut self, head: Head) -> Result<(), OpenError> {
        if head.rev <= self.last || head.rev.main <= 0 || Slot::new(head.rev, head.tombstone).is_none() {
            return Err(OpenError::Order(head.rev));
        }
        self.last = head.rev;
        self.waiting.push(head);
        // A small index fits into the cache anyway, however many records its keys have.
        let chunk = (self.index.live() as usize).clamp(MIN_REPLAY_CHUNK, MAX_REPLAY_CHUNK);
        if self.waiting.len() >= chunk { self.flush() } else { Ok(()) }
    }

    /// Adds the waiting records to the index in key order, so that leaves are still in the cache for neighbouring keys; in
    /// revision order, nearly every key would miss it.
    pub(crate) fn flush(&mut self) -> Result<(), OpenError> {
        let mut waiting = std::mem::take(&mut self.waiting);
        // A stable sort keeps the revisions of each key in order.
        waiting.sort_by(|a, b| a.key.cmp(&b.key));
        let floor = self.compact.unwrap_or(0);
        for head in waiting.drain(..) {
            let slot = Slot::new(head.rev, head.tombstone).ok_or(OpenError::Order(head.rev))?;
            if !self.index.replay(&head, slot, floor, &mut self.dead) {
                return Err(OpenError::Order(head.rev));
            }
        }
        self.waiting = waiting;
        Ok(())
    }

    /// The dead revisions that were found since the last call, in revision order.
    fn take_dead(&mut self) -> Vec<Revision> {
        self.dead.sort_unstable();
        std::mem::take(&mut self.dead)
    }

    /// The current revision. Never below the compact revision, because all records with a higher one may be gone.
    pub(crate) fn current(&self) -> i64 {
        self.last.main.max(self.compact.unwrap_or(0)).max(1)
    }

    pub(crate) fn report(&self, index: RaftIndex, term: Term) -> OpenReport {
        OpenReport {
            leases: self.index.attached(),
            revision: self.current(),
            compact_revision: self.compact,
            keys: self.index.live(),
            index,
            term,
        }
    }
}

impl Store {
    /// Builds the index from the records in the log.
    ///
    /// # Errors
    /// The log cannot be read, or is not in revision order.
    pub fn open(mut log: Log, recovered: Recovered) -> Result<(Self, OpenReport), OpenError> {
        log.recognize_routine_objects(is_routine);
        let mut replay = Replay::new(recovered.compact_revision);
        for record in recovered.records {
            let record = record?;
            replay.push(Head {
                rev: record.rev,
                tombstone: record.tombstone,
                create: record.create,
                version: record.version,
                lease: LeaseId::new(record.lease),
                key: record.key,
            })?;
            if !replay.dead.is_empty() {
                log.mark_dead(&replay.take_dead());
            }
        }
        replay.flush()?;
        log.mark_dead(&replay.take_dead());
        let report = replay.report(recovered.index, recovered.term);
        let inner = Inner {
            log: log.reader(),
            pending: Vec::new(),
            current: report.revision,
            compact: report.compact_revision,
            index: replay.index,
            epoch: 0,
            purges: Arc::default(),
        };
        let (pins, hashes, hashed_blocks, missed) = Default::default();
        let shared = Shared { inner: RwLock::new(inner), pins, hashes, hashed_blocks, missed };
        let floor = report.compact_revision.unwrap_or(0);
        let prune = Prune { done: floor, pass: None };
        let (shared, writer) = (Arc::new(shared), Writer::default());
        let last_compaction = recovered.last_compaction;
        Ok((Self { shared, log, writer, floor, epoch: 0, compacted: None, last_compaction, prune }, report))
    }

    /// A job that recomputes the hash of the last compaction, which was lost with the previous process. Call it before
    /// anything is written. `None` if the log no longer has all the records that it needs.
    pub fn last_compaction(&self) -> Option<CompactionHash> {
        let LastCompaction { revision, before } = self.last_compaction?;
        let inner = self.shared.inner.read();
        let capture = Capture { compact: before, ..inner.capture() };
        let pin = self.shared.pin(&inner, revision);
        Some(CompactionHash::recomputed(self.shared.clone(), capture, pin, revision))
    }

    /// A reader for other threads. It remains valid when a snapshot is installed.
    pub fn reader(&self) -> Reader {
        Reader { shared: self.shared.clone() }
    }

    /// The current main revision, which is 1 for an empty store.
    pub fn revision(&self) -> i64 {
        self.shared.inner.read().current
    }

    /// The lowest revision that can be read; `None` if there has never been a compaction.
    pub fn compact_revision(&self) -> Option<i64> {
        self.shared.inner.read().compact
    }

    /// Number of existing keys.
    pub fn keys(&self) -> u64 {
        self.shared.inner.read().index.live()
    }

    /// The lease of a key; `None` if the key does not exist or has none.
    pub fn lease_of(&self, key: &[u8]) -> Option<LeaseId> {
        self.shared.inner.read().index.lease(key)
    }

    /// Begins a request. Readers wait until it is finished, suspended or dropped, so nothing slow may happen in the
    /// meantime.
    pub fn begin(&mut self) -> Txn<'_> {
        assert!(self.writer.open.is_none(), "no request begins while another is suspended");
        Txn::new(self.shared.inner.write(), &mut self.writer)
    }

    /// Continues the suspended request.
    pub fn resume(&mut self) -> Txn<'_> {
        let open = self.writer.open.take().expect("a request was suspended");
        assert!(open.records.is_empty(), "a request's records are appended before it resumes");
        Txn::resume(self.shared.inner.write(), &mut self.writer, &open)
    }

    /// Appends the records of the suspended request to the log, as a part of the batch that will contain its end. All
    /// requests finished before must be committed.
    pub fn append_part(&mut self) {
        assert!(
            self.writer.records.is_empty(),
            "earlier requests are committed before a later one is written in parts"
        );
        let Some(open) = &mut self.writer.open else { return };
        let records = std::mem::take(&mut open.records);
        if !records.is_empty() {
            self.log.append_part(&records);
            self.shared.inner.write().pending.clear();
        }
    }

    /// Moves the compact revision, with immediate effect. Superseded revisions are removed later, by
    /// [`Store::compact_step`].
    ///
    /// # Errors
    /// `Compacted` if `rev` is negative or not above the last compaction (so revision 0 is accepted once, in a new store),
    /// and `FutureRevision` if it is above the current revision.
    pub fn compact(&mut self, rev: i64) -> Result<(), CompactError> {
        let mut inner = self.shared.inner.write();
        if rev < 0 || Some(rev) <= inner.compact {
            return Err(CompactError::Compacted);
        }
        if rev > inner.current {
            return Err(CompactError::FutureRevision);
        }
        inner.compact = Some(rev);
        self.floor = rev;
        self.compacted = Some(rev);
        Ok(())
    }

    /// Skips the revisions up to `rev`, and compacts there. Does nothing if the store has already reached it.
    pub fn raise(&mut self, rev: i64) {
        let mut inner = self.shared.inner.write();
        if rev > inner.current {
            (inner.current, inner.compact) = (rev, Some(rev));
            (self.floor, self.compacted) = (rev, Some(rev));
        }
    }

    /// Like [`Store::compact`], but returns a job that computes the hash which etcd stores for this revision, and which
    /// covers everything since the previous compaction. Run it on another thread, or drop it; it reads the whole store up to
    /// `rev`.
    ///
    /// # Errors
    /// As for [`Store::compact`].
    pub fn compact_with_hash(&mut self, rev: i64) -> Result<CompactionHash, CompactError> {
        let (capture, pin) = {
            let inner = self.shared.inner.read();
            (inner.capture(), inner.compact.map(|compact| self.shared.pin(&inner, compact)))
        };
        self.compact(rev)?;
        Ok(CompactionHash::new(self.shared.clone(), capture, pin, rev))
    }

    /// Removes superseded revisions from the index, visiting about `budget_keys` keys and revisions, and reports them as
    /// dead to the log. Returns whether there is more to do now.
    ///
    /// If there is nothing to do, this is cheap and does not need the lock held by readers, so it may be called on
    /// every iteration of a loop. There is nothing to do until the compaction is committed, and while a reader pins an
    /// older revision.
    pub fn compact_step(&mut self, budget_keys: usize) -> bool {
        // The log drops nothing before the batch that moves the compact revision is durable. But it does not know of a
        // compaction that is not committed yet, so it would drop records that are still needed after a crash.
        if self.compacted.is_some() {
            return false;
        }
        let mut dead = Vec::new();
        let mut left = budget_keys.max(1);
        while left > 0 {
            // Readers that begin during a pass pin the compact revision of that time or a later one, which is never below
            // that of the pass.
            let at = match &self.prune.pass {
                Some((at, _)) => *at,
                None => self.prunable(),
            };
            if at <= self.prune.done {
                break;
            }
            let mut inner = self.shared.inner.write();
            let slice = left.min(PRUNE_SLICE);
            left -= slice;
            let from = self.prune.pass.take().map(|(_, from)| from);
            match inner.index.prune(from.as_deref(), at, slice, &mut dead) {
                Some(next) => self.prune.pass = Some((at, next)),
                None => self.prune.done = at,
            }
            RwLockWriteGuard::unlock_fair(inner);
        }
        if !dead.is_empty() {
            // In revision order, neighbouring records are found in cache lines that were just read, and the older revisions
            // of a key still come first.
            dead.sort_unstable();
            self.log.mark_dead(&dead);
        }
        self.prune.pass.is_some() || self.prune.done < self.prunable()
    }

    /// The compact revision up to which all superseded records have been reported as dead to the log; 0 if there is none.
    pub fn pruned(&self) -> i64 {
        self.prune.done
    }

    /// Pins the current state with all revisions from `revision` on, or as many of them as have not been pruned yet. `None`
    /// if that gains nothing over the compact revision.
    pub fn retain(&self, revision: i64) -> Option<ReadTxn> {
        let pruned = self.prune.pass.as_ref().map_or(self.prune.done, |(at, _)| *at);
        let first = revision.max(pruned);
        (first < self.floor).then(|| ReadTxn::new(&self.shared, &self.shared.inner.read(), Some(first)))
    }

    /// The revision up to which pruning is allowed.
    fn prunable(&self) -> i64 {
        if self.prune.done >= self.floor { self.floor } else { self.floor.min(self.shared.lowest_pin(self.epoch)) }
    }

    /// Ends a group of applied raft entries: writes everything since the last commit, with the table changes and the
    /// raft position, to the log as one atomic batch.
    pub fn commit(&mut self, index: RaftIndex, term: Term, tables: Vec<TableOp>) {
        // Under load, the next batch has about the same size as this one.
        let next = Vec::with_capacity(self.writer.records.len().next_power_of_two().min(512));
        let (records, compact) = (std::mem::replace(&mut self.writer.records, next), self.compacted.take());
        let pending = !records.is_empty();
        self.log.append(Batch { index, term, records, tables, compact });
        if pending {
            // From here on, readers find the records in the log, except those of the suspended request.
            let open = self.writer.open.as_ref().map_or(i64::MAX, |open| open.main);
            let mut inner = self.shared.inner.write();
            let committed = inner.pending.partition_point(|record| record.rev.main < open);
            inner.pending.drain(..committed);
        }
    }

    /// Replaces the whole content by a restored snapshot. Readers continue with the new state; those with a pin complete
    /// their read with the old one.
    ///
    /// # Errors
    /// Errors of the log. The store must not be used after one.
    pub fn install(&mut self, restored: Restored) -> Result<OpenReport, OpenError> {
        self.install_with(restored, |_, _| {})
    }

    /// Like [`Store::install`]. `replace` gets the new tables and revision while readers wait, to change whatever they must
    /// see together with the new keys. It must not read this store.
    ///
    /// # Errors
    /// As for [`Store::install`].
    pub fn install_with(
        &mut self,
        restored: Restored,
        replace: impl FnOnce(&Tables, i64),
    ) -> Result<OpenReport, OpenError> {
        let Restored { mut replacement, mut replay, index, term } = restored;
        let report = replay.report(index, term);
        let dead = replay.take_dead();
        // This may wait for the disk, so it comes before the lock.
        replacement.commit()?;
        // Readers take the segments and the index under this lock, so they get both from the same store.
        let mut inner = self.shared.inner.write();
        self.log.install(replacement)?;
        inner.log = self.log.reader();
        inner.pending.clear();
        inner.current = report.revision;
        inner.compact = report.compact_revision;
        inner.purges = Arc::default();
        self.shared.missed.lock().clear();
        replace(self.log.tables(), report.revision);
        let replaced = Arc::new(std::mem::replace(&mut inner.index, replay.index));
        let mut pins = self.shared.pins.lock();
        if pins.any(inner.epoch) {
            pins.retired.insert(inner.epoch, replaced.clone());
        }
        inner.epoch += 1;
        drop(pins);
        drop(inner);
        self.log.mark_dead(&dead);
        let writer = std::mem::take(&mut self.writer);
        self.log.discard(Box::new((replaced, writer)));
        self.floor = report.compact_revision.unwrap_or(0);
        self.epoch += 1;
        self.compacted = None;
        self.prune = Prune { done: self.floor, pass: None };
        self.shared.hashes.lock().clear();
        Ok(report)
    }

    /// The log of this store, for its jobs, tables and sizes. Only [`Store::commit`] may append batches.
    pub fn log(&mut self) -> &mut Log {
        &mut self.log
    }

    /// Returns the log, and drops the index.
    pub fn into_log(self) -> Log {
        self.log
    }

    /// The log of this store, for reading.
    pub fn log_ref(&self) -> &Log {
        &self.log
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_for_building_the_index_follows_the_number_of_keys() {
        let most_waiting = |keys: i64| {
            let mut replay = Replay::new(Some(50_000));
            for main in 1..=50_000 {
                let (rev, key) = (Revision::new(main, 0), (main % keys).to_string().into());
                replay.push(Head { rev, tombstone: false, create: main, version: 1, lease: None, key }).unwrap();
            }
            replay.waiting.capacity()
        };
        assert_eq!(most_waiting(1_000), MIN_REPLAY_CHUNK);
        assert!(most_waiting(50_000) > MIN_REPLAY_CHUNK);
    }
}
