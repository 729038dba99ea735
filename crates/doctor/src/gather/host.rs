//! Examines the member on this machine, and tries the connections that its configuration names: to its peers, from the
//! kubelet, and from the API server. None of them gets a password or token.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use dolmen_admin::metrics::Metrics;
use dolmen_client::{Config, Page, Tls, get_page, probe_with_cause};
use dolmen_host::address::{address, is_same, same_host};
use dolmen_host::{Local, host_root};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use super::peer_ports::without_http2;
use super::{CALL_TIMEOUT, TOTAL_TIMEOUT, all, now};
use crate::Options;
use crate::host::backups::{self, Repository};
use crate::host::data::ListedMember;
use crate::host::firewall::Firewall;
use crate::host::runs::Logs;
use crate::host::{LocalMember, edits};
use crate::observations::{Connections, Contact, Missing, Observed, Peer, is_relative_to_machine, is_tls};

/// Timeouts for examining the machine, for an HTTP request, and for each probe that diagnoses a failed request.
const FILES_TIMEOUT: Duration = Duration::from_millis(4500);
const HTTP_TIMEOUT: Duration = Duration::from_millis(1500);
const RETRY_TIMEOUT: Duration = Duration::from_millis(500);
/// Time limit for listing a backup repository. It begins after `FILES_TIMEOUT` at the latest.
const BACKUPS_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_PAGE_BYTES: usize = 4 << 20;
const MAX_CONTACTS: usize = 16;

pub async fn examine(config: &Config, options: &Options) -> (Option<LocalMember>, Connections) {
    let Options { local: Some(setup), quick, validate, .. } = options else { return Default::default() };
    let validate = *validate;
    let examine = move |setup| {
        let local = LocalMember::examine(setup);
        LocalMember { settings_refusal: validate.and_then(|validate| edits::refusal(&local, validate, now())), ..local }
    };
    let end = Instant::now() + TOTAL_TIMEOUT;
    let (machine, logs) = (detached(setup, examine), detached(setup, |setup| Logs::read(&setup)));
    let examined = timeout(FILES_TIMEOUT, machine).await.ok().and_then(Result::ok);
    let mut local =
        examined.unwrap_or_else(|| LocalMember { setup: setup.clone(), is_incomplete: true, ..LocalMember::default() });
    let peers = local.peers().into_iter().take(MAX_CONTACTS);
    let peers = peers.map(|listed| ask_peer(listed, peer_tls(setup), config.tls.clone())).collect();
    let (peers, has_leader, probes, api_server, repositories) = tokio::join!(
        all(peers),
        has_leader(setup.urls("listen-metrics-urls").first().copied(), config.tls.as_ref()),
        try_probes(setup),
        try_api_server(setup),
        look_for_backups(setup, local.data.lacks_log && local.process.is_none()),
    );
    local.repositories = repositories;
    let authority = config.tls.as_ref().and_then(|tls| tls.ca_file.as_deref());
    local.is_pinned = authority.is_some_and(|file| file == setup.flag("cert-file"));
    // A Kubernetes node can have very many rules.
    if !quick || peers.iter().any(|peer| peer.members.is_err()) {
        let rules = timeout_at(end, detached(setup, |_| Firewall::read())).await;
        local.firewall = rules.ok().and_then(Result::ok).unwrap_or_default();
    }
    match timeout_at(end, logs).await {
        Ok(Ok(logs)) => local.logs = logs,
        _ => local.logs.error = Some("its log could not be read in time".to_owned()),
    }
    (Some(local), Connections { peers, has_leader, probes, api_server })
}

/// Runs `read` on a detached thread, because the disk may hang.
fn detached<T: Send + 'static>(setup: &Local, read: impl FnOnce(Local) -> T + Send + 'static) -> oneshot::Receiver<T> {
    let (sender, receiver) = oneshot::channel();
    let setup = setup.clone();
    // If the thread cannot be spawned, the sender is dropped, and the receiver gets an error.
    let _detached = std::thread::Builder::new().spawn(move || drop(sender.send(read(setup))));
    receiver
}

/// The repositories in the member's settings. They are only read if `is_needed`, because that can be slow.
async fn look_for_backups(setup: &Local, is_needed: bool) -> Vec<Repository> {
    let visits = backups::urls(setup).into_iter().map(|url| {
        let wanted = url.clone();
        let listing = is_needed.then(|| detached(setup, move |_| backups::newest(&wanted)));
        async move {
            let Some(listing) = listing else { return Repository { url, newest: Err(Missing::ReadOnly) } };
            let newest = timeout(BACKUPS_TIMEOUT, listing).await.ok().and_then(Result::ok);
            Repository { url, newest: newest.unwrap_or(Err(Missing::Timeout)) }
        }
    });
    all(visits.collect()).await
}

/// The certificate that the member presents to its peers, and the CAs that it trusts.
fn peer_tls(setup: &Local) -> Tls {
    let path = |flag| setup.path(flag).map(Path::to_owned);
    Tls {
        skip_verify: path("peer-cert-file").is_none() && setup.flag("peer-auto-tls") == "true",
        ca_file: path("peer-trusted-ca-file"),
        cert_file: path("peer-client-cert-file").or(path("peer-cert-file")),
        key_file: path("peer-client-key-file").or(path("peer-key-file")),
        server_name: None,
    }
}

async fn page(url: &str, tls: Option<&Tls>, path: &str, limit: Duration) -> Observed<Page> {
    let request = get_page(url, tls.filter(|_| is_tls(url)), path, MAX_PAGE_BYTES);
    Ok(timeout(limit, request).await.map_err(|_| Missing::Timeout)??)
}

