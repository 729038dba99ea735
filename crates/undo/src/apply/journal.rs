//! The journal of `undo` and `rewind`: each run has a key, which every transaction of the run writes as well.
//!
//! A step and its record are therefore atomic: if the tool, the member or the connection fails, either both exist or
//! neither. The journal does not list the changed keys: the store's history has them, as the changes at the revisions
//! of the undo run's own key. Because a plan is determined by two revisions, the stored request suffices to reconstruct
//! it ([`crate::plan`]), on any machine. A run without a history does list them ([`crate::apply::created`]).
//!
//! A user without read and write permission below [`RUNS`] cannot undo anything. Only the operator removes the keys: they
//! document who did what, and when.

mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dolmen_admin::browse::access::user_name;
use dolmen_admin::browse::pager::{Options, Pager};
use dolmen_admin::history::{Filter, prefix_range};
use dolmen_client::history::{ChangesRequest, Moment};
use dolmen_client::{Client, Code, Delete, Error, Is, Put, compare, pb, text};
use dolmen_proto::mvccpb::KeyValue;
use jiff::Timestamp;

use crate::apply::created;
use crate::error::UndoError;
use crate::layout::{API_SERVICES, CREATED, Layout, NAMESPACES, PURGES, RUNS};
use crate::object::Object;
use crate::plan::{Plan, Planned, Step};
use crate::request::{Restore, Target, UndoRequest};
use crate::source::history::{HistoryReader, Range};

/// Records that the history of a range of keys is about to be purged.
///
/// # Errors
/// No permission to write the record; a connection error.
pub async fn note_purge(client: &Client, key: &[u8], range_end: &[u8]) -> Result<(), UndoError> {
    let time = Timestamp::now().as_millisecond();
    let (key, range_end) = (STANDARD.encode(key), STANDARD.encode(range_end));
    let value = format!(r#"{{"time_unix_millis":{time},"key":"{key}","range_end":"{range_end}"}}"#);
    let put = client.put([PURGES, time.to_string().as_bytes()].concat(), value);
    put.await.map(drop).map_err(UndoError::Write)
}

/// Maximum number of operations in a transaction besides the journal's: below the usual limit of servers. Other clients'
/// requests wait behind a transaction, so it is kept short.
const BATCH_OPERATIONS: usize = 80;
/// Approximate size of their values, for the same reasons.
const BATCH_BYTES: usize = 512 * 1024;

/// How often an undo run tries to replace an object that a controller keeps creating. After that, the key is reported.
const REPLACE_ATTEMPTS: usize = 5;

/// How many ids an undo run tries, when others start at the same revision.
const START_ATTEMPTS: usize = 64;

/// The longest pause between two transactions.
const MAX_THROTTLE_PAUSE: Duration = Duration::from_millis(100);

/// The oldest version of a record that can hold the request: `docs/internals/formats/undo-journal.md`.
fn version_for(request: &UndoRequest) -> u64 {
    match request {
        UndoRequest::Restore(Restore { target: Target::Crd(_), .. }) => 3,
        UndoRequest::Restore(Restore { etcd_prefix, .. }) if !etcd_prefix.is_empty() => 3,
        _ => 2,
    }
}

/// Stored in the `command` field of newer journal records. An old etcdctl that knows only format version 1 prints that
/// field when it lists the undo or refuses to continue it, so the user sees this hint.
const NEEDS_NEWER: &str = "(continuing this run needs a newer etcdctl)";

/// What an undo run was asked to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredRequest {
    Typed(UndoRequest),
    /// Version 1: a command line of etcdctl. Such an undo run keeps its format, so that older tools can still continue
    /// it.
    Command(Vec<String>),
}

impl Default for StoredRequest {
    fn default() -> Self {
        Self::Command(Vec::new())
    }
}

/// A run of `undo` or `rewind`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Run {
    /// The revision at which the plan was made. If another run already has that id, a later revision before this run's
    /// first write.
    pub id: i64,
    pub request: StoredRequest,
    pub plan_hash: String,
    /// Start time in milliseconds since 1970, by the clock of the machine that started it.
    pub time: i64,
    /// The user who ran the command; empty without authentication.
    pub user: String,
    /// The users who continued it after an interruption, in order.
    pub continued_by: Vec<String>,
    /// Number of keys that the plan writes or deletes.
    pub keys: u64,
    pub done: u64,
    /// Number of keys that were skipped because they had been changed in the meantime.
    pub kept: u64,
    /// Number of keys that are not in the requested state, but have no step in the plan. See [`Plan::not_reverted`].
    pub not_reverted: u64,
    pub ended: bool,
    /// The undo run relies on no history, and lists the keys that it creates.
    pub lists_created: bool,
    /// The revision at which this process last saw or wrote the undo run's key, to detect concurrent writes.
    pub revision: i64,
}

