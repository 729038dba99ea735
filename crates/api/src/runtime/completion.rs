//! Returns the node's replies to their callers: one batch and one wake-up per runtime, however many callers there are.
//!
//! Each runtime owns a [`Mailbox`]. A caller takes a slot in it, sends a request with the slot's number to the node,
//! and awaits. The node thread answers many requests in one loop and puts the whole batch into the mailbox
//! ([`ReplySink`]). That wakes one task of the runtime, the [`Pump`], which distributes the replies to the slots and
//! wakes their tasks on their own thread, where waking is just a push to a local queue. Waking each task from the node
//! thread would cost a system call each (measured: 2.5 system calls a put instead of 0.65).
//!
//! A slot's number contains a generation: a caller that gives up (deadline, cancelled call) frees its slot at once, and
//! a late reply is dropped.
//!
//! Proposals go to the node in the same way: the pump submits all proposals that the runtime's connections have read
//! since its last run ([`Mailbox::post`]).
//!
//! Linearizable reads share rounds: all callers that ask between two runs of the pump wait for the same `ReadIndex`. It
//! is sent after all of them have arrived, so it confirms leadership for each. A leader that is the only member needs no
//! round.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use dolmen_node::{Handle, Reply, ReplyAddress, Request, RequestError, Sink};
use parking_lot::Mutex;
use slab::Slab;

/// One runtime's slots and incoming replies.
pub struct Mailbox {
    runtime: u16,
    slots: Mutex<Slots>,
    inbox: Mutex<Inbox>,
}

#[derive(Default)]
struct Inbox {
    batches: Vec<Vec<(u64, Reply)>>,
    /// The waker of the [`Pump`] task, which distributes the replies, while it sleeps.
    pump: Option<Waker>,
}

#[derive(Default)]
struct Slots {
    slots: Slab<Slot>,
    /// Incremented for each slot taken; the high half of a slot's number.
    generation: u32,
    /// The slots of linearizable reads that will share the next `ReadIndex` request.
    next_round: Vec<u64>,
    /// Requests that the [`Pump`] task submits to the node when it is next polled. Their number is bounded by what each
    /// connection reads in one time slice.
    posted: Vec<(Request, ReplyAddress)>,
}

struct Slot {
    generation: u32,
    state: State,
}

enum State {
    Waiting(Option<Waker>),
    Answered(Reply),
    /// A pending `ReadIndex` request, with the slots of the reads that wait for it.
    Round(Vec<u64>),
    /// Can be notified any number of times ([`Notifier`]).
    Notifier {
        notified: bool,
        waker: Option<Waker>,
    },
}

impl Slots {
    fn insert(&mut self, state: State) -> u64 {
        self.generation = self.generation.wrapping_add(1);
        let index = self.slots.insert(Slot { generation: self.generation, state });
        u64::from(self.generation) << 32 | index as u64
    }

    fn get(&mut self, id: u64) -> Option<&mut Slot> {
        let slot = self.slots.get_mut((id & 0xffff_ffff) as usize)?;
        (slot.generation == (id >> 32) as u32).then_some(slot)
    }

    fn remove(&mut self, id: u64) -> Option<State> {
        self.get(id)?;
        Some(self.slots.remove((id & 0xffff_ffff) as usize).state)
    }

    /// Stores a reply; pushes wakers to `wake`, to be called after the lock is released.
    fn answer(&mut self, id: u64, reply: Reply, wake: &mut Vec<Waker>) {
        let Some(slot) = self.get(id) else { return };
        match &mut slot.state {
            State::Waiting(waker) => {
                wake.extend(waker.take());
                slot.state = State::Answered(reply);
            }
            State::Notifier { notified, waker } => {
                *notified = true;
                wake.extend(waker.take());
            }
            State::Round(_) => {
                let Some(State::Round(waiting)) = self.remove(id) else { return };
                let result = match reply {
                    Reply::ReadReady(result) => result,
                    _ => return,
                };
                for id in waiting {
                    self.answer(id, Reply::ReadReady(result.clone()), wake);
                }
            }
            // The node answers each request only once.
            State::Answered(_) => {}
        }
    }
}

impl Mailbox {
    /// Creates the mailbox of the runtime with the given number.
    pub fn new(runtime: u16) -> Arc<Self> {
        Arc::new(Self { runtime, slots: Mutex::default(), inbox: Mutex::default() })
    }

    /// The number of the runtime.
    pub fn runtime(&self) -> u16 {
        self.runtime
    }

    /// The node's end of the mailbox.
    pub fn reply_sink(self: &Arc<Self>) -> Box<dyn Sink> {
        Box::new(ReplySink(self.clone()))
    }

    /// Sends a request and returns a future for the reply. Dropping the future abandons the reply, not the request.
    pub fn call(self: &Arc<Self>, node: &Handle, request: Request) -> Answer {
        let slot = self.slots.lock().insert(State::Waiting(None));
        node.submit(request, ReplyAddress { runtime: self.runtime, slot });
        Answer { mailbox: self.clone(), slot, proposal: None }
    }

