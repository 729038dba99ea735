//! Describes the result of an undo run: what it did, what it could not do, and the next steps.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_cli::humanize::count;
use dolmen_cli::json::{self, Object};
use dolmen_cli::shell::Suggestion;
use dolmen_cli::{escape, words};

use super::command::{continue_command, repeat_command, sole_key, undo_command};
use super::losses;
use super::warnings::{exactly, explain, manifest_command};
use crate::apply::driver::Finished;
use crate::apply::journal::Applied;
use crate::apply::verify::Reversed;
use crate::error::Obstacle;
use crate::layout::NODES;
use crate::plan::{Plan, Step};
use crate::request::UndoRequest;
use crate::rows::Reason;
use crate::warning::Warning;

/// Whether this command has printed the plan, and so its warnings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlanText {
    Shown,
    NotShown,
}

/// Describes a finished undo run.
pub struct Report(pub Finished);

impl Report {
    /// Whether every key is either restored or deliberately left out.
    pub fn is_complete(&self) -> bool {
        self.0.not_back().is_empty()
    }

    /// The lines for stderr: remarks first, then the keys that were not restored, with advice.
    pub fn notes(&self, plan: PlanText) -> Vec<String> {
        let mut notes = Notes::default();
        if plan == PlanText::NotShown && self.0.plan.has_unrecognized_objects() {
            notes.add(format!("warning: {}", explain(&self.0.request, &self.0.plan, &Warning::Unchecked)));
        }
        let not_back = self.0.not_back();
        self.remark(&not_back, &mut notes);
        notes.lines.extend(losses::created_again(&self.0.request, &self.0.plan));
        name_replacements(&self.0.request, &self.0.plan, &not_back, &mut notes);
        self.explain_writes(&not_back, &mut notes);
        self.explain_reversed(&not_back, &mut notes);
        explain_not_reverted(&self.0.request, &self.0.plan, &mut notes);
        explain_unusable(&self.0.request, &self.0.plan, &self.0.reversed.deleted, &mut notes);
        explain_losses(&self.0.request, &self.0.plan, &mut notes);
        notes.lines
    }

    /// Only the remarks, for a run whose remaining keys a second run will restore.
    pub fn remarks(&self) -> Vec<String> {
        let mut notes = Notes::default();
        self.remark(&self.0.not_back(), &mut notes);
        notes.lines
    }

    /// The numbers of restored and of deleted keys, without those whose change was reversed afterwards.
    fn counts(&self) -> (usize, usize) {
        let is_put = |key: &&Bytes| self.0.applied.written.get(*key).is_some_and(|revision| *revision != 0);
        let puts = self.0.applied.written.keys().filter(is_put).count();
        let deletes = (self.0.run.done as usize).saturating_sub(puts);
        (
            puts - self.0.reversed.deleted.iter().filter(is_put).count(),
            deletes.saturating_sub(self.0.reversed.created.len()),
        )
    }

    /// The result as one line of JSON.
    pub fn json(&self) -> String {
        let (Applied { replaced, changed, refused, .. }, (restored, deleted)) = (&self.0.applied, self.counts());
        Object::new()
            .int("id", self.0.run.id)
            .uint("done", self.0.run.done)
            .uint("restored", restored as u64)
            .uint("deleted", deleted as u64)
            .list("changed_meanwhile", changed.iter().map(|key| json::bytes(key)))
            .list("refused", refused.iter().map(|(key, _)| json::bytes(key)))
            .list("replaced", replaced.iter().map(|key| json::bytes(key)))
            .list("overwritten", self.0.applied.overwritten.iter().map(|key| json::bytes(key)))
            .list("deleted_again", self.0.reversed.deleted.iter().map(|key| json::bytes(key)))
            .list("created_again", self.0.reversed.created.iter().map(|key| json::bytes(key)))
            .list("not_back", self.0.not_back().into_iter().map(|key| json::bytes(key)))
            .list("not_reverted", self.0.plan.not_reverted.iter().map(|key| json::bytes(key)))
            .end()
    }

