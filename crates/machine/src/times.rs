//! Records when revisions were made, to the second.
//!
//! Proposals have a timestamp (`InternalRaftRequest.time`), and their order in the log turns these into marks, which are the
//! same on every member. The first revision of each second gets a mark; 64 marks form a row in table `Meta`, so that a
//! checkpoint contains some 300 KB for a busy day. A timestamp that goes back begins a new row. Only later marks can show
//! which clock was wrong, so readers decide that ([`clear_contradicted`]).
//!
//! etcd's members do not add timestamps. Their entries get the time at which they are applied here, if this member was
//! up to date just before ([`Times::confirm`]). Otherwise it is catching up: the first such revision gets a mark
//! without a time, and the last one the time by which it had arrived. These marks differ between members.
//!
//! Times expire with the history. Without compaction it never does, so old ones are thinned out ([`thin`]).

mod thin;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use dolmen_env::Mono;
use dolmen_proto::dolmen::v1::Moment;
use dolmen_revlog::{Table, TableOp, Tables};
use dolmen_types::marks::{
    Cause, MARK_MILLIS, Mark, SKEW_MILLIS, TOLERANCE_MILLIS, Untimed, clear_contradicted, is_reversal, made_by,
    trusted_at, untimed_at,
};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use prost::encoding::{decode_varint, encode_varint};

const MARKS_IN_ROW: usize = 64;
/// Number of rows that a reader copies before it lets the writer have the lock.
const ROWS_COPIED_AT_ONCE: usize = 1024;
/// Maximum number of rows that one call removes: the times of three busy days.
const ROWS_FORGOTTEN_AT_ONCE: usize = 4096;
/// Number of recorded times (one per second) after a backward jump of the time within which timestamps from the
/// previous clock may appear again.
const INTERLEAVED_MARKS: usize = 8;
/// An entry without a timestamp gets the time of its arrival if it was committed at most this long before.
const MAX_DELAY_MILLIS: u64 = 2_000;
/// Prefix of the rows' keys, followed by the first revision of the row as 8 bytes, big-endian. Never exported.
const PREFIX: &[u8] = b"dolmenTimes";
/// The first bytes of the value of any other row with that prefix. They are an invalid varint, so no release reads the row
/// as times.
pub(crate) const NOT_TIMES: &[u8] = &[0xff; 10];

/// The known times of revisions. Can be used on any thread.
#[derive(Debug, Default)]
pub struct Times {
    index: RwLock<Index>,
    confirmed: Mutex<Option<Confirmed>>,
}

#[derive(Debug, Default)]
struct Index {
    /// Rows by their first revision. Revisions are ascending throughout, and the known times within each row.
    rows: BTreeMap<i64, Vec<Mark>>,
    /// The keys of the rows at which the times go back. Elsewhere, they ascend from row to row.
    reversals: BTreeSet<i64>,
    /// The times of earlier revisions are thinned out.
    thinned_before: i64,
}

/// The last moment at which this member is known to have been up to date.
#[derive(Clone, Copy, Debug)]
struct Confirmed {
    at: Mono,
    unix_millis: u64,
    /// The newest revision, and when it was first seen. This pair is recorded if the revision has no timestamp.
    newest: Mark,
}

impl Times {
    /// Records that everything committed by `at`, which is `unix_millis`, has been applied. `newest`: the current revision
    /// and time.
    pub fn confirm(&self, at: Mono, unix_millis: u64, newest: Mark) {
        let mut confirmed = self.confirmed.lock();
        let newest = confirmed.map(|known| known.newest).filter(|known| known.0 == newest.0).unwrap_or(newest);
        *confirmed = Some(Confirmed { at, unix_millis, newest });
    }

    /// The time of an entry that is applied `now`; 0 if unknown.
    pub fn of_entry(&self, timestamp: u64, now: Mono) -> u64 {
        if timestamp != 0 {
            return timestamp;
        }
        let Some(confirmed) = *self.confirmed.lock() else { return 0 };
        let delay = now.0.saturating_sub(confirmed.at.0).div_ceil(1_000_000);
        if delay <= MAX_DELAY_MILLIS { confirmed.unix_millis + delay } else { 0 }
    }

