//! How to connect to a member, by its settings.

use std::net::IpAddr;
use std::path::Path;

use dolmen_types::conditions::CertificateFault;
use dolmen_types::url::Url;

use super::settings::Settings;
use crate::address::host;
use crate::certificates::{authorities_beside, certificates_in, client_fault, is_accepted, server_fault};
use crate::{Cluster, Connection, Local};

/// The client certificates of etcdadm, kubeadm and k0s, relative to the directory of the CA certificate.
const INSTALLED_CLIENTS: [&str; 3] = ["etcdctl-etcd-client", "healthcheck-client", "../apiserver-etcd-client"];

/// `client`: if an installer makes the certificates, the name of the one for clients, which lies beside the CA's.
pub fn cluster_of(member: Local, client: Option<&str>) -> Cluster {
    let settings = &member.flags;
    let mut connection = Connection { endpoints: endpoint(settings, client.is_some()), ..Connection::default() };
    if Url::parse(&connection.endpoints).is_ok_and(|url| url.scheme.is_tls()) {
        match settings.get("trusted-ca-file").filter(|file| !file.is_empty()) {
            Some(authority) => {
                [connection.cert, connection.key] = client_pair(settings, authority, client);
                connection.cacert =
                    separate_authority(settings, authority, &connection.endpoints).unwrap_or_else(|| authority.clone());
            }
            None => connection.cacert = authority(settings, &connection.endpoints).unwrap_or_default(),
        }
    }
    Cluster { file: member.source.clone(), connection, member: Some(member) }
}

fn beside(file: &str, name: &str) -> String {
    Path::new(file).with_file_name(name).display().to_string()
}

/// Chooses a client certificate and its key. The server's own certificate may not allow client authentication, or
/// be from another CA than the clients' certificates.
fn client_pair(settings: &Settings, authority: &str, client: Option<&str>) -> [String; 2] {
    let installed = |name: &str| ["crt", "key"].map(|suffix| beside(authority, &format!("{name}.{suffix}")));
    let own = |prefix: &str| {
        ["cert", "key"].map(|it| settings.get(&format!("{prefix}{it}-file")).cloned().unwrap_or_default())
    };
    let is_for_clients = |[file, _]: &[String; 2]| certificates_in(file.as_ref()).first().map(|it| it.is_for_clients());
    let is_foreign =
        |[file, _]: &[String; 2]| client_fault(file.as_ref(), authority.as_ref()) == Some(CertificateFault::Authority);
    let made = client.map(installed).filter(|[cert, _]| Path::new(cert).exists());
    let first = made.into_iter().chain(["client-", ""].map(own)).find(|[cert, _]| !cert.is_empty()).unwrap_or_default();
    if is_for_clients(&first) != Some(false) && !is_foreign(&first) {
        return first;
    }
    let mut others = INSTALLED_CLIENTS.map(installed).into_iter().chain([own("peer-")]);
    others.find(|pair| is_for_clients(pair) == Some(true) && !is_foreign(pair)).unwrap_or(first)
}

/// The file that verifies the member, if the CA of its clients has not signed its certificate. If its own CA is not on
/// this machine, that is the certificate itself, which verifies no other member.
fn separate_authority(settings: &Settings, of_clients: &str, endpoint: &str) -> Option<String> {
    let (own, of_clients) = (Path::new(settings.get("cert-file")?), Path::new(of_clients));
    server_fault(own, of_clients, host(endpoint)).filter(|fault| *fault == CertificateFault::Authority)?;
    let of_peers = settings.get("peer-trusted-ca-file").map(Into::into);
    let mut candidates = of_peers.into_iter().chain(authorities_beside([own, of_clients])).chain([own.to_owned()]);
    Some(candidates.find(|file| is_accepted(own, file, endpoint))?.display().to_string())
}

/// The CA file that verifies a member that requires no client certificates, and so has no trusted CA in its settings.
fn authority(settings: &Settings, endpoint: &str) -> Option<String> {
    let Some(own) = settings.get("cert-file") else {
        let of_auto_tls = format!("{}/fixtures/client/cert.pem", settings.get("data-dir")?);
        return is_accepted(of_auto_tls.as_ref(), of_auto_tls.as_ref(), endpoint).then_some(of_auto_tls);
    };
    let self_signed = certificates_in(own.as_ref()).first()?.is_authority.then_some(own);
    let named = settings.get("peer-trusted-ca-file").into_iter().chain(self_signed).cloned();
    let mut candidates = named.chain(["ca.crt", "ca.pem"].map(|name| beside(own, name)));
    candidates.find(|authority| is_accepted(own.as_ref(), authority.as_ref(), endpoint))
}

/// Prefers loopback, which is certainly this machine. With TLS, that needs a certificate that is known to name it.
fn endpoint(settings: &Settings, certifies_loopback: bool) -> String {
    let urls = |name| settings.get(name).into_iter().flat_map(|list| list.split(',')).map(str::trim);
    let on_loopback = |text: &str| {
        let url = Url::parse(text).ok().filter(|url| certifies_loopback || !url.scheme.is_tls())?;
        let (host, port) = url.host_port()?;
        match host.parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() => Some(format!("{}://127.0.0.1:{port}", url.scheme.name())),
            ip => (host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())).then(|| text.to_owned()),
        }
    };
    urls("listen-client-urls").find_map(on_loopback).unwrap_or_else(|| {
        let mut others = urls("advertise-client-urls").chain(urls("listen-client-urls"));
        others.next().unwrap_or("http://127.0.0.1:2379").to_owned()
    })
}
