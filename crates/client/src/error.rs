//! Errors, worded as by etcd's Go client.
//!
//! Scripts match these texts, so [`Error`]'s `Display` is exact:
//!
//! * an error that etcd defines prints only etcd's text: `etcdserver: permission denied`;
//! * any other gRPC status prints as `rpc error: code = Unavailable desc = ...`;
//! * a call that exceeded its own time limit prints `context deadline exceeded`;
//! * a mistake found before anything was sent prints its own text.

use std::fmt;
use std::sync::Arc;

use dolmen_proto::Code;

/// Texts of etcd errors that this client or its callers handle.
pub mod text {
    /// A login while authentication is disabled.
    pub const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
    /// The token predates a change of users or roles; the client repeats the call.
    pub const AUTH_OLD_REVISION: &str = "etcdserver: revision of auth store is old";
    /// The requested revision is older than the last compaction.
    pub const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
    /// The requested revision does not exist yet.
    pub const FUTURE_REVISION: &str = "etcdserver: mvcc: required revision is a future revision";
    /// The token has expired or is unknown to the member; the client fetches a new one.
    pub const INVALID_AUTH_TOKEN: &str = "etcdserver: invalid auth token";
    /// The lease has expired, was revoked or never existed.
    pub const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
    /// The member has no leader, and the call requires one.
    pub const NO_LEADER: &str = "etcdserver: no leader";
    /// The store has reached its quota, and the `NOSPACE` alarm is active.
    pub const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
    /// Only the leader can execute the call.
    pub const NOT_LEADER: &str = "etcdserver: not leader";
    /// The member is a learner, which serves few calls.
    pub const NOT_SUPPORTED_FOR_LEARNER: &str = "etcdserver: rpc not supported for learner";
    /// The user's roles do not allow the call.
    pub const PERMISSION_DENIED: &str = "etcdserver: permission denied";
    /// The request exceeds the server's `--max-request-bytes`.
    pub const REQUEST_TOO_LARGE: &str = "etcdserver: request is too large";
    /// The transaction exceeds the server's `--max-txn-ops`.
    pub const TOO_MANY_OPERATIONS: &str = "etcdserver: too many operations in txn request";
    /// Authentication is enabled, and the call carries no token.
    pub const USER_EMPTY: &str = "etcdserver: user name is empty";
    /// No user has this name, such as the common name of a client certificate.
    pub const USER_NOT_FOUND: &str = "etcdserver: user name not found";
}

