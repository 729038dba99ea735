//! Why a member's writes make no progress.

use dolmen_types::conditions::{Reason, WRITES_STALLED};

/// The cause of a stall, as far as the member can tell. The texts avoid the word "disk", by which released tools recognize a
/// full one among a member's errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stall {
    #[error("{WRITES_STALLED}: this member's write-ahead log does not finish syncing; check its storage device")]
    Log,
    #[error("{WRITES_STALLED}: this member cannot read or write its store in time; check its storage device")]
    Store,
    #[error("{WRITES_STALLED}: this member is still applying a large request or a snapshot")]
    Apply,
    #[error("{WRITES_STALLED}: no quorum commits them; check the storage of the other members, and the network")]
    Commit,
}

impl Stall {
    /// The corresponding reason of a condition.
    pub fn reason(self) -> Reason {
        match self {
            Self::Log => Reason::Log,
            Self::Store => Reason::Store,
            Self::Apply => Reason::Apply,
            Self::Commit => Reason::Commit,
        }
    }

    /// Whether the member's own storage is the cause, so that other members can do better.
    pub fn is_local(self) -> bool {
        matches!(self, Self::Log | Self::Store)
    }
}
