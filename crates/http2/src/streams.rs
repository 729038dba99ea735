//! The open streams of a connection.

use std::borrow::Cow;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, Hasher, RandomState};

use bytes::{Bytes, BytesMut};

use crate::head::Head;

/// Identifies a stream within its connection.
pub type StreamId = i32;

/// A response field with a static name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    pub name: &'static str,
    pub value: Cow<'static, str>,
}

/// The trailers of a response.
pub type Trailers = [Option<Field>; 2];

/// An open stream.
#[derive(Default)]
pub struct Stream {
    /// The caller's tag; see [`crate::Session::accept`].
    pub tag: Option<usize>,
    /// The request's fields, until taken.
    pub head: Option<Head>,
    /// The part of the body that has arrived and was not taken.
    pub inbox: BytesMut,
    /// The peer has sent everything.
    pub ended: bool,
    /// A [`crate::Event::Data`] is pending.
    pub announced: bool,
    /// The unsent part of the response's body, and its length.
    pub outbox: VecDeque<Bytes>,
    pub queued: usize,
    /// Nothing more will be pushed.
    pub finished: bool,
    /// Sent after the response's body.
    pub trailers: Trailers,
    /// nghttp2 asked for more of the response when there was none.
    pub deferred: bool,
}

/// The open streams by number.
pub type Streams = HashMap<StreamId, Stream, Key>;

/// Hashes stream numbers. The peer chooses the numbers but does not know the key, so it cannot prepare collisions.
#[derive(Clone)]
pub struct Key(u64);

impl Default for Key {
    fn default() -> Self {
        // One key for all connections of a thread would do; this random source costs no system call.
        Self(RandomState::new().hash_one(0) | 1)
    }
}

impl BuildHasher for Key {
    type Hasher = MultiplyHasher;

    fn build_hasher(&self) -> MultiplyHasher {
        MultiplyHasher { key: self.0, hash: 0 }
    }
}

/// The hasher of [`Key`]: one multiplication per number.
pub struct MultiplyHasher {
    key: u64,
    hash: u64,
}

impl Hasher for MultiplyHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_i32((*byte).into());
        }
    }

    fn write_i32(&mut self, number: i32) {
        let product = u128::from(self.hash ^ number as u64 ^ self.key) * u128::from(self.key);
        self.hash = (product >> 64) as u64 ^ product as u64;
    }

    fn finish(&self) -> u64 {
        self.hash
    }
}
