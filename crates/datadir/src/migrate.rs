//! Changes the storage version of an etcd data directory in place.
//!
//! The version is a string in bucket `meta`, absent before 3.6. The change is committed as in bbolt: new pages are
//! written after the existing ones and synced, then one meta, so a kill at any moment leaves either the old or the new
//! version.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dolmen_bolt::BoltReader;
use dolmen_env::{Disk, OpenMode, RealDisk};
use dolmen_node::Layout;
use dolmen_proto::raftpb::EntryType;
use dolmen_wal::{Wal, WalError};
use serde_json::json;

use crate::files::{DiskError, FileReader, IoContext};
use crate::report::{Level, Report};

/// Options of [`migrate`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrateOptions {
    pub data_dir: PathBuf,
    /// `X.Y`, as given by the user.
    pub target_version: String,
    /// Set the version even if the migration is not possible, as etcd does.
    pub force: bool,
}

/// Why the migration failed; where etcd has a text for the error, it is the same.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    #[error("wrong target version format, expected \"X.Y\", got {got:?}")]
    Format { got: String },
    #[error("failed to parse target version: {what}")]
    Parse { what: String },
    #[error("target version \"{target}\" not supported. Minimal \"3.5\"")]
    TooOld { target: Version },
    #[error("stat {}: {why}", path.display())]
    NoDatabase { path: PathBuf, why: &'static str },
    #[error(
        "{} holds a Dolmen member, whose storage needs no migration; `etcdutl export --target-version` makes a data directory for an \
         etcd of another version",
        dir.display()
    )]
    Dolmen { dir: PathBuf },
    #[error("{} is in use by another process: stop it first", path.display())]
    Locked { path: PathBuf },
    #[error("{} is not a valid etcd database", path.display())]
    Database { path: PathBuf, source: dolmen_bolt::Error },
    #[error("missing term information")]
    NoTerm,
    #[error("cannot create migration plan: changing major storage version is not supported")]
    Major,
    #[error("cannot create migration plan: version \"{version}.0\" is not supported")]
    Unknown { version: Version },
    #[error(
        "cannot downgrade storage, WAL contains newer entries, as the target version ({target}.0) is lower than the \
         version ({found}.0) detected from WAL logs"
    )]
    NewerEntries { target: Version, found: Version },
    #[error("failed to read wal")]
    Wal(#[from] WalError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl MigrateError {
    /// Whether the arguments were invalid, rather than the data.
    pub fn is_usage(&self) -> bool {
        matches!(self, Self::Format { .. } | Self::Parse { .. } | Self::TooOld { .. })
    }
}

/// A storage version, which in etcd has no patch number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    pub major: u64,
    pub minor: u64,
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

impl Version {
    pub(crate) const V3_5: Self = Self { major: 3, minor: 5 };
    pub(crate) const V3_6: Self = Self { major: 3, minor: 6 };
    /// The newest version whose data this release understands.
    pub(crate) const V3_7: Self = Self { major: 3, minor: 7 };

    /// Parses `X.Y.Z`, as stored in databases; the part after the second number is ignored.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let mut parts = std::str::from_utf8(text).ok()?.split('.');
        Some(Self { major: parts.next()?.parse().ok()?, minor: parts.next()?.parse().ok()? })
    }

    /// Parses the user's target version.
    fn target(text: &str) -> Result<Self, MigrateError> {
        let Some((major, minor)) = text.split_once('.').filter(|(_, minor)| !minor.contains('.')) else {
            return Err(MigrateError::Format { got: text.to_owned() });
        };
        let number = |part: &str| {
            let what = format!("strconv.ParseInt: parsing {part:?}: invalid syntax");
            part.parse().map_err(|_| MigrateError::Parse { what })
        };
        let target = Self { major: number(major)?, minor: number(minor)? };
        if target < Self::V3_5 { Err(MigrateError::TooOld { target }) } else { Ok(target) }
    }

    /// The text stored in a database.
    pub(crate) fn text(self) -> Bytes {
        format!("{self}.0").into()
    }
}

