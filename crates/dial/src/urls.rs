//! Compares lists of peer URLs by the addresses that they lead to. The functions block while names are resolved.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dolmen_types::url::{Parts, decode_zone};

use crate::error::Error;

/// How long a first start waits for a name to resolve, as in etcd. The record of a new pod or machine often appears
/// after its process has started.
pub const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Why two lists are not equal, in etcd's words.
#[derive(Debug, thiserror::Error)]
pub enum Mismatch {
    #[error("len([{}]) != len([{}])", quoted(.0), quoted(.1))]
    Count(Vec<String>, Vec<String>),
    /// A name does not resolve yet, so the lists may still turn out to be equal.
    #[error("failed to resolve {url:?} ({cause})")]
    Unresolved { url: String, cause: Error },
    #[error("resolved urls: {0:?} != {1:?}")]
    Different(String, String),
}

fn quoted(urls: &[String]) -> String {
    urls.iter().map(|url| format!("{url:?}")).collect::<Vec<_>>().join(" ")
}

/// Resolves `host:port`, such as [`crate::resolve_blocking`]. Without addresses, the URL is compared as text.
pub type Resolver<'a> = &'a dyn Fn(&str) -> Result<Vec<SocketAddr>, Error>;

/// Checks that the lists are equally long, and that each URL has a counterpart in the other list: the same text, or the
/// same scheme and a common address. The order of a name's addresses does not matter.
///
/// # Errors
/// The first difference.
pub fn compare(left: &[String], right: &[String], resolver: Resolver<'_>) -> Result<(), Mismatch> {
    if left.len() != right.len() {
        return Err(Mismatch::Count(left.to_vec(), right.to_vec()));
    }
    let remaining = |urls: &[String], others: &[String]| -> Result<Vec<Vec<String>>, Mismatch> {
        urls.iter().filter(|url| !others.contains(url)).map(|url| resolved(url, resolver)).collect()
    };
    let (lefts, rights) = (remaining(left, right)?, remaining(right, left)?);
    let unmatched = |urls: &[Vec<String>], others: &[Vec<String>]| {
        let has_counterpart = |forms: &[String]| others.iter().flatten().any(|other| forms.contains(other));
        urls.iter().filter(|forms| !has_counterpart(forms)).map(|forms| forms[0].clone()).min()
    };
    match (unmatched(&lefts, &rights), unmatched(&rights, &lefts)) {
        (None, None) => Ok(()),
        (one, other) => {
            Err(Mismatch::Different(one.unwrap_or_else(|| left.join(",")), other.unwrap_or_else(|| right.join(","))))
        }
    }
}

/// As [`compare`], but retries for `timeout` while a name does not resolve.
///
/// # Errors
/// The first difference at the last attempt.
pub fn compare_within(
    timeout: Duration,
    left: &[String],
    right: &[String],
    resolver: Resolver<'_>,
) -> Result<(), Mismatch> {
    let started = Instant::now();
    loop {
        match compare(left, right, resolver) {
            Err(Mismatch::Unresolved { url, cause: cause @ Error::Lookup { .. } }) if started.elapsed() < timeout => {
                tracing::warn!(url, retry_interval = ?RETRY_INTERVAL, error = %cause, "failed to resolve URL Host");
                std::thread::sleep(RETRY_INTERVAL);
            }
            result => return result,
        }
    }
}

/// The URL with each of its addresses in place of the host; not empty.
fn resolved(url: &str, resolver: Resolver<'_>) -> Result<Vec<String>, Mismatch> {
    let mut forms = Vec::new();
    if let Some(Parts { scheme, address, .. }) = Parts::split(url).filter(|parts| !parts.scheme.is_unix()) {
        let found = resolver(&decode_zone(address)).map_err(|cause| Mismatch::Unresolved { url: url.into(), cause })?;
        forms.extend(found.iter().map(|address| format!("{}://{address}", scheme.name())));
    }
    forms.push(url.to_owned());
    Ok(forms)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn hosts(address: &str) -> Result<Vec<SocketAddr>, Error> {
        let found = if address == "dual:1" { vec!["[::1]:1", "127.0.0.1:1"] } else { vec![address] };
        let unknown = |_| Error::Lookup { host: address.into(), source: None };
        found.iter().map(|one| one.parse().map_err(unknown)).collect()
    }

    fn list(urls: &str) -> Vec<String> {
        urls.split(',').map(String::from).collect()
    }

    #[test]
    fn urls_are_equal_if_they_share_an_address() {
        for (left, right, expected) in [
            ("http://dual:1", "http://127.0.0.1:1", ""),
            ("http://none:1,http://dual:1", "http://[0::1]:1,http://none:1", ""),
            ("http://[fe80::1%252]:1", "http://[fe80:0::1%2]:1", ""),
            ("https://dual:1", "http://[::1]:1", r#"resolved urls: "https://[::1]:1" != "http://[::1]:1""#),
            ("unix://a:1", "unix://b:1", r#"resolved urls: "unix://a:1" != "unix://b:1""#),
            ("unix:a,unix:a", "unix:a,unix:b", r#"resolved urls: "unix:a,unix:a" != "unix:b""#),
            ("unix:a", "unix:a,unix:b", r#"len(["unix:a"]) != len(["unix:a" "unix:b"])"#),
        ] {
            let error = compare(&list(left), &list(right), &hosts).err();
            assert_eq!(error.map(|error| error.to_string()).unwrap_or_default(), expected, "{left} {right}");
        }
    }

    #[test]
    fn a_name_may_resolve_late() {
        let (name, address, is_known) = (list("http://late:1"), list("http://127.0.0.1:1"), Cell::new(false));
        let late = |address: &str| hosts(if is_known.replace(true) { "127.0.0.1:1" } else { address });
        compare_within(RESOLVE_TIMEOUT, &name, &address, &late).unwrap();
        assert!(matches!(compare_within(Duration::ZERO, &name, &address, &hosts), Err(Mismatch::Unresolved { .. })));
    }
}
