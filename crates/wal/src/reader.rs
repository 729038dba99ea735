//! Reads committed entries while the log is being written, for members that need entries no longer held in memory.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use dolmen_env::{Disk, DiskFile, OpenMode};
use dolmen_proto::raftpb::{Entry, HardState};
use dolmen_proto::walpb::Snapshot;
use dolmen_types::{Index, LogPosition, Term};
use prost::Message as _;

use crate::error::{Context, WalError};
use crate::names::{self, SegmentName};
use crate::record::{self, InvalidRecord, Record, RecordKind};

/// Bytes that are read at a time, unless a record is larger.
const WINDOW_BYTES: u64 = 256 << 10;

/// Reads a log from a given entry on, one batch at a time. It takes no lock and keeps no file open between calls.
pub struct LogReader {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Position of the next record; `None` before the first.
    place: Option<(SegmentName, u64)>,
    /// Position of the entry before those in `waiting`; its term is 0 until the entry was read.
    previous: LogPosition,
    /// Entries read but not returned yet. A later record may still replace those that are not committed.
    waiting: VecDeque<Entry>,
    bytes: usize,
    committed: Index,
}

/// Consecutive committed entries.
#[derive(Clone, Debug, PartialEq)]
pub struct Stretch {
    /// Position of the entry before them.
    pub previous: LogPosition,
    pub entries: Vec<Entry>,
}

impl LogReader {
    /// Starts after the entry `after`, which the log must still contain.
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf, after: Index) -> Self {
        let (place, waiting) = (None, VecDeque::new());
        let previous = LogPosition { index: after, term: Term::ZERO };
        Self { disk, dir, place, previous, waiting, bytes: 0, committed: Index::ZERO }
    }

    /// Returns the next entries: at most about `bytes` of data, but at least one. `None` when there are no more, when
    /// the log does not go back that far or has a gap, and for records written by etcd, which have no checksum of their
    /// own.
    ///
    /// # Errors
    /// `Io`, also when the segment has been removed in the meantime.
    pub fn read(&mut self, bytes: usize) -> Result<Option<Stretch>, WalError> {
        let segments = names::list(self.disk.as_ref(), &self.dir).context("list", &self.dir)?;
        let begin = || names::holding(&segments, self.previous.index).map(|at| (segments[at], 0));
        let Some((mut name, mut offset)) = self.place.or_else(begin) else { return Ok(None) };
        while !self.has(bytes) {
            let path = name.path(&self.dir);
            let file = self.disk.open(&path, OpenMode::Read).context("open", &path)?;
            let Some(stopped) = self.read_segment(&*file, name.seq, &mut offset, bytes).context("read", &path)? else {
                return Ok(None);
            };
            // The last segment may end in a record that is being written: the next call begins there.
            match segments.iter().find(|next| next.seq == name.seq + 1) {
                Some(_) if !matches!(stopped, InvalidRecord::End | InvalidRecord::Zero) => return Ok(None),
                Some(next) if !self.has(bytes) => (name, offset) = (*next, 0),
                _ => break,
            }
        }
        self.place = Some((name, offset));
        Ok(self.drain_committed(bytes))
    }

    /// Takes records from `offset` on until `bytes` are waiting, and returns why it stopped; `None` as [`LogReader::read`].
    /// The file is not mapped, because the log may truncate its last segment at any time.
    fn read_segment(
        &mut self,
        file: &dyn DiskFile,
        seq: u64,
        offset: &mut u64,
        bytes: usize,
    ) -> io::Result<Option<InvalidRecord>> {
        let mut window = Vec::new();
        loop {
            let (start, left) = (*offset, file.len()?.saturating_sub(*offset));
            window.resize(left.min(WINDOW_BYTES.max(window.len() as u64)) as usize, 0);
            match file.read_exact_at(&mut window, start) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && file.len()? < start + left => continue,
                result => result?,
            }
            let stopped = loop {
                match record::decode_first(&window[(*offset - start) as usize..], seq, *offset) {
                    Ok(record) if record.synced.is_none() || !self.take(&record) => return Ok(None),
                    Ok(record) => *offset += record.frame_len,
                    Err(bad) => break bad,
                }
                if self.has(bytes) {
                    return Ok(Some(InvalidRecord::End));
                }
            };
            let ends_window = matches!(stopped, InvalidRecord::End | InvalidRecord::Short | InvalidRecord::Overlong);
            if !ends_window || window.len() as u64 == left {
                return Ok(Some(stopped));
            }
            if *offset == start {
                // One record is larger than the window.
                window.resize(2 * window.len(), 0);
            }
        }
    }

    /// Whether committed entries of at least that many bytes are waiting.
    fn has(&self, bytes: usize) -> bool {
        self.bytes >= bytes && self.waiting.front().is_some_and(|first| first.position().index <= self.committed)
    }

    /// Processes a record; false when this log cannot provide the requested entries.
    fn take(&mut self, record: &Record<'_>) -> bool {
        match record.kind {
            RecordKind::Crc | RecordKind::Metadata => true,
            RecordKind::State => {
                HardState::decode(record.data).map(|state| self.committed = Index::new(state.commit)).is_ok()
            }
            RecordKind::Snapshot => Snapshot::decode(record.data).is_ok_and(|mark| self.agrees(mark.position())),
            RecordKind::Entry => record::entry_position(record.data).is_some_and(|at| self.take_entry(at, record.data)),
        }
    }

    /// A later entry replaces an earlier one with its index, and everything after that one.
    fn take_entry(&mut self, at: LogPosition, data: &[u8]) -> bool {
        let before = self.previous.index;
        let kept = at.index.saturating_sub(before.next()) as usize;
        if kept > self.waiting.len() {
            return false;
        }
        self.bytes -= self.waiting.drain(kept..).map(|entry| entry.data.len()).sum::<usize>();
        if at.index <= before {
            self.previous.term = if at.index == before { at.term } else { Term::ZERO };
            return true;
        }
        let Ok(entry) = Entry::decode(data) else { return false };
        self.bytes += entry.data.len();
        self.waiting.push_back(entry);
        true
    }

    /// Whether a snapshot record matches the entries read. Otherwise it came with a leader's snapshot, which replaced
    /// the log.
    fn agrees(&mut self, mark: LogPosition) -> bool {
        match mark.index.checked_sub(self.previous.index) {
            None => true,
            Some(0) if self.previous.term == Term::ZERO => {
                self.previous.term = mark.term;
                true
            }
            Some(0) => self.previous.term == mark.term,
            Some(above) => self.waiting.get(above as usize - 1).is_some_and(|entry| entry.position().term == mark.term),
        }
    }

    fn drain_committed(&mut self, bytes: usize) -> Option<Stretch> {
        if self.previous.term == Term::ZERO && self.previous.index > Index::ZERO {
            return None;
        }
        let (previous, mut entries, mut given) = (self.previous, Vec::new(), 0);
        while given < bytes
            && let Some(entry) = self.waiting.pop_front_if(|entry| entry.position().index <= self.committed)
        {
            given += entry.data.len().max(1);
            self.previous = entry.position();
            entries.push(entry);
        }
        self.bytes -= entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        (!entries.is_empty()).then_some(Stretch { previous, entries })
    }
}
