//! The node: one loop, one closed list of inputs.
//!
//! [`Node::step`] takes one input and does all immediate work; [`Node::advance`] then processes raft's pending work in order
//! and returns the [`Effects`]: messages, disk jobs and replies. Neither of them blocks or touches a disk, so ticks are
//! never delayed by one, and the simulator drives the same code.
//!
//! Everything relies on this order: an entry is applied only once a quorum has it durably, and answered only once it is
//! applied. The store writes it only once it is in our own WAL ([`Input::WalDone`]), and the WAL is truncated only
//! below what the store holds durably.
//!
//! This file contains the list of inputs, the order of a turn, and the state. Each task has its own file; a write passes
//! through them in this order:
//!
//! ```text
//!   requests     takes callers' requests and answers them; timeouts
//!   proposals    the queue of proposals, and which ones are rejected at once
//!   admission    which of them go next, fairly among their senders
//!   ready        messages out, appends to the WAL and their acknowledgements
//!   log_writer   the queue of the WAL's jobs, and of the store's behind them
//!   apply        committed entries through the state machine: replies, events, the new configuration
//!
//!   confirm      linearizable reads: requests that wait for confirmed leadership
//!   leases       the leader's part of lease handling
//!   mirror       linearizable reads at a client shadow
//!   leadership   the current leader, and leadership transfers
//!   fitness      what members tell each other about their disks and connections
//!   succession   a leader hands over if it is blocked, or to a member with a higher priority
//!   stalls       notices that writes make no progress
//!   replica      a learner that serves clients notices that it is cut off or behind
//!   catch_up     followers that need entries which are only on disk
//!   members      membership changes, one at a time, and their consequences
//!   snapshots    creating and installing them, and truncating the log behind them
//!   publication  when a member that starts may serve
//!   upkeep       compaction, watchers that are behind, the store's jobs
//!   halt         what is left to do when the files can no longer be written
//!   stop         stopping, on request or because the node cannot continue
//! ```
//!
//! Each of these files owns its part of the state, in a struct with private fields, and gets everything else it needs as
//! [`context::Context`]. Operations on several parts are methods of [`Node`].

mod admission;
mod apply;
mod catch_up;
mod confirm;
mod context;
mod deferrable;
mod fitness;
mod halt;
mod leadership;
mod leases;
mod log_writer;
mod members;
mod mirror;
mod notices;
mod proposals;
mod publication;
mod ready;
mod records;
mod replica;
mod requests;
mod snapshots;
mod stalls;
mod stop;
mod succession;
mod upkeep;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use dolmen_env::{Disk, Mono};
use dolmen_machine::{ApplyError, Backfill, InstallError, InstallJob, Installed, Machine, ReceivedSnapshot, Shrink};
use dolmen_mvcc::{Budget, CompactionHash};
use dolmen_proto::raftpb::{Entry, HardState, Message, MessageType, Snapshot};
use dolmen_proto::walpb;
use dolmen_raft::{LogSink, Logger, MemoryStorage, RawNode, Role};
use dolmen_revlog::{Job, JobDone};
use dolmen_types::{Index, MemberId, Revision};
use dolmen_watch::{CloseReason, Hub, Scanned};

use self::apply::Applying;
use self::catch_up::CatchUp;
pub use self::catch_up::{LogJob, LogRead};
use self::confirm::{Confirm, Rounds};
use self::context::Context;
pub use self::deferrable::DeferrableInputs;
use self::fitness::Reports;
use self::leadership::Leadership;
use self::leases::LeaseKeeper;
use self::log_writer::LogWriter;
use self::members::Reconfiguration;
use self::notices::Notices;
use self::proposals::Proposals;
use self::publication::Publication;
use self::records::Records;
pub use self::records::{RecordJob, RecordRead};
use self::replica::Replica;
use self::snapshots::SnapshotExchange;
use self::stalls::Stalls;
use self::stop::Shutdown;
use self::succession::Succession;
use self::upkeep::Upkeep;
use crate::budget::MemoryBudget;
use crate::disk_space::DiskSpace;
use crate::history::{History, HistoryJob};
use crate::identity::first_id;
use crate::metrics::Applied;
use crate::peers::PeerAddress;
use crate::reads::Reads;
use crate::request::{Reply, ReplyAddress, RequestError, Submission};
use crate::shared::Shared;

