//! The encoding of one record: a frame header of 8 bytes, the protobuf message `walpb.Record`, and zeroes up to a
//! multiple of 8.
//!
//! ```text
//! u64 LE: length in the low 56 bits; top byte 0x80 | padding when there is padding
//!   1  varint   type          1 metadata, 2 entry, 3 hard state, 4 crc, 5 snapshot
//!   2  varint   crc           CRC-32C over the data of every record so far, this one included
//!   3  bytes    data          the message itself; none in a crc record
//!   7002 varint synced        below this offset the segment was durable when the record was written
//!   7001 fixed32 check        CRC-32C over segment sequence, offset, and the frame from its first byte to here
//! ```
//!
//! etcd skips the fields it does not know. The check makes a record verifiable on its own: it covers length, type and
//! position, so the record can be told from random data without the preceding chain of checksums.

use dolmen_proto::fields::{Fields, Value};
use dolmen_proto::raftpb::{Entry, HardState};
use dolmen_proto::walpb::Snapshot;
use dolmen_types::varint::{put_varint, varint_len};
use dolmen_types::{LogPosition, MemberId};
use prost::Message;

use crate::Metadata;

/// The type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    Metadata = 1,
    Entry = 2,
    State = 3,
    /// First record of every segment; continues the chain of checksums from the previous one.
    Crc = 4,
    Snapshot = 5,
}

impl RecordKind {
    fn from_number(number: u64) -> Option<Self> {
        Some(match number {
            1 => Self::Metadata,
            2 => Self::Entry,
            3 => Self::State,
            4 => Self::Crc,
            5 => Self::Snapshot,
            _ => return None,
        })
    }
}

/// For writing zeros, and for comparing whole segments a block at a time, which is quick even without optimization.
pub(crate) static ZEROS: [u8; 16 << 10] = [0; 16 << 10];

pub(crate) const FRAME: usize = 8;
const SYNCED_FIELD: u64 = 7002;
const CHECK_FIELD: u64 = 7001;
const SYNCED_TAG: [u8; 3] = tag(SYNCED_FIELD, 0);
const CHECK_TAG: [u8; 3] = tag(CHECK_FIELD, 5);
/// Length of the check's tag and value, which end the record.
const CHECK_LEN: usize = 7;

const fn tag(field: u64, wire: u64) -> [u8; 3] {
    let key = field << 3 | wire;
    [(key & 0x7f | 0x80) as u8, (key >> 7 & 0x7f | 0x80) as u8, (key >> 14) as u8]
}

/// Encodes consecutive records into a buffer that is written in one call.
pub(crate) struct Encoder {
    pub buffer: Vec<u8>,
    /// Offset of the buffer in the segment.
    base: u64,
    seq: u64,
    synced: u64,
    /// The chain of checksums after the last record.
    pub chain: u32,
}

/// A buffer that grew beyond this for one large batch is freed.
const KEEP_CAPACITY: usize = 8 << 20;

impl Encoder {
    /// Continues the chain of checksums from `chain`.
    pub fn new(chain: u32) -> Self {
        Self { buffer: Vec::with_capacity(64 << 10), base: 0, seq: 0, synced: 0, chain }
    }

    /// Clears the buffer; the next records are for offset `base` of segment `seq`, which is durable below `synced`.
    pub fn begin(&mut self, seq: u64, base: u64, synced: u64) {
        self.buffer.clear();
        self.buffer.shrink_to(KEEP_CAPACITY);
        (self.seq, self.base, self.synced) = (seq, base, synced);
    }

    /// Appends a crc record, which carries the chain of checksums.
    pub fn crc(&mut self) {
        self.record(RecordKind::Crc, &[], &[]);
    }

    /// Appends an encoded `etcdserverpb.Metadata`.
    pub fn metadata(&mut self, bytes: &[u8]) {
        self.record(RecordKind::Metadata, bytes, &[]);
    }

