//! Mutual TLS between the members of a cluster.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256};

use crate::member::Cluster;
use crate::run::Result;

/// Writes certificates to `dir`, and makes a prepared cluster use them. `ports` has, for each member, the port on which it
/// listens and the one that it advertises.
///
/// # Errors
/// The certificates cannot be written.
pub fn enable(cluster: &mut Cluster, dir: &Path, ports: &[(u16, u16)]) -> Result {
    write_certificates(dir).map_err(|error| format!("cannot create certificates: {error}"))?;
    let url = |port: u16| format!("https://127.0.0.1:{port}");
    let file = |name: &str| dir.join(name).display().to_string();
    for (member, &(listening, advertised)) in ports.iter().enumerate() {
        for (flag, value) in [
            ("--listen-peer-urls", url(listening)),
            ("--initial-advertise-peer-urls", url(advertised)),
            ("--peer-cert-file", file("server.crt")),
            ("--peer-key-file", file("server.key.insecure")),
            ("--peer-trusted-ca-file", file("ca.crt")),
        ] {
            cluster.set_flag(member, flag, &value);
        }
    }
    let initial = cluster.initial_cluster(0..ports.len());
    (0..ports.len()).for_each(|member| cluster.set_flag(member, "--initial-cluster", &initial));
    cluster.add_flags(&["--peer-client-cert-auth"]);
    Ok(())
}

/// Writes an authority, and one certificate for all members and clients.
fn write_certificates(dir: &Path) -> std::result::Result<(), Box<dyn std::error::Error>> {
    // A library's default can change, and the curve decides what a handshake costs.
    let new_key = || KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256);
    let (mut authority, authority_key) = (CertificateParams::default(), new_key()?);
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.distinguished_name.push(DnType::CommonName, "ca");
    std::fs::write(dir.join("ca.crt"), authority.self_signed(&authority_key)?.pem())?;
    let (member, key) = (CertificateParams::new(["localhost", "127.0.0.1"].map(str::to_owned))?, new_key()?);
    std::fs::write(dir.join("server.crt"), member.signed_by(&key, &Issuer::new(authority, authority_key))?.pem())?;
    Ok(std::fs::write(dir.join("server.key.insecure"), key.serialize_pem())?)
}
