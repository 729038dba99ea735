//! The state machine of one member: roles, terms, and what each message does to them.
//!
//! Everything happens inside two calls: [`Raft::step`] takes a message, `tick` lets time pass. Both only change state
//! and queue messages; [`RawNode`](crate::RawNode) turns what changed into a Ready.
//!
//! | file | what |
//! |---|---|
//! | this one | state, roles, ticks, the send queue |
//! | `step` | terms, votes, dispatch by role |
//! | `elect` | campaigning for election |
//! | `lead` | replicating, committing, transferring leadership |
//! | `follow` | taking appends, heartbeats and snapshots |
//! | `propose` | proposals and membership changes |
//! | `read` | linearizable reads |
//! | `check` | refusing messages that no correct member sends |
//!
//! A message is queued in one of two places. Responses that are promises (a vote, an accepted append) go to
//! `messages_after_append` and are sent only when everything this member has to write is durable; this includes
//! promises to itself. All others go to `messages` and may be sent at once (thesis 10.2.1).

mod check;
mod elect;
mod follow;
mod lead;
mod propose;
mod read;
mod step;

pub use check::{is_local, is_local_target};

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use dolmen_proto::raftpb::{Entry, HardState, Message, MessageType};
use dolmen_types::{Index, Term};

use crate::NONE;
use crate::confchange::{Changer, equivalent};
use crate::config::{Config, NO_LIMIT};
use crate::error::Error;
use crate::log::RaftLog;
use crate::logger::{Logger, log};
use crate::progress::Progress;
use crate::read_only::ReadOnly;
use crate::rng::Rng;
use crate::storage::Storage;
use crate::tracker::ProgressTracker;

/// The role of a member in its term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    #[default]
    Follower,
    Candidate,
    Leader,
    /// Asks whether it could win before it raises the term (thesis 9.6).
    PreCandidate,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Follower => "StateFollower",
            Role::Candidate => "StateCandidate",
            Role::Leader => "StateLeader",
            Role::PreCandidate => "StatePreCandidate",
        })
    }
}

/// The part of a member's state that need not survive a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SoftState {
    /// 0 when no leader is known.
    pub leader_id: u64,
    pub role: Role,
}

/// The answer to a `read_index`: once the state machine has applied `index`, a read of it is linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadState {
    pub index: Index,
    /// The context passed to `read_index`.
    pub request_ctx: Bytes,
}

/// One member's consensus state, driven through [`RawNode`](crate::RawNode).
pub struct Raft<S> {
    pub(crate) id: u64,
    pub(crate) term: Term,
    /// The member that got this one's vote in `term`; 0 for none.
    pub(crate) vote: u64,
    pub(crate) log: RaftLog<S>,
    pub(crate) tracker: ProgressTracker,
    pub(crate) role: Role,
    pub(crate) is_learner: bool,
    pub(crate) leader_id: u64,
    /// The member leadership is being transferred to; 0 for none.
    pub(crate) transferee: u64,
    pub(crate) read_states: Vec<ReadState>,
    pub(crate) messages: Vec<Message>,
    pub(crate) messages_after_append: Vec<Message>,

    /// At least the index of the newest membership change that may not be applied yet; no other is accepted before it
    /// is.
    pending_conf_index: Index,
    /// Payload bytes a leader appended above the commit index; never overestimated.
    uncommitted_size: u64,
    read_only: ReadOnly,
    /// Reads that arrived before the leader committed an entry of its own term, which tells it its commit index.
    postponed_reads: Vec<Message>,

    /// With `durable_candidacies`, who has voted for this member in `term`. Outlasts the pre-vote for the next term.
    supporters: Option<BTreeSet<u64>>,

    /// Ticks since the last election timeout (leader), or since the last message from the leader (others).
    election_elapsed: usize,
    heartbeat_elapsed: usize,
    /// Drawn anew on each change of role.
    randomized_election_timeout: usize,
    rng: Rng,

