//! Leadership: handles its gain and loss, how certain this member is of it, and its transfer on request.

use std::collections::BTreeSet;

use dolmen_env::{Mono, Rng};
use dolmen_raft::{BasicStatus, ProgressState, Role};
use dolmen_types::{MemberId, Term};

use super::Node;
use super::context::Context;
use crate::request::{Reply, ReplyAddress, RequestError};

/// If a tick is late by this many ticks, this process was paused.
const MISSED_TICKS: u64 = 3;

/// After a hint that the leader is gone, members campaign at intervals of this length, to avoid split votes.
const HINT_STAGGER_NANOS: u64 = 50_000_000;
/// How long a candidate waits before it asks for pre-votes again. Late votes still count.
const HINT_RETRY_NANOS: u64 = 100_000_000;
/// Number of early campaigns after the leader seems to have died. After these, raft's election timeout applies.
const HINT_ATTEMPTS: u32 = 8;

/// The reason for a transfer, as it is logged.
pub(super) const STOPPING: &str = "the leader is stopping";

/// A leadership transfer in progress.
struct Transfer {
    /// The caller that waits for the transfer, if any.
    completion: Option<ReplyAddress>,
    target: MemberId,
    since: Mono,
}

/// What this member knows about the current leader.
pub(super) struct Leadership {
    leader: Option<MemberId>,
    /// When the current leader became known.
    since: Mono,
    /// When this member last heard from a leader other than itself.
    heard: Option<Mono>,
    transfer: Option<Transfer>,
    last_tick: Mono,
    /// The last tick was late: this process was paused, and may no longer be the leader.
    was_paused: bool,
    /// Members whose process is known to run Dolmen.
    dolmen_members: BTreeSet<MemberId>,
    /// Set while this member campaigns because the leader's process has apparently died.
    hint: Option<Hint>,
    /// The last term in which this member campaigned because of such a hint.
    hinted: Term,
    rng: Rng,
}

/// A campaign that was started without waiting for the election timeout.
struct Hint {
    /// Time of the next attempt.
    at: Mono,
    /// Remaining attempts.
    attempts: u32,
}

impl Leadership {
    pub(super) fn new(now: Mono, seed: u64) -> Self {
        Self {
            leader: None,
            since: now,
            heard: None,
            transfer: None,
            last_tick: now,
            was_paused: false,
            dolmen_members: BTreeSet::new(),
            hint: None,
            hinted: Term::ZERO,
            rng: Rng::new(seed),
        }
    }

    pub(super) fn set_dolmen(&mut self, id: MemberId, dolmen: bool) {
        if dolmen {
            self.dolmen_members.insert(id);
        } else {
            self.dolmen_members.remove(&id);
        }
    }

    pub(super) fn is_dolmen(&self, id: MemberId) -> bool {
        self.dolmen_members.contains(&id)
    }

    /// When the node has to act even if no input arrives.
    pub(super) fn wake_at(&self) -> Option<Mono> {
        self.hint.as_ref().map(|hint| hint.at)
    }

    pub(super) fn leader(&self) -> Option<MemberId> {
        self.leader
    }

    /// See [`crate::Shared::expects_leader`].
    pub(super) fn expects_leader(&self, cx: &Context) -> bool {
        self.leader.is_some() || self.was_heard(cx.now, cx.config.election_nanos())
    }

    pub(super) fn since(&self) -> Mono {
        self.since
    }

    /// Records a message from the leader.
    pub(super) fn heard(&mut self, now: Mono) {
        self.heard = Some(now);
    }

    /// Whether a leader has been heard from within the last `nanos`.
    pub(super) fn was_heard(&self, now: Mono, nanos: u64) -> bool {
        self.heard.is_some_and(|heard| now.since(heard) < nanos)
    }

    /// Records the current leader; returns true if it is a new one.
    fn set_leader(&mut self, leader: Option<MemberId>, now: Mono) -> bool {
        let new = leader != self.leader && leader.is_some();
        if new {
            self.since = now;
        }
        self.leader = leader;
        new
    }

    /// Handles a tick.
    pub(super) fn ticked(&mut self, cx: &Context, leads: bool) {
        let late = cx.now.since(self.last_tick) > MISSED_TICKS * cx.config.tick_nanos;
        if leads && cx.now.since(self.last_tick) > 2 * cx.config.tick_nanos {
            // The messages of this tick should have left with the previous one.
            cx.shared.metrics.late_heartbeats.add(1);
        }
        // `was_paused` stays set at a leader until a quorum confirms its leadership (see `Confirm::LeadershipCheck`). A
        // sole voter confirms itself.
        self.was_paused = late || (self.was_paused && leads);
        self.last_tick = cx.now;
    }

    /// Whether this process was paused, and no quorum has confirmed its leadership since.
    pub(super) fn in_doubt(&self) -> bool {
        self.was_paused
    }

    /// Records that a quorum has confirmed this member's leadership.
    pub(super) fn confirmed(&mut self) {
        self.was_paused = false;
    }