    /// The result as text.
    pub fn text(&self) -> String {
        if self.0.plan.is_without_history && matches!(self.0.request, UndoRequest::Revert(_)) {
            return self.outcome();
        }
        // Without a history, only created keys are recorded.
        if self.0.plan.is_without_history && self.0.plan.steps.iter().any(|(_, revision, _)| *revision != 0) {
            return format!(
                "{} Until etcd compacts, the overwritten values are at rev:{}.",
                self.outcome(),
                self.0.run.id
            );
        }
        let revert = Suggestion::here(&format!("dolmen undo --revert {}", self.0.run.id));
        format!("{} `{revert}` reverts this run.", self.outcome())
    }

    /// What was done, in a sentence or two.
    pub fn outcome(&self) -> String {
        let done = match self.counts() {
            (0, 0) => "No key is restored".to_owned(),
            (restored, 0) => format!("Restored {}", count(restored, "key")),
            (0, deleted) => format!("Deleted {}", count(deleted, "key")),
            (restored, deleted) => format!("Restored {} and deleted {deleted}", count(restored, "key")),
        };
        let exceptions = match self.0.not_back().len() {
            0 => String::new(),
            keys => format!(" Incomplete: see the {} below.", count(keys, "key")),
        };
        format!("{done}.{exceptions}")
    }

    /// Adds notes on keys that need the user's attention, but do not make the run incomplete.
    fn remark(&self, not_back: &BTreeSet<&Bytes>, notes: &mut Notes) {
        let Finished { request, plan, applied: Applied { replaced, changed, .. }, reversed, .. } = &self.0;
        notes.list("restored in place of a new one that its controller had just created", replaced);
        if !replaced.is_empty() {
            notes.add("hint: restart pods that may have started with the objects that undo has now replaced");
        }
        notes.list(
            "restored although it was changed after the plan was made; `history` shows how",
            &self.0.applied.overwritten,
        );
        let is_cron_job = |key: &&Bytes| plan.layout.name(key).is_some_and(|name| name.resource == "cronjobs");
        let offered = plan.left_out.iter().filter(|(_, reason)| **reason == Reason::MayHaveRun).map(|(key, _)| key);
        let (undo, manifest) =
            (undo_command(request, plan.at.revision, b"KEY", false), manifest_command(request, plan));
        notes.list_with_hint(
            "left out, because it may repeat its last run at once",
            offered.filter(is_cron_job).collect(),
            &format!("`{manifest}` prints one for `kubectl create`, which waits for its next scheduled time; `{undo}` restores the old one"),
        );
        let released = plan.warnings.iter().filter(|(warning, _)| matches!(warning, Warning::VolumeGone(_)));
        notes.list_with_hint(
            "bound to a volume that was due for deletion",
            released.flat_map(|(_, keys)| keys).filter(|key| !not_back.contains(key)).collect(),
            "the volume's provisioner may have begun to delete the disk: check the data",
        );
        let is_named = |key: &Bytes| plan.warnings.get(&Warning::Replaced).is_some_and(|keys| keys.contains(key));
        let routine = changed.iter().chain(&reversed.routine).filter(|key| !not_back.contains(key) && !is_named(key));
        notes.list("replaced or cleaned up by Kubernetes itself", routine);
        for (warning, keys) in plan.expected_deletions() {
            let left = keys.iter().filter(|key| !not_back.contains(key) && !reversed.routine.contains(*key));
            notes.list_with_hint("may be deleted again", left.collect(), &explain(request, plan, warning));
        }
    }

    fn explain_writes(&self, not_back: &BTreeSet<&Bytes>, notes: &mut Notes) {
        let Applied { changed, refused, .. } = &self.0.applied;
        let changed: BTreeSet<&Bytes> = changed.iter().filter(|key| not_back.contains(key)).collect();
        for (key, _, step) in self.0.plan.steps.iter().filter(|(key, ..)| changed.contains(key)) {
            let what = if *step == Step::Delete { "deleted" } else { "restored" };
            let why = if self.0.applied.withheld.contains(key) {
                "a key that may be its owner or claim was skipped or deleted"
            } else {
                "another client wrote it first"
            };
            notes.add(format!("not {what}, because {why}: {}", escape::name(key)));
        }
        // A new object may be Kubernetes' own, which must stay. A new plan tells that, unless it overwrites everything.
        let keeps_new = !self.0.request.scope().exact;
        let (to_plan, to_overwrite): (Vec<&Bytes>, Vec<&Bytes>) = changed.into_iter().partition(|key| {
            self.0.applied.withheld.contains(*key) || keeps_new && self.0.plan.layout.name(key).is_some()
        });
        if !to_overwrite.is_empty() {
            let key = sole_key(to_overwrite);
            let undo = undo_command(&self.0.request, self.0.plan.at.revision, key, !self.0.plan.is_without_history);
            notes.add(match self.0.request {
                _ if !self.0.plan.is_without_history => format!("hint: `{undo}` discards the other client's write"),
                UndoRequest::Restore(_) => format!("hint: keep the new value, or remove it and run `{undo}`"),
                UndoRequest::Revert(_) => "hint: check the new value, and delete it if nobody needs it".to_owned(),
            });
        }
        if !to_plan.is_empty() {
            notes.add(format!(
                "hint: `{}` makes a new plan for the remaining keys",
                repeat_command(&self.0.request, self.0.plan.at.revision)
            ));
        }
        for (key, error) in refused {
            notes.add(format!("not restored: {} ({error})", escape::name(key)));
        }
        if !refused.is_empty() {
            let resume = continue_command(self.0.run.id);
            notes.add(format!("hint: raise --max-request-bytes on the members, then run `{resume}`"));
        }
    }

