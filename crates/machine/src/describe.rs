//! Formats requests for logging as etcd does: keys are shown, values are replaced by their size, and users' secrets are
//! omitted.
//!
//! etcd formats messages that contain a value differently from the others: with `<..>` instead of `{..}`, and a space
//! after each field. This module does the same, so that searches written for etcd's logs still match.

use std::fmt::Write as _;

use bytes::Bytes;
use dolmen_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use dolmen_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use dolmen_proto::etcdserverpb::request_op::Request as Op;
use dolmen_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use crate::decode_request;

/// Maximum length of the text, because a transaction may name thousands of keys.
const MAX_LEN: usize = 1024;

/// The fields of a message: `key:"a" limit:1`.
#[derive(Default)]
struct Fields(String);

impl Fields {
    fn put(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        if self.0.len() < MAX_LEN {
            let blank = if self.0.is_empty() { "" } else { " " };
            // Writing to a string cannot fail.
            let _ = write!(self.0, "{blank}{name}:{value}");
        }
        self
    }

    fn number(self, name: &str, value: i64) -> Self {
        if value == 0 { self } else { self.put(name, value) }
    }

    fn flag(self, name: &str, value: bool) -> Self {
        if value { self.put(name, true) } else { self }
    }

    fn bytes(self, name: &str, value: &Bytes) -> Self {
        let shown = &value[..value.len().min(MAX_LEN)];
        if value.is_empty() { self } else { self.put(name, format_args!("\"{}\"", shown.escape_ascii())) }
    }

    /// Adds a nested message that is not redacted.
    fn message(self, name: &str, fields: Self) -> Self {
        self.put(name, format_args!("{{{}}}", fields.0))
    }

    fn text(self, name: &str, value: &str) -> Self {
        if value.is_empty() { self } else { self.put(name, format_args!("{value:?}")) }
    }

    /// Finishes the text of a message whose value is redacted.
    fn end_redacted(mut self) -> String {
        if !self.0.is_empty() {
            self.0.push(' ');
        }
        self.end()
    }

    fn end(mut self) -> String {
        if self.0.len() > MAX_LEN {
            let end = (0..=MAX_LEN).rev().find(|at| self.0.is_char_boundary(*at)).unwrap_or(0);
            self.0.truncate(end);
            self.0.push_str("...");
        }
        self.0
    }
}

/// Describes a range request: `key:"a" range_end:"b" limit:1`.
pub fn range(request: &RangeRequest) -> String {
    let order = SortOrder::try_from(request.sort_order).unwrap_or_default();
    let target = SortTarget::try_from(request.sort_target).unwrap_or_default();
    let fields = Fields::default()
        .bytes("key", &request.key)
        .bytes("range_end", &request.range_end)
        .number("limit", request.limit)
        .number("revision", request.revision);
    let fields = if order == SortOrder::None { fields } else { fields.put("sort_order", order.as_str_name()) };
    let fields = if target == SortTarget::Key { fields } else { fields.put("sort_target", target.as_str_name()) };
    fields
        .flag("serializable", request.serializable)
        .flag("keys_only", request.keys_only)
        .flag("count_only", request.count_only)
        .end()
}

/// `key:"a" value_size:3 `
pub fn put(request: &PutRequest) -> String {
    Fields::default()
        .bytes("key", &request.key)
        .number("value_size", request.value.len() as i64)
        .number("lease", request.lease)
        .flag("prev_kv", request.prev_kv)
        .flag("ignore_value", request.ignore_value)
        .flag("ignore_lease", request.ignore_lease)
        .end_redacted()
}

/// Describes a deletion: `key:"a" range_end:"b"`.
pub fn delete_range(request: &DeleteRangeRequest) -> String {
    let fields = Fields::default().bytes("key", &request.key).bytes("range_end", &request.range_end);
    fields.flag("prev_kv", request.prev_kv).end()
}

/// `compare:<...> success:<request_put:<key:"a" value_size:3 >> failure:<>`
pub fn txn(request: &TxnRequest) -> String {
    let compare = joined(&request.compare, compare);
    let (success, failure) = (joined(&request.success, operation), joined(&request.failure, operation));
    let mut text = format!("compare:<{compare}> success:<{success}> failure:<{failure}>");
    if text.len() > 4 * MAX_LEN {
        let end = (0..=4 * MAX_LEN).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(end);
        text.push_str("...");
    }
    text
}

fn joined<T>(parts: &[T], text: fn(&T) -> String) -> String {
    let mut all = String::new();
    for part in parts {
        if all.len() > MAX_LEN {
            all.push_str(" ...");
            break;
        }
        if !all.is_empty() {
            all.push(' ');
        }
        all.push_str(&text(part));
    }
    all
}

