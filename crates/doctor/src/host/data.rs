//! What a data directory holds. Its files are only read, and never locked.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Instant;

use dolmen_bolt::{BoltReader, Error};
use dolmen_datadir::{Fix, Layout, Misplaced, Refusal, RefusalReason, accepts_loss, examine, misplaced};
use dolmen_env::RealDisk;
use dolmen_host::processes::{Holder, Process};
use dolmen_host::{Local, host_root};
use serde::Deserialize;

use super::files::{entries, modified};

/// A larger database is not fully checked for corruption: only its first pages and its membership are read.
const MAX_CHECKED_BYTES: u64 = 128 << 20;
const MAX_MEMBERS: usize = 32;
const USUAL_DIRS: [&str; 2] = ["/var/lib/etcd", "/var/lib/dolmen"];

/// A member, as etcd stores it and as a peer port lists it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ListedMember {
    pub id: u64,
    /// Empty until the member has started.
    pub name: String,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
    #[serde(rename = "isLearner")]
    pub is_learner: bool,
}

/// The content of the member's data directory.
#[derive(Default)]
pub struct Data {
    /// The directory is known to have no raft log.
    pub lacks_log: bool,
    /// The directory is known to have one.
    pub has_log: bool,
    /// The length of etcd's database file.
    pub database_bytes: Option<u64>,
    pub is_from_dolmen: bool,
    /// The corruption found in etcd's database. Not reliable while etcd is writing to the file.
    pub damage: Option<String>,
    /// The membership in etcd's database.
    pub members: Vec<ListedMember>,
    /// If `members` is empty: the members that the oldest WAL file adds.
    pub logged_members: Vec<ListedMember>,
    /// The id of the member that has written its log.
    pub owner: Option<u64>,
    pub cluster_version: Option<String>,
    /// Another process that has the database open.
    pub holder: Option<Holder>,
    /// Data directories nearby that no process uses, the newest first.
    pub others: Vec<OtherData>,
    /// What a migration by an earlier release has done to a mount or a link.
    pub misplaced: Option<Misplaced>,
    /// Why a start would refuse the files of a stopped member of Dolmen.
    pub refusal: Option<Refusal>,
}

pub struct OtherData {
    pub dir: String,
    /// A restore created this directory after the member's own directory was created.
    pub is_later_restore: bool,
    /// The id of the member that has written its log.
    pub owner: Option<u64>,
    /// The membership in etcd's database, or else at the start of the log; empty if neither has it.
    pub members: Vec<ListedMember>,
}

impl OtherData {
    /// `own`: the member's own directory.
    fn examine(dir: &Path, own: &Path) -> OtherData {
        let oldest = log_files(&dir.join("member/wal")).into_iter().next();
        let mut stored = Data {
            database_bytes: dir.join("member/snap/db").metadata().ok().map(|file| file.len()),
            is_from_dolmen: dir.join("member/store").exists(),
            ..Data::default()
        };
        if stored.read(&dir.join("member/snap/db"), false).is_err() || stored.members.is_empty() {
            stored.members = oldest.as_deref().map(super::wal::first_members).unwrap_or_default();
        }
        OtherData {
            dir: dir.display().to_string(),
            is_later_restore: is_later_restore(dir, own),
            owner: oldest.as_deref().and_then(super::wal::owner),
            members: stored.members,
        }
    }
}

