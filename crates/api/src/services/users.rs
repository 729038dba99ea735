//! Users, roles and logins.
//!
//! Changes go through the log, which checks for root's permission; reads are answered here after a linearizable read.
//! Passwords are hashed and compared on blocking threads, in the order that [`crate::auth::logins`] defines.

use std::sync::Arc;

use bytes::Bytes;
use dolmen_auth::{Auth, AuthError, Identity, Outcome, TOKEN_LETTERS, TOKEN_PREFIX_BYTES, hash_password};
use dolmen_env::RealClock;
use dolmen_machine::Response;
use dolmen_proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListRequest, AuthRoleListResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserListRequest, AuthUserListResponse, AuthenticateRequest, AuthenticateResponse, InternalAuthenticateRequest,
};

use crate::auth::logins::LoginSource;
use crate::codec::answer::Answer;
use crate::codec::decode::decode;
use crate::codec::encode::Command;
use crate::request::call::Call;
use crate::request::identity;
use crate::request::propose::replicate;
use crate::request::relay;
use crate::state::server::unexpected_reply;
use crate::state::suspension::SuspensionCause;
use crate::status::{self, Code, Status};

/// Returns whether authentication is enabled, and the auth revision.
///
/// # Errors
/// A request that cannot be decoded; an invalid token.
pub async fn auth_status(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let _: AuthStatusRequest = decode(message)?;
    let auth = confirmed(call).await?;
    // Anonymous callers are allowed, but invalid tokens are not.
    if call.caller.token.is_some() {
        call.identify().await?;
    }
    let header = Some(call.local.header(0));
    Ok(Answer::new(&AuthStatusResponse { header, enabled: auth.is_enabled(), auth_revision: auth.revision() }))
}

/// Users and roles after everything committed before this call.
async fn confirmed(call: &Call) -> Result<Arc<Auth>, Status> {
    call.local.read_index_or_last_seen(call.deadline).await?;
    Ok(call.local.node().auth())
}

/// Lists the roles of a user.
///
/// # Errors
/// Neither root nor the user itself; an unknown user.
pub async fn user_get(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let request: AuthUserGetRequest = decode(message)?;
    let auth = confirmed(call).await?;
    auth.check_user_get(call.identify().await?.as_ref(), &request.name).map_err(status::of)?;
    let roles = auth.roles_of(&request.name).map_err(status::of)?;
    Ok(Answer::new(&AuthUserGetResponse { header: Some(call.local.header(0)), roles }))
}

/// Lists the users.
///
/// # Errors
/// The user is not root.
pub async fn user_list(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let _: AuthUserListRequest = decode(message)?;
    let auth = confirmed(call).await?;
    auth.check_admin(call.identify().await?.as_ref()).map_err(status::of)?;
    Ok(Answer::new(&AuthUserListResponse { header: Some(call.local.header(0)), users: auth.users() }))
}

/// Lists the permissions of a role.
///
/// # Errors
/// Neither root nor a user with the role; an unknown role.
pub async fn role_get(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let request: AuthRoleGetRequest = decode(message)?;
    let auth = confirmed(call).await?;
    auth.check_role_get(call.identify().await?.as_ref(), &request.role).map_err(status::of)?;
    let perm = auth.permissions_of(&request.role).map_err(status::of)?;
    Ok(Answer::new(&AuthRoleGetResponse { header: Some(call.local.header(0)), perm }))
}

/// Lists the roles.
///
/// # Errors
/// The user is not root.
pub async fn role_list(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let _: AuthRoleListRequest = decode(message)?;
    let auth = confirmed(call).await?;
    auth.check_admin(call.identify().await?.as_ref()).map_err(status::of)?;
    Ok(Answer::new(&AuthRoleListResponse { header: Some(call.local.header(0)), roles: auth.roles() }))
}

/// Adds a user. The log contains a hash of the password, never the password.
///
/// # Errors
/// A password that is too long; a failure to commit or apply the entry.
pub async fn user_add(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let mut request: AuthUserAddRequest = decode(message)?;
    if !request.options.is_some_and(|options| options.no_password) {
        request.hashed_password = hashed(call, &request.name, false, std::mem::take(&mut request.password)).await?;
    }
    replicate(call, request).await
}

/// Changes a user's password.
///
/// # Errors
/// A password that is too long; a failure to commit or apply the entry.
pub async fn user_change_password(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let mut request: AuthUserChangePasswordRequest = decode(message)?;
    // As in etcd, users without a password are detected when the change is applied, and a hash that is sent without a
    // password is stored as is. Hashing an empty password would let anyone log in.
    if !request.password.is_empty() {
        request.hashed_password = hashed(call, &request.name, false, std::mem::take(&mut request.password)).await?;
    }
    replicate(call, request).await
}

/// Hashes a password for the raft log, which never contains plain-text passwords.
async fn hashed(call: &Call, user: &str, is_login: bool, password: String) -> Result<String, Status> {
    let cost = call.local.config().bcrypt_cost;
    let work = move || hash_password(&password, cost);
    let hash = call.local.server.logins.run_limited(source(call, user), is_login, call.deadline, work).await?;
    hash.map_err(|error| Status::owned(Code::Unknown, error.to_string()))
}

fn source(call: &Call, user: &str) -> LoginSource {
    call.local.server.logins.source(user, call.transport.peer.map(|peer| peer.ip()))
}

