//! State of the node that other threads can read without asking it: atomics and replaceable values, never a lock held for
//! long.

mod comparison;
mod raft_status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dolmen_auth::{Auth, Tokens};
use dolmen_env::{BallastLevel, Mono};
use dolmen_lease::Renewals;
use dolmen_machine::authors::Authors;
use dolmen_machine::{
    ApplyError, Backfill, BackfillProgress, Machine, Membership, Purges, Quotas, ReceivedSnapshot, Shrink,
    TableChanges, Timeline, TimelineId, Times,
};
use dolmen_proto::etcdserverpb::{AlarmMember, AlarmType};
use dolmen_proto::raftpb::Message;
use dolmen_revlog::{Builder, BuilderFactory};
use dolmen_types::quorum::Voter;
use dolmen_types::{ClusterId, Index, LeaseId, MemberId, Revision, Term};
use parking_lot::{Mutex, RwLock};

use self::comparison::ComparisonState;
pub use self::comparison::{Agreement, ComparisonCount};
use self::raft_status::{PublishedRaftStatus, RaftStatus};
use crate::chain_points::{ChainPoint, ChainPoints};
use crate::disk_space::{Disk, DiskSpace, DiskState, LogRetention};
use crate::identity::first_id;
use crate::inbox::Inbox;
use crate::metrics::{Counter, Metrics};
use crate::node::Input;
use crate::peers::{PeerSender, RaftSink};
use crate::request::{ReplyAddress, Request, Submission};
use crate::role::Role;
use crate::stall::Stall;

/// The state of a node. Each field is the newest published value, so fields may differ slightly in age.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    pub member_id: MemberId,
    pub cluster_id: ClusterId,
    /// `None` if there is no known leader.
    pub leader: Option<MemberId>,
    pub term: Term,
    pub committed: Index,
    pub applied: Index,
    pub is_learner: bool,
    /// A learner that serves clients; see [`Role::serves_as_learner`].
    pub is_read_replica: bool,
}

impl Status {
    /// Whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.leader == Some(self.member_id)
    }

    /// Whether this member serves all calls: it votes, or is a read replica.
    pub fn serves_clients(&self) -> bool {
        !self.is_learner || self.is_read_replica
    }
}

/// An entry that took long to apply.
#[derive(Clone, Debug)]
pub struct SlowApply {
    pub nanos: u64,
    /// The content of the entry.
    pub entry: Bytes,
    /// The size of the response in bytes, if there is one.
    pub answer: Result<Option<usize>, ApplyError>,
}

/// Number of slow applies kept for the log; further ones are only counted.
const SLOW_APPLIES: usize = 64;

