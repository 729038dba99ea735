//! The index entry of a key: its revisions, oldest first, divided into runs with the create revision and initial version of
//! each.
//!
//! Nearly every key has been created once and has one or two revisions between compactions, which are stored inline in 24
//! bytes. The state of a key with more of them is on the heap until a compaction has removed enough.

use std::collections::VecDeque;
use std::num::NonZeroU32;

use dolmen_types::Revision;

/// Above all revisions.
pub(crate) const NOW: Revision = Revision::end_of(i64::MAX);

/// A revision and its tombstone flag in 12 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    high: u32,
    low: u32,
    /// `(sub << 1 | tombstone) + 1`: never 0, so that the enclosing types need no memory for their discriminant.
    tag: NonZeroU32,
}

/// The highest sub revision that fits. A request with more changes would not fit into memory.
pub(crate) const MAX_SUB: i64 = (u32::MAX >> 1) as i64 - 1;

impl Slot {
    /// `None` if the sub revision is out of bounds, which can only be the case for external data.
    pub(crate) fn new(rev: Revision, tombstone: bool) -> Option<Self> {
        if !(0..=MAX_SUB).contains(&rev.sub) {
            return None;
        }
        let main = rev.main as u64;
        let tag = NonZeroU32::new(((rev.sub as u32) << 1 | u32::from(tombstone)) + 1)?;
        Some(Self { high: (main >> 32) as u32, low: main as u32, tag })
    }

    pub(crate) fn main(self) -> i64 {
        (u64::from(self.high) << 32 | u64::from(self.low)) as i64
    }

    pub(crate) fn tombstone(self) -> bool {
        (self.tag.get() - 1) & 1 == 1
    }

    pub(crate) fn rev(self) -> Revision {
        Revision::new(self.main(), i64::from((self.tag.get() - 1) >> 1))
    }
}

impl PartialOrd for Slot {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Slot {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.rev(), self.tombstone()).cmp(&(other.rev(), other.tombstone()))
    }
}

/// The revision of the previous put, stored as its distance from a slot. Nearly all distances fit into four bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PreviousPut(NonZeroU32);

/// Number of bits for the sub revision; the others are for the difference of main revisions.
const SUB_BITS: u32 = 6;

impl PreviousPut {
    /// `None` if `slot` is too far away, or its sub revision is too high.
    fn new(slot: Slot, next: Slot) -> Option<Self> {
        let distance = u32::try_from(next.main().checked_sub(slot.main())?).ok()?;
        let sub = u32::try_from(slot.rev().sub).ok()?;
        let fits = distance < u32::MAX >> SUB_BITS && sub < 1 << SUB_BITS && !slot.tombstone();
        fits.then(|| NonZeroU32::new((distance << SUB_BITS | sub) + 1).map(Self))?
    }

    fn rev(self, next: Slot) -> Revision {
        let packed = self.0.get() - 1;
        Revision::new(next.main() - i64::from(packed >> SUB_BITS), i64::from(packed & ((1 << SUB_BITS) - 1)))
    }

    fn slot(self, next: Slot) -> Slot {
        Slot::new(self.rev(next), false).expect("the revision came from a valid slot")
    }
}

/// The state of a key as of some revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    /// The revision of its last change.
    pub modified: Revision,
    /// Main revision at which the key was created.
    pub create: i64,
    /// Number of changes since then, beginning with 1.
    pub version: i64,
}

/// The result of compacting a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compacted {
    Retained,
    /// Nothing is left, so the key must be removed from the index.
    Removed,
    /// The budget was spent, and there are more revisions to remove.
    Unfinished,
}

#[derive(Clone, Debug)]
pub(crate) enum State {
    /// At most two revisions since one creation. `prev`, if set, is the put before `last`.
    Few {
        /// Main revision of `last` minus the create revision.
        age: u32,
        /// The version of `last`.
        version: u32,
        last: Slot,
        prev: Option<PreviousPut>,
    },
    /// Any other key, including one whose numbers do not fit into the inline form.
    Many(Box<Many>),
}

#[derive(Clone, Debug)]
pub(crate) struct Many {
    /// All revisions, oldest first; never empty.
    slots: VecDeque<Slot>,
    /// Ascending by `start`; the first starts at 0.
    runs: Vec<Run>,
}

