//! Parses keys written by Kubernetes, without knowledge of its types.
//!
//! ```text
//! /registry/<resource>/<namespace>/<name>            built-in resources
//! /registry/<resource>/<name>                        without a namespace
//! /registry/<group>/<resource>/<namespace>/<name>    custom resources, whose group has a dot; and services
//! /registry/<group>/<resource>/<name>
//! ```

/// The key that an API server writes before each compaction.
pub const COMPACTION_KEY: &[u8] = b"compact_rev_key";

/// The resource type and namespace of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectKey<'a> {
    /// `pods`, `services/specs`, `example.org/widgets`.
    pub resource: &'a [u8],
    /// `None` for objects without a namespace. A namespace belongs to itself.
    pub namespace: Option<&'a [u8]>,
}

impl<'a> ObjectKey<'a> {
    /// Parses the part after the API server's `--etcd-prefix` and its slash: `pods/default/web`. `None` when it is not
    /// an object.
    pub fn parse(key: &'a [u8]) -> Option<Self> {
        let (first, rest) = split(key)?;
        let (resource, rest) = if first.contains(&b'.') || first == b"services" {
            let (second, rest) = split(rest)?;
            (&key[..first.len() + 1 + second.len()], rest)
        } else {
            (first, rest)
        };
        let namespace = match split(rest) {
            Some((namespace, _)) => Some(namespace),
            None => (resource == b"namespaces").then_some(rest),
        };
        Some(Self { resource, namespace })
    }

    /// Parses a whole key whose first path segment is the API server's prefix, whatever its name. Also returns that
    /// prefix, with both slashes.
    pub fn parse_prefixed(key: &'a [u8]) -> Option<(&'a [u8], Self)> {
        let (name, rest) = split(key.strip_prefix(b"/")?)?;
        Some((&key[..name.len() + 2], Self::parse(rest)?))
    }
}

/// Whether the key is that of a Lease, below any prefix.
pub fn is_lease(key: &[u8]) -> bool {
    part_from_end(key, 2) == Some(b"leases")
}

/// Whether an API server writes the key to announce itself or a compaction, below any prefix.
pub fn is_api_server_key(key: &[u8]) -> bool {
    key.ends_with(COMPACTION_KEY) || matches!(part_from_end(key, 1), Some(b"masterleases" | b"peerserverleases"))
}

/// Counts from the end, because the API server's prefix may have any number of path segments.
fn part_from_end(key: &[u8], at: usize) -> Option<&[u8]> {
    key.rsplit(|byte| *byte == b'/').nth(at)
}

/// The parts before and after the first slash.
fn split(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = key.iter().position(|byte| *byte == b'/')?;
    Some((&key[..at], &key[at + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As written by a real API server.
    const KEYS: &[(&str, &str, Option<&str>)] = &[
        ("pods/default/web-0", "pods", Some("default")),
        ("namespaces/kube-system", "namespaces", Some("kube-system")),
        ("services/specs/default/kubernetes", "services/specs", Some("default")),
        ("services/endpoints/default/kubernetes", "services/endpoints", Some("default")),
        ("events/default/web-0.18a2c6c1d3f0b7e5", "events", Some("default")),
        ("secrets/pods/token", "secrets", Some("pods")),
        ("minions/node-1.example.org", "minions", None),
        ("clusterroles/system:controller:job-controller", "clusterroles", None),
        ("priorityclasses/system-node-critical", "priorityclasses", None),
        ("ranges/serviceips", "ranges", None),
        ("apiregistration.k8s.io/apiservices/v1.apps", "apiregistration.k8s.io/apiservices", None),
        (
            "apiextensions.k8s.io/customresourcedefinitions/widgets.example.org",
            "apiextensions.k8s.io/customresourcedefinitions",
            None,
        ),
        ("example.org/widgets/default/w", "example.org/widgets", Some("default")),
        ("example.org/planets/earth", "example.org/planets", None),
    ];

    #[test]
    fn resource_and_namespace_are_parsed_from_keys() {
        for (key, resource, namespace) in KEYS {
            let expected = ObjectKey { resource: resource.as_bytes(), namespace: namespace.map(str::as_bytes) };
            assert_eq!(ObjectKey::parse(key.as_bytes()), Some(expected), "{key}");
        }
        for key in ["", "health", "services/specs", "example.org/widgets"] {
            assert_eq!(ObjectKey::parse(key.as_bytes()), None, "{key}");
        }
    }
}
