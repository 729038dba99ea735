//! Turns a request into a plan: chooses the deletion that it means, and names the parts outside its scope.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_client::Code;
use dolmen_client::history::{Moment, Purge};

use super::deletion::{Deletion, Member, Routine, Subject};
use super::error::{Alternatives, UndoError};
use super::finder::{self, Query};
use super::history::{self, Keys, Past};
use super::plan::Plan;
use super::planted::Bug;
use super::request::{Point, Restore, Source, Target, UndoRequest};
use super::scope::Scope;
use super::warning::Warning;

/// An earlier deletion may be meant if it has this many times the keys of the last one, and ended at most this many
/// milliseconds before it.
const LARGER: usize = 5;
const RECENT: i64 = 600_000;

/// The revision and the keys in scope of a snapshot or repository. The caller reads them, because clients can write the
/// paths in a journal.
pub type Saved = Option<(i64, Keys)>;

/// A plan, and what it is for.
#[derive(Debug)]
pub struct Proposal {
    /// With what the user left open filled in.
    pub request: UndoRequest,
    pub plan: Plan,
    /// The deletion that it undoes.
    pub deletion: Option<Deletion>,
    /// If the user named none: the others that still lack keys in scope, the last one first.
    pub others: Vec<Deletion>,
}

impl Proposal {
    /// Makes the plan as of revision `seen` (0: now).
    pub(super) async fn make(
        past: &impl Past,
        mut restore: Restore,
        mut scope: Scope,
        saved: Saved,
        seen: i64,
        purges: Vec<Purge>,
    ) -> Result<Self, UndoError> {
        let (mut deletion, mut others, mut routine) = (None, Vec::new(), Vec::new());
        if restore.deletion.is_some() || matches!(restore.source, Source::Deletion | Source::Release { .. }) {
            let chosen;
            Choice { chosen, others, routine } = choose(past, &restore, &scope, seen).await?;
            let before = in_scope(&chosen, &scope).map(|member| member.before).min().unwrap_or(chosen.id - 1);
            // With a scope, `--exact` is about all its keys.
            let is_whole_scope = restore.exact && restore.deletion.is_none() && !restore.is_whole_deletion();
            if !is_whole_scope && !Bug::RestoresWholeScope.is_planted() {
                restore.deletion = Some(chosen.id);
                scope = Scope { deletion: Some(chosen.clone()), ..UndoRequest::Restore(restore.clone()).scope() };
                // A namespace or CRD that is still being deleted has objects beyond the deletion's keys.
                let is_over = chosen.members.values().all(|member| member.removed.is_some());
                if let (Some(first), Some(last), true) = (
                    chosen.members.keys().next(),
                    chosen.members.keys().next_back(),
                    is_over && restore.is_whole_deletion(),
                ) {
                    scope.ranges = vec![(first.clone(), history::after(last))];
                }
            }
            (restore.source, deletion) = (Source::History(Point::Revision(before)), Some(chosen));
        }
        let mut plan = if let Source::History(at) = restore.source {
            let at = match at {
                Point::Revision(revision) => history::revision(revision),
                Point::Time(time) => Moment { revision: 0, time },
            };
            Plan::of_past(past, &scope, at, seen, purges).await?
        } else {
            let (at, keys) = saved.ok_or(UndoError::SavedKeysMissing)?;
            Plan::of_keys(past, &scope, at, keys, seen).await?
        };
        let is_idle = plan.steps.is_empty() && plan.not_reverted.is_empty();
        if is_idle && matches!(restore.source, Source::Repository { at: None, .. }) && !restore.exact {
            return Err(UndoError::NeedsMoment);
        }
        let must_exist = match restore.target {
            Target::Namespace(_) | Target::Crd(_) => true,
            // With `--exact`, no keys is a state that one can ask for.
            Target::Key(_) | Target::Prefix(_) => !restore.exact,
            Target::All => false,
        };
        if plan.is_of_nothing && must_exist {
            return Err(UndoError::NoSuchName(Alternatives::find(past, &scope).await?));
        }
        let written: BTreeSet<Bytes> = plan.steps.iter().map(|(key, ..)| key.clone()).collect();
        if let Some(deletion) = &deletion {
            name_outside(&mut plan, &scope, &written, deletion);
            routine
                .iter()
                .filter(|key| !written.contains(*key))
                .for_each(|key| plan.warn(Warning::RoutineLeftOut, key));
            let rewritten = deletion.members.iter().filter(|(key, it)| it.is_rewritten && written.contains(*key));
            rewritten.for_each(|(key, _)| plan.warn(Warning::Rewritten, key));
        } else if restore.target != Target::All && matches!(restore.source, Source::History(_)) {
            let at = plan.at.revision;
            for deletion in find(past, &scope, Some(history::revision(at)), plan.seen).await? {
                if !deletion.is_routine() && in_scope(&deletion, &scope).any(|member| member.first > at) {
                    name_outside(&mut plan, &scope, &written, &deletion);
                }
            }
        }
        Ok(Self { request: UndoRequest::Restore(restore), plan, deletion, others })
    }
}

