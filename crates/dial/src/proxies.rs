//! Chooses the proxy for a request from `https_proxy`, `http_proxy` and `no_proxy`.

use std::net::IpAddr;

use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

/// Addresses that hand out the credentials of an instance or container, besides IPv4's link-local ones.
const METADATA_V6: [&str; 2] = ["[fd00:ec2::254]", "[fd00:ec2::23]"];

/// The proxies that the environment names.
#[derive(Debug)]
pub struct Proxies {
    matcher: Matcher,
    /// The entries of `no_proxy`. The matcher ignores those with a port.
    exceptions: Vec<String>,
}

impl Proxies {
    /// As in AWS's command line, a variable in lower case overrides the one in upper case.
    ///
    /// # Errors
    /// A variable is not the URL of a proxy.
    pub fn new<'a>(get: impl Fn(&str) -> Option<&'a str>) -> Result<Self, String> {
        let variable = |name: &str| get(name).or_else(|| get(&name.to_ascii_uppercase())).unwrap_or_default().trim();
        let proxy = |name: &str| {
            let url = variable(name);
            // The library would mistake part of such a password for the host, and error messages would then reveal it.
            let credentials = url.split_once("://").map_or(url, |(_, rest)| rest).rsplit_once('@');
            if credentials.is_some_and(|(credentials, _)| credentials.contains(['@', '/', '?', '#'])) {
                return Err(format!("invalid {name}: percent-encode @, /, ? and # in the user name and password"));
            }
            let matcher = Matcher::builder().all(url).build_lossy();
            if url.is_empty() || matcher.intercept(&Uri::from_static("http://localhost")).is_some() {
                return Ok(url);
            }
            // The value may contain a password, so it is not shown.
            Err(format!("invalid {name}: expected a URL such as http://proxy.example.com:3128"))
        };
        let entry = |entry: &str| entry.trim().replace("*.", ".").to_ascii_lowercase();
        let exceptions: Vec<String> = variable("no_proxy").split(',').map(entry).collect();
        let matcher = Matcher::builder().http(proxy("http_proxy")?).https(proxy("https_proxy")?);
        Ok(Self { matcher: matcher.no(exceptions.join(",")).build_lossy(), exceptions })
    }

    /// The proxy for a URL; `None` to connect directly.
    pub fn for_uri(&self, uri: &Uri) -> Option<Intercept> {
        let authority = uri.authority()?;
        let address = authority.as_str().to_ascii_lowercase();
        let is_excepted = |entry: &String| entry == "*" || *entry == address || is_subdomain(&address, entry);
        if self.exceptions.iter().any(is_excepted) || is_metadata(authority.host()) {
            return None;
        }
        // A proxy on another machine cannot reach this one's loopback addresses.
        self.matcher.intercept(uri).filter(|proxy| !is_loopback(uri) || is_loopback(proxy.uri()))
    }
}

/// The proxy for a member at `host:port`. As in Go, a variable in upper case overrides the one in lower case, and this
/// machine is never reached through a proxy.
///
/// # Errors
/// The scheme's variable is not the URL of a proxy.
pub(crate) fn for_member(
    scheme: &str,
    address: &str,
    get: impl Fn(&str) -> Option<String>,
) -> Result<Option<Intercept>, String> {
    let Ok(uri) = Uri::builder().scheme(scheme).authority(address).path_and_query("/").build() else { return Ok(None) };
    // An IPv6 zone (`%eth0`) names an interface of this machine.
    let is_local = is_loopback(&uri) || matches!(uri.host(), Some("" | "0.0.0.0" | "[::]")) || address.contains('%');
    if is_local || uri.port().is_none() {
        return Ok(None);
    }
    let variables = [format!("{scheme}_proxy"), "no_proxy".to_owned()].map(|name| {
        let value = get(&name.to_ascii_uppercase()).filter(|value| !value.is_empty()).or_else(|| get(&name));
        (name, value)
    });
    let proxies = Proxies::new(|wanted| variables.iter().find(|(name, _)| name == wanted)?.1.as_deref())?;
    Ok(proxies.for_uri(&uri))
}

