//! `etcd gateway start`: a single address in front of a cluster. Connections are forwarded as bytes, including TLS, to
//! the members in turn; a member that does not respond is skipped until it does again.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dolmen_cli::golang::io_text;
use dolmen_cli::{Args, Call, Command, Failure, Flag, Tool};
use dolmen_client::discovery::{self, Record};
use dolmen_dial::{Dialer, Route};
use dolmen_env::{RealClock, Rng};
use dolmen_member::logging::{self, LogConfig};
use dolmen_member::process::{memory, systemd};
use dolmen_net::{
    ConnectionLimit, HANDSHAKE_TIMEOUT, Listener, Shares, TlsInfo, bind_tcp, keep_alive, raise_descriptors,
};
use dolmen_types::url::decode_zone;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Time limit for connecting to a member.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The retry delay if `--retry-delay` is 0.
const DEFAULT_DELAY: Duration = Duration::from_secs(5 * 60);

/// The command line of `etcd gateway`, with etcd's flags.
pub static TOOL: Tool = Tool::new(&ROOT);

static ROOT: Command = Command { usage: "etcd", short: "etcd server", commands: &[&GATEWAY], ..Command::NEW };

static GATEWAY: Command = Command {
    usage: "gateway <subcommand>",
    short: "Forward TCP connections to a cluster",
    commands: &[&START],
    ..Command::NEW
};

static START: Command = Command {
    usage: "start",
    short: "Run the gateway until it is stopped",
    flags: &[
        Flag::text("listen-addr", "127.0.0.1:23790", "Address at which clients connect"),
        Flag::text("discovery-srv", "", "Find the endpoints in this domain's SRV records"),
        Flag::text("discovery-srv-name", "", "Suffix of the service name in the SRV records"),
        Flag::boolean("insecure-discovery", "Do not verify the endpoints that --discovery-srv finds"),
        Flag::text("trusted-ca-file", "", "CA certificates that verify the endpoints found by --discovery-srv"),
        Flag::list("endpoints", "127.0.0.1:2379", "Client addresses of the members, separated by commas"),
        Flag::duration("retry-delay", "1m0s", "Time after which an unreachable member is tried again"),
    ],
    args: Args::Any,
    run: Some(start),
    open_ended: true,
    ..Command::NEW
};

/// A member, and whether the last connection to it succeeded.
struct Remote {
    address: String,
    priority: u16,
    weight: u16,
    active: bool,
}

/// The members, and the round-robin position.
struct Remotes {
    all: Vec<Remote>,
    turn: usize,
    rng: Rng,
}

impl Remotes {
    fn new(records: Vec<Record>) -> Self {
        let all = records.into_iter().map(|record| Remote {
            address: format!("{}:{}", host(&record.target), record.port),
            priority: record.priority,
            weight: record.weight,
            active: true,
        });
        Self { all: all.collect(), turn: 0, rng: Rng::new(RealClock::unix_millis()) }
    }

    /// The next member to connect to. Of the active ones with the best priority, one is chosen at random by weight, or
    /// in turn if there are no weights.
    fn pick(&mut self) -> Option<(usize, String)> {
        let first = self.all.iter().filter(|remote| remote.active).map(|remote| remote.priority).min()?;
        let here = |remote: &Remote| remote.active && remote.priority == first;
        let total: u64 = self.all.iter().filter(|remote| here(remote)).map(|remote| u64::from(remote.weight)).sum();
        let at = if total > 0 {
            let mut left = self.rng.next_u64() % total;
            self.all.iter().position(|remote| {
                let weight = u64::from(remote.weight);
                let chosen = here(remote) && left < weight;
                left = if here(remote) { left.saturating_sub(weight) } else { left };
                chosen
            })?
        } else {
            let from = self.turn;
            let at = (0..self.all.len()).map(|step| (from + step) % self.all.len()).find(|at| here(&self.all[*at]))?;
            self.turn = at + 1;
            at
        };
        Some((at, self.all[at].address.clone()))
    }
}

fn start(call: &Call) -> Result<(), Failure> {
    memory::refuse_huge_pages();
    let _first = logging::init(&LogConfig::default());
    tracing::info!(args = ?dolmen_cli::redact::own_command_line(), "Running: ");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::error(format!("cannot start the async runtime: {error}")))?;
    runtime.block_on(run(call)).map_err(Failure::error)
}

