//! Full disks as they are set up in production: a volume for the log, ext4 with a user of the member's own, and Btrfs.

use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use super::disk::{CANNOT_MOUNT, Small, THRESHOLD, VALUES, compact, has_keys, probe, put, wait_for_condition};
use super::{Scenario, World};
use crate::member::{self, Cluster};
use crate::run::{self, Result};
use crate::runner;
use crate::wait;

pub const LOG_VOLUME: Scenario = Scenario {
    name: "disk-log-volume",
    threshold: "only the log's volume is full, by flag or mount: it is named, has its own ballast, and the history stays",
    quick: true,
    run: log_volume,
};

pub const INODES: Scenario = Scenario {
    name: "disk-inodes",
    threshold: "a volume has free space but hardly an inode: the member says so, and keeps its history",
    quick: true,
    run: inodes,
};

pub const RESERVE: Scenario = Scenario {
    name: "disk-root-reserve",
    threshold: "root fills ext4 and its reserve: another user's member takes 40 MB, is then suspended, and loses nothing",
    quick: true,
    run: reserve,
};

pub const BTRFS: Scenario = Scenario {
    name: "disk-btrfs",
    threshold: "Btrfs is full: the member serves, at the latest after a restart",
    quick: false,
    run: btrfs,
};

const NOBODY: u32 = 65_534;

fn prepare(world: &World, name: &str) -> Result<Cluster> {
    let flags = ["--log-level=info"];
    Cluster::prepare(&world.server, &member::free_ports(3)?, &world.scratch.dir.join(name), &flags, None)
}

/// Leaves a value that only the history has.
fn make_history(world: &World, at: &str) -> Result {
    for words in [&["put", "deleted", "twelve"][..], &["del", "deleted"], &["put", "later", "1"]] {
        world.ctl(at, words)?;
    }
    compact(world, at)
}

fn has_history(world: &World, at: &str) -> Result {
    let history = world.ctl(at, &["history", "deleted", "--values"])?;
    if history.contains("twelve") { Ok(()) } else { Err(format!("the history is gone: {history}")) }
}

/// Checks that the member's condition names `dir`, and what it lacks.
fn names(at: &str, dir: &Path, lack: &str) -> Result {
    let report = member::get(at, "/dolmen/v1/conditions").unwrap_or_default();
    let expected = format!("({} is short of {lack})", dir.display());
    if report.contains(&expected) { Ok(()) } else { Err(format!("no {expected}: {report}")) }
}

fn len(file: &Path) -> Result<u64> {
    file.metadata().map(|found| found.len()).map_err(|error| format!("{}: {error}", file.display()))
}

fn log_volume(world: &World) -> Result<String> {
    for is_mounted in [false, true] {
        let mut cluster = prepare(world, if is_mounted { "mount" } else { "flag" })?;
        let volume =
            if is_mounted { cluster.data(0).join("member/wal") } else { cluster.data(0).with_file_name("ssd") };
        let Some(small) = Small::mount(&volume)? else { return runner::skip(CANNOT_MOUNT) };
        let log = if is_mounted { volume } else { volume.join("wal") };
        if !is_mounted {
            cluster.set_flag(0, "--wal-dir", &log.to_string_lossy());
        }
        cluster.restart()?;
        let at = cluster.client(0);
        make_history(world, at)?;
        let ballasts = || Result::Ok([len(&cluster.data(0).join("member/store/spare"))?, len(&log.join("spare.tmp"))?]);
        let before = ballasts()?;
        small.fill()?;
        wait::until(THRESHOLD, || names(at, &log, "space"))?;
        // The first segment was allocated whole.
        for _ in 0..VALUES {
            put(world, at, "k")?;
            if ballasts()?[1] < before[1] {
                break;
            }
        }
        let after = ballasts()?;
        if after[0] != before[0] {
            return Err(format!("the ballasts have changed from {before:?} to {after:?}"));
        }
        small.make_room()?;
        wait_for_condition(world, at, false)?;
        has_history(world, at)?;
    }
    Ok("the history stayed".to_owned())
}

