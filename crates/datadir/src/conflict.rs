//! A directory with both Dolmen's store and a database of etcd, and the ways out of it.
//!
//! The database is from an etcd that has served on these files, or from a restore that was copied over them. Only the
//! operator knows which data is meant. Neither way deletes data. Each moves last the file whose absence lets a start
//! continue, so a directory is still refused if its command fails or is interrupted. Each also begins by checking that both
//! are still there: after the other way, it would move away the only data that is left. A way that cannot work on
//! these files is left out. If the store or the log is damaged, the way that loses least comes first.

use std::path::{Path, PathBuf};

use dolmen_bolt::{BoltReader, has_trailer};
use dolmen_env::{Disk, OpenMode};
use dolmen_node::{Layout, StartError};
use dolmen_types::Index;
use dolmen_wal::Wal;

use crate::copies::{Program, names_in};
use crate::files::{DiskError, FileReader, IoContext, bucket, parent_of};
use crate::found::{self, EtcdMember};
use crate::import::has_wrong_hash;
use crate::replace::{MEMBER_FILES, has_separate_log, is_log_file};
use crate::stray;

/// The folder in the data directory for etcd's files, if the operator keeps Dolmen's.
pub(crate) const UNUSED_DIR: &str = "member.unused";

/// The folder in `member` into which a database without a log is restored.
pub(crate) const SCRATCH_DIR: &str = "dolmen.restored";

/// The hash of a larger snapshot takes too long to check for a message. Its restore checks it before anything moves.
const MAX_HASHED_BYTES: u64 = 256 << 20;

/// Turns a text into one word of a shell.
pub(crate) type Quote<'a> = &'a dyn Fn(&str) -> String;
/// The same for a path.
type Word<'a> = &'a dyn Fn(&Path) -> String;

/// A store and a database in one directory.
#[derive(Debug)]
pub struct Conflict {
    layout: Layout,
    /// Leaves Dolmen's files.
    keep: Move,
    kept: Kept,
    /// Dolmen's files, apart from the store.
    replace: Move,
    database: Database,
}

