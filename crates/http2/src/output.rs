//! Data to be sent to the peer.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

/// Pieces of a body from this size on are referenced instead of copied; for smaller ones, copying is cheaper than a
/// separate write.
const LARGE: usize = 2 << 10;

/// The output of [`crate::Session::send`]: consecutive frames, to be read as a [`Buf`]. Large pieces of bodies are not
/// copied, so they keep the memory of their body alive until they are read.
///
/// Invariants: `small[read..]` is unread; positions in `large` ascend, and none is below `read`.
#[derive(Debug, Default)]
pub struct Output {
    /// Everything but the large pieces.
    small: Vec<u8>,
    read: usize,
    /// Large pieces, each with the length of `small` that precedes it.
    large: VecDeque<(usize, Bytes)>,
    unread: usize,
}

impl Output {
    /// Appends a copy of `bytes`.
    pub fn copy(&mut self, bytes: &[u8]) {
        self.small.extend_from_slice(bytes);
        self.unread += bytes.len();
    }

    /// Appends a piece of a body.
    pub(crate) fn share(&mut self, piece: Bytes) {
        if piece.len() < LARGE {
            return self.copy(&piece);
        }
        self.unread += piece.len();
        self.large.push_back((self.small.len(), piece));
    }

    /// Drops the content but keeps the memory.
    pub fn clear(&mut self) {
        self.small.clear();
        self.large.clear();
        (self.read, self.unread) = (0, 0);
    }

    /// Moves out the unread data, into no more memory than necessary.
    pub fn take_unread(&mut self) -> Self {
        let before = self.read;
        let large = self.large.drain(..).map(|(at, piece)| (at - before, piece)).collect();
        let unread = Self { small: self.small[before..].to_vec(), read: 0, large, unread: self.unread };
        self.clear();
        unread
    }
}

impl Buf for Output {
    fn remaining(&self) -> usize {
        self.unread
    }

    fn chunk(&self) -> &[u8] {
        match self.large.front() {
            Some((at, piece)) if *at == self.read => piece,
            Some((at, _)) => &self.small[self.read..*at],
            None => &self.small[self.read..],
        }
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut from = self.read;
        let parts = self.large.iter().flat_map(|(at, piece)| {
            let small = &self.small[std::mem::replace(&mut from, *at)..*at];
            [small, piece]
        });
        let last = self.large.back().map_or(self.read, |(at, _)| *at);
        let parts = parts.chain([&self.small[last..]]).filter(|part| !part.is_empty());
        let mut count = 0;
        for (slice, part) in slices.iter_mut().zip(parts) {
            *slice = IoSlice::new(part);
            count += 1;
        }
        count
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.unread, "cannot advance past the end of the output");
        self.unread -= count;
        while count > 0 {
            let part = self.chunk().len().min(count);
            match self.large.front_mut() {
                Some((at, piece)) if *at == self.read => {
                    piece.advance(part);
                    if piece.is_empty() {
                        self.large.pop_front();
                    }
                }
                _ => self.read += part,
            }
            count -= part;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Alternating small and large pieces, and their concatenation.
    fn output() -> (Output, Vec<u8>) {
        let (mut output, mut all) = (Output::default(), Vec::new());
        for (nth, len) in [9, LARGE, LARGE + 1, 9, 1, LARGE - 1, 3 * LARGE, 5].into_iter().enumerate() {
            let piece = vec![nth as u8; len];
            all.extend_from_slice(&piece);
            if len == 9 { output.copy(&piece) } else { output.share(piece.into()) }
        }
        (output, all)
    }

    #[test]
    fn output_is_read_in_order_with_any_read_size() {
        for step in [1, 8, 9, 10, LARGE, LARGE + 9, 5 * LARGE, usize::MAX] {
            let (mut output, all) = output();
            let mut read = Vec::new();
            while output.has_remaining() {
                assert_eq!(output.remaining(), all.len() - read.len());
                let mut slices = [IoSlice::new(&[]); 3];
                let count = output.chunks_vectored(&mut slices);
                assert!(count > 0 && *slices[0] == *output.chunk());
                let taken: Vec<u8> =
                    slices[..count].iter().flat_map(|slice| slice.iter().copied()).take(step).collect();
                output.advance(taken.len());
                read.extend(taken);
                if read.len() > all.len() / 2 {
                    output = output.take_unread();
                }
            }
            assert!(read == all, "in steps of {step}");
        }
    }
}
