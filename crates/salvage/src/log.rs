//! The entries that are left of the raft log, without their content.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use dolmen_machine::{Origin, Timeline};
use dolmen_proto::raftpb::Entry;
use dolmen_proto::walpb::Snapshot;
use dolmen_types::{LogPosition, MemberId};
use dolmen_wal::{Metadata, Piece, Synced};
use prost::Message;

use crate::files::{Files, Place, SECTOR_BYTES, read_segment};
use crate::request::{Kind, Request};
use crate::{Error, Progress, Step};

/// No real log has an index above this, and sums of such indexes do not overflow.
pub(crate) const MAX_INDEX: u64 = 1 << 62;

#[derive(Clone, Copy, Debug)]
pub(crate) struct LoggedEntry {
    pub index: u64,
    pub term: u64,
    pub kind: Kind,
    pub place: Place,
}

#[derive(Default)]
pub(crate) struct Log {
    /// Whether any segment has a valid record.
    pub exists: bool,
    /// Whether the slots or the segments name different members.
    pub is_foreign: bool,
    /// By ascending index, with gaps where entries are lost.
    pub entries: Vec<LoggedEntry>,
    /// The highest index that a record shows to be committed.
    pub commit: u64,
    /// Whether its last bytes are no whole record.
    pub has_torn_end: bool,
    /// Whether it ends before the position in the slots, or its last file is empty or ends within a record.
    pub is_cut_short: bool,
    /// The highest index that has existed and may not be readable; 0 if there is no sign of one.
    pub lost_end: u64,
    /// Whether any entry shows that the cluster has had users.
    pub has_users: bool,
    pub damaged_files: Vec<PathBuf>,
    owner: Option<Metadata>,
    snapshots: Vec<Snapshot>,
    /// Whether a rescue or the like has changed the state without an entry.
    has_other_origin: bool,
    /// The commit index at the last damage or end of a segment, until the next entry.
    commit_before_break: Option<u64>,
    /// Whether there was damage since the last entry.
    is_after_damage: bool,
    /// The position in `entries` of the first one after the last damage in this segment.
    first_after_damage: Option<usize>,
    files: Files,
}

impl Log {
    /// Reads the segments among `names`, which are sorted.
    pub(crate) fn read(
        dir: &Path,
        names: &[String],
        synced: Option<Synced>,
        progress: Progress<'_>,
    ) -> Result<Self, Error> {
        let segments = names.iter().filter_map(|name| Some((dolmen_wal::segment_number(name)?, dir.join(name))));
        let segments: Vec<(u64, PathBuf)> = segments.collect();
        let total_bytes = segments.iter().filter_map(|(_, path)| path.metadata().ok()).map(|found| found.len()).sum();
        let mut log = Self::default();
        let mut done_bytes = 0;
        let mut end = None;
        for (seq, path) in segments {
            let bytes = read_segment(&path)?;
            let file = log.files.add_closed(&path);
            log.is_after_damage |= end.is_some_and(|(before, _)| before + 1 != seq);
            log.first_after_damage = None;
            let mut is_damaged = false;
            let valid_bytes = dolmen_wal::scan_segment(&bytes, seq, &mut |piece| {
                log.has_torn_end = matches!(piece, Piece::Damage { .. });
                is_damaged |= log.has_torn_end;
                log.take(piece, file, &bytes);
            });
            log.exists |= valid_bytes > 0;
            // The last segment is allocated in advance, so zeros follow a torn write.
            log.is_cut_short = bytes.is_empty() || log.has_torn_end && !bytes.ends_with(&[0; SECTOR_BYTES]);
            // One that ends with a whole record was cut too, but perhaps by etcd, which repairs a torn write that way.
            log.has_torn_end |= valid_bytes == bytes.len() as u64;
            if is_damaged || valid_bytes == 0 {
                log.damaged_files.push(path);
            }
            // The segment may have been cut, or the next one may be missing.
            log.commit_before_break.get_or_insert(log.commit);
            end = Some((seq, valid_bytes));
            done_bytes += bytes.len() as u64;
            progress(Step::ReadLog, done_bytes, total_bytes)?;
        }
        if let Some(synced) = synced {
            log.is_foreign |= log.owner.is_some_and(|owner| owner != synced.owner);
            if end < Some((synced.seq, synced.offset)) {
                log.is_cut_short = true;
                log.lost_end = log.lost_end.max(synced.index.get().min(MAX_INDEX));
            }
        }
        Ok(log)
    }

