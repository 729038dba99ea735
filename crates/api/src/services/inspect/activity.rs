//! Counts the changes in the history by child of a prefix and by interval of time.
//!
//! Revision times have a resolution of one second ([`dolmen_machine::Times`]). A revision that an etcd member proposed
//! has no time, and uses that of the last earlier revision that has one.

use std::collections::HashMap;

use bytes::Bytes;
use dolmen_machine::Times;
use dolmen_mvcc::{KeySet, NewestChanges, RangeError, folder_of};
use dolmen_proto::dolmen::v1::{ActivityInterval, ActivityRequest, ActivityResponse, ActivityRow, Moment};

use super::{count, delimiter};
use crate::codec::answer::Answer;
use crate::codec::decode::decode;
use crate::request::call::Call;
use crate::status::{Code, Status};
use crate::telemetry::recent;

const MAX_INTERVALS: usize = 240;
/// Maximum number of changes that are examined, of any key.
const MAX_CHANGES: usize = 1_000_000;
/// Maximum number of rows in a response, including the row that sums up all remaining keys.
const MAX_ROWS: usize = 40;
/// Number of rows to keep while counting. At twice this number, the half with fewer changes is merged into the row
/// `others`, so the first changes of a child that gets busy late may be counted in that row.
const KEPT_ROWS: usize = 1024;
/// A key or sub-prefix with a longer name, in bytes, gets no row of its own and is counted in the row `others`.
const MAX_NAME: usize = 1024;
/// Approximate memory for a full table, in bytes.
const TABLE_BYTES: usize = 2 * KEPT_ROWS * (MAX_NAME + MAX_INTERVALS * size_of::<Cell>());
/// Revision 1 is the empty store.
const FIRST_CHANGE: i64 = 2;

/// Returns how often the children of a prefix have changed.
///
/// # Errors
/// An invalid request; a damaged store; too many scans, or too much memory in flight.
pub async fn activity(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let request: ActivityRequest = decode(message)?;
    let (local, server) = (&*call.local, &call.local.server);
    let intervals = count("intervals", request.intervals, 60, MAX_INTERVALS)?;
    let delimiter = delimiter(request.delimiter)?;
    if request.from < 0 || request.to < 0 || (1..=request.from).contains(&request.to) {
        return Err(Status::new(
            Code::InvalidArgument,
            "dolmen: `from` must be before `to`, and neither may be negative",
        ));
    }
    let keys = call.readable_keys().await?.under(&request.prefix);
    let _admitted = server.pace.admit()?;
    let mut hold = server.budget.hold();
    hold.set(TABLE_BYTES)?;

    let node = server.node.clone();
    let begin = move || {
        let reader = node.reader();
        let (floor, revision) = (reader.complete_floor().max(FIRST_CHANGE), reader.revision());
        let times = RevisionTimes::new(node.times(), floor, revision);
        let (from, to) = times.period(request.from, request.to, floor > FIRST_CHANGE, recent::now());
        let changes = reader.newest_changes(times.first_from(from)..=times.first_from(to) - 1, MAX_CHANGES);
        (times, from, to, changes)
    };
    let (times, from, to, changes) = local.offload_if(true, begin).await?;
    let narrow = |(changes, first): &mut (NewestChanges, Option<i64>)| -> Result<bool, RangeError> {
        *first = changes.find_first();
        Ok(first.is_some())
    };
    let narrowed = server.pace.run(&server.helpers, (changes, None), narrow, None).await?;
    let (changes, first) = narrowed.map_err(|error| local.read_failed(error))?;
    let (first, truncated) = (first.unwrap_or_default(), changes.is_truncated());
    let from = if truncated { times.time_of(first).max(from) } else { from };
    let intervals = times.intervals(from, to, intervals, first);

    let ends = intervals.iter().map(|interval| interval.last_revision).collect();
    let table = Table::new(keys, request.prefix.len(), delimiter, ends);
    let turn = |(changes, table): &mut (NewestChanges, Table)| {
        changes.turn(|record| table.add(record.rev.main, &record.key, record.tombstone))
    };
    let counted = server.pace.run(&server.helpers, (changes, table), turn, None).await?;
    let (_, table) = counted.map_err(|error| local.read_failed(error))?;
    let header = Some(local.header(times.last));
    Ok(Answer::new(&ActivityResponse { header, intervals, rows: table.rows(), truncated }))
}

/// The times of the revisions in the history, in milliseconds since 1970.
struct RevisionTimes {
    /// The first revision of each second; ascending by both revision and time.
    marks: Vec<Moment>,
    last: i64,
}

