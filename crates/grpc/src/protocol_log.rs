//! Logs the HTTP/2 protocol errors of clients, which often show their users no more than "connection closed".

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Instant;

use dolmen_http2::ProtocolError;
use dolmen_net::LogLimit;
use parking_lot::Mutex;

/// Shared by all connections, because a rejected client reconnects.
static LIMIT: LazyLock<Mutex<LogLimit>> = LazyLock::new(Mutex::default);

#[cold]
pub(crate) fn log(remote: Option<SocketAddr>, error: &ProtocolError) {
    let Some(left_out) = LIMIT.lock().next(Instant::now()) else { return };
    let (remote_addr, left_out) = (remote.map(tracing::field::display), (left_out > 0).then_some(left_out));
    let (closed, error) = match error {
        ProtocolError::Stream(error) => ("stream", &**error),
        ProtocolError::Connection(error) => ("connection", &**error),
    };
    tracing::warn!(remote_addr, error, closed, left_out, "HTTP/2 protocol error from a client");
}
