//! The member list that names proxies, so that clients which sync their endpoints stay with them.
//!
//! A registration is a key with a lease, in the format of the Go client's `naming/endpoints`.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dolmen_client::{prefix_end, text};
use dolmen_grpc::{Code, Status, within};
use dolmen_proto::etcdserverpb as pb;
use http::HeaderMap;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::config::{Config, Registration};
use crate::methods::{LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE, PUT, RANGE};
use crate::upstream::{DEADLINE_EXCEEDED, OWN_TIMEOUT, Upstream, status};

/// Pause after a failed registration.
const PAUSE: Duration = Duration::from_secs(1);
/// Time limit for reading the registrations, and for removing this proxy's own.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// This proxy as a member, and where the others are found.
pub struct Members {
    upstream: Arc<Upstream>,
    name: String,
    address: String,
    registration: Option<Registration>,
    /// The lease of this proxy's key; 0 before it has one.
    lease: AtomicI64,
}

impl Members {
    /// `None` if the proxy advertises no address.
    pub fn new(upstream: Arc<Upstream>, config: &Config) -> Option<Self> {
        let (name, address, registration) =
            (config.name.clone(), config.advertised.clone(), config.registration.clone());
        (!address.is_empty()).then(|| Self { upstream, name, address, registration, lease: AtomicI64::new(0) })
    }

    /// The registered proxies; this one alone if none can be read.
    pub async fn list(&self) -> pb::MemberListResponse {
        let mut members = self.registered().await.unwrap_or_default();
        if members.is_empty() {
            members.push(member(&self.name, &self.address));
        }
        pb::MemberListResponse { header: Some(pb::ResponseHeader::default()), members }
    }

    async fn registered(&self) -> Option<Vec<pb::Member>> {
        let key = self.key(self.registration.as_ref()?, "");
        let range = pb::RangeRequest { range_end: prefix_end(&key).into(), key, ..Default::default() };
        let found: pb::RangeResponse = self.upstream.ask(RANGE, range, SHORT_TIMEOUT).await.ok()?;
        Some(found.kvs.iter().filter_map(|kv| parse(&kv.value)).collect())
    }

    /// Keeps this proxy registered, if it should be.
    pub async fn register(&self) {
        let Some(registration) = &self.registration else { return };
        let mut reported = None;
        loop {
            let Err(error) = self.stay_registered(registration, &mut reported).await;
            if reported.as_ref() != Some(&error) {
                tracing::warn!(%error, "cannot register the proxy; trying again every second");
                reported = Some(error);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Registers, and renews the lease until that fails. Clears `reported` once it is registered.
    async fn stay_registered(
        &self,
        registration: &Registration,
        reported: &mut Option<Status>,
    ) -> Result<Infallible, Status> {
        let grant = pb::LeaseGrantRequest { ttl: registration.ttl_seconds, id: 0 };
        let lease: pb::LeaseGrantResponse = self.upstream.ask(LEASE_GRANT, grant, OWN_TIMEOUT).await?;
        self.lease.store(lease.id, Ordering::Relaxed);
        let value = json!({"Op": 0, "Addr": self.address, "Metadata": json!({"name": self.name}).to_string()});
        let (key, value) = (self.key(registration, &self.address), value.to_string().into());
        let put = pb::PutRequest { key, value, lease: lease.id, ..Default::default() };
        self.upstream.ask::<pb::PutResponse>(PUT, put, OWN_TIMEOUT).await?;
        tracing::info!(addr = self.address, lease_ttl = lease.ttl, "registered session with lease");
        *reported = None;
        loop {
            tokio::time::sleep(Duration::from_secs(lease.ttl.unsigned_abs()) / 3).await;
            within(Some(Instant::now() + OWN_TIMEOUT), DEADLINE_EXCEEDED, self.renew(lease.id)).await??;
        }
    }

    async fn renew(&self, id: i64) -> Result<(), Status> {
        let opened = self.upstream.forwarder().duplex(LEASE_KEEP_ALIVE, &HeaderMap::new(), None).await;
        let (requests, mut responses) = opened.map_err(status)?;
        requests.send(&pb::LeaseKeepAliveRequest { id }).map_err(status)?;
        match responses.next().await.transpose().map_err(status)? {
            Some(pb::LeaseKeepAliveResponse { ttl: 1.., .. }) => Ok(()),
            _ => Err(Status::new(Code::NotFound, text::LEASE_NOT_FOUND)),
        }
    }

    /// Removes this proxy's key.
    pub async fn deregister(&self) {
        let id = self.lease.load(Ordering::Relaxed);
        if id != 0 {
            // If this fails, the lease expires.
            let _expires = self.upstream.ask::<()>(LEASE_REVOKE, pb::LeaseRevokeRequest { id }, SHORT_TIMEOUT).await;
        }
    }

    fn key(&self, registration: &Registration, address: &str) -> Bytes {
        self.upstream.namespace.key(format!("{}/{address}", registration.prefix).as_bytes())
    }
}

/// The member that a registration describes; `None` if the value is not a registration.
fn parse(value: &[u8]) -> Option<pb::Member> {
    let value: Value = serde_json::from_slice(value).ok()?;
    let metadata: Value = serde_json::from_str(value["Metadata"].as_str()?).ok()?;
    Some(member(metadata["name"].as_str()?, value["Addr"].as_str()?))
}

fn member(name: &str, address: &str) -> pb::Member {
    pb::Member { name: name.to_owned(), client_ur_ls: vec![address.to_owned()], ..Default::default() }
}
