//! Virtual time: events ordered by their time, then by the order in which they were scheduled.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

/// The end of a lasting fault. Events from this time on wait for [`Queue::resume`].
pub(crate) const NEVER: u64 = u64::MAX / 2;

struct Entry<T> {
    at: u64,
    seq: u64,
    event: T,
}

impl<T> PartialEq for Entry<T> {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.seq) == (other.at, other.seq)
    }
}

impl<T> Eq for Entry<T> {}

impl<T> PartialOrd for Entry<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> Ord for Entry<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.seq).cmp(&(self.at, self.seq))
    }
}

/// A queue of future events. Events with the same time are returned in the order in which they were scheduled.
pub(crate) struct Queue<T> {
    heap: BinaryHeap<Entry<T>>,
    seq: u64,
    pub now: u64,
}

impl<T> Queue<T> {
    /// An empty queue at time 0.
    pub fn new() -> Self {
        Self { heap: BinaryHeap::new(), seq: 0, now: 0 }
    }

    /// Schedules an event at `at`, in nanoseconds since the start, but not in the past.
    pub fn at(&mut self, at: u64, event: T) {
        self.seq += 1;
        self.heap.push(Entry { at: at.max(self.now), seq: self.seq, event });
    }

    /// Schedules an event `delay` nanoseconds from now.
    pub fn after(&mut self, delay: u64, event: T) {
        self.at(self.now + delay, event);
    }

    /// Makes the events that wait for [`NEVER`] due now.
    pub fn resume(&mut self) {
        let due = |entry: Entry<T>| if entry.at >= NEVER { Entry { at: self.now, ..entry } } else { entry };
        self.heap = std::mem::take(&mut self.heap).into_iter().map(due).collect();
    }

    /// Removes the next event, and advances the time to it.
    pub fn pop(&mut self) -> Option<T> {
        let entry = self.heap.pop()?;
        self.now = entry.at;
        Some(entry.event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_come_by_time_then_by_arrival() {
        let mut queue = Queue::new();
        queue.at(5, 'b');
        queue.at(3, 'a');
        queue.at(5, 'c');
        assert_eq!((queue.pop(), queue.pop(), queue.now), (Some('a'), Some('b'), 5));
        queue.at(1, 'd');
        assert_eq!((queue.pop(), queue.pop(), queue.pop()), (Some('c'), Some('d'), None), "never into the past");
    }
}
