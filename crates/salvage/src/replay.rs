//! Replays the log on a base.
//!
//! Keys and tables may stand at different entries. The tables stand where they say. The keys stand at their
//! [anchor](crate::anchor), which is earlier if their end is lost or was cut off, and later if loose pages have added
//! to them. An entry between the two is applied only to the part that lacks it.
//!
//! So the entries between the last write of a whole tree and its position are applied a second time. They must change
//! nothing, and if they do, the tree's last page was an old one.

mod later_tables;
mod plan;

use std::collections::HashSet;

use bytes::Bytes;
use dolmen_mvcc::Change;
use dolmen_proto::etcdserverpb::RequestHeader;
use dolmen_proto::mvccpb::KeyValue;
use dolmen_proto::raftpb::Entry;
use dolmen_revlog::Table;
use dolmen_types::LogPosition;
use prost::Message;

use self::later_tables::LaterTables;
use self::plan::Plan;
use crate::base::Base;
use crate::doubts::Doubts;
use crate::log::LoggedEntry;
use crate::records::{Condition, RecordId};
use crate::report::{Loss, Reason};
use crate::request::{Kind, Request};
use crate::scratch::Scratch;
use crate::stored::{Evidence, Later};
use crate::{Error, Options, Step};

/// A finished replay.
pub(crate) struct Outcome<'a> {
    pub base: Base<'a>,
    pub scratch: Scratch,
    pub doubts: Doubts,
    /// Whether writes to unknown keys are lost.
    pub is_all_stale: bool,
    /// Whether the same holds for the keys that the replay has not written.
    pub is_base_stale: bool,
    /// Whether the base lacks writes that belong before its own position.
    pub ends_early: bool,
    /// Whether the base has records that are later than the log's last entry.
    pub is_ahead_of_log: bool,
    /// Whether changes of users may be missing, and whether that includes turning authentication on.
    pub doubts_users: bool,
    pub doubts_auth_switch: bool,
    /// The leases whose last grant or revocation the stored tables already include.
    pub stored_leases: HashSet<i64>,
    pub losses: Vec<Loss>,
    /// The last entry that the result includes.
    pub position: LogPosition,
    /// The highest index that any file shows.
    pub latest_index: u64,
    pub entries: u64,
    pub voters: usize,
}

/// `None` if the log does not lead from the base to the later records that were found.
pub(crate) fn run<'a>(
    evidence: &Evidence,
    base: Base<'a>,
    options: &Options<'_>,
) -> Result<Option<Outcome<'a>>, Error> {
    let Some(plan) = Plan::new(evidence, &base)? else { return Ok(None) };
    let (scratch, mut doubts) = plan.load(evidence, &base, options.temp_dir)?;
    doubts.marks.extend(plan.damaged_keys.iter().map(|key| (key.clone(), Reason::Contradicted)));
    let log = &evidence.log;
    let applied = log.up_to(plan.tables_index).get(log.up_to(plan.first - 1).len()..).unwrap_or_default();
    let mut replay = Replay {
        evidence,
        later_tables: LaterTables::of(log, applied)?,
        unconfirmed: base.later,
        confirmed_revision: Some(base.revision),
        repeated: Vec::new(),
        has_repeated_writes: false,
        outcome: Outcome {
            scratch,
            doubts,
            is_all_stale: plan.is_end_unknown && !base.earlier.is_empty(),
            is_base_stale: false,
            ends_early: false,
            is_ahead_of_log: plan.is_ahead_of_log,
            doubts_users: plan.doubts_users || plan.later != Later::No,
            doubts_auth_switch: plan.doubts_auth_switch || plan.later != Later::No,
            stored_leases: HashSet::new(),
            losses: base.losses.clone(),
            position: base.state.position,
            latest_index: plan.last_shown.max(base.state.later_index).max(log.entries.last().map_or(0, |it| it.index)),
            entries: 0,
            voters: 0,
            base,
        },
        plan,
    };
    let is_consistent = replay.all_entries(options)?;
    Ok(is_consistent.then(|| replay.finish()))
}