async fn contact(url: String, tls: Tls, limit: Duration) -> Contact {
    let (probe, cause) = probe_with_cause(&url, (!url.starts_with("http://")).then_some(&tls), limit).await;
    Contact { url, probe, cause, closes_all: false, conditions: Err(Missing::Unsupported), identity: None }
}

/// Reads the leader state from metrics, which need no login. A separate metrics port serves them even while etcd waits
/// for a quorum.
async fn has_leader(url: Option<&str>, tls: Option<&Tls>) -> Option<bool> {
    let page = page(url?, tls, "/metrics", HTTP_TIMEOUT).await.ok()?;
    Some(Metrics::parse(&String::from_utf8_lossy(&page.body)).sum("etcd_server_has_leader", &[])? > 0.0)
}

async fn ask_peer(listed: ListedMember, tls: Tls, client_tls: Option<Tls>) -> Peer {
    let url = listed.peer_urls[0].clone();
    let answer = page(&url, Some(&tls), "/members", HTTP_TIMEOUT).await;
    let members = answer.as_ref().map_err(Missing::from).and_then(|page| {
        let parsed = serde_json::from_slice::<Vec<ListedMember>>(&page.body);
        parsed.map_err(|_| Missing::Failed(format!("status {}, and no member list", page.status)))
    });
    let (mut failed, mut has_other_scheme) = (None, false);
    if members.is_err() {
        let other = format!("{}://{}", if is_tls(&url) { "http" } else { "https" }, address(&url));
        has_other_scheme = if is_tls(&url) {
            page(&other, None, "/version", RETRY_TIMEOUT).await.is_ok_and(|page| page.status == 200)
        } else {
            let any_server = Tls { skip_verify: true, ..Tls::default() };
            let probe = contact(other, any_server, RETRY_TIMEOUT).await.probe;
            probe.asks_for_certificate || !probe.certificates.is_empty()
        };
        failed = Some(without_http2(contact(url.clone(), tls, RETRY_TIMEOUT).await, answer.as_ref().err()));
    }
    let by_url = members.iter().flatten().find(|it| it.peer_urls.contains(&url));
    let by_name = members.iter().flatten().find(|it| !it.name.is_empty() && it.name == listed.name);
    let current = by_url.or(by_name).cloned().unwrap_or(listed);
    let client_url = own_client_url(&current, &url, members.as_deref().unwrap_or_default()).cloned();
    let remote_url = current.client_urls.iter().find(|url| !is_relative_to_machine(url));
    let has_leader = has_leader(client_url.as_ref().or(remote_url).map(String::as_str), client_tls.as_ref()).await;
    let source = failed.as_ref().and_then(|_| source_address(&url));
    Peer { listed: current, url, members, failed, has_other_scheme, source, client_url, has_leader }
}

/// A client URL of `peer` that is on the host of its peer URL, and that no other member advertises. Any other may lead
/// to another cluster from here, and without a running member nothing can prove that it does not.
fn own_client_url<'p>(peer: &'p ListedMember, peer_url: &str, members: &[ListedMember]) -> Option<&'p String> {
    let others = || members.iter().filter(|other| other.id != peer.id).flat_map(|other| &other.client_urls);
    peer.client_urls.iter().find(|url| same_host(url, peer_url) && !others().any(|other| is_same(other, url)))
}

/// The address that the routing table chooses for connections to a URL with an IP address. Sends no packet.
fn source_address(url: &str) -> Option<IpAddr> {
    let peer: SocketAddr = address(url).parse().ok()?;
    let any: IpAddr = if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(peer).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The kubelet presents no certificate, and accepts any.
async fn try_probes(setup: &Local) -> Vec<Observed<u16>> {
    let probes = setup.pod().filter(|_| host_root().is_empty()).map(|pod| pod.probes.clone()).unwrap_or_default();
    let mut requests = Vec::new();
    for probe in probes {
        let tls = Tls { skip_verify: true, ..Tls::default() };
        requests.push(async move { Ok(page(&probe.url, Some(&tls), &probe.path, HTTP_TIMEOUT).await?.status) });
    }
    all(requests).await
}

async fn try_api_server(setup: &Local) -> Vec<Contact> {
    let Some(server) = &setup.api_server else { return Vec::new() };
    let endpoints = server.endpoints.iter().take(MAX_CONTACTS);
    let attempts = endpoints.map(|url| contact(url.clone(), server.tls.clone(), CALL_TIMEOUT)).collect();
    all(attempts).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unshared_client_url_on_the_host_of_the_peer_url_is_the_peers_own() {
        let listed = |id, url: &str| ListedMember { id, client_urls: vec![url.to_owned()], ..ListedMember::default() };
        for (peer_url, client_url, expected) in [
            ("http://10.0.0.2:2380", "http://10.0.0.2:2379", true),
            ("http://127.0.0.1:22380", "http://localhost:22379", true),
            ("http://10.0.0.2:2380", "http://localhost:22379", false),
            ("http://10.0.0.2:2380", "http://0.0.0.0:22379", false),
            ("http://10.0.0.2:2380", "http://172.17.0.2:2379", false),
            ("http://127.0.1.2:2380", "http://localhost:22379", false),
            ("http://127.0.0.1:22380", "http://127.0.0.1:2379", false),
        ] {
            let members = [listed(2, client_url), listed(3, "http://localhost:2379")];
            assert_eq!(own_client_url(&members[0], peer_url, &members).is_some(), expected, "{peer_url} {client_url}");
        }
    }
}
