//! The MANIFEST names the files of the store. It is small, checksummed, and replaced as a whole by a rename.

use std::path::Path;

use dolmen_types::Revision;

use crate::Error;
use crate::codec::ByteReader;
use crate::segment::Segment;

const MAGIC: [u8; 8] = *b"DOLMENMF";
/// The latest version. Earlier ones can be read.
const VERSION: u32 = 4;
/// Written while no history is thinned, so that releases which would misread such a history can open the store.
const UNTHINNED: u32 = 3;
const HEADER: usize = 24;
/// Larger than any real MANIFEST: one for a hundred million records takes 13 MB.
pub(crate) const MAX_BYTES: u64 = 1 << 30;

/// A sealed segment in the MANIFEST.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SegmentEntry {
    pub id: u64,
    pub len: u64,
    pub footer_crc: u32,
    pub first: Revision,
    pub last: Revision,
    /// Number of valid records. Any further ones belong to a batch that was never completed.
    pub records: u64,
    /// A bitmap of the records, in order, that were dead when a later record was reclaimed. Without it, a put could look
    /// current after a start because its tombstone is gone. Trailing zero words are omitted.
    pub dead: Vec<u64>,
}

impl SegmentEntry {
    /// The entry for a segment, with the given dead records.
    pub fn of(segment: &Segment, dead: Vec<u64>) -> Self {
        Self {
            id: segment.id,
            len: segment.len(),
            footer_crc: segment.parts.footer.crc,
            first: segment.first(),
            last: segment.last(),
            records: segment.records() as u64,
            dead,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub epoch: u64,
    pub next_id: u64,
    /// Id of the growing file.
    pub active: u64,
    /// The frames up to this number are durable, whatever their headers say.
    pub durable_seq: u64,
    /// See [`crate::Log::history_floor`]; `None` in files before version 3, when stores kept no history.
    pub history_floor: Option<i64>,
    /// See [`crate::Log::thinned_to`]. Only stored if it is above the floor.
    pub thinned_to: i64,
    /// See [`crate::Log::routine_to`]. If it is above the floor, it is stored as equal to `thinned_to`.
    pub routine_to: i64,
    /// Sorted by revision.
    pub segments: Vec<SegmentEntry>,
}

impl Manifest {
    /// The content of the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER + 32 + self.segments.len() * 64);
        out.extend_from_slice(&MAGIC);
        let (mut floor, mut thinned_to) =
            (self.history_floor.unwrap_or(i64::MAX), self.thinned_to.max(self.routine_to));
        let is_thinned = thinned_to > floor.max(0);
        if self.routine_to > floor.max(0) {
            // Older releases cannot detect that routine objects are missing. With the values swapped, they use only the
            // complete part of the history.
            std::mem::swap(&mut floor, &mut thinned_to);
        }
        out.extend_from_slice(&if is_thinned { VERSION } else { UNTHINNED }.to_le_bytes());
        out.resize(HEADER, 0);
        for word in [self.epoch, self.next_id, self.active, self.durable_seq, self.segments.len() as u64] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        out.extend_from_slice(&floor.to_le_bytes());
        if is_thinned {
            out.extend_from_slice(&thinned_to.to_le_bytes());
        }
        for segment in &self.segments {
            out.extend_from_slice(&segment.id.to_le_bytes());
            out.extend_from_slice(&segment.len.to_le_bytes());
            out.extend_from_slice(&segment.footer_crc.to_le_bytes());
            for rev in [segment.first, segment.last] {
                out.extend_from_slice(&rev.main.to_le_bytes());
                out.extend_from_slice(&rev.sub.to_le_bytes());
            }
            out.extend_from_slice(&segment.records.to_le_bytes());
            out.extend_from_slice(&(segment.dead.len() as u32).to_le_bytes());
            for word in &segment.dead {
                out.extend_from_slice(&word.to_le_bytes());
            }
        }
        let body_len = (out.len() - HEADER) as u64;
        out[16..24].copy_from_slice(&body_len.to_le_bytes());
        let crc = crc32c::crc32c(&out[16..]);
        out[12..16].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Parses and validates the content of `file`.
    pub fn decode(file: &Path, bytes: &[u8]) -> Result<Self, Error> {
        if bytes.len() < HEADER {
            return Err(Error::corrupt(file, bytes.len() as u64, "MANIFEST ends inside its header"));
        }
        if bytes[..8] != MAGIC {
            return Err(Error::Foreign { file: file.to_owned(), what: "wrong magic number for a MANIFEST" });
        }
        let mut get = ByteReader::new(bytes, 8);
        let bad = |at: usize| Error::corrupt(file, at as u64, "MANIFEST is malformed");
        let (version, crc) = (get.u32().ok_or_else(|| bad(8))?, get.u32().ok_or_else(|| bad(12))?);
        if !(1..=VERSION).contains(&version) {
            return Err(Error::Version { file: file.to_owned(), found: version, supported: VERSION });
        }
        if crc32c::crc32c(&bytes[16..]) != crc {
            return Err(Error::corrupt(file, 12, "MANIFEST does not match its checksum"));
        }
        let len = get.u64();
        if len != Some((bytes.len() - HEADER) as u64) {
            return Err(bad(16));
        }
        Self::body(&mut get, version).filter(Self::is_consistent).ok_or_else(|| bad(get.at))
    }

    fn body(get: &mut ByteReader<'_>, version: u32) -> Option<Self> {
        let mut out = Self {
            epoch: get.u64()?,
            next_id: get.u64()?,
            active: get.u64()?,
            durable_seq: get.u64()?,
            ..Self::default()
        };
        let segments = get.u64()?;
        if version >= 3 {
            out.history_floor = Some(get.i64()?).filter(|floor| *floor != i64::MAX);
        }
        if version >= 4 {
            out.thinned_to = get.i64()?;
            if let Some(floor) = out.history_floor.as_mut().filter(|floor| **floor > out.thinned_to) {
                std::mem::swap(floor, &mut out.thinned_to);
                out.routine_to = out.thinned_to;
            }
        }
        for _ in 0..segments {
            let (id, len, footer_crc) = (get.u64()?, get.u64()?, get.u32()?);
            let first = Revision::new(get.i64()?, get.i64()?);
            let last = Revision::new(get.i64()?, get.i64()?);
            let records = if version == 1 { u64::MAX } else { get.u64()? };
            let words = get.u32()? as usize;
            let dead = get.bytes(words.checked_mul(8)?)?;
            let dead = dead.as_chunks().0.iter().copied().map(u64::from_le_bytes);
            out.segments.push(SegmentEntry { id, len, footer_crc, first, last, records, dead: dead.collect() });
        }
        (get.left() == 0).then_some(out)
    }

    /// Whether the segments are in order without overlapping, and the active file is not one of them.
    fn is_consistent(&self) -> bool {
        self.segments.iter().all(|segment| segment.first <= segment.last && segment.id != self.active)
            && self.segments.is_sorted_by(|a, b| a.last < b.first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_detects_every_flipped_bit() {
        let segment = |id, main, dead| SegmentEntry {
            id,
            len: 77,
            footer_crc: 5,
            first: Revision::new(main, 0),
            last: Revision::new(main + 5, 2),
            records: 9,
            dead,
        };
        let manifest = Manifest {
            epoch: 3,
            next_id: 9,
            active: 8,
            durable_seq: 77,
            history_floor: Some(12),
            thinned_to: 15,
            routine_to: 0,
            segments: vec![segment(1, 2, vec![]), segment(7, 20, vec![1, u64::MAX])],
        };
        let path = Path::new("MANIFEST");
        let bytes = manifest.encode();
        assert_eq!(Manifest::decode(path, &bytes).unwrap(), manifest);
        let passed = Manifest { history_floor: Some(15), ..manifest.clone() }.encode();
        assert_eq!((bytes[8], passed[8], Manifest::decode(path, &passed).unwrap().thinned_to), (4, 3, 0));
        for cut in 0..bytes.len() {
            assert!(Manifest::decode(path, &bytes[..cut]).is_err());
        }
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Manifest::decode(path, &bad).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn without_routine_objects_the_floor_of_earlier_releases_is_the_complete_part() {
        let manifest = Manifest { history_floor: Some(12), thinned_to: 20, routine_to: 15, ..Manifest::default() };
        let bytes = manifest.encode();
        assert_eq!((bytes[8], bytes[64], bytes[72]), (4, 20, 12));
        assert_eq!(Manifest::decode(Path::new("MANIFEST"), &bytes).unwrap(), Manifest { routine_to: 20, ..manifest });
    }

    #[test]
    fn a_newer_version_is_reported_as_unsupported() {
        let mut bytes = Manifest::default().encode();
        bytes[8] = 5;
        let error = Manifest::decode(Path::new("MANIFEST"), &bytes).unwrap_err();
        assert!(matches!(error, Error::Version { found: 5, supported: 4, .. }));
        assert!(error.to_string().contains("start the version that wrote it"));
    }
}
