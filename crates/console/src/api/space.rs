//! Space usage, by member and by group of keys.

use dolmen_admin::browse::{usage, watchers};
use dolmen_admin::metrics::{self, Metrics};
use dolmen_cli::shell::Suggestion;
use dolmen_client::Code;
use dolmen_client::history::usage_request::Grouping;
use dolmen_client::history::{UsageRequest, UsageResponse};
use dolmen_proto::dolmen::v1::PrefixQuota;
use dolmen_types::hex_id;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::Outcome;
use crate::session::{LONG_TIMEOUT, Session, TIMEOUT};
use crate::wire::{Problem, raw};

/// Maximum number of groups to send, the largest first.
const MAX_GROUPS: usize = 100;

pub async fn members(session: &Session) -> Outcome {
    let mut asked = JoinSet::new();
    for member in session.members().await?.view.verified().filter(|member| member.is_dolmen) {
        let (id, client) = (member.header().member_id, member.client.with_timeout(Some(TIMEOUT)));
        let (endpoint, config) = (member.endpoint.clone(), session.config.clone());
        asked.spawn(async move {
            let fetched = tokio::time::timeout(TIMEOUT, metrics::fetch_own(id, &endpoint, &config));
            let (usage, fetched) = tokio::join!(client.space_usage(UsageRequest::default()), fetched);
            // `inspect_describe` is only called if `space_usage` succeeded, so that a user without the role root is
            // refused only once.
            let described = if usage.is_ok() { client.inspect_describe().await.ok() } else { None };
            let free = described.filter(|it| it.disk_bytes > 0).map(|it| it.disk_free_bytes);
            (id, usage, free, fetched.ok().and_then(Result::ok))
        });
    }
    let member = |(id, usage, free, metrics): (u64, Result<UsageResponse, _>, Option<i64>, Option<Metrics>)| match usage
    {
        Err(error) => json!({"id": hex_id(id), "problem": <Problem as From<dolmen_client::Error>>::from(error)}),
        Ok(it) => json!({"id": hex_id(id), "usage": {
            "keys": it.keys, "disk": it.disk_bytes, "live": it.live_bytes, "superseded": it.superseded_bytes,
            "history": it.history_bytes, "log": it.log_bytes, "quota": it.quota_bytes, "fullIn": it.full_in,
            "damaged": it.damaged_records, "free": free,
        }, "restricted": metrics.as_ref().map(Metrics::restricted_prefixes)}),
    };
    let members: Value = asked.join_all().await.into_iter().map(member).collect();
    Ok(json!({"members": members, "command": Suggestion::here("dolmen space --cluster").to_string()}))
}

#[derive(Deserialize)]
pub struct GroupsParams {
    /// `resource`, `namespace` or `prefix`; anything else: whichever suits the keys.
    by: String,
    depth: u8,
}

pub async fn groups(session: &Session, GroupsParams { by, depth }: GroupsParams) -> Outcome {
    let client = session.client().await?.with_timeout(Some(LONG_TIMEOUT));
    let (by, grouping) = match by.as_str() {
        "resource" => ("resource", Grouping::Resource),
        "namespace" => ("namespace", Grouping::Namespace),
        other if other == "prefix" || !usage::has_kubernetes(&client).await? => ("prefix", Grouping::Prefix),
        _ => ("resource", Grouping::Resource),
    };
    let request = UsageRequest { by: grouping as i32, depth: depth.max(1).into() };
    let (mut usage, members) = (client.space_usage(request).await?, session.members().await?);
    let uncounted = watchers::add_other_members(&mut usage, request, &members.view, Some(LONG_TIMEOUT)).await;
    let groups = usage.groups.iter().take(MAX_GROUPS).map(|it| {
        let rate = usage::rate(it, usage.window);
        json!({
            "name": it.name, "prefix": raw(&it.prefix), "keys": it.keys, "bytes": it.bytes,
            "superseded": it.superseded_bytes, "rate": rate, "watchers": it.watchers,
        })
    });
    let depth = if grouping == Grouping::Prefix { depth.to_string() } else { String::new() };
    let command = Suggestion::here("dolmen top").flag("by", by).flag("depth", &depth);
    let quotas = match client.with_timeout(Some(TIMEOUT)).list_quotas().await {
        Ok(list) => Some(list.quotas),
        Err(error) if error.code() == Code::Unimplemented => Some(Vec::new()),
        // The groups can be read without a leader, so they are shown even if the quotas cannot be read.
        Err(_) => None,
    };
    let quota = |it: &PrefixQuota| {
        json!({
            "name": String::from_utf8_lossy(&it.prefix), "prefix": raw(&it.prefix), "bytes": it.bytes, "keys": it.keys,
            "maxBytes": it.max_bytes, "maxKeys": it.max_keys,
        })
    };
    Ok(json!({
        "quotas": quotas.map(|quotas| quotas.iter().map(quota).collect::<Value>()),
        "by": by, "groups": groups.collect::<Value>(), "total": usage.groups.len(), "uncounted": uncounted,
        "command": command.to_string(),
    }))
}
