//! Tracks the dead records (superseded and compacted) that are kept as history, in the order in which they died, and
//! the history floor: the lowest revision that can still be reconstructed.
//!
//! The order is only kept in memory. After a start, all records seem to have died at once, until [`Deaths`] restores the
//! order.

use std::collections::VecDeque;

use dolmen_types::Revision;
use dolmen_types::varint::put_varint;

use crate::Options;
use crate::codec::{ByteReader, put_signed};

/// Dead records that are kept after their compaction. Their sizes change when they are compressed, so the caller counts
/// them, and passes the total as `bytes`.
///
/// Invariant: every record that was superseded by a compaction above `floor` still exists, unless it was thinned out.
pub(crate) struct History {
    groups: VecDeque<Group>,
    /// The configured size in bytes.
    max_bytes: u64,
    /// The current size limit in bytes, which is lower than the configured size when disk space is short.
    limit: u64,
    /// See [`Options::trims_history`].
    trims: bool,
    /// Bytes that are still to be dropped on request.
    to_drop: u64,
    /// Bytes that were dropped to meet a size limit, before they had expired.
    dropped: u64,
    /// Records superseded by compactions up to this revision have expired.
    forgotten: i64,
    floor: i64,
    /// Whether [`Self::sweep`] may find a group to shrink.
    may_sweep: bool,
}

/// Records that were marked as dead while the compact revision was the same, in two to four bytes each.
struct Group {
    compact: i64,
    /// For each record: its main revision minus that of the previous one, and its sub revision.
    packed: Vec<u8>,
    pushed: i64,
    popped: i64,
    /// Number of bytes of `packed` that have been removed again.
    taken: usize,
    /// Number of remaining records.
    len: usize,
    /// Approximate number of records that were thinned out.
    thinned: usize,
}

impl Group {
    fn new(compact: i64) -> Self {
        Self { compact, packed: Vec::new(), pushed: 0, popped: 0, taken: 0, len: 0, thinned: 0 }
    }

    fn push(&mut self, rev: Revision) {
        put_signed(&mut self.packed, rev.main - self.pushed);
        put_varint(&mut self.packed, rev.sub as u64);
        self.pushed = rev.main;
        self.len += 1;
    }

    fn pop(&mut self) -> Option<Revision> {
        let mut get = ByteReader::new(&self.packed, self.taken);
        let (main, sub) = (get.signed()?, get.varint()?);
        self.taken = get.at;
        self.popped += main;
        self.len -= 1;
        Some(Revision::new(self.popped, sub as i64))
    }
}

/// The dead records of a store in the order in which they died, as found by scanning it: see [`crate::Log::order_history`].
pub struct Deaths {
    groups: VecDeque<Group>,
    /// Records that were superseded at an unknown revision, or shortly before the compact revision.
    last: Group,
    from: i64,
}

/// After this many groups, each spans twice as many revisions. The history floor moves by one group at a time. Equal
/// spans would put everything before a revision bump into one group.
const GROUPS: usize = 512;

impl Deaths {
    /// For records that were superseded by revisions above `from`, up to the compact revision.
    pub fn new(from: i64, compact: i64) -> Self {
        Self { groups: VecDeque::new(), last: Group::new(compact), from }
    }

    /// Adds a record that was superseded by main revision `by`; for a deletion, that is its own revision. Must be called in
    /// order of `by`. `None`: unknown, and possibly the latest.
    pub fn push(&mut self, by: Option<i64>, rev: Revision) {
        let Some(by) = by else { return self.last.push(rev) };
        if self.groups.back().is_none_or(|group| group.compact < by) {
            let span = 1_i64 << (self.groups.len() / GROUPS).min(32);
            let compact = by.max(self.from).saturating_add(span - 1);
            if compact >= self.last.compact {
                return self.last.push(rev);
            }
            self.groups.push_back(Group::new(compact));
        }
        self.groups.back_mut().into_iter().for_each(|group| group.push(rev));
    }
}

impl History {
    pub fn new(options: &Options, floor: i64) -> Self {
        let (max_bytes, trims) = (options.history_bytes, options.trims_history);
        let groups = VecDeque::new();
        Self {
            groups,
            max_bytes,
            limit: max_bytes,
            trims,
            to_drop: 0,
            dropped: 0,
            forgotten: floor,
            floor,
            may_sweep: false,
        }
    }

    /// An empty history with the same limits, for a store whose content was replaced by a snapshot.
    pub fn cleared(&self, floor: i64) -> Self {
        Self { groups: VecDeque::new(), to_drop: 0, forgotten: floor, floor, may_sweep: false, ..*self }
    }

    /// Limits the history to `thousandths` of its configured size, to leave disk space for other data.
    pub fn limit(&mut self, thousandths: u64) {
        self.limit = (u128::from(self.max_bytes) * u128::from(thousandths.min(1000)) / 1000) as u64;
    }

