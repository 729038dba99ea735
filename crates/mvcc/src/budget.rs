use dolmen_revlog::Take;

/// Limits the work that a long read or write does in one step, before other tasks may run. It counts work instead of
/// measuring time, so that the same work always ends at the same key.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    left: usize,
    may_wait: bool,
}

/// The bytes that a read may process in one step: a fraction of a millisecond.
const TURN: usize = 128 << 10;

/// The cost of visiting a key, in addition to its bytes, as measured.
const KEY_COST: usize = 64;

impl Budget {
    /// A budget for reading, writing or visiting `bytes` bytes; half a MiB takes about a millisecond.
    pub fn new(bytes: usize) -> Self {
        Self { left: bytes.max(1), may_wait: true }
    }

    /// A budget that is never spent.
    pub fn unlimited() -> Self {
        Self::new(usize::MAX)
    }

    /// The budget of one step of a read that lets other tasks run in between.
    pub fn turn() -> Self {
        Self::new(TURN)
    }

    /// The same budget for a thread that must not wait for a disk. A read that would have to wait fails with
    /// [`RangeError::is_cold`](crate::RangeError::is_cold), and can continue from there with a budget from
    /// [`Self::blocking`].
    pub fn nonblocking(self) -> Self {
        Self { may_wait: false, ..self }
    }

    /// The same budget, but allowed to wait for a disk.
    pub fn blocking(self) -> Self {
        Self { may_wait: true, ..self }
    }

    /// Whether the work may wait for a disk.
    pub fn may_wait(&self) -> bool {
        self.may_wait
    }

    /// How many bytes of payloads may still be read, and whether the read may wait for a disk.
    pub(crate) fn take(&self) -> Take {
        Take::new(self.left, self.may_wait)
    }

    /// Accounts for one key with `bytes` bytes.
    pub fn spend(&mut self, bytes: usize) {
        if self.left != usize::MAX {
            self.left = self.left.saturating_sub(KEY_COST + bytes);
        }
    }

    /// Accounts for keys that are only visited.
    pub(crate) fn spend_keys(&mut self, keys: usize) {
        if self.left != usize::MAX {
            self.left = self.left.saturating_sub(keys.saturating_mul(KEY_COST));
        }
    }

    /// Number of keys that can still be visited; at least one.
    pub(crate) fn keys(&self) -> usize {
        (self.left / KEY_COST).max(1)
    }

    /// Whether nothing is left.
    pub fn is_spent(&self) -> bool {
        self.left == 0
    }
}
