//! Makes a new cluster, with new ids, from everything that a stopped member holds. The member's directory is not changed.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use dolmen_env::Disk;
use dolmen_machine::{ConfChangeContext, Config};
use dolmen_proto::raftpb::{ConfChange, Entry, EntryType};
use dolmen_types::{Index, LogPosition, MemberId};
use dolmen_wal::WalOptions;
use prost::Message as _;

use crate::closed::OfflineMember;
use crate::export::{ExportError, apply, read_log};
use crate::files::write_db;
use crate::report::Report;
use crate::restore::{RestoreError, RestoreOptions, restore_on};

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
    let member = OfflineMember::open(disk, data_dir, None, config)?;
    let ((log, _is_incomplete), applied) = (read_log(&**disk, &member)?, member.machine.position());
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

/// Writes the state of the member in `data_dir` to the new file `to.snapshot`, and restores that. The whole log is
/// applied, because clients may have got responses for entries that this member does not know to be committed.
///
/// # Errors
/// See [`ForkError`]. The file may be left behind.
pub fn fork(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    config: Config,
    to: &RestoreOptions,
    report: &mut dyn Report,
) -> Result<(), ForkError> {
    let mut member = OfflineMember::open(disk, data_dir, None, config).map_err(ExportError::from)?;
    // A copy of a running member may lack the end of its log. That is safe: lost votes do not matter under new ids.
    let (log, _is_incomplete) = read_log(&**disk, &member)?;
    apply(&mut member.machine, &log.entries, Index::new(u64::MAX))?;
    let source = member.machine.snapshot_source().map_err(ExportError::from)?;
    write_db(&**disk, &to.snapshot, &source, report).map_err(ExportError::from)?;
    Ok(restore_on(disk, &RestoreOptions { takes_snapshot: true, ..to.clone() }, WalOptions::default(), report)?)
}
