//! The interface to what only the process around the edge knows.

use dolmen_proto::dolmen::v1::{DescribeResponse, PeerLink};
use dolmen_types::MemberId;

/// The member's settings, machine and connections.
pub trait Host: Send + Sync {
    /// May wait for a disk. The header and the times are left to the caller.
    fn describe(&self) -> DescribeResponse;

    /// The state of the connection to another member. Returns at once.
    fn link(&self, peer: MemberId) -> PeerLink;
}
