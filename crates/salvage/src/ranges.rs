//! A set of key ranges.

use dolmen_types::KeyRange;

/// In order, and apart from each other.
#[derive(Default)]
pub(crate) struct Ranges(Vec<KeyRange>);

/// A copy that does not keep the range's entry in memory.
pub(crate) fn detached(range: &KeyRange) -> KeyRange {
    match range {
        KeyRange::Single(key) => KeyRange::Single(key.to_vec().into()),
        KeyRange::Range(start, end) => KeyRange::Range(start.to_vec().into(), end.to_vec().into()),
        KeyRange::From(start) => KeyRange::From(start.to_vec().into()),
    }
}

impl Ranges {
    pub(crate) fn new(mut ranges: Vec<KeyRange>) -> Self {
        ranges.sort_by(|one, other| one.start().cmp(other.start()));
        ranges.dedup_by(|next, kept| {
            let overlaps = kept.contains(next.start());
            if overlaps {
                *kept = match kept.end().zip(next.end()) {
                    Some((one, other)) => KeyRange::Range(kept.start().clone(), one.max(other)),
                    None => KeyRange::From(kept.start().clone()),
                };
            }
            overlaps
        });
        Self(ranges)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        let begun = self.0.partition_point(|range| range.start() <= key);
        self.0[..begun].last().is_some_and(|range| range.contains(key))
    }
}