    /// Until when no other member can have been elected, unless a tick arrives late first.
    pub(super) fn sure_until(&self, cx: &Context) -> Mono {
        Mono(self.last_tick.0 + MISSED_TICKS * cx.config.tick_nanos)
    }

    pub(super) fn is_handing_over(&self) -> bool {
        self.transfer.is_some()
    }

    /// Ends a transfer and notifies its caller.
    pub(super) fn end_transfer(&mut self, cx: &mut Context, result: Result<(), RequestError>) {
        let Some(Transfer { completion, target, .. }) = self.transfer.take() else { return };
        match &result {
            Ok(()) => cx.info(format_args!("leadership transfer finished, to {target}")),
            Err(error) => cx.info(format_args!("leadership transfer failed, to {target}: {error}")),
        }
        if let Some(completion) = completion {
            cx.reply(completion, Reply::Done(result));
        }
    }
}

impl Node {
    /// Handles a hint that a member's process has died. If it is the leader, this member does not wait for the election
    /// timeout: it forgets the leader, so that it can vote for another member, and campaigns after a short delay, like the
    /// others. Because this is only a hint, it is followed once per term, any message from the leader ends it, and no term
    /// increases unless a quorum agrees to vote.
    pub(super) fn peer_gone(&mut self, id: MemberId) {
        let status = self.raft_status();
        if status.leader_id != id.get()
            || status.role != Role::Follower
            || status.term == self.leadership.hinted
            || !self.cx.config.pre_vote
            || self.shutdown.is_stopping()
        {
            return;
        }
        self.cx.info(format_args!("leader {id} has closed its connections and refuses new ones"));
        self.raft.forget_leader();
        self.leadership.hinted = status.term;
        let at = Mono(self.cx.now.0 + self.leadership.rng.below(HINT_STAGGER_NANOS));
        self.leadership.hint = Some(Hint { at, attempts: HINT_ATTEMPTS });
    }

    /// Skips all but two ticks of the election timeout, as etcd does at a start. Only with pre-vote: without it, a member
    /// that campaigns before it has heard the leader would depose it.
    pub(super) fn advance_election(&mut self) {
        let status = self.raft_status();
        if self.cx.config.pre_vote && status.role == Role::Follower && status.leader_id == dolmen_raft::NONE {
            for _ in 2..self.cx.config.election_ticks {
                self.raft.tick();
            }
        }
    }

    /// Whether the log has yet to sync something, such as a vote. Until it has, this member neither asks for pre-votes nor
    /// answers them. So no new election can start while the current one waits for a disk, however slow that is.
    pub(super) fn is_syncing(&self) -> bool {
        let status = self.raft_status();
        !self.log.is_idle() || status.vote != dolmen_raft::NONE && !self.log.has_vote(status.term, status.vote)
    }

    /// Advances raft's clock, unless that could only start an election while the log [syncs](Self::is_syncing).
    pub(super) fn tick_raft(&mut self) {
        let leader = MemberId::new(self.raft.leader_id());
        if leader.is_some() || !self.is_syncing() {
            self.raft.tick();
        }
        if let Some(leader) = leader.filter(|_| matches!(self.raft.role(), Role::PreCandidate | Role::Candidate)) {
            self.cx.info(format_args!("leader {leader} has sent nothing within the election timeout"));
        }
    }

    /// Campaigns before the election timeout, if the leader's process seems to have died and an attempt is due.
    pub(super) fn follow_hint(&mut self) {
        let is_syncing = self.is_syncing();
        let Some(hint) = &mut self.leadership.hint else { return };
        let status = self.raft.basic_status();
        if status.leader_id != dolmen_raft::NONE || hint.attempts == 0 || self.shutdown.is_stopping() {
            self.leadership.hint = None;
            return;
        }
        if self.cx.now < hint.at {
            return;
        }
        // The other members may notice the leader's death slightly later, and do not respond until then.
        if !is_syncing {
            let _leads_already = self.raft.campaign();
            hint.attempts -= 1;
        }
        hint.at = Mono(self.cx.now.0 + HINT_RETRY_NANOS + self.leadership.rng.below(HINT_STAGGER_NANOS));
    }

    pub(super) fn leads(&self) -> bool {
        self.raft_status().role == Role::Leader
    }

    pub(super) fn raft_status(&self) -> BasicStatus {
        self.raft.basic_status()
    }

    pub(super) fn is_only_voter(&self) -> bool {
        let conf_state = self.machine.conf_state();
        conf_state.voters == [self.cx.config.member_id.get()] && conf_state.voters_outgoing.is_empty()
    }

