//! The table of all errors that clients can get.
//!
//! etcd's clients decide by the *text* of a gRPC status rather than its code, so both must match exactly. This module
//! converts errors of lower layers ([`RequestError`], [`ApplyError`]) and of this crate (a bad request, a deadline) to
//! a [`Status`]; `damage` converts those of failed reads, because it also records the damage.
//!
//! Two of etcd's errors reach its clients with a code other than the one in its own list, because the server's table
//! maps them to something that is not a status: "too many requests" and "not enough started members" arrive as
//! `Unknown`. Clients have always seen that, so Dolmen does the same.

use dolmen_auth::AuthError;
pub use dolmen_grpc::{Code, IN_FLIGHT_EXHAUSTED, Status};
use dolmen_machine::ApplyError;
use dolmen_node::RequestError;
use dolmen_types::conditions::Reason;

/// The message as in etcd's log: errors of the store lack the prefix that clients see.
pub fn cause(status: &Status) -> &str {
    match status.message.strip_prefix("etcdserver: ") {
        Some(cause) if cause.starts_with("mvcc: ") => cause,
        _ => &status.message,
    }
}

/// An error of a lower layer that clients can get.
pub trait IntoStatus {
    fn into_status(self) -> Status;
}

/// The status that clients get for an error of a lower layer.
pub fn of(error: impl IntoStatus) -> Status {
    error.into_status()
}

macro_rules! table {
    ($($code:ident { $($name:ident = $text:literal $(, $reason:ident)?;)* })*) => {
        $($(pub const $name: Status = Status::new(Code::$code, concat!("etcdserver: ", $text))$(.because(Reason::$reason))?;)*)*
        /// Every status that etcd's clients know, grouped by code.
        pub const ALL: &[Status] = &[$($($name,)*)*];
    };
}

table! {
    Canceled {
        WATCH_CANCELED = "watch canceled";
        CANCELED = "request canceled";
    }
    InvalidArgument {
        EMPTY_KEY = "key is not provided";
        KEY_NOT_FOUND = "key not found";
        VALUE_PROVIDED = "value is provided";
        LEASE_PROVIDED = "lease is provided";
        TOO_MANY_OPS = "too many operations in txn request", TxnOps;
        DUPLICATE_KEY = "duplicate key given in txn request";
        INVALID_CLIENT_API_VERSION = "invalid client api version";
        INVALID_SORT_OPTION = "invalid sort option";
        MEMBER_BAD_URLS = "given member URLs are invalid";
        REQUEST_TOO_LARGE = "request is too large", RequestSize;
        USER_EMPTY = "user name is empty", Permission;
        ROLE_EMPTY = "role name is empty";
        AUTH_FAILED = "authentication failed, invalid user ID or password", Password;
        PERMISSION_NOT_GIVEN = "permission not given";
        INVALID_AUTH_MGMT = "invalid auth management";
        AUTH_OLD_REVISION = "revision of auth store is old";
        WRONG_DOWNGRADE_VERSION_FORMAT = "wrong downgrade target version format";
        INVALID_DOWNGRADE_TARGET_VERSION = "invalid downgrade target version";
    }
    DeadlineExceeded {
        ETCD_DEADLINE_EXCEEDED = "context deadline exceeded";
    }
    NotFound {
        LEASE_NOT_FOUND = "requested lease not found", LeaseNotFound;
        MEMBER_NOT_FOUND = "member not found";
    }
    PermissionDenied {
        PERMISSION_DENIED = "permission denied", Permission;
    }
    ResourceExhausted {
        NO_SPACE = "mvcc: database space exceeded", Space;
        TOO_MANY_REQUESTS_LISTED = "too many requests";
    }
    FailedPrecondition {
        LEASE_EXISTS = "lease already exists";
        MEMBER_EXISTS = "member ID already exist";
        PEER_URL_EXISTS = "Peer URLs already exists";
        MEMBER_NOT_ENOUGH_STARTED_LISTED = "re-configuration failed due to not enough started members";
        MEMBER_NOT_LEARNER = "can only promote a learner member";
        LEARNER_NOT_READY = "can only promote a learner member which is in sync with leader";
        TOO_MANY_LEARNERS = "too many learner members in cluster";
        CLUSTER_ID_MISMATCH = "cluster ID mismatch";
        ROOT_USER_NOT_EXIST = "root user does not exist";
        ROOT_ROLE_NOT_EXIST = "root user does not have root role";
        USER_ALREADY_EXIST = "user name already exists";
        USER_NOT_FOUND = "user name not found";
        ROLE_ALREADY_EXIST = "role name already exists";
        ROLE_NOT_FOUND = "role name not found";
        ROLE_NOT_GRANTED = "role is not granted to the user";
        PERMISSION_NOT_GRANTED = "permission is not granted to the role";
        AUTH_NOT_ENABLED = "authentication is not enabled";
        NOT_LEADER = "not leader";
        NOT_CAPABLE = "not capable";
        NOT_SUPPORTED_FOR_LEARNER = "rpc not supported for learner", Learner;
        BAD_LEADER_TRANSFEREE = "bad leader transferee";
        CLUSTER_VERSION_UNAVAILABLE = "cluster version not found during downgrade";
        DOWNGRADE_IN_PROCESS = "cluster has a downgrade job in progress";
        NO_INFLIGHT_DOWNGRADE = "no inflight downgrade job";
    }
    OutOfRange {
        COMPACTED = "mvcc: required revision has been compacted", Compacted;
        FUTURE_REVISION = "mvcc: required revision is a future revision", FutureRevision;
        LEASE_TTL_TOO_LARGE = "too large lease TTL";
    }
    Unavailable {
        NO_LEADER = "no leader", NoLeader;
        LEADER_CHANGED = "leader changed", NoLeader;
        STOPPED = "server stopped";
        TIMEOUT = "request timed out", Timeout;
        TIMEOUT_LEADER_FAIL = "request timed out, possibly due to previous leader failure", Timeout;
        TIMEOUT_CONNECTION_LOST = "request timed out, possibly due to connection lost", Timeout;
        TIMEOUT_WAIT_APPLIED_INDEX = "request timed out, waiting for the applied index took too long", Timeout;
        UNHEALTHY = "unhealthy cluster";
    }
    DataLoss {
        CORRUPT = "corrupt cluster";
    }
    Unauthenticated {
        INVALID_AUTH_TOKEN = "invalid auth token", Token;
    }
}

