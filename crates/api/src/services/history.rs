//! `dolmen.v1.History`: earlier states of the store, compacted or not, as far back as this member has them.
//!
//! Reads walk the record headers of the log, which takes long in a large store: they run on helper threads, in short
//! steps, and their results count as memory in flight. The user's current permissions apply to the past as well.

mod stream;

use bytes::Bytes;
use dolmen_env::RealClock;
use dolmen_machine::authors::AuthorReader;
use dolmen_mvcc::{Missed, PastChange, PastChanges, PastFilter, PastPage, PastState, RangeError};
use dolmen_proto::dolmen::v1::{
    AnnounceRequest, AnnounceResponse, Author, Change, ChangesRequest, ChangesResponse, CoverageRequest,
    CoverageResponse, Gap, HistoryCopy, Moment, Purge, PurgeRequest, PurgeResponse, QueryChangesRequest,
    QueryKeysRequest, RangeAtRequest, RangeAtResponse,
};
use dolmen_proto::etcdserverpb::{InternalPurgeRequest, ResponseHeader};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_tls::date::rfc3339;
use dolmen_types::KeyRange;
use prost::Message;

use self::stream::{PastRead, Step};
use crate::codec::answer::{Answer, Answers};
use crate::codec::decode::decode;
use crate::codec::encode::Command;
use crate::request::call::Call;
use crate::state::server::Local;
use crate::status::{self, Code, Status};

/// Approximate size of the payloads in one message, in bytes.
const PAGE: usize = 512 * 1024;
/// Maximum number of key-values in one message.
const PAGE_KEYS: usize = 4096;

/// Maximum number of purges that a member remembers; a purge is forgotten once the history no longer reaches back
/// before it.
const MAX_PURGES: usize = 1000;

/// Maximum length of a filter in bytes, which bounds the cost of matching a key.
const MAX_CONTAINS: usize = 256;
/// Maximum number of bytes of a key in an error.
const MAX_KEY_IN_ERROR: usize = 256;

/// Maximum number of characters of a client's announced command that are logged.
const MAX_COMMAND: usize = 1000;

/// Returns how far back the history reaches, and its gaps for the keys that the caller may read.
///
/// # Errors
/// No quorum confirmed the read in time.
pub async fn coverage(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let CoverageRequest { serializable } = decode(message)?;
    let local = &*call.local;
    catch_up(call, serializable).await?;
    let reader = local.node().reader();
    // Before the floor, so that a copy that ends now shows in at least one of them.
    let copy = local.node().backfill_progress().map(|progress| HistoryCopy {
        first_revision: progress.floor,
        next_revision: progress.next.main,
        copied_bytes: progress.bytes as i64,
    });
    // Before the floor too, so that a purge is either listed or no higher than the floor.
    let mut purges = local.node().purges().list();
    for purge in &mut purges {
        // A snapshot or a backup that began before the purge may have yet to read the values.
        purge.done &= !reader.has_view_of_replaced_growing_file(purge.revision);
    }
    let (floor, complete, revision) = (reader.history_floor(), reader.complete_floor(), reader.revision());
    let beginning = |revision| Moment { revision, time: floor_time(local, revision) };
    let (who, auth) = (call.identify().await?, local.node().auth());
    // A caller that did not learn of a wider purge would take its own purged keys for absent.
    let readable = |purge: Purge| {
        let parts = auth.readable_parts(who.as_ref(), &purge.key, &purge.range_end).into_iter();
        parts.map(move |(key, range_end)| Purge { key, range_end, ..purge })
    };
    let purges = purges.into_iter().flat_map(readable).collect();
    Ok(Answer::new(&CoverageResponse {
        header: Some(local.header(revision)),
        first: Some(beginning(complete)),
        thinned_from: (floor < complete).then(|| beginning(floor)),
        last: Some(moment(local, revision)),
        history_bytes: reader.sizes().history_bytes as i64,
        purges,
        copy,
    }))
}

