//! The transport's settings.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dolmen_env::{Memory, Mono};
use dolmen_net::{Bound, ClientTls, ConnectionLimit, ServerTls};
use dolmen_types::{ClusterId, MemberId};

/// The identity of this member, and how it connects to others.
#[derive(Clone)]
pub struct Config {
    pub member_id: MemberId,
    pub cluster_id: ClusterId,
    /// Our advertised peer URLs, sent to members that do not know us yet.
    pub peer_urls: Vec<String>,
    /// The etcd version that this member reports, as `major.minor.patch`.
    pub server_version: String,
    /// The oldest version with which this member communicates: `3.0.0`.
    pub min_cluster_version: String,
    /// `member/snap`, the directory for the databases of received snapshots. Must exist.
    pub snap_dir: PathBuf,
    /// Maximum size of a received snapshot in bytes.
    pub max_snapshot_bytes: u64,
    /// Time limit for connecting. etcd uses one second plus an election timeout.
    pub dial_timeout: Duration,
    /// For peers with `https` URLs.
    pub tls: Option<ClientTls>,
    /// The source address of connections (`--experimental-set-member-localaddr`).
    pub local_addr: Option<IpAddr>,
    /// The monotonic clock of the process.
    pub clock: Arc<dyn Fn() -> Mono + Send + Sync>,
    /// How the transport's thread returns freed memory to the system.
    pub memory: Memory,
}

/// A listener for one of our listen-peer-urls.
pub struct PeerListener {
    pub socket: Bound,
    /// For `https` and `unixs`.
    pub tls: Option<ServerTls>,
    /// Limits the number of its connections.
    pub limit: Arc<ConnectionLimit>,
}
