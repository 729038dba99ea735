//! Why a member's writes make no progress.

/// The cause of a stall, as far as the member can tell. The texts avoid the word "disk", by which released tools recognize a
/// full one among a member's errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stall {
    #[error(
        "dolmen: writes are stalled: this member's write-ahead log does not finish syncing; check its storage device"
    )]
    Log,
    #[error("dolmen: writes are stalled: this member cannot read or write its store in time; check its storage device")]
    Store,
    #[error("dolmen: writes are stalled: this member is still applying a large request or a snapshot")]
    Apply,
    #[error(
        "dolmen: writes are stalled: no quorum commits them; check the storage of the other members, and the network"
    )]
    Commit,
}

impl Stall {
    /// Whether the member's own storage is the cause, so that other members can do better.
    pub fn is_local(self) -> bool {
        matches!(self, Self::Log | Self::Store)
    }
}
