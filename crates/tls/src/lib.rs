//! TLS as etcd's programs use it: supported keys and signatures, and certificate verification.
//!
//! rustls implements the protocol and ring most of the cryptography. This crate adds what Go has and they lack, for servers,
//! members and clients:
//!
//! * **More keys and signatures,** from RustCrypto: the curve P-521, which etcd's `--auto-tls` uses, ECDSA with SHA-512, and
//!   RSA keys of unusual sizes. [`provider`] is ring's provider, extended by them.
//! * **The key exchange X25519MLKEM768,** which Go prefers. Its ML-KEM is also from RustCrypto.
//! * **Go's rules for certificates.** [`ServerVerifier`] and [`ClientVerifier`] accept the chains and names that Go accepts,
//!   including a certificate that is itself in the [`Trust`], and no others.
//!
//! ```
//! use dolmen_tls::{Allowed, ServerVerifier, Trust};
//!
//! // Trusts nothing, so it rejects every server.
//! let provider = std::sync::Arc::new(dolmen_tls::provider());
//! let verifier = ServerVerifier::new(Trust::lenient(Vec::new()), &provider, Allowed::All);
//! let config = rustls::ClientConfig::builder_with_provider(provider)
//!     .with_safe_default_protocol_versions()?
//!     .dangerous()
//!     .with_custom_certificate_verifier(std::sync::Arc::new(verifier))
//!     .with_no_client_auth();
//! # let _ = config;
//! # Ok::<(), rustls::Error>(())
//! ```
//!
//! [`Pem`] reads certificates and keys out of files. [`handshake_text`] describes errors in Go's words, and [`TokenKeys`]
//! signs tokens with the same keys and algorithms. Everything made from files is [`Live`]: rebuilt when the files change. The
//! owner of the flags decides which files, and how to report errors in them.

#![forbid(unsafe_code)]
// This crate is at the edge: it uses the real file system and clock.
#![allow(clippy::disallowed_methods)]

mod asn1;
mod chain;
mod constraints;
mod credentials;
pub mod date;
mod ecdsa;
mod hostname;
mod hybrid;
mod jws;
mod live;
mod p521;
mod pem;
mod policies;
mod private_key;
mod public_key;
mod revoked;
mod rsa;
mod verify;
mod words;
mod x509;

use std::sync::LazyLock;

use rustls::SignatureScheme;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls_pki_types::SignatureVerificationAlgorithm;

pub use credentials::read_credentials;
pub use jws::{KeyError, TokenKeys};
pub use live::{Live, RELOAD_INTERVAL};
pub use pem::{Pem, PemError, Section};
pub use private_key::{Mismatch, check_pair, load_key};
pub use public_key::Unsupported;
pub use revoked::Revoked;
pub use verify::{
    Allowed, AnyServer, ClientVerifier, LEGACY_COMMON_NAME, NoTrustedCertificates, ServerVerifier, Trust,
};
pub use words::{NOT_TLS, certificate_fault, handshake_text};
pub use x509::Certificate;

/// The TLS cryptography of ring, extended by the keys, signatures and key exchange that it lacks.
pub fn provider() -> CryptoProvider {
    let mut ring = ring_provider();
    ring.kx_groups.insert(0, &hybrid::X25519MlKem768);
    CryptoProvider { signature_verification_algorithms: *ALGORITHMS, key_provider: &private_key::Keys, ..ring }
}

#[expect(deprecated, reason = "ring lacks post-quantum key exchange, which `provider` adds")]
fn ring_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

/// ring's algorithms, with ours added to each scheme. rustls requires static references, so they are created
/// once and leaked.
static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let ring = ring_provider().signature_verification_algorithms;
    let mut mapping: Vec<(SignatureScheme, Algorithms)> = ring.mapping.to_vec();
    for (scheme, added) in ecdsa::SCHEMES {
        match mapping.iter_mut().find(|(known, _)| *known == scheme) {
            // The first one of a scheme is for TLS 1.3, which ties the hash to the curve; TLS 1.2 tries each.
            Some((_, algorithms)) => *algorithms = [*algorithms, &[added]].concat().leak(),
            None => mapping.push((scheme, vec![added].leak())),
        }
    }
    let all = ring.all.iter().copied().chain(ecdsa::SCHEMES.map(|(_, algorithm)| algorithm));
    WebPkiSupportedAlgorithms { all: all.collect::<Vec<_>>().leak(), mapping: mapping.leak() }
});
