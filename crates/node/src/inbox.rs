//! The queue into the node: many producers, and one consumer that takes everything at once.
//!
//! The consumer sleeps while nothing urgent waits, and is woken only once for everything that arrives before it looks. It
//! sleeps on the streams of the other members, whose messages it puts into the queue itself.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dolmen_env::{Mono, RealClock};
use parking_lot::{Mutex, MutexGuard};

use crate::node::{Input, Patience};
use crate::peers::PeerReceiver;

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
    /// Bytes counted by `push_counted`.
    bytes: usize,
    /// What the consumer sleeps through, and where, if it sleeps.
    sleeping: Option<(Patience, Arc<dyn PeerReceiver>)>,
}

impl Inbox {
    /// Appends an item; never blocks.
    pub fn push(&self, item: Input) {
        let state = self.state.lock();
        self.put(state, item);
    }

    /// Appends an item of `bytes` bytes. Returns false, and drops it, if more than [`MAX_BYTES`] would then be waiting.
    #[must_use]
    pub fn push_counted(&self, item: Input, bytes: usize) -> bool {
        let mut state = self.state.lock();
        if state.bytes.saturating_add(bytes) > MAX_BYTES {
            return false;
        }
        state.bytes += bytes;
        self.put(state, item);
        true
    }

    fn put(&self, mut state: MutexGuard<'_, State>, item: Input) {
        let sleeper = state.sleeping.take_if(|(patience, _)| !patience.covers(&item));
        state.queue.push_back(item);
        drop(state);
        if let Some((_, streams)) = sleeper {
            streams.wake();
        }
    }

    /// Moves all waiting items into `into`, which must be empty, after waiting for the first that `patience` does not cover,
    /// at most `until` that time. The streams are read in any case, so that a busy node still hears the other members.
    pub fn take(&self, into: &mut VecDeque<Input>, streams: &Arc<dyn PeerReceiver>, until: Mono, patience: Patience) {
        debug_assert!(into.is_empty(), "what was taken before has been handled");
        let mut has_read = false;
        loop {
            let mut limit = Duration::from_nanos(until.since(RealClock::mono()));
            let mut state = self.state.lock();
            if !limit.is_zero() && state.queue.iter().all(|item| patience.covers(item)) {
                state.sleeping = Some((patience, streams.clone()));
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
    use super::*;

    fn no_streams() -> Arc<dyn PeerReceiver> {
        Arc::new(crate::NoStreams::default())
    }

    fn ids(taken: &VecDeque<Input>) -> Vec<u64> {
        taken.iter().map(|input| if let Input::Hashed(id) = input { *id } else { 0 }).collect()
    }

    #[test]
    fn what_is_counted_has_an_end_until_it_is_taken() {
        let inbox = Inbox::default();
        assert!(inbox.push_counted(Input::Hashed(1), MAX_BYTES - 1));
        assert!(!inbox.push_counted(Input::Hashed(2), 2));
        inbox.push(Input::Hashed(3));
        let mut taken = VecDeque::new();
        inbox.take(&mut taken, &no_streams(), Mono(0), Patience::default());
        assert_eq!(ids(&taken), [1, 3]);
        assert!(inbox.push_counted(Input::Hashed(4), 2));
    }

    #[test]
    fn a_sleeper_is_woken_for_what_cannot_wait() {
        let inbox = Arc::new(Inbox::default());
        let other = inbox.clone();
        let long = Mono(RealClock::mono().0 + 600_000_000_000);
        let sleeper = std::thread::spawn(move || {
            let mut taken = VecDeque::new();
            other.take(&mut taken, &no_streams(), long, Patience::for_log());
            taken.len()
        });
        while inbox.state.lock().sleeping.is_none() {
            std::thread::yield_now();
        }
        inbox.push(Input::WalDone(crate::WalJob::default()));
        assert!(inbox.state.lock().sleeping.is_some(), "the log can wait");
        inbox.push(Input::Hashed(1));
        assert_eq!(sleeper.join().unwrap(), 2, "and is taken with the next input");
        // It is not slept upon if it was there before, and cannot wait any more.
        inbox.push(Input::WalDone(crate::WalJob::default()));
        let mut taken = VecDeque::new();
        inbox.take(&mut taken, &no_streams(), long, Patience::default());
        assert_eq!(taken.len(), 1);
    }
}