    election_timeout: usize,
    heartbeat_timeout: usize,
    max_message_size: u64,
    max_uncommitted_size: u64,
    check_quorum: bool,
    pre_vote: bool,
    never_campaigns: bool,
    disable_proposal_forwarding: bool,
    disable_conf_change_validation: bool,
    step_down_on_removal: bool,
    durable_candidacies: bool,
    pub(crate) apply_ahead: bool,
    /// Appends that this follower has accepted since storage last finished a write.
    unstored_appends: usize,
    pub(crate) logger: Logger,
}

impl<S: Storage> Raft<S> {
    pub(crate) fn new(config: &Config, storage: S) -> Result<Self, Error> {
        config.validate()?;
        let (hard_state, conf_state) =
            storage.initial_state().map_err(|cause| Error::StoredState(format!("initial state: {cause}")))?;
        let max_applying_size = match config.max_committed_size_per_ready {
            0 => config.max_size_per_msg,
            size => size,
        };
        let or_no_limit = |bound| if bound == 0 { NO_LIMIT } else { bound };
        let mut raft = Self {
            id: config.id,
            term: Term::ZERO,
            vote: NONE,
            log: RaftLog::new(storage, max_applying_size, config.logger.clone()),
            tracker: ProgressTracker::new(config.max_inflight_msgs, or_no_limit(config.max_inflight_bytes)),
            role: Role::Follower,
            is_learner: false,
            leader_id: NONE,
            transferee: NONE,
            read_states: Vec::new(),
            messages: Vec::new(),
            messages_after_append: Vec::new(),
            pending_conf_index: Index::ZERO,
            uncommitted_size: 0,
            read_only: ReadOnly::new(config.read_only_option),
            postponed_reads: Vec::new(),
            supporters: None,
            election_elapsed: 0,
            heartbeat_elapsed: 0,
            randomized_election_timeout: 0,
            rng: Rng::new(config.seed),
            election_timeout: config.election_tick,
            heartbeat_timeout: config.heartbeat_tick,
            max_message_size: config.max_size_per_msg,
            max_uncommitted_size: or_no_limit(config.max_uncommitted_entries_size),
            check_quorum: config.check_quorum,
            pre_vote: config.pre_vote,
            never_campaigns: config.never_campaigns,
            disable_proposal_forwarding: config.disable_proposal_forwarding,
            disable_conf_change_validation: config.disable_conf_change_validation,
            step_down_on_removal: config.step_down_on_removal,
            durable_candidacies: config.durable_candidacies,
            apply_ahead: config.apply_ahead,
            unstored_appends: 0,
            logger: config.logger.clone(),
        };

        let last = raft.log.last_id();
        let mut changer = Changer::new(&raft.tracker, last.index);
        changer.restore(&conf_state)?;
        let (membership, progress) = changer.into_parts();
        if !equivalent(&conf_state, &raft.switch_to(membership, progress)) {
            return Err(Error::StoredState(format!("the membership has duplicate or conflicting ids: {conf_state:?}")));
        }
        if hard_state != HardState::default() {
            raft.load_state(hard_state)?;
        }
        if config.applied > Index::ZERO {
            if config.applied < raft.log.applied() || config.applied > raft.log.committed {
                return Err(Error::StoredState(format!(
                    "applied index {} is outside of {}..={}",
                    config.applied,
                    raft.log.applied(),
                    raft.log.committed
                )));
            }
            raft.log.applied_to(config.applied, 0);
        }
        raft.become_follower(raft.term, NONE);
        log!(
            raft.logger,
            Info,
            "newRaft {:x} [peers: [{}], term: {}, commit: {}, applied: {}, lastindex: {}, lastterm: {}]",
            raft.id,
            Peers(raft.tracker.config.voters.ids().as_slice()),
            raft.term,
            raft.log.committed,
            raft.log.applied(),
            last.index,
            last.term
        );
        Ok(raft)
    }

    fn load_state(&mut self, state: HardState) -> Result<(), Error> {
        let (committed, last) = (self.log.committed, self.log.last_index());
        let commit = Index::new(state.commit);
        if commit < committed || commit > last {
            return Err(Error::StoredState(format!("commit {commit} is outside of {committed}..={last}")));
        }
        self.log.committed = commit;
        self.term = Term::new(state.term);
        self.vote = state.vote;
        Ok(())
    }