async fn run(call: &Call) -> Result<(), String> {
    let records = match found(call, call.text("trusted-ca-file")).await? {
        found if found.is_empty() => call
            .list("endpoints")
            .iter()
            .map(|one| record(&dolmen_cli::redact::strip_user_info(one)))
            .collect::<Result<_, _>>()?,
        found => found,
    };
    if records.is_empty() {
        return Err("no endpoints found".into());
    }
    let listen = call.text("listen-addr");
    let (listen_host, port) = split(listen).ok_or_else(|| format!("failed to validate listen address: {listen}"))?;
    // As in Go, no host means all addresses.
    let listen_host = if listen_host.is_empty() { "0.0.0.0" } else { listen_host };
    check_no_loop(&records, listen, listen_host, port)?;
    let bound =
        bind_tcp(listen_host, port).map_err(|error| format!("listen tcp {listen}: bind: {}", io_text(&error)))?;
    let listener = Listener::new(bound).map_err(|error| error.to_string())?;
    // Each client connection needs a second one to a member.
    let limit = ConnectionLimit::new(Shares::of(raise_descriptors()).clients / 2);
    let remotes = Remotes::new(records);
    let endpoints: Vec<&str> = remotes.all.iter().map(|remote| remote.address.as_str()).collect();
    tracing::info!(?endpoints, "ready to proxy client requests");
    systemd::notify("READY=1");
    let remotes = Arc::new(Mutex::new(remotes));
    let delay = match u64::try_from(call.duration("retry-delay")).unwrap_or(0) {
        0 => DEFAULT_DELAY,
        nanos => Duration::from_nanos(nanos),
    };
    tokio::spawn(retry_inactive(remotes.clone(), delay));
    loop {
        let (accepted, seat) = listener.accept(&limit).await;
        let remotes = remotes.clone();
        tokio::spawn(async move {
            if let (Ok(mut client), Some(mut member)) = (accepted.adopt(), dial(&remotes, delay).await) {
                // Errors are ignored: both sides see their connection close, whatever the reason.
                let _ended = tokio::io::copy_bidirectional(&mut client, &mut member).await;
            }
            drop(seat);
        });
    }
}

/// Connects to the next member that responds.
async fn dial(remotes: &Mutex<Remotes>, delay: Duration) -> Option<TcpStream> {
    loop {
        let (at, address) = remotes.lock().pick()?;
        match connect(&address).await {
            Ok(stream) => return Some(stream),
            Err(error) => {
                remotes.lock().all[at].active = false;
                tracing::warn!(address, interval = ?delay, error, "deactivated endpoint");
            }
        }
    }
}

async fn connect(address: &str) -> Result<TcpStream, String> {
    let connected = tokio::time::timeout(DIAL_TIMEOUT, Dialer::new(Route::Direct).connect(address)).await;
    let stream = connected.map_err(|_| "dial timed out".to_owned())?.map_err(|error| error.to_string())?;
    // This only fails on a connection that is already broken, which will be noticed anyway.
    let _gone = keep_alive(&stream);
    Ok(stream)
}

/// Periodically tries members that did not respond.
async fn retry_inactive(remotes: Arc<Mutex<Remotes>>, delay: Duration) {
    loop {
        tokio::time::sleep(delay).await;
        let count = remotes.lock().all.len();
        for at in 0..count {
            let address = {
                let remotes = remotes.lock();
                (!remotes.all[at].active).then(|| remotes.all[at].address.clone())
            };
            let Some(address) = address else { continue };
            match connect(&address).await {
                Ok(_) => {
                    remotes.lock().all[at].active = true;
                    tracing::info!(address, "activated");
                }
                Err(error) => tracing::warn!(
                    address,
                    interval = ?delay,
                    error,
                    "failed to activate endpoint (stay inactive for another interval)"
                ),
            }
        }
    }
}

/// The members found by DNS, if that is configured: all, or only those that use TLS with a certificate for the domain
/// from the authorities in `ca_file`.
pub(super) async fn found(call: &Call, ca_file: &str) -> Result<Vec<Record>, String> {
    let domain = call.text("discovery-srv");
    if domain.is_empty() {
        return Ok(Vec::new());
    }
    let records = discovery::client_records(domain, call.text("discovery-srv-name")).await;
    let records = records.map_err(|error| error.to_string())?;
    tracing::info!(srv_server = domain, endpoints = ?shown(&records), "discovered cluster from SRV");
    if call.boolean("insecure-discovery") {
        return Ok(records);
    }
    let authorities = Some(ca_file).filter(|path| !path.is_empty()).map(PathBuf::from);
    let tls = TlsInfo { trusted_ca_file: authorities, ..TlsInfo::default() }.client();
    let tls = TlsConnector::from(tls.map_err(|error| dolmen_types::error_chain(&error))?.config());
    let name = ServerName::try_from(domain.to_owned()).map_err(|error| error.to_string())?;
    let mut good = Vec::new();
    for record in records.into_iter().filter(|record| record.scheme == "https") {
        let address = format!("{}:{}", host(&record.target), record.port);
        let secured = async {
            let stream = connect(&address).await?;
            let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.connect(name.clone(), stream)).await;
            handshake.map_err(|_| "TLS handshake timed out".to_owned())?.map_err(|error| error.to_string())
        };
        match secured.await {
            Ok(_) => good.push(record),
            Err(error) => {
                tracing::warn!(
                    srv_server = domain,
                    endpoint = address,
                    error,
                    "failed to validate discovered endpoints"
                );
            }
        }
    }
    tracing::info!(srv_server = domain, endpoints = ?shown(&good), "using validated discovered SRV endpoints");
    Ok(good)
}

