//! Relays writes and logins that a shadow receives. A shadow proposes nothing, so it sends them to etcd as a client,
//! and etcd's own checks apply.

use bytes::Bytes;

use crate::codec::answer::Answer;
use crate::methods::Method;
use crate::request::call::Call;
use crate::status::{self, Status};

/// Whether this member is a shadow, and the call is one that undo needs. The node refuses all other changes.
pub fn applies(call: &Call) -> bool {
    use Method::{Authenticate, DeleteRange, LeaseGrant, LeaseRevoke, Put, Txn};
    call.local.node().is_shadow()
        && matches!(call.method, Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke | Authenticate)
}

/// Returns etcd's response to the request.
///
/// # Errors
/// A write by a user other than root; etcd's errors.
pub async fn send(call: &Call, request: Bytes) -> Result<Answer, Status> {
    if call.method != Method::Authenticate {
        // etcd sees the shadow's credentials, so the caller must currently have every permission. A read index normally
        // brings the local users and roles up to date. An up-to-date client shadow skips it: it polls etcd for users
        // and roles, so waiting for the latest write would not refresh them.
        if !call.local.server.host.as_ref().is_some_and(|host| host.follows_closely()) {
            call.local.read_index(call.deadline).await?;
        }
        call.is_root().await?;
    }
    pass_on(call, request).await
}

/// If this member is a client shadow that is following etcd, forwards a request and returns etcd's response. The caller
/// must be permitted to make the request.
///
/// # Errors
/// etcd's errors.
pub async fn ask(call: &Call, request: Bytes) -> Result<Option<Answer>, Status> {
    if !call.local.node().mirrors() || call.local.read_index(call.deadline).await.is_err() {
        return Ok(None);
    }
    pass_on(call, request).await.map(Some)
}

async fn pass_on(call: &Call, request: Bytes) -> Result<Answer, Status> {
    let relayed = call.local.server.host.as_ref().and_then(|host| host.relay(call.method.info().path, request));
    let response = relayed.ok_or(status::NOT_SUPPORTED_FOR_LEARNER)?.await?;
    Ok(Answer::of(Answer::buffer(0), vec![response]))
}
