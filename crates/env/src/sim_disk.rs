//! A disk in memory that loses data in the ways real disks do.
//!
//! Every file has two images: the *durable* one and the one that readers see. Between them is the ordered list of
//! changes not yet covered by a sync. Directories have the same for their entries. [`SimDisk::power_loss`] creates the
//! new durable state from the old one and a random part of those lists, according to the requested shape.
//!
//! ```text
//! inode 7   durable  "aaaa"          changes  write(2,"bb") write(4,"cc")        seen now "aabbcc"
//! dir   1   durable  { wal.tmp: 5 }  changes  rename(wal.tmp -> wal)             seen now { wal: 5 }
//! ```
//!
//! The disk is one volume, until [`SimDisk::mount`] adds another. Each has its own capacity; they lose power together.
//!
//! All randomness comes from the seed, so a run is exactly reproducible. Not simulated: permissions, links, time
//! stamps, latency.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Component, Path};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::Rng;
use crate::disk::{Attachment, Disk, DiskFile, DiskLock, OpenMode};
use crate::mapping::Mapping;
use crate::sim_image::{DirChange, DirNode, FileNode, Ino};

const ROOT: Ino = 1;

/// The effect of a power loss on unsynced data. Unsynced directory entries are treated accordingly: all lost, all kept,
/// or (for the other three) each one lost or kept at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerLoss {
    /// Nothing unsynced survives.
    LoseAll,
    /// Everything survives.
    KeepAll,
    /// For each file, the unsynced writes survive in order up to a random byte.
    TornPrefix,
    /// For each 512-byte sector, any version since the last sync survives, independently of its neighbours.
    SectorHoles,
    /// As [`PowerLoss::TornPrefix`], but followed by random bytes.
    GarbageTail,
}

impl PowerLoss {
    /// All kinds of power loss, for tests that try each one.
    pub const ALL: [Self; 5] = [Self::LoseAll, Self::KeepAll, Self::TornPrefix, Self::SectorHoles, Self::GarbageTail];
}

/// A planned failure. The number counts disk calls from the moment of injection: 0 affects the next call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// One call fails with EIO. A write may be partly done. After a failed sync the data can still be read, but some of
    /// it will never become durable, even if later syncs succeed.
    Eio { after: u64 },
    /// The first call from this point on that needs space fails with ENOSPC.
    NoSpace { after: u64 },
    /// The machine stops: `calls` more calls succeed, the next one may or may not take effect, and it and all later
    /// ones fail with an error recognised by [`SimDisk::is_crash`], until [`SimDisk::power_loss`] or [`SimDisk::kill`].
    CrashAfter { calls: u64 },
}

/// A simulated disk; see the module documentation. Clones are the same disk; [`SimDisk::fork`] creates another one with
/// the same content.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Clone)]
struct State {
    rng: Rng,
    inodes: BTreeMap<Ino, Inode>,
    next_ino: Ino,
    /// Incremented by a restart. Handles and locks with an older epoch are invalid.
    epoch: u64,
    locks: BTreeSet<Ino>,
    /// Renames between directories where the target directory has not been synced. They take effect or not, but the
    /// file always keeps exactly one of its names.
    moves: Vec<Move>,
    faults: Vec<(u64, Failure)>,
    crashed: bool,
    /// The capacity of each volume, by its top directory.
    volumes: BTreeMap<Ino, Option<u64>>,
    /// See [`SimDisk::fill_reserve`].
    is_reserve_in_use: bool,
    lying_sync: bool,
    calls: u64,
    syncs: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Failure {
    Eio,
    NoSpace,
    Crash,
}

#[derive(Clone)]
enum Inode {
    File(FileNode),
    Dir(DirNode),
}

#[derive(Clone)]
struct Move {
    ino: Ino,
    from: (Ino, String),
    to: (Ino, String),
}

struct SimFile {
    disk: SimDisk,
    ino: Ino,
    epoch: u64,
    writable: bool,
    volume: Ino,
}

struct SimLock {
    disk: SimDisk,
    ino: Ino,
    epoch: u64,
}

/// The cause of all errors after a crash point.
#[derive(Debug)]
struct Crashed;

impl fmt::Display for Crashed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("simulated crash: the machine has stopped")
    }
}

