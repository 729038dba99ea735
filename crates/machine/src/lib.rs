//! The state machine: applies committed log entries.
//!
//! [`Machine::apply`] is a pure function of the log. It uses no local configuration, and the clock only for lease deadlines,
//! which never decide an outcome (leases expire through a revoke in the log). So every member computes the same result,
//! errors included. The machine is the only writer of keys, leases, members, users and alarms, and the only code that knows
//! what the bytes of an entry mean.
//!
//! A long entry is applied in slices ([`Machine::begin`], [`Machine::step`]) so that its owner can do other work in between.
//!
//! Entries are applied in runs: `apply`, `apply`, ..., [`Machine::commit`]. Each run becomes one batch in the store, with its
//! records, table changes, the index and term of its last entry, and the hash chain. After a crash the batch is there in full
//! or not at all, so there is no separate consistent index that could disagree with the data.
//!
//! Effects are returned as values: [`Applied`] holds the response and the changes. The machine knows nothing about callers or
//! watchers.
//!
//! # Paths through the code
//!
//! **Snapshots** for a member that is far behind pass through `crates/transport/src/snapshot`.
//! `crates/machine/src/install.rs` builds the new store beside the old one: while a Dolmen leader's stream arrives, or
//! afterwards from etcd's bbolt file. `crates/machine/src/etcd_members.rs` determines the members of such a file, also
//! for imports: for etcd 3.5, from the raft snapshot and the log. `crates/machine/src/snapshot_file.rs` shrinks the
//! file while it is converted.
//!
//! **Authors.** `crates/machine/src/authors` records who made each revision (`docs/internals/adr/0021-authors.md`), and
//! `crates/node/src/services/history_backfill.rs` copies that after a snapshot. The audit log is separate:
//! `crates/api/src/request/observation.rs` follows a call, `crates/api/src/request/audit.rs` describes it, and
//! `crates/member/src/logging/audit.rs` writes the line.

#![forbid(unsafe_code)]

mod alarms;
mod apply;
pub mod authors;
mod backfill;
mod branch;
mod chain;
mod conf_state;
pub mod describe;
mod downgrade;
mod error;
mod etcd_members;
mod install;
mod leases;
mod legacy;
mod lenient;
mod membership;
mod mirror;
mod op;
mod overlay;
mod purges;
mod quotas;
mod shrink;
mod snapshot_file;
pub mod snapshot_stream;
mod table_changes;
mod table_hash;
mod timeline;
mod times;
pub mod txn;
mod unread;
mod users;
mod v2_store;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dolmen_auth::{Auth, Tokens};
use dolmen_env::Disk;
use dolmen_lease::Lessor;
use dolmen_mvcc::{Change, CompactionHash, Store};
use dolmen_proto::etcdserverpb::{
    AlarmMember, AlarmResponse, CompactionResponse, DeleteRangeResponse, LeaseGrantResponse, LeaseRevokeResponse,
    PutResponse, ResponseHeader, TxnResponse,
};
use dolmen_proto::raftpb::ConfState;
use dolmen_revlog::{Log, Table, TableOp};
use dolmen_types::{Index, LeaseId, Term};

use alarms::Alarms;
pub use apply::{Progress, is_well_formed};
use authors::Authors;
pub use backfill::{Backfill, BackfillProgress, Past, Provenance};
pub use branch::branch;
use chain::CHAIN;
pub use chain::{Chain, FOUNDING_TERM};
pub use conf_state::follow_conf_change;
pub use downgrade::Downgrade;
pub use error::ApplyError;
pub use etcd_members::{MemberCorrections, MembersError, agrees, read_etcd_members};
pub use install::{InstallError, InstallJob, Installed, ReceivedSnapshot, is_disk_full};
pub use legacy::{decode_request, is_v2_request};
pub use membership::{
    ConfChangeContext, MIN_CLUSTER_VERSION, Member, Membership, Position, conf_state_json, parse_conf_state,
};
pub use op::Op;
pub use overlay::{Overlay, bucket};
pub use purges::{Purges, purge_set};
pub use quotas::Quotas;
pub use shrink::Shrink;
pub use table_changes::{TableChange, TableChanges};
use table_hash::TableHash;
pub use timeline::{InvalidTimelineId, Origin, Timeline, TimelineId};
use times::LogClock;
pub use times::Times;
pub use txn::ReadError;
pub use unread::Unread;
pub use users::user_without_password;
pub use v2_store::v2_keys;

/// The key in table `Meta` under which a restore from a backup repository leaves its token.
pub const RESTORE_TOKEN: &str = "dolmenRestoreToken";