    /// Appends an entry.
    pub fn entry(&mut self, entry: &Entry) {
        let mut head = StackMessage::default();
        if entry.r#type != 0 {
            head.field(1, i64::from(entry.r#type) as u64);
        }
        head.field(2, entry.term);
        head.field(3, entry.index);
        if !entry.data.is_empty() {
            head.varint(4 << 3 | 2);
            head.varint(entry.data.len() as u64);
        }
        self.record(RecordKind::Entry, head.as_slice(), &entry.data);
    }

    /// Appends a hard state.
    pub fn hard_state(&mut self, state: &HardState) {
        let mut head = StackMessage::default();
        head.field(1, state.term);
        head.field(2, state.vote);
        head.field(3, state.commit);
        self.record(RecordKind::State, head.as_slice(), &[]);
    }

    /// Appends a snapshot record.
    pub fn snapshot(&mut self, snapshot: &Snapshot) {
        let mut head = StackMessage::default();
        // etcd requires index and term to be present even when 0.
        head.field(1, snapshot.index);
        head.field(2, snapshot.term);
        let conf_state = snapshot.conf_state.as_ref().map(Message::encode_to_vec);
        if let Some(conf_state) = &conf_state {
            head.varint(3 << 3 | 2);
            head.varint(conf_state.len() as u64);
        }
        self.record(RecordKind::Snapshot, head.as_slice(), conf_state.as_deref().unwrap_or_default());
    }

    /// Appends one record whose data is `head` followed by `body`.
    fn record(&mut self, kind: RecordKind, head: &[u8], body: &[u8]) {
        let data_len = head.len() + body.len();
        self.chain = crc32c::crc32c_append(crc32c::crc32c_append(self.chain, head), body);
        let mut len = 3 + varint_len(self.chain.into()) + SYNCED_TAG.len() + varint_len(self.synced) + CHECK_LEN;
        if data_len > 0 {
            len += 1 + varint_len(data_len as u64) + data_len;
        }
        let pad = len.wrapping_neg() % 8;
        let start = self.buffer.len();
        let offset = self.base + start as u64;
        let buffer = &mut self.buffer;
        buffer.reserve(FRAME + len + pad);
        buffer.extend_from_slice(&frame_header(len as u64, pad as u64).to_le_bytes());
        buffer.extend_from_slice(&[1 << 3, kind as u8, 2 << 3]);
        put_varint(buffer, self.chain.into());
        if data_len > 0 {
            buffer.push(3 << 3 | 2);
            put_varint(buffer, data_len as u64);
            buffer.extend_from_slice(head);
            buffer.extend_from_slice(body);
        }
        buffer.extend_from_slice(&SYNCED_TAG);
        put_varint(buffer, self.synced);
        let check = check(self.seq, offset, &buffer[start..]);
        buffer.extend_from_slice(&CHECK_TAG);
        buffer.extend_from_slice(&check.to_le_bytes());
        buffer.extend_from_slice(&[0; 8][..pad]);
        debug_assert_eq!(buffer.len() - start, FRAME + len + pad);
    }
}

fn frame_header(len: u64, pad: u64) -> u64 {
    if pad == 0 { len } else { len | (0x80 | pad) << 56 }
}

fn check(seq: u64, offset: u64, frame: &[u8]) -> u32 {
    let mut place = [0; 16];
    place[..8].copy_from_slice(&seq.to_le_bytes());
    place[8..].copy_from_slice(&offset.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c(&place), frame)
}

/// One record that is valid on its own; the caller checks the chain of checksums.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'a> {
    pub kind: RecordKind,
    pub crc: u32,
    pub data: &'a [u8],
    /// Set for records written by this crate, whose check matched. `None`: only the chain of checksums covers the
    /// record.
    pub synced: Option<u64>,
    /// Whether it has exactly the fields that etcd writes.
    pub foreign: bool,
    /// Number of bytes up to the next frame.
    pub frame_len: u64,
}

/// Why there is no valid record at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InvalidRecord {
    /// The file ends.
    End,
    /// The frame header is 0: allocated, but not written.
    Zero,
    /// Fewer bytes than a frame header remain.
    Short,
    /// The frame claims more bytes than the file has.
    Overlong,
    /// The padding does not match the length.
    Padding,
    /// Not a `walpb.Record`.
    Malformed,
    /// The frame does not match its own check.
    Check,
    /// A type that no version of etcd writes.
    UnknownKind,
    /// The chain of checksums is broken.
    Chain,
}

