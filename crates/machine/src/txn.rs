//! Executes ranges, puts, deletions and transactions on one view of the keys: compares and checks come before any write,
//! then the operations run in order. The rules are those of etcd's `server/etcdserver/txn`.

use std::cmp::Ordering;

use bytes::Bytes;
use dolmen_lease::Lessor;
use dolmen_mvcc::{Budget, RangeError, RangeOptions, RangeResult, RangeSlices, ReadTxn, SortOrder, SortTarget, Txn};
use dolmen_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use dolmen_proto::etcdserverpb::request_op::Request as Op;
use dolmen_proto::etcdserverpb::response_op::Response as OpResponse;
use dolmen_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_types::{KeyRange, LeaseId, NEVER_COMPACTED};

use crate::unread::{DeferredRead, Unread, decode};
use crate::{ApplyError, Response};

/// The data that a transaction reads: the open write transaction, or a pinned view of the current revision.
pub trait ReadView {
    fn range(&self, range: &KeyRange, options: &RangeOptions) -> Result<RangeResult, RangeError>;
    /// Prepares the same read, to be done after the transaction.
    fn read_later(&self, range: &KeyRange, options: &RangeOptions) -> Result<RangeSlices, RangeError>;
    /// The current revision, without changes of an open transaction.
    fn revision(&self) -> i64;
    /// The lowest readable revision; `None` if there has never been a compaction.
    fn first_revision(&self) -> Option<i64>;
}

impl ReadView for ReadTxn {
    fn range(&self, range: &KeyRange, options: &RangeOptions) -> Result<RangeResult, RangeError> {
        ReadTxn::range(self, range, options)
    }
    fn read_later(&self, range: &KeyRange, options: &RangeOptions) -> Result<RangeSlices, RangeError> {
        Ok(RangeSlices::new(range, options))
    }
    fn revision(&self) -> i64 {
        ReadTxn::revision(self)
    }
    fn first_revision(&self) -> Option<i64> {
        self.compact_revision()
    }
}

impl ReadView for Txn<'_> {
    fn range(&self, range: &KeyRange, options: &RangeOptions) -> Result<RangeResult, RangeError> {
        Txn::range(self, range, options)
    }
    fn read_later(&self, range: &KeyRange, options: &RangeOptions) -> Result<RangeSlices, RangeError> {
        Txn::read_later(self, range, options)
    }
    fn revision(&self) -> i64 {
        Txn::base_revision(self)
    }
    fn first_revision(&self) -> Option<i64> {
        Txn::compact_revision(self)
    }
}

/// The result of a read. An unreadable log is a problem of this process and not a result of the request, so the caller must
/// stop. To avoid this for a single damaged record, values are only read while a request is applied if its result depends on
/// them: see [`read_previous`].
pub type ReadResult<T> = Result<T, ReadError>;

/// Why a read failed: with a result that is the same on every member, or because the log could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Outcome(#[from] ApplyError),
    #[error("reading the store failed")]
    Log(#[source] RangeError),
}

impl From<RangeError> for ReadError {
    fn from(error: RangeError) -> Self {
        match error {
            RangeError::Compacted => ApplyError::Compacted.into(),
            RangeError::FutureRevision => ApplyError::FutureRevision.into(),
            other => Self::Log(other),
        }
    }
}

/// The options of a range request, without its consistency flags. The API layer checks sort options; an entry with
/// unknown ones reads in key order on every member.
pub fn range_options(request: &RangeRequest) -> RangeOptions {
    RangeOptions {
        revision: request.revision,
        limit: request.limit,
        count_only: request.count_only,
        keys_only: request.keys_only,
        sort_order: SortOrder::from_number(request.sort_order).unwrap_or_default(),
        sort_target: SortTarget::from_number(request.sort_target).unwrap_or_default(),
        min_mod_revision: request.min_mod_revision,
        max_mod_revision: request.max_mod_revision,
        min_create_revision: request.min_create_revision,
        max_create_revision: request.max_create_revision,
        nonblocking: false,
    }
}

pub(crate) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

fn range(view: &impl ReadView, keys: &KeyRange, options: &RangeOptions) -> ReadResult<RangeResponse> {
    let result = view.range(keys, options)?;
    Ok(RangeResponse {
        header: header(result.revision),
        kvs: result.kvs.iter().map(decode).collect(),
        more: result.more,
        count: result.count,
    })
}

