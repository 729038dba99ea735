//! The settings of `dolmen shadow`, and the member's flags that follow from them.

use std::fmt;
use std::time::Duration;

use dolmen_flags::values::Values;
use dolmen_types::url::Url;

use super::Config;

/// The file that holds a shadow's report, and marks its data directory.
pub const REPORT_FILE: &str = "shadow-report";
/// Marks the directory of a client shadow, and holds the version of its format.
pub const CLIENT_FILE: &str = "shadow-client";
/// Holds the data directories of a client shadow's earlier timelines.
pub const EARLIER_FOLDER: &str = "shadow-earlier";

/// Flags that a shadow sets itself, or that let it change the cluster, use etcd's files or lose what it has acknowledged.
const RESERVED: [&str; 15] = [
    "name",
    "data-dir",
    "wal-dir",
    "config-file",
    "initial-advertise-peer-urls",
    "advertise-client-urls",
    "initial-cluster",
    "initial-cluster-state",
    "read-replica",
    "force-new-cluster",
    "unsafe-no-fsync",
    "socket-reuse-port",
    "statefulset",
    "restore-from",
    "initial-users",
];

/// What a shadow has in addition to a member's configuration.
#[derive(Clone)]
pub struct Settings {
    /// For calls to the cluster that it follows.
    pub etcd: dolmen_client::Config,
    pub call_timeout: Duration,
    /// The peer URL with which the shadow joins as a learner; `None`: it follows etcd as a client.
    pub peer_url: Option<Url>,
    /// Whether to join as a learner although the cluster's manager, such as k3s, promotes every learner.
    pub allows_promotion: bool,
    /// Whether a client shadow reads the users' password hashes from etcd's snapshots.
    pub copies_passwords: bool,
    pub compare_interval: Duration,
    /// A member whose store is larger than this is not asked for a hash.
    pub hash_limit_bytes: u64,
    /// The command that removes the shadow.
    pub leave: String,
    pub dry_run: bool,
}

impl fmt::Debug for Settings {
    /// Leaves out the credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").field("endpoints", &self.etcd.endpoints).finish_non_exhaustive()
    }
}

impl Settings {
    /// The member's configuration. `values`: the server flags that the user gave.
    ///
    /// # Errors
    /// A flag is invalid or reserved, or the shadow would admit clients that etcd refuses.
    pub fn config(self, mut values: Values, data_dir: &str) -> Result<Config, String> {
        if let Some(flag) = RESERVED.iter().find(|flag| values.is_given(flag)) {
            return Err(format!("a shadow does not take the server flag --{flag}"));
        }
        let tls = self.etcd.tls.clone().unwrap_or_default();
        let has_certificate = tls.cert_file.is_some();
        let client_url = format!("{}://127.0.0.1:12379", if has_certificate { "https" } else { "http" });
        let [ca, mut cert, mut key] =
            [tls.ca_file, tls.cert_file, tls.key_file].map(|path| path.unwrap_or_default().display().to_string());
        let address = self.peer_url.as_ref().map_or("client", |url| &url.address);
        let mut defaults = vec![
            ("name", dolmen_admin::shadow::membership::name(address)),
            ("data-dir", data_dir.to_owned()),
            ("listen-client-urls", client_url.clone()),
            ("advertise-client-urls", client_url),
            // etcd's quota limits the data.
            ("quota-backend-bytes", "-1".to_owned()),
        ];
        if let Some(peer_url) = &self.peer_url {
            let (host, port) = peer_url.host_port().ok_or("--peer-url needs a host and a port")?;
            if host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_unspecified()) {
                return Err(format!("--peer-url needs an address that etcd's members can connect to, not {host}"));
            }
            if peer_url.scheme.is_tls() && !values.is_given("peer-cert-file") && !values.boolean("peer-auto-tls") {
                return Err("an https --peer-url needs --peer-cert-file and --peer-key-file after --".into());
            }
            let is_address = host.parse::<std::net::IpAddr>().is_ok() || host == "localhost";
            let listen_peer =
                if is_address { peer_url.to_string() } else { format!("{}://0.0.0.0:{port}", peer_url.scheme.name()) };
            defaults.extend([("initial-advertise-peer-urls", peer_url.to_string()), ("listen-peer-urls", listen_peer)]);
            if peer_url.scheme.is_tls() && !values.boolean("peer-auto-tls") {
                defaults.push(("peer-trusted-ca-file", ca.clone()));
            }
            [cert, key] = ["peer-cert-file", "peer-key-file"].map(|flag| values.text(flag).to_owned());
        }
        if has_certificate {
            defaults.extend([
                ("cert-file", cert),
                ("key-file", key),
                ("trusted-ca-file", ca),
                ("client-cert-auth", "true".to_owned()),
            ]);
        }
        for (name, value) in defaults {
            if !values.is_given(name) && !value.is_empty() {
                values.give(dolmen_flags::find(name).expect("these are flags of the server"), value);
            }
        }
        let mut config = Config::new(&values)?;
        let is_tls = config.listen_client.iter().chain(&config.listen_client_http).all(|url| url.scheme.is_tls());
        if has_certificate && !(is_tls && config.client_tls.trusted_ca_file.is_some()) {
            return Err("the shadow has a copy of all keys and writes to etcd with --cert, so it must verify the certificates of \
                        its own clients: give --cacert, and only https URLs in --listen-client-urls"
                .into());
        }
        let read_replica = self.peer_url.is_some();
        if !read_replica {
            (config.listen_peer, config.advertise_peer) = Default::default();
        }
        Ok(Config { advertise_client: Vec::new(), read_replica, shadow: Some(self), ..config })
    }
}
