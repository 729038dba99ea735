//! The keys of a node.

use std::cmp::Ordering;

use dolmen_types::common_prefix_len;

use crate::index::FANOUT;

/// Number of entries by which a node's arrays grow: small steps keep memory use close to what is needed.
pub(crate) const GROWTH: usize = 8;

/// Sorted keys in one buffer: first their common prefix, then the rest of each key. A separate array contains the first
/// bytes of each key after the prefix. So a lookup reads a few cache lines of `marks` and one key, while a binary search
/// over the keys would miss the cache at every step.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    bytes: Vec<u8>,
    marks: Vec<Mark>,
    /// Length of a common prefix of all keys, which is not necessarily the longest.
    prefix: usize,
}

/// A key of a node. It is only assembled when it is asked for, because most visitors do not need it.
#[derive(Clone, Copy)]
pub struct KeyAt<'k> {
    keys: &'k Keys,
    at: usize,
}

impl KeyAt<'_> {
    /// Replaces the content of `key` by this one.
    pub(crate) fn write(self, key: &mut Vec<u8>) {
        self.keys.write(self.at, key);
    }

    pub(crate) fn to_vec(self) -> Vec<u8> {
        self.keys.get(self.at)
    }
}

#[derive(Clone, Copy, Debug)]
struct Mark {
    /// The first four bytes after the prefix, padded with zeroes. Sorted like the keys, but not unique.
    head: u32,
    /// The end of the key in the buffer; the part after the prefix begins at the end of the previous key.
    end: u32,
}

/// The first four bytes as a number, padded with zeroes.
fn head(suffix: &[u8]) -> u32 {
    let byte = |at: usize| suffix.get(at).copied().unwrap_or(0);
    u32::from_be_bytes([byte(0), byte(1), byte(2), byte(3)])
}

impl Keys {
    pub(crate) fn len(&self) -> usize {
        self.marks.len()
    }

    fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix]
    }

    fn start(&self, at: usize) -> usize {
        if at == 0 { self.prefix } else { self.marks[at - 1].end as usize }
    }

    /// The part of a key after the prefix.
    fn suffix(&self, at: usize) -> &[u8] {
        &self.bytes[self.start(at)..self.marks[at].end as usize]
    }

    /// The key at a position, to be assembled later.
    pub(crate) fn at(&self, at: usize) -> KeyAt<'_> {
        KeyAt { keys: self, at }
    }

    pub(crate) fn get(&self, at: usize) -> Vec<u8> {
        let mut key = Vec::with_capacity(self.prefix + self.suffix(at).len());
        self.write(at, &mut key);
        key
    }

    /// Replaces the content of `key` by the key at position `at`.
    pub(crate) fn write(&self, at: usize, key: &mut Vec<u8>) {
        key.clear();
        key.extend_from_slice(self.prefix());
        key.extend_from_slice(self.suffix(at));
    }

    /// Finds a key by the part after the prefix; `Err` is the position at which to insert it.
    fn search(&self, suffix: &[u8]) -> Result<usize, usize> {
        let head = head(suffix);
        let mut low = self.marks.partition_point(|mark| mark.head < head);
        let mut high = low + self.marks[low..].iter().take_while(|mark| mark.head == head).count();
        while low < high {
            let middle = (low + high) / 2;
            match self.suffix(middle).cmp(suffix) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Finds a key; `Err` is the position at which to insert it.
    pub(crate) fn place(&self, key: &[u8]) -> Result<usize, usize> {
        if self.marks.is_empty() {
            return Err(0);
        }
        match key[..key.len().min(self.prefix)].cmp(self.prefix()) {
            Ordering::Less => Err(0),
            Ordering::Equal => self.search(&key[self.prefix..]),
            Ordering::Greater => Err(self.len()),
        }
    }

    /// The position of `key`, if it exists.
    pub(crate) fn find(&self, key: &[u8]) -> Option<usize> {
        self.search(key.strip_prefix(self.prefix())?).ok()
    }

    /// Number of keys below `key`.
    pub(crate) fn below(&self, key: &[u8]) -> usize {
        self.place(key).unwrap_or_else(|at| at)
    }

    /// Number of keys at or below `key`.
    pub(crate) fn up_to(&self, key: &[u8]) -> usize {
        self.place(key).map_or_else(|at| at, |at| at + 1)
    }

    pub(crate) fn insert(&mut self, at: usize, key: &[u8]) {
        if self.marks.is_empty() {
            self.bytes.clear();
            self.bytes.extend_from_slice(key);
            self.prefix = key.len();
        } else {
            let prefix = common_prefix_len(self.prefix(), key);
            if prefix < self.prefix {
                self.set_prefix(prefix);
            }
        }
        let start = self.start(at);
        let suffix = &key[self.prefix..];
        if self.bytes.capacity() - self.bytes.len() < suffix.len() {
            self.bytes.reserve_exact(suffix.len() * GROWTH.min(FANOUT - self.len().min(FANOUT - 1)));
        }
        let old = self.bytes.len();
        self.bytes.extend_from_slice(suffix);
        if start < old {
            self.bytes.copy_within(start..old, start + suffix.len());
            self.bytes[start..start + suffix.len()].copy_from_slice(suffix);
        }
        grow(&mut self.marks);
        self.marks.insert(at, Mark { head: head(suffix), end: start as u32 });
        for mark in &mut self.marks[at..] {
            mark.end += len_u32(suffix.len());
        }
    }

    pub(crate) fn remove(&mut self, at: usize) {
        let (start, end) = (self.start(at), self.marks[at].end as usize);
        self.bytes.drain(start..end);
        self.marks.remove(at);
        for later in &mut self.marks[at..] {
            later.end -= (end - start) as u32;
        }
    }

    /// Removes and returns the keys from position `at` on.
    pub(crate) fn split_off(&mut self, at: usize) -> Self {
        let (start, prefix) = (self.start(at), self.prefix);
        let mut bytes = Vec::with_capacity(prefix + self.bytes.len() - start);
        bytes.extend_from_slice(self.prefix());
        bytes.extend_from_slice(&self.bytes[start..]);
        self.bytes.truncate(start);
        let mut marks = self.marks.split_off(at);
        for mark in &mut marks {
            mark.end -= (start - prefix) as u32;
        }
        self.bytes.shrink_to(start + start / 8);
        self.marks.shrink_to(at + GROWTH);
        let mut right = Self { bytes, marks, prefix };
        self.find_prefix();
        right.find_prefix();
        right
    }

    pub(crate) fn append(&mut self, other: &Self) {
        if other.marks.is_empty() {
            return;
        }
        if self.marks.is_empty() {
            (self.bytes, self.prefix) = (other.prefix().to_vec(), other.prefix);
        }
        let prefix = common_prefix_len(self.prefix(), other.prefix());
        self.set_prefix(prefix);
        let rest = &other.prefix()[prefix..];
        self.bytes.reserve_exact(other.bytes.len() + other.len() * rest.len());
        self.marks.reserve_exact(other.len());
        for at in 0..other.len() {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(rest);
            self.bytes.extend_from_slice(other.suffix(at));
            self.marks.push(Mark { head: head(&self.bytes[start..]), end: len_u32(self.bytes.len()) });
        }
        self.find_prefix();
    }

    /// Keeps the keys for which `keep` is true.
    pub(crate) fn retain(&mut self, keep: &[bool]) {
        let (mut bytes, mut marks) = (Vec::with_capacity(self.bytes.len()), Vec::with_capacity(self.len()));
        bytes.extend_from_slice(self.prefix());
        for at in (0..self.len()).filter(|at| keep[*at]) {
            bytes.extend_from_slice(self.suffix(at));
            marks.push(Mark { end: bytes.len() as u32, ..self.marks[at] });
        }
        bytes.shrink_to_fit();
        marks.shrink_to_fit();
        *self = Self { bytes, marks, prefix: self.prefix };
    }

    /// Sets the prefix to the longest possible one, which the first and last key share.
    fn find_prefix(&mut self) {
        if let Some(last) = self.len().checked_sub(1) {
            self.set_prefix(self.prefix + common_prefix_len(self.suffix(0), self.suffix(last)));
        }
    }

    /// Rewrites the keys with a common prefix of this length.
    fn set_prefix(&mut self, prefix: usize) {
        if prefix == self.prefix {
            return;
        }
        let (old, more) = (self.prefix, prefix.saturating_sub(self.prefix));
        // Bytes move from the prefix to each key, or the other way round.
        let each = &self.bytes[prefix.min(old)..old];
        let mut bytes = Vec::with_capacity(self.bytes.len() + self.len() * each.len());
        bytes.extend_from_slice(&self.bytes[..prefix]);
        let mut start = old;
        for mark in &mut self.marks {
            let from = bytes.len();
            bytes.extend_from_slice(each);
            bytes.extend_from_slice(&self.bytes[start + more..mark.end as usize]);
            start = mark.end as usize;
            *mark = Mark { head: head(&bytes[from..]), end: len_u32(bytes.len()) };
        }
        bytes.shrink_to_fit();
        (self.bytes, self.prefix) = (bytes, prefix);
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes.capacity() + self.marks.capacity() * size_of::<Mark>()
    }

    /// Total length of all keys, including the prefix in each of them.
    pub(crate) fn byte_len(&self) -> usize {
        self.bytes.len() + self.prefix * self.len().saturating_sub(1)
    }

    /// Checks the invariants that searches rely on, for tests.
    #[cfg(test)]
    pub(crate) fn check(&self) {
        let there = |at: usize| self.place(&self.get(at)) == Ok(at) && self.find(&self.get(at)) == Some(at);
        assert!((0..self.len()).all(there));
        assert!((0..self.len()).all(|at| self.marks[at].head == head(self.suffix(at))));
    }
}

fn len_u32(len: usize) -> u32 {
    u32::try_from(len).expect("a leaf holds less than 4 GiB: requests are far smaller")
}

pub(crate) fn grow<T>(vec: &mut Vec<T>) {
    if vec.len() == vec.capacity() {
        vec.reserve_exact(GROWTH);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_compare_like_slices_wherever_they_differ() {
        let mut keys = vec![Vec::new()];
        for len in 1..=25 {
            for (at, byte) in (0..len).flat_map(|at| [0, 1, 0xff].map(|byte| (at, byte))) {
                let mut key = vec![1; len];
                key[at] = byte;
                keys.push(key);
            }
        }
        for (a, b) in keys.iter().flat_map(|a| keys.iter().map(move |b| (a, b))) {
            assert_eq!(common_prefix_len(a, b), a.iter().zip(b).take_while(|(a, b)| a == b).count());
            assert!(a > b || head(a) <= head(b), "{a:?} {b:?}");
        }
    }
}
