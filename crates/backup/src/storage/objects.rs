//! Blocking access to named objects.

use std::fs::File;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload};

use crate::error::Error;
use crate::storage::access::sync_directory;
use crate::storage::cloud::{Environment, SendOnce, SettingsFile};
use crate::storage::directory::{NoFolderSync, files_in_order, if_exists};
use crate::storage::driver::{Driver, MAX_CONCURRENT_REQUESTS};
use crate::storage::headroom::Headroom;
use crate::storage::location;
use crate::storage::scan::in_order;
use crate::storage::store_errors::{
    is_archived, is_forbidden, is_full, is_missing_bucket, is_name_taken, refuses_change, refuses_conditions,
};

/// Limits for objects that are read together: their number, and their total size in bytes.
const READ_BATCH: usize = 8;
const READ_BATCH_BYTES: u64 = 8 << 20;

/// Number of objects that are deleted between two checks whether to go on.
pub(crate) const DELETE_BATCH: usize = 256;

/// Ends the name of the copy that a chunk has while it is deleted and written again.
pub(crate) const SPARE_SUFFIX: &str = ".spare";

/// The stores of the buckets that this process has opened: as many for each as were ever in use at once.
static RECENT: Mutex<Vec<Recent>> = Mutex::new(Vec::new());

struct Recent {
    url: String,
    files: Vec<SettingsFile>,
    objects: Objects,
}

/// Splits objects into batches to be read together, in order. `size` returns the size of an object in bytes.
pub(crate) fn batches<T>(mut objects: &[T], size: impl Fn(&T) -> u64) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |object: &&T| {
            bytes += size(object);
            bytes <= READ_BATCH_BYTES
        };
        let count = objects.iter().take(READ_BATCH).take_while(fits).count().max(1);
        let (batch, rest) = objects.split_at_checked(count)?;
        objects = rest;
        Some(batch)
    })
}

/// An object in a listing.
pub(crate) struct Listed {
    /// The name relative to the repository.
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// When it was written, in milliseconds since 1970.
    pub(crate) written_ms: u64,
}

impl From<ObjectMeta> for Listed {
    fn from(meta: ObjectMeta) -> Self {
        let written_ms = meta.last_modified.timestamp_millis().try_into().unwrap_or(0);
        Self { name: meta.location.into(), bytes: meta.size, written_ms }
    }
}

/// An object store and the runtime for its requests, which the calling thread drives. There is no activity between calls.
///
/// The two are never handed out separately. A pooled connection is a task of the runtime that opened it, so a request from
/// another runtime would wait for a task that nobody drives.
#[derive(Clone)]
pub(crate) struct Objects {
    store: Arc<dyn ObjectStore>,
    driver: Arc<Driver>,
    /// The name of the bucket, for errors; empty for a directory.
    bucket: String,
    /// The directory with the objects, if they are files.
    directory: Option<PathBuf>,
    /// The disk space that writes must leave free in `directory`.
    pub(crate) headroom: Option<Arc<Headroom>>,
    /// Whether the bucket is known to exist.
    found: Arc<AtomicBool>,
    /// See [`Objects::has_ignored_offset`].
    ignored_offset: Arc<AtomicBool>,
}

impl Objects {
    /// The objects at a URL. `create`: see [`location::store`]. A member opens its bucket every few seconds, so a
    /// store that is idle is used again, with its token and its connections, until a file with its settings changes.
    pub(crate) fn open(url: &str, create: bool) -> Result<Self, Error> {
        if location::folder(url).is_some() {
            return Self::open_uncached(url, create);
        }
        let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
        let expired: Vec<Recent> =
            recent.extract_if(.., |one| one.files.iter().any(SettingsFile::has_changed)).collect();
        let idle = recent.iter().find(|one| one.url == url && Arc::strong_count(&one.objects.driver) == 1);
        let idle = idle.map(|one| Self { found: Arc::default(), ..one.objects.clone() });
        // The lock is released first, because dropping a runtime waits for its DNS lookups.
        drop((recent, expired));
        if let Some(idle) = idle {
            return Ok(idle);
        }
        let environment = Environment::of_process();
        let objects = Self::new(location::store_in(&environment, url, create)?, url)?;
        let opened = Recent { url: url.to_owned(), files: environment.into_files(), objects: objects.clone() };
        RECENT.lock().unwrap_or_else(PoisonError::into_inner).push(opened);
        Ok(objects)
    }