impl std::error::Error for Crashed {}

impl SimDisk {
    /// Creates an empty disk. `seed` determines all random effects.
    pub fn new(seed: u64) -> Self {
        let state = State {
            rng: Rng::new(seed),
            inodes: BTreeMap::from([(ROOT, Inode::Dir(DirNode::default()))]),
            next_ino: ROOT + 1,
            epoch: 0,
            locks: BTreeSet::new(),
            moves: Vec::new(),
            faults: Vec::new(),
            crashed: false,
            volumes: BTreeMap::from([(ROOT, None)]),
            is_reserve_in_use: false,
            lying_sync: false,
            calls: 0,
            syncs: 0,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Creates another disk with the same durable and unsynced content and its own seed. Handles and locks of this one
    /// are not valid there.
    pub fn fork(&self, seed: u64) -> Self {
        let mut state = self.state.lock().clone();
        state.rng = Rng::new(seed);
        state.restart();
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Simulates a power loss and restart. Open handles fail from now on, locks are released, and planned failures are
    /// dropped.
    pub fn power_loss(&self, shape: PowerLoss) {
        let mut state = self.state.lock();
        let state = &mut *state;
        for inode in state.inodes.values_mut() {
            match inode {
                Inode::File(file) => file.lose_power(shape, &mut state.rng),
                Inode::Dir(dir) => dir.lose_power(shape, &mut state.rng),
            }
        }
        for moved in std::mem::take(&mut state.moves) {
            let Move { ino, from, to } = &moved;
            let arrived = state.dir(to.0).is_ok_and(|dir| dir.durable.get(&to.1) == Some(ino));
            if arrived {
                state.complete_move(&moved);
            }
            if let Ok(dir) = state.dir_mut(from.0) {
                if !arrived {
                    dir.durable.entry(from.1.clone()).or_insert(*ino);
                }
                dir.seen = dir.durable.clone();
            }
        }
        state.restart();
        state.collect_garbage();
    }

    /// Ends the process but not the machine: handles fail and locks are released, but unsynced data stays in the page
    /// cache.
    pub fn kill(&self) {
        self.state.lock().restart();
    }

    /// Plans a failure; several can be pending.
    pub fn inject(&self, fault: Fault) {
        let mut state = self.state.lock();
        let (after, failure) = match fault {
            Fault::Eio { after } => (after, Failure::Eio),
            Fault::NoSpace { after } => (after, Failure::NoSpace),
            Fault::CrashAfter { calls } => (calls, Failure::Crash),
        };
        let at = state.calls.saturating_add(after);
        state.faults.push((at, failure));
    }

    /// Drops all pending failures.
    pub fn clear_faults(&self) {
        self.state.lock().faults.clear();
    }

    /// Whether the error comes from a crash point, as opposed to a fault that the caller must handle.
    pub fn is_crash(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.is::<Crashed>())
    }

    /// Whether a crash point was reached, with no `power_loss` or `kill` since.
    pub fn crashed(&self) -> bool {
        self.state.lock().crashed
    }

    /// Creates a directory that is the top of another volume, without a limit. Nothing can be renamed from one volume
    /// to another.
    ///
    /// # Errors
    /// A part of the path is a file.
    pub fn mount(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let top = state.create_dirs(path)?;
        state.volumes.insert(top, None);
        Ok(())
    }

    /// Limits the total size of the files on the volume of `/`, in bytes; `None` for no limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.set_capacity_of(Path::new("/"), bytes);
    }

    /// The same for the volume of `path`, which need not exist.
    pub fn set_capacity_of(&self, path: &Path, bytes: Option<u64>) {
        let mut state = self.state.lock();
        let volume = state.volume_of(path);
        state.volumes.insert(volume, bytes);
    }

    /// While set, nothing can be allocated, and freed space only adds to [`Disk::reserved_bytes`], as on an ext4 whose
    /// reserved blocks root has used.
    pub fn fill_reserve(&self, is_in_use: bool) {
        self.state.lock().is_reserve_in_use = is_in_use;
    }

    /// Total size of the files on the volume of `/`, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes_of(Path::new("/"))
    }

