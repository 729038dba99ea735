//! Loads private keys: with ring where it can, which is fastest, and the others with RustCrypto.

use std::sync::Arc;

use p521::pkcs8::DecodePrivateKey;
use rustls::crypto::KeyProvider;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::sign::{CertifiedKey, SigningKey};
use rustls_pki_types::{PrivateKeyDer, alg_id};

use crate::asn1::{self, OCTET_STRING, SEQUENCE};
use crate::public_key::{PublicKey, Unsupported};
use crate::x509::Certificate;

/// Loads a key of any supported type.
///
/// # Errors
/// The type or size is not supported. A damaged key counts as one of an unknown type.
pub fn load_key(der: &PrivateKeyDer<'_>) -> Result<Arc<dyn SigningKey>, Unsupported> {
    if let Ok(key) = any_supported_type(der) {
        return Ok(key);
    }
    if let Some(pkcs1) = rsa_part(der) {
        return Ok(Arc::new(crate::rsa::Key::parse(pkcs1)?));
    }
    macro_rules! on {
        ($curve:ident) => {
            match der {
                PrivateKeyDer::Pkcs8(_) => $curve::SecretKey::from_pkcs8_der(der.secret_der()).ok(),
                _ => $curve::SecretKey::from_sec1_der(der.secret_der()).ok(),
            }
        };
    }
    // ring needs the public key in the file, which Java leaves out. Encoding the key again adds it.
    let complete = on!(p256).map(|key| key.to_sec1_der()).or_else(|| on!(p384).map(|key| key.to_sec1_der()));
    if let Some(Ok(complete)) = complete {
        return any_supported_type(&PrivateKeyDer::Sec1(complete[..].into())).map_err(|_| Unsupported::KeyType);
    }
    Ok(Arc::new(crate::p521::Key::new(on!(p521).ok_or(Unsupported::KeyType)?)))
}

/// An RSA key in the form of PKCS #1; `None` for other types.
fn rsa_part<'a>(der: &'a PrivateKeyDer<'_>) -> Option<&'a [u8]> {
    if let PrivateKeyDer::Pkcs1(_) = der {
        return Some(der.secret_der());
    }
    let [_version, algorithm, key, ..] = asn1::sequence(der.secret_der())?[..] else { return None };
    key.of(OCTET_STRING).filter(|_| algorithm.of(SEQUENCE) == Some(&alg_id::RSA_ENCRYPTION))
}

/// [`load_key`] for rustls.
#[derive(Debug)]
pub(crate) struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, rustls::Error> {
        load_key(&der).map_err(|why| rustls::Error::General(why.to_string()))
    }
}

/// Why a private key does not belong to a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The certificate cannot be parsed.
    Malformed,
    KeyType,
    Key,
}

/// Checks that the private key is that of the first certificate. rustls's own check rejects certificates of version 1.
///
/// # Errors
/// The key does not match the certificate, or the certificate cannot be parsed.
pub fn check_pair(pair: &CertifiedKey) -> Result<(), Mismatch> {
    let certificate = pair.cert.first().and_then(|der| Certificate::parse(der)).ok_or(Mismatch::Malformed)?;
    match pair.key.public_key().and_then(|der| PublicKey::parse(&der)) {
        Some(own) if own == certificate.details.key => Ok(()),
        Some(own) if own.has_type_of(&certificate.details.key) => Err(Mismatch::Key),
        _ => Err(Mismatch::KeyType),
    }
}
