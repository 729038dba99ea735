//! An API server as its store sees it: a connection to one member for each resource, and the calls on them.

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use dolmen_proto::etcdserverpb as pb;
use prost::Message;
use tokio::sync::Mutex;

use super::rates::WATCHES;
use super::skim::{Page, Skimmer};
use super::tally::Tally;
use super::txn;
use super::watch::Watch;
use crate::grpc::{self, Connection, Endpoint, Failure};

/// Indexes of the resources that change. The others, up to [`WATCHES`], are watched and stay empty.
pub const PODS: usize = 0;
pub const NODES: usize = 1;
pub const LEASES: usize = 2;
/// Events have no cache, and so no watch.
pub const EVENTS: usize = WATCHES;

/// Events share a lease for this long, and this many of them.
const LEASE_REUSE: Duration = Duration::from_secs(60);
pub const EVENTS_PER_LEASE: u64 = 1_000;

/// The client of one resource.
pub struct Resource {
    /// The start of its keys, with the last slash.
    pub prefix: Bytes,
    pub watch: Option<Watch>,
    connection: Connection,
    txn: Endpoint,
    range: Endpoint,
}

/// The lease that new events are attached to.
struct SharedLease {
    id: i64,
    granted: Instant,
    events: u64,
}

pub struct ApiServer {
    pub resources: Vec<Resource>,
    lease: Mutex<Option<SharedLease>>,
}

impl ApiServer {
    /// Opens the connections to the member at `endpoint`.
    ///
    /// # Errors
    /// The member cannot be reached.
    pub async fn connect(endpoint: &str) -> Result<Self, Failure> {
        let mut resources = Vec::new();
        for index in 0..=EVENTS {
            let name = match index {
                PODS => "pods".to_owned(),
                NODES => "minions".to_owned(),
                LEASES => "leases".to_owned(),
                EVENTS => "events".to_owned(),
                _ => format!("example.com/resource{index}"),
            };
            let connection = Connection::open(endpoint).await?;
            let (txn, range) =
                (connection.method("/etcdserverpb.KV/Txn")?, connection.method("/etcdserverpb.KV/Range")?);
            resources.push(Resource {
                prefix: format!("/registry/{name}/").into(),
                watch: None,
                connection,
                txn,
                range,
            });
        }
        Ok(Self { resources, lease: Mutex::new(None) })
    }

    /// Watches every resource but events for changes after `revision`.
    ///
    /// # Errors
    /// The member rejects a watch.
    pub async fn watch(&mut self, revision: i64, prev_kv: bool, tally: &Rc<Tally>) -> Result<(), Failure> {
        for resource in &mut self.resources[..WATCHES] {
            let request = pb::WatchCreateRequest {
                key: resource.prefix.clone(),
                range_end: prefix_end(&resource.prefix),
                start_revision: revision + 1,
                progress_notify: true,
                prev_kv,
                ..Default::default()
            };
            resource.watch = Some(Watch::open(resource.connection.clone(), request, tally.clone()).await?);
        }
        Ok(())
    }

    /// The lease for one more event that lives `life_seconds`.
    ///
    /// # Errors
    /// A new lease is needed, and is not granted.
    pub async fn event_lease(&self, life_seconds: f64) -> Result<i64, Failure> {
        let mut shared = self.lease.lock().await;
        let mut lease = match shared.take() {
            Some(lease) if lease.events < EVENTS_PER_LEASE && lease.granted.elapsed() < LEASE_REUSE => lease,
            _ => {
                let id = self.resources[EVENTS].grant(life_seconds + LEASE_REUSE.as_secs_f64()).await?;
                SharedLease { id, granted: Instant::now(), events: 0 }
            }
        };
        lease.events += 1;
        Ok(shared.insert(lease).id)
    }
}

impl Resource {
    /// Sends a framed transaction that must succeed, and returns its revision.
    pub async fn txn(&self, request: Bytes) -> Result<i64, Failure> {
        let mut response = BytesMut::new();
        self.connection.clone().unary(&self.txn, request, Some(&mut response)).await?;
        txn::revision(&response)
    }

    /// Reads one key, linearizably.
    pub async fn get(&self, key: Bytes) -> Result<Page, Failure> {
        self.range(&pb::RangeRequest { key, limit: 1, ..Default::default() }).await
    }

    pub async fn range(&self, request: &pb::RangeRequest) -> Result<Page, Failure> {
        let (_send, body) = self.connection.clone().call(&self.range, grpc::framed(request).freeze(), true).await?;
        Skimmer::new(body).page().await
    }

    /// Grants a lease, and returns its id.
    pub async fn grant(&self, ttl_seconds: f64) -> Result<i64, Failure> {
        let request = pb::LeaseGrantRequest { ttl: ttl_seconds as i64, id: 0 };
        Ok(self.call::<pb::LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", &request).await?.id)
    }

    /// A call that is rare enough to be encoded and decoded in full.
    pub async fn call<R: Message + Default>(&self, path: &str, request: &impl Message) -> Result<R, Failure> {
        let (method, mut response) = (self.connection.method(path)?, BytesMut::new());
        self.connection.clone().unary(&method, grpc::framed(request).freeze(), Some(&mut response)).await?;
        R::decode(response).map_err(|error| Failure::Answer(error.to_string()))
    }
}

/// The first key after all that start with `prefix`, which ends with a slash.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    [&prefix[..prefix.len() - 1], b"0"].concat().into()
}
