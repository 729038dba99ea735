//! Bounds the times where no compaction lets them expire, by thinning out the old ones.
//!
//! A removed time becomes time 0, which every release reads as unknown. So a lookup is still exact, or it is refused with
//! the revisions of the remaining times on both sides. The distance between those grows with their age, so their number
//! grows only with its logarithm.

use std::collections::BTreeMap;

use dolmen_revlog::{Table, TableOp, Tables};
use dolmen_types::marks::{MARK_MILLIS, Mark, clear_contradicted};

use super::{INTERLEAVED_MARKS, Index, MARKS_IN_ROW, NOT_TIMES, Times, add, reversal, write};

/// The row with [`Index::thinned_before`]: [`NOT_TIMES`], then 8 bytes, big-endian.
const THINNED_ROW: &[u8] = b"dolmenTimesThinned";
/// How much longer than the history all times are kept. That covers the search for a wrong clock, and the default
/// retention of the archive.
const MARGIN_MILLIS: u64 = 2 * 86_400_000;
/// Times are removed only where the remaining ones are at most their age divided by this apart.
const AGE_PER_GAP: u64 = 128;
/// Number of old rows at which thinning begins. Its result has about 60, and half this many for any times at all.
const MAX_OLD_ROWS: usize = 512;
/// Number of old rows that one call handles, which takes a few milliseconds.
const ROWS_THINNED_AT_ONCE: usize = 2048;
/// Number of later rows that are searched for a reversal that contradicts the old ones.
const ROWS_AHEAD: usize = rows_for(MARGIN_MILLIS);
/// Small reversals are kept only if they are [`INTERLEAVED_MARKS`] apart, so times take at most this many times more rows.
const MAX_EXTRA_ROWS_FACTOR: usize = MARKS_IN_ROW / INTERLEAVED_MARKS;

/// Number of rows that hold the times of a period with a write in every second.
const fn rows_for(millis: u64) -> usize {
    (millis / MARK_MILLIS / MARKS_IN_ROW as u64) as usize
}

impl Times {
    /// Thins out the oldest times if there are too many; later calls continue. Those of `history_keep_millis` all stay.
    /// Only their number decides, so a wrong clock cannot cost any of these.
    pub(crate) fn thin(&self, history_keep_millis: u64, ops: &mut Vec<TableOp>) {
        let complete = rows_for(history_keep_millis.saturating_add(MARGIN_MILLIS));
        let index = self.index.read();
        // Each reversal ends a row before it is full.
        let extra = index.reversals.len().min(complete.saturating_mul(MAX_EXTRA_ROWS_FACTOR));
        let old = index.rows.len().saturating_sub(complete).saturating_sub(extra);
        drop(index);
        if old >= MAX_OLD_ROWS {
            self.index.write().thin_oldest(old.min(ROWS_THINNED_AT_ONCE), ops);
        }
    }
}

impl Index {
    /// Replaces the oldest `count` rows, which must not be all.
    fn thin_oldest(&mut self, count: usize, ops: &mut Vec<TableOp>) {
        let (marks, count) = self.trusted_oldest(count);
        let Some(end) = self.rows.keys().nth(count).copied() else { return };
        let mut thinned = BTreeMap::new();
        for mark in thin_out(marks) {
            add(&mut thinned, mark);
        }
        for (first, _) in std::iter::from_fn(|| self.rows.pop_first()).take(count) {
            self.reversals.remove(&first);
            ops.push(write(first, None));
        }
        if thinned.values().next_back().and_then(|last| reversal(last, &self.rows[&end])).is_none() {
            self.reversals.remove(&end);
        }
        ops.extend(thinned.iter().map(|(first, row)| write(*first, Some(row))));
        self.rows.extend(thinned);
        self.thinned_before = self.thinned_before.max(end);
        let value = [NOT_TIMES, &self.thinned_before.to_be_bytes()].concat();
        ops.push(TableOp { table: Table::Meta, key: THINNED_ROW.into(), value: Some(value.into()) });
    }