/// Default of [`Config::log_bytes`].
pub const LOG_BYTES: u64 = MemoryBudget::FULL.log();
/// Default of [`Config::log_disk_bytes`].
pub const LOG_DISK_BYTES: u64 = 256 << 20;

/// Timing and limits, as etcd's flags set them.
#[derive(Clone, Debug)]
pub struct Config {
    pub member_id: MemberId,
    pub cluster_id: u64,
    pub name: String,
    pub client_urls: Vec<String>,
    pub tick_nanos: u64,
    pub election_ticks: usize,
    pub pre_vote: bool,
    pub role: crate::Role,
    /// A leader hands over to a healthy voter with a higher priority.
    pub leader_priority: i32,
    /// Number of applied entries between raft snapshots (positions at which the WAL can be truncated).
    pub snapshot_count: u64,
    /// Number of entries kept in memory behind a snapshot, for followers that are slightly behind.
    pub catch_up_entries: u64,
    /// Whether a follower that is further behind than `catch_up_entries` gets a snapshot, even if the log on disk has
    /// the entries it needs.
    pub snapshot_beyond: bool,
    /// Limit for the bytes of entries that raft's log holds in memory, and that are written between two raft snapshots,
    /// regardless of their number. Entries that are not yet applied or not yet durable in the store are kept in
    /// addition. A follower that is further behind gets entries from the log on disk. The other buffers for entries are
    /// sized in proportion; see [`MemoryBudget`].
    pub log_bytes: u64,
    /// Bytes that the log may use on disk, or half of the store's live data if that is more, so that a follower that was
    /// away for a while needs no snapshot. Segments that are still needed are kept in any case. With 0, only those are kept.
    pub log_disk_bytes: u64,
    pub max_request_bytes: usize,
    /// Bytes of entries, keys and values that are applied in one iteration of the node's loop before other work gets
    /// its chance, even in the middle of an entry.
    pub apply_bytes_per_turn: usize,
    /// When this many bytes wait to be written by the store, proposals wait and the leader's entries are not
    /// accepted, so that memory use stays bounded.
    pub store_backlog_bytes: usize,
    /// Number of jobs that the WAL's thread may have. Further ones wait in the node, where they are merged.
    pub wal_jobs: usize,
    /// Applying that takes longer than this is logged and counted as slow.
    pub slow_apply_nanos: u64,
    /// How often an idle watcher that asked for progress notifications gets one.
    pub progress_notify_nanos: u64,
    /// Watchers at most this far behind are served on the node's thread, because recent revisions are in memory.
    pub watch_near_revisions: i64,
    /// Watchers that are further behind get the history in slices of about this size.
    pub watch_slice_bytes: usize,
    /// Feature gate `PriorityRequest`.
    pub priority_request: bool,
    /// Seeds raft's election timeouts and the index of watchers. Must be kept secret: see [`dolmen_watch::Config::seed`].
    pub seed: u64,
    /// The time of this start in milliseconds since 1970; unique ids are derived from it.
    pub incarnation: u64,
}

impl Config {
    /// Whether this is a client shadow: the only member of its own log, whose entries mirror etcd.
    pub fn mirrors(&self) -> bool {
        self.role == crate::Role::ClientShadow
    }

    pub(crate) fn budget(&self) -> MemoryBudget {
        MemoryBudget::with_log(self.log_bytes)
    }

    /// Default of [`Config::apply_bytes_per_turn`]: about a millisecond's work.
    pub const APPLY_BYTES_PER_TURN: usize = 512 << 10;
    /// Default of [`Config::store_backlog_bytes`].
    pub const STORE_BACKLOG_BYTES: usize = MemoryBudget::FULL.store_backlog();
    /// Default of [`Config::wal_jobs`].
    pub const WAL_JOBS: usize = 1024;
    /// Default of [`Config::slow_apply_nanos`], as in etcd.
    pub const SLOW_APPLY_NANOS: u64 = 100_000_000;
    /// Default of [`Config::watch_near_revisions`]: revisions this recent are nearly always still in memory.
    pub const WATCH_NEAR_REVISIONS: i64 = 256;
    /// Default of [`Config::watch_slice_bytes`].
    pub const WATCH_SLICE_BYTES: usize = dolmen_watch::Config::SLICE_BYTES;

