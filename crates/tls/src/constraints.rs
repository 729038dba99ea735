//! Name constraints: the alternative names that an authority may put into the certificates below it.

use std::net::IpAddr;

use crate::asn1;
use crate::x509::{Certificate, DNS, EMAIL, IP, URI, ascii, ip};

/// The X.509 name constraints extension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NameConstraints {
    permitted: Subtrees,
    excluded: Subtrees,
    /// False if it has kinds of names that are not checked, such as directory names.
    pub(crate) is_understood: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Subtrees {
    networks: Vec<Network>,
    domains: Vec<String>,
    uri_domains: Vec<String>,
    /// Addresses or domains.
    emails: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Network {
    address: IpAddr,
    mask: IpAddr,
}

impl NameConstraints {
    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        let mut read = Self { permitted: Subtrees::default(), excluded: Subtrees::default(), is_understood: true };
        for list in asn1::sequence(der)? {
            let subtrees = match list.tag {
                0xa0 => &mut read.permitted,
                0xa1 => &mut read.excluded,
                _ => return None,
            };
            for subtree in list.children()? {
                let base = *subtree.sequence()?.first()?;
                match base.tag {
                    DNS => subtrees.domains.push(domain(base.content)?),
                    URI => subtrees.uri_domains.push(domain(base.content)?),
                    EMAIL => subtrees.emails.push(ascii(base.content)?),
                    IP => {
                        let (address, mask) = base.content.split_at(base.content.len() / 2);
                        subtrees.networks.push(Network { address: ip(address)?, mask: ip(mask)? });
                    }
                    _ => read.is_understood = false,
                }
            }
        }
        Some(read)
    }

    /// Checks all alternative names of a certificate below the authority.
    ///
    /// # Errors
    /// Go's text for the first name that is not allowed.
    pub(crate) fn check(&self, certificate: &Certificate) -> Result<(), String> {
        let Self { permitted, excluded, .. } = self;
        for address in &certificate.ip_names {
            let covers = |network: &Network| network.contains(*address);
            check("IP address", &address.to_string(), (&permitted.networks, covers), (&excluded.networks, covers))?;
        }
        for name in &certificate.dns_names {
            if !is_domain(name) {
                return Err(format!("x509: cannot parse dnsName {name:?}"));
            }
            let covers = |domain: &String| is_within(name, domain);
            // A wildcard is also excluded if it could stand for an excluded name.
            let overlaps = |domain: &String| covers(domain) || name.starts_with('*') && have_same_parent(name, domain);
            check("DNS name", name, (&permitted.domains, covers), (&excluded.domains, overlaps))?;
        }
        for uri in &certificate.details.uris {
            let host = host_of(uri).ok_or_else(|| format!("URI {uri:?} cannot be matched against constraints"))?;
            let covers = |domain: &String| is_within(host, domain);
            check("URI", uri, (&permitted.uri_domains, covers), (&excluded.uri_domains, covers))?;
        }
        for email in &certificate.details.emails {
            let parts = email.rsplit_once('@').filter(|(user, host)| !user.is_empty() && is_domain(host));
            let (user, host) = parts.ok_or_else(|| format!("cannot parse rfc822Name {email:?}"))?;
            let covers = |constraint: &String| match constraint.rsplit_once('@') {
                Some((only, at)) => only == user && at.eq_ignore_ascii_case(host),
                None => is_within(host, constraint),
            };
            check("email address", email, (&permitted.emails, covers), (&excluded.emails, covers))?;
        }
        Ok(())
    }
}

/// Each list comes with its test of whether a constraint applies to the name. An empty list permits all.
fn check<C: ToString>(
    kind: &str,
    name: &str,
    (permitted, permits): (&[C], impl Fn(&C) -> bool),
    (excluded, excludes): (&[C], impl Fn(&C) -> bool),
) -> Result<(), String> {
    if !permitted.is_empty() && !permitted.iter().any(permits) {
        return Err(format!("{kind} {name:?} is not permitted by any constraint"));
    }
    match excluded.iter().find(|constraint| excludes(constraint)) {
        Some(constraint) => Err(format!("{kind} {name:?} is excluded by constraint {:?}", constraint.to_string())),
        None => Ok(()),
    }
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

impl Network {
    fn contains(&self, address: IpAddr) -> bool {
        address.is_ipv4() == self.address.is_ipv4() && (number(address) ^ number(self.address)) & number(self.mask) == 0
    }
}

impl std::fmt::Display for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.address, number(self.mask).count_ones())
    }
}

/// A constraint on domains. One that no name could match is invalid, because it would exclude nothing.
fn domain(bytes: &[u8]) -> Option<String> {
    ascii(bytes).filter(|text| is_domain(text.strip_prefix('.').unwrap_or(text)))
}

fn is_domain(name: &str) -> bool {
    name.is_empty() || name.split('.').all(|label| !label.is_empty() && label.bytes().all(|c| c.is_ascii_graphic()))
}

/// Whether `name` is `domain` or below it; only below it if `domain` begins with a dot. Both are ASCII.
fn is_within(name: &str, domain: &str) -> bool {
    let Some((front, end)) = name.len().checked_sub(domain.len()).map(|at| name.split_at(at)) else { return false };
    let at_label = domain.is_empty() || domain.starts_with('.') || front.is_empty() || front.ends_with('.');
    at_label && end.eq_ignore_ascii_case(domain)
}

fn have_same_parent(one: &str, other: &str) -> bool {
    one.split_once('.').zip(other.split_once('.')).is_some_and(|((_, one), (_, other))| one.eq_ignore_ascii_case(other))
}

/// The host of a URI, if it is a plain domain name.
fn host_of(uri: &str) -> Option<&str> {
    let authority = uri.split_once(':')?.1.strip_prefix("//")?.split(['/', '?', '#']).next()?;
    let host = authority.rsplit('@').next()?.split(':').next()?;
    let is_name = !host.is_empty() && !host.contains(['[', '%']) && host.parse::<IpAddr>().is_err();
    (is_name && is_domain(host)).then_some(host)
}
