//! Implements `--force-new-cluster`: a member of a cluster that has lost its quorum continues alone.
//!
//! The whole log is kept, with keys, leases and users, even the part that this member does not know to be committed: members
//! learn of commits one message later, and clients may already have got their responses. Configuration changes that remove
//! all other members are appended as if they had been committed. The removed ids are never reused, so a member that returns
//! is told that it was removed, and must rejoin with an empty data directory. An entry before them begins a new
//! [`Timeline`].
//!
//! Writing only some of these changes is dangerous: a member that started with them in its log could win an election
//! among the old members, whose logs are the correct ones. So a marker file next to the log records that they are being
//! written. While it exists, every start writes them again, with or without the flag. Setting the marker on a stopped
//! member is enough to make it the only member at its next start ([`force_at_next_start`]).
//!
//! The marker of a rescue also holds a [`Jump`]. No entry could make etcd or an older release skip revisions, so the
//! start applies the log, raises the store's revision, and makes the log begin after the last applied entry. New
//! members then get a snapshot.
//!
//! A flag that is left in place would repeat all this after the cluster has grown again, whenever this member starts before
//! the others, and lose the writes that it has missed. So the flag removes members only if the start before did not have it.

use std::path::PathBuf;

use dolmen_env::{Disk, Mono, OpenMode};
use dolmen_machine::{ConfChangeContext, Machine, Member, OpenError, Timeline, follow_conf_change};
use dolmen_proto::raftpb::{ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState};
use dolmen_proto::walpb;
use dolmen_revlog::Hint;
use dolmen_types::{Index, MemberId, Term};
use dolmen_wal::Wal;
use prost::Message;

use crate::start::{Layout, StartError, lock};

const MARKER: &str = "force-new-cluster";
/// The name of a marker file that exists if the last start had `--force-new-cluster`.
const FLAG_USED: &str = "force-new-cluster.used";
/// Exists next to the marker if the loss of the log's last entries was accepted.
const INCOMPLETE: &str = "force-new-cluster.incomplete";

/// Where a rescued member continues, so that clients see no revision or term twice. The numbers are absolute, so a start that
/// is interrupted can repeat the jump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Jump {
    /// The member's last revision before the jump.
    pub fork: i64,
    pub revision: i64,
    pub term: u64,
}

impl Jump {
    /// The format version: the first word in the marker file.
    const VERSION: &str = "v1";

    fn text(self) -> String {
        format!("{} {} {} {}\n", Self::VERSION, self.fork, self.revision, self.term)
    }

    fn parse(text: &str) -> Option<Self> {
        let words: Vec<&str> = text.strip_suffix('\n')?.split(' ').collect();
        let [Self::VERSION, fork, revision, term] = words[..] else { return None };
        Some(Self { fork: fork.parse().ok()?, revision: revision.parse().ok()?, term: term.parse().ok()? })
    }
}

/// As [`force_at_next_start`], and that start also raises the revision and the term as `jump` says.
///
/// # Errors
/// The member is running, or the disk fails.
pub fn jump_at_next_start(disk: &dyn Disk, layout: &Layout, jump: Jump) -> Result<(), StartError> {
    let _lock = lock(disk, layout)?;
    let marker = Marker::new(disk, layout);
    disk.write_atomic(&marker.dir.join(MARKER), jump.text().as_bytes()).map_err(|source| marker.failed(source))
}

/// The revision jump that a rescue has requested and no start has completed yet.
///
/// # Errors
/// The marker cannot be read.
pub fn pending_jump(disk: &dyn Disk, layout: &Layout) -> Result<Option<Jump>, StartError> {
    Marker::new(disk, layout).jump()
}

/// Marks a stopped member so that its next start makes it the only member. Durable on return.
///
/// # Errors
/// The member is running, or the disk fails.
pub fn force_at_next_start(disk: &dyn Disk, layout: &Layout) -> Result<(), StartError> {
    let _lock = lock(disk, layout)?;
    Marker::new(disk, layout).set()
}

