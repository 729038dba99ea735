//! The node: owns raft, the WAL and the state machine, and carries out what raft decides.
//!
//! Start with [`node`]: one loop with a closed list of inputs ([`Input`]) that returns its effects as values. Around it are
//! [`start`] (from files to a running node), [`driver`] (the node on real threads), [`request`] (requests and replies),
//! [`peers`] (the interface to other members) and [`shared`] (state that other threads may read).
//!
//! ```text
//!  callers ── Submission ──┐                         ┌─> replies, one batch per runtime
//!  peers ──── Message ─────┤                         ├─> messages to peers
//!  clock ──── Tick ────────┼─> step ... ─> advance ──┼─> WAL jobs ──> wal thread ──┐
//!  disks ──── WalDone ─────┤                         ├─> store jobs ─> store thread ┤
//!             StoreDone ───┘                         └─> status, members, metrics   │
//!                 ^──────────────────────────────────────────────────────────────────┘
//! ```

#![forbid(unsafe_code)]

pub mod alone;
mod chain_points;
mod disk_space;
pub mod driver;
mod fair_queue;
pub mod first_start;
mod history;
mod identity;
mod inbox;
pub mod metrics;
pub mod node;
pub mod peers;
mod reads;
mod removals;
pub mod request;
pub mod shared;
pub mod stall;
mod start;
pub mod wal_steps;

pub use chain_points::ChainPoint;
pub use disk_space::{DiskSpace, PeerSpace};
pub use dolmen_lease::TimeToLive;
pub use dolmen_machine::{
    ApplyError, Backfill, Member, Membership, Past, ReceivedSnapshot, Response, Shrink, Timeline, TimelineId,
};
pub use dolmen_raft::{Level as LogLevel, LogSink};
pub use dolmen_revlog::Builder as StoreBuilder;
pub use driver::{DiskFailure, Running, is_urgent_thread, spawn};
pub use history::HistoryJob;
pub use identity::{cluster_id, member_id};
pub use metrics::Metrics;
pub use node::{
    Config, DeferrableInputs, Effects, Input, LOG_BYTES, LOG_DISK_BYTES, LogJob, LogRead, Node, Output, RecordJob,
    RecordRead, StopReason, WalJob,
};
pub use peers::{NoStreams, PeerAddress, PeerReceiver, PeerSender, RaftSink};
pub use request::{ProposeKind, Reply, ReplyAddress, Request, RequestError, Sender, Sink, Submission};
pub use shared::{Agreement, Handle, Shared, SlowApply, Status};
pub use stall::Stall;
pub use start::{
    BALLAST_BYTES, Bootstrap, Identity, Layout, StartError, StartOptions, Started, identity, is_initialized, start,
};
