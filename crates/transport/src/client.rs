//! Requests to other members outside raft: for members, versions, hashes, and the leader's leases.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dolmen_net::ClientTls;
use dolmen_types::{ClusterId, MemberId};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};

use crate::ext::{MAY_PROMOTE_PATH, MEMBER_PATH};
use crate::http1::{Call, HttpClient, PeerResponse, RequestError};
use crate::net::Dialer;
use crate::startup_port::ASKER;
use crate::timeline;
use crate::url::PeerUrl;
use crate::version::{self, CLUSTER_ID};

/// Limit for the size of a response in bytes: lease queries may list many keys.
const ANSWER_LIMIT: u64 = 100 << 20;
const PROTOBUF: &str = "application/protobuf";

/// The response of a peer to `GET /members`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteMembers {
    pub cluster_id: ClusterId,
    /// A JSON array of members.
    pub json: Bytes,
}

/// Sends requests to peers by URL (`http://host:port`). Each call is limited by its `timeout`, and leaves its connection
/// open for the next one. Must be used inside a tokio runtime. Clones share the connections.
#[derive(Clone)]
pub struct PeerClient {
    http: Arc<HttpClient>,
    /// The member whose timeline the requests announce.
    member: Option<Arc<dolmen_node::Shared>>,
}

impl PeerClient {
    /// Creates a client. `tls`: for `https` URLs; `dial_timeout`: for connecting; `local_addr`: the source address of
    /// connections, or `None` to let the system choose.
    pub fn new(tls: Option<ClientTls>, dial_timeout: Duration, local_addr: Option<IpAddr>) -> Self {
        Self::over(HttpClient::new(Dialer { timeout: dial_timeout, tls, local_addr }))
    }

    /// Marks requests with the timeline of a running member. Members of another timeline refuse them with 412.
    #[must_use]
    pub fn on_behalf_of(self, member: Arc<dolmen_node::Shared>) -> Self {
        Self { member: Some(member), ..self }
    }

    /// Creates a client that shares the connections of `http`.
    pub(crate) fn over(http: Arc<HttpClient>) -> Self {
        Self { http, member: None }
    }

    /// The JSON of `GET /version`: `etcdserver`, `etcdcluster` and, from 3.6, `storage`.
    pub async fn get_version(&self, url: &PeerUrl, timeout: Duration) -> Result<Bytes, RequestError> {
        Ok(self.get_ok(url, "/version", timeout).await?.body)
    }

    /// Requests the members and the cluster id (`GET /members`).
    pub async fn get_members(&self, url: &PeerUrl, timeout: Duration) -> Result<RemoteMembers, RequestError> {
        let response = self.get_ok(url, "/members", timeout).await?;
        match version::parse_id(version::text(&response.headers, &CLUSTER_ID)) {
            Some(cluster_id) => Ok(RemoteMembers { cluster_id, json: response.body }),
            None => Err(unexpected(url, &response)),
        }
    }

    /// Whether a downgrade is enabled in the peer's cluster.
    pub async fn get_downgrade_enabled(&self, url: &PeerUrl, timeout: Duration) -> Result<bool, RequestError> {
        let response = self.get_ok(url, "/downgrade/enabled", timeout).await?;
        match response.body.trim_ascii() {
            b"true" => Ok(true),
            b"false" => Ok(false),
            _ => Err(unexpected(url, &response)),
        }
    }

    /// Forwards an encoded `LeaseKeepAliveRequest`. The body of a 200 response is a `LeaseKeepAliveResponse`; 404 means that
    /// the lease is unknown, and 408 that the leader is behind.
    pub async fn post_leases(
        &self,
        url: &PeerUrl,
        body: Bytes,
        timeout: Duration,
    ) -> Result<PeerResponse, RequestError> {
        self.send(url, Method::POST, "/leases", content_type(PROTOBUF), body, timeout).await
    }

    /// Forwards an encoded `LeaseInternalRequest`. The status codes are those of [`PeerClient::post_leases`].
    pub async fn post_leases_internal(
        &self,
        url: &PeerUrl,
        body: Bytes,
        timeout: Duration,
    ) -> Result<PeerResponse, RequestError> {
        self.send(url, Method::POST, "/leases/internal", content_type(PROTOBUF), body, timeout).await
    }

    /// Requests the hash of the keys at a revision. The request contains the cluster id; 412 means that the peer is in
    /// another cluster, and 400 that the revision cannot be read, with etcd's message.
    pub async fn get_hashkv(
        &self,
        url: &PeerUrl,
        cluster_id: ClusterId,
        revision: i64,
        timeout: Duration,
    ) -> Result<PeerResponse, RequestError> {
        let mut headers = content_type("application/json");
        headers.insert(CLUSTER_ID, version::value(&dolmen_types::hex_id(cluster_id)));
        let body = if revision == 0 { "{}".to_owned() } else { format!("{{\"revision\":{revision}}}") };
        self.send(url, Method::GET, "/members/hashkv", headers, body.into(), timeout).await
    }