    /// As [`Objects::open`], with the settings and credentials as they are now.
    pub(crate) fn open_uncached(url: &str, create: bool) -> Result<Self, Error> {
        let driver = if location::folder(url).is_some() { Driver::for_files() } else { Driver::for_network() };
        let objects = Self::with(location::store(url, create)?, url, driver.map_err(Error::Thread)?);
        Ok(Self { directory: location::folder(url).map(PathBuf::from), ..objects })
    }

    /// The objects in any store.
    pub(crate) fn new(store: Arc<dyn ObjectStore>, url: &str) -> Result<Self, Error> {
        Ok(Self::with(store, url, Driver::for_network().map_err(Error::Thread)?))
    }

    fn with(store: Arc<dyn ObjectStore>, url: &str, driver: Driver) -> Self {
        let (bucket, _) = location::bucket(url).unwrap_or_default();
        let found = Arc::new(AtomicBool::new(bucket.is_empty()));
        let (driver, bucket) = (Arc::new(driver), bucket.to_owned());
        Self { store, driver, bucket, directory: None, headroom: None, found, ignored_offset: Arc::default() }
    }

    /// The objects in a folder below this one.
    pub(crate) fn below(&self, folder: &str) -> Self {
        let directory = self.directory.as_ref().map(|directory| directory.join(folder));
        Self { store: Arc::new(PrefixStore::new(self.store.clone(), folder)), directory, ..self.clone() }
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.directory.is_some()
    }

    /// Removes a folder if it is empty. A bucket has no empty folders.
    pub(crate) fn remove_empty_folder(&self, folder: &str) {
        if let Some(directory) = &self.directory {
            let _harmless_if_left = std::fs::remove_dir(directory.join(folder));
        }
    }

    /// Reads an object of at most `limit` bytes.
    ///
    /// # Errors
    /// `Missing`, `Damaged` if it is longer, `Archived`, `Forbidden`, and `Store`.
    pub(crate) fn get(&self, name: &str, limit: u64) -> Result<Bytes, Error> {
        self.driver.run(self.fetch(name, limit))
    }

    /// Like [`Objects::get`], for several objects at a time. The results are in the order of the names.
    pub(crate) fn get_all(&self, names: &[String], limit: u64) -> Vec<Result<Bytes, Error>> {
        let gets = stream::iter(names.iter().map(|name| self.fetch(name, limit)));
        self.driver.run_batch(names.len(), gets.buffered(MAX_CONCURRENT_REQUESTS).collect())
    }

    async fn fetch(&self, name: &str, limit: u64) -> Result<Bytes, Error> {
        let found = match self.store.get(&Path::from(name)).await.map_err(|error| self.not_read(name, error)) {
            Err(missing @ Error::Missing { .. }) => return self.require_bucket().await.and(Err(missing)),
            other => other?,
        };
        self.found.store(true, Ordering::Relaxed);
        if found.meta.size > limit {
            return Err(Error::damaged(name, format!("has {} bytes, above the limit of {limit}", found.meta.size)));
        }
        found.bytes().await.map_err(|error| self.not_read(name, error))
    }

