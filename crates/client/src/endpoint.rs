//! Parses endpoints.

use std::path::PathBuf;

use dolmen_types::url::{Parts, Scheme, decode_zone, split_host_port, without_zone};

/// Where and how to connect.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Endpoint {
    /// As configured.
    pub text: String,
    pub address: Address,
    /// Host and port, or the last part of a path: sent as `:authority`. Without its port, it is the name that the
    /// server's certificate must have.
    pub authority: String,
    pub tls: bool,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Address {
    /// `host:port`, not validated yet.
    Tcp(String),
    Unix(PathBuf),
}

impl Endpoint {
    /// Never fails: an invalid endpoint is reported when it is dialed, as in Go's client. `tls_given`: a TLS
    /// configuration exists, which decides when the scheme does not.
    pub fn parse(text: &str, tls_given: bool) -> Endpoint {
        let parts = Parts::split(text).filter(|parts| parts.slashes || parts.scheme.is_unix());
        let tls = match parts.map(|parts| parts.scheme) {
            Some(Scheme::Https | Scheme::Unixs) => true,
            Some(Scheme::Http) => false,
            Some(Scheme::Unix) | None => tls_given,
        };
        let (address, authority) = match parts {
            Some(Parts { scheme, address: path, .. }) if scheme.is_unix() => {
                (Address::Unix(PathBuf::from(path)), path.rsplit('/').next().unwrap_or(path))
            }
            Some(Parts { address, .. }) => {
                // In a URL, the host follows the user name.
                let host = address.rsplit_once('@').map_or(address, |(_, host)| host);
                (Address::Tcp(decode_zone(host)), host)
            }
            None => (Address::Tcp(text.to_owned()), text.split_once("://").map_or(text, |(_, rest)| rest)),
        };
        // Without a host, it is localhost.
        let authority = if authority.starts_with(':') { format!("localhost{authority}") } else { authority.to_owned() };
        Endpoint { text: text.to_owned(), address, authority, tls }
    }

    /// Whether the address has a form that can be dialed.
    pub fn is_valid(&self) -> bool {
        match &self.address {
            Address::Tcp(address) => split_host_port(address)
                .is_ok_and(|(host, port)| !host.contains(char::is_whitespace) && port.parse::<u16>().is_ok()),
            Address::Unix(path) => !path.as_os_str().is_empty(),
        }
    }

    /// The name to verify in a certificate.
    pub fn host(&self) -> &str {
        match split_host_port(&self.authority) {
            Ok((host, _)) => without_zone(host),
            Err(_) => &self.authority,
        }
    }

    /// `tcp` or `unix`.
    pub fn network(&self) -> &'static str {
        match self.address {
            Address::Tcp(_) => "tcp",
            Address::Unix(_) => "unix",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_parsed() {
        let tcp = |host: &str| Address::Tcp(host.to_owned());
        let unix = |path: &str| Address::Unix(PathBuf::from(path));
        // text, TLS configured, address, authority, TLS
        let table = [
            ("127.0.0.1:2379", false, tcp("127.0.0.1:2379"), "127.0.0.1:2379", false),
            ("127.0.0.1:2379", true, tcp("127.0.0.1:2379"), "127.0.0.1:2379", true),
            ("http://a:1", true, tcp("a:1"), "a:1", false),
            ("https://a:1/path", false, tcp("a:1"), "a:1", true),
            ("unix:local/sock", false, unix("local/sock"), "sock", false),
            ("unix://localhost:m1", false, unix("localhost:m1"), "localhost:m1", false),
            ("unixs:///run/a:1", false, unix("/run/a:1"), "a:1", true),
            ("HTTP://A:1", true, tcp("A:1"), "A:1", false),
            ("Https://a:1", false, tcp("a:1"), "a:1", true),
            ("UNIX:/run/A", false, unix("/run/A"), "A", false),
            ("ftp://a:1", false, tcp("ftp://a:1"), "a:1", false),
            (":1", false, tcp(":1"), "localhost:1", false),
            ("https://:1", false, tcp(":1"), "localhost:1", true),
        ];
        for (text, given, address, authority, tls) in table {
            let endpoint = Endpoint::parse(text, given);
            let expected = Endpoint { text: text.to_owned(), address, authority: authority.to_owned(), tls };
            assert_eq!(endpoint, expected);
        }
    }

    #[test]
    fn a_zone_is_dialed_but_not_verified() {
        for text in ["https://[fe80::1%25eth0]:1", "[fe80::1%eth0]:1"] {
            let endpoint = Endpoint::parse(text, true);
            assert_eq!((endpoint.host(), &endpoint.address), ("fe80::1", &Address::Tcp("[fe80::1%eth0]:1".into())));
        }
    }

    #[test]
    fn the_host_has_no_brackets() {
        assert_eq!(Endpoint::parse("https://[::1]:2379", false).host(), "::1");
    }
}
