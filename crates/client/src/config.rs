//! Configuration of a client.

use std::path::PathBuf;
use std::time::Duration;

/// Default limit of a sent message, as in etcd's Go client.
pub(crate) const DEFAULT_MAX_REQUEST_BYTES: usize = 2 * 1024 * 1024;
/// Default limit of a received message.
pub(crate) const DEFAULT_MAX_RECV_BYTES: usize = i32::MAX as usize;

/// How to reach a cluster, and the limits of its calls.
///
/// ```
/// use dolmen_client::Config;
///
/// let config = Config { user: Some(("root".into(), "secret".into())), ..Config::new(["127.0.0.1:2379"]) };
/// assert_eq!(config.endpoints, ["127.0.0.1:2379"]);
/// ```
#[derive(Clone)]
pub struct Config {
    /// `http://host:port`, `https://host:port`, `unix://path`, `unixs://path` or `host:port`. The last form uses TLS
    /// when [`Config::tls`] is set; `http` never does, `https` always does.
    pub endpoints: Vec<String>,
    /// With `None`, `https` endpoints are verified against the system's root certificates.
    pub tls: Option<Tls>,
    /// Name and password: the client fetches a token when it connects, and a new one when that is rejected.
    pub user: Option<(String, String)>,
    /// An external token (JWT), sent as it is and never renewed. Excludes `user`.
    pub token: Option<String>,
    /// Limits the login in [`crate::Client::connect`]; zero: no limit. Connecting itself is lazy.
    pub dial_timeout: Duration,
    /// Idle time after which a connection in use is pinged; zero: no pings.
    pub keepalive_time: Duration,
    /// A connection is dropped when a ping gets no response for this long.
    pub keepalive_timeout: Duration,
    /// Largest message sent, bytes.
    pub max_request_bytes: usize,
    /// Largest message accepted, bytes.
    pub max_recv_bytes: usize,
}

impl Config {
    /// The limits of etcd's Go client, no TLS, no user. `dial_timeout` is 2 s, as in etcdctl.
    pub fn new<T: Into<String>>(endpoints: impl IntoIterator<Item = T>) -> Config {
        Config {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            tls: None,
            user: None,
            token: None,
            dial_timeout: Duration::from_secs(2),
            keepalive_time: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(6),
            max_request_bytes: DEFAULT_MAX_REQUEST_BYTES,
            max_recv_bytes: DEFAULT_MAX_RECV_BYTES,
        }
    }
}

/// TLS files and settings. Files that are named are read when the client is created.
#[derive(Clone, Debug, Default)]
pub struct Tls {
    /// PEM file of the trusted certificate authorities; `None`: the system's.
    pub ca_file: Option<PathBuf>,
    /// PEM file of the client's certificate chain; requires `key_file`.
    pub cert_file: Option<PathBuf>,
    /// PEM file of the private key for `cert_file`.
    pub key_file: Option<PathBuf>,
    /// The name to verify in the server's certificate; `None`: the endpoint's host. `+DOMAIN` accepts that domain, and
    /// the endpoint's host if it is in the domain.
    pub server_name: Option<String>,
    /// Accepts any certificate. The connection is encrypted, but the server is not authenticated.
    pub skip_verify: bool,
}

impl Tls {
    /// The name that replaces the endpoint's host in the handshake.
    pub(crate) fn only_name(&self) -> Option<&str> {
        self.server_name.as_deref().filter(|name| !name.is_empty() && self.domain().is_none())
    }

    /// The domain in whose DNS records the endpoints were found.
    pub(crate) fn domain(&self) -> Option<&str> {
        self.server_name.as_deref()?.strip_prefix('+')
    }
}
