//! Requests that go through the log: decode, check, replicate, and return the outcome.

use std::sync::Arc;

use bytes::Bytes;
use dolmen_auth::Outcome;
use dolmen_grpc::Budget;
use dolmen_machine::Response;
use dolmen_proto::etcdserverpb::request_op::Request as Op;
use dolmen_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGrantPermissionRequest, AuthRoleGrantPermissionResponse, AuthRoleRevokePermissionRequest,
    AuthRoleRevokePermissionResponse, AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse, AuthUserGrantRoleRequest,
    AuthUserGrantRoleResponse, AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse, CompactionRequest,
    CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, PutRequest, PutResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use prost::Message;

use crate::codec::answer::Answer;
use crate::codec::decode::decode;
use crate::codec::encode::Command;
use crate::request::call::Call;
use crate::request::time_slice::in_turns;
use crate::request::{relay, space, validate};
use crate::state::server::unexpected_reply;
use crate::status::Status;
use crate::telemetry::stats::{RequestType, Timed};

/// A request that is replicated through the log.
pub trait Logged: Message + Default {
    /// The field of the log entry that contains it.
    const COMMAND: Command;
    /// The label for its duration in metrics.
    const TYPE: RequestType;
    type Response: Message;

    /// Extracts this request's response from the outcome of applying its log entry; `None` if the outcome belongs to
    /// another kind of request.
    fn response(applied: Response) -> Option<Self::Response>;
    fn header(response: &mut Self::Response) -> &mut Option<ResponseHeader>;

    /// See [`Answer::count`].
    fn count(response: &Self::Response) -> i64 {
        let _ = response;
        0
    }

    /// The approximate number of bytes by which the store may grow; 0 for requests that need no space.
    fn cost(&self) -> u64 {
        0
    }

    /// The puts that the request may execute.
    fn puts(&self) -> Vec<&PutRequest> {
        Vec::new()
    }

    /// Checks the request before it is replicated.
    ///
    /// # Errors
    /// etcd's errors, in etcd's order.
    fn check(&self, call: &Call) -> Result<(), Status> {
        let _ = call;
        Ok(())
    }
}

macro_rules! logged {
    ($($request:ident => $response:ident, $variant:ident { $($check:item)* })*) => {
        $(impl Logged for $request {
            const COMMAND: Command = Command::$variant;
            const TYPE: RequestType = RequestType::$variant;
            type Response = $response;

            fn response(applied: Response) -> Option<$response> {
                if let Response::$variant(response) = applied { Some(response) } else { None }
            }

            fn header(response: &mut $response) -> &mut Option<ResponseHeader> {
                &mut response.header
            }

            $($check)*
        })*
    };
}

logged! {
    PutRequest => PutResponse, Put {
        fn cost(&self) -> u64 {
            validate::put_cost(self)
        }
        fn puts(&self) -> Vec<&PutRequest> {
            vec![self]
        }
        fn check(&self, _: &Call) -> Result<(), Status> {
            validate::put(self)
        }
    }
    DeleteRangeRequest => DeleteRangeResponse, DeleteRange {
        fn count(response: &DeleteRangeResponse) -> i64 {
            response.deleted
        }
        fn check(&self, _: &Call) -> Result<(), Status> {
            validate::delete_range(self)
        }
    }
    TxnRequest => TxnResponse, Txn {
        fn count(response: &TxnResponse) -> i64 {
            i64::from(response.succeeded)
        }
        fn cost(&self) -> u64 {
            validate::txn_cost(self)
        }
        fn puts(&self) -> Vec<&PutRequest> {
            let puts = self.success.iter().chain(&self.failure).flat_map(|op| match &op.request {
                Some(Op::RequestPut(put)) => vec![put],
                Some(Op::RequestTxn(nested)) => nested.puts(),
                _ => Vec::new(),
            });
            puts.collect()
        }
        fn check(&self, call: &Call) -> Result<(), Status> {
            validate::txn(self, call.local.config().max_txn_ops)
        }
    }
    LeaseGrantRequest => LeaseGrantResponse, LeaseGrant {
        fn cost(&self) -> u64 {
            validate::LEASE_GRANT_COST
        }
    }
    CompactionRequest => CompactionResponse, Compaction {}
    LeaseRevokeRequest => LeaseRevokeResponse, LeaseRevoke {}
    AlarmRequest => AlarmResponse, Alarm {}
}

