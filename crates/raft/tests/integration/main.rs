//! The integration tests of `dolmen-raft`.

mod support;

mod behaviour;
mod random;
mod scripts;