    /// Like [`Mailbox::call`], but the request is submitted in a batch with others, after the runtime's ready tasks
    /// have run.
    pub fn post(self: &Arc<Self>, request: Request) -> Answer {
        self.for_pump(|slots, slot| slots.posted.push((request, ReplyAddress { runtime: self.runtime, slot })))
    }

    /// Takes a slot, calls `register` to record what the slot waits for, and wakes the [`Pump`] task.
    fn for_pump(self: &Arc<Self>, register: impl FnOnce(&mut Slots, u64)) -> Answer {
        let mut slots = self.slots.lock();
        let is_first = slots.posted.is_empty() && slots.next_round.is_empty();
        let slot = slots.insert(State::Waiting(None));
        register(&mut slots, slot);
        drop(slots);
        if is_first {
            self.wake_pump();
        }
        Answer { mailbox: self.clone(), slot, proposal: None }
    }

    /// Waits until leadership is confirmed and everything committed before this call is applied here.
    ///
    /// # Errors
    /// No leader in time, an election, or a stopping server.
    pub async fn read_index(self: &Arc<Self>, node: &Handle) -> Result<(), RequestError> {
        if node.leads_alone() {
            return Ok(());
        }
        match self.for_pump(|slots, slot| slots.next_round.push(slot)).await {
            Reply::ReadReady(result) => result,
            _ => Err(RequestError::Stopped),
        }
    }

    /// Takes a slot that can be notified repeatedly, until the returned value is dropped.
    pub fn notifier(self: &Arc<Self>) -> Notifier {
        let slot = self.slots.lock().insert(State::Notifier { notified: false, waker: None });
        Notifier { mailbox: self.clone(), slot }
    }

    /// A future that distributes replies and submits requests until the runtime ends.
    pub fn pump(self: &Arc<Self>, node: Handle) -> Pump {
        Pump { mailbox: self.clone(), node, wake: Vec::new(), posted: Vec::new() }
    }

    fn wake_pump(&self) {
        let pump = self.inbox.lock().pump.take();
        if let Some(pump) = pump {
            pump.wake();
        }
    }
}

struct ReplySink(Arc<Mailbox>);

impl Sink for ReplySink {
    fn complete(&mut self, batch: Vec<(u64, Reply)>) {
        let pump = {
            let mut inbox = self.0.inbox.lock();
            inbox.batches.push(batch);
            inbox.pump.take()
        };
        if let Some(pump) = pump {
            pump.wake();
        }
    }
}

/// The future returned by [`Mailbox::pump`].
pub struct Pump {
    mailbox: Arc<Mailbox>,
    node: Handle,
    /// Scratch buffers, kept between polls to reuse their memory.
    wake: Vec<Waker>,
    posted: Vec<(Request, ReplyAddress)>,
}

impl Future for Pump {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { mailbox, node, wake, posted } = &mut *self;
        let batches = {
            let mut inbox = mailbox.inbox.lock();
            // Must precede the check for requests: a caller that registers after the check then finds a waker.
            inbox.pump = Some(cx.waker().clone());
            std::mem::take(&mut inbox.batches)
        };
        let mut slots = mailbox.slots.lock();
        for (slot, reply) in batches.into_iter().flatten() {
            slots.answer(slot, reply, wake);
        }
        std::mem::swap(posted, &mut slots.posted);
        if !slots.next_round.is_empty() {
            let round = State::Round(std::mem::take(&mut slots.next_round));
            posted.push((Request::ReadIndex, ReplyAddress { runtime: mailbox.runtime, slot: slots.insert(round) }));
        }
        drop(slots);
        wake.drain(..).for_each(Waker::wake);
        if !posted.is_empty() {
            node.submit_all(posted.drain(..));
        }
        Poll::Pending
    }
}

/// A future for the reply to one request.
pub struct Answer {
    mailbox: Arc<Mailbox>,
    slot: u64,
    proposal: Option<u64>,
}

impl Answer {
    /// Cancels the proposal `id` if this future is dropped before its reply.
    pub fn cancelling(mut self, id: u64) -> Self {
        self.proposal = Some(id);
        self
    }
}

impl Future for Answer {
    type Output = Reply;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Reply> {
        let mut slots = self.mailbox.slots.lock();
        let slot = slots.get(self.slot).expect("an awaited slot is freed by its own future only");
        match &mut slot.state {
            State::Waiting(waker) => {
                if !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                    *waker = Some(cx.waker().clone());
                }
                Poll::Pending
            }
            State::Answered(_) => match slots.remove(self.slot) {
                Some(State::Answered(reply)) => Poll::Ready(reply),
                _ => unreachable!("the state was checked under the same lock"),
            },
            State::Round(_) | State::Notifier { .. } => {
                unreachable!("the slot of a request is either waiting or answered")
            }
        }
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        // After a reply the slot is already free, and its number is never reused.
        let state = self.mailbox.slots.lock().remove(self.slot);
        if let (Some(State::Waiting(_)), Some(id)) = (state, self.proposal) {
            drop(self.mailbox.post(Request::Cancel { id }));
        }
    }
}

