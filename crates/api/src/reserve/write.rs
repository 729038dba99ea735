//! Tells the writes that Kubernetes needs to stay up and to recover from those that add data.

use bytes::Bytes;
use dolmen_types::kubernetes::{COMPACTION_KEY, ObjectKey};
use prost::Message;

/// By how many bytes an update may grow a value: enough for a condition or a finalizer, with its `managedFields`.
const MAX_UPDATE_GROWTH: usize = 1024;
/// A Lease has some 500 bytes.
const MAX_HEARTBEAT_BYTES: usize = 4096;

/// What a write is for, from the least important to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It creates a key, makes a value much larger, or has several puts.
    Growth,
    /// It replaces a value by one of about the same size, as scaling a Deployment does.
    Update,
    /// An update that may be a `Deletion`.
    Encrypted,
    /// An update of an object with a `deletionTimestamp`: it sets that, or removes a finalizer.
    Deletion,
    /// It grants a lease, renews a Lease, or announces a compaction.
    Heartbeat,
}

impl Kind {
    /// The kind of a request with a single put. `previous`: the length of the key's value, if it exists.
    pub fn of(key: &[u8], value: &[u8], previous: Option<usize>) -> Self {
        let is_heartbeat = match ObjectKey::parse_prefixed(key).map(|(_, object)| object.resource) {
            Some(b"leases") => previous.is_some(),
            Some(b"masterleases" | b"peerserverleases") => true,
            _ => key == COMPACTION_KEY,
        };
        if is_heartbeat && value.len() <= MAX_HEARTBEAT_BYTES {
            Self::Heartbeat
        } else if previous.is_none_or(|previous| value.len() > previous + MAX_UPDATE_GROWTH) {
            Self::Growth
        } else if value.starts_with(b"k8s:enc:") {
            Self::Encrypted
        } else if is_being_deleted(value) {
            Self::Deletion
        } else {
            Self::Update
        }
    }
}

/// Kubernetes' `runtime.Unknown`. Like the next two, it has only the field that leads to the timestamp.
#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = "2")]
    raw: Option<Object>,
}

#[derive(Message)]
struct Object {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
}

#[derive(Message)]
struct Metadata {
    #[prost(bytes = "bytes", optional, tag = "9")]
    deletion_timestamp: Option<Bytes>,
}

fn is_being_deleted(value: &[u8]) -> bool {
    match value.strip_prefix(b"k8s\0") {
        Some(rest) => Envelope::decode(rest).ok().and_then(|it| it.raw?.metadata?.deletion_timestamp).is_some(),
        // Custom resources are compact JSON. Inside a string, the quotes would be escaped.
        None => str::from_utf8(value).is_ok_and(|json| json.contains(r#""deletionTimestamp":""#)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_known_by_its_key_and_by_what_it_changes() {
        let (lease, map) = ("/registry/leases/kube-node-lease/n", "/registry/configmaps/leases/a");
        let table: &[(&str, &[u8], Option<usize>, Kind)] = &[
            ("compact_rev_key", b"7", None, Kind::Heartbeat),
            ("/tenant/masterleases/10.0.0.1", b"x", None, Kind::Heartbeat),
            (lease, b"k8s:enc:x", Some(9), Kind::Heartbeat),
            (lease, b"x", None, Kind::Growth),
            (lease, &[0; 5000], Some(5000), Kind::Update),
            (map, &[0; 1025], Some(1), Kind::Update),
            (map, &[0; 1026], Some(1), Kind::Growth),
            (map, b"k8s:enc:x", Some(9), Kind::Encrypted),
            (map, b"k8s\0\x12\x06\x0a\x04\x4a\x02\x08\x01", Some(9), Kind::Deletion),
            (map, b"k8s\0\x12\x06\x0a\x04\x42\x02\x08\x01", Some(9), Kind::Update),
            (map, b"k8s\0\x12\xff", Some(9), Kind::Update),
            (map, br#"{"metadata":{"deletionTimestamp":"2026"}}"#, Some(9), Kind::Deletion),
            (map, br#"{"metadata":{"deletionTimestamp":"2026"}}"#, None, Kind::Growth),
            (map, br#"{"note":"{\"deletionTimestamp\":\"2026\"}"}"#, Some(9), Kind::Update),
        ];
        for (row, (key, value, previous, kind)) in table.iter().enumerate() {
            assert_eq!(Kind::of(key.as_bytes(), value, *previous), *kind, "row {row}");
        }
    }
}
