//! Listing, searching and scanning changes, compared with maps and lists.

use crate::common;

use std::collections::BTreeMap;

use bytes::Bytes;
use common::{open, run_jobs, small_options};
use dolmen_env::{Rng, SimDisk};
use dolmen_mvcc::{
    Budget, Child, ChildrenOptions, ChildrenPage, KeyInfo, KeySet, Match, RangeError, Reader, SearchOptions, Store,
};
use dolmen_revlog::Hint;
use dolmen_types::{Index, KeyRange, LeaseId, Term};

type State = BTreeMap<Bytes, (KeyInfo, Bytes)>;

/// A store, and what it contained at each revision.
struct World {
    store: Store,
    states: BTreeMap<i64, State>,
    /// Revision, key, and whether it was deleted.
    changes: Vec<(i64, Bytes, bool)>,
}

fn bytes(rng: &mut Rng, min: u64, max: u64) -> Bytes {
    (0..rng.range(min, max + 1)).map(|_| *rng.pick(b"aAb//\0\xff")).collect()
}

fn range(rng: &mut Rng) -> KeyRange {
    let start = bytes(rng, 1, 3);
    match rng.below(8) {
        0 => KeyRange::From(start),
        1 | 2 => KeyRange::Single(start),
        3 => KeyRange::Range(start, bytes(rng, 1, 3)),
        _ => KeyRange::Range(start.clone(), [&start[..], b"b"].concat().into()),
    }
}

/// Everything, or the ranges of a user's permissions.
fn readable(rng: &mut Rng) -> Vec<KeyRange> {
    if rng.chance(300) { vec![KeyRange::From(Bytes::new())] } else { (0..rng.below(9)).map(|_| range(rng)).collect() }
}

fn contains(bytes: &[u8], text: &[u8]) -> bool {
    (0..=bytes.len()).any(|at| bytes[at..].to_ascii_lowercase().starts_with(&text.to_ascii_lowercase()))
}

impl World {
    /// The last revisions stay uncommitted, and the first are in sealed segments.
    fn new(rng: &mut Rng) -> Self {
        let (mut store, _) = open(&SimDisk::new(1), small_options());
        let (mut states, mut changes, mut state, mut now) = (BTreeMap::new(), Vec::new(), State::new(), 0);
        for revision in 2..40 {
            let mut txn = store.begin();
            if revision % 4 == 0 {
                let range = range(rng);
                txn.delete_range(&range);
                changes.extend(state.keys().filter(|key| range.contains(key)).map(|key| (revision, key.clone(), true)));
                state.retain(|key, _| !range.contains(key));
            }
            for _ in 0..rng.range(1, 120) {
                let (key, value, lease) = (bytes(rng, 1, 7), bytes(rng, 0, 12), rng.below(3) as i64);
                txn.put(&key, &value, LeaseId::new(lease));
                let version = state.get(&key).map_or(1, |(before, _)| before.version + 1);
                let info =
                    KeyInfo { key: key.clone(), mod_revision: revision, version, lease, value_size: value.len() };
                changes.push((revision, key.clone(), false));
                state.insert(key, (info, value));
            }
            txn.finish();
            states.insert(revision, state.clone());
            if revision < 37 {
                store.commit(Index::new(revision as u64), Term::new(1), Vec::new());
                run_jobs(&mut store, &mut now, Hint::Sync);
            }
        }
        Self { store, states, changes }
    }

    /// A revision to ask for, and the keys that a user could read then.
    fn visible(&self, rng: &mut Rng, ranges: &[KeyRange], prefix: &[u8]) -> (i64, Vec<&(KeyInfo, Bytes)>) {
        let revision = if rng.chance(400) { 0 } else { rng.range(2, 39) as i64 };
        let state = &self.states[&if revision == 0 { 39 } else { revision }];
        let is_visible = |key: &Bytes| key.starts_with(prefix) && ranges.iter().any(|range| range.contains(key));
        (revision, state.values().filter(|(info, _)| is_visible(&info.key)).collect())
    }
}

fn everything(prefix: &'static str) -> ChildrenOptions {
    let (delimiter, from) = ("/".into(), Bytes::new());
    ChildrenOptions {
        prefix: prefix.into(),
        delimiter,
        from,
        limit: 1000,
        revision: 0,
        turns: 1000,
        count_keys: 1 << 30,
    }
}

