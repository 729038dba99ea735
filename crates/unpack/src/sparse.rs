//! Fills in the holes of a sparse file in a pax archive. The library does that only for GNU's own format.
//!
//! | version | the list of the parts that are stored |
//! |---|---|
//! | 0.0 | attributes `GNU.sparse.offset` and `GNU.sparse.numbytes`, in turn |
//! | 0.1 | attribute `GNU.sparse.map`, with commas |
//! | 1.0 | lines at the beginning of the entry, after their count, and padded to a whole block |

use std::collections::VecDeque;
use std::io::{self, Read};
use std::ops::Range;

use tar::PaxExtensions;

use crate::stream::Exactly;

const BLOCK_BYTES: usize = 512;
/// The list takes at most 16 MiB of memory. A longer one is refused.
const MAX_PARTS: u64 = 1 << 20;

/// What the attributes of an entry say about its holes.
#[derive(Default)]
pub(crate) struct Holes {
    /// The file's real name.
    pub name: Option<Vec<u8>>,
    len: u64,
    /// The offset and length of each part; `None` if they are in the entry.
    numbers: Option<Vec<u64>>,
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "invalid map of a sparse file")
}

fn number(text: &[u8]) -> io::Result<u64> {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or_else(invalid)
}

impl Holes {
    /// `None` if the entry is not sparse.
    pub fn of(attributes: PaxExtensions<'_>) -> io::Result<Option<Self>> {
        let mut holes: Option<Self> = None;
        // The library cannot read a binary attribute with a newline, and finds the next one after it.
        for attribute in attributes.flatten() {
            let Some(key) = attribute.key_bytes().strip_prefix(b"GNU.sparse.") else { continue };
            let (holes, value) = (holes.get_or_insert_default(), attribute.value_bytes());
            match key {
                b"name" => holes.name = Some(value.to_vec()),
                b"size" | b"realsize" => holes.len = number(value)?,
                b"offset" | b"numbytes" | b"map" => {
                    for text in value.split(|byte| *byte == b',') {
                        holes.numbers.get_or_insert_default().push(number(text)?);
                    }
                }
                _ => {}
            }
        }
        Ok(holes)
    }

    /// The whole file, from the entry's content.
    pub fn fill<R: Read>(self, mut stored: R) -> io::Result<Filled<R>> {
        let numbers = self.numbers.map_or_else(|| read_numbers(&mut stored), Ok)?;
        let mut parts = VecDeque::new();
        let mut end = 0;
        for pair in numbers.chunks(2) {
            let [start, len] = *pair else { return Err(invalid()) };
            end = start.checked_add(len).filter(|next| end <= start && *next <= self.len).ok_or_else(invalid)?;
            parts.push_back(start..end);
        }
        Ok(Filled { stored, parts, offset: 0, len: self.len })
    }
}

fn read_numbers(stored: &mut impl Read) -> io::Result<Vec<u64>> {
    let mut count = None;
    let mut numbers = Vec::new();
    let mut line = Vec::new();
    loop {
        let mut block = [0; BLOCK_BYTES];
        stored.read_exact(&mut block)?;
        for byte in block {
            if byte != b'\n' {
                line.push(byte);
                continue;
            }
            let next = number(&std::mem::take(&mut line))?;
            match count {
                None if next > MAX_PARTS => return Err(invalid()),
                None => count = Some(2 * next as usize),
                Some(_) => numbers.push(next),
            }
            if count == Some(numbers.len()) {
                return Ok(numbers);
            }
        }
        if line.len() > BLOCK_BYTES {
            return Err(invalid());
        }
    }
}

pub(crate) struct Filled<R> {
    stored: R,
    parts: VecDeque<Range<u64>>,
    offset: u64,
    len: u64,
}

impl<R: Read> Read for Filled<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.parts.front().is_some_and(|part| part.end <= self.offset) {
            self.parts.pop_front();
        }
        let next = self.parts.front().cloned().unwrap_or(self.len..self.len);
        let is_stored = next.contains(&self.offset);
        let left = if is_stored { next.end } else { next.start } - self.offset;
        let len = if is_stored {
            Exactly { reader: &mut self.stored, left }.read(buffer)?
        } else {
            io::repeat(0).take(left).read(buffer)?
        };
        self.offset += len as u64;
        Ok(len)
    }
}
