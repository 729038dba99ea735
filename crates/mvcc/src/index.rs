//! The key index: maps each key to its revisions, in key order and in memory.
//!
//! This is a B+ tree. A leaf has up to 64 keys in one buffer, which stores their common prefix once, a [`State`] for each,
//! and the leases of the keys that have one. An inner node stores three numbers for each child, about the keys below it:
//!
//! * `live`: keys that exist at the newest revision, so that counting a range adds up a few children instead of visiting
//!   keys;
//! * `newest`: an upper bound of the main revisions, usually exact, so that a count at an older revision can use the same
//!   sums wherever nothing has changed since;
//! * `dirty`: keys with revisions that a compaction could remove, so that pruning skips the rest of the tree.
//!
//! ```text
//!                 [ ..g | g..p | p.. ]          separators: the lowest key a child may hold
//!      live 40      /      |      \   live 12
//!      dirty 2  leaf     leaf     leaf  dirty 0
//! ```
//!
//! The index does not access values or the log.

use std::ops::ControlFlow;

use bytes::Bytes;
use dolmen_types::{LeaseId, Revision};

use crate::keys::{GROWTH, KeyAt, Keys, grow};
use crate::leases::{EarlierLeases, Leases};
use crate::state::{Compacted, Found, Slot, State};
use crate::store::Head;

/// Maximum number of keys in a leaf, and of children in an inner node.
pub(crate) const FANOUT: usize = 64;
/// A node with fewer entries than this is merged with a neighbour, if the result has room to grow.
const SPARSE: usize = FANOUT / 4;
/// A leaf with more key bytes than this is split, however few keys it has, so that long keys do not slow down insertion.
const LEAF_BYTES: usize = 16 << 10;

/// The ordered map from keys to their revisions.
#[derive(Debug, Default)]
pub struct Index {
    root: Node,
    totals: Totals,
    earlier_leases: EarlierLeases,
}

/// Summary of a tree. See the module documentation for `live`, `dirty` and `newest`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    live: u64,
    dirty: u64,
    newest: i64,
}

impl Totals {
    /// Whether nothing has changed since `at`.
    fn is_unchanged_since(&self, at: Revision) -> bool {
        Revision::end_of(self.newest) <= at
    }
}

#[derive(Debug)]
enum Node {
    Leaf(Leaf),
    Inner(Inner),
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Leaf::default())
    }
}

#[derive(Debug, Default)]
struct Leaf {
    keys: Keys,
    states: Vec<State>,
    leases: Leases,
}

#[derive(Debug, Default)]
struct Inner {
    /// There is one separator fewer than children: `separators[i]` is above every key of child `i`, and not above any key of
    /// child `i + 1`.
    separators: Keys,
    children: Vec<Child>,
}

#[derive(Debug)]
struct Child {
    node: Box<Node>,
    totals: Totals,
}

impl Leaf {
    fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        for state in &self.states {
            totals.live += u64::from(state.live());
            totals.dirty += u64::from(state.dirty());
            totals.newest = totals.newest.max(state.last().main());
        }
        totals
    }

    /// The lease of a key that exists.
    fn current_lease(&self, at: usize) -> Option<LeaseId> {
        self.leases.get(at).filter(|_| self.states[at].live())
    }

    fn full(&self) -> bool {
        self.states.len() > FANOUT || (self.keys.byte_len() > LEAF_BYTES && self.states.len() > 1)
    }
}

impl Inner {
    fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        for child in &self.children {
            totals.live += child.totals.live;
            totals.dirty += child.totals.dirty;
            totals.newest = totals.newest.max(child.totals.newest);
        }
        totals
    }

    fn child(&self, key: &[u8]) -> usize {
        self.separators.up_to(key)
    }

    /// Removes an empty child, or merges a sparse one with a neighbour.
    fn rebalance_child(&mut self, at: usize) {
        let len = self.children[at].node.len();
        if len == 0 {
            self.children.remove(at);
            if self.separators.len() > 0 {
                self.separators.remove(at.saturating_sub(1));
            }
            return;
        }
        if len >= SPARSE || self.children.len() < 2 {
            return;
        }
        let left = if at + 1 < self.children.len() { at } else { at - 1 };
        if self.children[left].node.len() + self.children[left + 1].node.len() > FANOUT * 3 / 4 {
            return;
        }
        let right = self.children.remove(left + 1);
        let into = &mut self.children[left];
        match (&mut *into.node, *right.node) {
            (Node::Leaf(into), Node::Leaf(right)) => {
                into.leases.append(into.states.len(), &right.leases, right.states.len());
                into.keys.append(&right.keys);
                into.states.reserve_exact(right.states.len());
                into.states.extend(right.states);
            }
            (Node::Inner(into), Node::Inner(right)) => {
                into.separators.insert(into.separators.len(), &self.separators.get(left));
                into.separators.append(&right.separators);
                into.children.extend(right.children);
            }
            _ => unreachable!("all leaves are at the same depth"),
        }
        into.totals = into.node.totals();
        self.separators.remove(left);
    }
}

