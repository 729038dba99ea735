//! Implements `--force-new-cluster`: a member of a cluster that has lost its quorum continues alone.
//!
//! The whole log is kept, with keys, leases and users, even the part that this member does not know to be committed: members
//! learn of commits one message later, and clients may already have got their responses. Configuration changes that remove
//! all other members are appended as if they had been committed. The removed ids are never reused, so a member that returns
//! is told that it was removed, and must rejoin with an empty data directory. An entry before them begins a new
//! [`Timeline`].
//!
//! Half of these changes would be a poison: a member that began with them in its log could win an election among the others,
//! who know better. So a marker beside the log says that they are being written. As long as it is there, every start writes
//! them anew, whether it was asked to or not. To set that marker on a member that is stopped is all it takes to have it go on
//! alone from its next start ([`go_on_from_next_start`]).
//!
//! A flag that is left in place would repeat all this after the cluster has grown again, whenever this member starts before
//! the others, and lose the writes that it has missed. So the flag removes members only if the start before did not have it.

use std::path::PathBuf;

use dolmen_env::{Disk, OpenMode};
use dolmen_machine::{ConfChangeContext, Member, Timeline, follow_conf_change};
use dolmen_proto::raftpb::{ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState};
use dolmen_types::{Index, MemberId, Term};
use dolmen_wal::Wal;
use prost::Message;

use crate::start::{Layout, StartError, lock};

const MARKER: &str = "force-new-cluster";
/// Exists if the last start had the flag.
const FLAG_USED: &str = "force-new-cluster.used";
/// Exists beside the marker if the end of the log was given up.
const INCOMPLETE: &str = "force-new-cluster.incomplete";

/// Has the next start of a stopped member make it the only one. Durable on return.
///
/// # Errors
/// The member runs; the disk.
pub fn go_on_from_next_start(disk: &dyn Disk, layout: &Layout) -> Result<(), StartError> {
    let _lock = lock(disk, layout)?;
    Marker::new(disk, layout).set()
}

/// Whether the next start of a member makes it the only one.
///
/// # Errors
/// The folder cannot be read.
pub fn is_to_go_on(disk: &dyn Disk, layout: &Layout) -> Result<bool, StartError> {
    Marker::new(disk, layout).is_set()
}

/// Lets a member that is about to continue alone start from a log whose end is missing, and returns whether it is missing.
/// The marker is set before the proof of the loss is removed, so the member can never vote in its old cluster again.
///
/// # Errors
/// The member runs, the log has other damage, or the disk fails.
pub fn accept_incomplete_log(disk: &dyn Disk, layout: &Layout) -> Result<bool, StartError> {
    let _lock = lock(disk, layout)?;
    let marker = Marker::new(disk, layout);
    // A flag that was left in place is no decision to give up writes.
    let is_left_in_place = marker.flag_used().is_set()? && !marker.is_set()?;
    if is_left_in_place || !Wal::is_incomplete(disk, &layout.wal)? {
        return Ok(false);
    }
    marker.set()?;
    marker.incomplete().set()?;
    Wal::remove_slots(disk, &layout.wal)?;
    Ok(true)
}

/// Whether [`accept_incomplete_log`] has given up the end of the log, and the member is not yet the only one.
///
/// # Errors
/// The folder cannot be read.
pub fn has_accepted_incomplete_log(disk: &dyn Disk, layout: &Layout) -> Result<bool, StartError> {
    Marker::new(disk, layout).incomplete().is_set()
}

/// The log of a member behind what its store has applied.
pub(crate) struct Log<'a> {
    pub(crate) wal: &'a mut Wal,
    pub(crate) entries: &'a mut Vec<Entry>,
    pub(crate) hard_state: &'a mut HardState,
}

/// An empty file in the member's directory.
pub(crate) struct Marker<'a> {
    disk: &'a dyn Disk,
    dir: PathBuf,
    name: &'static str,
}

impl<'a> Marker<'a> {
    /// Marks an unfinished conversion to a single-member cluster.
    pub(crate) fn new(disk: &'a dyn Disk, layout: &Layout) -> Self {
        Self { disk, dir: layout.member.clone(), name: MARKER }
    }

    /// Marks that the last start had `--force-new-cluster`.
    pub(crate) fn flag_used(&self) -> Self {
        Self { disk: self.disk, dir: self.dir.clone(), name: FLAG_USED }
    }

    /// Marks that entries were given up, so that even a sole member begins a new timeline.
    fn incomplete(&self) -> Self {
        Self { disk: self.disk, dir: self.dir.clone(), name: INCOMPLETE }
    }

    /// Sets or removes the marker, durably, unless it is as wanted.
    pub(crate) fn update(&self, wanted: bool) -> Result<(), StartError> {
        match (self.is_set()?, wanted) {
            (false, true) => self.set(),
            (true, false) => self.remove(),
            _ => Ok(()),
        }
    }

