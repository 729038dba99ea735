//! Runs the requests of an object store to their end, on behalf of a thread that blocks.

use std::io;
use std::pin::pin;

use futures_util::FutureExt;
use tokio::runtime::{Builder, Handle, Runtime};

/// Number of concurrent requests.
pub(crate) const MAX_CONCURRENT_REQUESTS: usize = 8;
/// Number of threads that access files. Each one keeps some memory allocated for chunks.
const FILE_THREADS: usize = 2;

pub(crate) struct Driver {
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    /// Outside a runtime, a directory accesses its files on the calling thread. That is much faster than starting
    /// another thread and waiting for it, which is only worthwhile for a full batch.
    is_for_files: bool,
}

impl Driver {
    pub(crate) fn for_network() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().max_blocking_threads(FILE_THREADS).build()?;
        Ok(Self { runtime: Some(runtime), is_for_files: false })
    }

    pub(crate) fn for_files() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().max_blocking_threads(FILE_THREADS).build()?;
        Ok(Self { runtime: Some(runtime), is_for_files: true })
    }

    pub(crate) fn run<F: Future>(&self, request: F) -> F::Output {
        self.run_batch(1, request)
    }

    /// Runs a future that makes `count` concurrent requests.
    pub(crate) fn run_batch<F: Future>(&self, count: usize, requests: F) -> F::Output {
        let mut requests = pin!(requests);
        if self.is_for_files
            && count < MAX_CONCURRENT_REQUESTS
            && let Some(output) = requests.as_mut().now_or_never()
        {
            return output;
        }
        self.runtime.as_ref().expect("not dropped yet").block_on(requests)
    }
}

impl Drop for Driver {
    /// A task drops its repository when it fails or is cancelled. There, waiting for the runtime's threads would panic.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take_if(|_| Handle::try_current().is_ok()) {
            runtime.shutdown_background();
        }
    }
}
