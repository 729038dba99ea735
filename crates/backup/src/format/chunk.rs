//! Chunks: consecutive rows of a bbolt bucket, split at points determined by the rows, and their stored form.
//!
//! ```text
//! row      length of the key, length of the value (4 bytes each, little-endian), key, value
//! object   50 2a 4d 18, 20 00 00 00      a skippable frame of zstd with a length of 32 bytes:
//!          SHA-256 of everything after it
//!          the rows, compressed with zstd
//! ```
//!
//! So `zstdcat` can show the content of an object, and any changed bit is detected.

use std::io::{self, Read};

use bytes::Bytes;
use dolmen_bolt::Sha256;
use dolmen_types::hex;
use serde::{Deserialize, Serialize};

/// Average size of a chunk in bytes of rows. Small enough that a change costs little, and large enough that a repository of
/// some gigabytes has thousands of objects instead of millions.
const AVERAGE_CHUNK_BYTES: u64 = 512 << 10;
/// A chunk ends at the latest with the row that makes it reach this size.
const MAX_CHUNK_BYTES: usize = 4 << 20;
/// Maximum size of a chunk that is read: a value has at most 2 GiB.
pub(crate) const MAX_LEN: u64 = 3 << 30;
const LEVEL: i32 = 3;
const HEAD: [u8; 8] = [0x50, 0x2a, 0x4d, 0x18, 32, 0, 0, 0];
const HEAD_LEN: usize = 40;

/// SHA-256 of a chunk's rows, which is its name. The name of an encrypted chunk also depends on the recipients (`encrypt.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Name([u8; 32]);

impl Name {
    pub(crate) fn of(rows: &[u8]) -> Self {
        Self(Sha256::digest(rows))
    }

    pub(crate) fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    pub(crate) fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Parses 64 lower-case hexadecimal digits.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text.len() != 64 || !text.bytes().all(|c| matches!(c, b'0'..=b'9' | b'a'..=b'f')) {
            return None;
        }
        let mut bytes = [0; 32];
        for (at, byte) in bytes.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).ok()?;
        }
        Some(Self(bytes))
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.to_string()
    }
}

impl TryFrom<String> for Name {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("not a SHA-256 in hexadecimal")
    }
}

/// Appends a row.
pub(crate) fn put_row(rows: &mut Vec<u8>, key: &[u8], value: &[u8]) -> io::Result<()> {
    let len = |bytes: &[u8]| {
        u32::try_from(bytes.len()).map_err(|_| io::Error::other("cannot back up a key or value of 4 GiB or more"))
    };
    rows.extend_from_slice(&len(key)?.to_le_bytes());
    rows.extend_from_slice(&len(value)?.to_le_bytes());
    rows.extend_from_slice(key);
    rows.extend_from_slice(value);
    Ok(())
}

/// Appends a row, and returns whether the chunk ends after it. This only depends on the row, so that equal rows form equal
/// chunks again soon after any difference.
pub(crate) fn push(rows: &mut Vec<u8>, key: &[u8], value: &[u8]) -> io::Result<bool> {
    put_row(rows, key, value)?;
    // Keys are consecutive; the multiplication distributes their checksums evenly.
    let spread = u64::from(crc32c::crc32c(key)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    let row = (8 + key.len() + value.len()) as u64;
    Ok(spread * AVERAGE_CHUNK_BYTES < row.min(AVERAGE_CHUNK_BYTES) << 32 || rows.len() >= MAX_CHUNK_BYTES)
}

/// The rows of a chunk as pairs of key and value.
///
/// # Errors
/// The bytes are not valid rows.
pub(crate) fn rows(mut rest: &[u8]) -> impl Iterator<Item = Result<(&[u8], &[u8]), NotRows>> {
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let row = split_row(rest);
        rest = row.map_or(&[], |(_, _, rest)| rest);
        Some(row.map(|(key, value, _)| (key, value)).ok_or(NotRows))
    })
}

#[derive(Debug, thiserror::Error)]
#[error("contains a truncated row")]
pub(crate) struct NotRows;

fn split_row(bytes: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (key_len, rest) = bytes.split_first_chunk()?;
    let (value_len, rest) = rest.split_first_chunk()?;
    let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*key_len) as usize)?;
    let (value, rest) = rest.split_at_checked(u32::from_le_bytes(*value_len) as usize)?;
    Some((key, value, rest))
}

/// Converts the rows of a chunk to its stored form.
pub(crate) fn seal(rows: &[u8]) -> io::Result<Bytes> {
    let packed = zstd::bulk::compress(rows, LEVEL)?;
    let mut object = Vec::with_capacity(HEAD_LEN + packed.len());
    object.extend_from_slice(&HEAD);
    object.extend_from_slice(&Sha256::digest(&packed));
    object.extend_from_slice(&packed);
    Ok(object.into())
}