/// What it takes to serve the database.
#[derive(Debug)]
enum Database {
    /// It has a log with which it can be imported.
    WithLog,
    WithoutLog(Restore),
    /// It cannot be served, for this reason.
    Unusable(&'static str),
}

/// The restore that gives a database a log.
#[derive(Debug)]
struct Restore {
    /// Its target is in `member`, so that one rename exchanges the databases.
    scratch: PathBuf,
    has_log_dir: bool,
    /// The file is a saved snapshot, which ends with a hash.
    has_hash: bool,
}

/// What is left of the member without etcd's files.
#[derive(Clone, Copy, Debug)]
enum Kept {
    Whole,
    /// Its store, and a log of the same member that lacks its writes.
    Incomplete,
    /// Its store, which the log no longer continues: etcd has run on, and has deleted the segments that follow it.
    Outdated,
    /// A store or a log that a start refuses in any case. `is_database_newer`: the database has more than that store.
    Damaged {
        is_store_readable: bool,
        is_database_newer: bool,
    },
    /// Its store, and a log that may be whole without the segments that came with the database.
    Unknown,
}

/// Files to move into a new folder.
#[derive(Debug)]
struct Move {
    files: Vec<PathBuf>,
    to: PathBuf,
}

impl Conflict {
    /// `fault`: why the store and the log cannot be used together.
    pub(crate) fn new(
        disk: &dyn Disk,
        layout: &Layout,
        stored: Index,
        fault: Option<&StartError>,
    ) -> Result<Self, DiskError> {
        let data_dir = parent_of(&layout.member);
        let files_in = |dir: &Path, wanted: &dyn Fn(&str) -> bool| -> Result<Vec<PathBuf>, DiskError> {
            Ok(names_in(disk, dir)?.iter().filter(|name| wanted(name)).map(|name| dir.join(name)).collect())
        };
        let is_only_segment = files_in(&layout.wal, &|name| name.ends_with(".wal"))?.len() == 1;
        let copied_log = match fault {
            None if is_only_segment => Vec::new(),
            None => Vec::from_iter(restored_segment(disk, layout)),
            Some(_) => {
                restored_segment(disk, layout).map_or_else(|| earlier_segments(disk, layout, stored), |it| vec![it])
            }
        };
        // How far the database has applied the log, if the two can be imported.
        let applied = found::inspect(disk, layout).ok().filter(knows_owner_of_log).map(|found| found.applied);
        let db = layout.snap().join("db");
        let unsaved = stray::Database::open(disk, layout);
        let is_blank = unsaved.as_ref().is_some_and(|it| it.applied.index == Index::ZERO && !it.has_data());
        let database = match check_database(disk, &db) {
            Err(why) => Database::Unusable(why),
            Ok(false) if !copied_log.is_empty() && !is_only_segment || applied.is_some() => Database::WithLog,
            Ok(_) if is_blank => Database::Unusable("is empty"),
            Ok(has_hash) => {
                let scratch = unused_path(disk, &layout.member.join(SCRATCH_DIR))?;
                let has_log_dir = disk.exists(&layout.wal).doing("stat", &layout.wal)?;
                Database::WithoutLog(Restore { scratch, has_log_dir, has_hash })
            }
        };
        let has_log = matches!(database, Database::WithLog);

        let has_whole_log = has_log && copied_log.is_empty();
        let is_ahead = has_whole_log && stored > Index::ZERO && applied.is_some_and(|applied| applied > stored);
        let lacks_entries =
            |fault: &StartError| matches!(fault, StartError::MissingLog { .. }) || fault.is_incomplete_log();
        let is_store_readable = !matches!(fault, Some(StartError::Machine(_)));
        let is_database_newer = match database {
            Database::Unusable(_) => false,
            // It came with a log of its own.
            _ if !copied_log.is_empty() => false,
            // The two can be imported only if the database has all that Dolmen has committed in that log.
            _ if !is_store_readable => has_whole_log,
            _ => unsaved.is_some_and(|it| it.applied.index > stored),
        };
        let kept = match fault {
            None => Kept::Whole,
            Some(fault) if is_ahead && lacks_entries(fault) => Kept::Outdated,
            Some(fault) if fault.is_incomplete_log() && is_only_segment && !is_database_newer => Kept::Incomplete,
            Some(_) if is_store_readable && !copied_log.is_empty() => Kept::Unknown,
            Some(_) => Kept::Damaged { is_store_readable, is_database_newer },
        };
        let mut of_etcd = if matches!(kept, Kept::Incomplete) { Vec::new() } else { copied_log.clone() };
        let snap_files = files_in(&layout.snap(), &|name| name.ends_with(".snap"))?;
        of_etcd.extend(snap_files.iter().cloned());
        of_etcd.push(db);
        let keep = Move { files: of_etcd, to: unused_path(disk, &data_dir.join(UNUSED_DIR))? };

        let mut of_dolmen = files_in(&layout.wal, &|name| is_log_file(name) && !has_whole_log)?;
        of_dolmen.retain(|file| !has_log || !copied_log.contains(file));
        of_dolmen.extend(files_in(&layout.member, &|name| MEMBER_FILES.contains(&name))?);
        of_dolmen.extend(snap_files.into_iter().filter(|_| !has_log));
        let replace = Move { files: of_dolmen, to: data_dir.join(Program::Dolmen.next_name(disk, layout)?) };
        Ok(Self { layout: layout.clone(), keep, kept, replace, database })
    }

    /// What is wrong.
    pub fn problem(&self) -> String {
        format!(
            "{} is the database of an etcd that has run on this data directory, or of a restore, and {} has Dolmen's data",
            self.layout.snap().join("db").display(),
            self.layout.store().display()
        )
    }

