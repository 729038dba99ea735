//! An error says what the file is.

use age::armor::Format;
use dolmen_unpack::{Content, Layer, Opener, Problem};

use crate::pack::*;

#[test]
fn other_content_is_named_at_any_depth() {
    let samples: [(&[u8], Content); 19] = [
        (b"\xfd7zXZ\0\0\x04", Content::Xz),
        (b"BZh91AY&SY\x01", Content::Bzip2),
        (b"\x04\x22\x4d\x18\x64", Content::Lz4),
        (b"7z\xbc\xaf\x27\x1c\0", Content::SevenZip),
        (b"Rar!\x1a\x07\x01", Content::Rar),
        (b"\x00\x01\x08\x1c\x28\x90", Content::Lzw),
        (b"LZIP\x01\x0c", Content::RareCompression),
        (b"AAAAAAAAAAAEAAAAAAAAAO3aDO0CAAAA", Content::Base64),
        (b"Salted__\x01\x02", Content::OpenSsl),
        (b"U2FsdGVkX19hYmM=\n", Content::OpenSsl),
        (b"\x85\x01\x8c\x03\x01", Content::Gpg),
        (b"\x8c\x0d\x04\x09\x03", Content::Gpg),
        (b"-----BEGIN PGP MESSAGE-----\n", Content::Gpg),
        (b"", Content::Empty),
        (b"Error: password hunter2 was refused\n", Content::Text),
        (b"\n<!DOCTYPE html>", Content::Html),
        (b"{\"error\":\"hunter2\"}", Content::Json),
        (b"\x04\0\0\0\0\0\0\x84\x08\x04\x10\0", Content::WalSegment),
        (b"\x08\x81\x01\x12\x40\x0a\x20{\"Root\":{", Content::RaftSnapshot),
    ];
    for (bytes, content) in samples {
        for (file, layers) in [(bytes.to_vec(), vec![]), (gzip(bytes), vec![Layer::Gzip])] {
            let error = open(&Opener::default(), &file).unwrap_err();
            assert!(matches!(error.problem, Problem::Content(found) if found == content), "{content:?}: {error}");
            assert_eq!(error.layers, layers);
            assert!(!format!("{error} {}", error.hint()).contains("hunter2"));
        }
    }
}

#[test]
fn what_is_not_a_file_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let problem = |path: &std::path::Path| Opener::default().open(path).unwrap_err().problem;
    assert!(matches!(problem(dir.path()), Problem::Content(Content::Directory)));
    assert!(matches!(problem("/dev/null".as_ref()), Problem::Content(Content::Device)));
    assert!(matches!(problem(&dir.path().join("absent")), Problem::Open(_)));
}

#[test]
fn an_archive_must_have_one_snapshot() {
    let db = database(4);
    for pack in [tar, zip] {
        let error = |files: &[(&str, &[u8])]| open(&Opener::default(), &pack(files)).unwrap_err();
        let several = error(&[("monday", &db), ("notes", b"text"), ("tuesday.gz", &gzip(&db))]);
        assert!(several.to_string().ends_with("2 snapshots: \"monday\", \"tuesday.gz\""), "{several}");

        let none = error(&[("\x1b[2J\n\u{202e}", &b"text"[..]); 10]);
        assert!(matches!(&none.problem, Problem::NoSnapshot { names, count: 10 } if names.len() == 8), "{none}");
        assert!(none.to_string().bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()), "{none:?}");

        let packed = error(&[("notes", b"text"), ("s.xz", b"\xfd7zXZ\0")]);
        assert!(matches!(packed.problem, Problem::Content(Content::Xz)), "{packed}");
        assert_eq!(packed.entry.as_deref(), Some("\"s.xz\""));
    }
}

#[test]
fn age_needs_its_key_and_no_error_shows_one() {
    let encrypted = Key::new().encrypt(Format::Binary, &database(4));
    assert!(matches!(open(&Opener::default(), &encrypted).unwrap_err().problem, Problem::NoIdentity));
    assert!(open(&Opener::default(), &tar(&[("s.age", &encrypted)])).unwrap_err().needs_identity());
    assert!(matches!(open(&Key::new().opener(), &encrypted).unwrap_err().problem, Problem::WrongIdentity));

    let mistyped = "AGE-SECRET-KEY-1HUNTER2";
    let file = file_of(mistyped.as_bytes());
    for identity in [file.path().to_owned(), mistyped.into()] {
        let error = open(&Opener { identities: vec![identity], ..Opener::default() }, &encrypted).unwrap_err();
        assert!(matches!(error.problem, Problem::IdentityFile { .. }), "{error}");
        assert!(!format!("{error} {error:?}").contains("HUNTER2"));
    }
}
