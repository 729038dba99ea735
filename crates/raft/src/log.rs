//! The log as the state machine sees it: storage below, [`Unstable`] on top, and how far it is committed and applied.
//!
//! ```text
//!   snapshot │ applied ≤ applying ≤ committed │ ... last index
//! ```
//!
//! `applying` is the last entry handed out in a Ready, `applied` the last one reported back; the bytes in between are
//! bounded.

use std::fmt;

use dolmen_proto::raftpb::{Entry, Snapshot};
use dolmen_types::{Index, LogPosition, Term};

use crate::entry::{encoded_sizes, take_within};
use crate::logger::{Logger, log};
use crate::storage::{Storage, StorageError};
use crate::unstable::Unstable;

/// Which of the committed entries may be applied.
#[derive(Clone, Copy)]
pub(crate) enum Appliable {
    All,
    /// Those that storage has.
    Stable,
    /// Those before the first membership change that storage does not have.
    BeforeUnstableChange,
}

pub(crate) struct RaftLog<S> {
    pub storage: S,
    pub unstable: Unstable,
    pub committed: Index,
    applying: Index,
    applied: Index,
    /// Bound on the encoded bytes handed out and not reported back.
    max_applying_size: u64,
    applying_size: u64,
    /// The bound is reached, or the next entry would exceed it.
    applying_paused: bool,
    logger: Logger,
}

impl<S: Storage> RaftLog<S> {
    pub(crate) fn new(storage: S, max_applying_size: u64, logger: Logger) -> Self {
        let before = storage.first_index().previous();
        let next = storage.last_index().next();
        Self {
            storage,
            unstable: Unstable::new(next, logger.clone()),
            committed: before,
            applying: before,
            applied: before,
            max_applying_size: max_applying_size.max(1),
            applying_size: 0,
            applying_paused: false,
            logger,
        }
    }

    pub(crate) const fn applied(&self) -> Index {
        self.applied
    }

    pub(crate) const fn applying(&self) -> Index {
        self.applying
    }

    pub(crate) fn first_index(&self) -> Index {
        self.unstable.first_index().unwrap_or_else(|| self.storage.first_index())
    }

    pub(crate) fn last_index(&self) -> Index {
        self.unstable.last_index().unwrap_or_else(|| self.storage.last_index())
    }

    /// The term of the entry at `index`.
    ///
    /// # Errors
    /// `Compacted` below `first_index - 1`, `Unavailable` above `last_index`.
    pub(crate) fn term(&self, index: Index) -> Result<Term, StorageError> {
        if let Some(term) = self.unstable.term(index) {
            return Ok(term);
        }
        if index.next() < self.first_index() {
            return Err(StorageError::Compacted);
        }
        if index > self.last_index() {
            return Err(StorageError::Unavailable);
        }
        self.storage.term(index)
    }

    /// The term of the entry at `index`; 0 when the log does not have it.
    pub(crate) fn term_or_zero(&self, index: Index) -> Term {
        self.term(index).unwrap_or_default()
    }

    pub(crate) fn last_id(&self) -> LogPosition {
        let index = self.last_index();
        let term = self.term(index).expect("storage keeps the term of the last entry, or of the one below the first");
        LogPosition { index, term }
    }

    pub(crate) fn matches(&self, id: LogPosition) -> bool {
        self.term(id.index) == Ok(id.term)
    }

    /// True when a candidate whose last entry is `candidate` has everything that this log has (paper 5.4.1).
    pub(crate) fn is_up_to_date(&self, candidate: LogPosition) -> bool {
        let last = self.last_id();
        candidate.term > last.term || candidate.term == last.term && candidate.index >= last.index
    }

