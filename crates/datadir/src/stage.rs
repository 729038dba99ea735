//! Builds the member of a new cluster directly in Dolmen's format. Store and log are the same as after a
//! [`restore`](crate::restore()) and an [`import`](crate::import()), but the data is written only once.
//!
//! The member is built under a temporary name (see [`Target`]), and then renamed to `member`. With a log
//! directory elsewhere, it is renamed to `member.imported` instead, and [`crate::ready`] does the last steps, which the next
//! start completes.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use dolmen_bolt::Source;
use dolmen_env::{Disk, RealDisk};
use dolmen_machine::{agrees, conf_state_json, parse_conf_state};
use dolmen_node::Layout;
use dolmen_revlog::Options;
use dolmen_types::{ClusterId, Revision};
use dolmen_wal::{Location, WalOptions};

use crate::bootstrap::Bootstrap;
use crate::files::{BuildDir, Overlay, PlaceError, bucket, unfinished_path};
use crate::found::supported_version;
use crate::import::{self, ImportError};
use crate::ready::{self, ReadyPaths};
use crate::report::Report;
use crate::restore::{self, RestoreError, RestoreOptions};

/// Why no member was built.
#[derive(Debug, thiserror::Error)]
pub enum StageError {
    #[error(transparent)]
    Target(#[from] RestoreError),
    #[error(transparent)]
    Place(#[from] PlaceError),
    #[error(transparent)]
    Build(#[from] ImportError),
}

/// A complete member that no server starts from yet. Dropping it removes its files.
pub struct Staged {
    disk: Arc<dyn Disk>,
    layout: Layout,
    build_dir: BuildDir,
    pub cluster_id: ClusterId,
}

/// Builds a member from `source`, whose records are read once. It begins at `first_revision`, which must be above them;
/// earlier revisions count as compacted. Of `options`, only the directories and the initial cluster apply;
/// `snapshot` names the source in errors.
///
/// # Errors
/// See [`StageError`]. Existing data is unchanged.
pub fn stage(
    source: &dyn Source,
    first_revision: i64,
    options: &RestoreOptions,
    report: &mut dyn Report,
) -> Result<Staged, StageError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    stage_on(&disk, source, first_revision, options, WalOptions::default(), &Options::default(), report)
}

/// As [`stage`] on any disk, with the settings of the new log and store.
///
/// # Errors
/// See [`StageError`].
pub fn stage_on(
    disk: &Arc<dyn Disk>,
    source: &dyn Source,
    first_revision: i64,
    options: &RestoreOptions,
    wal: WalOptions,
    store: &Options,
    report: &mut dyn Report,
) -> Result<Staged, StageError> {
    Target::at_start(disk, options)?.build(source, first_revision, wal, store, report)
}

/// An empty data directory, and the cluster of the member that is built in it.
pub(crate) struct Target<'a> {
    disk: &'a Arc<dyn Disk>,
    options: &'a RestoreOptions,
    bootstrap: Bootstrap,
    layout: Layout,
    /// Where the member is built.
    unfinished: PathBuf,
}

impl<'a> Target<'a> {
    /// The target of a member that restores itself at startup. If it is killed, its next start repeats the restore.
    fn at_start(disk: &'a Arc<dyn Disk>, options: &'a RestoreOptions) -> Result<Self, RestoreError> {
        let (bootstrap, _) = restore::check_target(&**disk, options)?;
        let layout = Layout::new(&options.data_dir, options.wal_dir.as_deref());
        Ok(Self { disk, options, bootstrap, unfinished: ReadyPaths::new(&layout).staged, layout })
    }

    /// The target of a restore command. If that is killed, a server refuses to start, because it would create an empty
    /// cluster.
    pub(crate) fn for_command(disk: &'a Arc<dyn Disk>, options: &'a RestoreOptions) -> Result<Self, RestoreError> {
        let target = Self::at_start(disk, options)?;
        Ok(Self { unfinished: unfinished_path(&target.layout.member), ..target })
    }