    /// This member's id.
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// The current term.
    pub const fn term(&self) -> Term {
        self.term
    }

    /// The current role.
    pub const fn role(&self) -> Role {
        self.role
    }

    /// The current leader's id; 0 when none is known.
    pub const fn leader_id(&self) -> u64 {
        self.leader_id
    }

    /// True while this member is a learner in the membership it has applied.
    pub const fn is_learner(&self) -> bool {
        self.is_learner
    }

    /// The last index known to be committed.
    pub const fn commit_index(&self) -> Index {
        self.log.committed
    }

    /// The last index reported back as applied.
    pub const fn applied_index(&self) -> Index {
        self.log.applied()
    }

    /// Index of the first entry that is still in the log.
    pub fn first_index(&self) -> Index {
        self.log.first_index()
    }

    /// Index of the last entry, stable or not.
    pub fn last_index(&self) -> Index {
        self.log.last_index()
    }

    /// The index up to which storage has the entries of the log; `None` while a snapshot replaces them.
    pub fn stable_index(&self) -> Option<Index> {
        self.log.unstable.snapshot.is_none().then(|| self.log.unstable.offset().previous())
    }

    /// The entries from `low` to `high`, exclusive, as far as the log has them, stable or not.
    pub fn entries(&self, low: Index, high: Index) -> Vec<Entry> {
        let (low, high) = (low.max(self.first_index()), high.min(self.last_index().next()));
        self.log.slice(low, high, NO_LIMIT).unwrap_or_default()
    }

    /// The current membership, with the leader's progress for each member.
    pub const fn tracker(&self) -> &ProgressTracker {
        &self.tracker
    }

    pub(crate) const fn soft_state(&self) -> SoftState {
        SoftState { leader_id: self.leader_id, role: self.role }
    }

    pub(crate) const fn hard_state(&self) -> HardState {
        HardState { term: self.term.get(), vote: self.vote, commit: self.log.committed.get() }
    }

    /// Queues a message. Its term is filled in here, except for votes, which name their own term, and for messages that
    /// a follower forwards to the leader, which belong to no term.
    fn send(&mut self, mut message: Message) {
        if message.from == NONE {
            message.from = self.id;
        }
        use MessageType::*;
        match message_type(&message) {
            // A rejection promises nothing, and the leader needs it to continue sending.
            MsgAppResp if !(message.reject && self.apply_ahead) => {
                message.term = self.term.get();
                self.messages_after_append.push(message);
            }
            MsgVoteResp | MsgPreVoteResp => {
                assert_ne!(message.term, 0, "a vote names its term");
                self.messages_after_append.push(message);
            }
            MsgVote if self.durable_candidacies => {
                assert_ne!(message.term, 0, "a candidate names its term");
                assert_ne!(message.to, self.id, "a candidate does not ask itself for a vote");
                self.messages_after_append.push(message);
            }
            kind => {
                assert_ne!(message.to, self.id, "{} to itself", kind.as_str_name());
                match kind {
                    MsgVote | MsgPreVote => assert_ne!(message.term, 0, "a candidate names its term"),
                    MsgProp | MsgReadIndex => message.term = 0,
                    _ => message.term = self.term.get(),
                }
                self.messages.push(message);
            }
        }
    }

    /// Prepares for a new term, or for a new role in the same one.
    fn reset(&mut self, term: Term) {
        if self.term != term {
            self.term = term;
            self.vote = NONE;
        }
        self.leader_id = NONE;
        self.election_elapsed = 0;
        self.heartbeat_elapsed = 0;
        self.randomized_election_timeout = self.election_timeout + self.rng.below(self.election_timeout);
        self.transferee = NONE;
        self.supporters = None;
        self.tracker.reset_votes();
        let last = self.log.last_index();
        let inflights = self.tracker.new_inflights();
        for (id, progress) in self.tracker.progress.iter_mut() {
            *progress = Progress::new(last.next(), inflights.clone(), progress.is_learner);
            if id == self.id {
                progress.matched = last;
            }
        }
        self.pending_conf_index = Index::ZERO;
        self.uncommitted_size = 0;
        self.read_only.reset();
        // The callers ask again; a leader of a later term must not answer reads of an earlier one.
        self.postponed_reads.clear();
    }

