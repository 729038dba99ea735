//! Configuration of a proxy.

use std::time::Duration;

/// What a proxy forwards to, and how it serves.
pub struct Config {
    /// The endpoints, their TLS and the limits of messages. Its user and token are not used.
    pub upstream: dolmen_client::Config,
    /// Also pings endpoints while no call is open.
    pub ping_idle: bool,
    /// How often the endpoints are replaced by the cluster's voters; zero: never.
    pub sync_interval: Duration,
    /// The prefix of all keys; empty: none.
    pub namespace: Vec<u8>,
    /// This proxy's name in the member list.
    pub name: String,
    /// This proxy's address in the member list. If empty, clients get the cluster's member list.
    pub advertised: String,
    pub registration: Option<Registration>,
    /// Maximum number of calls on one connection of a client.
    pub max_concurrent_streams: u32,
    /// Interval between pings to a silent client, and the time limit for its answer; zero means gRPC's default.
    pub keepalive_interval: Duration,
    pub keepalive_timeout: Duration,
    /// Logs the method, outcome and duration of each call.
    pub log_calls: bool,
}

/// Where proxies announce themselves to each other.
#[derive(Clone)]
pub struct Registration {
    /// The keys are `PREFIX/ADDRESS`, within the namespace.
    pub prefix: String,
    /// How long a key outlives its proxy.
    pub ttl_seconds: i64,
}