impl Run {
    /// Number of keys that were asked for: those of the plan, and those that it left out.
    pub fn total(&self) -> u64 {
        self.keys + self.not_reverted
    }

    /// Lists all runs, oldest first. Runs of an unknown version come last, as errors.
    ///
    /// # Errors
    /// No permission to read them; a connection error.
    pub async fn list(client: &Client) -> Result<Vec<Result<Run, UndoError>>, UndoError> {
        let (mut pager, mut runs) = (Pager::new((RUNS.into(), CREATED.into())), Vec::new());
        while let Some(page) = pager.next(client, Options::default()).await.map_err(UndoError::Journal)? {
            runs.extend(page.kvs.iter().filter_map(Run::stored));
        }
        runs.sort_by_key(|run| run.as_ref().map_or(i64::MAX, |run| run.id));
        Ok(runs)
    }

    /// Like [`Run::list`], without the runs of others whose keys the user may not read.
    ///
    /// # Errors
    /// As for [`Run::list`].
    pub async fn list_readable(client: &Client) -> Result<Vec<Result<Run, UndoError>>, UndoError> {
        let (all, mut readable) = (Run::list(client).await?, Vec::<Result<Run, UndoError>>::new());
        if may_read(client, vec![prefix_range(b"")]).await? {
            return Ok(all);
        }
        let user = user_name(client.config()).filter(|it| !it.is_empty());
        for run in all.into_iter().flatten() {
            let is_readable = match &run.request {
                _ if user.as_ref() == Some(&run.user) => true,
                StoredRequest::Typed(UndoRequest::Revert(id)) => readable.iter().flatten().any(|it| it.id == *id),
                StoredRequest::Typed(UndoRequest::Restore(restore)) => {
                    let named = restore.include.iter().chain(&restore.exclude).map(|it| (it.clone(), Bytes::new()));
                    may_read(client, named.chain(restore.scope().ranges).collect()).await?
                }
                StoredRequest::Command(_) => false,
            };
            readable.extend(is_readable.then_some(Ok(run)));
        }
        Ok(readable)
    }

    /// Finds the undo run with this id.
    ///
    /// # Errors
    /// There is no such run, or it has an unknown version.
    pub async fn find(client: &Client, id: i64) -> Result<Run, UndoError> {
        let found = client.get(Run { id, ..Run::default() }.key()).await.map_err(UndoError::Journal)?;
        found.kvs.first().and_then(Run::stored).unwrap_or(Err(UndoError::NoSuchRun(id)))
    }

    /// Like [`Run::parse`], with the revision.
    fn stored(kv: &KeyValue) -> Option<Result<Run, UndoError>> {
        Some(Run::parse(&kv.key, &kv.value)?.map(|run| Run { revision: kv.mod_revision, ..run }))
    }

    /// Opens the journal for a plan with the hash `plan_hash`, carried out by `user`.
    ///
    /// # Errors
    /// Another run of this plan has begun at the same revision; the caller may not write it.
    pub async fn begin(
        client: &Client,
        user: String,
        request: UndoRequest,
        plan: &Plan,
        plan_hash: String,
    ) -> Result<Run, UndoError> {
        let time = Timestamp::now().as_millisecond();
        // etcd does not tell who the caller is, but a tenant's name is known from reading its permissions.
        let is_unnamed_tenant = user.is_empty() && !request.scope().readable.is_empty();
        let user = user_name(client.config()).filter(|_| is_unnamed_tenant).unwrap_or(user);
        let mut run = Run {
            id: plan.seen,
            request: StoredRequest::Typed(request.pinned(plan.at.revision)),
            plan_hash,
            time,
            user,
            keys: plan.steps.len() as u64,
            lists_created: plan.is_without_history,
            not_reverted: plan.not_reverted.len() as u64,
            ..Run::default()
        };
        for _ in 0..START_ATTEMPTS {
            let txn = client.txn().when([unchanged(run.key(), 0)]).then([Put::new(run.key(), run.value())]);
            let response = txn.await.map_err(UndoError::Journal)?;
            if response.succeeded {
                return Ok(Run { revision: revision_of(&response), ..run });
            }
            if Run::find(client, run.id).await.is_ok_and(|other| other.plan_hash == run.plan_hash) {
                break;
            }
            // Another undo has taken this id, so try the current revision. A later revert restores the state at the
            // id's revision. That stays correct, because each step checks that its key is unchanged since planning.
            run.id = revision_of(&response);
        }
        Err(UndoError::ConcurrentStart)
    }