    /// If the newest revisions have no time: the last of them, and the time by which it had arrived. This pair is
    /// stored with the next revision.
    fn pending(&self, rows: &BTreeMap<i64, Vec<Mark>>) -> Option<Mark> {
        let row = rows.values().next_back().map_or(&[][..], Vec::as_slice);
        if row.last().is_some_and(|last| last.1 != 0) {
            return None;
        }
        let newest = (*self.confirmed.lock())?.newest;
        row.iter().all(|mark| mark.0 <= newest.0 && mark.1 < newest.1).then_some(newest)
    }

    /// Like [`Times::revision_at`], for a user who wants the state at that time and no older one.
    ///
    /// # Errors
    /// The revisions around `time` have no times, or times that others or `now` contradict.
    pub fn resolve(&self, time: u64, now: u64) -> Result<Option<i64>, Untimed> {
        let mut index = self.index.read();
        let newest = self.pending(&index.rows).map_or_else(|| index.last_time(), |pending| pending.1);
        // The present counts as the last recorded time, so it may be a reversal too.
        let keys = index.window((time.min(now), time), is_reversal(newest, now).then_some((newest, now)));
        let mut marks = copy(&mut index, keys);
        let pending = self.pending(&index.rows);
        let thinned_before = index.thinned_before;
        drop(index);
        marks.extend(pending);
        let trusted = trusted_at(&marks, time, now)?;
        let marks = trusted.iter().copied();
        match untimed_at(marks.clone(), time) {
            Some(untimed) if untimed.before + 1 < thinned_before => Err(Untimed { cause: Cause::Thinned, ..untimed }),
            Some(untimed) => Err(untimed),
            None => Ok(made_by(marks, time).map(|made| pending.map_or(made, |newest| made.min(newest.0)))),
        }
    }

    /// When a revision was made, in milliseconds since 1970, to the second; 0 if unknown.
    pub fn time_of(&self, revision: i64) -> u64 {
        let rows = &self.index.read().rows;
        let Some((_, row)) = rows.range(..=revision).next_back() else { return 0 };
        // A revision that is recorded with time 0 has an unknown time. A second pair for it only says by when it had
        // arrived.
        if row.binary_search(&(revision, 0)).is_ok() {
            return 0;
        }
        let at = row.partition_point(|mark| mark.0 <= revision);
        at.checked_sub(1).map_or(0, |at| row[at].1)
    }

    /// Whether the recorded times begin at or before a revision.
    pub fn reach(&self, revision: i64) -> bool {
        let first = self.index.read().rows.values().flatten().next().copied();
        first.is_some_and(|(first, time)| first < revision || first == revision && time != 0)
    }

    /// The last revision that was certainly made by `time`; see [`made_by`]. Revisions of the last second before it may be
    /// missing.
    pub fn revision_at(&self, time: u64) -> Option<i64> {
        made_by(self.trusted(|_| (time, time)), time)
    }

    /// The (revision, time) pairs in and around a period, with time 0 where a clock may have been wrong.
    fn trusted(&self, period: impl FnOnce(&Index) -> (u64, u64)) -> Vec<Mark> {
        let mut index = self.index.read();
        let keys = index.window(period(&index), None);
        let mut marks = copy(&mut index, keys);
        drop(index);
        clear_contradicted(&mut marks);
        marks.dedup_by_key(|mark| mark.1);
        marks
    }

    /// The times in the tables of a store.
    pub fn of(tables: &Tables) -> Self {
        let times = Self::default();
        times.load(tables);
        times
    }