/// "too many requests" with the code that etcd sends; see the module documentation.
pub const TOO_MANY_REQUESTS: Status =
    Status::new(Code::Unknown, "etcdserver: too many requests").because(Reason::Backlog);
/// Like [`TOO_MANY_REQUESTS`], this has the code that etcd really sends (`Unknown`), not the one in its list.
pub const MEMBER_NOT_ENOUGH_STARTED: Status =
    Status::new(Code::Unknown, "etcdserver: re-configuration failed due to not enough started members");
/// etcd sends this error without mapping it to a gRPC code, so its code is `Unknown`.
pub const VERIFY_ONLY: Status = Status::new(Code::Unknown, "auth: token signing attempted with verify-only key");
/// etcd sends this error without mapping it to a gRPC code, so its code is `Unknown`.
pub const TIMEOUT_LEADER_TRANSFER: Status =
    Status::new(Code::Unknown, "etcdserver: request timed out, leader transfer took too long");
/// The caller's own deadline, in gRPC's words (etcd's list has a prefix that no server sends).
pub const DEADLINE_EXCEEDED: Status = Status::new(Code::DeadlineExceeded, "context deadline exceeded");
/// A streamed range with a sort order other than ascending keys.
pub const RANGE_STREAM_SORT: Status =
    Status::new(Code::Unimplemented, "RangeStream does not support custom sort orders");
/// A streamed range with a filter on revisions.
pub const RANGE_STREAM_FILTER: Status =
    Status::new(Code::Unimplemented, "RangeStream does not support revision filters");
/// A lease request at a member that does not lead.
pub const LEASE_NOT_PRIMARY: Status = Status::new(Code::Unknown, "not a primary lessor");