/// Streams a range of keys as they were at an earlier moment.
///
/// # Errors
/// A moment before the history; a value that was thinned out; keys that the caller may not read; no quorum confirmed
/// the read in time.
pub async fn range_at(call: &Call, message: Bytes, answers: &Answers) -> Result<(), Status> {
    let request = QueryKeysRequest { range: Some(decode(message)?), ..QueryKeysRequest::default() };
    stream_keys(call, request, Gaps::Refuse, answers).await
}

/// Like [`range_at`], but accepts a filter, and reports gaps instead of failing.
///
/// # Errors
/// As for [`range_at`], except for thinned values.
pub async fn query_keys(call: &Call, message: Bytes, answers: &Answers) -> Result<(), Status> {
    stream_keys(call, decode(message)?, Gaps::Report, answers).await
}

/// Streams the changes of a range of keys, oldest first.
///
/// # Errors
/// As for [`range_at`].
pub async fn changes(call: &Call, message: Bytes, answers: &Answers) -> Result<(), Status> {
    let request = QueryChangesRequest { changes: Some(decode(message)?), ..QueryChangesRequest::default() };
    stream_changes(call, request, Gaps::Refuse, answers).await
}

/// Like [`changes`], but accepts filters, and reports gaps instead of failing.
///
/// # Errors
/// As for [`query_keys`].
pub async fn query_changes(call: &Call, message: Bytes, answers: &Answers) -> Result<(), Status> {
    stream_changes(call, decode(message)?, Gaps::Report, answers).await
}

/// What a call does about versions of keys that were thinned out (dropped from the history to save space).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gaps {
    /// Fail the call: its clients may not know about gaps, and would mistake a partial result for a complete one.
    Refuse,
    Report,
}

impl Gaps {
    fn pass(self, local: &Local, gaps: Vec<dolmen_mvcc::Gap>) -> Result<Vec<Gap>, Status> {
        if let Some(gap) = gaps.first().filter(|_| self == Self::Refuse) {
            let key = String::from_utf8_lossy(&gap.key[..gap.key.len().min(MAX_KEY_IN_ERROR)]);
            let missing = match gap.after {
                0 => format!("Events and controllers' pods that were deleted before revision {}", gap.before),
                after => format!("versions of {key:?} between revisions {after} and {}", gap.before),
            };
            let complete = local.node().reader().complete_floor();
            let text = match gap.before > complete {
                true => format!("dolmen: {missing} are missing from this member's history"),
                false => format!(
                    "dolmen: {missing} were thinned out of the history, which is complete from revision {complete}"
                ),
            };
            return Err(Status::owned(Code::OutOfRange, text));
        }
        Ok(gaps.into_iter().map(|dolmen_mvcc::Gap { key, after, before }| Gap { key, after, before }).collect())
    }
}

async fn stream_keys(call: &Call, query: QueryKeysRequest, on_gap: Gaps, answers: &Answers) -> Result<(), Status> {
    let (local, request): (_, RangeAtRequest) = (&*call.local, query.range.unwrap_or_default());
    let keys = admit(call, request.key, request.range_end, query.key_contains, query.serializable).await?;
    let at = revision_of(local, request.at.unwrap_or_default())?.unwrap_or_else(|| local.node().revision());
    if let Some(Missed { after: after @ 1.., before }) = local.node().reader().missed_at(at) {
        let text = format!("dolmen: the shadow has missed revision {at}; choose rev:{after} or rev:{before}");
        return Err(Status::owned(Code::OutOfRange, text));
    }
    let purges = PurgeCheck::new(local, &keys);
    let state = local.node().reader().past_state(keys, at).map_err(|error| refused(local, error))?;
    let first = Some((local.header(0), moment(local, at)));
    stream::send(call, KeyStream { state, at, first, on_gap, purges }, answers).await
}

/// The messages of [`stream_keys`].
struct KeyStream {
    state: PastState,
    at: i64,
    /// What only the first message has.
    first: Option<(ResponseHeader, Moment)>,
    on_gap: Gaps,
    purges: PurgeCheck,
}

