//! Verifies a snapshot and computes its hash, revision, number of keys and size.
//!
//! One pass over the file verifies and counts, while a second thread reads it sequentially for the SHA-256:
//!
//! ```text
//! SHA-256 in the last 32 bytes      covers every byte before it: detects any flipped bit
//! pages, buckets, order of keys     as listed for `dolmen_bolt`'s verification; errors name the page, bucket and key
//! bucket key                        keys are ascending revisions; values are KeyValues with the same revision
//! ```
//!
//! # Without SHA-256
//!
//! A database copied from a data directory does not end with a hash. It is accepted, with a note on stderr. Pages and
//! revisions are checked as usual, but nothing covers bytes that are not referenced elsewhere: the text of keys and
//! values, free pages (even when a page in use claims them as its overflow), the length of the last key of a branch,
//! and the part of a page after its last element. Comparing `hashkv` with the server's result covers keys and values.
//!
//! # Memory
//!
//! One page per level of a tree, one bit per page, 256 KiB for the SHA-256, and 12 bytes per distinct key
//! ([`crate::keys`]). Pages are read, not mapped.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};

use dolmen_bolt::{BoltReader, Error, ReadAt, Sha256, TRAILER_LEN, Visitor, has_trailer};
use dolmen_cli::golang::io_text;
use dolmen_mvcc::KeyValueRef;
use dolmen_types::hex;

use crate::files::{Body, ReadAhead};
use crate::keys::KeyTable;

/// Number of bytes per read for the hash.
const SHA_CHUNK: usize = 256 << 10;

/// The result of `snapshot status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// CRC-32C of all buckets: names, keys and values.
    pub hash: u32,
    /// The highest revision.
    pub revision: i64,
    /// Number of keys that exist at that revision.
    pub total_key: u64,
    /// Size of the database in bytes, without the SHA-256.
    pub total_size: u64,
    /// The storage version, `3.7.0`; empty before 3.6.
    pub version: String,
    /// Whether the file has a SHA-256, which was then correct.
    pub has_sha: bool,
}

/// A key of bucket `key`, parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revision {
    /// Number of the transaction.
    pub main: i64,
    /// Number of the change within the transaction.
    pub sub: i64,
    /// Whether the change is a deletion.
    pub tombstone: bool,
}

impl Revision {
    /// Parses `<main, 8 bytes>_<sub, 8 bytes>`, followed by a `t` for a deletion.
    ///
    /// # Errors
    /// A description of what the bytes are instead.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let number = |range: std::ops::Range<usize>| {
            bytes.get(range).and_then(|part| part.try_into().ok()).map(i64::from_be_bytes)
        };
        let (17 | 18, Some(main), Some(sub)) = (bytes.len(), number(0..8), number(9..17)) else {
            return Err(format!("invalid revision length: {}", bytes.len()));
        };
        if bytes[8] != b'_' {
            return Err(format!("invalid separator in bucket key: {}", dolmen_cli::golang::quote_bytes(&bytes[8..9])));
        }
        if main < 0 || sub < 0 {
            return Err(format!("negative revision: main={main} sub={sub}"));
        }
        match bytes.get(17) {
            None => Ok(Self { main, sub, tombstone: false }),
            Some(b't') => Ok(Self { main, sub, tombstone: true }),
            Some(other) => Err(format!("invalid mark on a revision: 0x{other:02x}")),
        }
    }
}

/// The kind of bucket that is being read.
#[derive(PartialEq, Eq)]
enum Bucket {
    Key,
    Meta,
    Other,
}

struct StatusVisitor {
    bucket: Bucket,
    crc: u32,
    last: Option<Revision>,
    keys: KeyTable<()>,
    version: String,
    has_key: bool,
    has_meta: bool,
}

impl StatusVisitor {
    fn new() -> Self {
        Self {
            bucket: Bucket::Other,
            crc: crc32c::crc32c(&[]),
            last: None,
            keys: KeyTable::new(),
            version: String::new(),
            has_key: false,
            has_meta: false,
        }
    }

