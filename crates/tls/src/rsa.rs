//! Signs with the RSA keys that ring refuses: all but those of 2048, 3072 and 4096 bits with two primes and an exponent of
//! at least 65537. The arithmetic is from RustCrypto, in constant time and blinded.

use std::fmt;
use std::sync::Arc;

use getrandom::SysRng;
use rsa::{BoxedUint, PrivateKey};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use rustls_pki_types::SubjectPublicKeyInfoDer;
use sha2::{Sha256, Sha384, Sha512};
use x509_cert::der::Encode;
use x509_cert::der::asn1::UintRef;

use crate::asn1::{self, INTEGER, Value};
use crate::public_key::{PublicKey, Unsupported};

/// In order of preference.
const SCHEMES: [SignatureScheme; 6] = [
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::RSA_PSS_SHA384,
    SignatureScheme::RSA_PSS_SHA512,
    SignatureScheme::RSA_PKCS1_SHA256,
    SignatureScheme::RSA_PKCS1_SHA384,
    SignatureScheme::RSA_PKCS1_SHA512,
];

pub(crate) struct Key {
    private: Arc<PrivateKey>,
    public: PublicKey,
}

impl Key {
    /// Parses a private key in the form of PKCS #1.
    pub(crate) fn parse(der: &[u8]) -> Result<Self, Unsupported> {
        let fields = asn1::sequence(der).ok_or(Unsupported::KeyType)?;
        let public = public_key(&fields).ok_or(Unsupported::KeyType)?;
        public.check_supported()?;
        Ok(Self { private: Arc::new(private_key(&fields).ok_or(Unsupported::KeyType)?), public })
    }
}

fn public_key(fields: &[Value<'_>]) -> Option<PublicKey> {
    let [_version, modulus, exponent, ..] = *fields else { return None };
    let numbers = vec![UintRef::new(modulus.of(INTEGER)?).ok()?, UintRef::new(exponent.of(INTEGER)?).ok()?];
    PublicKey::parse_pkcs1(&numbers.to_der().ok()?)
}

fn private_key(fields: &[Value<'_>]) -> Option<PrivateKey> {
    let [_version, n, e, d, p, q, _dp, _dq, _q_inverse, ref more @ ..] = *fields else { return None };
    let mut primes = vec![p, q];
    for other in more.first().map_or(Some(Vec::new()), |others| others.sequence())? {
        primes.push(*other.sequence()?.first()?);
    }
    // Secret numbers are padded to the width of the modulus, so that timing does not reveal their length.
    let number = |value: Value<'_>, width: Value<'_>| {
        let bits = u32::try_from(asn1::unsigned(width.content).len() * 8).ok()?;
        BoxedUint::from_be_slice(asn1::unsigned(value.of(INTEGER)?), bits).ok()
    };
    let primes = primes.into_iter().map(|prime| number(prime, n)).collect::<Option<_>>()?;
    PrivateKey::from_components(number(n, n)?, number(e, e)?, number(d, n)?, primes).ok()
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").finish_non_exhaustive()
    }
}

impl SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let scheme = SCHEMES.into_iter().find(|scheme| offered.contains(scheme))?;
        Some(Box::new(Signing { key: Arc::clone(&self.private), scheme }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.public.der.clone())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

struct Signing {
    key: Arc<PrivateKey>,
    /// One of [`SCHEMES`].
    scheme: SignatureScheme,
}

impl fmt::Debug for Signing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signing").field("scheme", &self.scheme).finish_non_exhaustive()
    }
}

impl Signer for Signing {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let (key, rng) = (&self.key, &mut SysRng);
        let signed = match self.scheme {
            SignatureScheme::RSA_PSS_SHA256 => key.pss_sign_with_rng::<Sha256, _>(rng, message),
            SignatureScheme::RSA_PSS_SHA384 => key.pss_sign_with_rng::<Sha384, _>(rng, message),
            SignatureScheme::RSA_PSS_SHA512 => key.pss_sign_with_rng::<Sha512, _>(rng, message),
            SignatureScheme::RSA_PKCS1_SHA256 => key.pkcs1v15_sign_with_rng::<Sha256, _>(rng, message),
            SignatureScheme::RSA_PKCS1_SHA384 => key.pkcs1v15_sign_with_rng::<Sha384, _>(rng, message),
            _ => key.pkcs1v15_sign_with_rng::<Sha512, _>(rng, message),
        };
        signed.map_err(|error| Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ring_verifies_the_signature_of_each_scheme() {
        let pkcs8 = crate::Pem::parse(include_bytes!("../tests/fixtures/rsa2048.pem")).private_key().expect("a key");
        let key = Key::parse(asn1::sequence(pkcs8.secret_der()).expect("PKCS #8")[2].content).expect("PKCS #1");
        for scheme in SCHEMES {
            let signature = key.choose_scheme(&[scheme]).expect("offered").sign(b"message").expect("signs");
            let (_, algorithms) = crate::ALGORITHMS.mapping.iter().find(|(known, _)| *known == scheme).expect("known");
            assert_eq!(key.public.has_signed(b"message", &signature, *algorithms), Ok(true), "{scheme:?}");
        }
    }
}
