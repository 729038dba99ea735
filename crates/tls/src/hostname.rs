//! Whether a certificate is valid for a host, by Go's rules. Unlike browsers, Go allows a wildcard before a single label
//! (`*.etcd`), and any characters in a name that matches exactly.

use std::net::IpAddr;

use crate::x509::Certificate;

impl Certificate {
    /// Whether one of the alternative names matches `host`, a DNS name or an IP address.
    pub(crate) fn is_valid_for(&self, host: &str) -> bool {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        match bare.parse::<IpAddr>() {
            Ok(address) => self.ip_names.contains(&address.to_canonical()),
            Err(_) => self.dns_names.iter().any(|pattern| matches(pattern, host)),
        }
    }
}

/// A wildcard is a whole first label, and stands for exactly one.
pub(crate) fn matches(pattern: &str, host: &str) -> bool {
    let relative = host.strip_suffix('.').unwrap_or(host);
    if relative.is_empty() {
        return false;
    }
    if pattern.eq_ignore_ascii_case(host) {
        return true;
    }
    relative.split('.').all(is_label)
        && match pattern.strip_prefix("*.") {
            Some(parent) => relative.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent)),
            None => pattern.eq_ignore_ascii_case(relative),
        }
}

fn is_label(label: &str) -> bool {
    !label.is_empty()
        && !label.starts_with('-')
        && label.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_one_label() {
        for (pattern, host) in [("*.etcd", "m1.etcd"), ("*.etcd", "M_1.Etcd."), ("m1", "m1."), ("*.etcd", "*.etcd")] {
            assert!(matches(pattern, host), "{pattern} {host}");
        }
        for (pattern, host) in [
            ("*.etcd", "etcd"),
            ("*.etcd", ".etcd"),
            ("*.etcd", "a.b.etcd"),
            ("*", "m1"),
            ("*.", "m1."),
            ("m*.etcd", "m1.etcd"),
            ("a.*.etcd", "a.b.etcd"),
            ("m1.", "m1"),
            ("", ""),
        ] {
            assert!(!matches(pattern, host), "{pattern} {host}");
        }
    }
}
