//! Finds the keys on which the sources disagree.

use std::cmp::Reverse;

use bytes::Bytes;
use dolmen_revlog::Table;

use crate::account::{Account, Replacement, Version};
use crate::records::{Condition, RecordId};
use crate::report::{Loss, Reason};
use crate::stored::Evidence;
use crate::users::Access;
use crate::{Error, output, users};

pub(crate) struct Dispute {
    key: Bytes,
    /// The other record, if the account has an older one or none.
    newer: Option<RecordId>,
}

/// Marks the keys, users and leases of `result` that another account disputes.
pub(crate) fn mark(evidence: &Evidence, result: &mut Account<'_>, others: &[Account<'_>]) -> Result<(), Error> {
    let mut disputes = Vec::new();
    for other in others {
        disputes.extend(between(result, other)?);
    }
    mark_keys(evidence, result, disputes);
    for other in others {
        for loss in about_tables(result, other)? {
            let outcome = &mut result.outcome;
            if loss == Loss::Users {
                outcome.doubts_users = true;
                outcome.doubts_auth_switch |= users::is_on(&other.outcome.scratch.tables()?);
            }
            if !outcome.losses.contains(&loss) {
                outcome.losses.push(loss);
            }
        }
    }
    Ok(())
}

/// Marks the keys of `account` that a loose record disputes.
pub(crate) fn mark_superseded(evidence: &Evidence, account: &mut Account<'_>) -> Result<(), Error> {
    let disputes = by_loose_records(evidence, account)?;
    mark_keys(evidence, account, disputes);
    Ok(())
}

/// Each key takes its first newer record, unless it was corrected before.
fn mark_keys(evidence: &Evidence, result: &mut Account<'_>, disputes: Vec<Dispute>) {
    for Dispute { key, newer } in disputes {
        match newer.filter(|_| !result.corrections.contains_key(&key)) {
            Some(id) => {
                let replacement = (!evidence.records[id].is_tombstone).then_some(Replacement::Stored(id));
                result.correct(key, replacement, Reason::Contradicted);
            }
            None => result.mark(key, Reason::Contradicted),
        }
    }
}

/// Whether a whole account at the same entry has other users or roles, and whether it has other leases.
pub(crate) fn about_tables(account: &Account<'_>, other: &Account<'_>) -> Result<Vec<Loss>, Error> {
    let (ours, theirs) = (&account.outcome, &other.outcome);
    if !other.is_whole() || ours.position.index != theirs.position.index {
        return Ok(Vec::new());
    }
    let has_users = !ours.doubts_users && !theirs.doubts_users;
    let (ours, theirs) = (output::tables(ours, 1)?, output::tables(theirs, 1)?);
    let mut losses = Vec::new();
    if has_users && Access::of(&ours) != Access::of(&theirs) {
        losses.push(Loss::Users);
    }
    if !ours.iter(Table::Lease).map(|(id, _)| id).eq(theirs.iter(Table::Lease).map(|(id, _)| id)) {
        losses.push(Loss::Leases);
    }
    Ok(losses)
}

/// The records that supersede a stored one although the account has left them out, the newest first.
fn by_loose_records(evidence: &Evidence, account: &Account<'_>) -> Result<Vec<Dispute>, Error> {
    let records = &evidence.records;
    let supersedes = |id: &RecordId| {
        let record = &records[*id];
        let is_older = |ours: Version| ours.record.is_some() && !ours.is_deleted && ours.revision < record.revision();
        record.main <= account.outcome.base.revision
            && record.condition == Condition::Intact
            && account.version(record.key).is_some_and(is_older)
    };
    // After a restore, free pages may be another cluster's.
    let count = if evidence.log.is_from_restore() { 0 } else { records.next_id() };
    let mut ids: Vec<RecordId> = (0..count).filter(supersedes).collect();
    ids.sort_by_key(|id| Reverse(records[*id].revision()));
    ids.into_iter().map(|id| Ok(Dispute { key: records.key(id)?, newer: Some(id) })).collect()
}

/// What `other` has against `account`. If it lacks something, only its stored records beyond doubt count: its replay
/// may have counted other revisions, and a key that it does not have may be lost.
pub(crate) fn between(account: &Account<'_>, other: &Account<'_>) -> Result<Vec<Dispute>, Error> {
    let is_whole = other.is_whole();
    let may_lack_keys = !account.is_whole();
    let mut disputes = Vec::new();
    for theirs in other.existing().filter(|theirs| !other.is_doubted(*theirs)) {
        let ours = account.version(theirs.key);
        let is_behind = ours.is_none_or(|ours| ours.record.is_some() && ours.revision < theirs.revision);
        let newer = theirs.record.filter(|_| is_behind);
        if newer.is_some() || is_whole && !is_same(account, ours, other, theirs)? {
            // A key of which a whole account has no trace may have been deleted before a compaction.
            let newer = newer.filter(|_| ours.is_some() || may_lack_keys);
            disputes.push(Dispute { key: other.key(theirs)?, newer });
        }
    }
    for ours in account.existing().filter(|ours| is_whole && !other.is_marked(ours.key)) {
        if other.version(ours.key).is_none_or(|theirs| theirs.is_deleted) {
            disputes.push(Dispute { key: account.key(ours)?, newer: None });
        }
    }
    Ok(disputes)
}

fn is_same(account: &Account<'_>, ours: Option<Version>, other: &Account<'_>, theirs: Version) -> Result<bool, Error> {
    let Some(ours) = ours.filter(|ours| !ours.is_deleted) else { return Ok(false) };
    Ok(ours.record.is_some() && ours.record == theirs.record || account.key_value(ours)? == other.key_value(theirs)?)
}