/// Returns the rows of a stored chunk, which must have a length of `len` bytes and this name. `None` if the name has already
/// been verified.
///
/// # Errors
/// Describes the problem.
pub(crate) fn open(object: &[u8], name: Option<Name>, len: u64) -> Result<Vec<u8>, String> {
    if len > MAX_LEN {
        return Err(format!("has a declared size of {len} bytes, above the limit for a chunk"));
    }
    let rows = unseal(object, len)?;
    if rows.len() as u64 != len || name.is_some_and(|name| Name::of(&rows) != name) {
        return Err("is another chunk: its content does not match its name".into());
    }
    Ok(rows)
}

/// Returns the rows of a stored object, up to `limit` bytes. Verifies that the object is unchanged, but not which one it is.
///
/// # Errors
/// Describes the problem.
pub(crate) fn unseal(object: &[u8], limit: u64) -> Result<Vec<u8>, String> {
    if object.len() < HEAD_LEN {
        return Err(format!("has {} bytes, too few for a chunk header", object.len()));
    }
    let (head, packed) = object.split_at(HEAD_LEN);
    if head[..8] != HEAD {
        return Err("has an invalid chunk header".into());
    }
    if head[8..] != Sha256::digest(packed) {
        return Err(format!("its {} bytes are not those that were written: their SHA-256 differs", object.len()));
    }
    // A frame of the usual size is decompressed directly into its buffer, which saves copying it from the decoder's window.
    if let Ok(Some(len)) = zstd::zstd_safe::get_frame_content_size(packed)
        && len <= limit.min(2 * MAX_CHUNK_BYTES as u64)
        && let Ok(rows) = zstd::bulk::decompress(packed, len as usize)
    {
        return Ok(rows);
    }
    // The buffer grows with the actual data, so memory use is limited whatever size the object claims.
    let mut rows = Vec::new();
    let unpacked = zstd::stream::read::Decoder::with_buffer(packed)
        .and_then(|decoder| decoder.take(limit + 1).read_to_end(&mut rows));
    unpacked.map_err(|error| format!("cannot be decompressed: {error}"))?;
    if rows.len() as u64 > limit { Err(format!("holds more than {limit} bytes")) } else { Ok(rows) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Vec<u8> {
        let mut chunk = Vec::new();
        for n in 0..100u32 {
            push(&mut chunk, &n.to_be_bytes(), b"value").expect("a row");
        }
        chunk
    }

    #[test]
    fn a_chunk_round_trips() {
        let chunk = sample();
        let (object, name) = (seal(&chunk).expect("sealed"), Name::of(&chunk));
        assert_eq!(open(&object, Some(name), chunk.len() as u64).expect("whole"), chunk);
        let keys: Vec<u32> =
            rows(&chunk).map(|row| u32::from_be_bytes(row.expect("a row").0.try_into().expect("4 bytes"))).collect();
        assert_eq!(keys, (0..100).collect::<Vec<_>>());
        assert_eq!(Name::parse(&name.to_string()), Some(name));
        assert_eq!(zstd::stream::decode_all(&object[..]).expect("zstdcat reads it"), chunk);
    }

    #[test]
    fn every_changed_bit_and_every_cut_is_found() {
        let chunk = sample();
        let (object, name, len) = (seal(&chunk).expect("sealed"), Some(Name::of(&chunk)), chunk.len() as u64);
        for bit in 0..object.len() * 8 {
            let mut bad = object.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(open(&bad, name, len).is_err(), "bit {bit}");
        }
        for cut in 0..object.len() {
            assert!(open(&object[..cut], name, len).is_err(), "cut at {cut}");
        }
        let other = seal(&chunk[..chunk.len() / 2]).expect("sealed");
        assert!(open(&other, name, len).expect_err("another chunk").contains("another chunk"));
        assert!(open(&object, name, len - 1).is_err());
    }

    #[test]
    fn a_decompression_bomb_is_limited_to_the_declared_size() {
        let zeroes = vec![0; 32 << 20];
        let object = seal(&zeroes).expect("sealed");
        assert!(object.len() < 10_000);
        assert!(open(&object, Some(Name::of(&zeroes)), 1000).is_err());
    }

    #[test]
    fn truncated_rows_are_rejected() {
        let chunk = sample();
        assert!(rows(&chunk[..chunk.len() - 1]).any(|row| row.is_err()));
        assert!(rows(&[1, 2, 3]).any(|row| row.is_err()));
        assert!(rows(&[0xff; 12]).any(|row| row.is_err()));
    }

    #[test]
    fn chunk_boundaries_realign_after_a_difference() {
        let cut = |skipped: u64| {
            let (mut chunk, mut names) = (Vec::new(), Vec::new());
            for revision in (2..60_000u64).filter(|revision| *revision != skipped) {
                let mut key = revision.to_be_bytes().to_vec();
                key.extend_from_slice(b"_\0\0\0\0\0\0\0\0");
                if push(&mut chunk, &key, &[revision as u8; 1000]).expect("a row") {
                    names.push(Name::of(&std::mem::take(&mut chunk)));
                }
            }
            names
        };
        let all = cut(0);
        assert!((60..240).contains(&all.len()), "{} chunks of 60 MB", all.len());
        let without_one = cut(30_000);
        let changed = all.iter().filter(|name| !without_one.contains(name)).count();
        assert!((1..=2).contains(&changed), "{changed} chunks differ by one row");
    }
}