impl PastRead for KeyStream {
    fn step(&mut self, local: &Local) -> Result<Step, Status> {
        if !self.state.turn().map_err(|error| refused(local, error))? {
            return Ok(Step { answer: None, is_last: false });
        }
        let (gaps, kvs) = page(&mut self.state).map_err(|error| self.purges.explain(local, error, self.at))?;
        let (gaps, (header, at)) = (self.on_gap.pass(local, gaps)?, self.first.take().unzip());
        let answer = Some(Answer::new(&RangeAtResponse { header, at, kvs, gaps }));
        Ok(Step { answer, is_last: self.state.keys() + self.state.gaps() == 0 })
    }

    fn pause(&mut self) {
        self.state.pause();
    }

    fn held_bytes(&self) -> usize {
        self.state.held_bytes()
    }
}

fn page(state: &mut PastState) -> Result<(Vec<dolmen_mvcc::Gap>, Vec<KeyValue>), RangeError> {
    let (mut gaps, mut kvs, mut bytes) = (Vec::new(), Vec::new(), 0);
    while bytes < PAGE && gaps.len() + kvs.len() < PAGE_KEYS {
        if let Some(gap) = state.next_gap() {
            bytes += gap.key.len();
            gaps.push(gap);
            continue;
        }
        let Some(payload) = state.next().transpose()? else { break };
        bytes += payload.len();
        kvs.push(key_value(payload)?);
    }
    Ok((gaps, kvs))
}

async fn stream_changes(
    call: &Call,
    query: QueryChangesRequest,
    on_gap: Gaps,
    answers: &Answers,
) -> Result<(), Status> {
    let (local, request): (_, ChangesRequest) = (&*call.local, query.changes.unwrap_or_default());
    let keys = admit(call, request.key, request.range_end, query.key_contains, query.serializable).await?;
    let authors_hidden = call.is_root().await.is_err();
    let reader = local.node().reader();
    let from = match request.from.unwrap_or_default() {
        // A start time before the history selects the whole history.
        Moment { revision: ..=0, time } => {
            let known = local.node().times().revision_at(time.max(0) as u64).unwrap_or_default();
            let is_complete = on_gap == Gaps::Refuse && time > 0;
            known.min(reader.revision()).max(if is_complete { reader.complete_floor() } else { reader.history_floor() })
        }
        Moment { revision, .. } => revision,
    };
    let to = revision_of(local, request.to.unwrap_or_default())?.unwrap_or(i64::MAX);
    let purges = PurgeCheck::new(local, &keys);
    let changes =
        if query.deletions_only { reader.past_deletions(keys, from, to) } else { reader.past_changes(keys, from, to) };
    let changes = changes.map_err(|error| refused(local, error))?;
    let (header, with_values) = (Some(local.header(0)), !request.keys_only);
    let read = ChangeStream { changes, header, with_values, authors_hidden, on_gap, purges };
    stream::send(call, read, answers).await
}

/// The messages of [`stream_changes`].
struct ChangeStream {
    changes: PastChanges,
    /// Only the first message has one.
    header: Option<ResponseHeader>,
    with_values: bool,
    authors_hidden: bool,
    on_gap: Gaps,
    purges: PurgeCheck,
}

impl PastRead for ChangeStream {
    fn step(&mut self, local: &Local) -> Result<Step, Status> {
        let position = self.changes.position();
        let page = self.changes.turn(PAGE, self.with_values);
        let PastPage { changes, gaps, is_done } = page.map_err(|error| self.purges.explain(local, error, position))?;
        // One step may find nothing if changes are rare in a large store. A message is sent as soon as one finds something.
        if changes.is_empty() && gaps.is_empty() && !(is_done && self.header.is_some()) {
            return Ok(Step { answer: None, is_last: is_done });
        }
        let (gaps, authors_hidden) = (self.on_gap.pass(local, gaps)?, self.authors_hidden);
        let mut authors = (!authors_hidden).then(|| AuthorReader::new(local.node().authors().clone()));
        let changes = changes.into_iter().map(|found| {
            let author = authors.as_mut().and_then(|authors| authors.author_of(found.record.rev.main));
            change(local, found, author)
        });
        let changes = changes.collect::<Result<Vec<_>, _>>().map_err(|error| refused(local, error))?;
        let answer = Answer::new(&ChangesResponse { header: self.header.take(), changes, gaps, authors_hidden });
        Ok(Step { answer: Some(answer), is_last: is_done })
    }

