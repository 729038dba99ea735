//! TLS handshakes on a listening port, with a time limit. Each failure is logged with etcd's message and fields, which
//! operators search for.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dolmen_tls::{Certificate, Live};
use dolmen_types::conditions::{CertificateFault, Condition, Kind, Reason};
use parking_lot::Mutex;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::field::debug;

use crate::conditions::Conditions;
use crate::expiry::{Expires, Expiry};
use crate::files::ConfigWithExpiry;
use crate::log_limit::LogLimit;
use crate::san;
use crate::tls::Port;

/// Time limit of a TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The listening side of TLS on one port.
#[derive(Clone, Debug)]
pub struct ServerTls {
    config: Arc<Live<ConfigWithExpiry<ServerConfig>>>,
    /// The port's certificate and revocation list, kept to report when they expire.
    files: Arc<[Arc<dyn Expires>]>,
    port: Port,
    /// Whether to check that a client's certificate matches its address.
    check_client_san: bool,
    /// Do not offer HTTP/2.
    http1_only: bool,
    log_limit: Arc<Mutex<LogLimit>>,
    rejections: Arc<Conditions>,
}

impl ServerTls {
    pub(crate) fn new(
        config: Live<ConfigWithExpiry<ServerConfig>>,
        files: Vec<Arc<dyn Expires>>,
        port: Port,
        check_client_san: bool,
    ) -> Self {
        let (config, files, log_limit) = (Arc::new(config), files.into(), Arc::default());
        Self { config, files, port, check_client_san, http1_only: false, log_limit, rejections: Arc::default() }
    }

    /// The same settings for a server without HTTP/2.
    pub fn with_http1_only(&self) -> Self {
        Self { http1_only: true, ..self.clone() }
    }

    /// Creates a client port from an existing configuration. Its ALPN protocols should be `h2` and `http/1.1`.
    pub fn from_config(config: ServerConfig) -> Self {
        let config = Live::fixed(ConfigWithExpiry { config: Arc::new(config), not_after: None });
        Self::new(config, Vec::new(), Port::Client, false)
    }

    /// When the files of this port expire.
    pub fn expiries(&self) -> Vec<Expiry> {
        self.files.iter().filter_map(|file| file.expiry()).chain(self.config.expiry()).collect()
    }

    /// The handshakes that have failed lately.
    pub fn conditions(&self) -> Vec<Condition> {
        self.rejections.list()
    }

