//! Selects the keys that a request means, from the changes of any source.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::clock::Clock;
use crate::deletion::{Deletion, Members, Subject};
use crate::error::UndoError;
use crate::find::choice::{self, Offers, in_scope};
use crate::find::losses::{self, Cause, Loss, Losses};
use crate::layout::{DEFAULT_PREFIX, Layout, NAMESPACES};
use crate::plan::Plan;
use crate::plan::collector;
use crate::plan::dependents::Dependents;
use crate::planted::Bug;
use crate::request::{Release, Restore, Target};
use crate::rows::Reason;
use crate::scope::Scope;
use crate::source::history::{self, Coverage, HistoryReader};
use crate::warning::Warning;

/// The keys to restore, and the related ones that are left out.
#[derive(Default)]
pub(crate) struct Selection {
    pub scope: Scope,
    /// The revision to restore; single keys may have their own. `None`: no key is selected.
    pub at: Option<i64>,
    /// The deletions to undo.
    pub deletions: Vec<Deletion>,
    /// If the user gave no deletion id: the other deletions whose keys in scope are still missing, newest first.
    pub others: Vec<Deletion>,
    offers: Offers,
    pub lost: Losses,
    dependents: Dependents,
    /// The watch of etcd's revisions began after `at`, or covered only the scope.
    pub may_lack_dependents: bool,
}

impl Selection {
    /// The keys of the request's deletions, or of the last one in its scope. Records that choice in `restore`.
    /// `seen`: the last revision to consider, or 0.
    pub async fn of_deletions(past: &impl HistoryReader, restore: &mut Restore, seen: i64) -> Result<Self, UndoError> {
        let scope = restore.scope();
        let coverage = past.coverage();
        let all = choice::find(past, restore, None, seen).await?;
        let (mut deletions, others) = choice::choose(past, &all, restore, &scope).await?;
        skip_compacted(&mut deletions, coverage.oldest);
        let mut selection = Self {
            at: deletions.iter().flat_map(|it| in_scope(it, &scope)).map(|member| member.before).min(),
            offers: choice::offers(&all, &deletions, &scope, coverage.clock),
            ..Self::default()
        };
        if !restore.exact && (restore.target.is_container() || matches!(restore.target, Target::Prefix(_))) {
            for other in losses::same_run(&all, &deletions, &scope, coverage.clock) {
                selection.add_same_run(other, &scope);
            }
        }
        // Normally only the keys of the chosen deletions are restored. But `--exact` on a prefix or namespace resets
        // all of its keys, unless the user also picked a particular deletion.
        let is_named =
            !restore.deletions.is_empty() || restore.target.is_whole_deletion() || scope.single_keys().count() > 1;
        let mut members = None;
        if let Some(target) = target_if_partial(&deletions, restore, coverage) {
            if target.is_container() && restore.etcd_prefix.is_empty() {
                restore.etcd_prefix = own_prefix(&scope.layout, &deletions[0]);
            }
            restore.target = target;
            restore.deletions.clear();
        } else if (is_named || !restore.exact) && !Bug::RestoresWholeScope.is_planted() {
            *restore = restore.clone().with_deletions(deletions.iter().map(|it| it.id));
            members = Some(choice::members(&deletions));
        }
        let lost_collectors = collector::accounts(&scope.layout, &deletions);
        let scope = Scope { members, lost_collectors, ..restore.scope() };
        selection.dependents = Dependents::of_offers(past, &scope, &deletions, &selection.offers).await?;
        Self { scope, deletions, others, ..selection }.complete(restore, coverage.clock)
    }

    /// The keys of the request's scope at a revision.
    pub async fn of_revision(
        past: &impl HistoryReader,
        restore: &Restore,
        revision: i64,
        seen: i64,
    ) -> Result<Self, UndoError> {
        let mut scope = restore.scope();
        let clock = past.coverage().clock;
        let mut selection = Self { at: Some(revision), ..Self::default() };
        if restore.target != Target::All {
            let all = choice::find(past, restore, Some(history::revision(revision)), seen).await?;
            let is_undone = |it: &&Deletion| {
                let has_later_key = in_scope(it, &scope).any(|member| member.first > revision);
                !it.is_routine() && has_later_key && choice::concerns(it, restore, &scope)
            };
            let undone: Vec<Deletion> = all.iter().filter(is_undone).cloned().collect();
            scope.lost_collectors = collector::accounts(&scope.layout, &undone);
            selection.offers = choice::offers(&all, &undone, &scope, clock);
            selection.dependents = Dependents::of_offers(past, &scope, &undone, &selection.offers).await?;
            // Without times, a revision is the user's guess at where the mistake began, rather than a chosen state.
            if clock != Clock::Wall && !restore.exact {
                selection.lost = losses::since(past, &undone, &scope, revision).await?;
            }
        }
        Self { scope, ..selection }.complete(restore, clock)
    }

