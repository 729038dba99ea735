//! From listening sockets to connections: accepting, TLS, protocol detection, draining.
//!
//! [`accept`] hands connections to runtimes round-robin, each of which runs [`serve`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dolmen_net::{Accepted, Bound, ConnectionLimit, HANDSHAKE_TIMEOUT, NOT_TLS, Permit, Rewind, ServerTls};
use dolmen_tls::Certificate;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::service::{Admission, Mode, Peer, Service};
use crate::sniff::{Protocol, sniff};
use crate::{http1, http2, poll_on_wake};

/// How long open calls may go on after a change of the [`Admission`]. Streams do not end by themselves, and are cut then.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A socket and how to serve it.
pub struct Listener {
    pub socket: Bound,
    pub mode: Mode,
    /// Whether to serve plain connections.
    pub plain: bool,
    /// Serves TLS connections if present.
    pub tls: Option<ServerTls>,
    /// Limits the number of connections, together with all listeners that share this value.
    pub limit: Arc<ConnectionLimit>,
}

/// Shared by all connections of a listener.
struct ListenerSettings {
    mode: Mode,
    plain: bool,
    tls: Option<ServerTls>,
}

/// Sends connections to a runtime.
pub type ArrivalSender = mpsc::UnboundedSender<Arrival>;

/// A connection being passed to a runtime.
pub struct Arrival {
    accepted: Accepted,
    /// Bytes that have already been read from it.
    ahead: Vec<u8>,
    served: Arc<ListenerSettings>,
    permit: Permit,
}

/// Serves connections until the server stops, then waits for them to end. Plain HTTP/1 that carries no calls is passed to
/// `probes`, a runtime that serves no other requests (`None`: this is that runtime).
pub async fn serve<H: Service>(
    service: Arc<H>,
    mut arrivals: mpsc::UnboundedReceiver<Arrival>,
    probes: Option<ArrivalSender>,
) {
    let mut stopping = service.stopping().clone();
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            arrival = arrivals.recv() => {
                let Some(arrival) = arrival else { break };
                connections.spawn(connection(service.clone(), arrival, probes.clone()));
            }
            Some(_) = connections.join_next() => {}
            _ = stopping.wait_for(|stopping| *stopping) => break,
        }
    }
    let drained = async { while connections.join_next().await.is_some() {} };
    // Connections that are still open then are cut off.
    let _cut_off = tokio::time::timeout(service.settings().drain_timeout, drained).await;
}

/// Accepts connections until the server stops and distributes them round-robin among the runtimes.
pub async fn accept(
    listener: Listener,
    runtimes: Vec<mpsc::UnboundedSender<Arrival>>,
    mut next: usize,
    mut stopping: watch::Receiver<bool>,
) {
    let served = Arc::new(ListenerSettings { mode: listener.mode, plain: listener.plain, tls: listener.tls });
    // A socket that cannot be polled accepts nothing; its clients are refused when it closes.
    let Ok(socket) = dolmen_net::Listener::new(listener.socket) else { return };
    loop {
        let (accepted, permit) = tokio::select! {
            accepted = socket.accept(&listener.limit) => accepted,
            _ = stopping.wait_for(|stopping| *stopping) => return,
        };
        let arrival = Arrival { accepted, ahead: Vec::new(), served: served.clone(), permit };
        if runtimes[next % runtimes.len()].send(arrival).is_err() {
            return;
        }
        next = next.wrapping_add(1);
    }
}

