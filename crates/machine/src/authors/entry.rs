//! The author of a log entry, as an encoded `dolmen.v1.Author`.

use std::borrow::Cow;

use bytes::Bytes;
use dolmen_proto::dolmen::v1::Author;
use dolmen_proto::etcdserverpb::request_op::Request;
use dolmen_proto::etcdserverpb::{InternalRaftRequest, TxnRequest};
use dolmen_proto::fields::Value;
use prost::Message;

/// `InternalRaftRequest.author` for the revocation of an expired lease: an encoded `Author` in which only `cause` is
/// set.
pub const LEASE_EXPIRY: &[u8] = b"\x22\x0clease expiry";

/// Maximum length of a user or certificate name, in bytes; longer names are truncated.
const MAX_NAME: usize = 128;
/// Maximum length of `InternalRaftRequest.author`, in bytes; a longer one is ignored.
const MAX_FIELD: usize = 512;
/// Each transaction of an undo run writes this key, followed by the run's id: `docs/internals/formats/undo-journal.md`.
const UNDO_JOURNAL: &[u8] = b"dolmen/undo/";

// Fields of `Author`.
const USER: u64 = 1;
const CAUSE: u64 = 4;
const UNDO_RUN: u64 = 5;

/// `InternalRaftRequest.author` for the requests of a connection.
pub fn of_connection(address: String, certificate: &str) -> Bytes {
    Author { address, certificate: short_name(certificate).into_owned(), ..Author::default() }.encode_to_vec().into()
}

/// A name of bounded length. An ellipsis shows that it was truncated.
pub fn short_name(name: &str) -> Cow<'_, str> {
    if name.len() <= MAX_NAME {
        return name.into();
    }
    let end = (0..=MAX_NAME).rfind(|end| name.is_char_boundary(*end)).unwrap_or(0);
    format!("{}...", &name[..end]).into()
}

/// Replaces the content of `out` with the author of a request; with nothing if it is unknown.
pub(crate) fn encode(request: &InternalRaftRequest, out: &mut Vec<u8>) {
    out.clear();
    if request.author.len() <= MAX_FIELD {
        out.extend_from_slice(&request.author);
    }
    if request.lease_revoke.is_some() {
        // Leaders revoke expired leases as root. In entries of etcd, that looks the same as a request of root.
        if out.is_empty() || out == LEASE_EXPIRY {
            return;
        }
        Value::Bytes(b"lease revocation").put(CAUSE, out);
    } else if let Some(run) = request.txn.as_ref().and_then(undo_run) {
        Value::Bytes(b"undo").put(CAUSE, out);
        Value::Varint(run).put(UNDO_RUN, out);
    }
    if let Some(header) = request.header.as_ref().filter(|header| !header.username.is_empty()) {
        Value::Bytes(short_name(&header.username).as_bytes()).put(USER, out);
    }
}

fn undo_run(txn: &TxnRequest) -> Option<u64> {
    let id = txn.success.iter().find_map(|op| match &op.request {
        Some(Request::RequestPut(put)) => put.key.strip_prefix(UNDO_JOURNAL),
        _ => None,
    })?;
    let writes_only_on_success = txn.failure.iter().all(|op| matches!(op.request, Some(Request::RequestRange(_))));
    str::from_utf8(id).ok()?.parse().ok().filter(|_| writes_only_on_success)
}