impl RevisionTimes {
    fn new(times: &Times, first: i64, last: i64) -> Self {
        let mut marks = times.between(first + 1, last + 1);
        marks.retain(|mark| mark.time != 0);
        let time = times.time_of(first) as i64;
        if first <= last && time != 0 && marks.first().is_none_or(|next| time <= next.time) {
            marks.insert(0, Moment { revision: first, time });
        }
        Self { marks, last }
    }

    /// Resolves the requested period, applying defaults. `has_lost`: older changes have left the history.
    fn period(&self, from: i64, to: i64, has_lost: bool, now: i64) -> (i64, i64) {
        // The clock of another member may be ahead.
        let to = if to == 0 { self.marks.last().map_or(now, |mark| mark.time.max(now)) + 1 } else { to };
        let earliest = self.marks.first().map_or(to, |mark| mark.time);
        (if from == 0 || has_lost { from.max(earliest) } else { from }.min(to), to)
    }

    /// The first revision made at or after `time`, or else the next one to be made.
    fn first_from(&self, time: i64) -> i64 {
        self.marks.get(self.marks.partition_point(|mark| mark.time < time)).map_or(self.last + 1, |mark| mark.revision)
    }

    fn time_of(&self, revision: i64) -> i64 {
        self.marks[..self.marks.partition_point(|mark| mark.revision <= revision)].last().map_or(0, |mark| mark.time)
    }

    /// Divides a period into `count` intervals of equal length, rounding its end up. Revisions before `first` or after
    /// the period are in no interval.
    fn intervals(&self, from: i64, to: i64, count: usize, first: i64) -> Vec<ActivityInterval> {
        let length = (to - from).max(1).unsigned_abs().div_ceil(count as u64) as i64;
        let start = |at: usize| from.saturating_add(length.saturating_mul(at as i64));
        let revision = |at: usize| self.first_from(start(at).min(to)).max(first);
        let interval = |at: usize| {
            let (first, end) = (revision(at), revision(at + 1));
            let (first_revision, last_revision) = if first < end { (first, end - 1) } else { (0, 0) };
            ActivityInterval { from: start(at), to: start(at + 1), first_revision, last_revision }
        };
        (0..count).map(interval).collect()
    }
}

/// The changes of one key or sub-prefix in one time interval.
#[derive(Clone, Copy, Default)]
struct Cell {
    interval: u32,
    puts: u32,
    deletions: u32,
}

#[derive(Default)]
struct Row {
    folder: bool,
    changes: usize,
    /// One cell for each interval that has changes, in order.
    cells: Vec<Cell>,
}

impl Row {
    fn count(&mut self, cell: Cell) {
        self.changes += 1;
        match self.cells.last_mut().filter(|last| last.interval == cell.interval) {
            Some(last) => (last.puts, last.deletions) = (last.puts + cell.puts, last.deletions + cell.deletions),
            None => self.cells.push(cell),
        }
    }
}

fn add_cells(row: &mut ActivityRow, cells: &[Cell]) {
    for cell in cells {
        row.puts[cell.interval as usize] += i64::from(cell.puts);
        row.deletions[cell.interval as usize] += i64::from(cell.deletions);
    }
}

/// The changes counted so far, with a row for each key or sub-prefix and a column for each time interval.
struct Table {
    keys: KeySet,
    prefix_len: usize,
    delimiter: Bytes,
    /// The last revision of each interval, or 0.
    ends: Vec<i64>,
    interval: usize,
    rows: HashMap<Vec<u8>, Row>,
    others: ActivityRow,
}

impl Table {
    fn new(keys: KeySet, prefix_len: usize, delimiter: Bytes, ends: Vec<i64>) -> Self {
        Self { keys, prefix_len, delimiter, others: zeroes(ends.len()), ends, interval: 0, rows: HashMap::new() }
    }

    /// Changes must be added in order.
    fn add(&mut self, revision: i64, key: &[u8], is_deletion: bool) {
        while self.ends.get(self.interval).is_some_and(|end| *end < revision) {
            self.interval += 1;
        }
        if self.interval == self.ends.len() || !self.keys.contains(key) {
            return;
        }
        let cell = Cell { interval: self.interval as u32, puts: (!is_deletion).into(), deletions: is_deletion.into() };
        let folder = folder_of(&key[..key.len().min(MAX_NAME)], self.prefix_len, &self.delimiter);
        let name = folder.unwrap_or(key);
        if name.len() > MAX_NAME {
            add_cells(&mut self.others, &[cell]);
        } else if let Some(row) = self.rows.get_mut(name) {
            row.count(cell);
        } else {
            self.rows.insert(name.to_vec(), Row { folder: folder.is_some(), changes: 1, cells: vec![cell] });
            if self.rows.len() >= 2 * KEPT_ROWS {
                let busiest = self.take_busiest(KEPT_ROWS);
                self.rows.extend(busiest);
            }
        }
    }

