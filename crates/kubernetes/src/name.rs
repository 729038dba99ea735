//! What a key says about an object without its value.

use bytes::Bytes;

use crate::resources::{BINDINGS, CRDS, ENDPOINTS, NAMESPACES, NODES, SERVICES};

/// The characters of the random suffixes that Kubernetes appends to names.
const SUFFIX_CHARACTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

/// The parts of an object's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name<'a> {
    /// The prefix of the cluster's built-in objects, with its slash.
    pub root: &'a [u8],
    pub resource: &'a str,
    /// A Namespace object is in its own namespace.
    pub namespace: Option<&'a [u8]>,
    pub name: &'a [u8],
}

impl<'a> Name<'a> {
    /// The key of a cluster-scoped object of the same cluster.
    pub fn global(&self, resource: &str, name: &[u8]) -> Bytes {
        [self.root, resource.as_bytes(), b"/", name].concat().into()
    }

    /// The key of an object in the same namespace.
    pub fn sibling(&self, resource: &str, name: &[u8]) -> Bytes {
        self.global(resource, &[self.namespace.unwrap_or_default(), b"/", name].concat())
    }

    /// The key of the Namespace that contains the object.
    pub fn namespace_key(&self) -> Option<Bytes> {
        self.namespace.filter(|_| self.resource != NAMESPACES).map(|namespace| self.global(NAMESPACES, namespace))
    }

    /// The key of the CustomResourceDefinition of a custom resource.
    pub fn crd_key(&self) -> Option<Bytes> {
        let (group, plural) = self.resource.split_once('/')?;
        let is_built_in = matches!(group, "services" | "apiextensions.k8s.io" | "apiregistration.k8s.io");
        (!is_built_in).then(|| self.global(CRDS, format!("{plural}.{group}").as_bytes()))
    }

    /// The keys of the object's Namespace and its CustomResourceDefinition, if it has them.
    pub fn containers(&self) -> impl Iterator<Item = Bytes> + use<> {
        self.namespace_key().into_iter().chain(self.crd_key())
    }

    /// For one of Helm's records: its release as `namespace/name`, and the number of the release's revision.
    pub fn helm_record(&self) -> Option<(String, u64)> {
        let rest = self.name.strip_prefix(b"sh.helm.release.v1.")?;
        let (release, number) = std::str::from_utf8(rest).ok()?.rsplit_once(".v")?;
        Some((format!("{}/{release}", String::from_utf8_lossy(self.namespace?)), number.parse().ok()?))
    }

    /// The keys of the controllers from which the object's name may be derived.
    pub fn controllers_by_name(&self) -> Vec<Bytes> {
        match self.generated_by() {
            Some((resources, base)) => resources.iter().map(|resource| self.sibling(resource, base)).collect(),
            None => self.named_after().unwrap_or_else(|| self.possible_controller().into_iter().collect()),
        }
    }

    /// Whether the object is a Namespace or a CRD, whose deletion deletes all objects in it.
    pub fn is_container(&self) -> bool {
        matches!(self.resource, NAMESPACES | CRDS)
    }

    /// Whether the object is the ServiceAccount that every namespace has until it is deleted.
    pub fn is_default_account(&self) -> bool {
        self.resource == "serviceaccounts" && self.name == b"default"
    }

    /// Whether controllers create the object in every active namespace.
    pub fn is_default(&self) -> bool {
        self.is_default_account() || self.resource == "configmaps" && self.name == b"kube-root-ca.crt"
    }

    /// Whether the object grants access or permissions. A ServiceAccount makes the tokens for its UID valid.
    pub fn grants_access(&self) -> bool {
        match self.resource {
            "roles" | "rolebindings" | "clusterroles" | BINDINGS => true,
            "serviceaccounts" => !self.is_default_account(),
            // Bootstrap tokens have `-token` in their names, and by convention so do the tokens of service accounts.
            "secrets" => memchr::memmem::find(self.name, b"-token").is_some(),
            "configmaps" => self.namespace == Some(b"kube-system") && self.name == b"aws-auth",
            // OpenShift resources.
            "groups" | "users" | "useridentities" | "oauth" => true,
            _ => false,
        }
    }

    /// Whether objects of this resource are known never to be the owner of a claim.
    pub fn owns_no_claim(&self) -> bool {
        self.expects_pods() || matches!(self.resource, "deployments" | NAMESPACES)
    }

    /// Whether the object's controller counts the pods that it has requested. If a terminating namespace rejects those
    /// pods, the controller keeps waiting for them until it sees the object deleted.
    pub fn expects_pods(&self) -> bool {
        matches!(self.resource, "replicasets" | "controllers" | "daemonsets" | "jobs")
    }

    /// Whether the objects of this resource have the `kind` of an owner reference. Plurals are guessed.
    pub fn has_kind(&self, kind: &str) -> bool {
        let plural = match self.resource {
            SERVICES => "services",
            NODES => "nodes",
            "controllers" => "replicationcontrollers",
            resource => resource.rsplit('/').next().unwrap_or_default(),
        };
        let kind = kind.to_lowercase();
        plural.strip_prefix(kind.trim_end_matches('y')).is_some_and(|ending| ending.len() <= "ies".len())
    }

