//! Damaged records: what is known about them, and what can replace them.

use bytes::Bytes;
use dolmen_revlog::{RecordMeta, Verified};
use dolmen_types::Revision;

use crate::kv::{KeyValueRef, put_key};
use crate::reader::Reader;

/// A record of a sealed segment whose payload may be lost.
#[derive(Clone, Debug)]
pub struct Lost {
    meta: RecordMeta,
    /// CRC-32C of the payload; not available in segments of format version 1.
    crc: Option<u32>,
    /// Whether the record can still be read: it is above the compact revision, or the newest one of its key as of there.
    pub needed: bool,
}

impl Reader {
    /// See [`dolmen_revlog::Reader::verify`].
    pub fn verify(&self, from: Revision, bytes: u64) -> Verified {
        self.log().verify(from, bytes)
    }

    /// See [`dolmen_revlog::Reader::damaged_in_segment`].
    pub fn damaged_in_segment(&self, rev: Revision) -> Vec<Revision> {
        self.log().damaged_in_segment(rev)
    }

    /// What the store still knows about a record. `None` if it knows nothing, or if the record is in the growing file.
    pub fn lost(&self, rev: Revision) -> Option<Lost> {
        let (meta, crc) = self.log().described(rev)?;
        let inner = self.shared.inner.read();
        let needed = rev.main > inner.floor()
            || inner.index.get(&meta.key, Revision::end_of(inner.floor())).is_some_and(|found| found.modified == rev);
        Some(Lost { meta, crc, needed })
    }
}

impl Lost {
    /// The key of the record.
    pub fn key(&self) -> &Bytes {
        &self.meta.key
    }

    /// The payload, if it can be reconstructed locally: that of a tombstone only has the key.
    pub fn rebuilt(&self) -> Option<Bytes> {
        let mut payload = Vec::new();
        put_key(&mut payload, &self.meta.key);
        Some(payload.into()).filter(|payload| self.meta.tombstone && self.is(payload))
    }

    /// Whether a payload from another member is the original one.
    pub fn is(&self, payload: &Bytes) -> bool {
        let meta = &self.meta;
        let modified = if meta.tombstone { 0 } else { meta.rev.main };
        let same = KeyValueRef::decode(payload).is_some_and(|kv| {
            let found = (kv.key, kv.mod_revision, kv.create_revision, kv.version, kv.lease);
            found == (&meta.key[..], modified, meta.create, meta.version, meta.lease)
        });
        same && payload.len() == meta.len as usize && self.crc.is_none_or(|crc| crc == crc32c::crc32c(payload))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_original_payload_is_accepted() {
        let key = Bytes::from_static(b"key");
        let kv = KeyValueRef { key: &key, create_revision: 3, mod_revision: 7, version: 2, value: b"value", lease: 5 };
        let payload = kv.encode();
        let rev = Revision::new(7, 1);
        let len = payload.len() as u32;
        let meta = RecordMeta { rev, tombstone: false, create: 3, version: 2, lease: 5, key: key.clone(), len };
        let lost = Lost { meta: meta.clone(), crc: Some(crc32c::crc32c(&payload)), needed: true };
        let without = Lost { crc: None, ..lost.clone() };
        assert!(lost.is(&payload) && without.is(&payload) && lost.rebuilt().is_none());
        let other = KeyValueRef { value: b"valve", ..kv }.encode();
        assert!(!lost.is(&other), "the checksum tells values apart");
        for other in [
            KeyValueRef { mod_revision: 6, ..kv },
            KeyValueRef { version: 1, ..kv },
            KeyValueRef { lease: 4, ..kv },
            KeyValueRef { value: b"", ..kv },
        ] {
            assert!(!without.is(&other.encode()));
        }
        assert!(!without.is(&Bytes::from_static(b"junk")));

        let meta = RecordMeta { tombstone: true, create: 0, version: 0, lease: 0, len: 5, ..meta };
        let tombstone = Lost { meta, crc: None, needed: true };
        assert_eq!(tombstone.rebuilt().as_deref(), Some(&b"\x0a\x03key"[..]));
    }
}
