use dolmen_types::Index;

use crate::error::Error;
use crate::logger::Logger;
use crate::{LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, NONE};

/// No limit, for the size bounds.
pub const NO_LIMIT: u64 = u64::MAX;

/// How the leader confirms that it is still the leader before it answers a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadOnlyOption {
    /// A round of heartbeats per batch of reads. Needs no clock.
    #[default]
    Safe,
    /// Relies on the leader lease, which is the quorum check within an election timeout. Unsafe when clocks drift or a
    /// process stalls without bound; requires `check_quorum`.
    LeaseBased,
}

/// Parameters of one member. [`Config::new`] fills in etcd's defaults.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's id; neither 0 nor one of the two local thread ids.
    pub id: u64,
    /// Ticks without a message from a leader before a follower campaigns; the actual timeout is drawn from
    /// `election_tick..2 * election_tick`. Greater than `heartbeat_tick`.
    pub election_tick: usize,
    /// Ticks between a leader's heartbeats; at least 1.
    pub heartbeat_tick: usize,
    /// On restart, the index the state machine has applied; entries up to it are not handed out again. With 0,
    /// everything after the snapshot is.
    pub applied: Index,
    /// Storage work is handed out as `MsgStorageAppend` and `MsgStorageApply` messages, whose responses come back when
    /// the work is done, instead of as fields of a Ready that `advance` closes. See the crate documentation.
    pub async_storage_writes: bool,
    /// Bytes of entries in one append message; a single larger entry is still sent alone. 0: one entry per message.
    pub max_size_per_msg: u64,
    /// Bytes of committed entries handed out and not yet applied; 0: as `max_size_per_msg`.
    pub max_committed_size_per_ready: u64,
    /// Payload bytes in a leader's log beyond the commit index; proposals above it are dropped. 0: no bound.
    pub max_uncommitted_entries_size: u64,
    /// Append messages in flight to one member; at least 1.
    pub max_inflight_msgs: usize,
    /// Payload bytes in flight to one member; 0: no bound, else at least `max_size_per_msg`.
    pub max_inflight_bytes: u64,
    /// A leader that hears from no quorum for an election timeout steps down, and members that hear from a leader
    /// ignore candidates.
    pub check_quorum: bool,
    /// Ask whether an election could be won before raising the term for it (thesis 9.6), so that a member returning
    /// from a partition does not disrupt the leader.
    pub pre_vote: bool,
    pub read_only_option: ReadOnlyOption,
    /// Followers drop proposals instead of forwarding them to the leader.
    pub disable_proposal_forwarding: bool,
    /// Accept membership change proposals without checking the current membership. Only for a caller that validates and
    /// serialises changes itself.
    pub disable_conf_change_validation: bool,
    /// A leader that is removed or becomes a learner steps down at once.
    pub step_down_on_removal: bool,
    /// With `async_storage_writes`: a candidate requests votes only once its term and its own vote are durable. The
    /// library this crate follows requests them at once; an election may then be won by the other votes alone,
    /// forgotten in a crash, and won a second time in the same term with another log. Servers should enable this.
    ///
    /// Votes also count however long they take to write: a member that knows no leader keeps its term until it wins a
    /// pre-vote, even without `pre_vote`.
    pub durable_candidacies: bool,
    /// With `async_storage_writes`: committed entries are handed out before this member has stored them, up to the first
    /// membership change, and a follower keeps receiving entries while its acknowledgements wait for storage. The caller must
    /// not store the result of applying an entry before the entry itself.
    pub apply_ahead: bool,
    /// As a voter, this member votes and acknowledges entries, but starts no election, even if the leader asks for one.
    pub never_campaigns: bool,
    /// Seed for the election timeouts. Members need different seeds; the same seed draws the same timeouts.
    pub seed: u64,
    /// Destination of log lines; by default they are not even formatted.
    pub logger: Logger,
}

impl Config {
    /// Returns etcd's parameters: election after 10 ticks, heartbeat each tick, pre-vote and quorum check on, 1 MiB per
    /// message, 512 messages in flight, no bound on uncommitted bytes.
    pub fn new(id: u64) -> Self {
        Self {
            id,
            election_tick: 10,
            heartbeat_tick: 1,
            applied: Index::ZERO,
            async_storage_writes: false,
            max_size_per_msg: 1 << 20,
            max_committed_size_per_ready: 0,
            max_uncommitted_entries_size: 0,
            max_inflight_msgs: 512,
            max_inflight_bytes: 0,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            disable_proposal_forwarding: false,
            disable_conf_change_validation: false,
            step_down_on_removal: false,
            durable_candidacies: false,
            apply_ahead: false,
            never_campaigns: false,
            seed: id,
            logger: Logger::none(),
        }
    }

    /// Checks that the settings are consistent.
    ///
    /// # Errors
    /// `Config`, naming the rule that is broken.
    pub fn validate(&self) -> Result<(), Error> {
        if self.id == NONE {
            return Err(Error::Config("cannot use none as id"));
        }
        if self.id == LOCAL_APPEND_THREAD || self.id == LOCAL_APPLY_THREAD {
            return Err(Error::Config("cannot use local target as id"));
        }
        if self.heartbeat_tick == 0 {
            return Err(Error::Config("heartbeat tick must be greater than 0"));
        }
        if self.election_tick <= self.heartbeat_tick {
            return Err(Error::Config("election tick must be greater than heartbeat tick"));
        }
        if self.max_inflight_msgs == 0 {
            return Err(Error::Config("max inflight messages must be greater than 0"));
        }
        if self.max_inflight_bytes != 0 && self.max_inflight_bytes < self.max_size_per_msg {
            return Err(Error::Config("max inflight bytes must be >= max message size"));
        }
        if self.read_only_option == ReadOnlyOption::LeaseBased && !self.check_quorum {
            return Err(Error::Config("check quorum must be enabled for lease based reads"));
        }
        Ok(())
    }
}