/// A slot for repeated wake-ups. See [`Mailbox::notifier`].
pub struct Notifier {
    mailbox: Arc<Mailbox>,
    slot: u64,
}

impl Notifier {
    /// The address to which notifications for this slot must be sent.
    pub fn completion(&self) -> ReplyAddress {
        ReplyAddress { runtime: self.mailbox.runtime, slot: self.slot }
    }

    /// Ready if a notification has arrived since this was last ready.
    pub fn poll_notified(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut slots = self.mailbox.slots.lock();
        let slot = slots.get(self.slot).expect("a notifier's slot lives as long as the notifier");
        let State::Notifier { notified, waker } = &mut slot.state else {
            unreachable!("a notifier's slot is a notifier");
        };
        if std::mem::take(notified) {
            return Poll::Ready(());
        }
        if !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            *waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        let state = self.mailbox.slots.lock().remove(self.slot);
        drop(state);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    struct Counter(AtomicUsize);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn waiting(mailbox: &Arc<Mailbox>) -> Answer {
        Answer { mailbox: mailbox.clone(), slot: mailbox.slots.lock().insert(State::Waiting(None)), proposal: None }
    }

    fn deliver(mailbox: &Arc<Mailbox>) -> usize {
        let batches = std::mem::take(&mut mailbox.inbox.lock().batches);
        let mut wake = Vec::new();
        for (slot, reply) in batches.into_iter().flatten() {
            mailbox.slots.lock().answer(slot, reply, &mut wake);
        }
        let woken = wake.len();
        wake.into_iter().for_each(Waker::wake);
        woken
    }

    fn poll<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
        Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_batch_wakes_the_pump_once() {
        let mailbox = Mailbox::new(0);
        let counter = Arc::new(Counter(AtomicUsize::new(0)));
        mailbox.inbox.lock().pump = Some(Waker::from(counter.clone()));
        let mut sink = mailbox.reply_sink();
        sink.complete(vec![(1, Reply::WatchReady), (2, Reply::WatchReady)]);
        sink.complete(vec![(3, Reply::WatchReady)]);
        assert_eq!(counter.0.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn a_late_reply_is_dropped_even_if_its_slot_is_reused() {
        let mailbox = Mailbox::new(0);
        let gone = waiting(&mailbox);
        let old = gone.slot;
        drop(gone);
        let mut other = waiting(&mailbox);
        assert_eq!(old & 0xffff_ffff, other.slot & 0xffff_ffff);
        mailbox.reply_sink().complete(vec![(old, Reply::Done(Ok(())))]);
        deliver(&mailbox);
        assert!(poll(&mut other).is_pending());
        mailbox.reply_sink().complete(vec![(other.slot, Reply::Done(Ok(())))]);
        deliver(&mailbox);
        assert!(matches!(poll(&mut other), Poll::Ready(Reply::Done(Ok(())))));
        drop(other);
        assert!(mailbox.slots.lock().slots.is_empty());
    }

    #[test]
    fn one_read_round_answers_all_its_callers_and_skips_cancelled_ones() {
        let mailbox = Mailbox::new(0);
        let mut first = waiting(&mailbox);
        let left = waiting(&mailbox);
        let mut last = waiting(&mailbox);
        let shared = vec![first.slot, left.slot, last.slot];
        drop(left);
        let round = mailbox.slots.lock().insert(State::Round(shared));
        assert!(poll(&mut first).is_pending() && poll(&mut last).is_pending());
        mailbox.reply_sink().complete(vec![(round, Reply::ReadReady(Err(RequestError::LeaderChanged)))]);
        assert_eq!(deliver(&mailbox), 2);
        for answer in [&mut first, &mut last] {
            assert!(matches!(poll(answer), Poll::Ready(Reply::ReadReady(Err(RequestError::LeaderChanged)))));
        }
    }

    #[test]
    fn notifications_repeat_and_simultaneous_ones_are_merged() {
        let mailbox = Mailbox::new(3);
        let notifier = mailbox.notifier();
        let mut cx = Context::from_waker(Waker::noop());
        assert!(notifier.poll_notified(&mut cx).is_pending());
        for _ in 0..2 {
            let slot = notifier.completion().slot;
            mailbox.reply_sink().complete(vec![(slot, Reply::WatchReady), (slot, Reply::WatchReady)]);
            deliver(&mailbox);
            assert!(notifier.poll_notified(&mut cx).is_ready());
            assert!(notifier.poll_notified(&mut cx).is_pending());
        }
    }
}