    /// The election timeout, before raft randomizes it.
    pub fn election_nanos(&self) -> u64 {
        self.tick_nanos * self.election_ticks as u64
    }

    /// How long a request may take: 5 s and two election timeouts, as in etcd.
    pub fn request_timeout_nanos(&self) -> u64 {
        5_000_000_000 + 2 * self.election_nanos()
    }
}

/// An entry that was applied.
#[derive(Debug)]
pub struct Done {
    pub begun: Mono,
    /// The content of the entry.
    pub entry: Bytes,
    /// The size of the response in bytes, if there is one.
    pub answer: Result<Option<usize>, ApplyError>,
}

/// Everything that can ever happen to a node.
pub enum Input {
    /// One heartbeat interval has passed. The node's own proposals carry the time as a timestamp, in milliseconds since
    /// 1970.
    Tick {
        unix_millis: u64,
    },
    /// Shortens the wait for the first election after a start.
    AdvanceElection,
    Submit(Submission),
    /// A proposal that was rejected because the inbox is full.
    Overflow(ReplyAddress),
    /// A checked message of a peer.
    Peer(Message),
    /// A snapshot message, and its database.
    PeerSnapshot(Message, ReceivedSnapshot),
    /// Whether a member's process runs Dolmen. Sent before the first message from that process.
    PeerIsDolmen(MemberId, bool),
    /// A member's process has apparently died; see [`crate::RaftSink::peer_gone`].
    PeerGone(MemberId),
    Unreachable(MemberId),
    SnapshotStatus(MemberId, bool),
    /// Replacements for damaged records; see [`dolmen_revlog::Log::repair`].
    Repair(Vec<(Revision, Option<Bytes>)>),
    /// Earlier records, copied from other members; see [`dolmen_revlog::Log::backfill`].
    Backfill(Backfill),
    /// A step that makes the history smaller.
    Shrink(Shrink),
    /// Reading our store for a snapshot failed, with this error.
    StoreDamaged(String),
    /// A peer and its quorum say that this member is no longer part of the cluster.
    RemovedFromCluster,
    /// A WAL job is durable. Jobs come back in the order in which they were handed out.
    WalDone(WalJob),
    /// A store job is done.
    StoreDone(JobDone),
    /// The hash of a compaction is stored; a caller may be waiting for it under this id.
    Hashed(u64),
    /// A range of past revisions for watchers has been read.
    Scanned(Scanned),
    /// A chunk of the log has been read, or could not be.
    LogRead(LogRead),
    /// A record on which an entry's outcome depends has been read, or could not be.
    RecordRead(RecordRead),
    /// A received snapshot has been converted to a store, or could not be.
    Installed(Result<Installed, InstallError>),
    /// The files can no longer be written: leave raft, and from now on only make snapshots.
    Halt,
    /// Stop: transfer leadership if `transfer`, answer all requests, flush the store, and finish.
    Stop {
        transfer: bool,
    },
}

/// A unit of work for the WAL: append everything, sync if necessary, then return it as [`Input::WalDone`].
#[derive(Debug, Default)]
pub struct WalJob {
    pub hard_state: Option<HardState>,
    pub entries: Vec<Entry>,
    /// A WAL snapshot record, written before the entries and the hard state.
    pub snapshot: Option<walpb::Snapshot>,
    /// The leader's snapshot, if `snapshot` records its installation rather than this member's own progress.
    received: Option<Snapshot>,
    /// The store durably holds the entries up to this index, so their segments may be removed, except for the newest ones
    /// that fit in this many bytes.
    pub release: Option<(Index, u64)>,
    /// Whether the term, vote or entries changed, so that the job is done only after a sync.
    pub must_sync: bool,
    /// Responses to other members, which confirm that the job's content is durable. The driver may send them as soon as
    /// the job is durable; otherwise, the node does.
    pub answers: Vec<Message>,
    /// Responses of the same kind for this member's own raft instance.
    own_answers: Vec<Message>,
}

