//! Answers one HTTP/1 request on a connection, for the servers that run during startup, before the main server.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use dolmen_grpc::Peer;
use dolmen_grpc::body::Body;
use dolmen_grpc::sniff::{Protocol, sniff};
use dolmen_net::{Rewind, ServerTls, Stream};
use dolmen_tls::Certificate;
use http::request::Parts;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// Time limit for a connection.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// The client uses a protocol that the listener does not serve.
pub(crate) struct WrongProtocol;

/// Responds with `page`. `plain`: whether to serve clients without TLS.
pub(crate) async fn serve<F: Future<Output = Response<Body>>>(
    stream: Stream,
    address: Option<SocketAddr>,
    plain: bool,
    tls: Option<&ServerTls>,
    page: impl Fn(Parts, Peer) -> F,
) -> Result<(), WrongProtocol> {
    let mut stream = Rewind::new(stream);
    match (sniff(&mut stream).await, tls) {
        (Ok(Protocol::Tls), Some(tls)) => {
            let Some(stream) = tls.accept(stream, address).await else { return Ok(()) };
            let chain = stream.get_ref().1.peer_certificates();
            let has_certificate = chain.is_some();
            let common_name = chain.and_then(|chain| Certificate::parse(chain.first()?)?.common_name);
            answer(stream, Peer { address, secure: true, has_certificate, common_name }, page).await;
        }
        (Ok(Protocol::Http1), _) if plain => answer(stream, Peer { address, ..Peer::default() }, page).await,
        (Ok(_), _) => return Err(WrongProtocol),
        (Err(_), _) => {}
    }
    Ok(())
}

/// The connection is not kept open, so that the next request can reach the main server once that runs.
async fn answer<F: Future<Output = Response<Body>>>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: Peer,
    page: impl Fn(Parts, Peer) -> F,
) {
    let service = service_fn(move |request: Request<Incoming>| {
        let response = page(request.into_parts().0, client.clone());
        async move { Ok::<_, Infallible>(response.await) }
    });
    // The client may have disconnected.
    let _gone =
        http1::Builder::new().keep_alive(false).half_close(true).serve_connection(TokioIo::new(stream), service).await;
}