fn previous(view: &impl ReadView, key: &Bytes, nonblocking: bool) -> ReadResult<Option<KeyValue>> {
    let result =
        view.range(&KeyRange::Single(key.clone()), &RangeOptions { nonblocking, ..RangeOptions::default() })?;
    Ok(result.kvs.first().map(decode))
}

/// The previous value of a key that is about to change, which is only needed for the response. If it cannot be read without
/// waiting for a disk, or at all, the request is still executed, as on the other members. The value is then read when the
/// response is completed, where only the caller has to wait, or gets the error.
fn read_previous(
    txn: &Txn<'_>,
    key: &Bytes,
    read: &mut InlineReads,
) -> ReadResult<Result<Option<KeyValue>, RangeSlices>> {
    let found = read.has_budget().then(|| previous(txn, key, true));
    match found {
        None | Some(Err(ReadError::Log(_))) => {
            Ok(Err(txn.read_later(&KeyRange::Single(key.clone()), &RangeOptions::default())?))
        }
        Some(Err(error)) => Err(error),
        Some(Ok(kv)) => {
            read.count(kv.as_ref());
            Ok(Ok(kv))
        }
    }
}

/// Counts the single keys that are read for a response while the request is executed. This is cheaper for a few small ones;
/// any others are read later, like ranges, so that they do not delay other requests.
#[derive(Default)]
struct InlineReads {
    keys: usize,
    bytes: usize,
}

impl InlineReads {
    const KEYS: usize = 32;
    const BYTES: usize = 256 << 10;

    fn has_budget(&self) -> bool {
        self.keys < Self::KEYS && self.bytes < Self::BYTES
    }

    fn count(&mut self, kv: Option<&KeyValue>) {
        self.keys += 1;
        self.bytes += kv.map_or(0, |kv| kv.key.len() + kv.value.len());
    }
}

/// A read-only transaction at the view's current revision, while its compares are being evaluated.
pub struct ReadOnly(Option<(ReadTxn, Plan)>);

impl ReadOnly {
    /// Prepares a transaction, which must not contain writes, on `view`.
    pub fn new(view: ReadTxn, request: TxnRequest) -> Self {
        Self(Some((view, Plan::new(request))))
    }

    /// Evaluates compares until the budget is spent. When all are done, returns the response, whose ranges still have to be
    /// read; later calls return `None`.
    ///
    /// # Errors
    /// `FutureRevision` and `Compacted`. Otherwise the store is damaged, or the read would have to wait for a disk and the
    /// budget does not allow it.
    pub fn turn(&mut self, budget: &mut Budget) -> ReadResult<Option<Unread>> {
        let Some((view, plan)) = &mut self.0 else { return Ok(None) };
        if !plan.decide(view, budget)? || !plan.check(view, &|_| true, budget)? {
            return Ok(None);
        }
        let mut answer = ResponseBuilder::default();
        for step in std::mem::take(&mut plan.steps) {
            match step {
                Step::Range(request) => {
                    let response = begin_range(view, &request, &mut answer)?;
                    answer.push(OpResponse::ResponseRange(response));
                }
                Step::Open(succeeded) => answer.open(succeeded),
                Step::Close => answer.close(),
                Step::Put(_) | Step::Delete(_) | Step::Nothing => {}
            }
        }
        let response = TxnResponse { header: header(view.revision()), ..answer.done };
        Ok(self.0.take().map(|(view, _)| Unread::new(view, Response::Txn(response), answer.later)))
    }
}

/// The operations of a transaction and those nested in it, in execution order.
enum Step {
    /// The beginning of a transaction, and whether its compares succeeded.
    Open(bool),
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Close,
    /// An operation without a request.
    Nothing,
}

/// The steps of a transaction, which are determined and checked before any write.
struct Plan {
    steps: Vec<Step>,
    /// The transactions and operations that have not been turned into `steps` yet; the next one is last.
    undecided: Vec<Undecided>,
    /// Number of steps that have been checked.
    checked: usize,
    /// Number of compares that were evaluated.
    compared: u64,
}

enum Undecided {
    /// The compares before number `compare` succeeded, and so did that one for the keys below `from`.
    Txn {
        request: TxnRequest,
        compare: usize,
        from: Option<Bytes>,
    },
    Operation(RequestOp),
    End,
}

