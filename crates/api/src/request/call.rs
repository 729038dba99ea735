//! One call: its caller, connection and deadline, and the state of the server needed to answer it.

use std::net::SocketAddr;
use std::sync::Arc;

use dolmen_auth::Identity;
use dolmen_grpc::frame::{self, Encoding};
use dolmen_grpc::{Deadline, Peer};
use dolmen_node::Response;
use dolmen_types::conditions::{Condition, Reason};
use http::header::{AUTHORIZATION, HeaderName};
use http::{HeaderMap, HeaderValue};
use tokio::time::Instant;

use crate::codec::encode::Command;
use crate::methods::Method;
use crate::request::audit::Facts;
use crate::request::connection::Connection;
use crate::request::observation::Observation;
use crate::state::server::Local;
use crate::status::{self, Status};
use crate::telemetry::callers::{CallCounter, Callers, address_text};

// Header names are parsed once, because every call looks them up.
static CLIENT_API_VERSION: HeaderName = HeaderName::from_static("client-api-version");
static TOKEN: HeaderName = HeaderName::from_static("token");
static HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
static GATEWAY_ACCEPT: HeaderName = HeaderName::from_static("grpcgateway-accept");

/// The context of a call, which handlers get in addition to the request message.
pub struct Call {
    pub local: Arc<Local>,
    pub method: Method,
    /// When the caller stops waiting.
    pub deadline: Deadline,
    /// The encoding of the request's messages.
    pub encoding: Encoding,
    pub caller: Caller,
    pub transport: Arc<Transport>,
    pub observation: Option<Box<Observation>>,
}

/// What the headers of a call say about its caller. Nothing is verified.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The unmodified value of `token`, or else of `authorization`.
    pub token: Option<HeaderValue>,
    /// The caller requires a leader: it wants an error if this member has none.
    pub wants_leader: bool,
    /// The call was forwarded by a JSON gateway.
    pub through_gateway: bool,
}

/// Properties of a connection, shared by all its calls.
#[derive(Clone, Debug, Default)]
pub struct Transport {
    /// The client's address; `None` on a Unix socket.
    pub peer: Option<SocketAddr>,
    /// The connection uses TLS.
    pub secure: bool,
    /// The client has shown a certificate, which was verified in the handshake.
    pub has_certificate: bool,
    /// The common name of the client's certificate, verified in the handshake.
    pub common_name: Option<String>,
    /// The calls come through this member's JSON gateway.
    pub is_json: bool,
    /// Memory held by the connection's watch streams.
    pub watches: Arc<dolmen_watch::Connection>,
    pub(crate) calls: CallCounter,
    pub(crate) connection: Arc<Connection>,
}

impl Transport {
    /// A new connection, which is counted in `callers`.
    pub(crate) fn new(Peer { address: peer, secure, has_certificate, common_name }: Peer, callers: &Callers) -> Self {
        let address = peer.map(|peer| peer.ip().to_canonical());
        let connection = Arc::new(Connection::new(address, common_name.as_deref()));
        let calls = callers.connect(address);
        Self { peer, secure, has_certificate, common_name, is_json: false, watches: Arc::default(), calls, connection }
    }

    /// The condition for one failed request on this connection.
    pub(crate) fn failure(&self, reason: Reason, evidence: impl ToString) -> Condition {
        let client = address_text(self.peer.map(|peer| peer.ip().to_canonical()));
        let user = self.common_name.as_ref().map(|name| format!("CN={name}")).unwrap_or_default();
        Condition { user, ..Condition::new(reason.kind_of_request(), evidence).because(reason).about(client) }
    }
}