    fn explain_reversed(&self, not_back: &BTreeSet<&Bytes>, notes: &mut Notes) {
        let Finished { request, plan, reversed: Reversed { deleted, created, .. }, .. } = &self.0;
        let mut unexpected: Vec<&Bytes> = deleted.iter().filter(|key| not_back.contains(key)).collect();
        for (warning, keys) in plan.expected_deletions() {
            let gone = unexpected.extract_if(.., |key| keys.contains(*key)).collect();
            notes.list_with_hint("deleted again", gone, &explain(request, plan, warning));
        }
        notes.list("deleted again", unexpected.iter().copied());
        if !unexpected.is_empty() {
            notes.add(format!(
                "hint: run `{}`; its plan names any owner that is missing. If the objects are \
                 deleted again although their owners exist, restart kube-controller-manager first",
                repeat_command(request, plan.at.revision)
            ));
        }
        notes.list("deleted, but created again", created);
        if !created.is_empty() {
            notes.add("hint: a controller creates these objects: delete or change their owners with kubectl");
        }
    }
}

/// The lines for stderr about a plan that has no steps.
pub fn notes_without_steps(request: &UndoRequest, plan: &Plan) -> Vec<String> {
    let mut notes = Notes::default();
    notes.lines.extend(losses::created_again(request, plan));
    name_replacements(request, plan, &plan.not_back(), &mut notes);
    explain_not_reverted(request, plan, &mut notes);
    explain_unusable(request, plan, &[], &mut notes);
    explain_losses(request, plan, &mut notes);
    notes.lines
}

/// Advice for an undo run that cannot be reverted as a whole.
pub fn instead_of_revert(id: i64, obstacle: &Obstacle) -> String {
    let named = |keys: &[Bytes]| -> String {
        match keys {
            [first, _, ..] => format!("{} and {}", escape::name(first), count(keys.len() - 1, "other key")),
            keys => keys.iter().map(escape::name).collect(),
        }
    };
    match obstacle {
        Obstacle::Containers(containers) => {
            let delete = |(kind, name): &(&str, Bytes)| {
                let command = Suggestion::elsewhere(&format!("kubectl delete {kind}"));
                format!("`{}`", command.arg(&words::from_bytes(name.to_vec())))
            };
            let commands: Vec<String> = containers.iter().map(delete).collect();
            format!("nothing was changed; to delete it again with all its objects, run {}", commands.join(" and "))
        }
        Obstacle::HiddenChanges(keys) | Obstacle::KeptObjects(keys) => {
            format!("nothing was changed; use kubectl, or on Dolmen, {}. Kept: {}", revert_by_key(id), named(keys))
        }
        Obstacle::Owners(keys) => format!(
            "nothing was changed; use kubectl to delete the owners together with all that they own, or with \
             --cascade=orphan to keep that, and revert again. Owners: {}",
            named(keys)
        ),
    }
}

/// How to revert single keys of an undo run.
pub fn revert_by_key(id: i64) -> String {
    format!(
        "`{}` reverts a key together with its later changes, and also takes --prefix, or --namespace instead of KEY",
        undo_command(&UndoRequest::Revert(id), id, b"KEY", true)
    )
}