    /// Whether the marker exists.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub(crate) fn is_set(&self) -> Result<bool, StartError> {
        self.disk.exists(&self.dir.join(self.name)).map_err(|source| self.failed(source))
    }

    /// Sets the marker, durably.
    fn set(&self) -> Result<(), StartError> {
        let made = self.disk.open(&self.dir.join(self.name), OpenMode::Truncate).map(drop);
        made.and_then(|()| self.disk.sync_dir(&self.dir)).map_err(|source| self.failed(source))
    }

    fn remove(&self) -> Result<(), StartError> {
        let gone = self.disk.remove_file(&self.dir.join(self.name));
        gone.and_then(|()| self.disk.sync_dir(&self.dir)).map_err(|source| self.failed(source))
    }

    fn failed(&self, source: std::io::Error) -> StartError {
        StartError::Directory { dir: self.dir.clone(), source }
    }
}

/// Makes this member the only one. `state`: raft's configuration as of `applied`. `timeline` begins if there are other
/// members to remove, or if entries were given up. Otherwise, this only commits the whole log.
///
/// # Errors
/// The member is no longer part of the cluster, the flag was left in place, or the disk fails.
pub(crate) fn go_on(
    marker: &Marker<'_>,
    state: &ConfState,
    applied: Index,
    timeline: &Timeline,
    log: Log<'_>,
) -> Result<(), StartError> {
    let Log { wal, entries, hard_state } = log;
    let own = wal.metadata().node_id;
    let commit = applied.max(Index::new(hard_state.commit));
    let Some((state, last)) = kept(own, state, applied, commit, entries) else {
        return Err(StartError::Removed { dir: marker.dir.clone() });
    };
    let learner = state.learners.contains(&own.get());
    let others = state.voters.iter().chain(&state.learners).copied().filter(|id| *id != own.get());
    // There must always be a voter.
    let changes: Vec<ConfChange> = learner.then(|| promotion(own)).into_iter().chain(others.map(removal)).collect();
    if !changes.is_empty() && !marker.is_set()? && marker.flag_used().is_set()? {
        let dir = marker.dir.parent().unwrap_or(&marker.dir).to_owned();
        return Err(StartError::FlagLeftInPlace { dir });
    }
    let begins_timeline = !changes.is_empty() || marker.incomplete().is_set()?;
    // The removals may be in the log without being committed, if an earlier attempt was interrupted.
    if begins_timeline || last > commit {
        marker.update(true)?;
        // Begin a new term, in which this member has voted for itself.
        let term = entries.last().map_or(0, |entry| entry.term).max(hard_state.term) + 1;
        entries.retain(|entry| entry.position().index <= last);
        let from = entries.len();
        // First, so that no crash leaves the removals without it.
        let begin = begins_timeline.then(|| timeline.request(Term::new(term)).encode_to_vec());
        let begin = begin.map(|request| (EntryType::EntryNormal, request));
        let changes = changes.iter().map(|change| (EntryType::EntryConfChange, change.encode_to_vec()));
        for (index, (kind, data)) in (last.next().get()..).zip(begin.into_iter().chain(changes)) {
            entries.push(Entry { term, index, r#type: kind as i32, data: data.into() });
        }
        *hard_state = HardState { term, vote: own.get(), commit: (last + (entries.len() - from) as u64).get() };
        wal.append(Some(hard_state), &entries[from..])?;
        wal.sync()?;
    }
    marker.incomplete().update(false)?;
    marker.update(false)
}

/// How far the log reaches that a member goes on with alone, and raft's configuration there. `state`: that of `applied`.
/// `None`: it is no member any more.
pub fn kept(
    own: MemberId,
    state: &ConfState,
    applied: Index,
    commit: Index,
    entries: &[Entry],
) -> Option<(ConfState, Index)> {
    let is_member = |state: &ConfState| state.voters.contains(&own.get()) || state.learners.contains(&own.get());
    let (mut state, mut last) = (state.clone(), applied);
    for entry in entries.iter().filter(|entry| entry.position().index > applied) {
        let before = state.clone();
        follow_conf_change(&mut state, entry);
        if is_member(&before) && !is_member(&state) && entry.position().index > commit {
            // Its own removal, on which nobody may have agreed.
            state = before;
            break;
        }
        last = entry.position().index;
    }
    is_member(&state).then_some((state, last))
}

fn promotion(id: MemberId) -> ConfChange {
    let context = ConfChangeContext { is_promote: true, ..ConfChangeContext::new(Member::new(id, Vec::new())) };
    ConfChange { node_id: id.get(), context: context.to_json(), ..ConfChange::default() }
}

fn removal(node_id: u64) -> ConfChange {
    ConfChange { node_id, r#type: ConfChangeType::ConfChangeRemoveNode as i32, ..ConfChange::default() }
}
