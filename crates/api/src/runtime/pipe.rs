//! Passes the messages of a stream from the thread that makes them to the call that sends them, with a small buffer.
//!
//! The sender waits while the pipe is full, so it runs at the client's speed. If a client stops reading, its call stops
//! as well (the body of a stream is not polled while its window is closed), so the sender enforces the time limit: when
//! it could not add anything for [`STALL_TIMEOUT`], it gives up as soon as its waiting delays others. That ends its thread
//! and releases the view that it reads.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// How long a client may read nothing at all, even if that delays others.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a sender checks whether it delays others, after that time.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

struct State<T> {
    pieces: VecDeque<T>,
    /// The waker of the call, while it waits.
    waiting: Option<Waker>,
    ended: bool,
    abandoned: bool,
}

struct Shared<T> {
    state: Mutex<State<T>>,
    not_full: Condvar,
    capacity: usize,
    stalled: Duration,
}

/// The sending end, for the thread that makes the messages.
pub struct Sender<T>(Arc<Shared<T>>);

/// The receiving end, for the call.
pub struct Receiver<T>(Arc<Shared<T>>);

/// The reason why the pipe accepts no more pieces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Closed {
    #[error("the client has disconnected or cancelled the call")]
    Gone,
    #[error("the client has read nothing for {} s", STALL_TIMEOUT.as_secs())]
    Stalled,
}

/// Creates a pipe that holds up to `capacity` pieces.
pub fn pipe<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    with_limit(capacity, STALL_TIMEOUT)
}

fn with_limit<T>(capacity: usize, stalled: Duration) -> (Sender<T>, Receiver<T>) {
    let state = State { pieces: VecDeque::with_capacity(capacity), waiting: None, ended: false, abandoned: false };
    let shared = Arc::new(Shared { state: Mutex::new(state), not_full: Condvar::new(), capacity, stalled });
    (Sender(shared.clone()), Receiver(shared))
}

impl<T> Sender<T> {
    /// Adds a piece; blocks until there is room.
    ///
    /// # Errors
    /// The call has ended; or it took nothing for [`STALL_TIMEOUT`], and `delays_others` is true.
    pub fn put(&self, piece: T, delays_others: &dyn Fn() -> bool) -> Result<(), Closed> {
        let (mut state, mut timeout) = (self.0.state.lock(), self.0.stalled);
        while state.pieces.len() >= self.0.capacity && !state.abandoned {
            let left = state.pieces.len();
            if self.0.not_full.wait_for(&mut state, timeout).timed_out() && state.pieces.len() == left {
                if MutexGuard::unlocked(&mut state, delays_others) {
                    return Err(Closed::Stalled);
                }
                timeout = timeout.min(CHECK_INTERVAL);
            }
        }
        if state.abandoned {
            return Err(Closed::Gone);
        }
        state.pieces.push_back(piece);
        let waiting = state.waiting.take();
        drop(state);
        if let Some(waiting) = waiting {
            waiting.wake();
        }
        Ok(())
    }
}

impl<T> Sender<T> {
    /// Whether the call has ended.
    pub fn is_abandoned(&self) -> bool {
        self.0.state.lock().abandoned
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.ended = true;
        let waiting = state.waiting.take();
        drop(state);
        if let Some(waiting) = waiting {
            waiting.wake();
        }
    }
}

impl<T> Receiver<T> {
    /// The next piece; `None` after the last one.
    pub async fn take(&mut self) -> Option<T> {
        std::future::poll_fn(|cx| {
            let mut state = self.0.state.lock();
            if let Some(piece) = state.pieces.pop_front() {
                self.0.not_full.notify_one();
                return Poll::Ready(Some(piece));
            }
            if state.ended {
                return Poll::Ready(None);
            }
            state.waiting = Some(cx.waker().clone());
            Poll::Pending
        })
        .await
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.abandoned = true;
        let pieces = std::mem::take(&mut state.pieces);
        drop(state);
        self.0.not_full.notify_one();
        drop(pieces);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pieces_come_in_order_and_then_the_end() {
        let (sender, mut receiver) = pipe(2);
        let thread = std::thread::spawn(move || (0..1000).try_for_each(|n| sender.put(n, &|| true)));
        for n in 0..1000 {
            assert_eq!(receiver.take().await, Some(n));
        }
        assert_eq!(receiver.take().await, None);
        assert_eq!(thread.join().unwrap(), Ok(()));
    }

    #[test]
    fn the_sender_fails_if_the_receiver_stalls_or_is_dropped() {
        let (sender, receiver) = with_limit(2, Duration::from_millis(10));
        let put = |piece| sender.put(piece, &|| true);
        assert_eq!((put(1), put(2)), (Ok(()), Ok(())));
        assert_eq!(put(3), Err(Closed::Stalled));
        drop(receiver);
        assert_eq!(put(3), Err(Closed::Gone));
    }

    #[test]
    fn the_sender_waits_for_a_stalled_receiver_until_that_delays_others() {
        let (sender, _receiver) = with_limit(1, Duration::from_millis(1));
        let checks = std::cell::Cell::new(0);
        let delays_others = || checks.replace(checks.get() + 1) == 5;
        assert_eq!((sender.put(1, &delays_others), sender.put(2, &delays_others)), (Ok(()), Err(Closed::Stalled)));
        assert_eq!(checks.get(), 6);
    }
}
