//! Follows one endpoint at a time, and confirms the shadow's linearizable reads there.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use dolmen_client::mvccpb::Event;
use dolmen_client::pb::watch_request::RequestUnion;
use dolmen_client::{Client, Config, Error, Streaming, Watch, WatchError, pb, text};
use dolmen_env::RealClock;
use dolmen_machine::{Origin, Timeline, TimelineId};
use dolmen_mvcc::Reader;
use dolmen_proto::etcdserverpb::InternalMirrorRequest;
use prost::Message;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout};

use super::copy::PAGE_KEYS;
use super::tables::{self, Tables};
use super::{ENTRY_BYTES, Stop, ZERO, apply, copy, is_denied, is_wrong_password};
use crate::services::backup::Backups;
use crate::services::{Services, archive};
use crate::shadow::Shadow;

/// For each 1,000 revisions that a watch is behind, etcd reads all the remaining ones while writes wait. Beyond this
/// number, a new copy costs it less.
const MAX_CATCH_UP: i64 = 20_000;
/// Replaces [`MAX_CATCH_UP`] if the missed revisions may be large, or the last catch-up has failed.
const SHORT_CATCH_UP: i64 = 100;
/// The missed revisions may be large if etcd uses this much more than twice the shadow's store: its pages can be half
/// empty.
const MAX_CATCH_UP_BYTES: u64 = 128 << 20;
/// The longest pause after failed reads of all keys, and how long a minority of endpoints must differ to end a timeline.
const LONG_PAUSE: Duration = Duration::from_secs(300);
/// Maximum bytes of watch events that are queued during a full copy or a disk write. While the queue is full, the watch
/// is not read.
const QUEUE_BYTES: usize = 256 << 20;
/// Approximate memory of a queued event besides its content.
const EVENT_OVERHEAD: usize = 512;
/// Each entry costs a sync, so events are collected for this long, unless a read waits for them.
const ENTRY_INTERVAL: Duration = Duration::from_millis(20);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often a second watch is created and cancelled on the stream. A balancer that understands gRPC ends a stream
/// without messages, and etcd answers no progress request until there is a first event.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const HEARTBEAT_ID: i64 = 1;
/// How long a watch may stay silent while etcd has later revisions.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The longest pause after etcd has refused the credentials. It hashes each password, and logs each refusal.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);
/// The page size doubles after each further full copy whose revision etcd compacted before the copy finished, up to
/// this many times.
const MAX_DOUBLINGS: u32 = 2;
/// Time limit for confirming that the shadow is up to date. A read may wait for two such attempts, which together stay
/// below etcdctl's default timeout.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// The events of a revision, and the permit for the bytes that they use of [`QUEUE_BYTES`].
type Queued = (Vec<Event>, OwnedSemaphorePermit);

/// The task that follows etcd.
pub struct Follower {
    shadow: Arc<Shadow>,
    services: Services,
    backups: Option<Arc<Backups>>,
    /// The endpoint that is being followed. Also signals each applied entry.
    source: watch::Sender<Option<Client>>,
    /// Signals that a read waits for events.
    awaited: Notify,
}

/// State that is kept from one connection to the next.
#[derive(Default)]
struct Progress {
    tables: Tables,
    needs_copy: bool,
    /// etcd's revision when the last catch-up began.
    target: i64,
    /// When the shadow began to read all keys from etcd.
    reading_since: Option<Instant>,
    /// The copies in a row whose revision was compacted before they ended.
    overtaken: u32,
}

impl Follower {
    /// Follows etcd until the member stops. Returns once the store has a state to serve.
    pub async fn start(shadow: Arc<Shadow>, services: Services, backups: Option<Arc<Backups>>) {
        let (node, (source, mut changes)) = (services.node.clone(), watch::channel(None));
        let follower = Self { shadow, services, backups, source, awaited: Notify::new() };
        tokio::spawn(async move { tokio::join!(follower.run(), follower.confirm_reads()) });
        // A shadow that already has history also serves while etcd is unreachable.
        let has_history = node.reader().missed().first().is_some_and(|first| first.before <= node.revision());
        let _follows = timeout(if has_history { POLL_INTERVAL } else { Duration::MAX }, changes.changed()).await;
    }

