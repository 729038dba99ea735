//! The default format: text for people, and for scripts that need only the values.
//!
//! Keys and values are written byte for byte, each followed by a line feed; with `--hex`, each byte as `\x6f`. The
//! functions append to a buffer, which [`super::Printer`] writes at once.

use std::io::Write as _;

use dolmen_admin::browse::leases::lease_id;
use dolmen_client::{KeyValueRef, KeyValues};
use dolmen_proto::etcdserverpb as pb;
use dolmen_proto::etcdserverpb::response_op::Response;
use dolmen_proto::mvccpb::{Event, KeyValue};

use super::{WatchView, event_type};

/// Options for printing keys and values.
#[derive(Clone, Copy, Debug, Default)]
pub struct Style {
    /// `--hex`: print bytes as `\x6f`.
    pub hex: bool,
    /// `get --print-value-only`: omit keys.
    pub value_only: bool,
}

/// Appends one line; writing to memory does not fail.
macro_rules! line {
    ($out:expr, $($arg:tt)*) => {{
        let _ = ::std::io::Write::write_fmt($out, format_args!("{}\n", format_args!($($arg)*)));
    }};
}
pub(crate) use line;

fn text(out: &mut Vec<u8>, style: Style, bytes: &[u8]) {
    if style.hex {
        for byte in bytes {
            let _ = write!(out, "\\x{byte:02x}");
        }
    } else {
        out.extend_from_slice(bytes);
    }
    out.push(b'\n');
}

/// The key and its value, one line each.
pub fn key_value(out: &mut Vec<u8>, style: Style, kv: &KeyValue) {
    if !style.value_only {
        text(out, style, &kv.key);
    }
    text(out, style, &kv.value);
}

/// The lines of a `get`, formatted while its response arrives.
pub struct Lines {
    /// The output, valid once the response is known to be complete.
    pub text: Vec<u8>,
    style: Style,
}

/// Upper limit for the memory reserved in advance, in bytes.
const MAX_RESERVED_BYTES: usize = 1 << 30;

impl Lines {
    /// An empty buffer for the given style.
    pub fn new(style: Style) -> Lines {
        Lines { text: Vec::new(), style }
    }
}

impl KeyValues for Lines {
    fn begin(&mut self, len: usize) {
        self.text.clear();
        // The lines are shorter than the message, except in hexadecimal. Unused reserved memory is not resident.
        self.text.reserve(len.min(MAX_RESERVED_BYTES));
    }

    fn key_value(&mut self, kv: KeyValueRef<'_>) {
        if !self.style.value_only {
            text(&mut self.text, self.style, kv.key);
        }
        text(&mut self.text, self.style, kv.value);
    }
}

/// The output of `get`.
pub fn get(out: &mut Vec<u8>, style: Style, r: &pb::RangeResponse) {
    for kv in &r.kvs {
        key_value(out, style, kv);
    }
}

/// The output of `put`.
pub fn put(out: &mut Vec<u8>, style: Style, r: &pb::PutResponse) {
    line!(out, "OK");
    if let Some(kv) = &r.prev_kv {
        key_value(out, style, kv);
    }
}

/// The output of `del`.
pub fn del(out: &mut Vec<u8>, style: Style, r: &pb::DeleteRangeResponse) {
    line!(out, "{}", r.deleted);
    for kv in &r.prev_kvs {
        key_value(out, style, kv);
    }
}

/// The output of `txn`: its result, followed by the output of each operation.
pub fn txn(out: &mut Vec<u8>, style: Style, r: &pb::TxnResponse) {
    line!(out, "{}", if r.succeeded { "SUCCESS" } else { "FAILURE" });
    for op in &r.responses {
        line!(out, "");
        match &op.response {
            Some(Response::ResponseRange(r)) => get(out, style, r),
            Some(Response::ResponsePut(r)) => put(out, style, r),
            Some(Response::ResponseDeleteRange(r)) => del(out, style, r),
            // etcdctl has no syntax for nested transactions, so responses do not contain any.
            Some(Response::ResponseTxn(_)) | None => line!(out, "unexpected response "),
        }
    }
}

/// The output of `watch` for one response.
pub fn watch(out: &mut Vec<u8>, style: Style, r: &WatchView<'_>) {
    for Event { r#type, kv, prev_kv } in r.events {
        line!(out, "{}", event_type(*r#type));
        if let Some(kv) = prev_kv {
            key_value(out, style, kv);
        }
        key_value(out, style, kv.as_ref().unwrap_or(&KeyValue::default()));
    }
}

/// The output of `lease grant`.
pub fn lease_grant(out: &mut Vec<u8>, r: &pb::LeaseGrantResponse) {
    line!(out, "lease {} granted with TTL({}s)", lease_id(r.id), r.ttl);
}

/// The output of `lease revoke`.
pub fn lease_revoke(out: &mut Vec<u8>, id: i64) {
    line!(out, "lease {} revoked", lease_id(id));
}

/// The output of `lease keep-alive` for one response.
pub fn lease_keep_alive(out: &mut Vec<u8>, r: &pb::LeaseKeepAliveResponse) {
    line!(out, "lease {} keepalived with TTL({})", lease_id(r.id), r.ttl);
}

/// The output of `lease timetolive`. `keys`: whether the attached keys were requested; they are then listed even if
/// there are none.
pub fn lease_time_to_live(out: &mut Vec<u8>, r: &pb::LeaseTimeToLiveResponse, keys: bool) {
    let id = lease_id(r.id);
    if r.granted_ttl == 0 && r.ttl == -1 {
        line!(out, "lease {id} already expired");
        return;
    }
    let _ = write!(out, "lease {id} granted with TTL({}s), remaining({}s)", r.granted_ttl, r.ttl);
    if keys {
        out.extend_from_slice(b", attached keys([");
        for (i, key) in r.keys.iter().enumerate() {
            if i > 0 {
                out.push(b' ');
            }
            out.extend_from_slice(key);
        }
        out.extend_from_slice(b"])");
    }
    out.push(b'\n');
}

/// The output of `lease list`.
pub fn lease_leases(out: &mut Vec<u8>, r: &pb::LeaseLeasesResponse) {
    line!(out, "found {} leases", r.leases.len());
    for lease in &r.leases {
        line!(out, "{}", lease_id(lease.id));
    }
}
