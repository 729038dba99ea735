//! Reads certificate files, and verifies them as a client would.

use std::path::Path;
use std::sync::Arc;

use dolmen_client::Certificate;
use dolmen_tls::{Allowed, Pem, ServerVerifier, Trust, certificate_fault};
use dolmen_types::conditions::CertificateFault;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

use crate::address::host;
use crate::files::tail;

fn chain(file: &Path) -> Vec<CertificateDer<'static>> {
    Pem::parse(tail(file).unwrap_or_default().as_bytes()).certificates().unwrap_or_default()
}

/// The certificates in a PEM file; empty if the file cannot be read.
pub fn certificates_in(file: &Path) -> Vec<Certificate> {
    chain(file).iter().filter_map(|der| Certificate::parse(der)).collect()
}

/// Why a client that trusts `authorities` rejects the certificate in `file` for `host`.
pub fn server_fault(file: &Path, authorities: &Path, host: &str) -> Option<CertificateFault> {
    let (presented, trusted) = (chain(file), Some(chain(authorities)).filter(|trusted| !trusted.is_empty())?);
    let (own, intermediates) = presented.split_first()?;
    let verifier = ServerVerifier::new(Trust::lenient(trusted), &Arc::new(dolmen_tls::provider()), Allowed::All);
    let name = ServerName::try_from(host).ok()?;
    certificate_fault(&verifier.verify_server_cert(own, intermediates, &name, &[], UnixTime::now()).err()?)
}

/// Whether a client that trusts `authorities` accepts the certificate in `file` at `endpoint`.
pub fn is_accepted(file: &Path, authorities: &Path, endpoint: &str) -> bool {
    [file, authorities].iter().all(|it| !chain(it).is_empty())
        && server_fault(file, authorities, host(endpoint)).is_none()
}
