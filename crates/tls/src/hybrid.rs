//! The key exchange X25519MLKEM768 of TLS 1.3, from ring's X25519 and RustCrypto's ML-KEM-768.
//!
//! Its secret is safe while either half is. It also costs far less than P-384, which rustls takes otherwise.
//! In both key shares and in the secret, the part of ML-KEM comes first.

use getrandom::SysRng;
use getrandom::rand_core::UnwrapErr;
use ml_kem::{Decapsulate, DecapsulationKey768, Encapsulate, EncapsulationKey768, Generate, KeyExport};
use rustls::crypto::ring::kx_group::X25519;
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};

const X25519_SHARE_BYTES: usize = 32;
const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

#[derive(Debug)]
pub(crate) struct X25519MlKem768;

impl SupportedKxGroup for X25519MlKem768 {
    /// The client's side.
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let key = DecapsulationKey768::try_generate_from_rng(&mut SysRng).map_err(|_| Error::FailedToGetRandomBytes)?;
        let x25519 = X25519.start()?;
        let share = [&key.encapsulation_key().to_bytes()[..], x25519.pub_key()].concat();
        Ok(Box::new(Offer { key, x25519, share }))
    }

    /// The server's side.
    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (key, x25519_share) = client_share.split_last_chunk::<X25519_SHARE_BYTES>().ok_or(INVALID_SHARE)?;
        let key = EncapsulationKey768::new(key.try_into().map_err(|_| INVALID_SHARE)?).map_err(|_| INVALID_SHARE)?;
        // That fails first if the system has no randomness.
        let x25519 = X25519.start_and_complete(x25519_share)?;
        let (ciphertext, secret) = key.encapsulate_with_rng(&mut UnwrapErr(SysRng));
        let pub_key = [&ciphertext[..], &x25519.pub_key].concat();
        Ok(CompletedKeyExchange { group: self.name(), pub_key, secret: combine(&secret, &x25519.secret) })
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

/// A client's keys, until the server has answered.
struct Offer {
    key: DecapsulationKey768,
    x25519: Box<dyn ActiveKeyExchange>,
    share: Vec<u8>,
}

impl ActiveKeyExchange for Offer {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, x25519_share) = server_share.split_last_chunk::<X25519_SHARE_BYTES>().ok_or(INVALID_SHARE)?;
        let secret = self.key.decapsulate(ciphertext.try_into().map_err(|_| INVALID_SHARE)?);
        Ok(combine(&secret, &self.x25519.complete(x25519_share)?))
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

fn combine(ml_kem: &[u8], x25519: &SharedSecret) -> SharedSecret {
    SharedSecret::from([ml_kem, x25519.secret_bytes()].concat())
}