    /// The current size limit in bytes.
    pub fn limit_bytes(&self) -> u64 {
        self.limit
    }

    /// Whether the limit is below a quarter of the configured size. The log then trims the history without waiting for
    /// the caller.
    pub fn is_urgent(&self) -> bool {
        self.limit < self.max_bytes / 4
    }

    /// Schedules the oldest `bytes` bytes of records to be dropped.
    pub fn drop_oldest(&mut self, bytes: u64) {
        self.to_drop = if self.groups.is_empty() { 0 } else { bytes };
    }

    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Adds a record that was just marked as dead; `compact` is the compact revision.
    pub fn push(&mut self, compact: i64, rev: Revision) {
        if self.groups.back().is_none_or(|group| group.compact != compact) {
            // Nothing will be added to the previous group.
            self.groups.back_mut().into_iter().for_each(|group| group.packed.shrink_to_fit());
            self.groups.push_back(Group::new(compact));
        }
        self.groups.back_mut().into_iter().for_each(|group| group.push(rev));
    }

    /// Stops dropping the records that have already expired, by removing them from the queue. They must be added again
    /// with [`Self::remember`].
    pub fn hold(&mut self) {
        self.remove_groups_up_to(self.forgotten);
    }

    /// Replaces the queued records that were superseded up to the compact revision of `deaths` by those in `deaths`.
    /// `floor`: the revision from which all records exist again.
    pub fn remember(&mut self, deaths: Deaths, floor: Option<i64>) {
        self.remove_groups_up_to(deaths.last.compact);
        let groups = [deaths.last].into_iter().chain(deaths.groups.into_iter().rev());
        groups.filter(|group| group.len > 0).for_each(|group| self.groups.push_front(group));
        if let Some(floor) = floor {
            (self.floor, self.forgotten) = (floor, floor);
        }
    }

    fn remove_groups_up_to(&mut self, compact: i64) {
        while self.groups.pop_front_if(|group| group.compact <= compact).is_some() {}
    }

    /// Allows records to be dropped that were superseded by compactions up to `compact`.
    pub fn forget(&mut self, compact: i64) {
        self.forgotten = self.forgotten.max(compact);
    }

    /// Whether [`Self::pop`] would drop a record.
    pub fn is_over(&self, bytes: u64) -> bool {
        let is_too_large = bytes > self.limit && (self.trims || self.is_urgent());
        self.groups.front().is_some_and(|group| is_too_large || self.to_drop > 0 || group.compact <= self.forgotten)
    }

    /// If the record that has been dead longest should be dropped, passes it to `drop`, which returns its size. Returns
    /// whether a record was dropped.
    pub fn pop(&mut self, bytes: u64, drop: impl FnOnce(Revision) -> u64) -> bool {
        let is_over = self.is_over(bytes);
        let Some(group) = self.groups.front_mut().filter(|_| is_over) else { return false };
        self.floor = self.floor.max(group.compact);
        let weight = group.pop().map_or(0, drop);
        if group.compact > self.forgotten && self.max_bytes > 0 {
            self.dropped += weight;
        }
        if group.len == 0 {
            self.groups.pop_front();
        }
        self.to_drop = if self.groups.is_empty() { 0 } else { self.to_drop.saturating_sub(weight) };
        true
    }

    /// Counts a record that was thinned out; `by` is the main revision that superseded it.
    pub fn note_thinned(&mut self, by: i64) {
        let at = self.groups.partition_point(|group| group.compact < by);
        self.groups.get_mut(at).into_iter().for_each(|group| group.thinned += 1);
        self.may_sweep = true;
    }

    /// Whether [`Self::sweep`] may have work.
    pub fn may_sweep(&self) -> bool {
        self.may_sweep
    }

    /// Frees the memory of thinned records. Takes the next `records` entries of a group that has lost half of its
    /// records, and moves those for which `is_kept` is true to a preceding group.
    pub fn sweep(&mut self, records: usize, mut is_kept: impl FnMut(Revision) -> bool) {
        let Some(at) = self.groups.iter().position(|group| group.thinned * 2 >= group.len) else {
            self.may_sweep = false;
            return;
        };
        let group = &mut self.groups[at];
        let compact = group.compact;
        let kept: Vec<Revision> =
            std::iter::from_fn(|| group.pop()).take(records).filter(|rev| is_kept(*rev)).collect();
        let is_done = group.len == 0;
        if is_done {
            self.groups.remove(at);
        }
        let before = at.checked_sub(1).filter(|before| self.groups[*before].compact == compact);
        if before.is_none() && !kept.is_empty() {
            self.groups.insert(at, Group::new(compact));
        }
        if let Some(group) = self.groups.get_mut(before.unwrap_or(at)).filter(|group| group.compact == compact) {
            kept.into_iter().for_each(|rev| group.push(rev));
            if is_done {
                group.packed.shrink_to_fit();
            }
        }
    }

