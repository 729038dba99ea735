//! The interface of one member: commands in, Ready out.

use bytes::Bytes;
use dolmen_proto::raftpb::{
    ConfChange, ConfChangeV2, ConfState, Entry, EntryType, HardState, Message, MessageType, Snapshot,
};
use dolmen_types::{Index, Term};
use prost::Message as _;

use crate::confchange::into_v2;
use crate::config::Config;
use crate::entry::{encoded_sizes, payload_sizes};
use crate::error::Error;
use crate::log::Appliable;
use crate::progress::Progress;
use crate::raft::{Raft, ReadState, Role, SoftState, message};
use crate::storage::Storage;
use crate::tracker::{ProgressMap, TrackerConfig};
use crate::{LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, NONE};

/// Work to be done, in this order: write, then send, then apply. See the crate documentation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ready {
    /// Leader and role, when they changed. Not stored.
    pub soft_state: Option<SoftState>,
    /// Term, vote and commit index to be stored, when they changed.
    pub hard_state: Option<HardState>,
    /// Reads that may be answered once their index is applied.
    pub read_states: Vec<ReadState>,
    /// Entries to be stored; they replace existing ones from the first new index on.
    pub entries: Vec<Entry>,
    /// A snapshot to be stored and restored, before `entries`.
    pub snapshot: Option<Snapshot>,
    /// Entries to be applied. They may be among `entries`: store first.
    pub committed_entries: Vec<Entry>,
    /// Messages to be sent; without async storage writes, only after all of the above is stored.
    pub messages: Vec<Message>,
    /// The data to store must be durable before `messages` are sent. False when only the commit index changed.
    pub must_sync: bool,
}

/// A summary of a member's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BasicStatus {
    pub id: u64,
    pub role: Role,
    /// 0 when no leader is known.
    pub leader_id: u64,
    pub term: Term,
    /// 0 when no vote was cast in this term.
    pub vote: u64,
    pub commit: Index,
    pub applied: Index,
    /// The target of the current leadership transfer; 0 for none.
    pub transferee: u64,
}

/// [`BasicStatus`], the current membership, and a leader's progress for each member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub basic: BasicStatus,
    pub config: TrackerConfig,
    /// Empty unless this member leads.
    pub progress: ProgressMap,
}

/// What `advance` reports to the state machine, kept from the Ready it closes.
#[derive(Debug, Default)]
struct Outstanding {
    /// A Ready was handed out.
    handed_out: bool,
    /// This member's own votes and acknowledgements, and the storage response.
    steps: Vec<Message>,
    /// Last index, encoded and payload bytes of the committed entries.
    applied: Option<(Index, u64, u64)>,
}

/// Whether entries and snapshots are copied into a Ready's storage messages, or moved there out of its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Copies {
    Keep,
    Move,
}

impl Copies {
    fn of<T: Clone + Default>(self, part: &mut T) -> T {
        match self {
            Copies::Keep => part.clone(),
            Copies::Move => std::mem::take(part),
        }
    }
}

/// One member of a group, without I/O: the caller stores, sends and applies what each [`Ready`] says.
pub struct RawNode<S> {
    raft: Raft<S>,
    async_storage_writes: bool,
    previous_soft_state: SoftState,
    previous_hard_state: HardState,
    outstanding: Outstanding,
}

impl<S: Storage> RawNode<S> {
    /// Starts a member from what storage has.
    ///
    /// # Errors
    /// `Config` for parameters that cannot work, `StoredState` or `ConfChange` for storage that contradicts itself.
    pub fn new(config: &Config, storage: S) -> Result<Self, Error> {
        let raft = Raft::new(config, storage)?;
        Ok(Self {
            previous_soft_state: raft.soft_state(),
            previous_hard_state: raft.hard_state(),
            raft,
            async_storage_writes: config.async_storage_writes,
            outstanding: Outstanding::default(),
        })
    }

