//! Confirmed leadership: required by linearizable reads, and by all other requests that only a member which certainly leads,
//! or knows the leader's state, may answer. The rounds themselves are in [`crate::reads`].

use dolmen_env::Mono;
use dolmen_proto::raftpb::{Message, MessageType};
use dolmen_types::LeaseId;

use super::Node;
use super::context::{Context, MAX_BATCH_DELAY_NANOS};
use crate::request::{Reply, ReplyAddress, RequestError};

/// Number of followers' read index requests that may wait for a round. Further ones begin a round of their own.
const MAX_FORWARDED_READS: usize = 1024;

/// Requests that wait for confirmed leadership.
pub(super) enum Confirm {
    Read(ReplyAddress),
    /// The renewal of a lease that may not exist.
    Renew(ReplyAddress, LeaseId),
    /// A query for the remaining TTL of a lease, and whether to list its keys.
    TimeToLive(ReplyAddress, LeaseId, bool),
    /// Internal: the node itself wants to know whether it still leads.
    LeadershipCheck,
    /// Internal: a read replica wants to know whether it keeps up.
    Lag,
    /// Internal: a member that starts wants to know when it has caught up.
    Start,
}

impl Confirm {
    pub(super) fn failed(self, cx: &mut Context, error: RequestError) {
        match self {
            Self::Read(completion) => cx.reply(completion, Reply::ReadReady(Err(error))),
            Self::Renew(completion, _) => cx.reply(completion, Reply::LeaseRenewed(Err(error))),
            Self::TimeToLive(completion, ..) => cx.reply(completion, Reply::LeaseTimeToLive(Err(error))),
            Self::LeadershipCheck | Self::Start => {}
            Self::Lag => cx.shared.set_lags(true),
        }
    }
}

/// A leader's rounds of heartbeats, each of which confirms its leadership for all read index requests before it.
#[derive(Default)]
pub(super) struct Rounds {
    /// Followers' read index requests for the next round.
    forwarded: Vec<Message>,
    /// When the last round began.
    began: Mono,
    /// The latest time for the next round of heartbeats, if anything waits for it.
    due: Option<Mono>,
}

impl Rounds {
    /// When the next round of heartbeats is due, even if no input arrives.
    pub(super) fn wake_at(&self) -> Option<Mono> {
        self.due
    }
}

impl Node {
    /// Takes a read index request that a follower has forwarded to this leader; returns any other message.
    pub(super) fn take_read_index_request(&mut self, message: Message) -> Option<Message> {
        let is_batching = message.r#type == MessageType::MsgReadIndex as i32 && self.leads();
        if !is_batching || self.rounds.forwarded.len() >= MAX_FORWARDED_READS {
            return Some(message);
        }
        self.rounds.forwarded.push(message);
        None
    }

    /// Asks raft to confirm the leader for all waiting reads, and at a leader for those of its followers. A leader
    /// delays its next round while the last one is in flight.
    pub(super) fn request_read_index(&mut self) {
        if self.raft.has_ready() {
            // Raft's pending `Ready` may hold the answer to the last round, after which this member's own readers can
            // share the next one.
            return;
        }
        let now = self.cx.now;
        let due = Mono(self.rounds.began.0 + MAX_BATCH_DELAY_NANOS);
        self.rounds.due = None;
        if self.raft.has_unconfirmed_reads() && now < due {
            let waits = !self.rounds.forwarded.is_empty() || self.reads.is_waiting();
            self.rounds.due = waits.then_some(due);
            return;
        }
        for request in std::mem::take(&mut self.rounds.forwarded) {
            self.rounds.began = now;
            // The request was valid for a leader. If this member no longer leads, raft forwards it again or drops it.
            let _dropped = self.raft.step(request);
        }
        if self.leadership.leader().is_some()
            && let Some(context) = self.reads.ask(now)
        {
            self.rounds.began = now;
            self.raft.read_index(context);
        }
    }

    pub(super) fn answer_reads(&mut self) {
        // An etcd member that is the only voter answers before it has committed in its term, with an index from before
        // its restart. Only learners ask such a member.
        if self.machine.applied_term() < self.raft_status().term && self.is_learner() {
            return;
        }
        for waiting in self.reads.ready(self.machine.applied()) {
            match waiting.what {
                Confirm::Read(completion) => self.cx.reply(completion, Reply::ReadReady(Ok(()))),
                Confirm::Renew(completion, id) => self.renew_confirmed(id, completion),
                Confirm::TimeToLive(completion, id, keys) => {
                    self.answer_time_to_live(id, keys, completion);
                }
                // A quorum has just confirmed that this member leads.
                Confirm::LeadershipCheck => self.leadership.confirmed(),
                Confirm::Lag => self.cx.shared.set_lags(false),
                Confirm::Start => self.publication.caught_up(),
            }
        }
    }
}