impl Plan {
    fn new(request: TxnRequest) -> Self {
        let undecided = vec![Undecided::Txn { request, compare: 0, from: None }];
        Self { steps: Vec::new(), undecided, checked: 0, compared: 0 }
    }

    /// A plan for a single operation.
    fn single(step: Step) -> Self {
        Self { steps: vec![Step::Open(true), step, Step::Close], undecided: Vec::new(), checked: 0, compared: 0 }
    }

    /// Evaluates the compares on the chosen path until the budget is spent; returns true when all are done.
    fn decide(&mut self, view: &impl ReadView, budget: &mut Budget) -> ReadResult<bool> {
        while let Some(next) = self.undecided.pop() {
            if budget.is_spent() {
                self.undecided.push(next);
                return Ok(false);
            }
            match next {
                Undecided::Txn { request, mut compare, from } => {
                    let holds = match request.compare.get(compare) {
                        Some(next) => match compare_some(view, next, from.clone(), budget) {
                            Ok(holds) => {
                                self.compared += u64::from(from.is_none());
                                holds
                            }
                            Err(error) => {
                                // Keep the state, so that this can continue if the read only has to wait for a disk.
                                self.undecided.push(Undecided::Txn { request, compare, from });
                                return Err(error);
                            }
                        },
                        None => CompareOutcome::Yes,
                    };
                    let from = match holds {
                        CompareOutcome::Yes if compare < request.compare.len() => {
                            compare += 1;
                            None
                        }
                        CompareOutcome::SoFar(from) => Some(from),
                        CompareOutcome::Yes | CompareOutcome::No => {
                            let succeeded = matches!(holds, CompareOutcome::Yes);
                            self.steps.push(Step::Open(succeeded));
                            self.undecided.push(Undecided::End);
                            let operations = if succeeded { request.success } else { request.failure };
                            self.undecided.extend(operations.into_iter().rev().map(Undecided::Operation));
                            continue;
                        }
                    };
                    self.undecided.push(Undecided::Txn { request, compare, from });
                }
                Undecided::Operation(operation) => match operation.request {
                    Some(Op::RequestTxn(request)) => {
                        self.undecided.push(Undecided::Txn { request, compare: 0, from: None });
                    }
                    Some(Op::RequestRange(request)) => self.steps.push(Step::Range(request)),
                    Some(Op::RequestPut(request)) => self.steps.push(Step::Put(request)),
                    Some(Op::RequestDeleteRange(request)) => self.steps.push(Step::Delete(request)),
                    None => self.steps.push(Step::Nothing),
                },
                Undecided::End => self.steps.push(Step::Close),
            }
        }
        Ok(true)
    }

    /// Checks the operations until the budget is spent; returns true when all are done.
    ///
    /// # Errors
    /// The first failed check: a range revision out of bounds, an unknown lease, or `ignore_*` for a key that does not
    /// exist. Like [`Plan::decide`], it can continue after a record could not be read.
    fn check(
        &mut self,
        view: &impl ReadView,
        lease_exists: &dyn Fn(LeaseId) -> bool,
        budget: &mut Budget,
    ) -> ReadResult<bool> {
        while let Some(step) = self.steps.get(self.checked) {
            if budget.is_spent() {
                return Ok(false);
            }
            match step {
                Step::Put(request) if request.ignore_value => {
                    budget.spend(request.key.len());
                    check_lease(request, lease_exists)?;
                    // The value is kept, so it must be readable before anything is written.
                    if previous(view, &request.key, !budget.may_wait())?.is_none() {
                        return Err(ApplyError::KeyNotFound.into());
                    }
                }
                Step::Range(request) if request.revision != 0 => {
                    if request.revision > view.revision() {
                        return Err(ApplyError::FutureRevision.into());
                    }
                    if request.revision < view.first_revision().unwrap_or(NEVER_COMPACTED) {
                        return Err(ApplyError::Compacted.into());
                    }
                }
                Step::Put(request) => {
                    budget.spend(request.key.len());
                    check_put(view, request, lease_exists)?;
                }
                _ => {}
            }
            self.checked += 1;
        }
        Ok(true)
    }
}