impl IntoStatus for ApplyError {
    fn into_status(self) -> Status {
        match self {
            ApplyError::Compacted => COMPACTED,
            ApplyError::FutureRevision => FUTURE_REVISION,
            ApplyError::LeaseNotFound => LEASE_NOT_FOUND,
            ApplyError::LeaseExists => LEASE_EXISTS,
            ApplyError::LeaseTtlTooLarge => LEASE_TTL_TOO_LARGE,
            ApplyError::KeyNotFound => KEY_NOT_FOUND,
            ApplyError::Corrupt => CORRUPT,
            ApplyError::NoSpace => NO_SPACE,
            ApplyError::MemberExists => MEMBER_EXISTS,
            ApplyError::MemberNotFound => MEMBER_NOT_FOUND,
            ApplyError::PeerUrlExists => PEER_URL_EXISTS,
            ApplyError::MemberNotLearner => MEMBER_NOT_LEARNER,
            ApplyError::TooManyLearners => TOO_MANY_LEARNERS,
            ApplyError::NotEnoughStarted => MEMBER_NOT_ENOUGH_STARTED,
            ApplyError::Auth(error) => of(error),
            ApplyError::NotSupported => Status::new(Code::Unimplemented, "not yet supported: this kind of request"),
        }
    }
}

/// etcd sends this with neither a code nor the usual prefix.
pub const NO_PASSWORD_USER: Status =
    Status::new(Code::Unknown, "auth: authentication failed, password was given for no password user");

impl IntoStatus for AuthError {
    fn into_status(self) -> Status {
        match self {
            AuthError::RootUserNotExist => ROOT_USER_NOT_EXIST,
            AuthError::RootRoleNotExist => ROOT_ROLE_NOT_EXIST,
            AuthError::UserExists => USER_ALREADY_EXIST,
            AuthError::UserEmpty => USER_EMPTY,
            AuthError::UserNotFound => USER_NOT_FOUND,
            AuthError::RoleExists => ROLE_ALREADY_EXIST,
            AuthError::RoleNotFound => ROLE_NOT_FOUND,
            AuthError::RoleEmpty => ROLE_EMPTY,
            AuthError::AuthFailed => AUTH_FAILED,
            AuthError::PermissionNotGiven => PERMISSION_NOT_GIVEN,
            AuthError::PermissionDenied => PERMISSION_DENIED,
            AuthError::RoleNotGranted => ROLE_NOT_GRANTED,
            AuthError::PermissionNotGranted => PERMISSION_NOT_GRANTED,
            AuthError::NotEnabled => AUTH_NOT_ENABLED,
            AuthError::InvalidToken => INVALID_AUTH_TOKEN,
            AuthError::InvalidManagement => INVALID_AUTH_MGMT,
            AuthError::OldRevision => AUTH_OLD_REVISION,
            AuthError::NoPasswordUser => NO_PASSWORD_USER,
        }
    }
}

