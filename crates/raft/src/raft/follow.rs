//! A follower's side: appends, heartbeats, snapshots.

use bytes::Bytes;
use dolmen_proto::raftpb::{ConfState, Message, MessageType, Snapshot};
use dolmen_types::{Index, LogPosition};

use super::{Raft, Role, message};
use crate::NONE;
use crate::error::Error;
use crate::logger::log;
use crate::storage::Storage;

/// While storage is busy, a follower reports what it has received after this many appends: the leader's window can fill
/// between two heartbeats.
const APPENDS_PER_REPORT: usize = 128;

impl<S: Storage> Raft<S> {
    pub(super) fn handle_append(&mut self, mut append: Message) {
        let mut previous = append.position();
        let leader = append.from;
        let known = self.log.committed.saturating_sub(previous.index) as usize;
        if self.apply_ahead && (1..=append.entries.len()).contains(&known) {
            // Skip the entries that are already committed, and accept the rest. If the whole append were ignored as
            // stale, the leader would resend the rest only after an acknowledgement, which waits for storage.
            previous = append.entries[known - 1].position();
            append.entries.drain(..known);
        }
        if previous.index < self.log.committed {
            // Stale: everything up to the commit index is known to match.
            let index = self.log.committed.get();
            self.send(Message { index, ..message(MessageType::MsgAppResp, leader) });
            return;
        }
        if let Some(index) = self.log.maybe_append(previous, append.entries, Index::new(append.commit)) {
            self.send(Message { index: index.get(), ..message(MessageType::MsgAppResp, leader) });
            self.unstored_appends += 1;
            if self.unstored_appends.is_multiple_of(APPENDS_PER_REPORT) && self.received().is_some() {
                self.send_heartbeat_response(leader, Bytes::new());
            }
            return;
        }
        log!(
            self.logger,
            Debug,
            "{:x} [logterm: {}, index: {}] rejected MsgApp [logterm: {}, index: {}] from {leader:x}",
            self.id,
            self.log.term_or_zero(previous.index),
            previous.index,
            previous.term,
            previous.index
        );
        // The hint saves the leader from probing entry by entry: it is our last entry that its log could contain,
        // judging by the terms. See `handle_append_rejection` for the other half.
        let upper = previous.index.min(self.log.last_index());
        let hint = self.log.find_conflict_by_term(upper, previous.term);
        self.send(Message {
            index: previous.index.get(),
            reject: true,
            reject_hint: hint.index.get(),
            log_term: hint.term.get(),
            ..message(MessageType::MsgAppResp, leader)
        });
    }

    pub(super) fn handle_heartbeat(&mut self, heartbeat: Message) -> Result<(), Error> {
        let (commit, last_index) = (Index::new(heartbeat.commit), self.log.last_index());
        if commit > self.log.committed && commit > last_index {
            // A leader sends at most what this member acknowledged.
            return Err(Error::CommitOutOfRange { commit, last_index });
        }
        self.log.commit_to(commit);
        self.send_heartbeat_response(heartbeat.from, heartbeat.context);
        Ok(())
    }

    fn send_heartbeat_response(&mut self, leader: u64, context: Bytes) {
        let received = self.received().unwrap_or_default().get();
        self.send(Message { context, received, ..message(MessageType::MsgHeartbeatResp, leader) });
    }

    /// The commit index, if storage is behind it; see [`crate::Progress::received`]. Committed entries match those of any
    /// later leader.
    fn received(&self) -> Option<Index> {
        (self.apply_ahead && self.stable_index()? < self.log.committed).then_some(self.log.committed)
    }

    pub(super) fn handle_snapshot(&mut self, request: Message) -> Result<(), Error> {
        let snapshot = request.snapshot.unwrap_or_default();
        let LogPosition { index, term } = snapshot.position();
        let restored = self.restore(snapshot)?;
        log!(
            self.logger,
            Info,
            "{:x} [commit: {}] {} snapshot [index: {index}, term: {term}]",
            self.id,
            self.log.committed,
            if restored { "restored" } else { "ignored" }
        );
        let index = if restored { self.log.last_index() } else { self.log.committed };
        self.send(Message { index: index.get(), ..message(MessageType::MsgAppResp, request.from) });
        Ok(())
    }

    /// Replaces log and membership with a snapshot's. False when the snapshot is not newer.
    fn restore(&mut self, snapshot: Snapshot) -> Result<bool, Error> {
        let id = snapshot.position();
        if id.index <= self.log.committed {
            return Ok(false);
        }
        if self.role != Role::Follower {
            // Cannot happen: a member that receives a snapshot follows its sender. If it did, this limits the damage.
            log!(self.logger, Warning, "{:x} attempted to restore snapshot as leader; should never happen", self.id);
            self.become_follower(self.term.next(), NONE);
            return Ok(false);
        }
        let default = ConfState::default();
        let conf_state = snapshot.metadata.as_ref().and_then(|metadata| metadata.conf_state.as_ref());
        let conf_state = conf_state.unwrap_or(&default);
        // `learners_next` are voters of the outgoing half.
        if ![&conf_state.voters, &conf_state.learners, &conf_state.voters_outgoing]
            .iter()
            .any(|ids| ids.contains(&self.id))
        {
            log!(
                self.logger,
                Warning,
                "{:x} attempted to restore snapshot but it is not in the ConfState {conf_state:?}; should never happen",
                self.id
            );
            return Ok(false);
        }
        if self.log.matches(id) {
            let last = self.log.last_id();
            log!(
                self.logger,
                Info,
                "{:x} [commit: {}, lastindex: {}, lastterm: {}] fast-forwarded commit to snapshot \
                 [index: {}, term: {}]",
                self.id,
                self.log.committed,
                last.index,
                last.term,
                id.index,
                id.term
            );
            self.log.commit_to(id.index);
            return Ok(false);
        }

        let reached = self.described_by(conf_state, id.index)?;
        self.log.restore(snapshot);
        self.tracker.reset_votes();
        self.switch_to(reached.config, reached.progress);

        let last = self.log.last_id();
        log!(
            self.logger,
            Info,
            "{:x} [commit: {}, lastindex: {}, lastterm: {}] restored snapshot [index: {}, term: {}]",
            self.id,
            self.log.committed,
            last.index,
            last.term,
            id.index,
            id.term
        );
        Ok(true)
    }
}
