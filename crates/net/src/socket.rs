//! Binds, accepts and configures TCP and Unix sockets.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto, sockopt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use crate::limit::{ConnectionLimit, Permit};

/// Length of the kernel's queue of connections to accept, which `net.core.somaxconn` may limit. A thousand clients that
/// connect at once must not have to retransmit their SYN.
const BACKLOG: i32 = 4096;
/// Go's default for accepted connections.
const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
/// Shortest and longest pause after an accept that failed for lack of resources.
const PAUSE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(1));

/// Interval between two log lines about refused connections.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A listening socket, not registered with a runtime yet.
#[derive(Debug)]
pub enum Bound {
    Tcp(TcpListener),
    Unix(UnixListener),
    /// A socket together with connections that were accepted but not read. A [`Listener`] returns them first.
    Resumed(Box<Bound>, Vec<Accepted>),
}

/// Binds the first usable address of a host, IPv4 first. An unspecified host (`0.0.0.0`, `::`) means all addresses of
/// both families.
///
/// # Errors
/// The name has no address, or none could be bound; the error is that of the last one.
pub fn bind_tcp(host: &str, port: u16) -> io::Result<Bound> {
    bind_any(host, port, false)
}

/// As [`bind_tcp`], with `SO_REUSEPORT`: other processes of the same user that also set it may listen on the same port,
/// and the system distributes connections among them.
///
/// # Errors
/// As [`bind_tcp`].
pub fn bind_tcp_shared(host: &str, port: u16) -> io::Result<Bound> {
    bind_any(host, port, true)
}

fn bind_any(host: &str, port: u16, shared: bool) -> io::Result<Bound> {
    let mut addresses: Vec<SocketAddr> = (host, port).to_socket_addrs()?.collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let mut last = io::Error::new(io::ErrorKind::AddrNotAvailable, "the host name resolves to no address");
    for address in addresses {
        match listen_on(address, shared) {
            Ok(fd) => return Ok(Bound::Tcp(fd.into())),
            Err(error) => last = error.into(),
        }
    }
    Err(last)
}

fn listen_on(address: SocketAddr, shared: bool) -> Result<OwnedFd, Errno> {
    if !address.ip().is_unspecified() {
        return open(address, None, shared);
    }
    match open(SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), address.port()), Some(false), shared) {
        // The machine has no IPv6.
        Err(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL | Errno::PROTONOSUPPORT) => {
            open(SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), address.port()), None, shared)
        }
        outcome => outcome,
    }
}

fn open(address: SocketAddr, v6_only: Option<bool>, shared: bool) -> Result<OwnedFd, Errno> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, Some(ipproto::TCP))?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if shared {
        sockopt::set_socket_reuseport(&socket, true)?;
    }
    if let Some(only) = v6_only {
        sockopt::set_ipv6_v6only(&socket, only)?;
    }
    rustix::net::bind(&socket, &address)?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket)
}

/// Binds a Unix socket. A socket file left over by a terminated server is replaced.
///
/// # Errors
/// Another process listens there, or the path cannot be bound.
pub fn bind_unix(path: &str) -> io::Result<Bound> {
    let bound = match UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            if std::os::unix::net::UnixStream::connect(path).is_ok() {
                return Err(error);
            }
            std::fs::remove_file(path)?;
            UnixListener::bind(path)?
        }
        outcome => outcome?,
    };
    bound.set_nonblocking(true)?;
    // A second call changes the backlog.
    rustix::net::listen(&bound, BACKLOG)?;
    Ok(Bound::Unix(bound))
}

enum Registered {
    Tcp(tokio::net::TcpListener),
    Unix(tokio::net::UnixListener),
}

/// A listening socket registered with a runtime.
pub struct Listener {
    /// Dropped before the socket: another server may bind the path once that is closed.
    _file: SocketFile,
    socket: Registered,
    waiting: Mutex<Vec<Accepted>>,
}

/// The file of a Unix socket, which is removed when the socket is closed, as in Go.
struct SocketFile(Option<PathBuf>);

impl Listener {
    /// Registers `bound` with the current runtime.
    ///
    /// # Errors
    /// The runtime cannot register it.
    pub fn new(bound: Bound) -> io::Result<Self> {
        Ok(match bound {
            Bound::Tcp(listener) => {
                listener.set_nonblocking(true)?;
                let socket = Registered::Tcp(tokio::net::TcpListener::from_std(listener)?);
                Self { _file: SocketFile(None), socket, waiting: Mutex::default() }
            }
            Bound::Unix(listener) => {
                listener.set_nonblocking(true)?;
                let file = SocketFile(listener.local_addr()?.as_pathname().map(Path::to_owned));
                let socket = Registered::Unix(tokio::net::UnixListener::from_std(listener)?);
                Self { _file: file, socket, waiting: Mutex::default() }
            }
            Bound::Resumed(bound, waiting) => Self { waiting: Mutex::new(waiting), ..Self::new(*bound)? },
        })
    }

