//! Resolves `host:port`.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};

use dolmen_types::url::split_host_port;

use crate::error::Error;

/// All addresses of `host:port`, in the system's order; at least one. An empty host is localhost. An IPv6 address may
/// have a zone, by name or number: `[fe80::1%eth0]:2379`.
///
/// # Errors
/// The text is not `host:port`, or the host has no address at the moment.
pub fn resolve_blocking(address: &str) -> Result<Vec<SocketAddr>, Error> {
    let (host, port) =
        split_host_port(address).map_err(|problem| Error::Address { address: address.into(), problem })?;
    let port: u16 = port.parse().map_err(|_| Error::Port { port: port.into() })?;
    if host.is_empty() {
        return Ok(vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()]);
    }
    match (host, port).to_socket_addrs() {
        Ok(found) if found.len() > 0 => Ok(found.collect()),
        nothing => Err(Error::Lookup { host: host.into(), source: nothing.err() }),
    }
}

/// As [`resolve_blocking`], without blocking the runtime.
///
/// # Errors
/// As [`resolve_blocking`].
pub async fn resolve(address: &str) -> Result<Vec<SocketAddr>, Error> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }
    let owned = address.to_owned();
    let lookup = tokio::task::spawn_blocking(move || resolve_blocking(&owned)).await;
    lookup.map_err(|error| Error::Lookup { host: address.into(), source: Some(error.into()) })?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn addresses_and_errors_are_those_of_go() {
        for (address, expected) in [
            (":1", "[127.0.0.1:1, [::1]:1]"),
            ("[fe80::1%lo]:1", "[[fe80::1%1]:1]"),
            ("[fe80::1%7]:1", "[[fe80::1%7]:1]"),
            ("a", "address a: missing port in address"),
            ("a:65536", "lookup tcp/65536: unknown port"),
        ] {
            let found = resolve(address).await;
            assert_eq!(found.map_or_else(|error| error.to_string(), |found| format!("{found:?}")), expected);
        }
    }
}