/// Migrates on the real disk.
///
/// # Errors
/// See [`MigrateError`]. The database is unchanged.
pub fn migrate(options: &MigrateOptions, report: &mut dyn Report) -> Result<(), MigrateError> {
    migrate_on(&RealDisk, options, report)
}

/// As [`migrate`], on any disk.
///
/// # Errors
/// See [`MigrateError`].
pub fn migrate_on(disk: &dyn Disk, options: &MigrateOptions, report: &mut dyn Report) -> Result<(), MigrateError> {
    let target = Version::target(&options.target_version)?;
    let path = options.data_dir.join("member/snap/db");
    let is_present = match disk.exists(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            return Err(MigrateError::NoDatabase { path, why: "not a directory" });
        }
        is_present => is_present.doing("stat", &path)?,
    };
    if !is_present {
        if disk.exists(&Layout::new(&options.data_dir, None).store()).is_ok_and(|is_present| is_present) {
            return Err(MigrateError::Dolmen { dir: options.data_dir.clone() });
        }
        return Err(MigrateError::NoDatabase { path, why: "no such file or directory" });
    }
    let _lock = match disk.lock(&path) {
        Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Err(MigrateError::Locked { path }),
        lock => lock.doing("lock", &path)?,
    };
    let invalid_database = |source| MigrateError::Database { path: path.clone(), source };
    let file = disk.open(&path, OpenMode::ReadWrite).doing("open", &path)?;
    let reader = BoltReader::open(FileReader(file)).map_err(invalid_database)?;
    let mut meta = BTreeMap::new();
    if let Some(bucket) = reader.bucket(b"meta").map_err(invalid_database)? {
        for pair in bucket.pairs().map_err(invalid_database)? {
            let (key, value) = pair.map_err(invalid_database)?;
            meta.insert(key, value);
        }
    }
    let Some(current) = version_of(&meta) else {
        let text = "failed to detect storage version. Please make sure you are using data dir from etcd v3.5 and older";
        report.log(Level::Error, text, &[]);
        return Err(MigrateError::NoTerm);
    };
    if current == target {
        let fields = [("storage-version", json!(target.to_string()))];
        report.log(Level::Info, "storage version up-to-date", &fields);
        return Ok(());
    }
    let newest = min_version_for_log(disk, &options.data_dir.join("member/wal"))?;
    match plan(current, target, newest) {
        Ok(steps) => {
            for step in steps {
                let fields = [("new-storage-version", json!(format!("{step}.0")))];
                report.log(Level::Info, "updated storage version", &fields);
            }
        }
        Err(error) if !options.force => return Err(error),
        Err(error) => {
            let fields = [("error", json!(error.to_string()))];
            report.log(Level::Info, "normal migrate failed, trying with force", &fields);
            if target < Version::V3_6 {
                report.log(Level::Warn, "forcefully cleared storage version", &[]);
            } else {
                let fields = [("storage-version", json!(target.to_string()))];
                report.log(Level::Warn, "forcefully set storage version", &fields);
            }
        }
    }
    if target < Version::V3_6 {
        meta.remove(STORAGE_VERSION);
    } else {
        meta.insert(Bytes::from_static(STORAGE_VERSION), target.text());
    }
    let mut edit = reader.edit().map_err(invalid_database)?;
    edit.replace(b"meta", &meta).map_err(invalid_database)?;
    let patch = edit.finish().map_err(invalid_database)?;
    let file = disk.open(&path, OpenMode::ReadWrite).doing("open", &path)?;
    file.write_all_at(&patch.pages, patch.offset).doing("write", &path)?;
    file.sync_data().doing("sync", &path)?;
    let (offset, bytes) = patch.commit();
    file.write_all_at(&bytes, offset).doing("write", &path)?;
    Ok(file.sync_data().doing("sync", &path)?)
}

pub(crate) const STORAGE_VERSION: &[u8] = b"storageVersion";

