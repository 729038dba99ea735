//! TLS configuration of a port, from the same flags as etcd's.
//!
//! A [`TlsInfo`] contains the flags of one port. [`TlsInfo::server`] creates the listening side, [`TlsInfo::client`]
//! the dialling side; both check the files at once, so that mistakes prevent the start instead of failing handshakes
//! later. The files are reloaded independently while the member runs: a damaged revocation list does not prevent the
//! use of a renewed certificate.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use dolmen_tls::{Allowed, AnyServer, ClientVerifier, Live, Revoked, ServerVerifier};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};

use crate::expiry::{Expires, Expiry};
use crate::files::{ConfigWithExpiry, KeyFiles, read_revoked, trust, trust_path};
use crate::handshake::ServerTls;

/// Cipher suites that etcd's flag accepts but that are not supported here; all of them use CBC or lack forward secrecy.
const UNSUPPORTED_SUITES: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// Supported protocol versions; older ones are not supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    Tls12,
    Tls13,
}

/// The kind of port that a server configuration is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// Offers HTTP/2 and HTTP/1.1.
    Client,
    /// Offers HTTP/1.1; a client certificate must match the address it is used from.
    Peer,
}

/// The TLS flags of one port. `None` and empty values mean that a flag was not given.
#[derive(Clone, Debug, Default)]
pub struct TlsInfo {
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    /// Used for dialling instead of the pair above.
    pub client_cert_file: Option<PathBuf>,
    pub client_key_file: Option<PathBuf>,
    pub trusted_ca_file: Option<PathBuf>,
    /// Require client certificates. A trusted CA implies this.
    pub client_cert_auth: bool,
    /// Revocation list for client certificates.
    pub crl_file: Option<PathBuf>,
    /// Common names of which the peer's certificate must have one; empty for any.
    pub allowed_cns: Vec<String>,
    /// Host names of which the peer's certificate must match one; empty for any.
    pub allowed_hostnames: Vec<String>,
    /// Do not check that a peer's certificate matches its address.
    pub skip_client_san_verify: bool,
    /// Accept any server certificate when dialling.
    pub insecure_skip_verify: bool,
    /// Verify servers against this name instead of the dialled one.
    pub server_name: Option<String>,
    pub min_version: Option<TlsVersion>,
    pub max_version: Option<TlsVersion>,
    /// Go's names, for TLS 1.2; the suites of 1.3 are always enabled.
    pub cipher_suites: Vec<String>,
    /// The certificate was created by [`TlsInfo::self_signed`]: such members do not verify each other.
    pub self_signed: bool,
}

/// TLS configuration for dialling.
#[derive(Clone, Debug)]
pub struct ClientTls {
    config: Arc<Live<ConfigWithExpiry<ClientConfig>>>,
    keys: Option<Arc<KeyFiles>>,
    /// See [`TlsInfo::server_name`].
    pub server_name: Option<String>,
}

impl ClientTls {
    /// The configuration for the next connection, reloaded if its files have changed.
    pub fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.config.current().config)
    }

    /// When the files of these connections expire.
    pub fn expiries(&self) -> Vec<Expiry> {
        self.keys.iter().filter_map(|keys| keys.expiry()).chain(self.config.expiry()).collect()
    }
}

/// Why the flags do not result in a TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")]
    Pair { key: String, cert: String },
    #[error("ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: {cert}]")]
    ClientPair { key: String, cert: String },
    #[error("AllowedCNs and AllowedHostnames are mutually exclusive (cns={cns:?}, hostnames={hostnames:?})")]
    Exclusive { cns: Vec<String>, hostnames: Vec<String> },
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("{}: {what}", path.display())]
    File { path: PathBuf, what: String },
    #[error("unexpected TLS cipher suite {0:?}")]
    CipherSuite(String),
    #[error("none of the TLS cipher suites {} is supported", .0.join(", "))]
    NoCipherSuite(Vec<String>),
    #[error("the minimum TLS version is above the maximum TLS version")]
    Versions,
    #[error("selfSignedCertValidity is invalid,it should be greater than 0")]
    Validity,
    #[error("cannot generate a certificate")]
    Generate(#[from] rcgen::Error),
    #[error("{0}")]
    Config(String),
}

