//! Reclaims the unused space of a Dolmen member's store at once. A server does the same while it handles requests.

use std::path::Path;
use std::sync::Arc;

use dolmen_env::{BallastDisk, Disk, Mono, RealDisk};
use dolmen_machine::Config;
use dolmen_revlog::{Hint, Sizes};

use crate::closed::{MemberError, OfflineMember, lock_member};
use crate::owner::disk_of_member;

/// Why a store was not defragmented. Its content is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum DefragmentError {
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error("rewriting the store")]
    Rewrite(#[from] dolmen_revlog::Error),
}

/// Whether a data directory contains the store of a Dolmen member.
pub fn is_member(data_dir: &Path) -> bool {
    RealDisk.exists(&dolmen_node::Layout::new(data_dir, None).store()).unwrap_or(false)
}

/// Rewrites segments that contain garbage, and returns the sizes before and after. History is kept for as long as the
/// server would.
///
/// # Errors
/// See [`DefragmentError`].
pub fn defragment(data_dir: &Path) -> Result<(Sizes, Sizes), DefragmentError> {
    let layout = dolmen_node::Layout::new(data_dir, None);
    let disk = BallastDisk::new(disk_of_member(&layout), layout.ballasts(), dolmen_node::BALLAST_BYTES, Arc::new(()));
    defragment_on(&(Arc::new(disk) as Arc<dyn Disk>), data_dir)
}

/// As [`defragment`], on any disk.
///
/// # Errors
/// See [`DefragmentError`].
pub fn defragment_on(disk: &Arc<dyn Disk>, data_dir: &Path) -> Result<(Sizes, Sizes), DefragmentError> {
    let mut config = Config::default();
    config.log.history_bytes = u64::MAX;
    config.log.reclaim_bytes_per_second = u64::MAX;
    let layout = dolmen_node::Layout::new(data_dir, None);
    let mut member = OfflineMember::open(disk, &layout, lock_member(&**disk, &layout)?, config)?;
    let log = member.machine.store_mut().log();
    let before = log.sizes();
    let (mut now, mut hint) = (Mono::default(), Hint::Reclaim);
    loop {
        while let Some(job) = log.next_job(now, hint) {
            log.finish_job(job.run()?);
            hint = Hint::Normal;
        }
        // Skip the pauses of the rate limit: no server competes for the disk.
        match log.next_due() {
            Some(due) if due > now => now = due,
            _ => return Ok((before, log.sizes())),
        }
    }
}
