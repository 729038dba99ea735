//! KV: ranges are read here, changes go through the log.

use bytes::Bytes;
use dolmen_auth::NoKeys;
use dolmen_grpc::Deadline;
use dolmen_machine::Response;
use dolmen_machine::txn::{ReadOnly, range_options};
use dolmen_mvcc::{RangeOptions, RangeResult, key_of};
use dolmen_node::metrics::nanos;
use dolmen_proto::etcdserverpb::response_op::Response as Operation;
use dolmen_proto::etcdserverpb::{RangeRequest, ResponseHeader, ResponseOp, TxnRequest};
use dolmen_types::KeyRange;
use tokio::time::Instant;

use crate::codec::answer::{Answer, Answers};
use crate::codec::decode::decode;
use crate::codec::encode::RangeBody;
use crate::request::call::Call;
use crate::request::propose::{admit, answer, replicate};
use crate::request::time_slice::in_turns;
use crate::request::{slow, validate};
use crate::state::server::Local;
use crate::status::{self, Status};
use crate::telemetry::stats::{RequestType, Timed};

/// Number of keys in the first message of a stream.
const FIRST_STREAM_CHUNK: i64 = 10;

/// Reads a key or a range of keys.
///
/// # Errors
/// An invalid request, a revision out of bounds, or a read that no quorum confirmed in time.
pub async fn range(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let local = &*call.local;
    let request: RangeRequest = decode(message)?;
    if !request.serializable && !local.node().status().serves_clients() {
        return Err(status::NOT_SUPPORTED_FOR_LEARNER);
    }
    validate::range(&request)?;
    let timed = Timed::start(&local.stats, RequestType::Range);
    let result = permitted_range(call, &request).await;
    slow::range(local, timed.end(&result), &request, result.as_ref());
    result.map(|(answer, _)| answer)
}

/// The response, and the number of keys in it.
async fn permitted_range(call: &Call, request: &RangeRequest) -> Result<(Answer, usize), Status> {
    if !request.serializable {
        call.local.read_index(call.deadline).await?;
    }
    let who = call.may_read(&request.key, &request.range_end).await?;
    let header = call.local.header_without_revision();
    let answer = observed(&call.local, request, move |result| {
        let header = Some(ResponseHeader { revision: result.revision, ..header });
        let body = RangeBody { header, kvs: &result.kvs, more: result.more, count: result.count };
        (body.answer().counting(result.count), result.kvs.len())
    });
    call.check_auth_revision(who.as_ref(), answer.await?)
}

/// Reads a range for the server itself, without checking permissions; waits for confirmation first if the request is
/// linearizable.
///
/// # Errors
/// A revision out of bounds, or a read that no quorum confirmed in time.
pub async fn read_range(local: &Local, request: &RangeRequest, deadline: Deadline) -> Result<RangeResult, Status> {
    let timed = Timed::start(&local.stats, RequestType::Range);
    let result = async {
        if !request.serializable {
            local.read_index(deadline).await?;
        }
        observed(local, request, |result| result).await
    };
    let result = result.await;
    timed.end(&result);
    result
}

/// Reads a range and records the duration. `then` processes the result on the thread that has read it.
async fn observed<T: Send + 'static>(
    local: &Local,
    request: &RangeRequest,
    then: impl FnOnce(RangeResult) -> T + Send + 'static,
) -> Result<T, Status> {
    let since = Instant::now();
    let keys = KeyRange::parse(request.key.clone(), request.range_end.clone());
    let result = read(local, &keys, &range_options(request), then).await;
    local.stats.ranges[usize::from(result.is_ok())].observe(nanos(since.elapsed()));
    result
}

/// Reads a single key immediately if it is in memory, and everything else in interruptible steps ([`in_turns`]).
async fn read<T: Send + 'static>(
    local: &Local,
    keys: &KeyRange,
    options: &RangeOptions,
    then: impl FnOnce(RangeResult) -> T + Send + 'static,
) -> Result<T, Status> {
    let reader = local.node().reader();
    if let KeyRange::Single(_) = keys {
        match reader.range(keys, &RangeOptions { nonblocking: true, ..*options }) {
            Err(error) if error.is_cold() => {}
            result => return result.map(then).map_err(|error| local.read_failed(error)),
        }
    }
    let read = reader.begin(keys, options).map_err(|error| local.read_failed(error))?;
    in_turns(local, read, then).await
}

/// The part of `keys` after the key of `kv`.
fn after(keys: &KeyRange, kv: &Bytes) -> Option<KeyRange> {
    let key = key_of(kv)?;
    let mut start = Vec::with_capacity(key.len() + 1);
    start.extend_from_slice(&key);
    start.push(0);
    Some(match keys {
        KeyRange::Single(_) => return None,
        KeyRange::Range(_, end) => KeyRange::Range(start.into(), end.clone()),
        KeyRange::From(_) => KeyRange::From(start.into()),
    })
}

