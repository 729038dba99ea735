//! Range reads: their options, and how a result is assembled.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::Bytes;
use dolmen_revlog::Take;
use dolmen_types::{KeyRange, LeaseId, Revision};

use crate::budget::Budget;
use crate::index::Index;
use crate::kv::KeyValueRef;
use crate::state::Found;

/// Order of the result. The numbers are those of `RangeRequest.SortOrder`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    /// Ascending by key. With another target, ascending by that, but only among the first `limit + 1` keys.
    #[default]
    None = 0,
    Ascend = 1,
    Descend = 2,
}

impl SortOrder {
    /// `None` if etcd does not have this number: `invalid sort option`.
    pub fn from_number(number: i32) -> Option<Self> {
        [Self::None, Self::Ascend, Self::Descend].into_iter().find(|order| *order as i32 == number)
    }
}

/// The sort key. The numbers are those of `RangeRequest.SortTarget`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortTarget {
    #[default]
    Key = 0,
    Version = 1,
    Create = 2,
    Mod = 3,
    Value = 4,
}

impl SortTarget {
    /// `None` if etcd does not have this number: `invalid sort option`.
    pub fn from_number(number: i32) -> Option<Self> {
        let all = [Self::Key, Self::Version, Self::Create, Self::Mod, Self::Value];
        all.into_iter().find(|target| *target as i32 == number)
    }
}

/// Options for reading a range. The default reads everything at the current revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeOptions {
    /// Main revision to read at; 0 or less for the current one.
    pub revision: i64,
    /// Maximum number of returned keys; 0 or less for no limit.
    pub limit: i64,
    /// Return only the number of keys.
    pub count_only: bool,
    /// Return keys without values. No record is read, unless the result is sorted by value.
    pub keys_only: bool,
    pub sort_order: SortOrder,
    pub sort_target: SortTarget,
    /// The four filters; 0 disables one. They do not affect `count`, or which keys are read.
    pub min_mod_revision: i64,
    pub max_mod_revision: i64,
    pub min_create_revision: i64,
    pub max_create_revision: i64,
    /// Do not wait for a disk: the read fails if a value is not in memory ([`RangeError::is_cold`]). For a read in
    /// several steps, the budget determines this.
    pub nonblocking: bool,
}

/// The result of reading a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResult {
    /// Encoded `mvccpb.KeyValue`s, in the requested order.
    pub kvs: Vec<Bytes>,
    /// Number of keys in the range at that revision, regardless of the limit and filters.
    pub count: i64,
    /// Whether the limit omitted any keys.
    pub more: bool,
    /// The current revision at the time of the read, whatever revision was requested.
    pub revision: i64,
}

/// Why a range could not be read.
#[derive(Debug, thiserror::Error)]
pub enum RangeError {
    /// The requested revision is below the compact revision.
    #[error("required revision has been compacted")]
    Compacted,
    /// The requested revision is above the current one.
    #[error("required revision is a future revision")]
    FutureRevision,
    /// The log does not have a record that the index refers to. The store is damaged, and must not be used any further.
    #[error("the store is damaged: revision {}.{} is in the key index, but missing from the revision log", .0.main, .0.sub)]
    Lost(Revision),
    /// The log could not be read.
    #[error("cannot read the revision log")]
    Log(#[from] dolmen_revlog::Error),
}

impl RangeError {
    /// Whether the error only means that the read would have had to wait for a disk, which it was not allowed to.
    pub fn is_cold(&self) -> bool {
        matches!(self, Self::Log(dolmen_revlog::Error::Cold(_)))
    }

    /// The record that could not be read, if a retry may succeed: it is on disk and not in memory, or it is damaged and
    /// may be repaired.
    pub fn record(&self) -> Option<Revision> {
        match self {
            Self::Log(dolmen_revlog::Error::Cold(revision) | dolmen_revlog::Error::Record { revision, .. }) => {
                Some(*revision)
            }
            _ => None,
        }
    }
}

/// A key without its value, as `for_each_meta` provides it for compares and permission checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta<'a> {
    pub key: &'a [u8],
    pub create_revision: i64,
    pub version: i64,
    /// The last change; `mod_revision` is its `main`.
    pub modified: Revision,
}