struct Replay<'a, 'e> {
    evidence: &'e Evidence,
    plan: Plan,
    later_tables: LaterTables,
    outcome: Outcome<'a>,
    /// The later records that no entry has made yet.
    unconfirmed: &'a [RecordId],
    /// The replay's main revision, if it is the base's or stored records confirm it.
    confirmed_revision: Option<i64>,
    /// The keys of the entries that the tables include, but no stored record confirms; and whether one of them wrote.
    repeated: Vec<Bytes>,
    has_repeated_writes: bool,
}

impl Replay<'_, '_> {
    /// Returns false if the replay contradicts a stored record or the stored revision, or if a stored record is left
    /// over.
    fn all_entries(&mut self, options: &Options<'_>) -> Result<bool, Error> {
        let log = &self.evidence.log;
        let mut previous = self.plan.first - 1;
        let entries = log.after(previous);
        let total_bytes = entries.iter().map(|logged| u64::from(logged.place.len)).sum();
        let mut done_bytes = 0;
        for (at, logged) in entries.iter().enumerate() {
            let is_next = logged.index == previous + 1;
            // A member stores only what is committed, and a sole voter needs nobody else for that.
            let is_committed =
                logged.index <= self.plan.commit || is_next && (!self.unconfirmed.is_empty() || self.is_sole_voter());
            if !is_committed {
                self.end_repetition();
                self.report_uncommitted(&entries[at..])?;
                break;
            }
            self.lose_entries(previous + 1, logged.index - 1);
            let passes_position = (previous..logged.index).contains(&self.plan.tables_index);
            if passes_position && !self.has_stored_revision() || !self.entry(logged)? {
                return Ok(false);
            }
            previous = logged.index;
            done_bytes += u64::from(logged.place.len);
            (options.progress)(Step::Replay, done_bytes, total_bytes)?;
        }
        self.end_repetition();
        self.lose_entries(previous + 1, self.plan.last_shown);
        Ok(self.unconfirmed.is_empty() && (previous > self.plan.tables_index || self.has_stored_revision()))
    }

    /// At the tables' position: whether a base that was cut off has reached the revision that belongs there. The
    /// records that could confirm the replay may all be lost.
    fn has_stored_revision(&self) -> bool {
        let Outcome { base, scratch, .. } = &self.outcome;
        let stored = base.state.revision.filter(|stored| base.state.is_verified && base.revision < *stored);
        stored.is_none_or(|stored| scratch.revision() == stored)
    }

    /// etcd's restore leaves the old cluster's configuration in the database, and old releases leave old members there.
    fn voters(&self) -> Vec<u64> {
        let log = &self.evidence.log;
        let machine = &self.outcome.scratch.machine;
        let stored = machine.conf_state();
        let is_own =
            log.member().is_none_or(|own| stored.voters.iter().chain(&stored.learners).any(|id| *id == own.get()));
        match &self.plan.logged_voters {
            Some(voters) => voters.clone(),
            None if is_own => stored.voters.clone(),
            None => machine.membership().voters().map(|member| member.id.get()).collect(),
        }
    }

    fn is_sole_voter(&self) -> bool {
        self.evidence.log.member().is_some_and(|member| self.voters() == [member.get()])
    }

    /// Notes that these entries are lost, as far as the base lacks them.
    fn lose_entries(&mut self, first: u64, last: u64) {
        let first = first.max(self.plan.first_needed);
        if first > last {
            return;
        }
        let outcome = &mut self.outcome;
        outcome.losses.push(Loss::Entries(first..=last));
        outcome.is_all_stale |= last > self.plan.keys_index;
        outcome.doubts_users |= last > self.plan.tables_index;
        outcome.doubts_auth_switch |= last > self.plan.tables_index;
    }