impl InvalidRecord {
    /// A description for errors: `a record does not match its checksum`.
    pub fn what(self) -> &'static str {
        match self {
            Self::End => "the file ends",
            Self::Zero => "the record length is zero",
            Self::Short => "a record header is cut short",
            Self::Overlong => "a record is longer than the rest of the file",
            Self::Padding => "a record header is malformed",
            Self::Malformed => "a record does not parse",
            Self::Check => "a record does not match its checksum",
            Self::UnknownKind => "a record has an unknown type",
            Self::Chain => "a record breaks the chain of checksums",
        }
    }
}

/// Decodes the record at `offset` of segment `seq`, whose content is `segment`.
pub(crate) fn decode(segment: &[u8], seq: u64, offset: u64) -> Result<Record<'_>, InvalidRecord> {
    let rest = usize::try_from(offset).ok().and_then(|start| segment.get(start..)).ok_or(InvalidRecord::End)?;
    decode_first(rest, seq, offset)
}

/// Like [`decode`], with only the content from `offset` on.
pub(crate) fn decode_first(rest: &[u8], seq: u64, offset: u64) -> Result<Record<'_>, InvalidRecord> {
    let Some((header, body)) = rest.split_first_chunk::<FRAME>() else {
        return Err(if rest.iter().all(|byte| *byte == 0) { InvalidRecord::End } else { InvalidRecord::Short });
    };
    let (len, pad) = frame_size(u64::from_le_bytes(*header))?;
    let Some(record) = body.get(..len) else { return Err(InvalidRecord::Overlong) };
    let Some(padding) = body.get(len..len + pad) else { return Err(InvalidRecord::Overlong) };
    if padding.iter().any(|byte| *byte != 0) {
        return Err(InvalidRecord::Padding);
    }
    let fields = RecordFields::parse(record).ok_or(InvalidRecord::Malformed)?;
    match (fields.synced, fields.check) {
        (None, None) => {}
        (Some(_), Some(value)) => {
            // The check must be the last field; otherwise the sum below covers other bytes and does not match.
            let covered = &rest[..(FRAME + len).saturating_sub(CHECK_LEN)];
            if value != check(seq, offset, covered) {
                return Err(InvalidRecord::Check);
            }
        }
        _ => return Err(InvalidRecord::Check),
    }
    let kind = RecordKind::from_number(fields.kind).ok_or(InvalidRecord::UnknownKind)?;
    let frame_len = (FRAME + len + pad) as u64;
    let foreign = fields.synced.is_none() && !fields.others;
    Ok(Record { kind, crc: fields.crc, data: fields.data, synced: fields.synced, foreign, frame_len })
}

/// Length and padding from a frame header.
fn frame_size(header: u64) -> Result<(usize, usize), InvalidRecord> {
    if header == 0 {
        return Err(InvalidRecord::Zero);
    }
    let len = header & (u64::MAX >> 8);
    let pad = match header >> 56 {
        0 => 0,
        top @ 0x81..=0x87 => top & 7,
        _ => return Err(InvalidRecord::Padding),
    };
    if !(len + pad).is_multiple_of(8) {
        return Err(InvalidRecord::Padding);
    }
    Ok((usize::try_from(len).map_err(|_| InvalidRecord::Overlong)?, pad as usize))
}

/// Whether the frame at `offset` looks like one of etcd's.
pub(crate) fn looks_like_etcd_record(segment: &[u8], seq: u64, offset: u64) -> bool {
    decode(segment, seq, offset).is_ok_and(|record| record.foreign)
}

/// Whether the frame at `offset` can only have been written by etcd. Its shape is not enough: when one of our records
/// is torn and followed by random data, a single byte could turn our own two fields into part of the data. So the data
/// must also match the type.
pub(crate) fn is_etcd_record(segment: &[u8], seq: u64, offset: u64) -> bool {
    decode(segment, seq, offset).is_ok_and(|record| record.foreign && holds_message(record.kind, record.data))
}

