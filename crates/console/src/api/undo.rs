//! Plans and applies an undo, as `undo --apply --plan-hash` does, and lists the runs.

use std::time::Duration;

use dolmen_cli::shell;
use dolmen_client::Code;
use dolmen_undo::apply::driver::{Driver, Event};
use dolmen_undo::apply::journal::Run;
use dolmen_undo::deletion::Subject;
use dolmen_undo::layout::{self, Layout};
use dolmen_undo::plan::Action;
use dolmen_undo::proposal::Proposal;
use dolmen_undo::request::{EditFilter, Point, Release, Restore, Source, Target, UndoRequest};
use dolmen_undo::rows::{self, Reason, Row};
use dolmen_undo::text::command::{command_line, command_of, continue_command, repeat_command};
use dolmen_undo::text::plan as describe;
use dolmen_undo::text::progress::{churn_warning, update_hint, volume_warnings};
use dolmen_undo::text::report::{PlanText, Report};
use dolmen_undo::text::rows::{Secrets, diff, differences, explain, named};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Outcome;
use super::time::subject;
use crate::Settings;
use crate::session::Session;
use crate::wire::{Kind, Problem, Raw, Revision, raw};

/// How long one call waits for Kubernetes to stop deleting; the page then asks again.
const WAIT: Duration = Duration::from_secs(10);
/// How long after writing to check that Kubernetes keeps the objects.
const WATCH: Duration = Duration::from_secs(10);
/// Maximum number of keys in one list.
const MAX_LISTED: usize = 200;
/// Maximum number of undo runs to send, the newest first.
const RUNS: usize = 20;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum TargetKind {
    Key,
    Prefix,
    Namespace,
    Crd,
    Deletion,
    Release,
    Revert,
}

#[derive(Deserialize)]
pub struct UndoParams {
    kind: TargetKind,
    name: Raw,
    /// Depending on `kind`: the revision to restore (0: undo the last deletion), the ID of a deletion, or the ID of the
    /// run to revert.
    revision: Revision,
    exact: bool,
    leased: bool,
    #[serde(default)]
    hash: String,
    #[serde(default)]
    include: Vec<Raw>,
    #[serde(default)]
    exclude: Vec<Raw>,
    /// Lists the edits between these times, in milliseconds since 1970.
    #[serde(default)]
    period: Option<(i64, i64)>,
}

impl UndoParams {
    fn request(&self, settings: &Settings) -> Result<UndoRequest, Problem> {
        let (name, Revision(revision)) = (self.name.0.clone(), self.revision);
        let mut source = if revision > 0 { Source::History(Point::Revision(revision)) } else { Source::Deletion };
        let target = match self.kind {
            TargetKind::Revert => return Ok(UndoRequest::Revert(revision)),
            TargetKind::Deletion => Target::Deletions,
            TargetKind::Prefix => Target::Prefix(name),
            _ if name.is_empty() => return Err(Problem::new(Kind::Failed, "the name is empty")),
            TargetKind::Key => Target::Keys(vec![name]),
            TargetKind::Namespace => Target::Namespaces(vec![name]),
            TargetKind::Crd => Target::Crd(name),
            TargetKind::Release => {
                let text = String::from_utf8_lossy(&name);
                let (namespace, name) = text.split_once('/').unwrap_or(("", &text));
                source = Source::Deletion;
                Target::Release(Release { namespace: namespace.to_owned(), name: name.to_owned() })
            }
        };
        let [include, exclude] = [&self.include, &self.exclude].map(|all| all.iter().map(|it| it.0.clone()).collect());
        let edits = self.period.map(|(from, to)| {
            source = Source::History(Point::Time(from));
            // Rounded down, because the equivalent command line shown with the plan has times in whole seconds.
            EditFilter { until: Some(Point::Time(to / 1000 * 1000)), author: String::new() }
        });
        Ok(UndoRequest::Restore(Restore {
            include,
            exclude,
            edits,
            exact: self.exact,
            with_leased: self.leased,
            etcd_prefix: settings.etcd_prefix.clone(),
            deletions: matches!(self.kind, TargetKind::Deletion).then_some(revision).into_iter().collect(),
            ..Restore::new(target, source)
        }))
    }
}