/// Settings of the machine.
#[derive(Clone, Debug, Default)]
pub struct Config {
    pub lease: dolmen_lease::Config,
    pub log: dolmen_revlog::Options,
    /// Lifetime of an unused simple token in seconds; 0 for etcd's default of 300.
    pub token_ttl_seconds: u64,
    /// How long superseded records are kept after their compaction, in milliseconds according to the log's clock.
    /// `log.history_bytes` limits them as well.
    pub history_keep_millis: u64,
    /// Maximum number of learners, for entries of etcd members, which do not contain it; `None` for etcd's default of 1.
    pub max_learners: Option<u32>,
    /// Memory for [`TableChanges`], in bytes.
    pub table_changes_bytes: usize,
}

/// The response to an applied request. Headers only contain the revision; the API layer adds the rest.
#[derive(Debug, PartialEq)]
pub enum Response {
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Compaction(CompactionResponse),
    LeaseGrant(LeaseGrantResponse),
    LeaseRevoke(LeaseRevokeResponse),
    Alarm(AlarmResponse),
    /// The result of a change of users, roles or permissions, or of a login.
    Users(dolmen_auth::Outcome),
    /// The members after a membership change, by ascending id.
    Members(Vec<Member>),
    /// The response to a transaction, deletion or put for which some data still has to be read.
    Unread(Box<Unread>),
    /// The request succeeded, and its response has no content.
    Empty,
}

/// The result of applying an entry.
#[derive(Debug)]
pub struct Applied {
    pub index: Index,
    /// `None` if the entry is not a request.
    pub op: Option<Op>,
    pub outcome: Outcome,
}

/// The kind of an applied entry, and its result.
#[derive(Debug)]
pub enum Outcome {
    /// The empty entry of a new leader.
    Empty,
    /// A request. `id`: the id under which its proposer waits. `changes`: the changes for watchers. `sliced`: `changes`
    /// only has those of the last step; earlier ones were returned with [`Progress::More`], and all of them can now be
    /// read from the store at the current revision.
    Request { id: u64, result: Result<Response, ApplyError>, changes: Vec<Change>, sliced: bool },
    /// A membership change, executed or rejected. In both cases raft must be given [`Machine::conf_state`]. `id`: the id
    /// under which its proposer waits.
    ConfChange { id: u64, result: Result<Response, ApplyError> },
}

/// A fatal error: the process must stop.
#[derive(Debug, thiserror::Error)]
pub enum FatalError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("log entry {index} cannot be decoded: {what}; the log was written by an incompatible server or is damaged")]
    BadEntry { index: Index, what: String },
}

