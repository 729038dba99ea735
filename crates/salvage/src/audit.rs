//! Checks each key of an account against the log, also against the entries that its source has applied long ago.
//!
//! Those cannot be replayed, because a compaction has removed the state that they met. But most writes depend on their
//! own key alone ([`writes`]), unless something refused them ([`refusals`]). So each key's [`history`] shows whether
//! the account's version can be the last one, and which write was the last otherwise.

mod history;
mod refusals;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use dolmen_proto::etcdserverpb::PutRequest;
use dolmen_types::KeyRange;

use self::history::{Content, History, LaterComparison, Step};
use self::refusals::Refusals;
use self::writes::Guard;
pub(crate) use self::writes::writes_of;
use crate::account::{Account, Replacement};
use crate::log::LoggedEntry;
use crate::ranges::{Ranges, detached};
use crate::report::{Loss, Reason};
use crate::request::Kind;
use crate::stored::Evidence;
use crate::{Error, Progress, objects};

/// Confirms, marks and corrects the keys of `account`.
pub(crate) fn run(evidence: &Evidence, account: &mut Account<'_>, progress: Progress<'_>) -> Result<(), Error> {
    if account.outcome.is_ahead_of_log {
        return Ok(());
    }
    let log = &evidence.log;
    let entries = log.run_up_to(account.outcome.position.index.get());
    let refusals = Refusals::of(log, entries, &account.outcome)?;
    let entries = &entries[entries.partition_point(|logged| logged.index < refusals.first_telling)..];
    let later_in_objects = if log.is_from_restore() {
        // An API server may still have cached the revisions of the cluster before.
        LaterComparison::Nothing
    } else if account.is_whole() {
        LaterComparison::Change
    } else {
        LaterComparison::Success
    };
    let mut audit = Audit {
        evidence,
        refusals,
        later_in_objects,
        histories: BTreeMap::new(),
        written: BTreeSet::new(),
        undeleted: BTreeSet::new(),
        deleted: Vec::new(),
    };
    let total_bytes = entries.iter().map(|logged| u64::from(logged.place.len)).sum();
    let mut done_bytes = 0;
    for logged in entries {
        if logged.kind == Kind::Keys {
            audit.entry(account, logged)?;
        }
        done_bytes += u64::from(logged.place.len);
        progress(crate::Step::Check, done_bytes, total_bytes)?;
    }
    audit.delete_unlogged(account)?;
    audit.conclude(account);
    Ok(())
}

struct Audit<'e> {
    evidence: &'e Evidence,
    refusals: Refusals,
    later_in_objects: LaterComparison,
    histories: BTreeMap<Bytes, History>,
    /// The keys that were written since a range with them may last have been deleted, and since one certainly was.
    /// Another deletion of the same sort says nothing new.
    written: BTreeSet<Bytes>,
    undeleted: BTreeSet<Bytes>,
    /// The ranges that were certainly deleted.
    deleted: Vec<KeyRange>,
}