/// Whether the next start of a member makes it the only one.
///
/// # Errors
/// The folder cannot be read.
pub fn is_forced_at_next_start(disk: &dyn Disk, layout: &Layout) -> Result<bool, StartError> {
    Marker::new(disk, layout).is_set()
}

/// Whether a start may give up what the member's log lacks, because it continues alone. `has_flag`: it has
/// `--force-new-cluster`.
///
/// # Errors
/// The folder cannot be read.
pub fn accepts_loss(disk: &dyn Disk, layout: &Layout, has_flag: bool) -> Result<bool, StartError> {
    let marker = Marker::new(disk, layout);
    Ok(marker.is_set()? || has_flag && !marker.is_flag_left_in_place()?)
}

/// Lets a member that is about to continue alone start from a log whose end is missing, and returns whether it is missing.
/// The marker file that forces a cluster of one is written before the record of the log's true length is removed, so
/// the member can never vote in its old cluster again.
///
/// # Errors
/// The member runs, the log has other damage, or the disk fails.
pub fn accept_incomplete_log(disk: &dyn Disk, layout: &Layout) -> Result<bool, StartError> {
    let _lock = lock(disk, layout)?;
    let marker = Marker::new(disk, layout);
    if marker.is_flag_left_in_place()? || !Wal::is_incomplete(disk, layout.log())? {
        return Ok(false);
    }
    marker.update(true)?;
    marker.incomplete().set()?;
    Wal::remove_slots(disk, layout.log())?;
    Ok(true)
}

/// Returns whether a member may start from a log that is older than its store, because it is about to continue alone.
/// The marker is set before the log is brought to the store's position, for the same reason as in
/// [`accept_incomplete_log`]. `has_flag`: this start has `--force-new-cluster`.
pub(crate) fn accept_older_log(disk: &dyn Disk, layout: &Layout, has_flag: bool) -> Result<bool, StartError> {
    let marker = Marker::new(disk, layout);
    if has_flag && !marker.is_flag_left_in_place()? {
        marker.update(true)?;
    }
    if !marker.is_set()? {
        return Ok(false);
    }
    marker.incomplete().set()?;
    Ok(true)
}

/// Whether [`accept_incomplete_log`] has accepted the loss of the log's last entries, and the member is not yet the
/// only one.
///
/// # Errors
/// The folder cannot be read.
pub fn has_accepted_incomplete_log(disk: &dyn Disk, layout: &Layout) -> Result<bool, StartError> {
    Marker::new(disk, layout).incomplete().is_set()
}

/// The part of a member's log that follows the entries its store has applied.
pub(crate) struct Log<'a> {
    pub(crate) wal: &'a mut Wal,
    pub(crate) entries: &'a mut Vec<Entry>,
    pub(crate) hard_state: &'a mut HardState,
}

