//! Decides where a replay begins, and gives the state machine what the entries need.

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;
use std::path::Path;

use bytes::Bytes;
use dolmen_revlog::{Table, TableOp, Tables};
use dolmen_types::KeyRange;

use crate::Error;
use crate::anchor::{self, Anchor};
use crate::base::Base;
use crate::doubts::Doubts;
use crate::log::Log;
use crate::output::assumed_lease;
use crate::ranges::{Ranges, detached};
use crate::records::{KeyId, RecordId};
use crate::report::Reason;
use crate::request::Kind;
use crate::scratch::Scratch;
use crate::stored::{AUTH_TABLES, Evidence, Later};

pub(super) struct Plan {
    /// The last entry that the base's keys include, and the last one that its tables do.
    pub keys_index: u64,
    pub tables_index: u64,
    /// The first entry to read.
    pub first: u64,
    /// The first entry whose loss matters. Those before it only confirm the base.
    pub first_needed: u64,
    /// Entries up to this one are committed.
    pub commit: u64,
    /// Entries up to this one have existed, and may have been acknowledged.
    pub last_shown: u64,
    /// The entries of which the base has only some records, perhaps.
    pub partly_stored: Option<RangeInclusive<u64>>,
    /// Whether the base's last records may be lost, and the log does not show where it stands. Entries may then replace
    /// values by older ones.
    pub is_end_unknown: bool,
    /// Whether the base has records that are later than the log's last entry.
    pub is_ahead_of_log: bool,
    /// The keys of the base's last values, if the log has other values in their place.
    pub damaged_keys: Vec<Bytes>,
    /// Whether a compaction that the replay repeats has already removed records from the base.
    pub is_base_pruned: bool,
    /// Whether there was a later state than the replay leads to.
    pub later: Later,
    /// The voters, if the log alone shows them.
    pub logged_voters: Option<Vec<u64>>,
    pub doubts_users: bool,
    pub doubts_auth_switch: bool,
    pub doubts_leases: bool,
    /// Whether an alarm that is lost may have refused puts and grants.
    pub doubts_alarms: bool,
}

/// What the entries name.
#[derive(Default)]
struct Needs {
    keys: HashSet<KeyId>,
    ranges: Ranges,
    /// For each lease, the first entry that uses it; `None` if that is its grant.
    leases: HashMap<i64, Option<u64>>,
    revoked: HashMap<i64, u64>,
}

impl Plan {
    /// `None` if the base is before the tables' position, and the log does not show where.
    pub(super) fn new(evidence: &Evidence, base: &Base<'_>) -> Result<Option<Self>, Error> {
        let log = &evidence.log;
        let state = base.state;
        let tables_index = state.position.index.get();
        let is_at_position = state.revision == Some(base.revision);
        let anchor =
            if is_at_position && state.is_verified { None } else { anchor::find(&evidence.records, base, log)? };
        let is_cut_off = !base.later.is_empty() && !is_at_position;
        if is_cut_off && matches!(anchor, None | Some(Anchor::Damaged(_))) {
            return Ok(None);
        }
        let keys_index = match anchor {
            Some(Anchor::At { put, last }) if is_at_position && put <= tables_index => {
                repeat_from(log, last, tables_index)?
            }
            Some(Anchor::At { last, .. }) => last,
            // A whole tree is simply newer than the end of a log that was cut.
            Some(Anchor::BeyondLog) if is_at_position && log.after(tables_index).is_empty() => tables_index,
            Some(Anchor::BeyondLog) => log.entries.last().map_or(tables_index, |last| last.index),
            None | Some(Anchor::Damaged(_)) => tables_index,
        };
        // The tree then has pages of later commits, and its last revision may be only a part of a transaction.
        let is_newer_than_its_entry = matches!(anchor, Some(Anchor::BeyondLog))
            && log.entries.last().is_some_and(|last| last.index == tables_index);
        let is_end_lost = base.is_end_lost() && !is_cut_off
            || is_at_position && (keys_index > tables_index || is_newer_than_its_entry);
        let partly_stored = match anchor {
            // A client may have repeated the tree's last puts, so any entry up to them may be missing from it.
            Some(Anchor::At { put, last }) if is_end_lost && is_at_position => Some(put.min(tables_index + 1)..=last),
            Some(Anchor::At { put, last }) if is_end_lost => Some(put..=last),
            _ => None,
        };
        let is_end_unknown = is_end_lost && partly_stored.is_none();
        let newest_index = evidence.states.iter().map(|other| other.position.index.get()).max().unwrap_or(0);
        let commit = log.commit.max(newest_index).max(keys_index);
        let committed = &log.up_to(commit)[log.up_to(tables_index).len()..];
        // What is lost after the last entry does not change how the others are applied.
        let has_lost_changes = committed.last().is_some_and(|last| last.index - tables_index != committed.len() as u64);
        let is_continued = log.continues_from(tables_index) || tables_index == 0 && log.is_from_founding();
        let later = match state.later {
            later if !is_continued => later,
            // The entries of the later state may be lost too.
            Later::Certain if log.has_torn_end || log.after(newest_index).is_empty() => Later::Possible,
            _ if log.entries.last().map_or(tables_index, |last| last.index) < state.later_index => Later::Possible,
            _ => Later::No,
        };
        let is_doubtful = |table: &Table| state.doubtful_tables.contains(table);
        let doubts_alarms = tables_index > 0 && is_doubtful(&Table::Alarm);
        let before = keys_index.min(tables_index);
        let mut plan = Self {
            keys_index,
            tables_index,
            first: partly_stored.as_ref().map_or(before + 1, |indexes| (before + 1).min(*indexes.start())),
            first_needed: if is_at_position { tables_index + 1 } else { before + 1 },
            commit,
            last_shown: commit.max(log.lost_end),
            partly_stored,
            is_end_unknown,
            is_ahead_of_log: matches!(anchor, Some(Anchor::BeyondLog)),
            damaged_keys: if let Some(Anchor::Damaged(keys)) = anchor { keys } else { Vec::new() },
            is_base_pruned: false,
            later,
            logged_voters: log.voters(),
            doubts_users: has_lost_changes || AUTH_TABLES.iter().any(is_doubtful),
            doubts_auth_switch: has_lost_changes || is_doubtful(&Table::Auth),
            doubts_leases: has_lost_changes || doubts_alarms || is_doubtful(&Table::Lease),
            doubts_alarms,
        };
        for logged in log.after(before).iter().filter(|logged| state.may_be_pruned_later && logged.kind == Kind::Keys) {
            let compaction = log.request(logged)?.fields.compaction;
            plan.is_base_pruned |= compaction.is_some_and(|compaction| compaction.revision > base.revision);
        }
        Ok(Some(plan))
    }