/// Compares the password here, has the log assign a token, and does both again if users changed in between: a password changed
/// meanwhile must not give a token.
///
/// # Errors
/// Authentication is disabled; a wrong name or password; a failure to commit or apply the entry.
pub async fn authenticate(call: &Call, message: Bytes) -> Result<Answer, Status> {
    if let Some(cause) = call.local.server.suspension.cause() {
        return authenticate_suspended(call, decode(message)?, cause).await;
    }
    let mirrors = call.local.node().mirrors();
    if relay::applies(call) && !mirrors {
        return relay::send(call, message).await;
    }
    let request: AuthenticateRequest = decode(message.clone())?;
    if !mirrors {
        call.local.read_index(call.deadline).await?;
    }
    let signed = call.local.config().signed_tokens.clone();
    loop {
        // A client shadow has no password hashes from etcd, so it asks etcd to check the password while etcd is
        // reachable.
        let before = call.local.node().auth().revision();
        let is_accepted = relay::ask(call, message.clone()).await?.is_some();
        let checked = if is_accepted { before } else { login(call, &request).await? };
        // With signed tokens, the random token prefix stays empty, so that applying the entry assigns no simple token.
        let simple_token = if signed.is_some() { String::new() } else { token_prefix()? };
        let name = request.name.clone();
        let logged = InternalAuthenticateRequest { name, simple_token, ..Default::default() };
        let applied = call.propose(Command::Authenticate, logged, None).await?;
        let Response::Users(Outcome::Token(simple)) = applied else { return Err(unexpected_reply()) };
        if call.local.node().auth().revision() == checked {
            let token = match signed {
                None => {
                    let members = call.local.node().members();
                    call.local.node().tokens().for_client(simple, |id| members.members.contains_key(&id))
                }
                Some(signed) => {
                    let who = Identity { user: request.name, revision: checked };
                    let token = call.local.blocking(move || signed.assign(&who, identity::now())).await?;
                    token.ok_or(status::VERIFY_ONLY)?
                }
            };
            return Ok(Answer::new(&AuthenticateResponse { header: Some(call.local.header(0)), token }));
        }
    }
}

/// A suspended member cannot use the log. It issues a local token to users who may save a snapshot, and refuses others
/// so that they try another member.
async fn authenticate_suspended(
    call: &Call,
    request: AuthenticateRequest,
    cause: SuspensionCause,
) -> Result<Answer, Status> {
    let node = call.local.node();
    // This member's copy of the users may be outdated, so it must not issue a local token if it will serve again later.
    if cause == SuspensionCause::DiskFull {
        return Err(cause.refusal(false));
    }
    let revision = login(call, &request).await?;
    let who = Identity { user: request.name, revision };
    node.auth().check_admin(Some(&who)).map_err(|_| cause.refusal(false))?;
    let token = match call.local.config().signed_tokens.clone() {
        Some(signed) => {
            call.local.blocking(move || signed.assign(&who, identity::now())).await?.ok_or(status::VERIFY_ONLY)?
        }
        None => {
            let token = format!("{}.{}", token_prefix()?, node.status().applied);
            node.tokens().assign(&who.user, &token, RealClock::mono());
            token
        }
    };
    Ok(Answer::new(&AuthenticateResponse { header: Some(call.local.header(0)), token }))
}

/// Checks the password; returns the auth revision at which it was valid. Only the response to a wrong password is
/// delayed, so that the right one succeeds however many others are tried.
pub async fn login(call: &Call, request: &AuthenticateRequest) -> Result<u64, Status> {
    let logins = &call.local.server.logins;
    let whose = source(call, &request.name);
    let found = call.local.node().auth().password_of(&request.name);
    let outcome = match found {
        Ok(stored) => {
            let revision = stored.revision;
            let given = request.password.clone();
            let is_right = logins.run_limited(whose, true, call.deadline, move || stored.is(&given)).await?;
            if is_right { Ok(revision) } else { Err(AuthError::AuthFailed) }
        }
        Err(AuthError::NotEnabled) => return Err(status::AUTH_NOT_ENABLED),
        Err(AuthError::AuthFailed) => {
            // Hash anyway, so that an unknown user takes as long as a wrong password and timing does not reveal which
            // names exist.
            hashed(call, &request.name, true, String::new()).await?;
            Err(AuthError::AuthFailed)
        }
        Err(refused) => Err(refused),
    };
    let delay = logins.record_result(whose, outcome.is_err());
    if outcome.is_err() {
        logins.failed.add(1);
        tokio::time::sleep(delay).await;
    }
    outcome.map_err(status::of)
}

/// Random letters from a secure source.
fn token_prefix() -> Result<String, Status> {
    let mut prefix = String::with_capacity(TOKEN_PREFIX_BYTES);
    while prefix.len() < TOKEN_PREFIX_BYTES {
        let mut drawn = [0; TOKEN_PREFIX_BYTES];
        getrandom::fill(&mut drawn).map_err(|error| Status::owned(Code::Unknown, error.to_string()))?;
        // Larger bytes are discarded, because the modulo would favour the first letters.
        let rounds = 256 / TOKEN_LETTERS.len() * TOKEN_LETTERS.len();
        for byte in drawn.into_iter().filter(|byte| usize::from(*byte) < rounds) {
            if prefix.len() < TOKEN_PREFIX_BYTES {
                prefix.push(char::from(TOKEN_LETTERS[usize::from(byte) % TOKEN_LETTERS.len()]));
            }
        }
    }
    Ok(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_are_letters_and_differ() {
        let (one, other) = (token_prefix().unwrap(), token_prefix().unwrap());
        assert!(one.len() == TOKEN_PREFIX_BYTES && one.bytes().all(|byte| TOKEN_LETTERS.contains(&byte)));
        assert_ne!(one, other);
    }
}
