//! Repositories that are encrypted: written without a key, read with it, and telling nothing to anybody else.

#![allow(clippy::disallowed_methods, reason = "a repository is in real files")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use age::secrecy::ExposeSecret;
use dolmen_backup::{Archive, Base, Error, Finding, Identities, Point, Repository};

use crate::common;

use common::{CLUSTER, Cluster, back_up, exported, in_folder, runs, snapshot_file};

const HOUR_MS: u64 = 3_600_000;

/// A key of age: its public half, and the whole of it.
fn key() -> (String, Identities) {
    let key = age::pq::Identity::generate();
    (key.to_public().to_string(), key.to_string().expose_secret().parse().expect("a key"))
}

fn sealed(folder: &Path, to: &str) -> Repository {
    let keys = folder.with_extension("keys");
    std::fs::write(&keys, to).expect("written");
    let url = format!("{}?encrypt-to={}", folder.display(), keys.display());
    Repository::open_or_create(&url, CLUSTER).expect("a repository")
}

fn unlocked(folder: &Path, identities: Identities) -> Repository {
    let mut repository = in_folder(folder);
    repository.unlock(identities);
    repository
}

fn files(folder: &Path) -> BTreeMap<String, PathBuf> {
    let mut found = BTreeMap::new();
    for kind in ["base", "chunk", "log", "pruned", "busy", "restore"] {
        for entry in std::fs::read_dir(folder.join(kind)).into_iter().flatten() {
            let entry = entry.expect("an entry");
            found.insert(format!("{kind}/{}", entry.file_name().display()), entry.path());
        }
    }
    found
}

/// Everything that a repository says to be damaged.
fn findings(repository: &Repository) -> Vec<Finding> {
    let (catalog, mut findings) = repository.catalog().expect("readable");
    for base in catalog.bases() {
        findings.extend(repository.verify(base, &|_| ()).expect("readable"));
    }
    if let Some(first) = catalog.bases().first() {
        findings.extend(repository.verify_archive(&catalog, first, &|_| ()).expect("readable"));
    }
    findings
}

fn write_archive(repository: &Repository, archive: &mut Archive, cluster: &mut Cluster, now_ms: u64) {
    archive
        .write(repository, &dolmen_backup::Live::of(&cluster.source()), &|_| now_ms, now_ms)
        .expect("it takes no key");
}