    /// The same for the volume of `path`, which need not exist.
    pub fn used_bytes_of(&self, path: &Path) -> u64 {
        let state = self.state.lock();
        state.used(state.volume_of(path))
    }

    /// Replaces the content of a directory by the files that another disk has there, if any, as when another volume is
    /// attached in its place. They are durable, and may exceed the capacity. This is no disk call, and meets no fault.
    ///
    /// # Errors
    /// This disk has no such directory.
    pub fn replace_files(&self, path: &Path, from: &Self) -> io::Result<()> {
        let files = from.state.lock().files_in(path);
        let mut state = self.state.lock();
        let dir = state.resolve(path)?;
        let mut entries = BTreeMap::new();
        for (name, bytes) in files {
            let mut file = FileNode::default();
            file.write(0, &bytes);
            file.sync();
            entries.insert(name, state.add_inode(Inode::File(file)));
        }
        *state.dir_mut(dir)? = DirNode { durable: entries.clone(), seen: entries, changes: Vec::new() };
        state.collect_garbage();
        Ok(())
    }

    /// While set, syncs of files and directories succeed without making anything durable.
    pub fn lying_sync(&self, lying: bool) {
        self.state.lock().lying_sync = lying;
    }

    /// Inverts one bit on the medium: bit `bit % 8` of byte `bit / 8`. Readers see it at once.
    ///
    /// # Errors
    /// `NotFound`; `UnexpectedEof` when the file is shorter.
    pub fn flip_bit(&self, path: &Path, bit: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        let ino = state.resolve(path)?;
        let file = state.file_mut(ino)?;
        let at = (bit / 8) as usize;
        let mask = 1 << (bit % 8);
        *file.seen.get_mut(at).ok_or(io::ErrorKind::UnexpectedEof)? ^= mask;
        if let Some(byte) = file.durable.get_mut(at) {
            *byte ^= mask;
        }
        Ok(())
    }

    /// Number of disk calls so far, including reads and failures.
    pub fn calls(&self) -> u64 {
        self.state.lock().calls
    }

