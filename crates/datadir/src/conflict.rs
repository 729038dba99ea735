//! A directory with both Dolmen's store and a database of etcd, and the two ways out of it.
//!
//! The database is from an etcd that has served on these files, or from a restore that was copied over them. Only the
//! operator knows which data is meant. Each way only moves files, and last the one whose absence lets a start continue.

use std::path::{Path, PathBuf};

use dolmen_env::Disk;
use dolmen_node::{Layout, StartError};
use dolmen_wal::Wal;

use crate::copies::{Program, names_in};
use crate::files::{DiskError, IoContext, parent_of};
use crate::found;
use crate::replace::{MEMBER_FILES, has_separate_log, is_log_file};

/// The folder in the data directory for etcd's files, if the operator keeps Dolmen's.
pub(crate) const UNUSED_DIR: &str = "member.unused";

/// Turns a path into one word of a shell.
type Quote<'a> = &'a dyn Fn(&str) -> String;

/// A store and a database in one directory.
#[derive(Debug)]
pub struct Conflict {
    layout: Layout,
    /// Leaves Dolmen's files.
    keep: Move,
    kept: Kept,
    /// Leaves etcd's files, or none if the database has no log.
    replace: Move,
    /// Whether the database has a log with which it can be imported.
    has_log: bool,
    /// Whether that log is the member's own, which an etcd has continued.
    has_run_here: bool,
}

/// What is left of the member without etcd's files.
#[derive(Clone, Copy, Debug)]
enum Kept {
    Whole,
    /// Its store, and a log of the same member that lacks its writes.
    Incomplete,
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
    pub(crate) fn new(disk: &dyn Disk, layout: &Layout, fault: Option<&StartError>) -> Result<Self, DiskError> {
        let data_dir = parent_of(&layout.member);
        let files_in = |dir: &Path, wanted: &dyn Fn(&str) -> bool| -> Result<Vec<PathBuf>, DiskError> {
            Ok(names_in(disk, dir)?.iter().filter(|name| wanted(name)).map(|name| dir.join(name)).collect())
        };
        // A restore has one segment. The member's own first one has more than that once a second exists.
        let is_only_segment = files_in(&layout.wal, &|name| name.ends_with(".wal"))?.len() == 1;
        let restored_log = Wal::founding_segment(disk, &layout.wal).ok().flatten();
        let restored_log = restored_log.filter(|_| !is_only_segment || fault.is_some());
        let is_importable = || found::inspect(disk, layout).is_ok();
        let has_log = restored_log.is_some() && !is_only_segment || is_importable();

        let kept = match fault {
            None => Kept::Whole,
            Some(fault) if fault.is_incomplete_log() && is_only_segment => Kept::Incomplete,
            Some(_) => Kept::Unknown,
        };
        let mut of_etcd = Vec::from_iter(restored_log.clone().filter(|_| !matches!(kept, Kept::Incomplete)));
        of_etcd.extend(files_in(&layout.snap(), &|name| name.ends_with(".snap"))?);
        of_etcd.push(layout.snap().join("db"));
        let keep = Move { files: of_etcd, to: unused_path(disk, &data_dir.join(UNUSED_DIR))? };

        let has_run_here = has_log && restored_log.is_none();
        let mut of_dolmen = files_in(&layout.wal, &|name| is_log_file(name) && !has_run_here)?;
        of_dolmen.retain(|file| !has_log || Some(file) != restored_log.as_ref());
        of_dolmen.extend(files_in(&layout.member, &|name| MEMBER_FILES.contains(&name))?);
        let to = if has_log {
            data_dir.join(Program::Dolmen.next_name(disk, layout)?)
        } else {
            of_dolmen.extend(files_in(&layout.member, &|name| name == "wal" && has_separate_log(layout))?);
            of_dolmen.push(layout.snap());
            // A restore needs an empty data directory.
            of_dolmen.extend(Program::Dolmen.copies_in(disk, data_dir)?);
            unused_path(disk, &absolute(data_dir).with_added_extension("old"))?
        };
        of_dolmen.push(layout.store());
        Ok(Self { layout: layout.clone(), keep, kept, replace: Move { files: of_dolmen, to }, has_log, has_run_here })
    }

    /// Whether the database is from an etcd that has continued the member's own log.
    pub(crate) fn has_run_here(&self) -> bool {
        self.has_run_here
    }

    /// What is wrong.
    pub fn problem(&self) -> String {
        format!(
            "{} is the database of an etcd that has run on this data directory, or of a restore, and {} has Dolmen's data",
            self.layout.snap().join("db").display(),
            self.layout.store().display()
        )
    }

    /// Both ways out, with their commands. `member_flags` say who the member is in a restore, and are inserted as they are.
    pub fn ways_out(&self, quote: Quote<'_>, member_flags: &str) -> String {
        let word = |path: &Path| quote(&absolute(path).to_string_lossy());
        let data_dir = parent_of(&self.layout.member);
        let wal_flag = has_separate_log(&self.layout).then(|| format!(" --wal-dir {}", word(&self.layout.wal)));
        let (dir, wal_flag) = (word(data_dir), wal_flag.unwrap_or_default());
        let repair = match self.kept {
            Kept::Whole => String::new(),
            Kept::Incomplete => format!(
                " The member's log was replaced, so also put its own back. If that is lost, and no other member has the \
                 data, `dolmen rescue {dir}{wal_flag} --apply` makes a single-member cluster from the store."
            ),
            Kept::Unknown => format!(
                " If the member then refuses its store or its log, put its own back. If that is lost, and no other member \
                 has the data, `dolmen salvage {dir}{wal_flag} --to salvaged.db` makes a snapshot of what is left."
            ),
        };
        let restore = (!self.has_log).then(|| {
            let db = word(&self.replace.to.join("snap/db"));
            format!(" && dolmen utl snapshot restore {db} --skip-hash-check --data-dir {dir}{wal_flag} {member_flags}")
        });
        format!(
            "To keep Dolmen's data, move this file away: `{}`.{repair} To serve the database instead, move Dolmen's files \
             away: `{}{}`",
            self.keep.command(data_dir, quote),
            self.replace.command(data_dir, quote),
            restore.unwrap_or_default()
        )
    }
}

impl Move {
    fn command(&self, data_dir: &Path, quote: Quote<'_>) -> String {
        let data_dir = absolute(data_dir);
        let word = |path: &PathBuf| {
            let path = absolute(path);
            let inside = path.strip_prefix(&data_dir).ok().filter(|inside| !inside.to_string_lossy().starts_with('-'));
            quote(&inside.unwrap_or(&path).to_string_lossy())
        };
        let (files, to) = (self.files.iter().map(word).collect::<Vec<_>>().join(" "), word(&self.to));
        format!("cd {} && mkdir {to} && mv {files} {to}", quote(&data_dir.to_string_lossy()))
    }
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// `path`, or else the first of `path-2`, `path-3` and so on that does not exist.
fn unused_path(disk: &dyn Disk, path: &Path) -> Result<PathBuf, DiskError> {
    let (mut candidate, mut number) = (path.to_owned(), 1);
    while disk.exists(&candidate).doing("stat", &candidate)? {
        number += 1;
        let mut name = path.as_os_str().to_owned();
        name.push(format!("-{number}"));
        candidate = name.into();
    }
    Ok(candidate)
}
