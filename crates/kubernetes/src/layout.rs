//! The prefixes below which Kubernetes stores its objects.

use bytes::Bytes;

use crate::key::{COMPACTION_KEY, ObjectKey};
use crate::name::Name;

/// The API server's default `--etcd-prefix`.
pub const DEFAULT_PREFIX: &str = "/registry";
/// OpenShift's prefixes for the objects of Kubernetes, and for its own.
const OPENSHIFT: [&str; 2] = ["/kubernetes.io", "/openshift.io"];
/// The well-known values of `--etcd-prefix`.
pub const PREFIXES: [&str; 2] = [DEFAULT_PREFIX, OPENSHIFT[0]];

/// The prefixes below which keys are Kubernetes objects. The default is all well-known ones.
#[derive(Clone, Debug)]
pub struct Layout {
    /// Each ends with a slash.
    roots: Vec<String>,
}

impl Default for Layout {
    fn default() -> Self {
        Self { roots: [DEFAULT_PREFIX, OPENSHIFT[0], OPENSHIFT[1]].map(root).into() }
    }
}

fn root(prefix: &str) -> String {
    format!("{}/", prefix.trim_end_matches('/'))
}

impl Layout {
    /// The layout of an API server with this `--etcd-prefix`; the default if it is empty.
    pub fn of(prefix: &str) -> Self {
        match root(prefix) {
            _ if prefix.is_empty() => Self::default(),
            own if own == root(OPENSHIFT[0]) => Self { roots: OPENSHIFT.map(root).into() },
            // The API server makes a relative prefix absolute.
            own => Self { roots: vec![format!("/{}", own.trim_start_matches('/'))] },
        }
    }

    /// Adds the prefix of another API server in the same store. It may lie below one of the others.
    #[must_use]
    pub fn and(mut self, prefix: &str) -> Self {
        for root in Self::of(prefix).roots {
            if !self.roots.contains(&root) {
                let outer = self.roots.iter().position(|known| root.starts_with(known));
                self.roots.insert(outer.unwrap_or(self.roots.len()), root);
            }
        }
        self
    }

    /// The ranges (start, end) of all objects.
    pub fn ranges(&self) -> Vec<(Bytes, Bytes)> {
        self.roots.iter().cloned().map(range).collect()
    }

    /// The ranges (start, end) of the objects of some resources.
    pub fn ranges_of(&self, resources: &[&str]) -> Vec<(Bytes, Bytes)> {
        let folders = self.roots.iter().flat_map(|root| resources.iter().map(move |it| format!("{root}{it}/")));
        folders.map(range).collect()
    }

    /// `None` if the key is not that of an object.
    pub fn name<'a>(&self, key: &'a [u8]) -> Option<Name<'a>> {
        let (root, rest) = key.split_at(self.roots.iter().find(|root| key.starts_with(root.as_bytes()))?.len());
        let ObjectKey { resource, namespace } = ObjectKey::parse(rest)?;
        let name = rest.rsplit(|byte| *byte == b'/').next()?;
        let root = if root == b"/openshift.io/" { b"/kubernetes.io/" } else { root };
        Some(Name { root, resource: std::str::from_utf8(resource).ok()?, namespace, name })
    }

    /// Whether an API server uses the key internally, so that an old value would mislead it.
    pub fn is_internal(&self, key: &[u8]) -> bool {
        key == COMPACTION_KEY || self.name(key).is_some_and(|name| name.resource == "masterleases")
    }
}

/// The key range of a prefix that ends with `/`. The range ends at `0`, the next byte after `/`.
fn range(folder: String) -> (Bytes, Bytes) {
    let end = format!("{}0", &folder[..folder.len() - 1]);
    (folder.into(), end.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(key: &str) -> Name<'_> {
        Layout::default().name(key.as_bytes()).expect("the key of an object")
    }

    #[test]
    fn a_key_belongs_to_the_innermost_of_several_prefixes() {
        let layout = Layout::default().and("/blue").and("/registry/green").and("/blue");
        assert_eq!(layout.ranges().len(), 5);
        for root in ["/registry/", "/blue/", "/registry/green/"] {
            let key = format!("{root}secrets/shop/a");
            assert_eq!(layout.name(key.as_bytes()).map(|name| name.root), Some(root.as_bytes()));
        }
    }

    #[test]
    fn a_prefix_is_well_known_or_given() {
        let route = name("/openshift.io/routes/shop/web");
        assert_eq!(route.namespace_key(), Some("/kubernetes.io/namespaces/shop".into()));
        assert_eq!(Layout::of("/kubernetes.io/").ranges().len(), 2);
        assert_eq!(Layout::default().name(b"/mine/secrets/shop/a"), None);
        for prefix in ["/mine", "/mine/", "mine"] {
            let layout = Layout::of(prefix);
            assert_eq!(layout.name(b"/mine/secrets/shop/a").and_then(|name| name.namespace), Some(&b"shop"[..]));
            assert!(layout.is_internal(b"/mine/masterleases/10.0.0.1") && layout.name(b"/registry/a/b").is_none());
        }
    }
}
