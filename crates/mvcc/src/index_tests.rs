use std::collections::{BTreeMap, BTreeSet};

use dolmen_env::Rng;

use super::*;
use crate::state::NOW;

/// The reference model: all revisions of each key, and whether they are tombstones.
#[derive(Default)]
struct Model {
    keys: BTreeMap<Vec<u8>, Vec<(Revision, bool)>>,
    leases: BTreeMap<Vec<u8>, LeaseId>,
}

impl Model {
    fn at(&self, key: &[u8], at: Revision) -> Option<Found> {
        let revs = self.keys.get(key)?;
        let newest = revs.iter().rposition(|(rev, _)| *rev <= at)?;
        if revs[newest].1 {
            return None;
        }
        let birth = revs[..newest].iter().rposition(|(_, tombstone)| *tombstone).map_or(0, |at| at + 1);
        let version = (newest - birth + 1) as i64;
        Some(Found { modified: revs[newest].0, create: revs[birth].0.main, version })
    }

    fn range(&self, low: &[u8], high: Option<&[u8]>, at: Revision) -> Vec<(Vec<u8>, Found)> {
        let within = |key: &[u8]| low <= key && high.is_none_or(|high| key < high);
        let keys = self.keys.keys().filter(|key| within(key));
        keys.filter_map(|key| Some((key.clone(), self.at(key, at)?))).collect()
    }

    /// The revisions that a compaction at `at` supersedes.
    fn dead(&self, at: i64) -> Vec<Revision> {
        let mut dead = Vec::new();
        for revs in self.keys.values() {
            let Some(newest) = revs.iter().rposition(|(rev, _)| rev.main <= at) else { continue };
            let (rev, tombstone) = revs[newest];
            let cut = newest + usize::from(tombstone && rev.main < at);
            dead.extend(revs[..cut].iter().map(|(rev, _)| *rev));
        }
        dead.sort_unstable();
        dead
    }
}

fn key_of(rng: &mut Rng, keys: u64) -> Vec<u8> {
    let n = rng.below(keys);
    match n % 50 {
        0 => Vec::new(),
        1 => vec![b'x'; (n * 37 % 9000) as usize],
        2 => vec![0; (n % 9) as usize],
        3 => format!("/registry/{}", "z\0".repeat((n % 11) as usize)).into_bytes(),
        _ => format!("/registry/{}/{n:07}", n % 7).into_bytes(),
    }
}

fn collect(index: &Index, low: &[u8], high: Option<&[u8]>, at: Revision) -> Vec<(Vec<u8>, Found)> {
    let mut all = Vec::new();
    let _ = index.range(low, high, at, |key, found| {
        all.push((key.to_vec(), found));
        ControlFlow::Continue(())
    });
    all
}

fn compare(index: &Index, model: &Model, rng: &mut Rng, keys: u64, compact: i64, current: i64) {
    let at = match rng.below(4) {
        0 => Revision::end_of(current),
        1 => NOW,
        // Between two changes of the same request.
        2 if compact < current => Revision::new(current, rng.below(3) as i64),
        _ => Revision::end_of(rng.range(compact.max(0) as u64, current as u64 + 1) as i64),
    };
    let key = key_of(rng, keys);
    assert_eq!(index.get(&key, at), model.at(&key, at));
    let end = key_of(rng, keys);
    let high = rng.chance(800).then_some(end.as_slice());
    let expected = model.range(&key, high, at);
    assert_eq!(index.count(&key, high, at), expected.len() as u64);
    assert_eq!(collect(index, &key, high, at), expected);
}

