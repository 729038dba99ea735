//! The integration tests of `dolmen-transport`.

mod common;

mod exchange;
mod hostile;
mod leases;
mod snapshots;
mod tls;