/// The part of a node's state that is published to other threads.
pub struct Shared {
    member_id: MemberId,
    cluster_id: ClusterId,
    raft: PublishedRaftStatus,
    applied_term: AtomicU64,
    marked: AtomicU64,
    logged: AtomicU64,
    role: Role,
    /// The peers whose process did not run Dolmen when it last connected.
    etcd_peers: RwLock<BTreeSet<MemberId>>,
    /// See [`Shared::lags`].
    lags: AtomicBool,
    stall: Mutex<Option<Stall>>,
    log_hangs: AtomicBool,
    /// The voters that are known to have a log that hangs.
    stalled_voters: Mutex<Vec<u64>>,
    /// See [`Handle::keeps_up_with_leader`].
    awaiting_snapshots: Mutex<Vec<u64>>,
    /// See [`Shared::cannot_follow`].
    cannot_follow: AtomicBool,
    /// See [`Shared::leads_alone`].
    alone: AtomicBool,
    /// See [`Shared::expects_leader`].
    expects_leader: AtomicBool,
    /// See [`Handle::has_watch_backlog`].
    has_watch_backlog: AtomicBool,
    published: AtomicBool,
    next_id: AtomicU64,
    membership: RwLock<Arc<Membership>>,
    alarms: RwLock<Arc<Vec<AlarmMember>>>,
    auth: RwLock<Arc<Auth>>,
    /// Copies of the values that every request reads. Even a read lock would move its cache line between cores.
    auth_enabled: AtomicBool,
    live_bytes: AtomicU64,
    tokens: Arc<Tokens>,
    times: Arc<Times>,
    authors: Arc<Authors>,
    purges: Arc<Purges>,
    backfill_progress: Arc<Mutex<Option<BackfillProgress>>>,
    quotas: Arc<Quotas>,
    table_changes: Arc<TableChanges>,
    comparison: ComparisonState,
    timeline: TimelineState,
    disk: Disk,
    chain: Mutex<ChainPoints>,
    slow_applies: Mutex<Vec<SlowApply>>,
    reader: RwLock<dolmen_mvcc::Reader>,
    builders: BuilderFactory,
    peers: RwLock<Option<Arc<dyn PeerSender>>>,
    /// The lessor's deadlines; open while this node is sure to lead.
    pub(crate) renewals: Renewals,
    pub metrics: Metrics,
    /// Number of key reads made while applying log entries.
    pub(crate) ranges: Counter,
    /// Nanoseconds that the last sync of the log took.
    pub(crate) last_sync: AtomicU64,
    pub(crate) inbox: Inbox,
}

/// The member's timeline, and its conflicts with others.
#[derive(Default)]
struct TimelineState {
    own: RwLock<Option<Timeline>>,
    /// A copy for the transport, which asks for each message; 0 if there is none.
    id: AtomicU64,
    conflicts: RwLock<Vec<String>>,
}

impl Shared {
    /// `incarnation`: milliseconds of the wall clock at start; ids of different starts must differ.
    pub(crate) fn new(
        member_id: MemberId,
        cluster_id: ClusterId,
        incarnation: u64,
        role: Role,
        machine: &Machine,
    ) -> Arc<Self> {
        Arc::new(Self {
            member_id,
            cluster_id,
            raft: PublishedRaftStatus::default(),
            applied_term: AtomicU64::new(0),
            marked: AtomicU64::new(0),
            logged: AtomicU64::new(0),
            role,
            etcd_peers: RwLock::default(),
            lags: AtomicBool::new(false),
            log_hangs: AtomicBool::new(false),
            stalled_voters: Mutex::default(),
            awaiting_snapshots: Mutex::default(),
            stall: Mutex::default(),
            cannot_follow: AtomicBool::new(false),
            alone: AtomicBool::new(false),
            expects_leader: AtomicBool::new(false),
            has_watch_backlog: AtomicBool::new(false),
            published: AtomicBool::new(false),
            next_id: AtomicU64::new(first_id(member_id, incarnation)),
            membership: RwLock::default(),
            alarms: RwLock::default(),
            auth: RwLock::default(),
            auth_enabled: AtomicBool::new(false),
            live_bytes: AtomicU64::new(machine.store().log_ref().sizes().live_bytes),
            tokens: machine.tokens().clone(),
            times: machine.times().clone(),
            authors: machine.authors().clone(),
            purges: machine.purges().clone(),
            backfill_progress: machine.backfill_progress().clone(),
            quotas: machine.quotas().clone(),
            table_changes: machine.table_changes().clone(),
            comparison: ComparisonState::default(),
            timeline: TimelineState::default(),
            disk: Disk::default(),
            chain: Mutex::default(),
            slow_applies: Mutex::default(),
            reader: RwLock::new(machine.store().reader()),
            builders: machine.store().log_ref().builder_factory(),
            peers: RwLock::new(None),
            renewals: machine.lessor().renewals().clone(),
            metrics: Metrics::default(),
            ranges: Counter::default(),
            last_sync: AtomicU64::new(0),
            inbox: Inbox::default(),
        })
    }

