//! A member: real raft on a log in memory, and a state machine that holds only the members and a hash of the entries.

use bytes::Bytes;
use dolmen_proto::raftpb::{ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState, Message, MessageType};
use dolmen_raft::{Config, MemoryStorage, NO_LIMIT, RawNode, Storage};
use dolmen_statefulset::leader::Controller;
use dolmen_statefulset::{Ordinal, Record, Roster, Status, View};
use dolmen_types::{ClusterId, Index, MemberId};
use prost::Message as _;

use super::pod::{Act, Pod, Stage};
use super::round::{Purpose, Round};
use super::world::{Envelope, Event, MILLI, SECOND, Slot, World, mix, ordinal_of};

/// Five times the server's, to keep a seed cheap.
const TICK: u64 = 500 * MILLI;
const ELECTION_TICKS: usize = 3;
const CONFIRM_TIMEOUT: u64 = 2 * SECOND;
/// How long a broken connection still counts as one.
const LINGER: u64 = 2 * SECOND;

/// The data of a member on its volume.
pub(super) struct Log {
    pub cluster: ClusterId,
    pub id: MemberId,
    /// The hash before the first entry: that of the restored backup.
    pub base: Option<u64>,
    /// Empty while the member runs.
    pub storage: MemoryStorage,
    /// Set if the next start continues alone: when the observation for that began.
    pub rescue: Option<u64>,
    /// Known only to the checks, as is `created_at`.
    pub history: Option<usize>,
    pub created_at: u64,
}

/// A change of the members.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Add { id: MemberId, ordinal: Ordinal, is_learner: bool },
    Promote(MemberId),
    Remove(MemberId),
}

pub(super) struct Member {
    pub raft: RawNode<MemoryStorage>,
    pub cluster: ClusterId,
    pub id: MemberId,
    pub roster: Roster,
    pub applied: u64,
    pub controller: Controller,
    pub is_exiting: bool,
    /// The commit index that survives a crash: it is synced only together with entries or a vote.
    durable_commit: u64,
    /// The round that waits for a read index, and since when.
    confirming: Option<(Box<Round>, u64)>,
    /// The writes whose clients wait at this process.
    writes: Vec<Bytes>,
}

impl Change {
    /// `observed_at` is for the checks.
    pub fn encode(self, observed_at: u64) -> ConfChange {
        let (kind, id, context) = match self {
            Self::Add { id, ordinal, is_learner: false } => {
                (ConfChangeType::ConfChangeAddNode, id, vec![ordinal as u8])
            }
            Self::Add { id, ordinal, .. } => (ConfChangeType::ConfChangeAddLearnerNode, id, vec![ordinal as u8]),
            Self::Promote(id) => (ConfChangeType::ConfChangeAddNode, id, Vec::new()),
            Self::Remove(id) => (ConfChangeType::ConfChangeRemoveNode, id, Vec::new()),
        };
        ConfChange { r#type: kind as i32, node_id: id.get(), context: context.into(), id: observed_at }
    }

    /// The change in an entry, and its `observed_at`.
    pub fn of(entry: &Entry) -> Option<(Self, u64)> {
        if entry.r#type != EntryType::EntryConfChange as i32 {
            return None;
        }
        let change = ConfChange::decode(entry.data.clone()).ok()?;
        let id = MemberId::new(change.node_id)?;
        let decoded = match (change.r#type(), change.context.first()) {
            (ConfChangeType::ConfChangeRemoveNode, _) => Self::Remove(id),
            (_, None) => Self::Promote(id),
            (kind, Some(ordinal)) => {
                Self::Add { id, ordinal: (*ordinal).into(), is_learner: kind != ConfChangeType::ConfChangeAddNode }
            }
        };
        Some((decoded, change.id))
    }

    fn entry(self) -> Entry {
        Entry {
            r#type: EntryType::EntryConfChange as i32,
            data: self.encode(0).encode_to_vec().into(),
            ..Entry::default()
        }
    }

    /// Applies the change by the rules of `dolmen_machine::Membership`; `false` if they reject it.
    pub fn apply(self, roster: &mut Roster) -> bool {
        let (Self::Add { id, .. } | Self::Promote(id) | Self::Remove(id)) = self;
        let members = &mut roster.members;
        match (self, members.iter().position(|member| member.id == id)) {
            (Self::Add { ordinal, is_learner, .. }, None)
                if !roster.removed.contains(&id) && members.iter().all(|member| member.ordinal != Some(ordinal)) =>
            {
                members.push(dolmen_statefulset::Member { id, ordinal: Some(ordinal), is_learner });
            }
            (Self::Promote(_), Some(at)) if members[at].is_learner => members[at].is_learner = false,
            (Self::Remove(_), Some(at)) if members.iter().any(|member| member.id != id && !member.is_learner) => {
                members.remove(at);
                roster.removed.insert(id);
            }
            _ => return false,
        }
        true
    }
}

