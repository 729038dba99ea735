//! The integration tests of `dolmen-wal`.

mod common;

mod crash;
mod damage;
mod etcd;
mod failure;
mod identity;
mod log;
mod reading;