fn page(reader: &Reader, keys: &KeySet, options: &ChildrenOptions, budget: usize) -> ChildrenPage {
    let mut listing = reader.children(keys, options.clone()).expect("a readable revision");
    let mut turns = (0..options.turns).map(|_| listing.turn(&mut Budget::new(budget)).expect("an intact store"));
    turns.find_map(|page| page).expect("a page ends within its turns")
}

#[test]
fn pages_of_children_add_up_to_the_readable_keys() {
    let rng = &mut Rng::new(1);
    let world = World::new(rng);
    let (mut folders, mut estimates, mut short_pages) = (0, 0, 0);
    for _ in 0..600 {
        let (ranges, prefix, delimiter) = (readable(rng), bytes(rng, 0, 2), bytes(rng, 1, 2));
        let (revision, visible) = world.visible(rng, &ranges, &prefix);
        let mut expected = Vec::new();
        for (info, _) in visible {
            let end =
                (prefix.len() + delimiter.len()..=info.key.len()).find(|end| info.key[..*end].ends_with(&delimiter));
            match (end.map(|end| info.key.slice(..end)), expected.last_mut()) {
                (None, _) => expected.push(Child::Key(info.clone())),
                (Some(folder), Some(Child::Folder { prefix, keys, .. })) if folder == *prefix => *keys += 1,
                (Some(prefix), _) => expected.push(Child::Folder { prefix, keys: 1, more_keys: false }),
            }
        }

        let (limit, turns) = (*rng.pick(&[1, 7, 1000]), *rng.pick(&[1, 3, 10_000]));
        let (count_keys, budget) = (*rng.pick(&[0, 3000, 1 << 30]), *rng.pick(&[1, 1000, 1 << 20]));
        let (keys, from) = (KeySet::from_iter(ranges.clone()), Bytes::new());
        let mut options = ChildrenOptions { prefix, delimiter, from, limit, revision, turns, count_keys };
        let mut found = Vec::new();
        loop {
            let ChildrenPage { children, next, revision } = page(&world.store.reader(), &keys, &options, budget);
            assert!(children.len() <= limit && revision == 39);
            short_pages += usize::from(children.len() < limit && next.is_some());
            found.extend(children);
            let Some(next) = next else { break };
            assert!(next > options.from && next.starts_with(&options.prefix), "{next:?} after {options:?}");
            assert!(ranges.iter().any(|range| range.contains(&next)), "{next:?} is not in {ranges:?}");
            options.from = next;
        }
        for pair in found.iter_mut().zip(&expected) {
            let (Child::Folder { keys, more_keys, .. }, Child::Folder { keys: all, .. }) = pair else { continue };
            folders += 1;
            if std::mem::take(more_keys) {
                assert!(count_keys < 1 << 30 && (1..=*all).contains(keys), "{keys} of {all}: {options:?}");
                (*keys, estimates) = (*all, estimates + 1);
            }
        }
        assert_eq!(found, expected, "{options:?} {ranges:?}");
    }
    assert!(folders > 1000 && estimates > 10 && short_pages > 100, "{folders} {estimates} {short_pages}");
}

#[test]
fn a_folder_is_skipped_and_deleted_keys_use_the_budget() {
    let (mut store, _) = open(&SimDisk::new(1), small_options());
    let mut txn = store.begin();
    for key in (0..20_000).map(|number| format!("/a/{number:05}")).chain(["/b".into()]) {
        txn.put(&key.into(), b"", None);
    }
    txn.finish();
    let one_turn = |store: &Store, prefix, revision| {
        let options = ChildrenOptions { turns: 1, revision, count_keys: 1 << 12, ..everything(prefix) };
        page(&store.reader(), &KeySet::all(), &options, 128 << 10)
    };
    let ChildrenPage { children, next, .. } = one_turn(&store, "/", 0);
    assert_eq!(children[0], Child::Folder { prefix: "/a/".into(), keys: 20_000, more_keys: false });
    assert_eq!((children.len(), next), (2, None));

    let mut txn = store.begin();
    txn.delete_range(&KeyRange::Range("/a/".into(), "/a0".into()));
    txn.finish();
    assert_eq!(one_turn(&store, "/", 0).children.len(), 1);
    assert!(matches!(one_turn(&store, "/", 2).children[0], Child::Folder { keys: ..1000, more_keys: true, .. }));
    // At revision 1, no subtree is known to have been empty.
    let ChildrenPage { children, next, .. } = one_turn(&store, "/", 1);
    assert!(children.is_empty() && next.is_some_and(|next| next.starts_with(b"/a/0")));

    store.compact(3).expect("it exists");
    let at = |revision| store.reader().children(&KeySet::all(), ChildrenOptions { revision, ..everything("") }).err();
    assert!(matches!((at(2), at(4)), (Some(RangeError::Compacted), Some(RangeError::FutureRevision))));
}

