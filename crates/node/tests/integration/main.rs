//! The integration tests of `dolmen-node`.

mod common;

mod bootstrap;
mod driver;
mod install;
mod turns;
