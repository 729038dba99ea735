//! Decides which calls the audit log records, and with which fields: `docs/reference/audit-log.md`.
//!
//! Only the fields that are named here are read from a request, so no value or password can reach the log. Requests are
//! not decoded, because those of callers without permission have not been validated.

use bytes::Bytes;
use dolmen_machine::authors::short_name;
use dolmen_proto::authpb::permission;
use dolmen_proto::dolmen::v1::Author;
use dolmen_proto::etcdserverpb::AlarmType;
use dolmen_proto::etcdserverpb::alarm_request::AlarmAction;
use dolmen_proto::etcdserverpb::downgrade_request::DowngradeAction;
use dolmen_proto::fields::{Fields, Value as Field};
use dolmen_types::conditions::{HEALTH_KEY, Kind, Reason};
use serde_json::{Map, Value, json};

use crate::codec::answer::Answer;
use crate::methods::Method;
use crate::status::{Code, Status};

/// Maximum length of keys and names in bytes; longer ones are truncated.
const MAX_TEXT: usize = 512;
/// Maximum number of operations or URLs in a record. Further operations are only counted, and further URLs are omitted.
const MAX_LISTED: usize = 128;
/// The decoder refuses transactions that are nested deeper.
const MAX_DEPTH: usize = 50;

/// The data collected about a call for its audit record.
#[derive(Default)]
pub struct Facts {
    /// Empty unless the caller was authenticated.
    pub user: String,
    pub request: Bytes,
    /// `None` if the call was cancelled.
    pub outcome: Option<Result<(), Status>>,
    /// Copied from the response: [`Answer::revision`] and [`Answer::count`].
    pub revision: i64,
    pub count: i64,
}

impl Facts {
    pub fn set_user(&mut self, name: &str) {
        self.user = short_name(name).into_owned();
    }

    pub fn set_result(&mut self, result: &Result<Answer, Status>) {
        self.outcome = Some(result.as_ref().map(|_| ()).map_err(Status::clone));
        if let Ok(answer) = result {
            (self.revision, self.count) = (answer.revision(), answer.count);
        }
    }

    fn result(&self) -> &'static str {
        match &self.outcome {
            Some(Ok(())) => "ok",
            Some(Err(error)) if error.reason.kind_of_request() == Kind::AccessDenied => "denied",
            Some(Err(error)) if error.reason == Reason::Space => "failed",
            Some(Err(error)) => match error.code {
                Code::PermissionDenied | Code::Unauthenticated => "denied",
                Code::InvalidArgument | Code::NotFound | Code::FailedPrecondition | Code::OutOfRange => "failed",
                _ => "unknown",
            },
            None => "unknown",
        }
    }
}

/// The kind of record for a call; `None` if it gets none.
pub fn event(method: Method, facts: &Facts) -> Option<&'static str> {
    use Method as M;
    let request = Encoded(&facts.request);
    let lacks_permission = matches!(&facts.outcome, Some(Err(error)) if error.reason == Reason::Permission);
    Some(match method {
        M::LeaseRevoke if facts.result() == "failed" && is_probe(method, request.0) => return None,
        M::Range if lacks_permission && is_probe(method, request.0) => return None,
        M::Put | M::DeleteRange | M::LeaseRevoke | M::Compact | M::Purge | M::SetQuota => "change",
        M::Lock | M::Unlock | M::Campaign | M::Proclaim | M::Resign => "change",
        M::Txn if has_writes(request) => "change",
        M::Authenticate => "login",
        M::Snapshot | M::BackupNow => "snapshot",
        M::AuthEnable | M::AuthDisable | M::UserAdd | M::UserDelete | M::UserChangePassword => "auth",
        M::UserGrantRole | M::UserRevokeRole | M::RoleAdd | M::RoleDelete => "auth",
        M::RoleGrantPermission | M::RoleRevokePermission => "auth",
        M::MemberAdd | M::MemberRemove | M::MemberUpdate | M::MemberPromote | M::MoveLeader | M::Downgrade => "member",
        M::Alarm if request.number(1) != AlarmAction::Get as u64 => "alarm",
        _ if facts.result() == "denied" => "access",
        _ => return None,
    })
}

