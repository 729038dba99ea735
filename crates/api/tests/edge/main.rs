//! A whole member on a simulated disk, tested over real sockets.

#![allow(clippy::disallowed_methods, reason = "a test has the real clock and real files")]

mod client;
mod member;

mod abuse;
mod encodings;
mod gateway;
mod http;
mod inspect;
mod kv;
mod line;
mod slow_readers;
mod sockets;
mod streams;
mod users;
