//! Signatures of tokens (JWS, RFC 7518), using the keys and algorithms supported for TLS.

use std::sync::Arc;

use ring::hmac;
use rustls::SignatureScheme;
use rustls::sign::SigningKey;
use rustls_pki_types::SignatureVerificationAlgorithm;
use x509_cert::der::asn1::UintRef;
use x509_cert::der::{Decode, Encode};

use crate::pem::{ENCRYPTED, Pem};
use crate::private_key::load_key;
use crate::public_key::{PublicKey, Unsupported};
use crate::x509::Certificate;

/// Methods with a key pair. The number is the length of each half of an elliptic curve signature: tokens concatenate
/// the two halves, TLS encodes them in DER.
const PAIRS: [(&str, SignatureScheme, Option<usize>); 10] = [
    ("RS256", SignatureScheme::RSA_PKCS1_SHA256, None),
    ("RS384", SignatureScheme::RSA_PKCS1_SHA384, None),
    ("RS512", SignatureScheme::RSA_PKCS1_SHA512, None),
    ("PS256", SignatureScheme::RSA_PSS_SHA256, None),
    ("PS384", SignatureScheme::RSA_PSS_SHA384, None),
    ("PS512", SignatureScheme::RSA_PSS_SHA512, None),
    ("ES256", SignatureScheme::ECDSA_NISTP256_SHA256, Some(32)),
    ("ES384", SignatureScheme::ECDSA_NISTP384_SHA384, Some(48)),
    ("ES512", SignatureScheme::ECDSA_NISTP521_SHA512, Some(66)),
    ("EdDSA", SignatureScheme::ED25519, None),
];

/// Methods with a shared secret.
const SECRETS: [(&str, &hmac::Algorithm); 3] =
    [("HS256", &hmac::HMAC_SHA256), ("HS384", &hmac::HMAC_SHA384), ("HS512", &hmac::HMAC_SHA512)];

/// Why the keys for a method cannot be used; the first three texts are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyError {
    Method,
    Missing,
    Mismatch,
    /// A file does not contain a key of the type that the method needs.
    WrongType,
    /// A passphrase protects the private key.
    Encrypted,
    Unsupported(Unsupported),
}

impl std::fmt::Display for KeyError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Method => "auth: invalid auth signature method",
            Self::Missing => "auth: missing key data",
            Self::Mismatch => "auth: public and private keys don't match",
            Self::WrongType => "invalid key: not a PEM encoded key for this signature method",
            Self::Encrypted => return write!(f, "invalid key: {ENCRYPTED}"),
            Self::Unsupported(why) => return write!(f, "invalid key: {why}"),
        })
    }
}

impl std::error::Error for KeyError {}

/// A signing method with its keys.
pub struct TokenKeys {
    method: &'static str,
    keys: Keys,
}

enum Keys {
    Secret(hmac::Key),
    Pair {
        scheme: SignatureScheme,
        half: Option<usize>,
        algorithm: &'static dyn SignatureVerificationAlgorithm,
        public: Vec<u8>,
        /// `None` when signatures can only be verified.
        private: Option<Arc<dyn SigningKey>>,
    },
}

impl std::fmt::Debug for TokenKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenKeys").field("method", &self.method).finish_non_exhaustive()
    }
}

