//! `etcd grpc-proxy start`: etcd's flags, the ports and the signals of [`dolmen_proxy`].

use std::path::{Path, PathBuf};
use std::time::Duration;

use dolmen_cli::{Args, Call, Command, Failure, Flag, Tool};
use dolmen_client::Tls;
use dolmen_client::discovery::Record;
use dolmen_member::config::tls_versions;
use dolmen_member::logging::{self, LogConfig};
use dolmen_member::ports::bind;
use dolmen_member::process::shutdown::{self, Signals};
use dolmen_member::process::{memory, systemd};
use dolmen_net::{ConnectionLimit, Port, ServerTls, Shares, TlsInfo, raise_descriptors};
use dolmen_proxy::{Config, Listener, Mode, Proxy, Registration};
use dolmen_types::error_chain;
use dolmen_types::url::{Scheme, Url};
use tracing::Level;

use super::tcp_gateway;

/// The command line of `etcd grpc-proxy`, with etcd's flags.
pub static TOOL: Tool = Tool::new(&ROOT);

static ROOT: Command = Command { usage: "etcd", short: "etcd server", commands: &[&PROXY], ..Command::NEW };

static PROXY: Command = Command {
    usage: "grpc-proxy <subcommand>",
    short: "Forward gRPC calls to a cluster, and merge watches",
    commands: &[&START],
    ..Command::NEW
};

static START: Command = Command {
    usage: "start",
    short: "Run the proxy until it is stopped",
    flags: &[
        Flag::text("listen-addr", "127.0.0.1:23790", "address on which clients are served"),
        Flag::text("metrics-addr", "", "URL of another port, which serves only health and metrics"),
        Flag::list("endpoints", "127.0.0.1:2379", "client addresses of the members, separated by commas"),
        Flag::duration(
            "endpoints-auto-sync-interval",
            "0s",
            "interval for updating the endpoints from the list of voting members; 0: never",
        ),
        Flag::text("discovery-srv", "", "domain whose SRV records name the endpoints"),
        Flag::text("discovery-srv-name", "", "suffix of the service name in these records"),
        Flag::boolean("insecure-discovery", "also use discovered endpoints without a certificate for the domain"),
        Flag::text("namespace", "", "prefix of all keys, hidden from clients"),
        Flag::text(
            "advertise-client-url",
            "127.0.0.1:23790",
            "this proxy's address in member lists; empty: list the members",
        ),
        Flag::text("resolver-prefix", "", "key prefix below which proxies register, and list each other"),
        Flag::int("resolver-ttl", "0", "seconds until a registration expires after its proxy stops"),
        Flag::int("max-send-bytes", "1572864", "largest request that is sent to a member"),
        Flag::int("max-recv-bytes", "2147483647", "largest response that is accepted from a member"),
        Flag::uint64("max-concurrent-streams", "4294967295", "maximum number of open calls on one client connection"),
        Flag::duration(
            "dial-keepalive-time",
            "10s",
            "idle time after which a member is pinged, 10s at least; 0: never",
        ),
        Flag::duration("dial-keepalive-timeout", "20s", "time limit for a member's answer to a ping"),
        Flag::boolean("permit-without-stream", "also ping members while no call is open"),
        Flag::duration("grpc-keepalive-interval", "2h0m0s", "idle time after which a client is pinged"),
        Flag::duration("grpc-keepalive-timeout", "20s", "time limit for a client's answer to a ping"),
        Flag::duration("grpc-keepalive-min-time", "5s", "no effect: the proxy does not limit client pings"),
        Flag::text("cacert", "", "CA certificates that verify the members"),
        Flag::text("cert", "", "certificate that is shown to members; it must have no common name"),
        Flag::text("key", "", "key of --cert"),
        Flag::boolean("insecure-skip-tls-verify", "accept any certificate of a member; only for tests"),
        Flag::text("cert-file", "", "certificate that is shown to clients"),
        Flag::text("key-file", "", "key of --cert-file"),
        Flag::text("trusted-ca-file", "", "require client certificates signed by these CAs"),
        Flag::text("client-crl-file", "", "list of revoked client certificates"),
        Flag::list("listen-cipher-suites", "", "cipher suites of TLS 1.2 that clients may use, separated by commas"),
        Flag::text("tls-min-version", "TLS1.2", "lowest version for clients: TLS1.2 or TLS1.3"),
        Flag::text("tls-max-version", "", "highest version for clients: TLS1.2 or TLS1.3"),
        Flag::boolean("auto-tls", "serve clients with a self-signed certificate"),
        Flag::uint64("self-signed-cert-validity", "1", "years for which the --auto-tls certificate is valid"),
        Flag::text("data-dir", "default.proxy", "directory for the --auto-tls certificate"),
        Flag::boolean("debug", "log at the debug level"),
        Flag::boolean("experimental-enable-grpc-logging", "log the method, outcome and duration of each call"),
        Flag::boolean("enable-pprof", "no effect: the proxy serves no profiles"),
        Flag::text("experimental-leasing-prefix", "", "refused: the proxy has no cache"),
        Flag::boolean("experimental-serializable-ordering", "refused: use linearizable reads, or a single endpoint"),
    ],
    args: Args::None,
    run: Some(start),
    open_ended: true,
    ..Command::NEW
};