    fn take(&mut self, piece: Piece<'_>, file: u32, segment: &Bytes) {
        match piece {
            Piece::Metadata(owner) => self.is_foreign |= *self.owner.get_or_insert(owner) != owner,
            Piece::State(state) => {
                if self.is_after_damage {
                    self.drop_replaced(state.term);
                }
                self.commit = self.commit.max(state.commit.min(MAX_INDEX));
            }
            Piece::Snapshot(snapshot) => {
                // A leader's snapshot replaces a log that disagrees with it.
                if self.term_at(snapshot.index).is_some_and(|term| term != snapshot.term) {
                    self.truncate_after(self.commit.min(snapshot.index.saturating_sub(1)));
                }
                self.snapshots.push(snapshot);
            }
            Piece::Damage { entry, .. } => {
                self.commit_before_break.get_or_insert(self.commit);
                self.is_after_damage = true;
                // What was read since the last damage may have been a client's value, and not records.
                if let Some(first) = self.first_after_damage.take() {
                    let unverified = self.entries.split_off(first.min(self.entries.len()));
                    self.entries.extend(unverified.into_iter().filter(|entry| entry.kind != Kind::Users));
                }
                self.first_after_damage = Some(self.entries.len());
                self.lost_end = entry.map_or(self.lost_end, |position| position.index.get().min(MAX_INDEX));
            }
            Piece::Entry { position, data, offset } if position.index.get() <= MAX_INDEX => {
                let Ok(entry) = Entry::decode(segment.slice_ref(data)) else { return };
                self.push(&entry, Place { file, offset, len: data.len() as u32 });
            }
            Piece::Entry { .. } => {}
        }
    }

    /// An entry replaces the one with its index, and all after that.
    fn push(&mut self, entry: &Entry, place: Place) {
        if self.is_after_damage || self.entries.last().is_some_and(|last| last.index + 1 < entry.index) {
            self.drop_replaced(entry.term);
        }
        self.is_after_damage = false;
        self.commit_before_break = None;
        self.truncate_after(entry.index - 1);
        self.lost_end = 0;
        let request = Request::of(entry);
        let fields = &request.fields;
        self.has_users |= request.kind == Kind::Users
            || fields.authenticate.is_some()
            || fields.header.as_ref().is_some_and(|header| header.auth_revision > 1);
        let timeline = fields.timeline.as_ref().and_then(|it| serde_json::from_slice::<Timeline>(&it.timeline).ok());
        self.has_other_origin |= timeline.is_some_and(|it| !matches!(it.origin, Origin::Founding | Origin::Upgrade));
        if request.kind != Kind::Unknown {
            self.entries.push(LoggedEntry { index: entry.index, term: entry.term, kind: request.kind, place });
        }
    }

    /// In what was lost, a leader of a later `term` may have replaced the entries that were not committed before.
    fn drop_replaced(&mut self, term: u64) {
        if let Some(commit) = self.commit_before_break
            && self.entries.last().is_some_and(|last| last.term != term)
        {
            self.truncate_after(commit);
        }
    }

    fn truncate_after(&mut self, index: u64) {
        self.entries.truncate(self.entries.len() - self.after(index).len());
    }