/// The upper half of a split node, and the lowest key that it may contain.
struct Split {
    separator: Vec<u8>,
    right: Node,
}

impl Node {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.states.len(),
            Self::Inner(inner) => inner.children.len(),
        }
    }

    fn totals(&self) -> Totals {
        match self {
            Self::Leaf(leaf) => leaf.totals(),
            Self::Inner(inner) => inner.totals(),
        }
    }

    /// Changes the state and lease of a key, and updates the totals of its ancestors. `edit` gets the current state (`None`
    /// for a new key), and sets the new one (`None` removes the key).
    fn edit<R>(
        &mut self,
        key: &[u8],
        totals: &mut Totals,
        edit: impl FnOnce(&mut Option<State>, &mut Option<LeaseId>) -> R,
    ) -> (R, Option<Split>) {
        match self {
            Self::Leaf(leaf) => leaf.edit(key, totals, edit),
            Self::Inner(inner) => {
                let at = inner.child(key);
                let child = &mut inner.children[at];
                let before = child.totals;
                let (result, split) = child.node.edit(key, &mut child.totals, edit);
                totals.live = totals.live + child.totals.live - before.live;
                totals.dirty = totals.dirty + child.totals.dirty - before.dirty;
                totals.newest = totals.newest.max(child.totals.newest);
                if let Some(split) = split {
                    child.totals = child.node.totals();
                    let right = Child { totals: split.right.totals(), node: Box::new(split.right) };
                    inner.separators.insert(at, &split.separator);
                    grow(&mut inner.children);
                    inner.children.insert(at + 1, right);
                } else if child.node.len() < SPARSE && child.node.shrank() {
                    inner.rebalance_child(at);
                }
                (result, inner.split(at))
            }
        }
    }

    /// Whether to look for a neighbour to merge with. This is not worth it for a leaf with few but long keys.
    fn shrank(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.keys.byte_len() < LEAF_BYTES / 4,
            Self::Inner(_) => true,
        }
    }

    /// Visits the states from `low` to `high` (exclusive; `None` for no limit) with their keys, and the leases of their
    /// newest puts.
    fn visit(
        &self,
        low: Option<&[u8]>,
        high: Option<&[u8]>,
        skip: &impl Fn(&Totals) -> bool,
        visit: &mut impl FnMut(KeyAt<'_>, &State, Option<LeaseId>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match self {
            Self::Leaf(leaf) => {
                let from = low.map_or(0, |low| leaf.keys.below(low));
                let to = high.map_or(leaf.keys.len(), |high| leaf.keys.below(high));
                for at in from..to {
                    visit(leaf.keys.at(at), &leaf.states[at], leaf.leases.get(at))?;
                }
            }
            Self::Inner(inner) => {
                let Some((from, to)) = inner.span(low, high) else { return ControlFlow::Continue(()) };
                for (at, child) in (from..).zip(&inner.children[from..=to]) {
                    if !skip(&child.totals) {
                        let (low, high) = (low.filter(|_| at == from), high.filter(|_| at == to));
                        child.node.visit(low, high, skip, visit)?;
                    }
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn count(&self, totals: &Totals, low: Option<&[u8]>, high: Option<&[u8]>, at: Revision) -> u64 {
        if low.is_none() && high.is_none() && totals.is_unchanged_since(at) {
            return totals.live;
        }
        match self {
            Self::Leaf(leaf) => {
                let from = low.map_or(0, |low| leaf.keys.below(low));
                let to = high.map_or(leaf.keys.len(), |high| leaf.keys.below(high)).max(from);
                leaf.states[from..to].iter().filter(|state| state.at(at).is_some()).count() as u64
            }
            Self::Inner(inner) => {
                let Some((from, to)) = inner.span(low, high) else { return 0 };
                let mut count = 0;
                for (i, child) in inner.children[from..=to].iter().enumerate() {
                    let (low, high) = (low.filter(|_| i == 0), high.filter(|_| from + i == to));
                    count += child.node.count(&child.totals, low, high, at);
                }
                count
            }
        }
    }

    /// Like [`Node::count`], but stops after visiting about `left` keys individually, and breaks with the key at which to
    /// continue. `upper` is the first key after this node.
    fn count_some(
        &self,
        totals: &Totals,
        (low, high): (Option<&[u8]>, Option<&[u8]>),
        upper: Option<&[u8]>,
        at: Revision,
        left: &mut usize,
        count: &mut u64,
    ) -> ControlFlow<Vec<u8>> {
        match self {
            Self::Inner(inner) if low.is_some() || high.is_some() || !totals.is_unchanged_since(at) => {
                let Some((from, to)) = inner.span(low, high) else { return ControlFlow::Continue(()) };
                for i in from..=to {
                    let (low, high) = (low.filter(|_| i == from), high.filter(|_| i == to));
                    let separator = (i < inner.separators.len()).then(|| inner.separators.get(i));
                    let child = &inner.children[i];
                    let upper = separator.as_deref().or(upper);
                    child.node.count_some(&child.totals, (low, high), upper, at, left, count)?;
                }
            }
            _ => {
                *count += self.count(totals, low, high, at);
                if !totals.is_unchanged_since(at) {
                    *left = left.saturating_sub(self.len());
                }
                // Nothing remains after the end of the range.
                if let Some(upper) = upper.filter(|_| *left == 0 && high.is_none()) {
                    return ControlFlow::Break(upper.to_vec());
                }
            }
        }
        ControlFlow::Continue(())
    }

    /// Adds a tombstone to every existing key of a range, with the revision returned by `visit`. Breaks with the current key
    /// when `visit` returns `None`.
    fn tombstones(
        &mut self,
        totals: &mut Totals,
        low: Option<&[u8]>,
        high: Option<&[u8]>,
        key: &mut Vec<u8>,
        visit: &mut impl FnMut(&[u8], Found, Option<LeaseId>) -> Option<Slot>,
    ) -> ControlFlow<Vec<u8>> {
        let mut flow = ControlFlow::Continue(());
        match self {
            Self::Leaf(leaf) => {
                let from = low.map_or(0, |low| leaf.keys.below(low));
                let to = high.map_or(leaf.keys.len(), |high| leaf.keys.below(high));
                for at in from..to {
                    let Some(before) = leaf.states[at].now() else { continue };
                    leaf.keys.write(at, key);
                    let Some(slot) = visit(key, before, leaf.leases.get(at)) else {
                        flow = ControlFlow::Break(key.clone());
                        break;
                    };
                    leaf.states[at].tombstone(slot);
                }
                *totals = leaf.totals();
            }
            Self::Inner(inner) => {
                let Some((from, to)) = inner.span(low, high) else { return flow };
                for (at, child) in (from..).zip(&mut inner.children[from..=to]) {
                    if child.totals.live > 0 {
                        let (low, high) = (low.filter(|_| at == from), high.filter(|_| at == to));
                        flow = child.node.tombstones(&mut child.totals, low, high, key, visit);
                        if flow.is_break() {
                            break;
                        }
                    }
                }
                // `newest` is an upper bound, and remains one.
                *totals = Totals { newest: totals.newest.max(inner.totals().newest), ..inner.totals() };
            }
        }
        flow
    }

    /// Adds a tombstone to those of the given keys that exist. The keys must be in order, so that each leaf is looked
    /// up once.
    fn tombstones_of(
        &mut self,
        totals: &mut Totals,
        mut keys: &[Bytes],
        visit: &mut impl FnMut(&[u8], Found, Option<LeaseId>) -> Slot,
    ) {
        match self {
            Self::Leaf(leaf) => {
                for key in keys {
                    let Some(at) = leaf.keys.find(key) else { continue };
                    let state = &mut leaf.states[at];
                    let Some(before) = state.now() else { continue };
                    let slot = visit(key, before, leaf.leases.get(at));
                    totals.live -= 1;
                    totals.dirty += u64::from(!state.dirty());
                    totals.newest = totals.newest.max(slot.main());
                    state.tombstone(slot);
                }
            }
            Self::Inner(inner) => {
                let mut separator = Vec::new();
                while let Some(first) = keys.first() {
                    let at = inner.child(first);
                    let mut here = keys.len();
                    if at < inner.separators.len() {
                        inner.separators.write(at, &mut separator);
                        here = keys.partition_point(|key| key[..] < separator[..]);
                    }
                    let child = &mut inner.children[at];
                    let before = child.totals;
                    child.node.tombstones_of(&mut child.totals, &keys[..here], visit);
                    totals.live = totals.live + child.totals.live - before.live;
                    totals.dirty = totals.dirty + child.totals.dirty - before.dirty;
                    totals.newest = totals.newest.max(child.totals.newest);
                    keys = &keys[here..];
                }
            }
        }
    }

    /// Appends the keys that have a lease, in order.
    fn attached(&self, all: &mut Vec<(LeaseId, Bytes)>) {
        match self {
            Self::Leaf(leaf) => {
                let leased = (0..leaf.keys.len()).filter_map(|at| Some((leaf.current_lease(at)?, at)));
                all.extend(leased.map(|(lease, at)| (lease, leaf.keys.get(at).into())));
            }
            Self::Inner(inner) => inner.children.iter().for_each(|child| child.node.attached(all)),
        }
    }

    /// Compacts dirty keys from `from` on. Breaks with the key at which to continue once `budget` is used up. `upper` is the
    /// first key after this node.
    fn prune(
        &mut self,
        totals: &mut Totals,
        from: Option<&[u8]>,
        upper: Option<&[u8]>,
        at: i64,
        budget: &mut usize,
        dead: &mut Vec<Revision>,
    ) -> ControlFlow<Vec<u8>> {
        match self {
            Self::Leaf(leaf) => {
                let first = from.map_or(0, |from| leaf.keys.below(from));
                let stopped = leaf.prune(first, at, budget, dead);
                totals.dirty = leaf.states.iter().filter(|state| state.dirty()).count() as u64;
                match (stopped, upper) {
                    (Some(key), _) => ControlFlow::Break(key),
                    (None, Some(upper)) if *budget == 0 => ControlFlow::Break(upper.to_vec()),
                    (None, _) => ControlFlow::Continue(()),
                }
            }
            Self::Inner(inner) => {
                let first = from.map_or(0, |from| inner.child(from));
                let mut flow = ControlFlow::Continue(());
                let mut reached = inner.children.len();
                for i in first..inner.children.len() {
                    let child = &mut inner.children[i];
                    if child.totals.dirty == 0 {
                        continue;
                    }
                    let separator = (i < inner.separators.len()).then(|| inner.separators.get(i));
                    let upper = separator.as_deref().or(upper);
                    let from = from.filter(|_| i == first);
                    flow = child.node.prune(&mut child.totals, from, upper, at, budget, dead);
                    if flow.is_break() {
                        reached = i + 1;
                        break;
                    }
                }
                for i in (first..reached).rev() {
                    if inner.children[i].node.len() < SPARSE {
                        inner.rebalance_child(i.min(inner.children.len() - 1));
                    }
                }
                totals.dirty = inner.children.iter().map(|child| child.totals.dirty).sum();
                flow
            }
        }
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Self::Leaf(leaf) => {
                let states: usize = leaf.states.iter().map(State::heap_bytes).sum();
                leaf.keys.heap_bytes() + leaf.leases.heap_bytes() + leaf.states.capacity() * size_of::<State>() + states
            }
            Self::Inner(inner) => {
                let below: usize = inner.children.iter().map(|child| size_of::<Node>() + child.node.heap_bytes()).sum();
                inner.separators.heap_bytes() + inner.children.capacity() * size_of::<Child>() + below
            }
        }
    }
}

impl Leaf {
    fn edit<R>(
        &mut self,
        key: &[u8],
        totals: &mut Totals,
        edit: impl FnOnce(&mut Option<State>, &mut Option<LeaseId>) -> R,
    ) -> (R, Option<Split>) {
        let place = self.keys.place(key);
        let mut state = place.ok().map(|at| {
            let placeholder = State::placeholder(self.states[at].last());
            std::mem::replace(&mut self.states[at], placeholder)
        });
        if let Some(state) = &state {
            totals.live -= u64::from(state.live());
            totals.dirty -= u64::from(state.dirty());
        }
        let mut lease = place.ok().and_then(|at| self.leases.get(at));
        let result = edit(&mut state, &mut lease);
        if let Some(state) = &state {
            totals.live += u64::from(state.live());
            totals.dirty += u64::from(state.dirty());
            totals.newest = totals.newest.max(state.last().main());
        }
        match (place, state) {
            (Ok(at), Some(state)) => {
                self.states[at] = state;
                self.leases.set(at, lease, self.states.len());
            }
            (Ok(at), None) => {
                self.leases.remove(at);
                self.keys.remove(at);
                self.states.remove(at);
            }
            (Err(at), Some(state)) => {
                self.keys.insert(at, key);
                grow(&mut self.states);
                self.states.insert(at, state);
                self.leases.insert(at, lease, self.states.len());
                let split = self.full().then(|| self.split(at));
                return (result, split);
            }
            (Err(_), None) => {}
        }
        (result, None)
    }

    /// Splits in the middle, or before the newest key if that is the last one: so keys inserted in ascending order fill
    /// their leaves.
    fn split(&mut self, inserted: usize) -> Split {
        let len = self.states.len();
        let at = if inserted + 1 == len { len - 1 } else { len / 2 };
        let right = Self {
            keys: self.keys.split_off(at),
            states: self.states.split_off(at),
            leases: self.leases.split_off(at),
        };
        self.states.shrink_to(at + GROWTH * usize::from(at == len / 2));
        Split { separator: right.keys.get(0), right: Node::Leaf(right) }
    }

    /// Compacts the keys from position `first` on. Each key costs one unit of the budget, and so does each removed revision.
    /// Returns the key that was not completed, if any.
    fn prune(&mut self, first: usize, at: i64, budget: &mut usize, dead: &mut Vec<Revision>) -> Option<Vec<u8>> {
        let mut keep = vec![true; self.states.len()];
        let mut all = true;
        let mut stopped = None;
        for (i, state) in self.states.iter_mut().enumerate().skip(first) {
            *budget = budget.saturating_sub(1);
            if !state.dirty() {
                continue;
            }
            let before = dead.len();
            let left = state.compact(at, (*budget).max(1), dead);
            *budget = budget.saturating_sub(dead.len() - before);
            match left {
                Compacted::Retained => {}
                Compacted::Removed => {
                    keep[i] = false;
                    all = false;
                }
                Compacted::Unfinished => {
                    stopped = Some(self.keys.get(i));
                    break;
                }
            }
        }
        if all {
            return stopped;
        }
        self.keys.retain(&keep);
        self.leases.retain(&keep);
        let mut kept = keep.iter();
        self.states.retain(|_| *kept.next().unwrap_or(&true));
        self.states.shrink_to(self.states.len() + GROWTH);
        stopped
    }
}

impl Inner {
    /// The first and last child that can contain keys of `[low, high)`; `None` if there is none.
    fn span(&self, low: Option<&[u8]>, high: Option<&[u8]>) -> Option<(usize, usize)> {
        let from = low.map_or(0, |low| self.child(low));
        let to = high.map_or(self.children.len().checked_sub(1)?, |high| self.child(high));
        (from <= to && to < self.children.len()).then_some((from, to))
    }

    fn split(&mut self, touched: usize) -> Option<Split> {
        let len = self.children.len();
        if len <= FANOUT {
            return None;
        }
        let at = if touched + 2 >= len { len - 2 } else { len / 2 };
        let mut separators = self.separators.split_off(at - 1);
        let separator = separators.get(0);
        separators.remove(0);
        let right = Self { separators, children: self.children.split_off(at) };
        self.children.shrink_to(at);
        Some(Split { separator, right: Node::Inner(right) })
    }
}

impl Index {
    /// An empty index.
    pub fn new() -> Self {
        Self::default()
    }

    /// Number of keys that exist at the newest revision.
    pub fn live(&self) -> u64 {
        self.totals.live
    }

    /// Number of keys with revisions that a compaction could remove.
    pub fn dirty(&self) -> u64 {
        self.totals.dirty
    }

    /// Approximate memory use in bytes, without the allocator's overhead.
    pub fn heap_bytes(&self) -> usize {
        self.root.heap_bytes() + self.earlier_leases.heap_bytes()
    }

    fn edit<R>(&mut self, key: &[u8], edit: impl FnOnce(&mut Option<State>, &mut Option<LeaseId>) -> R) -> R {
        let (result, split) = self.root.edit(key, &mut self.totals, edit);
        if let Some(split) = split {
            let left = std::mem::take(&mut self.root);
            let child = |node: Node| Child { totals: node.totals(), node: Box::new(node) };
            let mut separators = Keys::default();
            separators.insert(0, &split.separator);
            self.root = Node::Inner(Inner { separators, children: vec![child(left), child(split.right)] });
        }
        self.lower_root();
        result
    }

    /// Removes root nodes with a single child.
    fn lower_root(&mut self) {
        while let Node::Inner(inner) = &mut self.root {
            match inner.children.len() {
                0 => self.root = Node::default(),
                1 => {
                    let only = inner.children.pop().expect("the root has one child");
                    self.root = *only.node;
                }
                _ => return,
            }
        }
    }

    /// Records a put at `rev`, which must be above all existing revisions, and sets the key's lease. Returns the new state
    /// of the key, and the previous one with its lease if the key existed.
    pub(crate) fn put(
        &mut self,
        key: &[u8],
        slot: Slot,
        lease: Option<LeaseId>,
    ) -> (Found, Option<Found>, Option<LeaseId>) {
        let (found, before, last_put, last_lease) = self.edit(key, |state, place| {
            let last_lease = std::mem::replace(place, lease);
            match state {
                Some(state) => {
                    let (before, last_put) = (state.now(), state.last_put());
                    (state.put(slot), before, last_put, last_lease)
                }
                None => {
                    let found = Found { modified: slot.rev(), create: slot.main(), version: 1 };
                    *state = Some(State::first(slot, found.create, 1));
                    (found, None, None, None)
                }
            }
        });
        self.earlier_leases.insert(last_put, last_lease);
        (found, before, before.and(last_lease))
    }

    /// Adds a record read from a log that was compacted at `compact` (0 if never), in revision order. Revisions superseded
    /// by that compaction are added to `dead` immediately, so that memory use stays low. Returns false, and adds nothing, if
    /// the key already has this revision or a later one.
    pub(crate) fn replay(&mut self, head: &Head, slot: Slot, compact: i64, dead: &mut Vec<Revision>) -> bool {
        let Head { create, version, .. } = *head;
        let (known_dead, mut last_lease, mut last_put) = (dead.len(), None, None);
        let is_added = self.edit(&head.key, |place, lease| {
            last_put = place.as_ref().and_then(State::last_put);
            match place {
                Some(state) if state.last().rev() >= slot.rev() => return false,
                Some(state) => state.replay(slot, create, version),
                None => *place = Some(State::first(slot, create, version)),
            }
            if !slot.tombstone() {
                last_lease = std::mem::replace(lease, head.lease);
            }
            if slot.main() <= compact
                && place.as_mut().is_some_and(|state| state.compact(compact, usize::MAX, dead) == Compacted::Removed)
            {
                *place = None;
            }
            true
        });
        self.earlier_leases.insert(last_put, last_lease);
        self.earlier_leases.remove(&dead[known_dead..]);
        is_added
    }

    fn find(&self, key: &[u8]) -> Option<(&Leaf, usize)> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => return Some((leaf, leaf.keys.find(key)?)),
                Node::Inner(inner) => node = &inner.children[inner.child(key)].node,
            }
        }
    }

    /// The state of a key as of `at`, including that revision; `None` if it did not exist.
    pub fn get(&self, key: &[u8], at: Revision) -> Option<Found> {
        let (leaf, place) = self.find(key)?;
        leaf.states[place].at(at)
    }

    /// Like [`Index::get`], with the lease that the key had then.
    pub(crate) fn get_with_lease(&self, key: &[u8], at: Revision) -> Option<(Found, Option<LeaseId>)> {
        let (leaf, place) = self.find(key)?;
        self.with_lease(&leaf.states[place], leaf.leases.get(place), at)
    }

    /// A key's state and lease as of `at`. `last_lease`: that of its newest put.
    fn with_lease(&self, state: &State, last_lease: Option<LeaseId>, at: Revision) -> Option<(Found, Option<LeaseId>)> {
        let found = state.at(at)?;
        let is_newest = state.last_put() == Some(found.modified);
        Some((found, if is_newest { last_lease } else { self.earlier_leases.get(found.modified) }))
    }

    /// The first change of a key after `rev`.
    pub(crate) fn after(&self, key: &[u8], rev: Revision) -> Option<Revision> {
        let (leaf, place) = self.find(key)?;
        leaf.states[place].after(rev)
    }

    /// Like [`Index::after`], and whether that change is a deletion.
    pub(crate) fn change_after(&self, key: &[u8], rev: Revision) -> Option<(Revision, bool)> {
        let (leaf, place) = self.find(key)?;
        let state = &leaf.states[place];
        state.after(rev).map(|next| (next, state.at(next).is_none()))
    }

    /// Visits the keys of `[low, high)` that have changed after main revision `main`, in key order, until `visit` breaks.
    pub(crate) fn changed_after(
        &self,
        low: &[u8],
        high: Option<&[u8]>,
        main: i64,
        mut visit: impl FnMut(KeyAt<'_>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.root.visit(Some(low), high, &|totals| totals.newest <= main, &mut |key, state, _| {
            if state.last().main() > main { visit(key) } else { ControlFlow::Continue(()) }
        })
    }

    /// The current lease of a key.
    pub(crate) fn lease(&self, key: &[u8]) -> Option<LeaseId> {
        let (leaf, place) = self.find(key)?;
        leaf.current_lease(place)
    }

    /// All keys that have a lease, in order.
    pub(crate) fn attached(&self) -> Vec<(LeaseId, Bytes)> {
        let mut all = Vec::new();
        self.root.attached(&mut all);
        all
    }

    /// Visits the keys of `[low, high)` that existed as of `at`, in key order, until `visit` breaks. `high`: `None` for no
    /// limit.
    pub fn range(
        &self,
        low: &[u8],
        high: Option<&[u8]>,
        at: Revision,
        mut visit: impl FnMut(KeyAt<'_>, Found) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.range_with_deleted(low, high, at, |key, found| match found {
            Some(found) => visit(key, found),
            None => ControlFlow::Continue(()),
        })
    }

    /// Like [`Index::range`], with the lease that each key had then.
    pub(crate) fn range_with_leases(
        &self,
        low: &[u8],
        high: Option<&[u8]>,
        at: Revision,
        mut visit: impl FnMut(KeyAt<'_>, Found, Option<LeaseId>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.visit_range(low, high, at, |key, state, last_lease| match self.with_lease(state, last_lease, at) {
            Some((found, lease)) => visit(key, found, lease),
            None => ControlFlow::Continue(()),
        })
    }

    /// Like [`Index::range`], but also visits the keys that did not exist as of `at`, unless their whole subtree can be
    /// skipped. So `visit` sees all the work.
    pub(crate) fn range_with_deleted(
        &self,
        low: &[u8],
        high: Option<&[u8]>,
        at: Revision,
        mut visit: impl FnMut(KeyAt<'_>, Option<Found>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.visit_range(low, high, at, |key, state, _| visit(key, state.at(at)))
    }

    fn visit_range(
        &self,
        low: &[u8],
        high: Option<&[u8]>,
        at: Revision,
        mut visit: impl FnMut(KeyAt<'_>, &State, Option<LeaseId>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        if high.is_some_and(|high| high <= low) {
            return ControlFlow::Continue(());
        }
        let skip = |totals: &Totals| totals.live == 0 && totals.is_unchanged_since(at);
        self.root.visit(Some(low), high, &skip, &mut visit)
    }

    /// Visits the newest revision at or below `at` of every key that has one, including tombstones, in key order from `low`
    /// on.
    pub(crate) fn last_at(
        &self,
        low: &[u8],
        at: i64,
        mut visit: impl FnMut(KeyAt<'_>, Slot) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.root.visit(Some(low), None, &|_| false, &mut |key, state, _| match state.last_at(at) {
            Some(slot) => visit(key, slot),
            None => ControlFlow::Continue(()),
        })
    }

    /// Finds the key that changed at `rev`, visiting about `budget` keys from `low` on. Otherwise returns the key at which
    /// to continue; `None` at the end.
    pub(crate) fn key_of(&self, rev: Revision, low: &[u8], mut budget: usize) -> Result<Vec<u8>, Option<Vec<u8>>> {
        let mut found = Err(None);
        let skip = |totals: &Totals| totals.newest < rev.main;
        let _ = self.root.visit(Some(low), None, &skip, &mut |key, state, _| {
            if budget == 0 {
                found = Err(Some(key.to_vec()));
            } else if state.holds(rev) {
                found = Ok(key.to_vec());
            } else {
                budget -= 1;
                return ControlFlow::Continue(());
            }
            ControlFlow::Break(())
        });
        found
    }

    /// Number of keys of `[low, high)` that existed as of `at`. Takes O(log n) if nothing has changed since `at`, and
    /// otherwise visits the parts that have.
    pub fn count(&self, low: &[u8], high: Option<&[u8]>, at: Revision) -> u64 {
        if high.is_some_and(|high| high <= low) {
            return 0;
        }
        // The empty key is the lowest of all, so no lower limit is needed for it.
        self.root.count(&self.totals, Some(low).filter(|low| !low.is_empty()), high, at)
    }

    /// Like [`Index::count`], but stops after visiting about `left` keys individually. Returns the count, and the key at
    /// which to continue, `None` at the end.
    pub(crate) fn count_some(
        &self,
        low: &[u8],
        high: Option<&[u8]>,
        at: Revision,
        left: usize,
    ) -> (u64, Option<Bytes>) {
        self.count_within(low, high, at, &mut left.max(1))
    }

    /// Like [`Index::count_some`], and subtracts the visited keys from `left`, which must not be 0.
    pub(crate) fn count_within(
        &self,
        low: &[u8],
        high: Option<&[u8]>,
        at: Revision,
        left: &mut usize,
    ) -> (u64, Option<Bytes>) {
        if high.is_some_and(|high| high <= low) {
            return (0, None);
        }
        let mut count = 0;
        let low = Some(low).filter(|low| !low.is_empty());
        let flow = self.root.count_some(&self.totals, (low, high), None, at, left, &mut count);
        (count, flow.break_value().map(Bytes::from))
    }

    /// Adds a tombstone to every existing key of `[low, high)`, in key order, with the revision returned by `visit`, which
    /// gets the previous state of the key and its lease. Stops when `visit` returns `None`, and returns that key; `None` at
    /// the end.
    pub(crate) fn tombstones(
        &mut self,
        low: &[u8],
        high: Option<&[u8]>,
        mut visit: impl FnMut(&[u8], Found, Option<LeaseId>) -> Option<Slot>,
    ) -> Option<Bytes> {
        if high.is_some_and(|high| high <= low) {
            return None;
        }
        let flow = self.root.tombstones(&mut self.totals, Some(low), high, &mut Vec::new(), &mut visit);
        flow.break_value().map(Bytes::from)
    }

    /// Like [`Index::tombstones`], for those of the given keys that exist. The keys must be in order.
    pub(crate) fn tombstones_of(
        &mut self,
        keys: &[Bytes],
        mut visit: impl FnMut(&[u8], Found, Option<LeaseId>) -> Slot,
    ) {
        debug_assert!(keys.is_sorted(), "keys come in order");
        self.root.tombstones_of(&mut self.totals, keys, &mut visit);
    }

    /// Compacts at `at`, visiting about `budget` keys from `from` on (`None`: the first key). Adds superseded revisions to
    /// `dead`. Returns the key at which to continue; `None` at the end.
    pub(crate) fn prune(
        &mut self,
        from: Option<&[u8]>,
        at: i64,
        budget: usize,
        dead: &mut Vec<Revision>,
    ) -> Option<Vec<u8>> {
        let (mut budget, known_dead) = (budget.max(1), dead.len());
        let flow = self.root.prune(&mut self.totals, from, None, at, &mut budget, dead);
        self.earlier_leases.remove(&dead[known_dead..]);
        self.lower_root();
        flow.break_value()
    }

    /// Checks all invariants of the tree, for tests.
    #[cfg(test)]
    pub(crate) fn check(&self) {
        fn walk(node: &Node, totals: &Totals, low: Option<&[u8]>, high: Option<&[u8]>, depth: usize) -> usize {
            let real = node.totals();
            assert_eq!((real.live, real.dirty), (totals.live, totals.dirty));
            assert!(real.newest <= totals.newest);
            match node {
                Node::Leaf(leaf) => {
                    assert_eq!(leaf.keys.len(), leaf.states.len());
                    let keys: Vec<Vec<u8>> = (0..leaf.keys.len()).map(|at| leaf.keys.get(at)).collect();
                    assert!(keys.is_sorted() && keys.len() <= FANOUT);
                    leaf.keys.check();
                    leaf.leases.check(leaf.states.len());
                    assert!(keys.first().is_none_or(|key| low.is_none_or(|low| low <= key.as_slice())));
                    assert!(keys.last().is_none_or(|key| high.is_none_or(|high| key.as_slice() < high)));
                    depth
                }
                Node::Inner(inner) => {
                    assert_eq!(inner.separators.len() + 1, inner.children.len());
                    assert!(inner.children.len() <= FANOUT);
                    let depths: Vec<usize> = (0..inner.children.len())
                        .map(|at| {
                            let above = at.checked_sub(1).map(|at| inner.separators.get(at));
                            let below = (at < inner.separators.len()).then(|| inner.separators.get(at));
                            let (low, high) = (above.as_deref().or(low), below.as_deref().or(high));
                            walk(&inner.children[at].node, &inner.children[at].totals, low, high, depth + 1)
                        })
                        .collect();
                    assert!(depths.iter().all(|depth| *depth == depths[0]));
                    depths[0]
                }
            }
        }
        walk(&self.root, &self.totals, None, None, 0);
    }
}

#[cfg(test)]
#[path = "index_tests.rs"]
mod tests;
