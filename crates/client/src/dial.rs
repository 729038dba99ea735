//! One connection: TCP or a Unix socket, TLS if wanted, HTTP/2.
//!
//! A connection is established only once the server's first HTTP/2 frame has arrived. Otherwise a server that requires
//! TLS, or rejects our certificate after a TLS 1.3 handshake, would look like one that accepted a request and then
//! failed, and the outcome of a write would be needlessly unknown.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use dolmen_dial::{Dialer, Error as DialError, Route, os_text};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::sync::oneshot;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::config::Config;
use crate::endpoint::{Address, Endpoint};
use crate::error::{Cause, ConnectionError, ConnectionReason};
use crate::tls::handshake_text;
use crate::wire::Outgoing;

/// Flow control: unread bytes of one response, and of all responses on a connection.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
/// The window of one response on a shared connection, which stalls only when 2,048 responses are unread.
pub(crate) const SHARED_STREAM_WINDOW: u32 = 1 << 20;
const LARGEST_WINDOW: u32 = (1 << 31) - 1;
/// Largest frame accepted from a server.
const MAX_FRAME: u32 = 256 << 10;
/// Time limit of a connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Shortest ping interval: servers disconnect clients that ping too often.
const MIN_PING_INTERVAL: Duration = Duration::from_secs(10);

/// A connection in use. Clones send over the same one.
#[derive(Clone)]
pub(crate) struct Connection {
    pub sender: http2::SendRequest<Outgoing>,
    /// `http` or `https`.
    pub scheme: &'static str,
    pub authority: Arc<str>,
    pub peer: Arc<Peer>,
    max_streams: Arc<AtomicUsize>,
}

impl Connection {
    /// The server's limit of concurrent streams, as of the last call.
    pub fn max_streams(&self) -> usize {
        self.max_streams.load(Ordering::Relaxed)
    }
}

/// The two ends of a connection.
#[derive(Debug)]
pub(crate) struct Peer {
    /// Local and remote address; `None` when the system does not report them.
    pub addresses: Option<(String, String)>,
    pub tls: bool,
}

/// The HTTP/2 settings of connections.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Settings {
    /// Zero: no pings.
    pub ping_interval: Duration,
    pub ping_timeout: Duration,
    /// Also pings connections without a call.
    pub ping_idle: bool,
    /// The connection carries the calls of many independent callers, none of which may hold up the others.
    pub is_shared: bool,
}

impl Settings {
    /// The settings of a client with one caller.
    pub fn of(config: &Config) -> Settings {
        let (ping_interval, ping_timeout) = (config.keepalive_time, config.keepalive_timeout);
        Settings { ping_interval, ping_timeout, ping_idle: false, is_shared: false }
    }
}

/// Input of a TLS handshake: the configuration, and the server's name if it is not the endpoint's host.
#[derive(Clone, Debug)]
pub(crate) struct Security {
    pub config: Arc<ClientConfig>,
    pub server_name: Option<String>,
}

/// Opens all TCP connections of clients.
pub(crate) const DIALER: Dialer = Dialer::new(Route::ProxyFirst);

/// Start of the error text for a failed connection attempt.
const DIALING: &str = "transport: Error while dialing";

pub(crate) struct Failure(pub ConnectionReason, pub String, pub Option<Cause>);

impl Failure {
    pub fn new(reason: ConnectionReason, text: String) -> Self {
        Self(reason, text, None)
    }

    fn during(self, step: &str) -> Self {
        Self(self.0, format!("{step}: {}", self.1), self.2)
    }
}

/// A connection of any kind.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

/// Connects. `security` is `Some` exactly when the endpoint uses TLS.
pub(crate) async fn dial(
    endpoint: &Endpoint,
    security: Option<Security>,
    settings: Settings,
) -> Result<Connection, ConnectionError> {
    let attempt = tokio::time::timeout(CONNECT_TIMEOUT, connect(endpoint, security, settings));
    let result = attempt.await.unwrap_or_else(|_| {
        let text = format!("{DIALING}: dial {}: i/o timeout", endpoint.network());
        Err(Failure::new(ConnectionReason::Timeout, text))
    });
    result.map_err(|Failure(reason, text, _)| ConnectionError { endpoint: endpoint.text.clone(), reason, text })
}