fn shown(records: &[Record]) -> Vec<String> {
    records.iter().map(Record::endpoint).collect()
}

/// Parses an endpoint with or without scheme and path.
fn record(endpoint: &str) -> Result<Record, String> {
    let address = endpoint.split_once("://").map_or(endpoint.to_owned(), |(_, address)| decode_zone(address));
    let address = address.split('/').next().unwrap_or_default();
    let (target, port) = split(address).ok_or_else(|| format!("error parsing endpoint {address:?}"))?;
    Ok(Record { scheme: "http", target: target.to_owned(), port, priority: 0, weight: 0 })
}

fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_start_matches('[').trim_end_matches(']'), port.parse().ok()?))
}

/// Formats a host for use before a port: IPv6 addresses in brackets, DNS names without the trailing dot.
fn host(target: &str) -> String {
    let target = target.trim_end_matches('.');
    if target.contains(':') { format!("[{target}]") } else { target.to_owned() }
}

/// Refuses endpoints that would forward connections to the gateway itself.
fn check_no_loop(records: &[Record], listen: &str, listen_host: &str, port: u16) -> Result<(), String> {
    let resolve = |name: &str, what: &str| -> Result<BTreeSet<IpAddr>, String> {
        let found = dolmen_dial::resolve_blocking(&format!("{}:{port}", host(name)));
        Ok(found
            .map_err(|_| format!("failed to resolve {what} host: {name}"))?
            .iter()
            .map(|address| address.ip())
            .collect())
    };
    let own = resolve(listen_host, "listen")?;
    let listens_everywhere = own.iter().any(IpAddr::is_unspecified);
    let is_own = |address: &&IpAddr| own.contains(*address) || listens_everywhere && address.is_loopback();
    for Record { target, port: other, .. } in records {
        let theirs = resolve(target, "endpoint")?;
        if let Some(address) = theirs.iter().find(is_own).filter(|_| *other == port) {
            return Err(format!(
                "SRV or endpoint ({target}:{port}->{address}:{port}) should not resolve to the gateway listen addr ({listen})"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remotes(members: &[(u16, u16)]) -> Remotes {
        let record = |(at, (priority, weight)): (usize, &(u16, u16))| Record {
            scheme: "http",
            target: format!("m{at}."),
            port: 1,
            priority: *priority,
            weight: *weight,
        };
        Remotes::new(members.iter().enumerate().map(record).collect())
    }

    #[test]
    fn members_are_picked_round_robin_and_unreachable_ones_are_skipped() {
        let mut remotes = remotes(&[(0, 0), (0, 0), (0, 0), (1, 0)]);
        let next = |remotes: &mut Remotes| remotes.pick().map(|(at, _)| at);
        assert_eq!([(); 4].map(|()| next(&mut remotes)), [Some(0), Some(1), Some(2), Some(0)]);
        remotes.all[1].active = false;
        assert_eq!([(); 2].map(|()| next(&mut remotes)), [Some(2), Some(0)]);
        remotes.all.iter_mut().take(3).for_each(|remote| remote.active = false);
        assert_eq!(remotes.pick(), Some((3, "m3:1".to_owned())), "the next priority");
        remotes.all[3].active = false;
        assert_eq!(remotes.pick(), None);
    }

    #[test]
    fn members_are_picked_in_proportion_to_their_weights() {
        let mut remotes = remotes(&[(0, 1), (0, 9)]);
        let heavy = (0..1000).filter(|_| remotes.pick().is_some_and(|(at, _)| at == 1)).count();
        assert!((800..980).contains(&heavy), "{heavy}");
    }

    #[test]
    fn it_does_not_pass_connections_to_itself() {
        let records = [record("http://127.0.0.1:23790").expect("an endpoint")];
        let refused = check_no_loop(&records, "localhost:23790", "localhost", 23790).expect_err("a loop");
        assert!(refused.ends_with("should not resolve to the gateway listen addr (localhost:23790)"), "{refused}");
        assert_eq!(check_no_loop(&records, "localhost:1", "localhost", 1), Ok(()));
    }

    #[test]
    fn the_path_of_an_endpoint_is_ignored() {
        for endpoint in ["m:1", "http://m:1", "m:1/", "m:1/x", "https://m:1/x/y"] {
            let found = record(endpoint).map(|record| (record.target, record.port));
            assert_eq!(found, Ok(("m".to_owned(), 1)), "{endpoint}");
        }
        assert!(record("m/x:1").is_err());
    }

    #[tokio::test]
    async fn a_member_that_vanishes_is_noticed() {
        let member = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = member.local_addr().expect("bound").to_string();
        let stream = connect(&address).await.expect("connects");
        assert_eq!(rustix::net::sockopt::socket_keepalive(&stream), Ok(true));
    }

    #[test]
    fn the_table_has_no_faults() {
        assert_eq!(ROOT.faults(), Vec::<String>::new());
    }
}
