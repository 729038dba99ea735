//! The log window in memory.

use std::collections::VecDeque;

use bytes::Bytes;
use dolmen_proto::raftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use dolmen_types::{Index, LogPosition, Term};

use crate::entry::{encoded_size, take_within};
use crate::storage::{Storage, StorageError};

/// A [`Storage`] that holds hard state, snapshot and the entries above the last compaction.
///
/// In production it mirrors the tail of the write-ahead log. The cost of appending and compacting is proportional to
/// the entries added or dropped, and payloads are shared, not copied. Invariant: entries are consecutive and start
/// after `before`.
#[derive(Clone, Debug, Default)]
pub struct MemoryStorage {
    hard_state: HardState,
    snapshot: Snapshot,
    entries: VecDeque<Entry>,
    /// Position just below the first entry: the last compaction.
    before: LogPosition,
    /// Encoded bytes of `entries`.
    size_bytes: u64,
}

impl MemoryStorage {
    /// An empty log: first index 1, last index 0.
    pub fn new() -> Self {
        Self::default()
    }

    /// Replaces the term, vote and commit index that a restart begins with.
    pub fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// The term, vote and commit index that were stored last.
    pub const fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Encoded bytes of the entries held.
    pub const fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Number of entries held.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// True when no entries are held; there may still be a snapshot.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Appends consecutive entries. They replace existing ones from the first new index on; those already compacted are
    /// skipped.
    ///
    /// # Errors
    /// `Unavailable` when they would leave a gap; nothing is changed.
    pub fn append(&mut self, entries: Vec<Entry>) -> Result<(), StorageError> {
        let Some(first) = entries.first() else {
            return Ok(());
        };
        let from = first.position().index;
        if from > self.last_index().next() {
            return Err(StorageError::Unavailable);
        }
        let skip = self.first_index().saturating_sub(from);
        if skip >= entries.len() as u64 {
            return Ok(());
        }
        let from = from + skip;
        while self.last_index() >= from {
            if let Some(dropped) = self.entries.pop_back() {
                self.size_bytes -= encoded_size(&dropped);
            }
        }
        for entry in entries.into_iter().skip(skip as usize) {
            self.size_bytes += encoded_size(&entry);
            self.entries.push_back(entry);
        }
        Ok(())
    }

    /// Drops the entries up to and including `index`, but keeps its term. `index` must not exceed what was applied.
    ///
    /// # Errors
    /// `Compacted` when `index` is already compacted, `Unavailable` above the last entry.
    pub fn compact(&mut self, index: Index) -> Result<(), StorageError> {
        if index <= self.before.index {
            return Err(StorageError::Compacted);
        }
        if index > self.last_index() {
            return Err(StorageError::Unavailable);
        }
        for dropped in self.entries.drain(..(index - self.before.index) as usize) {
            self.size_bytes -= encoded_size(&dropped);
            self.before = dropped.position();
        }
        Ok(())
    }

    /// Drops entries from the front, none above `limit`, until the rest takes at most `bytes`.
    pub fn compact_to_bytes(&mut self, bytes: u64, limit: Index) {
        while self.size_bytes > bytes
            && self.before.index < limit
            && let Some(dropped) = self.entries.pop_front()
        {
            self.size_bytes -= encoded_size(&dropped);
            self.before = dropped.position();
        }
    }

    /// Makes the state at `index` the snapshot to send. Pass `conf_state` when membership changed since the last one.
    /// Entries are kept until compacted.
    ///
    /// # Errors
    /// `SnapshotOutOfDate` when the existing one is as new, `Unavailable` above the last entry, `Compacted` when the
    /// entry is gone.
    pub fn create_snapshot(
        &mut self,
        index: Index,
        conf_state: Option<ConfState>,
        data: Bytes,
    ) -> Result<&Snapshot, StorageError> {
        if index <= self.snapshot.position().index {
            return Err(StorageError::SnapshotOutOfDate);
        }
        let term = self.term(index)?;
        let conf_state = conf_state.or_else(|| self.snapshot.metadata.take().and_then(|old| old.conf_state));
        let metadata = SnapshotMetadata { conf_state, index: index.get(), term: term.get() };
        self.snapshot = Snapshot { data, metadata: Some(metadata) };
        Ok(&self.snapshot)
    }

