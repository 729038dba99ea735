//! Terms, votes, and dispatch by role.

use std::cmp::Ordering;

use dolmen_proto::raftpb::{Entry, Message, MessageType};
use dolmen_types::{Index, Term};

use super::elect::{CAMPAIGN_TRANSFER, Campaign, response_to_vote};
use super::{Raft, Role, message, message_type};
use crate::NONE;
use crate::config::ReadOnlyOption;
use crate::entry::{encoded_sizes, payload_sizes};
use crate::error::Error;
use crate::logger::log;
use crate::storage::Storage;

use MessageType::*;

impl<S: Storage> Raft<S> {
    /// Handles one message that was already checked; see [`RawNode::step`](crate::RawNode::step). Term 0 marks messages
    /// that belong to no term: local commands, and what followers forward to the leader.
    pub(crate) fn step(&mut self, message: Message) -> Result<(), Error> {
        let kind = message_type(&message);
        if message.term != 0 {
            let proceeds = match Term::new(message.term).cmp(&self.term) {
                Ordering::Greater => self.handle_later_term(kind, &message),
                Ordering::Less => {
                    self.handle_earlier_term(kind, &message)?;
                    false
                }
                Ordering::Equal => true,
            };
            if !proceeds {
                return Ok(());
            }
        }
        match kind {
            MsgHup => self.hup_by_config(),
            MsgStorageAppendResp => return self.handle_storage_appended(&message),
            MsgStorageApplyResp => return self.handle_storage_applied(&message),
            MsgVote | MsgPreVote => self.handle_vote_request(kind, &message),
            _ => match self.role {
                Role::Leader => return self.step_leader(kind, message),
                Role::Candidate | Role::PreCandidate => return self.step_candidate(kind, message),
                Role::Follower => return self.step_follower(kind, message),
            },
        }
        Ok(())
    }

    /// Handles a message from a later term. False when it must not be processed further.
    fn handle_later_term(&mut self, kind: MessageType, message: &Message) -> bool {
        if matches!(kind, MsgVote | MsgPreVote) {
            let by_leader = message.context == CAMPAIGN_TRANSFER;
            let in_lease = self.check_quorum && self.leader_id != NONE && self.election_elapsed < self.election_timeout;
            if in_lease && !by_leader {
                // This member has a live leader, so a candidate that has lost contact must not disrupt the term (thesis
                // 6.2.3).
                let last = self.log.last_id();
                log!(
                    self.logger,
                    Info,
                    "{:x} [logterm: {}, index: {}, vote: {:x}] ignored {} from {:x} [logterm: {}, index: {}] at term \
                     {}: lease is not expired (remaining ticks: {})",
                    self.id,
                    last.term,
                    last.index,
                    self.vote,
                    kind.as_str_name(),
                    message.from,
                    message.log_term,
                    message.index,
                    self.term,
                    self.election_timeout - self.election_elapsed
                );
                return false;
            }
        }
        match kind {
            // Neither a pre-vote request nor a granted one raises a term; a rejection does, because its term is the
            // rejecting member's own.
            MsgPreVote => {}
            MsgPreVoteResp if !message.reject => {}
            _ => {
                log!(
                    self.logger,
                    Info,
                    "{:x} [term: {}] received a {} message with higher term from {:x} [term: {}]",
                    self.id,
                    self.term,
                    kind.as_str_name(),
                    message.from,
                    message.term
                );
                let from_leader = matches!(kind, MsgApp | MsgHeartbeat | MsgSnap);
                self.become_follower(Term::new(message.term), if from_leader { message.from } else { NONE });
            }
        }
        true
    }

    fn handle_earlier_term(&mut self, kind: MessageType, request: &Message) -> Result<(), Error> {
        match kind {
            MsgHeartbeat | MsgApp if self.check_quorum || self.pre_vote => {
                // The sender is a leader of an earlier term that does not know of this one. With these options, members
                // in touch with that leader ignore this member's vote requests, so without a response it could never
                // rejoin: tell the leader the term.
                self.send(message(MsgAppResp, request.from));
            }
            MsgPreVote => {
                // Candidates from before pre-vote was enabled may have a higher term and a shorter log; without a
                // response both sides could wait forever.
                self.log_vote("rejected", kind, request);
                self.send(Message { term: self.term.get(), reject: true, ..message(MsgPreVoteResp, request.from) });
            }
            MsgStorageAppendResp => {
                // The entries may have been replaced since, with that write still in progress; a later response will
                // cover them. A member that applies ahead would log this for each of many writes.
                if request.index != 0 && !self.apply_ahead {
                    log!(
                        self.logger,
                        Info,
                        "{:x} [term: {}] ignored entry appends from a {} message with lower term [term: {}]",
                        self.id,
                        self.term,
                        kind.as_str_name(),
                        request.term
                    );
                }
                // A snapshot is committed state, valid in any term.
                self.snapshot_stored(request)?;
            }
            _ => log!(
                self.logger,
                Info,
                "{:x} [term: {}] ignored a {} message with lower term from {:x} [term: {}]",
                self.id,
                self.term,
                kind.as_str_name(),
                request.from,
                request.term
            ),
        }
        Ok(())
    }

