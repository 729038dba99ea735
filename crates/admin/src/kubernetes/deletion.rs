//! Finds the mark that the API server puts on an object when its deletion begins.

use prost::Message;

use super::{Decoded, decode, protobuf};

#[derive(Message)]
struct Envelope {
    #[prost(message, tag = "2")]
    object: Option<Object>,
}

#[derive(Message)]
struct Object {
    #[prost(message, tag = "1")]
    metadata: Option<Metadata>,
}

#[derive(Message)]
struct Metadata {
    #[prost(message, tag = "9")]
    deletion_timestamp: Option<()>,
}

/// Whether a stored value is an object that is marked for deletion. The mark of an encrypted object cannot be seen.
///
/// Protobuf without the mark, which is most of a cluster, is recognized without decoding the object.
pub fn is_terminating(value: &[u8]) -> bool {
    let envelope = value.strip_prefix(protobuf::MAGIC).and_then(|envelope| Envelope::decode(envelope).ok());
    if envelope.and_then(|it| it.object?.metadata).is_some_and(|metadata| metadata.deletion_timestamp.is_none()) {
        return false;
    }
    matches!(decode(value), Decoded::Object(json) if !json["metadata"]["deletionTimestamp"].is_null())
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
