//! Reads certificate files, and verifies them as the other side of a connection would.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_client::Certificate;
use dolmen_tls::{Allowed, ClientVerifier, Pem, ServerVerifier, Trust, certificate_fault};
use dolmen_types::conditions::CertificateFault;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;

use crate::address::host;
use crate::files::{is_trusted, tail};

/// The most entries of a directory that are searched for CA files.
const MAX_NEIGHBOURS: usize = 500;

fn chain(file: &Path) -> Vec<CertificateDer<'static>> {
    Pem::parse(tail(file).unwrap_or_default().as_bytes()).certificates().unwrap_or_default()
}

/// The certificates in a PEM file; empty if the file cannot be read.
pub fn certificates_in(file: &Path) -> Vec<Certificate> {
    chain(file).iter().filter_map(|der| Certificate::parse(der)).collect()
}

/// Why a client that trusts `authorities` rejects the certificate in `file` for `host`.
pub fn server_fault(file: &Path, authorities: &Path, host: &str) -> Option<CertificateFault> {
    chain_fault(&chain(file), authorities, host)
}

fn chain_fault(presented: &[CertificateDer<'_>], authorities: &Path, host: &str) -> Option<CertificateFault> {
    let trusted = Some(chain(authorities)).filter(|trusted| !trusted.is_empty())?;
    let (own, intermediates) = presented.split_first()?;
    let verifier = ServerVerifier::new(Trust::lenient(trusted), &Arc::new(dolmen_tls::provider()), Allowed::All);
    let name = ServerName::try_from(host).ok()?;
    certificate_fault(&verifier.verify_server_cert(own, intermediates, &name, &[], UnixTime::now()).err()?)
}

/// Why a member that trusts `authorities` rejects a client with the certificate in `file`.
pub fn client_fault(file: &Path, authorities: &Path) -> Option<CertificateFault> {
    let (presented, trust) = (chain(file), Trust::lenient(chain(authorities)));
    let (own, intermediates) = presented.split_first()?;
    let verifier = ClientVerifier::new(trust, &Arc::new(dolmen_tls::provider()), Allowed::All, None).ok()?;
    certificate_fault(&verifier.verify_client_cert(own, intermediates, UnixTime::now()).err()?)
}

/// Whether a client that trusts `authorities` accepts the certificate in `file` at `endpoint`.
pub fn is_accepted(file: &Path, authorities: &Path, endpoint: &str) -> bool {
    [file, authorities].iter().all(|it| !chain(it).is_empty())
        && server_fault(file, authorities, host(endpoint)).is_none()
}

/// The files in the directories of `files` that have only CA certificates, and belong to root or to the caller.
pub fn authorities_beside(files: [&Path; 2]) -> impl Iterator<Item = PathBuf> {
    let directories = files.into_iter().filter_map(|file| std::fs::read_dir(file.parent()?).ok());
    let entries = directories.flat_map(|entries| entries.flatten().take(MAX_NEIGHBOURS));
    let paths: BTreeSet<PathBuf> = entries.map(|entry| entry.path()).collect();
    let is_candidate = |path: &PathBuf| {
        path.extension().is_some_and(|suffix| suffix == "crt" || suffix == "pem") && path.is_file() && is_trusted(path)
    };
    paths.into_iter().filter(is_candidate).filter(|path| {
        let found = certificates_in(path);
        !found.is_empty() && found.iter().all(|certificate| certificate.is_authority)
    })
}

/// A file nearby with the intermediate certificates that `file` lacks to be accepted by those who trust `authorities`.
pub fn missing_intermediate(file: &Path, authorities: &Path, host: &str) -> Option<PathBuf> {
    server_fault(file, authorities, host).filter(|fault| *fault == CertificateFault::Authority)?;
    let completes = |other: &PathBuf| chain_fault(&[chain(file), chain(other)].concat(), authorities, host).is_none();
    authorities_beside([file, authorities]).find(completes)
}