    /// Removes the socket from its runtime, so that another can use it.
    ///
    /// # Errors
    /// The runtime cannot release it.
    pub fn leave(self) -> io::Result<Bound> {
        let Self { _file: mut file, socket, .. } = self;
        // The socket remains open, so its file must stay.
        file.0 = None;
        Ok(match socket {
            Registered::Tcp(listener) => Bound::Tcp(listener.into_std()?),
            Registered::Unix(listener) => Bound::Unix(listener.into_std()?),
        })
    }

    /// Accepts the next connection that `limit` admits; the others are closed. When descriptors or memory are exhausted,
    /// this waits, while the kernel queues new connections.
    pub async fn accept(&self, limit: &Arc<ConnectionLimit>) -> (Accepted, Permit) {
        let mut pause = PAUSE.0;
        let mut last_logged = None;
        loop {
            match self.accept_once().await {
                Ok(accepted) => {
                    pause = PAUSE.0;
                    if let Some(permit) = limit.admit().await {
                        return (accepted, permit);
                    }
                    let now = Instant::now();
                    if last_logged.is_none_or(|last_logged| now.duration_since(last_logged) >= REFUSAL_LOG_INTERVAL) {
                        last_logged = Some(now);
                        let (remote, capacity, refused) = (accepted.remote(), limit.capacity(), limit.refused());
                        tracing::warn!(
                            ?remote,
                            capacity,
                            refused,
                            "refused a connection: the connection limit is reached, and no connection is idle"
                        );
                    }
                }
                // The connection was closed before it was accepted: try the next one.
                Err(error) if is_connection_error(&error) => {}
                Err(error) => {
                    limit.evict_idle();
                    tracing::warn!(%error, retry_in = ?pause, "cannot accept a connection");
                    tokio::time::sleep(pause).await;
                    pause = (2 * pause).min(PAUSE.1);
                }
            }
        }
    }

    async fn accept_once(&self) -> io::Result<Accepted> {
        if let Some(waiting) = self.waiting.lock().pop() {
            return Ok(waiting);
        }
        Ok(match &self.socket {
            Registered::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                let remote = SocketAddr::new(remote.ip().to_canonical(), remote.port());
                // These only fail on a closed connection, which the first read will report.
                let _gone = stream.set_nodelay(true).and_then(|()| keep_alive(&stream));
                Accepted { socket: Socket::Tcp(stream.into_std()?), remote: Some(remote) }
            }
            Registered::Unix(listener) => {
                Accepted { socket: Socket::Unix(listener.accept().await?.0.into_std()?), remote: None }
            }
        })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if let Some(path) = &self.0 {
            // The file may already have been removed.
            let _gone = std::fs::remove_file(path);
        }
    }
}

/// Whether an accept failed because of a single connection; accept(2) returns such errors, too.
fn is_connection_error(error: &io::Error) -> bool {
    let of_connection = [
        Errno::CONNABORTED,
        Errno::CONNRESET,
        Errno::NETDOWN,
        Errno::PROTO,
        Errno::NOPROTOOPT,
        Errno::HOSTDOWN,
        Errno::NONET,
        Errno::HOSTUNREACH,
        Errno::OPNOTSUPP,
        Errno::NETUNREACH,
        Errno::INTR,
    ];
    error.raw_os_error().is_some_and(|code| of_connection.iter().any(|errno| errno.raw_os_error() == code))
}

/// Enables keep-alive probes, so that the system detects a lost peer.
///
/// # Errors
/// The connection is already closed.
pub fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, TCP_KEEPALIVE)?;
    Ok(sockopt::set_tcp_keepintvl(stream, TCP_KEEPALIVE)?)
}

#[derive(Debug)]
enum Socket {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
}

/// An accepted connection that no runtime has yet: nonblocking and not registered.
#[derive(Debug)]
pub struct Accepted {
    socket: Socket,
    /// `None` for a Unix socket.
    remote: Option<SocketAddr>,
}

impl Accepted {
    /// The client's address. IPv4 addresses are returned as IPv4, even if they came through an IPv6 socket.
    pub fn remote(&self) -> Option<SocketAddr> {
        self.remote
    }

    /// Registers it with the current runtime.
    ///
    /// # Errors
    /// The socket has already failed.
    pub fn adopt(self) -> io::Result<Stream> {
        Ok(match self.socket {
            Socket::Tcp(stream) => Stream::Tcp(TcpStream::from_std(stream)?),
            Socket::Unix(stream) => Stream::Unix(UnixStream::from_std(stream)?),
        })
    }
}

