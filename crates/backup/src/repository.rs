//! A repository: its location, its cluster, its bases, and the processes that are using it.

use std::collections::hash_map::RandomState;
use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasher, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dolmen_env::RealClock;
use dolmen_types::hex;
use object_store::ObjectStore;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::chunk::Name;
use crate::encrypt::{Identities, Keys, SUFFIX};
use crate::location::below;
use crate::manifest::{self, Base, FORMAT};
use crate::objects::{Listed, Objects};
use crate::{Error, location};

pub(crate) const REPO: &str = "repo.json";
/// Maximum size of a manifest, which does not include the list of chunks.
pub(crate) const MANIFEST_LIMIT: u64 = 16 << 20;

/// The backups of a cluster, in a directory or bucket. Calls block on disks and networks, so do not use it on a runtime's
/// thread.
pub struct Repository {
    pub(crate) objects: Objects,
    pub(crate) keys: Keys,
    url: String,
    cluster_id: String,
    /// When the repository was created, in milliseconds since 1970.
    pub(crate) created_ms: u64,
    /// Damage of `repo.json`. The cluster's id then comes from other objects.
    head_damage: Option<Finding>,
}

/// A damaged or missing object in a repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The name of the object, relative to the repository.
    pub object: String,
    pub what: String,
}

impl Finding {
    /// Converts an error to a finding.
    ///
    /// # Errors
    /// Returns the error itself if it is not about damage, because the state of the object is then unknown.
    pub(crate) fn of(error: Error) -> Result<Self, Error> {
        match error {
            Error::Missing { object } => Ok(Self { object, what: "is missing".into() }),
            Error::Damaged { object, what } => Ok(Self { object, what }),
            other => Err(other),
        }
    }
}

impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.object, self.what)
    }
}

/// The content of `repo.json`.
#[derive(Serialize, Deserialize)]
struct Head {
    format: u32,
    cluster_id: String,
    created_ms: u64,
    /// SHA-256 of the fields above, to detect changes.
    sha256: String,
}

impl Head {
    fn new(cluster_id: &str, created_ms: u64) -> Self {
        let said = format!("{FORMAT} {cluster_id} {created_ms}");
        let sha256 = hex(&Sha256::digest(said));
        Self { format: FORMAT, cluster_id: cluster_id.into(), created_ms, sha256 }
    }

    fn to_bytes(&self) -> Bytes {
        let mut bytes = serde_json::to_vec_pretty(self).unwrap_or_default();
        bytes.push(b'\n');
        bytes.into()
    }

    fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let read: Option<Self> = serde_json::from_slice(bytes).ok();
        // If the hash is that of this format, another number is damage.
        if read.as_ref().is_none_or(|head| Self::new(&head.cluster_id, head.created_ms).sha256 != head.sha256) {
            manifest::format_of(REPO, bytes)?;
        }
        let sound = read.filter(|head| Self::new(&head.cluster_id, head.created_ms).to_bytes() == bytes);
        sound.ok_or_else(|| Error::damaged(REPO, "is not what was written"))
    }
}

