//! The content of a certificate (RFC 5280), read as tolerantly as Go reads it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use x509_cert::der::Decode;
use x509_cert::time::Time;

use crate::asn1::{self, BIT_STRING, BOOLEAN, INTEGER, OCTET_STRING, OID, SEQUENCE, Value};
use crate::constraints::NameConstraints;
use crate::policies::Policies;
use crate::public_key::PublicKey;

/// An object identifier, encoded, without tag and length.
pub(crate) type Oid = &'static [u8];

/// 2.5.4.3
const COMMON_NAME: Oid = &[0x55, 4, 3];
/// 1.3.6.1.5.5.7.3.1
pub(crate) const SERVER_AUTH: Oid = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
/// 1.3.6.1.5.5.7.3.2
pub(crate) const CLIENT_AUTH: Oid = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
/// 2.5.29.37.0
const ANY_USAGE: Oid = &[0x55, 29, 37, 0];

/// Tags of the kinds of `GeneralName`.
pub(crate) const EMAIL: u8 = 0x81;
pub(crate) const DNS: u8 = 0x82;
pub(crate) const URI: u8 = 0x86;
pub(crate) const IP: u8 = 0x87;

/// The content of a certificate. Nothing is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Big-endian, without leading zeroes.
    pub serial: Vec<u8>,
    /// Seconds since 1970; 0 for earlier dates.
    pub not_before: i64,
    /// Seconds since 1970; 0 for earlier dates.
    pub not_after: i64,
    /// The subject's common name; the last one, if there are several.
    pub common_name: Option<String>,
    pub dns_names: Vec<String>,
    pub ip_names: Vec<IpAddr>,
    /// Whether it is a CA certificate, according to its basic constraints.
    pub is_authority: bool,
    /// Whether there is a list of alternative names, even if it has other types than the two above.
    pub has_alternative_names: bool,
    pub(crate) details: Box<Details>,
}

/// What only the verification of a chain needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Details {
    /// Encoded names, which are compared byte for byte.
    pub(crate) subject: Vec<u8>,
    pub(crate) issuer: Vec<u8>,
    pub(crate) key: PublicKey,
    /// The bytes that the signature covers.
    pub(crate) signed: Vec<u8>,
    /// In rustls's form: the DER sequence without its header.
    pub(crate) signature_algorithm: Vec<u8>,
    pub(crate) signature: Vec<u8>,
    /// Before version 3, certificates had no extensions.
    is_version_3: bool,
    /// The key usages are limited, and signing certificates is not among them.
    forbids_signing: bool,
    /// The maximum number of intermediate authorities below this one.
    pub(crate) path_length: Option<usize>,
    /// Extended key usages; empty when the certificate does not limit its use.
    usages: Vec<Vec<u8>>,
    pub(crate) emails: Vec<String>,
    pub(crate) uris: Vec<String>,
    pub(crate) name_constraints: Option<NameConstraints>,
    pub(crate) policies: Policies,
    /// An extension that is marked as critical is not understood, which makes the certificate invalid.
    pub(crate) has_unhandled_extension: bool,
}

impl Certificate {
    /// Whether it has the names that `--auto-tls` and `--peer-auto-tls` give: `O=etcd` alone, as subject and as issuer.
    pub fn is_automatic(&self) -> bool {
        // A sequence of one set of one pair: the organization's id, and a string of any kind.
        const BEFORE_STRING: [u8; 11] = [0x30, 15, 0x31, 13, 0x30, 11, 6, 3, 0x55, 4, 10];
        let Details { subject, issuer, .. } = &*self.details;
        subject == issuer && matches!(subject.strip_prefix(&BEFORE_STRING), Some([_, 4, b'e', b't', b'c', b'd']))
    }

    /// Parses a DER certificate; `None` when it is invalid.
    pub fn parse(der: &[u8]) -> Option<Self> {
        let [signed, algorithm, signature] = asn1::sequence(der)?[..] else { return None };
        let fields = signed.sequence()?;
        let (version, fields) = match fields.split_first()? {
            (first, rest) if first.tag == 0xa0 => (Value::parse(first.content)?.count()?.saturating_add(1), rest),
            _ => (1, &fields[..]),
        };
        let [serial, inner_algorithm, issuer, validity, subject, key, ref optional @ ..] = *fields else { return None };
        let [not_before, not_after] = validity.sequence()?[..] else { return None };
        if version > 3 || inner_algorithm != algorithm {
            return None;
        }
        let mut certificate = Self {
            serial: asn1::unsigned(serial.of(INTEGER)?).to_vec(),
            not_before: date(not_before)?,
            not_after: date(not_after)?,
            common_name: common_name(subject)?.filter(|name| !name.is_empty()),
            dns_names: Vec::new(),
            ip_names: Vec::new(),
            is_authority: false,
            has_alternative_names: false,
            details: Box::new(Details {
                subject: subject.der.to_vec(),
                issuer: issuer.der.to_vec(),
                key: PublicKey::parse(key.der)?,
                signed: signed.der.to_vec(),
                signature_algorithm: algorithm.of(SEQUENCE)?.to_vec(),
                signature: signature.bits()?.to_vec(),
                is_version_3: version == 3,
                forbids_signing: false,
                path_length: None,
                usages: Vec::new(),
                emails: Vec::new(),
                uris: Vec::new(),
                name_constraints: None,
                policies: Policies::default(),
                has_unhandled_extension: false,
            }),
        };
        if let Some(extensions) = optional.iter().find(|field| field.tag == 0xa3) {
            // Reject extensions before version 3: such a certificate would count as an authority regardless of them.
            (version == 3).then(|| certificate.read_extensions(extensions.content))??;
        }
        Some(certificate)
    }