macro_rules! of_users {
    ($($request:ident => $response:ident, $variant:ident;)*) => {
        $(impl Logged for $request {
            const COMMAND: Command = Command::$variant;
            const TYPE: RequestType = RequestType::$variant;
            type Response = $response;

            fn response(applied: Response) -> Option<$response> {
                matches!(applied, Response::Users(Outcome::Done)).then($response::default)
            }

            fn header(response: &mut $response) -> &mut Option<ResponseHeader> {
                &mut response.header
            }
        })*
    };
}

of_users! {
    AuthEnableRequest => AuthEnableResponse, AuthEnable;
    AuthDisableRequest => AuthDisableResponse, AuthDisable;
    AuthUserAddRequest => AuthUserAddResponse, UserAdd;
    AuthUserDeleteRequest => AuthUserDeleteResponse, UserDelete;
    AuthUserChangePasswordRequest => AuthUserChangePasswordResponse, UserChangePassword;
    AuthUserGrantRoleRequest => AuthUserGrantRoleResponse, UserGrantRole;
    AuthUserRevokeRoleRequest => AuthUserRevokeRoleResponse, UserRevokeRole;
    AuthRoleAddRequest => AuthRoleAddResponse, RoleAdd;
    AuthRoleDeleteRequest => AuthRoleDeleteResponse, RoleDelete;
    AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse, RoleGrantPermission;
    AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse, RoleRevokePermission;
}

/// Checks and replicates a request that needs no other handling.
///
/// # Errors
/// The errors of [`admit`] and of [`replicate`].
pub async fn propose<R: Logged>(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let request: R = decode(message)?;
    admit(call, &request).await?;
    replicate(call, request).await
}

/// Checks that there is space for a request, and that it is valid.
///
/// # Errors
/// The errors of [`space::admit`] and [`Logged::check`].
pub async fn admit<R: Logged>(call: &Call, request: &R) -> Result<(), Status> {
    space::admit(call, request.cost(), || request.puts()).await?;
    request.check(call)
}

/// Replicates a request that has been checked.
///
/// # Errors
/// A full disk; a failure to commit or apply the entry.
pub async fn replicate<R: Logged>(call: &Call, request: R) -> Result<Answer, Status> {
    if relay::applies(call) {
        return Box::pin(relay::send(call, request.encode_to_vec().into())).await;
    }
    let who = call.identify().await?;
    let timed = Timed::start(&call.local.stats, R::TYPE);
    let local = &*call.local;
    let applied = call.propose(R::COMMAND, request, who.as_ref()).await;
    let result = match applied {
        Ok(Response::Unread(unread)) => {
            let header = local.header_without_revision();
            let budget = local.server.budget.clone();
            let then = move |read| answer::<R>(read, &budget, |revision| ResponseHeader { revision, ..header });
            in_turns(local, unread, then).await.flatten()
        }
        Ok(applied) => answer::<R>(applied, &local.server.budget, |revision| local.header(revision)),
        Err(error) => Err(error),
    };
    timed.end(&result);
    result
}

/// Converts the outcome of applying a log entry to a response. `header` makes its header from the revision, where 0
/// means the current one.
///
/// # Errors
/// No memory for the response; an outcome for another kind of request, which would be a bug.
pub fn answer<R: Logged>(
    applied: Response,
    budget: &Arc<Budget>,
    header: impl FnOnce(i64) -> ResponseHeader,
) -> Result<Answer, Status> {
    let mut response = R::response(applied).ok_or_else(unexpected_reply)?;
    let place = R::header(&mut response);
    *place = Some(header(place.as_ref().map_or(0, |header| header.revision)));
    Answer::within(&response, budget).map(|answer| answer.counting(R::count(&response)))
}