fn history(seed: u64, keys: u64, steps: u64) {
    println!("seed {seed}");
    let mut rng = Rng::new(seed);
    let (mut index, mut model) = (Index::new(), Model::default());
    let (mut current, mut compact, mut done) = (1i64, -1i64, -1i64);
    let mut cursor: Option<Vec<u8>> = None;
    let mut dead: Vec<Revision> = Vec::new();
    let mut gone: BTreeSet<Revision> = BTreeSet::new();
    for _ in 0..steps {
        match rng.below(100) {
            0..=59 => {
                current += 1 + rng.below(2) as i64;
                for sub in 0..1 + rng.below(3) as i64 {
                    let key = key_of(&mut rng, keys);
                    let rev = Revision::new(current, sub);
                    let lease = LeaseId::new(rng.below(3) as i64);
                    let (_, before, prev_lease) = index.put(&key, Slot::new(rev, false).expect("in bounds"), lease);
                    assert_eq!((before, prev_lease), (model.at(&key, NOW), model.leases.remove(&key)));
                    model.leases.extend(lease.map(|lease| (key.clone(), lease)));
                    model.keys.entry(key).or_default().push((rev, false));
                }
            }
            60..=84 => {
                let some: BTreeSet<_> = (0..rng.below(6)).map(|_| Bytes::from(key_of(&mut rng, keys))).collect();
                let (mut deleted, mut expected) = (Vec::new(), Vec::new());
                index.tombstones_of(&Vec::from_iter(some.iter().cloned()), |key, before, lease| {
                    let rev = Revision::new(current + 1, deleted.len() as i64);
                    deleted.push((key.to_vec(), before, lease));
                    Slot::new(rev, true).expect("in bounds")
                });
                for key in some {
                    let Some(before) = model.at(&key, NOW) else { continue };
                    let rev = Revision::new(current + 1, expected.len() as i64);
                    expected.push((key.to_vec(), before, model.leases.remove(&key[..])));
                    model.keys.entry(key.to_vec()).or_default().push((rev, true));
                }
                assert_eq!(deleted, expected);
                current += i64::from(!deleted.is_empty());
            }
            85..=94 => compare(&index, &model, &mut rng, keys, compact, current),
            95 if done == compact => compact = rng.range(compact.max(0) as u64, current as u64 + 1) as i64,
            _ if done < compact => {
                let budget = 1 + rng.below(200) as usize;
                cursor = index.prune(cursor.as_deref(), compact, budget, &mut dead);
                index.check();
                if cursor.is_none() {
                    done = compact;
                    // Changes made during the pass are above `compact`, so the model can be consulted now.
                    for rev in dead.drain(..) {
                        assert!(gone.insert(rev), "{rev:?} reported twice");
                    }
                    assert!(gone.iter().copied().eq(model.dead(compact)));
                }
            }
            _ => {}
        }
    }
    index.check();
    assert_eq!(collect(&index, b"", None, NOW), model.range(b"", None, NOW));
    assert_eq!(index.live(), model.range(b"", None, NOW).len() as u64);
    let attached = model.leases.iter().map(|(key, lease)| (*lease, Bytes::from(key.clone())));
    assert_eq!(index.attached(), Vec::from_iter(attached));
}

#[test]
fn random_histories_agree_with_a_list_of_revisions() {
    for seed in 0..10 {
        history(seed, 400, 4_000);
    }
    for seed in 100..102 {
        history(seed, 6_000, 12_000);
    }
}

#[test]
fn ascending_keys_fill_the_inner_nodes() {
    let mut index = Index::new();
    for main in 1..30_000_i64 {
        index.put(&main.to_be_bytes(), Slot::new(Revision::new(main, 0), false).expect("in bounds"), None);
    }
    let Node::Inner(root) = &index.root else { panic!("the root is a leaf") };
    let (_, finished) = root.children.split_last().expect("a child");
    assert!(finished.len() > 1);
    for child in finished {
        let Node::Inner(inner) = &*child.node else { panic!("the tree has two levels") };
        assert_eq!(inner.children.len(), FANOUT - 1);
    }
}