    async fn run(&self) {
        let (node, mut progress) = (&self.services.node, Progress::default());
        // Until the member is published, the store has not applied the end of the log.
        while !node.is_published() {
            sleep(ENTRY_INTERVAL).await;
        }
        let (mut diverged, mut failures, mut pause) = (BTreeMap::<_, Instant>::new(), 0, Duration::ZERO);
        let endpoints = &self.shadow.settings.etcd.endpoints;
        for endpoint in endpoints.iter().cycle() {
            let Err(stop) = self.connect(endpoint, &mut progress).await;
            self.set_error(format!("{endpoint}: {stop}"));
            progress.needs_copy |= matches!(stop, Stop::Skipped(_));
            if matches!(&stop, Stop::Etcd(error) if is_denied(error)) {
                let _repeated_at_the_next_refusal = progress.tables.close(&self.services).await;
            }
            if self.source.send_if_modified(|source| source.take().is_some()) {
                (diverged, failures, pause) = Default::default();
            }
            failures += 1;
            if failures == 2 {
                self.flush().await;
            }
            if matches!(stop, Stop::Diverged(_)) {
                // The other endpoints are tried first: one of them may still continue the history.
                let is_majority = 2 * diverged.len() > endpoints.len();
                if diverged.get(endpoint).is_some_and(|since| is_majority || since.elapsed() > LONG_PAUSE) {
                    self.shadow.has_diverged.store(true, Relaxed);
                    return node.stop(false);
                }
                diverged.entry(endpoint).or_insert_with(Instant::now);
            }
            if let Some(since) = progress.reading_since.take() {
                // A copy that keeps failing must not keep etcd busy.
                pause = (2 * pause).max(since.elapsed()).min(LONG_PAUSE);
                sleep(pause).await;
            }
            let is_refused = matches!(&stop, Stop::Etcd(error) if is_denied(error) || is_wrong_password(error));
            self.shadow.is_refused.store(is_refused, Relaxed);
            let factor = if is_refused { 2u32.saturating_pow(failures) } else { 1 };
            sleep((RETRY_INTERVAL * factor).min(REFUSED_PAUSE)).await;
        }
    }

    fn set_error(&self, error: String) {
        let mut report = self.shadow.report.lock();
        if report.follow_error != error {
            tracing::warn!(error, "the shadow does not follow etcd");
            report.follow_error = error;
        }
    }

    /// Archives the last revisions, which otherwise wait for etcd's confirmation.
    async fn flush(&self) {
        if let Some(backups) = self.backups.as_ref().filter(|_| self.services.node.reader().is_complete_copy()) {
            archive::flush(backups).await;
        }
    }