/// Resolves the requested revision to the last one that the read sees.
pub(crate) fn resolve(asked: i64, current: i64, floor: i64) -> Result<Revision, RangeError> {
    if asked > current {
        return Err(RangeError::FutureRevision);
    }
    let at = if asked <= 0 { current } else { asked };
    if at < floor { Err(RangeError::Compacted) } else { Ok(Revision::end_of(at)) }
}

/// The lower and upper limit of a range; `None` for no upper limit.
pub(crate) fn bounds(range: &KeyRange) -> (Bytes, Option<Bytes>) {
    (range.start().clone(), range.end())
}

/// A key of an unfinished result.
pub(crate) struct Item {
    found: Found,
    content: Content,
}

/// What an item needs besides its revisions.
enum Content {
    /// Only the key and its lease are needed.
    Key(Bytes, Option<LeaseId>),
    Payload(Bytes),
    /// The payload must be read from the log.
    Logged,
}

/// The keys of an unfinished result. They are added in order, while the index lock is held once or several times.
pub(crate) struct Collector {
    options: RangeOptions,
    /// Maximum number of keys to collect.
    fetch: usize,
    items: Vec<Item>,
}

impl Collector {
    pub(crate) fn new(options: &RangeOptions) -> Self {
        let options = *options;
        let default_order = options.sort_order == SortOrder::None
            || (options.sort_target == SortTarget::Key && options.sort_order == SortOrder::Ascend);
        let fetch = match usize::try_from(options.limit) {
            Ok(limit) if limit > 0 && default_order && !options.filters() => limit.saturating_add(1),
            _ => usize::MAX,
        };
        Self { options, fetch, items: Vec::new() }
    }

    /// Collects keys of `[low, high)` until the result is complete or `budget` keys were visited; then returns the key at
    /// which to continue. `pending` returns payloads that are not in the log yet.
    pub(crate) fn gather(
        &mut self,
        index: &Index,
        low: &[u8],
        high: Option<&[u8]>,
        at: Revision,
        budget: usize,
        pending: impl Fn(Revision) -> Option<Bytes>,
    ) -> Option<Bytes> {
        let mut left = budget;
        let mut next = None;
        let _ = index.range_with_leases(low, high, at, |key, found, lease| {
            if self.items.len() >= self.fetch {
                return ControlFlow::Break(());
            }
            if left == 0 {
                next = Some(key.to_vec().into());
                return ControlFlow::Break(());
            }
            left -= 1;
            if self.options.passes(&found) {
                let content = match self.options.values() {
                    true => pending(found.modified).map_or(Content::Logged, Content::Payload),
                    false => Content::Key(key.to_vec().into(), lease),
                };
                self.items.push(Item { found, content });
            }
            ControlFlow::Continue(())
        });
        next
    }
}

/// Number of payloads that are read together.
const READ_BATCH: usize = 64;

/// Reads the payloads of the first items if they lack them, until the budget is spent. Returns how many of them are complete.
///
/// # Errors
/// The payload of the first item cannot be read.
fn load(items: &mut [Item], read: ReadFirst<'_>, budget: &mut Budget) -> Result<usize, RangeError> {
    let is_logged = |item: &&Item| matches!(item.content, Content::Logged);
    let lacking = items.iter().take(READ_BATCH).take_while(is_logged);
    let mut revs = Vec::with_capacity(READ_BATCH);
    revs.extend(lacking.map(|item| item.found.modified));
    if let Some(first) = revs.first() {
        let payloads = read(&revs, budget.take())?;
        if payloads.is_empty() {
            return Err(RangeError::Lost(*first));
        }
        for (item, payload) in items.iter_mut().zip(payloads) {
            item.content = Content::Payload(payload);
        }
    }
    let mut complete = 0;
    for item in &*items {
        match &item.content {
            Content::Key(bytes, _) | Content::Payload(bytes) if !budget.is_spent() => budget.spend(bytes.len()),
            _ => break,
        }
        complete += 1;
    }
    Ok(complete)
}

/// Number of items that are sorted at a time, before the sorted runs are merged; takes about a millisecond.
const RUN: usize = 4096;

/// A range that is read in several bounded steps; see [`crate::Txn::read_later`].
pub struct RangeSlices {
    low: Bytes,
    high: Option<Bytes>,
    options: RangeOptions,
    /// The last visible revision, and the current one; `None` before the read has begun.
    at: Option<(Revision, i64)>,
    count: u64,
    stage: Stage,
    /// Approximate memory used by the collected items.
    held: usize,
}