/// Tells entries of one index apart.
pub(super) fn digest(entry: &Entry) -> u64 {
    mix(entry.term, entry.data.iter().fold(0, |hash: u64, byte| hash.wrapping_mul(257) ^ u64::from(*byte)))
}

fn entry_in(roster: &Roster, id: MemberId) -> Option<&dolmen_statefulset::Member> {
    roster.members.iter().find(|member| member.id == id)
}

impl Log {
    /// That of a member that joins.
    pub fn empty(cluster: ClusterId, id: MemberId) -> Self {
        Self { cluster, id, base: None, storage: MemoryStorage::new(), rescue: None, history: None, created_at: 0 }
    }

    /// That of a founder: one committed entry for each of `ids`.
    pub fn founded(record: &Record, ids: &[MemberId], ordinal: Ordinal) -> Self {
        let base = record.restore_token.iter().flat_map(|token| token.bytes()).fold(0, |hash, it| mix(hash, it.into()));
        let mut log = Self { base: Some(base), ..Self::empty(record.cluster, ids[ordinal as usize]) };
        let founders = (0..).zip(ids).map(|(ordinal, id)| Change::Add { id: *id, ordinal, is_learner: false }.entry());
        log.commit(Vec::new(), founders, 1, 0);
        log
    }

    /// Replaces the log with `entries` and `added`, all committed.
    fn commit(&mut self, mut entries: Vec<Entry>, added: impl Iterator<Item = Entry>, term: u64, vote: u64) {
        let next = entries.len() as u64 + 1;
        entries.extend(added.zip(next..).map(|(entry, index)| Entry { term, index, ..entry }));
        self.storage = MemoryStorage::new();
        self.storage.set_hard_state(HardState { term, vote, commit: entries.len() as u64 });
        self.storage.append(entries).expect("a log begins at 1");
    }

    pub fn entries(&self) -> Vec<Entry> {
        self.storage.entries(Index::new(1), self.storage.last_index().next(), NO_LIMIT).unwrap_or_default()
    }

    /// Removes all other members, as `dolmen_node::alone` does; `false` if the log does not have this one as a member.
    fn go_on_alone(&mut self, timeline: u64) -> bool {
        let (mut entries, state) = (self.entries(), self.storage.hard_state());
        let mut roster = Roster::default();
        let own_removal = entries.iter().position(|entry| match Change::of(entry) {
            Some((Change::Remove(id), _)) if id == self.id && entry.index > state.commit => true,
            change => {
                change.map(|(change, _)| change.apply(&mut roster));
                false
            }
        });
        entries.truncate(own_removal.unwrap_or(usize::MAX));
        let Some(own) = entry_in(&roster, self.id) else { return false };
        let others = roster.members.iter().filter(|member| member.id != own.id).map(|member| Change::Remove(member.id));
        let changes = own.is_learner.then_some(Change::Promote(own.id)).into_iter().chain(others);
        let begin = Entry { data: timeline.to_be_bytes().to_vec().into(), ..Entry::default() };
        self.commit(entries, std::iter::once(begin).chain(changes.map(Change::entry)), state.term + 1, own.id.get());
        true
    }
}

impl Member {
    pub fn is_voter(&self) -> bool {
        entry_in(&self.roster, self.id).is_some_and(|own| !own.is_learner)
    }

    pub fn is_ready(&self) -> bool {
        !self.is_exiting && self.raft.leader_id() != 0 && entry_in(&self.roster, self.id).is_some()
    }

    pub fn status(&self, timeline: Option<u64>, is_stopping: bool) -> Status {
        let roster = self.raft.is_leader().then(|| self.roster.clone());
        Status {
            cluster: self.cluster,
            id: self.id,
            timeline,
            applied: self.applied,
            is_ready: self.is_ready(),
            is_stopping,
            roster,
        }
    }

    pub fn sync(&mut self) {
        self.durable_commit = self.raft.storage().hard_state().commit;
    }

    /// Leaves what is durable in `log`.
    pub fn close(mut self, log: &mut Log) {
        log.storage = std::mem::take(self.raft.storage_mut());
        log.storage.set_hard_state(HardState { commit: self.durable_commit, ..log.storage.hard_state() });
    }

    fn configure(&mut self) {
        let ids = |is_learner| {
            self.roster.members.iter().filter(|it| it.is_learner == is_learner).map(|it| it.id.get()).collect()
        };
        let state = ConfState { voters: ids(false), learners: ids(true), ..ConfState::default() };
        self.raft.set_conf_state(&state).expect("the last voter is never removed");
    }
}

