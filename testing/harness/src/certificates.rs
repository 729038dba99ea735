//! A certificate authority for members and their clients.

use std::path::Path;
use std::sync::Arc;

use rcgen::{BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, RootCertStore};

use crate::run::{self, Result};

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    roots: RootCertStore,
}

impl Authority {
    /// Writes the files that `Cluster` expects to `dir`. Their certificate is also that of the user root.
    pub fn create(dir: &Path) -> Result<Self> {
        let key = KeyPair::generate().map_err(failed)?;
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let own = params.self_signed(&key).map_err(failed)?;
        let mut roots = RootCertStore::empty();
        roots.add(own.der().clone()).map_err(failed)?;
        let authority = Self { issuer: Issuer::new(params, key), roots };
        run::write(&dir.join("ca.crt"), &own.pem())?;
        authority.write(dir, "server", "root")?;
        Ok(authority)
    }

    /// Writes a certificate of `user` and its key to `dir`, as `NAME.crt` and `NAME.key.insecure`.
    pub fn write(&self, dir: &Path, name: &str, user: &str) -> Result {
        let (certificate, key) = self.issue(Some(user)).map_err(failed)?;
        run::write(&dir.join(format!("{name}.crt")), &certificate.pem())?;
        run::write(&dir.join(format!("{name}.key.insecure")), &key.serialize_pem())
    }

    fn issue(&self, user: Option<&str>) -> std::result::Result<(Certificate, KeyPair), rcgen::Error> {
        let mut params = CertificateParams::new(["localhost", "127.0.0.1"].map(str::to_owned))?;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "tests");
        if let Some(user) = user {
            params.distinguished_name.push(DnType::CommonName, user);
        }
        let key = KeyPair::generate()?;
        Ok((params.signed_by(&key, &self.issuer)?, key))
    }

    /// The TLS of a client with a new certificate.
    pub fn client(&self, protocol: &str, user: Option<&str>) -> Result<Arc<ClientConfig>> {
        let (certificate, key) = self.issue(user).map_err(failed)?;
        #[expect(deprecated, reason = "the tests need no post-quantum key exchange")]
        let provider = rustls::crypto::ring::default_provider();
        let mut config = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .map_err(failed)?
            .with_root_certificates(self.roots.clone())
            .with_client_auth_cert(vec![certificate.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()))
            .map_err(failed)?;
        config.alpn_protocols = vec![protocol.into()];
        Ok(Arc::new(config))
    }
}

fn failed(error: impl std::fmt::Display) -> String {
    format!("cannot make certificates: {error}")
}
