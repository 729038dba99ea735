//! Proposals, and membership changes from proposal to effect.

use bytes::Bytes;
use dolmen_proto::raftpb::{ConfChangeV2, ConfState, Entry, EntryType, Message, MessageType};
use dolmen_types::{Index, Term};

use super::{Raft, message};
use crate::NONE;
use crate::confchange::{Changer, ConfChangeError, check_known, equivalent};
use crate::describe;
use crate::entry::{conf_change_of, payload_sizes};
use crate::error::Error;
use crate::logger::log;
use crate::progress::Progress;
use crate::storage::Storage;
use crate::tracker::{ProgressMap, ProgressTracker, TrackerConfig};

impl<S: Storage> Raft<S> {
    /// Handles a proposal as the leader: append, then send.
    pub(super) fn handle_proposal(&mut self, mut proposal: Message) -> Result<(), Error> {
        if proposal.entries.is_empty() {
            return Err(self.invalid(&proposal, "a proposal without entries"));
        }
        let changes = self.conf_changes_in(&proposal)?;
        if proposal.sent_term != 0 && Term::new(proposal.sent_term) != self.term {
            // Its sender may have proposed it again since: it is valid only in the term it was sent in.
            log!(
                self.logger,
                Debug,
                "{:x} [term {}] received a proposal that was forwarded in term {}; dropping proposal",
                self.id,
                self.term,
                proposal.sent_term
            );
            return Err(Error::ProposalDropped);
        }
        if !self.tracker.progress.contains(self.id) {
            // This leader was removed: it finishes what it started but accepts nothing new.
            return Err(Error::ProposalDropped);
        }
        if self.transferee != NONE {
            log!(
                self.logger,
                Debug,
                "{:x} [term {}] transfer leadership to {:x} is in progress; dropping proposal",
                self.id,
                self.term,
                self.transferee
            );
            return Err(Error::ProposalDropped);
        }
        for (at, change) in changes {
            match self.refusal(&change) {
                Some(reason) if !self.disable_conf_change_validation => {
                    log!(
                        self.logger,
                        Info,
                        "{:x} ignoring conf change {} at config {}: {reason}",
                        self.id,
                        describe::conf_change(&change),
                        self.tracker.config
                    );
                    // The refused change is replaced by an empty entry, so the other entries of the proposal keep their
                    // indexes.
                    proposal.entries[at] = Entry::default();
                }
                _ => self.pending_conf_index = self.log.last_index().next() + at as u64,
            }
        }
        if !self.append_entries(proposal.entries) {
            return Err(Error::ProposalDropped);
        }
        self.broadcast_append();
        Ok(())
    }

