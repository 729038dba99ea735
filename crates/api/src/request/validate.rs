//! Checks of requests that need no access to the store, in etcd's order.
//!
//! The order matters: a request with two faults must get the same error as from etcd.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use dolmen_proto::etcdserverpb::request_op::Request as Op;
use dolmen_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use dolmen_proto::fields::{Fields, Value};

use crate::status::{self, Status};

/// Maximum nesting of transactions; deeper ones are refused as having too many operations.
///
/// etcd has no such limit (its budget of 128 operations ends the nesting). This one ensures that every request can also
/// be decoded one level further down, inside a log entry, where a failure would come too late: prost stops at 100
/// levels, and a nested transaction takes two.
pub const MAX_TXN_DEPTH: usize = 40;

/// Checks a range request.
///
/// # Errors
/// No key; an unknown sort order or target.
pub fn range(request: &RangeRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    if SortOrder::try_from(request.sort_order).is_err() || SortTarget::try_from(request.sort_target).is_err() {
        return Err(status::INVALID_SORT_OPTION);
    }
    Ok(())
}

/// Checks a request for a streamed range.
///
/// # Errors
/// As for [`range`]; options that streaming in key order does not support.
pub fn range_stream(request: &RangeRequest) -> Result<(), Status> {
    range(request)?;
    if !default_order(request) {
        return Err(status::RANGE_STREAM_SORT);
    }
    if has_revision_filters(request) {
        return Err(status::RANGE_STREAM_FILTER);
    }
    Ok(())
}

/// Whether the requested order is that of the keys, so that no sorting is needed.
pub fn default_order(request: &RangeRequest) -> bool {
    request.sort_order == SortOrder::None as i32
        || (request.sort_target == SortTarget::Key as i32 && request.sort_order == SortOrder::Ascend as i32)
}

/// Whether any of the four revision filters is set.
pub fn has_revision_filters(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// Checks a put.
///
/// # Errors
/// No key; a value or lease together with the option to keep the old one.
pub fn put(request: &PutRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(status::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(status::LEASE_PROVIDED);
    }
    Ok(())
}

/// Checks a deletion.
///
/// # Errors
/// No key.
pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), Status> {
    if request.key.is_empty() { Err(status::EMPTY_KEY) } else { Ok(()) }
}

/// Counts the operations of an encoded transaction like [`txn`], so that one with a million empty operations is refused
/// before it is decoded.
///
/// # Errors
/// Too many operations. Invalid messages are left for the decoder to report.
pub fn txn_counts(message: &[u8], max_ops: usize) -> Result<(), Status> {
    /// `parts`: the occurrences of a repeated field, which together are one message.
    fn count(parts: &[&[u8]], max_ops: usize, depth: usize) -> Result<(), Status> {
        let fields = || parts.iter().flat_map(|part| Fields(part)).flatten();
        let mut seen = [0; 3];
        for (number, _) in fields() {
            let Some(seen) = (number as usize).checked_sub(1).and_then(|at| seen.get_mut(at)) else { continue };
            *seen += 1;
            if *seen > max_ops || depth > MAX_TXN_DEPTH {
                return Err(status::TOO_MANY_OPS);
            }
        }
        let left = max_ops - seen.into_iter().max().unwrap_or(0);
        for (_, value) in fields().filter(|(number, _)| [2, 3].contains(number)) {
            let Value::Bytes(operation) = value else { continue };
            let nested = Fields(operation).flatten().filter_map(|field| match field {
                (4, Value::Bytes(nested)) => Some(nested),
                _ => None,
            });
            let nested: Vec<&[u8]> = nested.collect();
            if !nested.is_empty() {
                count(&nested, left, depth + 1)?;
            }
        }
        Ok(())
    }
    count(&[message], max_ops, 1)
}

/// Checks a transaction with everything nested in it: number of operations, each operation, then keys written twice.
///
/// # Errors
/// Too many operations (`max_ops` applies to this level; a nested level gets what is left), the errors of single
/// operations, or a key written twice.
pub fn txn(request: &TxnRequest, max_ops: usize) -> Result<(), Status> {
    txn_ops(request, max_ops, 1)?;
    // This runs after the operations have been counted, because that limit bounds its cost.
    intervals(&request.success)?;
    intervals(&request.failure)?;
    Ok(())
}

