//! The leader, term and indexes of a node, which any thread reads without a lock.

// `testing/loom` compiles this file with loom's types.
use super::{AtomicBool, AtomicU64, Ordering};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RaftStatus {
    /// 0 if there is none.
    pub leader: u64,
    pub term: u64,
    pub committed: u64,
    pub applied: u64,
    pub is_learner: bool,
}

#[derive(Default)]
pub(crate) struct PublishedRaftStatus {
    leader: AtomicU64,
    term: AtomicU64,
    committed: AtomicU64,
    applied: AtomicU64,
    is_learner: AtomicBool,
}

impl PublishedRaftStatus {
    pub fn set(&self, status: RaftStatus) {
        self.term.store(status.term, Ordering::Relaxed);
        self.committed.store(status.committed, Ordering::Relaxed);
        self.applied.store(status.applied, Ordering::Relaxed);
        self.is_learner.store(status.is_learner, Ordering::Relaxed);
        self.leader.store(status.leader, Ordering::Release);
    }

    /// No field is older than the leader.
    pub fn get(&self) -> RaftStatus {
        RaftStatus {
            leader: self.leader.load(Ordering::Acquire),
            term: self.term.load(Ordering::Relaxed),
            committed: self.committed.load(Ordering::Relaxed),
            applied: self.applied.load(Ordering::Relaxed),
            is_learner: self.is_learner.load(Ordering::Relaxed),
        }
    }
}
