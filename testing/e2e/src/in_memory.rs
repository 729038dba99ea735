//! A folder in memory, and so on another file system than the scratch folders.

use std::path::PathBuf;

use crate::namespaces;
use crate::run;

/// It is removed when dropped. A process has one at a time.
pub struct InMemory(pub PathBuf);

impl InMemory {
    /// `None` if the machine has no `/dev/shm`.
    pub fn new() -> Option<Self> {
        let dir = PathBuf::from(format!("/dev/shm/dolmen-e2e-{}", namespaces::unique_id()));
        std::fs::create_dir(&dir).ok().map(|()| Self(dir))
    }
}

impl Drop for InMemory {
    fn drop(&mut self) {
        let _left = run::remove(&self.0);
    }
}