impl Call {
    /// Decides whether to accept a call, in etcd's order: whether this member is a learner, the client's version, and
    /// whether the client needs a leader. Before the client's version, it checks whether a majority considers this
    /// member's state wrong.
    ///
    /// # Errors
    /// Malformed headers, or the first check that fails.
    pub fn admit(
        local: Arc<Local>,
        transport: Arc<Transport>,
        method: Method,
        headers: &HeaderMap,
    ) -> Result<Self, Status> {
        let refuse = |error: Status| {
            // `dolmen doctor` probes members with a lease revocation, so refusals of that method are not recorded.
            if method.is_for_applications() && method != Method::LeaseRevoke {
                local.server.conditions.record(transport.failure(error.reason, format_args!("{method:?}: {error}")));
            }
            Err(error)
        };
        let is_sampled = transport.calls.count();
        let encoding = frame::encoding(headers)?;
        // A timeout too long for the clock means no timeout.
        let deadline = frame::timeout(headers)?.and_then(|timeout| Instant::now().checked_add(timeout));
        if let Some(cause) = local.server.suspension.cause().filter(|_| !method.is_for_suspended()) {
            return Err(cause.refusal(method == Method::Range || method.info().is_stream()));
        }
        let now = local.node().status();
        // Serializable ranges are allowed; the handler checks that once the request is decoded.
        if !now.serves_clients() && !method.is_for_learners() {
            return refuse(status::NOT_SUPPORTED_FOR_LEARNER);
        }
        // A member whose state is known to be wrong only serves methods for inspection.
        if local.node().agreement().is_fenced() && !method.is_for_inspection() {
            return refuse(status::CORRUPT);
        }
        let version = match headers.get(&CLIENT_API_VERSION) {
            None => "unknown",
            Some(version) => std::str::from_utf8(version.as_bytes()).map_err(|_| status::INVALID_CLIENT_API_VERSION)?,
        };
        local.stats.client_version(version, method.info().is_stream());
        let caller = Caller::read(headers);
        // The clients of a leader that has died arrive during the election, and a refusal would end their watches.
        if caller.wants_leader && !local.node().follows_soon() {
            return refuse(status::NO_LEADER);
        }
        let (log, sample) = (local.config().audit_log.clone(), is_sampled.then(|| transport.calls.clone()));
        let observation = Observation::begin(method, &transport.connection, log, sample);
        Ok(Self { local, method, deadline, encoding, caller, transport, observation })
    }

    /// [`Local::propose`] with this call's deadline. Admission control charges the write to the caller's user or
    /// certificate, and to its connection.
    pub fn propose(
        &self,
        command: Command,
        request: impl prost::Message,
        who: Option<&Identity>,
    ) -> impl Future<Output = Result<Response, Status>> {
        let name = who.map(|who| &*who.user).or(self.transport.common_name.as_deref());
        let connection = &self.transport.connection;
        self.local.propose(command, request, who, connection.sender(name), &connection.author, self.deadline)
    }

    /// Updates the data collected about the call, if it is audited or sampled.
    pub fn observe(&self, add: impl FnOnce(&mut Facts)) {
        if let Some(observation) = &self.observation {
            observation.update(add);
        }
    }
}

impl Caller {
    /// Reads the headers of a request.
    pub fn read(headers: &HeaderMap) -> Self {
        Self {
            // The header's bytes are shared, not copied.
            token: headers.get(&TOKEN).or_else(|| headers.get(AUTHORIZATION)).cloned(),
            wants_leader: headers.get(&HAS_LEADER).is_some_and(|value| value == "true"),
            through_gateway: headers.contains_key(&GATEWAY_ACCEPT),
        }
    }

    /// The token without its scheme, if there is one.
    ///
    /// # Errors
    /// The token is not valid text.
    pub fn bare_token(&self) -> Result<Option<&str>, Status> {
        let Some(token) = &self.token else { return Ok(None) };
        let token = token.to_str().map_err(|_| status::INVALID_AUTH_TOKEN)?;
        Ok(Some(token.strip_prefix("Bearer ").unwrap_or(token)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_from_either_header() {
        let token = |headers: &[(&'static str, &'static str)]| {
            let headers = headers
                .iter()
                .map(|(name, value)| (http::HeaderName::from_static(name), HeaderValue::from_static(value)));
            Caller::read(&headers.collect()).token
        };
        assert_eq!(token(&[]), None);
        assert_eq!(token(&[("authorization", "a.1")]).unwrap(), "a.1");
        assert_eq!(token(&[("authorization", "a.1"), ("token", "b.2")]).unwrap(), "b.2");
    }
}
