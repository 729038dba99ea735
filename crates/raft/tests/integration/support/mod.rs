//! A simulated group, and the interpreters of etcd's scripts.

#![allow(clippy::disallowed_methods, reason = "the scripts are real files")]

pub mod changes;
pub mod cluster;
pub mod corpus;
pub mod datadriven;
pub mod interaction;
pub mod quorums;
