//! Reads what is left of a damaged log. Unlike [`crate::recover`], it continues after an invalid record, and decides nothing.

use dolmen_env::Disk;
use dolmen_proto::raftpb::HardState;
use dolmen_proto::walpb::Snapshot;
use dolmen_types::{Index, LogPosition};
use prost::Message;

use crate::Metadata;
use crate::location::Location;
use crate::names::SegmentName;
use crate::record::{self, FRAME, Record, RecordKind};
use crate::slots::Found;

/// A part of a segment, as [`scan_segment`] passes it on.
#[derive(Clone, Debug, PartialEq)]
pub enum Piece<'a> {
    Metadata(Metadata),
    /// An encoded entry, and the offset of those bytes in the segment.
    Entry {
        position: LogPosition,
        data: &'a [u8],
        offset: u64,
    },
    State(HardState),
    Snapshot(Snapshot),
    /// Bytes that are no valid record. `entry`: what they claim to be, if only their checksum is wrong.
    Damage {
        offset: u64,
        entry: Option<LogPosition>,
    },
}

/// The sequence number in the name of a segment; `None` for other files.
pub fn segment_number(file_name: &str) -> Option<u64> {
    SegmentName::parse(file_name).map(|name| name.seq)
}

/// Visits the pieces of segment `seq`, and returns the offset after its last valid record.
pub fn scan_segment<'a>(bytes: &'a [u8], seq: u64, visit: &mut dyn FnMut(Piece<'a>)) -> u64 {
    let used = crate::recover::used_len(bytes) as u64;
    let mut chain = None;
    let mut offset = 0;
    let mut end = 0;
    while offset < used {
        let decoded = record::decode(bytes, seq, offset).ok();
        let is_valid = |record: &Record<'_>| match chain {
            _ if record.synced.is_some() => true,
            Some(chain) => continues(chain, record),
            None => offset == 0 && record.kind == RecordKind::Crc,
        };
        let record = match decoded.filter(is_valid) {
            Some(record) => record,
            None => {
                let is_torn = record::has_zero_sector(bytes, offset);
                let entry = decoded.filter(|record| record.kind == RecordKind::Entry && !is_torn);
                visit(Piece::Damage { offset, entry: entry.and_then(|record| record::entry_position(record.data)) });
                let Some((found_at, record)) = next_record(bytes, seq, offset, used) else { break };
                offset = found_at;
                record
            }
        };
        if let Some(piece) = piece_of(bytes, offset, &record) {
            visit(piece);
        }
        chain = Some(record.crc);
        offset += record.frame_len;
        end = offset;
    }
    end
}

fn continues(chain: u32, record: &Record<'_>) -> bool {
    crc32c::crc32c_append(chain, record.data) == record.crc
}

/// The first valid record after the damage at `damaged`. One of etcd has no checksum of its own, so it counts if it
/// continues the damaged record, or if the next one continues it.
fn next_record(bytes: &[u8], seq: u64, damaged: u64, used: u64) -> Option<(u64, Record<'_>)> {
    let decode = |offset: u64| record::decode(bytes, seq, offset).ok();
    if let Some(before) = decode(damaged)
        && let Some(record) = decode(damaged + before.frame_len)
        && !record.data.is_empty()
        && continues(before.crc, &record)
    {
        return Some((damaged + before.frame_len, record));
    }
    (damaged + FRAME as u64..used).step_by(FRAME).find_map(|offset| {
        let record = decode(offset)?;
        let is_continued = || {
            decode(offset + record.frame_len).is_some_and(|next| !next.data.is_empty() && continues(record.crc, &next))
        };
        let is_valid = record.synced.is_some()
            || record::is_etcd_record(bytes, seq, offset) && !record::has_zero_sector(bytes, offset) && is_continued();
        is_valid.then_some((offset, record))
    })
}

