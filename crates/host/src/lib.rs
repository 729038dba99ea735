//! Finds the members and shadows that are set up on this machine, whether they run or not. Only reads files and asks
//! systemd: what is found never depends on which cluster responds, because the intended one may be down.
//!
//! * [`search()`] lists the local clusters. Each [`Cluster`] has a [`Connection`], and a [`Local`] if a member is set up
//!   here. `search.rs` knows the installers; `search/unit.rs`, `search/pod.rs` and `search/others.rs` read services,
//!   static pods and processes, and `search/environment.rs` the environment files of services.
//! * [`other_member_service`] says whether a unit may be left over beside the real member (`search/leftover.rs`).
//! * [`shadow_record`] writes and checks the records by which a shadow is found.
//! * [`start_failure`] names the reasons that a member logs when it cannot start.
//! * [`processes`], [`sockets`], [`systemd`] and [`certificates`] are what the search shares with doctor.
//!
//! Which of them a command uses is decided in `crates/server/src/connect`.
//!
//! # Paths through the code
//!
//! **Finding a shadow.** `crates/host/src/shadow_record.rs` writes and checks the records of local shadows, and
//! `crates/server/src/connect/shadow.rs` decides which commands use one. `crates/backup/src/timelines/descent.rs` finds
//! the timeline that a shadow's new directory continues.

#![forbid(unsafe_code)]
// This crate examines the machine, so it may read files and the clock.
#![allow(clippy::disallowed_methods)]

pub mod address;
pub mod certificates;
mod cluster;
pub mod files;
pub mod processes;
mod search;
pub mod setup;
pub mod shadow_record;
pub mod sockets;
pub mod start_failure;
pub mod systemd;

pub use self::cluster::{Cluster, Connection};
pub use self::search::{other_member_service, search};
pub use self::setup::{ApiServer, HttpProbe, Local, Mistake, Pod, Supervisor, Unit, host_root};
pub use self::systemd::UnitState;