enum Stage {
    /// Counting keys, from this one on.
    Count(Bytes),
    Gather(Bytes, Collector),
    /// Reading values that determine the order, and the number of those already read.
    Values(Vec<Item>, usize),
    /// Sorting: the items that are not in a run yet, and the sorted runs.
    Sort(std::vec::IntoIter<Item>, Vec<Run>),
    Merge(Vec<Run>, Vec<Item>),
    Answer(std::vec::IntoIter<Item>, RangeResult),
}

type Run = std::iter::Peekable<std::vec::IntoIter<Item>>;

/// The data from which a [`RangeSlices`] reads.
pub(crate) struct Source<'s, P> {
    pub(crate) index: &'s Index,
    pub(crate) current: i64,
    /// The lowest revision that can be read.
    pub(crate) floor: i64,
    /// Returns a payload that is not in the log yet.
    pub(crate) pending: P,
    pub(crate) read: ReadFirst<'s>,
    /// Stop when the index is no longer needed, so that its lock can be released.
    pub(crate) index_only: bool,
}

/// Reads payloads from the log; see [`dolmen_revlog::View::read_first`].
pub(crate) type ReadFirst<'r> = &'r dyn Fn(&[Revision], Take) -> Result<Vec<Bytes>, RangeError>;

impl RangeSlices {
    /// Prepares to read a range. The revision is determined by the first step.
    pub fn new(range: &KeyRange, options: &RangeOptions) -> Self {
        let (low, high) = bounds(range);
        Self { stage: Stage::Count(low.clone()), low, high, options: *options, at: None, count: 0, held: 0 }
    }

    /// A range as of `at`, when the current revision was `revision`.
    pub(crate) fn after(range: &KeyRange, options: &RangeOptions, at: Revision, revision: i64) -> Self {
        Self { at: Some((at, revision)), ..Self::new(range, options) }
    }

    /// A range that has already been counted: the result's count is 0.
    pub(crate) fn counted(range: &KeyRange, options: &RangeOptions) -> Self {
        let mut slices = Self::new(range, options);
        slices.stage = Stage::Gather(slices.low.clone(), Collector::new(options));
        slices
    }

    pub(crate) fn options(&self) -> &RangeOptions {
        &self.options
    }

    pub(crate) fn reads_index(&self) -> bool {
        matches!(self.stage, Stage::Count(_) | Stage::Gather(..))
    }

    /// The revision that must stay in the index because keys still have to be read from there.
    pub(crate) fn pins(&self) -> Option<i64> {
        self.at.map(|(at, _)| at.main).filter(|_| self.reads_index())
    }

    /// Approximate size in bytes of everything collected so far, including payloads in mapped files.
    pub fn held_bytes(&self) -> usize {
        self.held
    }

