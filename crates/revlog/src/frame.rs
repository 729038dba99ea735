//! Frames: a batch, a part of one, or a checkpoint, as stored in the active file. The byte layout is in
//! `docs/internals/formats/store.md`.

use std::path::Path;

use bytes::Bytes;
use dolmen_types::varint::{put_varint, varint_len};
use dolmen_types::{Index, NEVER_COMPACTED, Term};

use crate::Error;
use crate::codec::ByteReader;
use crate::record::{Head, NewRecord, Slot, put_record};
use crate::tables::{Table, TableOp, Tables};

pub(crate) const HEADER: usize = 104;
const MAGIC: [u8; 4] = *b"DLF2";
/// Header size of version 1, which is only read.
const HEADER_1: usize = 80;
const MAGIC_1: [u8; 4] = *b"DLF1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Batch = 1,
    /// All tables as of the end of the previous segment. The first frame of every file.
    Checkpoint = 2,
    /// Records of a batch that continues in the next frame. They only count together with its last frame, a [`Kind::Batch`].
    Part = 3,
}

/// The fields of a frame's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub kind: Kind,
    /// Sequence number of the frame; consecutive within a file.
    pub seq: u64,
    /// Number of times the store has been opened, so that bytes from an earlier process cannot be taken for a
    /// continuation of a later one.
    pub epoch: u64,
    pub index: Index,
    pub term: Term,
    /// The compact revision after this frame; stored as -1 if there is none.
    pub compact: Option<i64>,
    /// The last frame that was durable when this one was created. If a frame up to there is broken, it was damaged, not
    /// torn.
    pub durable_seq: u64,
    /// Main revision of the first record of the batch that was unfinished when this frame was created, whose parts may be in
    /// earlier files; 0 if there was none.
    pub begun: i64,
}

/// An encoded frame, and the slots of its records.
pub(crate) struct Encoded {
    pub bytes: Bytes,
    pub slots: Vec<Slot>,
}

/// Encodes a frame that will be stored at `offset` of its file.
pub(crate) fn encode(stamp: &Stamp, records: &[NewRecord], tables: &[TableOp], offset: u32) -> Encoded {
    let room: usize = records.iter().map(|record| record.payload.len() + record.key.len() + 72).sum();
    let mut out = Vec::with_capacity(HEADER + room + tables.len() * 64);
    out.resize(HEADER, 0);
    let slots = records.iter().map(|record| put_record(&mut out, record, offset)).collect();
    for op in tables {
        put_change(&mut out, op.table, &op.key, op.value.as_ref());
    }
    Encoded { bytes: finish(out, stamp, records.len(), tables.len()), slots }
}

/// Encodes the first frame of a file.
pub(crate) fn checkpoint(stamp: &Stamp, tables: &Tables) -> Bytes {
    let mut out = Vec::with_capacity(checkpoint_bytes(tables) as usize);
    out.resize(HEADER, 0);
    let mut rows = 0;
    for (table, key, value) in tables.all() {
        put_change(&mut out, table, key, Some(value));
        rows += 1;
    }
    assert_eq!(out.len() as u64, checkpoint_bytes(tables), "the offsets of the next frames rely on this size");
    finish(out, stamp, 0, rows)
}

/// The size of a [`checkpoint`], without encoding it.
pub(crate) fn checkpoint_bytes(tables: &Tables) -> u64 {
    HEADER as u64 + tables.bytes()
}

/// The size of the table change that sets a row.
pub(crate) fn row_bytes(key: &[u8], value: &[u8]) -> u64 {
    let with_length = |bytes: &[u8]| varint_len(bytes.len() as u64) + bytes.len();
    (2 + with_length(key) + with_length(value)) as u64
}

fn put_change(out: &mut Vec<u8>, table: Table, key: &[u8], value: Option<&Bytes>) {
    out.push(table as u8);
    out.push(u8::from(value.is_some()));
    put_varint(out, key.len() as u64);
    out.extend_from_slice(key);
    if let Some(value) = value {
        put_varint(out, value.len() as u64);
        out.extend_from_slice(value);
    }
}

/// Fills in the header at the start of `out`, for a body with these numbers of records and table changes.
fn finish(mut out: Vec<u8>, stamp: &Stamp, records: usize, changes: usize) -> Bytes {
    let body_len = u32::try_from(out.len() - HEADER).expect("an apply run and the tables are far below 4 GiB");
    let body_crc = crc32c::crc32c(&out[HEADER..]);
    let header = &mut out[..HEADER];
    header[..4].copy_from_slice(&MAGIC);
    header[8..12].copy_from_slice(&body_len.to_le_bytes());
    header[12] = stamp.kind as u8;
    header[16..24].copy_from_slice(&stamp.seq.to_le_bytes());
    header[24..32].copy_from_slice(&stamp.epoch.to_le_bytes());
    header[32..40].copy_from_slice(&stamp.index.get().to_le_bytes());
    header[40..48].copy_from_slice(&stamp.term.get().to_le_bytes());
    header[48..56].copy_from_slice(&stamp.compact.unwrap_or(NEVER_COMPACTED).to_le_bytes());
    header[56..64].copy_from_slice(&stamp.durable_seq.to_le_bytes());
    header[64..68].copy_from_slice(&(records as u32).to_le_bytes());
    header[68..72].copy_from_slice(&(changes as u32).to_le_bytes());
    header[72..76].copy_from_slice(&body_crc.to_le_bytes());
    // The least and greatest time of the records, at 80 and 88, are not used yet.
    header[96..104].copy_from_slice(&stamp.begun.to_le_bytes());
    let header_crc = crc32c::crc32c(&header[8..]);
    header[4..8].copy_from_slice(&header_crc.to_le_bytes());
    out.into()
}