impl TokenKeys {
    /// Loads the keys from the content of the files `public` and `private`. For a method with a shared secret,
    /// `private` is that secret, unchanged.
    ///
    /// # Errors
    /// The method is unknown; keys are missing, have another type, or do not match each other.
    pub fn new(method: &str, public: &[u8], private: &[u8]) -> Result<Self, KeyError> {
        if let Some((method, algorithm)) = SECRETS.into_iter().find(|(name, _)| *name == method) {
            let secret = Some(private).filter(|secret| !secret.is_empty()).ok_or(KeyError::Missing)?;
            return Ok(Self { method, keys: Keys::Secret(hmac::Key::new(*algorithm, secret)) });
        }
        let found = PAIRS.into_iter().find(|(name, ..)| *name == method);
        let (method, scheme, half) = found.ok_or(KeyError::Method)?;
        let private = Some(private).filter(|pem| !pem.is_empty()).map(|pem| private_key(pem, scheme)).transpose()?;
        let given = Some(public).filter(|pem| !pem.is_empty()).map(public_key).transpose()?;
        let own = private.as_ref().and_then(|key| PublicKey::parse(&key.public_key()?));
        let public = match (own, given) {
            (None, None) => return Err(KeyError::Missing),
            (Some(own), Some(given)) if own != given => return Err(KeyError::Mismatch),
            (Some(public), _) | (None, Some(public)) => public,
        };
        public.check_supported().map_err(KeyError::Unsupported)?;
        let provider = crate::provider();
        let mut mapping = provider.signature_verification_algorithms.mapping.iter();
        let algorithms = mapping.find(|(known, _)| *known == scheme).map_or(&[][..], |(_, algorithms)| *algorithms);
        let algorithm = *algorithms.iter().find(|algorithm| public.fits(**algorithm)).ok_or(KeyError::WrongType)?;
        let public = public.bytes;
        // TLS combines any curve with any hash; a token's method specifies both. So check the curve by the length of
        // the public key: a format byte, and two coordinates of `half` bytes each.
        if half.is_some_and(|half| public.len() != 1 + 2 * half) {
            return Err(KeyError::WrongType);
        }
        Ok(Self { method, keys: Keys::Pair { scheme, half, algorithm, public, private } })
    }

    /// The method's name in tokens.
    pub fn method(&self) -> &'static str {
        self.method
    }

    /// Signs a message; `None` without a private key, or when signing fails.
    pub fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match &self.keys {
            Keys::Secret(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Keys::Pair { scheme, half, private, .. } => {
                let signature = private.as_ref()?.choose_scheme(&[*scheme])?.sign(message).ok()?;
                match half {
                    None => Some(signature),
                    Some(half) => to_fixed_width(&signature, *half),
                }
            }
        }
    }

    /// Whether the private key has signed the message. A shared secret is compared in constant time.
    pub fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.keys {
            Keys::Secret(key) => hmac::verify(key, message, signature).is_ok(),
            Keys::Pair { half, algorithm, public, .. } => {
                let verify = |signature: &[u8]| algorithm.verify_signature(public, message, signature).is_ok();
                half.map_or_else(
                    || verify(signature),
                    |half| to_der_signature(signature, half).is_some_and(|der| verify(&der)),
                )
            }
        }
    }
}

fn private_key(pem: &[u8], scheme: SignatureScheme) -> Result<Arc<dyn SigningKey>, KeyError> {
    let pem = Pem::parse(pem);
    if pem.has_encrypted_key() {
        return Err(KeyError::Encrypted);
    }
    let key = load_key(&pem.private_key().map_err(|_| KeyError::WrongType)?).map_err(KeyError::Unsupported)?;
    if key.choose_scheme(&[scheme]).is_some() { Ok(key) } else { Err(KeyError::WrongType) }
}

/// Reads a public key in either form, or that of a certificate. Labels are ignored, as in Go.
fn public_key(pem: &[u8]) -> Result<PublicKey, KeyError> {
    let found = Pem::parse(pem).sections.into_iter().find_map(|section| {
        PublicKey::parse(&section.der)
            .or_else(|| PublicKey::parse_pkcs1(&section.der))
            .or_else(|| Some(Certificate::parse(&section.der)?.details.key))
    });
    found.ok_or(KeyError::WrongType)
}

/// Converts a DER signature to the form that tokens use: its numbers r and s, each padded to `half` bytes.
fn to_fixed_width(signature: &[u8], half: usize) -> Option<Vec<u8>> {
    let halves = Vec::<UintRef<'_>>::from_der(signature).ok().filter(|halves| halves.len() == 2)?;
    let mut all = vec![0; 2 * half];
    for (place, number) in all.chunks_exact_mut(half).zip(halves) {
        let bytes = number.as_bytes();
        place.get_mut(half.checked_sub(bytes.len())?..)?.copy_from_slice(bytes);
    }
    Some(all)
}

