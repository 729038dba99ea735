//! Reads keys from a saved snapshot, or from the database file of a stopped etcd.
//!
//! One pass over the file finds the positions of the requested keys. Their values stay on disk until needed. The same
//! type also holds, in memory, the state of a running etcd at a past revision.

mod dependents;
pub mod revisions;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::TryLockError;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use dolmen_bolt::verify_trailer;
use dolmen_kubernetes::{Decoded, decode};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_unpack::Opener;
use jiff::Timestamp;

use crate::deletion::Deletion;
use crate::error::{SnapshotError, UndoError};
use crate::find::choice;
use crate::find::losses::{self, Cause, Loss, Losses};
use crate::layout::{CLASSES, DEFAULT_PREFIX, Layout, NAMESPACES, VOLUMES, deletion_cascades, is_record};
use crate::object::{NEEDED_BY_PODS, Object, Progress};
use crate::origin::{Origin, SavedState};
use crate::plan::Plan;
use crate::plan::dependents::Dependents;
use crate::plan::selection::Selection;
use crate::request::detect::{self, Prefixes};
use crate::request::{Restore, Source};
use crate::rows;
use crate::scope::Scope;
use crate::source::database::{Database, Position, revision};
use crate::source::history::recorded::now;
use crate::source::history::{HistoryReader, Keys};
use crate::source::live::Resources;
use crate::source::log::{Content, Log, Store};
use crate::warning::Warning;

/// The requested keys: either their positions in a snapshot file, or their values in memory.
enum Contents {
    File { database: Arc<Database>, positions: BTreeMap<Box<[u8]>, Position> },
    Memory(Keys),
}

/// An open snapshot. It stays readable if its file is removed.
pub struct Snapshot {
    contents: Contents,
    pub revision: i64,
    /// How the keys were selected from the source's changes; `None` for the newest state of a file.
    pub(super) selection: Option<Selection>,
    /// With the newest state of a file: the deletions in scope before it, oldest first, unless no key is missing.
    pub earlier: Vec<Deletion>,
    /// Those of `earlier` that the request would undo, if that is clear.
    pub suggested: Vec<Deletion>,
    /// The keys of a file's objects that others may need: custom resources, and what pods refer to.
    dependencies: BTreeSet<Bytes>,
    /// What the requested objects of a file own.
    dependents: Dependents,
    /// See [`SavedState::volumes`].
    pub(super) volumes: Keys,
    /// If an earlier revision is read: the last known versions of `volumes` after that revision.
    pub(super) later_volumes: Keys,
    /// The keys of the snapshot's [`CLASSES`].
    classes: BTreeSet<Bytes>,
    /// See [`SavedState::settled`]. Empty unless an earlier revision is read.
    pub(super) settled: BTreeMap<Bytes, Progress>,
    /// The objects in scope whose deletion had begun.
    pub(super) marked: BTreeSet<Bytes>,
    /// When the snapshot's newest Lease was renewed, which Kubernetes does every few seconds. Milliseconds since 1970;
    /// 0: not known.
    pub(super) time: i64,
    /// Whether the file ends with a checksum. A copy of `member/snap/db` does not.
    pub has_checksum: bool,
    /// See [`Origin::is_foreign`].
    pub(super) is_foreign: bool,
    /// The keys of all Helm records in a file.
    pub(super) helm_records: BTreeSet<Bytes>,
    /// The resources of Kubernetes in the whole snapshot.
    pub(super) resources: Resources,
    /// The namespace `kube-system`, whose UID identifies a cluster.
    pub(super) system: Option<KeyValue>,
    /// The prefixes of all API servers in a file.
    prefixes: BTreeSet<String>,
}

/// The keys whose changes are read from a file.
#[derive(Clone, Copy, PartialEq)]
enum Logged {
    Scope,
    /// Also the objects of Kubernetes outside the scope.
    AllObjects,
}