    /// The pairs of at least the oldest `count` rows, with time 0 where a clock may have been wrong, and the number of
    /// those rows. Thinning removes the evidence of a wrong clock, so the rows include all that it contradicts.
    fn trusted_oldest(&self, count: usize) -> (Vec<Mark>, usize) {
        let rows: Vec<&Vec<Mark>> = self.rows.values().take(count + ROWS_AHEAD).collect();
        let marks_of = |rows: &[&Vec<Mark>]| rows.iter().copied().flatten().copied().collect::<Vec<Mark>>();
        if self.reversals.first().is_none_or(|first| *first > rows[rows.len() - 1][0].0) {
            return (marks_of(&rows[..count]), count);
        }
        let recorded = marks_of(&rows);
        let mut marks = recorded.clone();
        clear_contradicted(&mut marks);
        let is_trusted = |at: &usize| marks[*at] == recorded[*at];
        let is_known = |at: &usize| recorded[*at].1 != 0;
        let may_end_at = |end: usize| {
            (0..end).rfind(is_known).into_iter().chain((end..marks.len()).find(is_known)).all(|at| is_trusted(&at))
        };
        let ends: Vec<usize> = rows
            .iter()
            .scan(0, |end, row| {
                *end += row.len();
                Some(*end)
            })
            .collect();
        // Where clocks differ all the time, there is no such end. The rows beyond these then have evidence of their own.
        let count = (count..rows.len()).find(|count| may_end_at(ends[count - 1])).unwrap_or(rows.len() - 1);
        marks.truncate(ends[count - 1]);
        (marks, count)
    }
}

/// Sets most times to 0, and keeps one pair of each run without times. The others ascend.
fn thin_out(mut marks: Vec<Mark>) -> Vec<Mark> {
    // A second pair for a revision only says by when it had arrived.
    marks.dedup_by_key(|mark| mark.0);
    let known: Vec<usize> = (0..marks.len()).filter(|at| marks[*at].1 != 0).collect();
    let newest = known.last().map_or(0, |at| marks[*at].1);
    let mut kept = 0;
    for (number, at) in known.iter().copied().enumerate() {
        let next = known.get(number + 1).map_or(u64::MAX, |next| marks[*next].1);
        let age = newest.saturating_sub(next).saturating_add(MARGIN_MILLIS);
        if marks[at].1 > kept && next.saturating_sub(kept) > age / AGE_PER_GAP {
            kept = marks[at].1;
        } else {
            marks[at].1 = 0;
        }
    }
    marks.dedup_by_key(|mark| mark.1);
    marks
}