/// An unfinished response: the open transactions, outermost first.
#[derive(Default)]
struct ResponseBuilder {
    open: Vec<(bool, Vec<ResponseOp>)>,
    done: TxnResponse,
    /// Ranges to read after the transaction.
    later: Vec<DeferredRead>,
    inline_reads: InlineReads,
    /// Number of operations that read keys.
    ranges: u64,
}

impl ResponseBuilder {
    fn push(&mut self, response: OpResponse) {
        if let Some((_, responses)) = self.open.last_mut() {
            responses.push(ResponseOp { response: Some(response) });
        }
    }

    /// Adds a range that is read later, for the next response.
    fn read_later(&mut self, read: RangeSlices) {
        let place = self.open.iter().map(|(_, responses)| responses.len()).collect();
        self.later.push(DeferredRead { place, read });
    }

    fn nothing(&mut self) {
        if let Some((_, responses)) = self.open.last_mut() {
            responses.push(ResponseOp { response: None });
        }
    }

    fn open(&mut self, succeeded: bool) {
        self.open.push((succeeded, Vec::new()));
    }

    fn close(&mut self) {
        let Some((succeeded, responses)) = self.open.pop() else { return };
        let response = TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses };
        if self.open.is_empty() {
            self.done = response;
        } else {
            self.push(OpResponse::ResponseTxn(response));
        }
    }
}

fn check_lease(request: &PutRequest, exists: &dyn Fn(LeaseId) -> bool) -> Result<(), ApplyError> {
    let unknown = LeaseId::new(request.lease).is_some_and(|lease| !exists(lease));
    if unknown { Err(ApplyError::LeaseNotFound) } else { Ok(()) }
}

fn check_put(view: &impl ReadView, request: &PutRequest, lease_exists: &dyn Fn(LeaseId) -> bool) -> ReadResult<()> {
    check_lease(request, lease_exists)?;
    if request.ignore_value || request.ignore_lease {
        let count = RangeOptions { count_only: true, ..RangeOptions::default() };
        if view.range(&KeyRange::Single(request.key.clone()), &count)?.count == 0 {
            return Err(ApplyError::KeyNotFound.into());
        }
    }
    Ok(())
}

/// The result of a compare.
enum CompareOutcome {
    Yes,
    No,
    /// True for the keys below this one.
    SoFar(Bytes),
}

/// Number of keys that a compare reads at a time.
const COMPARE_BATCH: i64 = 256;

/// Evaluates a compare for the next keys of its range. All keys must satisfy it. An empty range is treated like a key with
/// only zero fields, but it never satisfies a compare of values.
fn compare_some(
    view: &impl ReadView,
    compare: &Compare,
    mut from: Option<Bytes>,
    budget: &mut Budget,
) -> ReadResult<CompareOutcome> {
    let range = KeyRange::parse(compare.key.clone(), compare.range_end.clone());
    // Everything except the value is available without reading the record.
    let keys_only = compare.target != CompareTarget::Value as i32;
    let (nonblocking, mut has_advanced) = (!budget.may_wait(), false);
    let options = RangeOptions { limit: COMPARE_BATCH, keys_only, nonblocking, ..RangeOptions::default() };
    loop {
        let rest = match (&from, &range) {
            (None, range) => range.clone(),
            (Some(from), KeyRange::Range(_, end)) => KeyRange::Range(from.clone(), end.clone()),
            (Some(from), _) => KeyRange::From(from.clone()),
        };
        let result = match view.range(&rest, &options) {
            // Keep the progress, so that these keys are not compared again.
            Err(error) if error.is_cold() && has_advanced => {
                return Ok(from.map_or(CompareOutcome::Yes, CompareOutcome::SoFar));
            }
            result => result?,
        };
        if result.kvs.is_empty() && from.is_none() {
            let on_value = compare.target == CompareTarget::Value as i32;
            let holds = !on_value && key_satisfies(compare, &KeyValue::default());
            return Ok(if holds { CompareOutcome::Yes } else { CompareOutcome::No });
        }
        let mut last = Bytes::new();
        for payload in &result.kvs {
            budget.spend(payload.len());
            let kv = decode(payload);
            if !key_satisfies(compare, &kv) {
                return Ok(CompareOutcome::No);
            }
            last = kv.key;
        }
        if !result.more {
            return Ok(CompareOutcome::Yes);
        }
        let next = Bytes::from([&last[..], &[0]].concat());
        if budget.is_spent() {
            return Ok(CompareOutcome::SoFar(next));
        }
        (from, has_advanced) = (Some(next), true);
    }
}

