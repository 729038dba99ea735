//! The revision and term at which a restored or rescued cluster continues. Caches rely on revisions never being used
//! twice, and some clients refuse a lower term than they have seen.

/// The margins cover revisions and terms that clients have seen, but that are in no backup and on no surviving member.
const REVISION_MARGIN: i64 = 1_000_000_000;
const TERM_MARGIN: u64 = 1_000;
/// The first revision is a multiple of this, so that slightly different known revisions usually give the same result.
const REVISION_STEP: i64 = 1_000_000;

/// The numbers in a response header that must never decrease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub revision: i64,
    pub term: u64,
}

impl Counters {
    /// The highest revision and the highest term.
    pub fn highest(all: impl IntoIterator<Item = Self>) -> Self {
        let max = |a: Self, b: Self| Self { revision: a.revision.max(b.revision), term: a.term.max(b.term) };
        all.into_iter().fold(Self::default(), max)
    }

    /// The revision and term at which a cluster continues, if `self` has the highest known ones.
    #[must_use]
    pub fn with_margin(self) -> Self {
        Self {
            revision: (self.revision / REVISION_STEP + 1).saturating_mul(REVISION_STEP).saturating_add(REVISION_MARGIN),
            term: (self.term / TERM_MARGIN + 2).saturating_mul(TERM_MARGIN),
        }
    }
}
