//! The key exchange X25519MLKEM768. The suite `certificates` runs it against Go's.

use rustls::NamedGroup;
use rustls::crypto::SupportedKxGroup;

fn hybrid() -> &'static dyn SupportedKxGroup {
    let first = dolmen_tls::provider().kx_groups[0];
    assert_eq!(first.name(), NamedGroup::X25519MLKEM768);
    first
}

/// A share that is too short, too long, or has a point of small order as its part of X25519.
fn malformed(share: &[u8]) -> [Vec<u8>; 5] {
    let small_order = [&share[..share.len() - 32], &[0; 32]].concat();
    [Vec::new(), share[..32].to_vec(), share[1..].to_vec(), [share, &[0]].concat(), small_order]
}

#[test]
fn both_sides_get_one_secret_and_each_exchange_another() {
    let secrets = [(); 2].map(|()| {
        let client = hybrid().start().expect("keys");
        let server = hybrid().start_and_complete(client.pub_key()).expect("a valid share");
        assert_eq!((client.pub_key().len(), server.pub_key.len()), (1216, 1120));
        let secret = client.complete(&server.pub_key).expect("a valid share");
        assert_eq!(secret.secret_bytes(), server.secret.secret_bytes());
        secret.secret_bytes().to_vec()
    });
    assert_ne!(secrets[0][..32], secrets[1][..32]);
    assert_ne!(secrets[0][32..], secrets[1][32..]);
}

#[test]
fn malformed_shares_are_refused() {
    let share = hybrid().start().expect("keys").pub_key().to_vec();
    let beyond_the_modulus = [&[0xff; 3], &share[3..]].concat();
    for wrong in malformed(&share).into_iter().chain([beyond_the_modulus]) {
        assert!(hybrid().start_and_complete(&wrong).is_err(), "{} bytes", wrong.len());
    }
    for wrong in malformed(&hybrid().start_and_complete(&share).expect("a valid share").pub_key) {
        assert!(hybrid().start().expect("keys").complete(&wrong).is_err(), "{} bytes", wrong.len());
    }
}
