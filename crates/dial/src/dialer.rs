//! Connects directly or through the proxy that the environment names.
//!
//! Go uses only the proxy. Here each route is the other's fallback, because the same variables configure backups to
//! object stores: setting them for that must not cut a member or a tool off from its cluster.

use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use hyper_util::client::proxy::matcher::Intercept;
use tokio::net::TcpStream;

use crate::error::Error;
use crate::{direct, proxies, resolve, tunnel};

/// Shortest time between two log lines about a failing proxy.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Whether and when to use a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Direct,
    /// For clients: `HTTPS_PROXY`, which gRPC uses with and without TLS, then a direct connection.
    ProxyFirst,
    /// For members: a direct connection, then `HTTPS_PROXY` or `HTTP_PROXY`. A refused connection is final, because it
    /// is how members learn quickly that a peer's process has ended.
    DirectFirst {
        tls: bool,
    },
}

/// How to connect.
#[derive(Clone, Copy, Debug)]
pub struct Dialer {
    pub route: Route,
    /// The local address of connections.
    pub source: Option<IpAddr>,
    /// How long the caller is expected to wait. Every address and route is tried within this time, but attempts
    /// continue until the future is dropped.
    pub window: Duration,
}

impl Dialer {
    /// A dialer for callers that wait at least as long as etcdctl does by default.
    pub const fn new(route: Route) -> Self {
        Self { route, source: None, window: Duration::from_secs(2) }
    }

    /// Connects to `host:port`, with `TCP_NODELAY`.
    ///
    /// # Errors
    /// Why the direct connection failed. A proxy's failure is logged.
    pub async fn connect(self, address: &str) -> Result<TcpStream, Error> {
        self.connect_observed(address, || {}).await
    }

    /// As [`Dialer::connect`]; calls `resolved` when the host's addresses have been found.
    ///
    /// # Errors
    /// As [`Dialer::connect`].
    pub async fn connect_observed(self, address: &str, resolved: impl FnOnce()) -> Result<TcpStream, Error> {
        let scheme = match self.route {
            Route::Direct => return self.direct(address, resolved).await,
            Route::DirectFirst { tls: false } => "http",
            Route::DirectFirst { tls: true } | Route::ProxyFirst => "https",
        };
        let proxy = proxies::for_member(scheme, address, |name| std::env::var(name).ok());
        match proxy.inspect_err(|error| warn(address, None, error)) {
            Ok(Some(proxy)) => Box::pin(self.either(&proxy, address, resolved)).await,
            Ok(None) | Err(_) => self.direct(address, resolved).await,
        }
    }

    async fn direct(self, address: &str, resolved: impl FnOnce()) -> Result<TcpStream, Error> {
        let addresses = resolve(address).await?;
        resolved();
        direct::connect(addresses, self.source, self.window / 2).await
    }

    async fn tunnel(self, proxy: &Intercept, address: &str) -> io::Result<TcpStream> {
        let uri = proxy.uri();
        if uri.scheme_str() != Some("http") {
            return Err(io::Error::other("only http:// proxies are supported"));
        }
        let proxy_address = format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(80));
        let mut stream = self.direct(&proxy_address, || {}).await?;
        tunnel::open(&mut stream, address, proxy.basic_auth()).await?;
        Ok(stream)
    }

    /// Starts the second route when the first has failed, or has been silent for half of the window.
    async fn either(self, proxy: &Intercept, address: &str, resolved: impl FnOnce()) -> Result<TcpStream, Error> {
        let proxy_first = self.route == Route::ProxyFirst;
        let mut direct = pin!(self.direct(address, resolved));
        let mut tunnel = pin!(self.tunnel(proxy, address));
        let mut head_start = pin!(tokio::time::sleep(self.window / 2));
        let (mut both, mut direct_error, mut tunnel_failed) = (false, None, false);
        loop {
            tokio::select! {
                biased;
                result = &mut direct, if direct_error.is_none() && (both || !proxy_first) => match result {
                    Err(error) if proxy_first || !is_refused(&error) => direct_error = Some(error),
                    result => return result,
                },
                result = &mut tunnel, if !tunnel_failed && (both || proxy_first) => match result {
                    Ok(stream) => return Ok(stream),
                    Err(error) => {
                        warn(address, Some(proxy), &crate::os_text(&error));
                        tunnel_failed = true;
                    }
                },
                () = &mut head_start, if !both => {}
            }
            both = true;
            if let Some(error) = direct_error.take_if(|_| tunnel_failed) {
                return Err(error);
            }
        }
    }
}

