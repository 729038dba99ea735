//! Discovers the cluster on this machine for a top-level command that was given no endpoints.
//!
//! The choice never depends on which cluster responds, because the intended one may be down.

mod address;
pub(crate) mod shadow;

use std::io::ErrorKind;
use std::sync::OnceLock;
use std::time::Duration;

use dolmen_admin::doctor::Local;
use dolmen_cli::{Call, Failure, note, shell};

const TLS_FLAGS: [&str; 5] = ["cacert", "cert", "key", "insecure-transport", "insecure-skip-tls-verify"];
const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How to reach a cluster. The paths are empty if they are not needed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Connection {
    /// Separated by commas.
    pub endpoints: String,
    pub cacert: String,
    pub cert: String,
    pub key: String,
}

impl Connection {
    fn flags(&self) -> Vec<(&'static str, String)> {
        let all = [("endpoints", &self.endpoints), ("cacert", &self.cacert), ("cert", &self.cert), ("key", &self.key)];
        all.into_iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| (name, value.clone())).collect()
    }
}

/// A cluster that a file on this machine describes.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub file: String,
    pub connection: Connection,
    /// `None` if all members run elsewhere.
    pub member: Option<Local>,
}

impl Cluster {
    /// Its endpoints, and the other URLs of its local member.
    fn urls(&self) -> Vec<String> {
        let of_member =
            ["listen-client-urls", "advertise-client-urls"].map(|flag| self.member.as_ref()?.flags.get(flag));
        let lists = [&self.connection.endpoints].into_iter().chain(of_member.into_iter().flatten());
        lists.flat_map(|list| list.split(',')).map(|url| url.trim().to_owned()).collect()
    }

    fn serves_tls_at(&self, endpoint: &str) -> bool {
        let same: Vec<String> = self.urls().into_iter().filter(|url| address::is_same(url, endpoint)).collect();
        !same.is_empty() && same.iter().all(|url| address::is_tls(url).unwrap_or(!self.connection.cacert.is_empty()))
    }
}

/// Lists the clusters. An error describes a file that exists but cannot be used.
pub type Search = fn() -> Vec<Result<Cluster, String>>;

static SEARCH: OnceLock<Search> = OnceLock::new();

/// Lets discovery use the server's parsers, which are in a crate that depends on this one.
pub fn search_with(search: Search) {
    SEARCH.get_or_init(|| search);
}

fn names_endpoints(call: &Call) -> bool {
    call.changed("endpoints") || call.changed("discovery-srv")
}

/// Whether nothing listens on the default endpoint, which a command uses if it discovers no cluster.
async fn is_default_unused() -> bool {
    let connected = tokio::time::timeout(PROBE_TIMEOUT, tokio::net::TcpStream::connect(DEFAULT_ENDPOINT)).await;
    matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

/// The local cluster for `call`; flags that were given override the discovered settings. `endpoints`: the given or
/// default ones. Prints the choice on stderr.
pub(crate) async fn choose(call: &Call, endpoints: &[String]) -> Result<Option<Cluster>, Failure> {
    let Some(search) = SEARCH.get() else { return Ok(None) };
    let search = || {
        let mut found = search();
        if call.command().usage != "doctor" && !names_endpoints(call) {
            found.retain(|it| !matches!(it, Ok(Cluster { member: Some(Local { is_incidental: true, .. }), .. })));
        }
        found
    };
    let chosen = if !names_endpoints(call) && !TLS_FLAGS.iter().any(|flag| call.changed(flag)) {
        // A shadow's report needs none of the cluster's files.
        only(&search()).or_else(|failure| if call.command().name() == "report" { Ok(None) } else { Err(failure) })?
    } else if call.changed("listen") {
        // A console that is shared through `--listen` must not get this machine's certificate.
        None
    } else {
        complete(call, endpoints, search()).await
    };
    if let Some(Cluster { file, connection, .. }) = &chosen {
        let mut found = connection.flags();
        found.retain(|(name, _)| if *name == "endpoints" { !names_endpoints(call) } else { !call.changed(name) });
        if !found.is_empty() {
            let Connection { endpoints, cert, .. } = connection;
            let cert = if cert.is_empty() { String::new() } else { format!(", with {cert}") };
            note(format!("Using {endpoints} from {file}{cert}"));
            shell::set_discovered(found);
        }
    }
    Ok(chosen)
}

/// Fills in the TLS flags that were not given from the local cluster with the same endpoint. A command that works
/// without them is not affected.
async fn complete(call: &Call, endpoints: &[String], found: Vec<Result<Cluster, String>>) -> Option<Cluster> {
    let may_replace_endpoint = !names_endpoints(call) && matches!(found[..], [Ok(_)]) && is_default_unused().await;
    let mut matching = found.into_iter().flatten().filter(|cluster| match may_replace_endpoint {
        true => cluster.serves_tls_at(&cluster.urls()[0]),
        false => !endpoints.is_empty() && endpoints.iter().all(|endpoint| cluster.serves_tls_at(endpoint)),
    });
    let mut cluster = matching.next().filter(|_| matching.next().is_none())?;
    let connection = &mut cluster.connection;
    if names_endpoints(call) {
        connection.endpoints = endpoints.join(",");
        if call.changed("cert") && endpoints.iter().any(|endpoint| address::has_domain(endpoint)) {
            // The server's certificate may be signed by a system CA, while the discovered CA only signs client
            // certificates.
            connection.cacert.clear();
        }
    }
    for (flag, file) in
        [("cacert", &mut connection.cacert), ("cert", &mut connection.cert), ("key", &mut connection.key)]
    {
        if call.changed(flag) {
            call.text(flag).clone_into(file);
        } else if !file.is_empty() {
            std::fs::File::open(file).ok()?;
        }
    }
    Some(cluster)
}

fn only(found: &[Result<Cluster, String>]) -> Result<Option<Cluster>, Failure> {
    match found {
        [] => Ok(None),
        [Ok(cluster)] => Ok(Some(cluster.clone())),
        [Err(why)] => {
            let step = if rustix::process::geteuid().is_root() {
                "correct that file or the tool that generates it"
            } else {
                "try as root"
            };
            Err(Failure::bad_connection(format!("cannot read the settings of this machine's cluster: {why}"))
                .hint(format!("{step}, or name the cluster with --endpoints, --cacert, --cert and --key")))
        }
        several => {
            let failure = Failure::bad_connection("this machine has several clusters; add the flags of one");
            Err(several.iter().map(describe).fold(failure, Failure::hint))
        }
    }
}

/// The local member that is set up to serve one of these endpoints.
pub(crate) fn member_at(endpoints: &[String]) -> Option<Local> {
    let serves_endpoint = |cluster: &Cluster| {
        let serves_one = |member: &Local| endpoints.iter().any(|endpoint| member.serves(endpoint));
        cluster.connection.endpoints == endpoints.join(",") || cluster.member.as_ref().is_some_and(serves_one)
    };
    let mut found = SEARCH.get()?().into_iter().flatten().filter(serves_endpoint);
    found.next().filter(|_| found.next().is_none())?.member
}

fn describe(found: &Result<Cluster, String>) -> String {
    found.as_ref().map_or_else(Clone::clone, |Cluster { file, connection, .. }| {
        let flags: Vec<_> = connection.flags().iter().map(|(name, value)| format!("--{name}={value}")).collect();
        format!("for {file}: {}", shell::join(&flags))
    })
}
