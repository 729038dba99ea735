//! The decisions of members that manage their own membership as the pods of a StatefulSet. No I/O: the server and the
//! simulator collect an [`Observation`], call one function, and carry out its result.
//!
//! | who | function | decides |
//! |---|---|---|
//! | a pod with an empty volume | [`start::decide`] | to found a cluster, to join one, or to wait |
//! | a pod whose volume has another peer URL | [`copied::decide`] | to found a separate cluster from it, to join that, or to wait |
//! | the leader | [`leader::Controller::step`] | the next change of the members or of the record |
//! | a member without a leader | [`leaderless::decide`] | whether it was removed, or the quorum is lost |
//! | a member that is asked to stop | [`exit::decide`] | whether it must serve for longer |
//!
//! Safety rests on four facts; timers, DNS and the replica count only decide when something is proposed.
//!
//! 1. An empty volume stores a random *nonce* before it sends anything, and its member id derives from that. The nonce is
//!    deleted once the log exists, before the member votes. So a lost volume means a lost id: nobody votes twice, or forgets
//!    what it has acknowledged.
//! 2. After the founding, the voters change only by single changes that raft commits.
//! 3. A founding must write the [`Record`] by compare-and-set, and needs the answer of every pod that its volume is empty. The
//!    second condition protects a cluster whose record is lost.
//! 4. The cluster id derives from all founders' nonces. Should both conditions fail, the logs of the two clusters never mix.

#![forbid(unsafe_code)]

pub mod copied;
pub mod exit;
pub mod leader;
pub mod leaderless;
mod observation;
mod record;
pub mod start;
#[cfg(test)]
mod testing;

pub use observation::{Member, Observation, Report, Roster, Status, View};
pub use record::{Record, RecordError};

/// The number at the end of a pod's name.
pub type Ordinal = u32;

/// The largest supported replica count. Before a founding, this many ordinals are asked.
pub const MAX_PODS: Ordinal = 15;

/// The random number of an empty volume. A pod that joins uses it as its member id.
pub type Nonce = dolmen_types::MemberId;
