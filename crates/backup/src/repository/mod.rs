//! A repository: its location, its cluster, its bases, and the processes that are using it.

mod ahead;
pub(crate) mod archive_reader;
pub(crate) mod catalog;
pub(crate) mod chunk_reader;
mod clock;
pub(crate) mod drills;
pub(crate) mod extent;
pub(crate) mod labels;
mod last_good;
pub(crate) mod listing;
pub(crate) mod lock;
mod lost;
pub(crate) mod manifests;
mod process;
pub(crate) mod recent;
pub(crate) mod record;
mod tables;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use dolmen_env::RealClock;
use dolmen_types::hex;
use object_store::ObjectStore;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::error::{Error, Finding};
use crate::format::chunk::Name;
use crate::format::encrypt::{Identities, Keys};
use crate::format::manifest::{self, FORMAT, MANIFEST_LIMIT, REPO};
use crate::repository::extent::Extent;
use crate::storage::headroom::Headroom;
use crate::storage::location::{self, above, below};
use crate::storage::objects::{Listed, Objects, SPARE_SUFFIX};

/// An object that the newest state needs is written again at this age, so that deletion by age spares it.
pub(crate) const RENEWAL_AGE_MS: u64 = 48 * 3_600_000;

/// The cluster's id in a repository of which no object that names it can be read.
const UNKNOWN_CLUSTER: &str = "0";

/// Called with the number of row bytes that were read or written since the last call.
pub type Progress<'p> = dyn Fn(u64) + 'p;

/// The backups of a cluster, in a directory or bucket. Calls block on disks and networks, so do not use it on a runtime's
/// thread.
pub struct Repository {
    pub(crate) objects: Objects,
    pub(crate) keys: Keys,
    url: String,
    cluster_id: String,
    /// When the repository was created, in milliseconds since 1970; 0 if `repo.json` was not read.
    pub(crate) created_ms: u64,
    /// Damage of `repo.json`. The cluster's id then comes from other objects.
    head_damage: Option<Finding>,
}

/// The content of `repo.json`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Head {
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

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let read: Option<Self> = serde_json::from_slice(bytes).ok();
        // If the hash is valid for this format, a different format number means damage rather than a later release.
        if read.as_ref().is_none_or(|head| Self::new(&head.cluster_id, head.created_ms).sha256 != head.sha256) {
            manifest::format_of(REPO, bytes)?;
        }
        let valid = read.filter(|head| Self::new(&head.cluster_id, head.created_ms).to_bytes() == bytes);
        valid.ok_or_else(|| Error::damaged(REPO, "is not what was written"))
    }
}

impl Repository {
    /// Checks whether a URL is valid, and the files that it names can be read. Does not access a repository.
    ///
    /// # Errors
    /// `Url`.
    pub fn check_url(url: &str) -> Result<(), Error> {
        location::check(url)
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

    /// Whether a cluster has a repository below this one. Even this repository's own cluster can have one, if it
    /// started its backups while damage made this repository's owner unknown.
    fn has_folder(&self, cluster_id: &str) -> Result<bool, Error> {
        match self.objects.get(&format!("{cluster_id}/{REPO}"), MANIFEST_LIMIT) {
            Err(Error::Missing { .. }) => Ok(false),
            Err(Error::Archived { .. }) => Ok(true),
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
                let is_forbidden = matches!(error, Error::Forbidden { .. });
                let finding = Finding::of(error)?;
                repository.head_damage = Some(finding.clone());
                repository.cluster_id = match repository.cluster_id_elsewhere()? {
                    Some(id) => id,
                    // These credentials can read nothing here.
                    None if is_forbidden => return Err(finding.into_error()),
                    None => UNKNOWN_CLUSTER.into(),
                };
            }
        }
        Ok(repository)
    }

    /// Whether there is a base or the record of a timeline, which outlasts its backups.
    fn has_traces(&self) -> Result<bool, Error> {
        Ok(!self.listed_bases()?.is_empty() || !self.claims()?.is_empty())
    }

    /// Reads `repo.json` again.
    fn head(&self) -> Result<Head, Error> {
        Head::parse(&self.objects.get(REPO, MANIFEST_LIMIT)?)
    }