fn key_satisfies(compare: &Compare, kv: &KeyValue) -> bool {
    use TargetUnion as T;
    let union = compare.target_union.as_ref();
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => {
            let wanted = if let Some(T::Value(value)) = union { value.as_ref() } else { &[] };
            kv.value.as_ref().cmp(wanted)
        }
        Ok(CompareTarget::Create) => {
            kv.create_revision.cmp(&if let Some(T::CreateRevision(wanted)) = union { *wanted } else { 0 })
        }
        Ok(CompareTarget::Mod) => {
            kv.mod_revision.cmp(&if let Some(T::ModRevision(wanted)) = union { *wanted } else { 0 })
        }
        Ok(CompareTarget::Version) => kv.version.cmp(&if let Some(T::Version(wanted)) = union { *wanted } else { 0 }),
        Ok(CompareTarget::Lease) => kv.lease.cmp(&if let Some(T::Lease(wanted)) = union { *wanted } else { 0 }),
        Err(_) => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Err(_) => true,
    }
}

/// Whether a put reads the previous state of its key.
pub(crate) fn reads(request: &PutRequest) -> bool {
    request.prev_kv || request.ignore_value || request.ignore_lease
}

/// Executes a put that is not in a transaction and does not set `ignore_value`. Also returns the read of the previous
/// value, if it was deferred.
pub(crate) fn put(
    txn: &mut Txn<'_>,
    lessor: &Lessor,
    request: PutRequest,
    wanted: bool,
) -> ReadResult<(PutResponse, Option<RangeSlices>)> {
    check_put(&*txn, &request, &|id| lessor.contains(id))?;
    write_put(txn, request, wanted, &mut InlineReads::default())
}

fn write_put(
    txn: &mut Txn<'_>,
    request: PutRequest,
    wanted: bool,
    read: &mut InlineReads,
) -> ReadResult<(PutResponse, Option<RangeSlices>)> {
    let (before, later) = if request.ignore_value {
        (previous(&*txn, &request.key, false)?, None)
    } else if request.prev_kv && wanted {
        read_previous(txn, &request.key, read)?.map_or_else(|later| (None, Some(later)), |before| (before, None))
    } else {
        (None, None)
    };
    let kept = before.as_ref().filter(|_| request.ignore_value);
    let value = kept.map_or(request.value, |kv| kv.value.clone());
    let lease = if request.ignore_lease { txn.lease(&request.key) } else { LeaseId::new(request.lease) };
    txn.put(&request.key, &value, lease);
    Ok((PutResponse { header: header(txn.revision()), prev_kv: before.filter(|_| request.prev_kv) }, later))
}

/// A request that is executed in bounded steps: its compares are evaluated, then its operations are checked and
/// executed. All values on which its result depends are read before anything is written; after that, it can only fail
/// if one of them has become unreadable since.
pub(crate) struct Run {
    plan: Plan,
    stage: Stage,
    answer: ResponseBuilder,
    single: bool,
    /// Whether a caller on this member waits for the response; otherwise nothing is read for it.
    wanted: bool,
}

enum Stage {
    Decide,
    Check,
    /// The remaining steps, and the current deletion.
    Execute(std::vec::IntoIter<Step>, Option<Deletion>),
}

/// A deletion that takes more than one call of [`Run::step`]: its response so far, its range, and the key at which to
/// continue.
type Deletion = (DeleteRangeResponse, KeyRange, Option<Bytes>);

impl Run {
    pub(crate) fn txn(request: TxnRequest, wanted: bool) -> Self {
        Self::new(Plan::new(request), false, wanted)
    }

    pub(crate) fn put(request: PutRequest, wanted: bool) -> Self {
        Self::new(Plan::single(Step::Put(request)), true, wanted)
    }

    pub(crate) fn delete_range(request: DeleteRangeRequest, wanted: bool) -> Self {
        Self::new(Plan::single(Step::Delete(request)), true, wanted)
    }

    fn new(plan: Plan, single: bool, wanted: bool) -> Self {
        Self { plan, stage: Stage::Decide, answer: ResponseBuilder::default(), single, wanted }
    }

