//! The integration tests of `dolmen-watch`.

mod common;

mod bounds;
mod golden;
mod model;
mod sharing;