/// Whether `data` has the fields of the message that a record of this kind carries, each once and in order, as every
/// encoder writes them.
fn holds_message(kind: RecordKind, data: &[u8]) -> bool {
    let mut before = 0;
    Fields(data).all(|field| {
        let Some((number, value)) = field else { return false };
        let expected = match (kind, number, value) {
            (RecordKind::Metadata, 1..=2, Value::Varint(_))
            | (RecordKind::Entry | RecordKind::State, 1..=3, Value::Varint(_))
            | (RecordKind::Entry, 4, Value::Bytes(_))
            | (RecordKind::Snapshot, 1..=2, Value::Varint(_))
            | (RecordKind::Snapshot, 3, Value::Bytes(_)) => number > before,
            _ => false,
        };
        before = number;
        expected
    })
}

/// Whether one of our records may begin here: a cheap check that accepts about one in 2^24 random positions.
pub(crate) fn may_be_own(segment: &[u8], offset: usize) -> bool {
    let Some((header, body)) = segment.get(offset..).and_then(<[u8]>::split_first_chunk::<FRAME>) else { return false };
    let Ok((len, _)) = frame_size(u64::from_le_bytes(*header)) else { return false };
    len >= CHECK_LEN && body.get(len - CHECK_LEN..).is_some_and(|tail| tail.starts_with(&CHECK_TAG))
}

/// etcd's test for a torn write: some 512-byte sector of the file within the record is all zeroes.
pub(crate) fn has_zero_sector(segment: &[u8], offset: u64) -> bool {
    let Some((header, body)) = usize::try_from(offset)
        .ok()
        .and_then(|start| segment.get(start..))
        .and_then(<[u8]>::split_first_chunk::<FRAME>)
    else {
        return false;
    };
    // As lenient as etcd about the header, because the header itself may be torn.
    let header = u64::from_le_bytes(*header);
    let pad = if header >> 63 == 1 { header >> 56 & 7 } else { 0 };
    let len = usize::try_from((header & (u64::MAX >> 8)) + pad).unwrap_or(usize::MAX);
    let mut data = &body[..body.len().min(len)];
    let mut position = offset + FRAME as u64;
    while !data.is_empty() {
        let (sector, rest) = data.split_at(data.len().min((512 - position % 512) as usize));
        if sector.iter().all(|byte| *byte == 0) {
            return true;
        }
        position += sector.len() as u64;
        data = rest;
    }
    false
}

#[derive(Default)]
struct RecordFields<'a> {
    kind: u64,
    crc: u32,
    data: &'a [u8],
    synced: Option<u64>,
    check: Option<u32>,
    others: bool,
}

impl<'a> RecordFields<'a> {
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut found = Self::default();
        for field in Fields(bytes) {
            match field? {
                (1, Value::Varint(kind)) => found.kind = kind,
                (2, Value::Varint(crc)) => found.crc = u32::try_from(crc).ok()?,
                (3, Value::Bytes(data)) => found.data = data,
                (SYNCED_FIELD, Value::Varint(synced)) => found.synced = Some(synced),
                (CHECK_FIELD, Value::Fixed(check)) => found.check = Some(u32::from_le_bytes(check.try_into().ok()?)),
                // Fields of other versions are skipped, as etcd skips ours; our own fields with the wrong type are
                // damage.
                (1..=3 | SYNCED_FIELD | CHECK_FIELD, _) => return None,
                _ => found.others = true,
            }
        }
        Some(found)
    }
}

/// Index and term of an encoded entry, without decoding its data.
pub(crate) fn entry_position(data: &[u8]) -> Option<LogPosition> {
    let (mut term, mut index) = (0, 0);
    for field in Fields(data) {
        match field? {
            (2, Value::Varint(value)) => term = value,
            (3, Value::Varint(value)) => index = value,
            (1, Value::Varint(_)) | (4, Value::Bytes(_)) => {}
            (1..=4, _) => return None,
            _ => {}
        }
    }
    Some(LogPosition::new(index, term))
}

