//! The stored form of a lease: one row of table `lease`, as in etcd's bucket of that name.
//!
//! ```text
//! key    8 bytes, the id big-endian (negative ids sort last, because the bytes are compared as unsigned)
//! value  leasepb.Lease { ID = 1, TTL = 2, RemainingTTL = 3 }, zero fields omitted
//! ```

use bytes::Bytes;
use dolmen_proto::leasepb;
use dolmen_types::LeaseId;
use prost::Message;

/// The part of a lease that survives a restart. The deadline does not: every new leader restarts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRecord {
    pub id: LeaseId,
    /// Seconds granted.
    pub ttl: i64,
    /// Seconds left at the last checkpoint; 0 without one.
    pub remaining_ttl: i64,
}

/// Why a row of table `lease` is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("a lease record cannot be decoded: {what}")]
    Malformed { what: String },
    #[error("a lease record has the invalid id 0")]
    NoId,
}

/// The key of the row.
pub fn record_key(id: LeaseId) -> Bytes {
    Bytes::copy_from_slice(&id.get().to_be_bytes())
}

impl LeaseRecord {
    /// Encodes the value of the row.
    pub fn encode(&self) -> Bytes {
        leasepb::Lease { id: self.id.get(), ttl: self.ttl, remaining_ttl: self.remaining_ttl }.encode_to_vec().into()
    }

    /// Decodes a value written by [`LeaseRecord::encode`] or by etcd. Unknown fields are skipped, as usual in protobuf.
    ///
    /// # Errors
    /// `Malformed` when the bytes are not a `leasepb.Lease`, `NoId` for id 0, which means "no lease" everywhere else.
    pub fn decode(value: &[u8]) -> Result<Self, RecordError> {
        let lease =
            leasepb::Lease::decode(value).map_err(|error| RecordError::Malformed { what: error.to_string() })?;
        let id = LeaseId::new(lease.id).ok_or(RecordError::NoId)?;
        Ok(Self { id, ttl: lease.ttl, remaining_ttl: lease.remaining_ttl })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(id: i64) -> LeaseId {
        LeaseId::new(id).expect("not 0")
    }

    #[test]
    fn records_round_trip_and_refuse_junk() {
        for record in [
            LeaseRecord { id: id(1), ttl: 60, remaining_ttl: 0 },
            LeaseRecord { id: id(-7), ttl: 9_000_000_000, remaining_ttl: 12 },
            LeaseRecord { id: id(i64::MAX), ttl: 1, remaining_ttl: 1 },
        ] {
            assert_eq!(LeaseRecord::decode(&record.encode()), Ok(record));
        }
        assert_eq!(LeaseRecord::decode(b""), Err(RecordError::NoId));
        assert!(matches!(LeaseRecord::decode(b"\xff\xff"), Err(RecordError::Malformed { .. })));
    }

    #[test]
    fn the_bytes_are_etcds() {
        let record = LeaseRecord { id: id(5), ttl: 300, remaining_ttl: 0 };
        assert_eq!(record.encode().as_ref(), [0x08, 0x05, 0x10, 0xac, 0x02]);
        assert_eq!(record_key(id(-1)).as_ref(), [0xff; 8]);
        assert_eq!(record_key(id(0x0102)).as_ref(), [0, 0, 0, 0, 0, 0, 1, 2]);
    }
}
