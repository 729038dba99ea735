//! Compares a member's flags with the stored membership, which overrides them once the member has data.

use std::net::IpAddr;

use dolmen_types::conditions::{Condition, Kind, Reason};
use dolmen_types::url::{Parts, split_host_port};

/// The default of `--initial-advertise-peer-urls`. A member needs that flag only for its first start.
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// A member's peer URLs, and the size of its cluster.
pub struct Membership<'a> {
    pub peer_urls: &'a [String],
    /// The number of members, with this one.
    pub members: usize,
}

/// The differences that matter. `--initial-cluster` is outdated in every cluster whose members have changed, so it only
/// counts if the member is alone.
pub fn mismatches(flags: &Membership<'_>, stored: &Membership<'_>) -> Vec<Condition> {
    let mismatch = |reason, evidence: String| Condition::new(Kind::FlagMismatch, evidence).because(reason);
    let mut found = Vec::new();
    if flags.members > 1 && stored.members == 1 {
        let evidence =
            format!("--initial-cluster has {} members, but the member list has only this one", flags.members);
        found.push(mismatch(Reason::InitialCluster, evidence));
    }
    let is_listed = flags.peer_urls.iter().any(|own| stored.peer_urls.iter().any(|url| may_be_same(own, url)));
    if !is_listed && flags.peer_urls.iter().any(|url| url != DEFAULT_PEER_URL) {
        let [own, listed] = [flags, stored].map(|it| it.peer_urls.join(","));
        let evidence = format!("--initial-advertise-peer-urls is {own}, but the member list has {listed}");
        found.push(mismatch(Reason::PeerUrls, evidence));
    }
    found
}

/// Whether two URLs may refer to the same server. Host names are not resolved, so a name matches any non-loopback
/// address, and the same name in another domain.
fn may_be_same(one: &str, other: &str) -> bool {
    let split = |url| {
        let parts = Parts::split(url)?;
        let (host, port) = split_host_port(parts.address).ok()?;
        Some(((parts.scheme, port), if host == "localhost" { "127.0.0.1" } else { host }))
    };
    let (Some((service, host)), Some((other_service, other_host))) = (split(one), split(other)) else {
        return one == other;
    };
    let label = |host: &str| host.split('.').next().map(str::to_lowercase);
    service == other_service
        && match (host.parse::<IpAddr>(), other_host.parse::<IpAddr>()) {
            (Ok(one), Ok(other)) => one == other,
            (Ok(address), _) | (_, Ok(address)) => !address.is_loopback(),
            _ => label(host) == label(other_host),
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outdated_lists_and_aliases_are_no_mismatch() {
        let table: &[(&str, usize, &str, usize, &[Reason])] = &[
            ("http://a:2380", 3, DEFAULT_PEER_URL, 1, &[Reason::InitialCluster, Reason::PeerUrls]),
            ("https://a:1", 3, "http://a:1", 3, &[Reason::PeerUrls]),
            ("http://10.0.0.1:1", 3, "http://10.0.0.2:1", 3, &[Reason::PeerUrls]),
            ("http://a:1", 1, "http://10.0.0.1:1", 3, &[]),
            ("http://a:1", 5, "http://a.test:1", 3, &[]),
            (DEFAULT_PEER_URL, 1, "http://a:1", 3, &[]),
        ];
        for &(own, members, listed, stored, expected) in table {
            let flags = Membership { peer_urls: &[own.into()], members };
            let found = mismatches(&flags, &Membership { peer_urls: &[listed.into()], members: stored });
            assert_eq!(found.iter().map(|it| it.reason).collect::<Vec<_>>(), expected, "{own} {listed}");
        }
    }
}
