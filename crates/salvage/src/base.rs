//! The keys of a stored state at one revision, on which the log is replayed, and what is doubtful about them.

use std::collections::HashMap;
use std::ops::Range;

use dolmen_types::Revision;

use crate::records::{Condition, KeyId, Record, RecordId, Records};
use crate::report::{Loss, Reason};
use crate::stored::StoredState;

/// No real store has a revision above this, and sums of such revisions do not overflow.
pub(crate) const MAX_REVISION: i64 = 1 << 54;

pub(crate) struct Base<'a> {
    pub state: &'a StoredState,
    pub revision: i64,
    /// The records up to that revision, and those after it.
    pub earlier: &'a [RecordId],
    pub later: &'a [RecordId],
    /// The newest readable record of each key, tombstones included, in revision order.
    pub newest: Vec<RecordId>,
    /// For the keys whose newest record is damaged, that record.
    pub damaged: HashMap<KeyId, RecordId>,
    pub losses: Vec<Loss>,
    /// In order, and apart from each other.
    gaps: Vec<Range<Revision>>,
    /// A lost record may have superseded any record before this one.
    stale_before: Revision,
    /// Whether any record up to the last compaction may come from an old page.
    has_old_pages: bool,
}

impl<'a> Base<'a> {
    pub(crate) fn new(records: &Records, state: &'a StoredState, revision: i64) -> Self {
        let (earlier, later) =
            state.records.split_at(state.records.partition_point(|id| records[*id].main <= revision));
        let end = Revision::end_of(revision);
        let gaps = merged(state.gaps.iter().filter(|gap| gap.start <= end).cloned().collect());
        let unpruned = Revision::new(state.pruned + 1, 0);
        let mut base = Self {
            state,
            revision,
            earlier,
            later,
            newest: Vec::new(),
            damaged: HashMap::new(),
            losses: state.losses.clone(),
            stale_before: gaps.last().map(|gap| gap.end).filter(|end| *end > unpruned).unwrap_or_default(),
            gaps,
            has_old_pages: false,
        };
        base.find_newest(records);
        let main_revisions = |gap: &Range<Revision>| {
            let first = gap.start.main.max(2);
            let last = if gap.end.sub == 0 { gap.end.main - 1 } else { gap.end.main };
            first..=last.min(revision).max(first)
        };
        let lost: Vec<_> = base.gaps.iter().map(main_revisions).collect();
        base.losses.extend((!lost.is_empty()).then_some(Loss::Revisions(lost)));
        base.losses.extend(base.has_old_pages.then_some(Loss::OldPages));
        base.losses.extend((!base.damaged.is_empty()).then_some(Loss::Values(base.damaged.len())));
        base
    }

    fn find_newest(&mut self, records: &Records) {
        let mut by_key: Vec<RecordId> = self.earlier.iter().copied().filter(|id| !records[*id].is_marker()).collect();
        // The sort is stable, so each key's records stay in revision order.
        by_key.sort_by_key(|id| records[*id].key);
        for history in by_key.chunk_by(|one, next| records[*one].key == records[*next].key) {
            let last = history[history.len() - 1];
            if records[last].condition != Condition::Intact {
                self.damaged.insert(records[last].key, last);
            }
            self.newest.extend(history.iter().rev().find(|id| records[**id].condition != Condition::Lost));
            let is_pruned =
                |record: &&Record| record.main <= self.state.pruned && !is_within(&self.gaps, record.revision());
            // A compaction leaves one record of a key, and a tombstone only at its own revision.
            self.has_old_pages |= history.iter().map(|id| &records[*id]).filter(is_pruned).count() > 1;
        }
        self.newest.sort_by_key(|id| records[*id].revision());
    }

    /// The last revision before the first damage above the compact revision, if the state there can be reconstructed.
    pub(crate) fn revision_before_damage(records: &Records, state: &StoredState) -> Option<i64> {
        let compact = state.compact.unwrap_or(0).max(1);
        let gaps = state.gaps.iter().filter(|gap| gap.end > Revision::new(compact + 1, 0)).map(|gap| gap.start.main);
        let records = state.records.iter().map(|id| &records[*id]);
        let damaged = records.clone().filter(|record| record.condition != Condition::Intact && record.main > compact);
        // The last revision that was found may lack some of its records.
        let last = records.clone().next_back().filter(|_| state.revision.is_none());
        let first = gaps.chain(damaged.chain(last).map(|record| record.main)).min()?;
        Some(first - 1).filter(|before| *before >= compact && state.revision.is_none_or(|revision| *before < revision))
    }

    /// Whether records after this base's last one may be missing before the state's position in the log.
    pub(crate) fn is_end_lost(&self) -> bool {
        self.state.revision.is_none_or(|revision| self.revision > revision)
    }

    /// Whether a key that it lacks may exist.
    pub(crate) fn may_lack_keys(&self) -> bool {
        !self.gaps.is_empty()
    }

    /// Whether a record after this revision may be missing.
    pub(crate) fn has_gap_after(&self, revision: Revision) -> bool {
        self.gaps.last().is_some_and(|gap| gap.end > revision)
    }

    /// Why the key of this newest record may have had another state at the base's revision.
    pub(crate) fn doubt(&self, record: &Record) -> Option<Reason> {
        let is_compacted = self.state.compact.is_some_and(|compact| record.main <= compact);
        if self.damaged.contains_key(&record.key) {
            Some(Reason::Damaged)
        } else if record.revision() < self.stale_before {
            Some(Reason::MaybeStale)
        } else if is_compacted && (self.has_old_pages || is_within(&self.gaps, record.revision())) {
            Some(Reason::MaybeDeleted)
        } else {
            None
        }
    }
}

/// Sorts ranges, and joins those that touch.
pub(crate) fn merged(mut ranges: Vec<Range<Revision>>) -> Vec<Range<Revision>> {
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, kept| {
        let touches = next.start <= kept.end;
        if touches {
            kept.end = kept.end.max(next.end);
        }
        touches
    });
    ranges
}

/// Whether one of these [`merged`] ranges has the revision.
pub(crate) fn is_within(ranges: &[Range<Revision>], revision: Revision) -> bool {
    ranges.get(ranges.partition_point(|range| range.end <= revision)).is_some_and(|range| range.start <= revision)
}
