//! The interface between connections and the server that answers their requests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dolmen_http2::Head;
use http::{Request, Response};
use tokio::sync::watch;

use crate::body::{Body, RequestBody};
use crate::budget::Budget;

/// Answers the requests of the connections of one runtime.
pub trait Service: Send + Sync + 'static {
    /// State that the requests of one connection share.
    type Connection: Send + Sync + 'static;

    /// Read once for each connection.
    fn settings(&self) -> Settings;

    fn budget(&self) -> &Arc<Budget>;

    /// Becomes true when the server stops, and changes at no other time. The receiver's value must never be marked as
    /// seen, because connections check `has_changed`.
    fn stopping(&self) -> &watch::Receiver<bool>;

    /// Which new connections are served. Each update closes the existing ones, except on listeners for metrics. `None`:
    /// all connections are always served.
    fn admission(&self) -> Option<watch::Receiver<Admission>> {
        None
    }

    /// Counts an accepted connection.
    fn opened(&self);

    /// Counts the end of a connection, which the service of another runtime may have accepted.
    fn closed(&self);

    /// Makes the state of a connection whose handshake is complete.
    fn connect(&self, peer: Peer) -> Self::Connection;

    /// Answers a gRPC call. The future is dropped when its stream ends.
    fn call(
        self: Arc<Self>,
        connection: Arc<Self::Connection>,
        head: Head,
        body: RequestBody,
    ) -> impl Future<Output = Response<Body>> + Send + 'static;

    /// Answers any other request.
    fn page(
        self: Arc<Self>,
        connection: Arc<Self::Connection>,
        mode: Mode,
        request: Request<RequestBody>,
    ) -> impl Future<Output = Response<Body>> + Send + 'static;

    /// Whether a plain HTTP/1 connection that begins with these bytes carries calls, and so stays on its runtime.
    fn is_call(beginning: &[u8]) -> bool;
}

/// Which connections a service accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Admission {
    #[default]
    All,
    /// HTTP/2 is closed before its handshake, so that gRPC clients treat the server as down.
    Http1,
}

/// The limits of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Maximum number of concurrent streams on an HTTP/2 connection.
    pub max_concurrent_streams: u32,
    /// Interval between HTTP/2 pings on an idle connection; 0 means gRPC's default.
    pub keepalive_interval: Duration,
    /// How long to wait for the response to a ping; 0 means gRPC's default.
    pub keepalive_timeout: Duration,
    /// How long open requests may continue after the server has been asked to stop.
    pub drain_timeout: Duration,
    /// How long a client may leave its responses unread while others are refused for lack of memory.
    pub stall_timeout: Duration,
}

/// The client of a connection.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// `None` on a Unix socket.
    pub address: Option<SocketAddr>,
    /// The connection uses TLS.
    pub secure: bool,
    /// The client has shown a certificate, which was verified in the handshake.
    pub has_certificate: bool,
    /// The common name of the client's certificate, verified in the handshake.
    pub common_name: Option<String>,
}

/// The protocols and pages that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// gRPC and HTTP.
    GrpcAndHttp,
    /// Only gRPC (`--listen-client-urls` when there are `--listen-client-http-urls`).
    Grpc,
    /// Only HTTP (`--listen-client-http-urls`).
    Http,
    /// Only health and metrics (`--listen-metrics-urls`).
    Metrics,
}