    /// Returns a new id for a request. Ids of this member are never reused, not even after a restart.
    pub fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Renews a lease at time `now` without asking the node, and returns its TTL in seconds. Returns `None` if this takes
    /// more than moving a deadline: if another member leads, leadership is in doubt, or the lease is unknown, expired or
    /// checkpointed. Then submit [`Request::LeaseRenew`].
    pub fn renew_lease(&self, id: LeaseId, now: Mono) -> Option<i64> {
        let ttl = self.renewals.renew(id, now)?;
        self.metrics.lease_renewed.add(1);
        Some(ttl)
    }

    /// Whether reads of this member are linearizable without a confirmation: it is the only member, it leads, and it
    /// has applied an entry of its own term, and so everything that was ever acknowledged. Another member can only lead
    /// after this one has applied a change of the members and told them. This is false from the moment at which it
    /// applies that change.
    pub fn leads_alone(&self) -> bool {
        self.alone.load(Ordering::Acquire)
    }

    /// Whether this member has a leader, or has heard from one within an election timeout: a successor is being elected
    /// for a leader that has died or is handing over.
    pub fn expects_leader(&self) -> bool {
        self.expects_leader.load(Ordering::Acquire)
    }

    pub(crate) fn set_expects_leader(&self, expects: bool) {
        self.expects_leader.store(expects, Ordering::Release);
    }

    pub(crate) fn set_leads_alone(&self, alone: bool) {
        self.alone.store(alone, Ordering::Release);
    }

    /// Whether this member is a read replica whose last own read has timed out.
    pub fn lags(&self) -> bool {
        self.lags.load(Ordering::Relaxed) && self.raft.get().is_learner
    }

    pub(crate) fn set_lags(&self, lags: bool) {
        self.lags.store(lags, Ordering::Relaxed);
    }

    /// Why this member's writes make no progress, if they have made none for a request timeout.
    pub fn stall(&self) -> Option<Stall> {
        *self.stall.lock()
    }

    /// Whether this member is a follower that is stalled by its own storage. It refuses calls, so that clients try others.
    pub(crate) fn cannot_follow(&self) -> bool {
        self.cannot_follow.load(Ordering::Relaxed)
    }

    pub(crate) fn set_stall(&self, stall: Option<Stall>, log_hangs: bool) {
        self.log_hangs.store(log_hangs, Ordering::Relaxed);
        *self.stall.lock() = stall;
        let follows = self.raft.get().leader != self.member_id.get();
        self.cannot_follow.store(follows && stall.is_some_and(Stall::is_local), Ordering::Relaxed);
        self.metrics.stalled.set(u64::from(stall.is_some()));
    }

    pub(crate) fn set_stalled_voters(&self, ids: &[u64]) {
        ids.clone_into(&mut self.stalled_voters.lock());
    }

    pub(crate) fn note_slow_apply(&self, slow: SlowApply) {
        let mut waiting = self.slow_applies.lock();
        if waiting.len() < SLOW_APPLIES {
            waiting.push(slow);
        }
    }

    pub(crate) fn set_awaiting_snapshots(&self, ids: Vec<u64>) {
        *self.awaiting_snapshots.lock() = ids;
    }