    /// Follows an endpoint for as long as one watch lasts: after any break, etcd may have been restored.
    async fn connect(&self, endpoint: &str, progress: &mut Progress) -> Result<Infallible, Stop> {
        let Self { shadow, services, .. } = self;
        let config = Config { endpoints: vec![endpoint.into()], ..shadow.settings.etcd.clone() };
        let etcd = shadow.connect(config.clone()).await?;
        let anonymous = shadow.connect(Config { user: None, token: None, ..config }).await?;
        let (store, theirs) = (services.node.reader(), self.revision_of(&etcd).await?);
        // An entry of the last connection may still be on its way.
        apply(services, InternalMirrorRequest::default()).await?;
        let own = store.revision();
        let can_compare = store.is_complete_copy() && !tables::is_compacted(&etcd, own).await?;
        let status = etcd.status().await?;
        tables::cluster_version(&status)?;
        let limit = if own < progress.target { SHORT_CATCH_UP } else { catch_up_limit(&status, &store) };
        let copies = !can_compare || theirs - own > if progress.needs_copy { 0 } else { limit };
        progress.target = theirs;
        let (queue, queued) = mpsc::unbounded_channel();
        let received = AtomicI64::new(if copies { theirs } else { own });
        let follow = async {
            progress.reading_since = Some(Instant::now());
            if can_compare {
                copy::compare(&etcd, &store).await?;
            }
            let mut pending = None;
            if copies {
                tracing::info!(endpoint, revision = theirs, last_seen = own, "the shadow reads all keys");
                shadow.report.lock().follow_error = format!("the shadow is reading all keys from {endpoint}");
                self.flush().await;
                // The page size is not doubled after the first failed copy, which may simply have started just before a
                // compaction.
                let page_keys = PAGE_KEYS << progress.overtaken.saturating_sub(1).min(MAX_DOUBLINGS);
                let read = copy::Pending::read(&etcd, services, theirs, page_keys, &shadow.dir).await;
                progress.overtaken += u32::from(matches!(&read, Err(Stop::Etcd(error)) if error.is(text::COMPACTED)));
                (pending, progress.overtaken) = (Some(read?), 0);
            }
            // Users and permissions are copied before the keys that they protect.
            progress.tables.poll(&etcd, shadow, services).await?;
            self.begin_timeline(theirs).await?;
            if let Some(pending) = pending {
                pending.apply(services).await?;
            }
            (progress.needs_copy, progress.reading_since) = (false, None);
            tracing::info!(endpoint, revision = store.revision(), "the shadow follows etcd");
            shadow.report.lock().follow_error.clear();
            shadow.is_refused.store(false, Relaxed);
            *shadow.followed.lock() = Some([etcd.clone(), anonymous]);
            self.source.send_replace(Some(etcd.clone()));
            tokio::select! {
                stop = self.apply_events(queued) => stop,
                stop = self.poll(&etcd, &received, &mut progress.tables) => stop,
            }
        };
        // The watch is read from the start, so that etcd does not have to catch it up after a copy.
        let receive = async {
            let room = Arc::new(Semaphore::new(QUEUE_BYTES));
            let ended = receive(&etcd, &received, &queue, &room).await;
            if self.source.borrow().is_some() {
                // Waits until the queued events are applied: they may be the last that etcd ever sends.
                let _timeout = timeout(STALL_TIMEOUT, room.acquire_many(QUEUE_BYTES as u32)).await;
            }
            ended
        };
        tokio::select! {
            stop = follow => stop,
            stop = receive => stop,
        }
    }

    /// etcd's current revision.
    async fn revision_of(&self, etcd: &Client) -> Result<i64, Stop> {
        let node = &self.services.node;
        let seen = node.revision().max(node.reader().missed().last().map_or(0, |copy| copy.before));
        let pb::ResponseHeader { cluster_id, revision, .. } = etcd.get(ZERO).await?.header.unwrap_or_default();
        if cluster_id != node.status().cluster_id {
            return Err(Stop::Diverged(format!("etcd has another cluster ID, {cluster_id:x}")));
        }
        if revision < seen {
            return Err(Stop::Diverged(format!(
                "etcd is at revision {revision}, and the shadow has seen revision {seen}"
            )));
        }
        Ok(revision)
    }

    async fn begin_timeline(&self, revision: i64) -> Result<(), Stop> {
        let node = &self.services.node;
        if node.timeline().is_none() {
            let id = TimelineId::from_random(RandomState::new().hash_one(revision));
            let timeline = Timeline { revision, ..Timeline::new(id, Origin::Upgrade, RealClock::unix_millis(), None) };
            self.services.mirror(timeline.request(node.status().term)).await?;
        }
        Ok(())
    }

    async fn apply_events(&self, mut queued: mpsc::UnboundedReceiver<Queued>) -> Result<Infallible, Stop> {
        loop {
            let (mut events, mut held) = queued.recv().await.ok_or_else(Error::canceled)?;
            while held.num_permits() < ENTRY_BYTES
                && let Ok((more, share)) = queued.try_recv()
            {
                events.extend(more);
                held.merge(share);
            }
            let pause = sleep(if queued.is_empty() { ENTRY_INTERVAL } else { Duration::ZERO });
            apply(&self.services, InternalMirrorRequest { events, ..Default::default() }).await?;
            self.source.send_modify(|_| ());
            tokio::select! {
                () = pause => {}
                () = self.awaited.notified() => {}
            }
        }
    }

    /// Follows what a watch does not show, and checks that the watch keeps up: it has `received` all up to that revision.
    async fn poll(&self, etcd: &Client, received: &AtomicI64, tables: &mut Tables) -> Result<Infallible, Stop> {
        let (mut last, mut advanced) = (0, Instant::now());
        loop {
            sleep(POLL_INTERVAL).await;
            let (theirs, own) = (self.revision_of(etcd).await?, self.services.node.revision());
            // The watch can fall this far behind if the shadow was paused.
            if theirs - received.load(Relaxed) > 2 * MAX_CATCH_UP {
                return Err(Error::client("the watch has fallen too far behind").into());
            }
            if own > last || own >= theirs {
                (last, advanced) = (own, Instant::now());
            } else if advanced.elapsed() > STALL_TIMEOUT {
                return Err(Error::client(format!("the watch has stalled at revision {own} of {theirs}")).into());
            }
            tables::follow_compaction(etcd, &self.services).await?;
            tables.poll(etcd, &self.shadow, &self.services).await?;
        }
    }

