//! Tries the evidence in order, until a result is exact.

use crate::base::Base;
use crate::log::Log;
use crate::replay::{self, Outcome};
use crate::report::{Loss, Program};
use crate::stored::{Evidence, Later, StoredState};
use crate::{Error, Options};

/// The best result. `founding` is what [`founding`] has made of the same evidence.
pub(crate) fn best<'a>(
    evidence: &'a Evidence,
    founding: &'a StoredState,
    options: &Options<'_>,
) -> Result<Outcome<'a>, Error> {
    let records = &evidence.records;
    let newest = &evidence.states[0];
    let is_from_founding = evidence.log.is_from_founding();
    let mut bases: Vec<(&StoredState, Option<i64>)> = Vec::new();
    for state in &evidence.states {
        bases.push((state, state.revision));
        bases.push((state, Base::revision_before_damage(records, state)));
    }
    // The log has checksums, and etcd's pages have none.
    let is_preferred = evidence.program == Program::Etcd && is_short(&evidence.log);
    bases.insert(if is_preferred { 0 } else { bases.len() }, (founding, is_from_founding.then_some(1)));
    for (state, revision) in bases {
        let base = revision.map(|revision| Base::new(records, state, revision));
        let Some(base) = base.filter(|base| base.losses.is_empty()) else { continue };
        if let Some(outcome) = replay::run(evidence, base, options)?.filter(is_exact) {
            return Ok(outcome);
        }
    }

    let last_index = evidence.log.entries.last().map_or(0, |last| last.index);
    let has_all_entries = last_index == evidence.log.entries.len() as u64 && last_index >= newest.position.index.get();
    let last = newest.records.last().map_or(1, |id| records[*id].main).max(newest.compact.unwrap_or(0));
    let bases = [
        (founding, (is_from_founding && has_all_entries).then_some(1)),
        (newest, Base::revision_before_damage(records, newest)),
        (newest, newest.revision),
        // No stored record is left that could contradict this one.
        (newest, Some(last.max(newest.revision.unwrap_or(0)))),
    ];
    for (state, revision) in bases {
        let Some(revision) = revision else { continue };
        if let Some(outcome) = replay::run(evidence, Base::new(records, state, revision), options)? {
            return Ok(outcome);
        }
    }
    unreachable!("a base with all records needs no anchor, and is never contradicted")
}

/// Whether replaying all of it takes only seconds, and little memory.
fn is_short(log: &Log) -> bool {
    const ENTRIES: usize = 200_000;
    const BYTES: u64 = 320 << 20;
    log.entries.len() <= ENTRIES && log.entries.iter().map(|entry| u64::from(entry.place.len)).sum::<u64>() <= BYTES
}

/// An empty cluster before the first entry. The replay must make every record that was found.
pub(crate) fn founding(evidence: &Evidence) -> StoredState {
    let newest = &evidence.states[0];
    let has_nothing = newest.records.is_empty() && newest.revision.is_none();
    StoredState {
        records: newest.records.clone(),
        revision: Some(1),
        is_verified: true,
        later: if has_nothing { Later::No } else { newest.later },
        later_index: newest.later_index,
        // Somebody may have put a database into a new member's directory.
        losses: has_nothing.then_some(Loss::Unverified).into_iter().collect(),
        ..StoredState::default()
    }
}

/// Whether no other base can give a better result.
fn is_exact(outcome: &Outcome<'_>) -> bool {
    let is_uncommitted = outcome.losses.iter().any(|loss| matches!(loss, Loss::Uncommitted(_)));
    let has_doubts = outcome.doubts_users || !outcome.doubts.marks.is_empty();
    outcome.losses.iter().all(|loss| matches!(loss, Loss::Uncommitted(_))) && (is_uncommitted || !has_doubts)
}
