//! Public keys, and the verification of signatures with them.

use rustls::sign::public_key_to_spki;
use rustls_pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, alg_id};

use crate::asn1::{self, INTEGER, SEQUENCE};

/// The sizes of RSA keys that ring verifies, which it rounds up to whole bytes.
pub(crate) const RSA_BITS: std::ops::RangeInclusive<usize> = 2041..=8192;

/// A `SubjectPublicKeyInfo`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublicKey {
    pub(crate) der: SubjectPublicKeyInfoDer<'static>,
    /// In rustls's form: the DER sequence without its header.
    pub(crate) algorithm: Vec<u8>,
    pub(crate) bytes: Vec<u8>,
}

/// A key or signature that cannot be used here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsupported {
    /// The size of an RSA key in bits.
    RsaSize(usize),
    KeyType,
    SignatureAlgorithm,
}

impl std::fmt::Display for Unsupported {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::RsaSize(bits) => write!(f, "RSA keys of {bits} bits are not supported: use 2048 to 8192 bits"),
            Self::KeyType => f.write_str("the key type is not supported: use RSA, Ed25519, P-256, P-384 or P-521"),
            Self::SignatureAlgorithm => f.write_str(
                "the signature algorithm is not supported: sign the certificate with SHA-256, SHA-384 or SHA-512",
            ),
        }
    }
}

impl std::error::Error for Unsupported {}

impl PublicKey {
    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        let [algorithm, key] = asn1::sequence(der)?[..] else { return None };
        Some(Self { der: der.to_vec().into(), algorithm: algorithm.of(SEQUENCE)?.into(), bytes: key.bits()?.into() })
    }

    /// Parses an RSA key in the form of PKCS #1, as in a file with `RSA PUBLIC KEY`.
    pub(crate) fn parse_pkcs1(der: &[u8]) -> Option<Self> {
        rsa_bits(der)?;
        Self::parse(&public_key_to_spki(&alg_id::RSA_ENCRYPTION, der))
    }

    /// Whether `algorithm` is for keys of this type.
    pub(crate) fn fits(&self, algorithm: &dyn SignatureVerificationAlgorithm) -> bool {
        *algorithm.public_key_alg_id() == *self.algorithm
    }

    /// Whether both are RSA keys, or both are on an elliptic curve, and so on.
    pub(crate) fn has_type_of(&self, other: &Self) -> bool {
        // The algorithm begins with an object identifier; a curve follows it.
        let oid = |key: &Self| Some(key.algorithm.get(..2 + usize::from(*key.algorithm.get(1)?))?.to_vec());
        oid(self) == oid(other)
    }

    /// Checks that signatures can be verified with this key.
    pub(crate) fn check_supported(&self) -> Result<(), Unsupported> {
        if *self.algorithm == *alg_id::RSA_ENCRYPTION {
            let bits = rsa_bits(&self.bytes).ok_or(Unsupported::KeyType)?;
            return RSA_BITS.contains(&bits).then_some(()).ok_or(Unsupported::RsaSize(bits));
        }
        let is_known = crate::ALGORITHMS.all.iter().any(|algorithm| self.fits(*algorithm));
        is_known.then_some(()).ok_or(Unsupported::KeyType)
    }

    /// Whether this key has signed `message` by one of `algorithms`.
    ///
    /// # Errors
    /// The key is not supported, or none of the algorithms is for its type.
    pub(crate) fn has_signed<'a>(
        &self,
        message: &[u8],
        signature: &[u8],
        algorithms: impl IntoIterator<Item = &'a &'static dyn SignatureVerificationAlgorithm>,
    ) -> Result<bool, Unsupported> {
        self.check_supported()?;
        let algorithm = algorithms.into_iter().find(|algorithm| self.fits(**algorithm));
        Ok(algorithm.ok_or(Unsupported::SignatureAlgorithm)?.verify_signature(&self.bytes, message, signature).is_ok())
    }
}

/// The size of a public key in the form of PKCS #1.
fn rsa_bits(der: &[u8]) -> Option<usize> {
    let [modulus, exponent] = asn1::sequence(der)?[..] else { return None };
    exponent.of(INTEGER)?;
    let modulus = asn1::unsigned(modulus.of(INTEGER)?);
    Some(modulus.len() * 8 - modulus.first()?.leading_zeros() as usize)
}