    fn record(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let revision = Revision::parse(key)?;
        if self.last.is_some_and(|last| (last.main, last.sub) >= (revision.main, revision.sub)) {
            return Err(format!("revision {}_{} occurs twice", revision.main, revision.sub));
        }
        self.last = Some(revision);
        let kv = KeyValueRef::decode(value).ok_or("the value is not a KeyValue")?;
        // A restore that bumps the revision writes an empty value that is not a deletion.
        if revision.tombstone || !value.is_empty() {
            check_key_value(revision, &kv)?;
            check_end(&kv, value)?;
        }
        if revision.tombstone {
            self.keys.remove(kv.key);
        } else {
            self.keys.insert(kv.key, ());
        }
        Ok(())
    }
}

fn check_key_value(revision: Revision, kv: &KeyValueRef<'_>) -> Result<(), String> {
    if kv.key.is_empty() {
        return Err("the KeyValue has no key".into());
    }
    let is_consistent = if revision.tombstone {
        kv.mod_revision == 0 || kv.mod_revision == revision.main
    } else {
        kv.mod_revision == revision.main && (1..=revision.main).contains(&kv.create_revision) && kv.version >= 1
    };
    if is_consistent {
        return Ok(());
    }
    let (main, modified, created, version) = (revision.main, kv.mod_revision, kv.create_revision, kv.version);
    Err(format!(
        "revision {main} holds a KeyValue of mod_revision {modified}, create_revision {created}, version {version}"
    ))
}

/// Detects a length that is too large and includes the bytes after the last value of a page: these are zeroes, which a
/// protobuf decoder may ignore.
fn check_end(kv: &KeyValueRef<'_>, value: &[u8]) -> Result<(), String> {
    let varint = |number: u64| (63 - (number | 1).leading_zeros() as usize) / 7 + 1;
    let bytes = |bytes: &[u8]| if bytes.is_empty() { 0 } else { 1 + varint(bytes.len() as u64) + bytes.len() };
    let int = |number: i64| if number == 0 { 0 } else { 1 + varint(number as u64) };
    let numbers = [kv.create_revision, kv.mod_revision, kv.version, kv.lease];
    let needed = bytes(kv.key) + bytes(kv.value) + numbers.into_iter().map(int).sum::<usize>();
    match value.get(needed..) {
        Some(rest) if !rest.is_empty() && rest.iter().all(|byte| *byte == 0) => {
            Err(format!("{} zeroes follow the KeyValue", rest.len()))
        }
        _ => Ok(()),
    }
}

impl Visitor for StatusVisitor {
    fn bucket(&mut self, name: &[u8]) {
        self.bucket = match name {
            b"key" => Bucket::Key,
            b"meta" => Bucket::Meta,
            _ => Bucket::Other,
        };
        self.has_key |= self.bucket == Bucket::Key;
        self.has_meta |= self.bucket == Bucket::Meta;
        self.data(name);
    }

    fn data(&mut self, bytes: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, bytes);
    }

    fn pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        match self.bucket {
            Bucket::Key => self.record(key, value),
            Bucket::Meta if key == b"storageVersion" => {
                self.version = version_text(value);
                Ok(())
            }
            Bucket::Meta | Bucket::Other => Ok(()),
        }
    }
}

/// A semantic version in printable form; empty when the bytes are invalid.
fn version_text(bytes: &[u8]) -> String {
    let Ok(text) = std::str::from_utf8(bytes) else { return String::new() };
    let core = text.split(['-', '+']).next().unwrap_or_default();
    let numbers: Vec<Option<u64>> = core.split('.').map(|part| part.parse().ok()).collect();
    match numbers[..] {
        [Some(major), Some(minor), Some(patch)] => format!("{major}.{minor}.{patch}{}", &text[core.len()..]),
        _ => String::new(),
    }
}