/// A TCP or Unix connection, accepted or dialled.
#[derive(Debug)]
pub enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Stream {
    /// Removes it from its runtime, so that another can adopt it. `remote`: the value of [`Accepted::remote`].
    ///
    /// # Errors
    /// The socket has already failed.
    pub fn leave(self, remote: Option<SocketAddr>) -> io::Result<Accepted> {
        let socket = match self {
            Stream::Tcp(stream) => Socket::Tcp(stream.into_std()?),
            Stream::Unix(stream) => Socket::Unix(stream.into_std()?),
        };
        Ok(Accepted { socket, remote })
    }

    /// Removes it from its runtime, for a thread that has none. The descriptor does not block.
    ///
    /// # Errors
    /// The socket has already failed.
    pub fn into_fd(self) -> io::Result<std::os::fd::OwnedFd> {
        Ok(match self {
            Stream::Tcp(stream) => stream.into_std()?.into(),
            Stream::Unix(stream) => stream.into_std()?.into(),
        })
    }
}

macro_rules! each {
    ($self:ident, $stream:ident => $call:expr) => {
        match $self.get_mut() {
            Stream::Tcp($stream) => $call,
            Stream::Unix($stream) => $call,
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        each!(self, stream => Pin::new(stream).poll_read(cx, buf))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        each!(self, stream => Pin::new(stream).poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        each!(self, stream => Pin::new(stream).poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, stream => Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, stream => Pin::new(stream).poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(bound: &Bound) -> u16 {
        match bound {
            Bound::Tcp(listener) => listener.local_addr().expect("bound").port(),
            Bound::Unix(_) | Bound::Resumed(..) => unreachable!("a TCP socket"),
        }
    }

    #[test]
    fn the_unspecified_address_is_both_families() {
        for host in ["0.0.0.0", "::"] {
            let bound = bind_tcp(host, 0).expect("binds");
            let port = port(&bound);
            std::net::TcpStream::connect(("127.0.0.1", port)).expect("IPv4");
            if std::net::TcpListener::bind("[::1]:0").is_ok() {
                std::net::TcpStream::connect(("::1", port)).expect("IPv6");
            }
        }
    }

    #[test]
    fn a_name_of_both_families_is_bound_as_ipv4() {
        let Bound::Tcp(listener) = bind_tcp("localhost", 0).expect("binds") else { unreachable!("a TCP socket") };
        assert!(listener.local_addr().expect("bound").is_ipv4());
    }

    #[test]
    fn a_port_in_use_is_refused() {
        let first = bind_tcp("127.0.0.1", 0).expect("binds");
        let error = bind_tcp("127.0.0.1", port(&first)).expect_err("in use");
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn a_shared_port_can_be_bound_by_all_sockets_that_share_it() {
        let first = bind_tcp_shared("127.0.0.1", 0).expect("binds");
        let _second = bind_tcp_shared("127.0.0.1", port(&first)).expect("shares");
        assert_eq!(bind_tcp("127.0.0.1", port(&first)).expect_err("does not").kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn a_socket_file_is_replaced_when_nobody_answers() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("s").display().to_string();
        let first = bind_unix(&path).expect("binds");
        assert_eq!(bind_unix(&path).expect_err("answers").kind(), io::ErrorKind::AddrInUse);
        drop(first);
        let _second = bind_unix(&path).expect("the file is a left-over");
    }

    #[tokio::test]
    async fn a_socket_file_is_removed_with_its_listener() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("s");
        let listener = Listener::new(bind_unix(&path.display().to_string()).expect("binds")).expect("registers");
        let listener = Listener::new(listener.leave().expect("leaves")).expect("registers again");
        assert!(path.exists());
        drop(listener);
        assert!(!path.exists());
    }

    #[test]
    fn the_backlog_holds_many_connections() {
        let bound = bind_tcp("127.0.0.1", 0).expect("binds");
        let port = port(&bound);
        // More than the standard library's backlog of 128. Nothing is accepted here, so connections beyond the backlog
        // would never be established.
        let waiting: Vec<_> = (0..400)
            .map(|_| {
                std::net::TcpStream::connect_timeout(&([127, 0, 0, 1], port).into(), Duration::from_secs(30))
                    .expect("room in the backlog")
            })
            .collect();
        assert_eq!(waiting.len(), 400);
    }

    #[tokio::test]
    async fn ipv4_clients_of_a_dual_stack_socket_have_ipv4_addresses() {
        let bound = bind_tcp("0.0.0.0", 0).expect("binds");
        let port = port(&bound);
        let listener = Listener::new(bound).expect("registers");
        let client = TcpStream::connect(("127.0.0.1", port)).await.expect("connects");
        let (accepted, _permit) = listener.accept(&ConnectionLimit::new(1)).await;
        assert_eq!(accepted.remote(), Some(client.local_addr().expect("connected")));
    }
}