    /// Removes all rows, returns the busiest, and merges the others.
    fn take_busiest(&mut self, count: usize) -> Vec<(Vec<u8>, Row)> {
        let mut rows: Vec<_> = self.rows.drain().collect();
        if rows.len() > count {
            rows.select_nth_unstable_by(count, |(name, one), (other_name, other)| {
                (other.changes, name).cmp(&(one.changes, other_name))
            });
            rows.drain(count..).for_each(|(_, row)| add_cells(&mut self.others, &row.cells));
        }
        rows
    }

    fn rows(mut self) -> Vec<ActivityRow> {
        let empty = zeroes(self.ends.len());
        let all_fit = self.rows.len() <= MAX_ROWS && self.others == empty;
        let mut rows = self.take_busiest(if all_fit { MAX_ROWS } else { MAX_ROWS - 1 });
        rows.sort_unstable_by(|(name, _), (other, _)| name.cmp(other));
        let full = |(name, row): (Vec<u8>, Row)| {
            let mut full = ActivityRow { key: name.into(), folder: row.folder, ..empty.clone() };
            add_cells(&mut full, &row.cells);
            full
        };
        rows.into_iter().map(full).chain((!all_fit).then_some(self.others)).collect()
    }
}

fn zeroes(intervals: usize) -> ActivityRow {
    ActivityRow { puts: vec![0; intervals], deletions: vec![0; intervals], ..ActivityRow::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times() -> RevisionTimes {
        let marks = [(2, 1000), (5, 2100), (9, 7000)].map(|(revision, time)| Moment { revision, time });
        RevisionTimes { marks: marks.into(), last: 12 }
    }

    #[test]
    fn a_period_begins_with_the_history_unless_that_is_complete() {
        assert_eq!(times().period(0, 0, false, 8000), (1000, 8001));
        assert_eq!(times().period(500, 0, false, 6000), (500, 7001));
        assert_eq!(times().period(500, 3000, true, 8000), (1000, 3000));
        assert_eq!(times().period(100, 200, true, 8000), (200, 200));
    }

    #[test]
    fn each_revision_of_the_period_is_in_one_interval() {
        let divided = |from, to, count, first| -> Vec<_> {
            let intervals = times().intervals(from, to, count, first).into_iter();
            intervals.map(|one| (one.from, one.to, one.first_revision, one.last_revision)).collect()
        };
        assert_eq!(divided(1000, 8001, 3, 2), [(1000, 3334, 2, 8), (3334, 5668, 0, 0), (5668, 8002, 9, 12)]);
        assert_eq!(divided(2100, 7000, 3, 7), [(2100, 3734, 7, 8), (3734, 5368, 0, 0), (5368, 7002, 0, 0)]);
        assert_eq!(divided(200, 200, 1, 2), [(200, 201, 0, 0)]);
        assert_eq!(divided(1, i64::MAX, 240, 2)[239].1, i64::MAX);
    }

    #[test]
    fn the_table_is_bounded_and_loses_no_change() {
        let mut table = Table::new(KeySet::all(), 1, "/".into(), vec![0, 5000, 0, 10_000]);
        for revision in 1..=10_000 {
            table.add(revision, format!("/{revision}").as_bytes(), false);
            table.add(revision, b"/busy/key", revision > 9000);
            assert!(table.rows.len() < 2 * KEPT_ROWS);
        }
        table.add(10_000, &[b'x'; 2 * MAX_NAME], false);
        let rows = table.rows();
        let (busy, others) = (&rows[MAX_ROWS - 2], &rows[MAX_ROWS - 1]);
        assert_eq!(
            (rows.len(), &busy.key[..], busy.folder, &others.key[..]),
            (MAX_ROWS, &b"/busy/"[..], true, &b""[..])
        );
        assert_eq!((&busy.puts[..], &busy.deletions[..]), (&[0, 5000, 0, 4000][..], &[0, 0, 0, 1000][..]));
        assert_eq!(rows.iter().flat_map(|row| &row.puts).sum::<i64>(), 19_001);
    }
}