fn name_outside(plan: &mut Plan, scope: &Scope, written: &BTreeSet<Bytes>, deletion: &Deletion) {
    for (key, member) in deletion.members.iter().filter(|_| !Bug::HidesOutsideScope.is_planted()) {
        if member.is_missing() && !scope.names(key) && !written.contains(key) {
            plan.warn(Warning::OutsideScope(deletion.id), key);
        }
    }
}

fn in_scope<'a>(deletion: &'a Deletion, scope: &'a Scope) -> impl Iterator<Item = &'a Member> {
    deletion.members.iter().filter(|(key, _)| scope.names(key)).map(|(_, member)| member)
}

/// The deletions in the whole store, or only in the scope if the user may not read more.
async fn find(past: &impl Past, scope: &Scope, from: Option<Moment>, seen: i64) -> Result<Vec<Deletion>, UndoError> {
    let has = |ranges| !history::within(&scope.ranges, ranges).is_empty();
    let query = Query {
        from,
        to: (seen != 0).then(|| history::revision(seen)),
        with_marked: has(scope.layout.ranges()),
        with_events: scope.with_volatile && has(scope.layout.ranges_of(&["events"])),
        ..Query::all(&scope.layout)
    };
    match finder::find(past, &query).await {
        Err(UndoError::History(error)) if error.code() == Code::PermissionDenied => {
            finder::find(past, &Query { ranges: scope.ranges.clone(), ..query }).await
        }
        found => found,
    }
}

/// The deletion that a request means, and what else is missing in its scope.
pub(super) struct Choice {
    pub chosen: Deletion,
    /// See [`Proposal::others`].
    others: Vec<Deletion>,
    /// See [`Warning::RoutineLeftOut`].
    routine: Vec<Bytes>,
}

pub(super) async fn choose(past: &impl Past, restore: &Restore, scope: &Scope, seen: i64) -> Result<Choice, UndoError> {
    let mut all = find(past, scope, None, seen).await?;
    all.retain(|deletion| in_scope(deletion, scope).next().is_some());
    let removals = all.iter().filter(|it| it.is_routine() && !restore.is_whole_deletion());
    let missing: Vec<(i64, Bytes)> = removals
        .flat_map(|it| it.members.iter().map(|(key, member)| (it.ended, key, member)))
        .filter(|(_, key, member)| member.is_missing() && scope.names(key))
        .map(|(time, key, _)| (time, key.clone()))
        .collect();
    let choice = |chosen: Deletion, mut others: Vec<Deletion>| {
        others.retain(|it| in_scope(it, scope).any(Member::is_missing));
        let since = missing.into_iter().filter(|(time, _)| chosen.time - time <= finder::PAUSE);
        let routine = since.map(|(_, key)| key).filter(|key| !chosen.members.contains_key(key)).collect();
        Choice { chosen, others, routine }
    };
    if let Some(id) = restore.deletion {
        return Ok(choice(all.into_iter().find(|it| it.has_id(id)).ok_or(UndoError::NoSuchDeletion(id))?, Vec::new()));
    }
    if let Source::Release { namespace, name } = &restore.source {
        return Ok(choice(last_of_release(&all, scope, namespace, name)?, Vec::new()));
    }
    let is_one_key = matches!(restore.target, Target::Key(_));
    if !is_one_key && all.iter().any(|it| !it.is_routine()) {
        all.retain(|it| !it.is_routine());
    } else if !scope.with_volatile && !scope.with_leased {
        all.retain(|it| it.subject == Subject::Routine(Routine::ShortLived));
    }
    all.sort_by_cached_key(|deletion| in_scope(deletion, scope).map(|member| member.before).max());
    let Some(last) = all.pop() else { return Err(UndoError::NoDeletion(Alternatives::find(past, scope).await?)) };
    all.reverse();
    let size = in_scope(&last, scope).filter(|member| !member.is_generated).count().max(1);
    let may_be_meant = |other: &&Deletion| {
        last.time - other.ended <= RECENT
            && in_scope(other, scope).filter(|it| it.is_missing()).count() >= size * LARGER
    };
    match all.iter().find(may_be_meant) {
        Some(larger) => Err(UndoError::Ambiguous(vec![larger.clone(), last])),
        None => Ok(choice(last, all)),
    }
}