/// Errors that etcd's client knows by name: they print without a code. Three server errors are missing, because the Go
/// client does not know them either: `client api version`, `... applied index took too long` and those of a `Watch`.
/// Source: etcd `api/v3rpc/rpctypes/error.go` (`errStringToError`).
const KNOWN: &[(Code, &str)] = &[
    (Code::InvalidArgument, "etcdserver: key is not provided"),
    (Code::InvalidArgument, "etcdserver: key not found"),
    (Code::InvalidArgument, "etcdserver: value is provided"),
    (Code::InvalidArgument, "etcdserver: lease is provided"),
    (Code::InvalidArgument, "etcdserver: too many operations in txn request"),
    (Code::InvalidArgument, "etcdserver: duplicate key given in txn request"),
    (Code::InvalidArgument, "etcdserver: invalid sort option"),
    (Code::OutOfRange, text::COMPACTED),
    (Code::OutOfRange, text::FUTURE_REVISION),
    (Code::ResourceExhausted, text::NO_SPACE),
    (Code::NotFound, text::LEASE_NOT_FOUND),
    (Code::FailedPrecondition, "etcdserver: lease already exists"),
    (Code::OutOfRange, "etcdserver: too large lease TTL"),
    (Code::FailedPrecondition, "etcdserver: member ID already exist"),
    (Code::FailedPrecondition, "etcdserver: Peer URLs already exists"),
    (Code::FailedPrecondition, "etcdserver: re-configuration failed due to not enough started members"),
    (Code::InvalidArgument, "etcdserver: given member URLs are invalid"),
    (Code::NotFound, "etcdserver: member not found"),
    (Code::FailedPrecondition, "etcdserver: can only promote a learner member"),
    (Code::FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader"),
    (Code::FailedPrecondition, "etcdserver: too many learner members in cluster"),
    (Code::FailedPrecondition, "etcdserver: cluster ID mismatch"),
    (Code::InvalidArgument, "etcdserver: request is too large"),
    (Code::ResourceExhausted, "etcdserver: too many requests"),
    (Code::FailedPrecondition, "etcdserver: root user does not exist"),
    (Code::FailedPrecondition, "etcdserver: root user does not have root role"),
    (Code::FailedPrecondition, "etcdserver: user name already exists"),
    (Code::InvalidArgument, text::USER_EMPTY),
    (Code::FailedPrecondition, text::USER_NOT_FOUND),
    (Code::FailedPrecondition, "etcdserver: role name already exists"),
    (Code::FailedPrecondition, "etcdserver: role name not found"),
    (Code::InvalidArgument, "etcdserver: role name is empty"),
    (Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password"),
    (Code::PermissionDenied, text::PERMISSION_DENIED),
    (Code::FailedPrecondition, "etcdserver: role is not granted to the user"),
    (Code::FailedPrecondition, "etcdserver: permission is not granted to the role"),
    (Code::FailedPrecondition, text::AUTH_NOT_ENABLED),
    (Code::Unauthenticated, text::INVALID_AUTH_TOKEN),
    (Code::InvalidArgument, "etcdserver: invalid auth management"),
    (Code::InvalidArgument, text::AUTH_OLD_REVISION),
    (Code::Unavailable, text::NO_LEADER),
    (Code::FailedPrecondition, text::NOT_LEADER),
    (Code::Unavailable, "etcdserver: leader changed"),
    (Code::FailedPrecondition, "etcdserver: not capable"),
    (Code::Unavailable, "etcdserver: server stopped"),
    (Code::Unavailable, "etcdserver: request timed out"),
    (Code::Unavailable, "etcdserver: request timed out, possibly due to previous leader failure"),
    (Code::Unavailable, "etcdserver: request timed out, possibly due to connection lost"),
    (Code::Unavailable, "etcdserver: unhealthy cluster"),
    (Code::DataLoss, "etcdserver: corrupt cluster"),
    (Code::FailedPrecondition, text::NOT_SUPPORTED_FOR_LEARNER),
    (Code::FailedPrecondition, "etcdserver: bad leader transferee"),
    (Code::FailedPrecondition, "etcdserver: cluster version not found during downgrade"),
    (Code::InvalidArgument, "etcdserver: wrong downgrade target version format"),
    (Code::InvalidArgument, "etcdserver: invalid downgrade target version"),
    (Code::FailedPrecondition, "etcdserver: cluster has a downgrade job in progress"),
    (Code::FailedPrecondition, "etcdserver: no inflight downgrade job"),
];

/// Why a call failed.
///
/// ```
/// use dolmen_client::{Code, Error};
///
/// let denied = Error::status(Code::PermissionDenied, "etcdserver: permission denied");
/// assert_eq!(denied.to_string(), "etcdserver: permission denied");
/// assert!(denied.is_known());
///
/// let lost = Error::status(Code::Unavailable, "error reading from server: EOF");
/// assert_eq!(lost.to_string(), "rpc error: code = Unavailable desc = error reading from server: EOF");
/// ```
#[derive(Clone, Debug)]
pub struct Error {
    kind: Kind,
    connection: Option<Arc<ConnectionError>>,
}

#[derive(Clone, Debug)]
enum Kind {
    /// One of [`KNOWN`], and the code that came with it.
    Etcd(Code, &'static str, Code),
    /// Any other status.
    Status(Code, String),
    /// The call exceeded its own time limit.
    Deadline,
    /// The call was cancelled by the caller, or because the client was dropped.
    Canceled,
    /// Detected by the client itself, without a status from a server.
    Client(String),
    /// The call was not made, because the password or token would have left TLS.
    LoginWithheld(String),
}

impl Error {
    /// An error with a gRPC code and a message, as servers send them.
    pub fn status(code: Code, message: impl Into<String>) -> Error {
        let message = message.into();
        let kind = match KNOWN.iter().find(|(_, text)| *text == message) {
            Some((known, text)) => Kind::Etcd(*known, text, code),
            None => Kind::Status(code, message),
        };
        Error { kind, connection: None }
    }

    /// A caller's mistake or a local problem, detected without asking a server.
    pub fn client(text: impl Into<String>) -> Error {
        Error { kind: Kind::Client(text.into()), connection: None }
    }

    /// The call exceeded its own time limit: `context deadline exceeded`.
    pub fn deadline() -> Error {
        Error { kind: Kind::Deadline, connection: None }
    }

    /// The caller cancelled the call: `context canceled`.
    pub fn canceled() -> Error {
        Error { kind: Kind::Canceled, connection: None }
    }

    pub(crate) fn login_withheld(url: &str) -> Error {
        // A server has chosen this text.
        let url = url.escape_debug();
        let text = format!(
            "{url} was not asked, because the login would be sent without TLS; add a URL of that member to the endpoints"
        );
        Error { kind: Kind::LoginWithheld(text), connection: None }
    }

    pub(crate) fn with_connection(mut self, last: Option<Arc<ConnectionError>>) -> Error {
        self.connection = self.connection.or(last);
        self
    }

    /// The gRPC code; [`Code::Unknown`] for an error detected by the client.
    pub fn code(&self) -> Code {
        match &self.kind {
            Kind::Etcd(code, ..) | Kind::Status(code, _) => *code,
            Kind::Deadline => Code::DeadlineExceeded,
            Kind::Canceled => Code::Canceled,
            Kind::Client(_) | Kind::LoginWithheld(_) => Code::Unknown,
        }
    }

    /// As [`Error::code`], but for an error that etcd defines, the code that the server sent with its text.
    pub fn sent_code(&self) -> Code {
        match self.kind {
            Kind::Etcd(_, _, sent) => sent,
            _ => self.code(),
        }
    }

    /// The message without a code.
    pub fn message(&self) -> &str {
        match &self.kind {
            Kind::Etcd(_, text, _) => text,
            Kind::Status(_, text) | Kind::Client(text) | Kind::LoginWithheld(text) => text,
            Kind::Deadline => "context deadline exceeded",
            Kind::Canceled => "context canceled",
        }
    }

    /// The error with its gRPC code, even if etcd defines it: how Go's client prints the error that ends a stream.
    ///
    /// ```
    /// use dolmen_client::{Code, Error};
    ///
    /// let denied = Error::status(Code::PermissionDenied, "etcdserver: permission denied");
    /// assert_eq!(denied.with_code(), "rpc error: code = PermissionDenied desc = etcdserver: permission denied");
    /// ```
    pub fn with_code(&self) -> String {
        match &self.kind {
            Kind::Etcd(code, message, _) => format!("rpc error: code = {} desc = {message}", code),
            _ => self.to_string(),
        }
    }

    /// True for an error that etcd defines (`etcdserver: ...`).
    pub fn is_known(&self) -> bool {
        matches!(self.kind, Kind::Etcd(..))
    }

    /// True when the call exceeded its own time limit. A write may or may not have happened.
    pub fn is_timeout(&self) -> bool {
        matches!(self.kind, Kind::Deadline)
    }

    /// True when a call of [`crate::Client::at`] was not made, because the password or token would have left TLS.
    pub fn is_login_withheld(&self) -> bool {
        matches!(self.kind, Kind::LoginWithheld(_))
    }

    /// True when this is the etcd error with that text, one of [`text`].
    pub fn is(&self, text: &str) -> bool {
        matches!(self.kind, Kind::Etcd(_, own, _) if own == text)
    }

    /// The last failed connection attempt, when no endpoint could be reached.
    pub fn connection(&self) -> Option<&ConnectionError> {
        self.connection.as_deref()
    }

    /// The error as a gRPC status with its code, even if etcd defines it: what Go's client logs.
    pub(crate) fn status_text(&self) -> String {
        format!("rpc error: code = {} desc = {}", self.code(), self.message())
    }

    /// True when retrying on another stream is pointless: for all codes but `Unavailable` and `Internal`.
    pub(crate) fn is_halt(&self) -> bool {
        !matches!(self.code(), Code::Unavailable | Code::Internal)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            // Dolmen's own messages print without a code, like etcd's known errors.
            Kind::Status(_, message) if message.starts_with("dolmen: ") => out.write_str(message),
            Kind::Status(code, message) => write!(out, "rpc error: code = {} desc = {message}", code),
            _ => out.write_str(self.message()),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.connection.as_deref().map(|cause| cause as &(dyn std::error::Error + 'static))
    }
}

/// Why an endpoint could not be reached.
#[derive(Clone, Debug)]
pub struct ConnectionError {
    /// As configured.
    pub endpoint: String,
    pub reason: ConnectionReason,
    /// The text of Go's client: `transport: Error while dialing: dial tcp 127.0.0.1:2379: connect: connection refused`.
    pub text: String,
}

/// Reason of a [`ConnectionError`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ConnectionReason {
    /// Nothing listens on that address.
    Refused,
    /// The name cannot be resolved.
    UnknownHost,
    /// No answer in time.
    Timeout,
    /// This client rejected the server's certificate.
    ServerCertificate,
    /// The server rejected this client's certificate, or requires one and got none.
    ClientCertificate,
    /// The server does not speak TLS, or not HTTP/2.
    Protocol,
    /// A file of the TLS configuration is missing or invalid.
    Configuration,
    /// Anything else; see [`ConnectionError::text`].
    Other,
}

/// What is known of a failed connection beyond its [`ConnectionReason`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Cause {
    /// Why this client rejected the server's certificate.
    Certificate(dolmen_types::conditions::CertificateFault),
    /// The server closed the connection without an explanation.
    Closed,
}

impl fmt::Display for ConnectionError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "connection error: desc = \"{}\"", self.text)
    }
}

impl std::error::Error for ConnectionError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_is_what_the_go_client_prints() {
        let table = [
            (Error::status(Code::Unavailable, "etcdserver: no leader"), "etcdserver: no leader"),
            // A text that the Go client does not know keeps its code.
            (
                Error::status(Code::InvalidArgument, "etcdserver: permission not given"),
                "rpc error: code = InvalidArgument desc = etcdserver: permission not given",
            ),
            (Error::status(Code::Other(99), "odd"), "rpc error: code = Code(99) desc = odd"),
            (Error::deadline(), "context deadline exceeded"),
            (Error::canceled(), "context canceled"),
            (Error::client("etcdclient: no available endpoints"), "etcdclient: no available endpoints"),
        ];
        for (error, text) in table {
            assert_eq!(error.to_string(), text);
        }
    }

    #[test]
    fn a_known_text_brings_its_own_code() {
        let error = Error::status(Code::Unknown, text::LEASE_NOT_FOUND);
        assert_eq!((error.code(), error.sent_code()), (Code::NotFound, Code::Unknown));
        assert!(error.is(text::LEASE_NOT_FOUND) && !error.is(text::NO_LEADER));
    }
}
