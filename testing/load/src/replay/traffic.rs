//! Carries out the steps of the schedule.

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dolmen_proto::etcdserverpb::request_op::Request;
use dolmen_proto::etcdserverpb::{self as pb, compare};
use tokio::sync::Mutex;
use tokio::task::spawn_local;

use super::api_server::{ApiServer, EVENTS, LEASES, NODES, PODS, Resource, prefix_end};
use super::fill::Filled;
use super::objects::{Object, Objects, Stage};
use super::rates::WATCHES;
use super::schedule::{Kind, Step, WARM_UP};
use super::tally::{Class, Tally};
use super::template::mix;
use super::txn;
use crate::grpc::{self, Failure};

/// Keys in a page: kubectl's default, and the size with which an API server fills its cache.
const LIST_PAGE: i64 = 500;
const RELIST_PAGE: i64 = 10_000;
const COMPACT_KEY: &str = "compact_rev_key";

/// The `mod_revision` of each object; 0 if it does not exist. A write holds the lock, so that the next one waits for it.
type Revisions = Vec<Mutex<i64>>;

pub struct Traffic {
    servers: Vec<ApiServer>,
    objects: Objects,
    tally: Rc<Tally>,
    /// A ring: a new pod takes the place of one that is deleted.
    pods: Revisions,
    nodes: Revisions,
    leases: Revisions,
    /// The revision to which the next compaction goes, and the version of [`COMPACT_KEY`].
    mark: Mutex<(i64, i64)>,
}

impl Traffic {
    pub fn new(servers: Vec<ApiServer>, objects: Objects, mut filled: Filled, tally: Rc<Tally>) -> Self {
        filled.pods.resize(2 * filled.pods.len(), 0);
        let [pods, nodes, leases] =
            [filled.pods, filled.nodes, filled.leases].map(|revisions| revisions.into_iter().map(Mutex::new).collect());
        Self { servers, objects, tally, pods, nodes, leases, mark: Mutex::new((0, 0)) }
    }

    /// Carries out the step that the schedule has `at` this time. Its latency counts from `due`.
    pub async fn perform(&self, step: Step, at: Duration, due: Instant) {
        self.tally.record(Class::Lateness, due);
        if let Err(failure) = self.try_step(step, at, due).await {
            self.tally.failed(&format!("{:?}: {failure}", step.kind));
        }
    }

