//! Creates the users of `--initial-users` and enables authentication. Every step can be repeated, by any member.

use std::time::Duration;

use bytes::Bytes;
use dolmen_auth::{ROOT, hash_password};
use dolmen_client::prefix_end;
use dolmen_proto::authpb::{Permission, permission};
use dolmen_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, InternalRaftRequest,
};
use dolmen_types::error_chain;

use super::Services;
use crate::config::users::User;

/// Pause before another attempt.
const PAUSE: Duration = Duration::from_millis(500);

/// Returns once authentication is enabled; at once if there are no `users`.
pub async fn enable(services: &Services, users: &[User], bcrypt_cost: u32) {
    while !users.is_empty() && !services.node.is_auth_enabled() {
        match attempt(services, users, bcrypt_cost).await {
            Ok(()) => tracing::info!(users = users.len(), "enabled authentication, as --initial-users asks"),
            // Another member was quicker.
            Err(_) if services.node.is_auth_enabled() => {}
            Err(error) => {
                tracing::warn!(error, "cannot enable authentication yet; clients are not served until then");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

async fn attempt(services: &Services, users: &[User], bcrypt_cost: u32) -> Result<(), String> {
    let none = InternalRaftRequest::default;
    let propose = async |request| services.propose(request).await.map(drop).map_err(|error| error_chain(&error));
    // Members do this together, so what another one has added in the meantime is no error.
    let has_user = |name: &str| services.node.auth().roles_of(name).is_ok();
    let has_role = |name: &str| services.node.auth().permissions_of(name).is_ok();
    for User { name, password, prefix } in users {
        if !has_user(name) {
            let password = password.clone();
            let hashed = tokio::task::spawn_blocking(move || hash_password(&password, bcrypt_cost)).await;
            let hashed_password = hashed.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
            let add = AuthUserAddRequest { name: name.clone(), hashed_password, ..AuthUserAddRequest::default() };
            let added = propose(InternalRaftRequest { auth_user_add: Some(add), ..none() }).await;
            added.or_else(|error| if has_user(name) { Ok(()) } else { Err(error) })?;
        }
        // The role is granted last, so a user with any role is complete, or was set up by hand.
        if name != ROOT && services.node.auth().roles_of(name).is_ok_and(|roles| !roles.is_empty()) {
            continue;
        }
        let add = AuthRoleAddRequest { name: name.clone() };
        let added = propose(InternalRaftRequest { auth_role_add: Some(add), ..none() }).await;
        added.or_else(|error| if has_role(name) { Ok(()) } else { Err(error) })?;
        if name != ROOT {
            let grant = AuthRoleGrantPermissionRequest { name: name.clone(), perm: Some(read_and_write(prefix)) };
            propose(InternalRaftRequest { auth_role_grant_permission: Some(grant), ..none() }).await?;
        }
        let grant = AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() };
        propose(InternalRaftRequest { auth_user_grant_role: Some(grant), ..none() }).await?;
    }
    propose(InternalRaftRequest { auth_enable: Some(AuthEnableRequest {}), ..none() }).await
}

/// The permission for all keys with a prefix, as `etcdctl role grant-permission --prefix` grants it.
fn read_and_write(prefix: &str) -> Permission {
    let key = Bytes::copy_from_slice(if prefix.is_empty() { b"\0" } else { prefix.as_bytes() });
    Permission { perm_type: permission::Type::Readwrite as i32, key, range_end: prefix_end(prefix.as_bytes()).into() }
}