impl Data {
    /// `others`: all processes except the member's.
    pub fn examine(setup: &Local, is_stopped: bool, others: &[Process], deadline: Instant) -> Data {
        let Some(dir) = setup.path("data-dir") else { return Data::default() };
        let database = dir.join("member/snap/db");
        let wal = setup.path("wal-dir").map_or_else(|| dir.join("member/wal"), Path::to_owned);
        let holder = |dir: &Path| {
            let locked =
                ["member/LOCK", "member/snap/db"].iter().find_map(|file| dir.join(file).canonicalize().ok())?;
            Holder::of(&locked, others, deadline)
        };
        let unused = nearby(dir).into_iter().filter(|other| holder(other).is_none());
        let has_log = !log_files(&wal).is_empty();
        let is_listed = std::fs::read_dir(&wal).err().is_none_or(|error| error.kind() == io::ErrorKind::NotFound);
        let layout = Layout::new(dir, Some(&wal));
        let mut data = Data {
            lacks_log: !has_log && is_listed,
            has_log,
            database_bytes: database.metadata().ok().map(|file| file.len()),
            is_from_dolmen: dir.join("member/store").exists(),
            holder: holder(dir),
            misplaced: misplaced(&RealDisk, &layout),
            others: unused.map(|other| OtherData::examine(&other, dir)).collect(),
            ..Data::default()
        };
        let is_log_known = setup.flag("wal-dir").is_empty() || setup.path("wal-dir").is_some();
        if is_stopped && data.is_from_dolmen && data.holder.is_none() && is_log_known {
            let is_set = |flag: &str| setup.flags.get(flag).is_some_and(|value| value != "false");
            let accepts_loss = accepts_loss(&RealDisk, &layout, is_set("force-new-cluster")).unwrap_or(false);
            // Other checks explain a directory that cannot be read, and one without a log.
            let state = examine(&RealDisk, &layout, is_set("unsafe-no-fsync")).ok();
            let refusal = state.and_then(|state| state.admit(&layout, accepts_loss).err());
            data.refusal = refusal.filter(|refusal| has_log || matches!(refusal.fix, Fix::Choose(_)));
        }
        data.damage = match data.read(&database, is_stopped) {
            Ok(()) | Err(Error::Io(_)) => None,
            Err(damage) => Some(damage.to_string()),
        };
        if let Some(oldest) = log_files(&wal).first() {
            data.owner = super::wal::owner(oldest);
            if is_stopped && data.members.is_empty() {
                data.logged_members = super::wal::members(oldest);
            }
        }
        data
    }

    /// Whether a start would refuse the directory for this reason.
    pub fn is_refused_for(&self, reason: RefusalReason) -> bool {
        self.refusal.as_ref().is_some_and(|refusal| refusal.reason == reason)
    }

    /// Whether the directory is known to have neither a log nor a database.
    pub fn is_empty(&self) -> bool {
        self.lacks_log && !self.is_from_dolmen && self.database_bytes.is_none_or(|bytes| bytes == 0)
    }

    fn read(&mut self, database: &Path, checks: bool) -> Result<(), Error> {
        // etcd treats an empty file as a new database. Next to a Dolmen store, the file is not in use.
        if self.is_from_dolmen || self.database_bytes.is_none_or(|bytes| bytes == 0) {
            return Err(Error::Io(io::ErrorKind::NotFound.into()));
        }
        let reader = BoltReader::open(File::open(database).map_err(Error::Io)?)?;
        if let Some(members) = reader.bucket(b"members")? {
            for pair in members.pairs()?.take(MAX_MEMBERS) {
                self.members.extend(serde_json::from_slice::<ListedMember>(&pair?.1).ok());
            }
        }
        if let Some(cluster) = reader.bucket(b"cluster")? {
            self.cluster_version = cluster.get(b"clusterVersion")?.map(|it| String::from_utf8_lossy(&it).into_owned());
        }
        if checks && reader.file_len() <= MAX_CHECKED_BYTES {
            reader.check()?;
        }
        Ok(())
    }
}

fn log_files(wal: &Path) -> Vec<PathBuf> {
    entries(wal).into_iter().filter(|file| file.extension().is_some_and(|it| it == "wal")).collect()
}

fn last_write(wal: &Path) -> Option<i64> {
    modified(log_files(wal).last()?)
}

/// The data directories above, below and beside `dir`, and in the usual places.
fn nearby(dir: &Path) -> Vec<PathBuf> {
    let usual = USUAL_DIRS.map(|usual| PathBuf::from(host_root() + usual));
    let places = dir.ancestors().take(2).map(Path::to_owned).chain(usual);
    let candidates = places.flat_map(|place| entries(&place).into_iter().chain([place]));
    let mut found: Vec<(i64, PathBuf)> =
        candidates.filter_map(|it| Some((last_write(&it.join("member/wal"))?, it.canonicalize().ok()?))).collect();
    found.retain(|(_, other)| dir.canonicalize().ok().as_ref() != Some(other));
    found.sort();
    found.dedup();
    found.into_iter().rev().map(|(_, other)| other).collect()
}

/// Only a restore writes a snapshot of term 1.
fn is_later_restore(other: &Path, own: &Path) -> bool {
    let is_first = |file: &PathBuf| file.to_string_lossy().contains("/snap/0000000000000001-");
    let restored = entries(&other.join("member/snap")).into_iter().find(is_first).and_then(|file| modified(&file));
    restored.zip(modified(&own.join("member"))).is_some_and(|(restored, made)| restored > made)
}