#[test]
fn it_is_written_and_pruned_without_a_key_and_read_with_it() {
    let scratch = tempfile::tempdir().expect("a folder");
    let folder = scratch.path().join("repository");
    let ((to, identities), (_, strangers)) = (key(), key());
    let mut cluster = Cluster::with_history(21, 1 << 30);
    cluster.live(60);
    // One base from before somebody thought of it.
    std::fs::create_dir(&folder).expect("made");
    let (plain, _) = back_up(&in_folder(&folder), &mut cluster, 0).expect("a healthy folder");
    let member = sealed(&folder, &to);
    let mut archive = common::begin(&member, &cluster.source()).expect("there is a base");
    let (mut bases, mut files_at): (Vec<Base>, BTreeMap<i64, Vec<u8>>) = (Vec::new(), BTreeMap::new());
    for hour in 1..6 {
        cluster.put("secret", 50_000);
        cluster.live(40);
        write_archive(&member, &mut archive, &mut cluster, hour * HOUR_MS - 1);
        let file = snapshot_file(&cluster.source());
        cluster.index -= 1;
        let (base, _) = back_up(&member, &mut cluster, hour * HOUR_MS).expect("it takes no key");
        assert_eq!(base.hash_kv, cluster.hash_kv());
        assert!(base.is_encrypted() && !base.is_locked());
        files_at.insert(base.revision, file);
        bases.push(base);
    }
    let (_, unchanged) = back_up(&member, &mut cluster, 5 * HOUR_MS + 1).expect("it takes no key");
    assert!(unchanged < 30_000, "{unchanged} bytes: equal chunks have equal names");
    // Another writer goes on where the first one ended, and knows without a key whether that is of its own store.
    cluster.live(30);
    let mut next = common::begin(&sealed(&folder, &to), &cluster.source()).expect("no gap");
    assert!(next.revision() >= bases[4].revision);
    write_archive(&member, &mut next, &mut cluster, 6 * HOUR_MS);
    assert_eq!(findings(&member), []);

    let last = cluster.store.revision();
    let refused = |repository: &Repository, revision: i64| {
        let (catalog, _) = repository.catalog().expect("readable");
        assert_eq!(runs(&catalog), [(plain.revision, last)], "what can be restored takes no key to know");
        let point = catalog.at_revision(revision).expect("archived");
        exported(repository, &point).map(drop).expect_err("not the right key")
    };
    let stranger = unlocked(&folder, strangers);
    for revision in [last, bases[2].revision] {
        assert!(matches!(refused(&member, revision), Error::NoKey { .. }));
        assert!(matches!(refused(&stranger, revision), Error::WrongKey { .. }));
    }
    exported(&stranger, &Point::of(&plain)).expect("that one takes no key");

    let owner = unlocked(&folder, identities);
    assert_eq!(findings(&owner), []);
    let (catalog, _) = owner.catalog().expect("readable");
    for base in &bases {
        let known = catalog.bases().iter().find(|known| known.id == base.id).expect("listed");
        assert_eq!(known, base, "with the key all of it can be read");
        let file = exported(&owner, &Point::of(known)).expect("whole");
        assert!(file == files_at[&base.revision], "another file than a snapshot");
    }
    for revision in (plain.revision..=last).step_by(20) {
        let point = catalog.at_revision(revision).expect("archived");
        exported(&owner, &point).expect("whole");
    }

    let keep = "within=1h,hourly=2".parse().expect("rules");
    let done = member.prune(&keep, 6 * HOUR_MS, None, &|_| ()).expect("nobody writes");
    assert!(!done.kept.is_empty() && done.removed.len() > 3 && done.segments > 0, "{done:?}");
    assert_eq!(findings(&owner), []);
    let (catalog, _) = owner.catalog().expect("readable");
    let newest = catalog.latest().expect("there is one");
    assert_eq!(newest.revision, last);
    exported(&owner, &newest).expect("whole");
}

