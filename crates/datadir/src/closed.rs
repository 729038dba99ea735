//! Access to a Dolmen member's store while no server is running.

use std::io;
use std::path::PathBuf;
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
    pub machine: Machine,
    _lock: DiskLock,
}

impl OfflineMember {
    /// Opens the store. `lock` is from [`lock_member`].
    pub fn open(disk: &Arc<dyn Disk>, layout: &Layout, lock: DiskLock, config: Config) -> Result<Self, MemberError> {
        // A store that is created here would prevent the import of a database that is put back later.
        if dolmen_revlog::is_absent(&**disk, &layout.store()) {
            return Err(MemberError::NoMember { dir: parent_of(&layout.member).to_owned() });
        }
        let machine = Machine::open(disk.clone(), &layout.store(), config)?;
        Ok(Self { machine, _lock: lock })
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
