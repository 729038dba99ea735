//! The records by which commands find the shadows on their machine: see `docs/internals/formats/shadow.md`.
//!
//! Any user can listen on the port of a shadow that is down. So a shadow also listens on a Unix socket beside its record,
//! in a directory that only its user can change.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::host_root;

/// How the names of the directories with records begin.
const PREFIX: &str = "dolmen-shadow";
const SOCKET: &str = "socket";
const VERSION: u32 = 1;
/// A longer record is ignored.
const MAX_BYTES: u64 = 64 << 10;

/// The information that a shadow publishes to local users. It contains no secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The shadow's first client URL.
    pub url: String,
    /// Whether the shadow's socket uses TLS.
    pub is_tls: bool,
    pub is_learner: bool,
    pub cluster_id: u64,
    /// The endpoints of etcd.
    pub endpoints: Vec<String>,
    /// The files of the shadow's client certificate; empty if it has none.
    pub cert: String,
    pub key: String,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    /// In another network namespace, the same addresses refer to different servers.
    network_namespace: u64,
    shadow: Record,
}

fn network_namespace() -> u64 {
    fs::metadata("/proc/self/ns/net").map_or(0, |it| it.ino())
}

fn caller() -> u32 {
    rustix::process::geteuid().as_raw()
}

fn run_dir() -> PathBuf {
    format!("{}/run", host_root()).into()
}

/// Not below `/run/user`, which is removed at logout.
fn user_dir() -> PathBuf {
    format!("{}/tmp/{PREFIX}-{}", host_root(), caller()).into()
}

fn has_prefix(dir: &Path) -> bool {
    dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX))
}

/// The only user who can change `path`; `None` if there are others, or if it is a link or of another kind.
fn sole_writer(path: &Path, is_of_kind: fn(&Metadata) -> bool) -> Option<u32> {
    fs::symlink_metadata(path).ok().filter(|it| is_of_kind(it) && it.mode() & 0o022 == 0).map(|it| it.uid())
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn records_in(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(dir).filter(|path| path.extension().is_some_and(|it| it == "json"))
}

/// Creates a directory, or checks that the existing one is the caller's alone.
fn own_dir(dir: &Path, mode: u32) -> io::Result<()> {
    match DirBuilder::new().mode(mode).create(dir) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            Err(io::Error::other(format!("cannot create {}: {error}", dir.display())))
        }
        _ if sole_writer(dir, Metadata::is_dir) == Some(caller()) => Ok(()),
        _ => Err(io::Error::other(format!("another user can change {}; remove it", dir.display()))),
    }
}

/// A running shadow's record and the directory of its socket. Dropping it removes both.
pub struct Registration {
    dir: PathBuf,
    /// Keeps other shadows and systemd-tmpfiles from removing the directory.
    _lock: File,
    _record_lock: Option<File>,
}

impl Registration {
    /// Creates and locks the socket directory of the shadow with this data directory. The socket path is the same after
    /// each restart.
    ///
    /// # Errors
    /// No directory can be used, or that shadow already runs.
    pub fn new(data_dir: &Path) -> io::Result<Self> {
        let of_unit = std::env::var_os("RUNTIME_DIRECTORY").map(PathBuf::from).filter(|dir| has_prefix(dir));
        let of_root = (caller() == 0).then(|| run_dir().join(format!("{PREFIX}-root")));
        let parent = of_unit.into_iter().chain(of_root).find(|dir| own_dir(dir, 0o755).is_ok());
        let parent = parent.map_or_else(|| own_dir(&user_dir(), 0o700).map(|()| user_dir()), Ok)?;
        for record in records_in(&parent) {
            // Removes what killed shadows have left.
            drop(Self::lock(record.with_extension("")));
        }
        let hash = Sha256::digest(data_dir.canonicalize()?.as_os_str().as_encoded_bytes());
        let dir = parent.join(dolmen_types::hex(&hash[..6]));
        own_dir(&dir, 0o700)?;
        Self::lock(dir)
    }

    fn lock(dir: PathBuf) -> io::Result<Self> {
        let lock = File::open(&dir)?;
        lock.try_lock()?;
        Ok(Self { dir, _lock: lock, _record_lock: None })
    }

    /// Where the shadow must listen.
    pub fn socket(&self) -> PathBuf {
        self.dir.join(SOCKET)
    }