/// Names the new objects that count as back, but may lack something. A kubelet does not know what others had added to its
/// Node, and the token in a pod holds only for the uid of its ServiceAccount.
fn name_replacements(request: &UndoRequest, plan: &Plan, not_back: &BTreeSet<&Bytes>, notes: &mut Notes) {
    let of = |resource: &str| {
        let replaced = plan.warnings.get(&Warning::Replaced).into_iter().flatten();
        let is_wanted = |key: &&Bytes| plan.layout.name(key).is_some_and(|name| name.resource == resource);
        Vec::from_iter(replaced.filter(is_wanted).filter(|key| !not_back.contains(key)))
    };
    notes
        .list("created again with another uid, so restart any pod that has the old one's token", of("serviceaccounts"));
    let exactly = exactly(request, plan, &Vec::from_iter(of(NODES).into_iter().cloned()));
    notes.list_with_hint(
        "registered again and kept, perhaps without its labels and taints",
        of(NODES),
        &format!("if they lack something, {exactly} puts the old Nodes in their place"),
    );
}

fn explain_not_reverted(request: &UndoRequest, plan: &Plan, notes: &mut Notes) {
    if plan.not_reverted.is_empty() {
        return;
    }
    let mut others = plan.not_reverted.clone();
    let is_revert = matches!(request, UndoRequest::Revert(_));
    let changed: Vec<&Bytes> = plan.changed.iter().filter(|key| is_revert && others.remove(*key)).collect();
    notes.list("not reverted, because it has changed since the run", changed.iter().copied());
    if !changed.is_empty() && !plan.is_without_history {
        let undo = undo_command(request, plan.at.revision, sole_key(changed.iter().copied()), true);
        let more = if changed.len() > 1 { "; it also takes --prefix, or --namespace instead of KEY" } else { "" };
        notes.add(format!("hint: `{undo}` reverts a key together with its later changes{more}"));
    }
    // These warnings may apply to a skipped key, but are never the reason for skipping it.
    let is_remark =
        |warning: &Warning| matches!(warning, Warning::MayRunAgain | Warning::ReleaseHidden | Warning::StillDeleting);
    for (warning, keys) in plan.warnings.iter().filter(|(warning, _)| !is_remark(warning)) {
        let kept = keys.iter().filter(|key| others.remove(*key)).collect();
        notes.list_with_hint(
            if request.scope().exact { "not reverted" } else { "not restored" },
            kept,
            &explain(request, plan, warning),
        );
    }
    notes.list_with_hint(
        "not reverted, because its earlier value is purged or marked for deletion",
        others.iter().collect(),
        "an older snapshot or backup may have it: give that with --from. -w yaml prints an object marked \
         for deletion, for kubectl",
    );
}

/// `deleted`: the sorted keys that have been listed as deleted again.
fn explain_unusable(request: &UndoRequest, plan: &Plan, deleted: &[Bytes], notes: &mut Notes) {
    let mut by_cause = BTreeMap::<_, Vec<_>>::new();
    for (key, warning) in plan.unusable.iter().filter(|(key, _)| deleted.binary_search(key).is_err()) {
        by_cause.entry(warning).or_default().push(key);
    }
    for (warning, keys) in by_cause {
        let what = match warning {
            Warning::CollectorOutdated => "was deleted, so the restored objects may not stay",
            _ => "restored, but not usable",
        };
        notes.list_with_hint(what, keys, &explain(request, plan, warning));
    }
}

fn explain_losses(request: &UndoRequest, plan: &Plan, notes: &mut Notes) {
    if let UndoRequest::Restore(restore) = request {
        notes.lines.extend(losses::lines(restore, plan.at.revision, &plan.lost));
    }
}

#[derive(Default)]
struct Notes {
    lines: Vec<String>,
}

impl Notes {
    fn add(&mut self, line: impl Into<String>) {
        self.lines.push(line.into());
    }

    /// A hint for several lists is given once, after the last.
    fn list_with_hint(&mut self, what: &str, keys: Vec<&Bytes>, hint: &str) {
        if !keys.is_empty() {
            self.list(what, keys);
            let hint = format!("hint: {hint}");
            self.lines.retain(|line| *line != hint);
            self.add(hint);
        }
    }

    fn list<'a>(&mut self, what: &str, keys: impl IntoIterator<Item = &'a Bytes>) {
        keys.into_iter().for_each(|key| self.add(format!("{what}: {}", escape::name(key))));
    }
}
