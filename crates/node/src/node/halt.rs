//! A node whose files can no longer be written halts: it sends, writes, applies and acknowledges nothing more. Its
//! store may be the only copy that is left, so it still makes snapshots until it is stopped.

use dolmen_env::Mono;

use super::{Input, Node, StopReason};
use crate::request::{Reply, Request, RequestError, Submission};

impl Node {
    pub(super) fn halt(&mut self) {
        self.is_halted = true;
        self.cx.effects.messages.clear();
        let (shared, status) = (&self.cx.shared, self.raft_status());
        shared.renewals.open(Mono(0));
        shared.set_leads_alone(false);
        shared.set_expects_leader(false);
        shared.set_status(None, status.term, status.commit, self.machine.applied(), self.is_learner(), 0);
        self.fail_all_requests(&RequestError::Stopped);
        // A stop that has begun would wait for the store forever.
        if self.shutdown.is_stopping() {
            self.shutdown.now(StopReason::Asked);
        }
    }

    pub(super) fn step_halted(&mut self, input: Input) {
        match input {
            Input::Submit(submission @ Submission { request: Request::Snapshot | Request::WatchClose { .. }, .. }) => {
                self.submit(submission);
            }
            Input::Submit(Submission { request, completion, .. }) => {
                self.refuse(request, completion, RequestError::Stopped)
            }
            Input::Overflow(completion) => self.cx.reply(completion, Reply::Applied(Err(RequestError::Stopped))),
            Input::Stop { .. } => self.shutdown.now(StopReason::Asked),
            _ => {}
        }
    }
}
