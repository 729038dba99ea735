//! Dead records that are kept for a while, in the order in which they died, and the revision from which the past is
//! complete.
//!
//! The order is only kept in memory. After a start, all records seem to have died at once, until [`Deaths`] restores the
//! order.

use std::collections::VecDeque;

use dolmen_types::Revision;
use dolmen_types::varint::put_varint;

use crate::codec::{Get, put_signed};

/// Dead records that are kept after their compaction.
///
/// Invariant: every record that was superseded by a compaction above `floor` still exists. So the content of the store can
/// be reconstructed for every revision from `floor` on.
pub(crate) struct History {
    groups: VecDeque<Group>,
    bytes: u64,
    /// More bytes than this are never kept.
    most: u64,
    /// Nor are more than this, as things stand.
    limit: u64,
    /// Bytes that went for lack of room, and not because nobody wanted them any longer.
    dropped: u64,
    /// What compactions up to this revision superseded is no longer wanted.
    forgotten: i64,
    floor: i64,
}

/// Records that died while the compact revision was the same, in four to six bytes each.
struct Group {
    compact: i64,
    /// For each record: its main revision minus that of the previous one, its sub revision, and its weight.
    packed: Vec<u8>,
    pushed: i64,
    popped: i64,
    /// Number of bytes of `packed` that have been removed again.
    taken: usize,
    /// Weight of the remaining records.
    bytes: u64,
}

impl Group {
    fn new(compact: i64) -> Self {
        Self { compact, packed: Vec::new(), pushed: 0, popped: 0, taken: 0, bytes: 0 }
    }

    fn push(&mut self, rev: Revision, weight: u64) {
        put_signed(&mut self.packed, rev.main - self.pushed);
        put_varint(&mut self.packed, rev.sub as u64);
        put_varint(&mut self.packed, weight);
        self.pushed = rev.main;
        self.bytes += weight;
    }

    fn pop(&mut self) -> Option<(Revision, u64)> {
        let mut get = Get::new(&self.packed, self.taken);
        let (main, sub, weight) = (get.signed()?, get.varint()?, get.varint()?);
        self.taken = get.at;
        self.popped += main;
        self.bytes -= weight;
        Some((Revision::new(self.popped, sub as i64), weight))
    }
}

/// The dead records of a store in the order in which they died, as found by scanning it: see [`crate::Log::order_history`].
pub struct Deaths {
    groups: VecDeque<Group>,
    /// Records whose time of death is unknown.
    last: Group,
    from: i64,
    step: i64,
}

/// Number of groups into which deaths are divided. The history floor moves by one group at a time.
const GROUPS: i64 = 512;

impl Deaths {
    /// For records that were superseded by revisions above `from`, up to the compact revision.
    pub fn new(from: i64, compact: i64) -> Self {
        let step = ((compact - from) / GROUPS).max(1);
        Self { groups: VecDeque::new(), last: Group::new(compact), from, step }
    }

    /// Adds a record that was superseded by main revision `by`; for a deletion, that is its own revision. Must be called in
    /// order of `by`. `None`: unknown, and possibly the latest. `bytes`: approximate size of the record.
    pub fn push(&mut self, by: Option<i64>, rev: Revision, bytes: u64) {
        let rounded = |by: i64| self.from + ((by - self.from).max(0) + self.step - 1) / self.step * self.step;
        let Some(compact) = by.map(rounded).filter(|compact| *compact < self.last.compact) else {
            return self.last.push(rev, bytes);
        };
        if self.groups.back().is_none_or(|group| group.compact != compact) {
            self.groups.push_back(Group::new(compact));
        }
        self.groups.back_mut().into_iter().for_each(|group| group.push(rev, bytes));
    }
}

impl History {
    pub fn new(most: u64, floor: i64) -> Self {
        Self { groups: VecDeque::new(), bytes: 0, most, limit: most, dropped: 0, forgotten: floor, floor }
    }

    /// That of a store which begins anew with a state, and has nothing from before it.
    pub fn anew(&self, floor: i64) -> Self {
        Self { limit: self.limit, dropped: self.dropped, ..Self::new(self.most, floor) }
    }

    /// Leaves room for other things: so many thousandths are kept of what may be at most.
    pub fn limit(&mut self, thousandths: u64) {
        self.limit = (u128::from(self.most) * u128::from(thousandths.min(1000)) / 1000) as u64;
    }

    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Adds a record that has just died; `compact` is the compact revision.
    pub fn push(&mut self, compact: i64, rev: Revision, weight: u64) {
        if self.groups.back().is_none_or(|group| group.compact != compact) {
            // Nothing will be added to the previous group.
            self.groups.back_mut().into_iter().for_each(|group| group.packed.shrink_to_fit());
            self.groups.push_back(Group::new(compact));
        }
        self.groups.back_mut().into_iter().for_each(|group| group.push(rev, weight));
        self.bytes += weight;
    }

