//! Reads the source's files, which may be many, and may have bad blocks.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::Error;

/// The unit in which a disk fails.
const BLOCK_BYTES: usize = 4096;
/// The smallest unit in which a disk writes, or loses a write.
pub(crate) const SECTOR_BYTES: usize = 512;
/// A segment of the log or the store is never longer. The rest of a file is ignored.
const MAX_SEGMENT_BYTES: u64 = 2 << 30;

/// Fills `buffer`, with zeros for the blocks that the disk cannot read, and returns where those are.
pub(crate) fn read_around_bad_blocks(file: &File, buffer: &mut [u8], offset: u64) -> Vec<Range<u64>> {
    let mut bad = Vec::new();
    if file.read_exact_at(buffer, offset).is_ok() {
        return bad;
    }
    let (first, others) = buffer.split_at_mut(buffer.len().min(BLOCK_BYTES - offset as usize % BLOCK_BYTES));
    let mut start = offset;
    for block in [first].into_iter().chain(others.chunks_mut(BLOCK_BYTES)) {
        let end = start + block.len() as u64;
        if file.read_exact_at(block, start).is_err() {
            block.fill(0);
            bad.push(start..end);
        }
        start = end;
    }
    bad
}

/// A whole segment; empty if it is missing, or if the disk cannot find it.
///
/// # Errors
/// This user may not read it.
pub(crate) fn read_segment(path: &Path) -> Result<Bytes, Error> {
    let opened = File::open(path).and_then(|file| Ok((file.metadata()?.len(), file)));
    let (len, file) = match opened {
        Ok(opened) => opened,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(Error::reading(path)(error)),
        Err(_) => return Ok(Bytes::new()),
    };
    let mut bytes = vec![0; len.min(MAX_SEGMENT_BYTES) as usize];
    read_around_bad_blocks(&file, &mut bytes, 0);
    Ok(bytes.into())
}

/// Where some bytes are, in a [`Files`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub offset: u64,
    pub file: u32,
    pub len: u32,
}

impl Place {
    /// Whether it has bytes of one of these ranges, which are in order.
    pub(crate) fn overlaps(self, ranges: &[Range<u64>]) -> bool {
        let next = ranges.get(ranges.partition_point(|range| range.end <= self.offset));
        next.is_some_and(|range| range.start < self.offset + u64::from(self.len))
    }
}

enum Content {
    /// A database, which may have no name.
    Open(File),
    /// A segment. Only the last one that was read stays open.
    Closed,
    Memory(Bytes),
}

/// Numbered files, from which places are read.
#[derive(Default)]
pub(crate) struct Files {
    files: Vec<(PathBuf, Content)>,
    last_opened: RefCell<Option<(u32, File)>>,
}

impl Files {
    pub(crate) fn add_open(&mut self, path: &Path, file: File) -> u32 {
        self.add(path, Content::Open(file))
    }

    pub(crate) fn add_closed(&mut self, path: &Path) -> u32 {
        self.add(path, Content::Closed)
    }

    /// Gives a place to bytes that no file has.
    pub(crate) fn keep(&mut self, bytes: Bytes) -> Place {
        let len = bytes.len() as u32;
        Place { file: self.add(Path::new(""), Content::Memory(bytes)), offset: 0, len }
    }

    fn add(&mut self, path: &Path, content: Content) -> u32 {
        self.files.push((path.to_owned(), content));
        self.files.len() as u32 - 1
    }

    /// # Errors
    /// The file cannot be opened any more.
    pub(crate) fn read(&self, place: Place) -> Result<Bytes, Error> {
        let (path, content) = &self.files[place.file as usize];
        let read = |file: &File| {
            let mut bytes = vec![0; place.len as usize];
            file.read_exact_at(&mut bytes, place.offset).map_err(Error::reading(path))?;
            Ok(bytes.into())
        };
        match content {
            Content::Memory(bytes) => Ok(bytes.clone()),
            Content::Open(file) => read(file),
            Content::Closed => {
                let mut last_opened = self.last_opened.borrow_mut();
                let file = match last_opened.take() {
                    Some((number, file)) if number == place.file => file,
                    _ => File::open(path).map_err(Error::reading(path))?,
                };
                read(&last_opened.insert((place.file, file)).1)
            }
        }
    }
}
