//! Converts a Dolmen member's directory into one that etcd can start from.
//!
//! The store is brought up to the log's commit index in memory and written as a database. The new log contains a
//! snapshot record at that index, the uncommitted entries after it, and term and vote. The member's own directory is
//! not changed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use dolmen_env::{Disk, Mono, RealDisk};
use dolmen_machine::{FatalError, Machine};
use dolmen_mvcc::RangeError;
use dolmen_node::{StartError, alone};
use dolmen_proto::raftpb::{Entry, SnapshotMetadata};
use dolmen_proto::walpb;
use dolmen_types::{Index, hex_id};
use dolmen_wal::{Recovered, Wal, WalError, WalOptions};
use serde_json::json;

use crate::closed::{MemberError, OfflineMember};
use crate::files::{BuildDir, DiskError, IoContext, Overlay, PlaceError, bucket, is_taken, write_db};
use crate::import::append;
use crate::migrate::{STORAGE_VERSION, Version};
use crate::owner::NewOwner;
use crate::report::{Level, Report};
use crate::snap;

/// Options of [`export`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportOptions {
    /// The member's data directory.
    pub data_dir: PathBuf,
    /// `None`: `<data-dir>/member/wal`.
    pub wal_dir: Option<PathBuf>,
    /// The data directory to create.
    pub to: PathBuf,
    /// The target etcd version: `3.5` to `3.7`. `None` for the version of the cluster, or 3.6 for its sole member.
    pub target_version: Option<String>,
}

