//! Inspects the surviving members of a cluster that has lost its quorum, and finds the most up-to-date one.
//!
//! A member that continues alone keeps its whole log ([`dolmen_node::alone`]), so the whole log is applied to the
//! store, in memory, before it is inspected. The directories are not changed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_env::{Disk, OwnerKeepingDisk};
use dolmen_machine::{Member, Timeline};
use dolmen_node::{Layout, StartError, alone};
use dolmen_types::{ClusterId, Index, LogPosition, MemberId};

use crate::counters::Counters;
use crate::export::{ExportError, WithLog, apply, open_with_log};
use crate::owner::disk_of_member;

/// The stored state of one surviving member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivor {
    pub data_dir: PathBuf,
    pub member_id: MemberId,
    pub cluster_id: ClusterId,
    /// The last entry of its log.
    pub last: LogPosition,
    pub revision: i64,
    pub keys: u64,
    /// When its last revision was made, in milliseconds since 1970; 0 if unknown.
    pub time_ms: u64,
    /// Identifies the line of history that the member belongs to. Logs of different timelines cannot be compared.
    pub timeline: Option<Timeline>,
    /// All members, as this one knows them.
    pub members: Vec<Member>,
    /// An earlier rescue chose this member to continue alone, and it has not started since.
    pub is_chosen: bool,
    /// The end of its log is missing, as in a copy of a running member.
    pub is_incomplete: bool,
    /// The term of its hard state.
    term: u64,
    /// The entries of its log that its store may lack, and whether each has data.
    log: Vec<(LogPosition, bool)>,
}

