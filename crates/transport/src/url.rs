//! Peer URLs, and the choice between several URLs of a peer.

use dolmen_types::url::{Url, UrlError, decode_zone, split_host_port, without_zone};
use parking_lot::Mutex;

/// An address to which to connect: `http`, `https`, `unix` or `unixs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerUrl {
    pub tls: bool,
    pub unix: bool,
    /// `host:port`, or the path of a socket.
    pub address: String,
    /// The host without port, brackets and zone, which the certificate must match.
    pub host: String,
    text: String,
}

impl PeerUrl {
    /// Parses `scheme://host:port`. Like etcd, rejects URLs with a path.
    ///
    /// # Errors
    /// Describes the problem with the URL.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let Url { scheme, address } = Url::parse(text)?;
        let address = if scheme.is_unix() { address } else { decode_zone(&address) };
        let unusable = || UrlError::HostPort { url: text.into() };
        let host = if scheme.is_unix() {
            address.split([':', '/']).next().filter(|_| !address.is_empty()).ok_or_else(unusable)?
        } else {
            // The address goes into a `Host` header.
            let printable = address.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'@');
            let (host, _) = split_host_port(&address).map_err(|_| unusable())?;
            Some(without_zone(host)).filter(|host| printable && !host.is_empty()).ok_or_else(unusable)?
        };
        Ok(Self { tls: scheme.is_tls(), unix: scheme.is_unix(), host: host.into(), address, text: text.into() })
    }

    /// The original URL.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The value for a `Host` header.
    pub(crate) fn host_header(&self) -> &str {
        if self.unix { "localhost" } else { &self.address }
    }
}

/// The URLs of a peer. One is used until it fails.
#[derive(Debug)]
pub(crate) struct UrlPicker(Mutex<(Vec<PeerUrl>, usize)>);

impl UrlPicker {
    /// `urls` must not be empty.
    pub(crate) fn new(urls: Vec<PeerUrl>) -> Self {
        assert!(!urls.is_empty());
        Self(Mutex::new((urls, 0)))
    }

    pub(crate) fn update(&self, urls: Vec<PeerUrl>) {
        assert!(!urls.is_empty());
        *self.0.lock() = (urls, 0);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.lock().0.len()
    }

    pub(crate) fn pick(&self) -> PeerUrl {
        let state = self.0.lock();
        state.0[state.1].clone()
    }

    /// Switches to the next URL if `url` is still the current one.
    pub(crate) fn unreachable(&self, url: &PeerUrl) {
        let mut state = self.0.lock();
        if state.0[state.1] == *url {
            state.1 = (state.1 + 1) % state.0.len();
        }
    }

    pub(crate) fn is(&self, urls: &[PeerUrl]) -> bool {
        self.0.lock().0 == urls
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_parse() {
        let url = PeerUrl::parse("https://[::1]:2380").expect("parses");
        assert_eq!((url.tls, url.host.as_str(), url.address.as_str()), (true, "::1", "[::1]:2380"));
        let url = PeerUrl::parse("http://m1.example:2380/").expect("parses");
        assert_eq!((url.tls, url.host.as_str(), url.address.as_str()), (false, "m1.example", "m1.example:2380"));
        assert_eq!(PeerUrl::parse("unix://localhost:12").expect("parses").address, "localhost:12");
        let url = PeerUrl::parse("https://[fe80::1%25eth0]:2380").expect("parses");
        assert_eq!((url.host.as_str(), url.address.as_str()), ("fe80::1", "[fe80::1%eth0]:2380"));
        // etcd reports URLs as they were configured.
        assert!(PeerUrl::parse("HTTPS://a:1").expect("parses").tls);
        for bad in ["", "m1:2380", "ftp://a:1", "http://a", "http://:1", "http://a:x", "http://a:1/b", "http://::1:2"] {
            assert!(PeerUrl::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_picker_advances_once_per_failure() {
        let [a, b] = ["http://a:1", "http://b:1"].map(|url| PeerUrl::parse(url).expect("parses"));
        let picker = UrlPicker::new(vec![a.clone(), b.clone()]);
        picker.unreachable(&a);
        picker.unreachable(&a);
        assert_eq!(picker.pick(), b);
        picker.unreachable(&b);
        assert_eq!(picker.pick(), a);
    }
}