    fn key(&self) -> Bytes {
        [RUNS, self.id.to_string().as_bytes()].concat().into()
    }

    fn value(&self) -> Bytes {
        let mut value = serde_json::json!({
            "plan_hash": self.plan_hash,
            "time_unix_millis": self.time,
            "user": self.user,
            "continued_by": self.continued_by,
            "keys": self.keys,
            "done": self.done,
            "kept": self.kept,
            "ended": self.ended,
        });
        if self.lists_created {
            value["lists_created"] = true.into();
        }
        if self.not_reverted > 0 {
            value["not_reverted"] = self.not_reverted.into();
        }
        match &self.request {
            StoredRequest::Typed(request) => {
                value["version"] = version_for(request).into();
                value["request"] = stored::encode(request);
                value["command"] = serde_json::json!([NEEDS_NEWER]);
            }
            StoredRequest::Command(words) => value["command"] = serde_json::json!(words),
        }
        value.to_string().into()
    }

    /// `None`: the key is not the record of an undo run.
    fn parse(key: &[u8], value: &[u8]) -> Option<Result<Run, UndoError>> {
        let id = std::str::from_utf8(key.strip_prefix(RUNS)?).ok()?.parse().ok()?;
        let value: serde_json::Value = serde_json::from_slice(value).ok()?;
        let texts = |list: &serde_json::Value| -> Option<Vec<String>> {
            list.as_array()?.iter().map(|text| text.as_str().map(ToOwned::to_owned)).collect()
        };
        let request = match value["version"].as_u64() {
            None => StoredRequest::Command(texts(&value["command"])?),
            Some(2 | 3) => StoredRequest::Typed(stored::decode(&value["request"])?),
            Some(version) => return Some(Err(UndoError::UnknownVersion { id, version })),
        };
        Some(Ok(Run {
            id,
            request,
            plan_hash: value["plan_hash"].as_str()?.to_owned(),
            time: value["time_unix_millis"].as_i64()?,
            // The first releases did not record the users.
            user: value["user"].as_str().unwrap_or_default().to_owned(),
            continued_by: texts(&value["continued_by"]).unwrap_or_default(),
            keys: value["keys"].as_u64()?,
            done: value["done"].as_u64()?,
            kept: value["kept"].as_u64()?,
            not_reverted: value["not_reverted"].as_u64().unwrap_or(0),
            ended: value["ended"].as_bool()?,
            lists_created: value["lists_created"] == true,
            revision: 0,
        }))
    }

    /// The ranges in which to look for the run's writes: all keys or, for a user who may not read those, the run's scope.
    /// Also whether the run can have written no other key.
    async fn ranges(&self, client: &Client) -> Result<(Vec<Range>, bool), UndoError> {
        let all = vec![prefix_range(b"")];
        if may_read(client, all.clone()).await? {
            return Ok((all, true));
        }
        let Some(restore) = self.original_request(client).await? else { return Ok((all, true)) };
        Ok((restore.scope().ranges, restore.include.is_empty() && !restore.target.is_whole_deletion()))
    }

    /// The request of this run or, through any number of reverts, of the run that it reverts. `None` for a record of
    /// version 1, and if a record was deleted.
    pub(super) async fn original_request(&self, client: &Client) -> Result<Option<Restore>, UndoError> {
        let mut run = self.clone();
        loop {
            run = match run.request {
                StoredRequest::Typed(UndoRequest::Restore(mut restore)) => {
                    return restore.detect_again(client).await.map(|()| Some(restore));
                }
                // The ids must fall, so that edited records cannot form a cycle.
                StoredRequest::Typed(UndoRequest::Revert(id)) if id < run.id => match Run::find(client, id).await {
                    Err(UndoError::NoSuchRun(_)) => return Ok(None),
                    found => found?,
                },
                StoredRequest::Typed(UndoRequest::Revert(_)) | StoredRequest::Command(_) => return Ok(None),
            };
        }
    }