async fn connect(endpoint: &Endpoint, security: Option<Security>, settings: Settings) -> Result<Connection, Failure> {
    let dialing = |failure: Failure| failure.during(DIALING);
    match &endpoint.address {
        Address::Tcp(address) => {
            let stream = DIALER.connect(address).await.map_err(|error| dialing(error.into()))?;
            let addresses =
                stream.local_addr().and_then(|local| Ok((local.to_string(), stream.peer_addr()?.to_string())));
            let addresses = addresses.ok();
            secure(endpoint, stream, addresses, security, settings).await
        }
        Address::Unix(path) => {
            let stream = connect_unix(path).await.map_err(dialing)?;
            let addresses = Some(("@".to_owned(), path.display().to_string()));
            secure(endpoint, stream, addresses, security, settings).await
        }
    }
}

impl From<DialError> for Failure {
    fn from(error: DialError) -> Self {
        let reason = match &error {
            DialError::Connect { cause, .. } => return Failure::new(reason(cause), error.to_string()),
            DialError::Lookup { .. } => ConnectionReason::UnknownHost,
            DialError::Address { .. } | DialError::Port { .. } | DialError::Family => ConnectionReason::Configuration,
        };
        Failure::new(reason, format!("dial tcp: {error}"))
    }
}

pub(crate) async fn connect_unix(path: &Path) -> Result<UnixStream, Failure> {
    let failed =
        |error| Failure::new(reason(&error), format!("dial unix {}: connect: {}", path.display(), os_text(&error)));
    UnixStream::connect(path).await.map_err(failed)
}

fn reason(error: &io::Error) -> ConnectionReason {
    match error.kind() {
        io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound => ConnectionReason::Refused,
        io::ErrorKind::TimedOut => ConnectionReason::Timeout,
        _ => ConnectionReason::Other,
    }
}

async fn secure<S: Stream>(
    endpoint: &Endpoint,
    stream: S,
    addresses: Option<(String, String)>,
    security: Option<Security>,
    settings: Settings,
) -> Result<Connection, Failure> {
    let Some(security) = security else {
        let peer = Peer { addresses, tls: false };
        return http2_handshake(endpoint, stream, "http", peer, settings).await;
    };
    let stream = tls_handshake(endpoint, stream, security).await?;
    http2_handshake(endpoint, stream, "https", Peer { addresses, tls: true }, settings).await
}

pub(crate) async fn tls_handshake<S: Stream>(
    endpoint: &Endpoint,
    stream: S,
    security: Security,
) -> Result<TlsStream<S>, Failure> {
    const STEP: &str = "transport: authentication handshake failed";
    let name = security.server_name.as_deref().unwrap_or(endpoint.host()).to_owned();
    let server_name = ServerName::try_from(name.clone()).map_err(|_| {
        Failure::new(ConnectionReason::Configuration, format!("{name:?} is not a valid TLS server name")).during(STEP)
    })?;
    let connected = TlsConnector::from(security.config).connect(server_name, stream).await;
    connected.map_err(|error| handshake_failure(&error, &name).during(STEP))
}

/// Describes an error between connecting and the server's first frame.
pub(crate) fn handshake_failure(error: &io::Error, name: &str) -> Failure {
    if let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        let (reason, text) = handshake_text(error, name);
        return Failure(reason, text, dolmen_tls::certificate_fault(error).map(Cause::Certificate));
    }
    match error.kind() {
        io::ErrorKind::UnexpectedEof => closed("EOF".to_owned()),
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => closed(os_text(error)),
        io::ErrorKind::InvalidData => Failure::new(ConnectionReason::Protocol, os_text(error)),
        _ => Failure::new(ConnectionReason::Other, os_text(error)),
    }
}

/// If only one side uses TLS, the server disconnects at once.
fn closed(text: String) -> Failure {
    Failure(ConnectionReason::Protocol, text, Some(Cause::Closed))
}