/// Why a member cannot be rescued.
#[derive(Debug, thiserror::Error)]
pub enum RescueError {
    #[error(transparent)]
    Read(#[from] ExportError),
    #[error("{} belongs to a member that was removed from its cluster", dir.display())]
    Removed { dir: PathBuf },
    #[error(transparent)]
    Start(#[from] StartError),
}

/// Inspects the data of a stopped member.
///
/// # Errors
/// See [`RescueError`].
pub fn survivor(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Survivor, RescueError> {
    survivor_on(&disk_of_member(&Layout::new(data_dir, wal_dir)), data_dir, wal_dir)
}

/// As [`survivor`], on any disk.
///
/// # Errors
/// As [`survivor`].
pub fn survivor_on(disk: &Arc<dyn Disk>, data_dir: &Path, wal_dir: Option<&Path>) -> Result<Survivor, RescueError> {
    let layout = Layout::new(data_dir, wal_dir);
    let WithLog { mut member, log, is_incomplete } = open_with_log(disk, &layout, dolmen_machine::Config::default())?;
    let (own, applied) = (log.metadata.node_id, member.machine.position());
    let commit = applied.index.max(Index::new(log.hard_state.commit));
    let Some((_, end)) = alone::kept(own, &applied.conf_state, applied.index, commit, &log.entries) else {
        return Err(RescueError::Removed { dir: data_dir.to_owned() });
    };
    let applied = LogPosition { index: applied.index, term: applied.term };
    apply(&mut member.machine, &log.entries, end)?;
    let kept = log.entries.iter().filter(|entry| entry.position().index <= end);
    let kept: Vec<_> = kept.map(|entry| (entry.position(), !entry.data.is_empty())).collect();
    // An interrupted start may have raised the revision already.
    let jump = alone::pending_jump(&**disk, &layout)?;
    Ok(Survivor {
        data_dir: data_dir.to_owned(),
        member_id: own,
        cluster_id: log.metadata.cluster_id,
        last: kept.last().map_or(applied, |(position, _)| *position),
        revision: jump.map_or(member.machine.store().revision(), |jump| jump.fork),
        keys: member.machine.store().keys(),
        time_ms: member.machine.times().time_of(member.machine.store().revision()),
        timeline: member.machine.timeline().cloned(),
        members: member.machine.membership().members.values().cloned().collect(),
        is_chosen: alone::is_forced_at_next_start(&**disk, &layout)?,
        is_incomplete,
        term: log.hard_state.term,
        log: kept,
    })
}

impl Survivor {
    /// The survivor that raft would elect: it has every committed entry that any survivor has. On a tie, the first one.
    pub fn best(survivors: &[Survivor]) -> Option<&Survivor> {
        survivors.iter().rev().max_by_key(|one| (one.last.term, one.last.index))
    }

    /// The member's name, or its id if it has never published a name.
    pub fn name(&self) -> String {
        let own = self.members.iter().find(|member| member.id == self.member_id);
        let name = own.map(|member| member.name.clone()).filter(|name| !name.is_empty());
        name.unwrap_or_else(|| self.member_id.to_string())
    }

    /// How many changes `other` holds that this one lacks.
    pub fn lacks(&self, other: &Survivor) -> u64 {
        let has = |position: &LogPosition| {
            let at = self.log.binary_search_by_key(&position.index, |(own, _)| own.index);
            at.is_ok_and(|at| self.log[at].0 == *position)
        };
        let begin = |one: &Survivor| one.log.first().map_or(one.last.index, |(first, _)| first.index.previous());
        // Logs that agree on an entry agree on all earlier ones. Entries before the start of a log are committed, and
        // are in its store.
        let common = other.log.iter().rev().map(|(position, _)| position).find(|position| has(position));
        let common = common.map_or_else(|| begin(self).min(other.last.index), |position| position.index);
        let later = other.log.iter().filter(|(position, holds)| position.index > common && *holds).count() as u64;
        later + begin(other).get().saturating_sub(self.last.index.get())
    }

    /// Makes this member the only one of its cluster at its next start. Returns the revision and term at which it will
    /// continue, which are above its own and above those `known` from other sources.
    ///
    /// # Errors
    /// The member is running, or the disk fails.
    pub fn rescue(&self, disk: &dyn Disk, known: Counters) -> Result<Counters, RescueError> {
        let layout = Layout::new(&self.data_dir, None);
        let disk = &OwnerKeepingDisk::new(disk, &self.data_dir, &layout.wal);
        let pending = alone::pending_jump(disk, &layout)?;
        let pending = pending.map(|jump| Counters { revision: jump.revision, term: jump.term }).unwrap_or_default();
        let next = Counters::highest([Counters::highest([known, self.counters()]).with_margin(), pending]);
        let jump = alone::Jump { fork: self.revision, revision: next.revision, term: next.term };
        alone::jump_at_next_start(disk, &layout, jump)?;
        Ok(next)
    }

    /// The highest revision and term that it has seen.
    pub fn counters(&self) -> Counters {
        Counters { revision: self.revision, term: self.term.max(self.last.term.get()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log with entries of these terms from index `first` on; 0 stands for an empty entry of the previous term.
    fn with_log(first: u64, terms: &[u64]) -> Survivor {
        let (mut log, mut last) = (Vec::new(), 1);
        for (index, term) in (first..).zip(terms) {
            last = if *term == 0 { last } else { *term };
            log.push((LogPosition { index: Index::new(index), term: dolmen_types::Term::new(last) }, *term > 0));
        }
        Survivor {
            data_dir: PathBuf::new(),
            member_id: MemberId::new(1).expect("not 0"),
            cluster_id: 1,
            last: log.last().expect("a log").0,
            revision: 1,
            keys: 0,
            time_ms: 0,
            timeline: None,
            members: Vec::new(),
            is_chosen: false,
            is_incomplete: false,
            term: 1,
            log,
        }
    }

    #[test]
    fn the_best_survivor_has_all_committed_entries() {
        let (long, new) = (with_log(1, &[1, 1, 1, 1, 1]), with_log(1, &[1, 1, 2, 0]));
        let all = [long.clone(), new.clone(), new.clone()];
        assert!(std::ptr::eq(Survivor::best(&all).expect("one"), &raw const all[1]));
        assert_eq!((long.lacks(&new), new.lacks(&long), new.lacks(&new)), (1, 3, 0));
    }

    #[test]
    fn entries_before_the_log_count_as_stored() {
        let (ahead, behind) = (with_log(8, &[1, 1, 1]), with_log(1, &[1, 1, 1]));
        assert_eq!((ahead.lacks(&behind), behind.lacks(&ahead)), (0, 7));
    }
}