/// Verifies a snapshot and counts its content. `progress` is called with the bytes read for the SHA-256, and their
/// total.
///
/// # Errors
/// One line with the fault and its location.
pub fn status(file: &File, progress: &(dyn Fn(u64, u64) + Sync)) -> Result<Status, String> {
    let reading = |error: io::Error| format!("reading the file: {}", io_text(&error));
    let len = file.byte_len().map_err(reading)?;
    let has_sha = has_trailer(len);
    let body = Body { file, len: if has_sha { len - TRAILER_LEN } else { len } };
    let reader = BoltReader::open(ReadAhead::new(body)).map_err(|error| refusal(&error))?;
    if !has_sha && len % u64::from(reader.page_size()) != 0 {
        let page_size = reader.page_size();
        return Err(failed(format_args!(
            "file of {len} bytes ends neither with a page of {page_size} nor with a SHA-256"
        )));
    }
    let stop = AtomicBool::new(false);
    let mut survey = StatusVisitor::new();
    let (walked, sha) = std::thread::scope(|scope| {
        let sha = has_sha.then(|| scope.spawn(|| sha256(body, &stop, progress)));
        let walked = reader.verify(&mut survey);
        // The fault found by the pass is more informative than a hash mismatch.
        stop.store(walked.is_err(), Ordering::Relaxed);
        (walked, sha.map(std::thread::ScopedJoinHandle::join))
    });
    walked.map_err(failed)?;
    if let Some(joined) = sha {
        let got = joined.map_err(|_| "the thread that computes the SHA-256 panicked".to_owned())?.map_err(reading)?;
        let stored_sha = file.bytes_at(body.len, TRAILER_LEN as usize).map_err(reading)?;
        if got[..] != stored_sha[..] {
            let (stored_sha, got, at) = (hex(&stored_sha), hex(&got), body.len);
            return Err(failed(format_args!(
                "SHA-256 of the first {at} bytes is {got}, but the checksum at offset {at} is {stored_sha}"
            )));
        }
    }
    for (name, there) in [("key", survey.has_key), ("meta", survey.has_meta)] {
        if !there {
            return Err(failed(format_args!("no bucket \"{name}\": not an etcd database")));
        }
    }
    Ok(Status {
        hash: survey.crc,
        revision: survey.last.map_or(0, |last| last.main),
        total_key: survey.keys.len() as u64,
        total_size: reader.file_len(),
        version: survey.version,
        has_sha,
    })
}

fn failed(what: impl std::fmt::Display) -> String {
    format!("snapshot file integrity check failed. 1 errors found. {what}")
}

fn refusal(error: &Error) -> String {
    match error {
        // Go's text for a file that is not a database, extended by our details.
        Error::NoMeta { first, second } => format!("invalid database (page 0: {first}; page 1: {second})"),
        other => failed(other),
    }
}

fn sha256(body: Body<'_>, stop: &AtomicBool, progress: &(dyn Fn(u64, u64) + Sync)) -> io::Result<[u8; 32]> {
    let mut hasher = Sha256::default();
    let mut buffer = vec![0; SHA_CHUNK];
    let mut offset = 0;
    while offset < body.len && !stop.load(Ordering::Relaxed) {
        let step = usize::try_from(body.len - offset).map_or(SHA_CHUNK, |left| left.min(SHA_CHUNK));
        body.file.read_exact_at(&mut buffer[..step], offset)?;
        hasher.update(&buffer[..step]);
        offset += step as u64;
        progress(offset, body.len);
    }
    Ok(hasher.finalize())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_print_as_semver() {
        for (stored, printed) in
            [("3.7.0", "3.7.0"), ("3.8.0-alpha.0", "3.8.0-alpha.0"), ("3.7", ""), ("", ""), ("x.y.z", "")]
        {
            assert_eq!(version_text(stored.as_bytes()), printed, "{stored}");
        }
    }

    #[test]
    fn revisions_are_seventeen_bytes_and_a_mark() {
        let mut bytes = [0, 0, 0, 0, 0, 0, 0, 9, b'_', 0, 0, 0, 0, 0, 0, 0, 2, b't'];
        assert_eq!(Revision::parse(&bytes), Ok(Revision { main: 9, sub: 2, tombstone: true }));
        assert_eq!(Revision::parse(&bytes[..17]), Ok(Revision { main: 9, sub: 2, tombstone: false }));
        assert_eq!(Revision::parse(&bytes[..16]), Err("invalid revision length: 16".into()));
        bytes[17] = b'u';
        assert_eq!(Revision::parse(&bytes), Err("invalid mark on a revision: 0x75".into()));
        bytes[0] = 0x80;
        assert!(Revision::parse(&bytes).is_err_and(|text| text.starts_with("negative revision: main=-")));
        bytes[8] = b'-';
        assert_eq!(Revision::parse(&bytes), Err("invalid separator in bucket key: \"-\"".into()));
    }
}
