//! What only the imports and restores of releases up to 0.4.0 can have left in a data directory.

pub(crate) mod misplaced;
pub(crate) mod ready;

use std::path::Path;

use dolmen_env::Disk;
use dolmen_node::Layout;

use self::misplaced::{Misplaced, Misplacement, misplaced};
use self::ready::ReadyPaths;
use crate::files::{DiskError, IoContext};

/// A state of a directory that no later release makes.
#[derive(Debug)]
pub enum Legacy {
    /// A mount covers the member's log.
    Covered(Misplaced),
    /// A complete member is in `member.imported`, and there is no `member`.
    Ready,
    /// `member.imported` and `member` may both have data.
    TwoMembers,
}

/// `None` if the directory is in none of these states.
pub(crate) fn examine(disk: &dyn Disk, layout: &Layout) -> Result<Option<Legacy>, DiskError> {
    let exists = |path: &Path| disk.exists(path).doing("stat", path);
    if let Some(found) = misplaced(disk, layout).filter(|found| found.kind == Misplacement::Covered) {
        return Ok(Some(Legacy::Covered(found)));
    }
    let ready = ReadyPaths::new(layout).ready;
    if !exists(&ready)? {
        return Ok(None);
    }
    if !exists(&layout.member)? {
        return Ok(Some(Legacy::Ready));
    }
    // Beside etcd's files, an import that was never used is repeated: etcd may have changed them since.
    let is_repeated = dolmen_revlog::is_absent(disk, &layout.store())
        && exists(&layout.snap().join("db"))?
        && ready::is_unused_import(disk, &ready)?;
    Ok((!is_repeated).then_some(Legacy::TwoMembers))
}