    /// Loads the times from the tables. Invalid rows are ignored, since times are not essential.
    pub(crate) fn load(&self, tables: &Tables) {
        let rows = tables.iter(Table::Meta).filter(|(key, _)| key.starts_with(PREFIX));
        let rows = rows.filter_map(|(_, value)| decode(value)).filter_map(|row| Some((row.first()?.0, row)));
        let rows: BTreeMap<i64, Vec<Mark>> = rows.collect();
        let pairs = rows.values().zip(rows.values().skip(1));
        let reversals = pairs.filter_map(|(before, row)| Some(reversal(before, row)?.0)).collect();
        *self.index.write() = Index { rows, reversals, thinned_before: thin::load(tables) };
        *self.confirmed.lock() = None;
    }

    /// The known times of revisions from `from` (inclusive) to `to` (exclusive): the first revision of each second.
    pub fn between(&self, from: i64, to: i64) -> Vec<Moment> {
        let marks = self.trusted(|index| index.period(from, to));
        let marks = marks.into_iter().skip_while(|mark| mark.0 < from).take_while(|mark| mark.0 < to);
        marks.map(|(revision, time)| Moment { revision, time: time as i64 }).collect()
    }

    /// Adds earlier times that another member knows. Those that are not in ascending order are ignored.
    pub(crate) fn prepend(&self, moments: &[Moment], ops: &mut Vec<TableOp>) {
        let rows = &mut self.index.write().rows;
        let first = rows.values().flatten().find(|mark| mark.1 != 0).copied().unwrap_or((i64::MAX, u64::MAX));
        let (mut earlier, mut before) = (BTreeMap::new(), Mark::default());
        for mark in moments.iter().map(|moment| (moment.revision, moment.time.max(0) as u64)) {
            // If a copied time is not before this member's first one, keep its revision with time 0 (unknown). If the
            // pair were dropped, its revisions would get the previous pair's time, however old that is.
            let mark = if mark.1 < first.1 { mark } else { (mark.0, 0) };
            let goes_on = mark.1 > before.1 || mark.1 == 0 && !earlier.is_empty();
            if mark.0 > before.0 && goes_on && mark.0 < first.0 {
                add(&mut earlier, mark);
                before = (mark.0, before.1.max(mark.1));
            }
        }
        ops.extend(earlier.iter().map(|(first, row)| write(*first, Some(row))));
        rows.extend(earlier);
    }
}

impl Index {
    /// The last known time. Each row has at least one.
    fn last_time(&self) -> u64 {
        self.rows.values().next_back().map_or(0, |row| last_time(row))
    }
}

/// Follows the log's timestamps, and records the first revision of each second in [`Times`].
#[derive(Debug, Default)]
pub(crate) struct LogClock {
    last: u64,
}

impl LogClock {
    /// Continues after the last known time.
    pub fn new(times: &Times) -> Self {
        Self { last: times.index.read().last_time() }
    }

    /// Handles the timestamp of an entry that made a revision; 0 if it has none.
    pub fn note(&mut self, times: &Times, revision: i64, time: u64, ops: &mut Vec<TableOp>) {
        let pending = times.pending(&times.index.read().rows);
        if let Some(pending) = pending.filter(|pending| pending.0 == revision - 1) {
            let rows = &mut times.index.write().rows;
            if rows.is_empty() {
                // The revision may be much older than the time at which it was first seen, so it is also recorded with
                // time 0 (unknown). That matters once earlier times are copied from another member.
                add(rows, (pending.0, 0));
            }
            ops.push(add(rows, pending));
            self.last = pending.1;
        }
        if time == 0 {
            let rows = &mut times.index.write().rows;
            if rows.values().next_back().and_then(|row| row.last()).is_some_and(|last| last.1 != 0) {
                ops.push(add(rows, (revision, 0)));
            }
            return;
        }
        if is_reversal(self.last, time) {
            self.last = time;
            let row = vec![(revision, time)];
            ops.push(write(revision, Some(&row)));
            let mut index = times.index.write();
            index.rows.insert(revision, row);
            index.reversals.insert(revision);
        } else if time >= self.last.saturating_add(MARK_MILLIS) {
            let Index { rows, reversals, .. } = &mut *times.index.write();
            let mut first = revision;
            // Timestamps from members with different clocks alternate. The recorded times follow the clock that is
            // ahead; otherwise each switch would add a row.
            if let Some(reversal) = interleaved(rows, time).filter(|_| is_reversal(time, self.last)) {
                (first, self.last) = reversal;
                ops.extend(rows.split_off(&first).into_keys().map(|first| write(first, None)));
                reversals.split_off(&first);
            }
            if time >= self.last.saturating_add(MARK_MILLIS) {
                self.last = time;
                ops.push(add(rows, (first, time)));
            }
        }
    }