    /// Continues until the budget is spent. Returns the response when everything is done, and the ranges that still have to
    /// be read for it.
    pub(crate) fn step(
        &mut self,
        txn: &mut Txn<'_>,
        lessor: &Lessor,
        budget: &mut Budget,
    ) -> ReadResult<Option<(Response, Vec<DeferredRead>)>> {
        loop {
            let done = match &mut self.stage {
                Stage::Decide => self.plan.decide(&*txn, budget)?,
                Stage::Check => self.plan.check(&*txn, &|id| lessor.contains(id), budget)?,
                Stage::Execute(steps, deletion) => {
                    execute(txn, steps, deletion, &mut self.answer, self.wanted, budget)?
                }
            };
            if !done {
                return Ok(None);
            }
            self.stage = match &self.stage {
                Stage::Decide => Stage::Check,
                Stage::Check => Stage::Execute(std::mem::take(&mut self.plan.steps).into_iter(), None),
                Stage::Execute(..) => return Ok(Some(self.respond(txn.revision()))),
            };
        }
    }

    /// Whether nothing has been written yet, so that it can wait for a record.
    pub(crate) fn is_deciding(&self) -> bool {
        !matches!(self.stage, Stage::Execute(..))
    }

    /// Number of key reads since the last call.
    pub(crate) fn take_ranges(&mut self) -> u64 {
        std::mem::take(&mut self.plan.compared) + std::mem::take(&mut self.answer.ranges)
    }

    fn respond(&mut self, revision: i64) -> (Response, Vec<DeferredRead>) {
        let ResponseBuilder { mut done, later, ranges, .. } = std::mem::take(&mut self.answer);
        self.answer.ranges = ranges;
        let only = if self.single { done.responses.pop().and_then(|only| only.response) } else { None };
        let response = match only {
            Some(OpResponse::ResponsePut(put)) => Response::Put(put),
            Some(OpResponse::ResponseDeleteRange(delete)) => Response::DeleteRange(delete),
            _ => Response::Txn(TxnResponse { header: header(revision), ..done }),
        };
        (response, later)
    }
}

/// Runs operations until the budget is spent; returns true when all are done.
fn execute(
    txn: &mut Txn<'_>,
    steps: &mut std::vec::IntoIter<Step>,
    deletion: &mut Option<Deletion>,
    answer: &mut ResponseBuilder,
    wanted: bool,
    budget: &mut Budget,
) -> ReadResult<bool> {
    while !budget.is_spent() {
        if let Some((mut response, range, from)) = deletion.take() {
            let before = txn.changes().len();
            let next = txn.delete_some(&range, from, budget);
            response.deleted += (txn.changes().len() - before) as i64;
            if next.is_some() {
                *deletion = Some((response, range, next));
            } else {
                response.header = header(txn.revision());
                answer.push(OpResponse::ResponseDeleteRange(response));
            }
            continue;
        }
        match steps.next() {
            None => return Ok(true),
            Some(Step::Open(succeeded)) => answer.open(succeeded),
            Some(Step::Close) => answer.close(),
            // A placeholder keeps the positions of the other responses.
            Some(Step::Range(_)) if !wanted => answer.nothing(),
            Some(Step::Range(request)) => {
                budget.spend(request.key.len());
                answer.ranges += 1;
                let response = begin_range(&*txn, &request, answer)?;
                answer.push(OpResponse::ResponseRange(response));
            }
            Some(Step::Put(request)) => {
                budget.spend(request.key.len() + request.value.len());
                answer.ranges += u64::from(reads(&request));
                let (response, later) = write_put(txn, request, wanted, &mut answer.inline_reads)?;
                later.into_iter().for_each(|later| answer.read_later(later));
                answer.push(OpResponse::ResponsePut(response));
            }
            Some(Step::Delete(request)) => {
                answer.ranges += u64::from(request.prev_kv);
                let range = KeyRange::parse(request.key, request.range_end);
                let mut response = DeleteRangeResponse::default();
                match &range {
                    _ if !(request.prev_kv && wanted) => {}
                    KeyRange::Single(key) => match read_previous(txn, key, &mut answer.inline_reads)? {
                        Ok(before) => response.prev_kvs.extend(before),
                        Err(later) => answer.read_later(later),
                    },
                    range => answer.read_later(txn.read_later(range, &RangeOptions::default())?),
                }
                *deletion = Some((response, range, None));
            }
            Some(Step::Nothing) => answer.nothing(),
        }
    }
    Ok(false)
}

