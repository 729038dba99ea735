//! Compresses, encrypts and writes the new chunks of a base on other threads, while the store is still being read.

use std::collections::VecDeque;
use std::thread::{Builder, Scope, ScopedJoinHandle};

use crate::error::Error;
use crate::format::chunk;
use crate::repository::Repository;
use crate::storage::driver::MAX_CONCURRENT_REQUESTS;

/// A batch ends with the chunk that makes its rows reach this size in bytes, or with [`MAX_CONCURRENT_REQUESTS`]
/// chunks.
const BATCH_BYTES: usize = 4 << 20;
/// Number of batches in progress at which the reader of the store waits: two are compressed while one waits for its writes.
const IN_PROGRESS: usize = 3;

/// Names of objects, with their rows.
type Batch = Vec<(String, Vec<u8>)>;

/// The chunks in progress. Their threads have the priority of the calling one.
pub(super) struct Uploads<'s, 'r> {
    scope: &'s Scope<'s, 'r>,
    repository: &'r Repository,
    batch: Batch,
    running: VecDeque<ScopedJoinHandle<'s, Result<u64, Error>>>,
    stored_bytes: u64,
}

impl<'s, 'r> Uploads<'s, 'r> {
    pub(super) fn new(scope: &'s Scope<'s, 'r>, repository: &'r Repository) -> Self {
        Self { scope, repository, batch: Vec::new(), running: VecDeque::new(), stored_bytes: 0 }
    }

    /// Adds a chunk. The error may be that of an earlier one.
    pub(super) fn push(&mut self, object: String, rows: Vec<u8>) -> Result<(), Error> {
        self.batch.push((object, rows));
        let bytes: usize = self.batch.iter().map(|(_, rows)| rows.len()).sum();
        if bytes >= BATCH_BYTES || self.batch.len() >= MAX_CONCURRENT_REQUESTS {
            self.wait_until(IN_PROGRESS - 1)?;
            let (repository, batch) = (self.repository, std::mem::take(&mut self.batch));
            let thread = Builder::new().spawn_scoped(self.scope, move || upload(repository, batch));
            self.running.push_back(thread.map_err(Error::Thread)?);
        }
        Ok(())
    }

    /// Waits until all chunks are written, and returns their size as stored. Their folder is not synced yet.
    pub(super) fn finish(mut self) -> Result<u64, Error> {
        self.stored_bytes += upload(self.repository, std::mem::take(&mut self.batch))?;
        self.wait_until(0)?;
        Ok(self.stored_bytes)
    }

    fn wait_until(&mut self, running: usize) -> Result<(), Error> {
        for thread in self.running.drain(..self.running.len().saturating_sub(running)) {
            self.stored_bytes += thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        Ok(())
    }
}

fn upload(repository: &Repository, batch: Batch) -> Result<u64, Error> {
    let (mut objects, mut bytes) = (Vec::new(), 0);
    for (name, rows) in batch {
        let object = chunk::seal(&rows).and_then(|object| repository.keys.seal(&name, object));
        let object = object.map_err(Error::Source)?;
        bytes += object.len() as u64;
        objects.push((name, object));
    }
    repository.objects.put_all_without_folder_sync(objects).map(|()| bytes)
}
