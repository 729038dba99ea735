//! Plans and applies an undo, as `undo --apply --plan-hash` does, and lists the runs.

use std::time::Duration;

use dolmen_admin::undo::journal::{self, Run};
use dolmen_admin::undo::plan::{Plan, Step};
use dolmen_admin::undo::request::{Point, Restore, Source, Target, UndoRequest};
use dolmen_admin::undo::verify;
use dolmen_cli::shell::{self, Suggestion};
use dolmen_client::{Client, Code};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Outcome;
use crate::commands::undo::{announce, command_line, command_of};
use crate::console::Settings;
use crate::console::session::Session;
use crate::console::wire::{Kind, Problem, Raw, Revision, raw};
use crate::undo::report::Report;
use crate::undo::wait::{self, Rest};
use crate::undo::{continue_command, plan as describe};

/// How long one call waits for Kubernetes to stop deleting; the page then asks again.
const WAIT: Duration = Duration::from_secs(10);
/// How long after writing to check that Kubernetes keeps the objects.
const WATCH: Duration = Duration::from_secs(10);
/// Maximum number of keys in one list.
const NAMED: usize = 200;
/// Maximum number of runs to send, the newest first.
const RUNS: usize = 20;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum What {
    Key,
    Prefix,
    Namespace,
    Crd,
    Revert,
}

#[derive(Deserialize)]
pub struct Asked {
    kind: What,
    name: Raw,
    /// To restore (0: the one before the last deletion), or the id of the run to revert.
    revision: Revision,
    exact: bool,
    leased: bool,
    #[serde(default)]
    hash: String,
}

impl Asked {
    fn request(&self, settings: &Settings) -> Result<UndoRequest, Problem> {
        let (name, Revision(revision)) = (self.name.0.to_vec(), self.revision);
        let target = match self.kind {
            What::Revert => return Ok(UndoRequest::Revert(revision)),
            What::Prefix => Target::Prefix(name),
            _ if name.is_empty() => return Err(Problem::new(Kind::Failed, "the name is empty")),
            What::Key => Target::Key(name),
            What::Namespace => Target::Namespace(name),
            What::Crd => Target::Crd(name),
        };
        Ok(UndoRequest::Restore(Restore {
            target,
            source: if revision > 0 { Source::History(Point::Revision(revision)) } else { Source::LastDeletion },
            exact: self.exact,
            with_leased: self.leased,
            with_volatile: false,
            force: false,
            etcd_prefix: settings.etcd_prefix.clone(),
        }))
    }
}

/// The request with what was left open filled in, its plan, and a warning about the scope.
async fn make_plan(client: &Client, mut request: UndoRequest) -> Result<(UndoRequest, Plan, Option<String>), Problem> {
    request.detect_prefix(client).await?;
    let warning = match wait::rest(client, request.scope(), WAIT, |_, _| {}).await? {
        Rest::Reached => None,
        Rest::Churning(key) => Some(wait::churn_warning(&key)),
        Rest::Deleting(_) => {
            return Err(Problem::new(Kind::Deleting, "Kubernetes is still deleting").hint(wait::RETAIN_HINT));
        }
    };
    let deletions = request.resolve(client).await?;
    let mut plan = request.plan(client, None, 0).await?;
    if let Some(deletion) = deletions.last() {
        plan.warn_of_rewritten(deletion);
    }
    Ok((request, plan, warning))
}

pub async fn plan(settings: &Settings, session: &Session, asked: Asked) -> Outcome {
    let (request, plan, churn) = make_plan(&session.history().await?, asked.request(settings)?).await?;
    let counts = describe::summary(&request, &plan).into_iter().filter(|(count, _)| *count > 0);
    let steps = plan.steps.iter().take(NAMED).map(|(key, revision, step)| {
        let action = match (step, revision) {
            (Step::Delete, _) => "delete",
            (Step::Put(_), 0) => "restore",
            (Step::Put(_), _) => "revert",
        };
        json!({"key": raw(key), "action": action})
    });
    let warning = |text: &str, keys: &mut dyn ExactSizeIterator<Item = &bytes::Bytes>| json!({"text": text, "count": keys.len(), "keys": keys.take(NAMED).map(raw).collect::<Value>()});
    let mut warnings: Vec<Value> = churn.iter().map(|text| warning(text, &mut std::iter::empty())).collect();
    for (one, keys) in &plan.warnings {
        warnings.push(warning(&describe::explain(&request, &plan, one).1, &mut keys.iter()));
    }
    if !plan.terminating.is_empty() {
        let text = "these objects are skipped, because the history only has them marked for deletion.";
        warnings.push(warning(text, &mut plan.terminating.keys()));
    }
    if !plan.changed.is_empty() {
        warnings.push(warning("these keys have changed since, and are kept.", &mut plan.changed.iter()));
    }
    let journal = session.client().await?.get(journal::PREFIX).prefix().count_only(true).await;
    if journal.is_err_and(|error| error.code() == Code::PermissionDenied) {
        let text =
            "you cannot apply this plan: undo records its runs below dolmen/undo/, and needs to read and write there.";
        warnings.insert(0, warning(text, &mut std::iter::empty()));
    }
    let mut words = command_line(&request);
    words.splice(1..1, ["--apply".to_owned(), format!("--plan-hash={}", plan.hash())]);
    Ok(json!({
        "at": {"revision": plan.at.revision.to_string(), "time": plan.at.time},
        "counts": counts.map(|(count, what)| json!({"count": count, "what": what})).collect::<Value>(),
        "steps": steps.collect::<Value>(),
        "total": plan.steps.len(),
        "warnings": warnings,
        "hash": plan.hash(),
        "command": format!("{} {}", Suggestion::here("etcdctl undo"), shell::join(&words[1..])),
    }))
}

pub async fn apply(settings: &Settings, session: &Session, asked: Asked) -> Outcome {
    let client = session.history().await?;
    let (request, plan, _) = make_plan(&client, asked.request(settings)?).await?;
    if plan.hash() != asked.hash || plan.steps.is_empty() {
        return Err(Problem::new(Kind::Conflict, "the keys changed after this plan was made: nothing was written"));
    }
    let user = announce(&client, &command_line(&request.clone().pinned(plan.at.revision))).await?;
    let writer = session.quorum().await?;
    let mut run = Run::begin(&writer, user, request.clone(), &plan, plan.hash()).await?;
    let id = run.id;
    let resume = |error| Problem::from(error).hint(format!("`{}` continues the run", continue_command(id)));
    let mut applied = run.apply(&writer, &plan, drop).await.map_err(resume)?;
    let (written, mut reversed) = (std::mem::take(&mut applied.written), verify::Reversed::default());
    if verify::is_needed(&plan) {
        tokio::time::sleep(WATCH).await;
        let unchecked = format!("run {id} wrote {} keys, but did not check that Kubernetes keeps them", run.done);
        reversed = verify::reversed(&client, &plan, &written).await.map_err(|it| Problem::from(it).hint(unchecked))?;
    }
    let report = Report { request: &request, plan: &plan, run, written, applied, reversed };
    let notes = report.notes();
    Ok(json!({
        "id": id.to_string(),
        "complete": report.is_complete(),
        "text": report.outcome(),
        "notes": notes[..notes.len().min(NAMED)],
    }))
}

pub async fn runs(session: &Session) -> Outcome {
    let all = Run::list(&session.quorum().await?).await?;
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
