//! Sets of keys that consist of several ranges, such as those that a user may read.

use bytes::Bytes;
use dolmen_types::KeyRange;

/// The first key of a range, and the first after it; `None` if it has no end.
type Bounds = (Bytes, Option<Bytes>);

/// A union of ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySet {
    /// In order; none is empty, and they neither overlap nor touch.
    ranges: Vec<Bounds>,
}

impl FromIterator<KeyRange> for KeySet {
    fn from_iter<I: IntoIterator<Item = KeyRange>>(ranges: I) -> Self {
        let mut given: Vec<Bounds> = ranges.into_iter().map(|range| (range.start().clone(), range.end())).collect();
        given.retain(|(start, end)| is_before(start, end));
        given.sort_unstable();
        let mut ranges: Vec<Bounds> = Vec::with_capacity(given.len());
        for (start, end) in given {
            match ranges.last_mut() {
                Some((_, last)) if last.as_ref().is_none_or(|last| *last >= start) => {
                    *last = last.take().zip(end).map(|(last, end)| last.max(end));
                }
                _ => ranges.push((start, end)),
            }
        }
        Self { ranges }
    }
}

impl KeySet {
    /// Every key.
    pub fn all() -> Self {
        Self { ranges: vec![(Bytes::new(), None)] }
    }

    /// True when `key` is in the set.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.after(key).first().is_some_and(|(start, _)| start <= key)
    }

    /// True when every key that begins with `prefix` is in the set.
    pub fn contains_prefix(&self, prefix: &Bytes) -> bool {
        self.with_prefix(prefix).next() == Some((prefix.clone(), prefix_end(prefix)))
    }

    /// The keys of this set that begin with `prefix`.
    pub fn under(&self, prefix: &Bytes) -> Self {
        Self { ranges: self.with_prefix(prefix).collect() }
    }

    /// The ranges of [`KeySet::under`].
    pub(crate) fn with_prefix(&self, prefix: &Bytes) -> impl Iterator<Item = Bounds> {
        let limit = prefix_end(prefix);
        self.after(prefix).iter().map_while(move |(start, end)| {
            let end = end.iter().chain(&limit).min().cloned();
            is_before(start, &limit).then(|| (start.max(prefix).clone(), end))
        })
    }

    /// The first range with keys from `key` on, without those before.
    pub(crate) fn first_from(&self, key: Bytes) -> Option<Bounds> {
        let (start, end) = self.after(&key).first()?;
        Some((key.max(start.clone()), end.clone()))
    }

    /// The ranges that end after `key`.
    fn after(&self, key: &[u8]) -> &[Bounds] {
        &self.ranges[self.ranges.partition_point(|(_, end)| !is_before(key, end))..]
    }
}

fn is_before(key: &[u8], end: &Option<Bytes>) -> bool {
    end.as_deref().is_none_or(|end| key < end)
}

/// The first key after all that begin with `prefix`; `None` if there is none.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat().into())
}
