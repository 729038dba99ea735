//! Sends a read of the past at the speed of its client, without keeping the store's files while it waits.
//!
//! A call is not polled while its client does not read, so it cannot release anything. A task of its own therefore runs the
//! read, one message ahead of the call. It pauses the read whenever its view is older than `Config::stall_timeout`, even if
//! the client makes progress. A view is kept until then because finding the position in a new one repeats some work.

use std::ops::ControlFlow;
use std::sync::Arc;

use dolmen_grpc::Hold;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::codec::answer::{Answer, Answers};
use crate::request::call::Call;
use crate::state::server::Local;
use crate::status::{self, Status};

/// A read that makes the messages of a stream.
pub(super) trait PastRead: Send + 'static {
    /// Does about a millisecond of work, and may wait for a disk.
    fn step(&mut self, local: &Local) -> Result<Step, Status>;

    /// Releases the store's files until the next step.
    fn pause(&mut self);

    /// Approximate memory use in bytes.
    fn held_bytes(&self) -> usize;
}

/// The result of [`PastRead::step`].
pub(super) struct Step {
    pub answer: Option<Answer>,
    pub is_last: bool,
}

/// Sends all messages of a read.
pub(super) async fn send(call: &Call, read: impl PastRead, answers: &Answers) -> Result<(), Status> {
    let (local, (sender, mut messages)) = (call.local.clone(), mpsc::channel(1));
    let reading = tokio::spawn(async move {
        tokio::select! {
            result = produce(&local, read, &sender) => result,
            // The call has ended.
            () = sender.closed() => Ok(()),
        }
    });
    while let Some((answer, hold)) = messages.recv().await {
        // From here on, the connection counts the message.
        drop(hold);
        answers.send(answer).await?;
    }
    reading.await.unwrap_or(Err(status::STOPPED))
}

/// Runs a read to its end, and makes each message when there is room for it.
async fn produce(local: &Arc<Local>, read: impl PastRead, sender: &mpsc::Sender<(Answer, Hold)>) -> Result<(), Status> {
    let (budget, view_lifetime) = (&local.server.budget, local.config().stall_timeout);
    let (mut work, mut pause_at) = ((read, budget.hold()), Instant::now() + view_lifetime);
    loop {
        let room = match timeout_at(pause_at, sender.reserve()).await {
            Ok(room) if Instant::now() < pause_at => room,
            late => {
                drop(late);
                work.0.pause();
                let room = sender.reserve().await;
                pause_at = Instant::now() + view_lifetime;
                room
            }
        };
        let Ok(room) = room else { return Ok(()) };
        let (rest, Step { answer, is_last }) = next_message(local, work).await?;
        work = rest;
        if let Some(answer) = answer {
            let mut hold = budget.hold();
            hold.set(answer.len())?;
            room.send((answer, hold));
        }
        if is_last {
            return Ok(());
        }
    }
}

/// Runs a read on a disk thread until it has a message or ends. The hold counts its memory.
async fn next_message<R: PastRead>(local: &Arc<Local>, work: (R, Hold)) -> Result<((R, Hold), Step), Status> {
    let (shared, mut work) = (local.clone(), Some(work));
    let step = move || {
        let (mut read, mut hold) = work.take().expect("a job ends once");
        match read.step(&shared).and_then(|step| hold.set(read.held_bytes()).map(|()| step)) {
            Ok(Step { answer: None, is_last: false }) => {
                work = Some((read, hold));
                ControlFlow::Continue(())
            }
            step => ControlFlow::Break(step.map(|step| ((read, hold), step))),
        }
    };
    local.server.helpers.on_disk(step).await?
}