/// The driver's tasks after a turn of the loop, beginning with [`Effects::take_outputs`].
#[derive(Default)]
pub struct Effects {
    /// Messages to peers, which may leave at once.
    pub messages: Vec<Message>,
    pub snapshots: Vec<(Message, Box<dyn dolmen_bolt::Source + Send>)>,
    pub wal: Vec<WalJob>,
    pub store: Vec<Job>,
    pub install: Option<InstallJob>,
    /// The first entry that was completed in this iteration of the node's loop.
    pub applied: Option<Done>,
    /// The requests that were applied in this iteration of the node's loop.
    pub requests: Applied,
    /// The hash of a compaction, to be computed on any thread and reported as [`Input::Hashed`] with the id.
    pub hashes: Vec<(u64, CompactionHash)>,
    /// A range of past revisions for watchers, to read on any thread and report as [`Input::Scanned`]. There is only
    /// one at a time.
    pub history: Option<HistoryJob>,
    /// Chunks of the log to read for members that are behind, on any thread; report each as [`Input::LogRead`].
    pub log_reads: Vec<LogJob>,
    /// A record on which an entry's outcome depends, to read on any thread and report as [`Input::RecordRead`]. There
    /// is only one at a time.
    pub record: Option<RecordJob>,
    /// Received snapshots that are not needed any more.
    pub remove: Vec<ReceivedSnapshot>,
    /// Replies to callers, grouped by the index of the runtime (thread) on which they wait.
    pub replies: BTreeMap<u16, Vec<(u64, Reply)>>,
    /// The new configuration, if it changed: the other members, and the removed ones.
    pub peers: Option<(Vec<PeerAddress>, Vec<MemberId>)>,
    /// There is more to do: call [`Node::advance`] again without waiting.
    pub busy: bool,
    /// Call [`Node::advance`] at this time, even if no input arrives.
    pub wake_at: Option<Mono>,
    /// The kinds of input for which the sleeping node need not be woken.
    pub deferrable: DeferrableInputs,
    pub stopped: Option<StopReason>,
}

/// An effect that other members or callers wait for.
pub enum Output {
    Messages(Vec<Message>),
    Wal(Vec<WalJob>),
    Replies(BTreeMap<u16, Vec<(u64, Reply)>>),
}

impl Effects {
    /// Takes the effects that others wait for, in the order in which to carry them out.
    pub fn take_outputs(&mut self) -> [Output; 3] {
        let has_wal_jobs = !self.wal.is_empty();
        let messages = Output::Messages(std::mem::take(&mut self.messages));
        let wal = Output::Wal(std::mem::take(&mut self.wal));
        let replies = Output::Replies(std::mem::take(&mut self.replies));
        // Messages are sent while our own disk still writes the same entries. Without new entries, callers get their
        // replies before followers are notified of the commit.
        if has_wal_jobs { [messages, wal, replies] } else { [wal, replies, messages] }
    }
}

/// Why a node stopped.
#[derive(Debug)]
pub enum StopReason {
    Asked,
    /// This member was removed from the cluster.
    Removed,
    /// The state machine cannot continue.
    Fatal(String),
}

/// A member: raft, the state machine and the watches, driven by [`Node::step`] and [`Node::advance`].
pub struct Node {
    cx: Context,
    raft: RawNode<MemoryStorage>,
    machine: Machine,
    hub: Hub,
    history: History,

    applying: Applying,
    records: Records,
    proposals: Proposals,
    reads: Reads<Confirm>,
    rounds: Rounds,
    notices: Notices,
    leadership: Leadership,
    reports: Reports,
    succession: Succession,
    stalls: Stalls,
    replica: Replica,
    leases: LeaseKeeper,
    mirror_reads: mirror::MirrorReads,
    reconfiguration: Reconfiguration,
    log: LogWriter,
    catch_up: CatchUp,
    snapshots: SnapshotExchange,
    publication: Publication,
    upkeep: Upkeep,
    shutdown: Shutdown,
    is_halted: bool,
}

