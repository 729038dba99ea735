//! Limits the memory for unsent responses of all streams.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

/// Counts every encoded response once, no matter how many watchers share it, from its creation until its last holder,
/// an outbox or a connection, releases it.
///
/// No more responses are created once the total is used up (see [`Budget::is_spent`]): watchers fall behind instead,
/// and read from the store when memory is available again. So memory use is limited to the total plus one slice of
/// history.
///
/// No single client can exhaust the budget. A stream or a connection may hold only a fraction of the free memory
/// outside the reserve ([`Budget::spare`]), so a client that does not read leaves most of it to the others. The
/// reserve, a quarter of the total, is for the first response to streams that hold nothing.
#[derive(Debug)]
pub(crate) struct Budget {
    total: usize,
    used: AtomicUsize,
}

impl Budget {
    pub(crate) fn new(total: usize) -> Arc<Self> {
        Arc::new(Self { total, used: AtomicUsize::new(0) })
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(crate) fn free(&self) -> usize {
        self.total.saturating_sub(self.used())
    }

    /// Whether nothing is left.
    pub(crate) fn is_spent(&self) -> bool {
        self.free() == 0
    }

    /// Whether half of the budget is used: connections that hold much and read nothing should then be closed.
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.used() > self.total / 2
    }

    /// Free bytes, not counting the quarter of the total that is reserved for streams with nothing queued.
    pub(crate) fn spare(&self) -> usize {
        self.free().saturating_sub(self.total / 4)
    }

    /// Whether at most a quarter of the memory is free: history is then read in smaller amounts.
    pub(crate) fn is_short(&self) -> bool {
        self.spare() == 0
    }

    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.used.fetch_add(bytes, Ordering::Relaxed);
        Charge { budget: self.clone(), bytes }
    }

    /// Counts the bytes until the last of their clones and slices is dropped.
    pub(crate) fn keep(self: &Arc<Self>, bytes: Vec<u8>) -> Bytes {
        let _charge = self.charge(bytes.capacity());
        Bytes::from_owner(ChargedBytes { bytes, _charge })
    }
}

/// An amount of memory that counts until it is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Charge {
    pub(crate) fn grow(&mut self, bytes: usize) {
        self.budget.used.fetch_add(bytes, Ordering::Relaxed);
        self.bytes += bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

struct ChargedBytes {
    bytes: Vec<u8>,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_counted_once_and_until_the_last_slice_is_gone() {
        let budget = Budget::new(1000);
        let bytes = budget.keep(vec![1; 800]);
        let slice = bytes.slice(10..20);
        drop((bytes.clone(), bytes));
        assert_eq!((budget.used(), budget.is_short(), budget.is_spent()), (800, true, false));
        let more = budget.charge(300);
        assert!(budget.is_spent());
        drop((slice, more));
        assert_eq!(budget.used(), 0);
    }
}