fn txn_ops(request: &TxnRequest, max_ops: usize, depth: usize) -> Result<(), Status> {
    let ops = request.compare.len().max(request.success.len()).max(request.failure.len());
    if ops > max_ops || depth > MAX_TXN_DEPTH {
        return Err(status::TOO_MANY_OPS);
    }
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(status::EMPTY_KEY);
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Op::RequestRange(request)) => range(request)?,
            Some(Op::RequestPut(request)) => put(request)?,
            Some(Op::RequestDeleteRange(request)) => delete_range(request)?,
            Some(Op::RequestTxn(request)) => txn_ops(request, max_ops - ops, depth + 1)?,
            None => return Err(status::KEY_NOT_FOUND),
        }
    }
    Ok(())
}

/// The keys and half-open ranges deleted by one branch.
#[derive(Default)]
struct Deletes<'a> {
    points: BTreeSet<&'a Bytes>,
    /// Maps the start key of each deleted range to its end key. Ranges do not overlap, so a single lookup tells whether
    /// a key is covered.
    ranges: BTreeMap<&'a Bytes, &'a Bytes>,
}

impl<'a> Deletes<'a> {
    /// An open-ended range (`range_end` is one zero byte) covers nothing here: etcd compares the zero byte literally,
    /// and therefore accepts such a delete together with a put. Both are carried out in the given order.
    fn insert(&mut self, key: &'a Bytes, range_end: &'a Bytes) {
        if range_end.is_empty() {
            self.points.insert(key);
        } else {
            self.insert_range(key, range_end);
        }
    }

    fn insert_range(&mut self, mut start: &'a Bytes, mut end: &'a Bytes) {
        if start >= end {
            return;
        }
        if let Some((before, reach)) = self.ranges.range::<&Bytes, _>(..=start).next_back()
            && *reach >= start
        {
            (start, end) = (before, end.max(reach));
        }
        while let Some((next, reach)) = self.ranges.range::<&Bytes, _>(start..=end).next() {
            let (next, reach) = (*next, *reach);
            end = end.max(reach);
            self.ranges.remove(next);
        }
        self.ranges.insert(start, end);
    }

    fn absorb(&mut self, other: Deletes<'a>) {
        self.points.extend(other.points);
        for (start, end) in other.ranges {
            self.insert_range(start, end);
        }
    }

    fn cover(&self, key: &Bytes) -> bool {
        self.points.contains(key)
            || self.ranges.range::<&Bytes, _>(..=key).next_back().is_some_and(|(_, end)| key < *end)
    }
}

type Touched<'a> = (BTreeSet<&'a Bytes>, Deletes<'a>);

/// Refuses a branch that writes a key twice; returns the keys it writes.
///
/// The two branches of a nested transaction exclude each other and may write the same keys. Two deletes may overlap. A
/// put conflicts with a delete in the same list, regardless of the order.
fn intervals(ops: &[RequestOp]) -> Result<Touched<'_>, Status> {
    let mut deletes = Deletes::default();
    for op in ops {
        if let Some(Op::RequestDeleteRange(request)) = &op.request {
            deletes.insert(&request.key, &request.range_end);
        }
    }
    let mut puts: BTreeSet<&Bytes> = BTreeSet::new();
    for op in ops {
        let Some(Op::RequestTxn(nested)) = &op.request else { continue };
        let (then_puts, then_deletes) = intervals(&nested.success)?;
        let (else_puts, else_deletes) = intervals(&nested.failure)?;
        for key in then_puts.iter().chain(&else_puts) {
            if puts.contains(key) || deletes.cover(key) {
                return Err(status::DUPLICATE_KEY);
            }
        }
        puts.extend(then_puts);
        puts.extend(else_puts);
        deletes.absorb(then_deletes);
        deletes.absorb(else_deletes);
    }
    for op in ops {
        let Some(Op::RequestPut(request)) = &op.request else { continue };
        if deletes.cover(&request.key) || !puts.insert(&request.key) {
            return Err(status::DUPLICATE_KEY);
        }
    }
    Ok((puts, deletes))
}

