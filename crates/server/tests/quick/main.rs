//! What plain `cargo test` checks of whole clusters. The slow tests of the binary are in the program `outside`.

#![allow(clippy::disallowed_methods, reason = "a test has the real clock and real files")]

mod cluster;
mod simulator;
