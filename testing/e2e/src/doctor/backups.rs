//! Faults of backups.

use super::{Suite, ensure};
use crate::in_memory::InMemory;
use crate::member::make_private_dir;
use crate::run::{self, Result};

pub fn run(suite: &Suite) -> Result {
    let beside = suite.world.private_dir("repository")?;
    let member = suite.start(1, &[&format!("--backup-repo={}", beside.display())])?;
    let ctl = suite.ctl(member.client(0));
    ctl.run(&["backup", "now"])?;
    suite.fault("backups on the disk of the data", &ctl, "warn protection.copy", "would be lost");

    // Unlike missing permissions, a file in place of the folder also stops root.
    let moved = beside.with_extension("moved");
    std::fs::rename(&beside, &moved).map_err(|error| error.to_string())?;
    run::write(&beside, "")?;
    suite.put(member.client(0), "a", 3)?;
    ensure(ctl.run(&["backup", "now"]).is_err(), "a backup was made without a repository")?;
    let cause = "fail protection.backups";
    let command = suite.fault("a repository that fails", &ctl, cause, "cannot back up").command(cause);
    std::fs::remove_file(&beside).and_then(|()| std::fs::rename(&moved, &beside)).map_err(|error| error.to_string())?;
    if let Some(command) = command {
        suite.check("it succeeds once the repository is back", suite.bash(&command));
    }
    drop(member);

    let Some(elsewhere) = InMemory::new() else {
        run::skip("backups that were never tested", "there is no /dev/shm");
        return Ok(());
    };
    make_private_dir(suite.world.setup.setting, &elsewhere.0)?;
    let cluster = suite.start(3, &[&format!("--backup-repo={}", elsewhere.0.display())])?;
    let ctl = suite.ctl(cluster.client(0));
    suite.fault_with_command("backups that were never tested", &ctl, "warn protection.drill", "never tested");
    suite.healthy("no warning about a cluster with tested backups", &ctl, &[]);
    Ok(())
}
