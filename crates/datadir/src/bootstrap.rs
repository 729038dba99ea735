//! The initial cluster of a restore: the flags of a first start, validated as the server does it and with the same
//! error texts.

use std::collections::{BTreeMap, BTreeSet};

use dolmen_dial::resolve_blocking;
use dolmen_dial::urls::{RESOLVE_TIMEOUT, compare_within};
use dolmen_machine::Member;
use dolmen_node::{cluster_id, member_id};
use dolmen_types::url::{UrlError, normalize_peer_urls, split_initial_cluster};
use dolmen_types::{ClusterId, MemberId};

/// Why the flags are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error("couldn't find local name {name:?} in the initial cluster configuration")]
    NoLocalName { name: String },
    #[error("--initial-cluster has {missing} but missing from --initial-advertise-peer-urls={advertised} ({why})")]
    NotAdvertised { missing: String, advertised: String, why: String },
    #[error("--initial-advertise-peer-urls has {missing} but missing from --initial-cluster={cluster}")]
    NotInCluster { missing: String, cluster: String },
    #[error("failed to resolve {advertised} to match --initial-cluster={cluster} ({why})")]
    Unequal { advertised: String, cluster: String, why: String },
    #[error("initial cluster {cluster} has duplicate url")]
    DuplicateUrl { cluster: String },
}

/// The initial members of a cluster, the same on each of them, and which one this is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bootstrap {
    pub cluster_id: ClusterId,
    pub own: MemberId,
    /// By id, which is also the order of their log entries.
    pub members: BTreeMap<MemberId, Member>,
    /// See [`crate::RestoreOptions::term`].
    pub term: Option<u64>,
}

impl Bootstrap {
    pub(crate) fn new(name: &str, advertised: &[String], cluster: &str, token: &str) -> Result<Self, BootstrapError> {
        let advertised = normalize_peer_urls(advertised)?;
        let mut listed: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (name, url) in split_initial_cluster(cluster) {
            listed.entry(name.to_owned()).or_default().push(url.unwrap_or_default().to_owned());
        }
        let mut urls_of = BTreeMap::new();
        for (name, urls) in listed {
            urls_of.insert(name, normalize_peer_urls(&urls)?);
        }
        let own = urls_of.get(name.trim()).ok_or_else(|| BootstrapError::NoLocalName { name: name.to_owned() })?;
        check_advertised(name, &advertised, own)?;
        let mut seen = BTreeSet::new();
        if urls_of.values().flatten().any(|url| !seen.insert(url)) {
            return Err(BootstrapError::DuplicateUrl { cluster: show(&urls_of) });
        }
        let members: BTreeMap<MemberId, Member> = urls_of
            .iter()
            .map(|(name, urls)| {
                let id = member_id(urls, token);
                (id, Member { name: name.clone(), ..Member::new(id, urls.clone()) })
            })
            .collect();
        let ids: Vec<MemberId> = members.keys().copied().collect();
        Ok(Self { cluster_id: cluster_id(&ids), own: member_id(own, token), members, term: None })
    }
}

fn show(urls_of: &BTreeMap<String, Vec<String>>) -> String {
    let pairs = urls_of.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
    let mut pairs: Vec<String> = pairs.collect();
    pairs.sort();
    pairs.join(",")
}

fn check_advertised(name: &str, advertised: &[String], own: &[String]) -> Result<(), BootstrapError> {
    let Err(why) = urls_equal(advertised, own) else { return Ok(()) };
    let joined = advertised.join(",");
    let pairs = |urls: &[&String]| urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",");
    let all: Vec<&String> = advertised.iter().collect();
    let missing: Vec<&String> = own.iter().filter(|url| !advertised.contains(url)).collect();
    if !missing.is_empty() {
        return Err(BootstrapError::NotAdvertised { missing: pairs(&missing), advertised: joined, why });
    }
    let missing: Vec<&str> = advertised.iter().filter(|url| !own.contains(url)).map(String::as_str).collect();
    if !missing.is_empty() {
        return Err(BootstrapError::NotInCluster { missing: missing.join(","), cluster: pairs(&all) });
    }
    Err(BootstrapError::Unequal { advertised: joined, cluster: pairs(&all), why })
}