    /// Those of the changed keys in `offers` that the user has included.
    pub fn of_edits(restore: &Restore, offers: Offers) -> Result<Self, UndoError> {
        let scope = Scope { members: Some(Members::new()), ..restore.scope() };
        Self { scope, offers, ..Self::default() }.complete(restore, Clock::Wall)
    }

    fn add_same_run(&mut self, deletion: &Deletion, scope: &Scope) {
        for (key, loss) in losses::of_deletion(deletion, scope, Cause::SameRun) {
            let reason = Reason::Nearby { seconds: None, id: deletion.id };
            self.offers.entry(key.clone()).or_insert((reason, deletion.members[&key]));
            self.lost.insert(key, loss);
        }
    }

    /// Applies the user's selectors, and limits what the plan has to read.
    fn complete(mut self, restore: &Restore, clock: Clock) -> Result<Self, UndoError> {
        if self.scope.members.is_none() {
            self.offers.retain(|key, _| !self.scope.names(key));
        }
        self.scope.accept_exclusions(self.offers.keys().chain(self.lost.keys()));
        self.take_included(clock)?;
        if restore.target.is_whole_deletion() || restore.target.is_container() {
            self.scope.undecided = choice::maybe_owned(&self.offers, &self.deletions, &self.scope);
        }
        if let Some(members) = &self.scope.members {
            self.at = self.scope.added.values().map(|member| member.before).chain(self.at).min();
            // Read only the ranges around the selected keys. That is not enough while a namespace or CRD is still being
            // deleted, because the plan must also see the objects that are not deleted yet.
            let is_over = restore.target.is_whole_deletion() && members.values().all(|it| it.removed.is_some());
            if restore.edits.is_some() || is_over {
                self.scope.ranges = history::ranges_by_folder(members.keys());
            }
        }
        self.deletions.iter_mut().chain(&mut self.others).for_each(|it| it.keep_wall_times(clock));
        for (reason, _) in self.offers.values_mut().filter(|_| clock != Clock::Wall) {
            if let Reason::Nearby { seconds, .. } = reason {
                *seconds = None;
            }
        }
        Ok(self)
    }

    /// Moves the offered keys that the user's selectors match into the scope, with what was generated for them, such
    /// as a Deployment's ReplicaSets.
    fn take_included(&mut self, clock: Clock) -> Result<(), UndoError> {
        let Self { scope, offers, .. } = self;
        let mut keys = BTreeSet::new();
        for selector in &scope.include {
            let mut found = offers.iter().filter(|(key, (reason, _))| reason.matches(selector, key)).peekable();
            if found.peek().is_some() {
                scope.matched.push(selector.clone());
            } else if clock == Clock::Wall {
                // Without a history, the selector may still match a Job that the plan would leave out.
                return Err(UndoError::NoSuchRow(selector.clone()));
            }
            keys.extend(found.map(|(key, _)| key.clone()));
        }
        offers.retain(|key, (reason, member)| {
            let owners = scope.layout.name(key).and_then(|name| name.named_after()).unwrap_or_default();
            let follows =
                member.is_generated && *reason != Reason::Routine && owners.iter().any(|it| keys.contains(it));
            scope.added.extend((follows || keys.contains(key)).then(|| (key.clone(), *member)));
            !scope.added.contains_key(key)
        });
        Ok(())
    }

    /// The earliest revision from which a key is offered; 0 if none is.
    pub fn first_offer(&self) -> i64 {
        self.offers.values().map(|(_, member)| member.before).min().unwrap_or(0)
    }

    /// The related keys that are not restored unless the user includes them.
    pub fn left_out(&self) -> BTreeMap<Bytes, Reason> {
        let mut left_out = BTreeMap::new();
        for (key, (reason, member)) in self.offers.iter().filter(|_| !Bug::HidesOutsideScope.is_planted()) {
            let is_replaceable =
                member.is_generated && self.scope.layout.name(key).is_none_or(|it| it.may_be_routine());
            let is_lost = !member.is_back || member.is_replaced && !member.is_generated;
            if is_lost && !is_replaceable {
                left_out.insert(key.clone(), reason.clone());
            }
        }
        left_out
    }