    /// Lets commands find the shadow.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn publish(&mut self, shadow: Record) -> io::Result<()> {
        let stored = Stored { version: VERSION, network_namespace: network_namespace(), shadow };
        let file = tempfile::NamedTempFile::new_in(&self.dir)?;
        serde_json::to_writer(&file, &stored)?;
        file.as_file().set_permissions(Permissions::from_mode(0o644))?;
        file.as_file().try_lock()?;
        self._record_lock = Some(file.persist(self.dir.with_extension("json"))?);
        Ok(())
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // Commands ignore a record that is not locked.
        let _stays = fs::remove_file(self.dir.with_extension("json"));
        let _stays = fs::remove_dir_all(&self.dir);
    }
}

/// A running shadow with a trusted record.
#[derive(Clone, Debug)]
pub struct Found {
    pub record: Record,
    socket: PathBuf,
    owner: u32,
}

impl Found {
    fn read(path: &Path, owner: u32) -> Option<Self> {
        let dir = path.with_extension("");
        if sole_writer(path, Metadata::is_file)? != owner || sole_writer(&dir, Metadata::is_dir)? != owner {
            return None;
        }
        let file = File::open(path).ok().filter(|file| file.try_lock_shared().is_err())?;
        let stored: Stored = serde_json::from_reader(io::BufReader::new(file.take(MAX_BYTES))).ok()?;
        let applies = stored.version == VERSION && stored.network_namespace == network_namespace();
        applies.then(|| Self { record: stored.shadow, socket: dir.join(SOCKET), owner })
    }

    /// The URL of the shadow's socket, once the kernel has confirmed that the record's owner listens there.
    ///
    /// # Errors
    /// `PermissionDenied` for all but that user and root; nobody or another user listens.
    pub async fn verified_endpoint(&self) -> io::Result<String> {
        if tokio::net::UnixStream::connect(&self.socket).await?.peer_cred()?.uid() != self.owner {
            return Err(io::Error::other("another user listens on the shadow's socket"));
        }
        Ok(format!("{}://{}", if self.record.is_tls { "unixs" } else { "unix" }, self.socket.display()))
    }
}

/// The shadows on this machine that run as root, as a systemd service, or as the calling user.
pub fn find() -> Vec<Found> {
    // Only root can give a user a directory in /run, as systemd does for a unit's user, so its owner is trusted.
    let is_run_closed = sole_writer(&run_dir(), Metadata::is_dir) == Some(0);
    let in_run = entries(&run_dir()).filter(|dir| has_prefix(dir)).map(|dir| (dir, is_run_closed));
    let mut found = Vec::new();
    for (dir, is_granted) in in_run.chain([(user_dir(), false)]) {
        let is_trusted = |owner: &u32| is_granted || [0, caller()].contains(owner);
        if let Some(owner) = sole_writer(&dir, Metadata::is_dir).filter(is_trusted) {
            found.extend(records_in(&dir).filter_map(|path| Found::read(&path, owner)));
        }
    }
    found.sort_by(|a, b| a.record.url.cmp(&b.record.url));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_version_1_is_read() {
        let sample = r#"{"version":1,"network_namespace":4026531840,"shadow":{"url":"https://127.0.0.1:12379","is_tls":true,
            "is_learner":false,"cluster_id":14841639068965178418,"endpoints":["https://a:2379"],"cert":"/c","key":"/k"}}"#;
        let Stored { version, shadow, .. } = serde_json::from_str(sample).unwrap();
        assert_eq!((version, shadow.cluster_id, &*shadow.key), (VERSION, 0xcdf8_1819_4e3a_8c32, "/k"));
    }

    #[tokio::test]
    async fn only_a_locked_record_and_a_socket_of_the_directorys_owner_count() {
        let parent = tempfile::tempdir().unwrap();
        let (dir, path) = (parent.path().join("a"), parent.path().join("a.json"));
        own_dir(&dir, 0o700).unwrap();
        let mut registration = Registration::lock(dir.clone()).unwrap();
        let _listener = std::os::unix::net::UnixListener::bind(registration.socket()).unwrap();
        registration.publish(Record::default()).unwrap();

        let found = Found::read(&path, caller()).unwrap();
        assert!(found.verified_endpoint().await.is_ok());
        assert!(Found { owner: caller() + 1, ..found }.verified_endpoint().await.is_err());
        assert!(Found::read(&path, caller() + 1).is_none());
        for open in [&dir, &path] {
            fs::set_permissions(open, Permissions::from_mode(0o720)).unwrap();
            assert!(Found::read(&path, caller()).is_none());
            fs::set_permissions(open, Permissions::from_mode(0o700)).unwrap();
        }
        registration._record_lock.take().unwrap().unlock().unwrap();
        assert!(Found::read(&path, caller()).is_none());
        drop(registration);
        assert_eq!(entries(parent.path()).count(), 0);
    }
}