/// Revisions with the same create revision and consecutive versions. Creating the key again begins a new run.
#[derive(Clone, Copy, Debug)]
struct Run {
    start: u32,
    create: i64,
    /// Version of the slot at `start`.
    version: i64,
}

impl Many {
    fn found(&self, at: usize) -> Option<Found> {
        let slot = *self.slots.get(at)?;
        if slot.tombstone() {
            return None;
        }
        let run = self.runs[self.runs.partition_point(|run| run.start as usize <= at) - 1];
        let version = run.version + (at - run.start as usize) as i64;
        Some(Found { modified: slot.rev(), create: run.create, version })
    }

    /// Position of the newest revision at or below `at`.
    fn position(&self, at: Revision) -> Option<usize> {
        self.slots.partition_point(|slot| slot.rev() <= at).checked_sub(1)
    }
}

impl State {
    pub(crate) fn first(slot: Slot, create: i64, version: i64) -> Self {
        Self::few(create, version, slot, None).unwrap_or_else(|| {
            Self::Many(Box::new(Many { slots: VecDeque::from([slot]), runs: vec![Run { start: 0, create, version }] }))
        })
    }

    /// A placeholder for a state that was taken out temporarily.
    pub(crate) fn placeholder(slot: Slot) -> Self {
        Self::Few { age: 0, version: 0, last: slot, prev: None }
    }

    /// The inline form; `None` if a number does not fit.
    fn few(create: i64, version: i64, last: Slot, prev: Option<Slot>) -> Option<Self> {
        let age = u32::try_from(last.main().checked_sub(create)?).ok()?;
        let prev = match prev {
            Some(prev) => Some(PreviousPut::new(prev, last)?),
            None => None,
        };
        Some(Self::Few { age, version: u32::try_from(version).ok()?, last, prev })
    }

    pub(crate) fn last(&self) -> Slot {
        match self {
            Self::Few { last, .. } => *last,
            Self::Many(many) => *many.slots.back().expect("a key in the index has a revision"),
        }
    }

    /// The revision of the newest put, even if the key was deleted since; `None` if a compaction has removed it.
    pub(crate) fn last_put(&self) -> Option<Revision> {
        match self {
            Self::Few { last, prev, .. } if last.tombstone() => prev.map(|prev| prev.rev(*last)),
            Self::Few { last, .. } => Some(last.rev()),
            Self::Many(many) => many.slots.iter().rfind(|slot| !slot.tombstone()).map(|slot| slot.rev()),
        }
    }

    pub(crate) fn live(&self) -> bool {
        !self.last().tombstone()
    }

    /// Whether a later compaction could remove revisions of this key.
    pub(crate) fn dirty(&self) -> bool {
        match self {
            Self::Few { last, prev, .. } => prev.is_some() || last.tombstone(),
            Self::Many(many) => many.slots.len() > 1 || self.last().tombstone(),
        }
    }

    /// The state as of `at`; `None` if the key did not exist then.
    pub(crate) fn at(&self, at: Revision) -> Option<Found> {
        match self {
            Self::Few { age, version, last, prev } => {
                let (create, version) = (last.main() - i64::from(*age), i64::from(*version));
                if last.rev() <= at {
                    (!last.tombstone()).then(|| Found { modified: last.rev(), create, version })
                } else {
                    let modified = prev.map(|prev| prev.rev(*last)).filter(|prev| *prev <= at)?;
                    Some(Found { modified, create, version: version - 1 })
                }
            }
            Self::Many(many) => many.found(many.position(at)?),
        }
    }

    /// The current state; `None` if the key does not exist.
    pub(crate) fn now(&self) -> Option<Found> {
        self.at(NOW)
    }

    /// The newest revision at or below `at`, which may be a tombstone.
    pub(crate) fn last_at(&self, at: i64) -> Option<Slot> {
        match self {
            Self::Few { last, prev, .. } => {
                if last.main() <= at {
                    Some(*last)
                } else {
                    prev.map(|prev| prev.slot(*last)).filter(|prev| prev.main() <= at)
                }
            }
            Self::Many(many) => many.position(Revision::end_of(at)).map(|position| many.slots[position]),
        }
    }

