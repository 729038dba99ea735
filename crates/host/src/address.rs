//! Compares endpoints as they are written, without resolving names.

use std::net::IpAddr;

use dolmen_types::url::{Parts, split_host_port};

/// Whether the endpoint's scheme means TLS; `None` if it has no scheme.
pub fn is_tls(endpoint: &str) -> Option<bool> {
    Parts::split(endpoint).map(|parts| parts.scheme.is_tls())
}

/// Splits an endpoint, with `localhost` and wildcard hosts as `127.0.0.1`. A socket path has an empty port.
fn host_and_port(endpoint: &str) -> (&str, &str) {
    let address = Parts::split(endpoint).map_or(endpoint, |parts| parts.address);
    match split_host_port(address).unwrap_or((address, "")) {
        ("" | "localhost" | "0.0.0.0" | "::", port) => ("127.0.0.1", port),
        other => other,
    }
}

/// Whether two endpoints, or an endpoint and a URL to listen on, mean the same socket. A missing scheme matches any.
pub fn is_same(one: &str, other: &str) -> bool {
    host_and_port(one) == host_and_port(other) && is_tls(one).zip(is_tls(other)).is_none_or(|(a, b)| a == b)
}

/// Whether two endpoints have the same host, where `localhost` and wildcards mean `127.0.0.1`.
pub fn same_host(one: &str, other: &str) -> bool {
    host_and_port(one).0.eq_ignore_ascii_case(host_and_port(other).0)
}

/// Whether the endpoint's host is a name other than `localhost`.
pub fn has_domain(endpoint: &str) -> bool {
    host_and_port(endpoint).0.parse::<IpAddr>().is_err()
}

/// `host:port` of a URL or an endpoint.
pub fn address(url: &str) -> &str {
    let address = Parts::split(url).map_or(url, |parts| parts.address);
    address.rsplit('@').next().unwrap_or(address)
}

/// Whether two URLs or endpoints have the same host and port.
pub fn same_address(one: &str, other: &str) -> bool {
    address(one).eq_ignore_ascii_case(address(other))
}

/// The host of a URL or an endpoint.
pub fn host(url: &str) -> &str {
    split_host_port(address(url)).map_or(address(url), |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_spellings_of_one_endpoint_match() {
        for same in ["127.0.0.1:1", "localhost:1", "https://localhost:1/", "https://0.0.0.0:1", "https://[::]:1"] {
            assert!(is_same("https://127.0.0.1:1", same), "{same}");
        }
        for other in ["http://127.0.0.1:1", "127.0.0.1:2", "https://127.0.0.2:1", "https://example.org:1", ""] {
            assert!(!is_same("https://127.0.0.1:1", other), "{other}");
        }
    }
}
