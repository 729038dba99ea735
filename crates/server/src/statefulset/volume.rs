//! The files of a pod beside its member: the nonce of an empty volume, and the data of a member that was removed.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_env::Disk;
use dolmen_node::Layout;
use dolmen_statefulset::Nonce;

use crate::config::statefulset::FOLDER;
use crate::process::failure::Failure;

const NONCE: &str = "nonce";
/// A data directory with the member that was removed last.
const REMOVED: &str = "removed";

/// A pod's data directory. All changes are durable on return.
pub struct Volume {
    pub disk: Arc<dyn Disk>,
    pub data_dir: PathBuf,
    pub layout: Layout,
    folder: PathBuf,
}

impl Volume {
    pub fn new(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        Self { disk, data_dir: data_dir.to_owned(), layout: Layout::new(data_dir, None), folder: data_dir.join(FOLDER) }
    }

    /// The stored nonce, if the volume has one that can be read. Drawing another is always safe.
    pub fn nonce(&self) -> Option<Nonce> {
        let text = String::from_utf8(self.disk.read(&self.folder.join(NONCE)).ok()?).ok()?;
        Nonce::new(u64::from_str_radix(&text, 16).ok()?)
    }

    /// Draws and stores a new nonce.
    pub fn renew_nonce(&self) -> Result<Nonce, Failure> {
        // The keys of the hasher come from the system's random source.
        let nonce = Nonce::new(RandomState::new().hash_one(NONCE) | 1).expect("an odd number");
        self.change(|disk| {
            disk.create_dir_all(&self.folder)?;
            disk.write_atomic(&self.folder.join(NONCE), nonce.to_string().as_bytes())
        })?;
        Ok(nonce)
    }

    pub fn forget_nonce(&self) -> Result<(), Failure> {
        self.change(|disk| match disk.remove_file(&self.folder.join(NONCE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| disk.sync_dir(&self.folder)),
        })
    }

    /// Makes the volume empty by moving the member away, in place of the one before. Returns its new data directory.
    pub fn set_aside(&self) -> Result<PathBuf, Failure> {
        let removed = self.folder.join(REMOVED);
        self.change(|disk| {
            if disk.exists(&removed)? {
                disk.remove_dir_all(&removed)?;
            }
            disk.create_dir_all(&removed)?;
            disk.rename(&self.layout.member, &Layout::new(&removed, None).member)?;
            disk.sync_dir(&removed)?;
            disk.sync_dir(&self.data_dir)
        })?;
        Ok(removed)
    }

    pub fn change(&self, change: impl FnOnce(&dyn Disk) -> io::Result<()>) -> Result<(), Failure> {
        change(&*self.disk).map_err(|error| Failure::of_directory(&self.data_dir, &error))
    }
}