    fn pause(&mut self) {
        self.changes.pause();
    }

    fn held_bytes(&self) -> usize {
        self.changes.held_bytes()
    }
}

/// Tells whether a purge is the reason why a read has failed. The store decides whether it fails.
struct PurgeCheck {
    keys: KeyRange,
    /// The purges of these keys that were known when the read began, done or not.
    known: Vec<Purge>,
}

impl PurgeCheck {
    /// Call it before the read takes its first view.
    fn new(local: &Local, filter: &PastFilter) -> Self {
        Self { keys: filter.range.clone(), known: purges_of(local, &filter.range).collect() }
    }

    /// The status for a read that has begun, and fails at `revision`.
    fn explain(&self, local: &Local, error: RangeError, revision: i64) -> Status {
        let is_known = |purge: &Purge| self.known.iter().any(|it| *it == Purge { done: it.done, ..purge.clone() });
        if matches!(error, RangeError::Compacted)
            && purges_of(local, &self.keys).any(|purge| purge.revision >= revision && !is_known(&purge))
        {
            let text = "dolmen: the history of some of these keys was purged while it was being read; read it again";
            return Status::new(Code::OutOfRange, text);
        }
        interrupted(local, error, revision)
    }
}

/// The purges that cover any of these keys.
fn purges_of(local: &Local, keys: &KeyRange) -> impl Iterator<Item = Purge> {
    local.node().purges().list().into_iter().filter(|purge| {
        let purged = KeyRange::parse(purge.key.clone(), purge.range_end.clone());
        keys.contains(purged.start()) || purged.contains(keys.start())
    })
}

/// Makes every member purge the compacted history of a range of keys. The request is a log entry, so absent members
/// follow when they return.
///
/// # Errors
/// Too many purges; a failure to commit or apply the entry.
pub async fn purge(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let PurgeRequest { key, range_end } = decode(message)?;
    let local = &*call.local;
    if key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    if local.node().purges().list().len() >= MAX_PURGES {
        let text = format!(
            "dolmen: the limit of {MAX_PURGES} purges is reached: wait until older purges expire with the history, \
             and cover more keys with each purge"
        );
        return Err(Status::owned(Code::ResourceExhausted, text));
    }
    let who = call.identify().await?;
    let user = who.as_ref().map(|who| who.user.as_str());
    let remote = call.transport.peer.map(tracing::field::display);
    let (from, to) = (String::from_utf8_lossy(&key).into_owned(), String::from_utf8_lossy(&range_end).into_owned());
    tracing::warn!(user, remote, key = from, range_end = to, "purging the history of keys");
    let purge = InternalPurgeRequest { key, range_end };
    call.propose(Command::Purge, purge, who.as_ref()).await?;
    Ok(Answer::new(&PurgeResponse { header: Some(local.header(0)) }))
}

/// Logs who is about to restore a past state, which the client then does with ordinary writes, and returns the user's
/// name for the client's journal.
///
/// # Errors
/// The caller cannot be identified.
pub async fn announce(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let AnnounceRequest { command } = decode(message)?;
    let who = call.identify().await?;
    let user = who.as_ref().map(|who| who.user.as_str());
    let remote = call.transport.peer.map(tracing::field::display);
    let command: String = command.chars().take(MAX_COMMAND).collect();
    tracing::warn!(user, remote, command, "a client is restoring keys: a part of the past is brought back");
    let user = user.unwrap_or_default().to_owned();
    Ok(Answer::new(&AnnounceResponse { header: Some(call.local.header(0)), user }))
}

