//! The integration tests of `dolmen-mvcc`.

mod common;

mod backfill;
mod concurrency;
mod edges;
mod golden;
mod inspect;
mod model;
mod slices;
mod thinning;