/// The state from which a node continues, built by [`crate::start`].
pub(crate) struct Parts {
    pub(crate) raft: RawNode<MemoryStorage>,
    pub(crate) machine: Machine,
    pub(crate) hard_state: HardState,
    pub(crate) marked: Index,
    pub(crate) shared: Arc<Shared>,
    pub(crate) disk: Arc<dyn Disk>,
    /// The directory of the log.
    pub(crate) log: PathBuf,
    pub(crate) log_progress: Arc<AtomicU64>,
    pub(crate) now: Mono,
}

impl Node {
    pub(crate) fn new(config: Config, parts: Parts) -> Self {
        let watch = dolmen_watch::Config {
            cluster_id: config.cluster_id,
            member_id: config.member_id.get(),
            max_request_bytes: config.max_request_bytes,
            progress_interval: Duration::from_nanos(config.progress_notify_nanos),
            near_revisions: config.watch_near_revisions,
            slice_bytes: config.watch_slice_bytes,
            seed: config.seed ^ config.incarnation,
            ..dolmen_watch::Config::default()
        };
        let hub = Hub::new(watch, parts.machine.store().revision());
        let history = History::new(parts.machine.store().reader());
        let mut node = Self {
            raft: parts.raft,
            machine: parts.machine,
            hub,
            history,
            applying: Applying::default(),
            records: Records::default(),
            proposals: Proposals::new(config.budget().proposals()),
            reads: Reads::new(first_id(config.member_id, config.incarnation)),
            rounds: Rounds::default(),
            notices: Notices::default(),
            leadership: Leadership::new(parts.now, config.seed ^ config.incarnation),
            reports: Reports::default(),
            succession: Succession::default(),
            stalls: Stalls::default(),
            replica: Replica::default(),
            leases: LeaseKeeper::new(),
            mirror_reads: Default::default(),
            reconfiguration: Reconfiguration::default(),
            log: LogWriter::new(parts.hard_state, parts.log_progress, config.budget().unsynced()),
            catch_up: CatchUp::new(parts.disk.clone(), parts.log),
            snapshots: SnapshotExchange::new(parts.disk, parts.marked),
            publication: Publication::default(),
            upkeep: Upkeep::default(),
            shutdown: Shutdown::default(),
            is_halted: false,
            cx: Context {
                config,
                shared: parts.shared,
                now: parts.now,
                unix_millis: 0,
                effects: Effects::default(),
                logger: Logger::none(),
            },
        };
        node.note_chain();
        node.publish_configuration();
        if node.is_removed() {
            node.shutdown.removed(parts.now);
        }
        node
    }

    pub(crate) fn logger(&self) -> Logger {
        self.cx.logger.clone()
    }

    pub(crate) fn config(&self) -> &Config {
        &self.cx.config
    }

    /// Logs elections, leadership transfers and slow syncs to `sink`, which must not block.
    pub fn log_to(&mut self, sink: Arc<dyn LogSink>) {
        self.cx.logger = Logger::new(sink);
        self.raft.set_logger(self.cx.logger.clone());
    }

    /// The state published to other threads.
    pub fn shared(&self) -> &Arc<Shared> {
        &self.cx.shared
    }

    /// The state machine.
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// The raft instance.
    pub fn raft(&self) -> &RawNode<MemoryStorage> {
        &self.raft
    }

    /// The damage found in the store, while the node transfers leadership before it stops because of it.
    pub fn damage(&self) -> Option<&str> {
        self.shutdown.damage()
    }

