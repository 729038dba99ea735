//! Finds a member's files, and keeps a member from starting on them.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use dolmen_env::RealDisk;
use dolmen_wal::{Location, Wal};

use crate::etcd::{self, Database};
use crate::log::{Log, MAX_INDEX};
use crate::report::{Loss, Program};
use crate::stored::Evidence;
use crate::{Error, Progress, anchor, store};

/// Ends the name of a database that etcd has received from a leader.
const RECEIVED_SUFFIX: &str = ".snap.db";

/// What to salvage.
pub struct Source {
    data: Data,
    /// `None` for a lone file without a log.
    wal_dir: Option<PathBuf>,
    /// Whether the user has named that directory.
    is_log_given: bool,
    /// The folder `member`, where Dolmen keeps the log's slots.
    member: Option<PathBuf>,
    _locks: Vec<File>,
}

enum Data {
    /// etcd's own database, and those that it has received from a leader or written to defragment it.
    Etcd(Vec<Database>),
    Dolmen(PathBuf),
}

impl Source {
    /// A data directory, its folder `member` or a copy of that, or Dolmen's folder `store`.
    ///
    /// # Errors
    /// It is none of these, it cannot be read, or a member is running on it.
    pub fn directory(dir: &Path, wal_dir: Option<&Path>) -> Result<Self, Error> {
        let names = names_in(dir)?;
        let is_store = names.iter().any(|name| name == "MANIFEST" || name.ends_with(".seg"));
        let member = match dir.join("member") {
            member if exists(&member)? => member,
            _ if is_store => dir.join(".."),
            _ => dir.to_owned(),
        };
        let store = if is_store { dir.to_owned() } else { member.join("store") };
        let database = member.join("snap/db");
        let mut locks = Vec::new();
        for path in [member.join("LOCK"), store.join("LOCK")] {
            locks.extend(open_locked(&path)?);
        }
        let mut databases = Vec::new();
        let is_database =
            |name: &String| name.ends_with(RECEIVED_SUFFIX) || name == "db.tmp" || name.starts_with("db.tmp.");
        let others = names_in(&member.join("snap"))?.into_iter().filter(is_database);
        for path in others.map(|name| member.join("snap").join(name)).chain([database.clone()]) {
            let is_copy = path != database;
            databases.extend(open_locked(&path)?.map(|file| Database { path, file, is_damaged: false, is_copy }));
        }
        let has_store = exists(&store)?;
        if has_store && !is_store && exists(&database)? {
            return Err(Error::BothPrograms { dir: dir.to_owned(), database, store });
        }
        let default_wal_dir = member.join("wal");
        if !has_store && databases.is_empty() && wal_dir.is_none() && !exists(&default_wal_dir)? {
            return Err(Error::NoMember { dir: dir.to_owned() });
        }
        let has_own_log = given_log(Some(&default_wal_dir)).is_ok();
        let is_other = |given: &Path| given.canonicalize().ok() != default_wal_dir.canonicalize().ok();
        if has_own_log && !is_store && given_log(wal_dir)?.as_deref().is_some_and(is_other) {
            let data = if has_store { store } else { database };
            return Err(Error::TwoLogs { dir: dir.to_owned(), own: default_wal_dir, data });
        }
        Ok(Self {
            is_log_given: wal_dir.is_some(),
            data: if has_store { Data::Dolmen(store) } else { Data::Etcd(databases) },
            wal_dir: Some(given_log(wal_dir)?.unwrap_or(default_wal_dir)),
            member: Some(member),
            _locks: locks,
        })
    }

    /// A lone database or a snapshot. `is_damaged`: a checksum of the archive that it came from did not match.
    ///
    /// # Errors
    /// A member is running on it, or `wal_dir` has no log.
    pub fn file(path: &Path, file: File, is_damaged: bool, wal_dir: Option<&Path>) -> Result<Self, Error> {
        lock(path, &file)?;
        let data = Data::Etcd(vec![Database { path: path.to_owned(), file, is_damaged, is_copy: false }]);
        // The database of a data directory has its log beside it.
        let real = path.canonicalize().ok().filter(|real| real.ends_with("snap/db"));
        let member = real.and_then(|real| Some(real.parent()?.parent()?.to_owned()));
        let beside = member.as_ref().and_then(|member| given_log(Some(&member.join("wal"))).ok().flatten());
        let is_log_given = wal_dir.is_some();
        Ok(Self { data, wal_dir: given_log(wal_dir)?.or(beside), is_log_given, member, _locks: Vec::new() })
    }

    /// The folder `member`, if the data is in one.
    pub fn member(&self) -> Option<&Path> {
        self.member.as_deref()
    }

    /// The log's directory, which need not exist.
    pub fn wal_dir(&self) -> Option<&Path> {
        self.wal_dir.as_deref()
    }

    /// Whether the user has named the log's directory.
    pub fn is_log_given(&self) -> bool {
        self.is_log_given
    }

    /// The folders that are read.
    pub fn folders(&self) -> impl Iterator<Item = &Path> {
        self.member.iter().chain(&self.wal_dir).map(PathBuf::as_path)
    }

