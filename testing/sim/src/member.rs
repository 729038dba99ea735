//! One member: a node on its simulated disk, and its start from that disk.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_env::{Disk, DiskLock, Mono, SimDisk};
use dolmen_machine::is_disk_full;
use dolmen_node::{
    Bootstrap, Config, DeferrableInputs, Handle, Input, Layout, Member as Peer, Node, StartError, StartOptions,
};
use dolmen_proto::raftpb::{Entry, Message};
use dolmen_types::{ClusterId, Index, MemberId, error_chain};
use dolmen_wal::{WalError, WalOptions};

use crate::connections::Connections;
use crate::disk_service::DiskService;
use crate::fences::Comparisons;
use crate::history::Upkeep;
use crate::mutants::{self, Mutant, ShiftingDisk};
use crate::past::{PastTrack, SlowRead};
use crate::plan::{LOG_VOLUME, MS, Plan};
use crate::queue::NEVER;
use crate::roster::Roster;
use crate::service_calls::Calls;
use crate::space::{Space, Storage};
use crate::threads::{HashThread, HistoryThread, LogThread, StoreThread};

/// A running process.
pub(crate) struct Running {
    pub node: Node,
    _lock: DiskLock,
    pub storage: Storage,
    pub connections: Arc<Connections>,
    pub inbox: VecDeque<Input>,
    /// Inputs for which the node need not be woken.
    pub deferrable: DeferrableInputs,
    /// Whether a turn of the loop is scheduled.
    pub awake: bool,
    pub next_tick: u64,
    /// When the last turn has asked for the next one.
    pub wake_at: Option<Mono>,
    pub log: LogThread,
    pub store: StoreThread,
    pub hash: HashThread,
    pub history: HistoryThread,
    /// Entries in the node's log that may be applied in the next turn.
    pub ahead: VecDeque<Entry>,
    /// The commit index when they were saved.
    committed: Index,
    /// The index of the last installed snapshot, which reaches the store before the log.
    pub installed: Index,
    /// The files of snapshots that arrived after the member had applied their index. It discards them.
    pub stale_snapshot_files: Vec<PathBuf>,
    /// The index up to which applied entries were compared with the model.
    pub seen: Index,
    /// The newest proposal that it forwarded to a leader, for [`Mutant::ProposeTooSoon`].
    pub passed_on: Option<Message>,
    /// Local time at which it found damage as the leader and began to transfer leadership.
    pub leaving: Option<Mono>,
    pub calls: Calls,
    pub disk_service: DiskService,
    pub comparisons: Comparisons,
    /// What is being done to its history.
    pub upkeep: Option<Upkeep>,
    pub slow_read: Option<SlowRead>,
}

pub(crate) struct Member {
    pub id: MemberId,
    pub disk: SimDisk,
    /// Paths of its files on that disk.
    pub layout: Layout,
    /// While another log is in the place of its own: a disk that has its own.
    pub own_log: Option<SimDisk>,
    rate: u64,
    offset: u64,
    pub running: Option<Box<Running>>,
    /// Distinguishes events of this process from those of earlier ones.
    pub epoch: u64,
    /// Whether a start is scheduled.
    pub restarting: bool,
    pub paused_until: u64,
    pub slow_until: u64,
    /// The shortest and the longest sync until then.
    pub slow_sync: (u64, u64),
    pub space: Space,
    /// Syncs that begin before this time do not end earlier.
    pub hangs_until: u64,
    /// Since when a job of the log has waited for that.
    pub hangs_since: Option<u64>,
    /// A bit of its files was flipped. It may fail now or later, and is then not restarted.
    pub rotten: bool,
    /// Whether a bit was ever flipped, or its log is lost; true for a minority of members only.
    pub hit: bool,
    pub dead: bool,
    /// It has not been added to the cluster yet.
    pub absent: bool,
    /// Whether errors of its disk are expected.
    pub disk_trouble: bool,
    /// False while its faults last; see [`crate::liveness`].
    pub in_core: bool,
    /// Until when events may be put off by faults that have been ended or made permanent since.
    pub repaired_at: u64,
    /// The cluster's revision when this process started. It may serve nothing older.
    pub start_revision: i64,
    /// The highest revision that a read from this member has returned.
    pub read_floor: i64,
    pub past: PastTrack,
}

/// The cluster settings with which all members are started.
pub(crate) struct Cluster {
    pub id: ClusterId,
    pub peers: Vec<Peer>,
    /// Number of initial members; they come first in `peers`.
    founders: usize,
}