impl Snapshot {
    /// Opens a file, which may be packed, encrypted or a pipe, for the keys of a request. An object whose deletion had
    /// begun is read in its state before that, if the snapshot contains it. If the request names deletions of which the
    /// file has only a part, it is changed to name their revision.
    ///
    /// # Errors
    /// The file cannot be read, is not a snapshot, is damaged, or belongs to a running etcd; it lacks the revision or
    /// deletion.
    pub fn open(path: &Path, restore: &mut Restore) -> Result<Self, UndoError> {
        let identities = match &restore.source {
            Source::Snapshot { identities, .. } => identities.iter().map(PathBuf::from).collect(),
            _ => Vec::new(),
        };
        let file = Opener { identities, ..Opener::default() }.open(path).map_err(SnapshotError::Unpack)?.file;
        match file.try_lock_shared() {
            Ok(()) => file.unlock().map_err(SnapshotError::Open)?,
            Err(TryLockError::WouldBlock) => return Err(SnapshotError::InUse.into()),
            // etcd cannot run on a file system without locks.
            Err(TryLockError::Error(_)) => {}
        }
        let length = file.metadata().map_err(SnapshotError::Open)?.len();
        let database = Arc::new(Database::open(file.try_clone().map_err(SnapshotError::Open)?)?);
        // Any bytes after the last whole page are a checksum, which may be truncated.
        let has_checksum = !length.is_multiple_of(database.page_size());
        std::thread::scope(|threads| {
            let read = threads.spawn(|| Self::read(&database, restore));
            if has_checksum {
                verify_trailer(&file).map_err(SnapshotError::from)?;
            }
            Ok(Self { has_checksum, ..read.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))? })
        })
    }

    /// The same file for another request. A pipe could not be opened again.
    ///
    /// # Errors
    /// As for [`Snapshot::open`].
    pub fn reopen(self, restore: &mut Restore) -> Result<Self, UndoError> {
        let Contents::File { database, .. } = &self.contents else { return Ok(self) };
        let again = Self::read(database, restore)?;
        // The caller may have set the revision of a backup, which can be later than that of its last record.
        let revision = if again.selection.is_some() { again.revision } else { self.revision };
        Ok(Self { has_checksum: self.has_checksum, revision, ..again })
    }

    fn read(database: &Arc<Database>, restore: &mut Restore) -> Result<Self, UndoError> {
        let scope = restore.scope();
        let oldest = database.compact_revision()?;
        let at = if let Source::Snapshot { revision, .. } = restore.source { revision } else { None };
        // What went with a deletion may be outside the scope, such as the Secret of a workload.
        let logged = if restore.deletions.is_empty() { Logged::Scope } else { Logged::AllObjects };
        let (mut snapshot, mut log) = Self::index(database, &scope, at, logged)?;
        if restore.etcd_prefix.is_empty() {
            let with_keys = Vec::from_iter(snapshot.has_objects().then_some(DEFAULT_PREFIX));
            restore.use_prefixes(Prefixes::new(with_keys, &snapshot.prefixes))?;
            if restore.layout().ranges() != scope.layout.ranges() {
                drop((snapshot, log));
                return Self::read(database, restore);
            }
        }
        log.compact(oldest);
        let past = log.reader(&scope.layout, Store::File(database), oldest, oldest);
        let select = async {
            if !restore.deletions.is_empty() {
                let selection = Selection::of_deletions(&past, restore, 0).await?;
                if let Source::Snapshot { revision, .. } = &mut restore.source {
                    *revision = selection.at.filter(|_| restore.deletions.is_empty());
                }
                return Self::of_selection(database, &log, selection);
            }
            snapshot.dependents = snapshot.dependents_in_file(database, &restore.target, &scope)?;
            if let Some(revision) = at {
                snapshot.selection = Some(Selection::of_revision(&past, restore, revision, 0).await?);
            } else if matches!(restore.source, Source::Snapshot { .. }) {
                snapshot.earlier = choice::list(&past, restore).await?.deletions;
                snapshot.earlier.retain(|it| it.missing() > 0 || it.is_routine() && restore.with_leased);
                snapshot.suggest(&past, restore).await;
            }
            Ok(snapshot)
        };
        now(select)
    }

    async fn suggest(&mut self, past: &impl HistoryReader, restore: &Restore) {
        let mut plain = Restore { include: Vec::new(), exclude: Vec::new(), ..restore.clone() };
        if !self.earlier.is_empty()
            && let Ok(Selection { deletions, .. }) = Selection::of_deletions(past, &mut plain, 0).await
        {
            self.suggested =
                self.earlier.iter().filter(|it| deletions.iter().any(|own| own.id == it.id)).cloned().collect();
        }
    }

    /// Reads the keys of some deletions, each as it was before its own removal.
    fn of_selection(database: &Arc<Database>, log: &Log, selection: Selection) -> Result<Self, UndoError> {
        let (mut snapshot, _) = Self::index(database, &selection.scope, selection.at, Logged::Scope)?;
        if let Contents::File { positions, .. } = &mut snapshot.contents {
            positions.retain(|key, _| selection.scope.is_reached(key));
            for (key, revision) in selection.scope.not_at(snapshot.revision) {
                positions.remove(&key[..]);
                positions.extend(log.position(key, revision).map(|position| (key[..].into(), position)));
            }
        }
        Ok(Self { selection: Some(selection), ..snapshot })
    }

    pub(super) fn empty(revision: i64) -> Self {
        Self {
            contents: Contents::Memory(Keys::new()),
            revision,
            selection: None,
            earlier: Vec::new(),
            suggested: Vec::new(),
            dependencies: BTreeSet::new(),
            dependents: Dependents::default(),
            volumes: Keys::new(),
            later_volumes: Keys::new(),
            classes: BTreeSet::new(),
            settled: BTreeMap::new(),
            marked: BTreeSet::new(),
            time: 0,
            has_checksum: false,
            resources: Resources::default(),
            system: None,
            prefixes: BTreeSet::new(),
            is_foreign: false,
            helm_records: BTreeSet::new(),
        }
    }

    pub(super) fn with_keys(self, keys: Keys) -> Self {
        Self { contents: Contents::Memory(keys), ..self }
    }

    /// Finds the keys in scope at a revision (`None`: the newest), and their changes in the whole file.
    fn index(
        database: &Arc<Database>,
        scope: &Scope,
        at: Option<i64>,
        logged: Logged,
    ) -> Result<(Self, Log), SnapshotError> {
        let layout = &scope.layout;
        let mut state = Self::empty(1);
        let mut log = Log::default();
        let mut newest_lease = Bytes::new();
        let mut positions = BTreeMap::<Box<[u8]>, Position>::new();
        // The keys in `settled`, and those of namespaces and CRDs, that are deleted or become terminating after `at`.
        let mut ended = BTreeSet::new();
        database.visit(|position, kv, is_deletion| {
            let name = layout.name(&kv.key);
            let is_held = scope.holds(&kv.key);
            state.revision = kv.mod_revision;
            state.prefixes.extend(detect::prefix_of(&kv));
            log.note_renewal(layout, &kv);
            let is_logged = is_held || logged == Logged::AllObjects && name.is_some();
            if is_record(&kv.key) || is_logged && (scope.with_volatile || name.is_none_or(|it| it.resource != "events"))
            {
                log.add(layout, &kv, if is_deletion { Content::Deleted } else { Content::InFile(position) });
            }
            if at.is_some_and(|at| kv.mod_revision > at) {
                state.note_later_work(layout, &kv);
                if state.volumes.get(&kv.key).is_some_and(|then| then.create_revision == kv.create_revision) {
                    state.later_volumes.insert(kv.key.clone(), kv.clone());
                }
                if state.settled.contains_key(&kv.key) || name.is_some_and(|it| it.is_container()) {
                    ended.remove(&kv.key);
                    ended.extend((is_deletion || Object::is_terminating(layout, &kv)).then_some(kv.key));
                }
                return;
            }
            state.observe(layout, &kv, is_deletion);
            if !is_deletion && name.is_some_and(|name| name.resource == "leases") {
                newest_lease = kv.value.clone();
            }
            if !is_held {
                return;
            }
            if at.is_some() {
                state.note_work(layout, &kv);
            }
            state.marked.remove(&kv.key);
            if is_deletion {
                positions.remove(&kv.key[..]);
            } else if Object::is_terminating(layout, &kv) {
                state.marked.insert(Bytes::copy_from_slice(&kv.key));
                positions.entry(kv.key[..].into()).or_insert(position);
            } else {
                positions.insert(kv.key[..].into(), position);
            }
        })?;
        // A CronJob that was still active when the file was saved may have run since.
        state.settled.retain(|key, progress| {
            let namespace = layout.name(key).and_then(|name| name.namespace_key());
            progress.finished || ended.contains(key) || namespace.is_some_and(|it| ended.contains(&it))
        });
        if let Some(revision) = at {
            let oldest = database.compact_revision()?;
            let newest = state.revision.max(oldest);
            if !(oldest..=newest).contains(&revision) {
                return Err(SnapshotError::NoRevision { revision, oldest, newest });
            }
            state.revision = revision;
        }
        state.time = renewal(&newest_lease).unwrap_or(0);
        state.contents = Contents::File { database: database.clone(), positions };
        Ok((state, log))
    }

    /// Records the facts about the whole cluster that planning needs, such as its volumes and Helm records. It is also
    /// called for keys that are not being restored.
    pub(super) fn observe(&mut self, layout: &Layout, kv: &KeyValue, is_deletion: bool) {
        let Some(name) = layout.name(&kv.key) else { return };
        self.resources.add(layout, kv);
        if is_deletion {
            self.dependencies.remove(&kv.key);
        } else if NEEDED_BY_PODS.contains(&name.resource) || name.crd_key().is_some() {
            self.dependencies.insert(Bytes::copy_from_slice(&kv.key));
        }
        if is_deletion {
            self.helm_records.remove(&kv.key);
            self.volumes.remove(&kv.key);
            self.classes.remove(&kv.key);
        } else if CLASSES.contains(&name.resource) {
            self.classes.insert(Bytes::copy_from_slice(&kv.key));
        } else if name.helm_record().is_some() {
            self.helm_records.insert(Bytes::copy_from_slice(&kv.key));
        } else if name.resource == VOLUMES {
            self.volumes.insert(kv.key.clone(), kv.clone());
        }
        if name.resource == NAMESPACES && name.name == b"kube-system" {
            self.system = Some(kv.clone());
        }
    }

    /// Adds a finished Job or a CronJob to `settled`, the objects that can be restored without running again.
    pub(super) fn note_work(&mut self, layout: &Layout, kv: &KeyValue) {
        let Some(name) = layout.name(&kv.key).filter(|name| matches!(name.resource, "jobs" | "cronjobs")) else {
            return;
        };
        self.settled.remove(&kv.key);
        let object = Object::read(layout, kv).filter(|it| !it.encrypted && !it.terminating);
        if let Some(object) = object.filter(|it| it.progress.finished || name.resource == "cronjobs") {
            self.settled.insert(Bytes::copy_from_slice(&kv.key), object.progress);
        }
    }

    /// Takes a Job or CronJob out of `settled` if this later version shows that it has, or may have, run since.
    pub(super) fn note_later_work(&mut self, layout: &Layout, kv: &KeyValue) {
        if let Some(then) = self.settled.get(&kv.key)
            && Object::read(layout, kv).is_some_and(|later| later.encrypted || later.progress > *then)
        {
            self.settled.remove(&kv.key);
        }
    }

    /// Whether the snapshot has any key below the prefix of Kubernetes that it was opened for.
    pub fn has_objects(&self) -> bool {
        !self.resources.is_empty()
    }

    /// Whether the snapshot was read from the cluster, and not from a file.
    pub fn is_own_revision(&self) -> bool {
        matches!(self.contents, Contents::Memory(_))
    }

    /// The deletions by which the keys were selected.
    pub fn deletions(&self) -> &[Deletion] {
        self.selection.as_ref().map_or(&[], |it| &it.deletions)
    }

    /// Whether the snapshot holds just the keys of some deletions.
    pub(super) fn has_members(&self) -> bool {
        self.selection.as_ref().is_some_and(|it| it.scope.members.is_some())
    }

    /// The scope of the snapshot's selection, or else `scope`, with this snapshot as its origin.
    pub(super) fn complete_scope(&self, scope: Scope) -> Scope {
        let state = SavedState { volumes: self.volumes.clone(), settled: self.settled.keys().cloned().collect() };
        let origin = match self.contents {
            Contents::Memory(_) => Origin::Revision(state),
            Contents::File { .. } => {
                Origin::File { state, helm_records: self.helm_records.clone(), is_foreign: self.is_foreign }
            }
        };
        let mut scope = self.selection.as_ref().map_or(scope, |it| it.scope.clone());
        let earlier = self.earlier.iter().flat_map(|it| it.members.keys());
        scope.accept_exclusions(self.dependencies.iter().chain(self.dependents.keys()).chain(earlier));
        Scope { origin, ..scope }
    }

    /// The namespaces, CRDs and Helm records whose deletion had begun, so that some of their objects may be missing.
    pub(super) fn unfinished(&self, layout: &Layout) -> impl Iterator<Item = &Bytes> {
        self.marked.iter().filter(|key| layout.name(key).is_some_and(|name| deletion_cascades(&name)))
    }

    /// Adds the snapshot's time and the related keys to a plan, and adjusts the warnings that depend on the snapshot.
    pub(super) fn complete_plan(&self, scope: &Scope, plan: &mut Plan) {
        let (layout, named) = (&scope.layout, scope.container_keys());
        plan.at.time = self.time;
        let created: BTreeSet<Bytes> =
            plan.steps.iter().filter(|step| step.1 == 0).map(|step| step.0.clone()).collect();
        for key in self.unfinished(layout).filter(|key| named.contains(key) || created.contains(*key)) {
            plan.warn_unusable(Warning::InsideDeletion, key);
        }
        for (key, last) in self.later_volumes.iter().filter(|(key, _)| created.contains(*key)) {
            if Object::read(layout, last).is_some_and(|volume| volume.is_being_erased()) {
                plan.warn_unusable(Warning::DiskErased, key);
            }
        }
        // Ignore dependencies that did not exist in the snapshot either.
        let is_class = |key: &Bytes| layout.name(key).is_some_and(|name| CLASSES.contains(&name.resource));
        plan.warnings
            .retain(|it, _| !matches!(it, Warning::Missing(key) if is_class(key) && !self.classes.contains(key)));
        if let Some(selection) = &self.selection {
            selection.complete_plan(plan);
        }
        let needed = self.dependencies.iter().filter(|_| !self.is_own_revision() && !self.has_members());
        let needed =
            needed.filter_map(|key| Some((key.clone(), Loss { cause: plan.why_needed(key)?, deletion: None })));
        let mut lost: Losses = needed.collect();
        // If the newest state has nothing to restore, the file may have been saved after the mistake.
        if plan.steps.is_empty() && !scope.exact {
            let earlier = if self.suggested.is_empty() { &self.earlier } else { &self.suggested };
            lost.extend(earlier.iter().flat_map(|it| losses::of_deletion(it, scope, Cause::BeforeSnapshot)));
        }
        self.dependents.add_losses(plan, scope, lost);
    }

    /// The error for a requested name that is not in the snapshot.
    pub(super) fn lacks_scope(&self) -> UndoError {
        if self.is_own_revision() { UndoError::NotAtRevision(self.revision) } else { UndoError::NotInSnapshot }
    }

    /// The revision of a cluster, if it is lower than this one's.
    pub async fn lower_revision_of(&self, cluster: &dolmen_client::Client) -> Option<i64> {
        // Get the revision by reading one of the requested keys, because the user may not be allowed to read any other.
        let (key, _) = self.versions().next()?;
        let header = cluster.get(key.to_vec()).count_only(true).await.ok()?.header?;
        (header.revision < self.revision).then_some(header.revision)
    }

    /// The keys in scope, in order, each with the revision that wrote it.
    pub(super) fn versions(&self) -> Box<dyn Iterator<Item = (&[u8], i64)> + Send + '_> {
        match &self.contents {
            Contents::File { positions, .. } => Box::new(positions.iter().map(|(key, at)| (&key[..], revision(at)))),
            Contents::Memory(keys) => Box::new(keys.values().map(|kv| (&kv.key[..], kv.mod_revision))),
        }
    }

    /// Rejects a selector that matches no key in the snapshot. A valid selector need not match a key that is missing
    /// from the cluster.
    pub(super) fn check_selectors(&self, scope: &Scope, selectors: &[Bytes]) -> Result<(), UndoError> {
        let unmatched = selectors
            .iter()
            .find(|it| !scope.matched.contains(it) && !self.versions().any(|(key, _)| rows::matches(it, key)));
        unmatched.map_or(Ok(()), |selector| Err(UndoError::NoSuchRow(selector.clone())))
    }

    /// Reads one of [`Snapshot::versions`].
    pub(super) fn get(&self, key: &[u8]) -> Result<KeyValue, SnapshotError> {
        match &self.contents {
            Contents::File { database, positions } => database.get(&positions[key]),
            Contents::Memory(keys) => Ok(keys[key].clone()),
        }
    }

    /// Reads the keys in scope, except some.
    pub(super) fn keys(&self, except: &BTreeSet<Bytes>) -> Result<Keys, SnapshotError> {
        self.versions()
            .filter(|(key, _)| !except.contains(*key))
            .map(|(key, _)| self.get(key).map(|kv| (kv.key.clone(), kv)))
            .collect()
    }

    /// The ids of the members that the snapshot lists.
    pub(super) fn members(&self) -> Result<BTreeSet<u64>, SnapshotError> {
        match &self.contents {
            Contents::File { database, .. } => database.members(),
            Contents::Memory(_) => Ok(BTreeSet::new()),
        }
    }
}

