//! Verifies the certificates of servers and clients: Go's rules, and those of etcd's flags.
//!
//! A certificate is checked in Go's order, which determines the error for one with several faults: its dates, then its
//! name (for servers), then its chain. Then `allowed-cn` and `allowed-hostname` are checked, names that a certificate must
//! have, and a revocation list of serial numbers. [`AnyServer`] checks none of this.

use std::sync::Arc;

use dolmen_types::conditions::CertificateFault;
use dolmen_types::hex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::live::Live;
use crate::public_key::PublicKey;
use crate::revoked::Revoked;
use crate::words::{refusal, refusal_for};
use crate::x509::{CLIENT_AUTH, Certificate, Oid, SERVER_AUTH};
use crate::{chain, hostname};

/// Go's error for a certificate that has the right name only in the common name, which has not been used since 2020.
pub const LEGACY_COMMON_NAME: &str = "certificate relies on legacy Common Name field, use SANs instead";

/// Which of the trusted certificates are accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Allowed {
    All,
    /// Only those with one of these common names.
    CommonNames(Vec<String>),
    /// Only those valid for one of these hosts.
    Hostnames(Vec<String>),
}

impl Allowed {
    fn check(&self, certificate: &Certificate) -> Result<(), Error> {
        let passes = match self {
            Self::All => true,
            Self::CommonNames(names) => certificate.common_name.as_ref().is_some_and(|name| names.contains(name)),
            Self::Hostnames(names) => names.iter().any(|name| certificate.is_valid_for(name)),
        };
        // The peer is told that the certificate is bad, as in Go.
        passes.then_some(()).ok_or(Error::InvalidCertificate(CertificateError::NotValidForName))
    }
}

/// The trusted certificates: all of them as end entities, and those that may sign others as roots of chains.
#[derive(Clone, Debug)]
pub struct Trust(Vec<Certificate>);

impl Trust {
    /// Trusts `certificates` and ignores invalid ones: a single bad certificate in a system's bundle must not disable
    /// the others.
    pub fn lenient(certificates: Vec<CertificateDer<'static>>) -> Self {
        Self(certificates.iter().filter_map(|der| Certificate::parse(der)).collect())
    }

    /// When the last certificate expires, in seconds since 1970: from then on no chain is valid.
    pub fn not_after(&self) -> Option<i64> {
        self.0.iter().map(|certificate| certificate.not_after).max()
    }

    fn check_chain(
        &self,
        certificate: &Certificate,
        intermediates: &[CertificateDer<'_>],
        usage: Oid,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let intermediates: Vec<_> = intermediates.iter().filter_map(|der| Certificate::parse(der)).collect();
        chain::verify(certificate, &intermediates, &self.0, usage, now)
    }
}

fn parse(certificate: &CertificateDer<'_>) -> Result<Certificate, CertificateError> {
    Certificate::parse(certificate).ok_or(CertificateError::BadEncoding)
}

fn check_name(certificate: &Certificate, name: &ServerName<'_>) -> Result<(), CertificateError> {
    let host = name.to_str();
    if certificate.is_valid_for(&host) {
        return Ok(());
    }
    let common = certificate.common_name.as_deref().filter(|_| !certificate.has_alternative_names);
    if common.is_some_and(|common| hostname::matches(common, &host)) {
        return Err(refusal_for(CertificateFault::Name, LEGACY_COMMON_NAME));
    }
    let presented = match name {
        ServerName::IpAddress(_) => certificate.ip_names.iter().map(ToString::to_string).collect(),
        _ => certificate.dns_names.clone(),
    };
    Err(CertificateError::NotValidForNameContext { expected: name.to_owned(), presented })
}

/// The key with which the peer must have signed the handshake.
fn key_of(certificate: &CertificateDer<'_>) -> Result<PublicKey, CertificateError> {
    let key = parse(certificate)?.details.key;
    key.check_supported().map_err(refusal)?;
    Ok(key)
}

/// Like rustls's function of this name, which cannot read all certificates.
fn verify_tls12_signature(
    message: &[u8],
    key: &PublicKey,
    signed: &DigitallySignedStruct,
    supported: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let found = supported.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, algorithms) = found.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    match key.has_signed(message, signed.signature(), *algorithms) {
        Ok(true) => Ok(HandshakeSignatureValid::assertion()),
        _ => Err(CertificateError::BadSignature.into()),
    }
}

