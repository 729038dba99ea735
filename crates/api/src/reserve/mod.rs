//! The decisions about a full quota, without clock, locks or I/O. ADR 0017 gives the reasons.
//!
//! The *reserve* is a tenth of the quota on top of it. Keys that filled the quota are *restricted*: they may not grow into
//! the reserve, while all others may.
//!
//! | module | decides |
//! |---|---|
//! | `write` | what kind of write a request is |
//! | `admission` | whether that write may use the reserve |
//! | `restriction` | which keys are restricted |
//! | `compaction` | how far to compact early |

mod admission;
mod compaction;
mod restriction;
mod write;

pub(crate) use admission::{Refusal, admit};
pub use compaction::{Reclaimable, Revisions};
pub use restriction::{Record, Restriction, Restrictions, Scope, Tally};
pub(crate) use write::Kind;

/// A quota in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota(pub u64);

impl Quota {
    /// A share of the quota, in bytes.
    pub fn percent(self, percent: u64) -> u64 {
        u64::try_from(u128::from(self.0) * u128::from(percent) / 100).unwrap_or(u64::MAX)
    }

    /// From this many live bytes on, old versions are compacted early.
    pub fn nearly_full(self) -> u64 {
        self.percent(95)
    }

    /// The live bytes at which NOSPACE is raised.
    pub fn alarm_at(self, has_reserve: bool) -> u64 {
        if has_reserve { self.percent(110) } else { self.0 }
    }

    /// The live bytes below which NOSPACE is cleared.
    pub fn disarm_below(self, has_reserve: bool) -> u64 {
        if has_reserve { self.percent(108) } else { self.nearly_full() }
    }
}