    /// The first change of this key after `rev`.
    pub(crate) fn after(&self, rev: Revision) -> Option<Revision> {
        match self {
            Self::Few { last, prev, .. } => {
                prev.map(|prev| prev.rev(*last)).into_iter().chain([last.rev()]).find(|change| *change > rev)
            }
            Self::Many(many) => many.slots.get(many.position(rev).map_or(0, |at| at + 1)).map(|slot| slot.rev()),
        }
    }

    /// Whether this key changed at `rev`.
    pub(crate) fn holds(&self, rev: Revision) -> bool {
        match self {
            Self::Few { last, prev, .. } => last.rev() == rev || prev.is_some_and(|prev| prev.rev(*last) == rev),
            Self::Many(many) => many.slots.binary_search_by_key(&rev, |slot| slot.rev()).is_ok(),
        }
    }

    /// Adds a put, which must come after all revisions of the key.
    pub(crate) fn put(&mut self, slot: Slot) -> Found {
        let (create, version) = match self.now() {
            Some(found) => (found.create, found.version + 1),
            None => (slot.main(), 1),
        };
        self.push(slot, create, version);
        Found { modified: slot.rev(), create, version }
    }

    /// Adds a tombstone. The key must exist.
    pub(crate) fn tombstone(&mut self, slot: Slot) {
        let (create, version) = self.now().map_or((0, 0), |found| (found.create, found.version));
        self.push(slot, create, version + 1);
    }

    /// Adds a record read from the log. Earlier records may have been removed by compaction, so the create revision and
    /// version are those of the record, and not derived from the existing state.
    pub(crate) fn replay(&mut self, slot: Slot, create: i64, version: i64) {
        if slot.tombstone() {
            self.tombstone(slot);
        } else {
            self.push(slot, create, version);
        }
    }

    fn push(&mut self, slot: Slot, create: i64, version: i64) {
        debug_assert!(self.last().rev() < slot.rev(), "revisions of a key ascend");
        match self {
            Self::Few { age, version: old_version, last, prev } => {
                let (old_create, old_version) = (last.main() - i64::from(*age), i64::from(*old_version));
                let follows = !last.tombstone() && old_create == create && old_version + 1 == version;
                if follows
                    && prev.is_none()
                    && let Some(few) = Self::few(create, version, slot, Some(*last))
                {
                    *self = few;
                    return;
                }
                let mut slots = VecDeque::with_capacity(4);
                slots.extend(prev.map(|prev| prev.slot(*last)));
                slots.push_back(*last);
                let start = slots.len() as u32;
                let first = Run { start: 0, create: old_create, version: old_version - i64::from(start) + 1 };
                let mut runs = vec![first];
                if !follows {
                    runs.push(Run { start, create, version });
                }
                slots.push_back(slot);
                *self = Self::Many(Box::new(Many { slots, runs }));
            }
            Self::Many(many) => {
                let at = many.slots.len();
                let run = *many.runs.last().expect("a key in the index has a run");
                let alive = !many.slots[at - 1].tombstone();
                if !(alive && run.create == create && run.version + (at - run.start as usize) as i64 == version) {
                    many.runs.push(Run { start: at as u32, create, version });
                }
                many.slots.push_back(slot);
            }
        }
    }

    /// Removes the revisions superseded by a compaction at `at`: all but the newest one at or below it, and that one too if
    /// it is a tombstone from before `at`. (A tombstone at exactly `at` is kept for watchers that start there.) Appends them
    /// to `dead`, oldest first, at most `budget` per call if there are many.
    pub(crate) fn compact(&mut self, at: i64, budget: usize, dead: &mut Vec<Revision>) -> Compacted {
        match self {
            Self::Few { last, prev, .. } => {
                if last.main() > at {
                    return Compacted::Retained;
                }
                dead.extend(prev.take().map(|prev| prev.rev(*last)));
                let gone = last.tombstone() && last.main() < at;
                if gone {
                    dead.push(last.rev());
                }
                if gone { Compacted::Removed } else { Compacted::Retained }
            }
            Self::Many(many) => {
                let Some(newest) = many.position(Revision::end_of(at)) else { return Compacted::Retained };
                let slot = many.slots[newest];
                let cut = newest + usize::from(slot.tombstone() && slot.main() < at);
                if cut == 0 {
                    return Compacted::Retained;
                }
                let some = cut.min(budget);
                dead.extend(many.slots.range(..some).map(|slot| slot.rev()));
                if some == many.slots.len() {
                    return Compacted::Removed;
                }
                many.cut(some);
                if some < cut {
                    return Compacted::Unfinished;
                }
                if let Some(few) = many.few() {
                    *self = few;
                }
                Compacted::Retained
            }
        }
    }