fn compare(compare: &Compare) -> String {
    let result = CompareResult::try_from(compare.result).unwrap_or_default();
    let target = CompareTarget::try_from(compare.target).unwrap_or_default();
    let fields = Fields::default();
    let fields = if result == CompareResult::Equal { fields } else { fields.put("result", result.as_str_name()) };
    let fields = if target == CompareTarget::Version { fields } else { fields.put("target", target.as_str_name()) };
    let fields = fields.bytes("key", &compare.key);
    let fields = match &compare.target_union {
        None => fields,
        Some(TargetUnion::Version(version)) => fields.put("version", version),
        Some(TargetUnion::CreateRevision(revision)) => fields.put("create_revision", revision),
        Some(TargetUnion::ModRevision(revision)) => fields.put("mod_revision", revision),
        Some(TargetUnion::Value(value)) => {
            return fields
                .number("value_size", value.len() as i64)
                .bytes("range_end", &compare.range_end)
                .end_redacted();
        }
        Some(TargetUnion::Lease(lease)) => fields.put("lease", lease),
    };
    fields.bytes("range_end", &compare.range_end).end()
}

fn operation(operation: &RequestOp) -> String {
    match &operation.request {
        None => String::new(),
        Some(Op::RequestRange(request)) => format!("request_range:{{{}}}", range(request)),
        Some(Op::RequestPut(request)) => format!("request_put:<{}>", put(request)),
        Some(Op::RequestDeleteRange(request)) => format!("request_delete_range:{{{}}}", delete_range(request)),
        // Nested transactions are not expanded: that could walk thousands of levels for a line that is truncated
        // anyway.
        Some(Op::RequestTxn(request)) => {
            format!("request_txn:<{} operations>", request.success.len() + request.failure.len())
        }
    }
}

/// Describes the request in a log entry: `header:<ID:7> put:<key:"a" value_size:3 >`.
pub fn entry(data: &Bytes) -> String {
    let Ok(request) = decode_request(data) else { return String::new() };
    let header = request.header.clone().unwrap_or_default();
    let id = if header.id == 0 { request.id } else { header.id };
    let header = Fields::default()
        .put("ID", id)
        .text("username", &header.username)
        .number("auth_revision", header.auth_revision as i64)
        .0;
    let redacted = if let Some(request) = &request.put {
        format!("put:<{}>", put(request))
    } else if let Some(request) = &request.txn {
        format!("txn:<{}>", txn(request))
    } else if let Some(request) = &request.lease_grant {
        format!("lease_grant:<ttl:{}-second id:{:016x}>", request.ttl, request.id)
    } else if let Some(request) = &request.lease_revoke {
        format!("lease_revoke:<id:{:016x}>", request.id)
    } else if let Some(request) = &request.authenticate {
        // etcd shows the token too.
        format!("authenticate:<name:{}>", request.name)
    } else if let Some(request) = &request.auth_user_add {
        format!("auth_user_add:<name:{}>", request.name)
    } else if let Some(request) = &request.auth_user_change_password {
        format!("auth_user_change_password:<name:{}>", request.name)
    } else {
        return format!("header:{{{header}}} {}", plain(&request).end());
    };
    format!("header:<{header}> {redacted}")
}

/// Describes a request that contains neither values nor secrets.
fn plain(request: &InternalRaftRequest) -> Fields {
    let (all, fields) = (Fields::default(), Fields::default());
    if let Some(request) = &request.delete_range {
        return all.put("delete_range", format_args!("{{{}}}", delete_range(request)));
    }
    if let Some(request) = &request.compaction {
        let fields = fields.number("revision", request.revision).flag("physical", request.physical);
        return all.message("compaction", fields);
    }
    if let Some(request) = &request.alarm {
        let (action, alarm) = (request.action(), request.alarm());
        let fields = if request.action == 0 { fields } else { fields.put("action", action.as_str_name()) };
        let fields = fields.number("memberID", request.member_id as i64);
        let fields = if request.alarm == 0 { fields } else { fields.put("alarm", alarm.as_str_name()) };
        return all.message("alarm", fields);
    }
    if let Some(request) = &request.cluster_version_set {
        return all.message("cluster_version_set", fields.text("ver", &request.ver));
    }
    if let Some(request) = &request.cluster_member_attr_set {
        let attributes = request.member_attributes.clone().unwrap_or_default();
        let urls = attributes.client_urls.iter();
        let inner =
            urls.fold(Fields::default().text("name", &attributes.name), |all, url| all.text("client_urls", url));
        let fields = fields.put("member_ID", request.member_id).message("member_attributes", inner);
        return all.message("cluster_member_attr_set", fields);
    }
    if let Some(request) = &request.auth_user_delete {
        return all.message("auth_user_delete", fields.text("name", &request.name));
    }
    if let Some(request) = &request.auth_user_grant_role {
        let fields = fields.text("user", &request.user).text("role", &request.role);
        return all.message("auth_user_grant_role", fields);
    }
    if let Some(request) = &request.auth_user_revoke_role {
        let fields = fields.text("name", &request.name).text("role", &request.role);
        return all.message("auth_user_revoke_role", fields);
    }
    if let Some(request) = &request.auth_role_add {
        return all.message("auth_role_add", fields.text("name", &request.name));
    }
    if let Some(request) = &request.auth_role_delete {
        return all.message("auth_role_delete", fields.text("role", &request.role));
    }
    if let Some(request) = &request.auth_role_grant_permission {
        let perm = request.perm.clone().unwrap_or_default();
        let inner = Fields::default();
        let inner = if perm.perm_type == 0 { inner } else { inner.put("permType", perm.perm_type().as_str_name()) };
        let inner = inner.bytes("key", &perm.key).bytes("range_end", &perm.range_end);
        return all.message("auth_role_grant_permission", fields.text("name", &request.name).message("perm", inner));
    }
    if let Some(request) = &request.auth_role_revoke_permission {
        let fields =
            fields.text("role", &request.role).bytes("key", &request.key).bytes("range_end", &request.range_end);
        return all.message("auth_role_revoke_permission", fields);
    }
    // All other requests are shown by name only.
    all.put(crate::Op::of(request).name(), "{}")
}

