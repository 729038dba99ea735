//! Decides whether etcd's files may be deleted after their import: they are the unused result of a restore, and the new
//! store holds all of their data.

use std::io;
use std::path::Path;
use std::sync::Arc;

use dolmen_env::Disk;
use dolmen_node::Layout;
use dolmen_revlog::{Log, Options, Table};
use dolmen_types::Revision;

use crate::files::bucket;
use crate::found::EtcdMember;

/// Whether the log is as a restore writes it: one entry of term 1 for each voter, a snapshot of them, and no election since.
/// An etcd that has had a leader has a later term and more entries; a founding member has no snapshot.
pub(crate) fn has_log_of_restore(found: &EtcdMember) -> bool {
    let EtcdMember { base, log, applied, .. } = found;
    let voters = base.conf_state.as_ref().map_or(0, |state| state.voters.len() as u64);
    base.term == 1
        && [base.index, applied.get(), log.hard_state.commit] == [voters; 3]
        && dolmen_wal::is_founding(&log.hard_state)
        && log.entries.is_empty()
        && log.repaired.is_none()
}

/// Whether `member` has only the files that a restore writes. Anything else is from an etcd or from the operator.
pub(crate) fn has_only_files_of_restore(disk: &dyn Disk, layout: &Layout, found: &EtcdMember) -> bool {
    let has_only = |dir: &Path, known: &[&str]| match disk.read_dir(dir) {
        Ok(names) => names.iter().all(|name| known.contains(&name.as_str())),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    let inner_wal = layout.member.join("wal");
    // If the log directory is separate, a log inside `member` was not imported, and must be kept.
    let segments: &[&str] = if layout.wal == inner_wal { &["0000000000000000-0000000000000000.wal"] } else { &[] };
    has_only(&layout.member, &["snap", "wal"])
        && has_only(&layout.snap(), &["db", &crate::snap::file_name(found.base.position())])
        && has_only(&inner_wal, segments)
}

/// Reopens the store in `dir`, and compares its records and tables with the database that it was built from.
///
/// # Errors
/// They differ, or cannot be read.
pub(crate) fn verify(disk: &Arc<dyn Disk>, dir: &Path, options: &Options, found: &EtcdMember) -> io::Result<()> {
    let database = found.reader.source().map_err(io::Error::other)?;
    let source = found.overlay(&database);
    let (log, _) = Log::open(disk.clone(), dir, options.clone()).map_err(io::Error::other)?;
    // The store keeps the rows of `meta` in another form.
    for table in Table::ALL.into_iter().filter(|table| *table != Table::Meta) {
        let rows = bucket(&source, table.name().as_bytes())?;
        let stored = log.tables().iter(table).map(|(key, value)| (&key[..], &value[..]));
        if !stored.eq(rows.iter().map(|(key, value)| (&key[..], &value[..]))) {
            return Err(io::Error::other(format!("table {} differs", table.name())));
        }
    }
    let records = log.reader().view();
    let Some(pairs) = found.reader.bucket(b"key")? else { return Ok(()) };
    // Compares the records from one key of the database up to another.
    let compare = |from: &[u8], end: Option<&[u8]>| -> io::Result<()> {
        for pair in pairs.pairs_from(from)? {
            let (key, value) = pair?;
            if end.is_some_and(|end| *key >= *end) {
                break;
            }
            let (revision, _) = Revision::from_bolt_key(&key).ok_or(io::ErrorKind::InvalidData)?;
            if records.get(revision).map_err(io::Error::other)? != Some(value) {
                return Err(io::Error::other(format!("revision {} differs", revision.main)));
            }
        }
        Ok(())
    };
    // A simulated disk injects faults by call number, so use one thread to keep the order fixed.
    if found.reader.file().0.descriptor().is_none() {
        return compare(b"", None);
    }
    let middle = pairs.middle_key()?;
    std::thread::scope(|scope| {
        let second_half = std::thread::Builder::new().spawn_scoped(scope, || compare(&middle, None))?;
        compare(b"", Some(&middle)).and(second_half.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}
