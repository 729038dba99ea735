//! The members' backup repositories: their state, their content, and making and testing backups.

use std::time::Duration;

use dolmen_client::Client;
use dolmen_client::history::{
    BackupBase, BackupDrillRequest, BackupListRequest, BackupNowRequest, BackupRepository, BackupStatusRequest,
    BackupVerifyRequest,
};
use dolmen_proto::dolmen::NO_REPOSITORY;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Outcome;
use crate::Settings;
use crate::session::{LONG_TIMEOUT, Session};
use crate::wire::Problem;

/// Time limit for making, verifying or restoring a backup.
const WORK_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Maximum number of base backups to send, the newest first.
const MAX_BASES: usize = 100;

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct BackupParams {
    repository: String,
    label: String,
}

pub async fn status(settings: &Settings, session: &Session) -> Outcome {
    let found = match session.client().await?.backup_status(BackupStatusRequest {}).await {
        Err(error) if error.message() == NO_REPOSITORY => Default::default(),
        found => found?,
    };
    Ok(json!({
        "repositories": found.repositories.iter().map(|it| repository(settings, it)).collect::<Value>(),
        "interval": found.interval,
        "schedule": found.schedule,
    }))
}

fn repository(settings: &Settings, it: &BackupRepository) -> Value {
    let command = |words: &str| settings.suggest(words).flag("repo", &it.url).to_string();
    let archive_error = it.archive.as_ref().map(|archive| archive.error.as_str()).unwrap_or_default();
    let errors =
        [("Backup", &*it.error), ("Archive", archive_error), ("Drill", &it.drill_error), ("Damage", &it.damage)];
    let errors = errors.iter().filter(|(_, text)| !text.is_empty()).map(|(what, text)| format!("{what}: {text}"));
    json!({
        "url": it.url,
        "newest": it.newest.as_ref().map(base),
        "archive": it.archive.as_ref().map(|it| json!({"revision": it.revision.to_string(), "lag": it.lag})),
        "drill": it.drill.map(|it| json!({"time": it.time, "took": it.took})),
        "verified": it.verified,
        "running": it.running,
        "sameDisk": it.same_disk,
        "unknown": it.unknown,
        "practice": it.practice,
        "errors": errors.collect::<Value>(),
        // Only `now` is suggested as a top-level command: with --repo, the top-level list, verify and drill would read
        // the repository from the user's machine.
        "commands": {
            "list": command("etcdctl backup list"),
            "now": command("dolmen backup now"),
            "verify": command("etcdctl backup verify"),
            "drill": command("etcdctl backup drill"),
        },
    })
}

fn base(it: &BackupBase) -> Value {
    json!({
        "id": it.id, "revision": it.revision.to_string(), "time": it.time, "bytes": it.bytes, "member": it.member,
        "label": it.label, "encrypted": it.encrypted,
    })
}

pub async fn list(session: &Session, BackupParams { repository, .. }: BackupParams) -> Outcome {
    let client = session.client().await?.with_timeout(Some(LONG_TIMEOUT));
    let found = client.backup_list(BackupListRequest { repository }).await?;
    let runs = found.runs.iter().map(|it| {
        json!({"first": it.first.to_string(), "last": it.last.to_string(), "from": it.first_time, "to": it.last_time})
    });
    let timelines = found.timelines.iter().map(|it| {
        json!({
            "id": it.id, "state": it.state, "origin": it.origin, "parent": it.parent, "fork": it.fork_revision.to_string(),
            "began": it.began, "lastWrite": it.last_write, "revision": it.last_revision.to_string(), "own": it.own,
        })
    });
    Ok(json!({
        "bases": found.bases.iter().rev().take(MAX_BASES).map(base).collect::<Value>(),
        "total": found.bases.len(),
        "runs": runs.collect::<Value>(),
        "timelines": timelines.collect::<Value>(),
        "damaged": found.damaged,
    }))
}

async fn worker(session: &Session) -> Result<Client, Problem> {
    Ok(session.client().await?.with_timeout(Some(WORK_TIMEOUT)))
}

pub async fn verify(session: &Session, BackupParams { repository, .. }: BackupParams) -> Outcome {
    let found = worker(session).await?.backup_verify(BackupVerifyRequest { repository, ..Default::default() }).await?;
    Ok(json!({"damaged": found.damaged, "encrypted": found.base.is_some_and(|base| base.encrypted)}))
}

pub async fn now(session: &Session, BackupParams { repository, label }: BackupParams) -> Outcome {
    let made = worker(session).await?.backup_now(BackupNowRequest { repository, label }).await?;
    Ok(base(&made.base.unwrap_or_default()))
}

pub async fn drill(session: &Session, BackupParams { repository, .. }: BackupParams) -> Outcome {
    let done = worker(session).await?.backup_drill(BackupDrillRequest { repository, ..Default::default() }).await?;
    let drill = done.drill.unwrap_or_default();
    Ok(json!({"revision": drill.revision.to_string(), "took": drill.took}))
}
