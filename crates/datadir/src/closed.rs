//! Access to a Dolmen member's store while no server is running.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_env::{Disk, DiskLock};
use dolmen_machine::{Config, Machine, OpenError};
use dolmen_node::Layout;

use crate::files::{DiskError, IoContext};

/// Why a member's store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    #[error("{} is not the data directory of a Dolmen member", dir.display())]
    NoMember { dir: PathBuf },
    #[error("{} is in use by another process: stop the server first", dir.display())]
    Locked { dir: PathBuf },
    #[error("opening the store")]
    Open(#[from] OpenError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// An open store; its lock keeps servers out until it is dropped.
pub(crate) struct OfflineMember {
    pub layout: Layout,
    pub machine: Machine,
    _owner: KeepOwner,
    _lock: DiskLock,
}

/// When dropped, gives the files that root has created in a member's directories to the member's user.
pub(crate) struct KeepOwner(pub Layout);

impl Drop for KeepOwner {
    fn drop(&mut self) {
        for dir in [self.0.member.clone(), self.0.store()] {
            // The work itself is done. If this fails, the member's next start names the file that it cannot open.
            let _best_effort = dolmen_env::return_to_owner(&dir);
        }
    }
}

impl OfflineMember {
    /// Locks and opens the store. `wal_dir` is `None` for the default below `data_dir`.
    pub fn open(
        disk: &Arc<dyn Disk>,
        data_dir: &Path,
        wal_dir: Option<&Path>,
        config: Config,
    ) -> Result<Self, MemberError> {
        let layout = Layout::new(data_dir, wal_dir);
        let store = layout.store();
        if !disk.exists(&store).doing("stat", &store)? {
            return Err(MemberError::NoMember { dir: data_dir.to_owned() });
        }
        let lock_path = layout.member.join("LOCK");
        let lock = match disk.lock(&lock_path) {
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                return Err(MemberError::Locked { dir: data_dir.to_owned() });
            }
            lock => lock.doing("lock", &lock_path)?,
        };
        let owner = KeepOwner(layout.clone());
        let machine = Machine::open(disk.clone(), &store, config)?;
        Ok(Self { layout, machine, _owner: owner, _lock: lock })
    }
}
