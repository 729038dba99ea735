//! Follows a root page to the leaves of all buckets, and notes which key ranges are lost on the way.

use std::cmp::max_by_key;
use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;
use dolmen_bolt::raw::RawPage;
use dolmen_revlog::{Table, TableOp, Tables};
use dolmen_types::{LogPosition, Revision};

use super::pages::{Page, Pages, rows};
use super::{keys, tables};
use crate::Error;
use crate::base::MAX_REVISION;
use crate::log::MAX_INDEX;
use crate::records::{KeyId, Record, RecordId, Records};
use crate::stored::StoredState;

/// No real tree is deeper. A cycle ends here.
const MAX_DEPTH: usize = 16;
/// Bytes of a bucket's value before its inline page: the root page and a sequence number.
const BUCKET_HEADER_BYTES: usize = 16;

/// A part of bucket `key`. The parts of a tree are in order.
#[derive(Clone)]
pub(super) enum Part {
    Records(Range<RecordId>),
    Lost(Range<Revision>),
}

impl Part {
    pub(super) fn records(&self) -> Range<RecordId> {
        match self {
            Self::Records(ids) => ids.clone(),
            Self::Lost(_) => 0..0,
        }
    }
}

/// The database as one transaction has left it.
pub(super) struct Tree {
    pub root: u64,
    /// `None` if no meta page names it.
    pub txid: Option<u64>,
    pub position: LogPosition,
    pub is_whole: bool,
    tables: Tables,
    lost_tables: Vec<Table>,
    /// The last compaction that was begun, and the last one that was finished.
    scheduled: Option<i64>,
    finished: Option<i64>,
    parts: Vec<Part>,
}

/// What a walk meets, in the order of keys.
enum Met<'a> {
    Leaf(&'a Page),
    /// The keys from the first to before the second are lost. `None` is no limit.
    Lost(Option<&'a [u8]>, Option<&'a [u8]>),
}

/// The rows of a bucket, and whether they are all.
type Rows = (Vec<(Bytes, Bytes)>, bool);

impl Tree {
    /// A database of which only loose pages are left.
    pub(super) fn lost() -> Self {
        Self {
            root: 0,
            txid: None,
            position: LogPosition::default(),
            is_whole: false,
            tables: Tables::default(),
            lost_tables: Table::ALL.to_vec(),
            scheduled: None,
            finished: None,
            parts: vec![Part::Lost(revisions(None, None))],
        }
    }

    /// `None` unless bucket `meta` is whole, which has the tree's position in the log.
    pub(super) fn read(pages: &Pages, records: &Records, root: u64, txid: Option<u64>) -> Result<Option<Self>, Error> {
        let walker = Walker { pages, records };
        let (buckets, has_all_buckets) = walker.rows(root)?;
        let bucket = |name: &str| buckets.iter().find(|(key, _)| key == name).map(|(_, value)| value);
        let mut tree = Self { root, txid, lost_tables: Vec::new(), ..Self::lost() };
        for table in Table::ALL {
            let (rows, is_complete) = match bucket(table.name()) {
                Some(value) => walker.bucket(value)?,
                None => (Vec::new(), has_all_buckets && table != Table::Meta),
            };
            let count = rows.len();
            for (key, value) in rows.into_iter().filter(|(key, value)| tables::is_row(table, key, value)) {
                tree.tables.apply(TableOp { table, key, value: Some(value) });
            }
            if !is_complete || tree.tables.len(table) < count {
                tree.lost_tables.push(table);
            }
        }
        if tree.lost_tables.contains(&Table::Meta) {
            return Ok(None);
        }
        tree.take_positions();
        if let Some(value) = bucket("key") {
            tree.parts = walker.parts(root, value);
            // No parent says where the top page must begin, so it counts only if nothing speaks against it.
            if has_lost(&tree.parts) || root_of(value).is_some_and(|top| tree.is_below_a_branch(&walker, top)) {
                tree.parts.splice(..0, lost_beginning(&tree.parts, records, 0..records.next_id()));
            }
        }
        tree.is_whole = tree.lost_tables.is_empty() && !has_lost(&tree.parts);
        Ok(Some(tree))
    }

    /// Gives up the tree's beginning if no meta page names the tree, or a branch before it seems to be current. A compaction
    /// can leave such a branch too, so this is only for a file that has other damage.
    pub(super) fn doubt_beginning(&mut self, pages: &Pages, records: &Records) {
        if !has_lost(&self.parts) && (self.txid.is_none() || self.follows_a_current_branch(&Walker { pages, records }))
        {
            self.parts.splice(..0, lost_beginning(&self.parts, records, 0..records.next_id()));
            self.is_whole &= !has_lost(&self.parts);
        }
    }

