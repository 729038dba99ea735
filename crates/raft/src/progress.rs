//! What a leader knows about one member's log, and how it paces what it sends there.
//!
//! ```text
//!                    accepted append                  append rejected, or unreachable
//!        Probe ─────────────────────────▶ Replicate ─────────────────────────▶ Probe
//!          │  entries it needs are gone       │
//!          └──────────▶ Snapshot ◀────────────┘
//!                          │  append answered at a usable index, or the transfer was reported
//!                          └──────────▶ Probe or Replicate
//! ```
//!
//! * **Probe**: the end of its log is unknown; one append per heartbeat interval, until one is accepted.
//! * **Replicate**: appends are pipelined, bounded by [`Inflights`].
//! * **Snapshot**: it needs entries the leader no longer has; nothing is sent while a snapshot is in transfer.

use std::fmt;

use dolmen_types::Index;

use crate::inflights::Inflights;

/// How the leader sends to a member; see the module documentation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProgressState {
    #[default]
    Probe,
    Replicate,
    Snapshot,
}

impl fmt::Display for ProgressState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ProgressState::Probe => "StateProbe",
            ProgressState::Replicate => "StateReplicate",
            ProgressState::Snapshot => "StateSnapshot",
        })
    }
}

/// What the leader knows about one member. Invariant: `matched < next`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The member's log equals the leader's up to this index.
    pub matched: Index,
    /// According to its last report, the member has the entries up to this index in memory; 0 if its storage keeps up.
    /// This only paces what is sent. It never counts toward a commit, and a restart of the member may lower it.
    pub received: Index,
    /// The next entry to send; those in `(matched, next)` are in flight.
    pub next: Index,
    /// The highest commit index sent to the member, unless that message may have been lost.
    pub sent_commit: Index,
    pub state: ProgressState,
    /// In `Snapshot`: index of the snapshot that was sent; else 0.
    pub pending_snapshot: Index,
    /// In `Snapshot`: the entry that was to be sent when the log no longer had it, or the one before it.
    pub needs: Index,
    /// The member was heard from since the last quorum check. Always true for the leader itself.
    pub recent_active: bool,
    /// Appends wait for a heartbeat response: set by a probe, or by a full window.
    pub append_paused: bool,
    pub inflights: Inflights,
    pub is_learner: bool,
}

impl Progress {
    /// Progress of a member that will be probed from `next`.
    pub const fn new(next: Index, inflights: Inflights, is_learner: bool) -> Self {
        Self {
            matched: Index::ZERO,
            received: Index::ZERO,
            next,
            sent_commit: Index::ZERO,
            state: ProgressState::Probe,
            pending_snapshot: Index::ZERO,
            needs: Index::ZERO,
            recent_active: false,
            append_paused: false,
            inflights,
            is_learner,
        }
    }

    fn enter(&mut self, state: ProgressState) {
        self.append_paused = false;
        self.pending_snapshot = Index::ZERO;
        self.state = state;
        self.inflights.reset();
    }

    /// Probes from the last matching entry, or from a snapshot that was sent and not reported failed.
    pub fn become_probe(&mut self) {
        let after_snapshot = if self.state == ProgressState::Snapshot { self.pending_snapshot } else { Index::ZERO };
        self.enter(ProgressState::Probe);
        self.next = self.matched.max(self.received).max(after_snapshot).next();
        self.sent_commit = self.sent_commit.min(self.next.previous());
    }

    /// Starts pipelining appends, from the entry after the last matching one.
    pub fn become_replicate(&mut self) {
        self.enter(ProgressState::Replicate);
        self.next = self.matched.max(self.received).next();
    }

    /// Handles a report of what the member has received.
    pub fn update_received(&mut self, received: Index) {
        self.received = received;
        match self.state {
            _ if received <= self.matched => {}
            ProgressState::Replicate if received < self.next => self.inflights.free_to(received),
            ProgressState::Replicate | ProgressState::Probe => self.become_replicate(),
            ProgressState::Snapshot => {}
        }
    }

    /// Pauses appends until the snapshot at `snapshot_index` is applied or its transfer reported.
    pub fn become_snapshot(&mut self, snapshot_index: Index) {
        self.enter(ProgressState::Snapshot);
        self.pending_snapshot = snapshot_index;
        self.needs = self.next;
        self.next = snapshot_index.next();
        self.sent_commit = snapshot_index;
    }

    /// Records an append message of `entries` entries with `bytes` of payload, starting at `next`.
    pub fn sent_entries(&mut self, entries: usize, bytes: u64) {
        match self.state {
            ProgressState::Replicate => {
                if entries > 0 {
                    self.next += entries as u64;
                    self.inflights.add(self.next.previous(), bytes);
                }
                // A message that fills the window, or an empty one into a full window, acts as a probe.
                self.append_paused = self.inflights.full();
            }
            ProgressState::Probe => self.append_paused |= entries > 0,
            ProgressState::Snapshot => unreachable!("a member that waits for a snapshot is paused"),
        }
    }

