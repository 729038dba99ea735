//! The integration tests of `dolmen-wal`.

mod common;

mod crash;
mod damage;
mod etcd;
mod identity;
mod log;
