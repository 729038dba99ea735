//! Classifies writes: those that Kubernetes needs to stay up and to recover, and those that add data.

use dolmen_kubernetes::{COMPACTION_KEY, is_api_server_key, is_encrypted, is_lease, is_plain_object, is_terminating};

/// By how many bytes an update may grow an object: enough for a condition or a finalizer, with its `managedFields`.
const MAX_UPDATE_GROWTH: usize = 1024;
/// Maximum size of a value whose write counts as [`Kind::Heartbeat`]. A Kubernetes Lease has about 500 bytes.
const MAX_HEARTBEAT_BYTES: usize = 4096;

/// What a write is for, from the least important to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It creates a key, makes a value larger, or has several puts.
    Growth,
    /// It does not enlarge the value, or enlarges a Kubernetes object only slightly, as scaling a Deployment does.
    Update,
    /// An update of an object with a `deletionTimestamp`: it sets that field, or removes a finalizer. Encrypted objects
    /// cannot be inspected, so any of them may have the field.
    Deletion,
    /// It grants a lease, renews a Lease, or announces a compaction.
    Heartbeat,
}

impl Kind {
    /// The kind of a request with a single put. `previous`: the length of the key's value, if it exists.
    pub fn of(key: &[u8], value: &[u8], previous: Option<usize>) -> Self {
        let is_small = value.len() <= MAX_HEARTBEAT_BYTES;
        let is_of_server = is_small && is_api_server_key(key);
        match previous.map(|previous| value.len().saturating_sub(previous)) {
            None if is_small && key == COMPACTION_KEY => Self::Heartbeat,
            None if is_of_server => Self::Update,
            Some(_) if is_of_server || is_small && is_lease(key) => Self::Heartbeat,
            Some(..=MAX_UPDATE_GROWTH) if is_encrypted(value) || is_terminating(value) => Self::Deletion,
            Some(..=MAX_UPDATE_GROWTH) if is_plain_object(value) => Self::Update,
            Some(0) => Self::Update,
            _ => Self::Growth,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_classified_by_its_key_and_its_change() {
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
            (map, b"\xd9\xd9\xf7\xa1\x68metadata\xa1\x71deletionTimestamp\x642026", Some(9), Kind::Deletion),
            (map, b"\xd9\xd9\xf7\xa1\x68metadata\xa0", Some(9), Kind::Update),
        ];
        for (row, (key, value, previous, kind)) in table.iter().enumerate() {
            assert_eq!(Kind::of(key.as_bytes(), value, *previous), *kind, "row {row}");
        }
    }
}
