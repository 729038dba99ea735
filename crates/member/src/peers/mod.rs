//! Requests to the peer ports of other members, outside raft.

pub mod auth;
pub mod requests;
pub mod to_leader;

use std::time::Duration;

/// Time limit for connecting to a peer.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for a response of another member, and for a leadership transfer.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