impl TlsInfo {
    /// Whether no certificate is configured.
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_none() && self.key_file.is_none()
    }

    /// Creates the configuration for the listening side of a port.
    ///
    /// # Errors
    /// Flags contradict each other, or a file cannot be used.
    pub fn server(&self, port: Port) -> Result<ServerTls, TlsError> {
        let pair = self.pair()?;
        self.client_pair()?;
        let provider = Arc::new(self.provider()?);
        let keys = Arc::new(KeyFiles::load(pair)?);
        let verifies = self.client_cert_auth || self.trusted_ca_file.is_some();
        let revoked = match &self.crl_file {
            Some(path) if verifies => {
                let file = path.clone();
                let list = Live::new("revocation list", vec![path.clone()], move || read_revoked(&file))?;
                Some(Arc::new(list))
            }
            _ => None,
        };
        let mut files: Vec<Arc<dyn Expires>> = vec![keys.clone()];
        files.extend(revoked.clone().map(|list| list as Arc<dyn Expires>));
        let (info, trusted) = (self.clone(), if verifies { vec![self.trust_path()?] } else { Vec::new() });
        let config = Live::new("trusted CAs", trusted, move || {
            info.server_config(port, verifies, &provider, Arc::clone(&keys), revoked.clone())
        })?;
        let check_client_san = port == Port::Peer && !self.skip_client_san_verify;
        Ok(ServerTls::new(config, files, port, check_client_san))
    }

    fn server_config(
        &self,
        port: Port,
        verifies: bool,
        provider: &Arc<CryptoProvider>,
        keys: Arc<KeyFiles>,
        revoked: Option<Arc<Live<Revoked>>>,
    ) -> Result<ConfigWithExpiry<ServerConfig>, TlsError> {
        let allowed = self.allowed()?;
        let builder = ServerConfig::builder_with_provider(Arc::clone(provider))
            .with_protocol_versions(&self.versions()?)
            .map_err(config_error)?;
        let (builder, not_after) = if verifies {
            let trust = self.trust()?;
            let not_after = trust.not_after();
            let verifier = ClientVerifier::new(trust, provider, allowed, revoked)
                .map_err(|error| TlsError::Config(error.to_string()))?;
            (builder.with_client_cert_verifier(Arc::new(verifier)), not_after)
        } else {
            (builder.with_no_client_auth(), None)
        };
        let mut config = builder.with_cert_resolver(keys);
        config.alpn_protocols = match port {
            Port::Client => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
            Port::Peer => vec![b"http/1.1".to_vec()],
        };
        // Resuming a session would skip the check whether the certificate has been revoked.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(ConfigWithExpiry { config: Arc::new(config), not_after })
    }

    /// Creates the configuration for dialling. Without a CA file, the system's CAs are trusted.
    ///
    /// # Errors
    /// As [`TlsInfo::server`].
    pub fn client(&self) -> Result<ClientTls, TlsError> {
        let provider = Arc::new(self.provider()?);
        let keys = if self.is_empty() {
            None
        } else {
            let pair = match self.client_pair()? {
                Some(pair) => pair,
                None => self.pair()?,
            };
            Some(Arc::new(KeyFiles::load(pair)?))
        };
        let skips_verification = self.insecure_skip_verify || self.self_signed;
        let (info, shown) = (self.clone(), keys.clone());
        let trusted = if skips_verification { Vec::new() } else { vec![self.trust_path()?] };
        let config =
            Live::new("trusted CAs", trusted, move || info.client_config(skips_verification, &provider, &shown))?;
        Ok(ClientTls { config: Arc::new(config), keys, server_name: self.server_name.clone() })
    }

    fn client_config(
        &self,
        skips_verification: bool,
        provider: &Arc<CryptoProvider>,
        keys: &Option<Arc<KeyFiles>>,
    ) -> Result<ConfigWithExpiry<ClientConfig>, TlsError> {
        let allowed = self.allowed()?;
        let builder = ClientConfig::builder_with_provider(Arc::clone(provider))
            .with_protocol_versions(&self.versions()?)
            .map_err(config_error)?
            .dangerous();
        let (builder, not_after) = if skips_verification {
            (builder.with_custom_certificate_verifier(Arc::new(AnyServer::new(provider))), None)
        } else {
            let trust = self.trust()?;
            let not_after = trust.not_after();
            let verifier = ServerVerifier::new(trust, provider, allowed);
            (builder.with_custom_certificate_verifier(Arc::new(verifier)), not_after)
        };
        let mut config = match keys {
            None => builder.with_no_client_auth(),
            Some(keys) => builder.with_client_cert_resolver(keys.clone()),
        };
        config.resumption = Resumption::disabled();
        Ok(ConfigWithExpiry { config: Arc::new(config), not_after })
    }

    fn pair(&self) -> Result<(PathBuf, PathBuf), TlsError> {
        match (&self.cert_file, &self.key_file) {
            (Some(cert), Some(key)) => Ok((cert.clone(), key.clone())),
            (cert, key) => Err(TlsError::Pair { key: shown(key), cert: shown(cert) }),
        }
    }

    fn client_pair(&self) -> Result<Option<(PathBuf, PathBuf)>, TlsError> {
        match (&self.client_cert_file, &self.client_key_file) {
            (Some(cert), Some(key)) => {
                let pair = (cert.clone(), key.clone());
                crate::files::read_pair(&pair)?;
                Ok(Some(pair))
            }
            (None, None) => Ok(None),
            (cert, key) => Err(TlsError::ClientPair { key: shown(key), cert: shown(cert) }),
        }
    }

    fn allowed(&self) -> Result<Allowed, TlsError> {
        match (self.allowed_cns.is_empty(), self.allowed_hostnames.is_empty()) {
            (true, true) => Ok(Allowed::All),
            (false, true) => Ok(Allowed::CommonNames(self.allowed_cns.clone())),
            (true, false) => Ok(Allowed::Hostnames(self.allowed_hostnames.clone())),
            (false, false) => {
                Err(TlsError::Exclusive { cns: self.allowed_cns.clone(), hostnames: self.allowed_hostnames.clone() })
            }
        }
    }

    fn versions(&self) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
        let min = self.min_version.unwrap_or(TlsVersion::Tls12);
        let max = self.max_version.unwrap_or(TlsVersion::Tls13);
        let all = [(TlsVersion::Tls12, &rustls::version::TLS12), (TlsVersion::Tls13, &rustls::version::TLS13)];
        let chosen: Vec<_> =
            all.into_iter().filter(|(version, _)| (min..=max).contains(version)).map(|(_, version)| version).collect();
        if chosen.is_empty() { Err(TlsError::Versions) } else { Ok(chosen) }
    }

    /// Checks the names of cipher suites, and logs the unsupported ones. If no supported suite remains, that is an
    /// error only for ports with TLS.
    ///
    /// # Errors
    /// A cipher suite name is unknown.
    pub fn check_cipher_suites(&self) -> Result<(), TlsError> {
        if let Err(error @ TlsError::CipherSuite(_)) = self.provider() {
            return Err(error);
        }
        for name in self.cipher_suites.iter().filter(|name| UNSUPPORTED_SUITES.contains(&name.as_str())) {
            tracing::warn!(security = true, cipher_suite = name, "ignoring an unsupported TLS cipher suite");
        }
        Ok(())
    }

    fn provider(&self) -> Result<CryptoProvider, TlsError> {
        let mut provider = dolmen_tls::provider();
        if self.cipher_suites.is_empty() {
            return Ok(provider);
        }
        let tls12 = |suite: &rustls::SupportedCipherSuite| suite.tls13().is_none();
        let mut wanted = Vec::new();
        for name in &self.cipher_suites {
            // Go has two old names without the hash.
            let full = if name.ends_with("CHACHA20_POLY1305") { format!("{name}_SHA256") } else { name.clone() };
            match provider.cipher_suites.iter().find(|suite| go_name(suite) == full) {
                Some(suite) => wanted.push(*suite),
                None if UNSUPPORTED_SUITES.contains(&name.as_str()) => {}
                None => return Err(TlsError::CipherSuite(name.clone())),
            }
        }
        let has_tls12 = wanted.iter().any(tls12);
        if wanted.is_empty() || (!has_tls12 && self.max_version == Some(TlsVersion::Tls12)) {
            return Err(TlsError::NoCipherSuite(self.cipher_suites.clone()));
        }
        wanted.retain(tls12);
        wanted.splice(0..0, provider.cipher_suites.iter().copied().filter(|suite| !tls12(suite)));
        provider.cipher_suites = wanted;
        Ok(provider)
    }

    fn trust_path(&self) -> Result<PathBuf, TlsError> {
        trust_path(self.trusted_ca_file.as_deref())
    }

    fn trust(&self) -> Result<dolmen_tls::Trust, TlsError> {
        trust(&self.trust_path()?)
    }
}

fn shown(path: &Option<PathBuf>) -> String {
    path.as_ref().map_or_else(String::new, |path| path.display().to_string())
}

fn config_error(error: rustls::Error) -> TlsError {
    TlsError::Config(error.to_string())
}

/// rustls prefixes its suites with the version; Go does so only for 1.3, without the `13`.
fn go_name(suite: &rustls::SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replace("TLS13_", "TLS_")
}