    /// The cluster's id according to records of timelines or manifests, if any of them can be read.
    fn cluster_id_elsewhere(&self) -> Result<Option<String>, Error> {
        let recorded = self.claims()?.into_iter().filter_map(|claim| Some(claim.record.ok()?.cluster_id));
        let mut ids = recorded.chain(self.manifests(Extent::RECENT)?.bases.into_iter().map(|base| base.cluster_id));
        Ok(ids.find(|id| !id.is_empty()))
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
            Err(error) if error.is_damage() || error.is_unreadable() && self.head_damage.is_some() => {
                // Errors are ignored: some object stores forbid overwriting, and backups must continue there too.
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

    /// Opens or creates the repository to which this one is copied in the site at `to`.
    pub(crate) fn open_copy(&self, to: &str) -> Result<Self, Error> {
        // A copy that is archived as a whole still shows the ids of its timelines in the names of their records.
        if let Ok(found) = Self::open(to)
            && found.has_unknown_cluster()
            && !found.has_folder(&self.cluster_id)?
        {
            let ours = self.claims()?;
            if found.claims()?.iter().any(|claim| ours.iter().any(|own| own.id == claim.id)) {
                return Ok(Self { cluster_id: self.cluster_id.clone(), created_ms: self.created_ms, ..found });
            }
        }
        let url = Self::url_for(to, &self.cluster_id)?;
        Self::open_or_create_in(Objects::open(&url, true)?, &url, &self.cluster_id, self.created_ms)
    }

    /// Whether no object that names its cluster can be read.
    pub(crate) fn has_unknown_cluster(&self) -> bool {
        self.head_damage.is_some() && self.cluster_id == UNKNOWN_CLUSTER
    }

    /// For a repository below another: if no object says whose folder this is, its name does.
    pub(crate) fn named_after_folder(self) -> Self {
        match above(&self.url).filter(|_| self.has_unknown_cluster()) {
            Some((_, name)) => Self { cluster_id: name.into(), ..self },
            None => self,
        }
    }

    pub(crate) fn open_or_create_in(
        objects: Objects,
        url: &str,
        cluster_id: &str,
        created_ms: u64,
    ) -> Result<Self, Error> {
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

    /// As [`Repository::open_of`], for a writer of the archive, which has found the repository before and opens it for each
    /// segment. Makes no request to a bucket: a [`crate::Monitor`] notices if that changes.
    ///
    /// # Errors
    /// As for [`Repository::open_of`].
    pub fn reopen(url: &str, cluster_id: &str) -> Result<Self, Error> {
        // The disk of a directory may have been unmounted.
        if location::folder(url).is_some() {
            return Self::open_of(url, cluster_id);
        }
        let objects = Objects::open(url, false)?;
        objects.assume_bucket();
        let keys = location::keys(url)?;
        Ok(Self { objects, keys, url: url.into(), cluster_id: cluster_id.into(), created_ms: 0, head_damage: None })
    }

    fn of(self, cluster_id: &str) -> Result<Self, Error> {
        if self.cluster_id == cluster_id {
            return Ok(self);
        }
        // No object says whose folder this is, but its name does.
        if self.has_unknown_cluster() && above(&self.url).is_some_and(|(_, name)| name == cluster_id) {
            return Ok(Self { cluster_id: cluster_id.into(), ..self });
        }
        Err(Error::OtherCluster { found: self.cluster_id, ours: cluster_id.into() })
    }

    /// Adds keys for decryption to those that the URL names.
    pub fn unlock(&mut self, identities: Identities) {
        self.keys.identities = Some(self.keys.identities.take().into_iter().fold(identities, Identities::join));
    }

    /// Makes writes fail with `Full` rather than use the disk space that `headroom` keeps free.
    pub fn leave_free(&mut self, headroom: Headroom) {
        self.objects.headroom = Some(Arc::new(headroom));
    }

    /// The URL with which it was opened.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The id of its cluster, in hexadecimal.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// All existing chunks with their objects.
    pub(crate) fn chunks(&self) -> Result<Vec<(Name, Listed)>, Error> {
        self.objects.list("chunk").map(named_chunks)
    }

    /// Like [`Repository::chunks`], for a writer. It first brings back those whose replacement was interrupted.
    pub(crate) fn chunks_for_writing(&self) -> Result<Vec<(Name, Listed)>, Error> {
        let mut listed = self.objects.list("chunk")?;
        let spares: Vec<Listed> = listed.extract_if(.., |object| object.name.ends_with(SPARE_SUFFIX)).collect();
        for spare in spares {
            let name = spare.name.strip_suffix(SPARE_SUFFIX).filter(|name| manifest::chunk_of(name).is_some());
            let Some(name) = name.map(str::to_owned) else { continue };
            // A copy that cannot be read stays for a later writer.
            let Ok(bytes) = self.objects.get(&spare.name, spare.bytes) else { continue };
            self.objects.put(&name, bytes)?;
            self.objects.delete_all(vec![spare.name.clone()])?;
            listed.retain(|object| object.name != name);
            listed.push(Listed { name, ..spare });
        }
        Ok(named_chunks(listed))
    }

    /// The ids of bases that were removed on purpose, as long as a mark or a later base may refer to them.
    pub(crate) fn pruned(&self) -> Result<BTreeSet<String>, Error> {
        let listed = self.objects.list("pruned")?;
        let ids = listed.iter().filter_map(|object| object.name.strip_prefix("pruned/"));
        Ok(ids.filter(|id| manifest::is_id(id)).map(str::to_owned).collect())
    }
}

/// The objects that are chunks, with their names.
fn named_chunks(listed: Vec<Listed>) -> Vec<(Name, Listed)> {
    listed.into_iter().filter_map(|object| Some((manifest::chunk_of(&object.name)?, object))).collect()
}
