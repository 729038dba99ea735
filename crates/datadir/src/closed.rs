//! Access to a Dolmen member's store while no server is running.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dolmen_env::{Disk, DiskLock};
use dolmen_machine::{Config, Machine, OpenError};
use dolmen_node::Layout;

use crate::files::{DiskError, IoContext, parent_of};
use crate::replace;

/// Why a member's store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    #[error("{} is not the data directory of a Dolmen member", dir.display())]
    NoMember { dir: PathBuf },
    #[error("{} is in use by another process: stop the server first", dir.display())]
    Locked { dir: PathBuf },
    #[error(
        "a conversion of {} was interrupted: repeat that command, or start Dolmen on it once",
        dir.display()
    )]
    Converting { dir: PathBuf },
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
        let lock = lock_member(&**disk, &layout)?;
        // A store that is created here would prevent the import of a database that is put back later.
        if dolmen_revlog::is_absent(&**disk, &layout.store()) {
            return Err(MemberError::NoMember { dir: data_dir.to_owned() });
        }
        let owner = KeepOwner(layout.clone());
        let machine = Machine::open(disk.clone(), &layout.store(), config)?;
        Ok(Self { layout, machine, _owner: owner, _lock: lock })
    }
}

/// Keeps servers away from a Dolmen member's files.
pub(crate) fn lock_member(disk: &dyn Disk, layout: &Layout) -> Result<DiskLock, MemberError> {
    let dir = parent_of(&layout.member).to_owned();
    if replace::is_committed(disk, layout).doing("stat", &layout.wal)? {
        return Err(MemberError::Converting { dir });
    }
    let store = layout.store();
    if !disk.exists(&store).doing("stat", &store)? {
        return Err(MemberError::NoMember { dir });
    }
    let path = layout.member.join("LOCK");
    match disk.lock(&path) {
        Err(e) if e.kind() == io::ErrorKind::WouldBlock => Err(MemberError::Locked { dir }),
        lock => Ok(lock.doing("lock", &path)?),
    }
}