fn change(local: &Local, change: PastChange, author: Option<Author>) -> Result<Change, RangeError> {
    let (value_size, record) = (change.value_len() as i64, change.record);
    let value = change.payload.map(key_value).transpose()?.unwrap_or_default().value;
    let (key, mod_revision) = (record.key, record.rev.main);
    let kv = KeyValue {
        key,
        value,
        mod_revision,
        create_revision: record.create,
        version: record.version,
        lease: record.lease,
    };
    let time = local.node().times().time_of(mod_revision) as i64;
    Ok(Change { kv: Some(kv), deleted: record.tombstone, time, value_size, author })
}

fn key_value(payload: Bytes) -> Result<KeyValue, RangeError> {
    KeyValue::decode(payload).map_err(|_| RangeError::Lost(Default::default()))
}

/// Waits until everything committed before the call is applied here, unless the caller accepts this member's own state.
async fn catch_up(call: &Call, serializable: bool) -> Result<(), Status> {
    if serializable { Ok(()) } else { call.local.read_index_or_last_seen(call.deadline).await }
}

/// Admits a read: [catches up](catch_up), and checks the caller's permission.
async fn admit(
    call: &Call,
    key: Bytes,
    range_end: Bytes,
    contains: Bytes,
    serializable: bool,
) -> Result<PastFilter, Status> {
    if key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    if contains.len() > MAX_CONTAINS {
        let text = format!("dolmen: key_contains is longer than {MAX_CONTAINS} bytes");
        return Err(Status::owned(Code::InvalidArgument, text));
    }
    catch_up(call, serializable).await?;
    call.may_read(&key, &range_end).await?;
    Ok(PastFilter { range: KeyRange::parse(key, range_end), contains })
}

/// The revision at a moment; `None` when the moment is unset.
fn revision_of(local: &Local, moment: Moment) -> Result<Option<i64>, Status> {
    let Moment { revision, time } = moment;
    if revision > 0 || time <= 0 {
        return Ok((revision > 0).then_some(revision));
    }
    // Timestamps are kept longer than the history, so a time may resolve to a revision that is no longer available.
    let floor = local.node().reader().history_floor();
    let resolved = local.node().times().resolve(time as u64, RealClock::unix_millis());
    let resolved = resolved.map_err(|untimed| Status::owned(Code::FailedPrecondition, format!("dolmen: {untimed}")))?;
    match resolved.filter(|revision| *revision >= floor) {
        Some(revision) => Ok(Some(revision.min(local.node().revision()))),
        None => Err(too_early(local)),
    }
}

fn moment(local: &Local, revision: i64) -> Moment {
    Moment { revision, time: local.node().times().time_of(revision) as i64 }
}

/// The time from which a history beginning at revision `floor` is available. The first revision is the empty store,
/// which has no time, so the first write counts instead.
fn floor_time(local: &Local, floor: i64) -> i64 {
    let times = local.node().times();
    let time = times.time_of(floor);
    (if time == 0 { times.time_of(floor + 1) } else { time }) as i64
}

fn too_early(local: &Local) -> Status {
    let floor = local.node().reader().history_floor();
    let since = match floor_time(local, floor) {
        0 => String::new(),
        time => format!(" ({})", rfc3339(time as u64 / 1000)),
    };
    let text =
        format!("dolmen: that moment is before the history of this member, which begins at revision {floor}{since}");
    Status::owned(Code::OutOfRange, text)
}

fn refused(local: &Local, error: RangeError) -> Status {
    match error {
        RangeError::Compacted => too_early(local),
        error => local.read_failed(error),
    }
}

/// The status for a read that has begun, and fails at `revision`.
fn interrupted(local: &Local, error: RangeError, revision: i64) -> Status {
    if !matches!(error, RangeError::Compacted) {
        return local.read_failed(error);
    }
    let text = format!(
        "dolmen: revision {revision} is no longer complete: it has left the history while the response was being read. \
         The history of this member is now complete from revision {}",
        local.node().reader().complete_floor()
    );
    Status::owned(Code::OutOfRange, text)
}
