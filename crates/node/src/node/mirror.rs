//! Linearizable reads at a client shadow. It leads only itself, so the task that follows etcd confirms them, in rounds.

use super::context::Context;
use crate::request::{Reply, ReplyAddress, RequestError};

/// The reads that wait for confirmation. The limit on callers bounds their number, and no round lasts longer than a few
/// seconds.
#[derive(Default)]
pub(super) struct MirrorReads {
    next: Vec<ReplyAddress>,
    /// The reads that are being confirmed.
    round: Vec<ReplyAddress>,
    /// The task that confirms reads with etcd, while it waits for reads to confirm.
    idle: Option<ReplyAddress>,
}

impl MirrorReads {
    pub(super) fn push(&mut self, cx: &mut Context, read: ReplyAddress) {
        self.next.push(read);
        self.begin_round(cx);
    }

    /// See [`crate::Request::ConfirmReads`].
    pub(super) fn end_round(&mut self, cx: &mut Context, is_confirmed: bool, task: ReplyAddress) {
        for read in self.round.drain(..) {
            cx.reply(read, Reply::ReadReady(if is_confirmed { Ok(()) } else { Err(RequestError::NoLeader) }));
        }
        self.idle = Some(task);
        self.begin_round(cx);
    }

    fn begin_round(&mut self, cx: &mut Context) {
        if let Some(task) = self.idle.take_if(|_| !self.next.is_empty()) {
            self.round.append(&mut self.next);
            cx.reply(task, Reply::ReadReady(Ok(())));
        }
    }

    pub(super) fn fail(&mut self, cx: &mut Context, error: &RequestError) {
        for waiting in self.next.drain(..).chain(self.round.drain(..)).chain(self.idle.take()) {
            cx.reply(waiting, Reply::ReadReady(Err(error.clone())));
        }
    }
}
