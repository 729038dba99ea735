//! The cluster behind the proxy.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dolmen_client::{Config, Error, Forwarder, Streaming};
use dolmen_grpc::{Budget, Code, Deadline, Hold, Status, within};
use dolmen_proto::etcdserverpb::{MemberListRequest, MemberListResponse};
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;

use crate::methods::MEMBER_LIST;
use crate::namespace::{Namespace, decode};

/// The header in which each proxy that has forwarded a request names itself.
pub const VIA: HeaderName = HeaderName::from_static("dolmen-via");
pub const DEADLINE_EXCEEDED: Status = Status::new(Code::DeadlineExceeded, "context deadline exceeded");
const LOOP: Status = Status::new(
    Code::FailedPrecondition,
    "dolmen: an endpoint of the proxy leads back to the proxy; set --endpoints to the members of the cluster",
);
/// Time limit for the proxy's own calls.
pub const OWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The status that an error came with.
pub fn status(error: Error) -> Status {
    Status::owned(error.sent_code(), error.message().to_owned())
}

/// Receives the next response. Before it is buffered, `hold` is set to its length plus `more` bytes. Cancel-safe.
///
/// # Errors
/// The status of the call; the budget is exhausted.
pub async fn next_held<T: Message + Default>(
    responses: &mut Streaming<T>,
    hold: &mut Hold,
    more: usize,
) -> Result<Option<Bytes>, Status> {
    let Some(len) = responses.next_len().await.map_err(status)? else { return Ok(None) };
    hold.set(len + more)?;
    responses.next_encoded().await.map_err(status)
}

/// The cluster's endpoints, and the namespace of keys that the proxy's clients see.
pub struct Upstream {
    pub namespace: Namespace,
    /// The memory for requests and responses in flight.
    pub budget: Arc<Budget>,
    forwarder: Mutex<Arc<Forwarder>>,
    /// This process's value of [`VIA`].
    id: HeaderValue,
}

impl Upstream {
    pub fn new(forwarder: Forwarder, namespace: Namespace, budget: Arc<Budget>) -> Self {
        // The standard library seeds its hashers randomly.
        Self {
            namespace,
            budget,
            forwarder: Mutex::new(Arc::new(forwarder)),
            id: RandomState::new().hash_one(0).into(),
        }
    }

    /// The current endpoints. When these change, resumable streams move, and other calls keep their connections.
    pub fn forwarder(&self) -> Arc<Forwarder> {
        self.forwarder.lock().clone()
    }

    /// Adds this proxy to those that a request has passed.
    ///
    /// # Errors
    /// The request has already passed through this proxy: the endpoints form a loop.
    pub fn mark(&self, headers: &mut HeaderMap) -> Result<(), Status> {
        if headers.get_all(VIA).iter().any(|id| *id == self.id) {
            return Err(LOOP);
        }
        headers.append(VIA, self.id.clone());
        Ok(())
    }

    /// Makes a call with one encoded request and one response.
    pub async fn unary(
        &self,
        path: &str,
        metadata: &HeaderMap,
        deadline: Deadline,
        request: &[u8],
    ) -> Result<Bytes, Status> {
        let mut responses = self.forwarder().call(path, metadata, deadline, request).await.map_err(status)?;
        let mut hold = self.budget.hold();
        let response = next_held(&mut responses, &mut hold, 0).await?;
        // The status follows the message, and may still be an error.
        match (response, responses.next_len().await.map_err(status)?) {
            (Some(response), None) => Ok(response),
            _ => Err(Status::new(Code::Internal, "cardinality violation: expected one response message")),
        }
    }

    /// Makes a call of the proxy's own, without a token. The namespace does not apply.
    pub async fn ask<R: Message + Default>(
        &self,
        path: &str,
        request: impl Message,
        limit: Duration,
    ) -> Result<R, Status> {
        let (deadline, metadata, request) = (Some(Instant::now() + limit), HeaderMap::new(), request.encode_to_vec());
        decode(within(deadline, DEADLINE_EXCEEDED, self.unary(path, &metadata, deadline, &request)).await??)
    }

    /// Replaces the endpoints by the client URLs of the cluster's voters, at every interval. If `configured` has an
    /// endpoint with TLS, other URLs without it are left out, because calls carry their clients' passwords and tokens.
    pub async fn sync(&self, interval: Duration, configured: &Config) {
        let mut reported = Vec::new();
        loop {
            tokio::time::sleep(interval).await;
            match self.ask(MEMBER_LIST, MemberListRequest { linearizable: true }, OWN_TIMEOUT).await {
                Ok(MemberListResponse { members, .. }) => {
                    let voters = members.into_iter().filter(|member| !member.is_learner);
                    let (plain, mut endpoints): (Vec<String>, Vec<String>) =
                        voters.flat_map(|member| member.client_ur_ls).partition(|url| configured.is_tls_downgrade(url));
                    if !plain.is_empty() && plain != reported {
                        tracing::warn!(urls = ?plain, "advertised URLs without TLS are not used, because --endpoints has TLS");
                    }
                    reported = plain;
                    endpoints.sort();
                    let mut forwarder = self.forwarder.lock();
                    if !endpoints.is_empty() && endpoints != forwarder.endpoints() {
                        tracing::info!(?endpoints, "set etcd endpoints by autoSync");
                        forwarder.retire();
                        *forwarder = Arc::new(forwarder.at(endpoints));
                        forwarder.check_health();
                    }
                }
                Err(error) => tracing::warn!(%error, "cannot read the member list; the endpoints stay as they are"),
            }
        }
    }
}
