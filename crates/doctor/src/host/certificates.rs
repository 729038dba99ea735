//! Verifies certificate files as the other side of a connection would.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use dolmen_client::{Certificate, Tls};
use dolmen_tls::{Allowed, Pem, ServerVerifier, Trust, certificate_fault};
use dolmen_types::conditions::CertificateFault;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

use super::setup::Local;
use crate::doctor::observations::{host, is_tls};

/// The TLS files of the member's client port or peer port.
pub struct Credentials {
    /// The prefix of the port's TLS flags: empty, or `peer-`.
    pub prefix: &'static str,
    pub tls: Tls,
    /// The flag whose file cannot be loaded, and why.
    pub unusable: Option<(String, String)>,
    pub certificate: Option<Certificate>,
    /// The host in the member's advertised URL.
    pub host: String,
    /// Why a client that trusts the member's own CAs rejects the certificate for `host`.
    pub fault: Option<CertificateFault>,
}

impl Credentials {
    /// The credentials of the ports that use TLS.
    pub fn of(setup: &Local) -> Vec<Credentials> {
        let ports = [
            ("peer-", "listen-peer-urls", "initial-advertise-peer-urls"),
            ("", "listen-client-urls", "advertise-client-urls"),
        ];
        let secured = ports.into_iter().filter(|(_, listened, _)| setup.urls(listened).into_iter().any(is_tls));
        secured.map(|(prefix, _, advertised)| Credentials::read(setup, prefix, advertised)).collect()
    }

    fn read(setup: &Local, prefix: &'static str, advertised: &str) -> Credentials {
        let path = |name: &str| setup.path(&format!("{prefix}{name}")).map(Path::to_owned);
        let [cert_file, key_file, ca_file] = ["cert-file", "key-file", "trusted-ca-file"].map(path);
        let tls = Tls { cert_file, key_file, ca_file, ..Tls::default() };
        let host = setup.urls(advertised).first().map_or("localhost", |url| host(url)).to_owned();
        let own = tls.cert_file.as_deref();
        Credentials {
            prefix,
            unusable: unusable(&tls).map(|(flag, why)| (format!("{prefix}{flag}"), why)),
            certificate: own.and_then(|file| certificates_in(file).into_iter().next()),
            fault: own.and_then(|file| server_fault(file, tls.ca_file.as_deref().unwrap_or(file), &host)),
            host,
            tls,
        }
    }
}

fn unusable(tls: &Tls) -> Option<(&'static str, String)> {
    for (flag, file) in [("cert-file", &tls.cert_file), ("key-file", &tls.key_file), ("trusted-ca-file", &tls.ca_file)]
    {
        let Some(file) = file else { continue };
        match std::fs::File::open(file).map_err(|error| error.kind()) {
            Err(ErrorKind::NotFound) => return Some((flag, "does not exist".to_owned())),
            // The member's user may be able to read what the caller cannot.
            Err(_) => return None,
            Ok(_) if flag != "key-file" && certificates_in(file).is_empty() => {
                return Some((flag, "holds no certificate in PEM format".to_owned()));
            }
            Ok(_) => {}
        }
    }
    let (certificate, key) = tls.cert_file.as_ref().zip(tls.key_file.as_ref())?;
    if Pem::parse(super::log::tail(key).ok()?.as_bytes()).private_key().is_err() {
        return Some(("key-file", "is given as a key, but holds no unencrypted private key".to_owned()));
    }
    Some(("key-file", format!("is not the key of {} ({})", certificate.display(), tls.check().err()?)))
}

fn chain(file: &Path) -> Vec<CertificateDer<'static>> {
    Pem::parse(super::log::tail(file).unwrap_or_default().as_bytes()).certificates().unwrap_or_default()
}

/// The certificates in a PEM file; empty if the file cannot be read.
pub fn certificates_in(file: &Path) -> Vec<Certificate> {
    chain(file).iter().filter_map(|der| Certificate::parse(der)).collect()
}

fn server_fault(file: &Path, authorities: &Path, host: &str) -> Option<CertificateFault> {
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
