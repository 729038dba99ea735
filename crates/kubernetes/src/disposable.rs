//! Defines which deleted objects are dropped first when the history is too large: Events, and pods that a built-in
//! controller replaces automatically.
//!
//! **This rule is part of the stored format.** A history records only up to which revision it was applied, and readers apply
//! it again to know what may be missing. So it shares no code with the decoders, which follow Kubernetes. Another prefix or
//! encoding needs a new version of the format.

/// Every object with this prefix is disposable.
pub const EVENTS: &[u8] = b"/registry/events/";
/// For objects with this prefix, the value determines whether they are disposable.
pub const PODS: &[u8] = b"/registry/pods/";
/// The API versions of ReplicaSet, DaemonSet and StatefulSet, and of Job.
const CONTROLLERS: [&[u8]; 2] = [b"apps/v1", b"batch/v1"];

/// Whether this is a version of a disposable object. A pod that is not stored as plain protobuf is never disposable.
pub fn is_disposable(key: &[u8], value: &[u8]) -> bool {
    key.starts_with(EVENTS) || key.starts_with(PODS) && has_controller(value)
}

fn has_controller(value: &[u8]) -> bool {
    const OBJECT: u64 = 2;
    const METADATA: u64 = 1;
    const OWNER: u64 = 13;
    const API_VERSION: u64 = 5;
    const IS_CONTROLLER: u64 = 6;
    let object = value.strip_prefix(b"k8s\0").and_then(|envelope| nested(envelope, OBJECT).next());
    let metadata = object.and_then(|object| nested(object, METADATA).next());
    nested(metadata.unwrap_or_default(), OWNER).any(|owner| {
        fields(owner).any(|field| field == (IS_CONTROLLER, Field::Varint(1)))
            && nested(owner, API_VERSION).any(|version| CONTROLLERS.contains(&version))
    })
}

fn nested(message: &[u8], wanted: u64) -> impl Iterator<Item = &[u8]> {
    fields(message).filter_map(move |field| match field {
        (number, Field::Bytes(bytes)) if number == wanted => Some(bytes),
        _ => None,
    })
}

#[derive(PartialEq, Eq)]
enum Field<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
}

/// The numbers and values of a message's fields, up to the first that is of another type or malformed.
fn fields(mut rest: &[u8]) -> impl Iterator<Item = (u64, Field<'_>)> {
    std::iter::from_fn(move || {
        let (tag, number) = (varint(&mut rest)?, varint(&mut rest)?);
        match tag & 7 {
            0 => Some((tag >> 3, Field::Varint(number))),
            2 => Some((tag >> 3, Field::Bytes(rest.split_off(..usize::try_from(number).ok()?)?))),
            _ => None,
        }
    })
}

fn varint(rest: &mut &[u8]) -> Option<u64> {
    let last = rest.iter().take(10).position(|byte| *byte < 0x80)?;
    Some(rest.split_off(..=last)?.iter().rfold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_built_in_controller_makes_a_pod_disposable() {
        let field = |tag: u8, bytes: &[u8]| [&[tag, bytes.len() as u8], bytes].concat();
        let pod = |version: &str, controls: u8| {
            let owner = [field(0x2a, version.as_bytes()), vec![0x30, controls]].concat();
            [b"k8s\0".to_vec(), field(0x12, &field(0x0a, &field(0x6a, &owner)))].concat()
        };
        assert!(has_controller(&pod("apps/v1", 1)) && has_controller(&pod("batch/v1", 1)));
        assert!(!has_controller(&pod("apps/v1", 0)) && !has_controller(&pod("example.com/v1", 1)));
        let whole = pod("apps/v1", 1);
        assert!((0..whole.len()).all(|cut| !has_controller(&whole[..cut])));

        // Stored histories were thinned below this prefix and in this encoding only.
        assert!(is_disposable(b"/registry/pods/a/b", &whole) && !is_disposable(b"/kubernetes.io/pods/a/b", &whole));
        assert!(!has_controller(br#"{"metadata":{"ownerReferences":[{"apiVersion":"apps/v1","controller":true}]}}"#));
        assert!(has_controller(&[&whole[..4], b"\x0a\x82\x01", &[0; 130], &whole[4..]].concat()));
    }
}
