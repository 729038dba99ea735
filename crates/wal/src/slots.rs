//! The two slots, `acked-0` and `acked-1`, record up to where the log was durable. They are written in turn, so that a
//! torn write to one leaves the other intact. 76 bytes each, little-endian:
//!
//! ```text
//!  0  8  "dlmnack1"        32  8  segment sequence         64  4  CRC-32C of bytes 0..64
//!  8  8  generation        40  8  durable offset           68  4  chain of checksums at that offset
//! 16  8  cluster id        48  8  last index in the log    72  4  CRC-32C of bytes 0..64 and 68..72
//! 24  8  node id           56  8  term of the hard state
//! ```
//!
//! Releases up to 0.4.0 read and write only the first 68 bytes. What they leave after those fails the second checksum.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use dolmen_env::{Disk, DiskFile, Need, OpenMode};
use dolmen_types::{Index, MemberId, Term};

use crate::Metadata;
use crate::error::{Context, WalError};
use crate::location::{Location, SlotPaths};
use crate::names;

const MAGIC: &[u8; 8] = b"dlmnack1";
/// The length without the chain.
const SHORT_LEN: usize = 68;
const LEN: usize = 76;

/// The content of one slot file: the position up to which the log was durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Acked {
    pub generation: u64,
    pub metadata: Metadata,
    /// This segment was durable below `offset`, and so was every earlier segment.
    pub seq: u64,
    pub offset: u64,
    pub index: Index,
    pub term: Term,
    /// The chain of checksums at `offset`; `None` in a slot of an earlier release.
    pub chain: Option<u32>,
}

impl Acked {
    fn encode(&self) -> [u8; LEN] {
        let mut bytes = [0; LEN];
        bytes[..8].copy_from_slice(MAGIC);
        let numbers = [
            self.generation,
            self.metadata.cluster_id,
            self.metadata.node_id.get(),
            self.seq,
            self.offset,
            self.index.get(),
            self.term.get(),
        ];
        for (at, number) in numbers.into_iter().enumerate() {
            bytes[8 + at * 8..16 + at * 8].copy_from_slice(&number.to_le_bytes());
        }
        let check = crc32c::crc32c(&bytes[..64]);
        bytes[64..68].copy_from_slice(&check.to_le_bytes());
        if let Some(chain) = self.chain.map(u32::to_le_bytes) {
            bytes[68..72].copy_from_slice(&chain);
            bytes[72..].copy_from_slice(&crc32c::crc32c_append(check, &chain).to_le_bytes());
        }
        bytes
    }

    /// Decodes a slot; `None` when it was torn, damaged, or never written.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let word = |at: usize| Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
        let number = |at: usize| Some(u64::from_le_bytes(*bytes.get(8 + at * 8..)?.first_chunk()?));
        let check = word(64)?;
        if &bytes[..8] != MAGIC || check != crc32c::crc32c(&bytes[..64]) {
            return None;
        }
        Some(Self {
            generation: number(0)?,
            metadata: Metadata { cluster_id: number(1)?, node_id: MemberId::new(number(2)?)? },
            seq: number(3)?,
            offset: number(4)?,
            index: Index::new(number(5)?),
            term: Term::new(number(6)?),
            chain: word(68).filter(|chain| word(72) == Some(crc32c::crc32c_append(check, &chain.to_le_bytes()))),
        })
    }
}

/// The content of a log's slots; `None` for one that is missing or damaged.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Found {
    own: [Option<Acked>; 2],
    /// See [`Location::legacy_slots`]. Opening the log removes them.
    legacy: [Option<Acked>; 2],
}

impl Found {
    pub fn read(disk: &dyn Disk, at: &Location) -> Result<Self, WalError> {
        let own = read_pair(disk, &at.slots)?;
        let legacy = at.legacy_slots().map(|paths| read_pair(disk, &paths)).transpose()?;
        // Two spellings of a path may name the same files.
        Ok(Self { own, legacy: legacy.filter(|legacy| *legacy != own).unwrap_or_default() })
    }

    /// Whether an earlier release has left slots in its place for them.
    pub fn has_legacy(&self) -> bool {
        self.legacy.iter().any(Option::is_some)
    }

