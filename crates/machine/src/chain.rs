//! A running hash that detects members which have applied different entries.

use bytes::Bytes;
use dolmen_proto::etcdserverpb::{AlarmRequest, InternalRaftRequest, RequestHeader};
use dolmen_types::{Index, Term};

use crate::Machine;

/// The term of a new cluster's first entries, in which no votes are cast. Each founder writes them itself, so raft does
/// not make their bytes equal.
pub const FOUNDING_TERM: Term = Term::new(1);

/// A running hash over all entries applied since `from`. If two members have the same `from` and the same applied index,
/// their `value` must be the same too; otherwise one of them has applied something else.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// The index after which the chain began: that of the last founding entry, of an installed snapshot, or of a reset.
    /// Releases up to 0.6.0 began at 0, and such a chain can differ between right members.
    pub from: Index,
    pub value: u32,
}

impl Chain {
    /// The chain that begins after an index, and has no entries yet.
    pub(crate) fn after(from: Index) -> Self {
        Self { from, value: 0 }
    }

    /// The request after which the chain begins again on all members.
    pub fn reset_request() -> InternalRaftRequest {
        InternalRaftRequest {
            // etcd panics on a request without a header.
            header: Some(RequestHeader::default()),
            // Members that do not know the next field apply the entry as a request to list alarms, which has no effect.
            alarm: Some(AlarmRequest::default()),
            reset_chain: true,
            ..InternalRaftRequest::default()
        }
    }

    pub(crate) fn extend(&mut self, term: Term, data: &[u8]) {
        self.value = crc32c::crc32c_append(self.value, &term.get().to_le_bytes());
        self.value = crc32c::crc32c_append(self.value, data);
    }

    pub(crate) fn to_bytes(self) -> Bytes {
        let mut bytes = Vec::with_capacity(12);
        bytes.extend_from_slice(&self.from.get().to_be_bytes());
        bytes.extend_from_slice(&self.value.to_be_bytes());
        bytes.into()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (from, value) = bytes.split_at_checked(8)?;
        Some(Self {
            from: Index::new(u64::from_be_bytes(from.try_into().ok()?)),
            value: u32::from_be_bytes(value.try_into().ok()?),
        })
    }
}

impl Machine {
    /// The hash of the leases, users and roles while the chain covers the founding entries, and so proves nothing.
    pub fn table_hash(&self) -> Option<u32> {
        self.table_hash.as_ref().map(|hash| hash.value(self.auth.is_enabled()))
    }

    /// Begins the chain again after the last applied entry.
    pub(crate) fn reset_chain(&mut self) {
        self.chain = Chain::after(self.applied);
        self.table_hash = None;
        self.ops.push(crate::authors::chain_row(self.applied));
    }
}

/// The key in table `Meta` that contains the [`Chain`]; never exported.
pub(crate) const CHAIN: &str = "dolmenChain";