    /// The last recorded time, in milliseconds since 1970.
    pub fn last(&self) -> u64 {
        self.last
    }
}

impl Times {
    /// Removes rows that are not needed for revisions from `revision` on. If they are many, later calls remove the rest.
    pub(crate) fn forget_before(&self, revision: i64, ops: &mut Vec<TableOp>) {
        let Index { rows, reversals, .. } = &mut *self.index.write();
        for _ in 0..ROWS_FORGOTTEN_AT_ONCE {
            if rows.keys().nth(1).is_none_or(|next| *next > revision) {
                break;
            }
            let Some((first, _)) = rows.pop_first() else { break };
            reversals.remove(&first);
            ops.push(write(first, None));
        }
    }
}

/// Appends a (revision, time) pair, and returns the write of its row. A pair with time 0 starts a new row only if there
/// is none yet.
fn add(rows: &mut BTreeMap<i64, Vec<Mark>>, mark: Mark) -> TableOp {
    let has_room = |row: &Vec<Mark>| row.len() < MARKS_IN_ROW || mark.1 == 0 || row.last() == Some(&(mark.0, 0));
    let first = rows.last_key_value().filter(|(_, row)| has_room(row)).map_or(mark.0, |(first, _)| *first);
    let row = rows.entry(first).or_default();
    row.push(mark);
    write(first, Some(row))
}

/// The last known time of a row.
fn last_time(row: &[Mark]) -> u64 {
    row.iter().rfind(|mark| mark.1 != 0).map_or(0, |mark| mark.1)
}

/// The first revision of `row` and the last time before it, if the times go back there.
fn reversal(before: &[Mark], row: &[Mark]) -> Option<Mark> {
    let (first, high) = (row.first().filter(|first| first.1 != 0)?, last_time(before));
    is_reversal(high, first.1).then_some((first.0, high))
}

/// Finds a recent [`reversal`] that can be discarded because `time` continues the clock from before it. A large
/// reversal is kept as evidence of a wrong clock, unless the previous row has such evidence too.
fn interleaved(rows: &BTreeMap<i64, Vec<Mark>>, time: u64) -> Option<Mark> {
    let recent: Vec<&Vec<Mark>> = rows.values().rev().take(INTERLEAVED_MARKS + 2).collect();
    let reversal_at = |at: usize| reversal(recent.get(at + 1)?, recent[at]);
    let is_large = |at: usize| reversal_at(at).is_some_and(|(_, high)| high - recent[at][0].1 > SKEW_MILLIS);
    let is_recent = |at: &usize| recent[..=*at].iter().map(|row| row.len()).sum::<usize>() <= INTERLEAVED_MARKS;
    let repeated = (0..recent.len()).take_while(is_recent).filter(|at| !is_large(*at) || is_large(at + 1));
    repeated.filter_map(reversal_at).find(|(_, high)| high.abs_diff(time) <= TOLERANCE_MILLIS)
}

/// The pairs of the rows with these keys. The writer may have the lock in between, but not after the last row.
fn copy(index: &mut RwLockReadGuard<'_, Index>, keys: RangeInclusive<i64>) -> Vec<Mark> {
    let (mut from, to) = keys.into_inner();
    let mut marks = Vec::new();
    loop {
        let mut rows = index.rows.range(from..=to);
        marks.extend(rows.by_ref().take(ROWS_COPIED_AT_ONCE).flat_map(|(_, row)| row));
        let Some((next, _)) = rows.next() else { return marks };
        from = *next;
        RwLockReadGuard::bump(index);
    }
}