    /// A read waits until the shadow has etcd's revision. One request to etcd serves all reads of a round.
    async fn confirm_reads(&self) {
        let (mut source, mut is_confirmed) = (self.source.subscribe(), true);
        while self.services.confirm_reads(is_confirmed).await {
            // Only the first round waits for a new connection.
            if !is_confirmed && source.borrow().is_none() {
                continue;
            }
            let confirm = async {
                let etcd = source.wait_for(Option::is_some).await.ok()?.clone()?;
                let revision = self.revision_of(&etcd).await.ok()?;
                let has_arrived = |source: &Option<Client>| {
                    let is_behind = self.services.node.revision() < revision;
                    if is_behind {
                        self.awaited.notify_one();
                    }
                    source.is_some() && !is_behind
                };
                source.wait_for(has_arrived).await.ok().map(drop)
            };
            is_confirmed = timeout(CONFIRM_TIMEOUT, confirm).await == Ok(Some(()));
            if is_confirmed {
                *self.shadow.confirmed.lock() = Instant::now();
            }
        }
    }
}

/// How many revisions a watch may be behind.
pub(super) fn catch_up_limit(etcd: &pb::StatusResponse, store: &Reader) -> i64 {
    let may_be_large = etcd.db_size_in_use.unsigned_abs() > 2 * store.sizes().live_bytes + MAX_CATCH_UP_BYTES;
    if may_be_large { SHORT_CATCH_UP } else { MAX_CATCH_UP }
}

/// Queues the events after the revision in `received`, which it advances, and checks that none is missing.
async fn receive(
    etcd: &Client,
    received: &AtomicI64,
    queue: &mpsc::UnboundedSender<Queued>,
    room: &Arc<Semaphore>,
) -> Result<Infallible, Stop> {
    let watch = Watch::new(ZERO).range_end(ZERO).start_revision(received.load(Relaxed) + 1);
    let (requests, responses) = etcd.watch_once(watch).await?;
    let keep_busy = async {
        let create = pb::WatchCreateRequest { key: ZERO, watch_id: HEARTBEAT_ID, ..Default::default() };
        let cancel = pb::WatchCancelRequest { watch_id: HEARTBEAT_ID };
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            for request in [RequestUnion::CreateRequest(create.clone()), RequestUnion::CancelRequest(cancel)] {
                let _the_responses_have_the_reason = requests.send(&pb::WatchRequest { request_union: Some(request) });
            }
        }
    };
    tokio::select! {
        stop = queue_events(responses, received, queue, room) => stop,
        never = keep_busy => never,
    }
}

async fn queue_events(
    mut responses: Streaming<pb::WatchResponse>,
    received: &AtomicI64,
    queue: &mpsc::UnboundedSender<Queued>,
    room: &Arc<Semaphore>,
) -> Result<Infallible, Stop> {
    let (mut last, mut is_created) = (received.load(Relaxed), false);
    loop {
        let response = responses.next().await.ok_or_else(|| Error::client("etcd has ended the watch"))??;
        // A heartbeat that is refused, as with an expired token, has no id.
        if response.watch_id == HEARTBEAT_ID || response.created && is_created {
            continue;
        }
        is_created = true;
        if let Some(error) = WatchError::of(&response) {
            return Err(Stop::Etcd(error.into()));
        }
        let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        for events in response.events.chunk_by(|one, next| revision(one) == revision(next)) {
            last += 1;
            if revision(&events[0]) != last {
                return Err(Stop::Skipped(last));
            }
            let bytes: usize = events.iter().map(|event| event.encoded_len() + EVENT_OVERHEAD).sum();
            let share = room.clone().acquire_many_owned(bytes.min(QUEUE_BYTES) as u32).await;
            let _receiver_gone = queue.send((events.to_vec(), share.expect("the semaphore is never closed")));
        }
        received.store(last, Relaxed);
    }
}