/// Whether a request only tests the member, and expects a refusal: a health check, or doctor's test request.
pub fn is_probe(method: Method, request: &[u8]) -> bool {
    let request = Encoded(request);
    match method {
        Method::Range => request.all(1).map(|key| key.0).eq([HEALTH_KEY.as_bytes()]) && request.all(2).next().is_none(),
        Method::LeaseRevoke => request.number(1) == 0,
        _ => false,
    }
}

/// The user name in a login request.
pub fn login_name(request: &[u8]) -> Option<String> {
    Encoded(request).text(1)
}

/// The fields of a call's record.
pub fn fields(method: Method, facts: &Facts, client: Author) -> Map<String, Value> {
    let is_ok = matches!(facts.outcome, Some(Ok(())));
    let error = facts.outcome.as_ref().and_then(|outcome| outcome.as_ref().err());
    without_empty(json!({
        "method": method.info().path,
        "user": facts.user,
        "certificate": client.certificate,
        "address": client.address,
        "request": without_empty(describe(method, Encoded(&facts.request))),
        "result": facts.result(),
        "error": error.map(|error| text(error.message.as_bytes())),
        "revision": (facts.revision > 0).then_some(facts.revision),
        "deleted": (is_ok && method == Method::DeleteRange).then_some(facts.count),
        "succeeded": (is_ok && method == Method::Txn).then_some(facts.count > 0),
    }))
}

/// The first key of a request of the KV service; empty if there is none.
pub fn first_key(method: Method, request: &[u8]) -> &[u8] {
    let key = || match method {
        Method::Range | Method::RangeStream | Method::Put | Method::DeleteRange => Encoded(request).all(1).next(),
        Method::Txn => match Encoded(request).messages().next()? {
            (1, compare) => compare.all(3).next(),
            (_, operation) => operation.messages().next().filter(|(kind, _)| *kind < 4)?.1.all(1).next(),
        },
        _ => None,
    };
    key().map_or(&[], |key| key.0)
}

fn describe(method: Method, it: Encoded<'_>) -> Value {
    use Method as M;
    let urls = |number| it.all(number).take(MAX_LISTED).map(|url| text(url.0)).collect::<Vec<_>>();
    match method {
        M::Put => json!({"key": it.text(1), "lease": it.id(3)}),
        M::Range | M::RangeStream | M::DeleteRange | M::Watch | M::Purge | M::RangeAt | M::Changes => {
            json!({"key": it.text(1), "range_end": it.text(2)})
        }
        M::QueryKeys | M::QueryChanges => describe(M::Range, Encoded(&it.merged(1))),
        M::Txn => describe_txn(it),
        M::SetQuota => {
            let limit = |number, keep| (it.number(keep) == 0).then(|| it.number(number));
            json!({"prefix": it.text(1), "max_bytes": limit(2, 4), "max_keys": limit(3, 5)})
        }
        M::Compact => json!({"revision": it.number(1) as i64}),
        M::LeaseRevoke | M::LeaseTimeToLive => json!({"lease": it.id(1)}),
        M::Lock | M::Campaign => json!({"name": it.text(1), "lease": it.id(2)}),
        M::Unlock => json!({"key": it.text(1)}),
        M::Proclaim | M::Resign => json!({"key": Encoded(&it.merged(1)).text(2)}),
        M::Authenticate | M::UserAdd | M::UserDelete | M::UserChangePassword => json!({"user": it.text(1)}),
        M::UserGrantRole | M::UserRevokeRole => json!({"user": it.text(1), "role": it.text(2)}),
        M::RoleAdd | M::RoleDelete => json!({"role": it.text(1)}),
        M::RoleGrantPermission => {
            let merged = it.merged(2);
            let granted = Encoded(&merged);
            let kind = granted.name(1, permission::Type::as_str_name);
            json!({"role": it.text(1), "permission": kind, "key": granted.text(2), "range_end": granted.text(3)})
        }
        M::RoleRevokePermission => json!({"role": it.text(1), "key": it.text(2), "range_end": it.text(3)}),
        M::MemberAdd => json!({"peer_urls": urls(1), "learner": it.number(2) != 0}),
        M::MemberUpdate => json!({"member": it.id(1), "peer_urls": urls(2)}),
        M::MemberRemove | M::MemberPromote | M::MoveLeader => json!({"member": it.id(1)}),
        M::Downgrade => json!({"action": it.name(1, DowngradeAction::as_str_name), "version": it.text(2)}),
        M::Alarm => {
            let (action, alarm) = (it.name(1, AlarmAction::as_str_name), it.name(3, AlarmType::as_str_name));
            json!({"action": action, "member": it.id(2), "alarm": alarm})
        }
        _ => Value::Null,
    }
}

