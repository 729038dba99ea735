//! Which inputs an idle node need not be woken for.

use dolmen_proto::raftpb::MessageType;
use dolmen_raft::{ProgressState, Role, Storage};

use super::{Input, Node};
use crate::request::Request;

/// Inputs that cause no work for an idle node. They may wait for the next input that does, or for the next tick. For
/// each write of a single caller, this spares every member a wake-up.
#[derive(Clone, Copy, Debug, Default)]
pub struct DeferrableInputs {
    /// Nothing waits for the log: a follower's answers are sent by the WAL's thread ([`super::WalJob::answers`]), a
    /// leader has not heard from its followers yet, and all committed entries are durable here.
    log: bool,
    /// Nothing waits for followers: all entries are committed and sent to all of them, and no read is unconfirmed.
    answers: bool,
    /// New proposals are being collected into a batch, and a wake-up of the node is already scheduled for it.
    proposals: bool,
    /// New readers have to wait for the next read index request, and a wake-up of the node is scheduled for it.
    reads: bool,
}

impl DeferrableInputs {
    #[cfg(test)]
    pub(crate) fn for_log() -> Self {
        Self { log: true, ..Self::default() }
    }

    /// Whether this input can wait.
    pub fn covers(self, input: &Input) -> bool {
        match input {
            Input::WalDone(_) => self.log,
            Input::Submit(submission) => match submission.request {
                Request::Propose { .. } => self.proposals,
                Request::ReadIndex => self.reads,
                _ => false,
            },
            Input::Peer(message) if message.r#type == MessageType::MsgProp as i32 => self.proposals,
            Input::Peer(message) if !message.reject => {
                let kind = message.r#type;
                self.answers && (kind == MessageType::MsgAppResp as i32 || kind == MessageType::MsgHeartbeatResp as i32)
            }
            _ => false,
        }
    }
}

impl Node {
    pub(super) fn deferrable(&self) -> DeferrableInputs {
        let status = self.raft_status();
        let is_steady = !self.shutdown.is_stopping()
            && self.shutdown.damage().is_none()
            && status.transferee == dolmen_raft::NONE
            && self.publication.is_done();
        let last = self.raft.raft().last_index();
        let waits_for_others = match status.role {
            Role::Follower => status.leader_id != dolmen_raft::NONE,
            Role::Leader => {
                !self.is_only_voter() && self.raft.progress().all(|(_, progress)| progress.matched <= status.commit)
            }
            _ => false,
        };
        DeferrableInputs {
            log: is_steady
                && waits_for_others
                && status.commit <= self.raft.storage().last_index()
                && !self.log.holds_jobs(),
            proposals: is_steady && self.proposals.wake_at().is_some(),
            reads: is_steady && self.reads.held_until(self.cx.now).is_some(),
            answers: is_steady
                && status.role == Role::Leader
                && status.commit == last
                && !self.raft.has_unconfirmed_reads()
                && self
                    .raft
                    .progress()
                    .all(|(_, progress)| progress.state == ProgressState::Replicate && progress.next > last),
        }
    }
}