    /// Whether a branch shows that the page `top` is only a part of the real tree.
    ///
    /// A compaction may remove all siblings of a leaf, and their deletions may be overwritten before their values. So
    /// against a tree that reaches the compact revision, only a branch counts that has every record up to there.
    fn is_below_a_branch(&self, walker: &Walker<'_>, top: u64) -> bool {
        let records = walker.records;
        let reaches_compaction = |parts: &[Part]| Some(keys::end_of(parts, records).main) >= self.compact();
        let has_more_keys = |branch: u64| {
            let parts = walker.parts_below(branch);
            !has_lost(&parts)
                && reaches_compaction(&parts)
                && lost_beginning(&self.parts, records, parts.iter().flat_map(Part::records)).is_some()
        };
        let mut branches = walker.branches_with_sibling_before(top).into_iter();
        branches.any(|branch| !reaches_compaction(&self.parts) || has_more_keys(branch))
    }

    /// Whether a whole branch lies before the tree, and nothing shows that a compaction has removed any of its records.
    /// It is then the sibling of the top page, although their parent is gone.
    fn follows_a_current_branch(&self, walker: &Walker<'_>) -> bool {
        let records = walker.records;
        let Some(first) = self.parts.iter().flat_map(Part::records).next() else { return false };
        let branches = walker.whole_branches_before(first);
        let in_branches = branches.iter().flatten().flat_map(Part::records);
        let mut last_compacted: HashMap<KeyId, Revision> =
            in_branches.map(|id| (records[id].key, Revision::default())).collect();
        for record in records.all.iter().filter(|record| Some(record.main) <= self.compact()) {
            last_compacted.entry(record.key).and_modify(|last| *last = record.revision().max(*last));
        }
        let is_kept = |record: &Record| last_compacted[&record.key] <= record.revision() && !record.is_tombstone;
        branches.iter().any(|parts| parts.iter().flat_map(Part::records).all(|id| is_kept(&records[id])))
    }

    /// Whether the real tree has a record between this one's end and the compact revision.
    ///
    /// A loose value there may have been deleted, and its deletion overwritten. So it counts only if the tree has lost its
    /// beginning too, or if a whole branch leads from it to the compact revision. Any record there counts if the tree has an
    /// older one of its key, because a compaction removes the older one first.
    fn ends_early(&self, walker: &Walker<'_>, is_from_restore: bool) -> bool {
        let (records, compact) = (walker.records, self.compact().unwrap_or(0));
        let end = keys::end_of(&self.parts, records);
        if end.main >= compact || matches!(self.parts.last(), Some(Part::Lost(_))) {
            return false;
        }
        let mut last: HashMap<KeyId, &Record> = HashMap::new();
        for record in records.all.iter().filter(|it| it.revision() >= end && it.main <= compact && !it.is_marker()) {
            let kept = last.entry(record.key).or_insert(record);
            *kept = max_by_key(*kept, record, |record| record.revision());
        }
        let is_last_value = |record: &Record| {
            !record.is_tombstone && last.get(&record.key).is_some_and(|last| last.revision() == record.revision())
        };
        let has_lost_beginning =
            matches!(self.parts.first(), Some(Part::Lost(lost)) if lost.start == Revision::default());
        let is_superseded = || self.parts.iter().flat_map(Part::records).any(|id| last.contains_key(&records[id].key));
        let shows_more = |parts: Vec<Part>| {
            !has_lost(&parts)
                && keys::end_of(&parts, records).main >= compact
                && parts.iter().flat_map(Part::records).any(|id| is_last_value(&records[id]))
        };
        let branches = walker.pages.by_number.iter().filter(|(_, page)| matches!(page, Page::Branch(_)));
        let mut below_branches = branches.map(|(number, _)| walker.parts_below(*number));
        let has_value = last.values().any(|record| !record.is_tombstone);
        has_value && has_lost_beginning
            || !is_from_restore && (is_superseded() || has_value && below_branches.any(shows_more))
    }

    fn compact(&self) -> Option<i64> {
        self.scheduled.max(self.finished)
    }

