//! What a salvage has written, and how far it can be trusted.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use bytes::Bytes;

/// The result of [`salvage`](crate::salvage).
#[derive(Debug)]
pub struct Report {
    pub program: Program,
    pub basis: Basis,
    /// The highest revision of the snapshot.
    pub revision: i64,
    /// The last log entry that the snapshot includes, and the last one that any file shows. 0 if it is unknown.
    pub index: u64,
    pub latest_index: u64,
    /// The term of the entry at `index`. 0 if it is unknown.
    pub term: u64,
    pub checks: Checks,
    pub keys: u64,
    pub leases: usize,
    pub users: usize,
    pub authentication: Authentication,
    /// Whether root has got the password of the options.
    pub has_new_password: bool,
    /// The number of log entries that were replayed.
    pub replayed_entries: u64,
    /// Whether the directory has a log.
    pub has_log: bool,
    /// The number of voting members; 0 if it is unknown.
    pub voters: usize,
    /// The files in which damage was found, whether or not it has cost anything.
    pub damaged_files: Vec<PathBuf>,
    /// The database that was read in place of etcd's own: one from a leader, or the copy of a defragmentation.
    pub used_copy: Option<PathBuf>,
    pub losses: Vec<Loss>,
    /// In the order of their keys.
    pub doubtful: Vec<Doubt>,
}

impl Report {
    /// Whether the snapshot has exactly the state at its revision, and nothing shows a later one.
    pub fn is_exact(&self) -> bool {
        self.losses.is_empty() && self.doubtful.is_empty()
    }

    /// How far the snapshot can be trusted.
    pub fn verdict(&self) -> Verdict {
        match (self.is_exact(), self.checks.has_checksums) {
            (true, true) => Verdict::Verified,
            (true, false) => Verdict::Consistent,
            (false, _) => Verdict::Incomplete,
        }
    }
}

/// How far a snapshot can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing is lost or in doubt, and checksums cover the whole state.
    Verified,
    /// Nothing is lost or in doubt, and the sources agree. But the state rests on pages without checksums.
    Consistent,
    /// Something is lost or in doubt.
    Incomplete,
}

impl Verdict {
    /// The name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Verified => "verified",
            Self::Consistent => "consistent",
            Self::Incomplete => "incomplete",
        }
    }
}

/// What a snapshot could be checked against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checks {
    /// Whether it comes from Dolmen's store, a snapshot that matches its hash, or a log from the founding.
    pub has_checksums: bool,
    /// Whether the database's other tree, brought forward with the log, was whole and could be compared with it.
    pub has_second_tree: bool,
    /// The number of its stored values that the log has too.
    pub logged_values: u64,
}

/// The program that wrote the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    Etcd,
    Dolmen,
}

/// The state on which the log was replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// The database or store, at this revision.
    Stored { revision: i64 },
    /// None: all keys come from the log.
    Log,
}

/// Who can use a cluster that is restored from the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authentication {
    Off,
    On,
    /// It was or may have been on, and the users are doubtful. Only `root` is left, without its old password.
    RootOnly,
}

/// A key that may differ from the cluster's last state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubt {
    pub key: Bytes,
    pub reason: Reason,
    /// Whether the snapshot has the key.
    pub is_included: bool,
}

/// Why a key is doubtful, the most specific reason first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Malformed,
    Reverted,
    Damaged,
    Contradicted,
    Replayed,
    Uncommitted,
    LeaseLost,
    MaybeDeleted,
    MaybeStale,
}

impl Reason {
    /// The name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Reverted => "earlier-version",
            Self::Damaged => "damaged",
            Self::Contradicted => "contradicted",
            Self::Replayed => "uncertain-replay",
            Self::Uncommitted => "uncommitted-write",
            Self::LeaseLost => "lease-lost",
            Self::MaybeDeleted => "maybe-deleted",
            Self::MaybeStale => "maybe-stale",
        }
    }

    /// Whether it follows from a loss alone, without evidence against this very key.
    pub fn is_general(self) -> bool {
        matches!(self, Self::MaybeDeleted | Self::MaybeStale)
    }

    /// What it means for the key.
    pub fn text(self) -> &'static str {
        match self {
            Self::Malformed => "its Kubernetes object cannot be decoded, and no earlier version is left",
            Self::Reverted => "its Kubernetes object cannot be decoded, and was replaced by an earlier version",
            Self::Damaged => "its newest value is or may be damaged",
            Self::Contradicted => "the database disagrees with the log, or with its own other tree",
            Self::Replayed => "a write was replayed on uncertain state, and may have had another result",
            Self::Uncommitted => "a later write that may have been acknowledged was not replayed",
            Self::LeaseLost => "its lease is lost, and may have ended",
            Self::MaybeDeleted => "it comes from a page that may be out of date, and may have been deleted",
            Self::MaybeStale => "a lost write may have changed or deleted it",
        }
    }
}