/// Methods common to the verifiers of clients and servers: they check that the peer has the certificate's key, using
/// `self.algorithms`.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, &key_of(cert)?, dss, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature_with_raw_key(message, &key_of(cert)?.der, dss, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// Verifies client certificates.
#[derive(Debug)]
pub struct ClientVerifier {
    /// The names of the trusted certificates, by which a client chooses its own.
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
    trust: Trust,
    allowed: Allowed,
    revoked: Option<Arc<Live<Revoked>>>,
}

/// Clients cannot be verified without a trusted certificate.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("no certificates are trusted")]
pub struct NoTrustedCertificates;

impl ClientVerifier {
    /// Creates a verifier. `revoked` is read in each handshake, and applies to the certificate and all that the client
    /// sends with it.
    ///
    /// # Errors
    /// `trust` contains no certificate.
    pub fn new(
        trust: Trust,
        provider: &Arc<CryptoProvider>,
        allowed: Allowed,
        revoked: Option<Arc<Live<Revoked>>>,
    ) -> Result<Self, NoTrustedCertificates> {
        if trust.0.is_empty() {
            return Err(NoTrustedCertificates);
        }
        let subjects = trust.0.iter().map(|trusted| trusted.details.subject.clone().into()).collect();
        let algorithms = provider.signature_verification_algorithms;
        Ok(Self { subjects, algorithms, trust, allowed, revoked })
    }

    fn check_revoked(&self, presented: &[&CertificateDer<'_>]) -> Result<(), Error> {
        let Some(revoked) = &self.revoked else { return Ok(()) };
        match revoked.current().first_of(presented) {
            Ok(None) => Ok(()),
            Ok(Some(serial)) => Err(Error::General(format!("transport: certificate serial {} revoked", hex(&serial)))),
            Err(_) => Err(Error::General("cannot parse a client certificate".into())),
        }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let certificate = parse(end_entity)?;
        chain::check_alone(&certificate, now)?;
        self.trust.check_chain(&certificate, intermediates, CLIENT_AUTH, now)?;
        self.allowed.check(&certificate)?;
        let presented: Vec<&CertificateDer<'_>> = std::iter::once(end_entity).chain(intermediates).collect();
        self.check_revoked(&presented)?;
        Ok(ClientCertVerified::assertion())
    }

    signatures!();
}

/// Verifies server certificates.
#[derive(Debug)]
pub struct ServerVerifier {
    algorithms: WebPkiSupportedAlgorithms,
    trust: Trust,
    allowed: Allowed,
    domain: Option<String>,
}

impl ServerVerifier {
    /// Accepts servers that `trust` and `allowed` admit; without any trusted certificate, none.
    pub fn new(trust: Trust, provider: &Arc<CryptoProvider>, allowed: Allowed) -> Self {
        Self { algorithms: provider.signature_verification_algorithms, trust, allowed, domain: None }
    }

    /// For a server that was found in the DNS records of a domain. Its certificate must name the domain, or its host if
    /// that is in the domain: a forged record could name any other host, with a valid certificate for that one.
    #[must_use]
    pub fn with_domain(self, domain: Option<&str>) -> Self {
        Self { domain: domain.map(|domain| domain.trim_end_matches('.').to_ascii_lowercase()), ..self }
    }

    fn check_name(&self, certificate: &Certificate, host: &ServerName<'_>) -> Result<(), CertificateError> {
        let Some(domain) = self.domain.as_deref() else { return check_name(certificate, host) };
        let is_in_domain = host.to_str().trim_end_matches('.').to_ascii_lowercase().ends_with(&format!(".{domain}"));
        if is_in_domain && !certificate.is_valid_for(domain) {
            return check_name(certificate, host);
        }
        check_name(certificate, &ServerName::try_from(domain).map_err(|_| CertificateError::NotValidForName)?)
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = parse(end_entity)?;
        chain::check_alone(&certificate, now)?;
        self.check_name(&certificate, server_name)?;
        self.trust.check_chain(&certificate, intermediates, SERVER_AUTH, now)?;
        self.allowed.check(&certificate)?;
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}

/// Accepts any server that has the key of its certificate: the connection is encrypted, but the server is not
/// authenticated.
#[derive(Debug)]
pub struct AnyServer {
    algorithms: WebPkiSupportedAlgorithms,
}

impl AnyServer {
    /// Uses the provider's algorithms to check the handshake's signature.
    pub fn new(provider: &CryptoProvider) -> Self {
        Self { algorithms: provider.signature_verification_algorithms }
    }
}

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}