impl World {
    fn member(&mut self, slot: Slot) -> &mut Member {
        self.pods[slot].member_mut().expect("a change of stage cancels the steps of a member")
    }

    pub(super) fn run_member(&mut self, slot: Slot) {
        let log = self.pods[slot].volume.log.as_mut().expect("a member has a log");
        if let Some(observed_at) = log.rescue.take() {
            if !log.go_on_alone(self.rng.next_u64()) {
                return self.fail(format!("n{slot} cannot be rescued: its log does not have it as a member"));
            }
            self.check_rescue(slot, observed_at);
        }
        let log = self.pods[slot].volume.log.as_mut().expect("a member has a log");
        let config = Config {
            election_tick: ELECTION_TICKS,
            max_size_per_msg: self.plan.append_bytes,
            max_committed_size_per_ready: NO_LIMIT,
            max_inflight_msgs: 4,
            step_down_on_removal: true,
            seed: self.rng.next_u64(),
            ..Config::new(log.id.get())
        };
        let member = Member {
            durable_commit: log.storage.hard_state().commit,
            raft: RawNode::new(&config, std::mem::take(&mut log.storage)).expect("a valid log"),
            cluster: log.cluster,
            id: log.id,
            roster: Roster::default(),
            applied: 0,
            controller: Controller::default(),
            is_exiting: false,
            confirming: None,
            writes: Vec::new(),
        };
        self.note(Some(slot), "member: started", member.id.get(), member.cluster);
        self.ledger.stale_exits.remove(&member.id);
        self.enter(slot, Stage::Running(Box::new(member)));
        self.after(TICK, slot, Act::Tick);
        self.repeat(slot, Purpose::Supervise);
        self.carry_out(slot);
    }

    pub(super) fn tick(&mut self, slot: Slot) {
        let now = self.queue.now;
        let member = self.member(slot);
        member.raft.tick();
        if member.confirming.take_if(|(_, since)| now > *since + CONFIRM_TIMEOUT).is_some() {
            member.controller = Controller::default();
            self.repeat(slot, Purpose::Supervise);
        }
        self.after(TICK, slot, Act::Tick);
        self.carry_out(slot);
    }

    /// Continues the round after a linearizable read.
    pub(super) fn confirm(&mut self, slot: Slot, round: Box<Round>) {
        let now = self.queue.now;
        let member = self.member(slot);
        member.confirming = Some((round, now));
        member.raft.read_index(now.to_be_bytes().to_vec().into());
        self.carry_out(slot);
    }

    /// A proposal waits for a leader, and for the previous change. A follower forwards it.
    pub(super) fn propose(&mut self, slot: Slot, change: Box<ConfChange>, until: u64) {
        let raft = &mut self.member(slot).raft;
        let is_held = raft.is_leader() && raft.is_changing_members();
        if !is_held && raft.propose_conf_change(&change).is_ok() {
            self.carry_out(slot);
        } else if self.queue.now < until {
            self.after(TICK, slot, Act::Propose { change, until });
        }
    }

    pub(super) fn transfer(&mut self, slot: Slot, heir: u64) {
        self.member(slot).raft.transfer_leader(heir);
        self.carry_out(slot);
    }

    /// A client writes at any member.
    pub(super) fn write(&mut self) {
        let running: Vec<Slot> = (0..self.pods.len()).filter(|slot| self.pods[*slot].member().is_some()).collect();
        if running.is_empty() {
            return;
        }
        let (slot, data) = (*self.rng.pick(&running), Bytes::from(self.queue.now.to_be_bytes().to_vec()));
        let member = self.member(slot);
        if member.raft.propose(data.clone()).is_ok() {
            member.writes.push(data);
            self.carry_out(slot);
        }
    }

    pub(super) fn view(&self, slot: Slot) -> Option<View> {
        let own = self.pods[slot].member()?;
        let now = self.queue.now;
        let is_connected = |id: &MemberId| match self.slot_of(id.get()) {
            Some(other) => other != slot && (self.is_linked(slot, other) || now < self.plan.cut_at + LINGER),
            None => self.ledger.stopped_at.get(id).is_some_and(|at| now < at + LINGER),
        };
        Some(View {
            ordinal: ordinal_of(slot),
            cluster: own.cluster,
            id: own.id,
            timeline: self.pods[slot].timeline(),
            applied: own.applied,
            roster: own.roster.clone(),
            connected: own.roster.members.iter().map(|member| member.id).filter(is_connected).collect(),
        })
    }

