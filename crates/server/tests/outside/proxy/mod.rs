//! `etcd grpc-proxy start` in front of real members. Where a member can answer the same question, its answer is expected.
//!
//! `DOLMEN_PROXY_MEMBER` names another program for the members, such as Go's etcd.

mod calls;
mod failover;
mod memory;
mod namespace;
mod random;
mod setup;
mod watches;
mod wire;
