//! Changes keys. Each change has a plan, which the page shows first, and fails if the keys have changed since.

use dolmen_admin::browse::edit::{self, EditError, Removal};
use dolmen_admin::browse::leases;
use dolmen_admin::browse::transfer::Import;
use dolmen_admin::readable;
use dolmen_cli::shell::Suggestion;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::Outcome;
use crate::Settings;
use crate::session::Session;
use crate::wire::{Kind, Problem, Raw, Revision, raw};

/// Maximum bytes of a value in a suggested command.
const SHORT_VALUE: usize = 200;
/// Maximum number of keys to delete at once if a member is etcd.
const ETCD_DELETIONS: i64 = 10_000;
/// Maximum number of keys that a plan names.
const MAX_LISTED: usize = 50;

#[derive(Deserialize)]
pub struct Write {
    key: Raw,
    value: Raw,
    /// The revision of the key's last change; 0 if the key does not exist.
    revision: Revision,
    #[serde(default)]
    reveal: bool,
}

pub async fn put_plan(session: &Session, Write { key, value, revision, reveal }: Write) -> Outcome {
    let current = session.quorum().await?.get(key.0.clone()).await?.kvs.pop().unwrap_or_default();
    let is_secret = [&current.value, &value.0].iter().any(|value| readable::is_secret(&key.0, value));
    let command = Suggestion::here("etcdctl put").arg(&key.word());
    let command = if current.lease == 0 { command } else { command.switch("ignore-lease") };
    let is_short = !is_secret && value.0.len() <= SHORT_VALUE && !value.0.contains(&0);
    let is_masked = is_secret && !reveal;
    Ok(json!({
        "lines": if is_masked { Vec::new() } else { readable::diff(&current.value, &value.0, true) },
        "masked": is_masked,
        "invalidJson": json_error(&current.value, &value.0),
        "equal": current.mod_revision != 0 && current.value == value.0,
        "revision": current.mod_revision.to_string(),
        "conflict": current.mod_revision != revision.0,
        "command": if is_short { command.arg(&value.word()).to_string() } else { format!("{command} < FILE") },
    }))
}

/// Why `new` is not JSON, if it replaces a JSON object or array, or is a first value that begins like one. The message
/// quotes nothing of the value.
fn json_error(old: &[u8], new: &[u8]) -> Option<String> {
    let error = |value: &[u8]| serde_json::from_slice::<IgnoredAny>(value).err();
    let has_bracket = |value: &[u8]| matches!(value.trim_ascii_start(), [b'{' | b'[', ..]);
    let expects_json = if old.is_empty() { has_bracket(new) } else { has_bracket(old) && error(old).is_none() };
    error(new).filter(|_| expects_json).map(|error| error.to_string())
}

pub async fn put(settings: &Settings, session: &Session, Write { key, value, revision, .. }: Write) -> Outcome {
    let revision = edit::put(&session.quorum().await?, &settings.layout, key.0, value.0, revision.0).await?;
    Ok(json!({"revision": revision.to_string()}))
}

#[derive(Deserialize)]
pub struct Delete {
    key: Raw,
    prefix: bool,
    /// The revision at which the plan was made.
    #[serde(default)]
    revision: Revision,
}

pub async fn delete_plan(settings: &Settings, session: &Session, Delete { key, prefix, .. }: Delete) -> Outcome {
    let client = session.quorum().await?;
    let (keys, revision) = Removal::new(&client, &settings.layout, key.0.clone(), prefix).await?.count(&client).await?;
    let command = Suggestion::here(if prefix { "etcdctl del --prefix" } else { "etcdctl del" }).arg(&key.word());
    if keys > ETCD_DELETIONS && session.members().await?.view.servers().any(|member| !member.is_dolmen) {
        let text = format!("etcd would load all {keys} keys with their values to check that they have not changed");
        return Err(Problem::new(Kind::Failed, text).hint(format!("`{command}` deletes them without that check")));
    }
    Ok(json!({"keys": keys, "revision": revision.to_string(), "command": command.to_string()}))
}

pub async fn delete(settings: &Settings, session: &Session, Delete { key, prefix, revision }: Delete) -> Outcome {
    let client = session.quorum().await?;
    let removal = Removal::new(&client, &settings.layout, key.0, prefix).await?;
    Ok(json!({"keys": removal.apply(&client, revision.0).await?}))
}

#[derive(Deserialize)]
pub struct Revoke {
    /// The lease ID, in hexadecimal.
    id: String,
    /// The number of keys in the plan.
    #[serde(default)]
    count: usize,
}

impl Revoke {
    fn lease(&self) -> Result<i64, Problem> {
        i64::from_str_radix(&self.id, 16)
            .map_err(|_| Problem::new(Kind::Failed, "invalid lease ID: expected hexadecimal"))
    }
}

pub async fn revoke_plan(settings: &Settings, session: &Session, request: Revoke) -> Outcome {
    let keys = leases::plan_revoke(&session.quorum().await?, &settings.layout, request.lease()?).await?;
    let command = Suggestion::here("etcdctl lease revoke").arg(&request.id).to_string();
    Ok(
        json!({"keys": keys.iter().take(MAX_LISTED).map(raw).collect::<Value>(), "count": keys.len(), "command": command}),
    )
}

pub async fn revoke(settings: &Settings, session: &Session, request: Revoke) -> Outcome {
    leases::revoke(&session.quorum().await?, &settings.layout, request.lease()?, request.count).await?;
    Ok(true.into())
}

#[derive(Deserialize)]
pub struct File {
    text: String,
    /// A prefix of the file's keys, and what replaces it.
    from: Raw,
    to: Raw,
    overwrite: bool,
    #[serde(default)]
    hash: String,
}

pub async fn import(settings: &Settings, session: &Session, file: File, apply: bool) -> Outcome {
    let client = session.quorum().await?;
    let plan = Import::plan(&client, &settings.layout, &file.text, (&file.from.0, &file.to.0), file.overwrite).await?;
    if apply && plan.hash() != file.hash {
        return Err(EditError::Conflict.into());
    } else if apply {
        plan.apply(&client).await?;
    }
    let created = plan.steps.iter().filter(|(.., revision)| *revision == 0).count();
    let named =
        plan.steps.iter().take(MAX_LISTED).map(|(key, _, revision)| json!({"key": raw(key), "exists": *revision != 0}));
    Ok(json!({
        "created": created,
        "replaced": plan.steps.len() - created,
        "unchanged": plan.unchanged,
        "kept": plan.kept,
        "leased": plan.leased,
        "keys": named.collect::<Value>(),
        "hash": plan.hash(),
        "command": format!("{} < VALUE   # for each key", Suggestion::here("etcdctl put KEY")),
    }))
}