/// Puts each of 1,000 keys three times, at revisions 1 to 3, and deletes them at revision 4.
fn overwritten_and_deleted(lease_of: impl Fn(i64) -> Option<LeaseId>) -> Index {
    let mut index = Index::new();
    for (main, key) in (1..=3).flat_map(|main| (0..1000_i64).map(move |key| (main, key))) {
        index.put(&key.to_be_bytes(), Slot::new(Revision::new(main, key), false).expect("in bounds"), lease_of(key));
    }
    index.tombstones(b"", None, |_, before, _| Slot::new(Revision::new(4, before.modified.sub), true));
    index
}

#[test]
fn only_puts_with_a_lease_use_memory_for_it_until_they_are_compacted() {
    fn in_leaves(node: &Node) -> usize {
        match node {
            Node::Leaf(leaf) => leaf.leases.heap_bytes(),
            Node::Inner(inner) => inner.children.iter().map(|child| in_leaves(&child.node)).sum(),
        }
    }
    let used = |index: &Index| (in_leaves(&index.root), index.earlier_leases.heap_bytes());
    assert_eq!(used(&overwritten_and_deleted(|_| None)), (0, 0));

    let mut index = overwritten_and_deleted(|key| LeaseId::new(7).filter(|_| key == 500));
    let (leaves, two_puts) = used(&index);
    assert!((1..=2 * FANOUT * size_of::<LeaseId>()).contains(&leaves) && (1..=100).contains(&two_puts));
    assert_eq!(index.prune(None, 2, usize::MAX, &mut Vec::new()), None);
    assert_eq!(used(&index), (leaves, two_puts / 2));
    assert_eq!(index.prune(None, 5, usize::MAX, &mut Vec::new()), None);
    assert_eq!(used(&index), (0, 0));
}

#[test]
fn a_replay_keeps_the_leases_of_puts_that_are_not_compacted() {
    let (key, mut index) = (Bytes::from("k"), Index::new());
    for main in 1..=4 {
        let (rev, tombstone) = (Revision::new(main, 0), main == 4);
        let lease = LeaseId::new(10 * main).filter(|_| !tombstone);
        let head = Head { rev, tombstone, create: 1, version: main, lease, key: key.clone() };
        assert!(index.replay(&head, Slot::new(rev, tombstone).expect("in bounds"), 2, &mut Vec::new()));
    }
    let lease = |main| index.get_with_lease(&key, Revision::end_of(main)).map(|(_, lease)| lease);
    assert_eq!([2, 3, 4].map(lease), [Some(LeaseId::new(20)), Some(LeaseId::new(30)), None]);
    assert_eq!(index.earlier_leases.get(Revision::new(1, 0)), None);
    assert_eq!((index.lease(&key), index.attached()), (None, Vec::new()));
}

/// The root of an index with keys of the given length, which differ in their first bytes.
fn ascending(keys: u16, key_bytes: usize) -> Inner {
    let mut index = Index::new();
    for number in 0..keys {
        let mut key = number.to_be_bytes().to_vec();
        key.resize(key_bytes, b'x');
        index.put(&key, Slot::new(Revision::new(2, number.into()), false).expect("in bounds"), None);
    }
    let Node::Inner(root) = index.root else { panic!("the root is a leaf") };
    root
}

#[test]
fn a_leaf_is_split_by_the_number_of_short_keys_and_by_the_bytes_of_long_ones() {
    for (key_bytes, expected) in [(8, FANOUT / 2..=FANOUT), (LEAF_BYTES / 4, 2..=4)] {
        let root = ascending(200, key_bytes);
        let (_, finished) = root.children.split_last().expect("a child");
        for child in finished {
            let Node::Leaf(leaf) = &*child.node else { panic!("the tree has one level of inner nodes") };
            assert!(expected.contains(&leaf.states.len()), "{} keys of {key_bytes} bytes", leaf.states.len());
        }
    }
}

#[test]
fn a_range_that_ends_before_it_begins_spans_no_child() {
    let root = ascending(200, 2);
    let (first, last) = (Some(&[0, 0][..]), Some(&[0, 199][..]));
    assert_eq!(root.span(first, last), Some((0, root.children.len() - 1)));
    assert_eq!(root.span(last, first), None);
}