    /// Takes one input. Its effects are returned by the next [`Node::advance`].
    pub fn step(&mut self, now: Mono, input: Input) {
        self.cx.now = now;
        if self.is_halted {
            return self.step_halted(input);
        }
        match input {
            Input::Tick { unix_millis } => {
                self.cx.unix_millis = unix_millis;
                self.tick();
            }
            Input::AdvanceElection => self.advance_election(),
            Input::Submit(submission) => self.submit(submission),
            Input::Peer(message) => self.receive(message),
            // Drop the snapshot as if the network had lost it. A slow disk would otherwise collect snapshots, and
            // install them one after the other.
            Input::PeerSnapshot(_, db) if self.snapshots.is_installing() => self.cx.effects.remove.push(db),
            Input::PeerSnapshot(message, db) => {
                self.cx.effects.remove.extend(self.snapshots.arrived(&message, db));
                self.receive(message);
            }
            Input::PeerIsDolmen(id, dolmen) => self.leadership.set_dolmen(id, dolmen),
            Input::PeerGone(id) => self.peer_gone(id),
            Input::Unreachable(id) => self.raft.report_unreachable(id.get()),
            Input::SnapshotStatus(id, arrived) => self.raft.report_snapshot(id.get(), arrived),
            // A leader that cannot create a snapshot would never bring a follower up to date; the next leader can.
            Input::StoreDamaged(what) => self.damaged(format!("cannot make a snapshot: {what}")),
            Input::Repair(records) => self.machine.store_mut().log().repair(records),
            Input::Backfill(step) => self.machine.backfill(step),
            Input::Shrink(step) => self.machine.shrink_history(step),
            Input::RemovedFromCluster => self.handle_removal_claim(),
            Input::WalDone(job) => self.wal_done(job),
            Input::StoreDone(done) => self.machine.store_mut().log().finish_job(done),
            Input::Hashed(id) => {
                self.upkeep.hash_done();
                self.hashed(id);
            }
            Input::Overflow(completion) => {
                self.cx.shared.metrics.proposals_failed.add(1);
                self.cx.reply(completion, Reply::Applied(Err(RequestError::TooManyRequests)));
            }
            Input::Scanned(scanned) => self.scanned(scanned),
            Input::LogRead(read) => self.log_read(read),
            Input::RecordRead(read) => self.record_read(read),
            Input::Installed(result) => self.installed(result),
            Input::Halt => self.halt(),
            Input::Stop { transfer } => self.begin_stop(transfer),
        }
    }

