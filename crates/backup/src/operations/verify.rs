//! Verifies a base by reading it: checks the hash of every chunk, and computes the `HashKV` of its records.
//!
//! `crates/mvcc/src/hash.rs` explains which records `HashKV` includes: all above the compact revision, and up to it the
//! newest one of each key, unless there is a later one above, or it is a deletion. So the records above are read first, and
//! their keys remembered. The checksums of the two parts are then combined, so that each chunk is read only once.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;

use dolmen_bolt::Source;
use dolmen_mvcc::KeyValueRef;
use dolmen_types::Revision;

use crate::error::{Error, Finding};
use crate::format::chunk;
use crate::format::manifest::{self, Base, ChunkRef, List};
use crate::repository::chunk_reader::Step;
use crate::repository::{Progress, Repository};

/// The result of verifying a base.
pub(crate) struct Verification {
    pub(crate) findings: Vec<Finding>,
    /// Only valid if there are no findings.
    pub(crate) hash_kv: u32,
}

impl Repository {
    /// Reads a base, and returns the damage found. If there is none, every chunk exists and is what was written. If there is
    /// also a key, the records have the `HashKV` that the cluster had at that revision.
    ///
    /// # Errors
    /// `NoBase` if it was pruned in the meantime, and errors of the object store, which do not imply damage.
    pub fn verify(&self, base: &Base, progress: &Progress<'_>) -> Result<Vec<Finding>, Error> {
        let mut step = |bytes| {
            progress(bytes);
            Ok(())
        };
        let proof = match (self.list_of(base), &base.sealed) {
            (Ok(list), _) => self.verify_chunks(&list, base.compact_revision, &mut step)?,
            (Err(Error::NoKey { .. } | Error::WrongKey { .. }), Some(chunks)) => {
                Verification { findings: self.check(chunks, &mut step)?, hash_kv: base.hash_kv }
            }
            (Err(error), _) => Verification { findings: vec![Finding::of(error)?], hash_kv: base.hash_kv },
        };
        let mut findings = proof.findings;
        if findings.is_empty() && proof.hash_kv != base.hash_kv {
            let what = format!("declares HashKV {}, but its records hash to {}", base.hash_kv, proof.hash_kv);
            findings.push(Finding { object: manifest::object(&base.id), what });
        }
        if !findings.is_empty() && self.pruned()?.contains(&base.id) {
            return Err(Error::NoBase { id: base.id.clone() });
        }
        Ok(findings)
    }

    /// Verifies the chunks in a list. `step` gets the size of each chunk in bytes.
    ///
    /// # Errors
    /// Errors of `step`, and of the object store except for damage.
    pub(crate) fn verify_chunks(&self, list: &List, compact: i64, step: &mut Step<'_>) -> Result<Verification, Error> {
        let (mut findings, mut hash) = (Vec::new(), KvHash::new(compact));
        for bucket in &list.buckets {
            let records = bucket.name == "key";
            // The chunks are sorted; those of other buckets have no revision.
            let above = bucket.chunks.partition_point(|chunk| chunk.last <= compact);
            let (below, above) = bucket.chunks.split_at(if records { above } else { 0 });
            for chunks in [above, below] {
                self.each_chunk(chunks, &mut |chunk, rows| {
                    step(chunk.len)?;
                    match rows {
                        Ok(rows) if records => findings.extend(hash.take(chunk, rows).err()),
                        Ok(_) => (),
                        Err(finding) => findings.push(finding),
                    }
                    Ok(())
                })?;
            }
        }
        findings.extend(hash.boundary().err());
        Ok(Verification { findings, hash_kv: hash.finish() })
    }
}

/// Computes `HashKV` from chunks, beginning with those above the compact revision.
struct KvHash {
    compact: i64,
    /// Keys with records above the compact revision.
    changed: KeySet,
    /// Number of keys that exist after all records.
    alive: i64,
    above: u32,
    above_len: usize,
    /// Checksums of records up to the compact revision: of all except deletions, and of those that are not superseded by a
    /// record above.
    below: u32,
    below_kept: u32,
    /// The chunk that contains the compact revision. Its records up to that revision are processed last.
    boundary: Option<(ChunkRef, Vec<u8>)>,
}

/// A record of a key in its row.
struct Record<'r> {
    revision: i64,
    tombstone: bool,
    /// Whether it created the key.
    is_new: bool,
    row: (&'r [u8], &'r [u8]),
    /// Hash of the key.
    of: u64,
}

