//! How any thread wakes one call of a connection, and with it the connection's task.

use std::sync::Arc;
use std::task::{Wake, Waker};

// `testing/loom` compiles this file with loom's types.
use super::{AtomicBool, Mutex, Ordering};

/// The calls that have been woken, by any thread.
#[derive(Default)]
pub struct Woken {
    pub slots: Vec<usize>,
    /// The waker of the connection's task, while it sleeps.
    pub task: Option<Waker>,
}

/// Wakes the call in one slot.
pub struct CallWaker {
    slot: usize,
    /// The slot is already in `woken`.
    is_woken: AtomicBool,
    woken: Arc<Mutex<Woken>>,
}

impl CallWaker {
    pub fn new(slot: usize, woken: Arc<Mutex<Woken>>) -> Arc<Self> {
        Arc::new(Self { slot, is_woken: AtomicBool::new(false), woken })
    }

    /// Must precede each poll of the call, so that a wake-up during the poll leads to another one.
    pub fn before_poll(&self) {
        // A thread that found the flag set has added no wake-up. Only reading the flag shows this poll what it wrote.
        self.is_woken.swap(false, Ordering::AcqRel);
    }
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_woken.swap(true, Ordering::AcqRel) {
            return;
        }
        let task = {
            let mut woken = self.woken.lock();
            woken.slots.push(self.slot);
            woken.task.take()
        };
        if let Some(task) = task {
            task.wake();
        }
    }
}
