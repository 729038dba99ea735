//! Converts a Dolmen member's directory into one that etcd can start from.
//!
//! The store is brought up to the log's commit index in memory and written as a database. The new log contains a
//! snapshot record at that index, the uncommitted entries after it, and term and vote. The result is a new data
//! directory, or [replaces](crate::replace) the member's files, which are kept unchanged.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use dolmen_env::{Disk, Mono};
use dolmen_machine::{Config, FatalError, Machine};
use dolmen_mvcc::RangeError;
use dolmen_node::{Layout, StartError, alone};
use dolmen_proto::raftpb::{Entry, SnapshotMetadata};
use dolmen_proto::walpb;
use dolmen_types::{Index, hex_id};
use dolmen_wal::{Location, Recovered, Wal, WalError, WalOptions};
use serde_json::{Value, json};

use crate::build_dir::{BuildDir, PlaceError, check_target};
use crate::closed::{MemberError, OfflineMember, lock_member};
use crate::files::{DiskError, IoContext, Overlay, bucket, parent_of, write_db};
use crate::import::append;
use crate::legacy::misplaced::{Misplaced, Misplacement, misplaced};
use crate::migrate::{STORAGE_VERSION, Version};
use crate::owner::{NewOwner, disk_of_member};
use crate::refusal::{Admitted, Refusal};
use crate::replace::{self, Operation, ReplaceError, Replaced, Replacement};
use crate::report::{Level, Report};
use crate::snap;
use crate::state::examine;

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

/// Options of [`export_in_place`]. Their meaning is that in [`ExportOptions`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InPlaceOptions {
    pub layout: Layout,
    pub target_version: Option<String>,
}

/// Why the export failed.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error("target version {got:?} not supported: use 3.5, 3.6 or 3.7")]
    Target { got: String },
    #[error("reading the log; if the WAL is in a separate directory, pass --wal-dir")]
    Wal(#[from] WalError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(
        "the end of the log of {dir:?} is missing, as in a copy of a running member, so this member must not vote \
         in its cluster: make it a single-member cluster with `dolmen rescue`, start and stop it once, and then \
         export it"
    )]
    Incomplete { dir: PathBuf },
    #[error("{}. `dolmen doctor` and a start of the member print the command that repairs this", .0.problem())]
    Misplaced(Misplaced),
    #[error(
        "{dir:?} has a rescue that takes effect only at its next start, and an export would lack it: start and stop the \
         member once, and then export it"
    )]
    RescuePending { dir: PathBuf },
    #[error(
        "an interrupted {} of this member was finished first, so it has etcd's files now, and nothing more was done",
        .0.name()
    )]
    Resumed(Operation),
    #[error(transparent)]
    Replace(#[from] ReplaceError),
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
    let disk = disk_of_member(&Layout::new(&options.data_dir, options.wal_dir.as_deref()));
    export_for(&disk, options, WalOptions::default(), &owners, report)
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
    export_for(disk, options, wal, &[], report)
}

fn export_for(
    disk: &Arc<dyn Disk>,
    options: &ExportOptions,
    wal: WalOptions,
    owners: &[NewOwner],
    report: &mut dyn Report,
) -> Result<(), ExportError> {
    let target = parse_target(options.target_version.as_deref())?;
    let layout = Layout::new(&options.to, None);
    check_target(&**disk, &layout)?;
    let source = Source::open(disk, &options.data_dir, options.wal_dir.as_deref(), target, report)?;
    let fields = source.fields(&options.data_dir, &options.to);
    report.log(Level::Info, "exporting to an etcd data directory", &fields);

    let build_dir = BuildDir::begin(disk, layout)?;
    source.write(disk, &build_dir.new, wal, report)?;
    owners.iter().for_each(|owner| owner.apply(report));
    build_dir.finish()?;
    report.log(Level::Info, "exported to an etcd data directory", &fields);
    Ok(())
}

/// Replaces a member's files by their export, on the real disk. The new files have the owner of their directories.
///
/// # Errors
/// See [`ExportError`]. Unless the disk fails, the member's files are unchanged.
pub fn export_in_place(options: &InPlaceOptions, report: &mut dyn Report) -> Result<Replaced, ExportError> {
    export_in_place_on(&disk_of_member(&options.layout), options, WalOptions::default(), report)
}