impl Repository {
    /// Checks whether a URL is valid, and the files that it names can be read. Does not access a repository.
    ///
    /// # Errors
    /// `Url`.
    pub fn check_url(url: &str) -> Result<(), Error> {
        match location::store(url, false) {
            Ok(_) | Err(Error::NoRepository { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The URL for the repository of a cluster, which may not exist yet: `url`, or a separate folder below it if another
    /// cluster has its repository there. This is the case after a restore, which creates a new cluster. A
    /// [`crate::Site`] has all of them.
    ///
    /// # Errors
    /// As for [`Repository::open`], except `NoRepository`.
    pub fn url_for(url: &str, cluster_id: &str) -> Result<String, Error> {
        match Self::open(url) {
            Ok(found) if found.cluster_id != cluster_id || found.has_folder(cluster_id)? => Ok(below(url, cluster_id)),
            Ok(_) => Ok(url.to_owned()),
            // The first cluster's backups may have been deleted since this one began.
            Err(Error::NoRepository { .. }) => match Self::open(&below(url, cluster_id)) {
                Err(Error::NoRepository { .. }) => Ok(url.to_owned()),
                own => own.map(|own| own.url),
            },
            Err(error) => Err(error),
        }
    }

    /// Whether a cluster has a repository below this one. That may be this one's cluster, if it began its backups while
    /// damage hid whose repository this is.
    fn has_folder(&self, cluster_id: &str) -> Result<bool, Error> {
        match self.objects.get(&format!("{cluster_id}/{REPO}"), MANIFEST_LIMIT) {
            Err(Error::Missing { .. }) => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Opens an existing repository. See [`crate`] for the format of URLs.
    ///
    /// # Errors
    /// `Url`, `NoRepository`, `Format`, and errors of the object store.
    pub fn open(url: &str) -> Result<Self, Error> {
        Self::open_in(Objects::open(url, false)?, url)
    }

    /// Like [`Repository::open`], with an object store provided by the caller; `url` is used in error messages.
    ///
    /// # Errors
    /// As for [`Repository::open`].
    pub fn open_on(store: Arc<dyn ObjectStore>, url: &str) -> Result<Self, Error> {
        Self::open_in(Objects::new(store, url)?, url)
    }

    pub(crate) fn open_in(objects: Objects, url: &str) -> Result<Self, Error> {
        let keys = location::keys(url)?;
        let (cluster_id, head_damage) = (String::new(), None);
        let mut repository = Self { objects, keys, url: url.into(), cluster_id, created_ms: 0, head_damage };
        match repository.head() {
            Ok(head) => (repository.cluster_id, repository.created_ms) = (head.cluster_id, head.created_ms),
            Err(Error::Missing { .. }) if !repository.has_traces()? => {
                return Err(Error::NoRepository { url: url.into() });
            }
            Err(error) => {
                repository.head_damage = Some(Finding::of(error)?);
                repository.cluster_id = repository.cluster_id_elsewhere()?;
            }
        }
        Ok(repository)
    }

    /// Whether there is a base or the record of a timeline, which outlasts its backups.
    fn has_traces(&self) -> Result<bool, Error> {
        Ok(!self.objects.list("base")?.is_empty() || !self.claims()?.is_empty())
    }

    /// Reads `repo.json` again.
    fn head(&self) -> Result<Head, Error> {
        Head::parse(&self.objects.get(REPO, MANIFEST_LIMIT)?)
    }

    /// The cluster's id according to records of timelines or manifests; 0 if none of them can be read.
    fn cluster_id_elsewhere(&self) -> Result<String, Error> {
        let recorded = self.claims()?.into_iter().filter_map(|claim| Some(claim.record.ok()?.cluster_id));
        let mut ids = recorded.chain(self.bases()?.0.into_iter().map(|base| base.cluster_id));
        Ok(ids.find(|id| !id.is_empty()).unwrap_or_else(|| "0".into()))
    }

    /// The id that all objects must have, unless `repo.json` is damaged.
    pub(crate) fn certain_cluster_id(&self) -> Option<&str> {
        self.head_damage.is_none().then_some(&self.cluster_id)
    }

    /// Checks that the repository still belongs to this cluster, and repairs `repo.json`. Call this before publishing a base:
    /// if the object store ignores conditions, another cluster may have created its repository in the same place.
    ///
    /// # Errors
    /// `OtherCluster`, and errors of [`Repository::open`].
    pub(crate) fn is_still_ours(&self) -> Result<(), Error> {
        let ours = self.cluster_id.clone();
        match self.head() {
            Ok(head) if head.cluster_id == ours => Ok(()),
            Ok(head) => Err(Error::OtherCluster { found: head.cluster_id, ours }),
            Err(Error::Missing { .. }) if self.head_damage.is_none() => {
                Err(Error::NoRepository { url: self.url.clone() })
            }
            Err(error) if error.is_damage() => {
                // Some stores let nobody replace an object. Backups must go on there, too.
                let _stays_damaged = self.objects.put(REPO, Head::new(&ours, self.created_ms).to_bytes());
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Opens the repository of a cluster, and creates it if there is none. `cluster_id`: in hexadecimal, as etcd formats it.
    ///
    /// # Errors
    /// As for [`Repository::open`], and `OtherCluster`.
    pub fn open_or_create(url: &str, cluster_id: &str) -> Result<Self, Error> {
        Self::open_or_create_in(Objects::open(url, true)?, url, cluster_id, RealClock::unix_millis())
    }

    /// Like [`Repository::open_or_create`], with an object store provided by the caller.
    ///
    /// # Errors
    /// As for [`Repository::open_or_create`].
    pub fn open_or_create_on(store: Arc<dyn ObjectStore>, url: &str, cluster_id: &str) -> Result<Self, Error> {
        Self::open_or_create_in(Objects::new(store, url)?, url, cluster_id, RealClock::unix_millis())
    }

    /// Opens or creates the repository at `url` to which this one is copied.
    pub(crate) fn open_copy(&self, url: &str) -> Result<Self, Error> {
        Self::open_or_create_in(Objects::open(url, true)?, url, &self.cluster_id, self.created_ms)
    }

    fn open_or_create_in(objects: Objects, url: &str, cluster_id: &str, created_ms: u64) -> Result<Self, Error> {
        let opened = match Self::open_in(objects.clone(), url) {
            Err(Error::NoRepository { .. }) => {
                objects.create(REPO, Head::new(cluster_id, created_ms).to_bytes())?;
                // Another process may have created it first.
                Self::open_in(objects, url)?
            }
            other => other?,
        };
        opened.of(cluster_id)
    }

    /// Opens the existing repository of a cluster.
    ///
    /// # Errors
    /// As for [`Repository::open`], and `OtherCluster`.
    pub fn open_of(url: &str, cluster_id: &str) -> Result<Self, Error> {
        Self::open(url)?.of(cluster_id)
    }

    fn of(self, cluster_id: &str) -> Result<Self, Error> {
        if self.cluster_id == cluster_id {
            return Ok(self);
        }
        Err(Error::OtherCluster { found: self.cluster_id, ours: cluster_id.into() })
    }

    /// Sets the keys for decryption, instead of those that the URL names.
    pub fn unlock(&mut self, identities: Identities) {
        self.keys.identities = Some(self.keys.identities.take().into_iter().fold(identities, Identities::join));
    }

    /// The URL with which it was opened.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The id of its cluster, in hexadecimal.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// All bases, oldest first, and problems with manifests: damaged ones, and missing ones that were not pruned.
    ///
    /// # Errors
    /// `Format`, and errors of the object store.
    pub fn bases(&self) -> Result<(Vec<Base>, Vec<Finding>), Error> {
        let listed = self.objects.list("base")?;
        let ids: Vec<String> =
            listed.iter().filter_map(|object| Some(manifest::id_of(&object.name)?.to_owned())).collect();
        let names: Vec<String> = ids.iter().map(|id| manifest::object(id)).collect();
        let (mut bases, mut findings) = (Vec::new(), Vec::new());
        for (id, bytes) in ids.iter().zip(self.objects.get_all(&names, MANIFEST_LIMIT)) {
            match bytes.and_then(|bytes| self.manifest(id, &bytes)) {
                Ok(base) => bases.push(base),
                Err(error) => findings.push((id.clone(), Finding::of(error)?)),
            }
        }
        bases.sort_by(|a, b| (a.time_ms, &a.id).cmp(&(b.time_ms, &b.id)));
        let pruned = self.pruned()?;
        // These were pruned after they were listed.
        findings.retain(|(id, _)| !pruned.contains(id));
        let known: BTreeSet<&String> = ids.iter().chain(&pruned).collect();
        for base in bases.iter().filter(|base| !base.previous.is_empty() && !known.contains(&base.previous)) {
            let what = format!("is missing: base {} was written after it, and nobody pruned it", base.id);
            findings.push((base.previous.clone(), Finding { object: manifest::object(&base.previous), what }));
        }
        let head = self.head_damage.clone().filter(|_| self.head().is_err());
        Ok((bases, findings.into_iter().map(|(_, finding)| finding).chain(head).collect()))
    }

    /// Whether a base still exists.
    ///
    /// # Errors
    /// Errors of the object store.
    pub fn has(&self, base: &Base) -> Result<bool, Error> {
        match self.objects.get(&manifest::object(&base.id), MANIFEST_LIMIT) {
            Err(Error::Missing { .. }) => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Parses a manifest, as far as this is possible with the available keys.
    ///
    /// # Errors
    /// `Damaged`, also if it belongs to another cluster, and `Format`.
    fn manifest(&self, id: &str, stored: &[u8]) -> Result<Base, Error> {
        let base = if manifest::object(id).ends_with(SUFFIX) {
            manifest::decrypt(id, stored, self.keys.identities.as_ref())?
        } else {
            manifest::parse(id, stored)?
        };
        if base.is_locked() || self.certain_cluster_id().is_none_or(|id| id == base.cluster_id) {
            return Ok(base);
        }
        let what = format!("is of cluster {}, and the repository of {}", base.cluster_id, self.cluster_id);
        Err(Error::damaged(&manifest::object(id), what))
    }

    /// All existing chunks with their objects.
    pub(crate) fn chunks(&self) -> Result<Vec<(Name, Listed)>, Error> {
        let listed = self.objects.list("chunk")?;
        Ok(listed.into_iter().filter_map(|object| Some((manifest::chunk_of(&object.name)?, object))).collect())
    }

    /// Ids of pruned bases to which a later base still refers.
    pub(crate) fn pruned(&self) -> Result<BTreeSet<String>, Error> {
        let listed = self.objects.list("pruned")?;
        Ok(listed.iter().filter_map(|object| Some(object.name.strip_prefix("pruned/")?.to_owned())).collect())
    }

    /// Announces that this process is using the repository, unless another process is doing something incompatible.
    ///
    /// Each process announces itself before it checks for others, so if two begin at the same time, at least one of them
    /// sees the other.
    ///
    /// # Errors
    /// `Busy`, and errors of the object store.
    pub(crate) fn enter(&self, role: Role) -> Result<Turn<'_>, Error> {
        let mut turn = Turn { repository: self, role, name: String::new(), until_ms: 0 };
        turn.announce()?;
        let now = RealClock::unix_millis();
        let listed = self.objects.list("busy")?;
        let done: HashSet<&str> = listed.iter().filter_map(|object| object.name.strip_prefix(DONE)).collect();
        for other in &listed {
            let Some((at_work, until_ms)) = announced(&other.name) else { continue };
            let over = until_ms + SKEW_MS < now
                || turn_of(&other.name).is_some_and(|turn| done.contains(turn))
                || Process::parse(&other.name).is_some_and(|process| process.has_left(&other.name));
            if other.name != turn.name && !over && (role == Role::Pruner || at_work == Role::Pruner) {
                let until = crate::rfc3339(until_ms + SKEW_MS + 1000);
                return Err(Error::Busy { by: at_work.words(), until: format!("{until} at the latest") });
            }
        }
        Ok(turn)
    }
}

/// How long an announcement is valid. If a process is killed, pruners on other machines have to wait for this long.
const TURN_MS: u64 = 3_600_000;
/// Maximum difference between the clocks of two machines.
pub(crate) const SKEW_MS: u64 = 300_000;
/// How often an announcement is renewed.
const RENEW_MS: u64 = 600_000;

/// The activity of a process. Writers can work concurrently; a pruner needs exclusive access.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Writer,
    Pruner,
}

impl Role {
    fn name(self) -> &'static str {
        match self {
            Self::Writer => "writer",
            Self::Pruner => "pruner",
        }
    }

    fn words(self) -> &'static str {
        match self {
            Self::Writer => "a backup that is being written",
            Self::Pruner => "a pruning",
        }
    }
}

/// What the name of an announcement begins with that was taken back where nobody may delete. The rest is that of the other.
const DONE: &str = "busy/done-";

/// Announcements of this process that hold. Others of it are left over: the store was out of reach when their turn ended.
static HELD: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

fn held() -> MutexGuard<'static, BTreeSet<String>> {
    HELD.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What the name of an announcement has behind the role.
fn turn_of(name: &str) -> Option<&str> {
    Some(name.strip_prefix("busy/")?.split_once('-')?.1)
}

/// `busy/writer-<until, in milliseconds since 1970>-<process>-<random>`
fn announced(name: &str) -> Option<(Role, u64)> {
    let mut parts = name.strip_prefix("busy/")?.split('-');
    let word = parts.next()?;
    let role = [Role::Writer, Role::Pruner].into_iter().find(|role| role.name() == word)?;
    Some((role, parts.next()?.parse().ok()?))
}

/// The announcement of a process, which is removed when this is dropped.
pub(crate) struct Turn<'r> {
    pub(crate) repository: &'r Repository,
    role: Role,
    name: String,
    until_ms: u64,
}

impl Turn<'_> {
    /// Renews the announcement if necessary. Call this between steps of the work, before anything that must not happen
    /// concurrently.
    ///
    /// # Errors
    /// `Lapsed` if the announcement is no longer valid, and errors of the object store.
    pub(crate) fn go_on(&mut self) -> Result<(), Error> {
        let now = RealClock::unix_millis();
        if now > self.until_ms {
            return Err(Error::Lapsed { seconds: TURN_MS / 1000 });
        }
        if now + TURN_MS < self.until_ms + RENEW_MS { Ok(()) } else { self.announce() }
    }

    fn announce(&mut self) -> Result<(), Error> {
        let until_ms = RealClock::unix_millis() + TURN_MS;
        let process = Process::own().map_or_else(|| "x".into(), Process::words);
        let name = random_name(&format!("busy/{}-{until_ms}-{process}", self.role.name()));
        held().insert(name.clone());
        if let Err(error) = self.repository.objects.put(&name, Bytes::new()) {
            held().remove(&name);
            return Err(error);
        }
        let before = std::mem::replace(&mut self.name, name);
        self.take_back(&before);
        self.until_ms = until_ms;
        Ok(())
    }

    /// Out of reach, an announcement stays, and runs out by itself.
    fn take_back(&self, name: &str) {
        if !held().remove(name) {
            return;
        }
        let objects = &self.repository.objects;
        let stays = objects.delete_all(vec![name.to_owned()]).is_ok_and(|kept| !kept.is_empty());
        if let Some(turn) = turn_of(name).filter(|_| stays) {
            let _runs_out = objects.put(&format!("{DONE}{turn}"), Bytes::new());
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.take_back(&self.name);
    }
}

/// Identifies a process, so that others on the same machine can check whether it is still running.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Process {
    /// Hash of the machine's boot id and the process's PID namespace.
    host: u64,
    id: u32,
    /// The start time of the process, because ids are reused.
    started: u64,
}

impl Process {
    /// The current process; `None` if the system does not provide the information.
    fn own() -> Option<Self> {
        let boot = std::fs::read("/proc/sys/kernel/random/boot_id").ok()?;
        let namespace = std::fs::read_link("/proc/self/ns/pid").ok()?;
        let digest = Sha256::new().chain_update(boot).chain_update(namespace.as_os_str().as_encoded_bytes()).finalize();
        let id = std::process::id();
        let host = digest.iter().take(8).fold(0, |host, byte| host << 8 | u64::from(*byte));
        Some(Self { host, id, started: started(id)? })
    }

    fn words(self) -> String {
        format!("{:016x}.{}.{}", self.host, self.id, self.started)
    }

    /// Parses the process in the name of an announcement.
    fn parse(name: &str) -> Option<Self> {
        let mut parts = name.split('-').nth(2)?.split('.');
        let host = u64::from_str_radix(parts.next()?, 16).ok()?;
        Some(Self { host, id: parts.next()?.parse().ok()?, started: parts.next()?.parse().ok()? })
    }

    /// Whether it does no more what it announced.
    fn has_left(self, name: &str) -> bool {
        if Self::own() == Some(self) { !held().contains(name) } else { self.is_gone() }
    }

    /// Whether it was of this machine, and has ended.
    fn is_gone(self) -> bool {
        let is_here = Self::own().is_some_and(|own| own.host == self.host);
        // The process of another user may be hidden, but still be running.
        let ended =
            i32::try_from(self.id).ok().and_then(Pid::from_raw).map(test_kill_process) == Some(Err(Errno::SRCH));
        is_here && (ended || started(self.id).is_some_and(|started| started != self.started))
    }
}

/// When a process was started, in clock ticks since the machine's boot.
fn started(process: u32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The process name before it may contain any characters.
    stat.rsplit(')').next()?.split_whitespace().nth(19)?.parse().ok()
}

/// A unique name.
pub(crate) fn random_name(begin: &str) -> String {
    // The hasher has a new random seed each time.
    format!("{begin}-{:016x}", RandomState::new().build_hasher().finish())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use object_store::memory::InMemory;

    use super::*;

    #[test]
    fn a_turn_ends_where_nobody_may_delete() {
        let repository = Repository::open_or_create_on(Arc::new(InMemory::new()), "memory", "1").expect("new");
        let until = RealClock::unix_millis() + TURN_MS;
        let put = |name: String| repository.objects.put(&name, Bytes::new()).expect("healthy");
        let enter = || repository.enter(Role::Writer).map(drop);
        put(format!("busy/pruner-{until}-x-00ff"));
        assert!(matches!(enter(), Err(Error::Busy { .. })));
        put(format!("busy/done-{until}-x-00ff"));
        enter().expect("it says that it is over");
        put(format!("busy/pruner-{until}-{}-00ff", Process::own().expect("Linux says").words()));
        enter().expect("this process does nothing of the kind");
    }

    #[test]
    fn an_announcement_ends_with_its_process() {
        let own = Process::own().expect("Linux says");
        let mut child = Command::new("sleep").arg("60").spawn().expect("there is a sleep");
        let other = Process { id: child.id(), started: started(child.id()).expect("it runs"), ..own };
        let name = format!("busy/pruner-1234-{}-00ff", other.words());
        assert!(announced(&name).is_some_and(|(role, until)| role == Role::Pruner && until == 1234));
        assert!(Process::parse(&name).is_some_and(|read| read == other && !read.is_gone()));
        child.kill().expect("it runs");
        child.wait().expect("it ends");
        assert!(other.is_gone() && !own.is_gone());
        assert!(!Process { host: !own.host, ..other }.is_gone(), "of another machine");
        assert!(Process { started: own.started + 1, ..own }.is_gone(), "an id that was given out again");
        assert!(Process::parse("busy/pruner-1234-00ff").is_none(), "of an earlier release");
    }
}
