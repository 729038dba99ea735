//! The keys that a member generates are on P-256. A handshake on a larger curve costs several times the processor time.

use dolmen_net::{Authority, TlsInfo};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

#[allow(clippy::disallowed_methods, reason = "a test reads the files that it had written")]
fn read(path: &std::path::Path) -> String {
    std::fs::read_to_string(path).expect("a key file")
}

fn assert_p256(pem: &str) {
    assert_eq!(KeyPair::from_pem(pem).expect("a key").algorithm(), &PKCS_ECDSA_P256_SHA256);
}

#[test]
fn a_self_signed_certificate_has_a_key_on_p256() {
    let dir = tempfile::tempdir().expect("a folder");
    let info = TlsInfo::self_signed(dir.path(), &["127.0.0.1:2380".to_owned()], 1).expect("a certificate");
    assert_p256(&read(&info.key_file.expect("a key file")));
}

#[test]
fn the_members_ca_and_its_certificates_have_keys_on_p256() {
    let (dir, authority) = (tempfile::tempdir().expect("a folder"), Authority::generate().expect("a CA"));
    assert_p256(&authority.key);
    let [cert, key, ca] = ["cert", "key", "ca"].map(|name| dir.path().join(name));
    authority.issue("m1", "m1.example", [&cert, &key, &ca]).expect("a certificate");
    assert_p256(&read(&key));
}
