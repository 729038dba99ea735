//! Prints what a run has done, what is not as the user asked, and what to do about that.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_admin::undo::journal::{Applied, Run};
use dolmen_admin::undo::plan::{Plan, Step};
use dolmen_admin::undo::request::UndoRequest;
use dolmen_admin::undo::verify::Reversed;
use dolmen_cli::json::{self, Object};
use dolmen_cli::shell::Suggestion;
use dolmen_cli::{Failure, escape, note};

use super::continue_command;
use super::plan::{count, explain, undo_command};
use crate::output::{Format, write_stdout};

/// The exit code if some keys are not as the user asked.
const INCOMPLETE: u8 = 3;

/// A run that has made its last step.
pub struct Report<'a> {
    pub request: &'a UndoRequest,
    pub plan: &'a Plan,
    pub run: Run,
    /// By this process and before it, as in [`Applied::written`].
    pub written: BTreeMap<Bytes, i64>,
    pub applied: Applied,
    pub reversed: Reversed,
}

impl Report<'_> {
    /// Prints the result on stdout, and the exceptions on stderr.
    pub fn print(&self, format: Format) -> Result<(), Failure> {
        write_stdout((if format == Format::Json { self.json() } else { self.text() } + "\n").as_bytes())?;
        self.explain_writes();
        self.explain_reversed();
        not_reverted(self.request, self.plan)?;
        if self.exceptions() == 0 { Ok(()) } else { Err(Failure::silent(INCOMPLETE)) }
    }

    /// The numbers of keys that were restored and deleted, and have stayed so.
    fn counts(&self) -> (usize, usize) {
        let is_put = |key: &&Bytes| self.written.get(*key).is_some_and(|revision| *revision != 0);
        let puts = self.written.keys().filter(is_put).count();
        let deletes = (self.run.done as usize).saturating_sub(puts);
        (
            puts - self.reversed.deleted.iter().filter(is_put).count(),
            deletes.saturating_sub(self.reversed.created.len()),
        )
    }

    fn exceptions(&self) -> usize {
        let (Applied { changed, refused, .. }, Reversed { deleted, created }) = (&self.applied, &self.reversed);
        changed.len() + refused.len() + deleted.len() + created.len() + self.plan.not_reverted.len()
    }

    fn json(&self) -> String {
        let (Applied { replaced, changed, refused, .. }, (restored, deleted)) = (&self.applied, self.counts());
        Object::new()
            .int("id", self.run.id)
            .uint("done", self.run.done)
            .uint("restored", restored as u64)
            .uint("deleted", deleted as u64)
            .list("changed_meanwhile", changed.iter().map(|key| json::bytes(key)))
            .list("refused", refused.iter().map(|(key, _)| json::bytes(key)))
            .list("replaced", replaced.iter().map(|key| json::bytes(key)))
            .list("overwritten", self.applied.overwritten.iter().map(|key| json::bytes(key)))
            .list("deleted_again", self.reversed.deleted.iter().map(|key| json::bytes(key)))
            .list("created_again", self.reversed.created.iter().map(|key| json::bytes(key)))
            .list("not_reverted", self.plan.not_reverted.iter().map(|key| json::bytes(key)))
            .end()
    }

    fn text(&self) -> String {
        let done = match self.counts() {
            (0, 0) => "No key is restored".to_owned(),
            (restored, 0) => format!("Restored {}", count(restored, "key")),
            (0, deleted) => format!("Deleted {}", count(deleted, "key")),
            (restored, deleted) => format!("Restored {} and deleted {deleted}", count(restored, "key")),
        };
        let exceptions = match self.exceptions() {
            0 => String::new(),
            keys => format!(" Incomplete: see the {} below.", count(keys, "key")),
        };
        let revert = Suggestion::here(&format!("etcdctl undo --revert {}", self.run.id));
        format!("{done}.{exceptions} `{revert}` reverts this run.")
    }

    fn explain_writes(&self) {
        let Applied { replaced, changed, refused, .. } = &self.applied;
        let changed: BTreeSet<&Bytes> = changed.iter().collect();
        list("restored in place of a new one that its controller had just created", replaced);
        if !replaced.is_empty() {
            note("hint: restart pods that may have started with the new ones");
        }
        list(
            "restored although it was changed after the plan was made; `history` shows how",
            &self.applied.overwritten,
        );
        for (key, _, step) in self.plan.steps.iter().filter(|(key, ..)| changed.contains(key)) {
            let what = if *step == Step::Delete { "deleted" } else { "restored" };
            note(format!("not {what}, because another client wrote it first: {}", escape::name(key)));
        }
        for (key, error) in refused {
            note(format!("not restored: {} ({error})", escape::name(key)));
        }
        if !refused.is_empty() {
            let resume = continue_command(self.run.id);
            note(format!("hint: raise --max-request-bytes on the members, then run `{resume}`"));
        }
    }

    fn explain_reversed(&self) {
        let Self { request, plan, reversed: Reversed { deleted, created }, .. } = self;
        let mut unexpected: Vec<&Bytes> = deleted.iter().collect();
        for (warning, keys) in plan.expected_deletions() {
            unexpected.retain(|key| !keys.contains(*key));
            let (gone, left): (Vec<_>, Vec<_>) = keys.iter().partition(|key| deleted.binary_search(key).is_ok());
            list("deleted again", gone);
            list("may be deleted again", left);
            note(format!("hint: {}", explain(request, plan, warning).1));
        }
        list("deleted again", unexpected.iter().copied());
        if !unexpected.is_empty() {
            note(format!(
                "hint: repeat the undo with --at rev:{}; its plan names any owner that is missing. If the objects are \
                 deleted again although their owners exist, restart kube-controller-manager first",
                plan.at.revision
            ));
        }
        list("deleted, but created again", created);
        if !created.is_empty() {
            note("hint: a controller creates these objects: delete or change their owners with kubectl");
        }
    }
}

/// Names the keys that a revert leaves as they are.
///
/// # Errors
/// Exit code 3 if there are any.
pub fn not_reverted(request: &UndoRequest, plan: &Plan) -> Result<(), Failure> {
    if plan.not_reverted.is_empty() {
        return Ok(());
    }
    let mut others = plan.not_reverted.clone();
    list("not reverted, because it has changed since the run", plan.changed.iter().filter(|key| others.remove(*key)));
    if !plan.changed.is_empty() {
        let undo = undo_command(request, plan, "KEY", true);
        note(format!(
            "hint: `{undo}` reverts a key together with its later changes; it also takes --prefix, or --namespace instead of KEY"
        ));
    }
    for (warning, keys) in &plan.warnings {
        let kept: Vec<&Bytes> = keys.iter().filter(|key| others.remove(*key)).collect();
        if !kept.is_empty() {
            list("not reverted", kept);
            note(format!("hint: {}", explain(request, plan, warning).1));
        }
    }
    list("not reverted, because its earlier value is purged or marked for deletion", &others);
    Err(Failure::silent(INCOMPLETE))
}

fn list<'a>(what: &str, keys: impl IntoIterator<Item = &'a Bytes>) {
    keys.into_iter().for_each(|key| note(format!("{what}: {}", escape::name(key))));
}
