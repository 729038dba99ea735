//! The test's own reading of a bbolt file: which pages are in use, and what a plain scan of leaves finds.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_bolt::PAGE_SIZE;
use dolmen_bolt::raw::{RawMeta, RawPage};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_types::Revision;
use prost::Message;

/// The page with this number and its overflow, if it has a header.
pub fn page(file: &Bytes, number: usize) -> Option<RawPage> {
    let start = number * PAGE_SIZE;
    let head = RawPage::parse(file.slice(start.min(file.len())..)).filter(|page| page.id == number as u64)?;
    RawPage::parse(file.slice(start..file.len().min(start + (head.overflow as usize + 1) * PAGE_SIZE)))
}

/// The valid meta pages.
pub fn metas(file: &Bytes) -> Vec<RawMeta> {
    (0..2).filter_map(|number| page(file, number)?.meta()).filter(|meta| meta.is_valid()).collect()
}

/// The pages of the newest tree of a whole file.
#[derive(Default)]
pub struct Used {
    pub root: usize,
    pub branches: Vec<usize>,
    pub leaves: Vec<usize>,
    /// These and their overflow.
    pub all: BTreeSet<usize>,
    pub high_water: usize,
}

impl Used {
    pub fn of(file: &Bytes) -> Self {
        let Some(meta) = metas(file).into_iter().max_by_key(|meta| meta.txid) else { return Self::default() };
        let mut used = Self { root: meta.root as usize, high_water: meta.high_water as usize, ..Self::default() };
        let mut waiting = vec![used.root];
        while let Some(number) = waiting.pop() {
            let Some(page) = page(file, number) else { continue };
            used.all.extend(number..=number + page.overflow as usize);
            let elements = 0..usize::from(page.count);
            if page.is_branch() {
                used.branches.push(number);
                waiting.extend(elements.filter_map(|at| Some(page.branch(at)?.child as usize)));
            } else {
                used.leaves.push(number);
                let buckets = elements.filter_map(|at| page.leaf(at).filter(|leaf| leaf.is_bucket())?.bucket());
                waiting.extend(buckets.map(|(root, _)| root as usize).filter(|root| *root != 0));
            }
        }
        used
    }
}

/// The value with the highest revision of each key, in any leaf, unless that is a deletion.
pub fn scan_leaves(file: &Bytes) -> BTreeMap<Bytes, Bytes> {
    newest_records(file).into_iter().filter_map(|(key, (_, value))| Some((key, value?))).collect()
}

/// The highest revision of each key in any leaf, with its value unless it is a deletion.
pub fn newest_records(file: &Bytes) -> BTreeMap<Bytes, (Revision, Option<Bytes>)> {
    let mut newest: BTreeMap<Bytes, (Revision, Option<Bytes>)> = BTreeMap::new();
    for page in (2..file.len() / PAGE_SIZE).filter_map(|number| page(file, number)).filter(RawPage::is_leaf) {
        for leaf in (0..usize::from(page.count)).filter_map(|at| page.leaf(at)) {
            let Some((revision, is_tombstone)) = Revision::from_bolt_key(leaf.key) else { continue };
            let Ok(pair) = KeyValue::decode(leaf.value) else { continue };
            let found = newest.entry(pair.key).or_default();
            if found.0 < revision {
                *found = (revision, (!is_tombstone).then_some(pair.value));
            }
        }
    }
    newest
}