    pub(crate) fn become_follower(&mut self, term: Term, leader_id: u64) {
        self.reset(term);
        self.leader_id = leader_id;
        self.role = Role::Follower;
        log!(self.logger, Info, "{:x} became follower at term {}", self.id, self.term);
    }

    fn become_candidate(&mut self) {
        assert_ne!(self.role, Role::Leader, "a leader does not stand for election");
        self.reset(self.term.next());
        self.vote = self.id;
        self.supporters = self.durable_candidacies.then(BTreeSet::new);
        self.role = Role::Candidate;
        log!(self.logger, Info, "{:x} became candidate at term {}", self.id, self.term);
    }

    /// Term and vote do not change: it only asks whether it could win.
    fn become_pre_candidate(&mut self) {
        assert_ne!(self.role, Role::Leader, "a leader does not stand for election");
        self.tracker.reset_votes();
        self.leader_id = NONE;
        self.role = Role::PreCandidate;
        log!(self.logger, Info, "{:x} became pre-candidate at term {}", self.id, self.term);
    }

    fn become_leader(&mut self) {
        assert_ne!(self.role, Role::Follower, "a follower does not become leader without an election");
        self.reset(self.term);
        self.leader_id = self.id;
        self.role = Role::Leader;
        if let Some(own) = self.tracker.progress.get_mut(self.id) {
            own.become_replicate();
            own.recent_active = true;
        }
        // The log may contain an unapplied membership change. Searching for it could read the whole log; waiting is
        // cheap.
        self.pending_conf_index = self.log.last_index();
        // An entry of its own term, so that it learns the commit index (paper section 8). Its payload is empty, so no
        // size bound rejects it.
        let appended = self.append_entries(vec![Entry::default()]);
        assert!(appended, "an empty entry exceeds no size limit");
        log!(self.logger, Info, "{:x} became leader at term {}", self.id, self.term);
    }

    /// Advances time by one tick.
    pub(crate) fn tick(&mut self) {
        match self.role {
            Role::Leader => self.tick_leader(),
            Role::Follower | Role::Candidate | Role::PreCandidate => self.tick_election(),
        }
    }

    fn tick_election(&mut self) {
        self.election_elapsed = self.election_elapsed.saturating_add(1);
        if self.election_elapsed >= self.randomized_election_timeout && self.promotable() {
            self.election_elapsed = 0;
            self.hup_after_timeout();
        }
    }

    fn tick_leader(&mut self) {
        self.heartbeat_elapsed = self.heartbeat_elapsed.saturating_add(1);
        self.election_elapsed = self.election_elapsed.saturating_add(1);
        if self.election_elapsed >= self.election_timeout {
            self.election_elapsed = 0;
            if self.check_quorum {
                self.check_quorum_active();
            }
            // The transfer did not finish within an election timeout and has failed; accept proposals again.
            if self.role == Role::Leader {
                self.transferee = NONE;
            }
        }
        if self.role == Role::Leader && self.heartbeat_elapsed >= self.heartbeat_timeout {
            self.heartbeat_elapsed = 0;
            self.broadcast_heartbeat();
        }
    }

    /// Overrides the drawn election timeout until the next change of role. For simulators and scripts.
    pub(crate) fn set_randomized_election_timeout(&mut self, ticks: usize) {
        self.randomized_election_timeout = ticks;
    }
}

/// The type of a message that was validated on arrival or created here.
pub(crate) fn message_type(message: &Message) -> MessageType {
    MessageType::try_from(message.r#type).expect("message types are validated on arrival")
}

/// Creates an otherwise empty message.
pub(crate) fn message(kind: MessageType, to: u64) -> Message {
    Message { r#type: kind as i32, to, ..Message::default() }
}

/// Ids in hexadecimal, separated by commas.
struct Peers<'a>(&'a [u64]);

impl fmt::Display for Peers<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, id) in self.0.iter().enumerate() {
            write!(f, "{}{id:x}", if i > 0 { "," } else { "" })?;
        }
        Ok(())
    }
}
