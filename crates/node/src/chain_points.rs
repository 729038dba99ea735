//! Samples of the running hash over applied entries, at indexes that other members sample too.

use std::collections::VecDeque;

use dolmen_types::{Index, Term};

/// The hash over all entries after `from`, up to and including `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChainPoint {
    pub index: Index,
    pub term: Term,
    pub from: Index,
    pub value: u32,
    /// The revision of the key space after that entry. Unlike the hash, it also depends on the state before `from`.
    pub revision: i64,
    /// [`Machine::table_hash`](dolmen_machine::Machine::table_hash) after that entry.
    pub tables: Option<u32>,
}

/// Samples of the hash are kept at log indexes that are multiples of these intervals. Members compare every few
/// seconds: the fine ones serve when few entries are written, and the coarse ones reach back over a quarter of a
/// million entries.
const FINE: u64 = 64;
const COARSE: u64 = 4096;
/// Number of samples kept for each of the two intervals.
const KEPT: usize = 64;

/// This member's recent samples of the running hash.
#[derive(Debug, Default)]
pub(crate) struct ChainPoints {
    fine: VecDeque<ChainPoint>,
    coarse: VecDeque<ChainPoint>,
    last: Option<ChainPoint>,
}

impl ChainPoints {
    pub(crate) fn is_sample_index(index: Index) -> bool {
        index.get().is_multiple_of(FINE)
    }

    /// Records the current state of the chain. A chain that begins again discards the points before it.
    pub(crate) fn note(&mut self, point: ChainPoint) {
        if self.last.is_some_and(|last| last.from != point.from) {
            *self = Self::default();
        }
        for (every, kept) in [(FINE, &mut self.fine), (COARSE, &mut self.coarse)] {
            if point.index.get().is_multiple_of(every) && kept.back().is_none_or(|last| last.index < point.index) {
                kept.push_back(point);
                if kept.len() > KEPT {
                    kept.pop_front();
                }
            }
        }
        self.last = Some(point);
    }

    /// All points, newest first.
    pub(crate) fn known(&self) -> Vec<ChainPoint> {
        let mut known: Vec<ChainPoint> = self.coarse.iter().chain(&self.fine).copied().chain(self.last).collect();
        known.sort_unstable_by_key(|point| std::cmp::Reverse(point.index));
        known.dedup_by_key(|point| point.index);
        known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(index: u64, from: u64) -> ChainPoint {
        ChainPoint {
            index: Index::new(index),
            term: Term::new(2),
            from: Index::new(from),
            value: index as u32,
            revision: 1,
            tables: None,
        }
    }

    #[test]
    fn points_are_at_the_same_indexes_on_every_member_and_bounded() {
        let mut points = ChainPoints::default();
        (1..=1_000_000).for_each(|index| points.note(point(index, 0)));
        let known: Vec<u64> = points.known().iter().map(|point| point.index.get()).collect();
        assert_eq!(known[..3], [1_000_000, 999_936, 999_872]);
        assert!(known.len() <= 2 * KEPT + 1 && known.last().is_some_and(|oldest| *oldest < 750_000), "{known:?}");
        assert!(known.iter().skip(1).all(|index| ChainPoints::is_sample_index(Index::new(*index))));
        points.note(point(1_000_001, 1_000_000));
        assert_eq!(points.known(), [point(1_000_001, 1_000_000)]);
    }
}
