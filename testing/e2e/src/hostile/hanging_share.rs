//! The folder of the backups hangs, as a hard NFS mount does while its server is down.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::disk::CANNOT_MOUNT;
use super::{Scenario, World};
use crate::run::{self, Result};
use crate::{runner, wait};

pub const SCENARIO: Scenario = Scenario {
    name: "hanging-backup-folder",
    threshold: "while the folder of --backup-repo and --restore-from hangs, a member serves, stops and starts, and claims no \
          healthy backups; they continue once the folder is back",
    quick: true,
    run,
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A FUSE file system whose server never answers, so that every access to a path below it blocks.
struct SilentMount {
    at: PathBuf,
    /// Closing it ends the blocked calls with an error.
    _connection: File,
}

impl SilentMount {
    /// `None` if the user may not mount file systems.
    fn over(at: &Path) -> Option<Self> {
        let connection = File::options().read(true).write(true).open("/dev/fuse").ok()?;
        let mut mount = Command::new("mount");
        mount.args(["--internal-only", "-t", "fuse", "-o", "fd=0,rootmode=40000,user_id=0,group_id=0", "silent"]);
        let status = mount.arg(at).stdin(connection.try_clone().ok()?).status().ok()?;
        status.success().then(|| Self { at: at.to_owned(), _connection: connection })
    }
}

impl Drop for SilentMount {
    fn drop(&mut self) {
        let _left = run::text(Command::new("umount").args(["--no-canonicalize", "--lazy"]).arg(&self.at));
    }
}

fn run(world: &World) -> Result<String> {
    let share = world.private_dir("share")?;
    let repository = share.join("backups").display().to_string();
    let mut cluster = world.start(1, "m", &[&format!("--backup-repo={repository}"), "--backup-rpo=1s"])?;
    let at = cluster.client(0).to_owned();
    let backup_status = || world.ctl(&at, &["backup", "status"]);
    wait::until(TIMEOUT, backup_status)?;
    cluster.set_flag(0, "--restore-from", &repository);
    cluster.set_timeout(TIMEOUT);

    let Some(mount) = SilentMount::over(&share) else { return runner::skip(CANNOT_MOUNT) };
    // Long enough for the archive to block.
    for _ in 0..3 {
        world.ctl(&at, &["put", "before", "1"])?;
        std::thread::sleep(Duration::from_secs(1));
    }
    cluster.terminate(0)?;
    let start = cluster.restart()?;
    world.ctl(&at, &["put", "after", "2"])?;
    if world.ctl(&at, &["get", "before", "--print-value-only"])?.trim() != "1" {
        return Err("the key from before the restart is missing".into());
    }
    if let Ok(status) = backup_status() {
        return Err(format!("the backups count as healthy while their folder hangs: {status}"));
    }
    cluster.check_health()?;

    drop(mount);
    wait::until(TIMEOUT, backup_status)?;
    Ok(format!("the start took {:.2} s", start.as_secs_f64()))
}