/// Removes the times of revisions after `revision`.
pub(crate) fn end_at(tables: &Tables, revision: i64) -> Vec<TableOp> {
    let rows = Times::of(tables).index.into_inner().rows.into_iter();
    let shortened = |(first, mut row): (i64, Vec<Mark>)| {
        row.truncate(row.iter().position(|mark| mark.0 > revision)?);
        Some(write(first, Some(&row).filter(|row| !row.is_empty())))
    };
    rows.filter_map(shortened).collect()
}

/// Removes the rows that contain times from a clone of the tables, without visiting them.
pub(crate) fn remove(tables: &mut Tables) {
    tables.remove_prefix(Table::Meta, PREFIX);
}

/// The keys of the tables' rows that contain times.
#[cfg(test)]
pub(crate) fn rows(tables: &Tables) -> Vec<Bytes> {
    tables.iter(Table::Meta).map(|(key, _)| key).filter(|key| key.starts_with(PREFIX)).cloned().collect()
}

fn write(first: i64, row: Option<&Vec<Mark>>) -> TableOp {
    let key = [PREFIX, &first.to_be_bytes()].concat().into();
    TableOp { table: Table::Meta, key, value: row.map(|row| encode(row)) }
}

/// Encodes each (revision, time) pair as two varints: the differences from the previous revision and time. A difference
/// of 0 means that there is no time, because no two times are the same.
fn encode(row: &[Mark]) -> Bytes {
    let (mut out, mut before) = (Vec::with_capacity(row.len() * 5), (0, 0));
    for mark in row {
        let time = before.1.max(mark.1);
        encode_varint((mark.0 - before.0) as u64, &mut out);
        encode_varint(time - before.1, &mut out);
        before = (mark.0, time);
    }
    out.into()
}

fn decode(mut bytes: &[u8]) -> Option<Vec<Mark>> {
    let (mut row, mut before) = (Vec::new(), (0_i64, 0_u64));
    while !bytes.is_empty() {
        let revision = before.0.checked_add_unsigned(decode_varint(&mut bytes).ok()?)?;
        let passed = decode_varint(&mut bytes).ok()?;
        before = (revision, before.1.checked_add(passed)?);
        row.push((revision, if passed == 0 { 0 } else { before.1 }));
    }
    Some(row)
}

#[cfg(test)]
mod tests {
    use dolmen_env::Rng;

    use super::*;

    const NOW: u64 = 100_000_000;
    pub(super) const DAY: u64 = 86_400_000;

    /// The times, the clock that updates them, and the tables that a restart would load.
    #[derive(Default)]
    pub(super) struct World {
        pub times: Times,
        clock: LogClock,
        pub tables: Tables,
    }

    impl World {
        pub fn note(&mut self, revision: i64, time: u64) {
            let mut ops = Vec::new();
            self.clock.note(&self.times, revision, time, &mut ops);
            ops.into_iter().for_each(|op| self.tables.apply(op));
        }

        pub fn restart(&mut self) {
            self.times.load(&self.tables);
            self.clock = LogClock::new(&self.times);
        }
    }

    #[test]
    fn revisions_map_to_seconds_and_back() {
        let mut world = World::default();
        assert_eq!((world.times.time_of(5), world.times.revision_at(5)), (0, None));
        for at in 0..1_000 {
            world.note(2 + at, 1_000_000 + at as u64 * 250);
            if at % 333 == 0 {
                world.restart();
            }
        }
        let times = &world.times;
        assert_eq!((times.time_of(1), times.time_of(2), times.time_of(5)), (0, 1_000_000, 1_000_000));
        assert_eq!((times.time_of(6), times.time_of(5_000)), (1_001_000, 1_249_000));
        assert_eq!((times.revision_at(999_999), times.revision_at(1_000_999)), (None, Some(2)));
        assert_eq!((times.revision_at(1_001_000), times.revision_at(2_000_000)), (Some(6), Some(i64::MAX)));
        assert_eq!(times.index.read().rows.len(), 4);
        let mut ops = Vec::new();
        times.forget_before(600, &mut ops);
        assert_eq!((ops.len(), times.revision_at(1_010_000)), (2, None));
        assert!(times.time_of(600) > 0);
        ops.into_iter().for_each(|op| world.tables.apply(op));
        assert_eq!(rows(&world.tables).len(), 2);
    }