    /// Returns false if the entry's changes contradict a stored record.
    fn entry(&mut self, logged: &LoggedEntry) -> Result<bool, Error> {
        let has_tables = logged.index <= self.plan.tables_index;
        let has_keys = logged.index <= self.plan.keys_index;
        if !has_tables {
            self.end_repetition();
            self.outcome.position = LogPosition::new(logged.index, logged.term);
        }
        if logged.index >= self.plan.first_needed {
            self.outcome.entries += 1;
        }
        let is_applied = match logged.kind {
            Kind::Keys => !has_keys,
            Kind::Leases => !has_keys || !has_tables,
            Kind::Users => !has_tables && !self.plan.doubts_users,
            Kind::Members | Kind::Tables => !has_tables,
            Kind::Nothing | Kind::Unknown => false,
        };
        let mut entry = self.evidence.log.entry(logged)?;
        let request = Request::of(&entry);
        if self.plan.partly_stored.as_ref().is_some_and(|indexes| indexes.contains(&logged.index)) {
            let scope = self.outcome.doubts.scope(&request);
            self.outcome.doubts.mark(scope, Reason::MaybeStale);
        }
        if logged.kind == Kind::Users && !has_tables && self.plan.doubts_users {
            self.outcome.doubts_auth_switch = true;
        }
        if !is_applied {
            return Ok(true);
        }
        if has_tables {
            self.renew_token(&mut entry, &request);
        }
        if let Some(lease) = request.revoked().or(request.fields.lease_grant.as_ref().map(|grant| grant.id)) {
            if has_tables && !self.outcome.base.state.doubtful_tables.contains(&Table::Lease) {
                self.outcome.stored_leases.insert(lease);
            } else {
                self.outcome.stored_leases.remove(&lease);
            }
        }
        let doubts = &self.outcome.doubts;
        let is_uncertain = doubts.is_uncertain(&request) || self.later_tables.may_differ_for(logged.index, &request);
        let scope = if is_uncertain || has_tables { doubts.scope(&request) } else { Vec::new() };
        let is_before_stored = !self.unconfirmed.is_empty();
        let changes = self.outcome.scratch.apply(entry)?;
        let Some(confirmed) = self.confirm(&changes)? else { return Ok(false) };

        let is_stored = match changes.last() {
            Some(last) => {
                self.confirmed_revision = (confirmed == changes.len()).then_some(last.rev.main);
                self.confirmed_revision.is_some()
            }
            // Two stored revisions in a row prove that an entry between them had no changes. Across a gap, one wrong
            // result may make up for another.
            None => {
                let next = self.unconfirmed.first().map(|id| self.evidence.records[*id].main);
                self.confirmed_revision.is_some_and(|revision| next == Some(revision + 1))
            }
        };
        // A key whose lease is doubtful may have had another one.
        let is_certain = is_stored || !is_uncertain && request.revoked().is_none();
        changes.iter().for_each(|change| self.outcome.doubts.note(change, is_stored, is_certain));
        self.outcome.ends_early |= has_tables && !changes.is_empty();
        if has_tables && !is_before_stored {
            self.has_repeated_writes |= !changes.is_empty();
            self.repeated.extend(scope);
        } else if is_uncertain && !is_stored {
            self.outcome.doubts.mark(scope, Reason::Replayed);
        }
        Ok(true)
    }

    /// The tables have later changes of users, which would make the entry's token look out of date.
    fn renew_token(&self, entry: &mut Entry, request: &Request) {
        let auth = self.outcome.scratch.machine.auth();
        if let Some(header) = request.fields.header.clone().filter(|_| auth.is_enabled()) {
            let mut fields = request.fields.clone();
            fields.header = Some(RequestHeader { auth_revision: auth.revision(), ..header });
            entry.data = fields.encode_to_vec().into();
        }
    }

