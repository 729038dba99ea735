//! The version that a member reports to clients and peers.

/// The etcd release whose behaviour this server reproduces.
pub const ETCD: &str = "3.7.3";