    /// Handles a message from the network. Peers are not trusted: a false or unknown message is rejected and has no effect.
    fn receive(&mut self, mut message: Message) {
        // An entry that cannot be applied would stop every member, so it is rejected regardless of its sender.
        if message.r#type == MessageType::MsgProp as i32 {
            let proposed = message.entries.len();
            message.entries.retain(dolmen_machine::is_well_formed);
            self.cx.shared.metrics.proposals_failed.add((proposed - message.entries.len()) as u64);
            if message.entries.is_empty() {
                return;
            }
        }
        self.take_fitness(&mut message);
        let adds_entries = match MessageType::try_from(message.r#type) {
            // Drop the message as if the network had lost it: the leader waits for an answer, and retries with its
            // heartbeats. If it were told where our log ends, it would send everything after that again and again. An append
            // that begins after that is dropped even without entries, because the response would contain the end of our log.
            Ok(MessageType::MsgApp) => {
                self.stalls.heard_of_commit(Index::new(message.commit));
                !message.entries.is_empty() || Index::new(message.index) > self.raft.raft().last_index()
            }
            // A proposal may be dropped too: the member that forwarded it proposes it again, or reports that the
            // outcome is unknown.
            Ok(MessageType::MsgProp) => true,
            Ok(MessageType::MsgPreVote) if self.is_syncing() => return,
            _ => false,
        };
        if adds_entries && self.cx.shared.disk_space() == DiskSpace::Out {
            return;
        }
        let Some(message) = self.take_forwarded_proposal(message) else { return };
        if adds_entries && self.is_behind() {
            return;
        }
        let Some(message) = self.hold_change(message) else { return };
        let Some(message) = self.take_read_index_request(message) else { return };
        let answer = (message.r#type == MessageType::MsgAppResp as i32).then(|| {
            (message.from, Index::new(message.index), message.reject.then(|| Index::new(message.reject_hint)))
        });
        // A leader sends these messages only to members of its cluster, whereas it sends responses to other nodes too.
        let leads = [MessageType::MsgApp, MessageType::MsgHeartbeat, MessageType::MsgSnap].map(|kind| kind as i32);
        let from = leads.contains(&message.r#type).then_some(message.from);
        if let Err(error @ dolmen_raft::Error::CommitOutOfRange { .. }) = self.raft.step(message) {
            // The leader knows that this member held entries that it does not have: its log was lost or truncated.
            self.fatal(&error);
        }
        if let Some((from, index, hint)) = answer
            && let Some(from) = MemberId::new(from)
        {
            self.append_answered(from, index, hint);
        }
        if from.is_some_and(|from| from != dolmen_raft::NONE && from == self.raft_status().leader_id) {
            self.leadership.heard(self.cx.now);
            self.replica.heard();
        }
    }

    /// Processes everything that raft is ready for, and returns the work to be done outside.
    pub fn advance(&mut self, now: Mono) -> Effects {
        self.cx.now = now;
        if self.is_halted {
            return self.end_turn();
        }
        // These steps depend on each other: a new leader gets the proposals that waited for one, and an answered read may
        // need a proposal. Whatever remains waits for the next input, at worst for a tick.
        let mut budget = Budget::new(self.cx.config.apply_bytes_per_turn);
        self.follow_hint();
        self.expire_leases_between_ticks();
        loop {
            if !self.applying.is_empty() {
                self.apply(&mut budget);
            }
            self.answer_reads();
            self.publish_self();
            self.propose_queued();
            self.request_read_index();
            if self.shutdown.is_stopped() || !self.raft.has_ready() {
                break;
            }
            self.carry_out_ready();
        }
        self.cx.effects.busy |= self.can_apply();
        self.cx.effects.remove.extend(self.snapshots.ignored());
        self.publish_term();
        self.background();
        self.log.release(&mut self.cx);
        self.open_renewals();
        self.publish_status();
        self.notices.release(now, &mut self.cx.effects.messages);
        let wakes = [
            self.leadership.wake_at(),
            self.proposals.wake_at(),
            self.leases.wake_at(),
            self.rounds.wake_at(),
            self.reads.held_until(now),
            self.notices.wake_at(),
            self.upkeep.wake_at(),
            self.hub.wake_at().filter(|_| self.shutdown.damage().is_none()),
        ];
        self.cx.effects.wake_at = wakes.into_iter().flatten().min();
        self.cx.effects.deferrable = self.deferrable();
        self.wake_streams();
        self.end_turn()
    }

    fn end_turn(&mut self) -> Effects {
        if let Some(reason) = self.shutdown.take() {
            self.fail_all_requests(&RequestError::Stopped);
            self.cx.shared.renewals.open(Mono(0));
            self.hub.close_all(CloseReason::Stopping);
            self.wake_streams();
            self.cx.effects.stopped = Some(reason);
        }
        std::mem::take(&mut self.cx.effects)
    }

    fn tick(&mut self) {
        let leads = self.leads();
        self.leadership.ticked(&self.cx, leads);
        if self.leadership.leader().is_none() && self.is_only_voter() && self.raft.role() == Role::Follower {
            // No other member could lead, so there is no reason to wait for an election timeout. A candidate already waits
            // until its own vote is durable.
            let _leads_already = self.raft.campaign();
        }
        self.log.tick(self.cx.now);
        self.update_reports();
        self.tick_raft();
        if self.leads() {
            if self.leadership.in_doubt() {
                self.reads.push(Confirm::LeadershipCheck, self.cx.now);
            }
            self.expire_leases();
            self.expire_catch_up();
        }
        self.check_replica();
        self.hand_over_if_blocked();
        self.prefer_successor();
        self.check_progress();
        self.retry_record();
        self.forget_history();
        if self.shutdown.damage().is_none() {
            self.hub.tick(self.cx.now);
        }
        self.expire_requests();
        self.proposals.tick(&self.cx);
        self.check_transfer();
        self.disconnect_removed();
        self.write_commit();
    }

    fn wake_streams(&mut self) {
        for (runtime, slot) in self.hub.take_wakeups() {
            self.cx.effects.replies.entry(runtime).or_default().push((slot, Reply::WatchReady));
        }
    }
}