    /// Makes revisions at random intervals of up to `max_millis`, with a clock that is wrong now and then. Returns the time.
    pub(super) fn write_with_wrong_clocks(world: &mut World, rng: &mut Rng, max_millis: u64) -> u64 {
        let mut now = 1000 * DAY;
        let mut offset = 0;
        for revision in 2..3000 {
            now += if rng.chance(3) { rng.below(5 * DAY) } else { rng.below(max_millis) };
            if rng.chance(4) {
                let error = [20_000, 600_000, DAY / 3, 9 * DAY][rng.below(4) as usize] as i64;
                offset = [error, -error][rng.below(2) as usize];
            } else if rng.chance(100) {
                offset = 0;
            }
            world.note(revision, if rng.chance(30) { 0 } else { now.saturating_add_signed(offset) });
        }
        now
    }

    #[test]
    fn a_window_of_the_times_gives_the_same_answers_as_all_of_them() {
        for seed in 0..60 {
            let mut world = World::default();
            let mut rng = Rng::new(seed);
            let end = write_with_wrong_clocks(&mut world, &mut rng, [4_000, 600_000, DAY / 4][seed as usize % 3]);
            if seed % 2 == 0 {
                world.restart();
            }
            let times = &world.times;
            let all: Vec<Mark> = times.index.read().rows.values().flatten().copied().collect();
            let mut trusted = all.clone();
            clear_contradicted(&mut trusted);
            trusted.dedup_by_key(|mark| mark.1);
            for _ in 0..100 {
                let (from, made) = all[rng.below(all.len() as u64) as usize];
                let time = made + rng.below(3) * rng.below(DAY);
                assert_eq!(times.revision_at(time), made_by(trusted.iter().copied(), time), "seed {seed}, {time}");

                let now = end - rng.below(2) * rng.below(20 * DAY);
                let expected = trusted_at(&all, time, now).and_then(|marks| {
                    untimed_at(marks.iter().copied(), time).map_or_else(|| Ok(made_by(marks, time)), Err)
                });
                assert_eq!(times.resolve(time, now), expected, "seed {seed}, {time} at {now}");

                let to = from + rng.below(300) as i64;
                let found = times.between(from, to).into_iter().map(|moment| (moment.revision, moment.time as u64));
                let expected = trusted.iter().copied().filter(|mark| (from..to).contains(&mark.0));
                assert!(found.eq(expected), "seed {seed}, {from}..{to}");
            }
        }
    }

    #[test]
    fn a_lookup_reads_only_the_times_around_it() {
        const MINUTE: u64 = 60_000;
        let mut world = World::default();
        for revision in 2..100_000 {
            let error = if revision == 50_000 { 10 * MINUTE } else { 0 };
            world.note(revision, NOW + revision as u64 * MINUTE - error);
        }
        let read_for =
            |revision: u64| world.times.trusted(|_| (NOW + revision * MINUTE, NOW + revision * MINUTE)).len();
        for revision in [0, 20_000, 60_000, 200_000] {
            assert!(read_for(revision) <= 3 * MARKS_IN_ROW, "{revision}");
        }
        assert!(read_for(50_000) <= (2 * DAY / MINUTE) as usize + 3 * MARKS_IN_ROW);
        assert_eq!(world.times.between(0, 90_000).last().map(|moment| moment.revision), Some(89_999));
        assert!(world.times.between(0, 90_000).is_sorted_by(|one, next| one.revision < next.revision));
    }