    /// Number of syncs of files and directories so far.
    pub fn syncs(&self) -> u64 {
        self.state.lock().syncs
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.state.lock();
        let creates = matches!(mode, OpenMode::CreateNew | OpenMode::Truncate);
        let outcome = state.begin(creates);
        let before = outcome.refused()?;
        let existing = match state.resolve(path) {
            Ok(ino) => Some(ino),
            Err(e) if e.kind() == io::ErrorKind::NotFound => None,
            Err(e) => return Err(e),
        };
        let ino = match (existing, mode) {
            (Some(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (None, OpenMode::Read | OpenMode::ReadWrite) => return Err(io::ErrorKind::NotFound.into()),
            (Some(ino), _) => {
                let file = state.file_mut(ino)?;
                if mode == OpenMode::Truncate {
                    file.set_len(0);
                }
                ino
            }
            (None, _) => state.create_file(path)?,
        };
        before?;
        state.file_mut(ino)?.handles += 1;
        let epoch = state.epoch;
        let volume = state.volume_of(path);
        Ok(Box::new(SimFile { disk: self.clone(), ino, epoch, writable: mode != OpenMode::Read, volume }))
    }

    /// Durable on return, as on the real disk.
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let outcome = state.begin(true);
        let before = outcome.refused()?;
        state.create_dirs(path)?;
        before
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut state = self.state.lock();
        state.begin(false).refused()??;
        let ino = state.resolve(path)?;
        Ok(state.dir(ino)?.seen.keys().cloned().collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let mut state = self.state.lock();
        state.begin(false).refused()??;
        match state.resolve(path) {
            Ok(_) => Ok(true),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(e) => Err(e),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let outcome = state.begin(false);
        let before = outcome.refused()?;
        let ino = state.resolve(from)?;
        let (from_dir, from_name) = state.parent(from)?;
        let (to_dir, to_name) = state.parent(to)?;
        if state.is_mount_point(from) || state.is_mount_point(to) {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        if state.volume_of(from) != state.volume_of(to) {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        if let Some(&old) = state.dir(to_dir)?.seen.get(&to_name) {
            match (state.inode(ino)?, state.inode(old)?) {
                (Inode::File(_), Inode::File(_)) => {}
                (Inode::Dir(_), Inode::Dir(dir)) if dir.seen.is_empty() => {}
                (Inode::Dir(_), Inode::Dir(_)) => return Err(io::ErrorKind::DirectoryNotEmpty.into()),
                (Inode::File(_), Inode::Dir(_)) => return Err(io::ErrorKind::IsADirectory.into()),
                (Inode::Dir(_), Inode::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
            }
        }
        if from_dir == to_dir {
            let dir = state.dir_mut(from_dir)?;
            dir.change(DirChange::Rename { from: from_name, to: to_name, ino });
        } else {
            state.dir_mut(to_dir)?.change(DirChange::Link { name: to_name.clone(), ino });
            state.dir_mut(from_dir)?.change(DirChange::Unlink { name: from_name.clone() });
            state.moves.push(Move { ino, from: (from_dir, from_name), to: (to_dir, to_name) });
        }
        before
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let outcome = state.begin(false);
        let before = outcome.refused()?;
        let ino = state.resolve(path)?;
        state.file_mut(ino)?;
        let (dir, name) = state.parent(path)?;
        state.dir_mut(dir)?.change(DirChange::Unlink { name });
        state.collect_garbage();
        before
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let outcome = state.begin(false);
        let before = outcome.refused()?;
        let ino = state.resolve(path)?;
        state.dir(ino)?;
        let (parent, name) = state.parent(path)?;
        state.empty_dir(ino)?;
        state.dir_mut(parent)?.change(DirChange::Unlink { name });
        state.collect_garbage();
        before
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.syncs += 1;
        state.begin(false).refused()??;
        let ino = state.resolve(path)?;
        let lying = state.lying_sync;
        let dir = state.dir_mut(ino)?;
        if !lying {
            dir.durable = dir.seen.clone();
            dir.changes.clear();
            let arrived: Vec<Move> = state.moves.extract_if(.., |moved| moved.to.0 == ino).collect();
            arrived.iter().for_each(|moved| state.complete_move(moved));
            state.collect_garbage();
        }
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        let mut state = self.state.lock();
        state.begin(false).refused()??;
        let ino = match state.resolve(path) {
            Ok(ino) => ino,
            Err(e) if e.kind() == io::ErrorKind::NotFound => state.create_file(path)?,
            Err(e) => return Err(e),
        };
        state.file_mut(ino)?;
        if !state.locks.insert(ino) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let epoch = state.epoch;
        Ok(DiskLock { _held: Box::new(SimLock { disk: self.clone(), ino, epoch }) })
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let mut state = self.state.lock();
        state.begin(false).refused()??;
        Ok(state.free(state.volume_of(path)).unwrap_or(1 << 50))
    }

    fn reserved_bytes(&self, path: &Path) -> io::Result<u64> {
        let state = self.state.lock();
        Ok(if state.is_reserve_in_use { (1 << 50) - state.used(state.volume_of(path)) } else { 0 })
    }

    fn attachment(&self, path: &Path) -> io::Result<Attachment> {
        let mut state = self.state.lock();
        state.begin(false).refused()??;
        state.resolve(path)?;
        Ok(if state.is_mount_point(path) { Attachment::Mount } else { Attachment::Plain })
    }
}

impl SimFile {
    /// Makes a counted call on this file. `act` gets the file if the call may take effect.
    fn call<T>(
        &self,
        writes: bool,
        grows_to: Option<u64>,
        act: impl FnOnce(&mut FileNode, &mut Rng, Option<Failure>) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.disk.state.lock();
        let state = &mut *state;
        let stale = state.epoch != self.epoch;
        let outcome = state.begin(grows_to.is_some());
        if stale {
            return Err(io::Error::other(Crashed));
        }
        let before = outcome.refused()?;
        if writes && !self.writable {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        if let Some(len) = grows_to {
            let more = len.saturating_sub(state.file_mut(self.ino)?.seen.len() as u64);
            if more > 0 && state.free(self.volume).is_some_and(|free| more > free) {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        let file = match state.inodes.get_mut(&self.ino) {
            Some(Inode::File(file)) => file,
            _ => return Err(io::ErrorKind::NotFound.into()),
        };
        let result = act(file, &mut state.rng, outcome.failure);
        before?;
        result
    }
}

impl DiskFile for SimFile {
    fn gains_from_zeros(&self) -> bool {
        true
    }

    fn drop_cache(&self) {
        let mut state = self.disk.state.lock();
        if state.epoch == self.epoch
            && let Ok(file) = state.file_mut(self.ino)
        {
            file.drop_cache();
        }
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.call(false, None, |file, _, failure| {
            if failure.is_some() {
                return Ok(());
            }
            let start = usize::try_from(offset).map_err(|_| io::ErrorKind::UnexpectedEof)?;
            let end = start.checked_add(buffer.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
            buffer.copy_from_slice(file.seen.get(start..end).ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let end = offset.checked_add(bytes.len() as u64).ok_or(io::ErrorKind::InvalidInput)?;
        self.call(true, Some(end), |file, rng, failure| {
            let done = match failure {
                None => bytes.len(),
                Some(_) => rng.below(bytes.len() as u64 + 1) as usize,
            };
            file.write(offset, &bytes[..done]);
            Ok(())
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        let lying = {
            let mut state = self.disk.state.lock();
            state.syncs += 1;
            state.lying_sync
        };
        self.call(true, None, |file, rng, failure| {
            match failure {
                None if lying => {}
                None => file.sync(),
                Some(Failure::Crash) => {}
                // As in the kernel: pages whose write-back failed are marked clean, and lost.
                Some(_) => file.half_sync(rng),
            }
            Ok(())
        })
    }

    fn len(&self) -> io::Result<u64> {
        self.call(false, None, |file, _, _| Ok(file.seen.len() as u64))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.call(true, Some(len), |file, _, failure| {
            if failure != Some(Failure::Eio) {
                file.set_len(len);
            }
            Ok(())
        })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.call(true, Some(len), |file, _, failure| {
            if failure != Some(Failure::Eio) && len > file.seen.len() as u64 {
                file.set_len(len);
            }
            Ok(())
        })
    }

    fn map(&self, len: u64) -> io::Result<Mapping> {
        self.call(false, None, |file, _, _| {
            let len = usize::try_from(len).map_err(|_| io::ErrorKind::UnexpectedEof)?;
            let bytes = file.seen.get(..len).ok_or(io::ErrorKind::UnexpectedEof)?;
            Ok(Bytes::copy_from_slice(bytes).into())
        })
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        if state.epoch == self.epoch
            && let Ok(file) = state.file_mut(self.ino)
        {
            file.handles -= 1;
        }
    }
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        if state.epoch == self.epoch {
            state.locks.remove(&self.ino);
        }
    }
}

/// The outcome of a call: success, or a failure with or without effect.
#[derive(Clone, Copy)]
struct CallOutcome {
    failure: Option<Failure>,
    effect: bool,
}

impl CallOutcome {
    /// The outer error means failing without effect, the inner one failing after the effect.
    fn refused(self) -> io::Result<io::Result<()>> {
        let error = match self.failure {
            None => return Ok(Ok(())),
            Some(Failure::Eio) => io::Error::from_raw_os_error(Errno::EIO),
            Some(Failure::NoSpace) => io::Error::from_raw_os_error(Errno::ENOSPC),
            Some(Failure::Crash) => io::Error::other(Crashed),
        };
        if self.effect { Ok(Err(error)) } else { Err(error) }
    }
}

/// These two numbers are the same on every Linux.
struct Errno;

impl Errno {
    const EIO: i32 = 5;
    const ENOSPC: i32 = 28;
}

impl State {
    /// Once the new name is durable, the old one is gone: a rename is atomic.
    fn complete_move(&mut self, Move { ino, from, .. }: &Move) {
        if let Ok(source) = self.dir_mut(from.0)
            && source.durable.get(&from.1) == Some(ino)
        {
            source.durable.remove(&from.1);
        }
    }

    /// Counts a call and determines its outcome.
    fn begin(&mut self, needs_space: bool) -> CallOutcome {
        let now = self.calls;
        self.calls += 1;
        if self.crashed {
            return CallOutcome { failure: Some(Failure::Crash), effect: false };
        }
        let due =
            self.faults.iter().position(|&(at, failure)| at <= now && (failure != Failure::NoSpace || needs_space));
        let Some(due) = due else { return CallOutcome { failure: None, effect: true } };
        let (_, failure) = self.faults.remove(due);
        match failure {
            Failure::NoSpace => CallOutcome { failure: Some(failure), effect: false },
            Failure::Eio => CallOutcome { failure: Some(failure), effect: self.rng.chance(500) },
            Failure::Crash => {
                self.crashed = true;
                CallOutcome { failure: Some(failure), effect: self.rng.chance(500) }
            }
        }
    }

    fn restart(&mut self) {
        self.epoch += 1;
        self.locks.clear();
        self.faults.clear();
        self.crashed = false;
        for inode in self.inodes.values_mut() {
            if let Inode::File(file) = inode {
                file.handles = 0;
            }
        }
    }

    fn inode(&self, ino: Ino) -> io::Result<&Inode> {
        self.inodes.get(&ino).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn dir(&self, ino: Ino) -> io::Result<&DirNode> {
        match self.inode(ino)? {
            Inode::Dir(dir) => Ok(dir),
            Inode::File(_) => Err(io::ErrorKind::NotADirectory.into()),
        }
    }

    fn dir_mut(&mut self, ino: Ino) -> io::Result<&mut DirNode> {
        match self.inodes.get_mut(&ino) {
            Some(Inode::Dir(dir)) => Ok(dir),
            Some(Inode::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn file_mut(&mut self, ino: Ino) -> io::Result<&mut FileNode> {
        match self.inodes.get_mut(&ino) {
            Some(Inode::File(file)) => Ok(file),
            Some(Inode::Dir(_)) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn resolve(&self, path: &Path) -> io::Result<Ino> {
        let mut at = ROOT;
        for name in names_of(path)? {
            at = *self.dir(at)?.seen.get(name).ok_or(io::ErrorKind::NotFound)?;
        }
        Ok(at)
    }

    /// The directory that contains a path, and the name in it.
    fn parent(&self, path: &Path) -> io::Result<(Ino, String)> {
        let mut names = names_of(path)?;
        let name = names.pop().ok_or(io::ErrorKind::InvalidInput)?.to_owned();
        let mut at = ROOT;
        for name in names {
            at = *self.dir(at)?.seen.get(name).ok_or(io::ErrorKind::NotFound)?;
        }
        self.dir(at)?;
        Ok((at, name))
    }

    fn add_inode(&mut self, inode: Inode) -> Ino {
        let ino = self.next_ino;
        self.next_ino += 1;
        self.inodes.insert(ino, inode);
        ino
    }

    /// Creates a directory and its parents, durably.
    fn create_dirs(&mut self, path: &Path) -> io::Result<Ino> {
        let mut at = ROOT;
        for name in names_of(path)? {
            let next = self.dir(at)?.seen.get(name).copied();
            at = match next {
                Some(ino) => {
                    self.dir(ino)?;
                    ino
                }
                None => {
                    let ino = self.add_inode(Inode::Dir(DirNode::default()));
                    let dir = self.dir_mut(at)?;
                    dir.seen.insert(name.to_owned(), ino);
                    dir.durable.insert(name.to_owned(), ino);
                    ino
                }
            };
        }
        Ok(at)
    }

    fn create_file(&mut self, path: &Path) -> io::Result<Ino> {
        let (dir, name) = self.parent(path)?;
        let ino = self.add_inode(Inode::File(FileNode::default()));
        self.dir_mut(dir)?.change(DirChange::Link { name, ino });
        Ok(ino)
    }

    fn empty_dir(&mut self, ino: Ino) -> io::Result<()> {
        let children: Vec<(String, Ino)> = self.dir(ino)?.seen.iter().map(|(name, ino)| (name.clone(), *ino)).collect();
        for (name, child) in children {
            if matches!(self.inode(child)?, Inode::Dir(_)) {
                self.empty_dir(child)?;
            }
            self.dir_mut(ino)?.change(DirChange::Unlink { name });
        }
        if self.volumes.contains_key(&ino) { Err(io::ErrorKind::ResourceBusy.into()) } else { Ok(()) }
    }

    /// The names and contents of the files in a directory; none if it does not exist.
    fn files_in(&self, path: &Path) -> Vec<(String, Vec<u8>)> {
        let entries = self.resolve(path).and_then(|ino| self.dir(ino)).into_iter().flat_map(|dir| &dir.seen);
        let file = |(name, ino): (&String, &Ino)| match self.inodes.get(ino)? {
            Inode::File(file) => Some((name.clone(), file.seen.clone())),
            Inode::Dir(_) => None,
        };
        entries.filter_map(file).collect()
    }

    /// The top directory of the volume that has `path`, or would have it.
    fn volume_of(&self, path: &Path) -> Ino {
        let mut existing = path.ancestors().filter_map(|path| self.resolve(path).ok());
        existing.find(|ino| self.volumes.contains_key(ino)).unwrap_or(ROOT)
    }

    fn is_mount_point(&self, path: &Path) -> bool {
        self.resolve(path).is_ok_and(|ino| ino != ROOT && self.volumes.contains_key(&ino))
    }

    /// The bytes left on a volume; `None` if it has no limit.
    fn free(&self, volume: Ino) -> Option<u64> {
        if self.is_reserve_in_use {
            return Some(0);
        }
        self.volumes[&volume].map(|capacity| capacity.saturating_sub(self.used(volume)))
    }

    fn used(&self, volume: Ino) -> u64 {
        let mut total = 0;
        let mut dirs = vec![volume];
        while let Some(ino) = dirs.pop() {
            let Some(Inode::Dir(dir)) = self.inodes.get(&ino) else { continue };
            for child in dir.seen.values() {
                match self.inodes.get(child) {
                    Some(Inode::File(file)) => total += file.seen.len() as u64,
                    Some(Inode::Dir(_)) if !self.volumes.contains_key(child) => dirs.push(*child),
                    _ => {}
                }
            }
        }
        total
    }

    /// Frees inodes that are no longer reachable through a handle or any name: visible, durable or pending.
    fn collect_garbage(&mut self) {
        let mut reached = BTreeSet::new();
        let mut todo = vec![ROOT];
        while let Some(ino) = todo.pop() {
            if !reached.insert(ino) {
                continue;
            }
            if let Some(Inode::Dir(dir)) = self.inodes.get(&ino) {
                todo.extend(dir.seen.values().chain(dir.durable.values()));
                todo.extend(dir.changes.iter().filter_map(|change| match change {
                    DirChange::Link { ino, .. } | DirChange::Rename { ino, .. } => Some(*ino),
                    DirChange::Unlink { .. } => None,
                }));
            }
        }
        self.inodes
            .retain(|ino, inode| reached.contains(ino) || matches!(inode, Inode::File(file) if file.handles > 0));
    }
}

/// The components of a path; `.` and a leading `/` are ignored, `..` is not supported.
fn names_of(path: &Path) -> io::Result<Vec<&str>> {
    let mut names = Vec::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => names.push(name.to_str().ok_or(io::ErrorKind::InvalidInput)?),
            Component::RootDir | Component::CurDir => {}
            Component::ParentDir | Component::Prefix(_) => return Err(io::ErrorKind::InvalidInput.into()),
        }
    }
    Ok(names)
}

#[cfg(test)]
#[path = "sim_disk_tests.rs"]
mod tests;
