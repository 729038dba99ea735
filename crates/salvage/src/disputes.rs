//! Finds the keys on which the sources disagree.

use std::cmp::Reverse;

use bytes::Bytes;

use crate::Error;
use crate::account::{Account, Replacement, Version};
use crate::records::{Condition, RecordId};
use crate::report::Reason;
use crate::stored::Evidence;

pub(crate) struct Dispute {
    key: Bytes,
    /// The other record, if the account has an older one or none.
    newer: Option<RecordId>,
}

/// Marks the keys of `result` that another account or a loose record disputes. A result that lacks something takes their
/// newer records.
pub(crate) fn mark(evidence: &Evidence, result: &mut Account<'_>, others: &[Account<'_>]) -> Result<(), Error> {
    let is_whole = result.is_whole();
    let mut disputes = by_loose_records(evidence, result)?;
    for other in others {
        disputes.extend(between(result, other)?);
    }
    for Dispute { key, newer } in disputes {
        match newer.filter(|_| !is_whole && !result.corrections.contains_key(&key)) {
            Some(id) => {
                let replacement = (!evidence.records[id].is_tombstone).then_some(Replacement::Stored(id));
                result.correct(key, replacement, Reason::Contradicted);
            }
            None => result.mark(key, Reason::Contradicted),
        }
    }
    Ok(())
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

/// What `other` has against `account`. If it lacks something, only its stored records beyond doubt count: its replay may
/// have counted other revisions, and a key that it does not have may be lost.
pub(crate) fn between(account: &Account<'_>, other: &Account<'_>) -> Result<Vec<Dispute>, Error> {
    let is_whole = other.is_whole();
    let mut disputes = Vec::new();
    for theirs in other.existing().filter(|theirs| !other.is_doubted(*theirs)) {
        let ours = account.version(theirs.key);
        let is_behind = ours.is_none_or(|ours| ours.record.is_some() && ours.revision < theirs.revision);
        let newer = theirs.record.filter(|_| is_behind);
        if newer.is_some() || is_whole && !is_same(account, ours, other, theirs)? {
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