fn start(call: &Call) -> Result<(), Failure> {
    memory::refuse_huge_pages();
    let level = if call.boolean("debug") { Level::DEBUG } else { Level::INFO };
    let _first = logging::init(&LogConfig { level, ..LogConfig::default() });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::error(format!("cannot start the async runtime: {error}")))?;
    runtime.block_on(run(call)).map_err(Failure::error)
}

async fn run(call: &Call) -> Result<(), String> {
    if !call.text("experimental-leasing-prefix").is_empty() {
        return Err("--experimental-leasing-prefix is not supported, because the proxy has no cache: remove it".into());
    }
    if call.boolean("experimental-serializable-ordering") {
        return Err(
            "--experimental-serializable-ordering is not supported: use linearizable reads, or one endpoint".into()
        );
    }
    if call.boolean("enable-pprof") {
        tracing::warn!("--enable-pprof has no effect: the proxy serves no profiles");
    }
    if call.changed("namespace") && call.text_bytes("namespace").is_empty() {
        tracing::warn!("--namespace is empty: clients can reach all keys");
    }
    let config = Config {
        registration: registration(call)?,
        upstream: upstream(call).await?,
        ping_idle: call.boolean("permit-without-stream"),
        sync_interval: duration(call, "endpoints-auto-sync-interval"),
        namespace: call.text_bytes("namespace"),
        name: std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim_end().to_owned(),
        advertised: call.text("advertise-client-url").to_owned(),
        max_concurrent_streams: match u32::try_from(call.uint("max-concurrent-streams")) {
            Ok(0) | Err(_) => u32::MAX,
            Ok(streams) => streams,
        },
        keepalive_interval: duration(call, "grpc-keepalive-interval"),
        keepalive_timeout: duration(call, "grpc-keepalive-timeout"),
        log_calls: call.boolean("experimental-enable-grpc-logging"),
    };
    let endpoints = config.upstream.endpoints.join(",");
    let proxy = Proxy::new(config).map_err(|error| error.to_string())?;
    let listeners = listeners(call)?;
    let mut signals = Signals::take()?;
    tracing::info!(
        address = call.text("listen-addr"),
        endpoints,
        namespace = call.text("namespace"),
        "started gRPC proxy"
    );
    systemd::notify("READY=1");
    let signal = proxy.serve(listeners, signals.next()).await;
    tracing::info!("stopped gRPC proxy");
    // `die_by` returns only if this is a container's init process (PID 1), which then exits with 0.
    let _success = shutdown::die_by(signal);
    Ok(())
}

fn duration(call: &Call, flag: &str) -> Duration {
    Duration::from_nanos(u64::try_from(call.duration(flag)).unwrap_or(0))
}

fn path(call: &Call, flag: &str) -> Option<PathBuf> {
    Some(call.text(flag)).filter(|text| !text.is_empty()).map(PathBuf::from)
}

fn registration(call: &Call) -> Result<Option<Registration>, String> {
    match (call.text("resolver-prefix"), call.int("resolver-ttl")) {
        ("", ..=0) => Ok(None),
        ("", _) => Err("invalid resolver-prefix \"\": --resolver-ttl needs one".into()),
        (_, ttl @ ..=0) => Err(format!("invalid resolver-ttl {ttl}: --resolver-prefix needs one second or more")),
        _ if call.text("advertise-client-url").is_empty() => {
            Err("invalid advertise-client-url \"\": --resolver-prefix needs an address to register".into())
        }
        (prefix, ttl_seconds) => Ok(Some(Registration { prefix: prefix.to_owned(), ttl_seconds })),
    }
}

