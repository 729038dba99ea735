//! Every record that was found, without its key and value.

use std::hash::{BuildHasher, RandomState};
use std::ops::Index;

use bytes::Bytes;
use dolmen_proto::mvccpb::KeyValue;
use dolmen_types::Revision;
use prost::Message;

use crate::Error;
use crate::files::{Files, Place};

/// Stands for a key. It has 128 bits and a random seed, so that no two keys share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct KeyId([u64; 2]);

/// The position of a record in [`Records`].
pub(crate) type RecordId = u32;

/// How far the value of a record can be trusted, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    Intact,
    /// It can be decoded, but something shows damage in its place.
    Suspect,
    /// Only the key is known.
    Lost,
}

/// One revision of one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    pub key: KeyId,
    pub main: i64,
    pub sub: u32,
    pub lease: i64,
    /// The encoded `KeyValue`.
    pub payload: Place,
    pub is_tombstone: bool,
    /// Whether it is a Kubernetes object that can be [checked](crate::objects), and has no checksum of its own.
    pub is_object: bool,
    pub condition: Condition,
}

impl Record {
    pub(crate) fn revision(&self) -> Revision {
        Revision::new(self.main, self.sub.into())
    }

    /// Whether it is the empty record by which a restore has raised the revision.
    pub(crate) fn is_marker(&self) -> bool {
        self.payload.len == 0
    }
}

#[derive(Default)]
pub(crate) struct Records {
    pub all: Vec<Record>,
    pub files: Files,
    hashers: [RandomState; 2],
}

impl Records {
    pub(crate) fn key_id(&self, key: &[u8]) -> KeyId {
        KeyId(self.hashers.each_ref().map(|hasher| hasher.hash_one(key)))
    }

    /// The id that the next record will get.
    pub(crate) fn next_id(&self) -> RecordId {
        self.all.len() as RecordId
    }

    /// # Errors
    /// The file cannot be read any more.
    pub(crate) fn payload(&self, id: RecordId) -> Result<Bytes, Error> {
        self.files.read(self[id].payload)
    }

    /// # Errors
    /// The file cannot be read any more.
    pub(crate) fn key_value(&self, id: RecordId) -> Result<KeyValue, Error> {
        // It was decoded or checksummed when it was found.
        Ok(KeyValue::decode(self.payload(id)?).unwrap_or_default())
    }

    /// The key alone, which does not keep the value in memory.
    ///
    /// # Errors
    /// The file cannot be read any more.
    pub(crate) fn key(&self, id: RecordId) -> Result<Bytes, Error> {
        Ok(Bytes::copy_from_slice(&self.key_value(id)?.key))
    }
}

impl Index<RecordId> for Records {
    type Output = Record;

    fn index(&self, id: RecordId) -> &Record {
        &self.all[id as usize]
    }
}