    /// The number of changes that equal a stored record; `None` if one differs, or if a stored record was not made.
    fn confirm(&mut self, changes: &[Change]) -> Result<Option<usize>, Error> {
        let records = &self.evidence.records;
        let mut confirmed = 0;
        for change in changes {
            let Some((id, rest)) = self.unconfirmed.split_first() else { break };
            let record = &records[*id];
            if record.revision() > change.rev {
                continue;
            }
            let has_value = record.condition == Condition::Intact && !record.is_tombstone;
            let is_equal = record.revision() == change.rev
                && record.is_tombstone == change.tombstone
                && (record.key == records.key_id(&change.key) || record.condition == Condition::Suspect)
                && (!has_value || self.is_same_record(&records.payload(*id)?, &change.payload));
            if !is_equal {
                return Ok(None);
            }
            self.unconfirmed = rest;
            confirmed += 1;
        }
        Ok(Some(confirmed))
    }

    /// The log has checksums, and etcd's pages have none. So a base that knows its position corrects a damaged value,
    /// and the founding, which rests on checksums alone, the rest of a record too.
    fn is_same_record(&self, stored: &Bytes, made: &Bytes) -> bool {
        let base = &self.outcome.base;
        let without_value =
            |payload: &Bytes| KeyValue::decode(payload.clone()).map(|it| KeyValue { value: Bytes::new(), ..it });
        let corrects = || {
            base.state.is_founding()
                || !base.state.is_verified
                    && base.state.revision == Some(base.revision)
                    && without_value(stored) == without_value(made)
        };
        stored == made || stored.len() == made.len() && corrects()
    }

    /// Entries that were applied a second time have met later tables, so what they did is only a guess.
    fn end_repetition(&mut self) {
        let keys = std::mem::take(&mut self.repeated);
        let has_writes = std::mem::take(&mut self.has_repeated_writes);
        if !keys.is_empty() && (has_writes || self.outcome.base.is_end_lost()) {
            self.outcome.doubts.mark(keys, Reason::Replayed);
            self.lose_end();
        }
    }

    fn lose_end(&mut self) {
        let last = self.outcome.base.state.records.last().map_or(1, |id| self.evidence.records[*id].main);
        let loss = Loss::RevisionsAfter(last);
        if !self.outcome.losses.contains(&loss) {
            self.outcome.losses.push(loss);
        }
    }

    fn report_uncommitted(&mut self, entries: &[LoggedEntry]) -> Result<(), Error> {
        let mut writes = 0;
        for logged in entries.iter().filter(|logged| matches!(logged.kind, Kind::Keys | Kind::Leases | Kind::Users)) {
            let scope = self.outcome.doubts.scope(&self.evidence.log.request(logged)?);
            self.outcome.doubts.mark(scope, Reason::Uncommitted);
            self.outcome.doubts_users |= logged.kind == Kind::Users;
            self.outcome.doubts_auth_switch |= logged.kind == Kind::Users;
            writes += 1;
        }
        self.outcome.losses.extend((writes > 0).then_some(Loss::Uncommitted(writes)));
        // A torn write leaves a gap too, but so does damage among entries that were acknowledged.
        let mut previous = self.outcome.position.index.get().max(self.plan.commit);
        for logged in entries {
            self.lose_entries(previous + 1, logged.index - 1);
            previous = logged.index;
        }
        self.plan.first_needed = previous + 1;
        Ok(())
    }
}

impl<'a> Replay<'a, '_> {
    fn finish(mut self) -> Outcome<'a> {
        if self.plan.is_end_unknown || self.plan.partly_stored.is_some() {
            self.lose_end();
        }
        self.outcome.voters = self.voters().len();
        let outcome = &mut self.outcome;
        outcome.scratch.machine.commit();
        match self.plan.later {
            Later::No => {}
            Later::Possible if outcome.losses.contains(&Loss::MetaPages) => {}
            Later::Possible => outcome.losses.push(Loss::LaterState),
            Later::Certain => {
                outcome.losses.push(Loss::LaterState);
                outcome.is_base_stale = true;
            }
        }
        if self.plan.is_base_pruned && !outcome.losses.contains(&Loss::LaterState) {
            outcome.losses.push(Loss::LaterState);
        }
        outcome.losses.extend(self.plan.doubts_leases.then_some(Loss::Leases));
        self.outcome
    }
}
