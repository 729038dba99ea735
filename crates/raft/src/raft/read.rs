//! Linearizable reads: at which index a read that arrives now may be answered. See [`read_only`](crate::read_only).

use dolmen_proto::raftpb::{Message, MessageType};
use dolmen_types::Index;

use super::{Raft, ReadState, message};
use crate::NONE;
use crate::config::ReadOnlyOption;
use crate::error::Error;
use crate::logger::log;
use crate::quorum::VoteResult;
use crate::storage::Storage;

/// Reads that may wait at a leader; further ones are dropped, and their callers ask again.
const MAX_WAITING_READS: usize = 1 << 16;

impl<S: Storage> Raft<S> {
    /// Handles a read request as the leader.
    pub(super) fn handle_read_index(&mut self, request: Message) -> Result<(), Error> {
        if request.entries.len() != 1 {
            return Err(self.invalid(&request, "a read must have exactly one context"));
        }
        if self.postponed_reads.len() + self.read_only.waiting() >= MAX_WAITING_READS {
            log!(self.logger, Warning, "{:x} has too many waiting reads; dropping index reading msg", self.id);
        } else if !self.committed_in_own_term() {
            // The leader may not know yet what earlier leaders committed (thesis 6.4). Neither does a single voter
            // after a restart: its commit index is written with the next entries, after the answers that depend on it.
            self.postponed_reads.push(request);
        } else {
            self.confirm_read(request);
        }
        Ok(())
    }

    pub(crate) fn has_unconfirmed_reads(&self) -> bool {
        self.read_only.waiting() > 0
    }

    fn committed_in_own_term(&self) -> bool {
        self.log.term_or_zero(self.log.committed) == self.term
    }

    pub(super) fn release_postponed_reads(&mut self) {
        if self.postponed_reads.is_empty() || !self.committed_in_own_term() {
            return;
        }
        for request in std::mem::take(&mut self.postponed_reads) {
            self.confirm_read(request);
        }
    }

    fn confirm_read(&mut self, request: Message) {
        match self.read_only.option() {
            _ if self.is_quorum_with(request.from) => self.answer_read(request, self.log.committed),
            ReadOnlyOption::Safe => {
                self.read_only.add(self.id, self.log.committed, request);
                self.broadcast_heartbeat();
            }
            ReadOnlyOption::LeaseBased => self.answer_read(request, self.log.committed),
        }
    }

    /// Whether this leader and the member that asks are a quorum, so that a read of that member needs no further
    /// confirmation. [`NONE`] and the own id stand for this member: a single voter.
    ///
    /// A read must not be answered if a later leader had committed anything before the read arrived. To elect such a
    /// leader, a member of this quorum must have moved to a later term by then. This leader has still not done so.
    /// Neither had the other member when it sent its request, which was after the read had arrived: a member only asks
    /// the leader of its own term, and this leader has led that term, or leads a later one. So the request proves the
    /// same as the response to a heartbeat sent for it. It proves nothing for reads of other members, which may have
    /// arrived since. A learner is not part of any quorum, so its request proves nothing.
    fn is_quorum_with(&self, from: u64) -> bool {
        let holds = |id| (id == self.id || id == from).then_some(true);
        self.tracker.config.voters.vote_result(holds) == VoteResult::Won
    }

    pub(super) fn answer_confirmed_reads(&mut self) {
        for read in self.read_only.take_confirmed(&self.tracker.config.voters) {
            self.answer_read(read.request, read.index);
        }
    }

    /// Answers the caller on this member, or the follower that forwarded the read.
    fn answer_read(&mut self, request: Message, index: Index) {
        if request.from == NONE || request.from == self.id {
            self.take_read_state(request, index);
        } else {
            let entries = request.entries;
            self.send(Message { index: index.get(), entries, ..message(MessageType::MsgReadIndexResp, request.from) });
        }
    }

    fn take_read_state(&mut self, message: Message, index: Index) {
        if let Some(entry) = message.entries.into_iter().next() {
            self.read_states.push(ReadState { index, request_ctx: entry.data });
        }
    }

    /// Handles the leader's response to a forwarded read.
    pub(super) fn handle_read_index_response(&mut self, response: Message) {
        if response.entries.len() != 1 {
            log!(
                self.logger,
                Error,
                "{:x} invalid format of MsgReadIndexResp from {:x}, entries count: {}",
                self.id,
                response.from,
                response.entries.len()
            );
            return;
        }
        let index = Index::new(response.index);
        self.take_read_state(response, index);
    }
}