async fn driver<F: FnMut(Event<'_>)>(session: &Session, report: F) -> Result<Driver<F>, Problem> {
    Ok(Driver { history: session.history().await?, wait: WAIT, watch: WATCH, may_plan_early: false, report })
}

pub async fn plan(settings: &Settings, session: &Session, params: UndoParams) -> Outcome {
    let (mut churn, mut at_risk) = (None, Vec::new());
    let report = |event: Event| match event {
        Event::Churning(key) => churn = Some(churn_warning(key)),
        Event::AtRisk(volumes) => at_risk.extend(volume_warnings(volumes)),
        _ => {}
    };
    let proposal = driver(session, report).await?.propose_again(params.request(settings)?).await;
    let Proposal { request, plan, deletions, edits, .. } =
        proposal.map_err(|error| at_risk.iter().cloned().fold(Problem::from(error), Problem::hint))?;
    let notices = at_risk.iter().filter(|_| plan.cancels_deletion()).chain(&churn);
    let counts = describe::summary(&request, &plan).into_iter().filter(|line| line.count > 0);
    let steps = plan.steps.iter().take(MAX_LISTED).map(|step| json!({"key": raw(&step.0), "action": Action::of(step)}));
    let written = plan.rows().into_iter().map(|it| row(&plan.layout, &it, &json!(it.kind), None));
    let left_out = rows::left_out(&plan.layout, &plan.left_out).into_iter().map(|it| {
        row(
            &plan.layout,
            &it,
            &explain(&it.kind).1.into(),
            if let Reason::Excluded(by) = &it.kind { Some(raw(by)) } else { None },
        )
    });
    let listed = edits.iter().flatten().take(MAX_LISTED).map(|(key, edit)| {
        json!({
            "key": raw(key),
            "selector": raw(rows::selector_of(key)),
            "time": edit.first.time,
            "change": edit.change,
            "again": (edit.last != edit.first).then_some(edit.last.time),
            "authors": edit.authors,
            "chosen": !plan.left_out.contains_key(key),
            "excludedBy": if let Some(Reason::Excluded(by)) = plan.left_out.get(key) { Some(raw(by)) } else { None },
            "diff": diff_view(diff(key, edit)),
        })
    });
    let warning = |text: &str, keys: &mut dyn ExactSizeIterator<Item = &bytes::Bytes>| json!({"text": text, "count": keys.len(), "keys": keys.take(MAX_LISTED).map(raw).collect::<Value>()});
    let mut warnings: Vec<Value> = notices.map(|text| warning(text, &mut std::iter::empty())).collect();
    for (one, keys) in &plan.warnings {
        warnings.push(warning(&dolmen_undo::text::warnings::explain(&request, &plan, one), &mut keys.iter()));
    }
    if !plan.terminating.is_empty() {
        let text = "these objects are skipped, because the history only has them marked for deletion.";
        warnings.push(warning(text, &mut plan.terminating.keys()));
    }
    if !plan.changed.is_empty() {
        warnings.push(warning("these keys have changed since, and are kept.", &mut plan.changed.iter()));
    }
    if !plan.lost.is_empty() {
        let text = "these keys seem to belong to the same mistake, and stay missing unless you tick them below.";
        warnings.push(warning(text, &mut plan.lost.keys()));
    }
    let journal = session.client().await?.get(layout::RUNS).prefix().count_only(true).await;
    if journal.is_err_and(|error| error.code() == Code::PermissionDenied) {
        let text =
            "you cannot apply this plan: undo records its runs below dolmen/undo/, and needs to read and write there.";
        warnings.insert(0, warning(text, &mut std::iter::empty()));
    }
    let command = repeat_command(&request, plan.at.revision).switch("apply").flag("plan-hash", &plan.hash());
    let is_partial = |id| plan.left_out.values().any(|reason| *reason == Reason::OutsideScope(id));
    let deletion = deletions
        .first()
        .filter(|_| deletions.len() == 1 && matches!(&request, UndoRequest::Restore(it) if !it.deletions.is_empty()));
    let deletion = deletion.map(|it| {
        let (kind, name) = subject(&plan.layout, it);
        json!({
            "id": it.id.to_string(),
            "time": it.time,
            "partial": is_partial(it.id),
            "generated": plan.steps.iter().filter(|(key, ..)| it.members.get(key).is_some_and(|it| it.is_generated)).count(),
            "whole": matches!(it.subject, Subject::Container(_)),
            "kind": kind,
            "name": raw(name),
        })
    });
    let differences =
        differences(&plan, Secrets::Hidden).map(|(key, lines)| json!({"key": raw(key), "diff": diff_view(lines)}));
    Ok(json!({
        "at": {"revision": plan.at.revision.to_string(), "time": plan.at.time},
        "counts": counts.map(|line| json!({"count": line.count, "what": line.what})).collect::<Value>(),
        "steps": steps.collect::<Value>(),
        "rows": written.collect::<Value>(),
        "leftOut": left_out.collect::<Value>(),
        "edits": listed.collect::<Value>(),
        "totalEdits": edits.as_ref().map_or(0, |all| all.len()),
        "total": plan.steps.len(),
        "warnings": warnings,
        "hash": plan.hash(),
        "command": command.to_string(),
        "deletion": deletion,
        "differences": differences.collect::<Value>(),
    }))
}