/// As [`export_in_place`] on any disk, with `wal` as the settings of the new log.
///
/// # Errors
/// As [`export_in_place`].
pub fn export_in_place_on(
    disk: &Arc<dyn Disk>,
    options: &InPlaceOptions,
    wal: WalOptions,
    report: &mut dyn Report,
) -> Result<Replaced, ExportError> {
    let layout = &options.layout;
    let target = parse_target(options.target_version.as_deref())?;
    if let Some(resumed) = prepare_return(&**disk, layout, Operation::Export)? {
        return Ok(resumed);
    }
    let data_dir = parent_of(&layout.member);
    let source = Source::open(disk, data_dir, Some(&layout.wal), target, report)?;
    let fields = source.fields(data_dir, data_dir);
    report.log(Level::Info, "exporting to an etcd data directory", &fields);
    replace::check_log_space(&**disk, layout, source.unapplied().iter().map(|entry| entry.data.len()))?;
    let replacement = Replacement::begin(disk, layout, Operation::Export)?;
    source.write(disk, &replacement.new, wal, report)?;
    let replaced = replacement.commit()?;
    report.log(Level::Info, "exported to an etcd data directory", &fields);
    Ok(replaced)
}

/// What precedes a return to etcd in the member's own directories. Returns the result of an earlier attempt at the same
/// `operation`, if only its last steps were missing.
pub(crate) fn prepare_return(
    disk: &dyn Disk,
    layout: &Layout,
    operation: Operation,
) -> Result<Option<Replaced>, ExportError> {
    match replace::resume(disk, layout)? {
        Some(resumed) if resumed.operation == operation => return Ok(Some(resumed)),
        Some(Replaced { operation: other @ (Operation::Export | Operation::Revert), .. }) => {
            return Err(ExportError::Resumed(other));
        }
        _ => {}
    }
    // After a reboot, etcd would find another log than the one that it is given now.
    match misplaced(disk, layout).filter(|found| found.kind != Misplacement::RanOnOldLog) {
        Some(found) => Err(ExportError::Misplaced(found)),
        None => Ok(None),
    }
}

fn parse_target(version: Option<&str>) -> Result<Option<Version>, ExportError> {
    match version {
        None => Ok(None),
        Some("3.5") => Ok(Some(Version::V3_5)),
        Some("3.6") => Ok(Some(Version::V3_6)),
        Some("3.7") => Ok(Some(Version::V3_7)),
        Some(other) => Err(ExportError::Target { got: other.to_owned() }),
    }
}

/// Number of entries that are applied before the state machine commits them as one batch.
const APPLY_BATCH: usize = 1000;

/// A stopped member with its log.
pub(crate) struct WithLog {
    pub member: OfflineMember,
    /// From a snapshot record at or before the store's position.
    pub log: Recovered,
    /// Whether the end of the log is missing.
    pub is_incomplete: bool,
}