    fn read_extensions(&mut self, der: &[u8]) -> Option<()> {
        let mut seen = BTreeSet::new();
        for extension in asn1::sequence(der)? {
            let (id, is_critical, value) = match extension.sequence()?[..] {
                [id, value] => (id, false, value),
                [id, critical, value] => (id, critical.boolean()?, value),
                _ => return None,
            };
            let id = id.of(OID).filter(|id| seen.insert(*id))?;
            let is_handled = match *id {
                [0x55, 29, number] => self.read_extension(number, value.of(OCTET_STRING)?)?,
                _ => false,
            };
            self.details.has_unhandled_extension |= is_critical && !is_handled;
        }
        Some(())
    }

    /// Reads the extension 2.5.29.`number`, and returns whether all of it is understood.
    fn read_extension(&mut self, number: u8, der: &[u8]) -> Option<bool> {
        let details = &mut *self.details;
        match number {
            15 => {
                const CERTIFICATE_SIGNING: u8 = 0x04;
                let usages = Value::parse(der)?.of(BIT_STRING)?.get(1..)?;
                details.forbids_signing = usages.iter().any(|byte| *byte != 0) && usages[0] & CERTIFICATE_SIGNING == 0;
            }
            17 => return self.read_alternative_names(der),
            19 => {
                let fields = asn1::sequence(der)?;
                let (flag, rest) = fields.split_at(usize::from(fields.first().is_some_and(|it| it.tag == BOOLEAN)));
                self.is_authority = flag.first().map_or(Some(false), |flag| flag.boolean())?;
                details.path_length = match rest {
                    [] => None,
                    [length] if length.tag == INTEGER => Some(length.count()?),
                    _ => return None,
                };
            }
            30 => return Some(details.name_constraints.insert(NameConstraints::parse(der)?).is_understood),
            // Where revocation lists are published: etcd does not fetch them.
            31 => {}
            32 => details.policies.read_policies(der)?,
            33 => details.policies.read_mappings(der)?,
            36 => details.policies.read_constraints(der)?,
            37 => {
                let usages = asn1::sequence(der)?.into_iter().map(|usage| usage.of(OID).map(<[u8]>::to_vec));
                details.usages = usages.collect::<Option<_>>()?;
            }
            54 => details.policies.read_inhibit_any(der)?,
            _ => return Some(false),
        }
        Some(true)
    }

    /// Returns whether any name is of a known kind.
    fn read_alternative_names(&mut self, der: &[u8]) -> Option<bool> {
        self.has_alternative_names = true;
        let names = asn1::sequence(der)?;
        for name in &names {
            match name.tag {
                EMAIL => self.details.emails.push(ascii(name.content)?),
                DNS => self.dns_names.push(ascii(name.content)?),
                URI => self.details.uris.push(ascii(name.content)?),
                IP => self.ip_names.push(ip(name.content)?.to_canonical()),
                _ => {}
            }
        }
        Some(names.iter().any(|name| [EMAIL, DNS, URI, IP].contains(&name.tag)))
    }

    /// Whether its key usage lets a client present it.
    pub fn is_for_clients(&self) -> bool {
        self.allows(CLIENT_AUTH)
    }

    /// Whether the certificate may be used for `usage`.
    pub(crate) fn allows(&self, usage: Oid) -> bool {
        let usages = &self.details.usages;
        usages.is_empty() || usages.iter().any(|listed| listed == usage || listed == ANY_USAGE)
    }

    /// Whether its key may sign other certificates. Certificates before X.509 version 3 have no CA flag, so all of them
    /// may.
    pub(crate) fn may_sign(&self) -> bool {
        (self.is_authority || !self.details.is_version_3) && !self.details.forbids_signing
    }
}

pub(crate) fn ascii(bytes: &[u8]) -> Option<String> {
    bytes.is_ascii().then(|| String::from_utf8_lossy(bytes).into_owned())
}