    /// The keys written by the undo run, with their revisions afterwards (0: deleted), and readable ranges that hold them.
    ///
    /// # Errors
    /// The history does not reach back far enough, or may have lost one of the writes; no permission to read the keys.
    pub async fn written(&self, client: &Client) -> Result<(BTreeMap<Bytes, i64>, Vec<Range>), UndoError> {
        let from = Some(Moment { revision: self.id, time: 0 });
        let of_run = ChangesRequest { key: self.key(), from, keys_only: true, ..ChangesRequest::default() };
        let mut revisions = BTreeSet::new();
        let has_all_revisions = client
            .each_filtered_change(of_run, Filter::default(), |change| {
                revisions.insert(change.kv.unwrap_or_default().mod_revision);
            })
            .await?;
        let to = revisions.last().map(|last| Moment { revision: *last, time: 0 });
        let (ranges, covers_run) = self.ranges(client).await?;
        let mut written = BTreeMap::new();
        let mut has_all_changes = true;
        for (key, range_end) in ranges.iter().cloned() {
            let request = ChangesRequest { key, range_end, from, to, keys_only: true };
            let read = client.each_filtered_change(request, Filter::default(), |change| {
                let kv = change.kv.unwrap_or_default();
                if revisions.contains(&kv.mod_revision) && !kv.key.starts_with(RUNS) {
                    written.insert(kv.key, if change.deleted { 0 } else { kv.mod_revision });
                }
            });
            has_all_changes &= read.await?;
        }
        if !covers_run && has_all_changes && (written.len() as u64) < self.done {
            return Err(UndoError::RunOfOthers(self.id));
        }
        // An undo run writes only the keys of its plan. If all of those were found, any gaps belong to other writers.
        // This does not hold for a version 1 run, which may have had two plans.
        let has_all_keys = matches!(self.request, StoredRequest::Typed(_)) && written.len() as u64 == self.keys;
        if has_all_revisions && (has_all_changes || has_all_keys) {
            Ok((written, ranges))
        } else {
            Err(UndoError::ThinnedRun(self.id))
        }
    }

    /// Takes the steps that the undo run has already made out of its plan, and returns the keys of [`Run::written`].
    ///
    /// # Errors
    /// As for [`Run::written`].
    pub async fn skip_done(&mut self, client: &Client, plan: &mut Plan) -> Result<BTreeMap<Bytes, i64>, UndoError> {
        let (mut written, _) = self.written(client).await?;
        // A key that the undo run deleted in order to recreate the old object still has to be written.
        for (key, _, step) in &plan.steps {
            if *step != Step::Delete && written.get(key) == Some(&0) {
                written.remove(key);
            }
        }
        plan.earlier_steps = plan.steps.extract_if(.., |(key, ..)| written.contains_key(key)).collect();
        self.done = written.len() as u64;
        plan.needs.deleted = deleted_meanwhile(client, plan, &written).await?;
        Ok(written)
    }

