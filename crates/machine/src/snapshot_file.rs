//! A received bbolt file that shrinks while it is converted, so that the disk need not hold two whole copies.
//!
//! Blocks from the end of the file are moved to the places of blocks that have been converted, and the end is truncated.
//! Punching holes would move nothing, but the pages of an old database are in no order, and a file system that discards
//! what is freed takes minutes for a gigabyte of small holes.
//!
//! Moving scattered blocks takes a random write for each, so that is done only on a disk without space for both copies.
//!
//! The file is useless afterwards. If the conversion fails, it is removed, and the leader sends another snapshot.

use std::cell::RefCell;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use dolmen_bolt::{BoltReader, ReadAt, Source};
use dolmen_env::DiskFile;

const BLOCK_BYTES: u64 = 4096;
/// The file is truncated by a sixteenth of its first length at a time, within these numbers of blocks: 1 and 32 MiB.
const MIN_STEP: usize = 256;
const MAX_STEP: usize = 8192;
/// Number of blocks that are moved by one read and one write, at most.
const MAX_MOVE: usize = 64;
/// Moves count as scattered if each frees fewer blocks than this on average.
const SCATTERED_BELOW: usize = 16;
/// In both tables of [`Blocks`]: the block has been released.
const RELEASED: u32 = u32::MAX;

/// Reads at the offsets that the file had when it was opened.
pub(crate) struct SnapshotFile {
    file: Box<dyn DiskFile>,
    len: u64,
    /// Whether even a store of twice the length fits beside the whole file.
    has_space: bool,
    blocks: RefCell<Blocks>,
}

/// Maps the file's original blocks to their current places. Takes 2 MB of memory for each gigabyte of the file.
struct Blocks {
    /// For each block of the original file, its place now.
    places: Vec<u32>,
    /// For each place in the file, the block that it holds.
    contents: Vec<u32>,
    /// The places of released blocks.
    free: Vec<u32>,
    /// Set when shrinking has turned out to be both slow and unnecessary.
    keeps_length: bool,
}

fn offset_of(block: u32) -> u64 {
    u64::from(block) * BLOCK_BYTES
}

impl SnapshotFile {
    /// `free_bytes` is the free space on the disk of the file.
    pub(crate) fn new(file: Box<dyn DiskFile>, free_bytes: u64) -> io::Result<Self> {
        let len = file.len()?;
        let count = u32::try_from(len.div_ceil(BLOCK_BYTES)).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let blocks = Blocks {
            places: (0..count).collect(),
            contents: (0..count).collect(),
            free: Vec::new(),
            keeps_length: false,
        };
        Ok(Self { file, len, has_space: free_bytes / 2 >= len, blocks: RefCell::new(blocks) })
    }

    /// The space that is left of the file.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.blocks.borrow().contents.len() as u64 * BLOCK_BYTES
    }

    /// Frees the whole blocks in `range`, which cannot be read afterwards.
    fn release(&self, range: Range<u64>) -> io::Result<()> {
        let blocks = &mut *self.blocks.borrow_mut();
        for block in range.start.div_ceil(BLOCK_BYTES)..range.end.min(self.len) / BLOCK_BYTES {
            let place = std::mem::replace(&mut blocks.places[block as usize], RELEASED);
            if place != RELEASED {
                blocks.contents[place as usize] = RELEASED;
                blocks.free.push(place);
            }
        }
        let step = (blocks.places.len() / 16).clamp(MIN_STEP, MAX_STEP);
        if blocks.free.len() >= step && !blocks.keeps_length { self.shrink(blocks) } else { Ok(()) }
    }

    fn shrink(&self, blocks: &mut Blocks) -> io::Result<()> {
        let old_end = blocks.contents.len() as u32;
        let new_end = old_end - blocks.free.len() as u32;
        if offset_of(old_end) > self.len {
            // Pad the file to a whole number of blocks, so that the last block can be moved like the others.
            self.file.set_len(offset_of(old_end))?;
        }
        blocks.free.sort_unstable();
        // There are as many blocks in use after the new end as there are free places before it.
        let in_use = (new_end..old_end).filter(|place| blocks.contents[*place as usize] != RELEASED);
        let moves: Vec<(u32, u32)> = in_use.zip(blocks.free.drain(..)).collect();
        let mut buffer = vec![0; MAX_MOVE * BLOCK_BYTES as usize];
        let runs = moves.chunk_by(|(from, to), next| (from + 1, to + 1) == *next);
        if self.has_space && runs.clone().count() * SCATTERED_BELOW > (old_end - new_end) as usize {
            blocks.keeps_length = true;
            return Ok(());
        }
        for run in runs.flat_map(|run| run.chunks(MAX_MOVE)) {
            let (from, to) = run[0];
            let bytes = &mut buffer[..run.len() * BLOCK_BYTES as usize];
            self.file.read_exact_at(bytes, offset_of(from))?;
            self.file.write_all_at(bytes, offset_of(to))?;
        }
        for (from, to) in moves {
            let block = blocks.contents[from as usize];
            blocks.contents[to as usize] = block;
            blocks.places[block as usize] = to;
        }
        blocks.contents.truncate(new_end as usize);
        self.file.set_len(offset_of(new_end))
    }

    /// Fails if the disk has lost a moved block in the background: a later read may then have returned other bytes.
    pub(crate) fn verify_moves(self) -> io::Result<()> {
        let blocks = self.blocks.borrow();
        if blocks.contents.len() == blocks.places.len() {
            return Ok(());
        }
        // The rest need not be written. A sync reports an earlier failure all the same.
        for end in (0..blocks.contents.len()).step_by(MAX_STEP).rev() {
            self.file.set_len(offset_of(end as u32))?;
        }
        self.file.sync_data()
    }
}

