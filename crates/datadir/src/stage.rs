//! The one restore: builds the member of a new cluster from a [source](RestoreSource), in a [`Format`].
//!
//! | command | source | format |
//! |---|---|---|
//! | `snapshot restore` | a file, unchanged: [`restore`](crate::restore()) | etcd's |
//! | `restore FILE` | [`SnapshotFile`](crate::SnapshotFile) | etcd's; the store with `--direct` |
//! | `restore --repo` | a repository | the same |
//! | `--restore-from` | a repository | the store |
//!
//! [`crate::build_dir`] says where the member is built, and how it gets into place.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use dolmen_bolt::Source;
use dolmen_env::{Disk, RealDisk};
use dolmen_machine::{agrees, conf_state_json, parse_conf_state};
use dolmen_revlog::Options;
use dolmen_types::{ClusterId, Revision};
use dolmen_wal::WalOptions;

use crate::bootstrap::Bootstrap;
use crate::build_dir::BuildDir;
use crate::files::{Overlay, bucket, remove_dir};
use crate::found::supported_version;
use crate::import::{self, ImportError};
use crate::owner::NewOwner;
use crate::report::Report;
use crate::restore::{self, RestoreError, RestoreOptions};

/// The files that a restore writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Those of etcd, which Dolmen [imports](crate::prepare()) at its first start.
    Etcd,
    /// The same store and log as after that import. The data is written only once.
    Store,
}

/// Builds a store from buckets, whose records are read once. The number is its first revision, which must be above them;
/// earlier revisions count as compacted. The options name the new cluster, and their `snapshot` names the source in errors.
pub type BuildStore<'a> =
    dyn FnMut(&dyn Source, i64, &RestoreOptions, &mut dyn Report) -> Result<(), RestoreError> + 'a;

/// A state to restore. Each method gets the options of the [`Target`], and completes them for the new cluster.
pub trait RestoreSource {
    type Error: From<RestoreError>;

    /// Returns options whose `snapshot` is a database with the state. A source that has no such file writes one to
    /// `options.snapshot`, which is in the build directory, and sets `takes_snapshot`.
    ///
    /// # Errors
    /// The state cannot be read or written.
    fn database(&self, options: &RestoreOptions) -> Result<RestoreOptions, Self::Error>;

    /// The content of that database, if it cannot be read from its path.
    fn opened(&self) -> Option<Arc<File>> {
        None
    }

    /// Passes the state to `build`. A further call discards the result of the previous one.
    ///
    /// # Errors
    /// The state cannot be read, or `build` fails.
    fn buckets(
        &self,
        options: &RestoreOptions,
        report: &mut dyn Report,
        build: &mut BuildStore<'_>,
    ) -> Result<(), Self::Error>;
}

/// Where a member is restored, and as which member of which cluster.
pub struct Target<'a> {
    disk: Arc<dyn Disk>,
    options: &'a RestoreOptions,
    wal: WalOptions,
    store: Options,
    owners: Vec<NewOwner>,
}

impl<'a> Target<'a> {
    /// On the real disk. What root restores into another user's directory belongs to that user.
    pub fn of_command(options: &'a RestoreOptions) -> Self {
        let owners = NewOwner::find(&options.data_dir, options.wal_dir.as_deref());
        Self { owners, ..Self::on(Arc::new(RealDisk), options) }
    }

    /// On any disk. The files belong to this process's user.
    pub fn on(disk: Arc<dyn Disk>, options: &'a RestoreOptions) -> Self {
        Self { disk, options, wal: WalOptions::default(), store: Options::default(), owners: Vec::new() }
    }

    /// With other settings for the new log and store.
    #[must_use]
    pub fn with_settings(self, wal: WalOptions, store: Options) -> Self {
        Self { wal, store, ..self }
    }

    /// Builds the member.
    ///
    /// # Errors
    /// See [`RestoreError`]; also those of the source. Existing data is unchanged.
    pub fn stage<S: RestoreSource>(
        self,
        source: &S,
        format: Format,
        report: &mut dyn Report,
    ) -> Result<Staged, S::Error> {
        match format {
            Format::Etcd => self.stage_opened(report, |options, _| Ok((source.database(options)?, source.opened()))),
            Format::Store => self.stage_store(source, report),
        }
    }

    /// As [`Target::stage`] in etcd's format, for a source that has only [`RestoreSource::database`].
    ///
    /// # Errors
    /// As [`Target::stage`].
    pub fn stage_database<E: From<RestoreError>>(
        self,
        report: &mut dyn Report,
        database: impl FnOnce(&RestoreOptions, &mut dyn Report) -> Result<RestoreOptions, E>,
    ) -> Result<Staged, E> {
        self.stage_opened(report, |options, report| Ok((database(options, report)?, None)))
    }

    /// As [`Target::stage_database`], where `database` also returns [`RestoreSource::opened`].
    pub(crate) fn stage_opened<E: From<RestoreError>>(
        self,
        report: &mut dyn Report,
        database: impl FnOnce(&RestoreOptions, &mut dyn Report) -> Result<(RestoreOptions, Option<Arc<File>>), E>,
    ) -> Result<Staged, E> {
        let build_dir = self.begin()?;
        let snapshot = build_dir.new.snap().join("snapshot");
        let (options, opened) = database(&RestoreOptions { snapshot, ..self.options.clone() }, report)?;
        let cluster_id = restore::build(&self.disk, &options, opened, self.wal, &build_dir.new, report)?;
        Ok(Staged { build_dir, owners: self.owners, cluster_id })
    }

    fn stage_store<S: RestoreSource>(self, source: &S, report: &mut dyn Report) -> Result<Staged, S::Error> {
        let build_dir = self.begin()?;
        let new = &build_dir.new;
        let mut built = None;
        source.buckets(self.options, report, &mut |buckets, first_revision, options, report| {
            let bootstrap = options.bootstrap()?;
            let buckets = NewCluster::new(buckets, &bootstrap, first_revision, options)?;
            remove_dir(&*self.disk, &new.store())?;
            import::build_store(&self.disk, &self.store, &new.member, &buckets, report)?;
            built = Some(bootstrap);
            Ok(())
        })?;
        let bootstrap = built.expect("a source that succeeds has passed its state");
        let (metadata, base, state) = restore::log_start(&bootstrap);
        import::build_log(&self.disk, new.log(), self.wal, metadata, &base, &[], &state).map_err(RestoreError::Wal)?;
        Ok(Staged { build_dir, owners: self.owners, cluster_id: bootstrap.cluster_id })
    }

    fn begin(&self) -> Result<BuildDir, RestoreError> {
        self.options.bootstrap()?;
        Ok(BuildDir::begin(&self.disk, self.options.layout())?)
    }
}

/// A complete member that no server starts from yet. Dropping it removes its files.
pub struct Staged {
    build_dir: BuildDir,
    owners: Vec<NewOwner>,
    pub cluster_id: ClusterId,
}

impl Staged {
    /// Moves the staged member into its data directory; durable on return.
    ///
    /// # Errors
    /// The disk fails, or another member was created in the data directory meanwhile.
    pub fn install(self, report: &mut dyn Report) -> Result<(), RestoreError> {
        // This comes first, because a restore that is killed after its commit is not repeated.
        self.owners.iter().for_each(|owner| owner.apply(report));
        Ok(self.build_dir.finish()?)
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
