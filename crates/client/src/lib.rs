//! A client of an etcd v3 cluster.
//!
//! ```no_run
//! use dolmen_client::{Client, Config};
//!
//! # async fn example() -> Result<(), dolmen_client::Error> {
//! let client = Client::connect(Config::new(["http://127.0.0.1:2379"])).await?;
//! client.put("greeting", "hello").await?;
//! let found = client.get("greeting").await?;
//! assert_eq!(&found.kvs[0].value[..], b"hello");
//! # Ok(())
//! # }
//! ```
//!
//! Failed attempts that are retried are reported as `tracing` events at level `DEBUG`.

#![forbid(unsafe_code)]
// This crate does real I/O: it reads TLS files.
#![allow(clippy::disallowed_methods)]

mod call;
mod client;
mod concurrency;
mod config;
mod dial;
pub mod discovery;
mod endpoint;
mod error;
mod forward;
mod https;
mod lease;
mod login;
mod page;
mod pager;
mod pool;
mod probe;
mod range;
mod request;
mod streaming;
mod tls;
mod watch;
mod wire;

pub use client::Client;
pub use concurrency::{
    DEFAULT_SESSION_TTL, Election, LOCK_RELEASED, LOCKED, Mutex, NO_LEADER, NOT_LEADER, Observer, SESSION_EXPIRED,
    Session,
};
pub use config::{Config, Tls};
pub use dolmen_proto::Code;
pub use dolmen_proto::dolmen::v1 as history;
pub use dolmen_proto::etcdserverpb as pb;
pub use dolmen_proto::etcdserverpb::compare::CompareResult as Is;
pub use dolmen_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
pub use dolmen_proto::{authpb, mvccpb};
pub use dolmen_tls::Certificate;
pub use error::{Cause, ConnectionError, ConnectionReason, Error, text};
pub use forward::Forwarder;
pub use https::connect;
pub use lease::KeepAlive;
pub use page::{Page, get_page};
pub use pager::{Pager, next_page_key};
pub use probe::{Probe, Step, StepFailure, probe, probe_with_cause};
pub use range::{KeyValueRef, KeyValues};
pub use request::{Delete, Get, Put, Request, Txn, Watch, compare, prefix_end};
pub use streaming::{Requests, Streaming};
pub use watch::{WatchError, WatchHandle, Watcher};
