//! URLs of members and clients, in etcd's four forms: `http`, `https`, `unix` and `unixs`.
//!
//! [`Parts`] splits any text. [`Url`] is an address to listen on or connect to. [`normalize_peer_urls`] accepts exactly
//! what etcd accepts for a member, including ports that nobody can connect to, because every member must agree on it.

use std::collections::BTreeSet;
use std::fmt;

/// The scheme of a [`Url`]; `unixs` is TLS on a Unix socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    Http,
    Https,
    Unix,
    Unixs,
}

impl Scheme {
    /// The scheme with this name, in any case.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Http, Self::Https, Self::Unix, Self::Unixs].into_iter().find(|s| s.name().eq_ignore_ascii_case(name))
    }

    /// The name, in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::Unix => "unix",
            Self::Unixs => "unixs",
        }
    }

    /// Whether connections use TLS.
    pub fn is_tls(self) -> bool {
        matches!(self, Self::Https | Self::Unixs)
    }

    /// Whether the address is the path of a Unix socket.
    pub fn is_unix(self) -> bool {
        matches!(self, Self::Unix | Self::Unixs)
    }
}

/// A text split at the delimiters of a URL. Only the scheme is validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parts<'a> {
    pub scheme: Scheme,
    /// Whether `//` follows the scheme.
    pub slashes: bool,
    /// `[user@]host:port`, or the whole path of a socket.
    pub address: &'a str,
    /// Path, query and fragment. Empty for a socket.
    pub tail: &'a str,
}

impl<'a> Parts<'a> {
    /// `None` if the text does not begin with one of the four schemes.
    pub fn split(text: &'a str) -> Option<Self> {
        let (scheme, rest) = text.split_once(':')?;
        let scheme = Scheme::named(scheme)?;
        let (slashes, rest) = rest.strip_prefix("//").map_or((false, rest), |rest| (true, rest));
        let end = rest.find(['/', '?', '#']).filter(|_| !scheme.is_unix()).unwrap_or(rest.len());
        let (address, tail) = rest.split_at(end);
        Some(Self { scheme, slashes, address, tail })
    }
}

/// Splits `host:port` into the host, without brackets, and the port.
///
/// # Errors
/// What Go's `net.SplitHostPort` reports.
pub fn split_host_port(address: &str) -> Result<(&str, &str), AddressError> {
    let (host, port) = address.rsplit_once(':').ok_or(AddressError::MissingPort)?;
    if let Some(inner) = address.strip_prefix('[') {
        let (inner, after) = inner.split_once(']').ok_or(AddressError::UnclosedBracket)?;
        return match after.strip_prefix(':') {
            Some(port) if !port.contains(':') => Ok((inner, port)),
            Some(_) => Err(AddressError::TooManyColons),
            None => Err(AddressError::MissingPort),
        };
    }
    if host.contains(':') { Err(AddressError::TooManyColons) } else { Ok((host, port)) }
}

/// The `host:port` of a URL as a resolver expects it. A URL escapes the `%` before an IPv6 zone: `[fe80::1%25eth0]:2379`.
pub fn decode_zone(address: &str) -> String {
    match address.split_once("%25") {
        Some((ip, zone)) if ip.starts_with('[') && !zone.starts_with(']') => format!("{ip}%{zone}"),
        _ => address.to_owned(),
    }
}

/// A host without its IPv6 zone, as a certificate names it.
pub fn without_zone(host: &str) -> &str {
    host.split_once('%').map_or(host, |(ip, _)| ip)
}

/// Why a text is not `host:port`, with Go's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error("missing port in address")]
    MissingPort,
    #[error("too many colons in address")]
    TooManyColons,
    #[error("missing ']' in address")]
    UnclosedBracket,
}

/// Why a text is not a valid URL, with the messages of etcd and Go.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    #[error("parse {url:?}: {what}")]
    Parse { url: String, what: String },
    #[error("URL address does not have the form \"host:port\": {url}")]
    HostPort { url: String },
    #[error("URL must not contain a path: {url}")]
    Path { url: String },
    #[error("URL scheme must be http, https, unix, or unixs: {url}")]
    Scheme { url: String },
}

/// An address to listen on or connect to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    pub scheme: Scheme,
    /// `host:port`, or the socket's path.
    pub address: String,
}

impl Url {
    /// Parses one URL. A final slash is ignored.
    ///
    /// # Errors
    /// The scheme is unknown, the port is missing or invalid, or there is a path.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let parts = Parts::split(text).ok_or_else(|| UrlError::Scheme { url: text.to_owned() })?;
        let url = Self { scheme: parts.scheme, address: parts.address.to_owned() };
        if !url.scheme.is_unix() && url.host_port().is_none() {
            return Err(UrlError::HostPort { url: text.to_owned() });
        }
        if !matches!(parts.tail, "" | "/") {
            return Err(UrlError::Path { url: text.to_owned() });
        }
        Ok(url)
    }

    /// Parses a comma-separated list. The result is sorted and has no duplicates.
    ///
    /// # Errors
    /// The problem with the first invalid URL.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, UrlError> {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        Ok(parts.map(Self::parse).collect::<Result<BTreeSet<_>, _>>()?.into_iter().collect())
    }

    /// The host, without brackets, and the port; `None` if the address has no port.
    pub fn host_port(&self) -> Option<(&str, u16)> {
        let (host, port) = self.address.rsplit_once(':')?;
        Some((host.trim_start_matches('[').trim_end_matches(']'), port.parse().ok()?))
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme.name(), self.address)
    }
}