/// Serves one connection to its end. Errors are not reported, because they are the client's.
async fn connection<H: Service>(service: Arc<H>, arrival: Arrival, probes: Option<ArrivalSender>) {
    let Arrival { accepted, ahead, served, permit } = arrival;
    if ahead.is_empty() {
        service.opened();
    }
    let peer = accepted.remote();
    let mut stopping = service.stopping().clone();
    let established = async {
        let mut stream = Rewind::ahead(accepted.adopt()?, ahead);
        // On a TLS-only listener, the first byte belongs to a handshake, which has a time limit.
        let limit = if served.plain { Duration::MAX } else { HANDSHAKE_TIMEOUT };
        let protocol = timeout(limit, sniff(&mut stream)).await.map_err(|_| io::ErrorKind::TimedOut)??;
        io::Result::Ok((stream, protocol))
    };
    // When the server stops, connections that have not sent anything are dropped.
    let established = tokio::select! {
        established = established => established,
        _ = stopping.wait_for(|stopping| *stopping) => Err(io::ErrorKind::Interrupted.into()),
        () = permit.close_requested() => Err(io::ErrorKind::Interrupted.into()),
    };
    if let Ok((stream, protocol)) = established {
        match (protocol, &served.tls) {
            (Protocol::Tls, Some(tls)) => {
                // Offer only HTTP/1 while HTTP/2 is refused: probes and scrapers would otherwise choose HTTP/2.
                let http1_only = refuses_http2(service.admission().as_ref()).then(|| tls.with_http1_only());
                if let Some(stream) = http1_only.as_ref().unwrap_or(tls).accept(stream, peer).await {
                    let session = stream.get_ref().1;
                    let is_h2 = session.alpn_protocol() == Some(b"h2");
                    let certificate = session.peer_certificates().and_then(|chain| Certificate::parse(chain.first()?));
                    let has_certificate = certificate.is_some();
                    let common_name = certificate.and_then(|certificate| certificate.common_name);
                    let client = Peer { address: peer, secure: true, has_certificate, common_name };
                    let mut stream = Rewind::new(stream);
                    let protocol = async { if is_h2 { Ok(Protocol::Http2) } else { sniff(&mut stream).await } };
                    let protocol = tokio::select! {
                        protocol = protocol => protocol.ok(),
                        () = permit.close_requested() => None,
                    };
                    if let Some(protocol) = protocol {
                        http(service.clone(), stream, protocol, served.mode, client, &permit).await;
                    }
                }
            }
            (Protocol::Http1, _) if served.plain && probes.is_some() && !H::is_call(stream.beginning()) => {
                let (socket, ahead) = stream.into_parts();
                if let (Some(probes), Ok(accepted)) = (probes, socket.leave(peer)) {
                    // The runtime for probes counts the end of the connection; it is only gone when the server stops.
                    let _stopped = probes.send(Arrival { accepted, ahead, served, permit });
                    return;
                }
            }
            (Protocol::Http2 | Protocol::Http1, _) if served.plain => {
                http(
                    service.clone(),
                    stream,
                    protocol,
                    served.mode,
                    Peer { address: peer, ..Peer::default() },
                    &permit,
                )
                .await;
            }
            // A plain-text client on a TLS listener, or the reverse.
            (_, Some(tls)) => tls.reject(peer, NOT_TLS),
            _ => {}
        }
    }
    service.closed();
}

async fn http<S, H: Service>(service: Arc<H>, stream: S, protocol: Protocol, mode: Mode, client: Peer, permit: &Permit)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let admission = service.admission().filter(|_| mode != Mode::Metrics);
    if protocol == Protocol::Http2 && refuses_http2(admission.as_ref()) {
        return;
    }
    let (remote, connection) = (client.address, Arc::new(service.connect(client)));
    tokio::select! {
        biased;
        () = poll_on_wake(close_on_update(admission, permit)) => {}
        () = async {
            match protocol {
                Protocol::Http2 => http2::serve(stream, http2::Handler { service, connection, mode, remote }, permit).await,
                Protocol::Http1 if mode != Mode::Grpc => http1::serve(service, stream, mode, connection, permit).await,
                // TLS inside TLS, or HTTP/1 on a gRPC-only listener.
                Protocol::Http1 | Protocol::Tls => {}
            }
        } => {}
    }
}

fn refuses_http2(admission: Option<&watch::Receiver<Admission>>) -> bool {
    admission.is_some_and(|admission| *admission.borrow() == Admission::Http1)
}

/// Asks a connection to close when the [`Admission`] changes, and returns [`CLOSE_TIMEOUT`] later.
async fn close_on_update(admission: Option<watch::Receiver<Admission>>, permit: &Permit) {
    if let Some(mut admission) = admission
        && admission.changed().await.is_ok()
    {
        permit.request_close();
        return tokio::time::sleep(CLOSE_TIMEOUT).await;
    }
    std::future::pending().await
}