/// Why the export failed.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("data-dir {dir:?} not empty or could not be read")]
    DataDir { dir: PathBuf },
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error("target version {got:?} not supported: use 3.5, 3.6 or 3.7")]
    Target { got: String },
    #[error("reading the log; if the WAL is in a separate directory, pass --wal-dir")]
    Wal(#[from] WalError),
    #[error("the store is at index {applied}, but no log begins at or below that index: WAL files are missing")]
    MissingLog { applied: Index },
    #[error(
        "the end of the log of {dir:?} is missing, as in a copy of a running member, so this member must not vote \
         in its cluster: make it a single-member cluster with `dolmen rescue`, start and stop it once, and then \
         export it"
    )]
    Incomplete { dir: PathBuf },
    #[error("checking for an unfinished rescue")]
    Marker(#[source] Box<StartError>),
    #[error("applying the log")]
    Apply(#[from] FatalError),
    #[error("reading the store")]
    Read(#[from] RangeError),
    #[error("writing the database")]
    Write(#[from] dolmen_bolt::WriteError),
    #[error(transparent)]
    Place(#[from] PlaceError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Exports on the real disk. What root exports into another user's directory belongs to that user.
///
/// # Errors
/// See [`ExportError`]; the member's files are unchanged.
pub fn export(options: &ExportOptions, report: &mut dyn Report) -> Result<(), ExportError> {
    let owners = NewOwner::find(&options.to, None);
    export_on(&(Arc::new(RealDisk) as Arc<dyn Disk>), options, WalOptions::default(), report)?;
    owners.iter().for_each(|owner| owner.apply(report));
    Ok(())
}

/// As [`export`] on any disk, with `wal` as the settings of the new log.
///
/// # Errors
/// As [`export`].
pub fn export_on(
    disk: &Arc<dyn Disk>,
    options: &ExportOptions,
    wal: WalOptions,
    report: &mut dyn Report,
) -> Result<(), ExportError> {
    let target = match options.target_version.as_deref() {
        None => None,
        Some("3.5") => Some(Version::V3_5),
        Some("3.6") => Some(Version::V3_6),
        Some("3.7") => Some(Version::V3_7),
        Some(other) => return Err(ExportError::Target { got: other.to_owned() }),
    };
    if is_taken(&**disk, &options.to) {
        return Err(ExportError::DataDir { dir: options.to.clone() });
    }
    let config = dolmen_machine::Config::default();
    let mut member = OfflineMember::open(disk, &options.data_dir, options.wal_dir.as_deref(), config)?;
    let (recovered, is_incomplete) = read_log(&**disk, &member)?;
    let machine = &mut member.machine;
    apply(machine, &recovered.entries, Index::new(recovered.hard_state.commit))?;
    if is_incomplete {
        if machine.membership().members.len() > 1 {
            return Err(ExportError::Incomplete { dir: options.data_dir.clone() });
        }
        let warning = "the end of the log is missing, as in a copy of a running member; exporting without those writes";
        report.log(Level::Warn, warning, &[]);
    }
    // Both etcd 3.6 and 3.7 start from 3.6 data, and a sole member has no peers whose cluster version it must match.
    let membership = machine.membership();
    let is_sole_at_3_7 = membership.members.len() == 1 && membership.cluster_version.as_deref() == Some("3.7.0");
    let target = target.or(is_sole_at_3_7.then_some(Version::V3_6));
    let position = machine.position();
    let fields = [
        ("data-dir", json!(options.data_dir.display().to_string())),
        ("to", json!(options.to.display().to_string())),
        ("local-member-id", json!(recovered.metadata.node_id.to_string())),
        ("cluster-id", json!(hex_id(recovered.metadata.cluster_id))),
        ("index", json!(position.index)),
        ("term", json!(recovered.hard_state.term)),
        ("revision", json!(machine.store().revision())),
    ];
    report.log(Level::Info, "exporting to an etcd data directory", &fields);

    let mut build_dir = BuildDir::prepare(&**disk, &options.to)?;
    let built = Build { disk, machine, recovered: &recovered, target, build_dir: &build_dir, wal }.run(report);
    if built.is_err() {
        build_dir.clean(&**disk);
    }
    built?;
    build_dir.finish(&**disk)?;
    report.log(Level::Info, "exported to an etcd data directory", &fields);
    Ok(())
}

/// Number of entries that are applied before the state machine commits them as one batch.
const APPLY_BATCH: usize = 1000;

/// Reads a member's log from a snapshot record at or before the store's position. Also returns whether the end of the
/// log is missing.
pub(crate) fn read_log(disk: &dyn Disk, member: &OfflineMember) -> Result<(Recovered, bool), ExportError> {
    let (dir, applied) = (&member.layout.wal, member.machine.applied());
    let mut log = Wal::read_ignoring_slots(disk, dir, applied)?.ok_or(ExportError::MissingLog { applied })?;
    // The store was copied after the log, and holds more.
    if log.entries.last().is_some_and(|last| last.position().index < applied) {
        log.entries.clear();
    }
    // An interrupted rescue has already removed the WAL's slot files, which are the evidence that its end is missing.
    let is_accepted = alone::has_accepted_incomplete_log(disk, &member.layout);
    let is_accepted = is_accepted.map_err(|error| ExportError::Marker(Box::new(error)))?;
    Ok((log, is_accepted || Wal::is_incomplete(disk, dir)?))
}

/// Applies the entries that the store lacks, up to index `last`. The changes stay in memory, because the store's disk
/// jobs are never run.
pub(crate) fn apply(machine: &mut Machine, entries: &[Entry], last: Index) -> Result<(), ExportError> {
    let mut waiting = 0;
    for entry in entries {
        let index = entry.position().index;
        if index <= machine.applied() || index > last {
            continue;
        }
        machine.apply(entry, Mono::default())?;
        let _no_hash_is_made = machine.take_compaction();
        waiting += 1;
        if waiting == APPLY_BATCH {
            machine.commit();
            waiting = 0;
        }
    }
    machine.commit();
    Ok(())
}

struct Build<'a> {
    disk: &'a Arc<dyn Disk>,
    machine: &'a Machine,
    recovered: &'a Recovered,
    target: Option<Version>,
    build_dir: &'a BuildDir,
    wal: WalOptions,
}

impl Build<'_> {
    fn run(&self, report: &mut dyn Report) -> Result<(), ExportError> {
        let Self { disk, machine, recovered, target, build_dir, wal } = *self;
        let position = machine.position();
        let source = machine.snapshot_source()?;
        let mut membership = machine.membership().clone();
        let mut replaced = BTreeMap::new();
        if let Some(target) = target {
            let text = target.text();
            let set = |name: &str, key: &'static [u8]| -> Result<BTreeMap<Bytes, Bytes>, ExportError> {
                let mut pairs = bucket(&source, name.as_bytes()).map_err(dolmen_bolt::WriteError::from)?;
                pairs.insert(Bytes::from_static(key), text.clone());
                Ok(pairs)
            };
            let mut meta = set("meta", STORAGE_VERSION)?;
            if target == Version::V3_5 {
                // etcd 3.5 has no such field.
                meta.remove(STORAGE_VERSION);
            }
            replaced.insert(Bytes::from_static(b"meta"), meta);
            replaced.insert(Bytes::from_static(b"cluster"), set("cluster", b"clusterVersion")?);
            membership.cluster_version = Some(format!("{target}.0"));
        }
        let snap_dir = build_dir.member.join("snap");
        write_db(&**disk, &snap_dir.join("db"), &Overlay { under: &source, replaced }, report)?;

        let conf_state = Some(position.conf_state.clone());
        let (index, term) = (position.index.get(), position.term.get());
        let metadata = SnapshotMetadata { index, term, conf_state: conf_state.clone() };
        let legacy = membership.to_v2_store_json(position.index).into();
        if position.index > Index::ZERO {
            snap::write(&**disk, &snap_dir, metadata, legacy).doing("write", &snap_dir)?;
        }

        let wal_dir = build_dir.member.join("wal");
        let mut wal = Wal::create(disk.clone(), &wal_dir, recovered.metadata, wal)?;
        if position.index > Index::ZERO {
            let mark = walpb::Snapshot { index, term, conf_state };
            wal.append_snapshot(&mark)?;
        }
        let behind = recovered.entries.partition_point(|entry| entry.position().index <= position.index);
        append(&mut wal, &recovered.entries[behind..])?;
        let mut state = recovered.hard_state;
        state.commit = state.commit.max(index);
        state.term = state.term.max(term);
        wal.append(Some(&state), &[])?;
        wal.close()?;
        Ok(Wal::remove_slots(&**disk, &wal_dir)?)
    }
}
