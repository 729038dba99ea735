//! Notices that the previous process did not shut down cleanly, by a file that exists while a member runs.
//!
//! The file lists the times of recent unclean starts. It is not synced, and errors are ignored. While it exists, a start
//! takes no slot of the log for outdated (`crates/wal/src/identity.rs`).

use std::path::{Path, PathBuf};

use dolmen_env::Disk;
use dolmen_types::conditions::{Condition, Kind};

/// Maximum number of unclean starts that are remembered.
const MAX_STARTS: usize = 100;

fn path(data_dir: &Path) -> PathBuf {
    dolmen_node::Layout::new(data_dir, None).run_marker()
}

/// Creates the file, and returns a condition if it existed. `now`: milliseconds since 1970.
pub fn create(data_dir: &Path, now: i64) -> Option<Condition> {
    let mut starts = Vec::new();
    if let Ok(text) = std::fs::read_to_string(path(data_dir)) {
        let recent = now - Kind::UncleanStart.lifetime_millis()..=now;
        let earlier = text.lines().filter_map(|line| line.parse::<i64>().ok()).filter(|time| recent.contains(time));
        starts.extend([now].into_iter().chain(earlier).take(MAX_STARTS));
    }
    let _only_informs = write(&path(data_dir), &starts);
    let evidence = "the previous process crashed, was killed, or lost power";
    Some(Condition {
        since: *starts.last()?,
        count: starts.len() as u64,
        ..Condition::new(Kind::UncleanStart, evidence)
    })
}

fn write(path: &Path, starts: &[i64]) -> std::io::Result<()> {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt as _;

    let mut file = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    dolmen_env::inherit_owner(path);
    starts.iter().try_for_each(|time| writeln!(file, "{time}"))
}

/// Records an orderly stop.
pub fn remove(disk: &dyn Disk, data_dir: &Path) {
    let _only_informs = disk.remove_file(&path(data_dir));
}