/// A file in the member's directory.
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

    /// Whether a `--force-new-cluster` would only be left over from the last start. It then does not mean that the
    /// operator accepts losing writes.
    fn is_flag_left_in_place(&self) -> Result<bool, StartError> {
        Ok(self.flag_used().is_set()? && !self.is_set()?)
    }

    /// Marks that entries were lost, so that even a sole member begins a new timeline.
    fn incomplete(&self) -> Self {
        Self { disk: self.disk, dir: self.dir.clone(), name: INCOMPLETE }
    }

    /// Sets or removes the marker, durably, unless it is already in that state.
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

    fn jump(&self) -> Result<Option<Jump>, StartError> {
        let text = self.is_set()?.then(|| self.disk.read(&self.dir.join(self.name))).transpose();
        let text = text.map_err(|source| self.failed(source))?.filter(|text| !text.is_empty());
        let damaged = || {
            self.failed(std::io::Error::other(format!(
                "{MARKER} is damaged: delete this file and run the rescue again"
            )))
        };
        text.map(|text| Jump::parse(&String::from_utf8_lossy(&text)).ok_or_else(damaged)).transpose()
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

/// Makes this member the only one. `state`: raft's configuration as `machine` has applied it. `timeline` begins if
/// there are other members to remove, entries were lost, or the revision jumps. Otherwise, this only commits the whole
/// log. After a jump, returns the WAL snapshot record at which the log now begins.
///
/// # Errors
/// The member is no longer part of the cluster, the flag was left in place, or the disk fails.
pub(crate) fn force_single_member(
    marker: &Marker<'_>,
    state: &ConfState,
    machine: &mut Machine,
    mut timeline: Timeline,
    log: Log<'_>,
    now: Mono,
) -> Result<Option<walpb::Snapshot>, StartError> {
    let Log { wal, entries, hard_state } = log;
    let (applied, jump) = (machine.applied(), marker.jump()?);
    let own = wal.metadata().node_id;
    let commit = applied.max(Index::new(hard_state.commit));
    let Some((state, last)) = kept(own, state, applied, commit, entries) else {
        return Err(StartError::Removed { dir: marker.dir.clone() });
    };
    let learner = state.learners.contains(&own.get());
    let others = state.voters.iter().chain(&state.learners).copied().filter(|id| *id != own.get());
    // There must always be a voter.
    let changes: Vec<ConfChange> = learner.then(|| promotion(own)).into_iter().chain(others.map(removal)).collect();
    if !changes.is_empty() && marker.is_flag_left_in_place()? {
        let dir = marker.dir.parent().unwrap_or(&marker.dir).to_owned();
        return Err(StartError::FlagLeftInPlace { dir });
    }
    let begins_timeline = !changes.is_empty() || jump.is_some() || marker.incomplete().is_set()?;
    // The removals may be in the log without being committed, if an earlier attempt was interrupted.
    if begins_timeline || last > commit {
        marker.update(true)?;
        // Begin a new term, in which this member has voted for itself.
        let mut term = entries.last().map_or(0, |entry| entry.term).max(hard_state.term) + 1;
        if let Some(jump) = jump {
            (term, timeline.revision, timeline.fork) = (term.max(jump.term), jump.revision, Some(jump.fork));
        }
        entries.retain(|entry| entry.position().index <= last);
        let from = entries.len();
        // The timeline entry comes first, so that a crash cannot leave the removals without it.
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
    let mark = jump.map(|jump| raise(machine, std::mem::take(entries), jump.revision, now)).transpose()?;
    if let Some(mark) = &mark {
        wal.append_snapshot(mark)?;
        wal.sync()?;
    }
    marker.incomplete().update(false)?;
    marker.update(false).map(|()| mark)
}

/// Applies the entries, and raises the revision in the batch of the last one. Returns the position, once it is durable.
fn raise(machine: &mut Machine, entries: Vec<Entry>, revision: i64, now: Mono) -> Result<walpb::Snapshot, StartError> {
    let applied = machine.applied();
    for entry in entries.into_iter().filter(|entry| entry.position().index > applied) {
        machine.commit();
        machine.apply(&entry, now)?;
        let _no_hash_is_made = machine.take_compaction();
    }
    machine.store_mut().raise(revision);
    machine.commit();
    while machine.store_mut().compact_step(usize::MAX) {}
    let (position, log) = (machine.position(), machine.store_mut().log());
    while log.durable_index() < position.index {
        let job = log.next_job(now, Hint::Sync).expect("a batch is unwritten and no job is running");
        log.finish_job(job.run().map_err(OpenError::from)?);
    }
    Ok(walpb::Snapshot {
        index: position.index.get(),
        term: position.term.get(),
        conf_state: Some(position.conf_state),
    })
}

/// Returns raft's configuration and the last index of the log that a member keeps when it continues alone. `state`: the
/// configuration at `applied`. `None` if the member was removed.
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
            // This entry removes the member itself and may never have been committed, so stop before it.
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