/// What keeps a snapshot from being exact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Records of these main revisions may be missing.
    Revisions(Vec<RangeInclusive<i64>>),
    /// Records after this main revision may be missing.
    RevisionsAfter(i64),
    /// Keys whose newest value is damaged.
    Values(usize),
    /// Keys on which the sources disagree.
    Disagreement(usize),
    /// Pages from before the last compaction are in the tree.
    OldPages,
    /// The checksum of a snapshot or archive is wrong, and the damage cannot be located.
    Checksum,
    /// The meta pages no longer say which tree is the newest.
    MetaPages,
    /// The data was or may have been stored at a later state.
    LaterState,
    /// No key is left of the database or store.
    Data,
    /// The same, with a log from the founding, which could not be compared with it.
    Unverified,
    Leases,
    Users,
    /// The directory has no log.
    Log,
    /// The log is that of another member, or of another history.
    ForeignLog,
    /// The log's last file ends within a record, or the log lacks a position that the slots or etcd's database have.
    /// So it is cut short, an older copy, or another one.
    IncompleteLog,
    /// These entries are needed, and cannot be read.
    Entries(RangeInclusive<u64>),
    /// This many writes at the end of the log may or may not have been committed.
    Uncommitted(u64),
}

impl Loss {
    /// The name in JSON.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Revisions(_) | Self::RevisionsAfter(_) => "revisions",
            Self::Values(_) => "values",
            Self::Disagreement(_) => "disagreement",
            Self::OldPages => "old-pages",
            Self::Checksum => "checksum",
            Self::MetaPages => "meta-pages",
            Self::LaterState => "later-state",
            Self::Data => "data",
            Self::Unverified => "unverified",
            Self::Leases => "leases",
            Self::Users => "users",
            Self::Log => "log",
            Self::ForeignLog => "foreign-log",
            Self::IncompleteLog => "incomplete-log",
            Self::Entries(_) => "log-entries",
            Self::Uncommitted(_) => "uncommitted-writes",
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revisions(ranges) => {
                write!(f, "writes may be missing, and with them whole keys, at revisions {}", list(ranges))
            }
            Self::RevisionsAfter(revision) => {
                write!(f, "the stored writes from revision {revision} on may be incomplete")
            }
            Self::Values(1) => f.write_str("the newest value of 1 key is or may be damaged"),
            Self::Values(count) => write!(f, "the newest values of {count} keys are or may be damaged"),
            Self::Disagreement(1) => f.write_str("the sources disagree about 1 key"),
            Self::Disagreement(count) => write!(f, "the sources disagree about {count} keys"),
            Self::OldPages => f.write_str("the database has pages from before its last compaction"),
            Self::Checksum => f.write_str("the file does not match its checksum, and any value may be the damaged one"),
            Self::MetaPages => {
                f.write_str("a meta page is lost, so the newest tree that was found may not be the last")
            }
            Self::LaterState => f.write_str("a later state was or may have been stored, and cannot be read"),
            Self::Data => {
                f.write_str("all stored keys are lost: the snapshot has only those that the log still writes")
            }
            Self::Unverified => f.write_str("no stored key is left, so the log could not be compared with the data"),
            Self::Leases => {
                f.write_str("leases may be missing, or may have ended; keys whose lease is lost get one of an hour")
            }
            Self::Users => f.write_str("users and roles are doubtful, and were left out"),
            Self::Log => f.write_str("there is no log, so the last writes may be missing"),
            Self::ForeignLog => f.write_str("the log does not belong to this data, and was not replayed"),
            Self::IncompleteLog => f.write_str(
                "the log is cut short, or is not the one that this member wrote: \
                 the last writes may be missing or wrong",
            ),
            Self::Entries(range) if range.start() == range.end() => write!(f, "log entry {} is lost", range.start()),
            Self::Entries(range) => write!(f, "log entries {} to {} are lost", range.start(), range.end()),
            Self::Uncommitted(1) => {
                f.write_str("1 write at the end of the log was not replayed: it may or may not have been committed")
            }
            Self::Uncommitted(count) => write!(
                f,
                "{count} writes at the end of the log were not replayed: they may or may not have been committed"
            ),
        }
    }
}

/// The first few ranges, and where the others end.
fn list(ranges: &[RangeInclusive<i64>]) -> String {
    const SHOWN: usize = 4;
    let text = |range: &RangeInclusive<i64>| match range.start() == range.end() {
        true => range.start().to_string(),
        false => format!("{} to {}", range.start(), range.end()),
    };
    let shown: Vec<String> = ranges.iter().take(SHOWN).map(text).collect();
    match ranges.last().filter(|_| ranges.len() > SHOWN) {
        Some(last) => format!("{}, and others up to {}", shown.join(", "), last.end()),
        None => shown.join(", "),
    }
}
