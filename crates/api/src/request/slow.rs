//! Logs slow requests, with etcd's messages and fields, because tools search for them.
//!
//! Text is only formatted once a request is known to be slow; the logger limits the number of lines per source
//! location.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dolmen_machine::describe;
use dolmen_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use dolmen_tls::date::timestamp;
use prost::Message;

use crate::codec::answer::Answer;
use crate::methods::{INSPECT, Method};
use crate::request::call::Call;
use crate::state::server::Local;
use crate::status::{self, Status};

/// Logs a slow range. The duration includes waiting for the confirmation of a linearizable read.
pub fn range(local: &Local, took: Duration, request: &RangeRequest, result: Result<&(Answer, usize), &Status>) {
    if took <= local.config().slow_read {
        return;
    }
    let response =
        result.ok().map(|(answer, keys)| format!("range_response_count:{keys} size:{}", bare_len(local, answer)));
    read(local, took, "read-only range ", &describe::range(request), response, result.err());
}

/// Logs a slow read-only transaction. `result`: the response, and the number of keys in each range.
pub fn txn(local: &Local, took: Duration, request: &Bytes, result: Result<&(Answer, Vec<usize>), &Status>) {
    if took <= local.config().slow_read {
        return;
    }
    let request = TxnRequest::decode(request.clone()).map_or_else(|_| String::new(), |request| describe::txn(&request));
    let response = result.ok().map(|(answer, keys)| {
        let ranges: Vec<String> = keys.iter().map(|keys| format!("range_response_count:{keys}")).collect();
        format!("responses:<{}> size:{}", ranges.join(" "), bare_len(local, answer))
    });
    read(local, took, "read-only txn ", &request, response, result.err());
}

/// Size of a response as etcd logs it here: with only the revision in its header.
fn bare_len(local: &Local, answer: &Answer) -> usize {
    answer.len() - local.header_without_revision().encoded_len()
}

fn read(local: &Local, took: Duration, prefix: &str, request: &str, response: Option<String>, error: Option<&Status>) {
    local.node().metrics().slow_applies.add(1);
    tracing::warn!(
        took = ?took,
        expected_duration = ?local.config().slow_read,
        prefix,
        request,
        response = response.unwrap_or_default(),
        error = error.map(status::cause),
        "apply request took too long"
    );
}

/// Logs and remembers a slow unary call. `request`: the encoded message; `answer`: the size of the response in bytes,
/// and [`Answer::count`].
pub fn call(call: &Call, took: Duration, request: Bytes, answer: Option<(usize, i64)>) {
    if took <= call.local.config().slow_call || call.method.info().service == INSPECT {
        return;
    }
    let begun = SystemTime::now().checked_sub(took).and_then(|begun| begun.duration_since(SystemTime::UNIX_EPOCH).ok());
    let info = call.method.info();
    let fields = LogFields::of(call.method, request, answer);
    if !call.method.is_long_by_nature() {
        let outcome = answer.map_or_else(|| "failed".to_owned(), |(len, _)| format!("response of {len} bytes"));
        let caller = call.transport.peer.map(|peer| format!(", from {}", peer.ip().to_canonical())).unwrap_or_default();
        let detail = format!("{outcome}{caller}: {}", fields.content);
        call.local.server.recent.add_slow_request(info.name, took, detail.trim_end_matches([':', ' ']));
    }
    tracing::warn!(
        remote = call.transport.peer.map(tracing::field::display),
        "start time" = timestamp(begun.unwrap_or_default()),
        "time spent" = ?took,
        "response type" = format!("/{}/{}", info.service, info.name),
        "request count" = fields.requests,
        "request size" = fields.request_size,
        "response count" = fields.responses,
        "response size" = fields.response_size,
        "request content" = fields.content,
        "request stats"
    );
}

/// What etcd logs about a call.
#[derive(Debug, PartialEq, Eq)]
struct LogFields {
    requests: i64,
    request_size: i64,
    responses: i64,
    response_size: i64,
    /// The request without its values.
    content: String,
}

