//! Administration of a running cluster. Returns values and typed errors, and prints nothing.

#![forbid(unsafe_code)]
// This crate is outside the deterministic core, so it may read the clock.
#![allow(clippy::disallowed_methods)]

pub mod authors;
pub mod browse;
pub mod check;
pub mod cluster;
pub mod doctor;
pub mod leftovers;
pub mod metrics;
pub mod shadow;
pub mod undo;
pub mod v2;