    pub(crate) fn set_store_backlog(&self, bytes: u64) {
        self.disk.store_backlog.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn log_retention(&self) -> LogRetention {
        *self.disk.log_retention.lock()
    }

    /// Sets how much of the log is kept on disk.
    pub fn set_log_retention(&self, retention: LogRetention) {
        *self.disk.log_retention.lock() = retention;
    }

    pub(crate) fn has_lost_files(&self) -> bool {
        self.disk.has_lost_files.load(Ordering::Relaxed)
    }

    pub(crate) fn ballast_level(&self) -> BallastLevel {
        *self.disk.ballast.lock()
    }

    /// See [`Handle::disk_space`].
    pub fn disk_space(&self) -> DiskSpace {
        self.disk.space()
    }

    /// Records the result of checking the disk. `spare`: the bytes available for an incoming snapshot.
    pub fn set_disk_space(&self, space: DiskSpace, spare: u64) {
        self.disk.set(space, spare);
    }

    /// Sets the share of its size limit that history may use while disk space is short, in thousandths.
    pub fn set_history_share(&self, thousandths: u64) {
        self.disk.set_for_history(thousandths);
    }

    pub(crate) fn history_share(&self) -> u64 {
        self.disk.for_history()
    }

    pub(crate) fn set_watch_backlog(&self, much: bool) {
        self.has_watch_backlog.store(much, Ordering::Relaxed);
    }

    pub(crate) fn applied(&self) -> Index {
        Index::new(self.raft.get().applied)
    }

    pub(crate) fn set_status(
        &self,
        leader: Option<MemberId>,
        term: Term,
        committed: Index,
        applied: Index,
        is_learner: bool,
        pending: usize,
    ) {
        self.raft.set(RaftStatus {
            leader: leader.map_or(0, MemberId::get),
            term: term.get(),
            committed: committed.get(),
            applied: applied.get(),
            is_learner,
        });
        self.metrics.proposals_pending.set(pending as u64);
    }

    pub(crate) fn set_applied_term(&self, term: Term) {
        self.applied_term.store(term.get(), Ordering::Relaxed);
    }

    pub(crate) fn set_membership(&self, membership: Membership) {
        *self.membership.write() = Arc::new(membership);
    }

    pub(crate) fn set_timeline(&self, timeline: Option<Timeline>) {
        self.timeline.id.store(timeline.as_ref().map_or(0, |timeline| timeline.id.get()), Ordering::Relaxed);
        *self.timeline.own.write() = timeline;
    }

    /// The id of [`Handle::timeline`].
    pub fn timeline_id(&self) -> Option<TimelineId> {
        TimelineId::new(self.timeline.id.load(Ordering::Relaxed))
    }

    pub(crate) fn set_auth(&self, auth: Auth) {
        let mut published = self.auth.write();
        self.auth_enabled.store(auth.is_enabled(), Ordering::Release);
        *published = Arc::new(auth);
    }

    pub(crate) fn set_live_bytes(&self, bytes: u64) {
        self.live_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_alarms(&self, alarms: Vec<AlarmMember>) {
        *self.alarms.write() = Arc::new(alarms);
    }

    pub(crate) fn note_chain(&self, point: ChainPoint) {
        self.chain.lock().note(point);
    }

    pub(crate) fn set_reader(&self, reader: dolmen_mvcc::Reader) {
        *self.reader.write() = reader;
    }

    pub(crate) fn set_logged(&self, index: Index) {
        self.logged.store(index.get(), Ordering::Relaxed);
    }

    pub(crate) fn set_marked(&self, index: Index) {
        self.marked.store(index.get(), Ordering::Relaxed);
    }

    pub(crate) fn set_published(&self) {
        self.published.store(true, Ordering::Release);
    }

    /// Sets the transport, which reports which members are connected.
    pub fn set_peers(&self, peers: Arc<dyn PeerSender>) {
        *self.peers.write() = Some(peers);
    }

    /// Whether a peer has been connected without interruption since `since`.
    pub(crate) fn is_connected(&self, id: MemberId, since: Mono) -> bool {
        let peers = self.peers.read();
        peers.as_ref().and_then(|peers| peers.active_since(id)).is_some_and(|connected| connected <= since)
    }
}

/// The interface to a node for all other threads. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    pub(crate) shared: Arc<Shared>,
    pub(crate) clock: fn() -> Mono,
}

impl Handle {
    /// The handle of a node that the caller drives by this clock.
    pub fn new(shared: Arc<Shared>, clock: fn() -> Mono) -> Self {
        Self { shared, clock }
    }

    /// Returns a new id for a request. Ids of this member are never reused, not even after a restart.
    pub fn next_id(&self) -> u64 {
        self.shared.next_id()
    }