fn to_der_signature(signature: &[u8], half: usize) -> Option<Vec<u8>> {
    if signature.len() != 2 * half {
        return None;
    }
    let (first, second) = signature.split_at(half);
    vec![UintRef::new(first).ok()?, UintRef::new(second).ok()?].to_der().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RSA: &[u8] = include_bytes!("../tests/fixtures/rsa2048.pem");
    const KEYS: [(&str, &[u8]); 10] = [
        ("RS256", RSA),
        ("RS384", RSA),
        ("RS512", RSA),
        ("PS256", RSA),
        ("PS384", RSA),
        ("PS512", RSA),
        ("ES256", include_bytes!("../tests/fixtures/p256.pem")),
        ("ES384", include_bytes!("../tests/fixtures/p384.pem")),
        ("ES512", include_bytes!("../tests/fixtures/p521.pem")),
        ("EdDSA", include_bytes!("../tests/fixtures/ed25519.pem")),
    ];

    /// The files contain an authority's certificate first, then the key's own.
    fn certificate(pem: &[u8]) -> Vec<u8> {
        let text = String::from_utf8_lossy(pem);
        text.split_inclusive("-----END CERTIFICATE-----\n").nth(1).expect("a certificate").as_bytes().to_vec()
    }

    #[test]
    fn each_method_signs_what_it_verifies() {
        for (method, pem) in KEYS {
            let both = TokenKeys::new(method, &certificate(pem), pem).expect(method);
            let public = TokenKeys::new(method, &certificate(pem), b"").expect(method);
            for _ in 0..3 {
                let signature = both.sign(b"message").expect(method);
                assert!(both.verify(b"message", &signature) && public.verify(b"message", &signature), "{method}");
                assert!(!public.verify(b"massage", &signature), "{method}");
                assert!(!public.verify(b"message", &signature[1..]), "{method}");
                assert!(!public.verify(b"message", b""), "{method}");
            }
            assert_eq!(public.sign(b"message"), None, "{method} has no private key");
        }
        let secret = TokenKeys::new("HS256", b"", b"secret").expect("a secret");
        let signature = secret.sign(b"message").expect("signs");
        assert!(secret.verify(b"message", &signature) && !secret.verify(b"message", &signature[1..]));
        assert!(!TokenKeys::new("HS256", b"", b"other").expect("a secret").verify(b"message", &signature));
    }

    #[test]
    fn an_rsa_public_key_may_be_in_either_form() {
        use base64::Engine as _;
        let key = public_key(&certificate(RSA)).expect("a key");
        for (label, der) in [("PUBLIC KEY", &key.der[..]), ("RSA PUBLIC KEY", &key.bytes)] {
            let body = base64::engine::general_purpose::STANDARD.encode(der);
            let file = format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
            assert_eq!(TokenKeys::new("RS256", file.as_bytes(), RSA).err(), None, "{label}");
        }
    }

    #[test]
    fn keys_that_do_not_fit_are_refused() {
        let error = |method: &str, public: &[u8], private: &[u8]| TokenKeys::new(method, public, private).err();
        let (p256, p384) = (KEYS[6].1, KEYS[7].1);
        assert_eq!(error("none", b"", RSA), Some(KeyError::Method));
        assert_eq!(error("HS256", RSA, b""), Some(KeyError::Missing));
        assert_eq!(error("RS256", b"", b""), Some(KeyError::Missing));
        assert_eq!(error("RS256", b"", b"junk"), Some(KeyError::WrongType));
        assert_eq!(error("RS256", b"", p256), Some(KeyError::WrongType));
        assert_eq!(error("ES256", b"", p384), Some(KeyError::WrongType), "another curve");
        assert_eq!(error("ES256", &certificate(p384), b""), Some(KeyError::WrongType));
        assert_eq!(error("ES256", &certificate(p384), p256), Some(KeyError::Mismatch));
    }
}
