//! A shadow's backups after a move to a new directory, and while their repository fails.

use std::path::Path;
use std::process::Command;

use dolmen_harness::ports::free;
use dolmen_harness::process::Process;

use super::{backups, compact, revision, shadow};
use crate::run::{self, Result};
use crate::shadow::{Shadow, TIMEOUT, World, contains, ensure, refused, run_ctl};
use crate::wait;

const RECIPIENT: &str = "age12y3lz5nt3pdvn45jesweqkqgx6zx8249feavunmqucwk75ulh44ql8jz3c";

fn is_well(shadow: &Shadow) -> Result {
    wait::until(TIMEOUT, || shadow.ctl("backup status")).map(drop)
}

fn rename(from: &Path, to: &Path) -> Result {
    std::fs::rename(from, to).map_err(|error| format!("{}: {error}", from.display()))
}

/// Each shadow begins with an empty directory. Only one that follows the same history takes over `latest`.
pub fn new_directory(world: &World) -> Result {
    let mut etcd = world.start_etcd(1, "", &[])?;
    let (endpoint, dir) = (etcd.endpoints(), world.dir().display());
    let flags = format!("--backup-repo={dir}/plain,{dir}/sealed?encrypt-to={RECIPIENT} --backup-rpo=1s");
    let ctl = |lines: &[&str]| lines.iter().try_for_each(|line| run_ctl(world, &endpoint, line).map(drop));
    let shadow = shadow(world, &endpoint, &flags);
    let follow = |lines: &[&str]| {
        let mut process = shadow.start()?;
        wait::until(TIMEOUT, || {
            let status = world.json(&format!("backup status --endpoints={}", shadow.client))?;
            ensure((0..2).all(|at| status["repositories"][at]["newest"].is_object()), &status)
        })?;
        ctl(lines)?;
        revision(world, &shadow.client)?;
        process.stop(TIMEOUT)?;
        run::remove(&world.dir().join("dolmen-shadow"))
    };
    let has_conflict = |repository: &str, expected: bool| {
        let list = world.json(&format!("backup timeline list --repo={repository}"))?.to_string();
        ensure(list.contains("in conflict") == expected, format!("{repository}: {list}"))
    };
    let restores = |request: &str, revision: i64| {
        let plan = run::output(&mut world.command(&format!("restore {request} --repo=plain --plan")))?;
        contains(
            &String::from_utf8_lossy(&[plan.stdout, plan.stderr].concat()),
            &format!("restores revision {revision} "),
        )
    };
    ctl(&["put fixed 1"])?;
    follow(&["put a1 1", "put a2 1", "del --prefix a"])?;
    ctl(&["put key 1"])?;
    follow(&["put key 2"])?;
    restores("latest", 7).and(restores("--at=rev:4", 4)).and(has_conflict("sealed", false))?;

    ctl(&["put key 3", "put new 1"])?;
    compact(world, &endpoint)?;
    follow(&[])?;
    // Without the key or etcd's revisions, nothing can be compared.
    restores("latest", 9).and(has_conflict("sealed", true))?;
    follow(&[])?;
    restores("latest", 9)?;

    // The cluster moves to Dolmen, and makes its own backups.
    etcd.stop();
    run::copy_tree(etcd.data(0), &world.dir().join("migrated"))?;
    let [client, peer] = free().map(|address| format!("http://{address}"));
    let mut serve = world.command(&format!(
        "serve --data-dir=migrated --listen-client-urls={client} --advertise-client-urls={client} --listen-peer-urls={peer} \
         --backup-repo={dir}/plain --backup-rpo=1s"
    ));
    let mut member = Process::spawn(&mut serve, &world.dir().join("migrated.log"))?;
    member.wait_for_log(TIMEOUT, "the cluster's timeline is known")?;
    run_ctl(world, &client, "put key 4")?;
    wait::until(TIMEOUT, || restores("latest", 10))?;
    member.stop(TIMEOUT)?;

    // A new cluster with the same ID and the same first write, which is behind, ahead, or also compacted.
    for (writes, compacts) in [(1, false), (12, false), (12, true)] {
        run::copy_tree(&world.dir().join("plain"), &world.dir().join("saved"))?;
        etcd.kill();
        run::remove(etcd.data(0))?;
        etcd.restart()?;
        ctl(&["put fixed 1"]).and(ctl(&vec!["put other 1"; writes]))?;
        compacts.then(|| compact(world, &endpoint)).transpose()?;
        follow(&[])?;
        refused(world.text("restore latest --repo=plain --plan"), "timeline")?;
        run::remove(&world.dir().join("plain"))?;
        rename(&world.dir().join("saved"), &world.dir().join("plain"))?;
    }
    Ok(())
}

/// A repository hangs, and is out of reach during a start. The verdict follows its state, without a new base.
pub fn behind(world: &World) -> Result {
    let etcd = world.start_etcd(1, "", &[])?;
    let shadow = shadow(world, &etcd.endpoints(), &backups(world)?.1);
    let mut process = shadow.start()?;
    is_well(&shadow)?;
    let [marker, saved, pipe] = ["backups/repo.json", "saved", "pipe"].map(|name| world.dir().join(name));
    // Opening a pipe waits for a writer.
    run::text(Command::new("mkfifo").arg(&pipe))?;
    run::text(Command::new("ln").arg(&marker).arg(&saved))?;
    run::text(Command::new("ln").arg("-f").arg(&pipe).arg(&marker))?;
    std::thread::sleep(std::time::Duration::from_secs(35));
    shadow.ctl("backup status").map_err(|error| format!("a quiet cluster is not behind: {error}"))?;

    run_ctl(world, &etcd.endpoints(), "put key 1")?;
    wait::until(TIMEOUT, || refused(shadow.ctl("backup status"), "BEHIND"))?;
    refused(world.text(&format!("shadow report --endpoints={}", shadow.client)), "cannot be restored yet")?;
    rename(&saved, &marker)?;
    std::fs::File::options().read(true).write(true).open(&pipe).map_err(|error| error.to_string())?;
    is_well(&shadow)?;

    process.stop(TIMEOUT)?;
    let repository = world.dir().join("backups");
    rename(&repository, &saved)?;
    std::os::unix::fs::symlink(&repository, &repository).map_err(|error| error.to_string())?;
    let _process = shadow.start()?;
    wait::until(TIMEOUT, || refused(shadow.ctl("backup status"), ", FAILED"))?;
    std::fs::remove_file(&repository).map_err(|error| error.to_string())?;
    rename(&saved, &repository)?;
    is_well(&shadow)?;
    super::count(&world.json(&format!("backup list --endpoints={}", shadow.client))?, "bases", 1)
}

/// Without an archive, no write to the repository reveals that the shadow is cut off.
pub fn cut_off(world: &World) -> Result {
    let mut etcd = world.start_etcd(1, "", &[])?;
    let shadow = shadow(world, &world.entry(&etcd), &backups(world)?.1.replace("rpo=1s", "rpo=0"));
    let _process = shadow.start()?;
    is_well(&shadow)?;
    etcd.kill();
    wait::until(TIMEOUT, || refused(shadow.ctl("backup status"), "has not followed etcd"))?;
    etcd.restart()?;
    is_well(&shadow)
}