    /// The lowest revision from which everything still exists that was not thinned out.
    pub fn floor(&self) -> i64 {
        self.floor
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEIGHT: u64 = 20;

    fn of(history_bytes: u64, floor: i64) -> History {
        History::new(&Options { history_bytes, ..Options::default() }, floor)
    }

    fn len(history: &History) -> usize {
        history.groups.iter().map(|group| group.len).sum()
    }

    /// Drops what is due, and returns the main revisions.
    fn all(history: &mut History) -> Vec<i64> {
        let mut mains = Vec::new();
        let mut drop = |rev: Revision| {
            mains.push(rev.main);
            WEIGHT
        };
        while history.pop(len(history) as u64 * WEIGHT, &mut drop) {}
        mains
    }

    #[test]
    fn the_earliest_superseded_records_are_dropped_first_and_raise_the_floor() {
        let mut history = of(100, 0);
        // The order of death, independent of the records' revisions.
        for (compact, main) in [(10, 9), (10, 2), (20, 1), (20, 15), (30, 21)] {
            history.push(compact, Revision::new(main, main % 3));
        }
        assert_eq!((all(&mut history), history.floor()), (vec![], 0));
        history.push(30, Revision::new(1 << 50, 1 << 30));
        history.push(30, Revision::new(22, 0));
        assert_eq!((all(&mut history), history.floor()), (vec![9, 2], 10));
        history.forget(20);
        assert_eq!((all(&mut history), history.floor()), (vec![1, 15], 20));
        history.forget(15);
        assert_eq!((all(&mut history), history.floor()), (vec![], 20));
        history.forget(30);
        assert_eq!((all(&mut history), history.floor()), (vec![21, 1 << 50, 22], 30));
        assert!(!history.is_over(u64::MAX));
    }

    #[test]
    fn a_lower_limit_drops_the_oldest_records_and_a_raised_limit_is_used() {
        let mut history = of(100, 0);
        for compact in 1..=5 {
            history.push(compact * 10, Revision::new(compact, 0));
        }
        history.forget(10);
        history.limit(500);
        assert_eq!((all(&mut history), history.floor()), (vec![1, 2, 3], 30));
        assert_eq!(history.dropped(), 40, "the first was not wanted any longer");
        history.limit(1000);
        (6..9).for_each(|main| history.push(60, Revision::new(main, 0)));
        assert_eq!((all(&mut history), history.dropped()), (vec![], 40));
        assert_eq!((history.cleared(70).limit, history.cleared(70).dropped()), (100, 40));
    }

    #[test]
    fn without_a_limit_nothing_is_kept() {
        let mut history = of(0, -1);
        history.push(5, Revision::new(3, 0));
        assert_eq!((all(&mut history), history.floor()), (vec![3], 5));
        assert_eq!(history.dropped(), 0, "that is what was asked for");
    }

    #[test]
    fn a_history_that_the_caller_trims_shrinks_only_on_request_or_for_the_disk() {
        let mut history = History::new(&Options { history_bytes: 40, trims_history: false, ..Options::default() }, 0);
        (1..=6).for_each(|main| history.push(main * 10, Revision::new(main, 0)));
        assert_eq!(all(&mut history), []);
        history.drop_oldest(WEIGHT + 1);
        assert_eq!((all(&mut history), history.dropped()), (vec![1, 2], 40));
        history.drop_oldest(1 << 30);
        assert_eq!(all(&mut history), [3, 4, 5, 6]);
        history.push(70, Revision::new(7, 0));
        history.limit(250);
        assert_eq!(all(&mut history), [], "the request ended with the history");
        history.limit(200);
        assert_eq!(all(&mut history), [7]);
    }

    #[test]
    fn the_history_before_a_revision_bump_is_dropped_gradually() {
        let (mut history, mut deaths) = (of(u64::MAX, 0), Deaths::new(0, 1_001_000_000));
        (2..100_000).for_each(|by| deaths.push(Some(by), Revision::new(by - 1, 0)));
        history.remember(deaths, None);
        assert!(history.groups.len() < 5_000);
        history.forget(50_000);
        while history.pop(0, |_| 1) {}
        assert!((49_800..=50_000).contains(&history.floor()), "{}", history.floor());
    }

    #[test]
    fn a_sweep_keeps_the_order_of_what_is_left() {
        let mut history = of(u64::MAX, 0);
        (1..=300).for_each(|main| history.push((main + 99) / 100 * 100, Revision::new(main, 0)));
        let is_kept = |main: i64| main <= 100 && main % 10 == 0 || main > 200 && main != 250;
        (1..=300).filter(|main| !is_kept(*main)).for_each(|main| history.note_thinned(main));
        while history.may_sweep() {
            history.sweep(7, |rev| is_kept(rev.main));
        }
        assert_eq!((history.groups.len(), history.floor()), (2, 0));
        history.forget(300);
        let left: Vec<i64> = (1..=300).filter(|main| is_kept(*main) || *main == 250).collect();
        assert_eq!(all(&mut history), left);
    }
}