    /// Applies a plan's steps, except to keys that have changed since the plan was made. `progress` is called with the
    /// number of steps just handled.
    ///
    /// # Errors
    /// Another process continues the same run; a write fails. The undo run can then be resumed.
    pub async fn apply(
        &mut self,
        client: &Client,
        plan: &Plan,
        mut progress: impl FnMut(u64),
    ) -> Result<Applied, UndoError> {
        let mut applied = Applied::default();
        // Objects that controllers create after revision `first_write` may be replaced with the restored ones. When an
        // undo is continued, count from this call only: objects created during the interruption may hold data by now.
        let (steps, mut first_write) = self.delete_recreated(client, plan, &mut applied).await?;
        progress(applied.changed.len() as u64);
        // Reversed, so that the next batch is the last element.
        let mut waiting: Vec<&[Planned]> = batches(plan, &steps).collect();
        waiting.reverse();
        let mut pauses = plan.pauses.clone();
        while let Some(batch) = waiting.pop() {
            if let Some(at) = batch.iter().position(|step| plan.withholds(step, applied.skipped())) {
                // The steps before the withheld step still run first.
                let (first, rest) = batch.split_at(at.max(1));
                waiting.extend((!rest.is_empty()).then_some(rest));
                if at == 0 {
                    applied.withheld.insert(first[0].0.clone());
                    applied.changed.push(first[0].0.clone());
                    progress(1);
                    // The withheld step's pause also applies to the steps after it, so move it to the next step.
                    if let (Some(pause), Some(next)) = (pauses.remove(&first[0].0), waiting.last()) {
                        let longest = pauses.entry(next[0].0.clone()).or_default();
                        *longest = pause.max(*longest);
                    }
                } else {
                    waiting.push(first);
                }
                continue;
            }
            if let Some(pause) = pauses.remove(&batch[0].0) {
                tokio::time::sleep(pause).await;
            }
            let begun = Instant::now();
            let mut outcome = self.write(client, batch, Entry::Full).await?;
            if let (Outcome::TooLarge(_), [_]) = (&outcome, batch) {
                outcome = self.write(client, batch, Entry::Mark).await?;
            }
            if let (Outcome::Changed, [step]) = (&outcome, batch) {
                outcome = self.overwrite(client, plan, step).await?;
                let is_notable = matches!(outcome, Outcome::Done) && !plan.deferred.contains(&step.0);
                applied.overwritten.extend(is_notable.then(|| step.0.clone()));
            }
            if let (Outcome::Changed, [step], Some(since)) = (&outcome, batch, first_write) {
                outcome = self.replace(client, plan, step, since).await?;
                applied.replaced.extend(matches!(outcome, Outcome::Done).then(|| step.0.clone()));
            }
            first_write = first_write.or(matches!(outcome, Outcome::Done).then_some(self.revision));
            match (outcome, batch) {
                (Outcome::Done, _) => {
                    let revision = |step: &Step| if *step == Step::Delete { 0 } else { self.revision };
                    applied.written.extend(batch.iter().map(|(key, _, step)| (key.clone(), revision(step))));
                }
                // Split the batch: smaller batches may fit the limits, and those without the changed key can succeed.
                (_, [_, _, ..]) => {
                    let (first, second) = batch.split_at(batch.len() / 2);
                    waiting.extend([second, first]);
                    continue;
                }
                // Another client, such as the garbage collector, has already deleted the key.
                (Outcome::Changed, [(key, _, Step::Delete)]) if is_absent(client, key).await? => self.done += 1,
                (Outcome::Changed, _) => applied.changed.extend(batch.iter().map(|step| step.0.clone())),
                (Outcome::TooLarge(error), _) => {
                    applied.refused.extend(batch.iter().map(|step| (step.0.clone(), error.clone())))
                }
            }
            progress(batch.len() as u64);
            // Throttle: sleep for as long as the batch took, up to a limit, to leave time for other clients.
            tokio::time::sleep(begun.elapsed().min(MAX_THROTTLE_PAUSE)).await;
        }
        (self.kept, self.ended) = (applied.changed.len() as u64, applied.refused.is_empty());
        if let Outcome::TooLarge(error) = self.write(client, &[], Entry::Full).await? {
            return Err(UndoError::Write(error));
        }
        Ok(applied)
    }

    /// Deletes the objects that the plan recreates, and returns its steps as they are after that, with the revision of the
    /// first deletion. The steps of objects that must not be deleted any more are skipped.
    async fn delete_recreated(
        &mut self,
        client: &Client,
        plan: &Plan,
        applied: &mut Applied,
    ) -> Result<(Vec<Planned>, Option<i64>), UndoError> {
        let (mut steps, mut first, mut kept) = (plan.steps.clone(), None, BTreeSet::new());
        // Read all objects before deleting any, because a deletion makes controllers update the others. Owners come
        // first.
        for step in &steps {
            if !plan.recreated.contains(&step.0) {
                continue;
            }
            let found = client.get(step.0.clone()).await.map_err(UndoError::Read)?;
            if plan.withholds(step, kept.iter()) {
                applied.withheld.insert(step.0.clone());
            } else if found.kvs.first().is_none_or(|current| plan.may_delete(step, current)) {
                continue;
            }
            kept.insert(step.0.clone());
        }
        steps.retain(|(key, ..)| !kept.contains(key));
        applied.changed.extend(kept);
        let mut recreated: Vec<_> = steps.iter_mut().filter(|(key, ..)| plan.recreated.contains(key)).collect();
        // Delete Namespaces first, so that controllers cannot recreate the objects that are deleted next.
        recreated.sort_by_key(|(key, ..)| plan.layout.name(key).is_none_or(|name| name.resource != NAMESPACES));
        for (key, revision, _) in recreated {
            let is_planned = compare::create_revision(key.clone(), Is::Less, plan.seen + 1);
            if self.delete_before_write(client, key, is_planned).await? {
                first.get_or_insert(self.revision);
            }
            *revision = 0;
        }
        Ok((steps, first))
    }