fn describe_txn(txn: Encoded<'_>) -> Value {
    let mut omitted = 0;
    let [success, failure] = [2, 3].map(|branch| {
        let mut listed = Vec::new();
        visit_branch(txn, branch, 0, &mut |method, operation| {
            if listed.len() < MAX_LISTED {
                listed.push(json!({method.info().name: without_empty(describe(method, operation))}));
            } else {
                omitted += 1;
            }
        });
        listed
    });
    json!({"success": success, "failure": failure, "omitted": (omitted > 0).then_some(omitted)})
}

fn has_writes(txn: Encoded<'_>) -> bool {
    let mut found = false;
    for branch in [2, 3] {
        visit_branch(txn, branch, 0, &mut |method, _| found |= method != Method::Range);
    }
    found
}

/// Visits the operations in the field `branch` of a transaction, with both branches of nested ones.
fn visit_branch(txn: Encoded<'_>, branch: u64, depth: usize, visit: &mut dyn FnMut(Method, Encoded<'_>)) {
    for (kind, operation) in txn.all(branch).flat_map(Encoded::messages) {
        match kind {
            1 => visit(Method::Range, operation),
            2 => visit(Method::Put, operation),
            3 => visit(Method::DeleteRange, operation),
            4 if depth < MAX_DEPTH => [2, 3].into_iter().for_each(|it| visit_branch(operation, it, depth + 1, visit)),
            _ => {}
        }
    }
}

/// A protobuf message. As in the decoder, the last occurrence of a field counts.
#[derive(Clone, Copy)]
struct Encoded<'a>(&'a [u8]);

impl Encoded<'_> {
    /// The length-delimited fields with their numbers.
    fn messages(self) -> impl Iterator<Item = (u64, Self)> {
        Fields(self.0).filter_map(|field| match field? {
            (number, Field::Bytes(bytes)) => Some((number, Self(bytes))),
            _ => None,
        })
    }

    fn all(self, number: u64) -> impl Iterator<Item = Self> {
        self.messages().filter(move |field| field.0 == number).map(|field| field.1)
    }

    fn merged(self, number: u64) -> Vec<u8> {
        self.all(number).flat_map(|part| part.0).copied().collect()
    }

    fn text(self, number: u64) -> Option<String> {
        self.all(number).last().map(|field| text(field.0))
    }

    fn number(self, number: u64) -> u64 {
        Fields(self.0).fold(0, |last, field| match field {
            Some((found, Field::Varint(value))) if found == number => value,
            _ => last,
        })
    }

    fn id(self, number: u64) -> Option<String> {
        Some(self.number(number)).filter(|id| *id != 0).map(|id| format!("{id:x}"))
    }

    fn name<E: TryFrom<i32>>(self, number: u64, name: fn(&E) -> &'static str) -> Option<&'static str> {
        E::try_from(self.number(number) as i32).ok().as_ref().map(name)
    }
}