impl Audit<'_> {
    fn entry(&mut self, account: &Account<'_>, logged: &LoggedEntry) -> Result<(), Error> {
        let request = self.evidence.log.request(logged)?;
        let may_be_refused = self.refusals.may_refuse(logged.index, &request);
        for (at, write) in writes_of(&request.fields).iter().enumerate() {
            let step = Step {
                index: logged.index,
                put: write.put.as_ref().map(|put| (put, Replacement::Logged { entry: *logged, write: at })),
                guard: if may_be_refused { Guard::Unknown } else { write.guard },
                lease: self.refusals.lease(logged.index, write.put.as_ref().map_or(0, |put| put.lease)),
            };
            match &write.range {
                KeyRange::Single(key) => self.history(account, key)?.take(&step),
                range => self.delete_range(range, &step),
            }
            if let Some((put, place)) = step.put.filter(|_| write.guard == Guard::Revision(0)) {
                self.check_creation(account, put, place)?;
            }
        }
        Ok(())
    }

    /// A logged creation may have failed. But it has made the stored object if that has the same UID.
    fn check_creation(&mut self, account: &Account<'_>, put: &PutRequest, place: Replacement) -> Result<(), Error> {
        if let Some(history) = self.histories.get_mut(&put.key).filter(|history| history.may_be_damaged_copy_of(put))
            && let Some(version) = account.version(self.evidence.records.key_id(&put.key))
            && objects::is_created_by(&account.key_value(version)?, &put.value)
        {
            history.note_original(place);
        }
        Ok(())
    }

    fn history(&mut self, account: &Account<'_>, key: &[u8]) -> Result<&mut History, Error> {
        let key = Bytes::copy_from_slice(key);
        let mut new = History::default();
        if !self.histories.contains_key(&key) {
            let version = account.version(self.evidence.records.key_id(&key)).filter(|version| !version.is_deleted);
            let stored = version.map(|version| account.key_value(version)).transpose()?;
            let stored_at = version.filter(|version| version.record.is_some()).map(|version| version.revision.main);
            let is_object = stored.as_ref().is_some_and(objects::is_object);
            let later = if is_object { self.later_in_objects } else { LaterComparison::Nothing };
            new = History::new(stored.map(|stored| Content::of(&stored.value, stored.lease)), stored_at, later);
        }
        self.written.insert(key.clone());
        self.undeleted.insert(key.clone());
        Ok(self.histories.entry(key).or_insert(new))
    }

    fn delete_range(&mut self, range: &KeyRange, step: &Step<'_>) {
        let is_certain = step.guard == Guard::Always;
        let affected = if is_certain { &self.undeleted } else { &self.written };
        let from = affected.range::<Bytes, _>((Bound::Included(range.start()), Bound::Unbounded));
        for key in from.take_while(|key| range.contains(key)).cloned().collect::<Vec<_>>() {
            self.written.remove(&key);
            if is_certain {
                self.undeleted.remove(&key);
            }
            self.histories.entry(key).and_modify(|history| history.take(step));
        }
        self.deleted.extend(is_certain.then(|| detached(range)));
    }

    /// A stored key in a range that was deleted must have been written since.
    fn delete_unlogged(&mut self, account: &Account<'_>) -> Result<(), Error> {
        let deleted = Ranges::new(std::mem::take(&mut self.deleted));
        for version in account.existing().take_while(|version| version.record.is_some() && !deleted.is_empty()) {
            let key = account.key(version)?;
            if deleted.contains(&key) {
                let history = self.history(account, &key)?;
                if !history.is_logged {
                    history.is_changed = true;
                    history.inferred = history.inferred.or(history.twin.map(Some)).or(Some(None));
                }
            }
        }
        Ok(())
    }

    fn conclude(self, account: &mut Account<'_>) {
        let base = &account.outcome.base;
        let lacks_records = |loss: &Loss| matches!(loss, Loss::Revisions(_) | Loss::RevisionsAfter(_) | Loss::Data);
        let is_hole =
            |loss: &Loss| matches!(loss, Loss::Entries(lost) if *lost.end() < account.outcome.position.index.get());
        let has_hole = account.outcome.losses.iter().any(is_hole);
        let may_lack_keys = has_hole || account.outcome.losses.iter().any(lacks_records);
        // Without the tables that can refuse a write, nothing shows that a later one had no effect.
        let doubts = &account.outcome.doubts;
        let doubts_refusals =
            (doubts.doubts_users || doubts.doubts_alarms || doubts.doubts_leases) && !account.is_whole();
        // A log that has made none of the records may be another cluster's.
        let is_own = base.earlier.is_empty()
            || !base.later.is_empty()
            || self.histories.values().any(|history| history.is_logged);
        // The entries have made all records from this revision on.
        let made = self.histories.values().filter(|history| history.is_made_in_log);
        let covered_from = made.filter_map(|history| history.stored_at).min().unwrap_or(i64::MAX);
        for (key, history) in self.histories {
            let id = self.evidence.records.key_id(&key);
            let version = account.version(id);
            if version.is_some_and(|version| version.record.is_none()) && !account.is_marked(id) && !has_hole {
                // The state machine has made it from certain state.
                continue;
            }
            let is_covered = history.stored_at.is_some_and(|stored_at| stored_at >= covered_from);
            account.logged.extend(history.is_logged.then_some(id));
            if history.is_logged && is_covered && !history.may_be_changed {
                account.confirmed.insert(id);
                continue;
            }
            let twin = history.twin.filter(|_| is_covered && !history.is_logged);
            let is_created = history.created_at.is_some_and(|index| index > self.refusals.last_revocation);
            let is_doubted =
                doubts_refusals || version.map_or(may_lack_keys || account.is_marked(id), |it| account.is_doubted(it));
            let is_before_gap = version.is_some_and(|it| account.outcome.base.has_gap_after(it.revision));
            let reason = if history.is_changed || is_created || twin.is_some() {
                Reason::Contradicted
            } else if is_doubted && history.is_followed || (is_doubted || is_before_gap) && history.inferred.is_some() {
                Reason::Replayed
            } else {
                continue;
            };
            match history.inferred.or(twin.map(Some)).filter(|_| is_own) {
                Some(replacement) => account.correct(key, replacement, reason),
                None => account.mark(key, reason),
            }
        }
    }
}
