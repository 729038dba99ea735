//! Finds the deletion mark: the `deletionTimestamp` that the API server sets when an object's deletion begins.

use dolmen_proto::fields::{Fields, Value};

use super::{decompress, protobuf, self_describing};

const NAME: &str = "deletionTimestamp";
/// The numbers of the fields that lead from the protobuf envelope to `deletionTimestamp`: the object, its metadata, the
/// time.
const PATH: [u64; 3] = [2, 1, 9];

/// Whether a stored value is an object that is marked for deletion. The `deletionTimestamp` of an encrypted object
/// cannot be seen.
///
/// JSON and CBOR values are decoded only if they contain the text `deletionTimestamp`.
pub fn is_terminating(value: &[u8]) -> bool {
    let Some(plain) = decompress(value) else { return false };
    if let Some(envelope) = plain.strip_prefix(protobuf::MAGIC) {
        return PATH.into_iter().try_fold(envelope, nested).is_some_and(|time| !time.is_empty());
    }
    memchr::memmem::find(&plain, NAME.as_bytes()).is_some()
        && self_describing(&plain).is_some_and(|object| !object["metadata"][NAME].is_null())
}

fn nested(message: &[u8], wanted: u64) -> Option<&[u8]> {
    Fields(message).flatten().find_map(|field| match field {
        (number, Value::Bytes(bytes)) if number == wanted => Some(bytes),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_is_found_in_protobuf_json_and_cbor() {
        // A Pod whose metadata has a name, and in the first case a time in field 9.
        assert!(is_terminating(b"k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x09\x0a\x07\x0a\x01a\x4a\x02\x08\x05"));
        assert!(!is_terminating(b"k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x05\x0a\x03\x0a\x01a"));
        assert!(is_terminating(br#"{"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}"#));
        assert!(is_terminating(b"\xd9\xd9\xf7\xa1\x68metadata\xa1\x71deletionTimestamp\x742026-01-01T00:00:00Z"));
        for other in [&br#"{"metadata": {"deletionTimestamp": null}}"#[..], b"7", b"k8s:enc:aescbc:v1:key1:", b""] {
            assert!(!is_terminating(other));
        }
    }
}