/// Whether all operations of both branches are ranges, so that nothing needs to be replicated. A nested transaction
/// counts as a write.
pub fn is_read_only(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| matches!(op.request, Some(Op::RequestRange(_))))
}

/// Whether the caller accepts stale data: there are ranges, and all of them in both branches are serializable. Unlike
/// in etcd, a transaction with only compares is not serializable.
pub fn is_serializable(request: &TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    ops.peek().is_some() && ops.all(|op| matches!(&op.request, Some(Op::RequestRange(range)) if range.serializable))
}

/// Number of bytes that a put may add to the store: key, value and etcd's allowance for metadata.
pub fn put_cost(request: &PutRequest) -> u64 {
    256 + request.key.len() as u64 + request.value.len() as u64
}

/// Number of bytes that a transaction may add to the store: that of the larger branch, including nested transactions.
pub fn txn_cost(request: &TxnRequest) -> u64 {
    let branch = |ops: &[RequestOp]| -> u64 {
        ops.iter()
            .map(|op| match &op.request {
                Some(Op::RequestPut(put)) => put_cost(put),
                Some(Op::RequestTxn(nested)) => txn_cost(nested),
                _ => 0,
            })
            .sum()
    };
    branch(&request.success).max(branch(&request.failure))
}

/// Number of bytes counted for a lease grant.
pub const LEASE_GRANT_COST: u64 = 64;

#[cfg(test)]
mod tests {
    use dolmen_proto::etcdserverpb::Compare;
    use prost::Message as _;

    use super::*;

    const MAX_OPS: usize = 128;

    fn put_op(key: &'static str) -> RequestOp {
        RequestOp { request: Some(Op::RequestPut(PutRequest { key: key.into(), ..Default::default() })) }
    }