#[cfg(test)]
mod tests {
    use dolmen_proto::authpb::Permission;
    use dolmen_proto::authpb::permission::Type;
    use dolmen_proto::etcdserverpb::{AuthRoleGrantPermissionRequest, AuthUserAddRequest, CompactionRequest};
    use prost::Message;

    use super::*;

    #[test]
    fn requests_read_as_in_etcds_log() {
        let request = RangeRequest { key: "a\x01".into(), limit: 3, serializable: true, ..Default::default() };
        assert_eq!(range(&request), r#"key:"a\x01" limit:3 serializable:true"#);
        let put = PutRequest { key: "a".into(), value: "secret".into(), ..Default::default() };
        let request = RequestOp { request: Some(Op::RequestPut(put.clone())) };
        let compare = Compare { key: "k".into(), target_union: Some(TargetUnion::Version(0)), ..Default::default() };
        let request = TxnRequest { compare: vec![compare], success: vec![request], failure: Vec::new() };
        let text = r#"compare:<key:"k" version:0> success:<request_put:<key:"a" value_size:6 >> failure:<>"#;
        assert_eq!(txn(&request), text);
        let logged = InternalRaftRequest { id: 7, put: Some(put), ..Default::default() };
        assert_eq!(entry(&logged.encode_to_vec().into()), r#"header:<ID:7> put:<key:"a" value_size:6 >"#);
    }

    /// The expected texts come from Go etcd.
    #[test]
    fn entries_without_values_read_as_in_etcds_log() {
        let told =
            |request: InternalRaftRequest| entry(&InternalRaftRequest { id: 7, ..request }.encode_to_vec().into());
        let none = InternalRaftRequest::default;
        let delete_range = Some(DeleteRangeRequest { key: "a".into(), prev_kv: true, ..Default::default() });
        let compaction = Some(CompactionRequest { revision: 4, physical: false });
        let perm = Some(Permission { perm_type: Type::Readwrite as i32, key: "a".into(), ..Default::default() });
        let grant = Some(AuthRoleGrantPermissionRequest { name: "r".into(), perm });
        let add = Some(AuthUserAddRequest { name: "u".into(), password: "secret".into(), ..Default::default() });
        for (request, text) in [
            (InternalRaftRequest { delete_range, ..none() }, r#"header:{ID:7} delete_range:{key:"a" prev_kv:true}"#),
            (InternalRaftRequest { compaction, ..none() }, "header:{ID:7} compaction:{revision:4}"),
            (
                InternalRaftRequest { auth_role_grant_permission: grant, ..none() },
                r#"header:{ID:7} auth_role_grant_permission:{name:"r" perm:{permType:READWRITE key:"a"}}"#,
            ),
            (InternalRaftRequest { auth_user_add: add, ..none() }, "header:<ID:7> auth_user_add:<name:u>"),
        ] {
            assert_eq!(told(request), text);
        }
    }

    #[test]
    fn long_descriptions_are_truncated() {
        let long = PutRequest { key: vec![b'k'; 1 << 20].into(), ..Default::default() };
        let operation = RequestOp { request: Some(Op::RequestPut(long)) };
        let request = TxnRequest { success: vec![operation; 1000], ..Default::default() };
        assert!(txn(&request).len() < 5 * MAX_LEN);
    }
}