    /// Continues until the budget is spent. Returns the result once it is complete, and must not be called again after that.
    /// If reading a payload fails, the next call tries the same one again.
    pub(crate) fn step<P>(
        &mut self,
        source: &Source<'_, P>,
        budget: &mut Budget,
    ) -> Result<Option<RangeResult>, RangeError>
    where
        P: Fn(Revision) -> Option<Bytes>,
    {
        let (at, revision) = match self.at {
            Some(at) => at,
            None => {
                let at = resolve(self.options.revision, source.current, source.floor)?;
                *self.at.insert((at, source.current))
            }
        };
        let options = self.options;
        loop {
            let none = Stage::Count(Bytes::new());
            self.stage = match std::mem::replace(&mut self.stage, none) {
                Stage::Count(low) => {
                    let keys = budget.keys();
                    let (count, next) = source.index.count_some(&low, self.high.as_deref(), at, keys);
                    self.count += count;
                    budget.spend_keys(if next.is_some() { keys } else { 1 });
                    match next {
                        Some(next) => Stage::Count(next),
                        None if options.count_only => {
                            let count = self.count as i64;
                            return Ok(Some(RangeResult { count, revision, ..RangeResult::default() }));
                        }
                        None => Stage::Gather(self.low.clone(), Collector::new(&options)),
                    }
                }
                Stage::Gather(low, mut collector) => {
                    let before = collector.items.len();
                    let keys = budget.keys();
                    let high = self.high.as_deref();
                    let next = collector.gather(source.index, &low, high, at, keys, &source.pending);
                    let gathered = collector.items.len() - before;
                    self.held += gathered * size_of::<Item>();
                    budget.spend_keys(if next.is_some() { keys } else { gathered + 1 });
                    let mut items = match next {
                        Some(next) => {
                            self.stage = Stage::Gather(next, collector);
                            if budget.is_spent() {
                                return Ok(None);
                            }
                            continue;
                        }
                        None => collector.items,
                    };
                    match options.sort_target {
                        SortTarget::Value => Stage::Values(items, 0),
                        SortTarget::Key => {
                            options.apply_sort_order(&mut items);
                            self.answer(items, revision)
                        }
                        _ => Stage::Sort(items.into_iter(), Vec::new()),
                    }
                }
                Stage::Values(mut items, mut done) => {
                    while done < items.len() && !budget.is_spent() {
                        let read = match load(&mut items[done..], source.read, budget) {
                            Ok(read) => read,
                            Err(error) => {
                                self.stage = Stage::Values(items, done);
                                return Err(error);
                            }
                        };
                        self.held += items[done..done + read].iter().map(|item| item.payload().len()).sum::<usize>();
                        done += read;
                    }
                    if done < items.len() {
                        Stage::Values(items, done)
                    } else {
                        Stage::Sort(items.into_iter(), Vec::new())
                    }
                }
                Stage::Sort(mut items, mut runs) => {
                    let mut run: Vec<Item> = items.by_ref().take(RUN).collect();
                    if run.is_empty() {
                        Stage::Merge(runs, Vec::new())
                    } else {
                        budget.spend_keys(run.len());
                        run.sort_by(|a, b| options.order(a, b));
                        runs.push(run.into_iter().peekable());
                        Stage::Sort(items, runs)
                    }
                }
                Stage::Merge(mut runs, mut sorted) => {
                    let wanted = options.limit().saturating_add(1);
                    while sorted.len() < wanted && !budget.is_spent() {
                        let Some(next) = options.least(&mut runs) else { break };
                        sorted.push(next);
                        budget.spend_keys(1 + runs.len() / 8);
                    }
                    if sorted.len() < wanted && runs.iter_mut().any(|run| run.peek().is_some()) {
                        Stage::Merge(runs, sorted)
                    } else {
                        self.answer(sorted, revision)
                    }
                }
                Stage::Answer(mut items, mut result) => {
                    while !budget.is_spent() {
                        if items.len() == 0 {
                            return Ok(Some(result));
                        }
                        let complete = match load(items.as_mut_slice(), source.read, budget) {
                            Ok(complete) => complete,
                            Err(error) => {
                                self.stage = Stage::Answer(items, result);
                                return Err(error);
                            }
                        };
                        for item in items.by_ref().take(complete) {
                            let kv = item.answer(&options);
                            if options.sort_target != SortTarget::Value {
                                self.held += kv.len();
                            }
                            result.kvs.push(kv);
                        }
                    }
                    Stage::Answer(items, result)
                }
            };
            if budget.is_spent() || (source.index_only && !self.reads_index()) {
                return Ok(None);
            }
        }
    }

    fn answer(&self, mut items: Vec<Item>, revision: i64) -> Stage {
        let limit = self.options.limit();
        let more = items.len() > limit;
        items.truncate(limit);
        Stage::Answer(items.into_iter(), RangeResult { kvs: Vec::new(), count: self.count as i64, more, revision })
    }
}

impl Item {
    /// The encoded `KeyValue` of a complete item.
    fn answer(self, options: &RangeOptions) -> Bytes {
        match self.content {
            Content::Key(key, lease) => keys_only(&key, &self.found, lease),
            Content::Payload(payload) => options.shape(payload),
            Content::Logged => unreachable!("only complete items are part of an answer"),
        }
    }

    /// The payload, if it has been read.
    fn payload(&self) -> &[u8] {
        if let Content::Payload(payload) = &self.content { payload } else { &[] }
    }

    fn value(&self) -> &[u8] {
        KeyValueRef::decode(self.payload()).map_or(&[], |kv| kv.value)
    }
}

impl RangeOptions {
    fn filters(&self) -> bool {
        self.min_mod_revision != 0
            || self.max_mod_revision != 0
            || self.min_create_revision != 0
            || self.max_create_revision != 0
    }

