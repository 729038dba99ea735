//! Rejects requests from other web sites. Checks the `Host` header of every request, against DNS rebinding, and the
//! origin of every API call.

use std::net::Ipv6Addr;

use hyper::header::{CONTENT_TYPE, HOST, HeaderMap, ORIGIN};

/// The names under which the console answers. Ports are not compared, so that they can be forwarded.
pub struct Hosts {
    scheme: &'static str,
    /// In lower case, as in URLs.
    names: Vec<String>,
}

impl Hosts {
    /// For a console on loopback.
    pub fn loopback() -> Self {
        Self { scheme: "http", names: ["127.0.0.1", "localhost", "[::1]"].map(String::from).into() }
    }

    /// For a console with TLS; there is at least one name.
    pub fn named(names: &[String]) -> Self {
        let in_url = |name: &String| name.parse::<Ipv6Addr>().map_or(name.to_lowercase(), |ip| format!("[{ip}]"));
        Self { scheme: "https", names: names.iter().map(in_url).collect() }
    }

    /// Whether the text is a host name or an IP address, and nothing more.
    pub fn is_name(text: &str) -> bool {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
        !text.is_empty() && text.chars().all(is_plain) || text.parse::<Ipv6Addr>().is_ok()
    }

    /// The address of the first page.
    pub fn link(&self, port: u16) -> String {
        format!("{}://{}:{port}/", self.scheme, self.names[0])
    }

    /// Whether a request is addressed to this console.
    pub(super) fn admit(&self, headers: &HeaderMap) -> bool {
        let Some(host) = only(headers, HOST.as_str()) else { return false };
        let is_port = |(_, port): &(&str, &str)| port.bytes().all(|byte| byte.is_ascii_digit());
        let name = host.rsplit_once(':').filter(is_port).map_or(host, |(name, _)| name);
        self.names.iter().any(|known| known.eq_ignore_ascii_case(name))
    }

    /// Whether a call is JSON, and comes from the console's own pages or from no browser at all.
    pub(super) fn admit_call(&self, headers: &HeaderMap) -> bool {
        let own = format!("{}://{}", self.scheme, only(headers, HOST.as_str()).unwrap_or_default());
        let is_absent_or = |name: &str, wanted: &str| {
            !headers.contains_key(name) || only(headers, name).is_some_and(|value| value.eq_ignore_ascii_case(wanted))
        };
        only(headers, CONTENT_TYPE.as_str()) == Some("application/json")
            && is_absent_or(ORIGIN.as_str(), &own)
            && is_absent_or("sec-fetch-site", "same-origin")
    }
}

/// The value of a header that is there exactly once.
pub(super) fn only<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut values = headers.get_all(name).iter();
    values.next().filter(|_| values.next().is_none())?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(name.parse::<hyper::header::HeaderName>().unwrap(), value.parse().unwrap());
        }
        headers
    }

    #[test]
    fn only_configured_host_names_are_accepted() {
        for (host, admitted) in [
            ("127.0.0.1:80", true),
            ("LOCALHOST", true),
            ("[::1]:9", true),
            ("[::1]", true),
            ("example.org:80", false),
            ("127.0.0.1.example.org", false),
            ("localhost:80@example.org", false),
        ] {
            assert_eq!(Hosts::loopback().admit(&headers(&[("host", host)])), admitted, "{host}");
        }
        assert!(!Hosts::loopback().admit(&headers(&[])));
        assert!(!Hosts::loopback().admit(&headers(&[("host", "localhost"), ("host", "example.org")])));
        assert!(!Hosts::named(&["a.example.org".into()]).admit(&headers(&[("host", "localhost")])));
    }

    #[test]
    fn a_call_from_another_origin_or_port_is_refused() {
        let admit = |more: (&str, &str)| {
            Hosts::loopback().admit_call(&headers(&[
                ("host", "localhost:1"),
                ("content-type", "application/json"),
                more,
            ]))
        };
        assert!(admit(("origin", "http://localhost:1")) && admit(("sec-fetch-site", "same-origin")));
        for foreign in [("origin", "http://localhost:2"), ("origin", "null"), ("sec-fetch-site", "same-site")] {
            assert!(!admit(foreign), "{foreign:?}");
        }
        assert!(!Hosts::loopback().admit_call(&headers(&[("host", "localhost"), ("content-type", "text/plain")])));
    }
}