    fn handle_storage_appended(&mut self, response: &Message) -> Result<(), Error> {
        self.unstored_appends = 0;
        if response.index != 0 {
            // Storage responses carry the epoch of the write in `reject_hint`, which is otherwise unused in them.
            self.log.unstable.stable_to(response.position(), response.reject_hint);
        }
        self.snapshot_stored(response)
    }

    fn snapshot_stored(&mut self, response: &Message) -> Result<(), Error> {
        let Some(snapshot) = &response.snapshot else {
            return Ok(());
        };
        let index = snapshot.position().index;
        if index > self.log.committed {
            return Err(self.invalid(response, "a snapshot above the commit index was never handed out"));
        }
        self.log.unstable.stable_snapshot_to(index);
        self.applied_to(index, 0);
        Ok(())
    }

    fn handle_storage_applied(&mut self, response: &Message) -> Result<(), Error> {
        let Some(last) = response.entries.last().map(Entry::position) else {
            return Ok(());
        };
        if last.index > self.log.applying() {
            return Err(self.invalid(response, "reports entries as applied that raft never handed out"));
        }
        self.applied(last.index, encoded_sizes(&response.entries), payload_sizes(&response.entries));
        Ok(())
    }

    /// Records that the state machine has applied entries up to `index`.
    pub(crate) fn applied(&mut self, index: Index, encoded_size: u64, payload_size: u64) {
        self.applied_to(index, encoded_size);
        self.uncommitted_size = self.uncommitted_size.saturating_sub(payload_size);
    }

    fn handle_vote_request(&mut self, kind: MessageType, request: &Message) {
        // A repeated request; or no vote cast and no leader in this term; or a pre-vote for a later term.
        let can_vote = self.vote == request.from
            || (self.vote == NONE && self.leader_id == NONE)
            || (kind == MsgPreVote && Term::new(request.term) > self.term);
        // Learners vote too: one that was promoted may not know it yet, and its vote may be needed to elect a leader
        // that can tell it.
        if can_vote && self.log.is_up_to_date(request.position()) {
            self.log_vote("cast", kind, request);
            // The response carries the candidate's term; the candidate would drop any other as stale.
            self.send(Message { term: request.term, ..message(response_to_vote(kind), request.from) });
            if kind == MsgVote {
                self.election_elapsed = 0;
                self.vote = request.from;
            }
        } else {
            self.log_vote("rejected", kind, request);
            // A rejection carries this member's term. A member that starts with a log but without a term has none yet;
            // not answering also rejects.
            if self.term != Term::ZERO {
                self.send(Message {
                    term: self.term.get(),
                    reject: true,
                    ..message(response_to_vote(kind), request.from)
                });
            }
        }
    }

    fn log_vote(&self, verdict: &str, kind: MessageType, request: &Message) {
        let last = self.log.last_id();
        log!(
            self.logger,
            Info,
            "{:x} [logterm: {}, index: {}, vote: {:x}] {verdict} {} {} {:x} [logterm: {}, index: {}] at term {}",
            self.id,
            last.term,
            last.index,
            self.vote,
            kind.as_str_name(),
            if verdict == "cast" { "for" } else { "from" },
            request.from,
            request.log_term,
            request.index,
            self.term
        );
    }

    fn step_leader(&mut self, kind: MessageType, message: Message) -> Result<(), Error> {
        match kind {
            MsgBeat => self.broadcast_heartbeat(),
            MsgCheckQuorum => self.check_quorum_active(),
            MsgProp => return self.handle_proposal(message),
            MsgReadIndex => return self.handle_read_index(message),
            MsgForgetLeader => {}
            _ if !self.tracker.progress.contains(message.from) => {
                log!(self.logger, Debug, "{:x} no progress available for {:x}", self.id, message.from);
            }
            MsgAppResp => return self.handle_append_response(&message),
            MsgHeartbeatResp => return self.handle_heartbeat_response(&message),
            MsgSnapStatus => self.handle_snapshot_status(&message),
            MsgUnreachable => self.handle_unreachable(message.from),
            MsgTransferLeader => self.handle_transfer_leader(message.from),
            _ => {}
        }
        Ok(())
    }

