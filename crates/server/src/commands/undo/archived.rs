//! Reads the keys that a backup repository holds for a given time or revision.

use std::path::Path;

use dolmen_backup::TemporarySnapshot;
use dolmen_backup::command_line::{not_written, notes, open, refused};
use dolmen_cli::moment::Moment;
use dolmen_cli::progress::Bar;
use dolmen_cli::{Failure, note};

/// Writes the state at a time or revision (by default the newest) to a snapshot file, and calls `read` on it. Also
/// returns the state's revision.
///
/// # Errors
/// The repository or state does not exist, is damaged, or needs a decryption key; or `read` fails.
pub(crate) fn read<T>(
    url: &str,
    identity: &str,
    at: Option<Moment>,
    read: impl FnOnce(&Path) -> Result<T, Failure>,
) -> Result<(i64, T), Failure> {
    let site = open(url, identity)?;
    let state = site.resolve_keys(&at.into()).map_err(|error| refused(&error))?;
    notes(&site, &state).into_iter().for_each(note);
    let snapshot = TemporarySnapshot::new().map_err(|error| refused(&error))?;
    let (path, bar) = (snapshot.path(), Bar::bytes("reading", Some(state.point.bytes())));
    let written = state.write_snapshot(&path, &|bytes| bar.add(bytes), &|text| note(format!("warning: {text}")));
    bar.finish();
    written.map_err(|error| not_written(&path, &error))?;
    let found = read(&path)?;
    snapshot.remove().map_err(|error| refused(&error))?;
    Ok((state.point.revision, found))
}