    async fn try_step(&self, Step { kind, number }: Step, at: Duration, due: Instant) -> Result<(), Failure> {
        let (objects, random) = (&self.objects, mix(number));
        let server = &self.servers[(random >> 32) as usize % self.servers.len()];
        let (node, new_pod) = (number % objects.nodes, objects.pods + number);
        let pod_revision = |pod: u64| &self.pods[pod as usize % self.pods.len()];
        match kind {
            Kind::RenewLease => {
                let (lease, revision) = (objects.lease(node, at.as_secs()), &self.leases[node as usize]);
                self.write(&server.resources[LEASES], lease, revision, false, due).await
            }
            Kind::UpdateNode => {
                let (status, revision) = (objects.node(node, at.as_secs()), &self.nodes[node as usize]);
                self.write(&server.resources[NODES], status, revision, false, due).await
            }
            Kind::PutPod(stage) => {
                let pod = if matches!(stage, Stage::Terminating | Stage::Terminated) { number } else { new_pod };
                self.write(&server.resources[PODS], objects.pod(pod, stage), pod_revision(pod), false, due).await
            }
            Kind::DeletePod => {
                let pod = objects.pod(number, Stage::Terminated);
                self.write(&server.resources[PODS], pod, pod_revision(number), true, due).await
            }
            Kind::Event(nth) => self.create_event(server, objects.event(new_pod, nth), due).await,
            Kind::Get => self.get(server, random, at, due).await,
            Kind::CacheRead => {
                self.read_cache(&server.resources[[PODS, NODES, LEASES][number as usize % 3]], due).await
            }
            Kind::PeriodicCacheRead => {
                let (round, server) = (number as usize / self.servers.len(), number as usize % self.servers.len());
                self.read_cache(&self.servers[server].resources[round % WATCHES], due).await
            }
            Kind::List => {
                let pod = random % objects.pods;
                let (resource, key) = match number % 2 {
                    0 => (PODS, objects.pod(pod, Stage::Running).key()),
                    _ => (EVENTS, objects.event(pod, 0).key()),
                };
                let namespace = key.slice(..key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1));
                self.list(&server.resources[resource], namespace, LIST_PAGE, Some(due)).await
            }
            Kind::Compact => self.tally.time(Class::Compaction, due, self.compact()).await,
        }
    }

    /// Puts or deletes a watched object, guarded by its last revision.
    async fn write(
        &self,
        resource: &Resource,
        object: Object<'_>,
        revision: &Mutex<i64>,
        delete: bool,
        due: Instant,
    ) -> Result<(), Failure> {
        let write = async {
            let mut revision = revision.lock().await;
            let request = if delete { txn::delete(&object.key(), *revision) } else { txn::put(&object, *revision, 0) };
            self.tally.sent(request.len());
            let written = resource.txn(request).await?;
            *revision = if delete { 0 } else { written };
            self.tally.expect_events(written, due);
            Ok(())
        };
        self.tally.time(Class::Write, due, write).await
    }

    async fn create_event(&self, server: &ApiServer, event: Object<'_>, due: Instant) -> Result<(), Failure> {
        let write = async {
            let request = txn::put(&event, 0, server.event_lease(self.objects.event_life_seconds).await?);
            self.tally.sent(request.len());
            server.resources[EVENTS].txn(request).await.map(drop)
        };
        self.tally.time(Class::Write, due, write).await
    }

    /// Half of the gets are of a running pod, a quarter of a node, and a quarter of a lease.
    async fn get(&self, server: &ApiServer, random: u64, at: Duration, due: Instant) -> Result<(), Failure> {
        let (objects, choice) = (&self.objects, random >> 2);
        let (resource, object) = match random % 4 {
            0 => (NODES, objects.node(choice % objects.nodes, 0)),
            1 => (LEASES, objects.lease(choice % objects.nodes, 0)),
            _ => {
                let pods_in = |time: Duration| (time.as_secs_f64() * objects.lifecycles).ceil() as u64;
                let pod = pods_in(at) + choice % objects.pods.saturating_sub(pods_in(WARM_UP)).max(1);
                (PODS, objects.pod(pod, Stage::Running))
            }
        };
        let page = self.tally.time(Class::Read, due, server.resources[resource].get(object.key())).await?;
        self.tally.received(page.bytes);
        if page.keys == 1 { Ok(()) } else { Err(Failure::Answer(format!("{:?} was not found", object.key()))) }
    }

    /// A consistent read from a cache: reads the store's revision, and waits until the watch has reached it.
    async fn read_cache(&self, resource: &Resource, due: Instant) -> Result<(), Failure> {
        let key = resource.prefix.slice(..resource.prefix.len() - 1);
        let revision = self.tally.time(Class::Read, due, resource.get(key)).await?.revision;
        if let Some(watch) = &resource.watch {
            watch.reach(revision).await?;
            self.tally.record(Class::Progress, due);
        }
        Ok(())
    }

    /// Reads all keys below `prefix` in pages, at one revision. With a `due` time, each page counts as a request.
    async fn list(
        &self,
        resource: &Resource,
        prefix: Bytes,
        limit: i64,
        mut due: Option<Instant>,
    ) -> Result<(), Failure> {
        let mut request = pb::RangeRequest { range_end: prefix_end(&prefix), key: prefix, limit, ..Default::default() };
        loop {
            let mut page = match due {
                Some(due) => self.tally.time(Class::Page, due, resource.range(&request)).await?,
                None => resource.range(&request).await?,
            };
            self.tally.received(page.bytes);
            if !page.more {
                return Ok(());
            }
            page.last_key.push(0);
            request.key = page.last_key.into();
            if request.revision == 0 {
                request.revision = page.revision;
            }
            due = due.map(|_| Instant::now());
        }
    }

    /// All API servers list all watched resources at once, which ends the disturbance. Their watches go on.
    pub async fn relist(self: Rc<Self>) {
        let all = (0..self.servers.len()).flat_map(|server| (0..WATCHES).map(move |resource| (server, resource)));
        let start = |(server, resource): (usize, usize)| {
            let traffic = self.clone();
            spawn_local(async move {
                let resource = &traffic.servers[server].resources[resource];
                traffic.list(resource, resource.prefix.clone(), RELIST_PAGE, None).await
            })
        };
        for list in all.map(start).collect::<Vec<_>>() {
            match list.await {
                Ok(Ok(())) => {}
                Ok(Err(failure)) => self.tally.failed(&format!("relist: {failure}")),
                Err(panic) => self.tally.failed(&format!("relist: {panic}")),
            }
        }
        self.tally.end_disturbance();
    }

    /// Announces the compaction to the previous mark, which sets the next mark, and compacts.
    async fn compact(&self) -> Result<(), Failure> {
        let (client, mut state) = (&self.servers[0].resources[WATCHES - 1], self.mark.lock().await);
        let (mark, mut version) = *state;
        let read = pb::RangeRequest { key: COMPACT_KEY.into(), ..Default::default() };
        if mark == 0 {
            let found: pb::RangeResponse = client.call("/etcdserverpb.KV/Range", &read).await?;
            version = found.kvs.first().map_or(0, |kv| kv.version);
        }
        let unchanged = Some(compare::TargetUnion::Version(version));
        let put = pb::PutRequest { key: COMPACT_KEY.into(), value: mark.to_string().into(), ..Default::default() };
        let announcement = pb::TxnRequest {
            compare: vec![pb::Compare { key: COMPACT_KEY.into(), target_union: unchanged, ..Default::default() }],
            success: vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }],
            failure: vec![pb::RequestOp { request: Some(Request::RequestRange(read)) }],
        };
        *state = (client.txn(grpc::framed(&announcement).freeze()).await?, version + 1);
        if mark != 0 {
            let request = pb::CompactionRequest { revision: mark, physical: false };
            client.call::<pb::CompactionResponse>("/etcdserverpb.KV/Compact", &request).await?;
            self.tally.compacted();
        }
        Ok(())
    }
}