    pub(super) fn load(
        &self,
        evidence: &Evidence,
        base: &Base<'_>,
        temp_dir: &Path,
    ) -> Result<(Scratch, Doubts), Error> {
        let records = &evidence.records;
        let mut needs = self.needs(evidence)?;
        let mut doubts = Doubts::default();
        doubts.is_incomplete = base.may_lack_keys() || self.is_end_unknown || self.is_base_pruned;
        doubts.doubts_users =
            self.doubts_users && crate::users::may_be_on(evidence, base.state, self.doubts_auth_switch);
        doubts.doubts_leases = self.doubts_leases;
        doubts.doubts_alarms = self.doubts_alarms;
        let mut loaded: Vec<RecordId> = Vec::new();
        for id in base.newest.iter().copied().filter(|id| !records[*id].is_tombstone) {
            let record = &records[id];
            let is_named = needs.keys.contains(&record.key) || needs.leases.contains_key(&record.lease);
            if !is_named && needs.ranges.is_empty() {
                continue;
            }
            let key = records.key(id)?;
            if is_named || needs.ranges.contains(&key) {
                doubts.load(key, record, base.doubt(record).or(self.is_end_unknown.then_some(Reason::MaybeStale)));
                loaded.push(id);
                // It existed before the replay, even if a failed grant names it first.
                needs.leases.entry(record.lease).and_modify(|first_use| *first_use = first_use.or(Some(self.first)));
            }
        }
        let damaged = base.damaged.values().map(|id| records.key(*id)).collect::<Result<_, _>>()?;
        doubts.mark(damaged, Reason::Damaged);
        let scratch = Scratch::new(temp_dir, records, base, &self.tables(base, &needs), &loaded)?;
        Ok((scratch, doubts))
    }

    fn needs(&self, evidence: &Evidence) -> Result<Needs, Error> {
        let mut needs = Needs::default();
        let mut ranges = Vec::new();
        let entries = evidence.log.after(self.first - 1).iter();
        for logged in entries.filter(|logged| matches!(logged.kind, Kind::Keys | Kind::Leases)) {
            let request = evidence.log.request(logged)?;
            needs.keys.extend(request.puts.iter().map(|put| evidence.records.key_id(&put.key)));
            for range in request.deletions.iter().chain(&request.conditions) {
                match range {
                    KeyRange::Single(key) => drop(needs.keys.insert(evidence.records.key_id(key))),
                    range => ranges.push(detached(range)),
                }
            }
            if let Some(grant) = &request.fields.lease_grant {
                needs.leases.entry(grant.id).or_default();
            }
            for lease in request.puts.iter().map(|put| put.lease).chain(request.revoked()) {
                needs.leases.entry(lease).or_insert(Some(logged.index));
            }
            if let Some(lease) = request.revoked() {
                needs.revoked.entry(lease).or_insert(logged.index);
            }
        }
        // A lease that has ended before refuses puts, and so does its second revocation.
        let not_applied = evidence.log.up_to(self.keys_index.min(self.tables_index));
        for logged in not_applied.iter().filter(|logged| logged.kind == Kind::Leases) {
            if let Some(lease) = evidence.log.request(logged)?.revoked() {
                needs.revoked.remove(&lease);
            }
        }
        needs.leases.remove(&0);
        needs.ranges = Ranges::new(ranges);
        Ok(needs)
    }

    /// The base's tables, changed so that they refuse no entry that the cluster may have accepted.
    fn tables(&self, base: &Base<'_>, needs: &Needs) -> Tables {
        let mut tables = base.state.tables.clone();
        if self.doubts_users {
            AUTH_TABLES.into_iter().for_each(|table| tables.remove_prefix(table, b""));
        }
        for (id, _) in needs.leases.iter().filter(|(_, first_use)| first_use.is_some()) {
            let has_ended = needs.revoked.get(id).is_some_and(|index| *index <= self.tables_index);
            if let Some((key, value)) = assumed_lease(*id).filter(|_| has_ended || self.doubts_leases)
                && tables.get(Table::Lease, &key).is_none()
            {
                tables.apply(TableOp { table: Table::Lease, key, value: Some(value) });
            }
        }
        tables
    }
}

/// The entry after which those up to `index` can be applied again without another result. `last` made the last
/// revision.
fn repeat_from(log: &Log, last: u64, index: u64) -> Result<u64, Error> {
    for logged in log.up_to(index).iter().rev().take_while(|logged| logged.index > last) {
        if matches!(logged.kind, Kind::Users | Kind::Tables) && log.request(logged)?.lifts_refusals() {
            return Ok(logged.index);
        }
    }
    Ok(last.min(index))
}
