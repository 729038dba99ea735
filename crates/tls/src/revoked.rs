//! Certificate revocation lists.

use std::collections::HashSet;

use rustls_pki_types::CertificateDer;
use x509_cert::certificate::Profile;
use x509_cert::crl::CertificateList;
use x509_cert::der::Decode;
use x509_cert::serial_number::SerialNumber;

use crate::asn1::unsigned;
use crate::pem::Pem;
use crate::x509::{Certificate, unix_seconds};

/// Allows serial numbers of more than 20 bytes, as Go does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct AnySerial;

impl Profile for AnySerial {
    fn check_serial_number(_: &SerialNumber<Self>) -> x509_cert::der::Result<()> {
        Ok(())
    }
}

/// A certificate revocation list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revoked {
    serials: HashSet<Vec<u8>>,
    /// When the next list is due, in seconds since 1970.
    pub next_update: Option<i64>,
}

impl Revoked {
    /// Parses a revocation list in DER or PEM; `None` when it is invalid.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let pem = Pem::parse(bytes);
        let der = pem.sections.iter().find(|section| section.label == "X509 CRL").map_or(bytes, |list| &list.der);
        let list = CertificateList::<AnySerial>::from_der(der).ok()?.tbs_cert_list;
        let revoked = list.revoked_certificates.unwrap_or_default();
        Some(Self {
            serials: revoked.iter().map(|revoked| unsigned(revoked.serial_number.as_bytes()).to_vec()).collect(),
            next_update: list.next_update.map(unix_seconds),
        })
    }

    /// The serial number of the first of these certificates that is on the list. Only serial numbers are compared, as
    /// in etcd.
    ///
    /// # Errors
    /// One of the certificates is invalid.
    pub(crate) fn first_of(&self, presented: &[&CertificateDer<'_>]) -> Result<Option<Vec<u8>>, Unreadable> {
        for certificate in presented {
            let serial = Certificate::parse(certificate).ok_or(Unreadable)?.serial;
            if self.serials.contains(&serial) {
                return Ok(Some(serial));
            }
        }
        Ok(None)
    }
}

/// The error for an invalid certificate.
#[derive(Debug)]
pub(crate) struct Unreadable;