    /// Applies these options to the budget of a read that is completed in one call.
    pub(crate) fn allow(&self, budget: Budget) -> Budget {
        if self.nonblocking { budget.nonblocking() } else { budget }
    }

    fn limit(&self) -> usize {
        usize::try_from(self.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
    }

    /// Brings items from ascending key order into the requested one.
    fn apply_sort_order(&self, items: &mut [Item]) {
        if self.sort_order == SortOrder::Descend {
            items.reverse();
        }
    }

    /// Compares by the sort target, unless that is the key. Use a stable sort, so that equal items remain in key order.
    fn order(&self, a: &Item, b: &Item) -> Ordering {
        let (a, b) = if self.sort_order == SortOrder::Descend { (b, a) } else { (a, b) };
        match self.sort_target {
            SortTarget::Key => Ordering::Equal,
            SortTarget::Version => a.found.version.cmp(&b.found.version),
            SortTarget::Create => a.found.create.cmp(&b.found.create),
            SortTarget::Mod => a.found.modified.main.cmp(&b.found.modified.main),
            SortTarget::Value => a.value().cmp(b.value()),
        }
    }

    /// Removes the smallest first item of all runs; among equal ones, that of the first run.
    fn least(&self, runs: &mut [Run]) -> Option<Item> {
        let mut least: Option<usize> = None;
        for at in 0..runs.len() {
            let (before, rest) = runs.split_at_mut(at);
            let Some(head) = rest[0].peek() else { continue };
            let less = match least {
                Some(least) => before[least].peek().is_none_or(|other| self.order(head, other).is_lt()),
                None => true,
            };
            if less {
                least = Some(at);
            }
        }
        runs[least?].next()
    }

    /// Whether payloads are needed.
    fn values(&self) -> bool {
        !self.keys_only || self.sort_target == SortTarget::Value
    }

    /// The result of reading a single key, with a function that reads its payload.
    pub(crate) fn single(
        &self,
        key: &[u8],
        found: Option<(Found, Option<LeaseId>)>,
        revision: i64,
        read: impl FnOnce(Revision) -> Result<Bytes, RangeError>,
    ) -> Result<RangeResult, RangeError> {
        let mut result = RangeResult { count: i64::from(found.is_some()), revision, ..RangeResult::default() };
        if let Some((found, lease)) = found.filter(|(found, _)| !self.count_only && self.passes(found)) {
            let kv = if self.values() { self.shape(read(found.modified)?) } else { keys_only(key, &found, lease) };
            result.kvs = vec![kv];
        }
        Ok(result)
    }

    fn shape(&self, payload: Bytes) -> Bytes {
        if self.keys_only { without_value(&payload) } else { payload }
    }

    fn passes(&self, found: &Found) -> bool {
        let low = |least: i64, value: i64| least == 0 || value >= least;
        let high = |most: i64, value: i64| most == 0 || value <= most;
        high(self.max_mod_revision, found.modified.main)
            && low(self.min_mod_revision, found.modified.main)
            && high(self.max_create_revision, found.create)
            && low(self.min_create_revision, found.create)
    }
}

fn keys_only(key: &[u8], found: &Found, lease: Option<LeaseId>) -> Bytes {
    KeyValueRef {
        key,
        create_revision: found.create,
        mod_revision: found.modified.main,
        version: found.version,
        value: &[],
        lease: lease.map_or(0, LeaseId::get),
    }
    .encode()
}

fn without_value(payload: &Bytes) -> Bytes {
    match KeyValueRef::decode(payload) {
        Some(kv) => KeyValueRef { value: &[], ..kv }.encode(),
        None => payload.clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeSet;

    use super::*;
    use crate::state::Slot;

    /// Reads five keys, some of which have to be read from disk first. Returns the result, and the order in which they were
    /// read.
    fn read(options: &RangeOptions, cold: &[i64]) -> (RangeResult, Vec<i64>, Vec<i64>) {
        let mut index = Index::new();
        for main in 2..7 {
            index.put(format!("{main}").as_bytes(), Slot::new(Revision::new(main, 0), false).unwrap(), None);
        }
        let cold = RefCell::new(BTreeSet::from_iter(cold.iter().copied()));
        let done = RefCell::new(Vec::new());
        let source = Source {
            index: &index,
            current: 6,
            floor: 0,
            pending: |_| None,
            read: &|revs, _| {
                let in_memory = revs.iter().take_while(|rev| !cold.borrow().contains(&rev.main));
                let read = |rev: &Revision| {
                    done.borrow_mut().push(rev.main);
                    let (key, value) = (format!("{}", rev.main), format!("{}", 9 - rev.main));
                    KeyValueRef { key: key.as_bytes(), value: value.as_bytes(), ..KeyValueRef::default() }.encode()
                };
                let payloads: Vec<Bytes> = in_memory.map(read).collect();
                if payloads.is_empty() { Err(dolmen_revlog::Error::Cold(revs[0]).into()) } else { Ok(payloads) }
            },
            index_only: false,
        };
        let mut slices = RangeSlices::new(&KeyRange::From(Bytes::new()), options);
        let mut waited = Vec::new();
        loop {
            match slices.step(&source, &mut Budget::unlimited()) {
                Ok(Some(result)) => return (result, done.take(), waited),
                Ok(None) => {}
                Err(RangeError::Log(dolmen_revlog::Error::Cold(rev))) => {
                    assert!(cold.borrow_mut().remove(&rev.main));
                    waited.push(rev.main);
                }
                Err(error) => panic!("{error}"),
            }
        }
    }

    #[test]
    fn keys_come_with_their_leases_and_no_record_is_read() {
        // The lease of the key from revision 2 on; `None` deletes it.
        let changes = [Some(7), Some(7), Some(8), Some(0), Some(9), None, Some(0), None, Some(5), None];
        let (key, mut index) = (Bytes::from("k"), Index::new());
        let reads = Cell::new(0);
        let read = |_| {
            reads.set(reads.get() + 1);
            Ok(KeyValueRef { key: &key, ..KeyValueRef::default() }.encode())
        };
        let leases = |index: &Index, current: i64, options: &RangeOptions| {
            let read_first: ReadFirst<'_> = &|revs, _| revs.iter().copied().map(read).collect();
            let source = Source { index, current, floor: 0, pending: |_| None, read: read_first, index_only: false };
            let mut slices = RangeSlices::new(&KeyRange::From(Bytes::new()), options);
            let ranged = slices.step(&source, &mut Budget::unlimited()).unwrap().unwrap();
            let found = index.get_with_lease(&key, Revision::end_of(options.revision));
            [ranged, options.single(&key, found, current, read).unwrap()]
                .map(|result| result.kvs.first().map(|kv| KeyValueRef::decode(kv).unwrap().lease))
        };
        for (current, change) in (2..).zip(changes) {
            let slot = Slot::new(Revision::new(current, 0), change.is_none()).unwrap();
            if let Some(lease) = change {
                index.put(&key, slot, LeaseId::new(lease));
            } else {
                index.tombstones_of(std::slice::from_ref(&key), |_, _, _| slot);
            }
            for (revision, lease) in (2..=current).zip(changes) {
                for sort_target in [SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod] {
                    let options = RangeOptions { keys_only: true, revision, sort_target, ..RangeOptions::default() };
                    assert_eq!(leases(&index, current, &options), [lease; 2], "{revision} of {current}");
                }
            }
        }
        assert_eq!(reads.get(), 0);
        leases(&index, 11, &RangeOptions { revision: 2, ..RangeOptions::default() });
        assert_eq!(reads.get(), 2, "reads of values are counted");
    }

    #[test]
    fn a_read_resumes_at_the_record_that_was_not_in_memory() {
        let by_value = RangeOptions { sort_target: SortTarget::Value, ..RangeOptions::default() };
        let descending = RangeOptions { sort_order: SortOrder::Descend, ..RangeOptions::default() };
        for (options, order) in [(by_value, [2, 3, 4, 5, 6]), (descending, [6, 5, 4, 3, 2])] {
            let (expected, done, waited) = read(&options, &[]);
            assert_eq!((expected.kvs.len(), &done[..], &waited[..]), (5, &order[..], &[][..]));
            let (result, done, waited) = read(&options, &[2, 4, 5]);
            assert_eq!(result, expected);
            // Each key is read once: the read never starts from the beginning.
            assert_eq!(done, order);
            assert_eq!(waited, order.into_iter().filter(|main| [2, 4, 5].contains(main)).collect::<Vec<_>>());
        }
    }
}