    /// Submits a request. Exactly one reply is sent to `completion`.
    pub fn submit(&self, request: Request, completion: ReplyAddress) {
        self.submit_all([(request, completion)]);
    }

    /// Submits several requests, with one wake-up.
    pub fn submit_all(&self, requests: impl IntoIterator<Item = (Request, ReplyAddress)>) {
        let since = (self.clock)();
        let input = |(request, completion)| Input::Submit(Submission { request, completion, since });
        self.shared.inbox.extend(requests.into_iter().map(input));
    }

    /// See [`Shared::renew_lease`].
    pub fn renew_lease(&self, id: LeaseId) -> Option<i64> {
        self.shared.renew_lease(id, (self.clock)())
    }

    /// See [`Shared::leads_alone`].
    pub fn leads_alone(&self) -> bool {
        self.shared.leads_alone() && !self.is_shadow()
    }

    /// A reader of the current key space. Get a new one for each use, because a snapshot from the leader replaces it.
    pub fn reader(&self) -> dolmen_mvcc::Reader {
        self.shared.reader.read().clone()
    }

    /// The term of the last applied entry, which the headers of responses report, as in etcd. [`Status::term`] may be one
    /// in which this member only campaigns.
    pub fn applied_term(&self) -> Term {
        Term::new(self.shared.applied_term.load(Ordering::Relaxed))
    }

    /// The current revision of the key space.
    pub fn revision(&self) -> i64 {
        self.shared.reader.read().revision()
    }

    /// Bytes that count for the quota, including all writes that this member has answered.
    pub fn live_bytes(&self) -> u64 {
        self.shared.live_bytes.load(Ordering::Relaxed)
    }

    /// Whether authentication is enabled in [`Handle::auth`].
    pub fn is_auth_enabled(&self) -> bool {
        self.shared.auth_enabled.load(Ordering::Acquire)
    }

    /// The current state of this node.
    pub fn status(&self) -> Status {
        let shared = &self.shared;
        let RaftStatus { leader, term, committed, applied, is_learner } = shared.raft.get();
        Status {
            member_id: shared.member_id,
            cluster_id: shared.cluster_id,
            leader: MemberId::new(leader),
            term: Term::new(term),
            committed: Index::new(committed),
            applied: Index::new(applied),
            is_learner,
            is_read_replica: is_learner && shared.role.serves_as_learner(),
        }
    }

    /// The members of the cluster, as of the last applied entry.
    pub fn members(&self) -> Arc<Membership> {
        self.shared.membership.read().clone()
    }

    /// Users, roles and permissions, as of the last applied entry.
    pub fn auth(&self) -> Arc<Auth> {
        self.shared.auth.read().clone()
    }

    /// The simple tokens known to this member.
    pub fn tokens(&self) -> &Tokens {
        &self.shared.tokens
    }

    /// Maps revisions to the times at which they were made.
    pub fn times(&self) -> &Times {
        &self.shared.times
    }

    /// Maps revisions to their authors.
    pub fn authors(&self) -> &Arc<Authors> {
        &self.shared.authors
    }

    /// Purges of history that were requested.
    pub fn purges(&self) -> &Purges {
        &self.shared.purges
    }

    /// The quotas of prefixes.
    pub fn quotas(&self) -> &Quotas {
        &self.shared.quotas
    }

    /// Recent changes of leases, users and the other small tables.
    pub fn table_changes(&self) -> &TableChanges {
        &self.shared.table_changes
    }

    /// The cluster's alarms. Includes CORRUPT for this member if it differs from the others, which is not recorded in the
    /// log.
    pub fn alarms(&self) -> Arc<Vec<AlarmMember>> {
        let mut alarms = self.shared.alarms.read().clone();
        let own = AlarmMember { member_id: self.shared.member_id.get(), alarm: AlarmType::Corrupt as i32 };
        if self.agreement() != Agreement::Agrees && !alarms.contains(&own) {
            Arc::make_mut(&mut alarms).push(own);
        }
        alarms
    }