/// A header whose own checksum matches.
#[derive(Clone, Copy)]
pub(crate) struct Header {
    pub stamp: Stamp,
    /// Size of the header itself.
    size: usize,
    pub body_len: usize,
    records: u32,
    tables: u32,
    body_crc: u32,
}

impl Header {
    /// Parses the header at offset `at`; `None` if there is no valid one.
    pub fn parse(bytes: &[u8], at: usize) -> Option<Self> {
        let magic = bytes.get(at..at.checked_add(4)?)?;
        let size = if magic == MAGIC {
            HEADER
        } else if magic == MAGIC_1 {
            HEADER_1
        } else {
            return None;
        };
        let bytes = bytes.get(at..at.checked_add(size)?)?;
        let mut get = ByteReader::new(bytes, 4);
        if get.u32()? != crc32c::crc32c(&bytes[8..]) {
            return None;
        }
        let body_len = get.u32()? as usize;
        let kind = match get.u32()? {
            1 => Kind::Batch,
            2 => Kind::Checkpoint,
            3 if size == HEADER => Kind::Part,
            _ => return None,
        };
        let mut stamp = Stamp {
            kind,
            seq: get.u64()?,
            epoch: get.u64()?,
            index: Index::new(get.u64()?),
            term: Term::new(get.u64()?),
            compact: Some(get.i64()?).filter(|compact| *compact >= 0),
            durable_seq: get.u64()?,
            begun: 0,
        };
        let (records, tables, body_crc) = (get.u32()?, get.u32()?, get.u32()?);
        if size == HEADER {
            stamp.begun = ByteReader::new(bytes, 96).i64()?;
        }
        Some(Self { stamp, size, body_len, records, tables, body_crc })
    }

    /// Size of the whole frame.
    pub fn total(&self) -> usize {
        self.size.saturating_add(self.body_len)
    }

    /// The body after the header at `at`, if it is complete and its checksum matches.
    pub fn body(&self, bytes: &Bytes, at: usize) -> Option<Bytes> {
        let start = at + self.size;
        let end = start.checked_add(self.body_len)?;
        let body = bytes.get(start..end)?;
        (crc32c::crc32c(body) == self.body_crc).then(|| bytes.slice(start..end))
    }

    /// Decodes the body: returns the slots of its records, and applies its table changes to `tables`.
    ///
    /// # Errors
    /// `Corrupt` if the body is invalid although its checksum matches.
    pub fn replay(&self, file: &Path, at: usize, body: &Bytes, tables: &mut Tables) -> Result<Vec<Slot>, Error> {
        let base = at + self.size;
        let broken = |at: usize| Error::corrupt(file, (base + at) as u64, "a frame's content is malformed");
        let mut at = 0;
        let mut slots = Vec::with_capacity((self.records as usize).min(body.len()));
        for _ in 0..self.records {
            let head = Head::parse(&body[at..]).ok_or_else(|| broken(at))?;
            let offset = u32::try_from(base + at).map_err(|_| broken(at))?;
            slots.push(head.slot(offset));
            at += head.total();
        }
        let mut get = ByteReader::new(body, at);
        for _ in 0..self.tables {
            let at = get.at;
            let op = table_op(body, &mut get).ok_or_else(|| broken(at))?;
            tables.apply(op);
        }
        if get.left() != 0 {
            return Err(broken(get.at));
        }
        Ok(slots)
    }
}

fn table_op(body: &Bytes, get: &mut ByteReader<'_>) -> Option<TableOp> {
    let table = Table::from_number(get.u8()?)?;
    let present = get.u8()?;
    let key = copied(body, get)?;
    let value = match present {
        0 => None,
        1 => Some(copied(body, get)?),
        _ => return None,
    };
    Some(TableOp { table, key, value })
}

/// Copies the bytes instead of slicing them, so that a table row does not keep a whole segment in memory.
fn copied(_body: &Bytes, get: &mut ByteReader<'_>) -> Option<Bytes> {
    let len = usize::try_from(get.varint()?).ok()?;
    get.bytes(len).map(Bytes::copy_from_slice)
}

/// Whether the bytes after a broken frame prove that it was damaged after it was durable, which a later intact header does
/// if it says so. `at`: where the search begins; after the broken frame if its header is valid, otherwise directly after its
/// start.
pub(crate) fn claimed_durable(bytes: &[u8], mut at: usize, seq: u64, epochs: std::ops::RangeInclusive<u64>) -> bool {
    while at + HEADER_1 <= bytes.len() {
        let Some(found) = bytes[at..].iter().position(|byte| *byte == MAGIC[0]) else { return false };
        at += found;
        if let Some(header) = Header::parse(bytes, at)
            && header.stamp.durable_seq >= seq
            && header.stamp.seq > seq
            && epochs.contains(&header.stamp.epoch)
        {
            return true;
        }
        at += 1;
    }
    false
}