    /// Handles raft's report of the current leader.
    pub(super) fn on_leader_change(&mut self, leader: Option<MemberId>, leads: bool) {
        let (cx, own, term) = (&self.cx, self.cx.config.member_id, self.raft.term());
        match (self.leadership.leader, leader) {
            (None, Some(new)) => cx.info(format_args!("raft.node: {own} elected leader {new} at term {term}")),
            (Some(old), None) => cx.info(format_args!("raft.node: {own} lost leader {old} at term {term}")),
            (Some(old), Some(new)) if old != new => {
                cx.info(format_args!("raft.node: {own} changed leader from {old} to {new} at term {term}"));
            }
            _ => {}
        }
        if self.leadership.set_leader(leader, self.cx.now) {
            self.cx.shared.metrics.leader_changes.add(1);
            self.reads.ask_again();
            self.succession.new_leader();
            self.stalls.new_leader();
        }
        if !leads {
            self.catch_up.clear();
            self.proposals.drop_forwarded();
            self.notices.clear();
        }
        let lessor = self.machine.lessor_mut();
        if !leads && lessor.is_primary() {
            lessor.demote();
            self.leases.lost(&mut self.cx, leader);
        }
        self.check_transfer();
    }

    pub(super) fn move_leader(&mut self, target: MemberId, completion: ReplyAddress, reason: &str) {
        let voter = self.machine.membership().members.get(&target).is_some_and(|member| !member.is_learner);
        let answer = if !self.leads() {
            Err(RequestError::NotLeader { leader: self.leadership.leader() })
        } else if !voter {
            Err(RequestError::BadTransferee)
        } else if target == self.cx.config.member_id {
            Ok(())
        } else if self.leadership.is_handing_over() {
            Err(RequestError::TransferTimeout)
        } else {
            self.begin_transfer(target, Some(completion), reason);
            self.succession.decline(&self.cx);
            return;
        };
        self.cx.reply(completion, Reply::Done(answer));
    }

    /// See [`crate::Request::HandOver`].
    pub(super) fn hand_over_on_request(&mut self, completion: ReplyAddress) {
        let answer = if !self.leads() {
            Ok(())
        } else if let Some(target) = self.most_caught_up_voter(|_| true) {
            return self.move_leader(target, completion, STOPPING);
        } else {
            Err(RequestError::BadTransferee)
        };
        self.cx.reply(completion, Reply::Done(answer));
    }

    pub(super) fn begin_transfer(&mut self, target: MemberId, completion: Option<ReplyAddress>, reason: &str) {
        self.cx.info(format_args!("leadership transfer starting, to {target}: {reason}"));
        self.raft.transfer_leader(target.get());
        self.leadership.transfer = Some(Transfer { completion, target, since: self.cx.now });
    }

    pub(super) fn check_transfer(&mut self) {
        let Some(Transfer { target, since, completion }) = self.leadership.transfer else { return };
        let persists = completion.is_none() && self.leads() && self.is_last_resort(target.get());
        if self.leadership.leader == Some(target) {
            self.leadership.end_transfer(&mut self.cx, Ok(()));
        } else if self.cx.now.since(since) > self.cx.config.request_timeout_nanos() && !persists
            || (!self.leads() && self.leadership.leader.is_some())
        {
            self.leadership.end_transfer(&mut self.cx, Err(RequestError::TransferTimeout));
        } else if self.leads()
            && self.raft_status().transferee == 0
            && (persists
                || self.shutdown.is_stopping()
                || !self.could_lead(self.cx.config.member_id.get()) && self.is_available(target.get()))
        {
            // Raft aborts a transfer after one election timeout, but a slow transferee needs longer. A leader that is
            // stopping or cannot make progress tries again. Other leaders do not retry, because nothing is proposed
            // during a transfer, and the transferee may be down permanently.
            let target = self.most_caught_up_voter(|_| self.shutdown.is_stopping()).unwrap_or(target);
            self.raft.transfer_leader(target.get());
            if let Some(transfer) = &mut self.leadership.transfer {
                transfer.target = target;
            }
        }
    }

    /// Begins to transfer leadership; returns false if this member does not lead, or no voter is caught up with it.
    pub(super) fn hand_over(&mut self, reason: &str) -> bool {
        if !self.leads() {
            return false;
        }
        if !self.leadership.is_handing_over() {
            let Some(target) = self.most_caught_up_voter(|_| true) else { return false };
            self.begin_transfer(target, None, reason);
        }
        true
    }

    /// The voter with the longest log, among those that have been heard from recently and whose logs do not hang. A higher
    /// priority goes first, if that voter keeps up.
    pub(super) fn most_caught_up_voter(&self, fits: impl Fn(u64) -> bool) -> Option<MemberId> {
        let others = self.raft.progress().filter(|(id, progress)| {
            *id != self.cx.config.member_id.get()
                && !progress.is_learner
                && progress.recent_active
                && progress.state == ProgressState::Replicate
                && !self.reports.is_stalled(*id)
                && fits(*id)
        });
        let best = others.max_by_key(|(id, progress)| {
            let priority = self.reports.of(*id).map_or(0, |report| report.priority);
            (self.succession.keeps_up(progress.matched).then_some(priority), progress.matched)
        });
        best.and_then(|(id, _)| MemberId::new(id))
    }
}
