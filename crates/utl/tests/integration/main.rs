//! The integration tests of `dolmen-utl`.

mod common;

mod hashkv;
mod status;
