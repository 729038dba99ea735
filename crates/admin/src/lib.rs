//! What the clients of a cluster share: the commands, undo, doctor, the console and a shadow. Returns values and typed
//! errors, and prints nothing.
//!
//! * Keys: [`browse`] reads and edits them in bounded pieces, [`history`] reads their past, [`authors`] says who changed
//!   them, and [`readable`] formats and compares values.
//! * Members: [`cluster`] finds them, chooses a leader, drains a member and gives advice for a rescue; [`metrics`]
//!   reads their metrics; [`shadow`] compares a shadow with etcd.
//! * Failed calls: [`check`] finds the cause, and [`hints`] words the advice.

#![forbid(unsafe_code)]
// This crate is outside the deterministic core, so it may read the clock.
#![allow(clippy::disallowed_methods)]

pub mod authors;
pub mod browse;
pub mod check;
pub mod cluster;
pub mod hints;
pub mod history;
pub mod leftovers;
pub mod metrics;
pub mod readable;
pub mod shadow;
pub mod v2;
