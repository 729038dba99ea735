//! Certificate revocation lists.

use std::collections::{HashMap, HashSet};

use rustls_pki_types::CertificateDer;
use x509_cert::certificate::Profile;
use x509_cert::crl::CertificateList;
use x509_cert::der::{Decode, Encode};
use x509_cert::serial_number::SerialNumber;

use crate::asn1::unsigned;
use crate::pem::Pem;
use crate::x509::{Certificate, unix_seconds};

/// A byte that occurs in every DER revocation list, but never in text.
const OID_TAG: u8 = 0x06;

/// Allows serial numbers of more than 20 bytes, as Go does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct AnySerial;

impl Profile for AnySerial {
    fn check_serial_number(_: &SerialNumber<Self>) -> x509_cert::der::Result<()> {
        Ok(())
    }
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
            let list = CertificateList::<AnySerial>::from_der(der).ok()?.tbs_cert_list;
            let revoked = list.revoked_certificates.iter().flatten();
            let serials: HashSet<Vec<u8>> =
                revoked.map(|revoked| unsigned(revoked.serial_number.as_bytes()).to_vec()).collect();
            if all.serials.is_empty() {
                all.first.clone_from(&serials);
            }
            all.serials.entry(list.issuer.to_der().ok()?).or_default().extend(serials);
            all.next_update = all.next_update.into_iter().chain(list.next_update.map(unix_seconds)).min();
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