impl Cluster {
    /// A cluster of `founders` initial members, and others that can be added.
    pub fn new(nodes: usize, founders: usize) -> Self {
        let peers: Vec<Peer> = (0..nodes)
            .map(|n| {
                let urls = vec![format!("http://n{n}:2380")];
                Peer::new(dolmen_node::member_id(&urls, "sim"), urls)
            })
            .collect();
        let ids: Vec<MemberId> = peers[..founders].iter().map(|peer| peer.id).collect();
        Self { id: dolmen_node::cluster_id(&ids), peers, founders }
    }

    /// The initial members as the founder at this position writes them into its log. As with SRV records, it knows
    /// only its own name and numbers the others, so the first entries of all founders differ.
    fn founders_as_known_to(&self, founder: usize) -> Vec<Peer> {
        let named = |(at, peer): (usize, &Peer)| {
            let name = if at == founder { format!("n{at}") } else { at.to_string() };
            Peer { name, ..peer.clone() }
        };
        self.peers[..self.founders].iter().enumerate().map(named).collect()
    }

    /// Position of the member with raft id `id`.
    pub fn position(&self, id: u64) -> Option<usize> {
        self.peers.iter().position(|peer| peer.id.get() == id)
    }
}

/// Why a member did not start.
pub(crate) enum Refusal {
    /// The power failed during the start, or a planned fault occurred.
    Fault(String),
    /// The disk is full.
    NoSpace(String),
    /// The member reported that its files are damaged.
    Refused(String),
}

impl Member {
    /// Whether purged data may still be on its disk. Ignores members that were damaged, which may keep it.
    pub fn is_purging(&self) -> bool {
        let Some(running) = self.running.as_ref().filter(|_| !self.hit) else { return false };
        running.node.machine().purges().list().iter().any(|purge| !purge.done)
    }

    /// What services see of its process. They send it nothing through this, so the handle needs no clock.
    pub fn handle(&self) -> Option<Handle> {
        Some(Handle::new(self.running.as_ref()?.node.shared().clone(), || Mono(0)))
    }

    /// Whether the server has opened its client port, and has not suspended it.
    pub fn serves(&self) -> bool {
        let is_suspended = self.running.as_ref().is_some_and(|running| running.disk_service.is_suspended);
        self.handle().is_some_and(|handle| handle.is_published()) && !is_suspended
    }

    /// Makes the faults permanent that it has now.
    pub fn keep_faults(&mut self, now: u64) {
        self.repaired_at = self.paused_until.max(self.hangs_until);
        let Space { low_until, full_until, .. } = &mut self.space;
        for until in [&mut self.paused_until, &mut self.slow_until, low_until, full_until, &mut self.hangs_until] {
            if *until > now {
                *until = NEVER;
            }
        }
    }

