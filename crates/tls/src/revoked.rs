//! Certificate revocation lists.

use std::collections::{HashMap, HashSet};

use rustls_pki_types::CertificateDer;

use crate::asn1::{BIT_STRING, INTEGER, SEQUENCE, Value, sequence, unsigned};
use crate::pem::Pem;
use crate::x509::{Certificate, date};

/// A byte that occurs in every DER revocation list, but never in text.
const OID_TAG: u8 = 0x06;

/// The tag of a list's extensions.
const EXTENSIONS: u8 = 0xa0;

/// One list, of version 1 or 2. The type of `x509-cert` cannot read version 1, which has no field for the version.
struct List<'a> {
    /// The encoded name.
    issuer: &'a [u8],
    next_update: Option<i64>,
    serials: HashSet<Vec<u8>>,
}

impl<'a> List<'a> {
    fn parse(der: &'a [u8]) -> Option<Self> {
        let [signed, Value { tag: SEQUENCE, .. }, Value { tag: BIT_STRING, .. }] = sequence(der)?[..] else {
            return None;
        };
        let mut fields = signed.sequence()?.into_iter().peekable();
        let _version = fields.next_if(|field| field.tag == INTEGER);
        let _algorithm = fields.next_if(|field| field.tag == SEQUENCE)?;
        let issuer = fields.next_if(|field| field.tag == SEQUENCE)?.der;
        let _this_update = date(fields.next()?)?;
        let next_update = fields.next_if(|field| date(*field).is_some()).and_then(date);
        let entries = fields.next_if(|field| field.tag == SEQUENCE).map_or(Some(Vec::new()), Value::children)?;
        let serials = entries.into_iter().map(revoked_serial).collect::<Option<_>>()?;
        let _extensions = fields.next_if(|field| field.tag == EXTENSIONS);
        fields.next().is_none().then_some(Self { issuer, next_update, serials })
    }
}

/// The serial number of a list's entry.
fn revoked_serial(entry: Value<'_>) -> Option<Vec<u8>> {
    let [serial, revoked_at, ..] = entry.sequence()?[..] else { return None };
    date(revoked_at)?;
    Some(unsigned(serial.of(INTEGER)?).to_vec())
}

/// The certificate revocation lists of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revoked {
    /// The revoked serial numbers, by the encoded name of the list's issuer.
    serials: HashMap<Vec<u8>, HashSet<Vec<u8>>>,
    /// The revoked serial numbers of the file's first list.
    first: HashSet<Vec<u8>>,
    /// When the first of the lists is due for renewal, in seconds since 1970.
    pub next_update: Option<i64>,
}

impl Revoked {
    /// Parses one list in DER, or any number in PEM; `None` when one of them is invalid, or both forms are mixed.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let pem = Pem::parse(bytes);
        let sections = pem.sections.iter().filter(|section| section.label == "X509 CRL");
        let mut lists: Vec<&[u8]> = sections.map(|section| &section.der[..]).collect();
        if lists.is_empty() {
            lists.push(bytes);
        } else if !pem.unreadable.is_empty() || bytes.contains(&OID_TAG) {
            return None;
        }
        let mut all = Self { serials: HashMap::new(), first: HashSet::new(), next_update: None };
        for der in lists {
            let List { issuer, next_update, serials } = List::parse(der)?;
            if all.serials.is_empty() {
                all.first.clone_from(&serials);
            }
            all.serials.entry(issuer.to_vec()).or_default().extend(serials);
            all.next_update = all.next_update.into_iter().chain(next_update).min();
        }
        Some(all)
    }

    /// The serial number of the first of these certificates that is revoked. Two CAs may use the same numbers, so the lists of
    /// a certificate's issuer decide. If there is none, the first list does, as in etcd, which compares only serial numbers.
    ///
    /// # Errors
    /// One of the certificates is invalid.
    pub(crate) fn first_of(&self, presented: &[&CertificateDer<'_>]) -> Result<Option<Vec<u8>>, Unreadable> {
        for certificate in presented {
            let Certificate { serial, details, .. } = Certificate::parse(certificate).ok_or(Unreadable)?;
            if self.serials.get(&details.issuer).unwrap_or(&self.first).contains(&serial) {
                return Ok(Some(serial));
            }
        }
        Ok(None)
    }
}

/// The error for an invalid certificate.
#[derive(Debug)]
pub(crate) struct Unreadable;

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};

    use super::*;

    fn authority(name: &str) -> Issuer<'static, KeyPair> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        Issuer::new(params, KeyPair::generate().unwrap())
    }

    fn list(issuer: &str, serial: u64, due_year: i32) -> String {
        let revoked = rcgen::RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let params = rcgen::CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(due_year, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        params.signed_by(&authority(issuer)).unwrap().pem().unwrap()
    }

    #[test]
    fn every_list_of_a_file_counts() {
        let file = [list("old", 1, 2040), list("new", 2, 2030), list("old", 3, 2045)].concat();
        let revoked = Revoked::parse(file.as_bytes()).unwrap();
        assert_eq!(revoked.next_update, Some(date_time_ymd(2030, 1, 1).unix_timestamp()));
        for (issuer, expected) in [("old", &[1, 3][..]), ("new", &[2]), ("without a list", &[1])] {
            let is_revoked = |serial: &u64| {
                let mut params = CertificateParams::default();
                params.serial_number = Some((*serial).into());
                let certificate = params.signed_by(&KeyPair::generate().unwrap(), &authority(issuer)).unwrap();
                revoked.first_of(&[certificate.der()]).unwrap().is_some()
            };
            assert_eq!((1..=4).filter(is_revoked).collect::<Vec<_>>(), expected, "{issuer}");
        }
    }

    /// Written by `openssl ca -gencrl` without `crlnumber`: an empty list, and one that revokes the number 0x1001.
    const VERSION_1: [&str; 2] =
        [include_str!("../tests/fixtures/version1-empty.crl"), include_str!("../tests/fixtures/version1.crl")];

    #[test]
    fn a_list_of_version_1_is_read_in_pem_and_der() {
        for (pem, serials) in VERSION_1.into_iter().zip([vec![], vec![vec![0x10, 0x01]]]) {
            let der = Pem::parse(pem.as_bytes()).sections.remove(0).der;
            let revoked = Revoked::parse(&der).unwrap();
            assert_eq!(Vec::from_iter(revoked.first.clone()), serials);
            assert!(revoked.next_update.is_some());
            assert_eq!(Revoked::parse(pem.as_bytes()), Some(revoked));
            assert!((0..der.len()).all(|len| Revoked::parse(&der[..len]).is_none()));
        }
    }

    #[test]
    fn a_certificate_or_a_request_is_no_list() {
        let (params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        assert_eq!(Revoked::parse(params.self_signed(&key).unwrap().der()), None);
        assert_eq!(Revoked::parse(params.serialize_request(&key).unwrap().der()), None);
    }

    #[test]
    fn a_list_in_der_is_not_skipped_beside_one_in_pem() {
        let der = Pem::parse(list("new", 2, 2040).as_bytes()).sections.remove(0).der;
        assert!(Revoked::parse(&der).is_some());
        assert_eq!(Revoked::parse(&[list("old", 1, 2040).into_bytes(), der].concat()), None);
    }

    #[test]
    fn a_damaged_list_is_not_skipped() {
        for end in ["", "-----END X509 CRL-----\n"] {
            let file = format!("{}-----BEGIN X509 CRL-----\nAAAA\n{end}", list("old", 1, 2040));
            assert_eq!(Revoked::parse(file.as_bytes()), None);
        }
    }
}