impl ReadAt for SnapshotFile {
    fn byte_len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn bytes_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let end = offset.checked_add(len as u64).filter(|end| *end <= self.len).ok_or(io::ErrorKind::UnexpectedEof)?;
        let blocks = self.blocks.borrow();
        let places = &blocks.places[(offset / BLOCK_BYTES) as usize..end.div_ceil(BLOCK_BYTES) as usize];
        if places.contains(&RELEASED) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the database uses a page twice"));
        }
        let mut bytes = vec![0; len];
        let mut done = 0;
        for run in places.chunk_by(|place, next| place + 1 == *next) {
            let skipped = (offset + done as u64) % BLOCK_BYTES;
            let count = (len - done).min((run.len() as u64 * BLOCK_BYTES - skipped) as usize);
            self.file.read_exact_at(&mut bytes[done..done + count], offset_of(run[0]) + skipped)?;
            done += count;
        }
        Ok(bytes.into())
    }
}

/// The buckets of a [`SnapshotFile`]. Bucket `key` can be read once, which releases its pages.
pub(crate) struct SnapshotBuckets<'f> {
    file: &'f SnapshotFile,
    reader: BoltReader<&'f SnapshotFile>,
    names: Vec<Bytes>,
}

impl<'f> SnapshotBuckets<'f> {
    pub(crate) fn open(file: &'f SnapshotFile) -> Result<Self, dolmen_bolt::Error> {
        let reader = BoltReader::open(file)?;
        Ok(Self { file, names: reader.buckets()?, reader })
    }
}

impl Source for SnapshotBuckets<'_> {
    fn buckets(&self) -> Vec<Bytes> {
        self.names.clone()
    }

    fn for_each(&self, name: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> io::Result<()>) -> io::Result<()> {
        match self.reader.bucket(name)? {
            Some(bucket) if name == b"key" => bucket.visit_by_leaf(visit, |leaf| self.file.release(leaf)),
            Some(bucket) => bucket.visit(visit),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use dolmen_bolt::{BoltWriter, MemorySource, PagePlan};
    use dolmen_env::{Disk, OpenMode, Rng, SimDisk};

    use super::*;

    fn file_of(bytes: &[u8]) -> SnapshotFile {
        file_on(&SimDisk::new(1), bytes)
    }

    fn file_on(disk: &SimDisk, bytes: &[u8]) -> SnapshotFile {
        let file = disk.open("/db".as_ref(), OpenMode::CreateNew).unwrap();
        file.write_all_at(bytes, 0).unwrap();
        SnapshotFile::new(file, 0).unwrap()
    }

    #[test]
    fn pages_in_any_order_keep_their_bytes_while_the_file_shrinks() {
        let mut rng = Rng::new(1);
        let bytes: Vec<u8> = (0..1_500_001_u32).flat_map(u32::to_le_bytes).collect();
        let (file, mut pages, mut start) = (file_of(&bytes), Vec::new(), 0);
        while start < file.len {
            let end = file.len.min(start + (1 + rng.below(5)) * BLOCK_BYTES);
            pages.push(start..end);
            start = end;
        }
        let mut left = file.len;
        while !pages.is_empty() {
            let page = pages.swap_remove(rng.below(pages.len() as u64) as usize);
            let expected = &bytes[page.start as usize + 3..page.end as usize];
            assert!(file.bytes_at(page.start + 3, expected.len()).unwrap() == expected, "{page:?}");
            left -= page.end - page.start;
            file.release(page).unwrap();
            assert!(file.file.len().unwrap() <= left + offset_of(MIN_STEP as u32));
        }
        assert_eq!(file.bytes_at(0, 1).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn adjacent_blocks_take_one_read() {
        let disk = SimDisk::new(1);
        let file = file_on(&disk, &vec![7; 1 << 20]);
        let before = disk.calls();
        assert_eq!(file.bytes_at(3, 100_000).unwrap(), vec![7; 100_000]);
        assert_eq!(disk.calls() - before, 1);
    }

    #[test]
    fn scattered_blocks_are_moved_only_without_space() {
        for (has_space, stride, shrinks) in [(true, 1, true), (true, 2, false), (false, 2, true)] {
            let file = SnapshotFile { has_space, ..file_of(&vec![7; 8 << 20]) };
            for block in (0..1000).step_by(stride) {
                file.release(offset_of(block)..offset_of(block + 1)).unwrap();
            }
            assert_eq!(file.file.len().unwrap() < file.len, shrinks);
            assert_eq!(file.bytes_at(file.len - 1, 1).unwrap()[0], 7);
        }
    }

    #[test]
    fn a_database_and_its_converted_part_take_little_more_than_the_database() {
        let mut source = MemorySource::new();
        for (name, count) in [("key", 3000_u32), ("meta", 3)] {
            let pair = |n: u32| (n.to_be_bytes().to_vec().into(), n.to_le_bytes().repeat(n as usize % 2000).into());
            source.insert(name.into(), (0..count).map(pair).collect());
        }
        let mut bytes = Vec::new();
        BoltWriter::new(&mut bytes).write(&PagePlan::new(&source).unwrap(), &source).unwrap();
        let file = file_of(&bytes);
        let (buckets, mut read, mut converted) = (SnapshotBuckets::open(&file).unwrap(), MemorySource::new(), 0);
        for name in buckets.buckets() {
            let pairs = read.entry(name.clone()).or_default();
            let mut visit = |key: &[u8], value: &[u8]| {
                pairs.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
                converted += value.len() as u64;
                assert!(file.file.len()? + converted <= file.len + file.len / 4);
                Ok(())
            };
            buckets.for_each(&name, &mut visit).unwrap();
        }
        file.verify_moves().unwrap();
        assert!(read == source);
    }
}
