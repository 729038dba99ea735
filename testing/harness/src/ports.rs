//! Ports for servers that have yet to start.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::{Mutex, PoisonError};

use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};

use crate::namespaces;
use crate::run::Result;

/// The ports are below the system's ephemeral ones, so that no other program is assigned one before the server listens.
const FIRST: u16 = 10_000;
const BLOCKS: u32 = 200;
const BLOCK_SIZE: u16 = 100;
/// A process that needs more blocks gives up its oldest.
const MAX_RESERVED: usize = 50;

/// Hands out ports from blocks that no other process uses, so a port stays free while its server is down.
///
/// A UDP socket on a block's first port reserves the block. The system closes it however the process ends.
struct Allocator {
    reserved: VecDeque<UdpSocket>,
    unused: Range<u16>,
    blocks_tried: u32,
}

impl Allocator {
    const fn new() -> Self {
        Self { reserved: VecDeque::new(), unused: 0..0, blocks_tried: 0 }
    }

    fn next_port(&mut self) -> Option<u16> {
        for _ in 0..=BLOCKS {
            if let Some(port) = self.unused.find(|port| probe(*port).is_ok()) {
                return Some(port);
            }
            self.blocks_tried += 1;
            let first = FIRST + ((namespaces::unique_id() + self.blocks_tried) % BLOCKS) as u16 * BLOCK_SIZE;
            if let Ok(socket) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
                self.reserved.push_front(socket);
                self.reserved.truncate(MAX_RESERVED);
                self.unused = first + 1..first + BLOCK_SIZE;
            }
        }
        None
    }
}

/// Fails if something listens on the port. The socket must not listen itself: a child that another thread is starting
/// keeps a copy of it until its `exec`, and that would keep the server off the port.
fn probe(port: u16) -> rustix::io::Result<OwnedFd> {
    let socket = net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    net::bind(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, port)))?;
    Ok(socket)
}

/// Finds ports that are free at the moment, and that no other caller gets, in this process or another.
///
/// # Errors
/// There are not enough.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    static ALLOCATOR: Mutex<Allocator> = Mutex::new(Allocator::new());
    let mut allocator = ALLOCATOR.lock().unwrap_or_else(PoisonError::into_inner);
    (0..count).map(|_| allocator.next_port().ok_or_else(|| "no free port".to_owned())).collect()
}

/// Like [`free_ports`], as loopback addresses. Panics if there are not enough.
pub fn free<const N: usize>() -> [SocketAddr; N] {
    let ports = free_ports(N).expect("free ports");
    std::array::from_fn(|at| SocketAddr::from((Ipv4Addr::LOCALHOST, ports[at])))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_probe_finds_a_server_and_does_not_block_one() {
        let [address] = free();
        let _inherited = probe(address.port()).expect("a free port");
        let _server = TcpListener::bind(address).expect("the probe leaves the port free");
        assert_eq!(probe(address.port()).err(), Some(rustix::io::Errno::ADDRINUSE));
    }

    #[test]
    fn allocators_that_start_at_the_same_block_share_no_port() {
        let mut allocators = [Allocator::new(), Allocator::new()];
        let ports = (0..500).map(|turn| allocators[turn % 2].next_port().expect("a port"));
        assert_eq!(ports.collect::<std::collections::BTreeSet<_>>().len(), 500);
    }
}