/// Validates the peer URLs of a member as etcd does, and returns them normalized and sorted.
///
/// # Errors
/// The problem with the first invalid URL.
pub fn normalize_peer_urls(texts: &[String]) -> Result<Vec<String>, UrlError> {
    let mut urls = texts.iter().map(|text| normalize(text.trim())).collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    Ok(urls)
}

/// Splits the value of `--initial-cluster` into names and URLs, without the white space around them. An entry without
/// `=` has no URL.
pub fn split_initial_cluster(text: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    entries.map(|entry| match entry.split_once('=') {
        Some((name, url)) => (name.trim(), Some(url.trim())),
        None => (entry, None),
    })
}

fn normalize(text: &str) -> Result<String, UrlError> {
    let url = || text.to_owned();
    let failed = |what: String| UrlError::Parse { url: url(), what };
    if let Some(what) = bad_syntax(text) {
        return Err(failed(what.to_owned()));
    }
    let Parts { scheme, slashes, address, tail } = Parts::split(text).ok_or_else(|| UrlError::Scheme { url: url() })?;
    if !scheme.is_unix() {
        if let Some(what) = bad_host(address).filter(|_| slashes) {
            return Err(failed(what));
        }
        if !slashes || split_host_port(address).is_err() {
            return Err(UrlError::HostPort { url: url() });
        }
        if tail.starts_with('/') {
            return Err(UrlError::Path { url: url() });
        }
    }
    Ok(format!("{}:{}{address}{tail}", scheme.name(), if slashes { "//" } else { "" }))
}

/// The error that Go's parser reports before it reaches the authority, if any.
fn bad_syntax(text: &str) -> Option<&'static str> {
    if text.bytes().any(|byte| byte.is_ascii_control()) {
        return Some("net/url: invalid control character in URL");
    }
    let (scheme, _) = text.split('/').next()?.split_once(':')?;
    let is_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
    match scheme {
        "" => Some("missing protocol scheme"),
        _ if is_scheme => None,
        _ => Some("first path segment in URL cannot contain colon"),
    }
}

/// The error that Go's parser reports for an authority, if any.
fn bad_host(host: &str) -> Option<String> {
    let host = host.rsplit_once('@').map_or(host, |(_, host)| host);
    let port = match host.strip_prefix('[') {
        Some(rest) => match rest.split_once(']') {
            Some((_, port)) => port,
            None => return Some("missing ']' in host".into()),
        },
        None => host.find(':').map_or("", |at| &host[host.rfind(':').unwrap_or(at)..]),
    };
    let plain = port.is_empty() || port.strip_prefix(':').is_some_and(|port| port.bytes().all(|b| b.is_ascii_digit()));
    if !plain {
        return Some(format!("invalid port {port:?} after host"));
    }
    let bad =
        host.chars().find(|c| c.is_ascii() && !c.is_ascii_alphanumeric() && !"-_.~!$&'()*+,;=:[]%<>\"".contains(*c));
    bad.map(|c| format!("invalid character {:?} in host name", c.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_have_etcds_forms() {
        assert_eq!(Url::parse_list("http://b:1,http://a:1/,http://b:1").expect("fine").len(), 2);
        for bad in ["ftp://a:1", "http://a", "http://a:1/x", "http://a:1?x", "http://a:65536", "a:1"] {
            assert!(Url::parse(bad).is_err(), "{bad}");
        }
        assert_eq!(Url::parse("unix:///run/x").expect("fine").address, "/run/x");
        assert_eq!(Url::parse_list("HTTP://a:1,Unixs:X"), Url::parse_list("http://a:1,unixs:X"));
    }

    #[test]
    fn peer_urls_are_validated_with_etcds_messages() {
        let table = [
            (" HTTP://a:1", "http://a:1"),
            ("http://[::1]:99999", "http://[::1]:99999"),
            ("UNIX:a/b", "unix:a/b"),
            ("http://a:1/", "URL must not contain a path: http://a:1/"),
            ("http:a:1", "URL address does not have the form \"host:port\": http:a:1"),
            ("a:1", "URL scheme must be http, https, unix, or unixs: a:1"),
            ("10.0.0.1:1", "parse \"10.0.0.1:1\": first path segment in URL cannot contain colon"),
            (":1", "parse \":1\": missing protocol scheme"),
            ("http://a:x", "parse \"http://a:x\": invalid port \":x\" after host"),
        ];
        for (text, expected) in table {
            let result = normalize_peer_urls(&[text.to_owned()]);
            assert_eq!(result.map_or_else(|error| error.to_string(), |urls| urls.concat()), expected);
        }
    }

    #[test]
    fn hosts_and_ports() {
        let table = [
            ("a:1", Ok(("a", "1"))),
            ("[::1]:1", Ok(("::1", "1"))),
            ("a", Err(AddressError::MissingPort)),
            ("::1:1", Err(AddressError::TooManyColons)),
            ("[::1]", Err(AddressError::MissingPort)),
            ("[::1:1", Err(AddressError::UnclosedBracket)),
        ];
        for (text, parts) in table {
            assert_eq!(split_host_port(text), parts, "{text}");
        }
    }
}
