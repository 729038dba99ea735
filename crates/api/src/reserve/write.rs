//! Tells the writes that Kubernetes needs to stay up and to recover from those that add data.

use bytes::Bytes;
use dolmen_types::kubernetes::COMPACTION_KEY;
use prost::Message;

/// By how many bytes an update may grow an object: enough for a condition or a finalizer, with its `managedFields`.
const MAX_UPDATE_GROWTH: usize = 1024;
/// A Lease has some 500 bytes.
const MAX_HEARTBEAT_BYTES: usize = 4096;

/// What a write is for, from the least important to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It creates a key, makes a value larger, or has several puts.
    Growth,
    /// It does not lengthen a value, or an object only a little, as scaling a Deployment does.
    Update,
    /// An update of an object with a `deletionTimestamp`: it sets that, or removes a finalizer. Any encrypted object
    /// may have one.
    Deletion,
    /// It grants a lease, renews a Lease, or announces a compaction.
    Heartbeat,
}

impl Kind {
    /// The kind of a request with a single put. `previous`: the length of the key's value, if it exists.
    pub fn of(key: &[u8], value: &[u8], previous: Option<usize>) -> Self {
        // From the end, because the API server's prefix may have any number of parts.
        let part = |from_end| key.rsplit(|byte| *byte == b'/').nth(from_end);
        let is_small = value.len() <= MAX_HEARTBEAT_BYTES;
        let is_of_server = is_small
            && (key.ends_with(COMPACTION_KEY) || matches!(part(1), Some(b"masterleases" | b"peerserverleases")));
        match previous.map(|previous| value.len().saturating_sub(previous)) {
            None if is_small && key == COMPACTION_KEY => Self::Heartbeat,
            None if is_of_server => Self::Update,
            Some(_) if is_of_server || is_small && part(2) == Some(b"leases") => Self::Heartbeat,
            Some(..=MAX_UPDATE_GROWTH) if value.starts_with(b"k8s:enc:") || is_being_deleted(value) => Self::Deletion,
            Some(..=MAX_UPDATE_GROWTH) if value.starts_with(b"k8s\0") || value.starts_with(br#"{"apiVersion""#) => {
                Self::Update
            }
            Some(0) => Self::Update,
            _ => Self::Growth,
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
        let object = b"k8s\0".repeat(257);
        let table: &[(&str, &[u8], Option<usize>, Kind)] = &[
            ("compact_rev_key", b"7", None, Kind::Heartbeat),
            ("/tenant/masterleases/10.0.0.1", b"x", None, Kind::Update),
            ("/tenant/masterleases/10.0.0.1", b"xx", Some(1), Kind::Heartbeat),
            ("/k8s/prod/leases/kube-system/scheduler", b"xx", Some(1), Kind::Heartbeat),
            ("blue/compact_rev_key", b"10", Some(1), Kind::Heartbeat),
            (lease, b"k8s:enc:x", Some(9), Kind::Heartbeat),
            (lease, b"x", None, Kind::Growth),
            (lease, &[0; 5000], Some(5000), Kind::Update),
            (map, b"xx", Some(1), Kind::Growth),
            (map, &object, Some(4), Kind::Update),
            (map, &object, Some(3), Kind::Growth),
            (map, b"k8s:enc:x", Some(9), Kind::Deletion),
            (map, b"k8s\0\x12\x06\x0a\x04\x4a\x02\x08\x01", Some(9), Kind::Deletion),
            (map, b"k8s\0\x12\x06\x0a\x04\x42\x02\x08\x01", Some(9), Kind::Update),
            (map, b"k8s\0\x12\xff", Some(9), Kind::Update),
            (map, br#"{"metadata":{"deletionTimestamp":"2026"}}"#, Some(9), Kind::Deletion),
            (map, br#"{"metadata":{"deletionTimestamp":"2026"}}"#, None, Kind::Growth),
            (map, br#"{"apiVersion":"{\"deletionTimestamp\":\"2026\"}"}"#, Some(9), Kind::Update),
        ];
        for (row, (key, value, previous, kind)) in table.iter().enumerate() {
            assert_eq!(Kind::of(key.as_bytes(), value, *previous), *kind, "row {row}");
        }
    }
}