    /// A learner asks by a read index, because raft never makes it give up its leader.
    pub(super) fn has_leader(&self, slot: Slot) -> bool {
        let Some(own) = self.pods[slot].member().filter(|own| own.raft.leader_id() != 0) else { return false };
        let answers = |leader: Slot| {
            let leads = |it: &Member| it.raft.is_leader() && entry_in(&it.roster, own.id).is_some();
            let is_accepted = self.pods[slot].timeline().is_none_or(|own| Some(own) == self.pods[leader].timeline());
            is_accepted && self.is_linked(slot, leader) && self.pods[leader].member().is_some_and(leads)
        };
        own.is_voter() || self.slot_of(own.raft.leader_id()).is_some_and(answers)
    }

    /// Where a member runs. Connections outlive DNS records, so a duplicate does not end them.
    pub(super) fn slot_of(&self, id: u64) -> Option<Slot> {
        self.pods.iter().position(|pod| pod.member().is_some_and(|member| member.id.get() == id))
    }

    fn send(&mut self, from: Slot, message: Message) {
        let Some(to) = self.slot_of(message.to) else { return };
        if !self.is_linked(from, to) || self.is_lost() {
            return;
        }
        let log = self.pods[from].volume.log.as_ref().expect("a member has a log");
        let (history, timeline) = (log.history, self.pods[from].timeline());
        let envelope = Envelope { from, to, cluster: log.cluster, sender: log.id, history, timeline, message };
        let delay = self.latency();
        self.queue.after(delay, Event::Message(Box::new(envelope)));
    }

    pub(super) fn deliver(&mut self, Envelope { from, to, cluster, sender, history, timeline, message }: Envelope) {
        if timeline.zip(self.pods[to].timeline()).is_some_and(|(theirs, own)| theirs != own) {
            return;
        }
        let Pod { stage: Stage::Running(member), volume, .. } = &mut self.pods[to] else { return };
        if member.cluster != cluster || member.id.get() != message.to || member.roster.removed.contains(&sender) {
            return;
        }
        let (term, appends) = (message.term, message.r#type == MessageType::MsgApp as i32);
        if let Err(error @ dolmen_raft::Error::CommitOutOfRange { .. }) = member.raft.step(message) {
            return self.fail(format!("n{to} has forgotten what it acknowledged to n{from}: {error}"));
        }
        if appends && term == member.raft.term().get() {
            volume.log.as_mut().expect("a member has a log").history = history;
        }
        self.carry_out(to);
    }

    /// Stores, sends and applies what raft has ready.
    fn carry_out(&mut self, slot: Slot) {
        while self.member(slot).raft.has_ready() {
            let member = self.member(slot);
            let mut ready = member.raft.ready();
            member.raft.storage_mut().append(std::mem::take(&mut ready.entries)).expect("raft leaves no gap");
            if let Some(state) = ready.hard_state {
                member.raft.storage_mut().set_hard_state(state);
            }
            if ready.must_sync {
                member.sync();
            }
            if ready.soft_state.is_some() && member.raft.is_leader() {
                let term = member.raft.term().get();
                self.check_leader(slot, term);
            }
            for message in ready.messages.drain(..) {
                self.send(slot, message);
            }
            let mut is_changed = false;
            for entry in &ready.committed_entries {
                is_changed |= self.apply(slot, entry);
            }
            let member = self.member(slot);
            if is_changed {
                member.configure();
            }
            for read in &ready.read_states {
                let member = self.member(slot);
                let is_applied = read.index.get() <= member.applied;
                let answered =
                    member.confirming.take_if(|(_, at)| is_applied && read.request_ctx[..] == at.to_be_bytes());
                if let Some((round, _)) = answered {
                    self.soon(slot, Act::Continue(round));
                }
            }
            self.member(slot).raft.advance(ready);
        }
    }

    /// Whether the entry has changed the members.
    fn apply(&mut self, slot: Slot, entry: &Entry) -> bool {
        self.check_applied(slot, entry);
        let member = self.member(slot);
        member.applied = entry.index;
        if let Some(at) = member.writes.iter().position(|write| *write == entry.data) {
            member.writes.swap_remove(at);
            self.check_acknowledged(slot, entry.index);
            return false;
        }
        let Some((change, _)) = Change::of(entry) else { return false };
        let is_changed = change.apply(&mut member.roster);
        match change {
            // The server is ready only after it has committed its client URLs, which syncs the log.
            Change::Add { id, .. } if id == member.id => member.sync(),
            Change::Remove(id) if id == member.id && is_changed => self.after(SECOND, slot, Act::SetAside),
            _ => {}
        }
        is_changed
    }
}