/// How the members are reached.
async fn upstream(call: &Call) -> Result<dolmen_client::Config, String> {
    let discovered = tcp_gateway::found(call, call.text("cacert")).await?;
    let mut config = dolmen_client::Config::new(discovered.iter().map(Record::endpoint));
    if config.endpoints.is_empty() {
        let listed = call.list("endpoints");
        config.endpoints = listed
            .iter()
            .map(|it| dolmen_cli::redact::strip_user_info(it.trim()))
            .filter(|it| !it.is_empty())
            .collect();
    }
    let limit = |flag, default| usize::try_from(call.int(flag)).ok().filter(|bytes| *bytes > 0).unwrap_or(default);
    config.max_request_bytes = limit("max-send-bytes", config.max_request_bytes);
    config.max_recv_bytes = limit("max-recv-bytes", config.max_recv_bytes);
    config.keepalive_time = duration(call, "dial-keepalive-time");
    if call.duration("dial-keepalive-timeout") > 0 {
        config.keepalive_timeout = duration(call, "dial-keepalive-timeout");
    }
    let [ca_file, cert_file, key_file] = ["cacert", "cert", "key"].map(|flag| path(call, flag));
    let skip_verify = call.boolean("insecure-skip-tls-verify");
    if skip_verify {
        tracing::warn!("--insecure-skip-tls-verify is set: the proxy accepts any certificate of a member");
    }
    if skip_verify || ca_file.is_some() || cert_file.is_some() || key_file.is_some() {
        config.tls = Some(Tls { ca_file, cert_file, key_file, server_name: None, skip_verify });
    }
    Ok(config)
}

/// The TLS of the proxy's own ports; `None` if no flag asks for it.
fn server_tls(call: &Call) -> Result<Option<ServerTls>, String> {
    let cipher_suites = call.list("listen-cipher-suites");
    let (min_version, max_version) =
        tls_versions(call.text("tls-min-version"), call.text("tls-max-version"), &cipher_suites)?;
    let [cert_file, key_file, trusted_ca_file, crl_file] =
        ["cert-file", "key-file", "trusted-ca-file", "client-crl-file"].map(|flag| path(call, flag));
    if crl_file.is_some() && trusted_ca_file.is_none() {
        tracing::warn!(security = true, "--client-crl-file has no effect without --trusted-ca-file");
    }
    let files = if cert_file.is_some() || key_file.is_some() || trusted_ca_file.is_some() {
        TlsInfo { cert_file, key_file, trusted_ca_file, ..TlsInfo::default() }
    } else if call.boolean("auto-tls") {
        let dir = Path::new(call.text("data-dir")).join("fixtures/proxy");
        let years = u32::try_from(call.uint("self-signed-cert-validity")).unwrap_or(0);
        TlsInfo::self_signed(&dir, &[call.text("listen-addr").to_owned()], years)
            .map_err(|error| error_chain(&error))?
    } else {
        return Ok(None);
    };
    let info = TlsInfo { crl_file, cipher_suites, min_version, max_version, ..files };
    info.server(Port::Client).map(Some).map_err(|error| error_chain(&error))
}

/// Opens the port for clients, and the one for metrics.
fn listeners(call: &Call) -> Result<Vec<Listener>, String> {
    let tls = server_tls(call)?;
    let scheme = if tls.is_some() { Scheme::Https } else { Scheme::Http };
    let mut urls = vec![(Url { scheme, address: call.text("listen-addr").to_owned() }, Mode::GrpcAndHttp)];
    if !call.text("metrics-addr").is_empty() {
        let url = Url::parse(call.text("metrics-addr")).map_err(|error| format!("invalid --metrics-addr: {error}"))?;
        if url.scheme.is_tls() && tls.is_none() {
            return Err(format!(
                "--metrics-addr {url} needs a certificate: set --cert-file and --key-file, or --auto-tls"
            ));
        }
        urls.push((url, Mode::Metrics));
    }
    let limit = ConnectionLimit::new(Shares::of(raise_descriptors()).clients);
    let listen = |(mut url, mode): (Url, Mode)| {
        // As in Go, no host means all addresses.
        if url.address.starts_with(':') {
            url.address.insert_str(0, "0.0.0.0");
        }
        let plain = !url.scheme.is_tls();
        Ok(Listener {
            socket: bind(&url, false).map_err(|error| error.text)?,
            mode,
            plain,
            tls: tls.clone().filter(|_| !plain),
            limit: limit.clone(),
        })
    };
    urls.into_iter().map(listen).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_no_faults() {
        assert_eq!(ROOT.faults(), Vec::<String>::new());
    }
}