    /// The ways out, with their commands. `member_flags` say who the member is in a restore, and are inserted as they are.
    pub fn ways_out(&self, quote: Quote<'_>, member_flags: &str) -> String {
        let word = |path: &Path| quote(&absolute(path).to_string_lossy());
        let data_dir = parent_of(&self.layout.member);
        let wal_flag = has_separate_log(&self.layout).then(|| format!(" --wal-dir {}", word(&self.layout.wal)));
        let (dir, wal_flag) = (word(data_dir), wal_flag.unwrap_or_default());
        let inside = |path: &Path| word_in(data_dir, path, quote);
        let enter = format!("cd {dir} && ls member/snap/db member/store/ >/dev/null");
        let with_log = format!("{enter} && {}", self.replace.command(&[self.layout.store()], &inside));
        let keep = format!("{enter} && {}", self.keep.command(&[], &inside));
        // The shell is then in the data directory, into which a salvage does not write.
        let salvage = format!("`dolmen salvage {dir}{wal_flag} --to ~/salvaged.db` makes a snapshot of what is left");
        let serve = |instead: &str| match &self.database {
            Database::WithLog => format!("To serve the database{instead}, move Dolmen's files away: `{with_log}`"),
            Database::WithoutLog(restore) => format!(
                "To serve the database{instead}, restore it and move Dolmen's files away: `{enter} && {}`",
                self.restore_command(restore, member_flags, &inside)
            ),
            Database::Unusable(why) => format!("The database {why}, so it cannot be served{instead}"),
        };
        let repair = match self.kept {
            Kept::Outdated => {
                return format!(
                    "The log continues the database, and no longer continues Dolmen's store. If etcd has run here, the \
                     database has the newer data. To serve it, move Dolmen's files away: `{with_log}`. If etcd's files were \
                     copied here, and Dolmen's data is the right one, move them away, and put the member's own log back"
                );
            }
            Kept::Damaged { is_store_readable, is_database_newer } => {
                let (part, fault) = if is_store_readable {
                    ("log", "The log is damaged, missing, or does not continue Dolmen's store")
                } else {
                    ("store", "Dolmen's store cannot be read")
                };
                let recover = format!(
                    "To recover Dolmen's data, move this file away: `{keep}`. Then put the member's own {part} back. If \
                     that is lost, {salvage}"
                );
                let ways = if is_database_newer {
                    format!("If etcd has run here, the database has the newer data. {}. {recover}", serve(""))
                } else {
                    format!("{recover}. {}", serve(" instead"))
                };
                return format!(
                    "{fault}, so the member does not start without the database either. If the other members have a \
                     quorum, replace this member, and use none of these commands. {ways}"
                );
            }
            Kept::Whole => String::new(),
            Kept::Incomplete => format!(
                " The member's log was replaced, so also put its own back. If that is lost, and no other member has the \
                 data, `dolmen rescue {dir}{wal_flag} --apply` makes a single-member cluster from the store."
            ),
            Kept::Unknown => format!(
                " If the member then refuses its store or its log, put its own back. If that is lost, and no other member \
                 has the data, {salvage}."
            ),
        };
        format!(
            "All members of a cluster need the same choice, so keep Dolmen's data unless all are stopped and were given \
             such a database. To keep Dolmen's data, move this file away: `{keep}`.{repair} {}",
            serve(" instead")
        )
    }