    #[test]
    fn many_rows_are_forgotten_over_several_calls() {
        let times = Times::default();
        let count = ROWS_FORGOTTEN_AT_ONCE as i64 + 11;
        times.index.write().rows.extend((1..=count).map(|first| (first, vec![(first, first as u64 * 1000)])));
        let removed = [(); 3].map(|()| {
            let mut ops = Vec::new();
            times.forget_before(count, &mut ops);
            ops.len()
        });
        assert_eq!(removed, [ROWS_FORGOTTEN_AT_ONCE, 10, 0]);
    }

    #[test]
    fn earlier_times_from_other_members_are_prepended() {
        let (mut others, mut world) = (World::default(), World::default());
        for at in 0..300 {
            others.note(2 + at, 1_000_000 + at as u64 * 1000);
        }
        world.note(150, 1_148_000);
        world.note(151, 1_149_000);
        let mut ops = Vec::new();
        let wrong = Moment { revision: 3, time: 5 };
        let told = [others.times.between(0, 100), vec![wrong], others.times.between(100, i64::MAX)].concat();
        assert_eq!(told.len(), 301);
        world.times.prepend(&told, &mut ops);
        ops.into_iter().for_each(|op| world.tables.apply(op));
        world.restart();
        for at in [2, 3, 100, 149, 150, 151] {
            assert_eq!(world.times.time_of(at), others.times.time_of(at), "{at}");
        }
        assert_eq!((world.times.between(0, i64::MAX).len(), world.clock.last), (150, 1_149_000));
    }

    #[test]
    fn a_copied_time_that_is_not_before_the_first_own_one_becomes_unknown() {
        let (mut others, mut world) = (World::default(), World::default());
        others.note(10, 1_000_000);
        others.note(20, 5_000_010);
        // The first write after a snapshot, by a proposer whose clock is a little behind.
        world.note(21, 5_000_005);
        let mut ops = Vec::new();
        world.times.prepend(&others.times.between(0, i64::MAX), &mut ops);
        ops.into_iter().for_each(|op| world.tables.apply(op));
        world.restart();
        assert_eq!([19, 20, 21].map(|revision| world.times.time_of(revision)), [1_000_000, 0, 5_000_005]);
        assert_eq!(world.times.revision_at(3_000_000), Some(19));
    }

    #[test]
    fn a_time_never_resolves_to_a_later_revision() {
        let (mut world, mut rng) = (World::default(), Rng::new(7));
        let (mut now, mut made) = (1_000_000, vec![0, 0]);
        // One member's clock is 20 seconds ahead for a while, and some requests come through an etcd member.
        for revision in 2..5_000 {
            now += if rng.chance(10) { rng.below(90_000) } else { rng.below(400) };
            let ahead = (1_000..1_300).contains(&revision) && rng.chance(20);
            let stamp = if rng.chance(30) { 0 } else { now + if ahead { 20_000 } else { 0 } };
            world.note(revision, stamp);
            made.push(now);
            if rng.chance(10) {
                world.restart();
            }
        }
        let (mut late, mut worst) = (0, 0);
        for time in (1_000_000..now).step_by(77) {
            let Some(revision) = world.times.revision_at(time) else { continue };
            let (revision, newest) = (revision.min(4_999) as usize, made.partition_point(|made| *made <= time) - 1);
            assert!(revision <= newest, "at {time}: revision {revision} of {}, not {newest}", made[revision]);
            late += 1;
            worst = worst.max(newest - revision);
        }
        assert!(late > 1_000 && worst > 0, "{late} times, at most {worst} revisions too few");
    }