    /// Stops dropping records that died up to the floor. They must be added again with [`Self::remember`].
    pub fn hold(&mut self) {
        self.leave_out(self.forgotten);
    }

    /// Replaces all records that died up to a compaction. `floor`: the revision from which all records exist again.
    pub fn remember(&mut self, deaths: Deaths, floor: Option<i64>) {
        self.leave_out(deaths.last.compact);
        let groups = [deaths.last].into_iter().chain(deaths.groups.into_iter().rev());
        for group in groups.filter(|group| !group.packed.is_empty()) {
            self.bytes += group.bytes;
            self.groups.push_front(group);
        }
        if let Some(floor) = floor {
            (self.floor, self.forgotten) = (floor, floor);
        }
    }

    fn leave_out(&mut self, compact: i64) {
        while let Some(group) = self.groups.pop_front_if(|group| group.compact <= compact) {
            self.bytes -= group.bytes;
        }
    }

    /// Allows records to be dropped that were superseded by compactions up to `compact`.
    pub fn forget(&mut self, compact: i64) {
        self.forgotten = self.forgotten.max(compact);
    }

    /// Whether [`Self::pop`] would return a record.
    pub fn is_over(&self) -> bool {
        self.bytes > self.limit || self.groups.front().is_some_and(|group| group.compact <= self.forgotten)
    }

    /// Removes and returns the record that has been dead for the longest time, if it should be dropped.
    pub fn pop(&mut self) -> Option<Revision> {
        if !self.is_over() {
            return None;
        }
        let group = self.groups.front_mut()?;
        self.floor = self.floor.max(group.compact);
        let (rev, weight) = group.pop()?;
        self.bytes -= weight;
        if group.compact > self.forgotten && self.most > 0 {
            self.dropped += weight;
        }
        if group.taken == group.packed.len() {
            self.groups.pop_front();
        }
        Some(rev)
    }

    /// The lowest revision from which everything still exists.
    pub fn floor(&self) -> i64 {
        self.floor
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(history: &mut History) -> Vec<i64> {
        std::iter::from_fn(|| history.pop()).map(|rev| rev.main).collect()
    }

    #[test]
    fn the_longest_dead_go_first_and_move_the_floor() {
        let mut history = History::new(100, 0);
        // The order of death, independent of the records' revisions.
        for (compact, main) in [(10, 9), (10, 2), (20, 1), (20, 15), (30, 21)] {
            history.push(compact, Revision::new(main, main % 3), 20);
        }
        assert_eq!((all(&mut history), history.floor()), (vec![], 0));
        history.push(30, Revision::new(1 << 50, 1 << 30), 30);
        assert_eq!((all(&mut history), history.floor()), (vec![9, 2], 10));
        history.forget(20);
        assert_eq!((all(&mut history), history.floor()), (vec![1, 15], 20));
        history.forget(15);
        assert_eq!((all(&mut history), history.floor()), (vec![], 20));
        history.forget(30);
        assert_eq!((all(&mut history), history.floor()), (vec![21, 1 << 50], 30));
        assert!(!history.is_over() && history.bytes == 0);
    }

    #[test]
    fn little_room_costs_the_oldest_and_room_that_comes_back_is_used() {
        let mut history = History::new(100, 0);
        for compact in 1..=5 {
            history.push(compact * 10, Revision::new(compact, 0), 20);
        }
        history.forget(10);
        history.limit(500);
        assert_eq!((all(&mut history), history.floor()), (vec![1, 2, 3], 30));
        assert_eq!(history.dropped(), 40, "the first was not wanted any longer");
        history.limit(1000);
        history.push(60, Revision::new(6, 0), 60);
        assert_eq!((all(&mut history), history.dropped()), (vec![], 40));
        assert_eq!((history.anew(70).limit, history.anew(70).dropped()), (100, 40));
    }

    #[test]
    fn without_a_limit_nothing_is_kept() {
        let mut history = History::new(0, -1);
        history.push(5, Revision::new(3, 0), 10);
        assert_eq!((history.pop(), history.pop(), history.floor()), (Some(Revision::new(3, 0)), None, 5));
        assert_eq!(history.dropped(), 0, "that is what was asked for");
    }
}
