//! Finds TLS settings that are valid, but have no effect beside the other flags. etcd starts with them, so Dolmen does too.

use dolmen_net::TlsInfo;
use dolmen_types::url::Url;

use super::Config;

impl Config {
    /// One warning for each reason why settings are not in effect.
    pub fn unused_tls_settings(&self) -> Vec<String> {
        let clients = [&self.listen_client[..], &self.listen_client_http].concat();
        let mut warnings = unused("clients", &self.client_tls, self.auto_tls, &clients);
        warnings.extend(unused("peers", &self.peer_tls, self.peer_auto_tls, &self.listen_peer));
        warnings
    }
}

fn unused(who: &str, info: &TlsInfo, auto_tls: bool, urls: &[Url]) -> Vec<String> {
    let verifies = info.client_cert_auth || info.trusted_ca_file.is_some();
    let restricts = info.crl_file.is_some() || !info.allowed_cns.is_empty() || !info.allowed_hostnames.is_empty();
    let (secure, plain): (Vec<&Url>, Vec<&Url>) = urls.iter().partition(|url| url.scheme.is_tls());
    let unchecked = plain.iter().filter(|_| verifies || restricts);
    let mut warnings: Vec<String> =
        unchecked.map(|url| format!("{who} need no certificate at {url}, because it does not use TLS")).collect();
    let has_certificate = !info.is_empty();
    if secure.is_empty() {
        if has_certificate {
            warnings.push(format!(
                "scheme is HTTP while key and cert files are present; ignoring key and cert files for {who}"
            ));
        } else if auto_tls {
            warnings.push(format!("auto-tls is ignored for {who}, because none of their listen URLs is https"));
        }
    } else if auto_tls && !has_certificate && (verifies || restricts) {
        warnings.push(format!(
            "certificates of {who} are not checked with auto-tls; set a cert-file and a key-file instead"
        ));
    } else if restricts && !verifies {
        warnings.push(format!(
            "the revocation list and allowed names of {who} are ignored; set a trusted-ca-file, so that they need a certificate"
        ));
    }
    if auto_tls && !has_certificate && !info.cipher_suites.is_empty() {
        warnings
            .push(format!("cipher-suites is ignored for {who} with auto-tls; set a cert-file and a key-file instead"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use dolmen_flags::values::Values;

    use super::*;

    #[test]
    fn each_unused_setting_gets_a_warning() {
        let (https, pair) = ("--listen-peer-urls=https://127.0.0.1:2380", "--peer-cert-file=c --peer-key-file=k");
        for (flags, expected) in [
            (String::new(), None),
            (format!("{https} --peer-auto-tls"), None),
            (format!("{https} {pair} --peer-trusted-ca-file=a --peer-crl-file=r"), None),
            (format!("{https} {pair} --peer-crl-file=r"), Some("of peers are ignored")),
            (format!("{https} {pair} --peer-cert-allowed-cn=n"), Some("of peers are ignored")),
            (format!("{https} --peer-auto-tls --peer-client-cert-auth"), Some("not checked with auto-tls")),
            (
                format!("{https} --peer-auto-tls --cipher-suites=TLS_AES_128_GCM_SHA256"),
                Some("cipher-suites is ignored"),
            ),
            (pair.to_owned(), Some("ignoring key and cert files for peers")),
            ("--auto-tls".to_owned(), Some("auto-tls is ignored for clients")),
            ("--client-cert-auth".to_owned(), Some("clients need no certificate at http://localhost:2379")),
        ] {
            let values = Values::of_arguments(flags.split_whitespace().map(str::to_owned)).expect("flags");
            let warnings = Config::new(&values).expect("valid").unused_tls_settings();
            assert_eq!(warnings.len(), expected.iter().len(), "{flags}: {warnings:?}");
            assert!(expected.is_none_or(|text| warnings[0].contains(text)), "{flags}: {warnings:?}");
        }
    }
}