    /// Whether it has applied entries that its own disk does not have.
    pub fn is_ahead(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.node.machine().applied() > running.logged())
    }

    /// A member with an empty disk. `rate` and `offset` define its clock; see [`Member::clock`].
    pub fn new(id: MemberId, plan: &Plan, seed: u64, rate: u64, offset: u64) -> Self {
        let disk = SimDisk::new(seed);
        if plan.log_volume {
            disk.mount(Path::new(LOG_VOLUME)).expect("the disk is empty");
        }
        Self {
            id,
            disk,
            layout: plan.layout(),
            own_log: None,
            rate,
            offset,
            running: None,
            epoch: 0,
            restarting: false,
            paused_until: 0,
            slow_until: 0,
            space: Space::default(),
            hangs_until: 0,
            hangs_since: None,
            rotten: false,
            hit: false,
            dead: false,
            absent: false,
            disk_trouble: false,
            slow_sync: (0, 0),
            in_core: true,
            repaired_at: 0,
            start_revision: 0,
            read_floor: 0,
            past: PastTrack::new(plan.machine().history_keep_millis),
        }
    }

    /// Time on this member's clock at virtual time `now`.
    pub fn clock(&self, now: u64) -> Mono {
        Mono(self.offset + (u128::from(now) * u128::from(self.rate) / 1000) as u64)
    }

    /// Virtual time at which this member's clock shows `local`.
    pub fn when(&self, local: u64) -> u64 {
        (u128::from(local.saturating_sub(self.offset)) * 1000).div_ceil(u128::from(self.rate)) as u64
    }

    /// Starts the process from the content of its disk.
    pub fn start(
        &mut self,
        plan: &Plan,
        cluster: &Cluster,
        roster: &Roster,
        mutant: Option<Mutant>,
        now: u64,
    ) -> Result<(), Refusal> {
        self.epoch += 1;
        self.paused_until = 0;
        let at = cluster.position(self.id.get()).expect("members are those of the cluster");
        let options = StartOptions {
            layout: self.layout.clone(),
            bootstrap: match at < cluster.founders {
                true => Bootstrap::New { members: cluster.founders_as_known_to(at) },
                false => Bootstrap::Join,
            },
            machine: dolmen_machine::Config { history_keep_millis: self.past.keep_millis, ..plan.machine() },
            wal: WalOptions { segment_bytes: plan.wal_segment_bytes },
            is_unsynced: false,
        };
        let config = Config {
            member_id: self.id,
            cluster_id: cluster.id,
            name: format!("n{at}"),
            client_urls: vec![format!("http://n{at}:2379")],
            tick_nanos: plan.tick,
            election_ticks: plan.election_ticks,
            pre_vote: plan.pre_vote,
            role: if plan.read_replicas { dolmen_node::Role::ReadReplica } else { dolmen_node::Role::Member },
            leader_priority: plan.priorities[at],
            snapshot_count: plan.snapshot_count,
            catch_up_entries: plan.catch_up_entries,
            snapshot_beyond: false,
            log_bytes: plan.log_bytes,
            log_disk_bytes: plan.log_disk_bytes,
            max_request_bytes: 1_572_864,
            apply_bytes_per_turn: plan.apply_bytes,
            store_backlog_bytes: plan.store_backlog_bytes,
            wal_jobs: plan.wal_jobs,
            slow_apply_nanos: Config::SLOW_APPLY_NANOS,
            progress_notify_nanos: plan.progress_notify,
            watch_near_revisions: plan.watch_near,
            // A simulated history is small, and only small slices divide it.
            watch_slice_bytes: [Config::WATCH_SLICE_BYTES, 200, 2000][plan.keys as usize % 3],
            priority_request: true,
            seed: self.epoch << 8 | at as u64,
            incarnation: 1_000_000 + now / MS,
        };
        let local = self.clock(now);
        let storage = Storage::new(self, plan.ballast_bytes, mutant, now);
        let disk: Arc<dyn Disk> = storage.disk.clone();
        let started = match mutant {
            Some(Mutant::TornTailKept) => self.start_behind_torn_tail(disk, &options, config, local),
            Some(Mutant::ReapplyOne) => {
                self.reapply_last_put(&options);
                dolmen_node::start(disk, &options, config, local)
            }
            Some(Mutant::OldConfiguration | Mutant::ConfigurationAhead) => {
                mutants::take_other_configuration(&self.disk, &options, roster, mutant);
                dolmen_node::start(disk, &options, config, local)
            }
            Some(Mutant::CutAtRot | Mutant::WipeAndRejoin) => self.start_unwell(disk, mutant, options, config, local),
            Some(Mutant::BallastUnused) => dolmen_node::start(Arc::new(self.disk.clone()), &options, config, local),
            Some(Mutant::LogUnchecked) if self.own_log.is_some() => {
                dolmen_node::start(disk, &mutants::without_log_checks(&self.disk, options), config, local)
            }
            _ => {
                let objection = self.objection_of_check(&options);
                let started = dolmen_node::start(disk, &options, config, local);
                if let Some(error) = objection.filter(|_| started.is_ok()) {
                    return Err(Refusal::Refused(format!(
                        "the check refuses files that start: {}",
                        error_chain(&error)
                    )));
                }
                started
            }
        };
        let started = started.map_err(|error| {
            let text = error_chain(&error);
            if self.disk.crashed() || self.disk_trouble {
                Refusal::Fault(text)
            } else if is_disk_full(&error) {
                Refusal::NoSpace(text)
            } else {
                Refusal::Refused(text)
            }
        })?;
        let _start_did_without = storage.take_exhausted();
        let seen = started.node.machine().applied();
        let connections = Arc::new(Connections::default());
        started.node.shared().set_peers(connections.clone());
        self.running = Some(Box::new(Running {
            connections,
            node: started.node,
            _lock: started.lock,
            storage,
            inbox: VecDeque::new(),
            deferrable: DeferrableInputs::default(),
            awake: false,
            next_tick: local.0,
            wake_at: None,
            log: LogThread::new(started.wal, self.disk.clone(), now),
            store: StoreThread::new(self.disk.clone()),
            hash: HashThread::default(),
            history: HistoryThread::default(),
            ahead: VecDeque::new(),
            committed: seen,
            installed: seen,
            stale_snapshot_files: Vec::new(),
            seen,
            passed_on: None,
            leaving: None,
            calls: Calls::default(),
            disk_service: DiskService::default(),
            comparisons: Comparisons::new(self.epoch << 8 | at as u64),
            upkeep: None,
            slow_read: None,
        }));
        Ok(())
    }

    /// Why a server would refuse these files before it writes to them. Reads a copy, to leave the planned faults to the start.
    fn objection_of_check(&self, options: &StartOptions) -> Option<StartError> {
        let (disk, layout) = (self.disk.fork(1), &options.layout);
        let error = dolmen_node::check(&disk, layout, options.is_unsynced).err()?;
        let has_flag = options.bootstrap == Bootstrap::Alone;
        let is_overridden =
            error.is_incomplete_log() && dolmen_node::alone::accepts_loss(&disk, layout, has_flag).ok()?;
        (!is_overridden).then_some(error)
    }

    fn start_behind_torn_tail(
        &self,
        disk: Arc<dyn Disk>,
        options: &StartOptions,
        config: Config,
        local: Mono,
    ) -> Result<dolmen_node::Started, StartError> {
        let torn = mutants::torn_tail(&self.disk, &options.layout.wal);
        let shifting = ShiftingDisk::new(disk);
        let started = dolmen_node::start(Arc::new(shifting.clone()), options, config, local)?;
        if let Some(torn) = torn {
            mutants::keep_torn_tail(&self.disk, &shifting, &torn);
        }
        Ok(started)
    }

    fn start_unwell(
        &mut self,
        disk: Arc<dyn Disk>,
        mutant: Option<Mutant>,
        mut options: StartOptions,
        config: Config,
        local: Mono,
    ) -> Result<dolmen_node::Started, StartError> {
        let damaged =
            |error: &StartError| matches!(error, StartError::Wal(WalError::Corrupt { .. }) | StartError::Machine(_));
        let error = match dolmen_node::start(disk.clone(), &options, config.clone(), local) {
            Err(error) if damaged(&error) && !self.disk.crashed() && !is_disk_full(&error) => error,
            other => return other,
        };
        if mutant == Some(Mutant::WipeAndRejoin) {
            for dir in [&self.layout.member, &self.layout.wal] {
                let _gone = self.disk.remove_dir_all(dir);
            }
            options.bootstrap = Bootstrap::Join;
        } else if let StartError::Wal(WalError::Corrupt { file, offset, .. }) = &error {
            let _cut = mutants::cut_at_rot(&self.disk, &self.layout, file, *offset);
        }
        let started = dolmen_node::start(disk, &options, config, local)?;
        // It reports no damage any more, and is checked accordingly.
        self.rotten = false;
        Ok(started)
    }

    /// Applies a put of the current state again, without changing the index.
    fn reapply_last_put(&self, options: &StartOptions) {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let store = options.layout.store();
        if !self.disk.exists(&store).unwrap_or(false) {
            return;
        }
        let Ok(mut machine) = dolmen_machine::Machine::open(disk, &store, options.machine.clone()) else { return };
        let position = machine.position();
        let all = dolmen_types::KeyRange::From(bytes::Bytes::from_static(b"\0"));
        let Ok(found) = machine.store().reader().range(&all, &dolmen_mvcc::RangeOptions::default()) else { return };
        let newest =
            found.kvs.iter().filter_map(|kv| dolmen_mvcc::KeyValueRef::decode(kv)).max_by_key(|kv| kv.mod_revision);
        let Some(kv) = newest else { return };
        let key = bytes::Bytes::copy_from_slice(kv.key);
        let mut txn = machine.store_mut().begin();
        txn.put(&key, kv.value, dolmen_types::LeaseId::new(kv.lease));
        let _changes = txn.finish();
        machine.store_mut().commit(position.index, position.term, Vec::new());
        mutants::write_store(&mut machine);
    }

    /// Files in which damage must be detected: segments of the log and of the store.
    pub fn files(&self) -> Vec<PathBuf> {
        let ballasts = self.layout.ballasts();
        let mut files = Vec::new();
        for dir in [self.layout.wal.clone(), self.layout.store()] {
            for name in self.disk.read_dir(&dir).unwrap_or_default() {
                if name != "LOCK" && !ballasts.contains(&dir.join(&name)) {
                    files.push(dir.join(name));
                }
            }
        }
        files
    }
}

impl Running {
    /// The last entry that is durable on its own disk.
    pub fn logged(&self) -> Index {
        self.log.durable.max(self.installed)
    }

    /// Saves the entries above the applied index, before a turn applies them and possibly truncates the log.
    pub fn look_ahead(&mut self) {
        let (raft, applied) = (self.node.raft().raft(), self.node.machine().applied());
        while self.ahead.pop_front_if(|entry| entry.position().index <= applied).is_some() {}
        // Uncommitted entries may have been replaced. They are saved too, because applying a removal can commit them.
        // If the last one is still there, so are all before it.
        let is_replaced = |entry: &mut Entry| {
            let at = entry.position();
            at.index > self.committed
                && raft.entries(at.index, at.index.next()).first().map(Entry::position) != Some(at)
        };
        while self.ahead.pop_back_if(is_replaced).is_some() {}
        self.committed = raft.commit_index();
        let next = self.ahead.back().map_or(applied, |entry| entry.position().index).next();
        self.ahead.extend(raft.entries(next, Index::MAX));
    }
}