/// `lines`: `None` for a secret.
fn diff_view(lines: Option<Vec<String>>) -> Value {
    json!({"masked": lines.is_none(), "equal": false, "lines": lines.unwrap_or_default()})
}

fn row<T>(layout: &Layout, row: &Row<T>, what: &Value, excluded_by: Option<String>) -> Value {
    let objects = layout.name(&row.keys[0]).map(|name| {
        let namespace = name.namespace_key().and(name.namespace).map(raw);
        json!({"resource": name.resource.strip_suffix("/specs").unwrap_or(name.resource), "namespace": namespace})
    });
    json!({
        "name": raw(&row.name),
        "objects": objects,
        "what": what,
        "count": row.keys.len(),
        "names": named(row).iter().map(|key| raw(&key[row.folder_len..])).collect::<Value>(),
        "selectors": named(row).iter().map(|key| raw(rows::selector_of(key))).collect::<Value>(),
        "grantsAccess": row.grants_access,
        "excludedBy": excluded_by,
    })
}

pub async fn apply(settings: &Settings, session: &Session, params: UndoParams) -> Outcome {
    let mut hint = None;
    let mut driver = driver(session, |event| update_hint(&mut hint, event)).await?;
    let proposal = driver.propose_again(params.request(settings)?).await?;
    if proposal.plan.hash() != params.hash || proposal.plan.steps.is_empty() {
        return Err(Problem::new(Kind::Conflict, "the keys changed after this plan was made: nothing was written"));
    }
    let command = shell::join(&command_line(&proposal.request));
    let finished = driver.apply(&session.quorum().await?, proposal, command).await;
    let report = Report(finished.map_err(|error| hint.into_iter().fold(Problem::from(error), Problem::hint))?);
    let notes = report.notes(PlanText::NotShown);
    Ok(json!({
        "id": report.0.run.id.to_string(),
        "complete": report.is_complete(),
        "text": report.outcome(),
        "notes": notes[..notes.len().min(MAX_LISTED)],
    }))
}

pub async fn runs(session: &Session) -> Outcome {
    let all = Run::list_readable(&session.quorum().await?).await?;
    let run = |run: Run| {
        json!({
            "id": run.id.to_string(),
            "time": run.time,
            "user": run.user,
            "keys": run.total(),
            "done": run.done,
            "command": shell::join(&command_of(&run)),
            "resume": (!run.ended).then(|| continue_command(run.id).to_string()),
        })
    };
    Ok(all.into_iter().flatten().rev().take(RUNS).map(run).collect())
}