#[test]
fn a_search_finds_the_same_wherever_it_is_interrupted() {
    let rng = &mut Rng::new(2);
    let world = World::new(rng);
    let mut in_values = 0;
    for _ in 0..200 {
        let (ranges, prefix, text, values) = (readable(rng), bytes(rng, 0, 1), bytes(rng, 0, 4), rng.chance(500));
        let (revision, visible) = world.visible(rng, &ranges, &prefix);
        let matches =
            visible.iter().filter(|(key, value)| contains(&key.key, &text) || values && contains(value, &text));
        let expected: Vec<_> =
            matches.map(|(key, _)| Match { key: key.clone(), in_value: !contains(&key.key, &text) }).collect();
        in_values += expected.iter().filter(|found| found.in_value).count();

        let keys = KeySet::from_iter(ranges).under(&prefix);
        let mut options = SearchOptions { text, values, from: Bytes::new(), limit: *rng.pick(&[1, 1000]), revision };
        let (mut found, mut examined, budget) = (Vec::new(), 0, *rng.pick(&[1, 1000, 1 << 20]));
        loop {
            let mut search = world.store.reader().search(keys.clone(), &options).expect("a readable revision");
            while !search.turn(&mut Budget::new(budget)).expect("an intact store") && rng.chance(800) {}
            let page = search.finish();
            assert!(page.matches.len() <= options.limit);
            found.extend(page.matches);
            examined += page.examined as usize;
            let Some(next) = page.next else { break };
            assert!(next > options.from && keys.contains(&next));
            options.from = next;
        }
        assert_eq!((found, examined), (expected, visible.len()), "{options:?}");
    }
    assert!(in_values > 100);
}

#[test]
fn a_set_contains_a_prefix_only_with_all_its_keys() {
    let range = |start: &'static str, end: &'static str| KeyRange::parse(start.into(), end.into());
    let keys = KeySet::from_iter([range("/a/", "/a/m"), range("/a/m", "/a0"), range("/b", ""), range("x", "\0")]);
    let contained = ["/a/", "/a/m", "/a", "/b", "", "y"].map(|prefix| keys.contains_prefix(&prefix.into()));
    assert_eq!(contained, [true, true, false, false, false, true]);
    assert!(KeySet::all().contains_prefix(&Bytes::new()) && !KeySet::default().contains_prefix(&Bytes::new()));
}

#[test]
fn the_newest_whole_revisions_that_fit_are_scanned() {
    let rng = &mut Rng::new(3);
    let world = World::new(rng);
    for _ in 0..100 {
        let (from, to, max) = (rng.range(2, 41) as i64, rng.range(2, 41) as i64, *rng.pick(&[0, 100, 1500, 1 << 20]));
        let between = |first| world.changes.iter().filter(move |change| (first..=to).contains(&change.0));
        let kept = (from..).find(|first| between(*first).count() <= max).expect("nothing fits");

        let mut scan = world.store.reader().newest_changes(from..=to, max);
        while scan.find_first().is_none() {}
        let mut found = Vec::new();
        while !scan.turn(|record| found.push((record.rev.main, record.key.clone(), record.tombstone))).expect("intact")
        {
        }
        assert_eq!(found, between(kept).cloned().collect::<Vec<_>>(), "{from} {to} {max}");
        assert_eq!(scan.is_truncated(), kept > from);
    }
    for after in [1, 20, 36, 39] {
        let (mut scan, mut found) = (world.store.reader().deletions(after), Vec::new());
        while !scan.turn(|revision, key| found.push((revision, Bytes::copy_from_slice(key), true))).expect("intact") {}
        assert_eq!(
            found,
            world.changes.iter().filter(|change| change.0 > after && change.2).cloned().collect::<Vec<_>>()
        );
    }
}
