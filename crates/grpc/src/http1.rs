//! One HTTP/1 connection, which carries plain HTTP requests or becomes a WebSocket.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use dolmen_net::Permit;
use http::{Method, Request};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::body::{Body, RequestBody};
use crate::disconnect::ReadAhead;
use crate::service::{Mode, Service};
use crate::write_stall::{Monitored, WriteStall};

/// Time limit for reading the head of an HTTP/1 request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a call may go on after the end of the connection's input. A client that has only closed its sending side may
/// still read the response.
const LINGER: Duration = Duration::from_secs(3);

/// Serves pages over HTTP/1 until the client disconnects, or the connection is asked to close and the open request is
/// finished.
pub(crate) async fn serve<S, H: Service>(
    handler: Arc<H>,
    stream: S,
    mode: Mode,
    state: Arc<H::Connection>,
    permit: &Permit,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut stopping = handler.stopping().clone();
    let (budget, timeout, stall) = (handler.budget().clone(), handler.settings().stall_timeout, WriteStall::default());
    let stream = ReadAhead::new(Monitored { io: stream, stall: stall.clone() });
    let closed = stream.closed();
    // Completes when the client has read nothing for a long time and others need the memory.
    let stalled = async {
        loop {
            budget.under_pressure().await;
            if stall.exceeds(timeout) {
                return;
            }
        }
    };
    let disconnected = async {
        closed.await;
        tokio::time::sleep(LINGER).await;
    };
    let mut abandoned = std::pin::pin!(async {
        tokio::select! {
            () = stalled => {}
            () = disconnected => {}
        }
    });
    // Set by the last request if it asks for a WebSocket.
    let websocket = Arc::new(Mutex::new(None));
    let begun = websocket.clone();
    let input = stream.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let (handler, state, begun, open) = (handler.clone(), state.clone(), begun.clone(), permit.open());
        // A call ends with its client at once, as in etcd: a lock must not go to a waiter that has left.
        let deferred_end = (request.method() != Method::POST).then(|| input.defer_end());
        async move {
            let response = handler.page(state, mode, request.map(RequestBody::Http1)).await;
            drop(deferred_end);
            let response = response.map(|body| match body {
                Body::Socket(websocket) => {
                    *begun.lock() = Some(websocket);
                    Body::Empty
                }
                body => body,
            });
            Ok::<_, Infallible>(response.map(|body| open.during(body)))
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let mut connection = std::pin::pin!(connection);
    let must_close = tokio::select! {
        biased;
        _ = stopping.wait_for(|stopping| *stopping) => true,
        () = permit.close_requested() => true,
        _ended = connection.as_mut() => false,
        () = abandoned.as_mut() => return,
    };
    if must_close {
        connection.as_mut().graceful_shutdown();
        tokio::select! {
            biased;
            () = permit.close_grace_elapsed() => {}
            _ended = connection => {}
            () = abandoned.as_mut() => return,
        }
    }
    let websocket = websocket.lock().take();
    if let Some(websocket) = websocket {
        let _open = permit.open();
        tokio::select! {
            biased;
            () = websocket.run() => {}
            () = abandoned => {}
        }
    }
}