/// Whether `host:port` is within an entry `domain:port` or `.domain:port`.
fn is_subdomain(address: &str, entry: &str) -> bool {
    let Some((host, _)) = address.rsplit_once(':') else { return false };
    let labels = address.strip_suffix(entry.trim_start_matches('.'));
    host.parse::<IpAddr>().is_err() && labels.is_some_and(|labels| labels.ends_with('.'))
}

/// Whether `host` is a cloud metadata service. Credentials must not pass through a proxy, which would also fetch those
/// of its own machine instead.
fn is_metadata(host: &str) -> bool {
    METADATA_V6.contains(&host) || matches!(host.parse(), Ok(IpAddr::V4(address)) if address.is_link_local())
}

fn is_loopback(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last value of a variable in `NAME=VALUE NAME=VALUE`.
    fn get<'a>(variables: &'a str, name: &str) -> Option<&'a str> {
        variables.rsplit(' ').find_map(|variable| variable.strip_prefix(name)?.strip_prefix('='))
    }

    #[test]
    fn members_are_reached_by_the_rules_of_go() {
        for (more, scheme, address, expected) in [
            ("", "https", "m.test:1", Some("localhost")),
            ("", "http", "m.test:1", None),
            ("HTTPS_PROXY=", "https", "m.test:1", Some("lower.test")),
            ("HTTP_PROXY=ftp://unused.test", "https", "m.test:1", Some("localhost")),
            ("no_proxy=.test", "https", "m.test:1", None),
            ("", "https", "127.0.0.2:1", None),
            ("", "https", ":1", None),
            ("", "https", "[fe80::1%eth0]:1", None),
            ("", "https", "m.test:1\r\nHeader: x", None),
        ] {
            let variables = format!("HTTPS_PROXY=localhost:2 https_proxy=lower.test:3 {more}");
            let proxy = for_member(scheme, address, |name| get(&variables, name).map(String::from)).expect("valid");
            assert_eq!(proxy.as_ref().and_then(|proxy| proxy.uri().host()), expected, "{more} {address}");
        }
    }

    /// Only compares texts: nothing is resolved or connected to.
    #[test]
    fn the_variables_choose_the_proxy() {
        let both = "HTTP_PROXY=plain.test:1 HTTPS_PROXY=http://upper.test:2 https_proxy=http://lower.test:3";
        for (more, url, expected) in [
            ("", "http://s3.test", Some("plain.test")),
            ("", "https://s3.test", Some("lower.test")),
            ("NO_PROXY=other.test,s3.test", "https://bucket.s3.test", None),
            ("no_proxy=*.s3.test", "https://bucket.s3.test", None),
            ("NO_PROXY=s3.test:9000", "https://s3.test:9000", None),
            ("NO_PROXY=s3.test:9000", "https://s3.test:9001", Some("lower.test")),
            ("NO_PROXY=s3.test:9000", "https://a.S3.test:9000", None),
            ("NO_PROXY=.s3.test:9000", "https://a.s3.test:9000", None),
            ("NO_PROXY=.s3.test:9000", "https://a.s3.test:9001", Some("lower.test")),
            ("NO_PROXY=.s3.test:9000", "https://s3.test:9000", Some("lower.test")),
            ("NO_PROXY=s3.test:9000", "https://as3.test:9000", Some("lower.test")),
            ("NO_PROXY=192.0.2.0/24", "https://192.0.2.7", None),
            ("NO_PROXY=*", "https://192.0.2.7", None),
            ("", "http://169.254.0.1", None),
            ("", "http://127.0.0.1:9000", None),
            ("http_proxy=localhost:4", "http://127.0.0.1:9000", Some("localhost")),
        ] {
            let variables = format!("{both} {more}");
            let proxy = Proxies::new(|name| get(&variables, name)).expect("valid").for_uri(&Uri::from_static(url));
            assert_eq!(proxy.as_ref().and_then(|proxy| proxy.uri().host()), expected, "{more} {url}");
        }
        for url in ["http://me:p@secret@proxy.test:1", "http://me:secret/x@proxy.test"] {
            let error = Proxies::new(|name| (name == "https_proxy").then_some(url)).expect_err(url);
            assert!(error.contains("percent-encode") && !error.contains("secret"), "{error}");
        }
        let error = Proxies::new(|name| get("HTTPS_PROXY=ftp://me:secret@x", name)).expect_err("no proxy");
        assert!(error.contains("invalid https_proxy") && !error.contains("secret"), "{error}");
    }
}