    /// Removes the rows of bucket `meta` that are no part of Dolmen's table.
    fn take_positions(&mut self) {
        // etcd 3.4 does not update a term that a later release has left.
        let has_term = !self.tables.get(Table::Cluster, b"clusterVersion").is_some_and(|it| it.starts_with(b"3.4."));
        let mut take = |key: &'static str| {
            let value = self.tables.get(Table::Meta, key.as_bytes()).cloned();
            self.tables.apply(TableOp { table: Table::Meta, key: key.into(), value: None });
            value
        };
        let number = |value: Option<Bytes>| value.and_then(|it| it[..].try_into().ok()).map_or(0, u64::from_be_bytes);
        let revision = |value: Option<Bytes>| {
            let main = Revision::from_bolt_key(&value?)?.0.main;
            (0..=MAX_REVISION).contains(&main).then_some(main)
        };
        let term = number(take("term").filter(|_| has_term));
        self.position = LogPosition::new(number(take("consistent_index")).min(MAX_INDEX), term);
        self.scheduled = revision(take("scheduledCompactRev"));
        self.finished = revision(take("finishedCompactRev"));
    }

    /// The tree's records and tables, with loose records in place of its lost ones. `is_from_restore`: free pages may be
    /// another cluster's.
    pub(super) fn state(&self, pages: &Pages, records: &Records, is_from_restore: bool) -> StoredState {
        let compact = self.compact();
        let ends_early = self.ends_early(&Walker { pages, records }, is_from_restore);
        let keys = keys::arrange(&self.parts, compact, ends_early, records, &pages.has_predecessor);
        StoredState {
            records: keys.records,
            revision: keys.revision,
            gaps: keys.gaps,
            compact,
            pruned: self.finished.unwrap_or(0),
            tables: self.tables.clone(),
            doubtful_tables: self.lost_tables.clone(),
            position: self.position,
            ..StoredState::default()
        }
    }

    /// See [`StoredState::unbounded`].
    pub(super) fn unbounded(&self, state: &StoredState, pages: &Pages, records: &Records) -> Option<StoredState> {
        let revision = state.revision?;
        let end = keys::end_of(&self.parts, records);
        let before = lost_beginning(&self.parts, records, 0..records.next_id());
        if before.is_none() && end.main == revision {
            return None;
        }
        let after = Part::Lost(end..Revision::end_of(MAX_REVISION));
        let parts = [before.as_slice(), &self.parts[..], &[after]].concat();
        let keys::Keys { records, revision, gaps } =
            keys::arrange(&parts, state.compact, false, records, &pages.has_predecessor);
        Some(StoredState { records, revision, gaps, ..state.clone() })
    }
}

fn has_lost(parts: &[Part]) -> bool {
    parts.iter().any(|part| matches!(part, Part::Lost(_)))
}

/// All before the first part, if a key that one of `among` has there has its last value there too.
fn lost_beginning(parts: &[Part], records: &Records, among: impl Iterator<Item = RecordId>) -> Option<Part> {
    let start = |part: &Part| match part {
        Part::Records(ids) => ids.clone().next().map(|id| records[id].revision()),
        Part::Lost(lost) => Some(lost.start),
    };
    let first = parts.iter().find_map(start).unwrap_or(Revision::end_of(MAX_REVISION));
    let mut last: HashMap<KeyId, &Record> = HashMap::new();
    for record in among.map(|id| &records[id]).filter(|record| record.revision() < first && !record.is_marker()) {
        last.insert(record.key, record);
    }
    for record in &records.all {
        if let Some(last) = last.get_mut(&record.key).filter(|last| last.revision() < record.revision()) {
            *last = record;
        }
    }
    let has_value = last.values().any(|record| record.revision() < first && !record.is_tombstone);
    has_value.then(|| Part::Lost(Revision::default()..first))
}

/// The page inside the value of a bucket, if it has no pages of its own.
pub(super) fn inline_page(value: &[u8]) -> Option<RawPage> {
    let page = value.get(BUCKET_HEADER_BYTES..).filter(|_| root_of(value) == Some(0))?;
    RawPage::parse(Bytes::copy_from_slice(page))
}

fn root_of(bucket: &[u8]) -> Option<u64> {
    bucket.first_chunk().copied().map(u64::from_le_bytes)
}

fn revisions(from: Option<&[u8]>, to: Option<&[u8]>) -> Range<Revision> {
    let revision = |key: Option<&[u8]>| Some(Revision::from_bolt_key(key?)?.0);
    let is_possible = |revision: &Revision| (1..=MAX_REVISION).contains(&revision.main) && revision.sub >= 0;
    let start = revision(from).filter(is_possible).unwrap_or_default();
    start..revision(to).filter(is_possible).unwrap_or(Revision::end_of(MAX_REVISION))
}

struct Walker<'a> {
    pages: &'a Pages,
    records: &'a Records,
}

impl<'a> Walker<'a> {
    /// bbolt gives a child exactly its first key, so a page that was written for another place is almost always
    /// noticed.
    fn walk(&self, number: u64, from: Option<&'a [u8]>, to: Option<&'a [u8]>, depth: usize, met: &mut Vec<Met<'a>>) {
        let fits = |first: &[u8], last: &[u8]| from.is_none_or(|from| from == first) && to.is_none_or(|to| last < to);
        let page = self.pages.by_number.get(&number).filter(|_| depth < MAX_DEPTH);
        match page {
            Some(Page::Branch(children)) if fits(&children[0].0, &children[children.len() - 1].0) => {
                for (at, (key, child)) in children.iter().enumerate() {
                    let next = children.get(at + 1).map(|(key, _)| &key[..]).or(to);
                    self.walk(*child, Some(key), next, depth + 1, met);
                }
            }
            Some(page @ Page::Records(ids)) if fits(&self.bolt_key(ids.start), &self.bolt_key(ids.end - 1)) => {
                met.push(Met::Leaf(page));
            }
            Some(page @ Page::Rows { first_key, .. }) if fits(first_key, first_key) => met.push(Met::Leaf(page)),
            _ => met.push(Met::Lost(from, to)),
        }
    }