    /// Replaces everything but the hard state with a snapshot from another member.
    ///
    /// # Errors
    /// `SnapshotOutOfDate` when the existing one is as new.
    pub fn apply_snapshot(&mut self, snapshot: Snapshot) -> Result<(), StorageError> {
        let held = self.snapshot.position().index;
        if held != Index::ZERO && held >= snapshot.position().index {
            return Err(StorageError::SnapshotOutOfDate);
        }
        self.before = snapshot.position();
        self.snapshot = snapshot;
        self.entries.clear();
        self.size_bytes = 0;
        Ok(())
    }
}

impl Storage for MemoryStorage {
    fn initial_state(&self) -> Result<(HardState, ConfState), StorageError> {
        let conf_state = self.snapshot.metadata.as_ref().and_then(|metadata| metadata.conf_state.clone());
        Ok((self.hard_state, conf_state.unwrap_or_default()))
    }

    fn entries(&self, low: Index, high: Index, max_size: u64) -> Result<Vec<Entry>, StorageError> {
        if low <= self.before.index {
            return Err(StorageError::Compacted);
        }
        if low >= high || high > self.last_index().next() {
            return Err(StorageError::Unavailable);
        }
        let (low, high) = ((low - self.first_index()) as usize, (high - self.first_index()) as usize);
        Ok(take_within(self.entries.range(low..high), max_size))
    }

    fn term(&self, index: Index) -> Result<Term, StorageError> {
        if index < self.before.index {
            return Err(StorageError::Compacted);
        }
        if index == self.before.index {
            return Ok(self.before.term);
        }
        let at = usize::try_from(index - self.first_index()).map_err(|_| StorageError::Unavailable)?;
        self.entries.get(at).map(|entry| entry.position().term).ok_or(StorageError::Unavailable)
    }

    fn last_index(&self) -> Index {
        self.before.index + self.entries.len() as u64
    }

    fn first_index(&self) -> Index {
        self.before.index.next()
    }

