//! Users and roles.

use dolmen_admin::browse::access::{self, Directory};
use dolmen_cli::shell::Suggestion;
use dolmen_client::authpb::Permission;
use dolmen_client::authpb::permission::Type;
use dolmen_types::KeyRange;
use serde_json::{Value, json};

use super::Outcome;
use crate::session::Session;
use crate::wire::raw;

pub async fn directory(session: &Session) -> Outcome {
    let client = session.quorum().await?;
    let (is_enabled, found) = (access::is_enabled(&client).await?, Directory::read(&client, session.user()).await?);
    let users = found.users.iter().map(|(name, roles)| json!({"name": name, "roles": roles}));
    let roles = found.roles.iter();
    let roles =
        roles.map(|(name, all)| json!({"name": name, "permissions": all.iter().map(permission).collect::<Value>()}));
    Ok(json!({
        "enabled": is_enabled,
        "users": users.collect::<Value>(),
        "roles": roles.collect::<Value>(),
        "own": found.is_own,
        "truncated": found.is_truncated,
        "commands": {
            "users": Suggestion::here("etcdctl user list").to_string(),
            "roles": Suggestion::here("etcdctl role get ROLE").to_string(),
        },
    }))
}

fn permission(it: &Permission) -> Value {
    let range = KeyRange::parse(it.key.clone(), it.range_end.clone());
    json!({
        "read": it.perm_type != Type::Write as i32,
        "write": it.perm_type != Type::Read as i32,
        "start": raw(range.start()),
        "end": range.end().map(raw),
    })
}
