//! A TCP balancer on loopback. With one backend, it is a forwarded port.

use std::io;
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use crate::run::Result;

/// The two sockets of a forwarded connection: the client's, and the backend's.
type Connection = [TcpStream; 2];

/// Gives each new connection to the next backend that accepts it, and closes it if none does. It passes bytes unchanged,
/// so TLS ends at the backend. Dropping it closes its port and all its connections.
pub struct Balancer {
    address: String,
    is_closed: Arc<AtomicBool>,
    acceptor: Option<JoinHandle<()>>,
}

impl Balancer {
    /// `backends` are `HOST:PORT`, separated by commas, as [`crate::member::Cluster::endpoints`] returns them.
    ///
    /// # Errors
    /// No port is free.
    pub fn start(backends: &str) -> Result<Self> {
        let failed = |error: io::Error| format!("cannot start a balancer: {error}");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?.to_string();
        let backends: Vec<String> = backends.split(',').map(str::to_owned).collect();
        let is_closed = Arc::new(AtomicBool::new(false));
        let acceptor = std::thread::spawn({
            let is_closed = is_closed.clone();
            move || serve(&listener, &backends, &is_closed)
        });
        Ok(Self { address, is_closed, acceptor: Some(acceptor) })
    }

    /// Where clients connect, as `127.0.0.1:PORT`.
    pub fn address(&self) -> &str {
        &self.address
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        // Only a connection wakes the acceptor.
        if TcpStream::connect(&self.address).is_ok() {
            let _panicked = self.acceptor.take().map(JoinHandle::join);
        }
    }
}

fn serve(listener: &TcpListener, backends: &[String], is_closed: &AtomicBool) {
    let mut turns = backends.iter().cycle();
    let mut open: Vec<Weak<Connection>> = Vec::new();
    for client in listener.incoming().take_while(|_| !is_closed.load(Ordering::SeqCst)).flatten() {
        let backend = turns.by_ref().take(backends.len()).find_map(|backend| TcpStream::connect(backend).ok());
        let Some(backend) = backend else { continue };
        let connection = Arc::new([client, backend]);
        open.retain(|known| known.strong_count() > 0);
        open.push(Arc::downgrade(&connection));
        for from in 0..2 {
            let connection = connection.clone();
            std::thread::spawn(move || {
                if forward(&connection[from], &connection[1 - from]).is_err() {
                    close(&connection);
                }
            });
        }
    }
    open.iter().filter_map(Weak::upgrade).for_each(|connection| close(&connection));
}

/// Copies one direction to its end. The other direction stays open.
fn forward(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    to.set_nodelay(true)?;
    io::copy(&mut from, &mut to)?;
    to.shutdown(Shutdown::Write)
}

fn close(connection: &Connection) {
    for socket in connection {
        let _closed_already = socket.shutdown(Shutdown::Both);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::ports;

    /// Starts a server that reads each request to its end, and answers with its name and the request.
    fn backend(name: &'static str) -> String {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let request = io::read_to_string(&client).expect("a request");
                write!(client, "{name}{request}").expect("the client waits");
            }
        });
        address
    }

    fn ask(balancer: &Balancer) -> String {
        let mut socket = TcpStream::connect(balancer.address()).expect("it listens");
        socket.write_all(b"?").and_then(|()| socket.shutdown(Shutdown::Write)).expect("it reads");
        io::read_to_string(socket).expect("an answer")
    }

    #[test]
    fn connections_go_to_the_live_backends_in_turn() -> Result {
        let [dead] = ports::free();
        let balancer = Balancer::start(&format!("{},{dead},{}", backend("a"), backend("b")))?;
        assert_eq!([(); 4].map(|()| ask(&balancer)), ["a?", "b?", "a?", "b?"]);
        Ok(())
    }

    #[test]
    fn a_connection_ends_if_no_backend_is_live() -> Result {
        let [dead] = ports::free();
        let balancer = Balancer::start(&dead.to_string())?;
        let socket = TcpStream::connect(balancer.address()).expect("it listens");
        assert_eq!(io::read_to_string(socket).expect("an orderly end"), "");
        Ok(())
    }

    #[test]
    fn a_dropped_balancer_ends_its_connections() -> Result {
        let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let balancer = Balancer::start(&silent.local_addr().expect("an address").to_string())?;
        let client = TcpStream::connect(balancer.address()).expect("it listens");
        let (server, _) = silent.accept().expect("it forwards");
        drop(balancer);
        for socket in [client, server] {
            assert_eq!(io::read_to_string(socket).expect("an orderly end"), "");
        }
        Ok(())
    }
}