    fn step_candidate(&mut self, kind: MessageType, message: Message) -> Result<(), Error> {
        match kind {
            MsgProp => {
                log!(self.logger, Info, "{:x} no leader at term {}; dropping proposal", self.id, self.term);
                return Err(Error::ProposalDropped);
            }
            // Another member won this term.
            MsgApp | MsgHeartbeat | MsgSnap => {
                self.become_follower(Term::new(message.term), message.from);
                return self.step_follower(kind, message);
            }
            // A late pre-vote for the current term does not count for the next term.
            MsgPreVoteResp if self.durable_candidacies && !message.reject && message.term == self.term.get() => {}
            MsgPreVoteResp if self.role == Role::PreCandidate => self.handle_vote_response(kind, &message),
            MsgVoteResp => self.handle_vote(&message),
            MsgTimeoutNow => log!(
                self.logger,
                Debug,
                "{:x} [term {} state {}] ignored MsgTimeoutNow from {:x}",
                self.id,
                self.term,
                self.role,
                message.from
            ),
            _ => {}
        }
        Ok(())
    }

    fn step_follower(&mut self, kind: MessageType, message: Message) -> Result<(), Error> {
        match kind {
            MsgProp => {
                if self.leader_id == NONE {
                    log!(self.logger, Info, "{:x} no leader at term {}; dropping proposal", self.id, self.term);
                    return Err(Error::ProposalDropped);
                }
                if self.disable_proposal_forwarding {
                    log!(
                        self.logger,
                        Info,
                        "{:x} not forwarding to leader {:x} at term {}; dropping proposal",
                        self.id,
                        self.leader_id,
                        self.term
                    );
                    return Err(Error::ProposalDropped);
                }
                if message.to != NONE {
                    // The member that forwarded it chose this one as the leader of a specific term.
                    log!(
                        self.logger,
                        Debug,
                        "{:x} not forwarding a proposal that {:x} has already forwarded; dropping proposal",
                        self.id,
                        message.from
                    );
                    return Err(Error::ProposalDropped);
                }
                self.forward_to_leader(Message { sent_term: self.term.get(), ..message });
            }
            MsgApp => {
                self.record_leader_contact(message.from);
                self.handle_append(message);
            }
            MsgHeartbeat => {
                self.record_leader_contact(message.from);
                return self.handle_heartbeat(message);
            }
            MsgSnap => {
                self.record_leader_contact(message.from);
                return self.handle_snapshot(message);
            }
            MsgTransferLeader => {
                if self.leader_id == NONE {
                    log!(
                        self.logger,
                        Info,
                        "{:x} no leader at term {}; dropping leader transfer msg",
                        self.id,
                        self.term
                    );
                    return Ok(());
                }
                self.forward_to_leader(message);
            }
            MsgForgetLeader => self.handle_forget_leader(),
            MsgTimeoutNow => {
                log!(
                    self.logger,
                    Info,
                    "{:x} [term {}] received MsgTimeoutNow from {:x} and starts an election to get leadership.",
                    self.id,
                    self.term,
                    message.from
                );
                // The leader itself requests it, so a pre-vote is unnecessary.
                self.hup(Campaign::Transfer);
            }
            MsgReadIndex => {
                if self.leader_id == NONE {
                    log!(
                        self.logger,
                        Info,
                        "{:x} no leader at term {}; dropping index reading msg",
                        self.id,
                        self.term
                    );
                    return Ok(());
                }
                self.forward_to_leader(message);
            }
            MsgReadIndexResp => self.handle_read_index_response(message),
            _ => {}
        }
        Ok(())
    }

    fn record_leader_contact(&mut self, leader_id: u64) {
        self.election_elapsed = 0;
        self.leader_id = leader_id;
    }

    fn forward_to_leader(&mut self, mut message: Message) {
        message.to = self.leader_id;
        self.send(message);
    }

    fn handle_forget_leader(&mut self) {
        if self.read_only.option() == ReadOnlyOption::LeaseBased {
            // The leader relies on its followers for the length of its lease.
            log!(self.logger, Error, "ignoring MsgForgetLeader due to ReadOnlyLeaseBased");
            return;
        }
        if self.leader_id != NONE {
            log!(self.logger, Info, "{:x} forgetting leader {:x} at term {}", self.id, self.leader_id, self.term);
            self.leader_id = NONE;
        }
    }

    pub(super) fn invalid(&self, message: &Message, reason: &'static str) -> Error {
        Error::InvalidMessage { message_type: message_type(message), from: message.from, reason }
    }
}