/// The version according to bucket `meta`; `None` when it is older than 3.5, or nothing was ever applied.
pub(crate) fn version_of(meta: &BTreeMap<Bytes, Bytes>) -> Option<Version> {
    match meta.get(STORAGE_VERSION) {
        Some(text) => Version::parse(text),
        None => meta.get(&b"term"[..]).filter(|term| term.iter().any(|byte| *byte != 0)).map(|_| Version::V3_5),
    }
}

/// The steps from one version to another, each represented by its result.
fn plan(current: Version, target: Version, newest: Version) -> Result<Vec<Version>, MigrateError> {
    if current.major != target.major {
        return Err(MigrateError::Major);
    }
    let mut steps = Vec::new();
    let mut at = current;
    while at != target {
        let up = at < target;
        // A step is identified by the newer of its two versions.
        let described = if up { Version { minor: at.minor + 1, ..at } } else { at };
        if !(Version::V3_6..=Version::V3_7).contains(&described) {
            return Err(MigrateError::Unknown { version: described });
        }
        at.minor = if up { at.minor + 1 } else { at.minor - 1 };
        steps.push(at);
    }
    if target < current && target < newest {
        return Err(MigrateError::NewerEntries { target, found: newest });
    }
    Ok(steps)
}

/// The oldest release that can read the log since the last snapshot, but at least 3.5. Only one type of entry requires
/// a newer one; it exists to test downgrades.
fn min_version_for_log(disk: &dyn Disk, dir: &Path) -> Result<Version, WalError> {
    let (_, recovered) = Wal::read_etcd_log(disk, dir)?;
    let mut newest = Version::V3_5;
    for entry in recovered.entries.iter().filter(|entry| entry.r#type == EntryType::EntryNormal as i32) {
        if let Ok(request) = dolmen_machine::decode_request(&entry.data)
            && let Some(test) = request.downgrade_version_test
        {
            newest = newest.max(Version::V3_6).max(Version::parse(test.ver.as_bytes()).unwrap_or(newest));
        }
    }
    Ok(newest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(text: &str) -> Version {
        Version::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn invalid_targets_have_etcds_error_texts() {
        for (text, wanted) in [
            ("3", "wrong target version format, expected \"X.Y\", got \"3\""),
            ("3.6.0", "wrong target version format, expected \"X.Y\", got \"3.6.0\""),
            ("3.x", "failed to parse target version: strconv.ParseInt: parsing \"x\": invalid syntax"),
            ("3.4", "target version \"3.4\" not supported. Minimal \"3.5\""),
        ] {
            let error = Version::target(text).unwrap_err();
            assert_eq!((error.to_string().as_str(), error.is_usage()), (wanted, true));
        }
        assert_eq!(Version::target("3.6").unwrap(), Version::V3_6);
    }

    #[test]
    fn a_file_is_refused_as_a_data_directory() {
        let file = std::env::current_exe().unwrap();
        let options = MigrateOptions { data_dir: file.clone(), target_version: "3.6".to_owned(), force: false };
        let error = migrate(&options, &mut crate::report::Silent).unwrap_err();
        assert_eq!(error.to_string(), format!("stat {}/member/snap/db: not a directory", file.display()));
    }

    #[test]
    fn plans_have_one_step_per_version_and_refuse_unknown_versions() {
        let shown = |from: &str, to: &str, newest: &str| match plan(version(from), version(to), version(newest)) {
            Ok(steps) => steps.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
            Err(error) => error.to_string(),
        };
        assert_eq!(shown("3.5", "3.7", "3.5"), "3.6 3.7");
        assert_eq!(shown("3.7", "3.5", "3.5"), "3.6 3.5");
        assert_eq!(shown("3.7", "3.8", "3.5"), "cannot create migration plan: version \"3.8.0\" is not supported");
        assert_eq!(
            shown("3.7", "4.0", "3.5"),
            "cannot create migration plan: changing major storage version is not supported"
        );
        let newer = shown("3.7", "3.6", "3.7");
        assert!(newer.contains("target version (3.6.0) is lower than the version (3.7.0)"), "{newer}");
    }
}