    /// Deletes a key that the undo run is going to write, and returns whether `condition` held.
    async fn delete_before_write(
        &mut self,
        client: &Client,
        key: &Bytes,
        condition: pb::Compare,
    ) -> Result<bool, UndoError> {
        let txn = client.txn().when([unchanged(self.key(), self.revision), condition]);
        let txn = txn.then([Delete::new(key.clone())]).then([Put::new(self.key(), self.value())]);
        let response = txn.await.map_err(UndoError::Write)?;
        if response.succeeded {
            self.revision = revision_of(&response);
        }
        Ok(response.succeeded)
    }

    /// Retries a step that failed because its object changed after planning, if [`Plan::overwrites`] allows that.
    async fn overwrite(&mut self, client: &Client, plan: &Plan, step: &Planned) -> Result<Outcome, UndoError> {
        let (key, 1.., change) = step else { return Ok(Outcome::Changed) };
        for _ in (0..REPLACE_ATTEMPTS).filter(|_| plan.overwrites(step)) {
            let found = client.get(key.clone()).keys_only(true).await.map_err(UndoError::Read)?;
            let current = found.kvs.into_iter().next().unwrap_or_default();
            if current.create_revision > plan.seen {
                break;
            }
            match self.write(client, &[(key.clone(), current.mod_revision, change.clone())], Entry::Full).await? {
                Outcome::Changed => {}
                outcome => return Ok(outcome),
            }
        }
        Ok(Outcome::Changed)
    }

    /// Retries a step that lost a race with a controller: after undo restored an owner or namespace, the controller
    /// created a new object at the step's key. That object is replaced only if it was created after revision `since`,
    /// as an older one may hold data. It is deleted in a separate transaction, because watchers do not expect an update
    /// to change a uid.
    async fn replace(
        &mut self,
        client: &Client,
        plan: &Plan,
        step: &Planned,
        since: i64,
    ) -> Result<Outcome, UndoError> {
        let (key, 0, Step::Put(value)) = step else { return Ok(Outcome::Changed) };
        let wanted = KeyValue { key: key.clone(), value: value.clone(), ..KeyValue::default() };
        let Some(wanted) = Object::read(&plan.layout, &wanted) else { return Ok(Outcome::Changed) };
        for _ in 0..REPLACE_ATTEMPTS {
            if let Some(kv) = client.get(key.clone()).await.map_err(UndoError::Read)?.kvs.first() {
                let is_substitute = Object::read(&plan.layout, kv).is_some_and(|found| found.has_role_of(&wanted));
                let has_generated_name = plan.layout.name(key).is_some_and(|name| {
                    name.is_default()
                        || name.resource == API_SERVICES && wanted.is_built_in
                        || wanted.encrypted && name.is_routine() && name.named_after().is_some()
                });
                if !is_substitute && !has_generated_name || kv.create_revision <= since {
                    break;
                }
                self.delete_before_write(client, key, unchanged(key.clone(), kv.mod_revision)).await?;
            }
            match self.write(client, std::slice::from_ref(step), Entry::Full).await? {
                Outcome::Changed => {}
                outcome => return Ok(outcome),
            }
        }
        Ok(Outcome::Changed)
    }

    /// Writes one transaction, conditional on all keys being as the plan expects. Fails if another process has
    /// continued the undo run, because that one will do the remaining steps.
    async fn write(&mut self, client: &Client, batch: &[Planned], entry: Entry) -> Result<Outcome, UndoError> {
        let after = Run { done: self.done + batch.len() as u64, ..self.clone() };
        let operation = |(key, _, step): &Planned| match step {
            Step::Put(value) => pb::RequestOp::from(Put::new(key.clone(), value.clone())),
            Step::Delete => Delete::new(key.clone()).into(),
        };
        let entry = match entry {
            Entry::Full => Put::new(self.key(), after.value()),
            Entry::Mark => Put::new(self.key(), "").ignore_value(true),
        };
        let own = unchanged(self.key(), self.revision);
        let txn = client.txn().when([own]).when(batch.iter().map(|(key, seen, _)| unchanged(key.clone(), *seen)));
        let list = self.lists_created.then(|| created::list(self.id, self.revision, batch)).flatten();
        match txn.then(batch.iter().map(operation)).then(list).then([entry]).await {
            Ok(response) if response.succeeded => {
                *self = Run { revision: revision_of(&response), ..after };
                return Ok(Outcome::Done);
            }
            Ok(_) => {}
            Err(error) if is_too_large(&error) => return Ok(Outcome::TooLarge(error)),
            Err(error) => return Err(UndoError::Write(error)),
        }
        let found = client.get(self.key()).await.map_err(UndoError::Write)?;
        if found.kvs.iter().any(|kv| kv.mod_revision == self.revision) {
            return Ok(Outcome::Changed);
        }
        Err(UndoError::TakenOver(self.id))
    }
}

