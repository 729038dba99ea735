//! The steps that calls have in common: admission, permissions, validation, replication and long reads.

mod audit;
pub mod call;
mod connection;
pub mod identity;
mod observation;
pub mod propose;
pub mod refusals;
pub mod relay;
pub mod slow;
pub mod space;
pub mod time_slice;
pub mod validate;
