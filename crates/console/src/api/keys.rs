//! Reads the children of a key prefix, keys, their versions, and leases.

use std::collections::BTreeMap;

use dolmen_admin::browse::pages::Pages;
use dolmen_admin::browse::{edit, leases, transfer, tree, versions};
use dolmen_admin::{authors, readable};
use dolmen_cli::shell::Suggestion;
use dolmen_client::history::{Change, Child};
use dolmen_client::mvccpb::KeyValue;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Outcome;
use crate::session::{Session, TIMEOUT};
use crate::wire::{Problem, Raw, Revision, raw};
use crate::{Settings, values};

/// A key or a prefix at a revision.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct KeyParams {
    key: Raw,
    /// Where an earlier listing ended.
    from: Raw,
    revision: Revision,
    /// For a diff, the revision to compare with.
    since: Revision,
    /// Whether to show secret values instead of masking them.
    reveal: bool,
}

impl KeyParams {
    async fn command(&self, settings: &Settings, session: &Session, words: &str) -> String {
        let command = settings.suggest(words).arg(&self.key.word());
        match self.revision.0 {
            0 => command,
            revision if session.history().await.is_ok() => command.flag("at", &format!("rev:{revision}")),
            revision => command.flag("rev", &revision.to_string()),
        }
        .to_string()
    }
}

/// A lease's id as etcdctl prints it; empty for none.
pub(super) fn lease_id(id: i64) -> String {
    if id == 0 { String::new() } else { dolmen_admin::browse::leases::lease_id(id) }
}

pub(super) fn child(child: &Child) -> Value {
    let Child { key, folder, keys, more_keys, value_size, lease, .. } = child;
    json!({"key": raw(key), "folder": folder, "keys": keys, "moreKeys": more_keys, "size": value_size, "lease": lease_id(*lease)})
}

pub async fn children(settings: &Settings, session: &Session, params: KeyParams) -> Outcome {
    let (client, readable) = (session.client_at(params.revision.0).await?, session.readable().await);
    let mut pages = Pages { client: &client, readable: &readable, revision: params.revision.0 };
    let listing = tree::children(&mut pages, &params.key.0, &params.from.0).await?;
    Ok(json!({
        "children": listing.children.iter().map(child).collect::<Value>(),
        "next": listing.next.map(raw),
        "command": params.command(settings, session, "etcdctl get --prefix --keys-only").await,
    }))
}

async fn read(session: &Session, key: &Raw, Revision(revision): Revision) -> Result<Option<KeyValue>, Problem> {
    let (client, readable) = (session.client_at(revision).await?, session.readable().await);
    Ok(Pages { client: &client, readable: &readable, revision }.key(&key.0).await?)
}

pub async fn key(settings: &Settings, session: &Session, params: KeyParams) -> Outcome {
    let found = read(session, &params.key, params.revision).await?.map(|kv| {
        json!({
            "createRevision": kv.create_revision.to_string(),
            "modRevision": kv.mod_revision.to_string(),
            "version": kv.version.to_string(),
            "lease": lease_id(kv.lease),
            "value": values::forms(&kv.key, &kv.value, params.reveal),
        })
    });
    let is_kubernetes = edit::is_kubernetes(&settings.layout, &params.key.0);
    let command =
        params.command(settings, session, if is_kubernetes { "etcdctl get --decode" } else { "etcdctl get" }).await;
    Ok(json!({"found": found, "command": command}))
}

pub async fn versions(settings: &Settings, session: &Session, KeyParams { key, .. }: KeyParams) -> Outcome {
    let client = match session.history().await {
        Ok(history) => history,
        Err(_) => session.quorum().await?,
    };
    let found = versions::of_key(&client, &key.0).await?;
    let has_managers = found.has_authors && settings.layout.name(&key.0).is_some();
    let managers = if has_managers { found.field_managers(&client).await? } else { BTreeMap::new() };
    let filter = found.changes.iter().find_map(|change| authors::audit_filter_of(&settings.layout, change));
    let version = |change: &Change| {
        let kv = change.kv.clone().unwrap_or_default();
        json!({
            "revision": kv.mod_revision.to_string(),
            "time": change.time,
            "deleted": change.deleted,
            "created": kv.create_revision == kv.mod_revision,
            "size": change.value_size,
            "author": authors::describe(change.author.as_ref()),
            "manager": managers.get(&kv.mod_revision),
        })
    };
    Ok(json!({
        "versions": found.changes.iter().map(version).collect::<Value>(),
        "older": found.has_older,
        "authors": found.has_authors,
        "audit": filter.as_deref().map(authors::audit_command),
        "command": Suggestion::here("dolmen history").arg(&key.word()).to_string(),
    }))
}

pub async fn diff(session: &Session, KeyParams { key, revision, since, reveal, .. }: KeyParams) -> Outcome {
    let (old, new) = (read(session, &key, since).await?, read(session, &key, revision).await?);
    let (old, new) = (old.unwrap_or_default().value, new.unwrap_or_default().value);
    let is_masked = !reveal && [&old, &new].iter().any(|value| readable::is_secret(&key.0, value));
    let command = Suggestion::here("dolmen history").arg(&key.word()).flag("diff", &since.0.to_string());
    let command = if revision.0 > 0 { command.arg(&revision.0.to_string()) } else { command };
    let lines = if is_masked { Vec::new() } else { readable::diff(&old, &new, false) };
    Ok(json!({"lines": lines, "masked": is_masked, "equal": old == new, "command": command.to_string()}))
}

pub async fn export(settings: &Settings, session: &Session, params: KeyParams) -> Outcome {
    let (client, readable) = (session.client_at(params.revision.0).await?, session.readable().await);
    let mut pages = Pages { client: &client, readable: &readable, revision: params.revision.0 };
    let omit = |key: &[u8], value: &[u8]| !params.reveal && readable::is_secret(key, value);
    let transfer::Export { text, keys, omitted } = transfer::export(&mut pages, &params.key.0, omit).await?;
    Ok(
        json!({"text": text, "keys": keys, "omitted": omitted, "command": params.command(settings, session, "etcdctl get --prefix -w json").await}),
    )
}

#[derive(Deserialize)]
pub struct LeasesParams {
    skip: usize,
}

pub async fn leases(session: &Session, LeasesParams { skip }: LeasesParams) -> Outcome {
    let found = leases::read(&session.quorum().await?, skip).await?;
    let all = found.leases.iter().map(|(lease, count)| {
        let keys: Value = lease.keys.iter().map(raw).collect();
        json!({"id": lease_id(lease.id), "ttl": lease.ttl, "granted": lease.granted_ttl, "keys": keys, "count": count})
    });
    let holders = found.locks.iter().filter_map(|(_, queue)| Some(queue.first()?.create_revision)).collect();
    // The locks are shown without authors on etcd, and to users who may not see them.
    let known = match session.history().await {
        Ok(client) => authors::RevisionAuthors::read(&client.with_timeout(Some(TIMEOUT)), holders).await.ok(),
        Err(_) => None,
    };
    let locks = found.locks.iter().map(|(name, queue)| {
        let author = queue.first().and_then(|holder| known.as_ref()?.get(holder.create_revision));
        let queue: Value = queue.iter().map(|kv| raw(&kv.key)).collect();
        json!({"name": raw(name), "queue": queue, "author": author.map(|it| authors::describe(Some(it)))})
    });
    Ok(json!({
        "leases": all.collect::<Value>(),
        "locks": locks.collect::<Value>(),
        "total": found.total,
        "page": leases::PAGE,
        "command": Suggestion::here("etcdctl lease list").to_string(),
    }))
}
