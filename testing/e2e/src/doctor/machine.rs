//! Faults of a member's machine.

use std::os::unix::fs::PermissionsExt;

use super::Suite;
use super::cluster::connections;
use crate::hostile::disk::Small;
use crate::member::Cluster;
use crate::run::{self, Result};

/// Starts a member under a program such as `prlimit`; `None` if that does not work here.
fn start_under(suite: &Suite, wrapper: &str) -> Result<Option<Cluster>> {
    if suite.bash(&format!("{wrapper} true")).is_err() {
        return Ok(None);
    }
    let script = suite.dir().join("wrapper");
    run::write(&script, &format!("#!/bin/sh\nexec {wrapper} \"$(dirname \"$0\")/bin/etcd\" \"$@\"\n"))?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).map_err(|error| error.to_string())?;
    let mut member = suite.prepare(1, &[])?;
    member.set_program(&script);
    member.restart()?;
    Ok(Some(member))
}

pub fn run(suite: &Suite) -> Result {
    if let Some(member) = start_under(suite, "prlimit --nofile=600:600")? {
        let metrics = suite.world.get(member.client(0), "/metrics").unwrap_or_default();
        let limit = metrics.lines().find_map(|line| line.strip_prefix("dolmen_connections_limit{Port=\"client\"} "));
        let limit: usize = limit.and_then(|limit| limit.parse().ok()).ok_or("no limit of connections")?;
        let _idle = connections(member.client(0), limit * 85 / 100)?;
        suite.fault("few descriptors", &suite.ctl(member.client(0)), "warn machine.descriptors", "client connections");
    } else {
        run::skip("few descriptors", "prlimit is missing");
    }

    let delay = "strace -f --seccomp-bpf -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_exit=20000";
    if let Some(member) = start_under(suite, delay)? {
        (0..100).try_for_each(|number| suite.put(member.client(0), &number.to_string(), 3))?;
        suite.fault("a slow disk", &suite.ctl(member.client(0)), "warn machine.fsync", "is slow");
        suite.world.scratch.sweep();
    } else {
        run::skip("a slow disk", "strace is missing, or may not trace");
    }

    let name = suite.new_name();
    let Some(disk) = Small::mount(&suite.world.data_dir(&name, 0))? else {
        for fault in ["data in memory", "a full disk"] {
            run::skip(fault, "mounting a file system needs root");
        }
        return Ok(());
    };
    let member = suite.world.start(1, &name, &[])?;
    let ctl = suite.ctl(member.client(0));
    suite.fault("data in memory", &ctl, "warn machine.file_system", "tmpfs");
    disk.fill()?;
    suite.fault("a full disk", &ctl, "fail machine.disk", "is full");
    Ok(())
}