/// Decodes etcd's `etcdserverpb.Metadata`.
pub(crate) fn decode_metadata(data: &[u8]) -> Option<Metadata> {
    let (mut node_id, mut cluster_id) = (0, 0);
    for field in Fields(data) {
        match field? {
            (1, Value::Varint(id)) => node_id = id,
            (2, Value::Varint(id)) => cluster_id = id,
            (1 | 2, _) => return None,
            _ => {}
        }
    }
    Some(Metadata { node_id: MemberId::new(node_id)?, cluster_id })
}

pub(crate) fn encode_metadata(metadata: Metadata) -> Vec<u8> {
    let mut bytes = StackMessage::default();
    bytes.field(1, metadata.node_id.get());
    bytes.field(2, metadata.cluster_id);
    bytes.as_slice().to_vec()
}

/// A small message encoded on the stack.
struct StackMessage {
    bytes: [u8; 64],
    len: usize,
}

impl Default for StackMessage {
    fn default() -> Self {
        Self { bytes: [0; 64], len: 0 }
    }
}

impl StackMessage {
    /// Appends a varint field: at most 11 bytes, and no message here has more than five.
    fn field(&mut self, number: u64, value: u64) {
        self.varint(number << 3);
        self.varint(value);
    }

    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.bytes[self.len] = value as u8 | 0x80;
            self.len += 1;
            value >>= 7;
        }
        self.bytes[self.len] = value as u8;
        self.len += 1;
    }

    fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dolmen_env::Rng;
    use dolmen_proto::fields::varint;
    use dolmen_proto::raftpb::ConfState;
    use dolmen_proto::walpb;

    use super::*;

    fn one(fill: impl FnOnce(&mut Encoder)) -> Vec<u8> {
        let mut encoder = Encoder::new(5);
        encoder.begin(3, 4096, 1000);
        fill(&mut encoder);
        encoder.buffer
    }

    /// A segment that has the record at offset 4096, the position it was encoded for.
    fn placed(bytes: &[u8]) -> Vec<u8> {
        let mut segment = vec![0; 4096];
        segment.extend_from_slice(bytes);
        segment
    }

    #[test]
    fn the_extra_fields_have_the_tags_protobuf_gives_them() {
        let mut key = Vec::new();
        put_varint(&mut key, 7001 << 3 | 5);
        assert_eq!(key, CHECK_TAG);
        key.clear();
        put_varint(&mut key, 7002 << 3);
        assert_eq!(key, SYNCED_TAG);
        for value in [0, 1, 127, 128, 16_383, 16_384, u64::from(u32::MAX), u64::MAX] {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, value);
            assert_eq!(varint_len(value), bytes.len());
            assert_eq!(varint(&mut &bytes[..]), Some(value));
        }
    }

    #[test]
    fn a_record_is_etcds_message_with_two_fields_more() {
        let entry = Entry { term: 7, index: 300, r#type: 1, data: Bytes::from(vec![9; 200]) };
        let bytes = one(|e| e.entry(&entry));
        let header = u64::from_le_bytes(bytes[..8].try_into().unwrap());
        let len = (header & (u64::MAX >> 8)) as usize;
        let record = walpb::Record::decode(&bytes[8..8 + len]).unwrap();
        assert_eq!((record.r#type, record.crc), (2, crc32c::crc32c_append(5, &record.data)));
        assert_eq!(Entry::decode(record.data).unwrap(), entry);
        assert_eq!(bytes.len() % 8, 0);
        let segment = placed(&bytes);
        let decoded = decode(&segment, 3, 4096).unwrap();
        assert_eq!(
            (decoded.kind, decoded.synced, decoded.frame_len),
            (RecordKind::Entry, Some(1000), bytes.len() as u64)
        );
        assert_eq!(entry_position(decoded.data), Some(LogPosition::new(300, 7)));
        assert!(may_be_own(&segment, 4096) && !is_etcd_record(&segment, 3, 4096));
    }

    #[test]
    fn a_frame_without_our_check_is_not_taken_for_our_own() {
        for len in 1..=32_u64 {
            let frame = [&len.to_le_bytes()[..], &[1; 64]].concat();
            assert!(!may_be_own(&frame, 0), "{len} bytes");
        }
    }

    #[test]
    fn every_kind_reads_back() {
        let state = HardState { term: u64::MAX, vote: 0, commit: 3 };
        let bytes = placed(&one(|e| e.hard_state(&state)));
        assert_eq!(HardState::decode(decode(&bytes, 3, 4096).unwrap().data).unwrap(), state);
        let conf_state = ConfState { voters: vec![1, u64::MAX], ..ConfState::default() };
        for conf_state in [None, Some(conf_state)] {
            let snapshot = Snapshot { index: 0, term: 5, conf_state };
            let bytes = placed(&one(|e| e.snapshot(&snapshot)));
            assert_eq!(Snapshot::decode(decode(&bytes, 3, 4096).unwrap().data).unwrap(), snapshot);
        }
        let ids = Metadata { node_id: MemberId::new(u64::MAX).unwrap(), cluster_id: 0 };
        let bytes = placed(&one(|e| e.metadata(&encode_metadata(ids))));
        assert_eq!(decode_metadata(decode(&bytes, 3, 4096).unwrap().data), Some(ids));
        let bytes = placed(&one(Encoder::crc));
        let crc = decode(&bytes, 3, 4096).unwrap();
        assert_eq!((crc.kind, crc.crc, crc.data), (RecordKind::Crc, 5, &[][..]));
    }

    #[test]
    fn the_checksum_covers_a_records_bytes_and_position() {
        let bytes = placed(&one(|e| e.entry(&Entry { term: 1, index: 2, data: Bytes::from(vec![3; 40]), r#type: 0 })));
        assert!(decode(&bytes, 3, 4096).is_ok());
        assert_eq!(decode(&bytes, 4, 4096).unwrap_err(), InvalidRecord::Check);
        let moved = [&[0; 8], &bytes[..]].concat();
        assert_eq!(decode(&moved, 3, 4104).unwrap_err(), InvalidRecord::Check);
        for bit in 4096 * 8..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            match decode(&bad, 3, 4096) {
                Err(_) => {}
                // The tag of the check is hit: the record now looks like etcd's with an unknown field. The other field
                // reveals it.
                Ok(record) => panic!("bit {bit}: {record:?}"),
            }
        }
    }

    #[test]
    fn noise_and_cut_records_never_panic() {
        let mut rng = Rng::new(11);
        let good = one(|e| e.entry(&Entry { term: 1, index: 2, data: Bytes::from(vec![3; 90]), r#type: 0 }));
        for len in 0..good.len() {
            let cut = placed(&good[..len]);
            assert!(decode(&cut, 3, 4096).is_err());
            may_be_own(&cut, 4096);
            has_zero_sector(&cut, 4096);
        }
        for _ in 0..20_000 {
            let len = rng.below(60) as usize;
            let mut bytes: Vec<u8> = (0..len).map(|_| rng.next_u64() as u8).collect();
            if len > 8 && rng.chance(700) {
                bytes[1..8].fill(0);
                bytes[0] = rng.below(len as u64) as u8;
            }
            let _ = decode(&bytes, 0, 0);
            let _ = (may_be_own(&bytes, 0), has_zero_sector(&bytes, 0), is_etcd_record(&bytes, 0, 0));
            let _ = (entry_position(&bytes), decode_metadata(&bytes));
        }
    }

    #[test]
    fn zero_sectors_are_detected_by_file_offset() {
        let mut bytes = placed(&one(|e| e.entry(&Entry { term: 1, index: 2, data: vec![3; 2000].into(), r#type: 0 })));
        assert!(!has_zero_sector(&bytes, 4096));
        bytes[4096 + 600..4096 + 1100].fill(0);
        assert!(!has_zero_sector(&bytes, 4096));
        bytes[4096 + 512..4096 + 1024].fill(0);
        assert!(has_zero_sector(&bytes, 4096));
    }
}
