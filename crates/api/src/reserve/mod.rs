//! The decisions about a full quota, without clock, locks or I/O. ADR 0017 gives the reasons.
//!
//! The *reserve* is extra space above the quota, a tenth of its size. A set of keys is *restricted* if it has more
//! bytes among the newest records than are left in the reserve. Restricted keys may not grow; all others may.
//!
//! | module | decides |
//! |---|---|
//! | `write` | what kind of write a request is |
//! | `admission` | whether that write fits the quotas of the store and of a prefix |
//! | `restriction` | which keys are restricted |
//! | `compaction` | how far to compact early |

mod admission;
mod compaction;
mod restriction;
mod write;

pub(crate) use admission::{Refusal, admit, prefix_limit};
pub use compaction::{Reclaimable, Revisions};
pub use restriction::{Newest, Record, Restriction, Scope};
pub(crate) use write::Kind;

/// A quota in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota(pub u64);

impl Quota {
    /// The given percentage of the quota, in bytes.
    pub fn percent(self, percent: u64) -> u64 {
        u64::try_from(u128::from(self.0) * u128::from(percent) / 100).unwrap_or(u64::MAX)
    }

    /// From this many live bytes on, old versions are compacted early.
    pub fn nearly_full(self) -> u64 {
        self.percent(95)
    }

    /// The bytes that new data may still take, in the quota and the reserve.
    pub fn left(self, live_bytes: u64) -> u64 {
        self.limit(Kind::Growth).saturating_sub(live_bytes)
    }

    /// A size in bytes that is too small to justify restricting keys or scanning the store.
    pub(crate) fn negligible(self) -> u64 {
        self.0 / 400
    }

    /// The store size, in bytes, up to which a kind of write is accepted above the quota. Less important kinds cannot
    /// take the space of the others.
    fn limit(self, kind: Kind) -> u64 {
        match kind {
            Kind::Growth => self.percent(108),
            Kind::Update => self.percent(108).midpoint(self.percent(109)),
            Kind::Deletion => self.percent(109),
            Kind::Heartbeat => self.percent(110),
        }
    }

    /// The live bytes at which NOSPACE is raised.
    pub fn alarm_at(self, has_reserve: bool) -> u64 {
        if has_reserve { self.limit(Kind::Heartbeat) } else { self.0 }
    }

    /// The live bytes below which NOSPACE is cleared.
    pub fn disarm_below(self, has_reserve: bool) -> u64 {
        if has_reserve { self.limit(Kind::Deletion) } else { self.nearly_full() }
    }
}