/// Streams a long range in messages whose size adapts to the size of the values. Only the last one has a header, `more`
/// and `count`; the header contains the store's revision at the beginning of the stream.
///
/// # Errors
/// As for [`range`]; a compaction during the stream.
pub async fn range_stream(call: &Call, message: Bytes, answers: &Answers) -> Result<(), Status> {
    let local = &*call.local;
    let request: RangeRequest = decode(message)?;
    validate::range_stream(&request)?;
    if !request.serializable {
        local.read_index(call.deadline).await?;
    }
    // Checked once, as in etcd, because the stream shows a single state of the store.
    call.may_read(&request.key, &request.range_end).await?;
    let reader = local.node().reader();
    let mut keys = KeyRange::parse(request.key.clone(), request.range_end.clone());
    let mut options = range_options(&request);
    if request.count_only {
        let read = reader.begin(&keys, &options).map_err(|error| local.read_failed(error))?;
        let result = in_turns(local, read, |result| result).await?;
        let header = Some(local.header(result.revision));
        let body = RangeBody { header, kvs: &[], more: false, count: result.count };
        answers.send(body.stream_answer()).await?;
        return Ok(());
    }
    let limit = if request.limit > 0 { request.limit } else { i64::MAX };
    options.limit = FIRST_STREAM_CHUNK.min(limit);
    let mut sent = 0;
    let mut header_revision = 0;
    let mut total = 0;
    loop {
        // The keys are only counted for the first message: at an old revision, counting would walk through the rest of
        // the range each time.
        let first = header_revision == 0;
        let read = if first { reader.begin(&keys, &options) } else { reader.begin_rest(&keys, &options) };
        let read = read.map_err(|error| local.read_failed(error))?;
        let chunk = in_turns(local, read, |result| result).await?;
        if first {
            header_revision = chunk.revision;
            total = chunk.count;
            if options.revision <= 0 {
                options.revision = header_revision;
            }
        }
        sent += chunk.kvs.len() as i64;
        let rest = if chunk.more { chunk.kvs.last().and_then(|kv| after(&keys, kv)) } else { None };
        let Some(rest) = rest.filter(|_| sent < limit) else {
            let header = Some(local.header(header_revision));
            let body = RangeBody { header, kvs: &chunk.kvs, more: chunk.more, count: total };
            answers.send(body.stream_answer()).await?;
            return Ok(());
        };
        let body = RangeBody { header: None, kvs: &chunk.kvs, more: false, count: 0 };
        options.limit = next_chunk(options.limit, body.encoded_len(), local.config().max_request_bytes);
        options.limit = options.limit.min(limit - sent);
        keys = rest;
        answers.send(body.stream_answer()).await?;
    }
}

/// Number of keys for the next message, aiming at messages between half and twice the request limit.
fn next_chunk(limit: i64, bytes: usize, target: usize) -> i64 {
    if bytes < target / 2 {
        limit.saturating_mul(2)
    } else if bytes > target.saturating_mul(2) {
        (limit / 2).max(1)
    } else {
        limit
    }
}

/// Runs a transaction: through the log if it can change anything, as a read otherwise.
///
/// # Errors
/// No space left, an invalid request, or the error of committing, applying or reading.
pub async fn txn(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let local = &*call.local;
    validate::txn_counts(&message, local.config().max_txn_ops)?;
    let request: TxnRequest = decode(message.clone())?;
    admit(call, &request).await?;
    if !validate::is_read_only(&request) {
        return replicate(call, request).await;
    }
    let timed = Timed::start(&local.stats, RequestType::ReadonlyTxn);
    let result = read_only_txn(call, request).await;
    slow::txn(local, timed.end(&result), &message, result.as_ref());
    result.map(|(answer, _)| answer)
}

/// Returns the response, and the number of keys in each of its ranges.
async fn read_only_txn(call: &Call, request: TxnRequest) -> Result<(Answer, Vec<usize>), Status> {
    let local = &*call.local;
    if !validate::is_serializable(&request) {
        local.read_index(call.deadline).await?;
    }
    let who = call.identify().await?;
    local.node().auth().check_txn(who.as_ref(), &request, &NoKeys).map_err(status::of)?;
    // Reads a single revision despite concurrent writes, because compares and ranges must be consistent.
    let view = local.node().reader().read();
    let unread = in_turns(local, ReadOnly::new(view, request), |compared| compared).await?.map_err(status::of)?;
    let header = local.header_without_revision();
    let budget = local.server.budget.clone();
    let then = move |read| {
        let keys = keys_of(&read);
        let answer = answer::<TxnRequest>(read, &budget, |revision| ResponseHeader { revision, ..header })?;
        Ok::<_, Status>((answer, keys))
    };
    let answer = in_turns(local, unread, then).await??;
    call.check_auth_revision(who.as_ref(), answer)
}

/// The number of keys that each range of a transaction has found.
fn keys_of(read: &Response) -> Vec<usize> {
    let Response::Txn(txn) = read else { return Vec::new() };
    let keys = |operation: &ResponseOp| match &operation.response {
        Some(Operation::ResponseRange(range)) => Some(range.kvs.len()),
        _ => None,
    };
    txn.responses.iter().filter_map(keys).collect()
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn chunks_of_a_stream_grow_and_shrink_around_the_limit() {
        assert_eq!(next_chunk(10, 100, 1000), 20);
        assert_eq!(next_chunk(10, 500, 1000), 10);
        assert_eq!(next_chunk(10, 2000, 1000), 10);
        assert_eq!(next_chunk(10, 2001, 1000), 5);
        assert_eq!(next_chunk(1, 2001, 1000), 1);
    }

    #[test]
    fn a_page_goes_on_after_the_last_key() {
        let kv = dolmen_proto::mvccpb::KeyValue { key: "b".into(), ..Default::default() }.encode_to_vec().into();
        let range = KeyRange::Range("a".into(), "c".into());
        assert_eq!(after(&range, &kv), Some(KeyRange::Range("b\0".into(), "c".into())));
        assert_eq!(after(&KeyRange::From("a".into()), &kv), Some(KeyRange::From("b\0".into())));
    }
}