    /// See [`stage`].
    pub(crate) fn build(
        self,
        source: &dyn Source,
        first_revision: i64,
        wal: WalOptions,
        store: &Options,
        report: &mut dyn Report,
    ) -> Result<Staged, StageError> {
        let Self { disk, options, bootstrap, layout, unfinished } = self;
        let source = NewCluster::new(source, &bootstrap, first_revision, options)?;
        let paths = ReadyPaths::new(&layout);
        let to = if layout.wal.starts_with(&layout.member) { &layout.member } else { &paths.ready };
        BuildDir::remove_unfinished(&**disk, &options.data_dir)?;
        let build_dir = BuildDir::at(&**disk, unfinished.clone(), to.clone(), unfinished)?;
        let wal_dir = build_dir.within(&layout.wal).unwrap_or_else(|| build_dir.member.join("wal"));
        let staged = Staged { disk: disk.clone(), layout, build_dir, cluster_id: bootstrap.cluster_id };
        import::build_store(disk, store, &staged.build_dir.member, &source, report)?;
        let (metadata, base, state) = restore::log_start(&bootstrap);
        let location = Location::new(&wal_dir, &staged.build_dir.member);
        import::build_log(disk, location, wal, metadata, &base, &[], &state).map_err(RestoreError::Wal)?;
        Ok(staged)
    }
}

impl Staged {
    /// Moves the staged member into its data directory; durable on return.
    ///
    /// # Errors
    /// The disk fails, or another member was created in the data directory meanwhile.
    pub fn install(mut self) -> Result<(), ImportError> {
        self.build_dir.finish(&*self.disk)?;
        if self.build_dir.to != self.layout.member {
            ready::install(&*self.disk, &self.layout)?;
        }
        Ok(())
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        self.build_dir.clean(&*self.disk);
    }
}

const KEY_BUCKET: &[u8] = b"key";

/// A state with the members, log position and revision of a new cluster.
struct NewCluster<'a> {
    tables: Overlay<'a>,
    /// The key of the empty record that raises the revision.
    last_key: Bytes,
}

impl<'a> NewCluster<'a> {
    fn new(
        under: &'a dyn Source,
        bootstrap: &Bootstrap,
        first_revision: i64,
        options: &RestoreOptions,
    ) -> Result<Self, ImportError> {
        let mut meta = bucket(under, b"meta").map_err(dolmen_mvcc::RestoreError::Source)?;
        let last_key = restore::mark_compacted(&mut meta, Revision::new(first_revision, 0));
        let members = restore::begin_cluster(&mut meta, bootstrap);
        supported_version(&meta, &options.snapshot)?
            .ok_or_else(|| ImportError::Older { path: options.snapshot.clone() })?;
        let stored = meta.get(&b"confState"[..]).and_then(|json| parse_conf_state(json).ok());
        if !stored.is_some_and(|state| agrees(&state, &bootstrap.members)) {
            meta.insert("confState".into(), conf_state_json(&restore::conf_state(bootstrap)).into());
        }
        let replaced = [("meta", meta), ("members", members), ("members_removed", BTreeMap::new())];
        let mut replaced = BTreeMap::from(replaced.map(|(name, rows)| (Bytes::from(name), rows)));
        if !under.buckets().iter().any(|name| name == KEY_BUCKET) {
            replaced.insert(KEY_BUCKET.into(), BTreeMap::new());
        }
        Ok(Self { tables: Overlay { under, replaced }, last_key })
    }
}

impl Source for NewCluster<'_> {
    fn buckets(&self) -> Vec<Bytes> {
        self.tables.buckets()
    }

    fn for_each(&self, bucket: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> io::Result<()>) -> io::Result<()> {
        self.tables.for_each(bucket, visit)?;
        if bucket == KEY_BUCKET { visit(&self.last_key, &[]) } else { Ok(()) }
    }
}
