//! Damage inside a value, and values that only look damaged.

use dolmen_salvage::Reason;

use crate::evidence::puts;
use crate::member::{edit, find};
use crate::requests::{grant, put, update};
use crate::sources::{aged, doubts, salvage};

#[test]
fn a_changed_byte_is_corrected_whatever_lease_or_comparison_its_put_has() {
    let mut depends_on_other_key = update("target", "right value", 0);
    depends_on_other_key.txn.as_mut().unwrap().compare[0].key = "missing".into();
    for write in [put("target", "right value", 1), depends_on_other_key] {
        let member = aged(&puts("old"), &[vec![grant(1), put("first", "1", 0), write], puts("key")].concat());
        edit(&member.database(), |bytes| {
            let offset = find(bytes, "right value").unwrap();
            bytes[offset] ^= 1;
        });
        let (report, keys) = salvage(&member);
        assert_eq!(doubts(&report), [("target", Reason::Contradicted)]);
        assert_eq!(keys["target"], "right value");
    }
}

const POD: &str = "/registry/pods/shop/web";

fn pod(uid: usize) -> String {
    format!(r#"{{"apiVersion":"v1","metadata":{{"uid":"{uid:036}"}},"spec":"right value"}}"#)
}

#[test]
fn a_changed_byte_is_corrected_in_an_object_whose_creation_is_the_first_write_of_the_log() {
    // The later creations have failed. The result of the last one cannot be told from its own key.
    let mut depends_on_other_key = update(POD, &pod(3), 1);
    depends_on_other_key.txn.as_mut().unwrap().compare[0].key = "missing".into();
    let creations = vec![update(POD, &pod(1), 0), update(POD, &pod(2), 0), depends_on_other_key];
    let member = aged(&puts("old"), &[creations, puts("key")].concat());
    edit(&member.database(), |bytes| {
        let offset = find(bytes, "right value").unwrap();
        bytes[offset] ^= 1;
    });
    let (report, keys) = salvage(&member);
    assert_eq!(doubts(&report), [(POD, Reason::Contradicted)]);
    assert_eq!(keys[POD], pod(1));
}

#[test]
fn a_failed_creation_with_another_uid_shows_no_damage() {
    let member = aged(&[update(POD, &pod(1), 0)], &[vec![update(POD, &pod(2), 0)], puts("key")].concat());
    let (report, keys) = salvage(&member);
    assert_eq!(doubts(&report), []);
    assert_eq!(keys[POD], pod(1));
}

/// Whether an object that no log has is reported as malformed.
fn is_malformed(value: Vec<u8>) -> bool {
    let mut request = put("/registry/pods/shop/web", "", 0);
    request.put.as_mut().unwrap().value = value.into();
    doubts(&aged(&[request], &[]).salvage()).iter().any(|(_, reason)| *reason == Reason::Malformed)
}

fn frame(algorithm: u8, body: &[u8]) -> Vec<u8> {
    let header = [&b"\0k8s"[..], &[algorithm]].concat();
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&header), body);
    [&header, &checksum.to_le_bytes()[..], body].concat()
}

#[test]
fn an_object_beyond_the_limits_of_the_decoder_is_not_malformed() {
    let json = format!(r#"{{"apiVersion":"v1","spec":{}1{}}}"#, "[".repeat(130), "]".repeat(130));
    let cbor = [&b"\xd9\xd9\xf7\xa1\x41a"[..], &[0x81; 130], &[1]].concat();
    for (what, value) in [
        ("deep JSON", json.into_bytes()),
        ("deep CBOR", cbor),
        ("an unknown algorithm", frame(2, b"body")),
        ("a length of 4 MiB", frame(1, b"\x80\x80\x80\x02")),
    ] {
        assert!(!is_malformed(value), "{what}");
    }
}

#[test]
fn an_object_that_breaks_the_rules_of_its_format_is_malformed() {
    for (what, value) in [
        ("JSON that begins with its kind", br#"{"kind":"CustomResourceDefinition","#.to_vec()),
        ("cut CBOR", b"\xd9\xd9\xf7\xa1\x41a".to_vec()),
        ("a wrong checksum", [frame(2, b"body"), vec![0]].concat()),
        ("a cut stream", frame(1, b"\x04")),
    ] {
        assert!(is_malformed(value), "{what}");
    }
}