    /// For a pod with a generated name: the resources that its controller may have, and the controller's name.
    pub fn generated_by(&self) -> Option<(&'static [&'static str], &'a [u8])> {
        let (base, suffix) = self.split_suffix().filter(|_| self.resource == "pods")?;
        if suffix.len() == 5 && suffix.iter().all(|byte| SUFFIX_CHARACTERS.contains(byte)) {
            return Some((&["replicasets", "daemonsets", "jobs", "controllers"], base));
        }
        suffix.iter().all(u8::is_ascii_digit).then_some((&["statefulsets"], base))
    }

    /// For an object other than a pod whose name may be generated: the possible keys of the owner that it is named
    /// after.
    pub fn named_after(&self) -> Option<Vec<Bytes>> {
        let resources: &[&str] = match self.resource {
            "replicasets" => &["deployments"],
            "controllerrevisions" => &["statefulsets", "daemonsets"],
            "endpointslices" => &[SERVICES],
            "jobs" => &["cronjobs"],
            _ => return None,
        };
        let (base, _) = self.split_suffix().filter(|_| self.may_be_routine())?;
        Some(resources.iter().map(|resource| self.sibling(resource, base)).collect())
    }

    /// Whether the key alone shows that controllers create, change and delete the object in normal operation.
    pub fn is_routine(&self) -> bool {
        let is_random = |suffix: &[u8]| suffix.iter().all(|byte| SUFFIX_CHARACTERS.contains(byte));
        let suffix = self.split_suffix().map(|(_, suffix)| suffix).filter(|suffix| is_random(suffix));
        match self.resource {
            "controllerrevisions" | "events" | "ipaddresses" | "leases" | "masterleases" => true,
            "pods" | "endpointslices" => suffix.is_some_and(|suffix| suffix.len() == 5),
            // The hash of a pod template.
            "replicasets" => suffix.is_some_and(|suffix| suffix.len() >= 5),
            _ => false,
        }
    }

    /// For a name that either a user or a controller may have chosen: the key of the object whose controller would
    /// generate it.
    pub fn possible_controller(&self) -> Option<Bytes> {
        let numbered = self.split_suffix().filter(|(_, suffix)| suffix.iter().all(u8::is_ascii_digit));
        match (self.resource, numbered) {
            _ if self.is_routine() => None,
            (ENDPOINTS, _) => Some(self.sibling(SERVICES, self.name)),
            ("pods", Some((base, _))) => Some(self.sibling("statefulsets", base)),
            // A CronJob appends the minutes since 1970.
            ("jobs", Some((base, minutes))) if minutes.len() == 8 => Some(self.sibling("cronjobs", base)),
            _ => None,
        }
    }

    /// Whether [`Name::is_routine`] holds, or the object has a name that a controller might have chosen.
    pub fn may_be_routine(&self) -> bool {
        self.is_routine() || self.possible_controller().is_some()
    }

    fn split_suffix(&self) -> Option<(&'a [u8], &'a [u8])> {
        let at = self.name.iter().rposition(|byte| *byte == b'-')?;
        Some((&self.name[..at], &self.name[at + 1..]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Layout;

    fn name(key: &str) -> Name<'_> {
        Layout::default().name(key.as_bytes()).expect("the key of an object")
    }

    #[test]
    fn a_key_names_its_definition_and_kind() {
        let policy = name("/registry/example.org/policies/shop/a");
        assert_eq!(policy.crd_key(), Some(format!("/registry/{CRDS}/policies.example.org").into()));
        assert!(policy.has_kind("Policy") && !name("/registry/serviceaccounts/shop/a").has_kind("Service"));
        assert_eq!(name("/registry/services/specs/shop/a").crd_key(), None);
    }

    #[test]
    fn bindings_accounts_and_tokens_grant_access() {
        let grants = |key| name(&format!("/registry/{key}")).grants_access();
        assert_eq!(
            ["rolebindings/a/b", "serviceaccounts/a/ci", "secrets/a/ci-token", "groups/ops"].map(grants),
            [true; 4]
        );
        assert_eq!(["serviceaccounts/a/default", "secrets/a/tls", "configmaps/a/aws-auth"].map(grants), [false; 3]);
    }

    #[test]
    fn only_generated_objects_are_routine() {
        for key in ["pods/a/web-7d4b9c-x2k4z", "replicasets/a/web-7d4b9c", "events/a/b"] {
            assert!(name(&format!("/registry/{key}")).is_routine(), "{key}");
        }
        for key in [
            "pods/a/web-debug",
            "jobs/a/report",
            "replicasets/a/web",
            "endpointslices/a/db-1",
            "example.org/events/a/b",
        ] {
            assert!(!name(&format!("/registry/{key}")).may_be_routine(), "{key}");
        }
    }
}
