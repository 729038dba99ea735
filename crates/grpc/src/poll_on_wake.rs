//! Avoids polling a rarely woken future each time another future in its task is woken.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// A waker that records the wake-up and forwards it to the task.
struct Relay {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Awaits `future`, but polls it only after its own waker was called. `select!` polls all its branches whenever one is
/// woken, and those for the server's signals take locks that all cores share.
pub async fn poll_on_wake<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let mut relay: Option<Arc<Relay>> = None;
    std::future::poll_fn(|cx| {
        if relay
            .as_ref()
            .is_some_and(|relay| !relay.is_woken.load(Ordering::Acquire) && relay.task.will_wake(cx.waker()))
        {
            return Poll::Pending;
        }
        let relay = relay.insert(Arc::new(Relay { is_woken: AtomicBool::new(false), task: cx.waker().clone() }));
        future.as_mut().poll(&mut Context::from_waker(&relay.clone().into()))
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn a_future_is_polled_when_it_is_woken_or_has_moved() {
        let tasks = [(); 2].map(|()| Arc::new(Relay { is_woken: AtomicBool::new(false), task: Waker::noop().clone() }));
        // Use clones, because only clones of a waker are certain to compare equal.
        let wakers = tasks.clone().map(Waker::from).clone();
        let polls = RefCell::new(Vec::new());
        let mut future = pin!(poll_on_wake(std::future::poll_fn(|cx| {
            polls.borrow_mut().push(cx.waker().clone());
            Poll::<()>::Pending
        })));
        let mut poll = |task: usize| {
            assert!(future.as_mut().poll(&mut Context::from_waker(&wakers[task])).is_pending());
            polls.borrow().len()
        };
        assert_eq!([poll(0), poll(0), poll(1), poll(1)], [1, 1, 2, 2]);
        polls.borrow()[1].wake_by_ref();
        assert_eq!(tasks.map(|task| task.is_woken.load(Ordering::Acquire)), [false, true]);
        assert_eq!([poll(1), poll(1)], [3, 3]);
    }
}