fn inodes(world: &World) -> Result<String> {
    let mut cluster = prepare(world, "m")?;
    let Some(_small) = Small::mount(cluster.data(0))? else { return runner::skip(CANNOT_MOUNT) };
    cluster.restart()?;
    let at = cluster.client(0);
    make_history(world, at)?;
    let found = rustix::fs::statvfs(cluster.data(0)).map_err(|error| error.to_string())?;
    let option = format!("remount,nr_inodes={}", found.f_files - found.f_ffree + 8);
    run::text(Command::new("mount").args(["-o", &option]).arg(cluster.data(0)))?;
    wait::until(THRESHOLD, || names(at, &cluster.data(0).join("member"), "inodes"))?;
    world.ctl(at, &["put", "a", "1"])?;
    has_history(world, at).map(|()| "it said so".to_owned())
}

fn reserve(world: &World) -> Result<String> {
    let mut cluster = prepare(world, "m")?;
    // The reserve is larger than all that the member could free.
    let Some(small) = Small::mount_image(cluster.data(0), "ext4", 1024, &["-b4096", "-m25"])? else {
        return runner::skip(CANNOT_MOUNT);
    };
    run::text(Command::new("chmod").arg("711").args(cluster.data(0).ancestors().skip(1).take(2)))?;
    std::os::unix::fs::chown(cluster.data(0), Some(NOBODY), Some(NOBODY)).map_err(|error| error.to_string())?;
    let as_user =
        ["setpriv".to_owned(), format!("--reuid={NOBODY}"), format!("--regid={NOBODY}"), "--clear-groups".into()];
    let start = |cluster: &mut Cluster| cluster.spawn_under(0, &as_user).and_then(|()| cluster.wait_one(0));
    start(&mut cluster)?;
    let at = cluster.client(0).to_owned();
    // All but the end of the first segment is used up, and there is no room to prepare the next one.
    small.fill_nearly(50_000_000)?;
    for _ in 0..12 {
        (0..10).try_for_each(|_| put(world, &at, "old"))?;
        compact(world, &at)?;
    }

    // Paused, because root would also take what the member frees of its ballast while the disk fills.
    let process = cluster.id(0).filter(|id| run::signal(*id, Signal::STOP)).ok_or("the member does not run")?;
    let filled = small.allocate_all();
    run::signal(process, Signal::CONT);
    filled?;
    let acknowledged = (0..4 * VALUES).take_while(|key| put(world, &at, &format!("k{key}")).is_ok()).count();
    if acknowledged < 80 {
        return Err(format!("it took only {acknowledged} puts: {}", cluster.said(0)));
    }
    wait::until(THRESHOLD, || probe(world, &at, "/readyz", 503))?;
    probe(world, &at, "/livez", 200)?;
    cluster.kill_one(0);
    small.make_room()?;
    start(&mut cluster)?;
    // The put that failed may have reached the log.
    has_keys(world, &at, acknowledged).or_else(|_| has_keys(world, &at, acknowledged + 1))?;
    Ok(format!("it took {} MB", acknowledged / 2))
}

fn btrfs(world: &World) -> Result<String> {
    let mut cluster = prepare(world, "m")?;
    let Some(small) = Small::mount_image(cluster.data(0), "btrfs", 500, &[])? else {
        return runner::skip(CANNOT_MOUNT);
    };
    cluster.restart()?;
    let (at, data) = (cluster.client(0).to_owned(), cluster.data(0).to_owned());
    // Space that was reserved for the writes returns once they are on the disk.
    let fill = || {
        (0..3).try_for_each(|_| {
            small.fill().and_then(|()| run::text(Command::new("sync").arg("-f").arg(&data)).map(drop))
        })
    };
    // Each put rewrites the block in which the one before it has ended.
    let value = "v".repeat(20_000);
    let put = || world.ctl(&at, &["--command-timeout=30s", "put", "k", &value]);
    put()?;
    fill()?;
    let acknowledged = (0..5).take_while(|_| put().is_ok()).count();
    cluster.kill_one(0);
    fill()?;
    cluster.restart()?;
    (0..5).try_for_each(|_| put().map(drop))?;
    Ok(format!("{acknowledged} of 5 puts before the restart, and all after it"))
}
