//! Makes a new cluster, with new ids, from everything that a stopped member holds. The member's directory is not changed.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use dolmen_env::Disk;
use dolmen_machine::{ConfChangeContext, Config};
use dolmen_node::Layout;
use dolmen_proto::raftpb::{ConfChange, Entry, EntryType};
use dolmen_types::{Index, LogPosition, MemberId};
use dolmen_wal::Wal;
use prost::Message as _;

use crate::export::{ExportError, WithLog, apply, open_with_log};
use crate::files::{IoContext, rename, write_db};
use crate::legacy::misplaced::has_attached_disk;
use crate::replace::{self, Operation, ReplaceError, Replacement};
use crate::report::Report;
use crate::restore::{RestoreError, RestoreOptions};
use crate::revert::copy_etcd_files;
use crate::stage::Target;

/// The addresses that a stopped member knows, and how far its log reaches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredPeers {
    /// The peer URLs of each member in its store, and those that the rest of its log names.
    pub urls: BTreeMap<MemberId, Vec<String>>,
    pub last: LogPosition,
}

/// Reads the peer URLs of a stopped member without applying its log.
///
/// # Errors
/// The member is running, or its store or log cannot be read.
pub fn stored_peers(disk: &Arc<dyn Disk>, data_dir: &Path, config: Config) -> Result<StoredPeers, ExportError> {
    let WithLog { member, log, .. } = open_with_log(disk, &Layout::new(data_dir, None), config)?;
    let applied = member.machine.position();
    let unapplied = || log.entries.iter().filter(|entry| entry.position().index > applied.index);
    let logged = unapplied()
        .filter(|entry| entry.r#type == EntryType::EntryConfChange as i32)
        .filter_map(|entry| ConfChangeContext::of(&ConfChange::decode(entry.data.clone()).ok()?).ok()?)
        .map(|context| context.member);
    let mut urls = BTreeMap::<_, Vec<_>>::new();
    for known in member.machine.membership().members.values().cloned().chain(logged) {
        urls.entry(known.id).or_default().extend(known.peer_urls);
    }
    urls.retain(|_, urls| !urls.is_empty());
    let stored = LogPosition { index: applied.index, term: applied.term };
    Ok(StoredPeers { urls, last: unapplied().next_back().map_or(stored, Entry::position) })
}

/// Why the new cluster could not be created.
#[derive(Debug, thiserror::Error)]
pub enum ForkError {
    #[error(transparent)]
    Read(#[from] ExportError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

/// Restores the state of the member in `data_dir` as `to` says. The whole log is applied, because clients may have got
/// responses for entries that this member does not know to be committed.
///
/// # Errors
/// See [`ForkError`].
pub fn fork(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    config: Config,
    to: &RestoreOptions,
    report: &mut dyn Report,
) -> Result<(), ForkError> {
    // A copy of a running member may lack the end of its log. That is safe: lost votes do not matter under new ids.
    let WithLog { mut member, log, .. } = open_with_log(disk, &Layout::new(data_dir, None), config)?;
    apply(&mut member.machine, &log.entries, Index::new(u64::MAX))?;
    let source = member.machine.snapshot_source().map_err(ExportError::from)?;
    let staged = Target::on(disk.clone(), to).stage_database(report, |options, report| {
        write_db(&**disk, &options.snapshot, &source, report).map_err(ExportError::from)?;
        Ok::<_, ForkError>(RestoreOptions { takes_snapshot: true, ..options.clone() })
    })?;
    Ok(staged.install(report)?)
}

/// Puts the result of a [`fork`] in the place of a member that was [set aside](crate::set_aside); atomic, and durable on
/// return. Does nothing if the fork is unfinished, or if there is a member.
///
/// # Errors
/// See [`ReplaceError`].
pub fn install_fork(disk: &Arc<dyn Disk>, fork: &Layout, layout: &Layout) -> Result<(), ReplaceError> {
    let exists = |path: &Path| disk.exists(path).doing("stat", path);
    replace::resume(&**disk, layout)?;
    if !exists(&fork.member)? {
        return Ok(());
    }
    if !exists(&layout.member)? {
        return Ok(rename(&**disk, &fork.member, &layout.member)?);
    }
    let has_member = exists(&layout.store())? || Wal::exists(&**disk, &layout.wal).doing("read", &layout.wal)?;
    if has_attached_disk(&**disk, layout) && !has_member {
        let replacement = Replacement::begin(disk, layout, Operation::Restore)?;
        copy_etcd_files(&**disk, fork, &replacement.new)?;
        replacement.commit()?;
    }
    Ok(())
}