#[test]
fn nothing_but_names_and_sizes_can_be_read_without_the_key() {
    let scratch = tempfile::tempdir().expect("a folder");
    let folder = scratch.path().join("repository");
    std::fs::create_dir(&folder).expect("made");
    let (to, identities) = key();
    let mut cluster = Cluster::with_history(5, 1 << 30);
    let member = sealed(&folder, &to);
    let mut archive = None;
    for round in 0..3 {
        cluster.live(20);
        back_up(&member, &mut cluster, round).expect("it takes no key");
        cluster.live(20);
        let source = cluster.source();
        let archive = archive.get_or_insert_with(|| common::begin(&member, &source).expect("there is a base"));
        write_archive(&member, archive, &mut cluster, round);
    }
    let files = files(&folder);
    for kind in ["base/", "chunk/", "log/"] {
        let of_kind: Vec<_> = files.iter().filter(|(name, _)| name.starts_with(kind)).collect();
        assert!(of_kind.len() > 2, "{:?}", files.keys());
        for (name, path) in of_kind {
            let stored = std::fs::read(path).expect("readable");
            let begin =
                stored.windows(22).position(|bytes| bytes == b"age-encryption.org/v1\n").expect("a file of age");
            if kind == "base/" {
                let outline: BTreeMap<String, serde_json::Value> =
                    serde_json::from_slice(&stored[48..begin]).expect("an outline");
                let fields: Vec<_> = outline.keys().collect();
                assert_eq!(fields, ["chunks", "previous"], "names, and sizes of chunks");
            } else {
                assert_eq!(begin, 40, "{name}");
            }
            // Members, versions, keys and tables.
            for word in ["\"m1\"", "3.7.3", "key1", "8e9e05c52164694d", "cluster_id"] {
                let found = stored.windows(word.len()).any(|bytes| bytes == word.as_bytes());
                assert!(!found, "{word} can be read in {name}");
            }
        }
    }
    // Nor do names tell what is inside to somebody who can guess it.
    let plain = tempfile::tempdir().expect("a folder");
    let open = in_folder(plain.path());
    back_up(&open, &mut cluster, 3).expect("a healthy folder");
    for entry in std::fs::read_dir(plain.path().join("chunk")).expect("chunks") {
        let name = entry.expect("an entry").file_name().display().to_string();
        assert!(!files.keys().any(|sealed| sealed.contains(&name)), "{name} is the hash of what is inside");
    }

    // Whatever is changed, cut, lost or swapped is named, with the key and without it.
    let owner = unlocked(&folder, identities);
    let newest = member.bases().expect("readable").0.pop().expect("three").id;
    let mut before: Option<Vec<u8>> = None;
    for (name, path) in files.iter().filter(|(name, _)| !name.starts_with("busy/")) {
        let whole = std::fs::read(path).expect("readable");
        let mut flipped = whole.clone();
        flipped[whole.len() * 2 / 3] ^= 4;
        let mut broken = vec![Some(flipped), Some(whole[..whole.len() / 2].to_vec())];
        broken.extend(before.replace(whole.clone()).map(Some));
        if !name.contains(&newest) && !name.starts_with("log/") {
            broken.push(None);
        }
        for (case, bytes) in broken.into_iter().enumerate() {
            match bytes {
                Some(bytes) => std::fs::write(path, bytes).expect("written"),
                None => std::fs::remove_file(path).expect("removed"),
            }
            for repository in [&member, &owner] {
                let findings = findings(repository);
                assert!(findings.iter().any(|finding| finding.object == *name), "{name}, case {case}: {findings:?}");
            }
            std::fs::write(path, &whole).expect("written");
        }
    }
    assert_eq!(findings(&owner), []);
}

#[test]
fn other_keys_begin_with_a_base_of_their_own_and_leave_no_gap() {
    let scratch = tempfile::tempdir().expect("a folder");
    let folder = scratch.path().join("repository");
    std::fs::create_dir(&folder).expect("made");
    let ((old, was), (new, is)) = (key(), key());
    let mut cluster = Cluster::with_history(8, 1 << 30);
    cluster.live(40);
    let before = sealed(&folder, &old);
    let (first, _) = back_up(&before, &mut cluster, 1).expect("it takes no key");
    let mut archive = common::begin(&before, &cluster.source()).expect("there is a base");
    cluster.live(20);
    write_archive(&before, &mut archive, &mut cluster, 2);
    cluster.live(20);
    let after = sealed(&folder, &new);
    let mut archive = common::begin(&after, &cluster.source()).expect("no gap");
    write_archive(&after, &mut archive, &mut cluster, 3);
    let (second, _) = back_up(&after, &mut cluster, 4).expect("it takes no key");
    cluster.live(20);
    write_archive(&after, &mut archive, &mut cluster, 5);
    let last = cluster.store.revision();
    assert_eq!(runs(&after.catalog().expect("readable").0), [(first.revision, last)]);
    // Whoever has the new key alone reads what was written since.
    let owner = unlocked(&folder, is);
    let (catalog, _) = owner.catalog().expect("readable");
    let latest = catalog.latest().expect("there is one");
    assert_eq!((latest.revision, &latest.base.id), (last, &second.id));
    exported(&owner, &latest).expect("whole");
    let early = catalog.at_revision(first.revision).expect("archived");
    assert!(matches!(exported(&owner, &early), Err(Error::WrongKey { .. })));
    let former = unlocked(&folder, was);
    let early = former.catalog().expect("readable").0.at_revision(first.revision).expect("archived");
    exported(&former, &early).expect("whole");
}