impl LogFields {
    /// Used for methods other than range, put, delete and transaction. Their requests are not logged because some
    /// contain secrets.
    const NOTHING: Self =
        Self { requests: -1, request_size: -1, responses: -1, response_size: -1, content: String::new() };

    fn of(method: Method, request: Bytes, answer: Option<(usize, i64)>) -> Self {
        let size = request.len() as i64;
        let (response_size, count) = answer.map_or((0, 0), |(len, count)| (len as i64, count));
        let fields = |requests, request_size, responses, content| Self {
            requests,
            request_size,
            responses,
            response_size,
            content,
        };
        let fields = match method {
            Method::Range => {
                RangeRequest::decode(request).map(|request| fields(0, size, count, describe::range(&request)))
            }
            Method::Put => PutRequest::decode(request).map(|request| fields(1, size, 0, describe::put(&request))),
            Method::DeleteRange => DeleteRangeRequest::decode(request)
                .map(|request| fields(0, size, count, describe::delete_range(&request))),
            Method::Txn if answer.is_none() => Ok(fields(0, 0, 0, String::new())),
            Method::Txn => TxnRequest::decode(request).map(|request| {
                // The operations that were executed.
                let ran = if count > 0 { &request.success } else { &request.failure };
                let size = ran.iter().map(RequestOp::encoded_len).sum::<usize>();
                fields(ran.len() as i64, size as i64, 0, describe::txn(&request))
            }),
            _ => return Self::NOTHING,
        };
        fields.unwrap_or(Self::NOTHING)
    }
}

#[cfg(test)]
mod tests {
    use dolmen_proto::etcdserverpb::request_op::Request;

    use super::*;

    /// The expected figures are what Go's etcd logs for the same requests.
    #[test]
    fn log_fields_match_those_of_etcd() {
        let fields = |requests, request_size, responses, response_size, content: &str| LogFields {
            requests,
            request_size,
            responses,
            response_size,
            content: content.into(),
        };
        let of = |method, request: Vec<u8>, answer| LogFields::of(method, request.into(), answer);
        let range = RangeRequest { key: "a".into(), ..RangeRequest::default() };
        let put = PutRequest { key: "a".into(), value: "2".into(), prev_kv: true, ..PutRequest::default() };
        let delete = DeleteRangeRequest { key: "a".into(), prev_kv: true, ..DeleteRangeRequest::default() };
        assert_eq!(of(Method::Range, range.encode_to_vec(), Some((42, 1))), fields(0, 3, 1, 42, r#"key:"a""#));
        assert_eq!(of(Method::Range, range.encode_to_vec(), None), fields(0, 3, 0, 0, r#"key:"a""#));
        let content = r#"key:"a" value_size:1 prev_kv:true "#;
        assert_eq!(of(Method::Put, put.encode_to_vec(), Some((40, 0))), fields(1, 8, 0, 40, content));
        let content = r#"key:"a" prev_kv:true"#;
        assert_eq!(of(Method::DeleteRange, delete.encode_to_vec(), Some((42, 1))), fields(0, 5, 1, 42, content));
        let operation = |request| RequestOp { request: Some(request) };
        let txn = TxnRequest {
            success: vec![operation(Request::RequestPut(put))],
            failure: vec![operation(Request::RequestRange(range.clone())), operation(Request::RequestRange(range))],
            ..TxnRequest::default()
        };
        let both = [1, 0].map(|held| of(Method::Txn, txn.encode_to_vec(), Some((66, held))));
        assert_eq!(
            both.map(|fields| (fields.requests, fields.request_size, fields.responses)),
            [(1, 10, 0), (2, 10, 0)]
        );
        assert_eq!(of(Method::Txn, txn.encode_to_vec(), None), fields(0, 0, 0, 0, ""));
        assert_eq!(of(Method::UserAdd, vec![0; 9], Some((28, 0))), LogFields::NOTHING);
    }
}
