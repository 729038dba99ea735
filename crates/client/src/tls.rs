//! Builds TLS configurations from files: trusted authorities and the client's own certificate.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_tls::{Allowed, AnyServer, Certificate, Live, Mismatch, Pem, ServerVerifier, Trust, check_pair, load_key};
use rustls::client::ResolvesClientCert;
use rustls::client::danger::ServerCertVerifier;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};
use rustls_pki_types::CertificateDer;

use crate::config::Tls;
use crate::error::{ConnectionReason, Error};

/// Reads the files of `tls` and builds the configuration for handshakes. The system's root certificates are read only
/// if certificates are verified and no CA file is given.
///
/// # Errors
/// A file cannot be read or contains no certificate or key; worded as in Go.
pub(crate) fn client_config(tls: &Tls) -> Result<ClientConfig, Error> {
    config_with(tls, identity(tls)?)
}

fn config_with(tls: &Tls, identity: Option<Identity>) -> Result<ClientConfig, Error> {
    let provider = Arc::new(dolmen_tls::provider());
    let verifier: Arc<dyn ServerCertVerifier> = if tls.skip_verify {
        Arc::new(AnyServer::new(&provider))
    } else {
        let trust = Trust::lenient(trusted(tls.ca_file.as_deref())?);
        Arc::new(ServerVerifier::new(trust, &provider, Allowed::All).with_domain(tls.domain()))
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::client(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(identity) => builder.with_client_cert_resolver(Arc::new(identity)),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

/// As [`client_config`], but rebuilt for new connections after a file has changed. `is_anonymous`: a certificate with a
/// common name is refused, whenever it is read.
///
/// # Errors
/// As [`client_config`].
pub(crate) fn live_config(tls: &Tls, is_anonymous: bool) -> Result<Live<ClientConfig>, Error> {
    let files = [&tls.ca_file, &tls.cert_file, &tls.key_file].into_iter().flatten().cloned().collect();
    let tls = tls.clone();
    Live::new("TLS", files, move || {
        let identity = identity(&tls)?;
        if let (true, Some(Identity(pair)), Some(file)) = (is_anonymous, &identity, &tls.cert_file) {
            check_anonymous(&pair.cert, file)?;
        }
        config_with(&tls, identity)
    })
}

/// Reads the files of `tls` without building a configuration.
///
/// # Errors
/// As [`client_config`].
pub(crate) fn check(tls: &Tls) -> Result<(), Error> {
    identity(tls)?;
    match &tls.ca_file {
        Some(path) => trusted(Some(path)).map(|_| ()),
        None => Ok(()),
    }
}

/// The client's own certificate. It is presented as it is, even if it cannot be parsed here: the server
/// decides whether to accept it.
#[derive(Debug)]
struct Identity(Arc<CertifiedKey>);

impl ResolvesClientCert for Identity {
    fn resolve(&self, _hints: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.key.choose_scheme(schemes).is_some().then(|| Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn identity(tls: &Tls) -> Result<Option<Identity>, Error> {
    let (cert, key) = match (&tls.cert_file, &tls.key_file) {
        (None, None) => return Ok(None),
        (Some(cert), Some(key)) => (cert, key),
        (cert, key) => {
            let show =
                |path: &Option<PathBuf>| path.as_ref().map_or_else(String::new, |path| path.display().to_string());
            let (key, cert) = (show(key), show(cert));
            let text = format!("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]");
            return Err(Error::client(text));
        }
    };
    let (cert_pem, key_pem) = (Pem::parse(&read(cert)?), Pem::parse(&read(key)?));
    let chain = cert_pem.certificates().map_err(|error| Error::client(error.to_string()))?;
    let key = key_pem.private_key().map_err(|error| Error::client(error.to_string()))?;
    let key = load_key(&key).map_err(|why| Error::client(format!("tls: failed to parse private key: {why}")))?;
    let pair = CertifiedKey::new(chain, key);
    match check_pair(&pair) {
        Ok(()) | Err(Mismatch::Malformed) => Ok(Some(Identity(Arc::new(pair)))),
        Err(Mismatch::Key) => Err(Error::client("tls: private key does not match public key")),
        Err(Mismatch::KeyType) => Err(Error::client("tls: private key type does not match public key type")),
    }
}

fn check_anonymous(chain: &[CertificateDer<'_>], file: &Path) -> Result<(), Error> {
    let file = file.display();
    let own = chain.first().and_then(|der| Certificate::parse(der));
    match own.ok_or_else(|| Error::client(format!("x509: malformed certificate: {file}")))?.common_name {
        None => Ok(()),
        Some(name) => Err(Error::client(format!(
            "cert has non empty Common Name ({name}): {file}; the cluster would authenticate every client without a token as that \
             user, so use a certificate without one"
        ))),
    }
}

fn trusted(ca_file: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, Error> {
    match ca_file {
        Some(path) => {
            // Each section must be a certificate, whatever its label, as in etcd's client.
            Pem::parse(&read(path)?).sections.into_iter().map(|section| certificate(section.der)).collect()
        }
        // Unreadable roots are ignored: the handshake reports what it cannot verify.
        None => Ok(rustls_native_certs::load_native_certs().certs),
    }
}

/// Checks that `der` can be a trusted certificate.
fn certificate(der: Vec<u8>) -> Result<CertificateDer<'static>, Error> {
    /// First byte of a DER `SEQUENCE`, with which both certificates and keys begin.
    const SEQUENCE: u8 = 0x30;
    match Certificate::parse(&der) {
        Some(_) => Ok(der.into()),
        None if der.first() == Some(&SEQUENCE) => Err(Error::client("x509: malformed tbs certificate")),
        None => Err(Error::client("x509: malformed certificate")),
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    dolmen_tls::read_credentials(path).map_err(|error| {
        // A directory can be opened, but not read.
        let act = if error.kind() == std::io::ErrorKind::IsADirectory { "read" } else { "open" };
        Error::client(format!("{act} {}: {}", path.display(), dolmen_dial::os_text(&error)))
    })
}

/// The reason for a failed handshake, and Go's text for it.
pub(crate) fn handshake_text(error: &rustls::Error, name: &str) -> (ConnectionReason, String) {
    use rustls::AlertDescription as Alert;
    let reason = match error {
        rustls::Error::InvalidCertificate(_) => ConnectionReason::ServerCertificate,
        rustls::Error::AlertReceived(
            Alert::BadCertificate
            | Alert::CertificateRequired
            | Alert::UnknownCA
            | Alert::CertificateExpired
            | Alert::CertificateUnknown,
        ) => ConnectionReason::ClientCertificate,
        rustls::Error::AlertReceived(
            Alert::HandshakeFailure | Alert::ProtocolVersion | Alert::NoApplicationProtocol,
        )
        | rustls::Error::InvalidMessage(_) => ConnectionReason::Protocol,
        _ => ConnectionReason::Other,
    };
    (reason, dolmen_tls::handshake_text(error, name))
}