impl<'r> Record<'r> {
    /// `None` if the row is not a valid record.
    fn parse(key: &'r [u8], value: &'r [u8]) -> Option<Self> {
        let (revision, tombstone) = Revision::from_bolt_key(key)?;
        let read = KeyValueRef::decode(value)?;
        let mut of = DefaultHasher::new();
        read.key.hash(&mut of);
        let is_new = !tombstone && read.version == 1;
        Some(Self { revision: revision.main, tombstone, is_new, row: (key, value), of: of.finish() })
    }

    fn append_to(&self, crc: u32) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c_append(crc, self.row.0), self.row.1)
    }
}

/// A set of key hashes with 8 bytes each, and up to twice as much for keys that are added repeatedly.
#[derive(Default)]
struct KeySet {
    all: Vec<u64>,
    sorted: bool,
}

impl KeySet {
    fn insert(&mut self, of: u64) {
        if self.all.len() == self.all.capacity() {
            self.sort();
            if self.all.len() > self.all.capacity() / 2 {
                self.all.reserve_exact(self.all.capacity().max(1 << 10));
            }
        }
        self.all.push(of);
        self.sorted = false;
    }

    fn contains(&mut self, of: u64) -> bool {
        if !self.sorted {
            self.sort();
        }
        self.all.binary_search(&of).is_ok()
    }

    fn sort(&mut self) {
        self.all.sort_unstable();
        self.all.dedup();
        self.sorted = true;
    }
}

/// Computes the `HashKV` of a store directly. Reads it twice.
///
/// # Errors
/// Errors of the source, and invalid records.
pub(crate) fn hash_kv_of(source: &dyn Source, compact: i64) -> io::Result<u32> {
    let mut hash = KvHash::new(compact);
    for take in [KvHash::take_above, KvHash::take_below] {
        source.for_each(b"key", &mut |key, value| {
            let record = Record::parse(key, value)
                .ok_or_else(|| io::Error::other("the store contains an invalid key record"))?;
            take(&mut hash, &record);
            Ok(())
        })?;
    }
    Ok(hash.finish())
}

impl KvHash {
    fn new(compact: i64) -> Self {
        let begun = crc32c::crc32c(b"key");
        Self {
            compact,
            changed: KeySet::default(),
            alive: 0,
            above: 0,
            above_len: 0,
            below: begun,
            below_kept: begun,
            boundary: None,
        }
    }

    fn take(&mut self, chunk: &ChunkRef, rows: Vec<u8>) -> Result<(), Finding> {
        let mut both = [false; 2];
        each_record(chunk, &rows, |record| {
            both[usize::from(record.revision > self.compact)] = true;
            self.take_above(record);
        })?;
        match both {
            [true, true] => self.boundary = Some((*chunk, rows)),
            [true, false] => each_record(chunk, &rows, |record| self.take_below(record))?,
            [false, _] => (),
        }
        Ok(())
    }

    fn take_above(&mut self, record: &Record<'_>) {
        if record.revision > self.compact {
            self.changed.insert(record.of);
            // Only an existing key can be deleted.
            self.alive += i64::from(record.is_new) - i64::from(record.tombstone);
            self.above = record.append_to(self.above);
            self.above_len += record.row.0.len() + record.row.1.len();
        }
    }

    /// Processes a record up to the compact revision. Call this after all records above it.
    fn take_below(&mut self, record: &Record<'_>) {
        if record.revision > self.compact || record.tombstone {
            return;
        }
        self.alive += 1;
        self.below = record.append_to(self.below);
        if !self.changed.contains(record.of) {
            self.below_kept = record.append_to(self.below_kept);
        }
    }

    fn boundary(&mut self) -> Result<(), Finding> {
        match self.boundary.take() {
            Some((chunk, rows)) => each_record(&chunk, &rows, |record| self.take_below(record)),
            None => Ok(()),
        }
    }

    fn finish(&self) -> u32 {
        // If no key exists, etcd does not leave out any records.
        let below = if self.alive > 0 { self.below_kept } else { self.below };
        crc32c::crc32c_combine(below, self.above, self.above_len)
    }
}

fn each_record(chunk: &ChunkRef, rows: &[u8], mut visit: impl FnMut(&Record<'_>)) -> Result<(), Finding> {
    for row in chunk::rows(rows) {
        let record = row.ok().and_then(|(key, value)| Record::parse(key, value));
        let none = || Finding { object: chunk.object(), what: "contains invalid key records".into() };
        visit(&record.ok_or_else(none)?);
    }
    Ok(())
}
