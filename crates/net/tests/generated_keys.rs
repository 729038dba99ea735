//! The curves of the keys that a member generates, which the manual names.

use dolmen_net::{Authority, TlsInfo};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, SignatureAlgorithm};

#[allow(clippy::disallowed_methods, reason = "a test reads the files that it had written")]
fn read(path: &std::path::Path) -> String {
    std::fs::read_to_string(path).expect("a key file")
}

fn algorithm(pem: &str) -> &'static SignatureAlgorithm {
    KeyPair::from_pem(pem).expect("a key").algorithm()
}

#[test]
fn a_self_signed_certificate_has_a_key_on_p256() {
    let dir = tempfile::tempdir().expect("a folder");
    let info = TlsInfo::self_signed(dir.path(), &["127.0.0.1:2380".to_owned()], 1).expect("a certificate");
    assert_eq!(algorithm(&read(&info.key_file.expect("a key file"))), &PKCS_ECDSA_P256_SHA256);
}

#[test]
fn the_members_ca_and_its_certificates_have_keys_on_p384() {
    let (dir, authority) = (tempfile::tempdir().expect("a folder"), Authority::generate().expect("a CA"));
    assert_eq!(algorithm(&authority.key), &PKCS_ECDSA_P384_SHA384);
    let [cert, key, ca] = ["cert", "key", "ca"].map(|name| dir.path().join(name));
    authority.issue("m1", "m1.example", [&cert, &key, &ca]).expect("a certificate");
    assert_eq!(algorithm(&read(&key)), &PKCS_ECDSA_P384_SHA384);
}