/// The objects that other clients have deleted since the plan was made, or since the undo run wrote them. They matter
/// only to steps that depend on another object.
pub(crate) async fn deleted_meanwhile(
    past: &impl HistoryReader,
    plan: &Plan,
    written: &BTreeMap<Bytes, i64>,
) -> Result<BTreeSet<Bytes>, UndoError> {
    let roots: BTreeSet<&[u8]> = plan.needs.keys().filter_map(|key| Some(plan.layout.name(key)?.root)).collect();
    let mut deleted = BTreeSet::new();
    for (key, range_end) in roots.into_iter().flat_map(|root| Layout::of(&String::from_utf8_lossy(root)).ranges()) {
        let from = Some(Moment { revision: plan.seen, time: 0 });
        let request = ChangesRequest { key, range_end, from, to: None, keys_only: true };
        let read = past.each_filtered_change(request, Filter { deletions_only: true, ..Filter::default() }, |change| {
            let kv = change.kv.unwrap_or_default();
            let since = written.get(&kv.key).copied().unwrap_or(plan.seen);
            let counts = plan.layout.name(&kv.key).is_some_and(|name| !name.may_be_routine());
            if change.deleted && since != 0 && kv.mod_revision > since && counts {
                deleted.insert(Bytes::copy_from_slice(&kv.key));
            }
        });
        match read.await {
            // The user may not read the other objects, and the plan already has a warning about that.
            Err(UndoError::History(error)) if error.code() == Code::PermissionDenied => {}
            Err(error) => return Err(error),
            Ok(_) => {}
        }
    }
    // Do not count the keys that the remaining steps create or delete anyway. If such a step fails, it is tracked as a
    // skipped step instead.
    for (key, ..) in plan
        .steps
        .iter()
        .filter(|(key, revision, step)| *step == Step::Delete || *revision == 0 || plan.recreated.contains(key))
    {
        deleted.remove(key);
    }
    Ok(deleted)
}

async fn may_read(client: &Client, ranges: Vec<Range>) -> Result<bool, UndoError> {
    for (start, end) in ranges {
        match client.get(start).range_end(end).count_only(true).await {
            Err(error) if matches!(error.code(), Code::PermissionDenied | Code::InvalidArgument) => return Ok(false),
            outcome => outcome.map_err(UndoError::Read)?,
        };
    }
    Ok(true)
}

async fn is_absent(client: &Client, key: &Bytes) -> Result<bool, UndoError> {
    Ok(client.get(key.clone()).keys_only(true).await.map_err(UndoError::Read)?.kvs.is_empty())
}

/// The results of applying the steps.
#[derive(Default)]
pub struct Applied {
    /// The keys that were written, with the revisions; 0: deleted.
    pub written: BTreeMap<Bytes, i64>,
    /// Keys that were written in place of what a controller had created during the undo run.
    pub replaced: Vec<Bytes>,
    /// Keys of a cancelled deletion that were written although they had changed since the plan was made.
    pub overwritten: Vec<Bytes>,
    /// Keys that had been changed in the meantime, and those that were withheld.
    pub changed: Vec<Bytes>,
    /// The keys that were not written because an object that may be their owner or claim was skipped or deleted.
    pub withheld: BTreeSet<Bytes>,
    /// Keys that are too large even for a transaction of their own.
    pub refused: Vec<(Bytes, Error)>,
}

impl Applied {
    fn skipped(&self) -> impl Iterator<Item = &Bytes> + Clone {
        self.changed.iter().chain(self.refused.iter().map(|(key, _)| key))
    }
}

/// What a transaction writes to the journal.
#[derive(Clone, Copy)]
enum Entry {
    /// The progress of the undo run.
    Full,
    /// A put that keeps the journal record's value, which takes the fewest bytes. The next `Full` entry updates the
    /// progress.
    Mark,
}

/// The result of a transaction.
enum Outcome {
    Done,
    /// A key has changed since the plan was made.
    Changed,
    /// Too many operations or bytes for a member or this client.
    TooLarge(Error),
}

fn is_too_large(error: &Error) -> bool {
    error.is(text::TOO_MANY_OPERATIONS)
        || error.is(text::REQUEST_TOO_LARGE)
        || error.code() == Code::ResourceExhausted && error.message().contains("larger than max")
}

