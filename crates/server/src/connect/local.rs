//! Chooses among the clusters on this machine, for a command that was given no endpoints.
//!
//! The choice never depends on which cluster responds, because the intended one may be down.

use std::io::ErrorKind;
use std::time::Duration;

use dolmen_cli::{Call, Failure, escape, note, shell};
use dolmen_host::{Cluster, Connection, Local, address};

const TLS_FLAGS: [&str; 5] = ["cacert", "cert", "key", "insecure-transport", "insecure-skip-tls-verify"];
const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn names_endpoints(call: &Call) -> bool {
    call.changed("endpoints") || call.changed("discovery-srv")
}

/// Whether nothing listens on the default endpoint, which a command uses if it discovers no cluster.
pub(super) async fn is_default_unused() -> bool {
    let connected = tokio::time::timeout(PROBE_TIMEOUT, tokio::net::TcpStream::connect(DEFAULT_ENDPOINT)).await;
    matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

/// The local cluster for `call`; flags that were given override the discovered settings. `endpoints`: the given or
/// default ones. Prints the choice on stderr.
pub(super) async fn choose(call: &Call, endpoints: &[String]) -> Result<Option<Cluster>, Failure> {
    let search = || {
        let mut found = dolmen_host::search();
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

/// The cluster on this machine, for `--local`.
///
/// # Errors
/// There is none or several, or its settings cannot be read (exit code 2).
pub fn local_cluster() -> Result<Cluster, Failure> {
    only(&dolmen_host::search())?.ok_or_else(|| {
        Failure::bad_connection("--local: no unit, static pod or process of etcd or Dolmen was found on this machine")
            .hint("run this as root on a member's machine, or give its settings as flags in place of --local")
    })
}

/// The connection flags that `--local` stands for.
///
/// # Errors
/// Those of [`local_cluster`]; the member's URL is not known (exit code 2).
pub fn local_flags(call: &Call) -> Result<Vec<(&'static str, String)>, Failure> {
    if !call.boolean("local") {
        return Ok(Vec::new());
    }
    let cluster = local_cluster()?;
    // Another server may listen at the default endpoint. Doctor changes nothing, and shows what is wrong with the files.
    let has_default_url = |member: &&Local| member.flag("listen-client-urls").is_empty();
    let needs_url = !names_endpoints(call) && call.command().usage != "doctor";
    if let Some(member) = cluster.member.as_ref().filter(has_default_url).filter(|_| needs_url) {
        require_certain(member)?;
    }
    Ok(cluster.connection.flags())
}

/// Refuses `--local` if the member may start with other settings than those that were found.
///
/// # Errors
/// Lists the reasons (exit code 2).
pub fn require_certain(member: &Local) -> Result<(), Failure> {
    if member.doubts.is_empty() {
        return Ok(());
    }
    let doubts = escape::line(member.doubts.join("; "));
    Err(Failure::new(2, format!("--local: cannot tell the member's settings: {doubts}"))
        .hint("correct that, or give the settings as flags in place of --local"))
}

/// Whether the cluster's TLS files are the ones for these endpoints.
///
/// The local settings may not list every member. Beside the local member, any endpoint counts that must present a
/// certificate from the cluster's CA: without one, it gets neither the client's certificate nor a password.
fn fits(cluster: &Cluster, call: &Call, endpoints: &[String]) -> bool {
    let is_local = |endpoint: &String| cluster.serves_tls_at(endpoint);
    let verifies =
        !cluster.connection.cacert.is_empty() && !call.changed("cacert") && !call.boolean("insecure-skip-tls-verify");
    let has_local = endpoints.iter().any(is_local);
    let is_peer = |endpoint: &String| {
        let is_tls = address::is_tls(endpoint) != Some(false);
        verifies && is_tls && (has_local || cluster.has_peer_at(endpoint))
    };
    !endpoints.is_empty() && endpoints.iter().all(|endpoint| is_local(endpoint) || is_peer(endpoint))
}

/// Fills in the TLS flags that were not given from the local cluster with the same endpoint. A command that works
/// without them is not affected.
async fn complete(call: &Call, endpoints: &[String], found: Vec<Result<Cluster, String>>) -> Option<Cluster> {
    let may_replace_endpoint = !names_endpoints(call) && matches!(found[..], [Ok(_)]) && is_default_unused().await;
    let mut matching = found.into_iter().flatten().filter(|cluster| match may_replace_endpoint {
        true => cluster.serves_tls_at(&cluster.urls()[0]),
        false => fits(cluster, call, endpoints),
    });
    let mut cluster = matching.next().filter(|_| matching.next().is_none())?;
    if !may_replace_endpoint && !endpoints.iter().any(|endpoint| cluster.serves_tls_at(endpoint)) {
        cluster.member = None;
    }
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
pub fn member_at(endpoints: &[String]) -> Option<Local> {
    let serves_endpoint = |cluster: &Cluster| {
        let serves_one = |member: &Local| endpoints.iter().any(|endpoint| member.serves(endpoint));
        cluster.connection.endpoints == endpoints.join(",") || cluster.member.as_ref().is_some_and(serves_one)
    };
    let mut found = dolmen_host::search().into_iter().flatten().filter(serves_endpoint);
    found.next().filter(|_| found.next().is_none())?.member
}

fn describe(found: &Result<Cluster, String>) -> String {
    found.as_ref().map_or_else(Clone::clone, |Cluster { file, connection, .. }| {
        let flags: Vec<_> = connection.flags().iter().map(|(name, value)| format!("--{name}={value}")).collect();
        format!("for {file}: {}", shell::join(&flags))
    })
}