    /// Nothing moves before the restore has succeeded. Until the last step, `member` has both a database and the store.
    fn restore_command(&self, restore: &Restore, member_flags: &str, word: Word<'_>) -> String {
        let Restore { scratch, has_log_dir, has_hash } = restore;
        let hash_flag = if *has_hash { "" } else { " --skip-hash-check" };
        let (layout, new) = (&self.layout, Layout::new(scratch, None));
        let (db, aside, scratch) = (word(&layout.snap().join("db")), word(&self.replace.to), word(scratch));
        let new_log = word(&new.wal) + if *has_log_dir { "/*" } else { "" };
        [
            format!("dolmen utl snapshot restore {db}{hash_flag} --data-dir {scratch} {member_flags}"),
            self.replace.command(&[], word),
            format!("cp {db} {aside}"),
            format!("mv -f {}/* {}", word(&new.snap()), word(&layout.snap())),
            format!("mv {new_log} {}", word(&layout.wal)),
            format!("rm -r {scratch}"),
            format!("mv {} {aside}", word(&layout.store())),
        ]
        .join(" && ")
    }
}

impl Move {
    /// Also moves `last`, after its own files.
    fn command(&self, last: &[PathBuf], word: Word<'_>) -> String {
        let files: Vec<String> = self.files.iter().chain(last).map(|file| word(file)).collect();
        let to = word(&self.to);
        if files.is_empty() { format!("mkdir {to}") } else { format!("mkdir {to} && mv {} {to}", files.join(" ")) }
    }
}

/// Returns whether the database at `path` is a saved snapshot, or else why no command can serve it.
fn check_database(disk: &dyn Disk, path: &Path) -> Result<bool, &'static str> {
    const UNREADABLE: &str = "cannot be opened";
    let file = disk.open(path, OpenMode::Read).map_err(|_| UNREADABLE)?;
    let len = file.len().map_err(|_| UNREADABLE)?;
    if len <= MAX_HASHED_BYTES && has_wrong_hash(&*file).map_err(|_| UNREADABLE)? {
        return Err("is a saved snapshot that does not match its sha256 hash");
    }
    let reader = BoltReader::open(FileReader(file)).map_err(|_| UNREADABLE)?;
    let meta = bucket(&reader.source().map_err(|_| UNREADABLE)?, b"meta").map_err(|_| UNREADABLE)?;
    found::supported_version(&meta, path).map_err(|_| "has a storage version that this release cannot import")?;
    Ok(has_trailer(len))
}

/// The only segment of a restore. A member's own first segment has more in it once a second exists.
fn restored_segment(disk: &dyn Disk, layout: &Layout) -> Option<PathBuf> {
    Wal::founding_segment(disk, &layout.wal).ok().flatten()
}

/// etcd's segments from before the migration. An etcd that continues the member's log begins its own after the store's
/// position.
fn earlier_segments(disk: &dyn Disk, layout: &Layout, stored: Index) -> Vec<PathBuf> {
    let segments = Wal::segments_of_etcd(disk, &layout.wal).unwrap_or_default();
    let is_earlier = segments.iter().all(|(_, first)| *first <= stored);
    segments.into_iter().filter(|_| is_earlier).map(|(path, _)| path).collect()
}

/// Whether the log's member is one of the database's. Another cluster may have reached the same position.
fn knows_owner_of_log(found: &EtcdMember) -> bool {
    let id = found.log.metadata.node_id.to_string();
    let members = found.reader.bucket(b"members").ok().flatten();
    // Before etcd's first commit, all is in the log.
    found.applied == Index::ZERO || members.is_some_and(|members| matches!(members.get(id.as_bytes()), Ok(Some(_))))
}

/// A path as a word of a command that runs in `dir`.
fn word_in(dir: &Path, path: &Path, quote: Quote<'_>) -> String {
    let path = absolute(path);
    let inside = path.strip_prefix(absolute(dir)).ok().filter(|inside| {
        let text = inside.to_string_lossy();
        !text.is_empty() && !text.starts_with('-')
    });
    quote(&inside.unwrap_or(&path).to_string_lossy())
}

pub(crate) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// `path`, or else the first of `path-2`, `path-3` and so on that does not exist.
pub(crate) fn unused_path(disk: &dyn Disk, path: &Path) -> Result<PathBuf, DiskError> {
    let (mut candidate, mut number) = (path.to_owned(), 1);
    while disk.exists(&candidate).doing("stat", &candidate)? {
        number += 1;
        let mut name = path.as_os_str().to_owned();
        name.push(format!("-{number}"));
        candidate = name.into();
    }
    Ok(candidate)
}
