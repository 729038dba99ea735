//! Computes `HashKV` from a file: the hash that members of a cluster compare, without a server.
//!
//! It is a CRC-32C over bucket `key` up to a revision R. Above the compact revision C, all records are included. Up to
//! C, only those are included that a finished compaction would have kept, whether or not it has finished: the newest
//! record of each key that exists at R, if that record is not above C. (If no key exists at R, etcd includes everything
//! that remains up to C, which is the newest record of each key as of C.)
//!
//! So a first pass determines which records up to C are superseded, using one bit per record and a [`KeyTable`] of the
//! existing keys. A second pass computes the hash.

use std::fs::File;

use dolmen_bolt::{BoltReader, Error, ReadAt, TRAILER_LEN, has_trailer};
use dolmen_cli::golang;
use dolmen_mvcc::KeyValueRef;

use crate::files::{Body, ReadAhead};
use crate::keys::KeyTable;
use crate::status::Revision;

/// The result of `hashkv`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// The CRC-32C.
    pub hash: u32,
    /// The revision up to which it was computed.
    pub hash_revision: i64,
    /// The compact revision; -1 when the database was never compacted.
    pub compact_revision: i64,
}

/// A bit set, with one bit per record up to the compact revision.
#[derive(Clone, Default)]
struct Bits(Vec<u64>);

impl Bits {
    fn set(&mut self, at: u64, to: bool) {
        let word = (at / 64) as usize;
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }
        let bit = 1 << (at % 64);
        if to {
            self.0[word] |= bit;
        } else {
            self.0[word] &= !bit;
        }
    }

    fn get(&self, at: u64) -> bool {
        self.0.get((at / 64) as usize).is_some_and(|word| word >> (at % 64) & 1 == 1)
    }
}

/// Processes a record of bucket `key`: its revision, its key in the bucket, and the value.
type Visit<'v> = dyn FnMut(Revision, &[u8], &[u8]) -> Result<(), Stop> + 'v;

/// Why a pass ended early.
enum Stop {
    File(Error),
    Record(String),
    /// All required records have been processed.
    Done,
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::File(error)
    }
}

fn finish(outcome: Result<(), Stop>) -> Result<(), String> {
    match outcome {
        Ok(()) | Err(Stop::Done) => Ok(()),
        Err(Stop::File(error)) => Err(error.to_string()),
        Err(Stop::Record(text)) => Err(format!("bucket \"key\": {text}")),
    }
}

/// Computes the hash up to revision `asked`; 0 means the last one.
///
/// # Errors
/// etcd's texts for a revision that is compacted or does not exist yet; otherwise a description of the fault in the
/// file.
pub fn hash_kv(file: &File, asked: i64) -> Result<HashKv, String> {
    let len = file.byte_len().map_err(|error| golang::io_text(&error))?;
    let body = Body { file, len: if has_trailer(len) { len - TRAILER_LEN } else { len } };
    let reader = BoltReader::open(ReadAhead::new(body)).map_err(|error| match error {
        Error::NoMeta { first, second } => format!("invalid database (page 0: {first}; page 1: {second})"),
        other => other.to_string(),
    })?;
    let text = |error: Error| error.to_string();
    let meta = reader.bucket(b"meta").map_err(text)?;
    let number = |name: &[u8]| -> Result<Option<i64>, String> {
        let Some(meta) = &meta else { return Ok(None) };
        match meta.get(name).map_err(text)? {
            None => Ok(None),
            Some(bytes) => Revision::parse(&bytes).map(|revision| Some(revision.main)),
        }
    };
    let finished = number(b"finishedCompactRev")?.unwrap_or(-1);
    // A compaction that has begun counts, because a server resumes it when it starts.
    let scheduled = number(b"scheduledCompactRev")?.unwrap_or(0);
    let compact = if scheduled > 0 { finished.max(scheduled) } else { finished };

    let bucket = reader.bucket(b"key").map_err(text)?;
    let walk = |visit: &mut Visit<'_>| match &bucket {
        None => Ok(()),
        Some(bucket) => finish(bucket.visit(|key, value| {
            let revision = Revision::parse(key).map_err(Stop::Record)?;
            visit(revision, key, value)
        })),
    };
    let mut last = 1;
    if asked <= 0 || asked > compact {
        walk(&mut |revision, _, _| {
            last = revision.main;
            Ok(())
        })?;
    }
    let current = last.max(compact);
    if asked > 0 && asked < compact {
        return Err("mvcc: required revision has been compacted".into());
    }
    if asked > current {
        return Err("mvcc: required revision is a future revision".into());
    }
    let revision = if asked == 0 { current } else { asked };
    let kept = if compact >= 0 { kept(&walk, revision, compact)? } else { Bits::default() };

    let mut crc = crc32c::crc32c(b"key");
    let mut at = 0;
    walk(&mut |found, key, value| {
        if found.main > revision {
            return Err(Stop::Done);
        }
        let counts = if found.main > compact { true } else { kept.get(at) };
        at += 1;
        if counts {
            crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, key), value);
        }
        Ok(())
    })?;
    Ok(HashKv { hash: crc, hash_revision: revision, compact_revision: compact })
}

/// Determines by position which records up to `compact` are included at `revision`.
fn kept(walk: &dyn Fn(&mut Visit<'_>) -> Result<(), String>, revision: i64, compact: i64) -> Result<Bits, String> {
    /// Position of a record above the compact revision, which needs no bit.
    const ABOVE: u64 = u64::MAX;
    let mut alive = KeyTable::<u64>::new();
    let mut bits = Bits::default();
    let mut at_compact = None;
    let mut at = 0;
    walk(&mut |found, _, value| {
        if found.main > revision {
            return Err(Stop::Done);
        }
        let up_to = found.main <= compact;
        if !up_to && at_compact.is_none() {
            at_compact = Some(bits.clone());
        }
        let kv = KeyValueRef::decode(value)
            .ok_or_else(|| Stop::Record(format!("revision {} holds no KeyValue", found.main)))?;
        let place = if up_to { at } else { ABOVE };
        let before = if found.tombstone { alive.remove(kv.key) } else { alive.insert(kv.key, place) };
        if let Some(before) = before.filter(|before| *before != ABOVE) {
            bits.set(before, false);
        }
        if up_to && !found.tombstone {
            bits.set(at, true);
        }
        at += 1;
        Ok(())
    })?;
    Ok(if alive.is_empty() { at_compact.unwrap_or(bits) } else { bits })
}