    /// Memory used on the heap, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Few { .. } => 0,
            Self::Many(many) => {
                size_of::<Many>() + many.slots.capacity() * size_of::<Slot>() + many.runs.capacity() * size_of::<Run>()
            }
        }
    }
}

impl Many {
    fn cut(&mut self, cut: usize) {
        self.slots.drain(..cut);
        let first = self.runs.partition_point(|run| run.start as usize <= cut) - 1;
        self.runs.drain(..first);
        let run = &mut self.runs[0];
        run.version += (cut - run.start as usize) as i64;
        run.start = 0;
        for run in &mut self.runs[1..] {
            run.start -= cut as u32;
        }
        // Shrink the queue. What is left is small compared to what was removed since it was last copied.
        if self.slots.capacity() > 4 * self.slots.len() {
            self.slots.shrink_to_fit();
        }
    }

    /// The inline form, if a single run of at most two revisions is left.
    fn few(&self) -> Option<State> {
        let [run] = self.runs[..] else { return None };
        match (self.slots.len(), self.slots.front(), self.slots.back()) {
            (1, _, Some(last)) => State::few(run.create, run.version, *last, None),
            (2, prev, Some(last)) => State::few(run.create, run.version + 1, *last, prev.copied()),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(main: i64) -> Slot {
        Slot::new(Revision::new(main, 0), false).expect("in bounds")
    }

    #[test]
    fn a_state_is_twenty_four_bytes_and_slots_keep_what_they_are_given() {
        assert_eq!((size_of::<Slot>(), size_of::<State>()), (12, 24));
        for (main, sub, tombstone) in [(1, 0, false), (i64::MAX, MAX_SUB, true), (1 << 40, 3, true)] {
            let slot = Slot::new(Revision::new(main, sub), tombstone).expect("in bounds");
            assert_eq!((slot.rev(), slot.tombstone()), (Revision::new(main, sub), tombstone));
        }
        assert_eq!(Slot::new(Revision::new(1, MAX_SUB + 1), false), None);
        assert_eq!(Slot::new(Revision::new(1, -1), false), None);
    }

    #[test]
    fn etcds_key_index_example_compacts_as_in_etcd() {
        // put 1, put 2, tombstone 3, put 4, tombstone 5.
        let mut state = State::first(put(1), 1, 1);
        state.put(put(2));
        state.tombstone(Slot::new(Revision::new(3, 0), true).expect("in bounds"));
        state.put(put(4));
        state.tombstone(Slot::new(Revision::new(5, 0), true).expect("in bounds"));
        assert_eq!(state.at(Revision::end_of(2)), Some(Found { modified: Revision::new(2, 0), create: 1, version: 2 }));
        assert_eq!((state.at(Revision::end_of(3)), state.at(Revision::end_of(5))), (None, None));
        assert_eq!(state.at(Revision::end_of(4)), Some(Found { modified: Revision::new(4, 0), create: 4, version: 1 }));
        let mut compact = |at| {
            let mut dead = Vec::new();
            let left = state.compact(at, usize::MAX, &mut dead) == Compacted::Retained;
            (left, dead.iter().map(|rev| rev.main).collect::<Vec<_>>())
        };
        assert_eq!(compact(2), (true, vec![1]));
        assert_eq!(compact(3), (true, vec![2]));
        assert_eq!(compact(4), (true, vec![3]));
        assert_eq!(compact(5), (true, vec![4]));
        assert_eq!(compact(6), (false, vec![5]));
    }

    #[test]
    fn numbers_too_large_for_the_inline_form_are_kept_all_the_same() {
        let far = 1 << 40;
        for (create, version) in [(1, 1), (far - 5, far), (i64::MIN, 3), (far + 1, 2), (far, -7)] {
            let mut state = State::first(put(far), create, version);
            let found = Found { modified: Revision::new(far, 0), create, version };
            assert_eq!((state.at(Revision::end_of(far)), state.dirty()), (Some(found), false));
            assert_eq!(state.put(put(far + 2)).version, version + 1);
            assert!(state.dirty());
            assert_eq!(state.at(Revision::end_of(far + 1)), Some(found));
            let mut dead = Vec::new();
            assert_eq!(state.compact(far + 2, usize::MAX, &mut dead), Compacted::Retained);
            assert_eq!((dead, state.dirty()), (vec![Revision::new(far, 0)], false));
            assert_eq!(
                state.at(Revision::end_of(far + 2)).map(|found| (found.create, found.version)),
                Some((create, version + 1))
            );
        }
        // A key with too many revisions for the inline form.
        let mut state = State::first(put(1), 1, 1);
        assert_eq!(state.put(put(far)), Found { modified: Revision::new(far, 0), create: 1, version: 2 });
        assert!(matches!(state, State::Many(_)));
        assert_eq!(state.at(Revision::end_of(2)).map(|found| found.version), Some(1));
    }

    #[test]
    fn the_previous_put_is_kept_inline_or_on_the_heap() {
        let far = i64::from(u32::MAX >> SUB_BITS);
        for (distance, sub, inline) in
            [(0, 0, true), (1, 63, true), (far - 1, 63, true), (far, 0, false), (1, 64, false), (1 << 40, 0, false)]
        {
            let first = Revision::new(7, sub);
            let next = Slot::new(Revision::new(7 + distance, sub + 1), false).expect("in bounds");
            let mut state = State::first(Slot::new(first, false).expect("in bounds"), 7, 1);
            state.put(next);
            assert_eq!(matches!(state, State::Few { .. }), inline, "{distance} {sub}");
            assert_eq!(state.at(first), Some(Found { modified: first, create: 7, version: 1 }));
            assert!(state.holds(first) && state.holds(next.rev()));
            let mut dead = Vec::new();
            state.compact(next.main(), usize::MAX, &mut dead);
            assert_eq!((dead, state.dirty()), (vec![first], false));
        }
    }

    #[test]
    fn the_next_change_is_found_in_both_forms() {
        let after = |state: &State| [1, 2, 4, 6].map(|main| state.after(put(main).rev()).map(|rev| rev.main));
        let mut state = State::first(put(2), 2, 1);
        state.put(put(4));
        assert_eq!(after(&state), [Some(2), Some(4), None, None]);
        state.tombstone(Slot::new(Revision::new(6, 0), true).expect("in bounds"));
        assert_eq!(after(&state), [Some(2), Some(4), Some(6), None]);
    }

    #[test]
    fn a_replayed_record_brings_its_own_version() {
        let mut state = State::first(put(3), 3, 1);
        state.replay(put(9), 3, 5);
        assert_eq!(state.at(Revision::end_of(9)).map(|found| (found.create, found.version)), Some((3, 5)));
        assert_eq!(state.put(put(10)).version, 6);
        let mut dead = Vec::new();
        assert_eq!(state.compact(9, usize::MAX, &mut dead), Compacted::Retained);
        assert_eq!(state.at(Revision::end_of(9)).map(|found| found.version), Some(5));
        assert!(matches!(state, State::Few { .. }));
    }

    #[test]
    fn a_replayed_record_may_skip_versions_or_a_deletion_of_a_key_with_many_revisions() {
        for (create, version) in [(3, 9), (7, 4), (7, 1)] {
            let mut state = State::first(put(3), 3, 1);
            state.put(put(4));
            state.put(put(5));
            state.replay(put(20), create, version);
            let at = |main| state.at(Revision::end_of(main)).map(|found| (found.create, found.version));
            assert_eq!([at(19), at(20)], [Some((3, 3)), Some((create, version))]);
        }
    }

    #[test]
    fn only_a_key_with_many_revisions_uses_the_heap() {
        let mut state = State::first(put(1), 1, 1);
        assert_eq!(state.heap_bytes(), 0);
        for main in 2..=100 {
            state.put(put(main));
        }
        assert!(state.heap_bytes() >= 100 * size_of::<Slot>());
    }
}