    /// True when sending `commit` could advance its commit index, and no message in flight already does.
    pub fn can_bump_commit(&self, commit: Index) -> bool {
        commit > self.sent_commit && self.sent_commit < self.next.previous()
    }

    /// Handles an acknowledgement of everything up to `index`. False when it is not new.
    pub fn maybe_update(&mut self, index: Index) -> bool {
        if index <= self.matched {
            return false;
        }
        self.matched = index;
        self.next = self.next.max(index.next());
        self.append_paused = false;
        true
    }

    /// Handles the rejection of an append at `rejected`, with the member's `hint` where its log may match. False when
    /// the rejection is stale: reordered or repeated.
    pub fn maybe_decrease_to(&mut self, rejected: Index, hint: Index) -> bool {
        if self.state == ProgressState::Replicate {
            if rejected <= self.matched {
                return false;
            }
            self.next = self.matched.next();
        } else {
            // Outside Replicate only one append is in flight, so only the latest can be rejected.
            if self.next.previous() != rejected {
                return false;
            }
            self.next = rejected.min(hint.next()).max(self.matched.next());
            self.append_paused = false;
        }
        self.received = self.received.min(hint);
        self.sent_commit = self.sent_commit.min(self.next.previous());
        true
    }

    /// True while no append may be sent to it.
    pub const fn is_paused(&self) -> bool {
        match self.state {
            ProgressState::Probe | ProgressState::Replicate => self.append_paused,
            ProgressState::Snapshot => true,
        }
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} match={} next={}", self.state, self.matched, self.next)?;
        if self.is_learner {
            f.write_str(" learner")?;
        }
        if self.is_paused() {
            f.write_str(" paused")?;
        }
        if self.pending_snapshot > Index::ZERO {
            write!(f, " pendingSnap={}", self.pending_snapshot)?;
        }
        if !self.recent_active {
            f.write_str(" inactive")?;
        }
        if self.inflights.count() > 0 {
            write!(f, " inflight={}", self.inflights.count())?;
            if self.inflights.full() {
                f.write_str("[full]")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(state: ProgressState, matched: u64, next: u64) -> Progress {
        let mut progress = Progress::new(Index::new(next), Inflights::new(256, 0), false);
        progress.matched = Index::new(matched);
        progress.state = state;
        progress
    }

    #[test]
    fn probing_resumes_after_a_snapshot_that_was_sent() {
        let mut snapshot = progress(ProgressState::Snapshot, 1, 11);
        snapshot.pending_snapshot = Index::new(10);
        snapshot.become_probe();
        assert_eq!((snapshot.matched.get(), snapshot.next.get(), snapshot.state), (1, 11, ProgressState::Probe));

        let mut failed = progress(ProgressState::Snapshot, 1, 11);
        failed.pending_snapshot = Index::ZERO;
        failed.become_probe();
        assert_eq!(failed.next.get(), 2);
    }

    #[test]
    fn rejections() {
        use ProgressState::{Probe, Replicate};
        // state, matched, next, rejected, hint, genuine, next after
        let table = [
            (Replicate, 5, 10, 5, 5, false, 10),
            (Replicate, 5, 10, 4, 4, false, 10),
            (Replicate, 5, 10, 9, 9, true, 6),
            (Probe, 0, 0, 0, 0, false, 0),
            (Probe, 0, 10, 5, 5, false, 10),
            (Probe, 0, 10, 9, 9, true, 9),
            (Probe, 0, 2, 1, 1, true, 1),
            (Probe, 0, 1, 0, 0, true, 1),
            (Probe, 0, 10, 9, 2, true, 3),
            (Probe, 0, 10, 9, 0, true, 1),
            (Probe, 0, 10, 9, u64::MAX, true, 9),
            (Probe, 1, 2, 1, 0, true, 2),
        ];
        for (i, (state, matched, next, rejected, hint, genuine, after)) in table.into_iter().enumerate() {
            if next == 0 {
                continue;
            }
            let mut progress = progress(state, matched, next);
            assert_eq!(progress.maybe_decrease_to(Index::new(rejected), Index::new(hint)), genuine, "row {i}");
            assert_eq!((progress.matched.get(), progress.next.get()), (matched, after), "row {i}");
        }
    }

    #[test]
    fn a_commit_index_is_sent_once_and_only_as_far_as_entries_are() {
        let mut progress = progress(ProgressState::Replicate, 3, 6);
        for (sent, commit, bumps) in [(3, 3, false), (3, 4, true), (4, 9, true), (5, 9, false), (9, 10, false)] {
            progress.sent_commit = Index::new(sent);
            assert_eq!(progress.can_bump_commit(Index::new(commit)), bumps, "sent {sent}, commit {commit}");
        }
    }

    #[test]
    fn acknowledgements_move_forward_only() {
        for (update, matched, next, news) in [(2, 3, 5, false), (3, 3, 5, false), (4, 4, 5, true), (5, 5, 6, true)] {
            let mut progress = progress(ProgressState::Replicate, 3, 5);
            assert_eq!(progress.maybe_update(Index::new(update)), news);
            assert_eq!((progress.matched.get(), progress.next.get()), (matched, next));
        }
    }
}
