//! Notices that the previous process did not shut down cleanly, by a file that exists while a member runs.
//!
//! The file lists the times of recent unclean starts. While it exists, a start takes no slot of the log for outdated
//! (`crates/wal/src/identity.rs`), so it is synced. Errors are ignored: a member must start on a full disk, too.

use std::path::{Path, PathBuf};

use dolmen_env::{Disk, OpenMode};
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

/// Makes the file survive a power loss.
pub fn sync(disk: &dyn Disk, data_dir: &Path) {
    let layout = dolmen_node::Layout::new(data_dir, None);
    let _best_effort = disk.open(&layout.run_marker(), OpenMode::ReadWrite).and_then(|file| file.sync_data());
    let _best_effort = disk.sync_dir(&layout.member);
}

/// Records an orderly stop.
pub fn remove(disk: &dyn Disk, data_dir: &Path) {
    let _only_informs = disk.remove_file(&path(data_dir));
}

#[cfg(test)]
mod tests {
    use dolmen_env::{PowerLoss, SimDisk};

    use super::*;

    #[test]
    fn the_marker_survives_a_power_loss() {
        let (disk, data_dir) = (SimDisk::new(1), Path::new("/d"));
        disk.create_dir_all(&data_dir.join("member")).expect("space");
        disk.open(&path(data_dir), OpenMode::Truncate).expect("space");
        sync(&disk, data_dir);
        disk.power_loss(PowerLoss::LoseAll);
        assert!(disk.exists(&path(data_dir)).expect("readable"));
    }
}