    /// Performs the handshake of a connection. `None` when the connection was rejected, which is logged.
    pub async fn accept<S>(&self, io: S, remote: Option<SocketAddr>) -> Option<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut hello = None;
        let handshake = async {
            match self.tls_handshake(io, &mut hello).await {
                // The check is inside the timeout, because it may query a DNS server.
                Ok(stream) => self.check(stream, remote).await,
                Err(error) => Err(Rejection::of(&error)),
            }
        };
        let outcome = match timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(outcome) => outcome,
            Err(_) => Err(Rejection { why: "i/o timeout".into(), reason: None, fault: None, certificate: None }),
        };
        outcome.map_err(|rejection| self.log_rejection(remote, hello.as_deref().unwrap_or_default(), &rejection)).ok()
    }

    /// Logs that a connection was rejected before its handshake.
    pub fn reject(&self, remote: Option<SocketAddr>, why: &str) {
        self.log_rejection(
            remote,
            "",
            &Rejection { why: why.into(), reason: Some(Reason::Protocol), fault: None, certificate: None },
        );
    }

    /// Sets `server_name` to the name that the client requested, once it is known.
    async fn tls_handshake<S>(&self, io: S, server_name: &mut Option<String>) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), io).await?;
        *server_name = start.client_hello().server_name().map(str::to_owned);
        let mut config = Arc::clone(&self.config.current().config);
        // A client that offers only HTTP/2 has done nothing wrong: its handshake succeeds, and the caller closes the
        // connection.
        let offers_http1 = || start.client_hello().alpn().is_none_or(|mut names| names.any(|name| name == b"http/1.1"));
        if self.http1_only && offers_http1() {
            Arc::make_mut(&mut config).alpn_protocols = vec![b"http/1.1".to_vec()];
        }
        start.into_stream(config).await
    }

    async fn check<S>(&self, stream: TlsStream<S>, remote: Option<SocketAddr>) -> Result<TlsStream<S>, Rejection> {
        let presented = stream.get_ref().1.peer_certificates().and_then(|list| list.first());
        if let (true, Some(remote), Some(presented)) = (self.check_client_san, remote, presented) {
            let presented = presented.clone().into_owned();
            san::check_client_address(presented.clone(), remote.ip()).await.map_err(|why| Rejection {
                why,
                reason: Some(Reason::Certificate),
                fault: Some(CertificateFault::Name),
                certificate: Certificate::parse(&presented).map(Box::new),
            })?;
        }
        Ok(stream)
    }

    fn log_rejection(&self, remote: Option<SocketAddr>, server_name: &str, rejection: &Rejection) {
        if let Some(reason) = rejection.reason {
            let kind = match self.port {
                Port::Client => Kind::ClientHandshakeRejected,
                Port::Peer => Kind::PeerHandshakeRejected,
            };
            let address = remote.map_or_else(|| "unix".to_owned(), |remote| remote.ip().to_string());
            let condition = Condition::new(kind, &rejection.why).because(reason).about(address);
            self.rejections.record(Condition { certificate: rejection.fault, ..condition });
        }
        let Some(left_out) = self.log_limit.lock().next(Instant::now()) else { return };
        let remote_addr = remote.map(|remote| remote.to_string()).unwrap_or_default();
        let error = rejection.why.as_str();
        let names = rejection.certificate.as_ref().map(|certificate| {
            let ips: Vec<String> = certificate.ip_names.iter().map(ToString::to_string).collect();
            (ips, certificate.dns_names.clone())
        });
        let (ip_addresses, dns_names) = names.unzip();
        let (ip_addresses, dns_names) = (ip_addresses.as_ref().map(debug), dns_names.as_ref().map(debug));
        let left_out = (left_out > 0).then_some(left_out);
        // The message of a tracing event must be a literal.
        match self.port {
            Port::Client => tracing::warn!(
                remote_addr,
                server_name,
                ip_addresses,
                dns_names,
                error,
                left_out,
                "rejected connection on client endpoint"
            ),
            Port::Peer => tracing::warn!(
                remote_addr,
                server_name,
                ip_addresses,
                dns_names,
                error,
                left_out,
                "rejected connection on peer endpoint"
            ),
        }
    }
}

/// Why a connection was rejected.
struct Rejection {
    why: String,
    /// `None` if the client just disconnected or sent nothing, as TCP probes do.
    reason: Option<Reason>,
    fault: Option<CertificateFault>,
    /// Set if the certificate was valid, but may not be used from the client's address.
    certificate: Option<Box<Certificate>>,
}

impl Rejection {
    /// Describes a failed handshake with Go's text.
    fn of(error: &io::Error) -> Self {
        let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        let why = match tls {
            Some(error) => dolmen_tls::handshake_text(error, ""),
            None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
            None => error.to_string(),
        };
        Self {
            why,
            reason: tls.map(handshake_reason),
            fault: tls.and_then(dolmen_tls::certificate_fault),
            certificate: None,
        }
    }
}

/// Why a handshake has failed, on either side.
pub fn handshake_reason(error: &rustls::Error) -> Reason {
    use rustls::AlertDescription as Alert;
    match error {
        rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented => Reason::Certificate,
        rustls::Error::AlertReceived(
            Alert::BadCertificate
            | Alert::CertificateExpired
            | Alert::CertificateRequired
            | Alert::CertificateRevoked
            | Alert::CertificateUnknown
            | Alert::DecryptError
            | Alert::UnknownCA
            | Alert::UnsupportedCertificate,
        ) => Reason::OwnCertificate,
        _ => Reason::Protocol,
    }
}
