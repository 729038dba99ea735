//! The decisions of the services that look after a member's disk and its history.
//!
//! Each has a `step` that takes observations and returns actions. A step changes nothing in the node, and has no clock and
//! no network. The member and the simulator call the same steps: they only measure, ask peers and carry out the actions.

pub mod disk;
pub mod history_backfill;
pub mod history_size;