    fn delete_op(key: &'static str, range_end: &'static str) -> RequestOp {
        let request = DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false };
        RequestOp { request: Some(Op::RequestDeleteRange(request)) }
    }

    fn range_op(key: &'static str) -> RequestOp {
        RequestOp { request: Some(Op::RequestRange(RangeRequest { key: key.into(), ..Default::default() })) }
    }

    fn txn_op(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        RequestOp { request: Some(Op::RequestTxn(TxnRequest { compare: vec![], success, failure })) }
    }

    fn check(success: Vec<RequestOp>) -> Result<(), Status> {
        txn(&TxnRequest { compare: vec![], success, failure: vec![] }, MAX_OPS)
    }

    #[test]
    fn ranges_need_a_key_and_a_known_order() {
        let request = |key: &'static str, order, target| RangeRequest {
            key: key.into(),
            sort_order: order,
            sort_target: target,
            ..Default::default()
        };
        assert_eq!(range(&request("", 9, 9)), Err(status::EMPTY_KEY));
        assert_eq!(range(&request("a", 3, 0)), Err(status::INVALID_SORT_OPTION));
        assert_eq!(range(&request("a", -1, 0)), Err(status::INVALID_SORT_OPTION));
        assert_eq!(range(&request("a", 0, 5)), Err(status::INVALID_SORT_OPTION));
        assert_eq!(range(&request("a", 2, 4)), Ok(()));
        assert_eq!(range_stream(&request("a", 2, 0)), Err(status::RANGE_STREAM_SORT));
        assert_eq!(range_stream(&request("a", 1, 0)), Ok(()));
        assert_eq!(range_stream(&request("a", 0, 3)), Ok(()));
        let filtered = RangeRequest { min_create_revision: 1, ..request("a", 0, 0) };
        assert_eq!(range_stream(&filtered), Err(status::RANGE_STREAM_FILTER));
    }

    #[test]
    fn a_put_may_not_set_a_value_or_lease_that_it_ignores() {
        let request = |key: &'static str| PutRequest {
            key: key.into(),
            value: "v".into(),
            lease: 1,
            ignore_value: true,
            ignore_lease: true,
            ..Default::default()
        };
        assert_eq!(put(&request("")), Err(status::EMPTY_KEY));
        assert_eq!(put(&request("k")), Err(status::VALUE_PROVIDED));
        assert_eq!(put(&PutRequest { value: "".into(), ..request("k") }), Err(status::LEASE_PROVIDED));
        assert_eq!(put(&PutRequest { value: "".into(), lease: 0, ..request("k") }), Ok(()));
    }

    #[test]
    fn operations_are_counted_by_the_longest_list_and_nesting_spends_the_same_budget() {
        let many = |n| (0..n).map(|_| range_op("a")).collect::<Vec<_>>();
        assert_eq!(check(many(MAX_OPS)), Ok(()));
        assert_eq!(check(many(MAX_OPS + 1)), Err(status::TOO_MANY_OPS));
        assert_eq!(check(vec![txn_op(many(MAX_OPS - 1), vec![])]), Ok(()));
        assert_eq!(check(vec![txn_op(many(MAX_OPS), vec![])]), Err(status::TOO_MANY_OPS));
        let compares = TxnRequest { compare: vec![Compare::default(); MAX_OPS + 1], ..Default::default() };
        assert_eq!(txn(&compares, MAX_OPS), Err(status::TOO_MANY_OPS));
        let keyless = TxnRequest { compare: vec![Compare::default()], ..Default::default() };
        assert_eq!(txn(&keyless, MAX_OPS), Err(status::EMPTY_KEY));
        assert_eq!(check(vec![RequestOp { request: None }]), Err(status::KEY_NOT_FOUND));
    }

    #[test]
    fn the_nesting_limit_is_below_that_of_the_decoder() {
        let mut op = put_op("a");
        for _ in 0..MAX_TXN_DEPTH - 1 {
            op = txn_op(vec![op], vec![]);
        }
        assert_eq!(check(vec![op.clone()]), Ok(()));
        assert_eq!(check(vec![txn_op(vec![op], vec![])]), Err(status::TOO_MANY_OPS));
    }

    #[test]
    fn a_key_is_written_once_in_a_branch() {
        let cases: Vec<(Vec<RequestOp>, bool)> = vec![
            (vec![put_op("a"), put_op("b")], true),
            (vec![put_op("a"), put_op("a")], false),
            (vec![put_op("a"), delete_op("a", "")], false),
            (vec![delete_op("a", ""), put_op("a")], false),
            (vec![delete_op("a", "c"), put_op("b")], false),
            (vec![delete_op("a", "c"), put_op("c")], true),
            (vec![delete_op("a", "\0"), put_op("z")], true),
            (vec![delete_op("b", "a"), put_op("b")], true),
            (vec![delete_op("a", "c"), delete_op("b", "d")], true),
            (vec![delete_op("a", "z"), delete_op("a", "b"), put_op("c")], false),
            (vec![range_op("a"), put_op("a"), range_op("a")], true),
            // The two branches of one nested transaction exclude each other.
            (vec![txn_op(vec![put_op("a")], vec![put_op("a")])], true),
            (vec![txn_op(vec![put_op("a")], vec![]), txn_op(vec![put_op("a")], vec![])], false),
            (vec![txn_op(vec![put_op("a")], vec![]), put_op("a")], false),
            (vec![txn_op(vec![delete_op("a", "c")], vec![]), put_op("b")], false),
            (vec![delete_op("a", "c"), txn_op(vec![put_op("b")], vec![])], false),
            (vec![delete_op("a", "c"), txn_op(vec![], vec![put_op("b")])], false),
            // A delete in an earlier nested transaction conflicts with a put in a later one, but not the other way
            // round.
            (vec![txn_op(vec![delete_op("a", "")], vec![]), txn_op(vec![put_op("a")], vec![])], false),
            (vec![txn_op(vec![put_op("a")], vec![]), txn_op(vec![delete_op("a", "")], vec![])], true),
            (vec![txn_op(vec![put_op("a"), put_op("a")], vec![])], false),
        ];
        for (case, (ops, allowed)) in cases.into_iter().enumerate() {
            let expected = if allowed { Ok(()) } else { Err(status::DUPLICATE_KEY) };
            assert_eq!(check(ops), expected, "case {case}");
        }
    }

    #[test]
    fn merged_deletes_cover_the_union_of_their_ranges() {
        let keys: Vec<Bytes> = (b'a'..=b'p').map(|letter| vec![letter].into()).collect();
        let mut rng = dolmen_env::Rng::new(3);
        for _ in 0..2000 {
            let some = rng.below(9);
            let ranges: Vec<_> = (0..some).map(|_| (rng.pick(&keys).clone(), rng.pick(&keys).clone())).collect();
            let mut deletes = Deletes::default();
            ranges.iter().for_each(|(start, end)| deletes.insert(start, end));
            for key in &keys {
                let covered = ranges.iter().any(|(start, end)| start <= key && key < end);
                assert_eq!(deletes.cover(key), covered, "{key:?} by {ranges:?}");
            }
            let held: Vec<_> = deletes.ranges.iter().flat_map(|(start, end)| [*start, *end]).collect();
            assert!(held.is_sorted_by(|one, next| one < next), "apart from each other: {held:?}");
        }
    }

    #[test]
    fn only_ranges_are_read_only() {
        let of = |success| TxnRequest { compare: vec![], success, failure: vec![] };
        assert!(is_read_only(&of(vec![])));
        assert!(is_read_only(&of(vec![range_op("a")])));
        assert!(!is_read_only(&of(vec![txn_op(vec![range_op("a")], vec![])])));
        assert!(!is_read_only(&of(vec![put_op("a")])));
    }

    #[test]
    fn only_serializable_ranges_make_a_transaction_serializable() {
        let range = |serializable| {
            let range = RangeRequest { key: "a".into(), serializable, ..Default::default() };
            RequestOp { request: Some(Op::RequestRange(range)) }
        };
        let compare = vec![Compare { key: "a".into(), ..Default::default() }];
        for (success, failure, serializable) in [
            (vec![], vec![], false),
            (vec![range(true)], vec![], true),
            (vec![], vec![range(true)], true),
            (vec![range(true)], vec![range(false)], false),
            (vec![range(true), range(false)], vec![], false),
        ] {
            for compare in [vec![], compare.clone()] {
                let request = TxnRequest { compare, success: success.clone(), failure: failure.clone() };
                assert_eq!(is_serializable(&request), serializable);
            }
        }
    }

    #[test]
    fn a_transaction_costs_as_much_as_its_larger_branch() {
        let request = TxnRequest {
            compare: vec![],
            success: vec![put_op("abc"), delete_op("a", "")],
            failure: vec![txn_op(vec![put_op("a")], vec![put_op("a"), put_op("b")])],
        };
        assert_eq!(txn_cost(&request), 2 * 257);
    }

    #[test]
    fn operations_are_counted_before_decoding() {
        let nested = |count: usize, inner: TxnRequest| {
            let operation = RequestOp { request: Some(Op::RequestTxn(inner)) };
            TxnRequest { success: vec![operation; count], ..Default::default() }
        };
        let of = |count| TxnRequest { success: vec![put_op("k"); count], ..Default::default() };
        for (request, is_good) in [
            (of(MAX_OPS), true),
            (of(MAX_OPS + 1), false),
            (TxnRequest { compare: vec![Compare::default(); MAX_OPS + 1], ..Default::default() }, false),
            (nested(28, of(100)), true),
            (nested(29, of(100)), false),
        ] {
            let message = request.encode_to_vec();
            assert_eq!(txn_counts(&message, MAX_OPS).is_ok(), is_good);
            assert_eq!(
                txn_ops(&request, MAX_OPS, 1) != Err(status::TOO_MANY_OPS),
                is_good,
                "as when it is taken apart"
            );
        }
        // A transaction split over several fields, which are merged.
        let half = nested(1, of(70)).success[0].encode_to_vec();
        let mut message = vec![2 << 3 | 2];
        prost::encoding::encode_varint(2 * half.len() as u64, &mut message);
        message.extend([&half[..], &half].concat());
        assert_eq!(txn_counts(&message, MAX_OPS), Err(status::TOO_MANY_OPS));
        assert_eq!(txn_counts(b"\x0a\xff", MAX_OPS), Ok(()), "no message, which is told later");
    }
}