    /// The log with its slots, which only Dolmen writes.
    fn log_location(&self) -> Option<Location> {
        let member = self.member.as_ref().filter(|_| matches!(self.data, Data::Dolmen(_)))?;
        Some(Location::new(self.wal_dir.as_ref()?, member))
    }

    /// Whether the slots show that this is another log. With a damaged last segment, they show nothing.
    fn is_log_replaced(&self) -> bool {
        self.log_location().is_some_and(|at| matches!(Wal::is_incomplete(&RealDisk, at), Ok(true)))
    }

    /// etcd names each `.snap` file after the term and index of an entry that it has applied. 0 if there is none.
    fn last_snapshot_index(&self) -> Result<u64, Error> {
        let Some(member) = self.member.as_ref().filter(|_| matches!(self.data, Data::Etcd(_))) else { return Ok(0) };
        let index = |name: &String| u64::from_str_radix(name.strip_suffix(".snap")?.split_once('-')?.1, 16).ok();
        Ok(names_in(&member.join("snap"))?.iter().filter_map(index).max().unwrap_or(0).min(MAX_INDEX))
    }

    pub(crate) fn read(&self, progress: Progress<'_>) -> Result<Evidence, Error> {
        let read_log = || match &self.wal_dir {
            Some(dir) => {
                let synced = self.log_location().and_then(|at| dolmen_wal::synced(&RealDisk, &at));
                Log::read(dir, &names_in(dir)?, synced, progress)
            }
            None => Ok(Log::default()),
        };
        let mut evidence = match &self.data {
            Data::Etcd(databases) => etcd::read(databases, &read_log, progress)?,
            Data::Dolmen(dir) => store::read(dir, &names_in(dir)?, &read_log, progress)?,
        };
        let newest = &mut evidence.states[0];
        if newest.records.is_empty() && newest.revision.is_none() {
            newest.losses = vec![Loss::Data];
        }
        if matches!(&self.data, Data::Etcd(databases) if databases.is_empty()) {
            evidence.damaged_files.extend(self.member.iter().map(|member| member.join("snap/db")));
        }
        let log = &evidence.log;
        if log.is_foreign || log.contradicts(newest.position) || anchor::is_foreign(&evidence.records, newest, log)? {
            if let Some(dir) = self.wal_dir.clone().filter(|_| self.is_log_given) {
                return Err(Error::ForeignLog { dir });
            }
            evidence.losses.push(Loss::ForeignLog);
            evidence.log = Log::default();
        } else if self.wal_dir.is_some() && !evidence.log.exists {
            evidence.losses.push(Loss::Log);
        } else if log.is_cut_short || self.is_log_replaced() || is_log_behind(&evidence) {
            // The slots lag behind the log, so even a state that reaches their index may lack acknowledged writes.
            evidence.losses.push(Loss::IncompleteLog);
        }
        evidence.log.lost_end = evidence.log.lost_end.max(self.last_snapshot_index()?);
        evidence.damaged_files.extend(evidence.log.damaged_files.iter().cloned());
        if evidence.records.all.is_empty() && evidence.states[0].tables.is_empty() && evidence.log.entries.is_empty() {
            return Err(Error::NothingLeft);
        }
        Ok(evidence)
    }
}

/// Whether etcd's log ends before the database, so that its end is missing.
///
/// etcd logs an entry before it applies it, and a snapshot record before it installs a leader's database. A restore
/// gives both the same index. Only a database that was received and not yet installed is rightly ahead.
fn is_log_behind(evidence: &Evidence) -> bool {
    let is_received = evidence.used_copy.as_ref().is_some_and(|path| path.to_string_lossy().ends_with(RECEIVED_SUFFIX));
    evidence.program == Program::Etcd
        && evidence.log.exists
        && evidence.log.end().max(evidence.log.commit) < evidence.states[0].position.index.get()
        && !is_received
}

/// Refuses a log directory that the user has named, if it has no segments.
fn given_log(wal_dir: Option<&Path>) -> Result<Option<PathBuf>, Error> {
    let Some(dir) = wal_dir else { return Ok(None) };
    if !names_in(dir)?.iter().any(|name| dolmen_wal::segment_number(name).is_some()) {
        return Err(Error::NoLog { dir: dir.to_owned() });
    }
    Ok(Some(dir.to_owned()))
}

fn exists(path: &Path) -> Result<bool, Error> {
    path.try_exists().map_err(Error::reading(path))
}

/// The sorted names in a directory; none if it does not exist.
fn names_in(dir: &Path) -> Result<Vec<String>, Error> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(Error::reading(dir))?,
    };
    let mut names = Vec::new();
    for entry in entries {
        names.extend(entry.map_err(Error::reading(dir))?.file_name().into_string());
    }
    names.sort();
    Ok(names)
}

/// `None` if there is no such file.
fn open_locked(path: &Path) -> Result<Option<File>, Error> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file.map_err(Error::reading(path))?,
    };
    lock(path, &file)?;
    Ok(Some(file))
}

/// Both programs hold an exclusive `flock` while they run. A shared one needs no permission to write.
fn lock(path: &Path, file: &File) -> Result<(), Error> {
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(Error::InUse { path: path.to_owned() }),
        // No member runs on a file system without locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    }
}
