//! A DNS server on loopback that knows no name. A scenario's own network reaches no other.

use std::net::UdpSocket;
use std::process::Command;

use dolmen_harness::namespaces;

use crate::run::{self, Result, Scratch};

const HEADER_BYTES: usize = 12;
/// A response, with recursion desired and available, and the code NXDOMAIN.
const NO_SUCH_NAME: [u8; 2] = [0x81, 0x83];

/// Makes it the resolver of this scenario's namespaces, until the scenario ends. Does nothing outside of them.
pub fn start() -> Result {
    if !namespaces::is_inside() {
        return Ok(());
    }
    let socket = UdpSocket::bind("127.0.0.1:53").map_err(|error| format!("cannot start a resolver: {error}"))?;
    let scratch = Scratch::new("resolver")?;
    let settings = scratch.dir.join("resolv.conf");
    run::write(&settings, "nameserver 127.0.0.1\n")?;
    run::run(Command::new("mount").arg("--bind").arg(settings).arg("/etc/resolv.conf"))?;
    std::thread::spawn(move || {
        let mut message = [0; 512];
        while let Ok((len, client)) = socket.recv_from(&mut message) {
            // A response repeats the query's id and question.
            message[2..4].copy_from_slice(&NO_SUCH_NAME);
            let _client_gone = socket.send_to(&message[..len.max(HEADER_BYTES)], client);
        }
    });
    Ok(())
}