    /// Initialises an empty log: term 1, and one committed entry per founding member that adds it, with the context
    /// given for it. Every founding member must pass the same list.
    ///
    /// # Errors
    /// `StoredState` when storage is not empty, `ConfChange` for an empty list.
    pub fn bootstrap(&mut self, peers: &[(u64, Bytes)]) -> Result<(), Error> {
        if self.raft.log.last_index() != Index::ZERO {
            return Err(Error::StoredState("can't bootstrap a nonempty log".to_owned()));
        }
        if peers.is_empty() {
            return Err(crate::confchange::ConfChangeError::RemovedAllVoters.into());
        }
        // None of this is stored yet: the first Ready must contain it.
        self.previous_hard_state = HardState::default();
        self.raft.become_follower(Term::new(1), NONE);
        let changes: Vec<_> = peers
            .iter()
            .map(|(id, context)| ConfChange { node_id: *id, context: context.clone(), ..ConfChange::default() })
            .collect();
        let entries = changes
            .iter()
            .zip(1..)
            .map(|(change, index)| Entry {
                r#type: EntryType::EntryConfChange as i32,
                term: 1,
                index,
                data: change.encode_to_vec().into(),
            })
            .collect();
        self.raft.log.append(entries);
        self.raft.log.committed = Index::new(peers.len() as u64);
        // Takes effect at once, so that the member can campaign; applying the entries later changes nothing more.
        for change in &changes {
            self.raft.apply_conf_change(&into_v2(change))?;
        }
        Ok(())
    }

    /// Sends the lines about elections, transfers, snapshots and members to `logger`, but not those about the log's
    /// bookkeeping, which async storage writes cause all the time.
    pub fn set_logger(&mut self, logger: crate::Logger) {
        self.raft.logger = logger;
    }

    /// Advances time by one tick, the unit of the timeouts in [`Config`].
    pub fn tick(&mut self) {
        self.raft.tick();
    }

    fn command(&mut self, kind: MessageType, from: u64) -> Result<(), Error> {
        self.raft.step(Message { from, ..message(kind, NONE) })
    }

    /// Campaigns now, if this member may.
    pub fn campaign(&mut self) -> Result<(), Error> {
        self.command(MessageType::MsgHup, NONE)
    }

    /// Proposes `data` as a log entry. `Ok` means that the proposal is on its way, not that it is committed.
    ///
    /// # Errors
    /// `ProposalDropped`: no leader can take it now.
    pub fn propose(&mut self, data: Bytes) -> Result<(), Error> {
        self.propose_entries(vec![Entry { data, ..Entry::default() }])
    }

    /// Proposes several entries at once, all or none: one append message per member, one acknowledgement. The leader
    /// fills in term and index.
    ///
    /// # Errors
    /// `ProposalDropped`; `InvalidMessage` for an empty list, or a membership change that does not decode.
    pub fn propose_entries(&mut self, entries: Vec<Entry>) -> Result<(), Error> {
        let from = self.raft.id;
        self.raft.step(Message { from, entries, ..message(MessageType::MsgProp, NONE) })
    }