    /// A follower's side of an append: when the log contains `previous`, appends the entries that follow it and learns
    /// `commit`. The entries are consecutive, and `previous` is not below the commit index. Returns the index up to
    /// which the log now equals the leader's; `None` when `previous` is missing.
    pub(crate) fn maybe_append(
        &mut self,
        previous: LogPosition,
        mut entries: Vec<Entry>,
        commit: Index,
    ) -> Option<Index> {
        if !self.matches(previous) {
            return None;
        }
        let last_new = previous.index + entries.len() as u64;
        if let Some(at) = self.find_first_new(&entries) {
            let index = entries[at].position().index;
            assert!(index > self.committed, "entry {index} would replace a committed one");
            if at == 0 {
                self.unstable.truncate_and_append(entries);
            } else {
                self.unstable.truncate_and_append(entries.drain(at..));
            }
        }
        self.commit_to(commit.min(last_new));
        Some(last_new)
    }

    /// Appends entries, replacing existing ones from the first new index on. Returns the last index.
    pub(crate) fn append(&mut self, entries: Vec<Entry>) -> Index {
        if let Some(first) = entries.first() {
            assert!(first.position().index > self.committed, "entry {} would replace a committed one", first.index);
            self.unstable.truncate_and_append(entries);
        }
        self.last_index()
    }

    /// Position of the first entry that is missing from the log or differs.
    fn find_first_new(&self, entries: &[Entry]) -> Option<usize> {
        let at = entries.iter().position(|entry| !self.matches(entry.position()))?;
        let news = entries[at].position();
        if news.index <= self.last_index() {
            log!(
                self.logger,
                Info,
                "found conflict at index {} [existing term: {}, conflicting term: {}]",
                news.index,
                self.term_or_zero(news.index),
                news.term
            );
        }
        Some(at)
    }

    /// The highest index, at most `index`, where this log may equal another one that has `term` at `index`: terms only
    /// grow along a log, so wherever ours is higher they differ. Returned with our term there; 0 when it is not known.
    pub(crate) fn find_conflict_by_term(&self, index: Index, term: Term) -> LogPosition {
        let mut index = index;
        while index > Index::ZERO {
            match self.term(index) {
                Err(_) => return LogPosition { index, term: Term::ZERO },
                Ok(ours) if ours <= term => return LogPosition { index, term: ours },
                Ok(_) => index = index.previous(),
            }
        }
        LogPosition::default()
    }

    /// Advances the commit index; it never moves back. The caller has checked that the log reaches `commit`.
    pub(crate) fn commit_to(&mut self, commit: Index) {
        if self.committed < commit {
            let last = self.last_index();
            assert!(commit <= last, "commit {commit} is above the last index {last}");
            self.committed = commit;
        }
    }

    /// Commits `id` when it is ahead of the commit index and in the log. A leader passes its own term: older entries
    /// are committed only indirectly, by an entry of its own term above them (paper 5.4.2).
    pub(crate) fn maybe_commit(&mut self, id: LogPosition) -> bool {
        if id.term != Term::ZERO && id.index > self.committed && self.matches(id) {
            self.commit_to(id.index);
            return true;
        }
        false
    }

    pub(crate) fn restore(&mut self, snapshot: Snapshot) {
        let LogPosition { index, term } = snapshot.position();
        log!(self.logger, Info, "log [{self}] starts to restore snapshot [index: {index}, term: {term}]");
        self.committed = index;
        self.unstable.restore(snapshot);
    }

    /// Records that the state machine has applied up to `index`, `size` encoded bytes of what was handed out.
    pub(crate) fn applied_to(&mut self, index: Index, size: u64) {
        assert!(
            self.applied <= index && index <= self.committed,
            "applied {index} is outside of {}..={}",
            self.applied,
            self.committed
        );
        self.applied = index;
        self.applying = self.applying.max(index);
        self.applying_size = self.applying_size.saturating_sub(size);
        self.applying_paused = self.applying_size >= self.max_applying_size;
    }

    /// Records that entries up to `index`, `size` encoded bytes, have been handed out.
    pub(crate) fn accept_applying(&mut self, index: Index, size: u64, appliable: Appliable) {
        assert!(index <= self.committed, "handed out {index} above the commit index {}", self.committed);
        self.applying = index;
        self.applying_size = self.applying_size.saturating_add(size);
        // If fewer entries were handed out than are available, the size bound cut them off.
        self.applying_paused = self.applying_size >= self.max_applying_size || index < self.max_appliable(appliable);
    }