/// Bytes as text of bounded length. Backslashes and bytes that are not UTF-8 are escaped.
pub fn text(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes[..bytes.len().min(MAX_TEXT)].utf8_chunks() {
        text.push_str(&chunk.valid().replace('\\', "\\\\"));
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    if bytes.len() > MAX_TEXT { text + "..." } else { text }
}

fn without_empty(object: Value) -> Map<String, Value> {
    let Value::Object(mut fields) = object else { return Map::new() };
    fields.retain(|_, value| match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(list) => !list.is_empty(),
        Value::Object(inner) => !inner.is_empty(),
        _ => true,
    });
    fields
}

#[cfg(test)]
mod tests {
    use dolmen_proto::etcdserverpb::request_op::Request;
    use dolmen_proto::etcdserverpb::{LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
    use prost::Message;

    use super::*;
    use crate::status;

    fn txn(operations: Vec<Request>) -> TxnRequest {
        let failure = operations.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
        TxnRequest { failure, ..TxnRequest::default() }
    }

    fn cancelled(request: &TxnRequest) -> Facts {
        Facts { request: request.encode_to_vec().into(), ..Facts::default() }
    }

    #[test]
    fn a_transaction_is_a_change_if_it_writes_at_any_depth() {
        let read = Request::RequestRange(RangeRequest { key: "r".into(), ..RangeRequest::default() });
        assert_eq!(event(Method::Txn, &cancelled(&txn(vec![read.clone()]))), None);
        let put = PutRequest { key: b"k\xff\\"[..].into(), value: "secret".into(), ..PutRequest::default() };
        let facts = cancelled(&txn(vec![read, Request::RequestTxn(txn(vec![Request::RequestPut(put)]))]));
        assert_eq!((event(Method::Txn, &facts), first_key(Method::Txn, &facts.request)), (Some("change"), &b"r"[..]));
        let request = json!({"failure": [{"Range": {"key": "r"}}, {"Put": {"key": r"k\xff\\"}}]});
        let expected = json!({"method": "/etcdserverpb.KV/Txn", "request": request, "result": "unknown"});
        assert_eq!(Value::Object(fields(Method::Txn, &facts, Author::default())), expected);
    }

    #[test]
    fn a_failed_revocation_of_the_lease_0_is_not_logged() {
        let revoke = |id, error| {
            let request = LeaseRevokeRequest { id }.encode_to_vec().into();
            event(Method::LeaseRevoke, &Facts { request, outcome: Some(Err(error)), ..Facts::default() })
        };
        assert_eq!(revoke(0, status::LEASE_NOT_FOUND), None);
        assert_eq!(revoke(1, status::LEASE_NOT_FOUND), Some("change"));
        assert_eq!(revoke(0, status::USER_EMPTY), Some("change"));
    }

    #[test]
    fn a_health_check_is_not_logged_as_denied_access() {
        let read = |key: &'static str, end: &'static str, error| {
            let request = RangeRequest { key: key.into(), range_end: end.into(), ..RangeRequest::default() };
            let request = request.encode_to_vec().into();
            event(Method::Range, &Facts { request, outcome: Some(Err(error)), ..Facts::default() })
        };
        assert_eq!(read("health", "", status::USER_EMPTY), None);
        assert_eq!(read("health", "z", status::USER_EMPTY), Some("access"));
        assert_eq!(read("healthy", "", status::PERMISSION_DENIED), Some("access"));
        assert_eq!(read("health", "", status::INVALID_AUTH_TOKEN), Some("access"));
    }

    #[test]
    fn a_record_is_bounded() {
        let put = Request::RequestPut(PutRequest { key: vec![b'k'; 2000].into(), ..PutRequest::default() });
        let record = Value::Object(fields(Method::Txn, &cancelled(&txn(vec![put; 500])), Author::default()));
        assert_eq!(record["request"]["omitted"], 500 - MAX_LISTED);
        assert!(record.to_string().len() < MAX_LISTED * (MAX_TEXT + 32));
    }
}