/// Whether the URLs are equal as written, or after resolving their hosts. The error has Go's text.
fn urls_equal(a: &[String], b: &[String]) -> Result<(), String> {
    // etcdutl does not resolve localhost.
    let resolver =
        |address: &str| if address.starts_with("localhost:") { Ok(Vec::new()) } else { resolve_blocking(address) };
    compare_within(RESOLVE_TIMEOUT, a, b, &resolver).map_err(|mismatch| mismatch.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bootstrap(name: &str, advertised: &str, cluster: &str) -> Result<Bootstrap, String> {
        let advertised: Vec<String> = advertised.split(',').map(str::to_owned).collect();
        Bootstrap::new(name, &advertised, cluster, "etcd-cluster").map_err(|error| error.to_string())
    }

    #[test]
    fn ids_are_those_of_a_first_start() {
        let found = bootstrap("default", "http://localhost:2380", "default=http://localhost:2380").unwrap();
        assert_eq!((found.own.get(), found.cluster_id), (0x8e9e_05c5_2164_694d, 0xcdf8_1819_4e3a_8c32));
        let three = "c=http://c:3,a=http://a:1,b=http://b:2,a=http://a:11";
        let found = bootstrap("a", "http://a:11,http://a:1", three).unwrap();
        assert_eq!(found.members.len(), 3);
        assert_eq!(found.members[&found.own].peer_urls, ["http://a:1", "http://a:11"]);
    }

    #[test]
    fn white_space_around_entries_is_ignored() {
        let plain = bootstrap("b", "http://b:1", "a=http://a:1,b=http://b:1").unwrap();
        assert_eq!(bootstrap("b", "http://b:1", "a=http://a:1, b = http://b:1,\n"), Ok(plain));
    }

    #[test]
    fn invalid_flags_have_the_servers_error_texts() {
        let dup = "a=http://127.0.0.1:1,b=http://127.0.0.1:1";
        for (name, advertised, cluster, wanted) in [
            ("x", "http://a:1", "a=http://a:1", r#"couldn't find local name "x" in the initial cluster configuration"#),
            (
                "a",
                "http://127.0.0.1:1",
                dup,
                "initial cluster a=http://127.0.0.1:1,b=http://127.0.0.1:1 has duplicate url",
            ),
            ("a", "", "a=http://a:1", "URL scheme must be http, https, unix, or unixs: "),
            ("a", "localhost:1", "a=http://a:1", "URL scheme must be http, https, unix, or unixs: localhost:1"),
            (
                "a",
                "127.0.0.1:1",
                "a=http://a:1",
                r#"parse "127.0.0.1:1": first path segment in URL cannot contain colon"#,
            ),
            ("a", ":1", "a=http://a:1", r#"parse ":1": missing protocol scheme"#),
            ("a", "http://a", "a=http://a:1", r#"URL address does not have the form "host:port": http://a"#),
            ("a", "http://a:x", "a=http://a:1", r#"parse "http://a:x": invalid port ":x" after host"#),
            ("a", "http://a:1/b", "a=http://a:1", "URL must not contain a path: http://a:1/b"),
            ("a", "http://a:1", "a", "URL scheme must be http, https, unix, or unixs: "),
            (
                "a",
                "http://127.0.0.1:1",
                "a=http://127.0.0.1:2",
                "--initial-cluster has a=http://127.0.0.1:2 but missing from \
                 --initial-advertise-peer-urls=http://127.0.0.1:1 \
                 (resolved urls: \"http://127.0.0.1:1\" != \"http://127.0.0.1:2\")",
            ),
            (
                "a",
                "http://127.0.0.1:1,http://127.0.0.1:2",
                "a=http://127.0.0.1:1",
                "--initial-advertise-peer-urls has http://127.0.0.1:2 but missing from \
                 --initial-cluster=a=http://127.0.0.1:1,a=http://127.0.0.1:2",
            ),
        ] {
            assert_eq!(bootstrap(name, advertised, cluster), Err(wanted.to_owned()), "{name} {advertised} {cluster}");
        }
    }
}
