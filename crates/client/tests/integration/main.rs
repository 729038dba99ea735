//! The integration tests of `dolmen-client`.

mod common;

mod calls;
mod elections;
mod pages;
mod released;
mod tls;
mod watches;
