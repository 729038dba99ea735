//! Makes a data directory ready for a member's start, or refuses it.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use dolmen_env::{Disk, DiskLock};
use dolmen_node::alone;

use crate::copies::Imported;
use crate::files::IoContext;
use crate::import::{ImportOptions, import, log_imported, remove_leftovers};
use crate::legacy::misplaced::record_sound_import;
use crate::legacy::ready;
use crate::refusal::{Admitted, Refusal};
use crate::replace::{self, Operation};
use crate::report::Report;
use crate::state::{MemberFiles, State, examine};
use crate::stray;

/// Refuses a directory that a member must not start on, and imports etcd's files if it has those; `None` if it has not.
/// Call this before anything else accesses the member's directory.
///
/// # Errors
/// See [`Refusal`]. No file has changed, unless a committed replacement was finished first, or the disk fails.
pub fn prepare(
    disk: &Arc<dyn Disk>,
    options: &ImportOptions,
    report: &mut dyn Report,
) -> Result<Option<Imported>, Refusal> {
    let layout = &options.layout;
    let db = layout.snap().join("db");
    // The files of a running server would change while they are read. These locks create no file.
    let is_there = |path: &Path| disk.exists(path).unwrap_or(false);
    let own_lock = is_there(&layout.member.join("LOCK")).then(|| dolmen_node::lock(&**disk, layout)).transpose()?;
    let etcd_lock = is_there(&db).then(|| lock_against_etcd(&**disk, &db)).transpose()?;
    let state = examine(&**disk, layout, options.is_unsynced)?;
    drop(own_lock);

    let accepts_loss = matches!(state, State::Member(MemberFiles { fault: Some(_), .. }))
        && (options.may_be_copy || alone::accepts_loss(&**disk, layout, options.forces_new_cluster)?);
    match state.admit(layout, accepts_loss)? {
        Admitted::Empty => {
            remove_leftovers(&**disk, layout)?;
            Ok(None)
        }
        Admitted::Etcd => {
            let imported = import(disk, options, report)?;
            record_sound_import(&**disk, layout);
            Ok(imported)
        }
        Admitted::Member { has_unused_database, .. } => {
            remove_leftovers(&**disk, layout)?;
            record_sound_import(&**disk, layout);
            if has_unused_database {
                stray::set_aside(&**disk, layout, report)?;
            }
            Ok(None)
        }
        unfinished @ (Admitted::Ready | Admitted::Replacing) => {
            drop(etcd_lock);
            let copy = match unfinished {
                Admitted::Ready => Some(ready::install(&**disk, layout)?),
                _ => replace::resume(&**disk, layout)?.filter(|it| it.operation == Operation::Import).map(|it| it.copy),
            };
            let finished = copy.and_then(|copy| log_imported(copy, report));
            Ok(prepare(disk, options, report)?.or(finished))
        }
    }
}

fn lock_against_etcd(disk: &dyn Disk, db: &Path) -> Result<DiskLock, Refusal> {
    match disk.lock(db) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            Err(Refusal::other(format!("{} is in use by an etcd process: stop it first", db.display())))
        }
        lock => Ok(lock.doing("lock", db)?),
    }
}