impl IntoStatus for RequestError {
    fn into_status(self) -> Status {
        match self {
            RequestError::Apply(error) => of(error),
            RequestError::TooManyRequests => TOO_MANY_REQUESTS,
            RequestError::NoLeader => NO_LEADER,
            RequestError::NotLeader { .. } => NOT_LEADER,
            RequestError::LeaderChanged => LEADER_CHANGED,
            RequestError::Timeout => TIMEOUT,
            RequestError::TimeoutLeaderFailure => TIMEOUT_LEADER_FAIL,
            RequestError::TimeoutConnectionLost => TIMEOUT_CONNECTION_LOST,
            RequestError::Stopped => STOPPED,
            RequestError::BadTransferee => BAD_LEADER_TRANSFEREE,
            RequestError::TransferTimeout => TIMEOUT_LEADER_TRANSFER,
            RequestError::LearnerNotReady => LEARNER_NOT_READY,
            RequestError::Learner => NOT_SUPPORTED_FOR_LEARNER,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The client library's own list (`api/v3rpc/rpctypes`), copied independently of the table above.
    const EXPECTED: &[(u8, &[&str])] = &[
        (
            3,
            &[
                "key is not provided",
                "key not found",
                "value is provided",
                "lease is provided",
                "too many operations in txn request",
                "duplicate key given in txn request",
                "invalid client api version",
                "invalid sort option",
                "given member URLs are invalid",
                "request is too large",
                "user name is empty",
                "role name is empty",
                "authentication failed, invalid user ID or password",
                "permission not given",
                "invalid auth management",
                "revision of auth store is old",
                "wrong downgrade target version format",
                "invalid downgrade target version",
            ],
        ),
        (4, &["context deadline exceeded"]),
        (5, &["requested lease not found", "member not found"]),
        (7, &["permission denied"]),
        (8, &["mvcc: database space exceeded", "too many requests"]),
        (
            9,
            &[
                "lease already exists",
                "member ID already exist",
                "Peer URLs already exists",
                "re-configuration failed due to not enough started members",
                "can only promote a learner member",
                "can only promote a learner member which is in sync with leader",
                "too many learner members in cluster",
                "cluster ID mismatch",
                "root user does not exist",
                "root user does not have root role",
                "user name already exists",
                "user name not found",
                "role name already exists",
                "role name not found",
                "role is not granted to the user",
                "permission is not granted to the role",
                "authentication is not enabled",
                "not leader",
                "not capable",
                "rpc not supported for learner",
                "bad leader transferee",
                "cluster version not found during downgrade",
                "cluster has a downgrade job in progress",
                "no inflight downgrade job",
            ],
        ),
        (
            11,
            &[
                "mvcc: required revision has been compacted",
                "mvcc: required revision is a future revision",
                "too large lease TTL",
            ],
        ),
        (
            14,
            &[
                "no leader",
                "leader changed",
                "server stopped",
                "request timed out",
                "request timed out, possibly due to previous leader failure",
                "request timed out, possibly due to connection lost",
                "request timed out, waiting for the applied index took too long",
                "unhealthy cluster",
            ],
        ),
        (15, &["corrupt cluster"]),
        (16, &["invalid auth token"]),
        (1, &["watch canceled", "request canceled"]),
    ];

    #[test]
    fn the_table_is_etcds_list_word_for_word() {
        let mut expected: Vec<(u8, String)> = EXPECTED
            .iter()
            .flat_map(|(code, texts)| texts.iter().map(|text| (*code, format!("etcdserver: {text}"))))
            .collect();
        let mut got: Vec<(u8, String)> =
            ALL.iter().map(|status| (status.code.number() as u8, status.message.to_string())).collect();
        expected.sort();
        got.sort();
        assert_eq!(expected.len(), 63);
        assert_eq!(got, expected);
    }

    #[test]
    fn two_errors_leave_the_server_with_another_code_than_listed() {
        for (sent, listed) in [
            (TOO_MANY_REQUESTS, TOO_MANY_REQUESTS_LISTED),
            (MEMBER_NOT_ENOUGH_STARTED, MEMBER_NOT_ENOUGH_STARTED_LISTED),
        ] {
            assert_eq!(sent.code, Code::Unknown);
            assert_eq!(sent.message, listed.message);
        }
        assert_eq!(of(RequestError::TooManyRequests), TOO_MANY_REQUESTS);
    }

    #[test]
    fn errors_of_lower_layers_keep_their_text() {
        // Each `Display` below only names its own layer; the edge adds the prefix.
        for error in [
            ApplyError::Compacted,
            ApplyError::FutureRevision,
            ApplyError::LeaseNotFound,
            ApplyError::LeaseExists,
            ApplyError::LeaseTtlTooLarge,
            ApplyError::KeyNotFound,
            ApplyError::Corrupt,
            ApplyError::NoSpace,
            ApplyError::MemberExists,
            ApplyError::MemberNotFound,
            ApplyError::PeerUrlExists,
            ApplyError::MemberNotLearner,
            ApplyError::TooManyLearners,
            ApplyError::NotEnoughStarted,
            AuthError::RootUserNotExist.into(),
            AuthError::RootRoleNotExist.into(),
            AuthError::UserExists.into(),
            AuthError::UserEmpty.into(),
            AuthError::UserNotFound.into(),
            AuthError::RoleExists.into(),
            AuthError::RoleNotFound.into(),
            AuthError::RoleEmpty.into(),
            AuthError::AuthFailed.into(),
            AuthError::PermissionNotGiven.into(),
            AuthError::PermissionDenied.into(),
            AuthError::RoleNotGranted.into(),
            AuthError::PermissionNotGranted.into(),
            AuthError::NotEnabled.into(),
            AuthError::InvalidToken.into(),
            AuthError::InvalidManagement.into(),
            AuthError::OldRevision.into(),
        ] {
            assert_eq!(of(error).message, format!("etcdserver: {error}"));
        }
        for error in [
            RequestError::TooManyRequests,
            RequestError::NoLeader,
            RequestError::NotLeader { leader: None },
            RequestError::LeaderChanged,
            RequestError::Timeout,
            RequestError::TimeoutLeaderFailure,
            RequestError::TimeoutConnectionLost,
            RequestError::BadTransferee,
            RequestError::TransferTimeout,
            RequestError::LearnerNotReady,
            RequestError::Learner,
            RequestError::Stopped,
        ] {
            let text = format!("etcdserver: {error}");
            assert_eq!(of(error).message, text);
        }
    }
}