    #[test]
    fn entries_of_etcd_have_the_time_of_their_arrival_unless_they_were_caught_up_on() {
        let mut world = World::default();
        let mono = |millis| Mono(millis * 1_000_000);
        let confirm = |world: &World, revision, now| world.times.confirm(mono(now), now, (revision, now));
        let arrive = |world: &mut World, revision, now| world.note(revision, world.times.of_entry(0, mono(now)));
        arrive(&mut world, 5, 9_000);
        confirm(&world, 5, 10_000);
        assert_eq!([9_500, 15_000].map(|time| world.times.resolve(time, NOW)), [Ok(None), Ok(Some(5))]);
        confirm(&world, 5, 20_000);
        arrive(&mut world, 6, 20_300);
        // The member is paused, and then receives what it has missed.
        arrive(&mut world, 7, 60_000);
        arrive(&mut world, 8, 60_000);
        assert_eq!(
            world.times.resolve(40_000, NOW),
            Err(Untimed { before: 6, after: None, cause: Cause::NotRecorded })
        );
        confirm(&world, 8, 60_100);
        confirm(&world, 8, 90_000);
        let expected = [
            Ok(Some(5)),
            Ok(Some(6)),
            Err(Untimed { before: 6, after: Some(8), cause: Cause::NotRecorded }),
            Ok(Some(8)),
        ];
        assert_eq!([15_000, 20_300, 40_000, 80_000].map(|time| world.times.resolve(time, NOW)), expected);
        arrive(&mut world, 9, 90_100);
        world.restart();
        assert_eq!([15_000, 20_300, 40_000, 80_000].map(|time| world.times.resolve(time, NOW)), expected);
        assert_eq!([6, 7, 9].map(|revision| world.times.time_of(revision)), [20_300, 0, 90_100]);
    }

    #[test]
    fn a_wrong_clock_costs_only_the_times_of_its_own_revisions() {
        for (offset, writes) in [(-28_800_000, 1), (-28_800_000, 500), (28_800_000, 1), (28_800_000, 500)] {
            let (mut world, start) = (World::default(), NOW - 60_000);
            (2..200).for_each(|revision| world.note(revision, start - (200 - revision as u64) * 60_000));
            (0..writes).for_each(|at| world.note(200 + at, start.saturating_add_signed(offset + at * 30)));
            let after = 200 + writes;
            (0..3).for_each(|at| world.note(after + at, start + 20_000 + at as u64 * 5_000));
            for _ in 0..2 {
                let refused = Err(Untimed { before: 199, after: Some(after), cause: Cause::Contradicted });
                let found = [start - 90_000, start, start + 27_000].map(|time| world.times.resolve(time, NOW));
                assert_eq!(found, [Ok(Some(198)), refused, Ok(Some(after + 1))], "{offset}, {writes}");
                // History retention uses this lookup.
                assert_eq!(world.times.revision_at(start - 90_000), Some(198));
                world.restart();
            }
        }
    }

    #[test]
    fn members_with_different_clocks_add_few_marks_and_a_large_difference_is_refused() {
        for (clocks, skew) in [(2, 20_000), (3, 20_000), (2, 600_000), (3, 600_000), (3, 50_000)] {
            let (mut world, mut rng) = (World::default(), Rng::new(1));
            (2..20_000).for_each(|at| world.note(at, NOW + at as u64 * 100 + rng.below(clocks) * skew));
            world.restart();
            let marks = world.times.index.read().rows.values().flatten().count();
            assert!((1_500..2_500).contains(&marks), "{clocks} clocks, {skew} ms apart: {marks} marks");
            let found = world.times.resolve(NOW + 1_700_000, NOW + 2_000_000);
            assert_eq!(
                found.is_ok(),
                (clocks - 1) * skew <= SKEW_MILLIS,
                "{clocks} clocks, {skew} ms apart: {found:?}"
            );
        }
    }

    #[test]
    fn revisions_without_a_time_count_as_thinned_only_before_the_mark() {
        let mut world = World::default();
        for (revision, time) in [(2, NOW), (3, 0), (4, 0), (5, NOW + 2 * DAY)] {
            world.note(revision, time);
        }
        for (thinned_before, cause) in [(3, Cause::NotRecorded), (4, Cause::Thinned)] {
            world.times.index.write().thinned_before = thinned_before;
            assert_eq!(world.times.resolve(NOW + DAY, NOW + 3 * DAY).map_err(|untimed| untimed.cause), Err(cause));
        }
    }
}