    /// The newest slot that belongs to this member's log; slots of a previous member in the directory are ignored.
    pub fn newest(&self, metadata: Metadata) -> Option<Acked> {
        let of_member = |pair: [Option<Acked>; 2]| newest(pair.map(|slot| slot.filter(|it| it.metadata == metadata)));
        // Each pair counts its own generations.
        of_member(self.legacy).into_iter().chain(of_member(self.own)).max_by_key(|slot| (slot.seq, slot.offset))
    }

    /// The member whose log was last open here.
    pub fn owner(&self) -> Option<Metadata> {
        newest(self.own).map(|slot| slot.metadata)
    }

    /// Whether both slots can be read, so that no newer one has been lost.
    pub fn is_intact(&self) -> bool {
        self.own.iter().all(Option::is_some)
    }
}

fn newest(pair: [Option<Acked>; 2]) -> Option<Acked> {
    pair.into_iter().flatten().max_by_key(|slot| slot.generation)
}

fn read_pair(disk: &dyn Disk, [first, second]: &SlotPaths) -> Result<[Option<Acked>; 2], WalError> {
    Ok([read_one(disk, first).context("read", first)?, read_one(disk, second).context("read", second)?])
}

fn read_one(disk: &dyn Disk, path: &Path) -> io::Result<Option<Acked>> {
    let file = match disk.open(path, OpenMode::Read) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(e),
    };
    let len = file.len()?.min(LEN as u64) as usize;
    if len < SHORT_LEN {
        return Ok(None);
    }
    let mut bytes = [0; LEN];
    file.read_exact_at(&mut bytes[..len], 0)?;
    Ok(Acked::decode(&bytes[..len]))
}

/// Removes those of the slots that exist; durable on return.
pub(crate) fn remove(disk: &dyn Disk, paths: &SlotPaths) -> Result<(), WalError> {
    for path in paths {
        if disk.exists(path).context("stat", path)? {
            disk.remove_file(path).context("remove", path)?;
        }
    }
    names::sync_parent(disk, &paths[0])
}

/// Writes the log's durable position to the two slot files alternately.
pub(crate) struct Slots {
    files: [Box<dyn DiskFile>; 2],
    paths: SlotPaths,
    generation: u64,
}

impl Slots {
    /// Opens both slots, creating missing ones. Their space is allocated at once, because the first write to a slot may
    /// come when the disk is full.
    pub fn open(disk: &dyn Disk, at: &Location, found: &Found) -> Result<Self, WalError> {
        let open = |path: &PathBuf| -> Result<Box<dyn DiskFile>, WalError> {
            let file = match disk.open(path, OpenMode::ReadWrite) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => {
                    disk.create(path, Need::Required).context("create", path)
                }
                result => result.context("open", path),
            }?;
            let len = file.len().context("stat", path)?;
            if len < LEN as u64 {
                disk.extend(&*file, path, len..LEN as u64, 0, Need::Required).context("reserve space for", path)?;
                file.sync_data().context("sync", path)?;
            }
            Ok(file)
        };
        let files = [open(&at.slots[0])?, open(&at.slots[1])?];
        names::sync_parent(disk, &at.slots[0])?;
        let generation = newest(found.own).map_or(0, |slot| slot.generation);
        Ok(Self { files, paths: at.slots.clone(), generation })
    }

    /// Overwrites the older slot; durable on return.
    pub fn write(&mut self, acked: Acked) -> Result<(), WalError> {
        let generation = self.generation.wrapping_add(1);
        let slot = (generation % 2) as usize;
        let bytes = Acked { generation, ..acked }.encode();
        self.files[slot].write_all_at(&bytes, 0).context("write", &self.paths[slot])?;
        self.files[slot].sync_data().context("sync", &self.paths[slot])?;
        self.generation = generation;
        Ok(())
    }
}

/// Writes a log's durable position to its slot files, on any thread: see [`crate::Wal::stage_acked`].
#[derive(Clone)]
pub struct SlotWriter {
    slots: Arc<Mutex<Slots>>,
    /// The next position to write. It has its own lock, so that the log never waits for a sync.
    staged: Arc<Mutex<Option<Acked>>>,
    /// The segment that the newest durable slot names.
    written_seq: Arc<AtomicU64>,
}

impl SlotWriter {
    pub(crate) fn new(slots: Slots) -> Self {
        Self { slots: Arc::new(Mutex::new(slots)), staged: Arc::default(), written_seq: Arc::default() }
    }