/// Reads a single key, unless there were too many already. Ranges are left for later, and so are keys that cannot be read
/// immediately: see [`read_previous`].
fn begin_range(
    view: &impl ReadView,
    request: &RangeRequest,
    answer: &mut ResponseBuilder,
) -> ReadResult<RangeResponse> {
    let keys = KeyRange::parse(request.key.clone(), request.range_end.clone());
    if let KeyRange::Single(_) = keys
        && answer.inline_reads.has_budget()
    {
        match range(view, &keys, &RangeOptions { nonblocking: true, ..range_options(request) }) {
            Err(ReadError::Log(_)) => {}
            read => {
                answer.inline_reads.count(read.as_ref().ok().and_then(|read| read.kvs.first()));
                return read;
            }
        }
    }
    answer.read_later(view.read_later(&keys, &range_options(request))?);
    Ok(RangeResponse::default())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use dolmen_types::Revision;
    use prost::Message;

    use super::*;

    /// The value of each key is its own name. Each must be read from disk first.
    #[derive(Default)]
    struct Cold(RefCell<Vec<KeyRange>>);

    impl ReadView for Cold {
        fn range(&self, range: &KeyRange, options: &RangeOptions) -> Result<RangeResult, RangeError> {
            if !self.0.borrow().contains(range) {
                assert!(options.nonblocking);
                self.0.borrow_mut().push(range.clone());
                return Err(dolmen_revlog::Error::Cold(Revision::default()).into());
            }
            let key = range.start().clone();
            let kv = KeyValue { value: key.clone(), key, ..KeyValue::default() };
            Ok(RangeResult { kvs: vec![kv.encode_to_vec().into()], count: 1, ..RangeResult::default() })
        }
        fn read_later(&self, range: &KeyRange, options: &RangeOptions) -> Result<RangeSlices, RangeError> {
            Ok(RangeSlices::new(range, options))
        }
        fn revision(&self) -> i64 {
            1
        }
        fn first_revision(&self) -> Option<i64> {
            None
        }
    }

    #[test]
    fn compares_resume_at_the_value_that_was_not_in_memory() {
        let holds = |key: &'static str| Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Value as i32,
            key: key.into(),
            target_union: Some(TargetUnion::Value(key.into())),
            ..Compare::default()
        };
        let compare = vec![holds("a"), holds("b"), holds("c")];
        let mut plan = Plan::new(TxnRequest { compare, success: vec![RequestOp::default()], failure: Vec::new() });
        let view = Cold::default();
        for _ in 0..3 {
            let waits = plan.decide(&view, &mut Budget::turn().nonblocking());
            assert!(matches!(waits, Err(ReadError::Log(error)) if error.is_cold()));
        }
        assert!(plan.decide(&view, &mut Budget::turn().nonblocking()).unwrap());
        assert!(matches!(plan.steps[..], [Step::Open(true), Step::Nothing, Step::Close]));
    }

    #[test]
    fn only_a_few_small_keys_are_read_while_a_request_is_executed() {
        let reads_of = |len: usize| {
            let kv = KeyValue { value: vec![0; len].into(), ..KeyValue::default() };
            let mut reads = InlineReads::default();
            let read = |_: &u32| reads.has_budget().then(|| reads.count(Some(&kv))).is_some();
            (0..100).take_while(read).count()
        };
        assert_eq!([reads_of(1), reads_of(100 << 10)], [InlineReads::KEYS, 3]);
    }

    #[test]
    fn a_put_that_keeps_the_value_waits_for_it_on_another_thread() {
        let put = PutRequest { key: "a".into(), ignore_value: true, ..PutRequest::default() };
        let success =
            vec![RequestOp { request: Some(dolmen_proto::etcdserverpb::request_op::Request::RequestPut(put)) }];
        let mut plan = Plan::new(TxnRequest { success, ..TxnRequest::default() });
        let view = Cold::default();
        assert!(plan.decide(&view, &mut Budget::turn()).unwrap());
        let mut check = || plan.check(&view, &|_| true, &mut Budget::turn().nonblocking());
        assert!(matches!(check(), Err(ReadError::Log(error)) if error.is_cold()));
        assert!(check().unwrap());
    }
}