pub(crate) fn ip(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// The last common name of a subject; the outer `None` if the subject is invalid.
fn common_name(subject: Value<'_>) -> Option<Option<String>> {
    const TELETEX_STRING: u8 = 0x14;
    const BMP_STRING: u8 = 0x1e;
    let mut last = None;
    for set in subject.sequence()? {
        for attribute in set.children()? {
            let [id, text] = attribute.sequence()?[..] else { return None };
            if id.of(OID)? == COMMON_NAME {
                last = Some(text);
            }
        }
    }
    Some(last.map(|text| match text.tag {
        BMP_STRING => {
            let units = text.content.as_chunks().0.iter().copied().map(u16::from_be_bytes);
            String::from_utf16_lossy(&units.collect::<Vec<_>>())
        }
        // Latin-1, unless it is valid UTF-8.
        TELETEX_STRING if str::from_utf8(text.content).is_err() => {
            text.content.iter().copied().map(char::from).collect()
        }
        _ => String::from_utf8_lossy(text.content).into_owned(),
    }))
}

pub(crate) fn date(time: Value<'_>) -> Option<i64> {
    const UTC_TIME: u8 = 0x17;
    const GENERALIZED_TIME: u8 = 0x18;
    // Go programs that set no start write the year 1.
    let is_before_1970 = match time.tag {
        UTC_TIME => matches!(time.content, [b'5' | b'6', ..]),
        GENERALIZED_TIME => time.content < &b"1970"[..],
        _ => false,
    };
    if is_before_1970 { Some(0) } else { Time::from_der(time.der).ok().map(unix_seconds) }
}

fn unix_seconds(time: Time) -> i64 {
    i64::try_from(time.to_unix_duration().as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_of_auto_tls_is_known_by_its_names() {
        let is_automatic = |kind, name: &str| {
            let mut params = rcgen::CertificateParams::default();
            params.distinguished_name = rcgen::DistinguishedName::new();
            params.distinguished_name.push(kind, name);
            let certificate = params.self_signed(&rcgen::KeyPair::generate().expect("key")).expect("certificate");
            Certificate::parse(certificate.der()).expect("valid").is_automatic()
        };
        assert!(is_automatic(rcgen::DnType::OrganizationName, "etcd"));
        assert!(
            !is_automatic(rcgen::DnType::OrganizationName, "acme") && !is_automatic(rcgen::DnType::CommonName, "etcd")
        );
    }

    #[test]
    fn only_a_leading_true_makes_an_authority() {
        let is_authority = |constraints: &[u8]| {
            let mut params = rcgen::CertificateParams::default();
            params.custom_extensions =
                vec![rcgen::CustomExtension::from_oid_content(&[2, 5, 29, 19], constraints.to_vec())];
            let certificate = params.self_signed(&rcgen::KeyPair::generate().expect("key")).expect("certificate");
            Certificate::parse(certificate.der()).map(|parsed| parsed.is_authority)
        };
        assert_eq!(is_authority(&[0x30, 0]), Some(false));
        assert_eq!(is_authority(&[0x30, 6, 1, 1, 0xff, 2, 1, 0]), Some(true));
        for other in [
            &[0x30, 6, 1, 1, 0, 1, 1, 0xff][..],
            &[0x30, 6, 2, 1, 0, 1, 1, 0xff],
            &[0x30, 3, 1, 1, 1],
            &[0x30, 2, 1, 0],
        ] {
            assert_eq!(is_authority(other), None, "{other:x?}");
        }
    }

    #[test]
    fn names_are_found_and_cut_bytes_are_refused() {
        let mut params = rcgen::CertificateParams::new(vec!["m1.example".into(), "10.0.0.1".into()]).expect("params");
        params.distinguished_name.push(rcgen::DnType::CommonName, "ann");
        params.serial_number = Some(rcgen::SerialNumber::from(vec![0x7f, 1, 2]));
        params.not_before = rcgen::date_time_ymd(2020, 1, 2);
        params.not_after = rcgen::date_time_ymd(2060, 1, 2);
        params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
        let key = rcgen::KeyPair::generate().expect("key");
        let der = params.self_signed(&key).expect("certificate").der().to_vec();
        let parsed = Certificate::parse(&der).expect("parses");
        assert!(parsed.allows(CLIENT_AUTH) && !parsed.allows(SERVER_AUTH));
        assert_eq!(parsed.common_name.as_deref(), Some("ann"));
        assert_eq!(parsed.serial, [0x7f, 1, 2]);
        assert_eq!((parsed.dns_names, parsed.ip_names), (vec!["m1.example".into()], vec![[10, 0, 0, 1].into()]));
        assert_eq!((parsed.not_before, parsed.not_after), (1_577_923_200, 2_840_227_200));
        for len in 0..der.len() {
            assert_eq!(Certificate::parse(&der[..len]), None, "cut at {len}");
        }
        // A flipped byte may be accepted or rejected, but must not cause a panic.
        for at in 0..der.len() {
            let mut bad = der.clone();
            bad[at] ^= 0xff;
            let _ = Certificate::parse(&bad);
            let _ = crate::Revoked::parse(&bad);
        }
    }
}