    /// The history that this member belongs to. `None` until it has joined, and until a leader has committed one.
    pub fn timeline(&self) -> Option<Timeline> {
        self.shared.timeline.own.read().clone()
    }

    /// For each member that was found in another timeline, a description of both for operators.
    pub fn timeline_conflicts(&self) -> Vec<String> {
        self.shared.timeline.conflicts.read().clone()
    }

    /// Records what [`Handle::timeline_conflicts`] returns.
    pub fn set_timeline_conflicts(&self, conflicts: Vec<String>) {
        *self.shared.timeline.conflicts.write() = conflicts;
    }

    /// Whether this member receives new writes: it has a leader, has disk space for new entries, and does not lag.
    pub fn follows(&self) -> bool {
        self.status().leader.is_some() && self.keeps_up()
    }

    /// Like [`Handle::follows`], but also true during a quick election; see [`Shared::expects_leader`].
    pub fn follows_soon(&self) -> bool {
        self.shared.expects_leader() && self.keeps_up()
    }

    fn keeps_up(&self) -> bool {
        !self.is_left_behind() && !self.lags()
    }

    /// See [`Shared::lags`].
    pub fn lags(&self) -> bool {
        self.shared.lags()
    }

    /// Whether this member accepts no entries from its leader because its disk is full or hangs.
    pub fn is_left_behind(&self) -> bool {
        self.disk_space() == DiskSpace::Out && !self.status().is_leader() || self.shared.cannot_follow()
    }

    /// The last applied entry that this member's own log has on disk.
    pub fn logged(&self) -> Index {
        Index::new(self.shared.logged.load(Ordering::Relaxed))
    }

    /// Whether this member's log is stuck in a write. The member may still serve, but does not count toward a quorum.
    pub fn log_hangs(&self) -> bool {
        self.shared.log_hangs.load(Ordering::Relaxed)
    }

    /// See [`Shared::stall`].
    pub fn stall(&self) -> Option<Stall> {
        self.shared.stall()
    }

    /// Whether events waiting for slow clients use more than half of their memory limit.
    pub fn has_watch_backlog(&self) -> bool {
        self.shared.has_watch_backlog.load(Ordering::Relaxed)
    }

    /// The free space of this member's disk, as of the last check.
    pub fn disk_space(&self) -> DiskSpace {
        self.shared.disk_space()
    }

    /// Seconds until the quota is reached if live data keeps growing at its current rate; 0 if it is not growing, or
    /// the rate is not known yet.
    pub fn full_in(&self) -> u64 {
        self.shared.disk.full_in()
    }

    /// Sets the value that [`Handle::full_in`] returns.
    pub fn set_full_in(&self, seconds: u64) {
        self.shared.disk.set_full_in(seconds);
    }

    /// As [`Shared::set_disk_space`].
    pub fn set_disk_space(&self, space: DiskSpace, spare: u64) {
        self.shared.set_disk_space(space, spare);
    }

    /// Records what a check of the disk has decided.
    pub fn set_disk_state(&self, state: DiskState) {
        *self.shared.disk.ballast.lock() = state.ballast;
        self.shared.set_history_share(state.history_share);
        self.shared.set_log_retention(state.log_retention);
        self.shared.disk.needs_alarm.store(state.needs_alarm, Ordering::Relaxed);
    }

    /// How much of the ballast (disk space reserved for when the disk is full) had been released at the last check.
    pub fn ballast_level(&self) -> BallastLevel {
        self.shared.ballast_level()
    }

    /// For operators: the directories that lack space and what is left there, as of the last check. Empty if none does.
    pub fn short_volumes(&self) -> String {
        self.shared.disk.short_volumes.lock().clone()
    }

    /// Records what [`Handle::short_volumes`] returns.
    pub fn set_short_volumes(&self, text: String) {
        *self.shared.disk.short_volumes.lock() = text;
    }