/// Begins HTTP/2, and waits for the server's first frame.
pub(crate) async fn http2_handshake<S: Stream>(
    endpoint: &Endpoint,
    stream: S,
    scheme: &'static str,
    peer: Peer,
    settings: Settings,
) -> Result<Connection, Failure> {
    let (preface_sender, preface_receiver) = oneshot::channel();
    let stream = PrefaceStream { stream, head: Vec::with_capacity(HEAD_LEN), preface_sender: Some(preface_sender) };
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME);
    if settings.is_shared {
        builder
            .initial_stream_window_size(SHARED_STREAM_WINDOW)
            .initial_connection_window_size(LARGEST_WINDOW)
            // Data that arrives for a cancelled call counts as an error, and a limit would close the connection.
            .max_local_error_reset_streams(None);
    }
    if !settings.ping_interval.is_zero() {
        builder
            .keep_alive_interval(settings.ping_interval.max(MIN_PING_INTERVAL))
            .keep_alive_timeout(settings.ping_timeout)
            .keep_alive_while_idle(settings.ping_idle);
    }
    const STEP: &str = "error reading server preface";
    let (sender, mut connection) =
        builder.handshake(TokioIo::new(stream)).await.map_err(|error| closed(error.to_string()).during(STEP))?;
    let preface_result = preface_receiver.await.unwrap_or_else(|_| Err(io::ErrorKind::UnexpectedEof.into()));
    preface_result.map_err(|error| handshake_failure(&error, endpoint.host()).during(STEP))?;
    let max_streams = Arc::new(AtomicUsize::new(connection.current_max_send_streams()));
    let latest = max_streams.clone();
    // Drives the connection. Its errors are reported by the calls that use it.
    tokio::spawn(std::future::poll_fn(move |cx| {
        latest.store(connection.current_max_send_streams(), Ordering::Relaxed);
        Pin::new(&mut connection).poll(cx)
    }));
    Ok(Connection { sender, scheme, authority: endpoint.authority.as_str().into(), peer: peer.into(), max_streams })
}

/// A stream that reports when the server has started its first frame, SETTINGS, or sent something else instead.
struct PrefaceStream<S> {
    stream: S,
    /// The first bytes read.
    head: Vec<u8>,
    preface_sender: Option<oneshot::Sender<io::Result<()>>>,
}

/// Bytes of a frame header up to and including its type.
const HEAD_LEN: usize = 4;
const SETTINGS: u8 = 4;

impl<S> PrefaceStream<S> {
    /// Checks whether the server's first bytes, including `read`, begin a SETTINGS frame; `None` when there are too
    /// few.
    fn check_preface(&mut self, read: &[u8]) -> Option<io::Result<()>> {
        if read.is_empty() {
            return Some(Err(io::Error::from(io::ErrorKind::UnexpectedEof)));
        }
        let missing = HEAD_LEN - self.head.len();
        self.head.extend(read.iter().take(missing));
        match self.head.get(HEAD_LEN - 1)? {
            &SETTINGS => Some(Ok(())),
            _ => Some(Err(io::Error::new(io::ErrorKind::InvalidData, "not an HTTP/2 server"))),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PrefaceStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        if self.preface_sender.is_none() {
            return polled;
        }
        let preface_result = match &polled {
            Poll::Pending => None,
            Poll::Ready(Err(error)) => Some(Err(copy_error(error))),
            Poll::Ready(Ok(())) => self.check_preface(buf.filled().get(before..).unwrap_or_default()),
        };
        if let Some(preface_result) = preface_result
            && let Some(preface_sender) = self.preface_sender.take()
        {
            // The receiver is gone if the attempt took too long.
            let _ = preface_sender.send(preface_result);
        }
        polled
    }
}

/// An equivalent error: the original is passed on to HTTP/2.
fn copy_error(error: &io::Error) -> io::Error {
    if let Some(code) = error.raw_os_error() {
        return io::Error::from_raw_os_error(code);
    }
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(inner) => io::Error::new(error.kind(), inner.clone()),
        None => io::Error::new(error.kind(), error.to_string()),
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PrefaceStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
