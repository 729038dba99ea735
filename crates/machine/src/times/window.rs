//! Finds the rows that a lookup of times needs, so that its cost does not depend on how many there are.
//!
//! Times ascend except at reversals, and each reversal affects only a [`disputed_period`]. So the rows can be searched
//! for any time outside those periods, and a lookup inside one needs only that period.

use std::ops::{Range, RangeInclusive};

use dolmen_types::marks::{Mark, disputed_period};

use super::{Index, last_time, reversal};

/// The earliest and the latest time of a period, in milliseconds since 1970.
type Period = (u64, u64);

impl Index {
    /// The keys of the rows that give the same answers about a period as all rows do. `last_reversal`: the times before and
    /// after a reversal that follows the rows.
    pub(super) fn window(&self, mut period: Period, last_reversal: Option<(u64, u64)>) -> RangeInclusive<i64> {
        let disputed = self.disputed(last_reversal);
        loop {
            let touched = overlapping(&disputed, period);
            for (from, to) in &disputed[touched.clone()] {
                period = (period.0.min(*from), period.1.max(*to));
            }
            let before = self.last_row(|time| time < period.0);
            let inside = self.last_row(|time| time <= period.1);
            let after = self.rows.range(inside.map_or(0, |(key, _)| key.saturating_add(1))..).next();
            // The rows on both sides may reach into further disputed periods.
            period.0 = before.map_or(period.0, |(_, row)| first_time(row));
            period.1 = after.map_or(period.1, |(_, row)| last_time(row));
            if overlapping(&disputed, period).len() <= touched.len() {
                let from = before.map_or(0, |(key, _)| key);
                return from..=after.map_or(i64::MAX, |(key, _)| from.max(*key));
            }
        }
    }

    /// A period whose [`Index::window`] has the revisions from `from` to `to`.
    pub(super) fn period(&self, from: i64, to: i64) -> Period {
        let row_of = |revision: i64| self.rows.range(..=revision).next_back().map_or(&[][..], |(_, row)| row);
        let first = first_time(row_of(from));
        let last = last_time(row_of(to));
        (first.min(last), first.max(last))
    }

    /// The disputed periods of all reversals, in order, with those merged that overlap.
    fn disputed(&self, last_reversal: Option<(u64, u64)>) -> Vec<Period> {
        let recorded = self.reversals.iter().filter_map(|key| {
            let (_, before) = self.rows.range(..key).next_back()?;
            let row = self.rows.get(key)?;
            reversal(before, row).map(|(_, high)| (high, first_time(row)))
        });
        let mut periods: Vec<_> = recorded.chain(last_reversal).map(|(high, low)| disputed_period(high, low)).collect();
        periods.sort_unstable();
        periods.dedup_by(|next, merged| {
            let overlaps = next.0 <= merged.1;
            if overlaps {
                merged.1 = merged.1.max(next.1);
            }
            overlaps
        });
        periods
    }

    /// The last row whose first time `is_early`, by binary search. All rows before it must be early too.
    fn last_row(&self, is_early: impl Fn(u64) -> bool) -> Option<(i64, &[Mark])> {
        let mut found = None;
        let mut keys = *self.rows.keys().next()?..=*self.rows.keys().next_back()?;
        while !keys.is_empty() {
            let middle = i64::midpoint(*keys.start(), *keys.end());
            let (key, row) = self.rows.range(middle..).next()?;
            if is_early(first_time(row)) {
                found = Some((*key, &row[..]));
                let Some(next) = key.checked_add(1) else { break };
                keys = next..=*keys.end();
            } else {
                keys = *keys.start()..=middle - 1;
            }
        }
        found
    }
}

/// The positions of those ordered, separate `periods` that overlap another one.
fn overlapping(periods: &[Period], (from, to): Period) -> Range<usize> {
    periods.partition_point(|period| period.1 < from)..periods.partition_point(|period| period.0 <= to)
}

/// The first known time of a row.
fn first_time(row: &[Mark]) -> u64 {
    row.iter().find(|mark| mark.1 != 0).map_or(0, |mark| mark.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_overlap_if_they_share_an_end() {
        let periods = [(10, 20), (30, 40), (50, 60)];
        assert_eq!(overlapping(&periods, (20, 50)), 0..3);
        assert_eq!(overlapping(&periods, (21, 49)), 1..2);
        assert!(overlapping(&periods, (21, 29)).is_empty());
    }
}
