//! A DNS server on loopback that knows no name, except for the SRV records that a test gives it. A scenario's own network
//! reaches no other.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::process::Command;
use std::sync::{Mutex, OnceLock, PoisonError};

use crate::namespaces;
use crate::run::{self, Result, Scratch};

const HEADER_BYTES: usize = 12;
/// A response, with recursion desired and available, and the code NXDOMAIN.
const NO_SUCH_NAME: [u8; 2] = [0x81, 0x83];
/// The same, without an error.
const FOUND: [u8; 2] = [0x81, 0x80];
/// The type SRV and the class IN.
const SRV: [u8; 4] = [0, 33, 0, 1];
/// Refers to the name in the question.
const ASKED_NAME: [u8; 2] = [0xc0, HEADER_BYTES as u8];

/// The ports of each service, by the question that asks for them.
static SERVICES: Mutex<BTreeMap<Vec<u8>, Vec<u16>>> = Mutex::new(BTreeMap::new());

/// Makes it the resolver of this scenario's namespaces, until the scenario ends. Does nothing outside of them.
///
/// # Errors
/// It cannot listen, or cannot replace the system's settings.
pub fn start() -> Result {
    static STARTED: OnceLock<Result> = OnceLock::new();
    if namespaces::is_inside() { STARTED.get_or_init(listen).clone() } else { Ok(()) }
}

/// Starts the resolver, and gives `name` an SRV record for each of these ports of `localhost`.
///
/// # Errors
/// Like [`start`], and outside of a scenario's namespaces.
pub fn set_srv_records(name: &str, ports: Vec<u16>) -> Result {
    if !namespaces::is_inside() {
        return Err("SRV records need the namespaces of a scenario".to_owned());
    }
    let question = [encoded(name), SRV.to_vec()].concat();
    SERVICES.lock().unwrap_or_else(PoisonError::into_inner).insert(question, ports);
    start()
}

fn listen() -> Result {
    let socket = UdpSocket::bind("127.0.0.1:53").map_err(|error| format!("cannot start a resolver: {error}"))?;
    let scratch = Scratch::new("resolver")?;
    let settings = scratch.dir.join("resolv.conf");
    run::write(&settings, "nameserver 127.0.0.1\n")?;
    run::run(Command::new("mount").arg("--bind").arg(settings).arg("/etc/resolv.conf"))?;
    std::thread::spawn(move || {
        let mut message = [0; 512];
        while let Ok((len, client)) = socket.recv_from(&mut message) {
            let _client_gone = socket.send_to(&respond(&message[..len.max(HEADER_BYTES)]), client);
        }
    });
    Ok(())
}

/// A response repeats the query's id and question.
fn respond(query: &[u8]) -> Vec<u8> {
    let (id, rest) = (&query[..2], &query[HEADER_BYTES..]);
    let services = SERVICES.lock().unwrap_or_else(PoisonError::into_inner);
    let Some((question, ports)) = services.iter().find(|(question, _)| rest.starts_with(question)) else {
        return [id, &NO_SUCH_NAME, &query[4..]].concat();
    };
    let counts = [1, ports.len() as u16, 0, 0].map(u16::to_be_bytes).concat();
    let mut response = [id, &FOUND, &counts, question].concat();
    for port in ports {
        let (priority, weight, seconds_to_live) = (0, 0, 60_u32);
        let data = [[priority, weight, *port].map(u16::to_be_bytes).concat(), encoded("localhost")].concat();
        let len = data.len() as u16;
        response.extend([&ASKED_NAME[..], &SRV, &seconds_to_live.to_be_bytes(), &len.to_be_bytes(), &data].concat());
    }
    response
}

/// Each label follows its length, and an empty one ends the name.
fn encoded(name: &str) -> Vec<u8> {
    name.split('.').chain([""]).flat_map(|label| [&[label.len() as u8], label.as_bytes()].concat()).collect()
}