fn is_refused(error: &Error) -> bool {
    matches!(error, Error::Connect { cause, .. } if cause.kind() == io::ErrorKind::ConnectionRefused)
}

/// Logs the failure of a proxy at once: the direct attempt may succeed, or outlast the caller's time limit.
fn warn(address: &str, proxy: Option<&Intercept>, error: &str) {
    static LAST: Mutex<Option<Instant>> = Mutex::new(None);
    if let Ok(mut last) = LAST.lock()
        && last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL)
    {
        *last = Some(Instant::now());
        // This URI has no password.
        let proxy = proxy.map(|proxy| proxy.uri().to_string());
        let remedy = "check the proxy, or add the host to NO_PROXY";
        tracing::warn!(address, proxy, error, remedy, "cannot connect through the proxy; using only the direct route");
    }
}

#[cfg(test)]
mod tests {
    use hyper_util::client::proxy::matcher::Matcher;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    const PEER: Route = Route::DirectFirst { tls: false };
    /// The server's first byte arrives together with the response.
    const OPENED: &str = "HTTP/1.1 200 OK\r\n\r\np";
    const DENIED: &str = "HTTP/1.1 403 Forbidden\r\n\r\n";
    const SILENT: &str = "";

    /// Serves one connection: checks the request, and sends the response.
    async fn serve(request: String, response: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut received = vec![0; request.len()];
            stream.read_exact(&mut received).await.unwrap();
            assert_eq!(received, request.as_bytes());
            stream.write_all(response.as_bytes()).await.unwrap();
            std::future::pending::<()>().await;
        });
        address
    }

    /// The first byte of a connection to `target`.
    async fn first_byte(route: Route, response: &'static str, target: &str) -> Result<u8, Error> {
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\nProxy-Authorization: Basic YTpi\r\n\r\n");
        let matcher = Matcher::builder().all(format!("http://a:b@{}", serve(request, response).await)).build_lossy();
        let proxy = matcher.intercept(&http::Uri::from_static("http://member.test")).unwrap();
        let window = Duration::from_millis(if response == SILENT { 10 } else { 600_000 });
        let mut stream = Dialer { route, source: None, window }.either(&proxy, target, || {}).await?;
        Ok(stream.read_u8().await.unwrap())
    }

    #[tokio::test]
    async fn clients_prefer_a_working_proxy_and_members_a_direct_connection() {
        for (route, response, expected) in [
            (Route::ProxyFirst, OPENED, b'p'),
            (Route::ProxyFirst, DENIED, b'd'),
            (Route::ProxyFirst, SILENT, b'd'),
            (PEER, OPENED, b'd'),
        ] {
            let target = serve(String::new(), "d").await;
            assert_eq!(first_byte(route, response, &target).await.unwrap(), expected, "{route:?} {response:?}");
        }
    }

    #[tokio::test]
    async fn members_fall_back_to_the_proxy_unless_the_peer_refuses() {
        // This fails to resolve without asking a name server.
        let unresolved = "member.test:none";
        assert_eq!(first_byte(PEER, OPENED, unresolved).await.unwrap(), b'p');
        assert!(matches!(first_byte(PEER, DENIED, unresolved).await, Err(Error::Port { .. })));
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        assert!(is_refused(&first_byte(PEER, OPENED, &closed.local_addr().unwrap().to_string()).await.unwrap_err()));
    }
}