    /// Proposes a change of one member. When another change may be in progress, the leader replaces it with an empty
    /// entry.
    ///
    /// # Errors
    /// As [`propose_entries`](Self::propose_entries).
    pub fn propose_conf_change(&mut self, change: &ConfChange) -> Result<(), Error> {
        let data = change.encode_to_vec().into();
        self.propose_entries(vec![Entry { r#type: EntryType::EntryConfChange as i32, data, ..Entry::default() }])
    }

    /// Proposes several membership changes, or leaving the joint state (an empty change).
    ///
    /// # Errors
    /// As [`propose_entries`](Self::propose_entries).
    pub fn propose_conf_change_v2(&mut self, change: &ConfChangeV2) -> Result<(), Error> {
        let data = change.encode_to_vec().into();
        self.propose_entries(vec![Entry { r#type: EntryType::EntryConfChangeV2 as i32, data, ..Entry::default() }])
    }

    /// Puts a committed membership change into effect; called when its entry is applied. To reject the change, the
    /// caller passes it with member id 0. Returns the membership for snapshots.
    ///
    /// # Errors
    /// `ConfChange`: every member rejects it in the same way; nothing has changed.
    pub fn apply_conf_change(&mut self, change: &ConfChange) -> Result<ConfState, Error> {
        self.raft.apply_conf_change(&into_v2(change))
    }

    /// As [`apply_conf_change`](Self::apply_conf_change).
    pub fn apply_conf_change_v2(&mut self, change: &ConfChangeV2) -> Result<ConfState, Error> {
        self.raft.apply_conf_change(change)
    }

    /// Installs the membership that results from applied entries, instead of
    /// [`apply_conf_change`](Self::apply_conf_change): for a caller that tracks the membership itself, and may have
    /// applied several changes at once.
    ///
    /// # Errors
    /// `ConfChange`: it contradicts itself, or has no voters; nothing has changed.
    pub fn set_conf_state(&mut self, conf_state: &ConfState) -> Result<(), Error> {
        self.raft.set_conf_state(conf_state)
    }

    /// Whether a membership change may be in progress: a leader would replace another one with an empty entry.
    pub fn is_changing_members(&self) -> bool {
        self.raft.is_changing_members()
    }

    /// Handles a message from another member. The message is untrusted: only what a correct member could have sent has
    /// any effect.
    ///
    /// # Errors
    /// `UnknownMessageType`, `LocalMessage`, `InvalidMessage`, `PeerNotFound`: nothing has changed, and the caller may
    /// continue. `ProposalDropped`: a proposal that was forwarded here. `CommitOutOfRange`: this member's log
    /// contradicts the group's; it must stop.
    pub fn step(&mut self, message: Message) -> Result<(), Error> {
        self.raft.check_remote(&message)?;
        self.raft.step(message)
    }

    /// With async storage writes: takes a response from a storage message that is addressed to this member, once the
    /// message's work is done. All other responses are to be sent.
    ///
    /// # Errors
    /// `LocalMessage` for anything else, or without async storage writes. `InvalidMessage` for work that was never
    /// handed out. `PeerNotFound`: this member was removed, and the response no longer matters.
    pub fn step_local(&mut self, response: Message) -> Result<(), Error> {
        if !self.async_storage_writes {
            return Err(Error::LocalMessage);
        }
        self.raft.check_local(&response)?;
        self.raft.step(response)
    }

    /// True when [`ready`](Self::ready) would return work.
    pub fn has_ready(&self) -> bool {
        let raft = &self.raft;
        raft.soft_state() != self.previous_soft_state
            || raft.hard_state() != self.previous_hard_state
            || !raft.messages.is_empty()
            || !raft.messages_after_append.is_empty()
            || !raft.read_states.is_empty()
            || raft.log.unstable.next_snapshot().is_some()
            || raft.log.unstable.has_next_entries()
            || raft.log.has_next_committed(self.appliable())
    }

    /// Hands out all pending work. Without async storage writes, call [`advance`](Self::advance) before the next one.
    pub fn ready(&mut self) -> Ready {
        self.build_ready(Copies::Keep)
    }

    /// As [`ready`](Self::ready) with async storage writes, for a caller that only uses the messages: `entries`,
    /// `snapshot` and `committed_entries` are moved into them instead of copied, and are empty in the result.
    pub fn ready_messages(&mut self) -> Ready {
        assert!(self.async_storage_writes, "without async storage writes the messages do not carry the work");
        self.build_ready(Copies::Move)
    }

    fn build_ready(&mut self, copies: Copies) -> Ready {
        assert!(!self.outstanding.handed_out, "the previous Ready was not advanced");
        let appliable = self.appliable();
        let raft = &mut self.raft;
        let soft_state = raft.soft_state();
        let hard_state = raft.hard_state();
        let previous = self.previous_hard_state;
        let mut ready = Ready {
            soft_state: (soft_state != self.previous_soft_state).then_some(soft_state),
            hard_state: (hard_state != previous).then_some(hard_state),
            read_states: std::mem::take(&mut raft.read_states),
            entries: raft.log.unstable.next_entries().cloned().collect(),
            snapshot: raft.log.unstable.next_snapshot().cloned(),
            committed_entries: raft.log.next_committed(appliable),
            messages: std::mem::take(&mut raft.messages),
            must_sync: false,
        };
        ready.must_sync =
            !ready.entries.is_empty() || hard_state.vote != previous.vote || hard_state.term != previous.term;
        self.previous_soft_state = soft_state;
        self.previous_hard_state = hard_state;

        let promises = std::mem::take(&mut raft.messages_after_append);
        let committed_size = encoded_sizes(&ready.committed_entries);
        let last_committed = ready.committed_entries.last().map(|last| last.position().index);
        if self.async_storage_writes {
            self.add_storage_messages(&mut ready, promises, copies);
        } else {
            self.hold_until_advance(&mut ready, promises, committed_size);
        }
        self.raft.log.unstable.accept_in_progress();
        if let Some(index) = last_committed {
            self.raft.log.accept_applying(index, committed_size, appliable);
        }
        ready
    }

    /// Votes and acknowledgements for other members are sent with the Ready, which is stored first. Those for this
    /// member count once the Ready is advanced.
    fn hold_until_advance(&mut self, ready: &mut Ready, promises: Vec<Message>, committed_size: u64) {
        let own = self.raft.id;
        let mut steps = std::mem::take(&mut self.outstanding.steps);
        for promise in promises {
            if promise.to == own { &mut steps } else { &mut ready.messages }.push(promise);
        }
        steps.extend(self.storage_append_response(ready));
        let applied = ready
            .committed_entries
            .last()
            .map(|last| (last.position().index, committed_size, payload_sizes(&ready.committed_entries)));
        self.outstanding = Outstanding { handed_out: true, steps, applied };
    }

    fn add_storage_messages(&mut self, ready: &mut Ready, mut responses: Vec<Message>, copies: Copies) {
        let own = self.raft.id;
        let append = !ready.entries.is_empty()
            || ready.hard_state.is_some()
            || ready.snapshot.is_some()
            || !responses.is_empty();
        if append {
            // The storage response comes last: the votes and acknowledgements before it can still look up entries
            // without asking storage.
            responses.extend(self.storage_append_response(ready));
            let state = ready.hard_state.unwrap_or_default();
            ready.messages.push(Message {
                from: own,
                term: state.term,
                vote: state.vote,
                commit: state.commit,
                entries: copies.of(&mut ready.entries),
                snapshot: copies.of(&mut ready.snapshot),
                responses,
                ..message(MessageType::MsgStorageAppend, LOCAL_APPEND_THREAD)
            });
        }
        if !ready.committed_entries.is_empty() {
            let response = Message {
                from: LOCAL_APPLY_THREAD,
                entries: ready.committed_entries.clone(),
                ..message(MessageType::MsgStorageApplyResp, own)
            };
            ready.messages.push(Message {
                from: own,
                entries: copies.of(&mut ready.committed_entries),
                responses: vec![response],
                ..message(MessageType::MsgStorageApply, LOCAL_APPLY_THREAD)
            });
        }
    }

    /// The response that storage will give; `None` when it would carry no information.
    ///
    /// It names the last entry of the whole log, not of this Ready, and the current term. Entries may be replaced, and
    /// replaced by the old ones again, while writes are in progress; a finished write then says nothing about what
    /// storage returns. So a response from an earlier term is ignored, and the next one, which every change of term
    /// causes, covers the entries that are still there.
    fn storage_append_response(&self, ready: &Ready) -> Option<Message> {
        let raft = &self.raft;
        let unstable = raft.log.unstable.len() > 0;
        if !unstable && ready.snapshot.is_none() {
            return None;
        }
        let mut response = Message {
            from: LOCAL_APPEND_THREAD,
            term: raft.term.get(),
            snapshot: ready.snapshot.clone(),
            ..message(MessageType::MsgStorageAppendResp, raft.id)
        };
        if unstable {
            let last = raft.log.last_id();
            response.index = last.index.get();
            response.log_term = last.term.get();
            response.reject_hint = raft.log.unstable.epoch();
        }
        Some(response)
    }

    /// Closes a Ready: everything in it is stored, sent and applied. Its fields may have been taken out before. Not
    /// used with async storage writes.
    pub fn advance(&mut self, _ready: Ready) {
        assert!(!self.async_storage_writes, "with async storage writes, use step_local instead of advance");
        let mut steps = std::mem::take(&mut self.outstanding.steps);
        let applied = self.outstanding.applied.take();
        self.outstanding.handed_out = false;
        for step in steps.drain(..) {
            // This can only reject responses of a member that has been removed in the meantime.
            let _ = self.raft.step(step);
        }
        // Reuse the buffer.
        self.outstanding.steps = steps;
        if let Some((index, encoded_size, payload_size)) = applied {
            self.raft.applied(index, encoded_size, payload_size);
        }
    }

    const fn appliable(&self) -> Appliable {
        match (self.async_storage_writes, self.raft.apply_ahead) {
            // The Ready that carries the entries is stored first.
            (false, _) => Appliable::All,
            (true, true) => Appliable::BeforeUnstableChange,
            (true, false) => Appliable::Stable,
        }
    }

    /// Asks at which index a read that arrives now may be answered. The answer is a [`ReadState`] with the same
    /// context. There is none without a leader, or when messages are lost; then ask again with another context.
    pub fn read_index(&mut self, context: Bytes) {
        let entries = vec![Entry { data: context, ..Entry::default() }];
        let request = Message { entries, ..message(MessageType::MsgReadIndex, NONE) };
        self.raft.step(request).expect("MsgReadIndex with one context never fails");
    }

    /// Whether this member leads, and reads wait for a quorum to confirm that.
    pub fn has_unconfirmed_reads(&self) -> bool {
        self.raft.has_unconfirmed_reads()
    }

    /// Requests a leadership transfer to `transferee`. Followers forward the request. The outcome shows in the soft
    /// state.
    pub fn transfer_leader(&mut self, transferee: u64) {
        self.command(MessageType::MsgTransferLeader, transferee).expect("MsgTransferLeader never fails");
    }

    /// Makes a follower forget its leader, so that it may vote for another at once. Ignored by a leader, and with
    /// lease-based reads.
    pub fn forget_leader(&mut self) {
        self.command(MessageType::MsgForgetLeader, NONE).expect("MsgForgetLeader never fails");
    }

    /// Reports that the last message to `id` was not delivered.
    pub fn report_unreachable(&mut self, id: u64) {
        self.command(MessageType::MsgUnreachable, id).expect("MsgUnreachable never fails");
    }

    /// Reports whether the snapshot sent to `id` arrived.
    pub fn report_snapshot(&mut self, id: u64, ok: bool) {
        let report = Message { from: id, reject: !ok, ..message(MessageType::MsgSnapStatus, NONE) };
        self.raft.step(report).expect("MsgSnapStatus never fails");
    }

    /// Returns role, term and indexes without allocating.
    pub fn basic_status(&self) -> BasicStatus {
        let raft = &self.raft;
        BasicStatus {
            id: raft.id,
            role: raft.role,
            leader_id: raft.leader_id,
            term: raft.term,
            vote: raft.vote,
            commit: raft.log.committed,
            applied: raft.log.applied(),
            transferee: raft.transferee,
        }
    }

    /// Returns the full status, which copies the progress; [`progress`](Self::progress) avoids the copy.
    pub fn status(&self) -> Status {
        let tracker = &self.raft.tracker;
        let progress = if self.raft.role == Role::Leader { tracker.progress.clone() } else { ProgressMap::default() };
        Status { basic: self.basic_status(), config: tracker.config.clone(), progress }
    }

    /// Every member in ascending order, with the leader's progress for it; stale on other members.
    pub fn progress(&self) -> impl Iterator<Item = (u64, &Progress)> {
        self.raft.tracker.progress.iter()
    }

    /// The other voter that is furthest along and was recently heard from: the best target for a leadership transfer.
    /// `None` when this member does not lead, or when there is none.
    pub fn most_caught_up_voter(&self) -> Option<u64> {
        let raft = &self.raft;
        if raft.role != Role::Leader {
            return None;
        }
        let others = self.progress().filter(|&(id, progress)| {
            id != raft.id && progress.recent_active && raft.tracker.config.voters.incoming.contains(id)
        });
        others.max_by_key(|&(id, progress)| (progress.matched, std::cmp::Reverse(id))).map(|(id, _)| id)
    }

    /// True while this member believes that it leads; a newer leader may already exist.
    pub fn is_leader(&self) -> bool {
        self.raft.role == Role::Leader
    }

    /// The current leader's id; 0 when none is known.
    pub const fn leader_id(&self) -> u64 {
        self.raft.leader_id
    }

    /// The current role.
    pub const fn role(&self) -> Role {
        self.raft.role
    }

    /// The current term.
    pub const fn term(&self) -> Term {
        self.raft.term
    }

    /// The commit index.
    pub const fn committed(&self) -> Index {
        self.raft.log.committed
    }

    /// The applied index, as reported back.
    pub const fn applied(&self) -> Index {
        self.raft.log.applied()
    }

    /// The underlying state machine, read-only.
    pub const fn raft(&self) -> &Raft<S> {
        &self.raft
    }

    /// The storage that holds the written log.
    pub const fn storage(&self) -> &S {
        &self.raft.log.storage
    }

    /// The storage, to which the owner writes the content of a Ready. Compact only applied entries.
    pub const fn storage_mut(&mut self) -> &mut S {
        &mut self.raft.log.storage
    }

    /// Overrides the drawn election timeout until the next change of role. For simulators and scripts.
    pub fn set_randomized_election_timeout(&mut self, ticks: usize) {
        self.raft.set_randomized_election_timeout(ticks);
    }
}

/// True for a snapshot with index 0: there is nothing to restore.
pub fn is_empty_snapshot(snapshot: &Snapshot) -> bool {
    snapshot.position().index == Index::ZERO
}