fn piece_of<'a>(bytes: &'a [u8], offset: u64, record: &Record<'a>) -> Option<Piece<'a>> {
    let piece = match record.kind {
        RecordKind::Crc => return None,
        RecordKind::Metadata => record::decode_metadata(record.data).map(Piece::Metadata),
        RecordKind::State => HardState::decode(record.data).ok().map(Piece::State),
        RecordKind::Snapshot => Snapshot::decode(record.data).ok().map(Piece::Snapshot),
        RecordKind::Entry => {
            let position = record::entry_position(record.data).filter(|position| position.index > Index::ZERO);
            position.map(|position| {
                let offset = (record.data.as_ptr().addr() - bytes.as_ptr().addr()) as u64;
                Piece::Entry { position, data: record.data, offset }
            })
        }
    };
    Some(piece.unwrap_or(Piece::Damage { offset, entry: None }))
}

/// How far a log of Dolmen was synced, according to its slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Synced {
    pub owner: Metadata,
    pub seq: u64,
    pub offset: u64,
    pub index: Index,
}

/// Reads the slots; `None` if there are none, or none that can be read.
pub fn synced(disk: &dyn Disk, at: &Location) -> Option<Synced> {
    let slots = Found::read(disk, at).ok()?;
    let owner = slots.owner()?;
    slots.newest(owner).map(|acked| Synced { owner, seq: acked.seq, offset: acked.offset, index: acked.index })
}

#[cfg(test)]
mod tests {
    use dolmen_proto::raftpb::Entry;

    use super::*;
    use crate::record::Encoder;

    /// A segment in etcd's format, with entries of 1,000 bytes.
    fn etcd_segment(entries: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut chain = 0;
        let mut push = |kind: RecordKind, data: Vec<u8>| {
            chain = crc32c::crc32c_append(chain, &data);
            let mut record = vec![1 << 3, kind as u8, 2 << 3];
            dolmen_types::varint::put_varint(&mut record, chain.into());
            if !data.is_empty() {
                record.push(3 << 3 | 2);
                dolmen_types::varint::put_varint(&mut record, data.len() as u64);
                record.extend(data);
            }
            let padding = record.len().wrapping_neg() % 8;
            let top = if padding == 0 { 0 } else { 0x80 | padding as u64 };
            bytes.extend((record.len() as u64 | top << 56).to_le_bytes());
            bytes.extend(record);
            bytes.extend(vec![0; padding]);
        };
        push(RecordKind::Crc, Vec::new());
        (1..=entries).for_each(|index| push(RecordKind::Entry, entry(index).encode_to_vec()));
        bytes
    }

    fn dolmen_segment(entries: u64) -> Vec<u8> {
        let mut encoder = Encoder::new(0);
        encoder.crc();
        (1..=entries).for_each(|index| encoder.entry(&entry(index)));
        encoder.buffer
    }

    fn entry(index: u64) -> Entry {
        Entry { index, term: 2, data: vec![index as u8; 1000].into(), ..Entry::default() }
    }

    /// The indexes of the entries, with 0 for each damage.
    fn indexes(bytes: &[u8]) -> Vec<u64> {
        let mut found = Vec::new();
        scan_segment(bytes, 0, &mut |piece| match piece {
            Piece::Entry { position, data, offset } => {
                assert_eq!(Entry::decode(data).unwrap(), entry(position.index.get()));
                assert_eq!(&bytes[offset as usize..][..data.len()], data);
                found.push(position.index.get());
            }
            Piece::Damage { .. } => found.push(0),
            other => panic!("{other:?}"),
        });
        found
    }

    #[test]
    fn reading_continues_after_damage() {
        for segment in [etcd_segment(8), dolmen_segment(8)] {
            assert_eq!(indexes(&segment), [1, 2, 3, 4, 5, 6, 7, 8]);
            let mut zeroed = segment.clone();
            zeroed[2560..3584].fill(0);
            assert_eq!(indexes(&zeroed), [1, 2, 0, 5, 6, 7, 8]);
            let mut without_head = segment.clone();
            without_head[..512].fill(0xa5);
            assert_eq!(indexes(&without_head), [0, 2, 3, 4, 5, 6, 7, 8]);
            let mut flipped = segment.clone();
            flipped[6800] ^= 1;
            assert_eq!(indexes(&flipped), [1, 2, 3, 4, 5, 6, 0, 8]);
            assert_eq!(indexes(&segment[..segment.len() - 100]), [1, 2, 3, 4, 5, 6, 7, 0]);
        }
    }
}