    /// Whether this member's disk is a reason for the alarm NOSPACE; see [`DiskState::needs_alarm`].
    pub fn needs_disk_alarm(&self) -> bool {
        self.shared.disk.needs_alarm.load(Ordering::Relaxed)
    }

    /// The bytes that waited in memory for the store's thread at the last tick.
    pub fn store_backlog(&self) -> u64 {
        self.shared.disk.store_backlog.load(Ordering::Relaxed)
    }

    /// Halts the node because its files were removed; see [`Input::Halt`].
    pub fn halt_without_files(&self) {
        self.shared.disk.has_lost_files.store(true, Ordering::Relaxed);
        self.shared.inbox.push(Input::Halt);
    }

    /// Whether the node has halted because its files were removed.
    pub fn has_lost_files(&self) -> bool {
        self.shared.has_lost_files()
    }

    /// The share of its size limit that history may use, in thousandths, as of the last disk check.
    pub fn history_share(&self) -> u64 {
        self.shared.history_share()
    }

    /// Recent samples of the running hash over applied entries, newest first.
    pub fn chain(&self) -> Vec<ChainPoint> {
        self.shared.chain.lock().known()
    }

    /// Whether this member's name and client URLs are in the log, and it has caught up since its start: it serves.
    pub fn is_published(&self) -> bool {
        self.shared.published.load(Ordering::Acquire)
    }

    /// The index up to which the store was durable when the log was last truncated, which etcd calls a snapshot; 0 if
    /// the log has not been truncated since the start.
    pub fn marked(&self) -> Index {
        Index::new(self.shared.marked.load(Ordering::Relaxed))
    }

    /// Returns the slow applies since the last call, for logging.
    pub fn take_slow_applies(&self) -> Vec<SlowApply> {
        std::mem::take(&mut self.shared.slow_applies.lock())
    }

    /// The node's metrics.
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    /// Number of key reads made while applying log entries: for compares, previous values, and ranges in transactions.
    pub fn ranges(&self) -> u64 {
        self.shared.ranges.get()
    }

    /// The connected members, each with the time at which it connected.
    pub fn connected(&self) -> BTreeMap<MemberId, Mono> {
        let peers = self.shared.peers.read();
        let ids = self.members().members.keys().copied().collect::<Vec<_>>();
        ids.into_iter()
            .filter_map(|id| peers.as_ref().and_then(|p| p.active_since(id)).map(|since| (id, since)))
            .collect()
    }

    /// Replaces damaged records of the store by payloads that have been verified, or marks them as lost; see
    /// [`dolmen_revlog::Log::repair`]. Reading the records shows when this is done.
    pub fn repair(&self, records: Vec<(Revision, Option<Bytes>)>) {
        self.shared.inbox.push(Input::Repair(records));
    }

    /// Adds a step of history that was copied from other members. [`dolmen_mvcc::Reader::backfill`] shows the progress, and
    /// [`dolmen_mvcc::Reader::history_floor`] the result.
    pub fn backfill(&self, step: Backfill) {
        self.shared.inbox.push(Input::Backfill(step));
    }

    /// How far the copy of earlier history has come, while one is running.
    pub fn backfill_progress(&self) -> Option<BackfillProgress> {
        *self.shared.backfill_progress.lock()
    }

    /// Makes the history smaller.
    pub fn shrink_history(&self, step: Shrink) {
        self.shared.inbox.push(Input::Shrink(step));
    }

    /// How long a member has been connected without interruption; `None` if it is not connected.
    pub fn connected_for(&self, id: MemberId) -> Option<Duration> {
        let since = self.shared.peers.read().as_ref().and_then(|peers| peers.active_since(id))?;
        Some(Duration::from_nanos((self.clock)().since(since)))
    }

