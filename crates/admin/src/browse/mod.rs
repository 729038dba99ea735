//! Reads and edits a cluster in bounded pieces, for the console. Uses `dolmen.v1` where a member has it, and etcd's API
//! otherwise.

pub mod access;
pub mod edit;
pub mod leases;
pub mod members;
pub mod pager;
pub mod pages;
pub mod samples;
pub mod search;
pub mod transfer;
pub mod tree;
pub mod usage;
pub mod versions;
pub mod watchers;

use dolmen_client::{Code, Error, pb};

pub use crate::history::prefix_range;

/// Whether the call failed because the server is etcd, or a Dolmen release that predates the call.
pub fn is_unimplemented(error: &Error) -> bool {
    error.code() == Code::Unimplemented
}

fn revision_of(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