    /// The membership changes in a proposal, by position. Usually none.
    pub(super) fn conf_changes_in(&self, proposal: &Message) -> Result<Vec<(usize, ConfChangeV2)>, Error> {
        let mut changes = Vec::new();
        for (at, entry) in proposal.entries.iter().enumerate() {
            if entry.r#type == EntryType::EntryNormal as i32 {
                continue;
            }
            let change =
                conf_change_of(entry).map_err(|_| self.invalid(proposal, "a membership change does not decode"))?;
            let change = change.ok_or_else(|| self.invalid(proposal, "an entry of unknown type"))?;
            check_known(&change).map_err(|_| self.invalid(proposal, "an unknown kind of membership change"))?;
            changes.push((at, change));
        }
        Ok(changes)
    }

    /// Why the change is invalid for the current membership. Best effort: that membership may be older than the log.
    fn refusal(&self, change: &ConfChangeV2) -> Option<String> {
        let applied = self.log.applied();
        let leaves_joint = change.changes.is_empty();
        if self.pending_conf_index > applied {
            Some(format!("possible unapplied conf change at index {} (applied to {applied})", self.pending_conf_index))
        } else if self.tracker.config.is_joint() && !leaves_joint {
            Some("must transition out of joint config first".to_owned())
        } else if !self.tracker.config.is_joint() && leaves_joint {
            Some("not in joint state; refusing empty conf change".to_owned())
        } else {
            None
        }
    }

    /// Gives entries their term and index and appends them. False when they exceed the bound on uncommitted bytes.
    pub(super) fn append_entries(&mut self, mut entries: Vec<Entry>) -> bool {
        let size = payload_sizes(&entries);
        // A proposal of any size is accepted when nothing else is uncommitted, and empty ones always.
        if self.uncommitted_size > 0
            && size > 0
            && self.uncommitted_size.saturating_add(size) > self.max_uncommitted_size
        {
            log!(
                self.logger,
                Warning,
                "{:x} appending new entries to log would exceed uncommitted entry size limit; dropping proposal",
                self.id
            );
            return false;
        }
        self.uncommitted_size = self.uncommitted_size.saturating_add(size);
        let (term, next) = (self.term.get(), self.log.last_index().next().get());
        for (entry, index) in entries.iter_mut().zip(next..) {
            entry.term = term;
            entry.index = index;
        }
        let index = self.log.append(entries).get();
        // The leader's own acknowledgement, which counts once the entries are durable here.
        self.send(Message { index, ..message(MessageType::MsgAppResp, self.id) });
        true
    }

    /// Records applied entries; a leader then leaves a joint state that has `auto_leave`.
    pub(super) fn applied_to(&mut self, index: Index, size: u64) {
        let index = index.max(self.log.applied());
        self.log.applied_to(index, size);
        if self.tracker.config.auto_leave && index >= self.pending_conf_index && self.is_leader() {
            // An empty change leaves the joint state; its empty payload passes every size bound. A transfer in progress
            // can still reject it; then the next applied entry, or the next leader, tries again.
            let entry = Entry { r#type: EntryType::EntryConfChangeV2 as i32, data: Bytes::new(), ..Entry::default() };
            let proposal = Message { entries: vec![entry], ..message(MessageType::MsgProp, NONE) };
            match self.step(proposal) {
                Ok(()) => log!(
                    self.logger,
                    Info,
                    "initiating automatic transition out of joint configuration {}",
                    self.tracker.config
                ),
                Err(error) => log!(
                    self.logger,
                    Debug,
                    "not initiating automatic transition out of joint configuration {}: {error}",
                    self.tracker.config
                ),
            }
        }
    }

    pub(crate) fn apply_conf_change(&mut self, change: &ConfChangeV2) -> Result<ConfState, Error> {
        let mut changer = Changer::new(&self.tracker, self.log.last_index());
        changer.apply(change)?;
        let (config, progress) = changer.into_parts();
        Ok(self.switch_to(config, progress))
    }

    /// Whether the log may contain a membership change that is not applied: another one would be rejected.
    pub(crate) fn is_changing_members(&self) -> bool {
        self.pending_conf_index > self.log.applied()
    }

    /// The membership that a `ConfState` describes, with fresh progress for its members. Computed before anything
    /// changes, so that an invalid one has no effect.
    pub(super) fn described_by(&self, conf_state: &ConfState, last_index: Index) -> Result<ProgressTracker, Error> {
        let mut reached = self.tracker.blank();
        let mut changer = Changer::new(&reached, last_index);
        changer.restore(conf_state)?;
        (reached.config, reached.progress) = changer.into_parts();
        if !equivalent(conf_state, &reached.conf_state()) {
            return Err(ConfChangeError::BadConfState.into());
        }
        Ok(reached)
    }

    /// Installs the membership that `conf_state` describes, and keeps the progress of members that remain.
    pub(crate) fn set_conf_state(&mut self, conf_state: &ConfState) -> Result<(), Error> {
        if equivalent(conf_state, &self.tracker.conf_state()) {
            return Ok(());
        }
        let mut reached = self.described_by(conf_state, self.log.last_index())?;
        for (id, progress) in reached.progress.iter_mut() {
            if let Some(known) = self.tracker.progress.get(id) {
                *progress = Progress { is_learner: progress.is_learner, ..known.clone() };
            }
        }
        self.switch_to(reached.config, reached.progress);
        Ok(())
    }

    /// Installs a membership and handles the consequences.
    pub(super) fn switch_to(&mut self, config: TrackerConfig, progress: ProgressMap) -> ConfState {
        self.tracker.config = config;
        self.tracker.progress = progress;
        log!(self.logger, Info, "{:x} switched to configuration {}", self.id, self.tracker.config);
        let conf_state = self.tracker.conf_state();
        let own = self.tracker.progress.get(self.id).map(|own| own.is_learner);
        self.is_learner = own == Some(true);
        if !self.is_leader() {
            return conf_state;
        }
        if own != Some(false) {
            // This leader was removed, or is a learner now. Without `step_down_on_removal` it leads until another
            // member is elected.
            if self.step_down_on_removal {
                self.become_follower(self.term, NONE);
            }
            return conf_state;
        }
        if conf_state.voters.is_empty() {
            return conf_state;
        }
        if self.maybe_commit() {
            // A smaller quorum may have entries that a larger one did not.
            self.broadcast_append();
        } else {
            // Do not make new members wait for the next heartbeat.
            self.each_other(|raft, id| {
                raft.maybe_send_append(id, false);
            });
        }
        if self.transferee != NONE && !self.tracker.config.voters.contains(self.transferee) {
            self.transferee = NONE;
        }
        conf_state
    }
}