    /// Checks that the bucket exists, unless that was seen already. Some stores create a bucket at the first write, even a
    /// mistyped one, and some answer a read from a missing bucket as if only the object were missing.
    async fn require_bucket(&self) -> Result<(), Error> {
        if !self.found.load(Ordering::Relaxed) {
            // One page of a listing below the repository's path needs no permission that a repository does not need anyway.
            let first = self.store.list(Some(&Path::from("busy"))).try_next().await;
            first.map_err(|error| self.failed("the repository", &error))?;
            self.found.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Skips the check that the bucket exists.
    pub(crate) fn assume_bucket(&self) {
        self.found.store(true, Ordering::Relaxed);
    }

    /// Writes objects atomically. An existing object is replaced by the same data, because names are never reused for
    /// anything else, unless it was damaged. Azure refuses to replace an archived object. That one stays as it is, unless
    /// it is a chunk: see [`Objects::replace_archived_chunk`].
    ///
    /// # Errors
    /// The first error.
    pub(crate) fn put_all(&self, objects: Vec<(String, Bytes)>) -> Result<(), Error> {
        self.put_all_with(objects, &PutOptions::default())
    }

    /// As [`Objects::put_all`], but files are only durable after [`Objects::sync_folder`].
    pub(crate) fn put_all_without_folder_sync(&self, objects: Vec<(String, Bytes)>) -> Result<(), Error> {
        let mut options = PutOptions::default();
        if self.directory.is_some() {
            options.extensions.insert(NoFolderSync);
        }
        self.put_all_with(objects, &options)
    }

    /// Makes the names of the objects in a folder durable, if it exists.
    pub(crate) fn sync_folder(&self, folder: &str) -> Result<(), Error> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let synced = if_exists(File::open(directory.join(folder)))
            .and_then(|found| found.as_ref().map_or(Ok(()), sync_directory));
        synced.map_err(|error| {
            self.failed(folder, &object_store::Error::Generic { store: "LocalFileSystem", source: error.into() })
        })
    }

    fn put_all_with(&self, objects: Vec<(String, Bytes)>, options: &PutOptions) -> Result<(), Error> {
        self.driver.run(self.require_bucket())?;
        if let Some((headroom, (first, _))) = self.headroom.as_ref().zip(objects.first()) {
            headroom.admit(first, objects.iter().map(|(_, bytes)| bytes.len() as u64).sum())?;
        }
        let count = objects.len();
        let puts = objects.into_iter().map(|(name, bytes)| async move {
            let (path, payload) = (Path::from(name.as_str()), PutPayload::from(bytes.clone()));
            let mut options = options.clone();
            if name.starts_with("busy/") {
                // A lock that arrives after its deletion would keep others waiting until it expires.
                options.extensions.insert(SendOnce);
            }
            let Err(error) = self.store.put_opts(&path, payload, options).await else {
                return Ok(None);
            };
            if is_archived(&error) {
                return Ok(name.starts_with("chunk/").then_some((name, bytes)));
            }
            // Write-once buckets refuse to replace an object, as does Google's without the permission to delete. They also
            // refuse the retry of a write whose response was lost.
            if refuses_change(&error) && self.fetch(&name, bytes.len() as u64).await.is_ok_and(|found| found == bytes) {
                return Ok(None);
            }
            Err(self.failed(&name, &error))
        });
        let archived: Vec<Option<(String, Bytes)>> =
            self.driver.run_batch(count, stream::iter(puts).buffer_unordered(MAX_CONCURRENT_REQUESTS).try_collect())?;
        archived.into_iter().flatten().try_for_each(|(name, bytes)| self.replace_archived_chunk(&name, bytes))
    }

    /// Deletes a chunk and writes it again. Older bases share it, so a spare copy keeps its content in between.
    /// If this is interrupted, the next writer finds that copy.
    fn replace_archived_chunk(&self, name: &str, bytes: Bytes) -> Result<(), Error> {
        let put = |name: &str| {
            let written = self.driver.run(self.store.put(&Path::from(name), bytes.clone().into()));
            written.map_err(|error| self.failed(name, &error))
        };
        let spare = format!("{name}{SPARE_SUFFIX}");
        put(&spare)?;
        let is_kept = self.delete_all(vec![name.to_owned()]).is_ok_and(|kept| !kept.is_empty());
        // A deletion that has failed may have taken effect all the same.
        if !is_kept {
            put(name)?;
        }
        self.delete_all(vec![spare]).map(drop)
    }

    pub(crate) fn put(&self, name: &str, bytes: Bytes) -> Result<(), Error> {
        self.put_all(vec![(name.to_owned(), bytes)])
    }

    /// Looks for an object without reading it.
    pub(crate) fn find(&self, name: &str) -> Result<Option<Listed>, Error> {
        match self.driver.run(self.store.head(&Path::from(name))).map_err(|error| self.not_read(name, error)) {
            Err(Error::Missing { .. }) => Ok(None),
            found => Ok(Some(Listed { name: name.to_owned(), ..found?.into() })),
        }
    }

    /// Writes an object if it does not exist yet. Object stores that ignore conditions replace it, so read it to see
    /// the result, and see [`Objects::supports_conditional_writes`].
    ///
    /// # Errors
    /// `Store`.
    pub(crate) fn create(&self, name: &str, bytes: Bytes) -> Result<(), Error> {
        self.driver.run(self.require_bucket())?;
        match self.put_if_absent(name, bytes.clone()) {
            Ok(_) => Ok(()),
            Err(error) if refuses_conditions(&error) => match self.driver.run(self.store.head(&Path::from(name))) {
                Ok(_) => Ok(()),
                Err(object_store::Error::NotFound { .. }) => self.put(name, bytes),
                Err(error) => Err(self.failed(name, &error)),
            },
            Err(error) => Err(self.failed(name, &error)),
        }
    }

    /// Tests whether the object store supports writing an object only if it does not exist. Some clones of S3 replace it
    /// regardless, and some return an error. Uses a temporary object.
    ///
    /// # Errors
    /// `Store`.
    pub(crate) fn supports_conditional_writes(&self) -> Result<bool, Error> {
        self.driver.run(self.require_bucket())?;
        let name = random_name("busy/probe");
        // Both writes are conditional: Linux reports an existing name before it asks whether the file system has links.
        let outcome = self.put_if_absent(&name, Bytes::new()).and_then(|_| self.put_if_absent(&name, Bytes::new()));
        let _harmless_if_left = self.delete_all(vec![name.clone()]);
        match outcome {
            Ok(written) => Ok(!written),
            Err(error) if refuses_conditions(&error) => Ok(false),
            Err(error) => Err(self.failed(&name, &error)),
        }
    }

    /// Tests whether the store keeps the earlier version of an object that is replaced. Uses a temporary object, and needs
    /// no permission on the bucket's settings.
    ///
    /// # Errors
    /// `Store`.
    pub(crate) fn keeps_versions(&self) -> Result<bool, Error> {
        const FIRST: &[u8] = b"first";
        self.driver.run(self.require_bucket())?;
        let name = random_name("busy/probe");
        let path = Path::from(name.as_str());
        let outcome = self.driver.run(async {
            let version = self.store.put(&path, PutPayload::from_static(FIRST)).await?.version;
            // S3 answers "null" while versioning is suspended. Other stores name a version even if they keep none.
            let Some(version) = version.filter(|version| version != "null") else { return Ok(false) };
            self.store.put(&path, PutPayload::from_static(b"second")).await?;
            match self.store.get_opts(&path, GetOptions { version: Some(version), ..GetOptions::default() }).await {
                Ok(found) => Ok(found.bytes().await? == FIRST),
                // Members need no permission to read versions.
                Err(error) => Ok(matches!(error, object_store::Error::PermissionDenied { .. })),
            }
        });
        let _harmless_if_left = self.delete_all(vec![name.clone()]);
        outcome.map_err(|error| self.failed(&name, &error))
    }

    /// Returns false if the object already exists.
    fn put_if_absent(&self, name: &str, bytes: Bytes) -> object_store::Result<bool> {
        let path = Path::from(name);
        let put = self.store.put_opts(&path, PutPayload::from(bytes), PutMode::Create.into());
        match self.driver.run(put) {
            Ok(_) => Ok(true),
            Err(error) if is_name_taken(&error) => Ok(false),
            // A store may check the permission to replace an object before it checks the condition.
            Err(error) if refuses_change(&error) && self.driver.run(self.store.head(&path)).is_ok() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// All objects in the folder `folder`, sorted by name.
    ///
    /// # Errors
    /// `Store`.
    pub(crate) fn list(&self, folder: &str) -> Result<Vec<Listed>, Error> {
        let listed = self.store.list(Some(&Path::from(folder))).map_ok(Listed::from);
        let mut listed: Vec<Listed> =
            self.driver.run(listed.try_collect()).map_err(|error| self.failed(folder, &error))?;
        self.found.store(true, Ordering::Relaxed);
        listed.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(listed)
    }

    /// The objects directly in `folder` whose names come after `after`, in the order of their names. `after` begins with
    /// the folder, as names do, or is empty. The store is listed as the iterator advances, so stopping early saves the rest.
    ///
    /// # Errors
    /// `Store`, also for a listing that may be incomplete. An error is the last item.
    pub(crate) fn scan(&self, folder: &str, after: &str) -> impl Iterator<Item = Result<Listed, Error>> + use<> {
        let (objects, folder, after) = (self.clone(), Path::from(folder), Path::from(after));
        let mut listing = Some(match &self.directory {
            Some(root) => stream::iter(files_in_order(root, &folder, &after)).boxed(),
            None => in_order(self.store.clone(), folder.clone(), after, self.ignored_offset.clone()),
        });
        std::iter::from_fn(move || {
            let next = objects.driver.run(listing.as_mut()?.try_next());
            if next.is_ok() {
                objects.found.store(true, Ordering::Relaxed);
            }
            if !matches!(next, Ok(Some(_))) {
                listing = None;
            }
            Some(next.transpose()?.map(Listed::from).map_err(|error| objects.failed(folder.as_ref(), &error)))
        })
    }

    /// Whether the last [`Objects::scan`] had to list the names before its offset, too.
    pub(crate) fn has_ignored_offset(&self) -> bool {
        self.ignored_offset.load(Ordering::Relaxed)
    }

    /// The first `enough` objects of [`Objects::scan`].
    pub(crate) fn list_after(&self, folder: &str, after: &str, enough: usize) -> Result<Vec<Listed>, Error> {
        self.scan(folder, after).take(enough).collect()
    }

    /// The folders directly below the repository.
    ///
    /// # Errors
    /// `Store`.
    pub(crate) fn folders(&self) -> Result<Vec<String>, Error> {
        let listed = self.driver.run(self.store.list_with_delimiter(None));
        let listed = listed.map_err(|error| self.failed("the repository", &error))?;
        Ok(listed.common_prefixes.into_iter().map(String::from).collect())
    }

    /// Deletes objects; those that are gone already count as deleted. Returns the names of those that the store does
    /// not let this client delete: they remain, which is harmless.
    ///
    /// # Errors
    /// The first deletion that fails for another reason, after all were tried.
    pub(crate) fn delete_all(&self, names: Vec<String>) -> Result<Vec<String>, Error> {
        let count = names.len();
        let deletes = names.into_iter().map(|name| async move {
            match self.store.delete(&Path::from(name.as_str())).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(None),
                Err(error) if refuses_change(&error) => Ok(Some(name)),
                Err(error) => Err(self.failed(&name, &error)),
            }
        });
        let outcomes: Vec<Result<Option<String>, Error>> =
            self.driver.run_batch(count, stream::iter(deletes).buffer_unordered(MAX_CONCURRENT_REQUESTS).collect());
        outcomes.into_iter().filter_map(Result::transpose).collect()
    }

    /// As [`Objects::delete_all`], but gives up once the store refuses a whole batch. Without the permission to delete,
    /// objects accumulate, and each attempt would send more requests.
    pub(crate) fn delete_until_refused(&self, names: &[String]) -> Result<(), Error> {
        for some in names.chunks(DELETE_BATCH) {
            if self.delete_all(some.to_vec())?.len() == some.len() {
                break;
            }
        }
        Ok(())
    }

    /// "Not found" means a missing object only for a read. For a write, something else is missing, such as its KMS key.
    fn not_read(&self, name: &str, error: object_store::Error) -> Error {
        match error {
            object_store::Error::NotFound { .. } if !is_missing_bucket(&error) => {
                Error::Missing { object: name.to_owned() }
            }
            error if is_archived(&error) => Error::Archived { object: name.to_owned() },
            error if is_forbidden(&error) => Error::Forbidden { object: name.to_owned(), why: error.to_string() },
            error => self.failed(name, &error),
        }
    }

    fn failed(&self, name: &str, error: &object_store::Error) -> Error {
        if is_missing_bucket(error) {
            return Error::NoBucket { bucket: self.bucket.clone() };
        }
        let (object, why) = (name.to_owned(), error.to_string());
        if is_full(error) { Error::Full { object, why } } else { Error::Store { object, why } }
    }
}

/// A unique name.
pub(crate) fn random_name(begin: &str) -> String {
    // The hasher has a new random seed each time.
    format!("{begin}-{:016x}", RandomState::new().build_hasher().finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_batches_are_bounded() {
        let counts = |mib: &[u64]| batches(mib, |mib| mib << 20).map(<[_]>::len).collect::<Vec<_>>();
        assert_eq!(counts(&[1; 20]), [8, 8, 4]);
        assert_eq!(counts(&[4, 4, 4, 2000, 1]), [2, 1, 1, 1]);
        assert_eq!(counts(&[]), [0; 0]);
    }
}
