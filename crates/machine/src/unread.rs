//! Responses for which some ranges still have to be read.
//!
//! The writes of a transaction must be done in log order, and delay everything after them. Its reads need not: the store
//! keeps the revision, so they are done when the response is completed, and delay neither the node's thread nor later
//! requests. The first few single keys are read immediately, unless their record is damaged or not in memory: only the
//! caller should wait for the disk, or get the error.

use bytes::Bytes;
use dolmen_mvcc::{Budget, RangeError, RangeResult, RangeSlices, ReadTxn};
use dolmen_proto::etcdserverpb::TxnResponse;
use dolmen_proto::etcdserverpb::response_op::Response as OpResponse;
use dolmen_proto::mvccpb::KeyValue;
use prost::Message;

use crate::Response;
use crate::txn::header;

/// A range in the response to a transaction.
pub(crate) struct DeferredRead {
    /// Its place in the response: positions among the responses, from the outermost transaction inwards.
    pub(crate) place: Vec<usize>,
    pub(crate) read: RangeSlices,
}

/// The response to a transaction, deletion or put, without some of its ranges. It pins the revision at which they are read,
/// so complete or drop it soon.
pub struct Unread {
    view: ReadTxn,
    response: Response,
    /// The ranges that still have to be read; the next one is last.
    later: Vec<DeferredRead>,
    /// Number of bytes read so far.
    held: usize,
}

impl std::fmt::Debug for Unread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} but for {} ranges", self.response, self.later.len())
    }
}

/// A response that is not complete is not equal to any other.
impl PartialEq for Unread {
    fn eq(&self, _: &Self) -> bool {
        false
    }
}

impl Unread {
    /// `view` must be the state right after the request.
    pub(crate) fn new(view: ReadTxn, response: Response, mut later: Vec<DeferredRead>) -> Self {
        later.reverse();
        Self { view, response, later, held: 0 }
    }

    /// The response without the missing ranges.
    pub fn so_far(&self) -> &Response {
        &self.response
    }

    /// Reads until the budget is spent. Returns the response once it is complete, and must not be called again after that.
    ///
    /// # Errors
    /// The store is damaged, or the read would have to wait for a disk and the budget does not allow it.
    pub fn turn(&mut self, budget: &mut Budget) -> Result<Option<Response>, RangeError> {
        while let Some(next) = self.later.last_mut() {
            let Some(result) = self.view.read_some(&mut next.read, budget)? else { return Ok(None) };
            self.held += next.read.held_bytes();
            let place = self.later.pop().map(|done| done.place).unwrap_or_default();
            fill(&mut self.response, &place, &result);
        }
        Ok(Some(std::mem::replace(&mut self.response, Response::Empty)))
    }

    /// Reads everything that is missing.
    ///
    /// # Errors
    /// As for [`Unread::turn`].
    pub fn finish(mut self) -> Result<Response, RangeError> {
        loop {
            if let Some(response) = self.turn(&mut Budget::turn())? {
                return Ok(response);
            }
        }
    }

    /// Approximate memory used by the data read so far, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.held + self.later.last().map_or(0, |next| next.read.held_bytes())
    }
}

fn fill(response: &mut Response, place: &[usize], result: &RangeResult) {
    match response {
        Response::Put(response) => response.prev_kv = result.kvs.first().map(decode),
        Response::DeleteRange(response) => response.prev_kvs = decode_all(&result.kvs),
        Response::Txn(response) => match operation(response, place) {
            Some(OpResponse::ResponseRange(range)) => {
                (range.header, range.more, range.count) = (header(result.revision), result.more, result.count);
                range.kvs = decode_all(&result.kvs);
            }
            Some(OpResponse::ResponsePut(put)) => put.prev_kv = result.kvs.first().map(decode),
            Some(OpResponse::ResponseDeleteRange(delete)) => delete.prev_kvs = decode_all(&result.kvs),
            other => unreachable!("{other:?} has no field for the result of a range read"),
        },
        other => unreachable!("{other:?} has no field for the result of a range read"),
    }
}

fn operation<'r>(response: &'r mut TxnResponse, place: &[usize]) -> Option<&'r mut OpResponse> {
    let (at, inner) = place.split_first()?;
    let operation = response.responses.get_mut(*at)?.response.as_mut()?;
    match operation {
        operation if inner.is_empty() => Some(operation),
        OpResponse::ResponseTxn(response) => self::operation(response, inner),
        _ => None,
    }
}

fn decode_all(kvs: &[Bytes]) -> Vec<KeyValue> {
    kvs.iter().map(decode).collect()
}

pub(crate) fn decode(payload: &Bytes) -> KeyValue {
    KeyValue::decode(payload.clone()).expect("the store verified the checksum of what it encoded")
}
