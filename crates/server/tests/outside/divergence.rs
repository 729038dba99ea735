//! Members whose keys differ although they have applied the same entries.

use std::path::Path;

use crate::backups::{restore, start_cluster};
use crate::server::{Port, Start};

/// Saves the store that these commands leave, and returns the snapshot's path.
fn snapshot_after(commands: &[&str], folder: &Path) -> String {
    let mut server = Start::on(folder).spawn();
    server.wait_until_ready();
    for command in commands {
        server.run(command).ok();
    }
    let snapshot = folder.with_extension("db").display().to_string();
    server.run(&format!("snapshot save {snapshot}")).ok();
    snapshot
}

#[test]
fn a_member_that_has_lost_all_its_keys_is_outvoted() {
    let scratch = tempfile::tempdir().expect("a directory");
    let right = snapshot_after(&["put kept 1", "put gone 1", "del gone"], &scratch.path().join("right"));
    let empty = snapshot_after(&["put gone 1", "put gone 2", "del gone"], &scratch.path().join("empty"));
    let ports = [(); 3].map(|()| Port::free());
    for (n, snapshot) in [&right, &right, &empty].into_iter().enumerate() {
        restore(snapshot, scratch.path(), &ports, n);
    }
    let servers = start_cluster(scratch.path(), &ports, |_| Vec::new());
    servers[2].wait_for_log_entry("error", "majority");
    servers[0].run("get kept").ok().names("kept");
}