    /// The last entry that may be applied.
    fn max_appliable(&self, appliable: Appliable) -> Index {
        let end = match appliable {
            Appliable::All => None,
            Appliable::Stable => Some(self.unstable.offset()),
            Appliable::BeforeUnstableChange => self.unstable.first_change(),
        };
        end.map_or(self.committed, |end| self.committed.min(end.previous()))
    }

    pub(crate) fn has_next_committed(&self, appliable: Appliable) -> bool {
        // A snapshot is applied first; the entries after it follow.
        !self.applying_paused && self.unstable.snapshot.is_none() && self.applying < self.max_appliable(appliable)
    }

    /// Committed entries to hand out, within the size bound.
    pub(crate) fn next_committed(&self, appliable: Appliable) -> Vec<Entry> {
        if !self.has_next_committed(appliable) {
            return Vec::new();
        }
        let room = self.max_applying_size - self.applying_size;
        self.slice(self.applying.next(), self.max_appliable(appliable).next(), room)
            .expect("entries above the applied index are not compacted")
    }

    /// Entries from `low` to the end, within `max_size` bytes. Empty when `low` is beyond the last entry.
    pub(crate) fn entries(&self, low: Index, max_size: u64) -> Result<Vec<Entry>, StorageError> {
        let last = self.last_index();
        if low > last {
            return Ok(Vec::new());
        }
        self.slice(low, last.next(), max_size)
    }

    /// Entries `low..high` within `max_size` bytes, at least one.
    pub(crate) fn slice(&self, low: Index, high: Index, max_size: u64) -> Result<Vec<Entry>, StorageError> {
        if low < self.first_index() {
            return Err(StorageError::Compacted);
        }
        if low >= high {
            return Ok(Vec::new());
        }
        let offset = self.unstable.offset();
        if low >= offset {
            return Ok(take_within(self.unstable.slice(low, high), max_size));
        }
        let cut = high.min(offset);
        let mut entries = self.storage.entries(low, cut, max_size)?;
        if high <= offset || (entries.len() as u64) < cut - low {
            return Ok(entries);
        }
        let room = if max_size == u64::MAX { u64::MAX } else { max_size.saturating_sub(encoded_sizes(&entries)) };
        if room == 0 {
            return Ok(entries);
        }
        let more = take_within(self.unstable.slice(offset, high), room);
        // `slice` always returns at least one; here it may not fit after those from storage.
        if more.len() > 1 || encoded_sizes(&more) <= room {
            entries.reserve_exact(more.len());
            entries.extend(more);
        }
        Ok(entries)
    }

    /// Searches `low..high` in pages of `page_size` bytes; true as soon as `found` is.
    pub(crate) fn any(
        &self,
        low: Index,
        high: Index,
        page_size: u64,
        found: impl Fn(&Entry) -> bool,
    ) -> Result<bool, StorageError> {
        let mut low = low;
        while low < high {
            let page = self.slice(low, high, page_size)?;
            if page.is_empty() {
                return Err(StorageError::Unavailable);
            }
            if page.iter().any(&found) {
                return Ok(true);
            }
            low += page.len() as u64;
        }
        Ok(false)
    }

    pub(crate) const fn max_applying_size(&self) -> u64 {
        self.max_applying_size
    }

    /// The snapshot to send: the one still being restored, else storage's.
    pub(crate) fn snapshot(&self) -> Result<Snapshot, StorageError> {
        match &self.unstable.snapshot {
            Some(snapshot) => Ok(snapshot.clone()),
            None => self.storage.snapshot(),
        }
    }
}

impl<S> fmt::Display for RaftLog<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "committed={}, applied={}, applying={}, unstable.offset={}, unstable.offsetInProgress={}, \
             len(unstable.Entries)={}",
            self.committed,
            self.applied,
            self.applying,
            self.unstable.offset(),
            self.unstable.offset_in_progress(),
            self.unstable.len()
        )
    }
}
