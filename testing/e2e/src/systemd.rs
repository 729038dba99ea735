//! Follows the manual on Debian machines with a real systemd, with Debian's etcd and the packages of `cargo xtask dist`.
//!
//! What a page tells its reader to do is read from that page. The commands in these modules only prepare the machines,
//! cause faults, and check results. Every scenario has fresh machines, and ends by checking the keys after a reboot.

mod install;
mod lab;
mod log_disk;
mod migration;
mod recovery;
mod secured;
mod shadow;

use std::path::PathBuf;

use self::lab::Lab;
use crate::options;
use crate::run::{Result, Scratch};
use crate::runner::Test;

/// Name, number of machines, and steps.
type Scenario = (&'static str, usize, fn(&Lab) -> Result);

const SCENARIOS: &[Scenario] = &[
    ("readme-on-etcd", 1, shadow::readme),
    ("readme-up", 1, install::readme),
    ("package", 1, install::package),
    ("tarball", 1, install::tarball),
    ("wrong-settings", 1, install::wrong_settings),
    ("beside-etcd", 1, install::beside_etcd),
    ("keep-unit", 3, migration::keep_unit),
    ("switch-unit", 3, migration::switch_unit),
    ("unit-with-flags", 1, migration::unit_with_flags),
    ("from-3.4", 1, migration::from_3_4),
    ("old-files", 1, migration::old_files),
    ("log-disk-flag", 1, log_disk::by_flag),
    ("log-disk-mount", 1, log_disk::by_mount),
    ("log-disk-link", 1, log_disk::by_link),
    ("log-disk-moved", 1, log_disk::moved_by_0_4_0),
    ("log-disk-covered", 1, log_disk::covered_after_0_4_0),
    ("log-disk-stale", 1, log_disk::stale_after_0_4_0),
    ("shadow", 3, shadow::guide),
    ("restore", 3, recovery::restore),
    ("restore-as-root", 1, recovery::restore_as_root),
    ("lost-quorum", 3, recovery::lost_quorum),
    ("secured-keep-unit", 3, secured::keep_unit),
    ("secured-switch-unit", 3, secured::switch_unit),
    ("secured-shadow", 3, secured::shadow),
    ("secured-maintenance", 3, secured::maintenance),
    ("secured-restore", 3, secured::restore),
    ("secured-lost-quorum", 3, secured::lost_quorum),
];

pub fn tests() -> impl Iterator<Item = Test> {
    SCENARIOS.iter().map(|scenario| Test::new(format!("systemd::{}", scenario.0), |_| run(scenario)).in_lab())
}

fn run(&(name, machines, steps): &Scenario) -> Result {
    let packages: PathBuf = options::DIST.get().ok_or("it needs the packages of --dist")?;
    if !packages.join("SHA256SUMS").exists() {
        return Err(format!("{} has no packages: run `cargo xtask dist --packages`", packages.display()));
    }
    let scratch = Scratch::new("systemd")?;
    let lab = Lab::start(scratch.dir.join(name), machines, &packages)?;
    steps(&lab).inspect_err(|_| lab.print_logs())
}
