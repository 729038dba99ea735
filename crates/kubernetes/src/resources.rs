//! Resource names as they appear in keys.

pub const BINDINGS: &str = "clusterrolebindings";
pub const CLAIMS: &str = "persistentvolumeclaims";
pub const CRDS: &str = "apiextensions.k8s.io/customresourcedefinitions";
pub const ENDPOINTS: &str = "services/endpoints";
pub const NAMESPACES: &str = "namespaces";
pub const NODES: &str = "minions";
pub const SERVICES: &str = "services/specs";
pub const VOLUMES: &str = "persistentvolumes";