/// Why the machine could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("opening the store")]
    Log(#[from] dolmen_revlog::Error),
    #[error("rebuilding the key index")]
    Mvcc(#[from] dolmen_mvcc::OpenError),
    #[error("the store's table {table} contains invalid data: {what}")]
    Table { table: &'static str, what: String },
}

/// The applied state of a member.
pub struct Machine {
    store: Store,
    lessor: Lessor,
    membership: Membership,
    alarms: Alarms,
    auth: Auth,
    /// Simple tokens. They are assigned by the log, kept in memory, and shared with the API layer, which looks them up.
    tokens: Arc<Tokens>,
    /// When revisions were made; also shared with the API layer.
    times: Arc<Times>,
    clock: LogClock,
    /// Who made revisions; also shared.
    authors: Arc<Authors>,
    /// The encoded author of the request that is being applied.
    author: Vec<u8>,
    /// Purges of history; also shared.
    purges: Arc<Purges>,
    backfill: backfill::BackfillState,
    quotas: Arc<Quotas>,
    table_changes: Arc<TableChanges>,
    history_keep_millis: u64,
    conf_state: ConfState,
    max_learners: u32,
    applied: Index,
    applied_term: Term,
    chain: Chain,
    /// See [`Machine::table_hash`].
    table_hash: Option<TableHash>,
    timeline: Option<Timeline>,
    /// Table changes since the last [`Machine::commit`].
    ops: Vec<TableOp>,
    /// The last applied compaction, until its hash is requested.
    compaction: Option<Compaction>,
    /// See [`Machine::take_ranges`].
    ranges: u64,
    /// Leases that were revoked or checkpointed since the last [`Machine::commit`].
    touched_leases: Vec<LeaseId>,
    /// The entry that is being applied.
    work: Option<apply::Work>,
    /// Whether entries have been applied that are not committed to the store yet.
    dirty: bool,
}

/// A compaction that was just applied. Its hash, which etcd stores too, still has to be computed on another thread.
pub struct Compaction {
    pub hash: CompactionHash,
    /// Whether the caller waits until superseded revisions are removed.
    pub physical: bool,
}

impl Machine {
    /// Opens the store in `dir`, or creates it, and rebuilds the state in memory.
    ///
    /// # Errors
    /// The store is damaged, has an unknown format, or cannot be read.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, config: Config) -> Result<Self, OpenError> {
        let (log, recovered) = Log::open(disk, dir, config.log.clone())?;
        let (store, report) = Store::open(log, recovered)?;
        let lessor = Lessor::new(config.lease);
        let mut machine = Self {
            store,
            lessor,
            membership: Membership::default(),
            alarms: Alarms::default(),
            auth: Auth::default(),
            tokens: Arc::new(Tokens::new(config.token_ttl_seconds)),
            times: Arc::default(),
            clock: LogClock::default(),
            authors: Arc::default(),
            author: Vec::new(),
            purges: Arc::default(),
            backfill: backfill::BackfillState::default(),
            quotas: Arc::default(),
            table_changes: Arc::new(TableChanges::new(config.table_changes_bytes)),
            history_keep_millis: config.history_keep_millis,
            conf_state: ConfState::default(),
            max_learners: config.max_learners.unwrap_or(1),
            applied: Index::ZERO,
            applied_term: Term::ZERO,
            chain: Chain::default(),
            table_hash: None,
            timeline: None,
            ops: Vec::new(),
            compaction: None,
            ranges: 0,
            touched_leases: Vec::new(),
            work: None,
            dirty: false,
        };
        machine.load(report.leases)?;
        Ok(machine)
    }

    /// Loads everything except the keys from the tables of the store.
    fn load(&mut self, attachments: Vec<(LeaseId, Bytes)>) -> Result<(), OpenError> {
        let bad = |table: Table, what: String| OpenError::Table { table: table.name(), what };
        self.purges.load(self.store.log_ref().tables());
        self.load_backfill();
        self.store.set_missed(mirror::load(self.store.log_ref().tables()));
        let log = self.store.log_ref();
        self.applied = log.index();
        self.applied_term = log.term();
        self.table_changes.reset(self.applied.get(), self.store.revision());
        let tables = log.tables();
        self.membership = Membership::load(tables).map_err(|e| bad(Table::Members, e.to_string()))?;
        self.alarms = Alarms::load(tables).map_err(|e| bad(Table::Alarm, e.to_string()))?;
        self.auth = users::load(tables).map_err(|e| bad(Table::Auth, e.to_string()))?;
        self.tokens.set_enabled(self.auth.is_enabled());
        self.conf_state = match tables.get(Table::Meta, membership::CONF_STATE.as_bytes()) {
            Some(json) => {
                membership::parse_conf_state(json).map_err(|e| bad(Table::Meta, format!("confState: {e}")))?
            }
            // Databases of very old releases only have the members' roles.
            None => self.membership.conf_state(),
        };
        // Before 3.5.20, etcd did not write a promotion to the member's row, and older stores still have such rows.
        for member in self.membership.members.values_mut() {
            member.is_learner &= !self.conf_state.voters.contains(&member.id.get());
        }
        self.chain = tables
            .get(Table::Meta, CHAIN.as_bytes())
            .and_then(|bytes| Chain::from_bytes(bytes))
            .unwrap_or(Chain { from: self.applied, value: 0 });
        let covers_founding = self.chain.from == Index::ZERO && self.applied > Index::ZERO;
        self.table_hash = covers_founding.then(|| TableHash::of(tables));
        self.timeline = Timeline::load(tables, &mut self.ops);
        self.times.load(tables);
        self.clock = LogClock::new(&self.times);
        self.authors.load(tables, self.store.revision(), self.chain.from, &mut self.ops);
        self.quotas.load(tables);
        let leases = tables.iter(Table::Lease).map(|(_, value)| value);
        self.lessor.restore(leases, attachments).map_err(|e| bad(Table::Lease, e.to_string()))
    }

    fn set_conf_state(&mut self, conf_state: ConfState) {
        if conf_state != self.conf_state {
            let json = membership::conf_state_json(&conf_state).into();
            let key = Bytes::from_static(membership::CONF_STATE.as_bytes());
            self.ops.push(TableOp { table: Table::Meta, key, value: Some(json) });
            self.conf_state = conf_state;
        }
    }

    /// Writes everything applied since the last call as one atomic batch.
    pub fn commit(&mut self) {
        if !self.dirty {
            return;
        }
        let mut ops = std::mem::take(&mut self.ops);
        ops.extend(self.authors.take_unsaved());
        let key = Bytes::from_static(CHAIN.as_bytes());
        ops.push(TableOp { table: Table::Meta, key, value: Some(self.chain.to_bytes()) });
        self.store.commit(self.applied, self.applied_term, ops);
        self.dirty = false;
        self.touched_leases.clear();
    }

    /// The time of the last revision according to the log's clock, in milliseconds since 1970; 0 if unknown.
    pub fn log_time(&self) -> u64 {
        self.clock.last()
    }

    /// How long superseded revisions are kept, in milliseconds.
    pub fn history_keep_millis(&self) -> u64 {
        self.history_keep_millis
    }

    /// Allows records to be dropped that were superseded too long before `now`. This cannot be undone, so `now` must be
    /// reliable.
    pub fn forget_history(&mut self, now: u64) {
        if let Some(revision) = self.times.revision_at(now.saturating_sub(self.history_keep_millis)) {
            self.store.log().forget_history(revision);
        }
        let floor = self.store.log_ref().history_floor();
        self.times.forget_before(floor, &mut self.ops);
        self.authors.forget_before(floor, &mut self.ops);
        // A backfill that runs lowers the floor.
        if self.backfill_progress().lock().is_none() {
            // The purges at the floor are still needed by a backfill that is to come. After a later compaction, they
            // may also have removed a deletion of that revision, which readers of the changes must be told.
            let is_compacted_beyond = self.store.compact_revision().is_some_and(|compact| compact > floor);
            let floor = if is_compacted_beyond || !self.times.reach(floor) { floor - 1 } else { floor };
            self.purges.forget_before(floor, &mut self.store, &mut self.ops);
        }
    }

    /// Thins out old times if there are too many. Each commit stores one step, so that no batch is large.
    pub fn thin_times(&mut self) {
        if self.ops.is_empty() {
            self.times.thin(self.history_keep_millis, &mut self.ops);
        }
    }

    /// Continues pending purges; the log's jobs remove the records from the disk.
    pub fn purge(&mut self) {
        self.purges.work(&mut self.store, &mut self.ops);
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.store.revision(), ..ResponseHeader::default() })
    }

    /// Returns the compaction of the last applied entry, once.
    pub fn take_compaction(&mut self) -> Option<Compaction> {
        self.compaction.take()
    }

    /// How often requests have read keys since the last call, as etcd counts it: for compares, previous values and the like.
    pub fn take_ranges(&mut self) -> u64 {
        std::mem::take(&mut self.ranges)
    }

    /// Leases that were revoked or checkpointed since the last call or commit: renewals may have waited for that.
    pub fn take_touched_leases(&mut self) -> Vec<LeaseId> {
        std::mem::take(&mut self.touched_leases)
    }

    /// The response to a compaction, with the current revision.
    pub fn compacted(&self) -> Response {
        Response::Compaction(CompactionResponse { header: self.header() })
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// The term of the last applied entry.
    pub fn applied_term(&self) -> Term {
        self.applied_term
    }

    /// The position of the applied state, for a raft snapshot.
    pub fn position(&self) -> Position {
        Position { index: self.applied, term: self.applied_term, conf_state: self.conf_state.clone() }
    }

    /// Raft's configuration as of the applied index.
    pub fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }

    /// The running hash over applied entries.
    pub fn chain(&self) -> Chain {
        self.chain
    }

    /// The members and the cluster version.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The key-value store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The store, for its jobs, compaction steps and hints. Only [`Machine::apply`] may change keys.
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// The leases.
    pub fn lessor(&self) -> &Lessor {
        &self.lessor
    }

    /// The leases, for managing deadlines as the leader, which does not change the applied state.
    pub fn lessor_mut(&mut self) -> &mut Lessor {
        &mut self.lessor
    }

    /// Users, roles and permissions as of the applied index.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Maps revisions to the times at which they were made.
    pub fn times(&self) -> &Arc<Times> {
        &self.times
    }

    /// Maps revisions to their authors.
    pub fn authors(&self) -> &Arc<Authors> {
        &self.authors
    }

    /// Purges of history that were requested.
    pub fn purges(&self) -> &Arc<Purges> {
        &self.purges
    }

    /// The quotas of prefixes.
    pub fn quotas(&self) -> &Arc<Quotas> {
        &self.quotas
    }

    /// Recent changes of leases, users, roles and the other tables besides the keys.
    pub fn table_changes(&self) -> &Arc<TableChanges> {
        &self.table_changes
    }

    /// The token of the restore from a backup repository with which the data began, if any.
    pub fn restore_token(&self) -> Option<String> {
        let token = self.store.log_ref().tables().get(Table::Meta, RESTORE_TOKEN.as_bytes())?;
        String::from_utf8(token.to_vec()).ok()
    }

    /// The simple tokens assigned by the log since this process started.
    pub fn tokens(&self) -> &Arc<Tokens> {
        &self.tokens
    }

    /// Active alarms of one type, or all of them for `NONE`.
    pub fn alarms(&self, alarm: i32) -> Vec<AlarmMember> {
        self.alarms.raised(alarm)
    }
}
