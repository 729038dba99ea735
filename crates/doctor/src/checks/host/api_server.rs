//! Whether the Kubernetes API server on this machine gets through to etcd with its own settings.

use dolmen_client::{Cause, ConnectionReason, Step};
use dolmen_host::ApiServer;
use dolmen_types::conditions::CertificateFault;

use super::certificates::{kubeadm_command, validity_problem};
use super::member::{Host, State};
use crate::observations::{Cluster, Contact, is_tls};
use crate::report::{Status, Verdict};

pub fn connection(cluster: &Cluster) -> Option<Verdict> {
    let host = Host::of(cluster).filter(|host| matches!(host.state, State::Working | State::Disconnected))?;
    let (server, contacts) = (host.setup.api_server.as_ref()?, &cluster.connections.api_server);
    let any_endpoint_works = contacts.iter().any(|contact| contact.failure().is_none());
    let verdicts = contacts.iter().map(|contact| {
        let Some(mut verdict) = explain(&host, server, contact) else { return Verdict::pass(&contact.url) };
        verdict.status = if any_endpoint_works { Status::Warn } else { Status::Fail };
        verdict
    });
    Verdict::worst(verdicts, "The API server's endpoints and certificate work.")
}

fn explain(host: &Host, server: &ApiServer, contact: &Contact) -> Option<Verdict> {
    let (failure, file, url) = (contact.probe.failure.as_ref()?, &server.source, &contact.url);
    let (working, authorities) = (&host.contact?.url, host.setup.flag("trusted-ca-file"));
    let use_working = format!("Correct --etcd-servers in {file}: the member on this machine answers at {working}.");
    let mut credentials = host.local.credentials.iter().filter(|own| own.prefix.is_empty());
    let has_other_issuer =
        authorities.is_empty() || credentials.any(|own| own.fault == Some(CertificateFault::Authority));
    let mut command = None;
    let (problem, fix) = match (failure.step, failure.error.reason, contact.cause, &server.tls.cert_file) {
        (Step::Resolve | Step::Connect, ..) | (_, ConnectionReason::Timeout, ..) => {
            ("nothing answers at that URL".to_owned(), use_working)
        }
        (_, ConnectionReason::Configuration, ..) => (
            format!("its TLS files cannot be loaded: {}", failure.error.text),
            format!(
                "Correct --etcd-cafile, --etcd-certfile and --etcd-keyfile in {file}, or put the files back. \
                 `kubeadm init phase certs apiserver-etcd-client` creates the certificate and key if they are \
                 missing."
            ),
        ),
        (_, _, Some(Cause::Certificate(CertificateFault::Authority)), _) if has_other_issuer => (
            "its --etcd-cafile does not verify etcd's certificate".to_owned(),
            format!(
                "Set --etcd-cafile in {file} to the CA that signed {}, and append any intermediate certificates to \
                 the latter.",
                host.setup.flag("cert-file")
            ),
        ),
        (_, _, Some(Cause::Certificate(CertificateFault::Authority)), _) => (
            "its --etcd-cafile is not the CA that signed etcd's certificate".to_owned(),
            format!("Set --etcd-cafile={authorities} in {file}."),
        ),
        (_, _, Some(Cause::Certificate(_)), _) => {
            ("etcd's certificate is not valid for that endpoint".to_owned(), use_working)
        }
        _ if contact.probe.tls != is_tls(working) => {
            ("the URL has the wrong scheme (http or https)".to_owned(), use_working)
        }
        _ if !host.setup.serves(url) && failure.error.reason != ConnectionReason::ClientCertificate => {
            ("that is not a client port of etcd".to_owned(), use_working)
        }
        (.., None) => {
            ("it has no client certificate".to_owned(), format!("Set --etcd-certfile and --etcd-keyfile in {file}."))
        }
        (.., Some(own)) => {
            let path = own.display().to_string();
            let certificate = host.local.certificates.iter().find(|(file, _)| *file == path);
            let dates = certificate.and_then(|(_, certificate)| validity_problem(certificate, host.cluster.now));
            command = kubeadm_command(own, dates.is_some());
            (
                format!("its certificate {path} {}", dates.as_deref().unwrap_or("is rejected by etcd")),
                format!(
                    "--etcd-certfile in {file} needs a valid client certificate that is signed by {authorities}. \
                     Issue such a certificate or set the flag to an existing one, and restart the API server."
                ),
            )
        }
    };
    let verdict = Verdict::fail(format!("The API server on this machine cannot use etcd at {url}: {problem}."));
    Some(verdict.evidence([&failure.error.text]).fix(fix).command(command.unwrap_or_default()))
}
