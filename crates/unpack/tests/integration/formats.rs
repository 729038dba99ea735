//! Whole snapshots in every form that is unpacked.

use std::cell::Cell;
use std::os::unix::fs::FileExt;
use std::process::Command;

use age::armor::Format;
use dolmen_unpack::Layer::{Age, Gzip, Tar, Zip, Zlib, Zstd};
use dolmen_unpack::Opener;

use crate::pack::*;

#[test]
fn every_form_gives_the_same_bytes_from_a_file_and_from_a_pipe() {
    let db = database(300);
    let key = Key::new();
    let long_name = "folder/".repeat(30) + "s.db";
    let forms = [
        (db.clone(), vec![]),
        (gzip(&db), vec![Gzip]),
        ([gzip(&db[..5000]), gzip(&db[5000..]), vec![0; 700]].concat(), vec![Gzip]),
        ([gzip(&db), b"Snapshot saved\n".to_vec()].concat(), vec![Gzip]),
        (oldest_tar(&db), vec![Tar]),
        ([zstd(&db[..10]), zstd(&db[10..])].concat(), vec![Zstd]),
        ([zstd(&tar(&[("s.db", &db)])), vec![0; 700]].concat(), vec![Zstd, Tar]),
        (zlib(&db), vec![Zlib]),
        (zip(&[("README", b"text"), ("s", &db), ("state", b"{}")]), vec![Zip]),
        (tar(&[(&long_name, &db)]), vec![Tar]),
        (gzip(&tar(&[("s.db", &db)])), vec![Gzip, Tar]),
        (tar(&[("s.zip", &zip(&[("s.gz", &gzip(&db))]))]), vec![Tar, Zip, Gzip]),
        (key.encrypt(Format::Binary, &zstd(&db)), vec![Age, Zstd]),
        (key.encrypt(Format::AsciiArmor, &db), vec![Age]),
    ];
    for (packed, layers) in forms {
        let of_file = open(&key.opener(), &packed).unwrap();
        assert_eq!(of_file.layers, layers);
        assert_eq!(of_file.is_copy, !layers.is_empty());
        assert!(bytes_of(of_file) == db, "{layers:?}");
        let of_pipe = open_piped(&key.opener(), &packed).unwrap();
        assert!(of_pipe.is_copy);
        assert!(bytes_of(of_pipe) == db, "{layers:?} in a pipe");
    }
}

#[test]
fn the_sparse_and_labelled_archives_of_gnu_tar_give_the_same_bytes() {
    let mut db = database(40);
    db[10 * PAGE..20 * PAGE].fill(0);
    db[30 * PAGE..].fill(0);
    let file = file_of(&db[..10 * PAGE]);
    file.as_file().write_all_at(&db[20 * PAGE..30 * PAGE], 20 * PAGE as u64).unwrap();
    file.as_file().set_len(db.len() as u64).unwrap();
    let name = file.path().file_name().unwrap().to_str().unwrap();
    for flags in [
        "--format=pax --sparse-version=1.0",
        "--format=pax --sparse-version=0.1",
        "--format=pax --sparse-version=0.0",
        "--format=gnu --sparse",
        "--format=gnu --label=backup",
        "--format=pax --label=backup",
    ] {
        let mut tar = Command::new("tar");
        tar.current_dir(file.path().parent().unwrap()).args(flags.split(' ')).args(["-cf", "-", name]);
        let archive = tar.output().unwrap().stdout;
        assert_eq!(archive.len() < db.len(), flags.contains("sparse"), "{flags}");
        let snapshot = open(&Opener::default(), &archive).unwrap();
        assert_eq!(snapshot.entry, Some(format!("{name:?}")), "{flags}");
        assert!(bytes_of(snapshot) == db, "{flags}");
        assert!(open(&Opener::default(), &archive[..15 * PAGE]).unwrap_err().is_damage(), "{flags}");
    }
}

#[test]
fn a_zip_archive_that_was_not_split_after_all_is_read() {
    let db = database(8);
    for marker in [b"PK\x07\x08", b"PK00"] {
        let archive = [marker, &zip(&[("s.db", &db)])[..]].concat();
        assert!(bytes_of(open(&Opener::default(), &archive).unwrap()) == db);
    }
}

#[test]
fn what_ends_early_or_has_zeros_between_its_frames_is_damaged() {
    let db = database(40);
    let gap = [zstd(&db[..20 * PAGE]), vec![0; 8], zstd(&db[20 * PAGE..])].concat();
    for packed in [&zlib(&db)[..30 * PAGE], &gap] {
        assert!(open(&Opener::default(), packed).unwrap_err().is_damage());
    }
}

#[test]
fn a_copy_has_no_name_and_reports_its_progress() {
    let db = database(600);
    let dir = tempfile::tempdir().unwrap();
    let written = Cell::new(0);
    let progress = &|bytes| written.set(written.get() + bytes);
    let opener = Opener { temp_dir: dir.path().to_owned(), progress, ..Opener::default() };
    let snapshot = open(&opener, &zstd(&db)).unwrap();
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    assert_eq!(written.get(), snapshot.file.metadata().unwrap().len());
}

#[test]
fn an_archived_data_directory_gives_its_database_and_mentions_its_log() {
    let db = database(4);
    let wal = b"\x04\0\0\0\0\0\0\x84\x08\x04\x10\0\0\0\0\0";
    let cut_log = &gzip(&b"a log file".repeat(50))[..20];
    let files: [(&str, &[u8]); 3] = [("etcd.log.gz", cut_log), ("member/snap/db", &db), ("member/wal/0.wal", wal)];
    let snapshot = open(&Opener::default(), &tar(&files)).unwrap();
    assert_eq!(snapshot.entry.as_deref(), Some("\"member/snap/db\""));
    assert!(snapshot.has_log);
    assert!(!open(&Opener::default(), &tar(&files[..2])).unwrap().has_log);
}

#[test]
fn a_database_at_a_page_boundary_of_an_archive_is_not_taken_for_its_second_page() {
    let db = database(8);
    for offset in [PAGE, 2 * PAGE] {
        let archive = tar(&[("filler", &vec![1; offset - 1024]), ("s.db", &db)]);
        assert!(archive[offset..].starts_with(&db));
        assert!(bytes_of(open(&Opener::default(), &archive).unwrap()) == db);
    }
}

#[test]
fn unknown_bytes_are_left_to_the_reader_of_the_database() {
    let mut db = database(8);
    db[..2 * PAGE].fill(0);
    assert!(!open(&Opener::default(), &db).unwrap().is_copy);
    assert!(bytes_of(open(&Opener::default(), &gzip(&db)).unwrap()) == db);
}