    /// Whether a durable slot names a later segment than this one.
    pub(crate) fn is_past(&self, seq: u64) -> bool {
        self.written_seq.load(Ordering::Acquire) > seq
    }

    pub(crate) fn stage(&self, acked: Acked) {
        *self.staged.lock().unwrap_or_else(PoisonError::into_inner) = Some(acked);
    }

    /// Writes the position that was staged last, if it is new. Durable on return.
    ///
    /// # Errors
    /// `Io`: the log must not be used any more.
    pub fn flush(&self) -> Result<(), WalError> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let staged = self.staged.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(acked) = staged {
            slots.write(acked)?;
            self.written_seq.store(acked.seq, Ordering::Release);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dolmen_env::{Fault, PowerLoss, SimDisk};

    use super::*;

    const IDS: Metadata = Metadata { node_id: MemberId::new(7).unwrap(), cluster_id: 9 };

    fn acked(offset: u64) -> Acked {
        Acked { generation: 0, metadata: IDS, seq: 1, offset, index: Index::new(2), term: Term::new(3), chain: Some(4) }
    }

    fn location(disk: &SimDisk) -> Location {
        disk.create_dir_all(Path::new("/m")).unwrap();
        Location::from("/m/wal")
    }

    #[test]
    fn a_slot_round_trips_and_any_flipped_bit_invalidates_its_part() {
        let slot = Acked { generation: 5, ..acked(u64::MAX) };
        let bytes = slot.encode();
        assert_eq!(Acked::decode(&bytes), Some(slot));
        for bit in 0..LEN * 8 {
            let mut bad = bytes;
            bad[bit / 8] ^= 1 << (bit % 8);
            let rest = (bit >= SHORT_LEN * 8).then_some(Acked { chain: None, ..slot });
            assert_eq!(Acked::decode(&bad), rest, "bit {bit}");
        }
        assert_eq!(Acked::decode(&bytes[..SHORT_LEN - 1]), None);
    }

    #[test]
    fn a_slot_that_an_earlier_release_has_written_has_no_chain() {
        let later = acked(9);
        let mut bytes = acked(8).encode();
        bytes[..SHORT_LEN].copy_from_slice(&later.encode()[..SHORT_LEN]);
        for bytes in [&bytes[..], &bytes[..SHORT_LEN]] {
            assert_eq!(Acked::decode(bytes), Some(Acked { chain: None, ..later }));
        }
    }

    #[test]
    fn both_slots_have_their_space_before_they_are_needed() {
        let disk = SimDisk::new(1);
        let at = location(&disk);
        disk.write_atomic(&at.slots[0], &acked(1).encode()[..SHORT_LEN]).unwrap();
        drop(Slots::open(&disk, &at, &Found::default()).unwrap());
        for path in &at.slots {
            assert_eq!(disk.read(path).unwrap().len(), LEN);
        }
        assert_eq!(Found::read(&disk, &at).unwrap().own, [Some(Acked { chain: None, ..acked(1) }), None]);
    }

    #[test]
    fn the_last_synced_slot_survives_every_crash() {
        for shape in PowerLoss::ALL {
            for calls in 0..12 {
                let disk = SimDisk::new(calls);
                let at = location(&disk);
                let mut slots = Slots::open(&disk, &at, &Found::default()).unwrap();
                slots.write(acked(1)).unwrap();
                disk.inject(Fault::CrashAfter { calls });
                let written = (2..6).take_while(|offset| slots.write(acked(*offset)).is_ok()).last().unwrap_or(1);
                disk.power_loss(shape);
                let found = Found::read(&disk, &at).unwrap().newest(IDS).unwrap().offset;
                assert!(found == written || found == written + 1, "{shape:?} {calls}: {found} after {written}");
            }
        }
    }

    #[test]
    fn another_members_slot_is_ignored() {
        let other = Metadata { node_id: MemberId::new(8).unwrap(), cluster_id: 9 };
        let own =
            [Some(Acked { generation: 2, metadata: other, ..acked(9) }), Some(Acked { generation: 1, ..acked(4) })];
        assert_eq!(Found { own, legacy: [None; 2] }.newest(IDS).unwrap().offset, 4);
    }
}