    /// What this member knows about a voter, from its own connections and from the leader.
    pub fn voter(&self, id: MemberId) -> Voter {
        Voter {
            is_reachable: id == self.shared.member_id || self.connected_for(id).is_some(),
            is_stalled: self.shared.stalled_voters.lock().contains(&id.get()),
        }
    }

    /// Whether a member can acknowledge new entries: it is reachable, stores entries, and needs no snapshot. Only the
    /// leader knows all of that.
    pub fn keeps_up_with_leader(&self, id: MemberId) -> bool {
        self.voter(id).can_sync() && !self.shared.awaiting_snapshots.lock().contains(&id.get())
    }

    /// Whether another member is known to run etcd.
    pub fn has_etcd_member(&self) -> bool {
        self.members().members.keys().any(|id| self.shared.etcd_peers.read().contains(id))
    }

    /// What this member is for.
    pub fn role(&self) -> Role {
        self.shared.role
    }

    /// See [`Role::is_shadow`].
    pub fn is_shadow(&self) -> bool {
        self.shared.role.is_shadow()
    }

    /// See [`crate::Config::mirrors`].
    pub fn mirrors(&self) -> bool {
        self.shared.role == Role::ClientShadow
    }

    /// Whether this member has priority for making backups. The leader that a shadow follows runs etcd, and makes none.
    pub fn leads_backups(&self) -> bool {
        self.status().is_leader() || self.is_shadow()
    }

    /// Asks the node to stop, after transferring leadership if `transfer`; [`crate::Running::wait`] returns when it has
    /// stopped.
    pub fn stop(&self, transfer: bool) {
        self.shared.inbox.push(Input::Stop { transfer });
    }

    /// Shortens the wait for the first election; see `--initial-election-tick-advance`.
    pub fn advance_election(&self) {
        self.shared.inbox.push(Input::AdvanceElection);
    }
}

impl RaftSink for Handle {
    fn receive(&self, message: Message) {
        self.shared.inbox.push(Input::Peer(message));
    }

    fn has_room_for(&self, bytes: u64) -> bool {
        self.shared.disk.has_room_for(bytes)
    }

    fn disk(&self) -> Option<Arc<dyn dolmen_env::Disk>> {
        self.shared.builders.disk()
    }

    fn store_builder(&self) -> Option<Builder> {
        self.shared.builders.create()
    }

    fn is_serving(&self) -> bool {
        self.is_published()
    }

    fn receive_snapshot(&self, message: Message, db: ReceivedSnapshot) {
        self.shared.inbox.push(Input::PeerSnapshot(message, db));
    }

    fn peer_has_legacy_tokens(&self, id: MemberId, is_legacy: bool) {
        self.tokens().set_legacy(id, is_legacy);
    }

    fn peer_is_dolmen(&self, id: MemberId, dolmen: bool) {
        if dolmen {
            self.shared.etcd_peers.write().remove(&id);
        } else {
            self.shared.etcd_peers.write().insert(id);
        }
        self.shared.inbox.push(Input::PeerIsDolmen(id, dolmen));
    }

    fn peer_gone(&self, id: MemberId) {
        self.shared.inbox.push(Input::PeerGone(id));
    }

    fn unreachable(&self, id: MemberId) {
        self.shared.inbox.push(Input::Unreachable(id));
    }

    fn snapshot_status(&self, id: MemberId, arrived: bool) {
        self.shared.inbox.push(Input::SnapshotStatus(id, arrived));
    }

    fn store_damaged(&self, what: String) {
        self.shared.inbox.push(Input::StoreDamaged(what));
    }

    fn removed_from_cluster(&self) {
        self.shared.inbox.push(Input::RemovedFromCluster);
    }

    fn timeline_id(&self) -> Option<TimelineId> {
        self.shared.timeline_id()
    }

    fn descends_from(&self, timeline: TimelineId) -> bool {
        self.shared.timeline.own.read().as_ref().is_some_and(|own| own.ancestors.contains(&timeline))
    }
}