/// Locks a member and reads its log. The store is opened only if both can be used, so a refusal changes nothing.
pub(crate) fn open_with_log(disk: &Arc<dyn Disk>, layout: &Layout, config: Config) -> Result<WithLog, ExportError> {
    let lock = lock_member(&**disk, layout)?;
    let dir = parent_of(&layout.member).to_owned();
    if dolmen_revlog::is_absent(&**disk, &layout.store()) {
        return Err(MemberError::NoMember { dir }.into());
    }
    let (applied, is_incomplete) = match examine(&**disk, layout, false)?.admit(layout, true)? {
        Admitted::Member { stored, is_incomplete, .. } => (stored, is_incomplete),
        Admitted::Empty | Admitted::Etcd => return Err(MemberError::NoMember { dir }.into()),
        Admitted::Replacing | Admitted::Ready => return Err(MemberError::Converting { dir }.into()),
    };
    let missing_log = || Refusal::from(StartError::MissingLog { applied, dir: layout.wal.clone() });
    let mut log = Wal::read_ignoring_slots(&**disk, &layout.wal, applied)?.ok_or_else(missing_log)?;
    if applied == Index::ZERO {
        dolmen_node::check_empty_store(&**disk, layout, &log.snapshots).map_err(Refusal::from)?;
    }
    // The store was copied after the log, and holds more.
    if log.entries.last().is_some_and(|last| last.position().index < applied) {
        log.entries.clear();
    }
    // An interrupted rescue has already removed the WAL's slot files, which are the evidence that its end is missing.
    let is_accepted = alone::has_accepted_incomplete_log(&**disk, layout).map_err(Refusal::from)?;
    let member = OfflineMember::open(disk, layout, lock, config)?;
    Ok(WithLog { member, log, is_incomplete: is_incomplete || is_accepted })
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

/// A member that has applied its committed entries, in memory.
struct Source {
    member: OfflineMember,
    recovered: Recovered,
    target: Option<Version>,
}

impl Source {
    fn open(
        disk: &Arc<dyn Disk>,
        data_dir: &Path,
        wal_dir: Option<&Path>,
        target: Option<Version>,
        report: &mut dyn Report,
    ) -> Result<Self, ExportError> {
        let layout = Layout::new(data_dir, wal_dir);
        let WithLog { mut member, log: recovered, is_incomplete } = open_with_log(disk, &layout, Config::default())?;
        apply(&mut member.machine, &recovered.entries, Index::new(recovered.hard_state.commit))?;
        let membership = member.machine.membership();
        let has_others = membership.members.len() > 1;
        if is_incomplete && has_others {
            return Err(ExportError::Incomplete { dir: data_dir.to_owned() });
        }
        // That start removes the other members, and raises the revision.
        if alone::is_forced_at_next_start(&**disk, &layout).map_err(Refusal::from)?
            && (has_others || alone::pending_jump(&**disk, &layout).map_err(Refusal::from)?.is_some())
        {
            return Err(ExportError::RescuePending { dir: data_dir.to_owned() });
        }
        if is_incomplete {
            let warning =
                "the end of the log is missing, as in a copy of a running member; exporting without those writes";
            report.log(Level::Warn, warning, &[]);
        }
        // Both etcd 3.6 and 3.7 start from 3.6 data, and a sole member has no peers whose cluster version it must match.
        let is_sole_at_3_7 = membership.members.len() == 1 && membership.cluster_version.as_deref() == Some("3.7.0");
        let target = target.or(is_sole_at_3_7.then_some(Version::V3_6));
        Ok(Self { member, recovered, target })
    }

    /// The fields of the log lines.
    fn fields(&self, data_dir: &Path, to: &Path) -> [(&'static str, Value); 7] {
        let Self { member: OfflineMember { machine, .. }, recovered, .. } = self;
        [
            ("data-dir", json!(data_dir.display().to_string())),
            ("to", json!(to.display().to_string())),
            ("local-member-id", json!(recovered.metadata.node_id.to_string())),
            ("cluster-id", json!(hex_id(recovered.metadata.cluster_id))),
            ("index", json!(machine.applied())),
            ("term", json!(recovered.hard_state.term)),
            ("revision", json!(machine.store().revision())),
        ]
    }

    /// The entries that go into the new log.
    fn unapplied(&self) -> &[Entry] {
        let entries = &self.recovered.entries;
        &entries[entries.partition_point(|entry| entry.position().index <= self.member.machine.applied())..]
    }

    /// Writes etcd's files.
    fn write(
        &self,
        disk: &Arc<dyn Disk>,
        new: &Layout,
        wal: WalOptions,
        report: &mut dyn Report,
    ) -> Result<(), ExportError> {
        let Self { member: OfflineMember { machine, .. }, recovered, target } = self;
        let position = machine.position();
        let source = machine.snapshot_source()?;
        let mut membership = machine.membership().clone();
        let mut replaced = BTreeMap::new();
        if let Some(target) = *target {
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
        let snap_dir = new.snap();
        disk.create_dir_all(&snap_dir).doing("create", &snap_dir)?;
        write_db(&**disk, &snap_dir.join("db"), &Overlay { under: &source, replaced }, report)?;

        let conf_state = Some(position.conf_state.clone());
        let (index, term) = (position.index.get(), position.term.get());
        let metadata = SnapshotMetadata { index, term, conf_state: conf_state.clone() };
        let legacy = membership.to_v2_store_json(position.index).into();
        if position.index > Index::ZERO {
            snap::write(&**disk, &snap_dir, metadata, legacy).doing("write", &snap_dir)?;
        }
        disk.sync_dir(&snap_dir).doing("sync", &snap_dir)?;

        let location = Location::new(&new.wal, &new.wal);
        let mut wal = Wal::create(disk.clone(), location.clone(), recovered.metadata, wal)?;
        if position.index > Index::ZERO {
            let mark = walpb::Snapshot { index, term, conf_state };
            wal.append_snapshot(&mark)?;
        }
        append(&mut wal, self.unapplied())?;
        let mut state = recovered.hard_state;
        state.commit = state.commit.max(index);
        state.term = state.term.max(term);
        wal.append(Some(&state), &[])?;
        wal.close()?;
        Ok(Wal::remove_slots(&**disk, location)?)
    }
}
