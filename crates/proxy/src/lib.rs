//! `etcd grpc-proxy`: serves etcd's gRPC API by forwarding it to a cluster. Nothing is cached.
//!
//! ```text
//! service      connections, and the dispatch of their calls by the table in `methods`
//!  forward     one call of a client is one call upstream, with its metadata, deadline and cancellation
//!  watch       watchers with equal requests share one upstream watcher, and those of one user share a call
//!  resume      lease renewals and observed elections, which move to another member as watches do
//!  members     the member list that names proxies, and this proxy's registration
//!  pages       health and metrics
//!   upstream   the endpoints          namespace   adds and removes the prefix of keys
//!   retry      which errors a long stream outlives
//! ```
//!
//! The proxy has no identity of its own: the cluster checks every call and every new watcher with the client's token. All
//! of it runs on the caller's runtime.

#![forbid(unsafe_code)]
// This crate does real I/O, so it may use the system clock.
#![allow(clippy::disallowed_methods)]

mod config;
mod forward;
mod members;
mod methods;
mod metrics;
mod namespace;
mod pages;
mod resume;
mod retry;
mod service;
mod upstream;
mod watch;

pub use config::{Config, Registration};
pub use dolmen_grpc::Mode;
pub use dolmen_grpc::listener::Listener;
pub use service::Proxy;
