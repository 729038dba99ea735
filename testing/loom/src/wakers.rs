//! A call of an HTTP/2 connection misses no wake-up.

#[path = "../../../crates/grpc/src/http2/wakers.rs"]
mod product;

use std::sync::Arc;
use std::task::{Wake, Waker};

use loom::sync::atomic::{AtomicBool, Ordering};
use loom::thread;

use self::product::{CallWaker, Woken};

/// loom's mutex with the interface of parking_lot's.
#[derive(Default)]
pub struct Mutex<T>(loom::sync::Mutex<T>);

impl<T> Mutex<T> {
    fn lock(&self) -> loom::sync::MutexGuard<'_, T> {
        self.0.lock().expect("no thread panics")
    }
}

/// A connection with one call, which waits for a flag. A waker must order what precedes it, so the flag orders nothing.
struct Connection {
    woken: Arc<Mutex<Woken>>,
    call: Arc<CallWaker>,
    is_ready: Arc<AtomicBool>,
}

impl Connection {
    fn new() -> Self {
        let woken = Arc::<Mutex<Woken>>::default();
        Self { call: CallWaker::new(0, woken.clone()), woken, is_ready: Arc::default() }
    }

    fn finish_call_on_another_thread(&self) -> thread::JoinHandle<()> {
        let (waker, is_ready) = (Waker::from(self.call.clone()), self.is_ready.clone());
        thread::spawn(move || {
            is_ready.store(true, Ordering::Relaxed);
            waker.wake();
        })
    }

    /// Polls the call if it was woken, and returns whether it has ended.
    fn poll(&self) -> bool {
        let slots = std::mem::take(&mut self.woken.lock().slots);
        slots.into_iter().any(|_| {
            self.call.before_poll();
            self.is_ready.load(Ordering::Relaxed)
        })
    }
}

#[test]
fn a_wake_up_of_a_call_that_is_already_woken_is_not_lost() {
    crate::model(|| {
        let connection = Connection::new();
        connection.call.wake_by_ref();
        let other = connection.finish_call_on_another_thread();
        let has_ended = connection.poll();
        other.join().expect("the thread ends");
        assert!(has_ended || connection.poll(), "the call is ready, and nothing polls it");
    });
}
