//! The queue into the node: many producers, and one consumer that takes everything at once.
//!
//! The consumer sleeps while nothing urgent waits, and is woken only once for everything that arrives before it next
//! reads the queue. It sleeps on the streams of the other members, whose messages it puts into the queue itself.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dolmen_env::{Mono, RealClock};
use parking_lot::Mutex;

use crate::node::{DeferrableInputs, Input};
use crate::peers::PeerReceiver;
use crate::request::{Request, Submission};

/// Limit for the data of waiting proposals and peers' entries. Small items, and results of work that the node itself has
/// handed out, are bounded elsewhere. Above the limit, callers' proposals are rejected, and peers' messages are dropped as
/// if lost on the network.
pub const MAX_BYTES: usize = 128 << 20;

#[derive(Default)]
pub struct Inbox {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Input>,
    /// What counts for [`MAX_BYTES`].
    bytes: usize,
    /// While the consumer sleeps: the inputs that need not wake it, and the receiver on which it waits.
    sleeping: Option<(DeferrableInputs, Arc<dyn PeerReceiver>)>,
}

impl State {
    /// Adds an item's size to `bytes` and returns the item. Above [`MAX_BYTES`], returns `Input::Overflow` for a
    /// caller's proposal, and `None` for a peer's message.
    fn admit(&mut self, item: Input) -> Option<Input> {
        let (bytes, caller) = match &item {
            Input::Submit(Submission { request: Request::Propose { data, .. }, completion, .. }) => {
                (data.len(), Some(*completion))
            }
            Input::Peer(message) => (message.entries.iter().map(|entry| entry.data.len()).sum(), None),
            _ => (0, None),
        };
        if self.bytes + bytes > MAX_BYTES {
            return caller.map(Input::Overflow);
        }
        self.bytes += bytes;
        Some(item)
    }
}

impl Inbox {
    /// Appends an item; never blocks.
    pub fn push(&self, item: Input) {
        self.extend([item]);
    }

    /// Appends items, within [`MAX_BYTES`].
    pub fn extend(&self, items: impl IntoIterator<Item = Input>) {
        let (mut state, mut sleeper) = (self.state.lock(), None);
        for item in items {
            let Some(item) = state.admit(item) else { continue };
            sleeper = sleeper.or_else(|| state.sleeping.take_if(|(deferrable, _)| !deferrable.covers(&item)));
            state.queue.push_back(item);
        }
        drop(state);
        if let Some((_, streams)) = sleeper {
            streams.wake();
        }
    }

    /// Moves all waiting items into `into`, which must be empty, after waiting for the first that `deferrable` does not cover,
    /// at most `until` that time. The streams are read in any case, so that a busy node still hears the other members.
    pub fn take(
        &self,
        into: &mut VecDeque<Input>,
        streams: &Arc<dyn PeerReceiver>,
        until: Mono,
        deferrable: DeferrableInputs,
    ) {
        debug_assert!(into.is_empty(), "the previous inputs have been handled");
        let (mut has_read, mut covered) = (false, 0);
        loop {
            let mut limit = Duration::from_nanos(until.since(RealClock::mono()));
            let mut state = self.state.lock();
            if !limit.is_zero() && state.queue.range(covered..).all(|item| deferrable.covers(item)) {
                covered = state.queue.len();
                state.sleeping = Some((deferrable, streams.clone()));
            } else if has_read {
                std::mem::swap(&mut state.queue, into);
                state.bytes = 0;
                return;
            } else {
                limit = Duration::ZERO;
            }
            drop(state);
            streams.wait(limit);
            self.state.lock().sleeping = None;
            streams.receive();
            has_read = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use dolmen_proto::raftpb::{Entry, Message};

    use super::*;
    use crate::{ProposeKind, ReplyAddress};

    fn no_streams() -> Arc<dyn PeerReceiver> {
        Arc::new(crate::NoStreams::default())
    }

    #[test]
    fn queued_bytes_are_limited_until_they_are_taken() {
        let proposal = |bytes| {
            let request = Request::Propose {
                id: 1,
                data: vec![0; bytes].into(),
                kind: ProposeKind::Normal,
                sender: Default::default(),
            };
            Input::Submit(Submission { request, completion: ReplyAddress { runtime: 0, slot: 0 }, since: Mono(0) })
        };
        let entries = vec![Entry { data: "ab".into(), ..Entry::default() }];
        let append = || Input::Peer(Message { entries: entries.clone(), ..Message::default() });
        let inbox = Inbox::default();
        let take = || {
            let mut taken = VecDeque::new();
            inbox.take(&mut taken, &no_streams(), Mono(0), DeferrableInputs::default());
            Vec::from(taken)
        };
        inbox.extend([proposal(MAX_BYTES - 1), proposal(2), append(), proposal(1), Input::Hashed(3)]);
        assert!(matches!(take()[..], [Input::Submit(_), Input::Overflow(_), Input::Submit(_), Input::Hashed(3)]));
        inbox.extend([proposal(2), append()]);
        assert!(matches!(take()[..], [Input::Submit(_), Input::Peer(_)]));
    }

    #[test]
    fn urgent_inputs_wake_the_consumer() {
        let inbox = Arc::new(Inbox::default());
        let other = inbox.clone();
        let long = Mono(RealClock::mono().0 + 600_000_000_000);
        let sleeper = std::thread::spawn(move || {
            let mut taken = VecDeque::new();
            other.take(&mut taken, &no_streams(), long, DeferrableInputs::for_log());
            taken.len()
        });
        while inbox.state.lock().sleeping.is_none() {
            std::thread::yield_now();
        }
        inbox.push(Input::WalDone(crate::WalJob::default()));
        assert!(inbox.state.lock().sleeping.is_some(), "the log can wait");
        inbox.push(Input::Hashed(1));
        assert_eq!(sleeper.join().unwrap(), 2, "and is taken with the next input");
        // The consumer does not sleep if an input that is already queued has become urgent.
        inbox.push(Input::WalDone(crate::WalJob::default()));
        let mut taken = VecDeque::new();
        inbox.take(&mut taken, &no_streams(), long, DeferrableInputs::default());
        assert_eq!(taken.len(), 1);
    }
}