    /// Adds to a plan the related keys, and the warnings that depend on how its keys were selected.
    pub fn complete_plan(&self, plan: &mut Plan) {
        let scope = &self.scope;
        let kept = plan.warnings.get(&Warning::NamespaceNotEmpty).into_iter().flatten();
        plan.not_reverted.extend(kept.filter(|key| scope.added.contains_key(*key)).cloned());
        let written: BTreeSet<Bytes> = plan.steps.iter().map(|(key, ..)| key.clone()).collect();
        for (key, reason) in self.left_out().into_iter().filter(|(key, _)| !written.contains(key)) {
            plan.left_out.entry(key).or_insert(reason);
        }
        for key in written.iter().filter(|key| scope.member(key).is_some_and(|it| it.is_rewritten)) {
            plan.warn(Warning::Rewritten, key);
        }
        for key in [Warning::Replaced, Warning::ClaimReplaced].iter().filter_map(|it| plan.warnings.get(it)).flatten() {
            let id = self.deletions.iter().find(|it| it.members.contains_key(key)).map(|it| it.id);
            plan.taken_after.extend(id.or_else(|| Some(scope.added.get(key)?.first)).map(|id| (key.clone(), id)));
        }
        let mut lost = self.lost.clone();
        for (key, (reason, _)) in self.offers.iter().filter(|(_, (_, member))| member.is_missing()) {
            let (Reason::OutsideScope(id) | Reason::Nearby { id, .. }) = reason else { continue };
            // The objects of a CRD that went in another deletion were not lost with it.
            let cause = plan.why_needed(key).filter(|it| *it != Cause::OfCrd || *reason == Reason::OutsideScope(*id));
            lost.extend(cause.map(|cause| (key.clone(), Loss { cause, deletion: Some(*id) })));
        }
        self.dependents.add_losses(plan, scope, lost);
    }
}

/// Restores objects whose deletion began before the oldest revision from that revision, where they are still marked.
/// Not so with a namespace, CRD or release, which had lost an unknown part of its objects by then.
fn skip_compacted(deletions: &mut [Deletion], oldest: i64) {
    let simple = deletions.iter_mut().filter(|it| !matches!(it.subject, Subject::Container(_) | Subject::Release(_)));
    simple.flat_map(|it| it.members.values_mut()).for_each(|member| member.before = member.before.max(oldest));
}

/// If the source does not show all keys of a deletion, the target that has them all. That is so if the deletion began
/// before the searched revisions, or is an uninstall on etcd that has not ended.
fn target_if_partial(deletions: &[Deletion], restore: &Restore, coverage: Coverage) -> Option<Target> {
    let layout = restore.layout();
    let whole = |deletion: &Deletion| match &deletion.subject {
        Subject::Container(key) if deletion.id <= coverage.searched_after => {
            let name = layout.name(key)?;
            let own = Bytes::copy_from_slice(name.name);
            Some(if name.resource == NAMESPACES { Target::Namespaces(vec![own]) } else { Target::Crd(own) })
        }
        Subject::Release(release) if coverage.clock != Clock::Wall => {
            let mut terminating = deletion.members.iter().filter(|(_, member)| member.removed.is_none());
            let has_record = terminating.any(|(key, _)| layout.name(key).is_some_and(|it| it.helm_record().is_some()));
            let (namespace, name) = release.split_once('/')?;
            let release = Release { namespace: namespace.to_owned(), name: name.to_owned() };
            (has_record || deletion.id <= coverage.searched_after).then_some(Target::Release(release))
        }
        _ => None,
    };
    let target = deletions.iter().find_map(whole)?;
    if restore.target.is_whole_deletion() {
        (deletions.len() == 1).then_some(target)
    } else {
        Some(restore.target.clone())
    }
}

/// The `--etcd-prefix` of a deletion's objects; empty for the default.
fn own_prefix(layout: &Layout, deletion: &Deletion) -> String {
    let root = deletion.members.keys().find_map(|key| layout.name(key)).map(|name| name.root).unwrap_or_default();
    let prefix = String::from_utf8_lossy(root).trim_end_matches('/').to_owned();
    if prefix == DEFAULT_PREFIX { String::new() } else { prefix }
}