fn revision_of(response: &pb::TxnResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}

fn unchanged(key: Bytes, revision: i64) -> pb::Compare {
    compare::mod_revision(key, Is::Equal, revision)
}

/// Splits the steps into batches of one transaction each, with at most one object per Kubernetes resource. The API
/// server assumes one change per revision: if two pods shared a revision, a watch that resumed after the first would
/// miss the second.
fn batches<'a>(plan: &'a Plan, mut rest: &'a [Planned]) -> impl Iterator<Item = &'a [Planned]> {
    std::iter::from_fn(move || {
        let (mut len, mut bytes, mut resources) = (0, 0, BTreeSet::new());
        for (key, _, step) in rest.iter().take(BATCH_OPERATIONS) {
            bytes += key.len() * 2 + if let Step::Put(value) = step { value.len() } else { 0 };
            let repeats = plan.layout.name(key).is_some_and(|name| !resources.insert(name.resource));
            if bytes > BATCH_BYTES || repeats || len > 0 && plan.pauses.contains_key(key) {
                break;
            }
            len += 1;
        }
        // A step that exceeds the limit gets its own batch.
        let len = len.max(1).min(rest.len());
        let (batch, later) = rest.split_at(len);
        rest = later;
        (!batch.is_empty()).then_some(batch)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_hold_all_steps_once_and_fit() {
        let step = |at: usize| (Bytes::from(format!("{at:04}")), 0, Step::Put(vec![0; at * 700].into()));
        let plan = Plan { steps: (0..1000).map(step).collect(), ..Plan::default() };
        let batches: Vec<_> = batches(&plan, &plan.steps).collect();
        assert_eq!(batches.concat(), plan.steps);
        assert!(batches.iter().all(|batch| batch.len() <= BATCH_OPERATIONS));
        assert!(batches.last().is_some_and(|batch| batch.len() == 1), "one that is large goes alone");
        assert_eq!(super::batches(&plan, &[]).count(), 0);
        let of_kubernetes = ["pods/a/1", "roles/a/1", "pods/a/2", "pods/a/3", "roles/a/2"];
        let step = |name: &str| (Bytes::from(format!("/registry/{name}")), 0, Step::Delete);
        let mut plan = Plan { steps: of_kubernetes.map(step).into(), ..Plan::default() };
        assert_eq!(super::batches(&plan, &plan.steps).map(<[_]>::len).collect::<Vec<_>>(), [2, 1, 2]);
        plan.pauses.insert("/registry/roles/a/2".into(), Duration::ZERO);
        assert_eq!(super::batches(&plan, &plan.steps).map(<[_]>::len).collect::<Vec<_>>(), [2, 1, 1, 1]);
    }

    #[test]
    fn stored_records_are_read_and_rewritten_unchanged() {
        let sample = include_str!("../testdata/run-v2.json");
        let json = |bytes: &[u8]| serde_json::from_slice::<serde_json::Value>(bytes).expect("JSON");
        let parse = |value: &str| Run::parse(b"dolmen/undo/9", value.as_bytes());
        let run = parse(sample).expect("a record").expect("a known version");
        let StoredRequest::Typed(request) = &run.request else { panic!("{run:?}") };
        assert!(request.scope().holds(b"/a/b") && !request.scope().holds(b"/b") && request.scope().exact);
        assert_eq!(json(&run.value()), json(sample.as_bytes()));
        let old = Run { request: StoredRequest::Command(vec!["rewind".into(), "--at=rev:7".into()]), ..run };
        assert_eq!(Run::parse(&old.key(), &old.value()).and_then(Result::ok), Some(old));
        let sample = include_str!("../testdata/run-v3.json");
        let run = parse(sample).expect("a record").expect("a known version");
        let StoredRequest::Typed(request) = &run.request else { panic!("{run:?}") };
        assert!(request.scope().names(b"/mine/example.org/widgets/shop/a"));
        assert_eq!(json(&run.value()), json(sample.as_bytes()));
        assert!(matches!(parse(r#"{"version":4}"#), Some(Err(UndoError::UnknownVersion { id: 9, version: 4 }))));
        assert!(parse("{}").is_none());
        for sample in [
            include_str!("../testdata/run-selection.json"),
            include_str!("../testdata/run-namespaces.json"),
            include_str!("../testdata/run-revision.json"),
        ] {
            assert_eq!(
                json(&parse(sample).expect("a record").expect("a known version").value()),
                json(sample.as_bytes())
            );
        }
    }
}