    fn snapshot(&self) -> Result<Snapshot, StorageError> {
        Ok(self.snapshot.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(from: u64, terms: &[u64]) -> Vec<Entry> {
        terms
            .iter()
            .zip(from..)
            .map(|(&term, index)| Entry { term, index, data: Bytes::from_static(b"payload"), ..Entry::default() })
            .collect()
    }

    /// Entries 4 to 6 of terms 4 to 6 above a snapshot at 3.
    fn storage() -> MemoryStorage {
        let mut storage = MemoryStorage::new();
        let metadata = SnapshotMetadata { index: 3, term: 3, ..SnapshotMetadata::default() };
        storage.apply_snapshot(Snapshot { metadata: Some(metadata), ..Snapshot::default() }).unwrap();
        storage.append(entries(4, &[4, 5, 6])).unwrap();
        storage
    }

    fn check(storage: &MemoryStorage, first: u64, terms: &[u64]) {
        let held: Vec<_> = storage.entries.iter().map(|entry| (entry.index, entry.term)).collect();
        assert_eq!(held, terms.iter().zip(first..).map(|(&term, index)| (index, term)).collect::<Vec<_>>());
        assert_eq!(storage.size_bytes, storage.entries.iter().map(encoded_size).sum::<u64>());
        assert_eq!((storage.first_index().get(), storage.last_index().get()), (first, first + terms.len() as u64 - 1));
    }

    #[test]
    fn append_follows_replaces_and_skips() {
        let table: [(u64, &[u64], &[u64]); 5] = [
            (1, &[1, 2], &[4, 5, 6]),
            (2, &[2, 3, 4, 5], &[4, 5]),
            (4, &[4, 5, 6, 6], &[4, 5, 6, 6]),
            (5, &[7], &[4, 7]),
            (7, &[7, 8], &[4, 5, 6, 7, 8]),
        ];
        for (from, appended, after) in table {
            let mut storage = storage();
            storage.append(entries(from, appended)).unwrap();
            check(&storage, 4, after);
        }
        assert_eq!(storage().append(entries(8, &[8])), Err(StorageError::Unavailable));
    }

    #[test]
    fn terms_and_entries_answer_within_the_window() {
        let storage = storage();
        let terms: Vec<_> = (2..=7).map(|index| storage.term(Index::new(index)).map(Term::get)).collect();
        let gone = Err(StorageError::Compacted);
        assert_eq!(terms, [gone, Ok(3), Ok(4), Ok(5), Ok(6), Err(StorageError::Unavailable)]);
        assert_eq!(storage.term(Index::new(u64::MAX)), Err(StorageError::Unavailable));
        assert_eq!(storage.entries(Index::new(3), Index::new(5), u64::MAX), Err(StorageError::Compacted));
        assert_eq!(storage.entries(Index::new(4), Index::new(8), u64::MAX), Err(StorageError::Unavailable));
        let size = encoded_size(&storage.entries[0]);
        for (max_size, count) in [(0, 1), (size, 1), (2 * size, 2), (3 * size - 1, 2), (3 * size, 3), (u64::MAX, 3)] {
            assert_eq!(
                storage.entries(Index::new(4), Index::new(7), max_size).unwrap().len(),
                count,
                "max size {max_size}"
            );
        }
    }

    #[test]
    fn compaction_keeps_the_term_below() {
        let mut storage = storage();
        assert_eq!(storage.compact(Index::new(3)), Err(StorageError::Compacted));
        assert_eq!(storage.compact(Index::new(7)), Err(StorageError::Unavailable));
        storage.compact(Index::new(5)).unwrap();
        check(&storage, 6, &[6]);
        assert_eq!(
            (storage.term(Index::new(4)), storage.term(Index::new(5))),
            (Err(StorageError::Compacted), Ok(Term::new(5)))
        );
        storage.compact(Index::new(6)).unwrap();
        assert!(storage.is_empty());
        assert_eq!((storage.first_index().get(), storage.last_index().get(), storage.size_bytes()), (7, 6, 0));
    }

    #[test]
    fn compaction_by_size_stops_at_the_limit_index() {
        let size = encoded_size(&storage().entries[0]);
        for (bytes, limit, first, terms) in [
            (3 * size, 6, 4, &[4, 5, 6][..]),
            (2 * size, 6, 5, &[5, 6]),
            (0, 4, 5, &[5, 6]),
            (0, 3, 4, &[4, 5, 6]),
            (0, 99, 7, &[]),
        ] {
            let mut storage = storage();
            storage.compact_to_bytes(bytes, Index::new(limit));
            check(&storage, first, terms);
            assert_eq!(storage.term(Index::new(first - 1)), Ok(Term::new(first - 1)), "the term below stays");
        }
    }

    #[test]
    fn snapshots_only_get_newer() {
        let mut storage = storage();
        let membership = ConfState { voters: vec![1], ..ConfState::default() };
        assert_eq!(
            storage.create_snapshot(Index::new(3), None, Bytes::new()).unwrap_err(),
            StorageError::SnapshotOutOfDate
        );
        assert_eq!(storage.create_snapshot(Index::new(7), None, Bytes::new()).unwrap_err(), StorageError::Unavailable);
        storage.create_snapshot(Index::new(4), Some(membership.clone()), Bytes::from_static(b"x")).unwrap();
        let next = storage.create_snapshot(Index::new(5), None, Bytes::new()).unwrap();
        assert_eq!(next.metadata, Some(SnapshotMetadata { conf_state: Some(membership), index: 5, term: 5 }));
        assert_eq!(storage.apply_snapshot(next_at(5)), Err(StorageError::SnapshotOutOfDate));
        storage.apply_snapshot(next_at(9)).unwrap();
        assert_eq!((storage.first_index().get(), storage.last_index().get()), (10, 9));
    }

    fn next_at(index: u64) -> Snapshot {
        let metadata = SnapshotMetadata { index, term: 9, ..SnapshotMetadata::default() };
        Snapshot { metadata: Some(metadata), ..Snapshot::default() }
    }
}