    /// Asks the leader to promote a learner. The body of a 200 response contains the members as JSON; 404 means that the id
    /// is unknown, and 412 that the member is not a learner or is behind, with etcd's message. `token`: the caller's auth
    /// token.
    pub async fn promote(
        &self,
        url: &PeerUrl,
        id: MemberId,
        token: Option<&str>,
        timeout: Duration,
    ) -> Result<PeerResponse, RequestError> {
        let mut headers = HeaderMap::new();
        if let Some(token) = token {
            headers.insert(AUTHORIZATION, version::value(token));
        }
        self.send(url, Method::POST, &format!("/members/promote/{}", id.get()), headers, Bytes::new(), timeout).await
    }

    /// Asks the leader whether a learner may be promoted: 200 if so, 412 with the reason if not, and 404 from an etcd
    /// member.
    pub async fn may_promote(
        &self,
        url: &PeerUrl,
        id: MemberId,
        timeout: Duration,
    ) -> Result<PeerResponse, RequestError> {
        let path = format!("{MAY_PROMOTE_PATH}{}", id.get());
        self.send(url, Method::GET, &path, HeaderMap::new(), Bytes::new(), timeout).await
    }

    /// Requests a member's report ([`MEMBER_PATH`]). `own`: this member's report as JSON, sent along to identify it.
    /// Returns `None` for an etcd member.
    pub async fn get_member(
        &self,
        url: &PeerUrl,
        own: Option<&str>,
        timeout: Duration,
    ) -> Result<Option<Bytes>, RequestError> {
        // If the report is not a valid header value, omit it rather than fail.
        let own = own.and_then(|own| HeaderValue::from_bytes(own.as_bytes()).ok());
        let headers = own.map(|own| (HeaderName::from_static(ASKER), own)).into_iter().collect();
        self.get_own_with(url, MEMBER_PATH, headers, timeout).await
    }

    /// Gets one of Dolmen's own paths, `/dolmen/v1/...`, from a member. Returns `None` for an etcd member.
    pub async fn get_own(&self, url: &PeerUrl, path: &str, timeout: Duration) -> Result<Option<Bytes>, RequestError> {
        self.get_own_with(url, path, HeaderMap::new(), timeout).await
    }

    /// Like [`PeerClient::get_own`], with further headers.
    pub async fn get_own_with(
        &self,
        url: &PeerUrl,
        path: &str,
        headers: HeaderMap,
        timeout: Duration,
    ) -> Result<Option<Bytes>, RequestError> {
        let response = self.send(url, Method::GET, path, headers, Bytes::new(), timeout).await?;
        match response.status {
            StatusCode::OK => Ok(Some(response.body)),
            StatusCode::NOT_FOUND => Ok(None),
            _ => Err(unexpected(url, &response)),
        }
    }

    /// Reads a range through the JSON gateway at a client URL, which is the way to read the data of an etcd member. `body`
    /// is a `RangeRequest`.
    pub async fn range_json(&self, url: &PeerUrl, body: Bytes, timeout: Duration) -> Result<Bytes, RequestError> {
        let headers = content_type("application/json");
        let response = self.send(url, Method::POST, "/v3/kv/range", headers, body, timeout).await?;
        if response.status == StatusCode::OK { Ok(response.body) } else { Err(unexpected(url, &response)) }
    }

    /// Makes the next request to `url` look up its name again.
    pub fn disconnect(&self, url: &PeerUrl) {
        self.http.disconnect(url);
    }

    pub(crate) fn dialer(&self) -> &Dialer {
        self.http.dialer()
    }

    async fn get_ok(&self, url: &PeerUrl, path: &str, timeout: Duration) -> Result<PeerResponse, RequestError> {
        let response = self.send(url, Method::GET, path, HeaderMap::new(), Bytes::new(), timeout).await?;
        if response.status == StatusCode::OK { Ok(response) } else { Err(unexpected(url, &response)) }
    }

    /// Sends any request, and returns the response whatever its status.
    pub async fn send(
        &self,
        url: &PeerUrl,
        method: Method,
        path: &str,
        mut headers: HeaderMap,
        body: Bytes,
        timeout: Duration,
    ) -> Result<PeerResponse, RequestError> {
        timeline::announce(&mut headers, self.member.as_ref().and_then(|member| member.timeline_id()));
        self.http.call(url, Call { method, path, headers, body, limit: ANSWER_LIMIT, timeout }).await
    }
}

fn content_type(value: &'static str) -> HeaderMap {
    HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(value))])
}

fn unexpected(url: &PeerUrl, response: &PeerResponse) -> RequestError {
    let body = String::from_utf8_lossy(&response.body[..response.body.len().min(512)]).into_owned();
    RequestError::Unexpected { url: url.as_str().into(), status: response.status.as_u16(), body }
}