fn renewal(lease: &[u8]) -> Option<i64> {
    let Decoded::Object(lease) = decode(lease) else { return None };
    Some(lease["spec"]["renewTime"].as_str()?.parse::<Timestamp>().ok()?.as_millisecond())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;
    use crate::request::Target;

    const SAVED: &[u8] = include_bytes!("../../utl/tests/data/etcd-3.6.16-snapshot.db");

    fn read(bytes: &[u8]) -> Result<(bool, Keys), UndoError> {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(bytes).unwrap();
        let source = Source::Snapshot { path: String::new(), identities: Vec::new(), revision: None };
        let snapshot = Snapshot::open(file.path(), &mut Restore::new(Target::ANY_KEY, source))?;
        drop(file);
        Ok((snapshot.has_checksum, snapshot.keys(&BTreeSet::new())?))
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn all_forms_of_a_snapshot_have_the_same_keys() {
        let (_, keys) = read(SAVED).unwrap();
        assert!(!keys.is_empty());
        assert_eq!(read(&gzip(SAVED)).unwrap(), (true, keys.clone()));
        assert_eq!(read(&SAVED[..SAVED.len() - 32]).unwrap(), (false, keys));
    }

    #[test]
    fn damage_is_refused() {
        for whole in [SAVED.to_vec(), gzip(SAVED)] {
            let mut flipped = whole.clone();
            flipped[whole.len() / 2] ^= 1;
            for bytes in [&flipped, &whole[..whole.len() - 1], &whole[..whole.len() / 2], &[]] {
                assert!(read(bytes).is_err(), "{} of {} bytes", bytes.len(), whole.len());
            }
        }
    }
}