fn last_of_release(all: &[Deletion], scope: &Scope, namespace: &str, name: &str) -> Result<Deletion, UndoError> {
    let is_meant = |release: &String| {
        release.split_once('/').is_some_and(|(own, it)| it == name && (namespace.is_empty() || own == namespace))
    };
    let mut by_release = BTreeMap::new();
    for deletion in all.iter().filter(|it| !it.is_routine()) {
        let releases = deletion.members.keys().filter_map(|key| Some(scope.layout.name(key)?.helm_record()?.0));
        by_release.extend(releases.filter(is_meant).map(|release| (release, deletion)));
    }
    let mut found: Vec<Deletion> = by_release.into_values().cloned().collect();
    if found.len() > 1 { Err(UndoError::Ambiguous(found)) } else { found.pop().ok_or(UndoError::NoSuchRelease) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::undo::history::recorded::{Recorded, at_once};

    fn propose(past: &Recorded, restore: Restore) -> Proposal {
        let scope = UndoRequest::Restore(restore.clone()).scope();
        at_once(Proposal::make(past, restore, scope, None, 0, Vec::new()))
    }

    fn last_in_folder(past: &Recorded) -> Proposal {
        propose(past, Restore::new(Target::Prefix("/a/".into()), Source::Deletion))
    }

    fn created_and_removed(keys: &[(i64, &str)]) -> Recorded {
        let mut past = Recorded::default();
        for (second, key) in keys {
            past.write(*second, key, Some(String::new()), 0);
            past.write(*second, key, None, 0);
        }
        past
    }

    #[test]
    fn routine_removals_since_the_deletion_are_named() {
        let past = created_and_removed(&[(1, "/a/1"), (2, "/a/2"), (20, "/a/x"), (30, "/a/3")]);
        assert_eq!(last_in_folder(&past).plan.warnings, [(Warning::RoutineLeftOut, ["/a/3".into()].into())].into());
    }

    #[test]
    fn a_repeated_undo_restores_nothing_and_names_only_what_is_missing() {
        let mut past = created_and_removed(&[(1, "/a/x"), (20, "/a/y"), (40, "/a/z")]);
        for key in ["/a/y", "/a/z"] {
            past.write(50, key, Some(String::new()), 0);
        }
        let Proposal { plan, others, .. } = last_in_folder(&past);
        assert_eq!((plan.steps.len(), others.iter().map(|it| it.id).collect()), (0, vec![2]));
    }

    #[test]
    fn the_remaining_records_of_a_replaced_installation_are_named() {
        let (mut past, key) =
            (Recorded::default(), |at: u8| format!("/registry/secrets/a/sh.helm.release.v1.web.v{at}"));
        for (at, uid) in [(1, Some("old")), (1, None), (1, Some("new")), (2, Some("next"))] {
            past.write(1, &key(at), uid.map(|uid| json!({"metadata": {"uid": uid}}).to_string()), 0);
        }
        for exact in [false, true] {
            let restore = Restore::new(Target::Prefix(Vec::new()), Source::Deletion);
            let mut plan = propose(&past, Restore { deletion: Some(2), exact, ..restore }).plan;
            assert_eq!(plan.warnings.remove(&Warning::NewerRecords), exact.then(|| [key(2).into()].into()));
        }
    }
}