    /// The entries above an index.
    pub(crate) fn after(&self, index: u64) -> &[LoggedEntry] {
        if self.entries.last().is_none_or(|last| last.index <= index) {
            return &[];
        }
        &self.entries[self.entries.partition_point(|entry| entry.index <= index)..]
    }

    /// The entries up to an index.
    pub(crate) fn up_to(&self, index: u64) -> &[LoggedEntry] {
        &self.entries[..self.entries.len() - self.after(index).len()]
    }

    /// The entries up to an index, back to the last gap. There are none if the entry at that index is lost.
    pub(crate) fn run_up_to(&self, index: u64) -> &[LoggedEntry] {
        let entries = self.up_to(index);
        let count = entries.iter().rev().zip((0..=index).rev()).take_while(|(entry, at)| entry.index == *at).count();
        &entries[entries.len() - count..]
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        self.up_to(index).last().filter(|entry| entry.index == index).map(|entry| entry.term)
    }

    /// Whether the log has another entry at a position that was applied.
    pub(crate) fn contradicts(&self, position: LogPosition) -> bool {
        // etcd 3.4 stores no term.
        let term = position.term.get();
        term != 0 && self.term_at(position.index.get()).is_some_and(|logged| logged != term)
    }

    /// Whether the log goes on from an index, or ends exactly there.
    pub(crate) fn continues_from(&self, index: u64) -> bool {
        let is_snapshot = self.snapshots.iter().any(|snapshot| snapshot.index == index);
        index > 0 && (is_snapshot || self.term_at(index).is_some() || self.term_at(index + 1).is_some())
    }

    /// Whether the log begins with a restore, which writes a snapshot record right after the members.
    pub(crate) fn is_from_restore(&self) -> bool {
        let founders = self.entries.iter().take_while(|entry| entry.kind == Kind::Members).count() as u64;
        self.snapshots.iter().any(|snapshot| (1..=founders).contains(&snapshot.index))
    }

    /// Whether it has nothing but what a restore has written.
    pub(crate) fn is_only_restore(&self) -> bool {
        self.is_from_restore() && self.entries.iter().all(|entry| entry.kind == Kind::Members)
    }

    /// The highest index of an entry or a snapshot record.
    pub(crate) fn end(&self) -> u64 {
        let snapshots = self.snapshots.iter().map(|snapshot| snapshot.index);
        snapshots.chain(self.entries.last().map(|last| last.index)).max().unwrap_or(0)
    }

    /// Whether the log begins with an empty cluster.
    pub(crate) fn is_from_founding(&self) -> bool {
        let has_founder = self.entries.first().is_some_and(|first| first.index == 1 && first.kind == Kind::Members);
        has_founder && !self.is_from_restore() && !self.has_other_origin
    }

    /// The voters in the last snapshot record, if all entries after it can be read, and none changes the members.
    pub(crate) fn voters(&self) -> Option<Vec<u64>> {
        let snapshot = self.snapshots.last()?;
        let later = self.after(snapshot.index);
        let is_whole = later.last().is_none_or(|last| last.index - snapshot.index == later.len() as u64);
        let is_unchanged = is_whole && later.iter().all(|entry| entry.kind != Kind::Members);
        Some(snapshot.conf_state.clone()?.voters).filter(|voters| is_unchanged && !voters.is_empty())
    }

    /// The member that wrote the log.
    pub(crate) fn member(&self) -> Option<MemberId> {
        self.owner.map(|owner| owner.node_id)
    }

    /// # Errors
    /// The segment cannot be read any more.
    pub(crate) fn entry(&self, logged: &LoggedEntry) -> Result<Entry, Error> {
        // It was decoded when it was found.
        Ok(Entry::decode(self.files.read(logged.place)?).unwrap_or_default())
    }

    /// # Errors
    /// The segment cannot be read any more.
    pub(crate) fn request(&self, logged: &LoggedEntry) -> Result<Request, Error> {
        Ok(Request::of(&self.entry(logged)?))
    }
}