    /// The branches that have a child that begins where this page does, after an intact child of the same kind.
    fn branches_with_sibling_before(&self, number: u64) -> Vec<u64> {
        let kind_and_key = |number: u64| match self.pages.by_number.get(&number)? {
            Page::Branch(children) => Some((true, children[0].0.to_vec())),
            Page::Records(ids) => Some((false, self.bolt_key(ids.start))),
            Page::Rows { .. } => None,
        };
        let Some((is_branch, first)) = kind_and_key(number) else { return Vec::new() };
        let has_sibling = |page: &Page| {
            let Page::Branch(children) = page else { return false };
            let before = children.iter().position(|(key, _)| *key == first).and_then(|at| at.checked_sub(1));
            before.is_some_and(|at| kind_and_key(children[at].1) == Some((is_branch, children[at].0.to_vec())))
        };
        self.pages.by_number.iter().filter(|(_, page)| has_sibling(page)).map(|(number, _)| *number).collect()
    }

    /// The parts of each branch that has all its leaves, and ends before this record.
    fn whole_branches_before(&self, id: RecordId) -> Vec<Vec<Part>> {
        let (key, revision) = (self.bolt_key(id), self.records[id].revision());
        let is_before = |page: &Page| matches!(page, Page::Branch(children) if children[children.len() - 1].0 < key);
        let before = self.pages.by_number.iter().filter(|(_, page)| is_before(page));
        let parts = before.map(|(number, _)| self.parts_below(*number));
        parts.filter(|parts| !has_lost(parts) && keys::end_of(parts, self.records) <= revision).collect()
    }

    fn bolt_key(&self, id: RecordId) -> Vec<u8> {
        let (key, len) = self.records[id].revision().to_bolt_key(self.records[id].is_tombstone);
        key[..len].to_vec()
    }

    fn leaves(&self, root: u64) -> Vec<Met<'a>> {
        let mut met = Vec::new();
        self.walk(root, None, None, 0, &mut met);
        met
    }

    fn bucket(&self, value: &[u8]) -> Result<Rows, Error> {
        match root_of(value) {
            Some(0) | None => {
                let rows = inline_page(value).and_then(|page| copied_rows(&page));
                Ok(rows.map_or((Vec::new(), false), |rows| (rows, true)))
            }
            Some(root) => self.rows(root),
        }
    }

    fn rows(&self, root: u64) -> Result<Rows, Error> {
        let mut all = Vec::new();
        let mut is_complete = true;
        for met in self.leaves(root) {
            let found = match met {
                Met::Leaf(Page::Rows { place, .. }) => RawPage::parse(self.records.files.read(*place)?),
                _ => None,
            };
            let found = found.and_then(|page| copied_rows(&page));
            is_complete &= found.is_some();
            all.extend(found.unwrap_or_default());
        }
        is_complete &= all.is_sorted_by(|one, next| one.0 < next.0);
        Ok((all, is_complete))
    }

    /// The parts of bucket `key`, which is a row of the root bucket at `root`.
    fn parts(&self, root: u64, bucket: &[u8]) -> Vec<Part> {
        let Some(root) = root_of(bucket).filter(|root| *root != 0) else {
            let inline = self.leaves(root).into_iter().find_map(|met| match met {
                Met::Leaf(Page::Rows { inline_records, .. }) => inline_records.clone(),
                _ => None,
            });
            return vec![inline.map_or_else(|| Part::Lost(revisions(None, None)), Part::Records)];
        };
        self.parts_below(root)
    }

    fn parts_below(&self, top: u64) -> Vec<Part> {
        let part = |met: Met<'_>| match met {
            Met::Leaf(Page::Records(ids)) => Part::Records(ids.clone()),
            // Dolmen writes an empty bucket as an empty page.
            Met::Leaf(Page::Rows { first_key, .. }) if first_key.is_empty() => Part::Records(0..0),
            Met::Leaf(_) => Part::Lost(revisions(None, None)),
            Met::Lost(from, to) => Part::Lost(revisions(from, to)),
        };
        self.leaves(top).into_iter().map(part).collect()
    }
}

fn copied_rows(page: &RawPage) -> Option<Vec<(Bytes, Bytes)>> {
    let copy = Bytes::copy_from_slice;
    Some(rows(page)?.iter().map(|row| (copy(row.key), copy(row.value))).collect())
}
