//! Puts the records of a tree and the loose ones in order, and finds the gaps.
//!
//! Above the compact revision, no record has ever been removed. So a loose one counts like any other, and the numbers
//! show what is missing, except for the end of a revision: only neighbours in a leaf or in the tree prove that. Below
//! it, a loose record may have been removed long ago, so it is used only in place of a lost page.

use std::collections::HashSet;
use std::ops::Range;

use dolmen_types::Revision;

use super::tree::Part;
use crate::base::{is_within, merged};
use crate::records::{Condition, KeyId, Record, RecordId, Records};

/// See the fields of [`StoredState`](crate::stored::StoredState).
pub(super) struct Keys {
    pub records: Vec<RecordId>,
    pub revision: Option<i64>,
    pub gaps: Vec<Range<Revision>>,
}

/// `ends_early`: the real tree has more records up to the compact revision. `has_predecessor`: for each record, whether its
/// leaf has the one before it.
pub(super) fn arrange(
    parts: &[Part],
    compact: Option<i64>,
    ends_early: bool,
    records: &Records,
    has_predecessor: &[bool],
) -> Keys {
    // The first write makes revision 2.
    let compact = compact.unwrap_or(0).max(1);
    let uncompacted = Revision::new(compact + 1, 0);
    let mut has_predecessor = has_predecessor.to_vec();
    let mut is_in_tree = vec![false; has_predecessor.len()];
    let mut gaps = Vec::new();
    let mut last_in_tree = None;
    let mut is_after_loss = false;
    for part in parts {
        match part {
            Part::Records(ids) if ids.is_empty() => {}
            Part::Records(ids) => {
                is_in_tree[ids.start as usize..ids.end as usize].fill(true);
                has_predecessor[ids.start as usize] |= !is_after_loss;
                last_in_tree = Some(records[ids.end - 1].main);
                is_after_loss = false;
            }
            Part::Lost(lost) => {
                if lost.start < uncompacted && compact > 1 {
                    gaps.push(lost.start..lost.end.min(uncompacted));
                }
                is_after_loss = true;
            }
        }
    }
    let in_tree: Vec<RecordId> = parts.iter().flat_map(Part::records).collect();
    // No compaction removes a value of its own revision. A tree that ends before one has an old page on the way to its
    // end. That may be its top page, and then its beginning is lost too.
    let is_at_compaction = |record: &Record| record.main == compact && !record.is_tombstone;
    if !is_after_loss && last_in_tree < Some(compact) && (ends_early || records.all.iter().any(is_at_compaction)) {
        gaps.extend(in_tree.first().map(|id| Revision::default()..records[*id].revision()));
        // The old page may be the last leaf, whose keys may have been deleted since.
        let last_leaf = parts.iter().rev().find_map(|part| part.records().next());
        gaps.push(last_leaf.map_or(end_of(parts, records), |id| records[id].revision())..uncompacted);
        is_after_loss = true;
    }
    let revision = (!is_after_loss).then(|| last_in_tree.unwrap_or(0).max(compact));

    // Loose records count only where the tree lacks some: free pages may have those of the cluster before a restore.
    let mut open = uncompacted_gaps(records, &in_tree, &has_predecessor, uncompacted, revision);
    // Whatever has taken the first records after a compaction may have taken those before them too.
    let across = open
        .iter()
        .filter(|gap| gap.start < uncompacted && compact > 1 && !gaps.iter().any(|lost| lost.end == uncompacted));
    gaps.extend(across.map(|gap| gap.start..uncompacted).collect::<Vec<_>>());
    open.extend(gaps.clone());
    let last = in_tree.last().map_or(Revision::default(), |id| records[*id].revision());
    let end = revision.map_or(last, |revision| Revision::new(revision + 1, 0));
    open.push(end..Revision::end_of(i64::MAX));
    let open = merged(open);
    let lost = merged(gaps.clone());
    let mut ordered: Vec<RecordId> = (0..records.next_id()).collect();
    ordered.retain(|id| {
        let record = &records[*id];
        let at = record.revision();
        // A copy may be in better condition, or show its neighbour.
        let is_copy = || {
            let found = in_tree.binary_search_by_key(&at, |id| records[*id].revision());
            found.is_ok_and(|found| records[in_tree[found]].key == record.key)
        };
        is_in_tree[*id as usize] || is_within(if at < uncompacted { &lost } else { &open }, at) || is_copy()
    });
    ordered.sort_by_key(|id| (records[*id].revision(), records[*id].condition, !is_in_tree[*id as usize]));
    ordered.dedup_by(|copy, kept| {
        let is_same = records[*copy].revision() == records[*kept].revision();
        has_predecessor[*kept as usize] |= is_same && has_predecessor[*copy as usize];
        is_same
    });

    gaps.extend(uncompacted_gaps(records, &ordered, &has_predecessor, uncompacted, revision));
    let damaged = damaged_deletions(records, &ordered, &gaps, uncompacted);
    gaps.extend(damaged.into_iter().map(|at| at..Revision::new(at.main, at.sub + 1)));
    Keys { records: ordered, revision, gaps }
}

/// The revision right after the tree's last record. A leaf may end in the middle of a transaction.
pub(super) fn end_of(parts: &[Part], records: &Records) -> Revision {
    let last = parts.iter().flat_map(Part::records).next_back().map(|id| records[id].revision());
    last.map_or(Revision::new(1, 0), |last| Revision::new(last.main, last.sub + 1))
}

/// The revisions of deletions that may have had another key: they are in a damaged page, or their key did not exist.
fn damaged_deletions(
    records: &Records,
    ordered: &[RecordId],
    gaps: &[Range<Revision>],
    uncompacted: Revision,
) -> Vec<Revision> {
    let all = ordered.iter().map(|id| &records[*id]);
    let first_gap = gaps.iter().map(|gap| gap.start).min().unwrap_or(Revision::end_of(i64::MAX));
    let must_follow_put =
        |record: &Record| record.is_tombstone && (uncompacted..first_gap).contains(&record.revision());
    let mut without_put: HashSet<KeyId> =
        all.clone().filter(|record| must_follow_put(record)).map(|record| record.key).collect();
    let mut damaged = Vec::new();
    for record in all {
        if !record.is_tombstone {
            without_put.remove(&record.key);
        } else if record.condition != Condition::Intact || must_follow_put(record) && without_put.contains(&record.key)
        {
            damaged.push(record.revision());
        }
    }
    damaged
}

/// The gaps between records, from `uncompacted` on. `revision`: the last one of the tree, which is whole.
fn uncompacted_gaps(
    records: &Records,
    ordered: &[RecordId],
    has_predecessor: &[bool],
    uncompacted: Revision,
    revision: Option<i64>,
) -> Vec<Range<Revision>> {
    let mut gaps = Vec::new();
    let mut before = Revision::new(1, 0);
    for id in ordered {
        let at = records[*id].revision();
        let is_after_end = revision.is_some_and(|revision| before.main <= revision && revision < at.main);
        let expected = match revision {
            Some(revision) if is_after_end => Revision::new(revision + 1, 0),
            _ => Revision::new(before.main, before.sub + 1),
        };
        let is_next = at == expected
            || at == uncompacted
            || at == Revision::new(before.main + 1, 0) && has_predecessor[*id as usize];
        if at >= uncompacted && !is_next {
            gaps.push(expected..at);
        }
        before = at;
    }
    gaps
}
