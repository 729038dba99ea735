//! Leases: how long each one lasts, and which keys are deleted with it.
//!
//! A **lease** is granted for a **TTL** in seconds. A put can **attach** its key to a lease. A lease that is not
//! renewed in time **expires**: the **primary** lessor (the one on the raft leader) returns it from
//! [`Lessor::expired`], its owner proposes a `LeaseRevoke` entry, and applying that entry on every member deletes the
//! lease together with its keys. So the clock only decides when a revoke is *proposed*; the log decides the actual
//! state, and members cannot differ.
//!
//! ```text
//! log (every member)    grant ── attach ── attach ──────────────── revoke → keys to delete
//! clock (primary only)    └─ deadline ── renew: deadline ── … ── expired ──┘
//! ```
//!
//! Only a primary keeps deadlines. A new leader does not know when leases were last renewed, so on promotion every
//! lease restarts, with its full TTL or, if a **checkpoint** recorded the remaining time, with that. Across a change of
//! leader, a lease therefore lives longer than its TTL, never shorter. Checkpoints go through the log too. A renewal
//! makes the checkpoint stale, and after the next change of leader a stale checkpoint would expire the lease early.
//! Therefore the checkpoint must first be cleared through the log: see [`RenewError::Checkpointed`].
//!
//! A renewal costs one lookup. The queue of deadlines is lazy: an entry is at or before its lease's deadline and is
//! moved only when it comes up, so renewing a lease a hundred times moves it once.
//!
//! Most requests are renewals, which only change a deadline. [`Renewals`] holds the deadlines in a form that other
//! threads can update directly, as long as the lessor's owner confirms that this member is the primary. All but the
//! simple cases are left to the owner.
//!
//! Not included: threads, clocks, storage, proposals and authentication. Time is an argument. The machine reads what
//! must be stored with [`Lessor::record`], and writes it in the same batch as the entry's other effects.
//!
//! # Paths through the code
//!
//! **Lease renewals** only move a deadline, so the leader's edge handles them itself while the node vouches for its
//! leadership (`crates/lease/src/renewals.rs`); the node decides all but the simple cases. A follower forwards renewals
//! to the leader's peer port as etcd does, many at a time over one connection per runtime
//! (`crates/transport/src/leases.rs`).

#![forbid(unsafe_code)]

mod keys;
mod lessor;
mod record;
mod renewals;

pub use keys::Keys;
pub use lessor::{
    AttachError, Checkpoint, Config, GrantError, Lessor, MAX_CHECKPOINT_BATCH, MAX_TTL_SECONDS, RenewError, TimeToLive,
    TimeToLiveError,
};
pub use record::{LeaseRecord, RecordError, record_key};
pub use renewals::Renewals;
