use crate::Mono;

/// A function that returns the calling thread's freed memory to the system.
///
/// An allocator keeps freed memory with the thread that allocated it, and releases some when that thread next
/// allocates. A thread that becomes idle after a burst does not allocate, so the memory of the burst stays with the
/// process, and other threads cannot use it. So every long-lived thread calls this when it is idle. Only the binary
/// knows which allocator is used and which function to call.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    give_back: fn(),
}

impl Memory {
    /// Minimum interval between two calls, in nanoseconds. Memory that is freed and reused within it causes no page
    /// faults.
    pub const INTERVAL: u64 = 1_000_000_000;

    /// `give_back` must be cheap when there is nothing to return, and must never block.
    pub const fn new(give_back: fn()) -> Self {
        Self { give_back }
    }

    /// Does nothing: for tests and the simulator.
    pub const fn noop() -> Self {
        Self::new(|| {})
    }

    /// Returns freed memory now.
    pub fn give_back(self) {
        (self.give_back)();
    }
}

/// Limits how often a thread returns memory: at most once per [`Memory::INTERVAL`], no matter how often it is idle.
#[derive(Debug)]
pub struct ReleaseThrottle {
    memory: Memory,
    next: Mono,
}

impl ReleaseThrottle {
    /// `memory` is called for the first time when the thread is first idle.
    pub const fn new(memory: Memory) -> Self {
        Self { memory, next: Mono(0) }
    }

    /// Reports that the thread is idle at `now`.
    pub fn on_idle(&mut self, now: Mono) {
        if now >= self.next {
            self.memory.give_back();
            self.next = Mono(now.0 + Memory::INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn an_idle_thread_returns_memory_once_per_interval() {
        static GIVEN: AtomicU32 = AtomicU32::new(0);
        let mut throttle = ReleaseThrottle::new(Memory::new(|| {
            GIVEN.fetch_add(1, Ordering::Relaxed);
        }));
        for (now, given) in [(5, 1), (6, 1), (Memory::INTERVAL + 4, 1), (Memory::INTERVAL + 5, 2), (1 << 40, 3)] {
            throttle.on_idle(Mono(now));
            assert_eq!(GIVEN.load(Ordering::Relaxed), given, "at {now}");
        }
    }
}
