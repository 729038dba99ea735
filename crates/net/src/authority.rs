//! A CA that members create for themselves, and the certificates that each issues from it.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P384_SHA384, PublicKeyData, date_time_ymd,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::self_cert::write;
use crate::tls::TlsError;

const NAME: &str = "Dolmen peer CA";

/// A CA, in PEM. Neither it nor its certificates expire: every holder of a certificate can read the CA's key as well,
/// so only replacing the CA revokes access.
#[derive(Clone, PartialEq, Eq)]
pub struct Authority {
    pub certificate: String,
    pub key: String,
}

impl Authority {
    /// Creates a CA with a new key.
    ///
    /// # Errors
    /// The system has no randomness.
    pub fn generate() -> Result<Self, TlsError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384)?;
        Ok(Self { certificate: own_params().self_signed(&key)?.pem(), key: key.serialize_pem() })
    }

    /// Writes a new certificate for the member `name` at `host`, its key, and the certificate of this CA, each atomically.
    ///
    /// # Errors
    /// This CA was not created by [`Authority::generate`], or a file cannot be written.
    pub fn issue(&self, name: &str, host: &str, [cert, key, ca]: [&Path; 3]) -> Result<(), TlsError> {
        let issuer = self.issuer().ok_or_else(|| TlsError::Config("the CA was not created by a member".into()))?;
        let mut params = params(name);
        params.subject_alt_names = CertificateParams::new([host.to_owned()])?.subject_alt_names;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384)?;
        let issued = params.signed_by(&pair, &issuer)?;
        if let Some(dir) = cert.parent() {
            let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
            made.map_err(|source| TlsError::Write { path: dir.into(), source })?;
        }
        write(key, pair.serialize_pem().as_bytes(), 0o600)?;
        write(cert, issued.pem().as_bytes(), 0o644)?;
        write(ca, self.certificate.as_bytes(), 0o644)
    }

    /// `None` unless the certificate has our name and the public half of the key.
    fn issuer(&self) -> Option<Issuer<'static, KeyPair>> {
        let (key, der) =
            (KeyPair::from_pem(&self.key).ok()?, CertificateDer::from_pem_slice(self.certificate.as_bytes()).ok()?);
        let has = |part: &[u8]| der.windows(part.len()).any(|window| window == part);
        (has(NAME.as_bytes()) && has(key.der_bytes())).then(|| Issuer::new(own_params(), key))
    }
}

fn own_params() -> CertificateParams {
    let mut params = params(NAME);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2200, 1, 1));
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_of_another_ca_issues_nothing() {
        let [one, other] = [(); 2].map(|()| Authority::generate().expect("a CA"));
        assert!(one.issuer().is_some());
        assert!(Authority { key: other.key, ..one }.issuer().is_none());
    }
}
