//! Makes an [`Account`] of each source, takes the best one, and compares it with the others.

use std::ptr;

use crate::account::Account;
use crate::base::Base;
use crate::log::Log;
use crate::report::{Checks, Loss, Program};
use crate::stored::{Evidence, Later, StoredState};
use crate::{Error, Options, audit, disputes, objects, replay};

/// The result, and what it was checked against. `founding` is what [`founding`] has made of the same evidence.
pub(crate) fn reconcile<'a>(
    evidence: &'a Evidence,
    founding: Option<&'a StoredState>,
    options: &Options<'_>,
) -> Result<(Account<'a>, Checks), Error> {
    let mut others = all(evidence, founding, options)?;
    let mut result = others.remove(best(&others));
    let state = result.outcome.base.state;
    let checks = Checks {
        has_checksums: state.is_verified || evidence.matches_checksum,
        has_second_tree: others.iter().any(|other| other.is_whole() && !ptr::eq(other.outcome.base.state, state)),
        logged_values: result.logged.len() as u64,
    };
    if !(state.is_verified && result.is_whole()) {
        disputes::mark(evidence, &mut result, &others)?;
    }
    // A snapshot's hash does not cover what has happened to a page before it was saved.
    if !state.is_verified {
        objects::check(&evidence.records, &mut result)?;
    }
    Ok((result, checks))
}

/// There is at least one account, and only one if it is whole and checksums cover it.
fn all<'a>(
    evidence: &'a Evidence,
    founding: Option<&'a StoredState>,
    options: &Options<'_>,
) -> Result<Vec<Account<'a>>, Error> {
    let is_worth_its_time = evidence.program == Program::Etcd && is_short(&evidence.log);
    let (at_once, if_needed) = if is_worth_its_time { (founding, None) } else { (None, founding) };
    let mut accounts = Vec::new();
    for state in at_once.into_iter().chain(&evidence.states).chain(if_needed) {
        if if_needed.is_some_and(|founding| ptr::eq(founding, state)) && is_settled(&accounts)? {
            break;
        }
        for account in of_source(evidence, state, options)? {
            if state.is_verified && account.is_whole() {
                return Ok(vec![account]);
            }
            accounts.push(account);
        }
    }
    Ok(accounts)
}

/// Whether the best account is whole, and no other disputes it.
fn is_settled(accounts: &[Account<'_>]) -> Result<bool, Error> {
    let best = &accounts[best(accounts)];
    for other in accounts.iter().filter(|other| !ptr::eq(*other, best)) {
        if !disputes::between(best, other)?.is_empty() || !disputes::about_tables(best, other)?.is_empty() {
            return Ok(false);
        }
    }
    Ok(best.is_whole())
}

/// Whether replaying all of it takes only seconds, and little memory.
fn is_short(log: &Log) -> bool {
    const ENTRIES: usize = 200_000;
    const BYTES: u64 = 320 << 20;
    log.entries.len() <= ENTRIES && log.entries.iter().map(|entry| u64::from(entry.place.len)).sum::<u64>() <= BYTES
}

/// The accounts of a source before its damage and at its end. Only the founding can have none.
fn of_source<'a>(
    evidence: &'a Evidence,
    state: &'a StoredState,
    options: &Options<'_>,
) -> Result<Vec<Account<'a>>, Error> {
    let records = &evidence.records;
    let at = |revision: i64| -> Result<Option<Account<'a>>, Error> {
        let Some(outcome) = replay::run(evidence, Base::new(records, state, revision), options)? else {
            return Ok(None);
        };
        let mut account = Account::new(records, outcome);
        if !(state.is_verified && account.is_whole()) {
            audit::run(evidence, &mut account, options.progress)?;
            disputes::mark_superseded(evidence, &mut account)?;
        }
        Ok(Some(account))
    };
    let at_end = state.revision.map(&at).transpose()?.flatten();
    if let Some(unbounded) = &state.unbounded
        && at_end.as_ref().is_none_or(|account| account.outcome.ends_early)
    {
        return of_source(evidence, unbounded, options);
    }
    if !evidence.states.iter().any(|stored| ptr::eq(stored, state)) && state.is_founding() {
        return Ok(at_end.into_iter().collect());
    }
    let before_damage = Base::revision_before_damage(records, state).map(&at).transpose()?.flatten();
    let mut accounts: Vec<Account<'a>> = before_damage.into_iter().chain(at_end).collect();
    if accounts.is_empty() {
        // No stored record is left that could contradict this one.
        let last = state.records.last().map_or(1, |id| records[*id].main);
        accounts.extend(at(last.max(state.compact.max(state.revision).unwrap_or(0)))?);
    }
    Ok(accounts)
}

/// The position of the first account with the most keys beyond doubt.
fn best(accounts: &[Account<'_>]) -> usize {
    let rank = |at: &usize| {
        let (account, outcome) = (&accounts[*at], &accounts[*at].outcome);
        let certain = account.existing().filter(|version| !account.is_doubted(*version)).count();
        (certain, outcome.position.index, account.is_whole(), outcome.base.losses.is_empty(), !outcome.doubts_users)
    };
    (0..accounts.len())
        .rev()
        .max_by_key(rank)
        .expect("a base with all records needs no anchor, and is never contradicted")
}

/// An empty cluster before the first entry, if the log leads from there. The replay must make every record that was
/// found.
pub(crate) fn founding(evidence: &Evidence) -> Option<StoredState> {
    let (newest, log) = (&evidence.states[0], &evidence.log);
    let has_nothing = newest.records.is_empty() && newest.revision.is_none();
    let last_index = log.entries.last().map_or(0, |last| last.index);
    let has_all_entries = last_index == log.entries.len() as u64 && last_index >= newest.position.index.get();
    (log.is_from_founding() && has_all_entries).then(|| StoredState {
        records: newest.records.clone(),
        revision: Some(1),
        is_verified: true,
        later: if has_nothing { Later::No } else { newest.later },
        later_index: newest.later_index,
        // Somebody may have put a database into a new member's directory.
        losses: has_nothing.then_some(Loss::Unverified).into_iter().collect(),
        ..StoredState::default()
    })
}