/// The stored [`Index::thinned_before`].
pub(super) fn load(tables: &Tables) -> i64 {
    let revision = tables.get(Table::Meta, THINNED_ROW).and_then(|row| row.strip_prefix(NOT_TIMES)?.try_into().ok());
    revision.map_or(0, i64::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use dolmen_env::Rng;
    use dolmen_types::marks::{Cause, Untimed};

    use super::*;
    use crate::times::tests::{DAY, World, write_with_wrong_clocks};
    use crate::times::{decode, rows};

    const START: u64 = 20_000 * DAY;

    /// Adds full rows with a revision every `step` milliseconds; revision `n` has the time `START + n * step`.
    fn fill(world: &mut World, count: usize, step: u64) -> i64 {
        for first in (0..count).map(|number| 2 + (number * MARKS_IN_ROW) as i64) {
            let row = (first..).take(MARKS_IN_ROW).map(|revision| (revision, START + revision as u64 * step));
            world.tables.apply(write(first, Some(&row.collect())));
        }
        world.restart();
        1 + (count * MARKS_IN_ROW) as i64
    }

    /// Thins until nothing changes, and returns the number of calls that did.
    fn thin(world: &mut World, history_keep_millis: u64) -> usize {
        let mut call = || {
            let mut ops = Vec::new();
            world.times.thin(history_keep_millis, &mut ops);
            let changes = ops.len();
            assert!(changes < ROWS_THINNED_AT_ONCE + ROWS_AHEAD + MAX_OLD_ROWS);
            ops.into_iter().for_each(|op| world.tables.apply(op));
            changes > 0
        };
        (0..100).take_while(|_| call()).count()
    }

    #[test]
    fn ten_years_of_times_are_bounded_and_resolve_exactly_or_to_a_close_range() {
        const STEP: u64 = 400_000;
        let mut world = World::default();
        let last = fill(&mut world, (3650 * DAY / STEP) as usize / MARKS_IN_ROW, STEP);
        assert_eq!(thin(&mut world, DAY), 4);
        world.restart();
        assert!(rows(&world.tables).len() < rows_for(3 * DAY) + MAX_OLD_ROWS);
        let now = START + last as u64 * STEP;
        let mut refused = 0;
        for revision in (2..last).step_by(997) {
            let time = START + revision as u64 * STEP + 5_000;
            match world.times.resolve(time, now) {
                Ok(found) => assert_eq!(found, Some(revision)),
                Err(Untimed { before, after: Some(after), cause: Cause::Thinned }) => {
                    assert!((before..after).contains(&revision), "{revision}: {before}..{after}");
                    assert!((after - before) as u64 * STEP <= (now - time) / AGE_PER_GAP, "{before}..{after}");
                    assert!((last - revision) as u64 > 3 * DAY / MARK_MILLIS);
                    refused += 1;
                }
                Err(other) => panic!("{revision}: {other:?}"),
            }
            assert!([0, time - 5_000].contains(&world.times.time_of(revision)));
        }
        assert!(refused > 400, "{refused}");
        assert!(world.times.reach(2));
    }

    #[test]
    fn the_times_of_the_history_and_of_two_more_days_all_stay() {
        let mut world = World::default();
        let last = fill(&mut world, rows_for(4 * DAY), MARK_MILLIS);
        assert_eq!([u64::MAX, 2 * DAY, DAY].map(|keep| thin(&mut world, keep)), [0, 0, 1]);
        let oldest = last + 1 - (3 * DAY / MARK_MILLIS) as i64;
        assert_eq!(world.times.between(oldest, i64::MAX).len() as u64, 3 * DAY / MARK_MILLIS);
        assert_eq!(world.times.time_of(oldest - 2), 0);
    }

    #[test]
    fn the_result_leaves_room_for_any_times() {
        let times = std::iter::successors(Some(u64::MAX / 2), |age| Some(age - age / 1000).filter(|age| *age > DAY));
        let marks = (2..).zip(times.map(|age| u64::MAX / 2 - age + 1)).collect();
        assert!(thin_out(marks).len() < MAX_OLD_ROWS / 2 * MARKS_IN_ROW);
    }

    #[test]
    fn thinning_gives_no_answer_that_was_not_given_before() {
        for seed in 0..60 {
            let mut world = World::default();
            let mut rng = Rng::new(seed);
            let mut now = write_with_wrong_clocks(&mut world, &mut rng, [4_000, 600_000, DAY / 4][seed as usize % 3]);
            // The right time catches up with all wrong ones.
            for revision in 3000..3500 {
                now += DAY / 24;
                world.note(revision, now);
            }
            let whole = Times::of(&world.tables);
            let all: Vec<Mark> = whole.index.read().rows.values().flatten().copied().collect();
            for _ in 0..2 {
                let mut ops = Vec::new();
                let count = 1 + rng.below(world.times.index.read().rows.len() as u64 / 2) as usize;
                world.times.index.write().thin_oldest(count, &mut ops);
                ops.into_iter().for_each(|op| world.tables.apply(op));
                let stored = Times::of(&world.tables).index.into_inner();
                let index = world.times.index.read();
                assert_eq!((&index.rows, &index.reversals), (&stored.rows, &stored.reversals), "seed {seed}");
            }
            for _ in 0..100 {
                let time = all[rng.below(all.len() as u64) as usize].1 + rng.below(2) * rng.below(DAY);
                let Ok(Some(found)) = world.times.resolve(time, now) else { continue };
                assert_eq!(whole.revision_at(time), Some(found), "seed {seed}, {time}");
                // Any answer may lack the last second, so it does not matter there what follows a trusted time.
                let is_last_second = time.abs_diff(whole.time_of(found)) < MARK_MILLIS;
                assert!(is_last_second || whole.resolve(time, now) == Ok(Some(found)), "seed {seed}, {time}");
            }
        }
    }

    #[test]
    fn a_member_whose_clock_is_seconds_ahead_costs_no_times_of_the_history() {
        let mut world = World::default();
        for number in 0..DAY / 2_000 {
            let ahead = if number % 7 == 0 { 9_000 } else { 0 };
            world.note(2 + number as i64, START + number * 2_000 + ahead);
        }
        assert!(rows(&world.tables).len() > rows_for(3 * DAY) + MAX_OLD_ROWS);
        assert_eq!(thin(&mut world, DAY), 0);
    }

    #[test]
    fn clocks_that_differ_all_the_time_do_not_stop_the_thinning() {
        let mut world = World::default();
        let kept = (1 + MAX_EXTRA_ROWS_FACTOR) * rows_for(MARGIN_MILLIS);
        for first in (2..).step_by(2).take(2 * kept) {
            let time = START + first as u64 * MARK_MILLIS;
            world.tables.apply(write(first, Some(&vec![(first, time), (first + 1, time + 600_000)])));
        }
        world.restart();
        thin(&mut world, 0);
        assert!(rows(&world.tables).len() < kept + MAX_OLD_ROWS);
    }

    /// The stored sample of this format.
    #[test]
    fn the_stored_rows_are_unknown_times_to_every_release() {
        let mut world = World::default();
        fill(&mut world, 3, MARK_MILLIS);
        let mut ops = Vec::new();
        world.times.index.write().thin_oldest(2, &mut ops);
        let values: Vec<_> = ops.into_iter().filter_map(|op| op.value).collect();
        assert_eq!(decode(&values[0]), Some(vec![(2, START + 2_000), (3, 0), (129, START + 129_000)]));
        assert_eq!(values[1][..], *b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\0\0\0\0\x82");
        assert_eq!((decode(&values[1]), values.len()), (None, 2));
    }
}
