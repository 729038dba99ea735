//! Connects to an endpoint step by step, to find the step that fails. Sends no request, password or token.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dolmen_tls::Certificate;
use dolmen_types::conditions;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use tokio::io::AsyncReadExt;

use crate::config::Tls;
use crate::dial::{self, Failure, Peer, Security, Settings, Stream};
use crate::endpoint::{Address, Endpoint};
use crate::error::{Cause, ConnectionError, ConnectionReason};
use crate::tls::client_config;

/// The steps of connecting, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    Resolve,
    Connect,
    Tls,
    /// The server's first HTTP/2 frame. With TLS 1.3, a rejected client certificate shows only here.
    Http2,
}

/// The step at which connecting failed.
#[derive(Clone, Debug)]
pub struct StepFailure {
    pub step: Step,
    pub error: ConnectionError,
}

/// The result of [`probe`].
#[derive(Clone, Debug, Default)]
pub struct Probe {
    /// Whether the endpoint is one with TLS.
    pub tls: bool,
    /// The server's chain, if it was accepted.
    pub certificates: Vec<Certificate>,
    /// Whether the server asked for a client certificate.
    pub asks_for_certificate: bool,
    pub failure: Option<StepFailure>,
}

/// Connects as a [`crate::Client`] with these TLS settings would, and disconnects. Ends within `limit`.
pub async fn probe(endpoint: &str, tls: Option<&Tls>, limit: Duration) -> Probe {
    probe_with_cause(endpoint, tls, limit).await.0
}

/// As [`probe`], with what else is known of a failure.
pub async fn probe_with_cause(endpoint: &str, tls: Option<&Tls>, limit: Duration) -> (Probe, Option<Cause>) {
    let endpoint = Endpoint::parse(endpoint, tls.is_some());
    let mut progress = Progress::default();
    let attempt = async {
        let stream = progress.open(&endpoint, tls, &["h2"]).await?;
        let scheme = if endpoint.tls { "https" } else { "http" };
        let settings = Settings::default();
        dial::http2_handshake(&endpoint, stream, scheme, Peer { addresses: None, tls: endpoint.tls }, settings).await
    };
    let attempt = async {
        tokio::select! {
            outcome = attempt => outcome,
            Some(failure) = rejection_before_serving(&endpoint, tls, limit / 2), if endpoint.tls => Err(failure),
        }
    };
    let late =
        |_| Err(Failure::new(ConnectionReason::Timeout, format!("no answer within {:.1} s", limit.as_secs_f64())));
    let failure = tokio::time::timeout(limit, attempt).await.unwrap_or_else(late).err();
    let cause = failure.as_ref().and_then(|failure| failure.2);
    let probe = Probe {
        tls: endpoint.tls,
        certificates: progress.certificates,
        asks_for_certificate: progress.asked.load(Ordering::Relaxed),
        failure: failure.map(|Failure(reason, text, _)| StepFailure {
            step: progress.step,
            error: ConnectionError { endpoint: endpoint.text, reason, text },
        }),
    };
    (probe, cause)
}

/// After `delay`, tries a TLS handshake for the conditions endpoint, the only one that a member completes before it
/// serves clients.
async fn rejection_before_serving(endpoint: &Endpoint, tls: Option<&Tls>, delay: Duration) -> Option<Failure> {
    tokio::time::sleep(delay).await;
    let failure = match Progress::default().open(endpoint, tls, &["http/1.1", conditions::PATH]).await {
        // With TLS 1.3, the rejection of the client's certificate follows the handshake.
        Ok(mut stream) => dial::handshake_failure(&stream.read_u8().await.err()?, endpoint.host()),
        Err(failure) => failure,
    };
    matches!(failure.0, ConnectionReason::ServerCertificate | ConnectionReason::ClientCertificate).then_some(failure)
}

/// The progress of a connection attempt.
pub(crate) struct Progress {
    step: Step,
    certificates: Vec<Certificate>,
    asked: Arc<AtomicBool>,
}

impl Default for Progress {
    fn default() -> Self {
        Self { step: Step::Resolve, certificates: Vec::new(), asked: Arc::default() }
    }
}

impl Progress {
    /// Takes the steps before HTTP. `protocols`: the names for ALPN.
    pub async fn open(
        &mut self,
        endpoint: &Endpoint,
        tls: Option<&Tls>,
        protocols: &[&str],
    ) -> Result<Box<dyn Stream>, Failure> {
        let mut stream: Box<dyn Stream> = match &endpoint.address {
            Address::Tcp(address) => {
                Box::new(dial::DIALER.connect_observed(address, || self.step = Step::Connect).await?)
            }
            Address::Unix(path) => {
                self.step = Step::Connect;
                Box::new(dial::connect_unix(path).await?)
            }
        };
        if endpoint.tls {
            self.step = Step::Tls;
            let tls = tls.cloned().unwrap_or_default();
            let mut config = client_config(&tls)
                .map_err(|error| Failure::new(ConnectionReason::Configuration, error.to_string()))?;
            config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
            let identity = Arc::clone(&config.client_auth_cert_resolver);
            config.client_auth_cert_resolver = Arc::new(Observed { identity, asked: Arc::clone(&self.asked) });
            let server_name = tls.only_name().map(str::to_owned);
            let secured =
                dial::tls_handshake(endpoint, stream, Security { config: config.into(), server_name }).await?;
            let chain = secured.get_ref().1.peer_certificates().unwrap_or_default();
            self.certificates = chain.iter().filter_map(|der| Certificate::parse(der)).collect();
            stream = Box::new(secured);
        }
        self.step = Step::Http2;
        Ok(stream)
    }
}

/// Records that the server asked for the client's certificate.
#[derive(Debug)]
struct Observed {
    identity: Arc<dyn ResolvesClientCert>,
    asked: Arc<AtomicBool>,
}

impl ResolvesClientCert for Observed {
    fn resolve(&self, hints: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.asked.store(true, Ordering::Relaxed);
        self.identity.resolve(hints, schemes)
    }

    fn has_certs(&self) -> bool {
        self.identity.has_certs()
    }
}
